//! Takes the messages that exceed a queue's share of memory, and applies the [`QueuePolicy`] at its bound.
//!
//! | the session | beyond its bound |
//! |---|---|
//! | is making progress | messages wait in the store |
//! | is a sealed segment, whose client another node serves | the same |
//! | has the policy [`reject`](super::reject) | the same, and publishers are refused |
//! | is paced | `safety` messages wait in the store; for others, as below |
//! | is absent or stuck | the new message is dropped, or the oldest of the least important |
//!
//! Where memory or the disk sets the bound, a message also displaces those of a lower class.
//!
//! Expired messages make room first. The shard looks for them at most once a second, and only *at hand*:
//! in memory and in one page of the store. A connection that has yet to acknowledge anything may exceed its
//! bound by the messages that backpressure could not stop.

use std::sync::atomic::Ordering;
use std::time::Duration;

use verge_broker_types::ids::SessionNo;
use verge_broker_types::queue::QueuePolicy;
use verge_model::{Class, Millis, NodeKey, Now};
use verge_mqtt_proto::session::{Entry, Oldest, Outbound, OutboundLimits, Stored};

use crate::debts;
use crate::ledger::{DropReason, Settled};
use crate::shard::queue::reject::Listed;
use crate::shard::queue::size::{IN_MEMORY_MAX, Size};
use crate::shard::subscribe::nearby;
use crate::shard::{Session, Shard};
use crate::shared::NodeShared;

/// How soon a full queue is searched again for expired messages.
pub(super) const LOOK_AGAIN: Duration = Duration::from_secs(1);

/// Entries read of each lane to look for what is dead, or for the oldest: they stay in memory for as
/// long as the session does.
const AT_HAND: usize = 32;

/// Most entries that make room for one: of bytes, a message may need those of many.
const DISPLACED_MAX: usize = 1_024;

/// A session is stuck once it has acknowledged nothing for so long.
pub(in crate::shard) const STUCK: Duration = Duration::from_secs(30);

/// By how much the wall clock and the monotonic one may disagree on the time since a start.
const CLOCKS_APART: Duration = Duration::from_millis(100);

/// How far a queue may exceed its limit while publishers wait for it: what a shard can have uncommitted.
const UNDER_WAY_BYTES: usize = 32 << 20;

/// A session whose queue is full.
#[derive(Debug, Clone, Copy, Default)]
pub(in crate::shard) struct Full {
    /// When what is at hand may be looked at again.
    look_at: Millis,
    /// Until when it counts as making progress, also between two connections.
    progress_until: Millis,
    pub(super) listed: Option<Listed>,
}

impl Full {
    fn note_progress(&mut self, queue: &Outbound) {
        let until = queue.last_progress().map(|at| at + STUCK);
        self.progress_until = self.progress_until.max(until.unwrap_or_default());
    }
}

/// Whether backpressure could not have stopped this message: it was in a commit, or its
/// publisher is at another node. Pausing that node's link would delay and reorder other clients' messages.
fn was_under_way(session: &Session, entry: &Entry, node: NodeKey, bound: OutboundLimits) -> bool {
    let (message, queue) = (&entry.message, &session.outbound);
    let is_late = (entry.stored.is_stored() || message.id.node != node)
        && message.class != Class::Safety
        && message.publisher != session.client.author();
    // Those must not keep out the others.
    (is_late || Size::of(queue).exceeds(bound)) && is_near_bound(queue, bound)
}

fn is_near_bound(queue: &Outbound, bound: OutboundLimits) -> bool {
    queue.bytes() < bound.bytes_max.saturating_add(UNDER_WAY_BYTES)
}

/// Whether an entry can wait in the store alone.
fn can_be_stored(entry: &Entry, shared: &NodeShared) -> bool {
    entry.stored.is_stored() || !shared.storage.is_refusing()
}

impl Shard {
    /// Takes an entry for which a queue has no room in memory.
    pub(in crate::shard) fn overflow(&mut self, no: SessionNo, mut entry: Entry, now: Now) {
        // A session that arrives or resumes with a full queue has not been seen to fill it.
        self.note_filling(no, now);
        self.note_grown(no);
        let is_kept = self.finds_room(no, &entry, now);
        let Some(session) = self.sessions.get_mut(&no) else { return };
        if !is_kept {
            nearby::note_dropped((no, &entry.message), &self.shared, &mut self.timers, now);
            let settled = Settled::Dropped(DropReason::QueueFull);
            self.tally.settled(settled, &session.client, &entry.message, &self.shared);
            session.count_losses(1, &mut self.turn.batch);
            return debts::delete(no, &entry, &mut self.turn.batch);
        }
        let (expires, size) = (entry.message.expires_at, Size::of(&session.outbound).with(&entry));
        // Segments are merged in memory.
        let is_merged = session.moving.is_importing()
            && !size.exceeds(IN_MEMORY_MAX)
            && is_near_bound(&session.outbound, self.config.queue_nominal());
        if size.exceeds(self.config.queue_in_memory())
            && !is_merged
            && can_be_stored(&entry, &self.shared)
        {
            if !entry.stored.is_stored() {
                entry.stored = Stored::Whole;
                debts::put_entry(no, &entry, now, &mut self.turn.batch);
            }
            session.outbound.enqueue_stored(&entry);
        } else {
            session.outbound.enqueue_beyond(entry);
        }
        if session.is_sealed() {
            self.nudge(no);
        } else if session.conn.is_none() {
            self.expiry.watch(no, now.wall, expires, now, &mut self.timers);
        } else if size.exceeds(self.config.queue_in_memory()) {
            self.pump(no, now);
        }
        self.note_full(no, now);
        self.note_hoard(no, now);
    }

