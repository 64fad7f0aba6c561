//! Finds the rows at fault in a batch that has failed: by halving it, or as the destination names them.
//!
//! A rejected row is a dead letter. One that only fails is a *suspect*. It becomes a dead letter if it
//! fails [`ATTEMPTS`] times while another row, the *witness*, succeeds in between. An outage that begins
//! or ends during the search therefore makes none.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use super::{ATTEMPTS, DeadLetter, Outcome};

/// Failures in a row after which a witness must show that the destination works.
const BARREN_MAX: usize = 8;

/// Single rows that are tried to find a witness.
const SAMPLE: usize = 16;

/// Rows that are tried behind one that the destination has named. Each success doubles them.
const SPAN_AFTER_FAULT: usize = 128;

/// The rows of an attempt that the destination names as the cause of its failure.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Faults {
    /// Their places in the attempt, and their errors.
    pub rows: Vec<DeadLetter<usize>>,
    /// Whether their content can never be stored.
    pub are_rejected: bool,
    /// The destination has found no other fault in so many rows from the start.
    pub examined: usize,
}

impl Faults {
    /// All rejected rows of an attempt.
    #[must_use]
    pub fn all(rows: Vec<DeadLetter<usize>>) -> Self {
        Self { rows, are_rejected: true, examined: usize::MAX }
    }

    /// The row at which the destination has stopped.
    #[must_use]
    pub fn first(row: DeadLetter<usize>, is_rejected: bool) -> Self {
        Self { examined: row.0.saturating_add(1), rows: vec![row], are_rejected: is_rejected }
    }

    /// The error of the first row.
    #[must_use]
    pub fn cause(&self) -> &str {
        self.rows.first().map_or("", |(_, cause)| cause)
    }
}

/// The search in one batch, whose rows are known by their places.
#[derive(Debug, Default)]
pub struct Sieve {
    /// Whether a row may be tried again after it has succeeded.
    can_repeat: bool,
    /// What is left to try, last first, and the most rows of one attempt.
    ranges: Vec<Range<usize>>,
    span: usize,
    sample: Vec<usize>,
    /// Rows that need no further search: dead letters, suspects, and those that must not be repeated.
    done: BTreeSet<usize>,
    /// Failures since the last success, and the cause of the last.
    barren: usize,
    cause: String,
    witness: Option<usize>,
    /// Suspects without a success since their last failure, and those that are due for an attempt.
    unwitnessed: BTreeMap<usize, (u32, String)>,
    witnessed: BTreeMap<usize, (u32, String)>,
    dead: Vec<DeadLetter<usize>>,
    trying: Option<(Range<usize>, Attempt)>,
    is_down: bool,
}

#[derive(Debug, Clone, Copy)]
enum Attempt {
    Range,
    /// Of a row that has failed so often.
    Suspect(u32),
    Sample,
    Witness,
}

impl Sieve {
    /// A search in the first `failed` of `rows` rows, which takes the outcome of their write first. Later
    /// rows can be witnesses, and `seed` varies which. Without `can_repeat`, no row is tried again once it
    /// has succeeded.
    #[must_use]
    pub fn new((failed, rows): (usize, usize), can_repeat: bool, seed: usize) -> Self {
        let stride = rows.div_ceil(SAMPLE).max(1);
        let mut sample: Vec<usize> =
            (seed % stride..rows).step_by(stride).chain(rows.checked_sub(1)).collect();
        sample.dedup();
        Self {
            can_repeat,
            span: usize::MAX,
            sample,
            trying: Some((0..failed, Attempt::Range)),
            ..Self::default()
        }
    }

    /// The rows to try next; `None` at the end.
    pub fn poll(&mut self) -> Option<Range<usize>> {
        self.trying = if self.is_down { None } else { self.next() };
        self.trying.as_ref().map(|(range, _)| range.clone())
    }

