//! Merges the streams of a commit so that each client's rows keep their order (`docs/adr/0038-order-of-rows.md`).

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::time::Duration;

use verge_broker_types::row_marks::{Position, RowMarks};
use verge_lake::ingest::StreamRows;
use verge_mesh_proto::uplink::{STREAMS_MAX, StreamKey};
use verge_model::{Millis, NodeKey};

/// A barrier waits so many times as long for rows that are here, and wait themselves.
const CHAIN_WAITS: u32 = 3;

/// The orders of two nodes may be out of step by so many microseconds.
const SKEW_MAX: u64 = 1_000_000;

#[derive(Debug)]
pub(super) struct Order {
    wait: Duration,
    /// The barrier at which each stream has stopped, and since when.
    stopped: BTreeMap<StreamKey, Stop>,
    /// The nodes whose rows from this one on nobody waits for, until they have sent it. A node that
    /// comes back with a new disk begins with lower numbers, which are waited for.
    laggards: BTreeMap<NodeKey, u64>,
    /// The nodes that no [open](Position::open) barrier waits for while this is their last stored row.
    silent: BTreeMap<NodeKey, Option<u64>>,
}

#[derive(Debug, Clone, Copy)]
struct Stop {
    seq: u64,
    since: Millis,
}

/// A row of a commit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Place {
    pub(super) log: usize,
    pub(super) row: usize,
    pub(super) order: u64,
}

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Merged {
    /// What to write, in this order. Barriers are left out.
    pub(super) rows: Vec<Place>,
    /// How far that takes each stream.
    pub(super) ends: Vec<u64>,
    /// The barriers that were passed too early.
    pub(super) given_up: Vec<Position>,
}

/// One pass over a commit.
struct Merge<'a> {
    group: &'a [StreamRows],
    /// The next row of each stream.
    heads: Vec<usize>,
    /// The last row of each node that is stored or merged.
    reached: BTreeMap<NodeKey, u64>,
    ready: BinaryHeap<Reverse<(u64, usize)>>,
    waiting: Vec<Barrier>,
    merged: Merged,
}

/// A barrier at which a stream stands.
#[derive(Debug, Clone, Copy)]
struct Barrier {
    log: usize,
    order: u64,
    /// What it waits for, which a later barrier names if it was open.
    after: Position,
    was_open: bool,
}

impl Order {
    pub(super) fn new(wait: Duration) -> Self {
        Self { wait, stopped: BTreeMap::new(), laggards: BTreeMap::new(), silent: BTreeMap::new() }
    }

    /// The sink has failed, so the time until now says nothing about any node.
    pub(super) fn restart_waits(&mut self) {
        self.stopped.clear();
    }

    /// `stored` has the last stored row of each node.
    pub(super) fn merge(
        &mut self,
        group: &[StreamRows],
        stored: BTreeMap<NodeKey, u64>,
        now: Millis,
    ) -> Merged {
        self.laggards.retain(|node, seq| stored.get(node) < Some(seq));
        self.silent.retain(|node, seq| stored.get(node) == seq.as_ref());
        // Barriers can name any node. One that is forgotten is only waited for again.
        if self.laggards.len() + self.silent.len() > STREAMS_MAX {
            (self.laggards, self.silent) = <_>::default();
        }
        let mut pass = Merge::new(group, stored);
        loop {
            pass.take_ready();
            if !pass.pass_barriers(|after| {
                self.laggards.get(&after.node).is_some_and(|seq| *seq <= after.seq)
                    || after.is_open() && self.silent.contains_key(&after.node)
            }) && !self.give_up(&pass, now)
            {
                self.stopped.retain(|_, it| {
                    now.since(it.since) <= self.wait.saturating_mul(CHAIN_WAITS + 1)
                });
                return pass.merged;
            }
        }
    }

    /// Finds a node that has been waited for too long.
    fn give_up(&mut self, pass: &Merge<'_>, now: Millis) -> bool {
        let waited = pass.waiting.iter().map(|Barrier { log, after, .. }| {
            let (key, seq) = (pass.group[*log].stream, pass.merged.ends[*log]);
            let stop = self.stopped.get(&key).filter(|it| it.seq == seq).copied();
            let stop = stop.unwrap_or(Stop { seq, since: now });
            self.stopped.insert(key, stop);
            (now.since(stop.since), *after)
        });
        let is_here = |after: &Position| {
            pass.group.iter().any(|it| it.stream.origin == after.node && it.last >= after.seq)
        };
        let overdue = waited.filter(|(time, after)| {
            *time >= self.wait
                && (*time >= self.wait.saturating_mul(CHAIN_WAITS) || !is_here(after))
        });
        let first = overdue.min_by_key(|(_, after)| (is_here(after), after.seq));
        let Some((_, after)) = first else { return false };
        if after.is_open() {
            self.silent.insert(after.node, pass.reached.get(&after.node).copied());
        } else {
            self.laggards.insert(after.node, after.seq);
        }
        true
    }
}

