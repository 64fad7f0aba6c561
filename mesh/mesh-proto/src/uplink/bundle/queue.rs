//! Decides which rows of a link's streams share a bundle.
//!
//! Live rows go as they come. A backlog is larger than any history, so after a new link its streams
//! go in step: none passes the time up to which another has been read. Only the rows that a stream
//! had at its first offer are waited for, and only briefly once the link has nothing to do, so a slow or
//! absent sink does not hold up the others.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use verge_model::{Millis, UnixMillis};
use verge_storage::Record as _;

use super::{BATCHES_MAX, Rows};
use crate::uplink::{BATCH_BYTES_MAX, Batch, StreamKey};

/// How long, in all, rows wait for another stream while all that their own has sent is acknowledged.
const IDLE_WAIT_MAX: Duration = Duration::from_secs(5);

/// The longest single wait, which is less than a sender waits for its acknowledgement.
const STEP_WAIT_MAX: Duration = Duration::from_secs(20);

/// Fewer bytes do not wait, since the compressor's history holds them until the other streams' come.
const WAITING_BYTES_MIN: usize = 32 << 10;

/// A batch of more bytes gains nothing from the history, and goes as it is unless it has company.
const ALONE_BYTES_MAX: usize = 256 << 10;

/// Bytes of the batches from which a bundle is made, and of one of them.
const TAKEN_BYTES_MAX: usize = 4 << 20;
const OPENED_BYTES_MAX: usize = 2 * BATCH_BYTES_MAX;

/// What to send next.
#[derive(Debug, PartialEq, Eq)]
pub enum Next {
    /// These in one frame.
    Bundle(Vec<Rows>),
    /// A batch as it was given.
    Batch(Batch),
}

/// The batches for one link that have not left yet.
#[derive(Debug, Default)]
pub struct Queue {
    streams: BTreeMap<StreamKey, Stream>,
    waiting_since: Option<Millis>,
    idle_since: Option<Millis>,
    idle_before: Duration,
}

#[derive(Debug, Default)]
struct Stream {
    /// What is left of the first batch, and about its bytes.
    opened: Option<(Rows, usize)>,
    closed: VecDeque<Batch>,
    /// The last row of its backlog, until that has been given.
    awaited: Option<u64>,
    sent: u64,
    acked: u64,
}

impl Stream {
    fn is_empty(&self) -> bool {
        self.opened.is_none() && self.closed.is_empty()
    }

    fn is_missing(&self) -> bool {
        self.awaited.is_some() && self.is_empty()
    }

    fn bytes(&self) -> usize {
        let closed: usize = self.closed.iter().map(|it| it.raw_len as usize).sum();
        closed + self.opened.as_ref().map_or(0, |(_, bytes)| *bytes)
    }

    /// Takes the rows of the opened batch up to a time.
    fn take(&mut self, upto: Option<UnixMillis>) -> Option<(Rows, usize)> {
        let (rest, bytes) = self.opened.as_mut()?;
        let is_due = |at: UnixMillis| upto.is_none_or(|upto| at <= upto);
        let count = rest.rows.iter().take_while(|(_, row)| is_due(row.published_at)).count();
        let taken = if count == rest.rows.len() {
            self.opened.take()?
        } else {
            let last = rest.rows[count.checked_sub(1)?].0;
            let rows = Vec::from_iter(rest.rows.drain(..count));
            let size = rows.iter().map(|(_, row)| row.encoded_len_hint()).sum();
            let first = std::mem::replace(&mut rest.first, last + 1);
            *bytes = bytes.saturating_sub(size);
            (Rows { head: rest.head.clone(), first, last, rows }, size)
        };
        self.sent = taken.0.last;
        Some(taken)
    }
}

impl Queue {
    /// A stream offers its rows `first..next`, and will send what the other end then asks for.
    pub fn handle_offer(&mut self, stream: StreamKey, first: u64, next: u64) {
        let is_first = !self.streams.contains_key(&stream);
        let awaited = (is_first && first < next).then(|| next - 1);
        self.streams.insert(stream, Stream { awaited, ..Stream::default() });
    }

    /// A stream's next batch.
    pub fn handle_batch(&mut self, batch: Batch) {
        let stream = self.streams.entry(batch.stream).or_default();
        stream.awaited.take_if(|last| *last <= batch.last);
        stream.closed.push_back(batch);
    }

    /// The other end has acknowledged a stream's rows up to `last`.
    pub fn handle_ack(&mut self, stream: StreamKey, last: u64) {
        if let Some(stream) = self.streams.get_mut(&stream) {
            stream.awaited.take_if(|awaited| *awaited <= last);
            stream.acked = last;
        }
    }

