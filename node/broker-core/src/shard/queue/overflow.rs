//! Applies the [`QueuePolicy`] when a session's queue is full.
//!
//! ```text
//!                 fits                 a limit is reached
//!  a delivery ───────────▶ queued   ──────────────────────▶ expired and too old messages make room
//!                                                             │ none at hand
//!            ┌──────────────────────────────┬─────────────────┴──────────────┐
//!            ▼ drop-newest                  ▼ drop-oldest                    ▼ reject
//!     it is dropped        the oldest of the least important   the session is listed: every
//!                          is dropped, unless it is more       shard refuses a PUBLISH for it
//!                          important than the new one          until there is room
//! ```
//!
//! *At hand* means the messages in memory and one page of those in the store. The shard checks them
//! at most once a second. It does not change log segments that are moving to or from another node:
//! a message that does not fit there is dropped. A subscriber that is catching up or reconnecting may
//! first exceed its limits by messages that backpressure could not stop.
//!
//! Under `reject`, messages planned before the session was listed are queued beyond the limit,
//! because their publishers have been acknowledged. Messages without a publisher to refuse (Wills,
//! delayed messages, messages from other nodes) are dropped on arrival.

use std::time::Duration;

use verge_model::{Class, Millis, Now};
use verge_mqtt_proto::session::{Entry, Oldest, is_below};
use verge_mqtt_proto::{InboundPublish, QoS};

use crate::debts;
use crate::extension::queue::QueuePolicy;
use crate::ledger::{DropReason, Settled};
use crate::shard::api::{ConnId, SessionNo, ShardConfig};
use crate::shard::queue::backpressure::RECONNECT;
use crate::shard::session::Ownership;
use crate::shard::subscribe::nearby;
use crate::shard::{Session, Shard, Timer};
use crate::shared::NodeShared;
use crate::topics::Topic;

/// How soon what is at hand is looked at again for what is dead; twice as long each time while a
/// session is listed and stays full.
const LOOK_AGAIN: Duration = Duration::from_secs(1);

/// The longest of those.
const LOOK_AGAIN_MAX: Duration = Duration::from_secs(60);

/// Entries read of each lane to look for what is dead, or for the oldest: they stay in memory for as
/// long as the session does.
const AT_HAND: usize = 32;

/// Most entries that make room for one: of bytes, a message may need those of many.
const DISPLACED_MAX: usize = 1_024;

/// Places in queues that other shards may have given between their look at the list and ours at the
/// last place given: what a few messages to thousands of sessions take.
const UNDER_WAY: u64 = 16_384;

/// How far a queue may exceed its limit while publishers wait for it: what a shard can have uncommitted.
const UNDER_WAY_BYTES: usize = 32 << 20;

/// A session whose queue is full.
#[derive(Debug, Clone, Copy)]
pub(in crate::shard) struct Full {
    /// When what is at hand may be looked at again.
    look_at: Millis,
    /// When it is, if it is listed.
    due: Millis,
    wait: Duration,
    /// Once it is listed: places from here on were given by those who could know.
    listed: Option<u64>,
}

impl Full {
    fn new(now: Now) -> Self {
        Self { look_at: now.mono, due: now.mono, wait: LOOK_AGAIN, listed: None }
    }
}

/// Whether `reject` is among what is configured.
pub(super) fn may_reject(shared: &NodeShared) -> bool {
    let extensions = &shared.extensions;
    let topics: Vec<_> =
        shared.rules.current(|it| it.rules().iter().filter_map(|rule| rule.queue_policy).collect());
    let sessions = extensions.sessions.0.iter().filter_map(|rule| rule.queue_policy);
    let mut all = topics.into_iter().chain(sessions).chain([shared.queues().policy]);
    all.any(|policy| policy == QueuePolicy::Reject)
}

/// Whether backpressure could not have stopped this message: it was in a commit, or its
/// publisher is at another node. Pausing that node's link would delay and reorder other clients' messages.
fn was_under_way(session: &Session, entry: &Entry, config: &ShardConfig) -> bool {
    let (message, queue) = (&entry.message, &session.outbound);
    let is_late = (entry.stored.is_stored() || message.id.node != config.node)
        && message.class != Class::Safety
        && message.publisher != session.client.author();
    // Those must not keep out the others.
    let is_exceeded =
        queue.len() > config.queue_messages_max || queue.bytes() > config.queue_bytes_max;
    (is_late || is_exceeded)
        && queue.bytes() < config.queue_bytes_max.saturating_add(UNDER_WAY_BYTES)
}

