//! Shortens the largest backlogs while the disk is [scarce](verge_storage::space::Space::Scarce).
//!
//! The node sets one *level* for all shards. The queue of a session that is absent, stuck or paced is cut to that
//! many bytes, lowest class and oldest first, and has it as its bound until the node lifts it. A queue with a
//! `queue.bytes_max` or the policy `reject` loses nothing.

use std::collections::BTreeSet;

use verge_broker_types::ids::SessionNo;
use verge_broker_types::queue::QueuePolicy;
use verge_model::{Class, Now};
use verge_mqtt_proto::session::Oldest;

use super::overflow::STUCK;
use crate::ledger::DropReason;
use crate::shard::{Session, Shard};

/// Messages that are dropped in one turn.
const AT_ONCE: usize = 128;

#[derive(Debug, Default)]
pub(in crate::shard) struct GivingWay {
    pub(super) level: Option<usize>,
    /// The queues that are still above it.
    pending: Vec<SessionNo>,
    /// Those that could not be cut. They do not count, so that the level can fall.
    exempt: BTreeSet<SessionNo>,
}

/// The bytes of a shard's queues that can give way.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct BacklogView {
    pub largest: u64,
    /// Of all.
    pub total: u64,
    /// Whether some are being cut.
    pub is_giving_way: bool,
}

impl GivingWay {
    #[inline]
    pub(in crate::shard) fn is_pending(&self) -> bool {
        !self.pending.is_empty()
    }
}

fn can_give_way(shard: &Shard, session: &Session, now: Now) -> bool {
    let is_idle =
        session.conn.is_none() || shard.is_silent(session, STUCK, now) || shard.is_paced(session);
    is_idle && !session.is_sealed() && !session.moving.is_importing()
}

/// Each with its bytes.
fn backlogs(shard: &Shard, now: Now) -> impl Iterator<Item = (SessionNo, usize)> {
    let loaded = shard.sessions.values().filter(move |session| can_give_way(shard, session, now));
    let loaded = loaded.map(|session| (session.no, session.outbound.bytes()));
    let counts = |no: &SessionNo| {
        !shard.config.terms.bounds_queue_bytes && !shard.holds.giving_way.exempt.contains(no)
    };
    loaded.chain(shard.parking.slots().bytes()).filter(move |(no, _)| counts(no))
}

pub(in crate::shard) fn view(shard: &Shard, now: Now) -> BacklogView {
    let mut view =
        BacklogView { is_giving_way: shard.holds.giving_way.is_pending(), ..<_>::default() };
    for (_, bytes) in backlogs(shard, now) {
        (view.largest, view.total) = (view.largest.max(bytes as u64), view.total + bytes as u64);
    }
    view
}

/// Sets the level, or lifts it.
pub(in crate::shard) fn set_level(shard: &mut Shard, level: Option<usize>, now: Now) {
    match level {
        Some(bytes_max) => {
            let above = backlogs(shard, now).filter(|(_, bytes)| *bytes > bytes_max);
            let mut pending = Vec::from_iter(above.map(|(no, _)| no));
            pending.sort_unstable();
            (shard.holds.giving_way.level, shard.holds.giving_way.pending) = (level, pending);
        }
        None => shard.holds.giving_way = GivingWay::default(),
    }
    shard.review_full_queues();
}

/// Cuts a part of one queue.
#[cold]
pub(in crate::shard) fn step(shard: &mut Shard, now: Now) {
    let GivingWay { level: Some(level), pending, .. } = &shard.holds.giving_way else { return };
    let (level, Some(&no)) = (*level, pending.last()) else { return };
    if shard.wakes_for(no, now) && (0..AT_ONCE).all(|_| drop_oldest(shard, no, level, now)) {
        return;
    }
    shard.holds.giving_way.pending.pop();
    if shard.queue_size(no).bytes > level {
        shard.holds.giving_way.exempt.insert(no);
    }
    shard.put_away(no);
    shard.note_drained(no, now);
    shard.note_grown(no);
}

/// False once the queue is within the level, or can lose no more.
fn drop_oldest(shard: &mut Shard, no: SessionNo, level: usize, now: Now) -> bool {
    let is_above =
        |session: &Session| session.outbound.bytes() > level && can_give_way(shard, session, now);
    let is_above = shard.sessions.get(&no).is_some_and(is_above);
    let Some(session) = shard.sessions.get_mut(&no).filter(|_| is_above) else { return false };
    match session.outbound.take_oldest(Class::Safety, AT_ONCE) {
        Oldest::Entry(entry) if shard.policy_of(no, &entry) == QueuePolicy::Reject => {
            if let Some(session) = shard.sessions.get_mut(&no) {
                session.outbound.enqueue_beyond(entry);
            }
            false
        }
        Oldest::Entry(entry) => {
            shard.drop_queued(no, &entry, DropReason::Displaced, now);
            true
        }
        Oldest::Away(wanted) => shard.fetch(no, &wanted, now),
        Oldest::None => false,
    }
}
