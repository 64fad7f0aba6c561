//! Decides which rows of a link's streams share a bundle.
//!
//! Rows wait here until the link has room, and the oldest go first. So the streams keep in step while the
//! link is what limits them, and one that has fallen behind catches up with the others.
//!
//! On a fast link, the stream that resumes first after an outage would be far ahead at once. It therefore
//! waits for the backlogs of the others, but only briefly, so that a slow or absent sink holds up nobody.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use verge_model::{Millis, UnixMillis};
use verge_storage::Record as _;

use super::{BATCHES_MAX, Rows};
use crate::uplink::{BATCH_BYTES_MAX, Batch, StreamKey};

/// How long, in all, a link that has room waits for the backlogs of its streams.
const WAIT_MAX: Duration = Duration::from_secs(5);

/// Fewer bytes do not wait, since the compressor's history holds them until the other streams' come.
const WAITING_BYTES_MIN: usize = 32 << 10;

/// A stream whose rows were passed over so often has the next bundle, whatever their time.
const PASSED_OVER_MAX: u8 = 2;

/// A batch of more bytes gains nothing from the history, and goes as it is if it has no company and fits.
const ALONE_BYTES_MAX: usize = 256 << 10;

/// Bytes of a bundle's rows, and of a batch that is opened for them.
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
    waited: Duration,
}

#[derive(Debug, Default)]
struct Stream {
    /// What is left of the first batch.
    opened: Option<Rows>,
    closed: VecDeque<Batch>,
    /// About the bytes of both, before compression.
    bytes: usize,
    /// The last row of the backlog that it had at its first offer, until that has been given.
    awaited: Option<u64>,
    passed_over: u8,
}

impl Stream {
    fn is_empty(&self) -> bool {
        self.opened.is_none() && self.closed.is_empty()
    }

    /// The size of each opened row, with the latest time so far: a clock may step back.
    fn times(&self) -> impl Iterator<Item = (UnixMillis, usize)> {
        let rows = self.opened.iter().flat_map(|it| &it.rows);
        rows.scan(UnixMillis(0), |latest, (_, row)| {
            *latest = row.published_at.max(*latest);
            Some((*latest, row.encoded_len_hint()))
        })
    }

    /// Takes the opened rows up to a time, as far as `room` goes.
    fn take(&mut self, upto: UnixMillis, room: &mut usize) -> Option<Rows> {
        let (mut count, mut bytes) = (0, 0);
        for (_, size) in self.times().take_while(|(at, _)| *at <= upto) {
            if bytes + size > *room {
                break;
            }
            (count, bytes) = (count + 1, bytes + size);
        }
        *room -= bytes;
        let rest = self.opened.as_mut()?;
        let taken = if count == rest.rows.len() {
            self.opened.take()?
        } else {
            let last = rest.rows[count.checked_sub(1)?].0;
            let first = std::mem::replace(&mut rest.first, last + 1);
            Rows { head: rest.head.clone(), first, last, rows: rest.rows.drain(..count).collect() }
        };
        self.note_sent(bytes);
        Some(taken)
    }

    fn note_sent(&mut self, bytes: usize) {
        self.bytes = if self.is_empty() { 0 } else { self.bytes.saturating_sub(bytes).max(1) };
        self.passed_over = 0;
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
        stream.bytes += (batch.raw_len as usize).max(1);
        stream.closed.push_back(batch);
    }

    /// The streams that have rows here, each with about their bytes.
    pub fn held(&self) -> impl Iterator<Item = (StreamKey, usize)> {
        self.streams.iter().filter(|(_, it)| !it.is_empty()).map(|(key, it)| (*key, it.bytes))
    }

    /// When [`Queue::poll`] stops waiting for a stream, if it does so.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Millis> {
        self.waiting_since.map(|since| since + WAIT_MAX.saturating_sub(self.waited))
    }

    /// What to send now that the link has room for about so many bytes of rows. `open` decompresses a batch.
    pub fn poll(
        &mut self,
        room: usize,
        now: Millis,
        open: impl Fn(&Batch) -> Option<Rows>,
    ) -> Option<Next> {
        if self.waits(now) {
            return None;
        }
        let is_alone = self.held().count() == 1;
        let is_passed_over = |it: &Stream| it.passed_over >= PASSED_OVER_MAX;
        let is_for_some = self.streams.values().any(is_passed_over);
        let mut streams = Vec::new();
        for stream in self.streams.values_mut().filter(|it| !it.is_empty()) {
            let is_due = !is_for_some || is_passed_over(stream);
            stream.passed_over = stream.passed_over.saturating_add(1);
            streams.extend(is_due.then_some(stream));
        }
        for stream in streams.iter_mut().filter(|it| it.opened.is_none()) {
            let Some(batch) = stream.closed.pop_front() else { continue };
            let bytes = batch.raw_len as usize;
            let is_whole =
                bytes > OPENED_BYTES_MAX || (is_alone && (ALONE_BYTES_MAX..=room).contains(&bytes));
            stream.opened = (!is_whole).then(|| open(&batch)).flatten();
            if stream.opened.is_none() {
                stream.note_sent(bytes);
                return Some(Next::Batch(batch));
            }
        }
        let (upto, mut room) = (horizon(&streams, room), TAKEN_BYTES_MAX);
        let taken = streams.iter_mut().filter_map(|it| it.take(upto, &mut room));
        let bundle = Vec::from_iter(taken.take(BATCHES_MAX));
        (!bundle.is_empty()).then_some(Next::Bundle(bundle))
    }

    fn waits(&mut self, now: Millis) -> bool {
        self.waited += self.waiting_since.take().map_or(Duration::ZERO, |since| now.since(since));
        let waits = self.waited < WAIT_MAX
            && self.streams.values().any(|it| it.awaited.is_some() && it.is_empty())
            && self.held().map(|(_, bytes)| bytes).sum::<usize>() >= WAITING_BYTES_MIN;
        self.waiting_since = waits.then_some(now);
        waits
    }
}

