//! The dead letters of a backlog.

use std::collections::BTreeSet;

use verge_model::Now;

use super::Backlog;
use crate::frame::{Failure, Item, PAGE_BYTES, Page};
use crate::output::{Entry, Io};
use crate::row::{Head, Id};
use crate::view::DeadLetter;

impl Backlog {
    /// Replays or deletes the dead letters with these numbers, or all. A replay stops when the queue is
    /// full. Returns how many it took, and how many it left for that reason.
    pub(crate) fn take_dead(
        &mut self,
        only: Option<&BTreeSet<u64>>,
        replays: bool,
        io: &mut Io<'_>,
    ) -> (usize, usize) {
        let is_chosen = |(id, _): &(&Id, &Head)| only.is_none_or(|it| it.contains(&id.seq));
        let chosen: Vec<_> =
            self.dead.iter().filter(is_chosen).map(|(id, it)| (*id, *it)).collect();
        for (taken, &(id, mut head)) in chosen.iter().enumerate() {
            if !replays {
                self.delete_dead(id, io);
                continue;
            }
            if self.queue.spec.is_exceeded_by((self.len() + 1, self.bytes + u64::from(head.bytes)))
            {
                return (taken, chosen.len() - taken);
            }
            self.forget_dead(id);
            (head.attempts, head.failure, head.is_dead) = (0, None, false);
            head.generation = self.queue.spec.generation;
            let id = Id { at: self.clock.time(io.now), ..id };
            self.store_head(id, &head, io);
            self.queue.fill.add(&head);
            self.insert(id, head, Entry::Accepted, io);
        }
        (chosen.len(), 0)
    }

    /// Copies of the oldest, for another node.
    pub(crate) fn dead_page(&mut self, count: usize, io: &mut Io<'_>) -> Page {
        let (mut items, mut bytes) = (Vec::new(), 0);
        let oldest: Vec<_> = self.dead.iter().take(count).map(|(id, it)| (*id, *it)).collect();
        for (id, head) in oldest {
            match self.rows().message(id.seq, io.store) {
                Ok(Some(message)) => items.push(Item { id, head, message }),
                Ok(None) => self.drop_dead(id, io),
                Err(_) => break,
            }
            bytes += u64::from(head.bytes);
            if bytes >= PAGE_BYTES {
                break;
            }
        }
        Page { time: self.clock.time(io.now), items, needs_idle: false }
    }

    /// The oldest first.
    pub(crate) fn dead_letters(&self, now: Now) -> impl ExactSizeIterator<Item = DeadLetter> {
        self.dead.iter().map(move |(id, head)| DeadLetter {
            id: id.seq,
            at: self.clock.wall_of(id.at, now),
            attempts: head.attempts,
            failure: head.failure,
        })
    }

    pub(super) fn give_up(&mut self, id: Id, mut head: Head, io: &mut Io<'_>) {
        if self.dead.is_empty() {
            let reason = head.failure.map(|it| it.as_str());
            tracing::warn!(queue = &*self.queue.name, reason, "a message became a dead letter");
        }
        self.close(&head, Entry::Dead, io);
        (head.is_dead, head.is_denied) = (true, false);
        let id = Id { at: self.clock.time(io.now), ..id };
        self.store_head(id, &head, io);
        self.queue.dead.add(&head);
        self.dead.insert(id, head);
    }

    /// Whether a message was collected by a node that had missed the deletion of an earlier queue of
    /// this name. It may be deleted work, or have been published since.
    pub(super) fn is_outdated(&self, head: &Head) -> bool {
        head.generation < self.queue.spec.generation
    }

    pub(super) fn set_aside(&mut self, id: Id, mut head: Head, io: &mut Io<'_>) {
        head.failure = Some(Failure::Outdated);
        self.give_up(id, head, io);
    }

    pub(super) fn drop_dead(&mut self, id: Id, io: &mut Io<'_>) {
        self.counts.dead_dropped += 1;
        self.delete_dead(id, io);
    }

    pub(super) fn delete_dead(&mut self, id: Id, io: &mut Io<'_>) {
        if self.forget_dead(id) {
            self.rows().delete(id.seq, io.batch);
        }
    }

    fn forget_dead(&mut self, id: Id) -> bool {
        self.dead.remove(&id).inspect(|head| self.queue.dead.remove(head)).is_some()
    }
}
