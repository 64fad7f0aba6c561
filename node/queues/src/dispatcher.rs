//! The workers of one queue at one node, and the messages that it pulls for them.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound;
use std::time::Duration;

use verge_model::{Millis, NodeKey, UnixMillis};
use verge_storage::record::MessageRecord;

use crate::frame::{Demand, Failure, Item, Outcome, PAGE_MESSAGES_MAX, Staff};
use crate::output::{Io, Output};
use crate::row::Id;
use crate::spec::Spec;

/// How long workers keep room for a slow node's page, and a leased message waits for a worker.
const PATIENCE: Duration = Duration::from_secs(1);
/// A node that sends less than was asked shares its messages with others. Only an idle worker
/// makes this node ask again sooner.
const SHARING_PAUSE: Duration = Duration::from_millis(50);
/// Failures whose workers are remembered, so that the retry goes to another.
const FAILURES_MAX: usize = 1_024;

/// A worker that fails so many messages in a row, while another does not, is probably at fault itself.
/// It then gets one message after each pause, at no cost to that message, until it completes one.
const FAILING: (u8, Duration) = (3, Duration::from_secs(1));

/// A subscription of a connected client. The driver never gives a number twice.
pub type WorkerId = u64;

/// A message in the backlog of some node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Lease {
    pub(crate) id: Id,
    pub(crate) holder: NodeKey,
}

/// A message for a worker.
#[derive(Debug)]
#[non_exhaustive]
pub struct Offer {
    /// The name of the queue.
    pub queue: std::sync::Arc<str>,
    /// The worker.
    pub worker: WorkerId,
    /// What the outcome refers to.
    pub lease: Lease,
    /// The message, with its expiry by this node's clock.
    pub message: MessageRecord,
}

#[derive(Debug, Default)]
pub(crate) struct Dispatcher {
    workers: BTreeMap<WorkerId, Worker>,
    /// Nodes that have messages, with the end of their pause.
    ready: BTreeMap<NodeKey, Millis>,
    last_asked: NodeKey,
    /// Unanswered pulls, and the room that is kept for the recent ones.
    asked: BTreeSet<NodeKey>,
    reserved: BTreeMap<NodeKey, (Demand, Millis)>,
    /// Leased messages that wait for a worker, with the end of that wait.
    leased: VecDeque<(NodeKey, Item, Millis)>,
    failures: BTreeMap<Lease, WorkerId>,
    turns: u64,
}

#[derive(Debug, Default)]
struct Worker {
    window: usize,
    inflight: usize,
    /// It has a message that must be its only one.
    is_isolated: bool,
    /// Its connection did not take a message. It gets one at a time until it does.
    is_busy: bool,
    /// Failures since its last success.
    failures: u8,
    paused_until: Option<Millis>,
    last_turn: u64,
}

impl Worker {
    fn room(&self) -> usize {
        let window = if self.is_isolated || self.is_busy { 1 } else { self.window };
        if self.paused_until.is_some() { 0 } else { window.saturating_sub(self.inflight) }
    }

    fn is_idle(&self) -> bool {
        self.inflight == 0 && self.paused_until.is_none()
    }
}

impl Dispatcher {
    /// Adds a worker, changes its window, or with `None` removes it.
    pub(crate) fn set_worker(&mut self, id: WorkerId, window: Option<usize>) {
        match window {
            Some(window) => self.workers.entry(id).or_default().window = window,
            None => _ = self.workers.remove(&id),
        }
    }

    /// Returns the outcome that counts. `is_sound_elsewhere`: another node has a worker that is not failing.
    pub(crate) fn note_outcome(
        &mut self,
        (id, lease): (WorkerId, Lease),
        mut outcome: Outcome,
        is_sound_elsewhere: bool,
        now: Millis,
    ) -> Outcome {
        let has_failed = matches!(outcome, Outcome::Failed(_) | Outcome::Dead(_));
        let has_better = has_failed && (is_sound_elsewhere || self.staff() == Staff::Sound);
        let Some(worker) = self.workers.get_mut(&id) else { return outcome };
        let is_at_fault = has_better && worker.failures >= FAILING.0;
        worker.paused_until = is_at_fault.then(|| now + FAILING.1);
        worker.failures = if outcome == Outcome::Done {
            0
        } else {
            worker.failures.saturating_add(has_failed.into())
        };
        if is_at_fault && matches!(outcome, Outcome::Failed(_)) {
            outcome = Outcome::Returned;
        }
        worker.inflight = worker.inflight.saturating_sub(1);
        (worker.is_isolated, worker.is_busy) = (false, is_at_fault || outcome == Outcome::Returned);
        if outcome != Outcome::Done {
            self.failures.insert(lease, id);
        }
        if self.failures.len() > FAILURES_MAX {
            self.failures.pop_first();
        }
        outcome
    }

    pub(crate) fn set_ready(&mut self, node: NodeKey, is_ready: bool) {
        match is_ready {
            true => _ = self.ready.entry(node).or_default(),
            false => _ = self.ready.remove(&node),
        }
    }

