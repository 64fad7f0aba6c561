//! Judges each row of a batch after the rows before it, for a destination with savepoints.
//!
//! A [`Sieve`](super::Sieve) tries parts of a batch alone. There a duplicate passes, and a row fails
//! that refers to an earlier one. Here every attempt that succeeds stays in one open transaction.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use super::{DeadLetter, Faults};

/// Most rows that are tried behind a fault. Each success doubles them.
const SPAN_AFTER_FAULT: usize = 128;

/// One pass over a batch, whose rows are known by their places.
#[derive(Debug)]
pub struct Rehearsal {
    /// The rows that are not judged yet, and the most of one attempt.
    open: Range<usize>,
    span: usize,
    /// An attempt up to here has failed, and its fault is not found yet.
    failed_before: Option<usize>,
    /// Rows that have kept failing alone while others succeeded.
    convicted: BTreeSet<usize>,
    dead: BTreeMap<usize, String>,
}

impl Rehearsal {
    /// A row is given up if it is rejected, or if it fails and is among `convicted`. Any other
    /// failure ends the pass, since it may be an outage.
    #[must_use]
    pub fn new(rows: usize, convicted: Vec<DeadLetter<usize>>) -> Self {
        let (convicted, dead) =
            (convicted.into_iter().map(|(at, _)| at).collect(), BTreeMap::new());
        Self { open: 0..rows, span: rows, failed_before: None, convicted, dead }
    }

    /// The rows to try next; `None` at the end.
    pub fn poll(&mut self) -> Option<Range<usize>> {
        while self.dead.contains_key(&self.open.start) {
            self.open.start += 1;
        }
        Some(self.attempt()).filter(|it| !it.is_empty())
    }

    /// The transaction holds those rows now.
    pub fn handle_success(&mut self) {
        (self.open.start, self.span) = (self.attempt().end, self.span.saturating_mul(2));
        self.failed_before.take_if(|end| *end <= self.open.start);
    }

    /// They have failed, and were rolled back.
    pub fn handle_failure(&mut self, cause: String, is_rejected: bool) {
        match self.attempt() {
            rows if rows.len() > 1 => self.failed_before = Some(rows.end),
            row => self.judge((row.start, cause), is_rejected),
        }
    }

    /// The same, and the destination has said where.
    pub fn handle_faults(&mut self, faults: Faults) {
        let rows = self.attempt();
        if faults.rows.is_empty() || faults.rows.iter().any(|(at, _)| *at >= rows.len()) {
            return self.handle_failure(faults.cause().to_owned(), faults.are_rejected);
        }
        for (at, cause) in faults.rows {
            self.judge((rows.start + at, cause), faults.are_rejected);
        }
    }

    /// The dead letters, in order.
    #[must_use]
    pub fn finish(self) -> Vec<DeadLetter<usize>> {
        self.dead.into_iter().collect()
    }

    fn attempt(&self) -> Range<usize> {
        let Range { start, end } = self.open;
        let end = self.dead.range(start..).next().map_or(end, |(at, _)| end.min(*at));
        let span = self.failed_before.map_or(self.span, |end| (end - start).div_ceil(2));
        start..end.min(start.saturating_add(span))
    }

    fn judge(&mut self, (at, cause): DeadLetter<usize>, is_rejected: bool) {
        if is_rejected || self.convicted.contains(&at) {
            let follows_one = at > 0 && self.dead.contains_key(&(at - 1));
            (self.span, self.failed_before) =
                (if follows_one { 1 } else { SPAN_AFTER_FAULT }, None);
            self.dead.insert(at, cause);
        } else {
            self.open.end = 0;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The dead letters and the attempts, at a table with a primary key.
    fn insert(
        keys: &[usize],
        convicted: &[usize],
        is_rejected: bool,
        names_row: bool,
    ) -> (Vec<usize>, usize) {
        let mut pass =
            Rehearsal::new(keys.len(), convicted.iter().map(|at| (*at, String::new())).collect());
        let (mut table, mut attempts) = (BTreeSet::new(), 0);
        while let Some(rows) = pass.poll() {
            let mut tried = table.clone();
            match keys[rows].iter().position(|key| !tried.insert(*key)) {
                Some(at) if names_row => {
                    pass.handle_faults(Faults::first((at, String::new()), is_rejected))
                }
                Some(_) => pass.handle_failure(String::new(), is_rejected),
                None => {
                    table = tried;
                    pass.handle_success();
                }
            }
            attempts += 1;
        }
        (pass.finish().into_iter().map(|(at, _)| at).collect(), attempts)
    }

    #[test]
    fn one_pass_finds_all_duplicates_within_a_batch() {
        for names_row in [true, false] {
            let (dead, attempts) =
                insert(&Vec::from_iter((0..300).chain(0..400)), &[], true, names_row);
            assert_eq!(dead, Vec::from_iter(300..600));
            assert!(attempts < 340, "{attempts}");
        }
    }

    #[test]
    fn a_conviction_counts_only_if_the_row_fails_in_its_place_and_other_failures_end_the_pass() {
        for names_row in [true, false] {
            assert_eq!(insert(&[1, 1, 2, 2, 3, 3], &[1, 2, 5], false, names_row).0, [1]);
        }
    }
}
