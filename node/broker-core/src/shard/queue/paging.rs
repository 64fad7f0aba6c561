//! Pages a session's queue between memory and the store.
//!
//! A session keeps in memory the messages that it is about to send, and only the positions of the
//! rest ([`Outbound`](verge_mqtt_proto::session::Outbound)). Their rows are read a page at a time,
//! on [another thread](crate::shard::queue::prefetch) when they are for the client. A row exists by
//! the time its delivery is queued, except at durability level `memory`: there it may still be on
//! its way to the store, and the shard retries the read.

use std::sync::Arc;
use std::time::Duration;

use smallvec::SmallVec;
use verge_broker_types::ids::SessionNo;
use verge_broker_types::message::{BadRecord, message_from_record};
use verge_model::{Class, Millis, Now};
use verge_mqtt_proto::QoS;
use verge_mqtt_proto::message::Message;
use verge_mqtt_proto::session::{Entry, OrderKey, Outbound, Stored, StreamTag, Wanted};
use verge_storage::key::QueueKey;
use verge_storage::record::{Held, QueueRecord, Record as _};
use verge_storage::{Family, Key as _, Store, StoreError, StoreRows as _};

use super::size::{IN_MEMORY_MAX, Size};
use crate::drops::Dropped;
use crate::ledger::{DropReason, Settled};
use crate::record::message_from_afar;
use crate::shard::delivery::shared_group::share_of;
use crate::shard::{Shard, Timer};

/// Most entries read at a time on the shard's thread: some tens of microseconds from a cache.
const PAGE_ENTRIES: usize = 128;

/// A page ends with the entry that reaches this size.
const PAGE_BYTES: usize = 256 * 1024;

/// Rows read in a row where those that are wanted lie among others.
const ROWS_AT_ONCE: usize = 64;

/// Rows that are made into entries without a break: some twenty microseconds.
const ROWS_A_PIECE: usize = 32;

/// When a row that is not there yet is looked for again.
const AGAIN: Duration = Duration::from_millis(50);

/// When rows are read again that the disk did not give: it may be broken for long.
const UNREAD_AGAIN: Duration = Duration::from_secs(1);

/// How long a row may be on its way to the store; after that it is lost.
const ON_ITS_WAY_MAX: Duration = Duration::from_secs(10);

/// A row that was not found, and since when.
#[derive(Debug, Clone, Copy)]
pub(in crate::shard) struct Late {
    order: OrderKey,
    since: Millis,
}

/// What became of a row.
pub(super) enum Found {
    Entry(Entry),
    /// It cannot be read, now or later.
    Lost(String),
}

/// Rows that were read, and whether the one after them is not there.
pub(in crate::shard) struct Page {
    rows: Vec<(OrderKey, Found)>,
    missing: Option<OrderKey>,
}

const HIDDEN: &str = "it is in a part of the disk that cannot be read";

impl Shard {
    /// Reads all that only the store has of a session, and keeps it in memory from now on: it goes to
    /// another node or member, or is compared with what comes from one.
    pub(in crate::shard) fn recall(&mut self, no: SessionNo, now: Now) {
        loop {
            let Some(session) = self.sessions.get_mut(&no) else { return };
            let Some(wanted) = session.outbound.any_away(PAGE_ENTRIES) else {
                return session.outbound.keep_near();
            };
            if !self.fetch(no, &wanted, now) {
                return;
            }
        }
    }

    /// The same for a session whose messages are compared with those of other log segments. A queue that is
    /// too long for memory leaves its QoS 1 messages in the store, so that they may come twice.
    pub(in crate::shard) fn recall_for_merge(&mut self, no: SessionNo, now: Now) {
        let Some(session) = self.sessions.get_mut(&no) else { return };
        if !Size::of(&session.outbound).exceeds(IN_MEMORY_MAX) {
            return self.recall(no, now);
        }
        if read_qos2(self.shared.store(), no, &mut session.outbound).is_err() {
            self.timers.set(now.mono + UNREAD_AGAIN, Timer::Late(no));
        }
    }

    /// Reads what follows a place in the order, until there is `enough` of it in memory, and all that lies
    /// before: a log is given to its next owner a part at a time.
    pub(in crate::shard) fn recall_after(
        &mut self,
        no: SessionNo,
        after: OrderKey,
        enough: impl Fn(&Outbound) -> bool,
        now: Now,
    ) {
        loop {
            let Some(session) = self.sessions.get(&no) else { return };
            let Some(first) = session.outbound.first_away() else { return };
            if first > after && enough(&session.outbound) {
                return;
            }
            let Some(wanted) = session.outbound.first_of_all_away(PAGE_ENTRIES) else { return };
            if !self.fetch(no, &wanted, now) {
                return;
            }
        }
    }