    /// How the attempt has ended.
    pub fn handle(&mut self, outcome: Outcome) {
        let Some((range, attempt)) = self.trying.take() else { return };
        match (outcome, attempt) {
            (Outcome::Delivered, _) => self.succeed(range),
            (Outcome::Unavailable(cause), _)
            | (Outcome::Failed(cause) | Outcome::Rejected(cause), Attempt::Witness) => {
                (self.is_down, self.cause) = (true, cause);
            }
            (Outcome::Failed(_) | Outcome::Rejected(_), Attempt::Sample) => {}
            (Outcome::Rejected(cause), _) if range.len() == 1 => self.give_up(range.start, cause),
            (Outcome::Rejected(_), _) => self.halve(range),
            (Outcome::Failed(cause), Attempt::Suspect(failures)) => {
                self.suspect(range.start, failures + 1, cause)
            }
            (Outcome::Failed(cause), Attempt::Range) if range.len() == 1 => {
                self.suspect(range.start, 1, cause)
            }
            (Outcome::Failed(cause), Attempt::Range) => {
                (self.barren, self.cause) = (self.barren + 1, cause);
                self.halve(range);
            }
        }
    }

    /// The attempt has failed, and the destination has said where.
    pub fn handle_faults(&mut self, faults: Faults) {
        let is_within =
            |len| faults.rows.iter().map(|(at, _)| *at).max().is_some_and(|at| at < len);
        let Some((range, _)) = self.trying.take_if(|(it, _)| it.len() > 1 && is_within(it.len()))
        else {
            let outcome = if faults.are_rejected { Outcome::Rejected } else { Outcome::Failed };
            return self.handle(outcome(faults.cause().to_owned()));
        };
        for (at, cause) in faults.rows {
            match faults.are_rejected {
                true => self.give_up(range.start + at, cause),
                false => self.suspect(range.start + at, 1, cause),
            }
        }
        let end = self.ranges.pop_if(|next| next.start == range.end).map_or(range.end, |it| it.end);
        self.ranges.push(range.start + faults.examined.min(range.len())..end);
        self.span = SPAN_AFTER_FAULT;
    }

    /// The dead letters, in order. If the search could not judge every row, also the cause: the batch
    /// must then wait.
    #[must_use]
    pub fn finish(mut self) -> (Vec<DeadLetter<usize>>, Option<String>) {
        self.dead.sort_unstable();
        (self.dead, self.is_down.then_some(self.cause))
    }

    fn next(&mut self) -> Option<(Range<usize>, Attempt)> {
        if self.barren >= BARREN_MAX && (self.can_repeat || self.witness.is_none()) {
            return self.next_witness();
        }
        while let Some(range) = self.ranges.pop() {
            match self.done.range(range.clone()).next() {
                Some(at) => self.ranges.extend([at + 1..range.end, range.start..*at]),
                None if range.is_empty() => {}
                None => {
                    let end = range.start + range.len().min(self.span);
                    self.ranges.push(end..range.end);
                    return Some((range.start..end, Attempt::Range));
                }
            }
        }
        while let Some((at, (failures, cause))) = self.witnessed.pop_first() {
            if failures < ATTEMPTS {
                return Some((at..at + 1, Attempt::Suspect(failures)));
            }
            self.dead.push((at, cause));
        }
        if self.unwitnessed.is_empty() { None } else { self.next_witness() }
    }

    fn next_witness(&mut self) -> Option<(Range<usize>, Attempt)> {
        let known = self.witness.filter(|_| self.can_repeat).map(|at| (at, Attempt::Witness));
        let next = known.or_else(|| {
            let mut sample = std::iter::from_fn(|| self.sample.pop());
            sample.find(|at| !self.done.contains(at)).map(|at| (at, Attempt::Sample))
        });
        self.is_down = next.is_none();
        next.map(|(at, attempt)| (at..at + 1, attempt))
    }

    fn succeed(&mut self, range: Range<usize>) {
        (self.witness, self.barren) = (Some(range.start), 0);
        self.span = self.span.saturating_mul(2);
        self.witnessed.extend(std::mem::take(&mut self.unwitnessed));
        if !self.can_repeat {
            self.done.extend(range);
        }
    }

    fn give_up(&mut self, at: usize, cause: String) {
        self.done.insert(at);
        self.dead.push((at, cause));
    }

    fn suspect(&mut self, at: usize, failures: u32, cause: String) {
        self.done.insert(at);
        (self.barren, self.cause) = (self.barren + 1, cause.clone());
        // A witness that cannot be repeated serves for all further attempts.
        let needs_witness = self.can_repeat || failures == 1;
        let suspects = if needs_witness { &mut self.unwitnessed } else { &mut self.witnessed };
        suspects.insert(at, (failures, cause));
    }

