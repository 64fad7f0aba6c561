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
/// Until it completes one, it gets no retries, and so costs each message at most one attempt.
const FAILING: u8 = 3;

/// While a message waits for an idle worker, workers take turns to get no new ones. A turn and the pause
/// after it each double, from this many milliseconds, so that jobs of any length end within a turn and
/// one long job does not stop the queue.
const EMPTYING_MS: u64 = 500;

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
pub struct Offer {
    /// The name of the queue.
    pub queue: std::sync::Arc<str>,
    pub worker: WorkerId,
    /// What the outcome refers to.
    pub lease: Lease,
    /// The message, with its expiry by this node's clock.
    pub message: MessageRecord,
    /// From 1.
    pub attempt: u32,
}

#[derive(Debug, Default)]
pub(crate) struct Dispatcher {
    workers: BTreeMap<WorkerId, Worker>,
    /// Nodes that have messages, with the end of their pause and whether it holds for idle workers too.
    ready: BTreeMap<NodeKey, (Millis, bool)>,
    /// Whether any node has a worker that is not failing.
    pub(crate) has_sound: bool,
    last_asked: NodeKey,
    /// Unanswered pulls, and the room that is kept for the recent ones.
    asked: BTreeSet<NodeKey>,
    reserved: BTreeMap<NodeKey, (Demand, Millis)>,
    /// Leased messages that wait for a worker, with the end of that wait.
    leased: VecDeque<(NodeKey, Item, Millis)>,
    /// The worker that had a message last, and whether it may not read it.
    failures: BTreeMap<Lease, (WorkerId, bool)>,
    /// Workers in a row that had messages and went without completing any. A new one may be the same again.
    fruitless: u8,
    turns: u64,
    /// Since when a node has a message that needs an idle worker.
    needs_idle: BTreeMap<NodeKey, Millis>,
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
    has_completed: bool,
    /// It cannot take some messages, for their size or topic, however many others it completes.
    is_limited: bool,
    /// It is to become idle.
    is_emptying: bool,
    last_turn: u64,
}

impl Worker {
    fn room(&self) -> usize {
        let window =
            if self.is_isolated || self.is_busy || self.is_emptying { 1 } else { self.window };
        window.saturating_sub(self.inflight)
    }

    fn takes_retries(&self, has_sound: bool) -> bool {
        self.is_sound() || !has_sound
    }

    fn is_sound(&self) -> bool {
        self.failures < FAILING && !self.is_limited
    }
}

impl Dispatcher {
    /// Adds a worker, changes its window, or with `None` removes it.
    pub(crate) fn set_worker(&mut self, id: WorkerId, window: Option<usize>) {
        if let Some(window) = window {
            self.workers
                .entry(id)
                .or_insert(Worker { failures: self.fruitless, ..<_>::default() })
                .window = window;
        } else if self.workers.remove(&id).is_some_and(|it| it.last_turn > 0 && !it.has_completed) {
            self.fruitless = self.fruitless.saturating_add(1);
        }
    }