    /// Lets a session that nobody is connected to forget what the store has.
    pub(in crate::shard) fn put_away(&mut self, no: SessionNo) {
        let Some(session) = self.sessions.get_mut(&no) else { return };
        let stays = session.conn.is_some()
            || session.is_sealed()
            || session.moving.remembers()
            || session.moving.is_importing();
        if !stays {
            session.outbound.put_away();
        }
    }

    /// Looks for a row again.
    pub(in crate::shard) fn late_timeout(&mut self, no: SessionNo, now: Now) {
        match self.sessions.get(&no) {
            Some(session) if session.conn.is_some() => self.pump(no, now),
            Some(_) => {}
            None => {
                self.late.remove(&no);
            }
        }
    }

    /// Reads rows into a session's queue; whether some came, or will not come.
    pub(super) fn fetch(&mut self, no: SessionNo, wanted: &Wanted, now: Now) -> bool {
        let page = read(self.shared.store(), no, wanted, &mut || ());
        self.take_page(no, wanted, page, now)
    }

    /// Takes rows that were read into a session's queue; whether some came, or will not come.
    pub(super) fn take_page(
        &mut self,
        no: SessionNo,
        wanted: &Wanted,
        page: Result<Page, StoreError>,
        now: Now,
    ) -> bool {
        let page = match page {
            Ok(page) => page,
            Err(error) => {
                // The store has said so to the operator.
                tracing::debug!(session = no.0, %error, "a queue cannot be read; it is tried again");
                self.timers.set(now.mono + UNREAD_AGAIN, Timer::Late(no));
                return false;
            }
        };
        let mut settled = !page.rows.is_empty();
        for (order, found) in page.rows {
            let Some(session) = self.sessions.get_mut(&no) else { return false };
            match found {
                Found::Entry(entry) => session.outbound.take_back(entry),
                Found::Lost(why) => self.lose(no, wanted, order, &why),
            }
        }
        if let Some(order) = page.missing
            && !settled
        {
            settled = self.is_lost(no, order, now);
            if settled {
                self.lose(no, wanted, order, "its row is missing");
            }
        }
        if settled {
            self.late.remove(&no);
        }
        settled
    }

    /// Whether a row that is missing is lost; otherwise it is looked for again.
    fn is_lost(&mut self, no: SessionNo, order: OrderKey, now: Now) -> bool {
        if !self.sessions.get(&no).is_some_and(|session| session.outbound.is_away(order)) {
            // It was settled while it was looked for.
            return true;
        }
        let late = self.late.entry(no).or_insert(Late { order, since: now.mono });
        if late.order != order {
            *late = Late { order, since: now.mono };
        }
        let lost = now.mono >= late.since + ON_ITS_WAY_MAX;
        if !lost {
            self.timers.set(now.mono + AGAIN, Timer::Late(no));
        }
        lost
    }

    /// Ends a debt whose row cannot be read.
    fn lose(&mut self, no: SessionNo, wanted: &Wanted, order: OrderKey, why: &str) {
        let Some(session) = self.sessions.get_mut(&no) else { return };
        if !session.outbound.lose(wanted.class, order) {
            return;
        }
        tracing::error!(
            client_id = %session.client,
            session = no.0,
            lane = order.lane,
            seq = order.seq,
            why,
            "a queued message is lost: its row is damaged"
        );
        let dropped = DropReason::Damaged;
        self.shared.ledger.settle(Settled::Dropped(dropped), wanted.class, 1);
        let client_id = &session.client.client_id;
        // What it was about is lost with it.
        self.shared.drops.note(
            Dropped::Debt(dropped),
            wanted.class,
            client_id,
            "",
            QoS::AtLeastOnce,
        );
        let key = QueueKey { session_no: no.0, lane: order.lane, seq: order.seq };
        self.turn.batch.delete_queue(key);
    }
}

/// Takes the QoS 2 messages of a queue back into memory.
fn read_qos2(store: &dyn Store, no: SessionNo, queue: &mut Outbound) -> Result<(), StoreError> {
    let away = queue.all_away();
    for mut rest in away.chunk_by(|one, next| one.lane == next.lane && one.seq < next.seq) {
        while let Some(first) = rest.first() {
            let seqs = rest.iter().take(PAGE_ENTRIES).map(|order| order.seq).collect();
            // The class matters only for a lost row, which is left for when it is next.
            let wanted = Wanted { lane: first.lane, class: Class::Bulk, seqs };
            let page = read(store, no, &wanted, &mut || ())?;
            rest = &rest[page.rows.len().max(1)..];
            for (_, found) in page.rows {
                match found {
                    Found::Entry(entry) if entry.qos == QoS::ExactlyOnce => queue.take_back(entry),
                    Found::Entry(_) | Found::Lost(_) => {}
                }
            }
        }
    }
    Ok(())
}

