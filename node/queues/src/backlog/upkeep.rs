//! What a backlog does by itself, in chunks: loading, retries, retention and bounds.

use std::time::Duration;

use verge_model::{Millis, NodeKey};
use verge_storage::Family;
use verge_storage::key::KeyRange;

use super::{Backlog, READ_RETRY, Reserved};
use crate::output::{Entry, Io};
use crate::row::{Head, Id, Rows};
use crate::spec::Overflow;
use crate::spec::RETENTION_MS_MAX;

/// Most messages of one step: about a millisecond.
const CHUNK: usize = 2_048;
/// How long a retry is reserved for other nodes, and how many are.
const ELSEWHERE: (Duration, usize) = (Duration::from_secs(1), 256);
/// The least time between two searches for expired messages, which visit all that wait.
const SWEEP_PERIOD: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(super) struct Upkeep {
    /// The heads that are not loaded yet.
    unread: Option<KeyRange>,
    stored_below: u64,
    read_at: Millis,
    /// No waiting message expires earlier.
    first_expiry: i64,
    sweep_at: Millis,
    /// The last step has left work.
    has_more: bool,
}

impl Upkeep {
    pub(super) fn new(heads: KeyRange, stored_below: u64) -> Self {
        Self {
            unread: Some(heads),
            stored_below,
            read_at: Millis(0),
            first_expiry: i64::MAX,
            sweep_at: Millis(0),
            has_more: false,
        }
    }

    pub(super) fn note_expiry(&mut self, expiry: Option<i64>) {
        self.first_expiry = self.first_expiry.min(expiry.unwrap_or(i64::MAX));
    }

    pub(super) fn is_loading(&self) -> bool {
        self.unread.is_some()
    }
}

impl Backlog {
    /// One step. `is_shared`: several nodes have workers. Those at `takers` get retries.
    pub(crate) fn keep_up(&mut self, (is_shared, takers): (bool, &[NodeKey]), io: &mut Io<'_>) {
        let now = io.now.mono;
        self.load(io);
        self.offer_denied(takers, now);
        while let Some(first) = self.delayed.first_entry().filter(|it| it.key().0 <= now) {
            let ((_, id), (head, node)) = first.remove_entry();
            self.wait_reserved(id, head, is_shared.then_some(Reserved::ForAllBut(node)), now);
        }
        while let Some((_, id, head, _)) = self.elsewhere.pop_front_if(|it| it.0 <= now) {
            self.wait(id, head);
        }
        let is_trimmed = (0..CHUNK).any(|_| !self.drop_oldest(io));
        self.upkeep.has_more = self.sweep(io) || !is_trimmed;
    }

    /// Ends the delays of retries, so that they can move to another node.
    pub(crate) fn end_delays(&mut self) {
        for ((_, id), (head, _)) in std::mem::take(&mut self.delayed) {
            self.wait(id, head);
        }
        for (id, (head, _)) in std::mem::take(&mut self.denied.all) {
            self.wait(id, head);
        }
    }

    /// When the next step is due, beside one a second.
    pub(crate) fn poll_timeout(&self) -> Option<Millis> {
        let due = [
            self.upkeep.has_more.then_some(Millis(0)),
            self.upkeep.is_loading().then_some(self.upkeep.read_at),
            self.delayed.first_key_value().map(|((due, _), _)| *due),
            self.elsewhere.front().map(|it| it.0),
            self.denied.poll_timeout(),
        ];
        due.into_iter().flatten().min()
    }

    pub(super) fn wait_reserved(
        &mut self,
        id: Id,
        head: Head,
        only: Option<Reserved>,
        now: Millis,
    ) {
        match only.filter(|_| self.elsewhere.len() < ELSEWHERE.1) {
            Some(only) => self.elsewhere.push_back((now + ELSEWHERE.0, id, head, only)),
            None => self.wait(id, head),
        }
    }

    pub(super) fn overdue(&self, id: Id, head: &Head, time: i64) -> Option<Entry> {
        if head.expiry(id).is_some_and(|at| at <= time) {
            return Some(Entry::Expired);
        }
        self.is_too_old(id, time).then_some(Entry::TooOld)
    }

    fn is_too_old(&self, id: Id, time: i64) -> bool {
        id.at.saturating_add_unsigned(self.queue.spec.retention_ms) <= time
    }

