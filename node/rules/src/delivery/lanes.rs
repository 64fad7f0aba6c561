//! Sends rows one a request: in order for each key, and keys in parallel.
//!
//! | a row fails, and | result |
//! |---|---|
//! | it is rejected | a dead letter |
//! | other rows succeed meanwhile, and none of them after a failure | a dead letter after [`ATTEMPTS`] |
//! | other rows succeed between its attempts, some after failures | a dead letter after [`ATTEMPTS_MAX`] |
//! | the last row of its key was a dead letter for the same cause | a dead letter |
//! | no other row can be tried | the next of its key is; if that succeeds and this fails again, a dead letter |
//! | other rows fail too | an outage: one request at a time, at growing intervals |
//!
//! Over one connection, a row can end that for all that are in flight. So a row that has failed, or
//! was in flight then, is sent alone. Rows of one key may be pipelined there until one fails; those that
//! overtook it are sent again behind it.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::time::Duration;

use verge_model::Millis;

use super::{ATTEMPTS, DeadLetter, Outcome, WAIT_MAX, pause_after};

const ATTEMPTS_MAX: u32 = 20;

/// Rows that fail one after another, at which the destination is taken to be down.
const OUTAGE_ROWS: usize = 4;

/// Keys whose last dead letter is remembered.
const CONDEMNED_MAX: usize = 4_096;

/// The rows of one destination that are not settled, by their numbers.
#[derive(Debug, Default)]
pub struct Lanes {
    parallel: usize,
    shares_connection: bool,
    is_pipelined: bool,
    /// The row that has the connection to itself.
    sole: Option<u64>,
    rows: BTreeMap<u64, Row>,
    in_flight: usize,
    paused_until: Millis,
    /// Attempts that have failed since the destination was found down; 0 while it is up.
    outage: u32,
    /// Rows that have failed since the last success, and had not before.
    failing: BTreeSet<u64>,
    /// Successes so far, and those of them that followed a failure of their row.
    successes: u64,
    recoveries: u64,
    condemned: HashMap<u64, String>,
    /// A row that keeps failing, and the later one of its key that is tried in its place.
    probe: Option<(u64, u64)>,
}

#[derive(Debug, Default)]
struct Row {
    key: u64,
    is_in_flight: bool,
    /// Whether an attempt at it has not succeeded.
    is_suspect: bool,
    /// Whether a later row of its key has succeeded in its place.
    is_passed: bool,
    not_before: Millis,
    failures: u32,
    /// Failures since another row last recovered, and the counts of [`Lanes`] at the first of them.
    streak: (u32, u64, u64),
    /// Failures that followed a success of another row, and the count of successes at the last failure.
    alone: (u32, u64),
}

impl Lanes {
    /// Lanes with at most `parallel` requests at once.
    #[must_use]
    pub fn new(parallel: usize) -> Self {
        Self { parallel: parallel.max(1), ..Self::default() }
    }

    /// Lanes whose requests share a connection that keeps their order.
    #[must_use]
    pub fn over_one_connection(parallel: usize, is_pipelined: bool) -> Self {
        Self { shares_connection: true, is_pipelined, ..Self::new(parallel) }
    }

    /// Whether a row is not settled. A delivered one is not if it has overtaken a row of its key.
    #[must_use]
    pub fn holds(&self, id: u64) -> bool {
        self.rows.contains_key(&id)
    }

    /// Adds a row. Numbers ascend.
    pub fn push(&mut self, id: u64, key: u64) {
        self.rows.insert(id, Row { key, ..Row::default() });
    }

    /// The first row that is not settled.
    #[must_use]
    pub fn first(&self) -> Option<u64> {
        self.rows.keys().next().copied()
    }

    /// A row to send now, if any.
    pub fn poll(&mut self, now: Millis) -> Option<u64> {
        let probe = self.probe.map(|(_, id)| id);
        let id = match probe.filter(|id| self.rows.get(id).is_some_and(|row| !row.is_in_flight)) {
            Some(id) => id,
            None if self.is_full() || now < self.paused_until => return None,
            None => {
                let mut due = self.heads().filter(|(_, row)| row.not_before <= now);
                // In an outage each row gets its turn, in case the first is a bad one.
                let next = if self.outage > 0 {
                    due.min_by_key(|(_, row)| row.failures)
                } else {
                    due.next()
                };
                next?.0
            }
        };
        let row = self.rows.get_mut(&id)?;
        if self.shares_connection && (row.is_suspect || Some(id) == probe) {
            self.sole = Some(id);
            if self.in_flight > 0 {
                return None;
            }
        }
        row.is_in_flight = true;
        self.in_flight += 1;
        Some(id)
    }

