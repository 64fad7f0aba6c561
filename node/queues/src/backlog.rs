//! The messages of one queue that a node holds.
//!
//! ```text
//!            ┌──────────── link or worker lost ─────────┐
//!            ▼                                          │
//!   ──▶ waiting ─────────────────────────────────▶ leased ──▶ acknowledged, or moved
//!        ▲   ▲                                    ▲  │  │
//!        │   └── elsewhere ── by another node ────┘  │  └─ last attempt ─▶ dead
//!        │           ▲                               │                      │
//!        │           └────── delayed ◀── refused ────┘                      │
//!        └───────────────────────────── replay ─────────────────────────────┘
//! ```
//!
//! What a worker may not read waits apart, as `denied` explains.

mod dead;
mod denied;
mod upkeep;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use verge_model::{Millis, NodeKey, Now};

use self::denied::Denied;
use self::upkeep::Upkeep;
use crate::declared::Declared;
use crate::frame::{Demand, Failure, Item, Outcome, PAGE_BYTES, PAGE_MESSAGES_MAX, Page};
use crate::output::{Entry, Io};
use crate::row::{Clock, Head, Id, Rows};
use crate::view::{Counts, Status};

/// For so many milliseconds a message waits for an idle worker at any node, before a busy one gets it.
const IDLE_FIRST_MS: i64 = 50;
/// How long a message waits after the disk failed to read it.
const READ_RETRY: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(crate) struct Backlog {
    pub(crate) queue: Arc<Declared>,
    pub(crate) clock: Clock,
    waiting: BTreeMap<Id, Head>,
    /// None of them before this one is untried.
    untried_from: Option<Id>,
    leased: BTreeMap<Id, (Head, NodeKey)>,
    /// By the end of their delay, with the node at which they failed.
    delayed: BTreeMap<(Millis, Id), (Head, NodeKey)>,
    /// For a while, only for some nodes.
    elsewhere: VecDeque<(Millis, Id, Head, Reserved)>,
    denied: Denied,
    /// The size of all of the above.
    bytes: u64,
    dead: BTreeMap<Id, Head>,
    upkeep: Upkeep,
    counts: Counts,
}

#[derive(Debug, Clone, Copy)]
enum Reserved {
    For(NodeKey),
    ForAllBut(NodeKey),
}

impl Reserved {
    fn is_for(self, node: NodeKey) -> bool {
        match self {
            Self::For(it) => it == node,
            Self::ForAllBut(it) => it != node,
        }
    }
}

impl Backlog {
    /// It loads the stored messages whose numbers are below `stored_below`.
    pub(crate) fn new(queue: Arc<Declared>, stored_below: u64, now: Now) -> Self {
        Self {
            upkeep: Upkeep::new(Rows(&queue.name).heads(), stored_below),
            queue,
            clock: Clock::new(now),
            waiting: BTreeMap::new(),
            untried_from: None,
            leased: BTreeMap::new(),
            delayed: BTreeMap::new(),
            elsewhere: VecDeque::new(),
            denied: Denied::default(),
            bytes: 0,
            dead: BTreeMap::new(),
            counts: Counts::default(),
        }
    }

    /// Adds a message that is stored, and counted against the bounds.
    pub(crate) fn insert(&mut self, id: Id, head: Head, entry: Entry, io: &mut Io<'_>) {
        if head.is_dead {
            self.dead.insert(id, head);
            return;
        }
        self.counts.accepted += u64::from(entry == Entry::Accepted);
        self.bytes += u64::from(head.bytes);
        io.enter(entry, &head);
        self.wait(id, head);
    }

    /// Leases a page to one of so many nodes that have workers.
    pub(crate) fn share(
        &mut self,
        to: NodeKey,
        demand @ Demand { idle, room, .. }: Demand,
        nodes: usize,
        io: &mut Io<'_>,
    ) -> Page {
        let is_fresh = self.elsewhere.is_empty() && !self.has_older(IDLE_FIRST_MS, io.now);
        let share = match nodes {
            0 | 1 => room,
            _ if is_fresh => idle,
            _ => (self.waiting.len() + self.elsewhere.len()).div_ceil(nodes).max(idle),
        };
        self.lease(to, demand.within(share), io)
    }

