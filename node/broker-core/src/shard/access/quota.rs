//! Holds a shard's connections, sessions and queues to the [quotas of their realms](crate::realms).
//!
//! A queue is measured when it grows. What has left it is seen when its realm seems to be full, and
//! once a second.

use std::sync::Arc;
use std::time::Duration;

use rustc_hash::FxHashMap;
use verge_model::{Millis, Now, Principal};
use verge_mqtt_proto::ReasonCode;
use verge_mqtt_proto::session::Entry;
use verge_storage::key::OpenKey;
use verge_storage::{KeyRange, StoreRows as _};

use crate::debts;
use crate::extension::QueuePolicy;
use crate::ledger::{DropReason, Settled};
use crate::realms::{Seat, Usage};
use crate::shard::api::{SessionNo, ShardIndex};
use crate::shard::connection::Conn;
use crate::shard::session::Session;
use crate::shard::session::connect::PendingConnect;
use crate::shard::subscribe::nearby;
use crate::shard::{Shard, Timer};
use crate::shared::NodeShared;

/// How often queues that hold anything are measured.
const MEASURE_EVERY: Duration = Duration::from_secs(1);

/// Queues that may be measured in a millisecond, on average, while a realm is full.
const MEASURED_PER_MILLI: usize = 100;

/// The sessions of a shard whose realms have quotas, in memory or not.
#[derive(Debug, Default)]
pub(in crate::shard) struct Tenants {
    is_on: bool,
    members: FxHashMap<SessionNo, Arc<Usage>>,
    /// What each queue held when it was last measured, unless that was nothing.
    queued: FxHashMap<SessionNo, usize>,
    measure_from: Millis,
}

impl Tenants {
    pub(in crate::shard) fn new(shared: &NodeShared) -> Self {
        Self { is_on: !shared.realms.quotas().is_empty(), ..Self::default() }
    }

    /// Whether any realm has a quota.
    #[inline]
    pub(in crate::shard) fn is_on(&self) -> bool {
        self.is_on
    }

    /// This node owns a session from now on.
    pub(in crate::shard) fn insert(
        &mut self,
        no: SessionNo,
        realm: Option<&str>,
        shared: &NodeShared,
    ) {
        if let Some(usage) = self.is_on.then(|| shared.realms.usage(realm)).flatten() {
            usage
                .sessions
                .change(0, usize::from(self.members.insert(no, Arc::clone(&usage)).is_none()));
        }
    }

    /// A session has ended, or is another node's.
    pub(in crate::shard) fn remove(&mut self, no: SessionNo) {
        self.note_queue(no, 0);
        if let Some(usage) = self.members.remove(&no) {
            usage.sessions.change(1, 0);
        }
    }

    /// A session's queue holds this many bytes.
    pub(in crate::shard) fn note_queue(&mut self, no: SessionNo, bytes: usize) {
        if let Some(usage) = self.members.get(&no).filter(|it| it.quota.queued_bytes_max > 0) {
            let before =
                if bytes > 0 { self.queued.insert(no, bytes) } else { self.queued.remove(&no) };
            usage.queued_bytes.change(before.unwrap_or(0), bytes);
        }
    }

    /// A session's equal share of its realm's quota, in bytes.
    fn share_of(&self, no: SessionNo) -> usize {
        let share = |it: &Arc<Usage>| it.quota.queued_bytes_max / it.sessions.get().max(1);
        self.members.get(&no).map_or(usize::MAX, share)
    }

    /// Whether the queues of a session's realm seem to be full.
    pub(in crate::shard) fn seems_full(&self, no: SessionNo) -> bool {
        self.members
            .get(&no)
            .is_some_and(|it| it.queued_bytes.has_reached(it.quota.queued_bytes_max))
    }
}

impl Shard {
    /// Counts the stored sessions of this shard.
    pub(in crate::shard) fn count_tenants(&mut self, now: Now) {
        if !self.tenants.is_on() {
            return;
        }
        // An unreadable row is reported when its client comes.
        for (OpenKey(client), row) in
            self.shared.store().rows::<OpenKey>(KeyRange::all()).map_while(Result::ok)
        {
            if ShardIndex::of(&client, self.config.count) == self.config.index {
                self.tenants.insert(SessionNo(row.session_no), client.realm(), &self.shared);
            }
        }
        self.tenants_timeout(now);
    }

    pub(in crate::shard) fn tenants_timeout(&mut self, now: Now) {
        self.measure_queues(now);
        self.timers.set(now.mono + MEASURE_EVERY, Timer::Tenants);
    }

    /// Places a CONNECT, unless its realm has no room for it.
    pub(super) fn place_within_quota(&mut self, pending: PendingConnect, now: Now) {
        let conn = self.conns.get(&pending.conn).filter(|_| self.tenants.is_on());
        let Some(usage) = conn.and_then(|conn| self.shared.realms.usage(conn.realm())) else {
            return self.place(pending, now);
        };
        let session = self.found(&pending.client, now).and_then(|no| self.sessions.get(&no));
        let lacks_session =
            session.is_none() && usage.sessions.has_reached(usage.quota.sessions_max);
        let seat = Seat::take(usage, session.is_some_and(|session| session.conn.is_some()));
        let cause = match (seat, self.conns.get_mut(&pending.conn)) {
            _ if lacks_session => "the realm has as many sessions as it may",
            (Some(seat), Some(conn)) => {
                conn.guard.get_or_insert_default().seat = Some(seat);
                return self.place(pending, now);
            }
            _ => "the realm has as many connections as it may",
        };
        tracing::info!(realm = pending.client.realm(), cause, "client refused");
        self.shared.counters.connect_refused(ReasonCode::QuotaExceeded.name());
        self.disconnect_saying(pending.conn, ReasonCode::QuotaExceeded, cause, now);
    }

    /// Whether the queues of a realm are full.
    pub(in crate::shard) fn is_beyond_queue_quota(&mut self, usage: &Usage, now: Now) -> bool {
        let is_full = || usage.queued_bytes.has_reached(usage.quota.queued_bytes_max);
        if is_full() {
            self.measure_queues(now);
        }
        is_full()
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
        for no in all {
            let stored = || self.parking.slots().size(no).map_or(0, |(_, bytes)| bytes);
            let bytes = self.sessions.get(&no).map_or_else(stored, |it| it.outbound.bytes());
            self.tenants.note_queue(no, bytes);
        }
    }
}

impl Conn {
    /// What its realm uses, if that has a quota.
    pub(in crate::shard) fn usage(&self) -> Option<&Arc<Usage>> {
        Some(&self.guard.as_ref()?.seat.as_ref()?.0)
    }
}

fn is_droppable(session: &Session, entry: &Entry, shared: &NodeShared) -> bool {
    let message = &entry.message;
    let realm = Principal::of_author(&message.publisher).1.realm;
    let was_admitted = message.id.node == shared.node && realm == session.client.realm();
    !was_admitted && session.conn.is_none() && !session.moving.is_importing()
}