    /// When [`Self::poll`] has a row next, unless an attempt ends first.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Millis> {
        let due = self.heads().map(|(_, row)| row.not_before).min().filter(|_| !self.is_full());
        due.map(|due| due.max(self.paused_until))
    }

    /// An attempt has ended. `wait` is the pause that the destination asks for: for all rows if it is
    /// unavailable, and otherwise for this one.
    pub fn handle(
        &mut self,
        id: u64,
        (outcome, wait): (Outcome, Option<Duration>),
        now: Millis,
    ) -> Option<DeadLetter<u64>> {
        let mut row = self.rows.remove(&id)?;
        (row.is_in_flight, self.in_flight) = (false, self.in_flight - 1);
        self.sole.take_if(|_| self.in_flight == 0);
        row.is_suspect |= outcome != Outcome::Delivered;
        let suspect = self.probe.take_if(|(_, probe)| *probe == id).map(|(suspect, _)| suspect);
        let wait = wait.unwrap_or_default().min(WAIT_MAX);
        match outcome {
            Outcome::Delivered => {
                self.successes += 1;
                self.recoveries += u64::from(row.failures > 0 && suspect.is_none());
                (self.outage, self.failing) = (0, BTreeSet::new());
                let key = row.key;
                self.condemned.remove(&key);
                let is_overtaken = |it: &Row| it.key == row.key && it.is_suspect;
                if self.is_pipelined
                    && suspect.is_none()
                    && self.rows.range(..id).any(|(_, it)| is_overtaken(it))
                {
                    self.rows.insert(id, row);
                }
                for (_, passed) in self.rows.range_mut(suspect?..id).filter(|(_, it)| it.key == key)
                {
                    (passed.is_passed, passed.not_before) = (true, now);
                }
                None
            }
            Outcome::Rejected(cause) => Some((id, cause)),
            Outcome::Failed(cause) if row.is_passed => Some((id, cause)),
            Outcome::Unavailable(_) => {
                (row.streak, row.is_passed) = ((0, 0, 0), false);
                self.rows.insert(id, row);
                self.pause(wait, now);
                None
            }
            Outcome::Failed(cause) => {
                self.handle_failed((id, row), (cause, wait), suspect.is_some(), now)
            }
        }
    }

    fn handle_failed(
        &mut self,
        (id, mut row): (u64, Row),
        (cause, wait): (String, Duration),
        is_probe: bool,
        now: Millis,
    ) -> Option<DeadLetter<u64>> {
        let (is_up, is_first) = (self.outage == 0 && self.failing.is_empty(), row.failures == 0);
        if row.streak.0 == 0 || row.streak.2 != self.recoveries {
            row.streak = (0, self.successes, self.recoveries);
        }
        row.streak.0 += 1;
        row.alone =
            (row.alone.0 + u32::from(!is_first && self.successes > row.alone.1), self.successes);
        let is_bad = row.streak.0 >= ATTEMPTS && self.successes > row.streak.1
            || row.alone.0 >= ATTEMPTS_MAX
            || self.condemned.get(&row.key) == Some(&cause);
        if is_up && is_bad {
            if self.condemned.len() >= CONDEMNED_MAX {
                self.condemned.clear();
            }
            self.condemned.insert(row.key, cause.clone());
            return Some((id, cause));
        }
        row.failures += 1;
        row.not_before = now + pause_after(row.failures).max(wait);
        if is_first && !is_probe && self.failing.len() < OUTAGE_ROWS {
            self.failing.insert(id);
        }
        if self.outage > 0 || self.failing.len() >= OUTAGE_ROWS {
            self.pause(Duration::ZERO, now);
        }
        let is_stuck = row.streak.0 >= ATTEMPTS && wait.is_zero();
        if is_stuck && !is_probe && self.probe.is_none() {
            // At once, so that a success cannot be the end of an outage.
            let later = self.rows.range(id..).filter(|(_, it)| it.key == row.key);
            self.probe = later.min_by_key(|(_, it)| it.failures).map(|(probe, _)| (id, *probe));
        }
        self.rows.insert(id, row);
        None
    }

    fn pause(&mut self, wait: Duration, now: Millis) {
        // Requests that were under way together count once.
        self.outage = self.outage.saturating_add(u32::from(self.paused_until <= now)).max(1);
        self.paused_until = self.paused_until.max(now + pause_after(self.outage).max(wait));
    }

    fn is_full(&self) -> bool {
        self.in_flight >= if self.outage > 0 || self.sole.is_some() { 1 } else { self.parallel }
    }

    /// The first row of each key that has no request under way, or that may follow those which have.
    fn heads(&self) -> impl Iterator<Item = (u64, &Row)> {
        let probed = self.probe.and_then(|(suspect, _)| self.rows.get(&suspect));
        let mut keys: HashSet<u64> = probed.map(|row| row.key).into_iter().collect();
        let firsts = self.rows.iter().filter(move |(_, row)| {
            let lets_pass = self.is_pipelined && row.is_in_flight && !row.is_suspect;
            !lets_pass && keys.insert(row.key)
        });
        firsts.filter(|(_, row)| !row.is_in_flight).map(|(id, row)| (*id, row))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What was delivered and what became a dead letter, in order, and the number of attempts.
    fn run(
        keys: &[u64],
        mut answer: impl FnMut(u64, u64) -> Outcome,
    ) -> (Vec<u64>, Vec<u64>, usize) {
        let (mut lanes, mut now) = (Lanes::new(4), Millis(0));
        (0..).zip(keys).for_each(|(id, key)| lanes.push(id, *key));
        let (mut delivered, mut dead, mut attempts) = (Vec::new(), Vec::new(), 0);
        while lanes.first().is_some() && now.0 < 3_600_000 {
            let sent: Vec<u64> = std::iter::from_fn(|| lanes.poll(now)).collect();
            assert!(sent.len() <= 4);
            now = if sent.is_empty() {
                lanes.poll_timeout().unwrap()
            } else {
                now + Duration::from_millis(10)
            };
            for id in sent {
                let outcome = answer(id, now.0);
                delivered.extend((outcome == Outcome::Delivered).then_some(id));
                dead.extend(lanes.handle(id, (outcome, None), now).map(|(id, _)| id));
                attempts += 1;
            }
        }
        (delivered, dead, attempts)
    }

    fn failing_if(fails: bool) -> Outcome {
        if fails { Outcome::Failed("500".to_owned()) } else { Outcome::Delivered }
    }

    #[test]
    fn a_key_whose_rows_all_fail_holds_up_no_other() {
        let keys: Vec<u64> = (0..200).map(|id| id % 2).collect();
        let (delivered, dead, attempts) = run(&keys, |id, _| failing_if(id % 2 == 0));
        assert!(delivered.into_iter().eq((1..200).step_by(2)));
        assert!(dead.into_iter().eq((0..200).step_by(2)));
        assert!(attempts < 210, "{attempts}");
    }

    #[test]
    fn a_row_that_overtakes_in_a_pipeline_is_sent_again_behind_the_failed_one() {
        let (mut lanes, later) = (Lanes::over_one_connection(8, true), Millis(1_000));
        (0..3).for_each(|id| lanes.push(id, 7));
        assert!(std::iter::from_fn(|| lanes.poll(Millis(0))).eq(0..3));
        (0..3).for_each(|id| drop(lanes.handle(id, (failing_if(id == 1), None), Millis(0))));
        lanes.push(3, 8);
        assert_eq!([lanes.poll(later), lanes.poll(later)], [Some(1), None], "it goes alone");
        lanes.handle(1, (Outcome::Delivered, None), later);
        assert!(std::iter::from_fn(|| lanes.poll(later)).eq(2..4));
    }

    #[test]
    fn a_bad_row_of_the_only_key_is_passed() {
        let (delivered, dead, _) = run(&[7; 5], |id, _| failing_if(id == 1));
        assert_eq!((delivered, dead), (vec![0, 2, 3, 4], vec![1]));
        let (delivered, dead, _) = run(&[7; 5], |id, _| failing_if(id < 4));
        assert_eq!((delivered, dead), (vec![4], vec![0, 1, 2, 3]));
    }

    #[test]
    fn an_outage_makes_no_dead_letter_keeps_order_and_costs_few_requests() {
        for key_count in [1, 2, 50] {
            for outage in
                [Outcome::Failed("500".to_owned()), Outcome::Unavailable("refused".to_owned())]
            {
                let keys: Vec<u64> = (0..300).map(|id| id % key_count).collect();
                let answer = |_, now| {
                    if (100..600_000).contains(&now) { outage.clone() } else { Outcome::Delivered }
                };
                let (delivered, dead, attempts) = run(&keys, answer);
                assert_eq!((delivered.len(), dead), (300, vec![]), "{key_count} keys, {outage:?}");
                for key in 0..key_count {
                    assert!(delivered.iter().filter(|id| *id % key_count == key).is_sorted());
                }
                assert!(attempts < 500, "{attempts}");
            }
        }
    }

    #[test]
    fn a_service_that_fails_at_random_makes_no_dead_letter() {
        let mut state = 1_u64;
        let keys: Vec<u64> = (0..1_000).map(|id| id % 40).collect();
        let (delivered, dead, _) = run(&keys, |_, _| {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            failing_if(state >> 62 == 0)
        });
        assert_eq!((delivered.len(), dead), (1_000, vec![]));
    }

    #[test]
    fn a_pause_that_the_destination_asks_for_is_kept() {
        let mut lanes = Lanes::new(4);
        lanes.push(1, 1);
        assert_eq!(lanes.poll(Millis(0)), Some(1));
        let busy = (Outcome::Unavailable("429".to_owned()), Some(Duration::from_secs(6)));
        assert_eq!(lanes.handle(1, busy, Millis(0)), None);
        lanes.push(2, 2);
        assert_eq!((lanes.poll(Millis(5_999)), lanes.poll_timeout()), (None, Some(Millis(6_000))));
    }
}