impl Shard {
    /// Takes an entry for which a queue has no room, as its policy says.
    pub(in crate::shard) fn overflow(&mut self, no: SessionNo, entry: Entry, now: Now) {
        let Some(entry) = self.enqueue_after_look(no, entry, now) else { return };
        // A session that arrives or resumes with a full queue has not been seen to fill it.
        self.note_filling(no, now);
        let may_exceed = self.may_exceed(no, &entry, now);
        let Some(session) = self.sessions.get_mut(&no) else { return };
        let moves = session.is_sealed() || !session.moving.is_at_rest();
        if may_exceed {
            self.holds.note_queued(no);
            let expires = entry.message.expires_at;
            session.outbound.enqueue_beyond(entry);
            if session.is_sealed() {
                self.nudge(no);
            } else if session.conn.is_none() {
                self.expiry.watch(no, now.wall, expires, now, &mut self.timers);
            }
            return;
        }
        let policy = match moves {
            true => QueuePolicy::DropNewest,
            false => self.policy_of(no, &entry),
        };
        let entry = match policy {
            QueuePolicy::DropNewest => Some(entry),
            QueuePolicy::DropOldest => self.displace(no, entry, now),
            QueuePolicy::Reject => self.enqueue_if_planned_before(no, entry, now),
        };
        let (Some(entry), Some(session)) = (entry, self.sessions.get(&no)) else { return };
        nearby::note_dropped((no, &entry.message), &self.shared, &mut self.timers, now);
        let settled = Settled::Dropped(DropReason::QueueFull);
        self.tally.settled(settled, &session.client, &entry.message, &self.shared);
        debts::delete(no, &entry, &mut self.turn.batch);
    }

    /// Whether a full queue takes this message, because its client is catching up or about to.
    fn may_exceed(&self, no: SessionNo, entry: &Entry, now: Now) -> bool {
        let Some(session) = self.sessions.get(&no) else { return false };
        let is_reconnecting = match &session.ownership {
            Ownership::Sealed(sealed) => now.wall < sealed.at + RECONNECT,
            Ownership::Open if session.pending.is_some() => true,
            Ownership::Open => {
                entry.message.id.node != self.config.node && self.holds.is_expected(no, now.mono)
            }
        };
        let is_excused = is_reconnecting
            && !self.is_slow(no)
            && !self.config.terms.publisher_hold_max.is_zero()
            && !self.shared.memory.is_full();
        (self.holds.is_awaited(no) || is_excused) && was_under_way(session, entry, &self.config)
    }

    fn policy_of(&self, no: SessionNo, entry: &Entry) -> QueuePolicy {
        let rules = self.shared.rules.for_topic(entry.message.topic.as_str());
        rules.queue_policy.unwrap_or_else(|| self.session_policy(no))
    }

    fn session_policy(&self, no: SessionNo) -> QueuePolicy {
        let extensions = &self.shared.extensions;
        let client_id = self.sessions.get(&no).map(|session| &*session.client.client_id);
        let ruled = client_id.and_then(|client_id| extensions.sessions.queue_policy(client_id));
        ruled.unwrap_or_else(|| self.shared.queues().policy)
    }

