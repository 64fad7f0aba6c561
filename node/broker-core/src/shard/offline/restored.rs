//! Reads the rows of a stored session. A damaged row is counted, reported and skipped.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use verge_broker_types::ids::ShardIndex;
use verge_model::MessageId;
use verge_mqtt_proto::session::{Entry, InflightState, OrderKey, Subscription, Waiting};
use verge_mqtt_proto::{PacketId, TopicFilter};
use verge_storage::key::{LANE_OWN, QueueKey};
use verge_storage::record::{Held, InflightRecord, QueueRecord, SeenRecord, SessionRecord};
use verge_storage::{Key as _, KeyRange, Store, StoreError, StoreRows};

use crate::record::{queue_bytes_of, subscription_from_record};
use crate::shard::handover::qos2_ids::read_receipts;
use crate::shard::handover::receipts::Receipt;
use crate::shard::offline::preload::Ahead;
use crate::shard::offline::queue_summary::Noted;
use crate::shard::queue::paging::{Unreadable, stored_entry};

/// A session as the store has it.
#[derive(Debug)]
pub struct RestoredSession {
    pub(super) no: u64,
    pub(super) record: SessionRecord,
    pub(super) subscriptions: Vec<(TopicFilter, Subscription)>,
    /// Filters of those that were made on a stream other than the control stream.
    pub(super) on_streams: BTreeSet<TopicFilter>,
    pub(super) queue: Vec<Waiting>,
    /// More places, none of which is in flight.
    pub(super) noted: Noted,
    pub(super) sent: Vec<(PacketId, InflightState, Entry)>,
    /// Rows of debts that cannot be paid.
    pub(super) unreadable: Vec<QueueKey>,
    pub(super) received: Vec<u16>,
    pub(super) receipts: Vec<Receipt>,
    pub(super) received_on_streams: Vec<u16>,
    pub(super) seen: Vec<MessageId>,
    /// Those of them that the client has had for good.
    pub(super) over: BTreeSet<MessageId>,
}

impl RestoredSession {
    /// The shard, of `count`, that serves the session.
    #[must_use]
    pub fn shard(&self, count: u16) -> ShardIndex {
        ShardIndex::of(&self.record.client, count)
    }
}

/// Reads what belongs to a session beside its header. Of the queue rows of earlier incarnations some may have been
/// read `ahead`. Those of this life are left out but for those that are `noted`: who planned them says so to
/// the session. `bad` counts rows that are damaged.
pub(in crate::shard) fn read<S: Store + ?Sized>(
    store: &S,
    no: u64,
    record: SessionRecord,
    (ahead, noted): (Ahead, Noted),
    bad: &mut u64,
) -> Result<RestoredSession, StoreError> {
    let mut session = RestoredSession {
        no,
        record,
        subscriptions: Vec::new(),
        on_streams: BTreeSet::new(),
        queue: Vec::new(),
        noted: Noted::default(),
        sent: Vec::new(),
        unreadable: Vec::new(),
        received: Vec::new(),
        receipts: Vec::new(),
        received_on_streams: Vec::new(),
        seen: Vec::new(),
        over: BTreeSet::new(),
    };
    (session.subscriptions, session.on_streams) = read_subscriptions(store, no, bad)?;
    for row in store.received_of(no) {
        let Some((key, _)) = readable(row, bad)? else { continue };
        session.receipts.extend(read_receipts(store, &key)?);
        match key.on_stream {
            false => session.received.push(key.packet_id),
            true => session.received_on_streams.push(key.packet_id),
        }
    }
    for row in store.seen_of(no) {
        let Some((key, mark)) = readable(row, bad)? else { continue };
        session.seen.push(key.message);
        session.over.extend((mark == SeenRecord::OVER).then_some(key.message));
    }
    session.read_queue(store, (ahead, noted), bad)?;
    Ok(session)
}

/// A session's subscriptions, and the filters of those that were made on a stream other than the control stream.
type Subscriptions = (Vec<(TopicFilter, Subscription)>, BTreeSet<TopicFilter>);

/// Reads what a session is subscribed to.
pub(in crate::shard) fn read_subscriptions<S: Store + ?Sized>(
    store: &S,
    no: u64,
    bad: &mut u64,
) -> Result<Subscriptions, StoreError> {
    let (mut all, mut on_streams) = (Vec::new(), BTreeSet::new());
    for row in store.subscriptions_of(no) {
        let Some((key, record)) = readable(row, bad)? else { continue };
        let parsed = (TopicFilter::parse(&key.filter), subscription_from_record(&record));
        let (Ok(filter), Ok((subscription, on_stream))) = parsed else {
            damaged(&"an invalid subscription", bad);
            continue;
        };
        if on_stream {
            on_streams.insert(filter.clone());
        }
        all.push((filter, subscription));
    }
    Ok((all, on_streams))
}

