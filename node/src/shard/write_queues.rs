//! Queues bulk and broadcast outputs, so that sparse flows are written without delay.
//!
//! ```text
//!              ┌ sparse ─────────────────────────────▶ immediately
//! an output ───┼ safety message ─▶ queue ────────────▶ before the other two
//!   has grown  ├ bulk ───────────▶ queue ─┐
//!              ├ broadcast ──────▶ queue ─┴──────────▶ a few of each per turn
//!              └ 16 KiB or more ─▶ `large_writes` ───▶ a byte budget per turn
//! ```
//!
//! Sockets are read between turns. A busy shard's backlog therefore waits here, where a safety
//! message can overtake it, and not in socket buffers, where messages cannot be told apart. An
//! output grows while it waits, so a longer queue means fewer writes.

use std::collections::VecDeque;
use std::time::Duration;

use verge_broker_core::shard::api::{ConnId, Flow, Growth, StreamNo};
use verge_model::Millis;

use super::read_priority::Credit;

/// Sparse outputs that are written in one turn. More are a crowd, and bulk.
const SPARSE_MAX: usize = 128;

/// Writes of each line in a turn, some ten microseconds each. To begin a turn takes two.
const WRITES: usize = 16;

/// Bulk writes in a turn without sparse flows. With fewer, answers come back in smaller reads.
const BULK_WRITES: usize = 64;

/// As many beside sparse flows, of warnings, bulk and broadcasts. The sockets of a crowd are in no cache.
const WRITES_BESIDE_SPARSE: [usize; 3] = [WRITES, 8, 4];

/// And as few as leave none of them standing.
const WRITES_SPARINGLY: [usize; 3] = [WRITES, 1, 1];

/// The lines, in the order in which a turn writes them.
const WARNINGS: usize = 0;
const BULK: usize = 1;
const BROADCASTS: usize = 2;

/// For so long after a sparse message another is expected: a vehicle that stands sends one a second
/// (ETSI EN 302 637-2, `T_GenCamMax`).
const SPARSE_GAP: Duration = Duration::from_millis(1_100);

/// What else a turn does is counted in outputs that grew while they waited. So many earn the lines a write, so that they
/// have about half of a thread that has no time to spare.
const WRITE: usize = 32;

/// A read counts as so many.
const READ: usize = WRITE / 2;

/// Beside sparse flows a turn reads about so many bytes of the others: a tenth of a millisecond.
const BULK_READ_BYTES_MAX: usize = 32 * 1024;

/// Each read counts as so many more.
const READ_BYTES_EACH: usize = 2 * 1024;

/// The lines. The driver sees to it that an output stands once at most among warnings, and once among the others.
#[derive(Debug, Default)]
pub(super) struct Lines {
    /// Each, and how many of it this turn has written.
    lines: [(VecDeque<(ConnId, StreamNo)>, usize); 3],
    /// Sparse outputs that this turn has written.
    sparse: usize,
    /// What else it has done.
    others: usize,
    /// What it has read of connections that are not sparse, in bytes.
    bulk_read: usize,
    /// Until when another sparse message is expected.
    sparse_until: Millis,
    is_beside_sparse: bool,
}

impl Lines {
    /// Whether an output is written at once. If not, it has joined a line.
    pub(super) fn passes(&mut self, output: (ConnId, StreamNo), growth: Growth) -> bool {
        let passes = growth.flow == Flow::Sparse && self.sparse < SPARSE_MAX;
        if passes {
            self.sparse += 1;
        } else {
            let line = match growth {
                Growth { has_warning: true, .. } => WARNINGS,
                Growth { flow: Flow::Sparse | Flow::Bulk, .. } => BULK,
                Growth { flow: Flow::Broadcast, .. } => BROADCASTS,
            };
            self.lines[line].0.push_back(output);
        }
        passes
    }

    /// A message that is sparse is written to a connection with this credit.
    pub(super) fn note_sparse_message(&mut self, credit: &mut Credit, now: Millis) {
        credit.gain();
        if credit.is_proven() {
            (self.sparse_until, self.is_beside_sparse) = (now + SPARSE_GAP, true);
        }
    }

    /// Whether such messages go through the shard.
    pub(super) fn is_beside_sparse(&self) -> bool {
        self.is_beside_sparse
    }

    /// An output grew while it waits.
    pub(super) fn note_grown(&mut self) {
        self.others += 1;
    }

    /// A connection or a stream was read.
    pub(super) fn note_read(&mut self) {
        self.others += READ;
    }

    /// So many bytes were read of a connection that is not sparse, or written to one that has room again.
    pub(super) fn note_bulk(&mut self, bytes: usize) {
        self.bulk_read += READ_BYTES_EACH + bytes;
    }

    /// Whether it is time to look for sparse flows again.
    pub(super) fn has_read_enough(&self) -> bool {
        self.is_beside_sparse && self.bulk_read >= BULK_READ_BYTES_MAX
    }

