//! Keeps what a node accepts before it knows its mesh's routes.
//!
//! A node with an empty disk cannot tell who else wants a message. It delivers each QoS 1 or 2 message
//! locally, and stores it with the list of those who had it. Once it has the routes, the accepting shard
//! plans the message again for everybody else. New messages join the log until it is empty, which keeps
//! each publisher's order.
//!
//! A unit does the same while it changes between leaf and peer, and then also [holds QoS 0](qos0).

mod qos0;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use verge_model::Extent;
use verge_storage::key::{KeyBuf, KeyRange};
use verge_storage::record::MessageRecord;
use verge_storage::{Batch, Family, Op, Store, StoreError, meta};

pub(crate) use self::qos0::HeldQos0;
use crate::leaves::Served;

/// Most messages that are planned in one turn: a few milliseconds.
const PAGE_ROWS: usize = 1_024;

/// The bit of [`Unrouted`] that is set until the routes are known.
const LACKS_ROUTES: u64 = 1 << 63;

/// Whether the node lacks routes, and how many messages wait.
///
/// Both are in one word, so that the hub cannot miss a message that is added as the routes arrive.
#[derive(Debug, Default)]
pub(crate) struct Unrouted(AtomicU64);

impl Unrouted {
    pub(crate) fn await_routes(&self) {
        self.0.fetch_or(LACKS_ROUTES, Ordering::AcqRel);
    }

    /// The routes are known. Returns whether messages wait.
    pub(crate) fn release(&self) -> bool {
        self.0.fetch_and(!LACKS_ROUTES, Ordering::AcqRel) & !LACKS_ROUTES > 0
    }

    #[inline]
    pub(crate) fn lacks_routes(&self) -> bool {
        self.0.load(Ordering::Relaxed) & LACKS_ROUTES != 0
    }

    pub(crate) fn messages(&self) -> u64 {
        self.0.load(Ordering::Acquire) & !LACKS_ROUTES
    }
}

/// A stored message.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Row {
    pub(crate) message: MessageRecord,
    pub(crate) extent: Extent,
    /// The local sessions that had it.
    pub(crate) sessions: Vec<u64>,
    /// The shared subscriptions that had it. A work queue is named by its `$share` group.
    pub(crate) groups: Vec<Arc<str>>,
    /// The names by which those sessions are known if they move meanwhile. They follow the other fields.
    #[serde(skip)]
    pub(crate) served: Vec<Served>,
}

impl Row {
    fn encode(&self) -> Bytes {
        postcard::to_stdvec(&(self, &self.served)).expect("a message can be encoded").into()
    }

    fn decode(bytes: &[u8]) -> Result<Self, postcard::Error> {
        let (row, rest) = postcard::take_from_bytes(bytes)?;
        Ok(Self { served: postcard::from_bytes(rest).unwrap_or_default(), ..row })
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// Messages are forwarded as they come.
    Closed,
    Waiting,
    Replaying,
}

/// One shard's messages.
#[derive(Debug)]
pub(crate) struct UnroutedLog {
    phase: Phase,
    prefix: KeyBuf,
    /// Its rows, last first. The first shard also takes those of shards that the node no longer has.
    ranges: Vec<KeyRange>,
    /// What the replay has yet to read of them.
    unread: Vec<KeyRange>,
    /// The rows added since the last page, which the store may not have yet. `None` if that is unknown.
    tail: Option<Vec<(Bytes, Bytes)>>,
    /// Its share of the node's count, and how much of that goes with the last page.
    counted: u64,
    leaving: u64,
}

fn prefix_of(shard: u16) -> KeyBuf {
    meta::UNROUTED.prefix.iter().copied().chain(shard.to_be_bytes()).collect()
}

fn count(store: &dyn Store, range: &KeyRange) -> u64 {
    let (mut rows, mut rest) = (0, Some(range.clone()));
    while let Some(range) = rest {
        // What cannot be read now is looked for by the replay.
        let Ok(page) = store.scan(Family::Meta, &range, usize::MAX) else { return rows + 1 };
        (rows, rest) = (rows + page.rows.len() as u64, page.rest);
    }
    rows
}

impl UnroutedLog {
    /// The log of one of `shards` shards, with what earlier incarnations left.
    pub(crate) fn restore(shard: u16, shards: u16, store: &dyn Store, node: &Unrouted) -> Self {
        let prefix = prefix_of(shard);
        let mut ranges = vec![KeyRange::prefix(&prefix)];
        if shard == 0 {
            ranges.push(KeyRange::prefix(meta::UNROUTED.prefix).from(&prefix_of(shards)));
        }
        let counted = ranges.iter().map(|range| count(store, range)).sum();
        node.0.fetch_add(counted, Ordering::AcqRel);
        let phase = if counted > 0 { Phase::Waiting } else { Phase::Closed };
        Self { phase, prefix, ranges, unread: Vec::new(), tail: None, counted, leaving: 0 }
    }

