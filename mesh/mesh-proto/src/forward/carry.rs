//! Moves messages pending for a region to the relay (`carrier` in the code) that forwards them.
//!
//! ```text
//! region's log ──Output::Carry──▶ one batch: appended to the relay's log,
//!                                            and removed from the region's
//! ```
//!
//! A message is therefore in exactly one log at any time. While in the region's log it may go
//! through any of the region's relays; once in a relay's log it goes through that relay only. So it
//! arrives once, whichever node dies. A dead relay holds up at most [`CARRIED_MAX`] messages per
//! class, and the rest go through the next relay.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use verge_model::{Class, NodeKey};
use verge_storage::{LogBounds, LogKey};

use super::ForwardBounds;
use crate::CustodySnapshot;
use crate::effects::Effects;
use crate::limits::{CARRIED_MAX, FORWARD_BACKLOG_BYTES, FORWARD_PAGE_BYTES};
use crate::output::Output;

#[derive(Debug, Default)]
pub(crate) struct Carries {
    logs: BTreeMap<(NodeKey, Class), Log>,
    /// Logs that may have something to go on.
    waiting: BTreeSet<(NodeKey, Class)>,
}

/// Invariant: `moved < cursor <= last + 1`, and the backlog holds all rows of `moved < row < cursor`
/// that still exist, but those under way.
#[derive(Debug)]
struct Log {
    /// The last row the store gave a number.
    last: u64,
    /// Everything up to here stands in the log of somebody who carries it.
    moved: u64,
    /// The next row to enter the backlog.
    cursor: u64,
    backlog: VecDeque<(u64, Bytes)>,
    backlog_bytes: usize,
    /// Up to where a read sees the log, if one is asked for.
    reading: Option<u64>,
    /// Up to where a batch moves rows. One at a time: a later one would trim what an earlier one that
    /// fails leaves behind.
    under_way: Option<u64>,
}

impl Carries {
    pub(crate) fn restore(&mut self, bounds: &ForwardBounds) {
        let LogBounds { first, next } = bounds.rows;
        let log = self.log((bounds.peer, bounds.class));
        (log.last, log.moved, log.cursor) = (next - 1, first - 1, first);
    }

    /// A row is committed.
    pub(crate) fn appended(&mut self, region: NodeKey, class: Class, seq: u64, record: Bytes) {
        let log = self.log((region, class));
        log.last = log.last.max(seq);
        let fits = log.backlog_bytes + record.len() <= FORWARD_BACKLOG_BYTES;
        if log.cursor == seq && log.reading.is_none() && fits {
            log.enter(seq, record);
        }
    }

    /// Rows that were asked for. `at_end`: the log had no more when they were read.
    pub(crate) fn rows(
        &mut self,
        region: NodeKey,
        class: Class,
        from: u64,
        rows: Vec<(u64, Bytes)>,
        at_end: bool,
    ) {
        let log = self.log((region, class));
        if log.cursor != from {
            return;
        }
        let Some(last) = log.reading.take() else { return };
        for (seq, record) in rows {
            log.enter(seq, record);
        }
        if at_end {
            // What is missing up to there does not exist any more.
            log.cursor = log.cursor.max(last + 1);
        }
    }

    /// The batch that moves rows up to `upto` is committed, or is not.
    pub(crate) fn carried(&mut self, region: NodeKey, class: Class, upto: u64, stored: bool) {
        let log = self.log((region, class));
        log.under_way = None;
        if stored {
            log.moved = log.moved.max(upto);
            return;
        }
        (log.backlog, log.backlog_bytes, log.reading) = (VecDeque::new(), 0, None);
        log.cursor = log.moved + 1;
        // The next attempt is for whoever looks after time.
        self.waiting.remove(&(region, class));
    }

    /// Drops these oldest rows, unless some are being moved. Returns how many.
    pub(crate) fn drop_oldest(&mut self, oldest: CustodySnapshot, fx: &mut Effects) -> u64 {
        let CustodySnapshot { peer, class, acked, messages } = oldest;
        let log = self.logs.get_mut(&(peer, class)).filter(|log| log.under_way.is_none());
        let Some(log) = log.filter(|log| log.moved == acked) else { return 0 };
        log.moved = log.last.min(acked + messages);
        (log.backlog, log.backlog_bytes, log.reading) = (VecDeque::new(), 0, None);
        log.cursor = log.moved + 1;
        fx.batch.trim(LogKey::Forward { peer, class }, log.moved);
        log.moved - acked
    }

    /// What could not be moved is tried again.
    pub(crate) fn handle_timeout(&mut self) {
        let left = self.logs.iter().filter(|(_, log)| log.moved < log.last);
        self.waiting.extend(left.map(|(name, _)| *name));
    }

    /// Moves what somebody can carry. `waits` says how many messages wait for a node.
    pub(crate) fn push(
        &mut self,
        carrier: impl Fn(NodeKey, Class) -> Option<NodeKey>,
        waits: impl Fn(NodeKey, Class) -> u64,
        fx: &mut Effects,
    ) {
        self.waiting.retain(|(region, class)| {
            let Some(log) = self.logs.get_mut(&(*region, *class)) else { return false };
            if log.under_way.is_some() || log.reading.is_some() {
                return true;
            }
            let Some(via) = carrier(*region, *class) else { return log.moved < log.last };
            if log.backlog.is_empty() && log.cursor <= log.last {
                log.reading = Some(log.last);
                let (from_seq, bytes_max) = (log.cursor, FORWARD_PAGE_BYTES);
                let (peer, class) = (*region, *class);
                fx.push(Output::ReadForward { peer, class, from_seq, bytes_max });
                return true;
            }
            let room = CARRIED_MAX.saturating_sub(waits(via, *class));
            let (upto, records) = log.take(room);
            if !records.is_empty() {
                log.under_way = Some(upto);
                let (region, class) = (*region, *class);
                fx.push(Output::Carry { region, class, via, upto, records });
            }
            log.under_way.is_some() || log.cursor <= log.last || !log.backlog.is_empty()
        });
    }