/// Reads the rows that are wanted, up to the bounds of a page. `between` is called between its pieces.
pub(in crate::shard) fn read(
    store: &dyn Store,
    no: SessionNo,
    wanted: &Wanted,
    between: &mut dyn FnMut(),
) -> Result<Page, StoreError> {
    let mut page = Page { rows: Vec::with_capacity(wanted.seqs.len()), missing: None };
    let mut bytes = 0;
    let mut left = wanted.seqs.as_slice();
    let key = |seq| QueueKey { session_no: no.0, lane: wanted.lane, seq };
    while let Some(first) = left.first()
        && bytes < PAGE_BYTES
    {
        let range = QueueKey::lane_of(no.0, wanted.lane);
        let range = range.from(&key(*first).encode());
        // Nothing lies between places that follow each other.
        let is_dense = left.last().is_some_and(|last| last - first < left.len() as u64);
        let rows_max = if is_dense { left.len() } else { left.len().min(ROWS_AT_ONCE) };
        let found = store.scan_in_pieces(Family::Queue, &range, rows_max, between)?;
        let before = left.len();
        // Where rows cannot be read, those up to the next that can are lost.
        let last = found.rows.last().map(|(key, _)| key.clone());
        let goes_on = found.rest.as_ref().map(|rest| &rest.start[..]);
        let hides = |seq: u64| {
            let key = key(seq).encode();
            found.damaged.is_some()
                && last.as_ref().is_none_or(|last| key[..] > **last)
                && goes_on.is_none_or(|on| key[..] < *on)
        };
        for (bytes_of_key, value) in found.rows {
            let Some(next) = left.first() else { break };
            let Ok(found) = QueueKey::decode(&bytes_of_key) else { continue };
            if found.seq < *next {
                continue;
            }
            if found.seq > *next {
                break;
            }
            if page.rows.len().is_multiple_of(ROWS_A_PIECE) {
                between();
            }
            left = &left[1..];
            bytes += value.len();
            let order = OrderKey { lane: found.lane, seq: found.seq };
            page.rows.push((order, entry(store, order, &value)?));
            if bytes >= PAGE_BYTES {
                break;
            }
        }
        while let Some(seq) = left.first()
            && hides(*seq)
        {
            let order = OrderKey { lane: wanted.lane, seq: *seq };
            page.rows.push((order, Found::Lost(HIDDEN.into())));
            left = &left[1..];
        }
        if left.len() == before {
            page.missing = left.first().map(|seq| OrderKey { lane: wanted.lane, seq: *seq });
            break;
        }
    }
    Ok(page)
}

/// The entry of a row.
fn entry(store: &dyn Store, order: OrderKey, value: &[u8]) -> Result<Found, StoreError> {
    let record = match QueueRecord::decode(value) {
        Ok(record) => record,
        Err(error) => return Ok(Found::Lost(error.to_string())),
    };
    match stored_entry(store, order, record) {
        Ok(entry) => Ok(Found::Entry(entry)),
        Err(Unreadable::Store(error)) => Err(error),
        Err(error) => Ok(Found::Lost(error.to_string())),
    }
}

/// Why a row is no entry.
#[derive(Debug, thiserror::Error)]
pub(in crate::shard) enum Unreadable {
    /// A row is damaged.
    #[error(transparent)]
    Row(StoreError),
    /// The message is none.
    #[error(transparent)]
    Message(BadRecord),
    /// The row of the message is not there.
    #[error("the row of its message is missing")]
    Missing,
    /// The store cannot be read.
    #[error(transparent)]
    Store(StoreError),
}

/// The entry of a record, not in flight.
pub(in crate::shard) fn stored_entry<S: Store + ?Sized>(
    store: &S,
    order: OrderKey,
    record: QueueRecord,
) -> Result<Entry, Unreadable> {
    let (message, stored): (Arc<Message>, Stored) = match record.held {
        Held::Here(message) => {
            let message = message_from_record(message).map_err(Unreadable::Message)?;
            (Arc::new(message), Stored::Whole)
        }
        Held::Row { row, .. } => {
            let found = store.message(row).map_err(|error| {
                let damaged = matches!(error, StoreError::Corrupt { .. });
                if damaged { Unreadable::Row(error) } else { Unreadable::Store(error) }
            })?;
            let found = found.ok_or(Unreadable::Missing)?;
            let message = message_from_afar(found.message, row).map_err(Unreadable::Message)?;
            (message, Stored::ByName)
        }
    };
    Ok(Entry {
        order,
        qos: QoS::from_bits(record.qos).unwrap_or(message.qos),
        retain: record.retain,
        subscription_ids: SmallVec::from_vec(record.subscription_ids),
        // Its stream is over, or it was the control stream.
        tag: StreamTag::CONTROL,
        stored,
        marked: false,
        share: share_of(record.share),
        message,
    })
}
