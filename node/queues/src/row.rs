//! The stored rows of a backlog, and its clock.
//!
//! ```text
//! "work/" NAME "/h" seq u64  →  1 │ wall clock │ Head     in postcard
//! "work/" NAME "/m" seq u64  →  MessageRecord
//! ```
//!
//! Both are in the `meta` family. A start reads only heads, and a retry rewrites no payload.

use serde::{Deserialize, Serialize};
use verge_model::{Class, Now, UnixMillis};
use verge_storage::key::{KeyBuf, KeyRange};
use verge_storage::record::{MessageRecord, Record as _};
use verge_storage::{Batch, Family, Op, Store, StoreError, meta};

use crate::frame::Failure;

const VERSION: u8 = 1;
/// The start of 2020. An earlier time is from a clock that was not set.
const CLOCK_SET: u64 = 1_577_836_800_000;
/// Clocks that differ by fewer milliseconds agree.
const AGREEMENT: i64 = 1_000;

/// A message in one backlog. The oldest sorts first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Id {
    /// When it was collected or became a dead letter, by the backlog's [`Clock`].
    pub(crate) at: i64,
    /// Unique at its node, across restarts.
    pub(crate) seq: u64,
}

/// What a backlog keeps in memory of a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Head {
    pub(crate) bytes: u32,
    /// The Message Expiry Interval; `u32::MAX` without one.
    expiry_secs: u32,
    /// Failed deliveries, and how the last one failed.
    pub(crate) attempts: u16,
    pub(crate) failure: Option<Failure>,
    pub(crate) is_dead: bool,
    pub(crate) class: Class,
    /// See [`Spec::generation`](crate::Spec::generation).
    pub(crate) generation: u32,
    /// It waits for a worker that may read it. This is neither stored nor sent to other nodes.
    #[serde(skip)]
    pub(crate) is_denied: bool,
}

/// The wall clock without its steps since the start, which would shorten or stretch retention.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Clock(i64);

/// The rows of the queue with this name.
#[derive(Clone, Copy)]
pub(crate) struct Rows<'a>(pub(crate) &'a str);

impl Head {
    pub(crate) fn new(
        (message, bytes): (&MessageRecord, usize),
        generation: u32,
        wall: UnixMillis,
    ) -> Self {
        let secs = message.expires_at.map(|at| at.0.saturating_sub(wall.0).div_ceil(1_000));
        Self {
            bytes: bytes.try_into().unwrap_or(u32::MAX),
            expiry_secs: secs.and_then(|it| it.try_into().ok()).unwrap_or(u32::MAX),
            attempts: 0,
            failure: None,
            is_dead: false,
            class: message.class,
            generation,
            is_denied: false,
        }
    }

    pub(crate) fn is_retry(&self) -> bool {
        self.failure.is_some()
    }

    /// A worker that crashes costs all its messages an attempt. The last attempt of such a message is
    /// therefore made alone, so that only the one that caused the crash becomes a dead letter.
    pub(crate) fn is_suspect(&self, spec: &crate::Spec) -> bool {
        self.failure == Some(Failure::WorkerLost)
            && u64::from(self.attempts) + 1 >= spec.attempts_max
    }

    pub(crate) fn expiry(&self, id: Id) -> Option<i64> {
        let millis = i64::from(self.expiry_secs) * 1_000;
        (self.expiry_secs != u32::MAX).then(|| id.at.saturating_add(millis))
    }
}

impl Clock {
    pub(crate) fn new(now: Now) -> Self {
        Self(now.wall.0.cast_signed() - now.mono.0.cast_signed())
    }

    pub(crate) fn time(self, now: Now) -> i64 {
        let (wall, steady) = (now.wall.0.cast_signed(), self.0 + now.mono.0.cast_signed());
        if (wall - steady).abs() < AGREEMENT { wall } else { steady }
    }

    pub(crate) fn wall_of(self, at: i64, now: Now) -> UnixMillis {
        UnixMillis(now.wall.0.saturating_add_signed(at.saturating_sub(self.time(now))))
    }