    /// The link to a node has ended, and with it the leases.
    pub(crate) fn forget(&mut self, node: NodeKey) {
        self.ready.remove(&node);
        self.asked.remove(&node);
        self.reserved.remove(&node);
        self.leased.retain(|(holder, ..)| *holder != node);
    }

    /// The next node to pull from, in rotation.
    pub(crate) fn next_pull(&mut self, now: Millis) -> Option<(NodeKey, Demand)> {
        self.reserved.retain(|_, (_, until)| *until > now);
        self.workers.values_mut().for_each(|it| _ = it.paused_until.take_if(|until| *until <= now));
        if self.ready.is_empty() || !self.leased.is_empty() {
            return None;
        }
        let mut idle = self.workers.values().filter(|it| it.is_idle()).count();
        let mut room: usize = self.workers.values().map(Worker::room).sum();
        for (kept, _) in self.reserved.values() {
            (idle, room) = (idle.saturating_sub(kept.idle), room.saturating_sub(kept.room));
        }
        let later = self.ready.range((Bound::Excluded(self.last_asked), Bound::Unbounded));
        let mut nodes = later.chain(self.ready.range(..=self.last_asked)).take_while(|_| room > 0);
        let (&node, _) = nodes
            .find(|(node, pause)| !self.asked.contains(node) && (idle > 0 || **pause <= now))?;
        // Several nodes are asked at once, so that their round trips overlap.
        let others = self.ready.len().saturating_sub(self.asked.len()).max(1);
        let room = room.div_ceil(others).min(PAGE_MESSAGES_MAX);
        let demand = Demand { idle: idle.min(room), room };
        self.last_asked = node;
        self.asked.insert(node);
        self.reserved.insert(node, (demand, now + PATIENCE));
        Some((node, demand))
    }

    /// The answer to a pull, whose ids refer to the holder's clock at `time`.
    pub(crate) fn take_page(&mut self, from: NodeKey, items: Vec<Item>, time: i64, io: &Io<'_>) {
        self.asked.remove(&from);
        let is_short = self.reserved.remove(&from).is_some_and(|(it, _)| items.len() < it.room);
        if let Some(pause) = self.ready.get_mut(&from).filter(|_| is_short) {
            *pause = io.now.mono + SHARING_PAUSE;
        }
        for mut item in items {
            let left = item.head.expiry(item.id).map(|at| at.saturating_sub(time));
            item.message.expires_at =
                left.map(|it| UnixMillis(io.now.wall.0.saturating_add_signed(it)));
            self.leased.push_back((from, item, io.now.mono + PATIENCE));
        }
    }

    /// Gives leased messages to the workers with the fewest.
    ///
    /// A worker that crashes costs all its messages an attempt. The last attempt of such a message is
    /// therefore made alone, so that only the one that caused the crash becomes a dead letter.
    pub(crate) fn assign(&mut self, queue: &std::sync::Arc<str>, spec: &Spec, io: &mut Io<'_>) {
        while let Some((holder, Item { id, head, .. }, _)) = self.leased.front() {
            let lease = Lease { id: *id, holder: *holder };
            let is_suspect = head.failure == Some(Failure::WorkerLost)
                && u64::from(head.attempts) + 1 >= spec.attempts_max;
            let failed = self.failures.get(&lease).copied();
            let able = (self.workers.iter_mut())
                .filter(|(_, it)| if is_suspect { it.is_idle() } else { it.room() > 0 });
            let best =
                able.min_by_key(|(id, it)| (Some(**id) == failed, it.inflight, it.last_turn));
            let Some((&id, worker)) = best else { return };
            let Some((_, Item { message, .. }, _)) = self.leased.pop_front() else { return };
            self.failures.remove(&lease);
            self.turns += 1;
            worker.inflight += 1;
            (worker.is_isolated, worker.last_turn) = (is_suspect, self.turns);
            io.outputs.push(Output::Offer(Offer {
                queue: queue.clone(),
                worker: id,
                lease,
                message,
            }));
        }
    }

    /// The next leased message that no worker has taken in time.
    pub(crate) fn pop_unwanted(&mut self, now: Millis) -> Option<Lease> {
        let first = self.leased.pop_front_if(|it| it.2 <= now || self.workers.is_empty());
        first.map(|(holder, item, _)| Lease { id: item.id, holder })
    }

    pub(crate) fn has_asked(&self, node: NodeKey) -> bool {
        self.asked.contains(&node)
    }

    pub(crate) fn staff(&self) -> Staff {
        match self.workers.values().any(|it| it.failures < FAILING.0) {
            true => Staff::Sound,
            false if self.workers.is_empty() => Staff::None,
            false => Staff::Failing,
        }
    }

    pub(crate) fn workers(&self) -> usize {
        self.workers.len()
    }

    pub(crate) fn poll_timeout(&self, now: Millis) -> Option<Millis> {
        let pauses = self.ready.values().copied().chain(self.reserved.values().map(|it| it.1));
        let pauses = pauses.chain(self.workers.values().filter_map(|it| it.paused_until));
        pauses.chain(self.leased.front().map(|it| it.2)).filter(|due| *due > now).min()
    }
}