    fn load(&mut self, io: &mut Io<'_>) {
        let Upkeep { unread: Some(range), read_at, .. } = &mut self.upkeep else { return };
        if *read_at > io.now.mono {
            return;
        }
        let Ok(page) = io.store.scan(Family::Meta, range, CHUNK) else {
            return *read_at = io.now.mono + READ_RETRY;
        };
        let mut is_damaged = page.damaged.is_some();
        let end = range.end.clone();
        self.upkeep.unread = page.rest;
        for (key, value) in &page.rows {
            let Some((seq, wall, head)) = Rows::decode_head(key, value) else {
                is_damaged = true;
                continue;
            };
            if seq >= self.upkeep.stored_below {
                self.upkeep.unread = None;
                break;
            }
            let id = Id { at: self.clock.restore(io.times.correct(wall), io.now), seq };
            let can_expire =
                head.expiry(id).is_some() || self.queue.spec.retention_ms < RETENTION_MS_MAX;
            let is_overdue = self.overdue(id, &head, self.clock.time(io.now)).is_some();
            if (can_expire || is_overdue) && io.times.must_wait(is_overdue, io.now) {
                self.upkeep.unread = Some(KeyRange { start: key.clone(), end });
                self.upkeep.read_at = io.now.mono + READ_RETRY;
                break;
            }
            self.queue.fill_of(&head).add(&head);
            self.insert(id, head, Entry::Recovered, io);
        }
        if is_damaged {
            tracing::error!(queue = &*self.queue.name, "damaged messages were skipped");
        }
    }

    /// Drops one message or dead letter that exceeds the retention or a bound; false if none does.
    fn drop_oldest(&mut self, io: &mut Io<'_>) -> bool {
        let (time, spec) = (self.clock.time(io.now), &self.queue.spec);
        let displaces =
            spec.policy == Overflow::DropOldest && spec.is_exceeded_by((self.len(), self.bytes));
        let first = self.waiting.first_key_value().map(|(id, head)| (*id, *head));
        let is_older = |id: Id| displaces && first.is_none_or(|it| id < it.0);
        let denied = self.denied.all.first_key_value().map(|(id, (head, _))| (*id, *head));
        if let Some((id, head)) = denied
            && let Some(end) =
                self.overdue(id, &head, time).or(is_older(id).then_some(Entry::Displaced))
        {
            self.denied.all.remove(&id);
            self.remove(id, &head, end, io);
            return true;
        }
        if let Some(retry) = self.delayed.first_entry().filter(|it| is_older(it.key().1)) {
            let ((_, id), (head, _)) = retry.remove_entry();
            self.remove(id, &head, Entry::Displaced, io);
            return true;
        }
        if let Some((id, head)) = first.filter(|it| self.is_outdated(&it.1)) {
            self.waiting.remove(&id);
            self.set_aside(id, head, io);
            return true;
        }
        if let Some((id, head)) = first
            && let Some(end) =
                self.overdue(id, &head, time).or(displaces.then_some(Entry::Displaced))
        {
            self.waiting.remove(&id);
            self.remove(id, &head, end, io);
            return true;
        }
        let is_full = spec.is_exceeded_by(self.queue.dead.get());
        let first = self.dead.keys().next().filter(|id| is_full || self.is_too_old(**id, time));
        first.copied().inspect(|id| self.drop_dead(*id, io)).is_some()
    }

    /// Drops expired messages behind the first; true if more may be left.
    fn sweep(&mut self, io: &mut Io<'_>) -> bool {
        let (time, mut first) = (self.clock.time(io.now), i64::MAX);
        if self.upkeep.first_expiry > time || self.upkeep.sweep_at > io.now.mono {
            return false;
        }
        let is_expired = |id: &Id, head: &mut Head| {
            let at = head.expiry(*id).unwrap_or(i64::MAX);
            first = if at > time { first.min(at) } else { first };
            at <= time
        };
        let expired: Vec<_> = self.waiting.extract_if(.., is_expired).take(CHUNK).collect();
        expired.iter().for_each(|(id, head)| self.remove(*id, head, Entry::Expired, io));
        if expired.len() < CHUNK {
            (self.upkeep.first_expiry, self.upkeep.sweep_at) = (first, io.now.mono + SWEEP_PERIOD);
        }
        expired.len() == CHUNK
    }
}