    fn halve(&mut self, range: Range<usize>) {
        let middle = range.start + range.len() / 2;
        self.ranges.extend([middle..range.end, range.start..middle]);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    type Answer = fn(&mut Sieve, usize);

    const FAILS: Answer = |sieve, _| sieve.handle(Outcome::Failed("no".into()));
    const REJECTS: Answer = |sieve, _| sieve.handle(Outcome::Rejected("no".into()));
    const FAILS_AT: Answer =
        |sieve, at| sieve.handle_faults(Faults::first((at, "no".into()), false));
    const REJECTS_AT: Answer =
        |sieve, at| sieve.handle_faults(Faults::first((at, "no".into()), true));

    /// The dead letters, whether the batch waits, and the attempts. `is_bad` gets a row and the attempt.
    fn sift(
        (rows, can_repeat): (usize, bool),
        answer: Answer,
        is_bad: impl Fn(usize, usize) -> bool,
    ) -> (Vec<usize>, bool, usize) {
        let mut sieve = Sieve::new((rows, rows), can_repeat, 7);
        let (mut next, mut attempts, mut written) = (Some(0..rows), 0, BTreeSet::new());
        while let Some(range) = next {
            if let Some(at) = range.clone().position(|row| is_bad(row, attempts)) {
                answer(&mut sieve, at);
            } else {
                range.for_each(|row| {
                    assert!(written.insert(row) || can_repeat, "{row} is repeated")
                });
                sieve.handle(Outcome::Delivered);
            }
            (next, attempts) = (sieve.poll(), attempts + 1);
        }
        let (dead, waits) = sieve.finish();
        (dead.into_iter().map(|(row, _)| row).collect(), waits.is_some(), attempts)
    }

    #[test]
    fn bad_rows_among_good_ones_are_found_whatever_their_error() {
        for answer in [FAILS, REJECTS, FAILS_AT, REJECTS_AT] {
            for can_repeat in [true, false] {
                let (dead, waits, attempts) =
                    sift((4_096, can_repeat), answer, |row, _| row % 1_000 == 0);
                assert_eq!((dead, waits), (vec![0, 1_000, 2_000, 3_000, 4_000], false));
                assert!(attempts < 150, "{attempts}");
            }
            let (dead, waits, _) = sift((2_001, true), answer, |row, _| row < 2_000);
            assert!(dead.into_iter().eq(0..2_000) && !waits);
        }
    }

    #[test]
    fn a_row_that_the_destination_names_costs_one_attempt() {
        let (dead, _, attempts) = sift((10_000, true), REJECTS_AT, |row, _| row % 100 == 99);
        assert_eq!((dead.len(), attempts), (100, 100));
        let beyond: Answer = |sieve, _| REJECTS_AT(sieve, 99);
        assert_eq!(sift((9, true), beyond, |row, _| row == 3).0, [3]);
    }

    #[test]
    fn an_outage_that_ends_during_the_search_makes_no_dead_letter() {
        for (rows, can_repeat) in [(2, true), (2, false), (5, true), (500, true), (500, false)] {
            for (end, answer) in (1..40).flat_map(|end| [(end, FAILS), (end, FAILS_AT)]) {
                let (dead, ..) = sift((rows, can_repeat), answer, |_, attempt| attempt < end);
                assert!(dead.is_empty(), "{rows} rows, until attempt {end}");
            }
        }
    }

    #[test]
    fn an_outage_that_begins_during_the_search_costs_no_good_row() {
        for (start, can_repeat) in (1..40).flat_map(|start| [(start, true), (start, false)]) {
            let (dead, ..) =
                sift((64, can_repeat), FAILS, |row, attempt| row == 20 || attempt >= start);
            assert!(dead.iter().all(|row| *row == 20), "from attempt {start}: {dead:?}");
        }
    }

    #[test]
    fn without_a_witness_only_rejected_rows_are_given_up() {
        assert_eq!(
            sift((16_384, true), FAILS, |_, _| true),
            (vec![], true, BARREN_MAX + SAMPLE + 1)
        );
        assert_eq!(sift((1, true), FAILS, |_, _| true), (vec![], true, 1));
        assert_eq!(sift((1, true), REJECTS, |_, _| true), (vec![0], false, 1));
        let is_down: Answer = |sieve, _| sieve.handle(Outcome::Unavailable("no".into()));
        assert_eq!(sift((9, true), is_down, |row, _| row == 3), (vec![], true, 1));
        let (dead, waits, _) = sift((2, false), FAILS, |row, _| row == 1);
        assert_eq!((dead, waits), (vec![], true), "an earlier success is no evidence");
    }
}
