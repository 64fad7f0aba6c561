//! Writes large outputs round-robin, within a byte budget per turn.
//!
//! Copying a map into two hundred vehicles' sockets takes tens of milliseconds, and a safety
//! message must not wait for that.
//!
//! A publisher that sent much in the turn that produced these outputs queues behind them, and is
//! read again once they are written. Otherwise the shard would read it faster than it writes to the
//! subscribers, and they would lose QoS 0 messages. For the same reason a turn reads about as much
//! as it may write, and leaves other publishers for the next turn.

use std::collections::VecDeque;

use verge_broker_core::shard::api::ConnId;

/// An output from this size on takes longer to copy than its system call takes.
pub(super) const LARGE_BYTES: usize = 16 * 1024;

/// Of large outputs so much is written in one turn: a fifth of a millisecond. No one write is larger.
const BYTES_A_TURN: usize = 512 * 1024;

/// As much while small outputs are written too. A byte costs a tenth more then.
const BYTES_BESIDE_OTHERS: usize = 128 * 1024;

/// Beside sparse flows, a turn begins no further write to a crowd after so many.
const BYTES_BESIDE_SPARSE: usize = 32 * 1024;

/// So many in the line are a crowd. Fewer must be written to faster than a turn queues messages for them.
const CROWD_MIN: usize = 16;

/// For so many turns after one with a small output it is likely that more will come: some milliseconds.
const TURNS_BESIDE_OTHERS: u8 = 64;

/// A read from this size on is much.
const MUCH_BYTES: usize = 4 * 1024;

/// What a connection waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Waits {
    /// To be written to.
    Write(ConnId),
    /// To be read from.
    Read(ConnId),
}

/// The line, in which a connection stands once at most for each of the two.
#[derive(Debug, Default)]
pub(super) struct Large {
    line: VecDeque<Waits>,
    /// Bytes written in this turn.
    written: usize,
    /// Bytes read in this turn.
    read: usize,
    /// Who sent much in this turn.
    senders: Vec<ConnId>,
    /// Whether an output joined the line in this turn.
    has_grown: bool,
    /// For how many more turns others are thought to be served too.
    beside_others: u8,
    /// Whether a crowd waits while sparse messages go through the shard.
    is_crowd_beside_sparse: bool,
}

impl Large {
    /// So many bytes were read from a connection.
    pub(super) fn note_read(&mut self, id: ConnId, bytes: usize) {
        self.read += bytes;
        self.note_sender(id, bytes);
    }

    /// The core is offered so many bytes of a connection, whenever they were read.
    pub(super) fn note_sender(&mut self, id: ConnId, bytes: usize) {
        if bytes >= MUCH_BYTES && self.senders.last() != Some(&id) {
            self.senders.push(id);
        }
    }

    /// Whether this turn has read as much as it may write.
    pub(super) fn has_read_enough(&self) -> bool {
        self.read >= self.bytes_a_turn()
    }

    /// A connection has a small output.
    pub(super) fn note_small(&mut self) {
        self.beside_others = TURNS_BESIDE_OTHERS;
    }

    /// Whether large outputs wait while small ones are written too.
    pub(super) fn is_beside_others(&self) -> bool {
        self.beside_others > 0 && !self.line.is_empty()
    }

    /// Says whether sparse messages go through the shard, before outputs are written.
    pub(super) fn set_beside_sparse(&mut self, beside_sparse: bool) {
        self.is_crowd_beside_sparse = beside_sparse && self.line.len() >= CROWD_MIN;
    }

    /// Most bytes of a turn, and of one write.
    pub(super) fn bytes_a_turn(&self) -> usize {
        if self.beside_others > 0 { BYTES_BESIDE_OTHERS } else { BYTES_A_TURN }
    }

    /// A connection has a large output.
    pub(super) fn push(&mut self, id: ConnId) {
        self.line.push_back(Waits::Write(id));
        self.has_grown = true;
    }

    /// One that stands in the line has grown.
    pub(super) fn note_grown(&mut self) {
        self.has_grown = true;
    }