impl RestoredSession {
    /// Reads the places in its queue, and what is in flight.
    fn read_queue<S: Store + ?Sized>(
        &mut self,
        store: &S,
        (ahead, mut noted): (Ahead, Noted),
        bad: &mut u64,
    ) -> Result<(), StoreError> {
        let mut inflight = BTreeMap::new();
        for row in store.inflight_of(self.no) {
            let Some((key, record)) = readable(row, bad)? else { continue };
            inflight.insert(key.0, record);
        }
        let mut places = ahead.places.into_iter();
        self.read_places(store, &mut places, &mut inflight, bad)?;
        self.queue.extend(places);
        for row in ahead.rest.into_iter().flat_map(|rest| store.rows(rest)) {
            let Some((key, record)) = readable::<(QueueKey, _)>(row, bad)? else { continue };
            let Some((id, state)) = inflight.remove(&key).and_then(state_of) else {
                self.queue.push(place_of(key, &record));
                continue;
            };
            self.read_sent(store, key, (id, state), record, bad)?;
        }
        self.read_places(store, &mut noted, &mut inflight, bad)?;
        self.noted = noted;
        Ok(())
    }

    /// Takes in places that are known, up to the last that is in flight; of those the rows are read.
    fn read_places<S: Store + ?Sized>(
        &mut self,
        store: &S,
        places: &mut impl Iterator<Item = Waiting>,
        inflight: &mut BTreeMap<QueueKey, InflightRecord>,
        bad: &mut u64,
    ) -> Result<(), StoreError> {
        while !inflight.is_empty()
            && let Some(waiting) = places.next()
        {
            let OrderKey { lane, seq } = waiting.order;
            let key = QueueKey { session_no: self.no, lane, seq };
            let Some(sent) = inflight.remove(&key).and_then(state_of) else {
                self.queue.push(waiting);
                continue;
            };
            match readable(store.queued(key), bad)?.flatten() {
                Some(record) => self.read_sent(store, key, sent, record, bad)?,
                None => self.unreadable.push(key),
            }
        }
        Ok(())
    }

    /// Reads a message that is in flight.
    fn read_sent<S: Store + ?Sized>(
        &mut self,
        store: &S,
        key: QueueKey,
        (id, state): (PacketId, InflightState),
        record: QueueRecord,
        bad: &mut u64,
    ) -> Result<(), StoreError> {
        let order = OrderKey { lane: key.lane, seq: key.seq };
        match stored_entry(store, order, record) {
            Ok(entry) => self.sent.push((id, state, Entry { marked: true, ..entry })),
            Err(Unreadable::Store(error)) => return Err(error),
            Err(unreadable) => {
                damaged(&unreadable, bad);
                self.unreadable.push(key);
            }
        }
        Ok(())
    }
}

/// The place in a queue that a row stands for.
pub(in crate::shard) fn place_of(key: QueueKey, record: &QueueRecord) -> Waiting {
    let bytes = match &record.held {
        Held::Here(message) => queue_bytes_of(message),
        Held::Row { bytes, .. } => *bytes as usize,
    };
    let order = OrderKey { lane: key.lane, seq: key.seq };
    Waiting { class: record.class, order, bytes, share: record.share.is_some() }
}

/// The queue rows of a session that are of an earlier incarnation, or came from another node.
pub(super) fn queue_before(no: u64, life: u64) -> KeyRange {
    let first = QueueKey { session_no: no, lane: LANE_OWN, seq: life }.encode();
    let end = Some(Bytes::copy_from_slice(&first));
    KeyRange { end, ..QueueKey::of(no) }
}

fn state_of(record: InflightRecord) -> Option<(PacketId, InflightState)> {
    let state = match record.released {
        true => InflightState::Released,
        false => InflightState::Published,
    };
    Some((PacketId::new(record.packet_id)?, state))
}

/// The row, or nothing if this one is damaged.
pub(in crate::shard) fn readable<T>(
    row: Result<T, StoreError>,
    bad: &mut u64,
) -> Result<Option<T>, StoreError> {
    match row {
        Ok(row) => Ok(Some(row)),
        Err(error @ StoreError::Corrupt { .. }) => {
            damaged(&error, bad);
            Ok(None)
        }
        Err(error) => Err(error),
    }
}

/// Counts a row that is left out.
pub(in crate::shard) fn damaged(error: &dyn std::fmt::Display, bad: &mut u64) {
    *bad += 1;
    tracing::error!(%error, "a stored row was skipped");
}