impl<'a> Merge<'a> {
    fn new(group: &'a [StreamRows], reached: BTreeMap<NodeKey, u64>) -> Self {
        let merged = Merged { ends: vec![0; group.len()], ..Merged::default() };
        let (heads, ready, waiting) = (vec![0; group.len()], BinaryHeap::new(), Vec::new());
        let mut this = Self { group, heads, reached, ready, waiting, merged };
        (0..group.len()).for_each(|log| this.go_to(log, 0));
        this
    }

    fn go_to(&mut self, log: usize, row: usize) {
        let StreamRows { stream, rows, last, .. } = &self.group[log];
        let next = rows.get(row);
        let marks = next.map(|(_, it)| RowMarks::parse(&it.client_id, it.published_at));
        (self.heads[log], self.merged.ends[log]) = (row, next.map_or(*last, |(seq, _)| seq - 1));
        match marks {
            Some(RowMarks { after: None, order, .. }) => {
                return self.ready.push(Reverse((order, log)));
            }
            Some(RowMarks { after: Some(after), order, author, .. }) => {
                let later = rows[row..]
                    .iter()
                    .map(|(_, it)| RowMarks::parse(&it.client_id, it.published_at));
                let mut answers = later.filter(|it| it.author == author).filter_map(|it| it.after);
                let answer = answers.find(|it| it.node == after.node && !it.is_open());
                let (was_open, after) = (after.is_open(), answer.unwrap_or(after));
                self.waiting.push(Barrier { log, order, after, was_open });
            }
            None => {}
        }
        let reached = self.reached.entry(stream.origin).or_default();
        *reached = self.merged.ends[log].max(*reached);
    }

    /// Takes the rows up to each stream's next barrier, the oldest first, until one is later than an open one.
    fn take_ready(&mut self) {
        while !self.waiting.iter().any(|it| self.is_next_later(it))
            && let Some(Reverse((order, log))) = self.ready.pop()
        {
            let row = self.heads[log];
            self.merged.rows.push(Place { log, row, order });
            self.go_to(log, row + 1);
        }
    }

    /// Whether the next row was made after the move, at the node that an open barrier waits for.
    fn is_next_later(&self, barrier: &Barrier) -> bool {
        let is_later = |&Reverse((order, log)): &Reverse<(u64, usize)>| {
            order > barrier.order.saturating_add(SKEW_MAX) && self.is_awaited(log, barrier)
        };
        barrier.was_open && self.ready.peek().is_some_and(is_later)
    }

    fn is_awaited(&self, log: usize, barrier: &Barrier) -> bool {
        self.group[log].stream.origin == barrier.after.node
    }

    /// An open barrier is also met once its node's stream has come to the time after the move.
    fn is_met(&self, barrier: &Barrier) -> bool {
        let is_later = |it: &Barrier| it.order > barrier.order && self.is_awaited(it.log, barrier);
        self.reached.get(&barrier.after.node).copied().unwrap_or(0) >= barrier.after.seq
            || self.is_next_later(barrier)
            || barrier.was_open && self.waiting.iter().any(is_later)
    }

