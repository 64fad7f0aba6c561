//! Holds a shard's connections, sessions and queues to the [quotas of their realms](crate::realms).
//!
//! A queue is measured when it grows. What has left it is seen when its realm seems to be full, and
//! once a second.

use std::sync::Arc;
use std::time::Duration;

use rustc_hash::FxHashMap;
use verge_broker_types::ids::{SessionNo, ShardIndex};
use verge_broker_types::queue::QueuePolicy;
use verge_model::{ClientKey, Millis, Now, Principal};
use verge_mqtt_proto::ReasonCode;
use verge_mqtt_proto::session::Entry;
use verge_storage::key::{Key as _, OpenKey};
use verge_storage::record::{OpenRecord, Record as _};
use verge_storage::{Family, KeyRange};

use super::metering::{self, Metering};
use super::publish_limits::Meter;
use crate::debts;
use crate::ledger::{DropReason, Settled};
use crate::realms::{Seat, Usage};
use crate::shard::connection::{Conn, Phase};
use crate::shard::session::Session;
use crate::shard::session::connect::PendingConnect;
use crate::shard::subscribe::nearby;
use crate::shard::turn::deadline::Due;
use crate::shard::{Shard, Timer};
use crate::shared::NodeShared;

/// How often queues that hold anything are measured.
const MEASURE_EVERY: Duration = Duration::from_secs(1);

/// Queues that may be measured in a millisecond, on average, while a realm is full.
const MEASURED_PER_MILLI: usize = 100;

/// Stored sessions that are counted in one turn, when a running node begins to track realms.
const COUNTED_AT_ONCE: usize = 1_000;

/// Stands for a revision of the realms when the next turn's end has something else to do.
const UNCHECKED: u32 = u32::MAX;

/// The sessions of a shard whose realms are tracked, in memory or not.
#[derive(Debug, Default)]
pub(in crate::shard) struct Tenants {
    /// The revision of the realms that is applied; 0 while none is tracked.
    applied: u32,
    /// The same, or [`UNCHECKED`].
    checked: u32,
    members: FxHashMap<SessionNo, Arc<Usage>>,
    /// What each queue held when it was last measured, unless that was nothing.
    queued: FxHashMap<SessionNo, usize>,
    measure_from: Millis,
    /// The stored sessions that have yet to be counted.
    uncounted: Option<KeyRange>,
    armed: Due,
    pub(super) metering: Option<Metering>,
}

impl Tenants {
    /// Whether realms are tracked.
    #[inline]
    pub(in crate::shard) fn is_on(&self) -> bool {
        self.applied > 0
    }

    /// Whether [`review`] has anything to do.
    #[inline]
    pub(in crate::shard) fn needs_review(&self, shared: &NodeShared) -> bool {
        self.checked != shared.realms.revision()
    }

    /// A shard that is empty already has its usage to report.
    pub(in crate::shard) fn note_drain(&mut self) {
        self.checked = UNCHECKED;
    }

    /// This node owns a session from now on. One from before realms gets its realm with its client.
    #[inline]
    pub(in crate::shard) fn insert(
        &mut self,
        no: SessionNo,
        realm: Option<&str>,
        shared: &NodeShared,
        now: Now,
    ) {
        if self.is_on()
            && (realm.is_some() || !self.members.contains_key(&no))
            && let Some(usage) = shared.realms.usage(realm)
            && self.members.get(&no).is_none_or(|known| !Arc::ptr_eq(known, &usage))
        {
            self.remove(no, now);
            usage.add_session(now.mono);
            self.members.insert(no, usage);
        }
    }

    /// A session has ended, or is another node's.
    pub(in crate::shard) fn remove(&mut self, no: SessionNo, now: Now) {
        self.note_queue(no, 0);
        if let Some(usage) = self.members.remove(&no) {
            usage.remove_session(now.mono);
            if self.members.is_empty() {
                self.checked = UNCHECKED;
            }
        }
    }

    /// A session's queue holds this many bytes.
    pub(in crate::shard) fn note_queue(&mut self, no: SessionNo, bytes: usize) {
        let Some(usage) = self.members.get(&no) else { return };
        let before =
            if bytes > 0 { self.queued.insert(no, bytes) } else { self.queued.remove(&no) };
        usage.change_queued(before.unwrap_or(0), bytes);
        if bytes > 0 && self.armed.at().is_none() {
            self.checked = UNCHECKED;
        }
    }

