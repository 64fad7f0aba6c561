//! Holds the rows of a client that has moved here until its old node has delivered its earlier ones to a
//! webhook (`docs/adr/0038-order-of-rows.md`). No I/O.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use verge_broker_types::row_marks::{Author, Position};
use verge_model::{Millis, NodeKey};

/// How long an old node may be silent, and how often it is asked meanwhile.
const SILENCE_MAX: Duration = Duration::from_secs(10);
const ASK_AGAIN: Duration = Duration::from_secs(2);

/// The longest pause between two questions to one that answers. It forgets a question after twice that.
const PAUSE_MAX: Duration = Duration::from_secs(30);

/// How long rows wait for a node that answers: after a request of this node has succeeded, and without any request.
const WAIT_WHILE_WORKING: Duration = Duration::from_secs(30);
const WAIT_WHILE_IDLE: Duration = Duration::from_secs(300);

/// Most questions of other nodes that are remembered.
const ASKERS_MAX: usize = 4_096;

/// What the webhooks of two nodes say about the rows of an author at the old node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Frame {
    pub(super) stream: u16,
    author: u32,
    scope: Scope,
    word: Word,
}

/// The rows that a question is about. Variants are only added, at the end.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
enum Scope {
    Upto(u64),
    /// For an [open](Position::open) barrier: all, but for those behind a barrier with a greater order
    /// than this. The client has returned then, and they may wait for the node that asks.
    Before(u64),
}

/// Variants are only added, at the end.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
enum Word {
    Ask,
    Waiting,
    Settled,
}

#[derive(Debug, Default)]
pub(super) struct Order {
    stream: u16,
    /// The authors of the rows and barriers that were read and are not settled.
    open: BTreeMap<u64, Author>,
    barriers: BTreeMap<u64, Barrier>,
    /// The rows that wait, each with its order key, and how many each key has.
    held: BTreeMap<u64, u64>,
    held_keys: HashMap<u64, usize>,
    askers: BTreeMap<(NodeKey, Author, Scope), Asker>,
    pub(super) frames: VecDeque<(NodeKey, Frame)>,
    /// Rows that wait no longer, with their keys.
    pub(super) released: VecDeque<(u64, u64)>,
    /// Barriers that were given up.
    pub(super) given_up: u64,
}

#[derive(Debug)]
struct Barrier {
    author: Author,
    order: u64,
    after: Position,
    read_at: Millis,
    ask_at: Millis,
    silent_since: Option<Millis>,
    until: Millis,
}

#[derive(Debug)]
struct Asker {
    until: Millis,
    is_answered: bool,
}

impl Order {
    pub(super) fn new(stream: u16) -> Self {
        Self { stream, ..Self::default() }
    }

    /// `order` is the barrier's own.
    pub(super) fn add_barrier(
        &mut self,
        seq: u64,
        (author, order): (Author, u64),
        after: Position,
        now: Millis,
    ) {
        let until = now + WAIT_WHILE_IDLE;
        let barrier =
            Barrier { author, order, after, read_at: now, ask_at: now, silent_since: None, until };
        self.barriers.insert(seq, barrier);
        self.open.insert(seq, author);
    }

    /// Adds a row. It is [released](Self::released) at once unless it, or one of its key, waits.
    pub(super) fn add_row(&mut self, seq: u64, author: Author, key: u64) {
        self.open.insert(seq, author);
        if self.held_keys.contains_key(&key)
            || self.barriers.range(..seq).any(|(_, it)| it.author == author)
        {
            self.held.insert(seq, key);
            *self.held_keys.entry(key).or_default() += 1;
        } else {
            self.released.push_back((seq, key));
        }
    }

    pub(super) fn settle(&mut self, seq: u64) {
        self.open.remove(&seq);
    }

    /// How many rows and barriers are not settled.
    pub(super) fn len(&self) -> usize {
        self.open.len()
    }

    /// The first row or barrier that waits.
    pub(super) fn first(&self) -> Option<u64> {
        self.barriers.keys().next().into_iter().chain(self.held.keys().next()).min().copied()
    }