/// The time up to which these streams' opened rows fill `room`, and which none of their later rows precedes.
fn horizon(streams: &[&mut Stream], room: usize) -> UnixMillis {
    let mut rows = Vec::new();
    for stream in streams {
        let mut before = 0;
        rows.extend(stream.times().take_while(|(_, size)| {
            before += size;
            before - size < room
        }));
    }
    rows.sort_unstable();
    let mut bytes = 0;
    let full = rows.iter().find(|(_, size)| {
        bytes += size;
        bytes >= room
    });
    let followed = streams.iter().filter(|it| it.awaited.is_some() || !it.closed.is_empty());
    let ends = followed.filter_map(|it| it.times().last());
    ends.chain(full.copied()).map(|(at, _)| at).min().unwrap_or(UnixMillis(u64::MAX))
}

#[cfg(test)]
mod tests {
    use std::ops::RangeInclusive;

    use bytes::Bytes;

    use super::super::tests::{key, rows};
    use super::*;

    /// What a row of these tests counts.
    const ROW: usize = 150;

    type Frame = Vec<(u16, RangeInclusive<u64>)>;

    fn give(queue: &mut Queue, stream: u16, range: RangeInclusive<u64>) {
        let batch = rows(stream, range, 1).into_batch(0, |raw| Some(Bytes::copy_from_slice(raw)));
        queue.handle_batch(batch.unwrap());
    }

    /// The streams and ranges of the frame that leaves with room for so many rows.
    fn next(queue: &mut Queue, rows: usize, millis: u64) -> Frame {
        match queue.poll(rows * ROW, Millis(millis), |batch| Rows::of(batch, &batch.bytes)) {
            None => Vec::new(),
            Some(Next::Batch(it)) => vec![(it.stream.stream, it.first..=it.last)],
            Some(Next::Bundle(all)) => {
                all.iter().map(|it| (it.head.stream.stream, it.first..=it.last)).collect()
            }
        }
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
        assert_eq!(next(&mut queue, 9_000, 0), [(0, 1..=2_000), (2, 1..=3)]);
        assert_eq!((queue.poll_timeout(), queue.held().count()), (None, 0));
    }

    #[test]
    fn a_stream_that_is_behind_catches_up_and_leaves_the_other_a_share() {
        let mut queue = with_backlog(2, 1);
        give(&mut queue, 0, 301..=900);
        give(&mut queue, 1, 1..=900);
        let frames = [(); 6].map(|()| next(&mut queue, 100, 0));
        assert_eq!(frames[..3], [[(1, 1..=100)], [(1, 101..=200)], [(0, 301..=400)]]);
        assert_eq!(frames[3..], [[(1, 201..=300)], [(1, 301..=400)], [(0, 401..=500)]]);
        assert_eq!(next(&mut queue, 100, 0), [(1, 401..=500)]);
        assert_eq!(next(&mut queue, 100, 0), [(0, 501..=550), (1, 501..=550)]);
    }

    #[test]
    fn the_streams_of_a_backlog_wait_for_each_other() {
        let mut queue = with_backlog(2, 3_001);
        give(&mut queue, 0, 1..=3_000);
        for (at, range) in [(0, 1..=1_000), (9_000, 1_001..=2_000), (18_000, 2_001..=3_000)] {
            assert_eq!(next(&mut queue, 9_000, at), []);
            give(&mut queue, 1, range.clone());
            assert_eq!(next(&mut queue, 9_000, at + 1_000), [(0, range.clone()), (1, range)]);
        }
    }

    #[test]
    fn slow_and_absent_sinks_delay_the_lake_by_a_few_seconds_in_all() {
        let mut queue = with_backlog(2, 9_001);
        give(&mut queue, 0, 1..=4_000);
        assert_eq!(next(&mut queue, 9_000, 0), []);
        give(&mut queue, 1, 1..=500);
        assert_eq!(next(&mut queue, 9_000, 3_000).len(), 2);
        assert_eq!(next(&mut queue, 9_000, 3_000), []);
        assert_eq!(queue.poll_timeout(), Some(Millis(5_000)));
        assert_eq!(next(&mut queue, 9_000, 5_000), [(0, 501..=4_000)]);
        queue.handle_offer(key(2), 1, 9_001);
        give(&mut queue, 0, 4_001..=8_000);
        assert_eq!(next(&mut queue, 9_000, 5_000), [(0, 4_001..=8_000)]);
    }

    #[test]
    fn a_new_offer_discards_what_its_stream_has_given() {
        let mut queue = with_backlog(2, 3_001);
        give(&mut queue, 0, 1..=3_000);
        queue.handle_offer(key(0), 1, 3_001);
        assert_eq!((next(&mut queue, 9_000, 0), queue.poll_timeout()), (Vec::new(), None));
    }
}