    /// A session's equal share of its realm's quota, in bytes.
    fn share_of(&self, no: SessionNo) -> usize {
        let share = |usage: &Arc<Usage>| usage.queued_bytes.max() / usage.sessions.get().max(1);
        self.members.get(&no).map_or(usize::MAX, share)
    }

    /// Whether the queues of a session's realm seem to be full.
    pub(in crate::shard) fn seems_full(&self, no: SessionNo) -> bool {
        self.members.get(&no).is_some_and(|usage| usage.queued_bytes.is_full())
    }
}

/// Applies changed quotas or a start of the metering, and sets the timer if there is work for it.
#[cold]
pub(in crate::shard) fn review(shard: &mut Shard, now: Now) {
    let revision = shard.shared.realms.revision();
    if shard.tenants.applied != revision {
        let starts_metering = shard.shared.realms.is_metered() && shard.tenants.metering.is_none();
        let has_new_members = !shard.tenants.is_on() || starts_metering;
        shard.tenants.applied = revision;
        metering::configure(shard, now);
        seat_connections(shard, now);
        if has_new_members {
            let open = shard.sessions.values().filter(|session| !session.is_sealed());
            for (no, client) in
                Vec::from_iter(open.map(|session| (session.no, session.client.clone())))
            {
                adopt(shard, no, &client, now);
            }
            shard.tenants.uncounted = Some(KeyRange::all());
        }
    }
    if shard.tenants.members.is_empty() && shard.drain.is_on() {
        metering::close_early(shard, now);
    }
    let Tenants { uncounted, queued, armed, checked, .. } = &mut shard.tenants;
    if uncounted.is_some() {
        shard.timers.rearm(armed, now.mono + Duration::from_millis(1), Timer::Tenants);
    } else if !queued.is_empty() {
        shard.timers.rearm(armed, now.mono + MEASURE_EVERY, Timer::Tenants);
    }
    *checked = revision;
}

/// Counts all stored sessions of a shard that is about to run.
pub(in crate::shard) fn start(shard: &mut Shard, now: Now) {
    review(shard, now);
    while shard.tenants.uncounted.is_some() {
        count_stored(shard, now);
    }
}

pub(in crate::shard) fn handle_timeout(shard: &mut Shard, now: Now) {
    (shard.tenants.armed, shard.tenants.checked) = (Due::NEVER, UNCHECKED);
    match shard.tenants.uncounted {
        Some(_) => count_stored(shard, now),
        None => shard.measure_queues(now),
    }
}

/// An admitted client keeps its connection, also beyond a new quota.
fn seat_connections(shard: &mut Shard, now: Now) {
    let Shard { conns, config, shared, .. } = shard;
    conns.change_all(|conn| {
        if conn.session().is_none() && conn.phase != Phase::Waiting {
            return;
        }
        if conn.usage().is_none()
            && let Some(usage) = shared.realms.usage(conn.realm())
        {
            conn.guard.get_or_insert_default().seat = Seat::take(usage, true);
        }
        if conn.meter.is_none() && conn.session().is_some() {
            conn.meter = Meter::of(conn, &config.terms, config.packet_bytes_max, now.mono);
        }
    });
}

/// Counts the next page of stored sessions. An unreadable row is reported when its client comes.
fn count_stored(shard: &mut Shard, now: Now) {
    let Some(range) = shard.tenants.uncounted.take() else { return };
    let Ok(page) = shard.shared.store().scan(Family::Client, &range, COUNTED_AT_ONCE) else {
        return;
    };
    for (key, value) in &page.rows {
        if let (Ok(OpenKey(client)), Ok(row)) = (OpenKey::decode(key), OpenRecord::decode(value))
            && let no = SessionNo(row.session_no)
            && ShardIndex::of(&client, shard.config.count) == shard.config.index
            // The row of one that has just ended or moved may not be deleted yet.
            && !shard.sessions.contains_key(&no)
            && !shard.parking.is_gone(no)
        {
            adopt(shard, no, &client, now);
        }
    }
    shard.tenants.uncounted = page.rest;
}

fn adopt(shard: &mut Shard, no: SessionNo, client: &ClientKey, now: Now) {
    shard.tenants.insert(no, client.realm(), &shard.shared, now);
    shard.measure_queue(no);
}