    /// Leases the oldest messages that meet a demand.
    pub(crate) fn lease(&mut self, to: NodeKey, mut demand: Demand, io: &mut Io<'_>) -> Page {
        let (time, mut items, mut bytes) = (self.clock.time(io.now), Vec::new(), 0);
        for _ in 0..PAGE_MESSAGES_MAX {
            let has_room = items.len() < demand.room && bytes < PAGE_BYTES;
            let Some((id, head)) = has_room.then(|| self.next_for(to, demand)).flatten() else {
                break;
            };
            if let Some(end) = self.overdue(id, &head, time) {
                self.remove(id, &head, end, io);
                continue;
            }
            if self.is_outdated(&head) {
                self.set_aside(id, head, io);
                continue;
            }
            match self.rows().message(id.seq, io.store) {
                Ok(Some(message)) => {
                    bytes += u64::from(head.bytes);
                    demand.retries -= usize::from(head.is_retry());
                    demand.alone -= usize::from(head.is_suspect(&self.queue.spec));
                    self.leased.insert(id, (head, to));
                    items.push(Item { id, head, message });
                }
                Ok(None) => {
                    tracing::error!(queue = &*self.queue.name, "a damaged message was dropped");
                    self.remove(id, &head, Entry::Damaged, io);
                }
                // The store reports its failure.
                Err(_) => _ = self.delayed.insert((io.now.mono + READ_RETRY, id), (head, to)),
            }
        }
        let needs_idle =
            self.waiting.values().next().is_some_and(|it| it.is_suspect(&self.queue.spec));
        Page { time, items, needs_idle }
    }

    /// Ends a lease of the node `from`.
    pub(crate) fn settle(&mut self, from: NodeKey, id: Id, outcome: Outcome, io: &mut Io<'_>) {
        let (failure, is_final) = match outcome {
            Outcome::Done => return self.complete(id, Entry::Delivered, io),
            Outcome::Moved => return self.complete(id, Entry::Moved, io),
            Outcome::Forbidden => return self.complete(id, Entry::Forbidden, io),
            Outcome::Returned => (None, false),
            Outcome::Failed(failure) => (Some(failure), false),
            Outcome::Dead(failure) => (Some(failure), true),
        };
        let Some(&(mut head, _)) = self.leased.get(&id).filter(|(_, by)| *by == from) else {
            return;
        };
        self.leased.remove(&id);
        if failure == Some(Failure::Denied) {
            return self.deny(id, head, from, io.now.mono);
        }
        let mut delay = 0;
        if failure.is_some() {
            (head.attempts, head.failure) = (head.attempts.saturating_add(1), failure);
            self.counts.failed += 1;
            if is_final || u64::from(head.attempts) >= self.queue.spec.attempts_max {
                return self.give_up(id, head, io);
            }
            self.store_head(id, &head, io);
            if failure == Some(Failure::WorkerLost) {
                return self.wait(id, head);
            }
            let kept_until = id.at.saturating_add_unsigned(self.queue.spec.retention_ms);
            let left = head
                .expiry(id)
                .map_or(kept_until, |it| it.min(kept_until))
                .saturating_sub(self.clock.time(io.now));
            delay = self.queue.spec.retry_delay_ms.min(left.try_into().unwrap_or(0));
        }
        self.delayed.insert((Millis(io.now.mono.0 + delay), id), (head, from));
    }

    /// Ends the leases of a node that is out of reach. That costs no attempt.
    pub(crate) fn recall(&mut self, from: NodeKey) {
        let leases: Vec<_> = self.leased.extract_if(.., |_, (_, by)| *by == from).collect();
        leases.into_iter().for_each(|(id, (head, _))| self.wait(id, head));
    }

    /// The queue was deleted.
    pub(crate) fn discard(self, io: &mut Io<'_>) {
        let tried = self.leased.values().chain(self.delayed.values());
        let tried = tried.chain(self.denied.all.values()).map(|(head, _)| head);
        let all = self.waiting.values().chain(tried).chain(self.elsewhere.iter().map(|it| &it.2));
        all.for_each(|head| io.enter(Entry::Discarded, head));
    }

    pub(crate) fn has_any_for(&self, node: NodeKey) -> bool {
        !self.waiting.is_empty() || self.elsewhere.iter().any(|it| it.3.is_for(node))
    }

    /// Whether a message has waited for so many milliseconds.
    pub(crate) fn has_older(&self, age: i64, now: Now) -> bool {
        self.waiting.first_key_value().is_some_and(|(id, _)| id.at <= self.clock.time(now) - age)
    }

