//! Finds the rows at fault in a batch that has failed, by halving it.
//!
//! A rejected row is a dead letter. One that only fails is if it does so [`ATTEMPTS`] times, and
//! another row, the *witness*, succeeds after its first failure.

use std::collections::BTreeSet;
use std::ops::Range;

use super::{DeadLetter, Outcome};

const ATTEMPTS: u32 = 3;

/// Failures without any success after which single rows are sampled, and the size of that sample. If all
/// of it fails too, the destination is at fault.
const BARREN_MAX: usize = 8;
const SAMPLE: usize = 16;

/// The search in one batch, whose rows are known by their places.
#[derive(Debug)]
pub struct Sieve {
    /// Whether a row may be tried again after it has succeeded.
    can_repeat: bool,
    /// What is left to try, last first, and how often each has failed.
    ranges: Vec<(Range<usize>, u32)>,
    sample: Vec<usize>,
    /// Sampled rows that have succeeded.
    done: BTreeSet<usize>,
    barren: usize,
    witness: Option<usize>,
    /// Rows that have failed every attempt, with no success since their first.
    suspects: Vec<DeadLetter<usize>>,
    dead: Vec<DeadLetter<usize>>,
    trying: Option<(Range<usize>, Attempt)>,
    /// Why the search has ended without a result.
    outage: Option<String>,
}

#[derive(Debug, Clone, Copy)]
enum Attempt {
    /// Of a range that has failed so often.
    Range(u32),
    Sample,
    Witness,
}

impl Sieve {
    /// A search among so many rows. Without `can_repeat`, no row is tried again once it has succeeded.
    #[must_use]
    pub fn new(rows: usize, can_repeat: bool) -> Self {
        let mut sample: Vec<usize> =
            (1..=SAMPLE).map(|it| (rows * it).div_ceil(SAMPLE).saturating_sub(1)).collect();
        sample.dedup();
        Self {
            can_repeat,
            ranges: vec![(0..rows, 0)],
            sample,
            done: BTreeSet::new(),
            barren: 0,
            witness: None,
            suspects: Vec::new(),
            dead: Vec::new(),
            trying: None,
            outage: None,
        }
    }

    /// The rows to try next; `None` at the end.
    pub fn poll(&mut self) -> Option<Range<usize>> {
        self.trying = self.next().filter(|_| self.outage.is_none());
        self.trying.as_ref().map(|(range, _)| range.clone())
    }

    fn next(&mut self) -> Option<(Range<usize>, Attempt)> {
        if self.witness.is_none() && self.barren >= BARREN_MAX {
            return self.sample.pop().map(|at| (at..at + 1, Attempt::Sample));
        }
        while let Some((range, failures)) = self.ranges.pop() {
            match self.done.range(range.clone()).next() {
                Some(at) => self.ranges.extend([(at + 1..range.end, 0), (range.start..*at, 0)]),
                None if range.is_empty() => {}
                None => return Some((range, Attempt::Range(failures))),
            }
        }
        let witness = self.witness.filter(|_| self.can_repeat && !self.suspects.is_empty())?;
        Some((witness..witness + 1, Attempt::Witness))
    }

    /// How the attempt from [`Self::poll`] has ended.
    pub fn handle(&mut self, outcome: Outcome) {
        let Some((range, attempt)) = self.trying.take() else { return };
        match (outcome, attempt) {
            (Outcome::Delivered, _) => {
                self.witness = Some(range.start);
                self.dead.append(&mut self.suspects);
                self.done.extend(matches!(attempt, Attempt::Sample).then_some(range.start));
            }
            (Outcome::Unavailable(cause), _)
            | (Outcome::Failed(cause) | Outcome::Rejected(cause), Attempt::Witness) => {
                self.outage = Some(cause)
            }
            (Outcome::Failed(cause) | Outcome::Rejected(cause), Attempt::Sample) => {
                self.outage = Some(cause).filter(|_| self.sample.is_empty());
            }
            (Outcome::Rejected(cause), _) if range.len() == 1 => {
                self.dead.push((range.start, cause))
            }
            (Outcome::Rejected(_), _) => self.halve(range),
            (Outcome::Failed(cause), Attempt::Range(failures)) => {
                self.barren += 1;
                match range.len() {
                    1 if failures + 1 >= ATTEMPTS => self.suspects.push((range.start, cause)),
                    1 => self.ranges.push((range, failures + 1)),
                    _ => self.halve(range),
                }
            }
        }
    }

    fn halve(&mut self, range: Range<usize>) {
        let middle = range.start + range.len() / 2;
        self.ranges.extend([(middle..range.end, 0), (range.start..middle, 0)]);
    }

    /// The dead letters, in order. If the search could not judge every row, also the cause: the batch
    /// must then wait.
    #[must_use]
    pub fn finish(mut self) -> (Vec<DeadLetter<usize>>, Option<String>) {
        self.dead.sort_unstable();
        (self.dead, self.outage.or(self.suspects.pop().map(|(_, cause)| cause)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The dead letters, whether the batch waits, and the attempts. `bad` rows fail with `outcome`.
    fn sift(
        (rows, can_repeat): (usize, bool),
        outcome: fn(String) -> Outcome,
        is_bad: impl Fn(usize) -> bool,
    ) -> (Vec<usize>, bool, usize) {
        let (mut sieve, mut attempts, mut written) =
            (Sieve::new(rows, can_repeat), 0, BTreeSet::new());
        while let Some(range) = sieve.poll() {
            attempts += 1;
            if range.clone().any(&is_bad) {
                sieve.handle(outcome("no".to_owned()));
            } else {
                range.for_each(|row| {
                    assert!(written.insert(row) || can_repeat, "{row} is repeated")
                });
                sieve.handle(Outcome::Delivered);
            }
        }
        let (dead, waits) = sieve.finish();
        (dead.into_iter().map(|(row, _)| row).collect(), waits.is_some(), attempts)
    }

    #[test]
    fn bad_rows_among_good_ones_are_found_whatever_their_error() {
        for outcome in [Outcome::Failed as fn(String) -> Outcome, Outcome::Rejected] {
            for can_repeat in [true, false] {
                let (dead, waits, attempts) =
                    sift((4_096, can_repeat), outcome, |row| row % 1_000 == 0);
                assert_eq!((dead, waits), (vec![0, 1_000, 2_000, 3_000, 4_000], false));
                assert!(attempts < 150, "{attempts}");
            }
            let (dead, waits, _) = sift((2_001, true), outcome, |row| row < 2_000);
            assert!(dead.into_iter().eq(0..2_000) && !waits);
        }
    }

    #[test]
    fn without_a_witness_only_rejected_rows_are_given_up() {
        let (dead, waits, attempts) = sift((16_384, true), Outcome::Failed, |_| true);
        assert_eq!((dead, waits, attempts), (vec![], true, BARREN_MAX + SAMPLE));
        assert_eq!(sift((1, true), Outcome::Failed, |_| true), (vec![], true, 3));
        assert_eq!(sift((1, true), Outcome::Rejected, |_| true), (vec![0], false, 1));
        assert_eq!(sift((9, true), Outcome::Unavailable, |row| row == 3), (vec![], true, 1));
        let (dead, waits, _) = sift((2, false), Outcome::Failed, |row| row == 1);
        assert_eq!((dead, waits), (vec![], true), "an earlier success is no evidence");
    }
}