    /// Whether a message would join the log now.
    #[inline]
    pub(crate) fn is_open(&self, node: &Unrouted) -> bool {
        self.phase != Phase::Closed || node.lacks_routes()
    }

    /// Stores a message, unless the log has just closed.
    pub(crate) fn add(&mut self, row: &Row, seq: u64, node: &Unrouted, batch: &mut Batch) -> bool {
        let is_open = |word: u64| self.phase != Phase::Closed || word & LACKS_ROUTES != 0;
        let counted = node.0.try_update(Ordering::AcqRel, Ordering::Acquire, |word| {
            is_open(word).then_some(word + 1)
        });
        if counted.is_err() {
            return false;
        }
        if self.phase == Phase::Closed {
            self.phase = Phase::Waiting;
        }
        self.counted += 1;
        let key: KeyBuf = self.prefix.iter().copied().chain(seq.to_be_bytes()).collect();
        let value = row.encode();
        if let Some(tail) = &mut self.tail {
            tail.push((Bytes::copy_from_slice(&key), value.clone()));
        }
        batch.push(Op::Put { family: Family::Meta, key, value });
        true
    }

    /// Begins the replay if messages wait. The first page may be taken when the open batch is stored.
    pub(crate) fn begin(&mut self) -> bool {
        let is_due = self.phase == Phase::Waiting;
        if is_due {
            self.phase = Phase::Replaying;
            self.unread.clone_from(&self.ranges);
            self.tail = Some(Vec::new());
        }
        is_due
    }

    /// Takes the oldest messages, and deletes them in `batch`. The log closes with its last page.
    pub(crate) fn take_page(
        &mut self,
        store: &dyn Store,
        batch: &mut Batch,
    ) -> Result<Vec<Row>, StoreError> {
        let Some(range) = self.unread.pop() else { return Ok(Vec::new()) };
        let page = store.scan(Family::Meta, &range, PAGE_ROWS)?;
        let (mut rows, tail) = (page.rows, self.tail.replace(Vec::new()));
        let last = rows.last().map(|(key, _)| key.clone());
        match (page.rest, tail) {
            (Some(rest), _) => self.unread.push(rest),
            (None, _) if !self.unread.is_empty() => {}
            (None, None) => {
                self.unread.push(last.iter().fold(range, |range, key| range.after(key)))
            }
            (None, Some(tail)) => {
                rows.extend(tail.into_iter().filter(|(key, _)| Some(key) > last.as_ref()));
                (self.phase, self.tail) = (Phase::Closed, None);
            }
        }
        // Rows of a batch that failed were counted too.
        self.leaving = match self.phase {
            Phase::Closed => self.counted,
            Phase::Waiting | Phase::Replaying => self.counted.min(rows.len() as u64),
        };
        let rows = rows.iter().filter_map(|(key, value)| {
            batch.push(Op::Delete { family: Family::Meta, key: KeyBuf::from_slice(key) });
            Row::decode(value)
                .inspect_err(|error| tracing::error!(%error, "an unrouted message is damaged"))
                .ok()
        });
        Ok(rows.collect())
    }

    /// The last page is stored as planned. Returns whether another follows.
    pub(crate) fn page_stored(&mut self, node: &Unrouted) -> bool {
        let left = std::mem::take(&mut self.leaving);
        self.counted -= left;
        node.0.fetch_sub(left, Ordering::AcqRel);
        if self.phase == Phase::Replaying && node.lacks_routes() {
            (self.phase, self.tail) = (Phase::Waiting, None);
        }
        self.phase == Phase::Replaying
    }