    /// When [`Queue::poll`] stops waiting, if it waits.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Millis> {
        let idle = self.idle_since.map(|it| it + IDLE_WAIT_MAX.saturating_sub(self.idle_before));
        idle.into_iter().chain(self.waiting_since.map(|it| it + STEP_WAIT_MAX)).min()
    }

    /// What to send now. `open` decompresses a batch.
    pub fn poll(&mut self, now: Millis, open: impl Fn(&Batch) -> Option<Rows>) -> Option<Next> {
        if self.waits(now) {
            return None;
        }
        let is_alone = self.streams.values().filter(|it| !it.is_empty()).count() == 1;
        let bytes_max = if is_alone { ALONE_BYTES_MAX } else { OPENED_BYTES_MAX };
        for stream in self.streams.values_mut().filter(|it| it.opened.is_none()) {
            let Some(batch) = stream.closed.pop_front() else { continue };
            let bytes = batch.raw_len as usize;
            let Some(rows) = (bytes <= bytes_max).then(|| open(&batch)).flatten() else {
                stream.sent = batch.last;
                return Some(Next::Batch(batch));
            };
            stream.opened = Some((rows, bytes));
        }
        // The stream that gives this time sends its whole batch, whatever the clock has done.
        let followed =
            self.streams.values().filter(|it| it.awaited.is_some() || !it.closed.is_empty());
        let upto = followed
            .filter_map(|it| it.opened.as_ref()?.0.rows.iter().map(|it| it.1.published_at).max())
            .min();
        let (mut bundle, mut bytes) = (Vec::new(), 0);
        for stream in self.streams.values_mut() {
            let Some((_, most)) = stream.opened else { continue };
            if bundle.len() < BATCHES_MAX
                && bytes + most <= TAKEN_BYTES_MAX
                && let Some((rows, size)) = stream.take(upto)
            {
                bundle.push(rows);
                bytes += size;
            }
        }
        (!bundle.is_empty()).then_some(Next::Bundle(bundle))
    }

    fn waits(&mut self, now: Millis) -> bool {
        if self.poll_timeout().is_some_and(|due| due <= now) {
            self.streams.values_mut().filter(|it| it.is_missing()).for_each(|it| it.awaited = None);
            (self.idle_since, self.idle_before) = (None, Duration::ZERO);
        }
        let streams = || self.streams.values();
        let waits = streams().any(Stream::is_missing)
            && streams().map(Stream::bytes).sum::<usize>() >= WAITING_BYTES_MIN;
        let is_idle = waits && streams().all(|it| it.is_empty() || it.sent <= it.acked);
        self.idle_before += self.idle_since.map_or(Duration::ZERO, |since| now.since(since));
        self.idle_since = is_idle.then_some(now);
        self.waiting_since = waits.then(|| self.waiting_since.unwrap_or(now));
        waits
    }
}

#[cfg(test)]
mod tests {
    use std::ops::RangeInclusive;

    use bytes::Bytes;

    use super::super::tests::{key, rows};
    use super::*;

    fn give(queue: &mut Queue, stream: u16, range: RangeInclusive<u64>) {
        let batch = rows(stream, range, 1).into_batch(0, |raw| Some(Bytes::copy_from_slice(raw)));
        queue.handle_batch(batch.unwrap());
    }

    /// The streams and ranges of each frame that leaves at this second.
    fn sent(queue: &mut Queue, second: u64) -> Vec<Vec<(u16, RangeInclusive<u64>)>> {
        let next = || queue.poll(Millis(second * 1_000), |batch| Rows::of(batch, &batch.bytes));
        let ranges = |next| match next {
            Next::Batch(it) => vec![(it.stream.stream, it.first..=it.last)],
            Next::Bundle(all) => {
                Vec::from_iter(all.iter().map(|it| (it.head.stream.stream, it.first..=it.last)))
            }
        };
        std::iter::from_fn(next).map(ranges).collect()
    }

    fn with_backlog(streams: u16, next: u64) -> Queue {
        let mut queue = Queue::default();
        (0..streams).for_each(|stream| queue.handle_offer(key(stream), 1, next));
        queue
    }

    #[test]
    fn live_rows_go_at_once_and_together() {
        let mut queue = with_backlog(3, 1);
        give(&mut queue, 0, 1..=2_000);
        give(&mut queue, 2, 1..=3);
        assert_eq!(sent(&mut queue, 0), [[(0, 1..=2_000), (2, 1..=3)]]);
        assert_eq!(queue.poll_timeout(), None);
    }

    #[test]
    fn the_streams_of_a_backlog_go_in_step_however_slow_the_link_is() {
        let mut queue = with_backlog(2, 3_001);
        give(&mut queue, 0, 1..=3_000);
        assert!(sent(&mut queue, 0).is_empty());
        for (second, range) in [(1, 1..=1_000), (16, 1_001..=2_000), (31, 2_001..=3_000)] {
            give(&mut queue, 1, range.clone());
            assert_eq!(sent(&mut queue, second), [[(0, range.clone()), (1, range)]]);
            assert!(sent(&mut queue, second + 14).is_empty());
        }
        assert_eq!(queue.poll_timeout(), None);
    }

    #[test]
    fn an_absent_sink_is_waited_for_once() {
        let mut queue = with_backlog(2, 9_001);
        give(&mut queue, 0, 1..=3_000);
        assert!(sent(&mut queue, 0).is_empty());
        assert_eq!(queue.poll_timeout(), Some(Millis(5_000)));
        assert_eq!(sent(&mut queue, 5), [[(0, 1..=3_000)]]);
        queue.handle_offer(key(1), 1, 9_001);
        give(&mut queue, 0, 3_001..=6_000);
        assert_eq!(sent(&mut queue, 5), [[(0, 3_001..=6_000)]]);
    }

    #[test]
    fn a_slow_sink_delays_the_lake_by_a_few_seconds_in_all() {
        let mut queue = with_backlog(2, 4_001);
        give(&mut queue, 0, 1..=4_000);
        for round in 0..3 {
            give(&mut queue, 1, round * 500 + 1..=round * 500 + 500);
            assert_eq!(sent(&mut queue, round * 2).len(), 1);
            queue.handle_ack(key(0), round * 500 + 500);
            assert!(sent(&mut queue, round * 2).is_empty());
        }
        assert_eq!(sent(&mut queue, 5), [[(0, 1_501..=4_000)]]);
    }

    #[test]
    fn a_new_offer_discards_what_its_stream_has_given() {
        let mut queue = with_backlog(2, 3_001);
        give(&mut queue, 0, 1..=3_000);
        queue.handle_offer(key(0), 1, 3_001);
        assert!(sent(&mut queue, 0).is_empty());
        assert_eq!(queue.poll_timeout(), None);
    }
}