    /// Its messages and dead letters.
    pub(crate) fn held(&self) -> u64 {
        self.len() + self.dead.len() as u64
    }

    pub(crate) fn is_loading(&self) -> bool {
        self.upkeep.is_loading()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.held() == 0 && !self.is_loading()
    }

    pub(crate) fn status(&self, workers: usize, now: Now) -> Status {
        let firsts = self.waiting.keys().take(1).chain(self.leased.keys().take(1));
        let firsts = firsts.chain(self.denied.all.keys().take(1));
        let oldest = firsts.chain(self.delayed.keys().take(1).map(|(_, id)| id)).min();
        let age = oldest.map_or(0, |id| self.clock.time(now).saturating_sub(id.at));
        let (fill, inflight) = (&self.queue.fill, self.leased.len() as u64);
        Status {
            queue: Arc::clone(&self.queue),
            waiting: self.len() - inflight,
            denied: self.queue.denied(),
            inflight,
            bytes: self.bytes,
            oldest_secs: u64::try_from(age / 1_000).unwrap_or(0),
            dead_letters: self.dead.len() as u64,
            workers: workers as u64,
            counts: Counts {
                dropped: self.counts.dropped + fill.dropped.load(Relaxed),
                rejected: fill.rejected.load(Relaxed),
                ..self.counts
            },
        }
    }

    pub(crate) fn rows(&self) -> Rows<'_> {
        Rows(&self.queue.name)
    }

    fn len(&self) -> u64 {
        let later = self.delayed.len() + self.elsewhere.len() + self.denied.all.len();
        (self.waiting.len() + self.leased.len() + later) as u64
    }

    fn wait(&mut self, id: Id, head: Head) {
        self.upkeep.note_expiry(head.expiry(id));
        self.untried_from =
            self.untried_from.into_iter().chain((!head.is_retry()).then_some(id)).min();
        self.waiting.insert(id, head);
    }

    fn next_for(&mut self, node: NodeKey, demand: Demand) -> Option<(Id, Head)> {
        let fits = |it: &Head| {
            (!it.is_retry() || demand.retries > 0)
                && (demand.alone > 0 || !it.is_suspect(&self.queue.spec))
        };
        if let Some(place) = self.elsewhere.iter().position(|it| it.3.is_for(node) && fits(&it.2)) {
            return self.elsewhere.remove(place).map(|(_, id, head, _)| (id, head));
        }
        let near = self.waiting.iter().take(PAGE_MESSAGES_MAX).find(|(_, it)| fits(it));
        let id = near.map(|(id, _)| *id).or_else(|| {
            let mut later = self.waiting.range(self.untried_from?..);
            self.untried_from = later.find(|(_, it)| !it.is_retry() && fits(it)).map(|(id, _)| *id);
            self.untried_from
        });
        self.waiting.remove_entry(&id?)
    }

    /// A late outcome counts too, which spares a duplicate after a partition.
    fn complete(&mut self, id: Id, end: Entry, io: &mut Io<'_>) {
        let tried = self.leased.remove(&id).or_else(|| self.denied.all.remove(&id));
        match tried.map(|(head, _)| head).or_else(|| self.waiting.remove(&id)) {
            Some(head) => self.remove(id, &head, end, io),
            None => self.delete_dead(id, io),
        }
    }

    /// Deletes a message that was taken out of its collection.
    fn remove(&mut self, id: Id, head: &Head, end: Entry, io: &mut Io<'_>) {
        self.rows().delete(id.seq, io.batch);
        self.close(head, end, io);
    }

    fn close(&mut self, head: &Head, end: Entry, io: &mut Io<'_>) {
        self.bytes -= u64::from(head.bytes);
        self.queue.fill.remove(head);
        self.forget_denial(head, matches!(end, Entry::Delivered | Entry::Moved));
        self.counts.delivered += u64::from(end == Entry::Delivered);
        self.counts.expired += u64::from(matches!(end, Entry::Expired | Entry::TooOld));
        self.counts.dropped +=
            u64::from(matches!(end, Entry::Displaced | Entry::Damaged | Entry::Forbidden));
        io.enter(end, head);
    }

    fn store_head(&self, id: Id, head: &Head, io: &mut Io<'_>) {
        self.rows().put_head(id.seq, (head, self.clock.wall_of(id.at, io.now)), io.batch);
    }
}