    /// Returns whether it has passed any.
    fn pass_barriers(&mut self, is_laggard: impl Fn(&Position) -> bool) -> bool {
        let mut passed = Vec::from_iter(self.waiting.iter().copied().filter(|it| self.is_met(it)));
        if passed.is_empty() {
            passed.extend(self.waiting.iter().filter(|it| is_laggard(&it.after)));
            self.merged.given_up.extend(passed.iter().map(|it| it.after));
        }
        self.waiting.retain(|it| passed.iter().all(|passed| passed.log != it.log));
        passed.iter().for_each(|it| self.go_to(it.log, self.heads[it.log] + 1));
        !passed.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use verge_broker_types::row_marks::Author;
    use verge_model::{MessageId, UnixMillis};
    use verge_storage::record::OutboxRecord;

    use super::*;

    /// Rows from 1 on. Each is its time, or `NODE:SEQ` for a barrier; `NODE:?` is open.
    fn stream(node: u64, rows: &str) -> StreamRows {
        let row = |(seq, text): (u64, &str)| {
            let after = text.split_once(':');
            let after = after.map(|(node, seq)| Position {
                node: NodeKey(node.parse().unwrap()),
                seq: seq.parse().unwrap_or(u64::MAX),
            });
            let marks = RowMarks {
                order: text.parse().unwrap_or(0),
                author: Some(Author(1)),
                after,
                ..<_>::default()
            };
            let (id, published_at) =
                (MessageId { node: NodeKey(node), incarnation: 1, seq }, UnixMillis(0));
            let client_id = marks.behind("r".into(), published_at);
            (
                seq,
                OutboxRecord {
                    id,
                    published_at,
                    client_id,
                    topic: "".into(),
                    qos: 0,
                    payload: Bytes::new(),
                },
            )
        };
        let rows = Vec::from_iter((1..).zip(rows.split(' ')).map(row));
        let stream = StreamKey { origin: NodeKey(node), log_id: 1, stream: 1 };
        StreamRows { stream, origin: "n".parse().unwrap(), after: 0, last: rows.len() as u64, rows }
    }

    fn merge(
        order: &mut Order,
        group: &[StreamRows],
        stored: &[(u64, u64)],
        secs: u64,
    ) -> (Vec<u64>, usize) {
        let stored = stored.iter().map(|(node, seq)| (NodeKey(*node), *seq)).collect();
        let merged = order.merge(group, stored, Millis(secs * 1_000));
        (merged.rows.iter().map(|it| it.order).collect(), merged.given_up.len())
    }

    fn order() -> Order {
        Order::new(Duration::from_secs(10))
    }

    #[test]
    fn rows_follow_their_barriers_whatever_their_times() {
        let group = [stream(1, "50 2:2 10"), stream(2, "1:1 30"), stream(3, "40 60")];
        assert_eq!(merge(&mut order(), &group, &[], 0), (vec![40, 50, 60, 30, 10], 0));
        let merged = order().merge(&group[..1], BTreeMap::new(), Millis(0));
        assert_eq!((merged.rows.len(), merged.ends), (1, vec![1]));
        assert_eq!(merge(&mut order(), &group[..1], &[(2, 2)], 0), (vec![50, 10], 0));
    }

    #[test]
    fn only_the_node_that_is_missing_is_given_up_and_only_until_it_has_caught_up() {
        let (mut order, group) = (order(), [stream(1, "2:2 1"), stream(2, "9:5 2 9:8 3")]);
        assert_eq!([0, 9].map(|secs| merge(&mut order, &group, &[], secs).0), [[0_u64; 0]; 2]);
        assert_eq!(merge(&mut order, &group, &[], 10), (vec![2, 1, 3], 2));
        let later = [stream(3, "9:9 4")];
        assert_eq!(merge(&mut order, &later, &[(9, 4)], 11), (vec![4], 1));
        let of_new_disk = [stream(4, "9:1 5")];
        assert_eq!(merge(&mut order, &of_new_disk, &[], 11), (vec![], 0));
        assert_eq!(merge(&mut order, &later, &[(9, 5)], 12), (vec![], 0));
    }

    #[test]
    fn an_open_barrier_ends_with_the_old_node_s_answer_or_its_later_rows_and_is_given_up_once() {
        let with = |new, old| merge(&mut order(), &[stream(1, new), stream(2, old)], &[], 0);
        assert_eq!(with("2:? 5", "9"), (vec![9], 0));
        assert_eq!(with("2:? 5 2:1", "9"), (vec![9, 5], 0));
        assert_eq!(with("2:? 5", "9 2000000"), (vec![9, 5, 2_000_000], 0));

        let (mut order, group) = (order(), [stream(1, "2:? 5 2:? 6")]);
        let stored = [(2, 7)];
        assert_eq!(merge(&mut order, &group, &stored, 0), (vec![], 0));
        assert_eq!(merge(&mut order, &group, &stored, 10), (vec![5, 6], 2));
        assert_eq!(merge(&mut order, &[stream(3, "2:8 4")], &stored, 11), (vec![], 0));
        assert_eq!(merge(&mut order, &[stream(4, "2:? 4")], &[(2, 8)], 11), (vec![], 0));
    }

    #[test]
    fn security_barriers_that_wait_for_each_other_end() {
        let (mut order, group) = (order(), [stream(1, "2:2 1"), stream(2, "1:2 2")]);
        assert_eq!([0, 29].map(|secs| merge(&mut order, &group, &[], secs).0), [[0_u64; 0]; 2]);
        assert_eq!(merge(&mut order, &group, &[], 30), (vec![1, 2], 1));
    }
}