    /// Whether a queue takes the entry, possibly in place of others.
    fn finds_room(&mut self, no: SessionNo, entry: &Entry, now: Now) -> bool {
        let policy = self.policy_of(no, entry);
        if self.sessions.get(&no).is_some_and(Session::is_sealed) || self.fits(no, entry, now) {
            self.holds.note_queued(no);
            return true;
        }
        if policy == QueuePolicy::Reject {
            self.list(no, now);
        } else if !self.may_exceed(no, entry, now) {
            return (policy == QueuePolicy::DropOldest || self.outranks_some(no, entry))
                && self.displace(no, entry, now);
        }
        self.holds.note_queued(no);
        true
    }

    /// Whether only memory or the disk keeps an entry out, while the queue has some of a lower class.
    fn outranks_some(&self, no: SessionNo, entry: &Entry) -> bool {
        let Some(queue) = self.sessions.get(&no).map(|session| &session.outbound) else {
            return false;
        };
        let has_lower = || {
            queue
                .held()
                .messages
                .iter()
                .skip(entry.message.class as usize + 1)
                .any(|count| *count > 0)
        };
        !Size::of(queue).with(entry).exceeds(self.config.queue_bound()) && has_lower()
    }

    /// Whether a full queue takes this message, because its client is catching up or about to.
    fn may_exceed(&mut self, no: SessionNo, entry: &Entry, now: Now) -> bool {
        let Some(session) = self.sessions.get(&no) else { return false };
        let (is_paced, bound) = (self.is_paced(session), self.queue_bound());
        if is_paced && entry.message.class != Class::Safety {
            return false;
        }
        let (queue, full) = (&*session.outbound, self.holds.full.entry(no).or_default());
        full.note_progress(queue);
        let is_acknowledging = now.mono < full.progress_until;
        let is_held_back = session.conn.is_some() && queue.inflight_len() == 0 && !queue.may_send();
        // The restart has ended a connection that was making progress, which alone takes a queue beyond its
        // bound, or one for which other nodes have kept a backlog since.
        let uptime = now.mono.since(self.holds.started_at);
        let left_at = session.disconnected_at.at();
        let was_connected = left_at.is_some_and(|at| now.wall.since(at) <= uptime + CLOCKS_APART);
        let was_interrupted = uptime < STUCK
            && no.0 < self.shared.life_floor()
            && (Size::of(queue).exceeds(bound)
                || was_connected && entry.message.id.node != self.config.node);
        let is_redirected = session.conn.is_none() && self.holds.is_redirected(no, now.mono);
        // No publisher waits for a paced session, so its queue can be full before its first acknowledgement.
        let is_unstopped = is_paced && is_near_bound(queue, bound);
        if is_acknowledging || is_held_back || was_interrupted || is_redirected || is_unstopped {
            return can_be_stored(entry, &self.shared)
                || is_near_bound(queue, self.config.queue_nominal());
        }
        let is_reconnecting = session.pending.is_some()
            || entry.message.id.node != self.config.node && self.holds.is_expected(no, now.mono);
        let is_excused = is_reconnecting
            && !self.is_slow(no)
            && !self.config.terms.publisher_hold_max.is_zero()
            && !self.shared.memory.is_full();
        (self.holds.is_awaited(no) || is_excused)
            && was_under_way(session, entry, self.config.node, bound)
    }

    pub(in crate::shard) fn policy_of(&self, no: SessionNo, entry: &Entry) -> QueuePolicy {
        let rules = self.shared.rules.for_topic(entry.message.topic.as_str());
        rules.queue_policy.unwrap_or_else(|| self.session_policy(no))
    }

    pub(super) fn session_policy(&self, no: SessionNo) -> QueuePolicy {
        let extensions = &self.shared.extensions;
        let client_id = self.sessions.get(&no).map(|session| &*session.client.client_id);
        let ruled = client_id.and_then(|client_id| extensions.sessions.queue_policy(client_id));
        ruled.unwrap_or_else(|| self.shared.queues().policy)
    }

    /// Whether an entry is within the bound, once expired messages have made room.
    fn fits(&mut self, no: SessionNo, entry: &Entry, now: Now) -> bool {
        let bound = match can_be_stored(entry, &self.shared) {
            true => self.queue_bound(),
            false => self.config.queue_nominal(),
        };
        let fits = |shard: &Self| !shard.queue_size(no).with(entry).exceeds(bound);
        if fits(self) {
            return true;
        }
        let full = self.holds.full.entry(no).or_default();
        if full.look_at <= now.mono {
            full.look_at = now.mono + LOOK_AGAIN;
            self.drop_dead(no, now);
        }
        fits(self)
    }