    /// A time of another node, whose clock showed `theirs` just now.
    pub(crate) fn translate(self, at: i64, theirs: i64, now: Now) -> i64 {
        let lead = self.time(now).saturating_sub(theirs);
        if lead.saturating_abs() < AGREEMENT { at } else { at.saturating_add(lead) }
    }

    /// A stored time. If it cannot be right, the message counts as new.
    pub(crate) fn restore(self, wall: UnixMillis, now: Now) -> i64 {
        let is_credible = wall <= now.wall && (wall.0 >= CLOCK_SET || now.wall.0 < CLOCK_SET);
        self.time(now) - if is_credible { (now.wall.0 - wall.0).cast_signed() } else { 0 }
    }
}

impl Rows<'_> {
    pub(crate) fn put(
        self,
        seq: u64,
        head: (&Head, UnixMillis),
        message: &MessageRecord,
        batch: &mut Batch,
    ) {
        self.put_head(seq, head, batch);
        let key = self.key(b'm', seq);
        batch.push(Op::Put { family: Family::Meta, key, value: message.encode() });
    }

    pub(crate) fn put_head(self, seq: u64, (head, wall): (&Head, UnixMillis), batch: &mut Batch) {
        let value = postcard::to_stdvec(&(VERSION, wall, head)).expect("a vector can grow").into();
        batch.push(Op::Put { family: Family::Meta, key: self.key(b'h', seq), value });
    }

    pub(crate) fn delete(self, seq: u64, batch: &mut Batch) {
        for kind in *b"hm" {
            batch.push(Op::Delete { family: Family::Meta, key: self.key(kind, seq) });
        }
    }

    pub(crate) fn delete_all(self, batch: &mut Batch) {
        batch.push(Op::DeletePrefix { family: Family::Meta, prefix: self.prefix() });
    }

    /// `None` if its row is missing or damaged.
    pub(crate) fn message(
        self,
        seq: u64,
        store: &dyn Store,
    ) -> Result<Option<MessageRecord>, StoreError> {
        match store.get(Family::Meta, &self.key(b'm', seq)) {
            Err(StoreError::Corrupt { .. }) => Ok(None),
            row => Ok(row?.and_then(|row| MessageRecord::decode(&row).ok())),
        }
    }

    pub(crate) fn heads(self) -> KeyRange {
        KeyRange::prefix(&[&self.prefix()[..], b"h"].concat())
    }

    pub(crate) fn decode_head(key: &[u8], value: &[u8]) -> Option<(u64, UnixMillis, Head)> {
        let (wall, head) = postcard::from_bytes(value.strip_prefix(&[VERSION])?).ok()?;
        Some((u64::from_be_bytes(*key.last_chunk()?), wall, head))
    }

    fn prefix(self) -> KeyBuf {
        meta::WORK_QUEUES.prefix.iter().copied().chain(self.0.bytes()).chain(*b"/").collect()
    }

    fn key(self, kind: u8, seq: u64) -> KeyBuf {
        let mut key = self.prefix();
        key.push(kind);
        key.extend_from_slice(&seq.to_be_bytes());
        key
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stored_head_keeps_its_format() {
        let (key, value) = (b"work/q/h\0\0\0\0\0\0\0\x07", [1, 9, 100, 60, 3, 1, 2, 1, 2, 0]);
        let (seq, wall, head) = Rows::decode_head(key, &value).unwrap();
        assert_eq!((seq, wall.0, head.bytes, head.expiry_secs, head.attempts), (7, 9, 100, 60, 3));
        assert_eq!((head.failure, head.is_dead), (Some(Failure::Timeout), true));
        let mut batch = Batch::new();
        Rows("q").put_head(seq, (&head, wall), &mut batch);
        let (key, value) = (KeyBuf::from_slice(key), value.to_vec().into());
        assert_eq!(batch.ops(), [Op::Put { family: Family::Meta, key, value }]);
    }
}