    /// While this node's own requests fail, the old node's are likely to, and waiting costs nothing.
    pub(super) fn note_request(&mut self, has_succeeded: bool, now: Millis) {
        for Barrier { until, .. } in self.barriers.values_mut() {
            *until = if has_succeeded {
                (*until).min(now + WAIT_WHILE_WORKING)
            } else {
                now + WAIT_WHILE_IDLE
            };
        }
    }

    pub(super) fn handle_frame(&mut self, from: NodeKey, frame: Frame, now: Millis) {
        let (author, scope) = (Author(frame.author), frame.scope);
        let is_meant =
            |it: &Barrier| (it.after.node, it.author, it.scope()) == (from, author, scope);
        match frame.word {
            Word::Ask if self.askers.len() < ASKERS_MAX => {
                let asker = Asker { until: now + 2 * PAUSE_MAX, is_answered: false };
                self.askers.insert((from, author, scope), asker);
            }
            Word::Ask => {}
            Word::Waiting => {
                for it in self.barriers.values_mut().filter(|it| is_meant(it)) {
                    let pause = now.since(it.read_at).clamp(ASK_AGAIN, PAUSE_MAX);
                    (it.ask_at, it.silent_since) = (now + pause, None);
                }
            }
            Word::Settled => _ = self.end_barriers(is_meant),
        }
    }

    /// Asks, answers and gives up. All rows before `next` have been added, and with `is_at_end` all others.
    pub(super) fn step(&mut self, next: u64, is_at_end: bool, now: Millis) {
        self.given_up += self.end_barriers(|it| it.deadline() <= now);
        let stream = self.stream;
        for it in self.barriers.values_mut().filter(|it| it.ask_at <= now) {
            (it.ask_at, it.silent_since) = (now + ASK_AGAIN, it.silent_since.or(Some(now)));
            let frame = Frame { stream, author: it.author.0, scope: it.scope(), word: Word::Ask };
            self.frames.push_back((it.after.node, frame));
        }
        if self.askers.is_empty() {
            return;
        }
        let firsts: BTreeMap<Author, u64> =
            self.open.iter().rev().map(|(seq, it)| (*it, *seq)).collect();
        self.askers.retain(|&(node, Author(author), scope), asker| {
            let first = firsts.get(&Author(author));
            let is_settled = match scope {
                Scope::Upto(seq) => seq < next && first.is_none_or(|first| *first > seq),
                Scope::Before(order) => first.map_or(is_at_end, |first| {
                    self.barriers.get(first).is_some_and(|it| it.order > order)
                }),
            };
            if is_settled || !std::mem::replace(&mut asker.is_answered, true) {
                let word = if is_settled { Word::Settled } else { Word::Waiting };
                self.frames.push_back((node, Frame { stream, author, scope, word }));
            }
            !is_settled && now < asker.until
        });
    }

    pub(super) fn poll_timeout(&self) -> Option<Millis> {
        self.barriers.values().map(|it| it.ask_at.min(it.deadline())).min()
    }

    /// Returns their number.
    fn end_barriers(&mut self, is_over: impl Fn(&Barrier) -> bool) -> u64 {
        let ended = self.barriers.extract_if(.., |_, it| is_over(it));
        let count = ended.map(|(seq, _)| self.open.remove(&seq)).count();
        if count > 0 {
            self.release();
        }
        count as u64
    }

    fn release(&mut self) {
        let firsts: BTreeMap<Author, u64> =
            self.barriers.iter().rev().map(|(seq, it)| (it.author, *seq)).collect();
        self.held_keys.clear();
        self.held.retain(|seq, key| {
            let barrier = self.open.get(seq).and_then(|author| firsts.get(author));
            let waits =
                self.held_keys.contains_key(key) || barrier.is_some_and(|first| first < seq);
            if waits {
                *self.held_keys.entry(*key).or_default() += 1;
            } else {
                self.released.push_back((*seq, *key));
            }
            waits
        });
    }
}