    /// A write left the rest of an output, which goes before those who wait for it.
    pub(super) fn push_rest(&mut self, id: ConnId) {
        let first_reader = self.line.iter().position(|next| matches!(next, Waits::Read(_)));
        self.line.insert(first_reader.unwrap_or(self.line.len()), Waits::Write(id));
        self.has_grown = true;
    }

    /// Who is next, if the turn has room.
    pub(super) fn pop(&mut self) -> Option<Waits> {
        let most =
            if self.is_crowd_beside_sparse { BYTES_BESIDE_SPARSE } else { self.bytes_a_turn() };
        let has_room = self.written < most;
        self.line.pop_front_if(|next| has_room || matches!(next, Waits::Read(_)))
    }

    /// A socket took so many bytes of one.
    pub(super) fn note_written(&mut self, bytes: usize) {
        self.written += bytes.max(LARGE_BYTES);
    }

    /// Ends a turn. If it left outputs, those who sent much join the line, where `stops` says that they were
    /// not in it.
    pub(super) fn end_turn(&mut self, mut stops: impl FnMut(ConnId) -> bool) {
        if std::mem::take(&mut self.has_grown) && !self.line.is_empty() {
            self.line.extend(self.senders.iter().copied().filter(|id| stops(*id)).map(Waits::Read));
        }
        self.senders.clear();
        (self.written, self.read) = (0, 0);
        self.beside_others = self.beside_others.saturating_sub(1);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.line.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_sent_much_is_read_again_when_what_it_caused_is_written() {
        let mut large = Large::default();
        let (map, warning) = (ConnId(8), ConnId(9));
        large.note_read(map, 60_000);
        large.note_read(warning, 300);
        (1..=3).for_each(|id| large.push(ConnId(id)));
        assert_eq!(turn(&mut large), [1, 2].map(|id| Waits::Write(ConnId(id))));
        assert_eq!(turn(&mut large), [Waits::Write(ConnId(3)), Waits::Read(map)]);
        large.note_read(map, 60_000);
        large.push(ConnId(1));
        assert_eq!(turn(&mut large), [Waits::Write(ConnId(1))]);
        assert!(large.is_empty(), "nobody waits for what fits a turn");
    }

    #[test]
    fn the_rest_of_an_output_goes_behind_other_outputs_and_before_its_sender() {
        let mut large = Large::default();
        large.note_read(ConnId(8), 60_000);
        (1..=3).for_each(|id| large.push(ConnId(id)));
        turn(&mut large);
        large.push_rest(ConnId(2));
        let next = [Waits::Write(ConnId(3)), Waits::Write(ConnId(2)), Waits::Read(ConnId(8))];
        assert_eq!(turn(&mut large), next);
    }

    #[test]
    fn a_turn_reads_as_much_as_it_may_write() {
        let mut large = Large::default();
        let publishers_a_turn = |large: &mut Large| {
            let last = (1..=100).find(|id| {
                large.note_read(ConnId(*id), 64 * 1024);
                large.has_read_enough()
            });
            turn(large);
            last
        };
        assert_eq!(publishers_a_turn(&mut large), Some(8));
        large.note_small();
        assert_eq!(publishers_a_turn(&mut large), Some(2));
    }

    #[test]
    fn only_a_crowd_has_shorter_turns_beside_sparse_flows() {
        let writes = |count, beside_sparse| {
            let mut large = Large::default();
            (0..count).for_each(|id| large.push(ConnId(id)));
            large.set_beside_sparse(beside_sparse);
            turn(&mut large).len()
        };
        assert_eq!([writes(99, false), writes(3, true), writes(99, true)], [2, 2, 1]);
    }

    /// Two outputs fill it.
    fn turn(large: &mut Large) -> Vec<Waits> {
        let mut done = Vec::new();
        while let Some(next) = large.pop() {
            large.note_written(BYTES_A_TURN / 2);
            done.push(next);
        }
        large.end_turn(|_| true);
        done
    }
}