    /// The last page was not read or not stored, so the replay must begin again.
    pub(crate) fn page_failed(&mut self) {
        (self.phase, self.tail, self.leaving) = (Phase::Waiting, None, 0);
    }

    /// Some batch was not stored. Its messages were refused, and only the store tells them from the others.
    pub(crate) fn distrust_tail(&mut self) {
        self.tail = None;
    }
}

#[cfg(test)]
mod tests {
    use verge_model::{Class, Hlc, MessageId, NodeKey};
    use verge_storage::MemoryStore;

    use super::*;

    fn message() -> MessageRecord {
        MessageRecord {
            id: MessageId { node: NodeKey(1), incarnation: 2, seq: 3 },
            publisher: "v".into(),
            stamp: Hlc(4),
            expires_at: None,
            topic: "t".into(),
            qos: 1,
            retain: false,
            class: Class::Bulk,
            properties: Bytes::new(),
            payload: Bytes::new(),
        }
    }

    pub(super) fn row(seq: u64) -> Row {
        let (message, extent) = (message(), Extent::default());
        Row { message, extent, sessions: vec![seq], groups: Vec::new(), served: Vec::new() }
    }

    struct Fixture {
        store: MemoryStore,
        node: Unrouted,
        batch: Batch,
    }

    impl Fixture {
        fn joining() -> Self {
            let store = MemoryStore::new(&"n".parse().unwrap(), 1);
            let this = Self { store, node: Unrouted::default(), batch: Batch::new() };
            this.node.await_routes();
            this
        }

        fn log(&self, shard: u16, shards: u16) -> UnroutedLog {
            UnroutedLog::restore(shard, shards, &self.store, &self.node)
        }

        fn add(&mut self, log: &mut UnroutedLog, seq: u64) -> bool {
            log.add(&row(seq), seq, &self.node, &mut self.batch)
        }

        fn commit(&mut self) {
            self.store.commit(&[std::mem::take(&mut self.batch)], false).unwrap();
        }

        fn page(&mut self, log: &mut UnroutedLog) -> Vec<u64> {
            let rows = log.take_page(&self.store, &mut self.batch).unwrap();
            rows.iter().map(|row| row.sessions[0]).collect()
        }
    }

    #[test]
    fn the_log_closes_in_order_while_messages_keep_coming() {
        let mut node = Fixture::joining();
        let mut log = node.log(1, 2);
        assert!(node.add(&mut log, 1) && node.node.release() && log.begin());
        assert!(node.add(&mut log, 2));
        node.commit();
        assert!(node.add(&mut log, 3));
        assert_eq!(node.page(&mut log), [1, 2, 3]);
        assert!(!node.add(&mut log, 4));
        assert_eq!(node.node.messages(), 3, "until they are in the forward logs");
        node.commit();
        assert!(!log.page_stored(&node.node));
        assert_eq!(node.log(1, 2).counted + node.node.messages(), 0);
    }

    #[test]
    fn the_first_shard_takes_the_messages_of_shards_that_are_gone() {
        let mut node = Fixture::joining();
        for shard in 0..3 {
            let mut log = node.log(shard, 3);
            node.add(&mut log, shard.into());
        }
        node.commit();
        node.node = Unrouted::default();
        let mut log = node.log(0, 2);
        assert_eq!(node.node.messages(), 2);
        assert!(log.begin());
        assert_eq!([node.page(&mut log), node.page(&mut log)], [[2], [0]]);
    }

    #[test]
    fn a_refused_message_is_not_replayed_and_a_failed_page_comes_again() {
        let mut node = Fixture::joining();
        let mut log = node.log(1, 2);
        node.add(&mut log, 1);
        node.commit();
        assert!(node.node.release() && log.begin() && node.add(&mut log, 2));
        node.batch = Batch::new();
        log.distrust_tail();
        assert_eq!(node.page(&mut log), [1]);
        node.batch = Batch::new();
        log.page_failed();
        assert!(log.begin());
        assert_eq!(node.page(&mut log), [1]);
        assert!(!log.page_stored(&node.node));
        assert_eq!(node.node.messages(), 0);
    }
}