impl Barrier {
    fn scope(&self) -> Scope {
        if self.after.is_open() { Scope::Before(self.order) } else { Scope::Upto(self.after.seq) }
    }

    fn deadline(&self) -> Millis {
        self.silent_since.map_or(self.until, |since| self.until.min(since + SILENCE_MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OLD: NodeKey = NodeKey(1);
    const NEW: NodeKey = NodeKey(2);
    const CAR: Author = Author(7);

    /// The old node has row 5 of the car, and the new one a barrier and then rows of three clients.
    fn nodes() -> (Order, Order) {
        let (mut old, mut new) = (Order::new(0), Order::new(0));
        old.add_row(4, Author(8), 8);
        old.add_row(5, CAR, 7);
        new.add_barrier(1, (CAR, 1), Position { node: OLD, seq: 6 }, Millis(0));
        for (seq, author, key) in [(2, CAR, 7), (3, Author(8), 8), (4, Author(9), 7)] {
            new.add_row(seq, author, key);
        }
        assert_eq!(std::mem::take(&mut new.released), [(3, 8)]);
        (old, new)
    }

    fn talk(old: &mut Order, new: &mut Order, next: u64, now: u64) -> usize {
        new.step(5, true, Millis(now));
        let asks = new.frames.len();
        new.frames.drain(..).for_each(|(_, it)| old.handle_frame(NEW, it, Millis(now)));
        old.step(next, true, Millis(now));
        old.frames.drain(..).for_each(|(_, it)| new.handle_frame(OLD, it, Millis(now)));
        asks
    }

    #[test]
    fn a_client_and_its_key_wait_for_its_own_earlier_rows_only() {
        let (mut old, mut new) = nodes();
        talk(&mut old, &mut new, 7, 0);
        old.settle(5);
        talk(&mut old, &mut new, 6, 1);
        assert_eq!((new.first(), new.released.len()), (Some(1), 0), "row 6 is not read yet");
        talk(&mut old, &mut new, 7, 2);
        assert_eq!((new.first(), new.given_up, new.released), (None, 0, [(2, 7), (4, 7)].into()));
    }

    #[test]
    fn an_open_barrier_waits_for_the_rows_before_the_move_and_not_for_those_after_a_return() {
        for has_returned in [true, false] {
            let (mut old, mut new) = (Order::new(0), Order::new(0));
            old.add_row(5, CAR, 7);
            new.add_barrier(1, (CAR, 100), Position::open(OLD), Millis(0));
            new.add_row(2, CAR, 7);
            if has_returned {
                old.add_barrier(6, (CAR, 200), Position { node: NEW, seq: 2 }, Millis(0));
                old.add_row(7, CAR, 7);
            }
            talk(&mut old, &mut new, 8, 0);
            assert!(new.released.is_empty());
            old.settle(5);
            talk(&mut old, &mut new, 8, 1);
            assert_eq!((new.given_up, new.released), (0, [(2, 7)].into()));
        }
    }

    #[test]
    fn rows_wait_through_an_outage_but_not_for_a_node_that_is_silent_or_alone_in_failing() {
        let (mut old, mut new) = nodes();
        let mut asks = 0;
        for secs in 0..3_600 {
            new.note_request(false, Millis(secs * 1_000));
            asks += talk(&mut old, &mut new, 7, secs * 1_000);
        }
        assert!(asks < 130 && new.released.is_empty());
        new.note_request(true, Millis(3_600_000));
        talk(&mut old, &mut new, 7, 3_630_000);
        assert_eq!((new.given_up, new.released.len()), (1, 2));

        let (_, mut new) = nodes();
        [0, 9_999].into_iter().for_each(|now| new.step(5, true, Millis(now)));
        assert_eq!(new.poll_timeout(), Some(Millis(10_000)));
        new.step(5, true, Millis(10_000));
        assert_eq!((new.given_up, new.released.len()), (1, 2));
    }
}