impl Shard {
    /// Places a CONNECT, unless its realm has no room for it.
    pub(super) fn place_within_quota(&mut self, pending: PendingConnect, now: Now) {
        let conn = self.conns.get(&pending.conn).filter(|_| self.tenants.is_on());
        let Some(usage) = conn.and_then(|conn| self.shared.realms.usage(conn.realm())) else {
            return self.place(pending, now);
        };
        let session = self.found(&pending.client, now).and_then(|no| self.sessions.get(&no));
        let lacks_session = session.is_none() && usage.sessions.is_full();
        let seat =
            Seat::take(Arc::clone(&usage), session.is_some_and(|session| session.conn.is_some()));
        let cause = match (seat, self.conns.get_mut(&pending.conn)) {
            _ if lacks_session => "the realm has as many sessions as it may",
            (Some(seat), Some(conn)) => {
                conn.guard.get_or_insert_default().seat = Some(seat);
                return self.place(pending, now);
            }
            _ => "the realm has as many connections as it may",
        };
        usage.note_refusal();
        tracing::info!(realm = pending.client.realm(), cause, "client refused");
        self.shared.counters.connect_refused(ReasonCode::QuotaExceeded.name());
        self.disconnect_saying(pending.conn, ReasonCode::QuotaExceeded, cause, now);
    }

    /// Whether the queues of a realm are full.
    pub(in crate::shard) fn is_beyond_queue_quota(&mut self, usage: &Usage, now: Now) -> bool {
        if usage.queued_bytes.is_full() {
            self.measure_queues(now);
        }
        let is_full = usage.queued_bytes.is_full();
        if is_full {
            usage.note_refusal();
        }
        is_full
    }

    /// Returns an entry that may be queued. It is dropped, as by a full queue, if its realm is full,
    /// the session has its share and no client, and its publisher could not be refused.
    #[inline(never)]
    pub(in crate::shard) fn within_quota(
        &mut self,
        no: SessionNo,
        entry: Entry,
        now: Now,
    ) -> Option<Entry> {
        if self.tenants.seems_full(no) {
            self.measure_queues(now);
        }
        let session = self.sessions.get(&no)?;
        if self.tenants.seems_full(no)
            && session.outbound.bytes() > self.tenants.share_of(no)
            && is_droppable(session, &entry, &self.shared)
            && self.policy_of(no, &entry) != QueuePolicy::Reject
        {
            nearby::note_dropped((no, &entry.message), &self.shared, &mut self.timers, now);
            let settled = Settled::Dropped(DropReason::QueueFull);
            self.tally.settled(settled, &session.client, &entry.message, &self.shared);
            debts::delete(no, &entry, &mut self.turn.batch);
            self.sessions.get_mut(&no)?.count_losses(1, &mut self.turn.batch);
            self.tenants.members.get(&no).into_iter().for_each(|usage| usage.note_refusal());
            return None;
        }
        self.tenants.note_queue(no, session.outbound.bytes() + entry.message.queue_bytes());
        Some(entry)
    }

    fn measure_queues(&mut self, now: Now) {
        if now.mono < self.tenants.measure_from {
            return;
        }
        let all: Vec<SessionNo> = self.tenants.queued.keys().copied().collect();
        let pause = Duration::from_millis((all.len() / MEASURED_PER_MILLI) as u64);
        self.tenants.measure_from = now.mono + pause;
        all.into_iter().for_each(|no| self.measure_queue(no));
    }

    fn measure_queue(&mut self, no: SessionNo) {
        let stored = || self.parking.slots().size(no).map_or(0, |(_, bytes)| bytes);
        let bytes = self.sessions.get(&no).map_or_else(stored, |session| session.outbound.bytes());
        self.tenants.note_queue(no, bytes);
    }
}

impl Conn {
    /// What its realm uses, if that is tracked.
    pub(in crate::shard) fn usage(&self) -> Option<&Arc<Usage>> {
        self.guard.as_ref()?.seat.as_ref().map(Seat::usage)
    }
}

fn is_droppable(session: &Session, entry: &Entry, shared: &NodeShared) -> bool {
    let message = &entry.message;
    let realm = Principal::of_author(&message.publisher).1.realm;
    let was_admitted = message.id.node == shared.node && realm == session.client.realm();
    !was_admitted && session.conn.is_none() && !session.moving.is_importing()
}