    /// Looks for what is dead, if it is time, and takes the entry if that made room.
    fn enqueue_after_look(&mut self, no: SessionNo, entry: Entry, now: Now) -> Option<Entry> {
        let full = self.holds.full.entry(no).or_insert_with(|| Full::new(now));
        if full.look_at > now.mono {
            return Some(entry);
        }
        full.look_at = now.mono + LOOK_AGAIN;
        if self.drop_dead(no, now) == 0 {
            return Some(entry);
        }
        let session = self.sessions.get_mut(&no)?;
        session.outbound.enqueue(entry).err().map(|(_, entry)| entry)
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
                || queues.is_too_old(entry, now.wall)
        };
        let dead = session.outbound.take_dead(is_dead);
        for entry in &dead {
            let settled = match self.shared.own_clock.is_expired(&entry.message, now) {
                true => Settled::Expired,
                false => Settled::Dropped(DropReason::TooOld),
            };
            nearby::note_dropped((no, &entry.message), &self.shared, &mut self.timers, now);
            self.settle(no, entry, settled, now);
        }
        dead.len()
    }

    /// Takes an entry in place of the oldest that are no more important; gives it back if there are
    /// none.
    fn displace(&mut self, no: SessionNo, mut entry: Entry, now: Now) -> Option<Entry> {
        let (class, bytes) = (entry.message.class, entry.message.queue_bytes());
        let session = self.sessions.get(&no)?;
        if !session.outbound.may_displace(class, bytes) {
            return Some(entry);
        }
        for _ in 0..DISPLACED_MAX {
            let session = self.sessions.get_mut(&no)?;
            match session.outbound.take_oldest(class, AT_HAND) {
                Oldest::Entry(oldest) => {
                    let settled = match self.shared.own_clock.is_expired(&oldest.message, now) {
                        true => Settled::Expired,
                        false => Settled::Dropped(DropReason::Displaced),
                    };
                    nearby::note_dropped(
                        (no, &oldest.message),
                        &self.shared,
                        &mut self.timers,
                        now,
                    );
                    self.settle(no, &oldest, settled, now);
                }
                Oldest::Away(wanted) => match self.fetch(no, &wanted, now) {
                    true => continue,
                    false => return Some(entry),
                },
                Oldest::None => return Some(entry),
            }
            let session = self.sessions.get_mut(&no)?;
            match session.outbound.enqueue(entry) {
                Ok(()) => return None,
                Err((_, back)) => entry = back,
            }
        }
        Some(entry)
    }

    /// Takes an entry beyond the bound if who planned it could not know that the queue is full.
    fn enqueue_if_planned_before(
        &mut self,
        no: SessionNo,
        entry: Entry,
        now: Now,
    ) -> Option<Entry> {
        if !self.sessions.get(&no)?.is_durable() {
            return Some(entry);
        }
        self.list(no, now);
        let listed = self.holds.full.get(&no).and_then(|full| full.listed);
        if listed.is_some_and(|listed| entry.order.seq >= listed.saturating_add(UNDER_WAY)) {
            return Some(entry);
        }
        self.sessions.get_mut(&no)?.outbound.enqueue_beyond(entry);
        None
    }

    /// A session was owed more: if its queue is full now, publishers may have to know.
    pub(in crate::shard) fn note_full(&mut self, no: SessionNo, now: Now) {
        let full = |session: &Session| {
            session.is_durable() && !session.is_sealed() && session.outbound.is_full()
        };
        if self.holds.rejects && self.sessions.get(&no).is_some_and(full) {
            self.list(no, now);
        }
    }

    /// Lets every shard know that a queue is full.
    fn list(&mut self, no: SessionNo, now: Now) {
        let policy = self.session_policy(no);
        let full = self.holds.full.entry(no).or_insert_with(|| Full::new(now));
        if full.listed.is_some() {
            return;
        }
        (full.wait, full.due) = (LOOK_AGAIN, now.mono + LOOK_AGAIN);
        self.timers.set(full.due, Timer::Full(no));
        self.shared.router.pressure().set_full(no, policy);
        full.listed = Some(self.shared.last_queue_seq());
    }

    /// Whether a PUBLISH is refused, since a queue it is for is full.
    pub(in crate::shard) fn is_rejected(
        &self,
        id: ConnId,
        topic: &Topic,
        publish: &InboundPublish<'_>,
    ) -> bool {
        let pressure = self.shared.router.pressure();
        // MQTT 3.1.1 knows no such answer, and a client that is disconnected sends the same again.
        let told = || self.conns.get(&id).is_some_and(|conn| conn.version().is_v5());
        if publish.qos == QoS::AtMostOnce || !pressure.is_any_full() || !told() {
            return false;
        }
        let found = topic.matches.locals.iter();
        let owed = found.filter(|found| found.durable && found.qos != QoS::AtMostOnce);
        let is = pressure.rejects(topic.rules.queue_policy, owed.map(|found| found.session));
        if is {
            pressure.count_rejected();
        }
        is
    }

    /// A listed session is looked at again: what expires makes room, though nothing comes for it.
    pub(in crate::shard) fn full_timeout(&mut self, no: SessionNo, now: Now) {
        let Some(full) = self.holds.full.get_mut(&no).filter(|full| full.listed.is_some()) else {
            return;
        };
        full.wait = (full.wait * 2).min(LOOK_AGAIN_MAX);
        (full.due, full.look_at) = (now.mono + full.wait, now.mono + LOOK_AGAIN);
        self.timers.set(full.due, Timer::Full(no));
        if self.wakes_for(no, now) && self.sessions.contains_key(&no) {
            self.drop_dead(no, now);
        }
        self.note_room(no);
    }

    /// A session is owed less than before, ended, or is not in memory any more.
    pub(in crate::shard) fn note_room(&mut self, no: SessionNo) {
        let Some(full) = self.holds.full.get(&no).copied() else { return };
        let max = (self.config.queue_messages_max, self.config.queue_bytes_max);
        let stays = match self.sessions.get(&no) {
            Some(session) => !session.is_sealed() && !session.outbound.is_below_full(),
            None => {
                full.listed.is_some()
                    && self.parking.slots().size(no).is_some_and(|size| !is_below(size, max))
            }
        };
        if stays {
            return;
        }
        self.holds.full.remove(&no);
        if full.listed.is_some() {
            self.timers.cancel(full.due, Timer::Full(no));
            self.shared.router.pressure().clear_full(no);
        }
    }
}