    /// The size of an open session's queue, in memory or not.
    pub(super) fn queue_size(&self, no: SessionNo) -> Size {
        let size = match self.sessions.get(&no) {
            Some(session) => (!session.is_sealed()).then(|| Size::of(&session.outbound)),
            None => self.parking.slots().size(no).map(|(messages, bytes)| Size { messages, bytes }),
        };
        size.unwrap_or_default()
    }

    /// Drops what is dead of what is at hand; how many that were.
    pub(super) fn drop_dead(&mut self, no: SessionNo, now: Now) -> usize {
        self.drop_dead_of(no, AT_HAND, now)
    }

    /// The same, of so many of each lane.
    pub(super) fn drop_dead_of(&mut self, no: SessionNo, at_hand: usize, now: Now) -> usize {
        let Some(session) = self.sessions.get(&no) else { return 0 };
        if session.is_sealed() || !session.moving.is_at_rest() {
            return 0;
        }
        for wanted in session.outbound.first_of_lanes(at_hand) {
            self.fetch(no, &wanted, now);
        }
        let Some(session) = self.sessions.get_mut(&no) else { return 0 };
        let queues = self.shared.queues();
        let is_dead = |entry: &Entry| {
            self.shared.own_clock.is_expired(&entry.message, now)
                || self.shared.is_too_old(queues, entry, now)
        };
        let dead = session.outbound.take_dead(is_dead);
        dead.iter().for_each(|entry| self.drop_queued(no, entry, DropReason::TooOld, now));
        dead.len()
    }

    /// Settles an entry that was taken out of its queue: as expired if it has, or else as lost.
    pub(super) fn drop_queued(
        &mut self,
        no: SessionNo,
        entry: &Entry,
        reason: DropReason,
        now: Now,
    ) {
        let is_expired = self.shared.own_clock.is_expired(&entry.message, now);
        nearby::note_dropped((no, &entry.message), &self.shared, &mut self.timers, now);
        self.settle(
            no,
            entry,
            if is_expired { Settled::Expired } else { Settled::Dropped(reason) },
            now,
        );
        if let Some(session) = self.sessions.get_mut(&no).filter(|_| !is_expired) {
            session.count_losses(1, &mut self.turn.batch);
        }
    }

    /// Makes room for an entry by dropping the oldest that are no more important. A queue that is beyond
    /// its bound keeps its size.
    fn displace(&mut self, no: SessionNo, entry: &Entry, now: Now) -> bool {
        let (class, bytes) = (entry.message.class, entry.message.queue_bytes());
        let limits = self.queue_size(no).or_limits(self.queue_bound());
        for _ in 0..DISPLACED_MAX {
            let Some(queue) = self.sessions.get_mut(&no).map(|it| &mut *it.outbound) else { break };
            if !Size::of(queue).with(entry).exceeds(limits) {
                return true;
            }
            if !queue.may_displace(limits, class, bytes) {
                break;
            }
            match queue.take_oldest(class, AT_HAND) {
                Oldest::Entry(oldest) => self.drop_queued(no, &oldest, DropReason::Displaced, now),
                Oldest::Away(wanted) if self.fetch(no, &wanted, now) => {}
                Oldest::Away(_) | Oldest::None => break,
            }
        }
        false
    }

    /// Raises the alarm for a queue that has reached half its bound.
    pub(in crate::shard) fn note_grown(&mut self, no: SessionNo) {
        if self.queue_size(no).reaches_half_of(self.queue_bound())
            && self.holds.half_full.insert(no)
        {
            self.shared.router.pressure().half_full.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Only progress takes a queue beyond its bound, so a session that arrives with such a queue was making some.
    pub(in crate::shard) fn note_backlog(&mut self, no: SessionNo, now: Now) {
        self.note_grown(no);
        if self.queue_size(no).exceeds(self.queue_bound()) {
            self.holds.full.entry(no).or_default().progress_until = now.mono + STUCK;
        }
    }

    /// The bound has changed.
    pub(in crate::shard) fn review_full_queues(&mut self) {
        for no in Vec::from_iter(self.holds.full.keys().chain(&self.holds.half_full).copied()) {
            self.note_room(no);
        }
    }

    /// A session is owed less than before, ended, or is not in memory any more.
    pub(in crate::shard) fn note_room(&mut self, no: SessionNo) {
        let (size, bound) = (self.queue_size(no), self.queue_bound());
        if !size.reaches_half_of(bound) && self.holds.half_full.remove(&no) {
            self.shared.router.pressure().half_full.fetch_sub(1, Ordering::Relaxed);
        }
        if size.reaches(bound) {
            self.holds.full.entry(no).or_default();
        }
        let Some(full) = self.holds.full.get_mut(&no) else { return };
        if let Some(session) = self.sessions.get(&no) {
            full.note_progress(&session.outbound);
        }
        if size.is_well_below(bound)
            && let Some(listed) = self.holds.full.remove(&no).and_then(|full| full.listed)
        {
            self.unlist(no, listed);
        }
    }
}