    /// Who is next, if the turn has room. With `sparingly`, or while warnings wait, the other lines have only what they
    /// have earned, and one write. `leaves` is told whether an output leaves the line of warnings; those for which it is
    /// false have nothing to write any more, and do not count.
    pub(super) fn pop(
        &mut self,
        sparingly: bool,
        mut leaves: impl FnMut((ConnId, StreamNo), bool) -> bool,
    ) -> Option<(ConnId, StreamNo)> {
        let sparingly = sparingly || !self.lines[WARNINGS].0.is_empty();
        let least = match (sparingly, self.is_beside_sparse) {
            (true, _) => WRITES_SPARINGLY,
            (false, true) => WRITES_BESIDE_SPARSE,
            (false, false) => [WRITES, BULK_WRITES, WRITES],
        };
        let earned = self.sparse + self.others / WRITE;
        for (number, (line, written)) in self.lines.iter_mut().enumerate() {
            while *written < least[number].max(earned)
                && let Some(output) = line.pop_front()
            {
                if leaves(output, number == WARNINGS) {
                    *written += 1;
                    return Some(output);
                }
            }
        }
        None
    }

    pub(super) fn end_turn(&mut self, now: Millis) {
        self.lines.iter_mut().for_each(|(_, written)| *written = 0);
        (self.sparse, self.others, self.bulk_read) = (0, 0, 0);
        self.is_beside_sparse = now < self.sparse_until;
    }

    pub(super) fn is_empty(&self) -> bool {
        self.lines.iter().all(|(line, _)| line.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::listener::transport::InLines;

    /// With a thousand of bulk and of broadcasts.
    fn busy() -> Lines {
        let mut lines = Lines::default();
        assert_eq!(grow(&mut lines, BROADCASTS, Flow::Broadcast, 1_000), 0);
        assert_eq!(grow(&mut lines, BULK, Flow::Bulk, 1_000), 0);
        lines
    }

    /// How many of so many outputs pass. The number of their connection is that of the line they would join.
    fn grow(lines: &mut Lines, line: usize, flow: Flow, count: usize) -> usize {
        let output = (ConnId(line as u64), StreamNo::CONTROL);
        let growth = Growth { flow, has_warning: line == WARNINGS };
        (0..count).filter(|_| lines.passes(output, growth)).count()
    }

    /// How many of each a turn writes.
    fn turn(lines: &mut Lines, sparingly: bool, now: u64) -> [usize; 3] {
        let mut written = [0; 3];
        while let Some((id, _)) = lines.pop(sparingly, |_, _| true) {
            written[id.0 as usize] += 1;
        }
        lines.end_turn(Millis(now));
        written
    }

    #[test]
    fn turns_are_short_while_sparse_messages_go_through() {
        let (mut lines, mut credit) = (busy(), Credit::default());
        let mut after = |messages, now| {
            (0..messages).for_each(|_| lines.note_sparse_message(&mut credit, Millis(now)));
            lines.note_bulk(BULK_READ_BYTES_MAX);
            (lines.has_read_enough(), turn(&mut lines, false, now))
        };
        assert_eq!(after(3, 0), (false, [0, 64, 16]), "they may be chance");
        assert_eq!([after(1, 0), after(0, 1_000), after(0, 2_000)], [(true, [0, 8, 4]); 3]);
        assert_eq!(after(0, 2_000), (false, [0, 64, 16]));
    }

    #[test]
    fn security_warnings_go_first_and_a_flood_of_them_stops_no_other_line() {
        let mut lines = busy();
        assert_eq!(grow(&mut lines, WARNINGS, Flow::Broadcast, 40), 0);
        let turns = [false, true, false].map(|sparingly| turn(&mut lines, sparingly, 0));
        assert_eq!(turns, [[16, 1, 1], [16, 1, 1], [8, 64, 16]]);
        assert_eq!(grow(&mut lines, WARNINGS, Flow::Sparse, 130), SPARSE_MAX);
        assert_eq!(turn(&mut lines, false, 0)[WARNINGS], 2);
    }

    #[test]
    fn an_output_that_waits_moves_up_with_a_warning_once() {
        let stays = |places: InLines| [false, true].map(|has_warning| places.stays(has_warning));
        let mut places = InLines::default();
        assert_eq!(stays(places), [false, false]);
        places.join(false);
        assert_eq!(stays(places), [true, false]);
        places.join(true);
        assert_eq!(stays(places), [true, true]);
        assert!(places.leave(true) && !places.leave(true));
        assert_eq!(stays(places), [true, false], "its old place is yet to come");
    }

    #[test]
    fn security_whatever_keeps_a_shard_busy_the_lines_have_their_share() {
        let mut lines = busy();
        assert_eq!(turn(&mut lines, true, 0), [0, 1, 1]);
        (0..100).for_each(|_| lines.note_read());
        assert_eq!(turn(&mut lines, true, 0), [0, 50, 50]);
        (0..3_200).for_each(|_| lines.note_grown());
        assert_eq!(turn(&mut lines, false, 0), [0, 100, 100]);
        assert_eq!(grow(&mut lines, BULK, Flow::Sparse, 200), SPARSE_MAX);
        assert_eq!(turn(&mut lines, false, 0), [0, SPARSE_MAX, SPARSE_MAX]);
        assert_eq!(lines.pop(true, |_, _| false), None);
        assert!(lines.is_empty(), "those that are gone take no turn");
    }
}