    pub(crate) fn note_outcome(&mut self, id: WorkerId, lease: Lease, outcome: Outcome) {
        let Some(worker) = self.workers.get_mut(&id) else { return };
        let has_failed = matches!(outcome, Outcome::Failed(_) | Outcome::Dead(_));
        worker.failures = if outcome == Outcome::Done {
            0
        } else {
            worker.failures.saturating_add(has_failed.into())
        };
        if outcome == Outcome::Done && !std::mem::replace(&mut worker.has_completed, true) {
            self.fruitless = 0;
        }
        worker.is_limited |=
            matches!(outcome, Outcome::Failed(Failure::TooLarge | Failure::Denied));
        worker.inflight = worker.inflight.saturating_sub(1);
        (worker.is_isolated, worker.is_busy) = (false, outcome == Outcome::Returned);
        if outcome != Outcome::Done {
            self.failures.insert(lease, (id, outcome == Outcome::Failed(Failure::Denied)));
        }
        if self.failures.len() > FAILURES_MAX {
            self.failures.pop_first();
        }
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

    pub(crate) fn note_need_of_idle(&mut self, node: NodeKey, has_need: bool, now: Millis) {
        match has_need {
            true => _ = self.needs_idle.entry(node).or_insert(now),
            false => _ = self.needs_idle.remove(&node),
        }
    }

    /// The number of the present pause (even) or turn (odd), and its end.
    fn emptying(&self, now: Millis) -> Option<(u32, Millis)> {
        let since = self.needs_idle.values().min()?.0;
        let phase =
            (now.0.saturating_sub(since) / EMPTYING_MS).checked_ilog2().map_or(0, |it| it + 1);
        Some((phase, Millis(since + (EMPTYING_MS << phase))))
    }

    fn choose_emptying(&mut self, now: Millis) {
        self.needs_idle.retain(|node, _| self.ready.contains_key(node) && !self.workers.is_empty());
        let turn = self.emptying(now).filter(|(phase, _)| phase % 2 == 1);
        let able = self.workers.iter().filter(|(_, it)| it.takes_retries(self.has_sound));
        let chosen = turn.and_then(|(phase, _)| Some(*able.cycle().nth(phase as usize / 2)?.0));
        self.workers.iter_mut().for_each(|(id, it)| it.is_emptying = Some(*id) == chosen);
    }

    /// The next node to pull from, in rotation.
    pub(crate) fn next_pull(&mut self, now: Millis) -> Option<(NodeKey, Demand)> {
        self.reserved.retain(|_, (_, until)| *until > now);
        self.choose_emptying(now);
        self.ready.first_key_value()?;
        let mut demand = Demand::of_any(0);
        for worker in self.workers.values() {
            let (idle, retries) = (
                usize::from(worker.inflight == 0),
                usize::from(worker.takes_retries(self.has_sound)),
            );
            (demand.idle, demand.room) = (demand.idle + idle, demand.room + worker.room());
            (demand.alone, demand.retries) =
                (demand.alone + retries * idle, demand.retries + retries * worker.room());
        }
        let demand @ Demand { idle, room, .. } =
            self.reserved.values().fold(demand, |left, (kept, _)| left.less(*kept));
        let later = self.ready.range((Bound::Excluded(self.last_asked), Bound::Unbounded));
        let mut nodes = later.chain(self.ready.range(..=self.last_asked)).take_while(|_| room > 0);
        let (&node, _) = nodes.find(|(node, pause)| {
            !self.asked.contains(node) && (idle > 0 && !pause.1 || pause.0 <= now)
        })?;
        // Several nodes are asked at once, so that their round trips overlap.
        let others = self.ready.len().saturating_sub(self.asked.len()).max(1);
        let demand = demand.within(room.div_ceil(others).min(PAGE_MESSAGES_MAX));
        self.last_asked = node;
        self.asked.insert(node);
        self.reserved.insert(node, (demand, now + PATIENCE));
        Some((node, demand))
    }

    /// The answer to a pull, whose ids refer to the holder's clock at `time`.
    pub(crate) fn take_page(&mut self, from: NodeKey, items: Vec<Item>, time: i64, io: &Io<'_>) {
        self.asked.remove(&from);
        let unmet = self.reserved.remove(&from).filter(|(it, _)| items.len() < it.room);
        if let Some((pause, (demand, _))) = self.ready.get_mut(&from).zip(unmet) {
            *pause = (io.now.mono + SHARING_PAUSE, demand.idle > 0 && items.is_empty());
        }
        for mut item in items {
            let left = item.head.expiry(item.id).map(|at| at.saturating_sub(time));
            item.message.expires_at =
                left.map(|it| UnixMillis(io.now.wall.0.saturating_add_signed(it)));
            self.leased.push_back((from, item, io.now.mono + PATIENCE));
        }
    }

    /// Gives leased messages to the workers with the fewest.
    pub(crate) fn assign(&mut self, queue: &std::sync::Arc<str>, spec: &Spec, io: &mut Io<'_>) {
        let mut place = 0;
        while let Some((holder, Item { id, head, .. }, _)) = self.leased.get(place) {
            let (lease, is_suspect) = (Lease { id: *id, holder: *holder }, head.is_suspect(spec));
            let failed = self.failures.get(&lease).copied();
            let able = (self.workers.iter_mut())
                .filter(|(_, it)| !head.is_retry() || it.takes_retries(self.has_sound))
                .filter(|(_, it)| if is_suspect { it.inflight == 0 } else { it.room() > 0 });
            let best = match failed {
                // One after another, so that it reaches the one that may read it.
                Some((last, true)) => able.min_by_key(|(id, _)| (**id <= last, **id)),
                Some((_, false)) | None => able.min_by_key(|(id, it)| {
                    (Some((**id, false)) == failed, it.inflight, it.last_turn)
                }),
            };
            let Some((&id, worker)) = best else {
                place += 1;
                continue;
            };
            let Some((_, Item { message, head, .. }, _)) = self.leased.remove(place) else {
                return;
            };
            self.failures.remove(&lease);
            self.turns += 1;
            worker.inflight += 1;
            (worker.is_isolated, worker.last_turn) = (is_suspect, self.turns);
            io.outputs.push(Output::Offer(Offer {
                queue: queue.clone(),
                worker: id,
                lease,
                message,
                attempt: u32::from(head.attempts) + 1,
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
        match self.workers.values().any(Worker::is_sound) {
            true => Staff::Sound,
            false if self.workers.is_empty() => Staff::None,
            false => Staff::Failing,
        }
    }

    pub(crate) fn workers(&self) -> usize {
        self.workers.len()
    }

    pub(crate) fn poll_timeout(&self, now: Millis) -> Option<Millis> {
        let pauses =
            self.ready.values().map(|it| it.0).chain(self.reserved.values().map(|it| it.1));
        let pauses = pauses.chain(self.emptying(now).map(|it| it.1));
        pauses.chain(self.leased.front().map(|it| it.2)).filter(|due| *due > now).min()
    }
}