    /// Up to where a log stands in those of nodes that carry it.
    pub(crate) fn moved(&self, region: NodeKey, class: Class) -> u64 {
        self.logs.get(&(region, class)).map_or(0, |log| log.moved)
    }

    /// The last row of a log.
    pub(crate) fn last(&self, region: NodeKey, class: Class) -> u64 {
        self.logs.get(&(region, class)).map_or(0, |log| log.last)
    }

    /// Messages that wait for somebody to carry them.
    pub(crate) fn held(&self) -> impl Iterator<Item = (NodeKey, Class, u64)> {
        let held = self.logs.iter().map(|((region, class), log)| (*region, *class, log.left()));
        held.filter(|(.., left)| *left > 0)
    }

    fn log(&mut self, name: (NodeKey, Class)) -> &mut Log {
        self.waiting.insert(name);
        self.logs.entry(name).or_insert_with(|| Log {
            last: 0,
            moved: 0,
            cursor: 1,
            backlog: VecDeque::new(),
            backlog_bytes: 0,
            reading: None,
            under_way: None,
        })
    }
}

impl Log {
    fn enter(&mut self, seq: u64, record: Bytes) {
        self.backlog_bytes += record.len();
        self.backlog.push_back((seq, record));
        self.cursor = seq + 1;
    }

    /// The next rows, at most so many and about a page, and the last of them.
    fn take(&mut self, room: u64) -> (u64, Vec<Bytes>) {
        let (mut upto, mut bytes, mut records) = (0, 0, Vec::new());
        while (records.len() as u64) < room && bytes < FORWARD_PAGE_BYTES {
            let Some((seq, record)) = self.backlog.pop_front() else { break };
            bytes += record.len();
            upto = seq;
            records.push(record);
        }
        self.backlog_bytes -= bytes;
        (upto, records)
    }

    fn left(&self) -> u64 {
        self.last - self.moved
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const REGION: NodeKey = NodeKey(90);
    const CLASS: Class = Class::Control;

    fn bytes(text: &'static str) -> Bytes {
        Bytes::from_static(text.as_bytes())
    }

    /// What is asked for if `carrier` carries and `waits` messages wait for it.
    #[expect(clippy::wildcard_enum_match_arm, reason = "a transcript shows whatever comes")]
    fn push(carries: &mut Carries, carrier: Option<u64>, waits: u64) -> Vec<String> {
        let mut fx = Effects::default();
        carries.push(|_, _| carrier.map(NodeKey), |_, _| waits, &mut fx);
        std::iter::from_fn(|| fx.poll())
            .map(|output| match output {
                Output::Carry { via, upto, records, .. } => {
                    format!("{} by {} up to {upto}", records.len(), via.0)
                }
                Output::ReadForward { from_seq, .. } => format!("read {from_seq}"),
                other => format!("{other:?}"),
            })
            .collect()
    }

    #[test]
    fn a_row_goes_by_whoever_carries_when_its_turn_comes_and_once() {
        let mut carries = Carries::default();
        for seq in 1..=3 {
            carries.appended(REGION, CLASS, seq, bytes("denm"));
        }
        assert_eq!(push(&mut carries, None, 0), [""; 0], "nobody is linked");
        assert_eq!(push(&mut carries, Some(4), CARRIED_MAX), [""; 0], "too much waits there");
        assert_eq!(push(&mut carries, Some(4), CARRIED_MAX - 2), ["2 by 4 up to 2"]);
        carries.appended(REGION, CLASS, 4, bytes("denm"));
        assert_eq!(push(&mut carries, Some(5), 0), [""; 0], "one batch at a time");
        carries.carried(REGION, CLASS, 2, true);
        assert_eq!(push(&mut carries, Some(5), 0), ["2 by 5 up to 4"]);
        assert_eq!(carries.held().map(|(.., left)| left).sum::<u64>(), 2);
        carries.carried(REGION, CLASS, 4, true);
        assert_eq!(push(&mut carries, Some(5), 0), [""; 0]);
        assert_eq!(carries.held().count() + carries.waiting.len(), 0);
    }

    #[test]
    fn rows_of_an_earlier_life_and_of_a_batch_that_failed_are_read_again() {
        let mut carries = Carries::default();
        let rows = LogBounds { first: 7, next: 10 };
        carries.restore(&ForwardBounds {
            peer: REGION,
            class: CLASS,
            rows,
            numbering: verge_storage::Numbering::new(0),
        });
        assert_eq!(push(&mut carries, Some(4), 0), ["read 7"]);
        carries.appended(REGION, CLASS, 10, bytes("new"));
        carries.rows(REGION, CLASS, 7, vec![(7, bytes("a")), (9, bytes("b"))], true);
        assert_eq!(push(&mut carries, Some(4), 0), ["2 by 4 up to 9"]);
        carries.carried(REGION, CLASS, 9, false);
        assert_eq!(push(&mut carries, Some(4), 0), [""; 0], "it waits for a while");
        carries.handle_timeout();
        assert_eq!(push(&mut carries, Some(4), 0), ["read 7"]);
        let rows = vec![(7, bytes("a")), (9, bytes("b")), (10, bytes("new"))];
        carries.rows(REGION, CLASS, 7, rows, true);
        assert_eq!(push(&mut carries, Some(4), 0), ["3 by 4 up to 10"]);
    }
}
