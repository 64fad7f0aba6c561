//! Sends rows one a request: in order for each key, and keys in parallel.
//!
//! | a row fails, and | result |
//! |---|---|
//! | it is rejected | a dead letter |
//! | other rows succeed meanwhile, and none of them after a failure | a dead letter after [`ATTEMPTS`] |
//! | other rows succeed between its attempts, some after failures | a dead letter after [`ATTEMPTS_MAX`] |
//! | the last row of its key was a dead letter for the same cause, and a later row has succeeded | a dead letter |
//! | no other row can be tried | the next of its key is; if that succeeds and this fails again, a dead letter |
//! | other rows fail too | an outage: one request at a time, at growing intervals |
//!
//! Over one connection, a row can end that for all that are in flight. So a row that has failed, or
//! was in flight then, is sent alone. Rows of one key may be pipelined there until one fails; those that
//! overtook it are sent again behind it.
//!
//! A driver holds a bounded number of rows. If all of those fail, it [reads ahead](Reading::Ahead) for rows
//! of other keys, which would otherwise wait for ever.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::time::Duration;

use verge_model::Millis;

use super::{ATTEMPTS, DeadLetter, Outcome, WAIT_MAX, pause_after};

const ATTEMPTS_MAX: u32 = 20;

/// Rows that fail one after another, at which the destination is taken to be down.
const OUTAGE_ROWS: usize = 4;

/// Keys whose last dead letter is remembered.
const CONDEMNED_MAX: usize = 4_096;

/// Rows that are taken from ahead without any success.
const AHEAD_MAX: usize = 64;

/// Which rows a driver reads next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reading {
    /// Those after the last that it read in order.
    InOrder,
    /// Those behind, of which it keeps only what [`Lanes::takes_ahead`] wants. After any other answer, it
    /// begins again at the first that it has passed over.
    Ahead,
    /// None.
    Paused,
}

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
    /// Requests so far, and the number of the last that has succeeded. A slow answer to a request from
    /// before a failure does not show that the destination still works.
    requests: u64,
    last_success: u64,
    /// Successes that followed a failure of their row.
    recoveries: u64,
    /// Failures since the last success, and the newest row that has succeeded.
    barren: usize,
    newest: u64,
    condemned: HashMap<u64, String>,
    /// While reading ahead: the keys that have an earlier row, and how many more rows are taken.
    ahead: Option<(HashSet<u64>, usize)>,
    /// A row that keeps failing, and the later one of its key that is tried in its place.
    probe: Option<(u64, u64)>,
}

#[derive(Debug, Default)]
struct Row {
    key: u64,
    is_in_flight: bool,
    /// The number of its last request.
    request: u64,
    /// Whether an attempt at it has not succeeded.
    is_suspect: bool,
    /// Whether a later row of its key has succeeded in its place.
    is_passed: bool,
    not_before: Millis,
    /// The part of that which the destination has asked for.
    asked_until: Millis,
    failures: u32,
    /// Failures since another row last recovered, and the requests and recoveries at the first of them.
    streak: (u32, u64, u64),
    /// Failures that followed a success of another row, and the count of requests at the last failure.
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

    /// What to read, if the driver has room for more rows or has none.
    pub fn reading(&mut self, has_room: bool) -> Reading {
        if has_room || self.barren < OUTAGE_ROWS {
            self.ahead = None;
            return if has_room { Reading::InOrder } else { Reading::Paused };
        }
        let keys = || (self.rows.values().map(|row| row.key).collect(), AHEAD_MAX);
        if self.ahead.get_or_insert_with(keys).1 > 0 { Reading::Ahead } else { Reading::Paused }
    }

    /// Whether to add the next row from ahead: only one that overtakes no other of its key.
    pub fn takes_ahead(&mut self, key: u64) -> bool {
        let Some((keys, left)) = &mut self.ahead else { return false };
        let takes = *left > 0 && keys.insert(key);
        *left -= usize::from(takes);
        takes
    }

    /// Whether the first row that is not settled has failed.
    #[must_use]
    pub fn is_held_up(&self) -> bool {
        self.rows.values().next().is_some_and(|row| row.failures > 0)
    }

    /// Adds a row. The numbers of a key ascend.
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
                // In an outage each row gets its turn, from both ends, in case the oldest are bad ones.
                let next = if self.outage > 0 {
                    due.min_by_key(|(id, row)| {
                        (row.failures, if self.outage % 2 == 1 { !*id } else { *id })
                    })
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
        self.requests += 1;
        (row.is_in_flight, row.request) = (true, self.requests);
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
                self.last_success = self.last_success.max(row.request);
                self.newest = self.newest.max(id);
                if std::mem::take(&mut self.barren) >= OUTAGE_ROWS {
                    // The destination works, so the rows that kept failing are judged now.
                    self.rows.values_mut().for_each(|it| it.not_before = it.asked_until);
                }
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
                    (passed.is_passed, passed.not_before) = (true, passed.asked_until);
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
            row.streak = (0, self.requests, self.recoveries);
        }
        row.streak.0 += 1;
        row.alone =
            (row.alone.0 + u32::from(!is_first && self.last_success > row.alone.1), self.requests);
        let is_bad = row.streak.0 >= ATTEMPTS && self.last_success > row.streak.1
            || row.alone.0 >= ATTEMPTS_MAX
            || self.condemned.get(&row.key) == Some(&cause) && id < self.newest;
        if is_up && is_bad {
            if self.condemned.len() >= CONDEMNED_MAX {
                self.condemned.clear();
            }
            self.condemned.insert(row.key, cause.clone());
            return Some((id, cause));
        }
        (row.failures, row.asked_until, self.barren) =
            (row.failures + 1, now + wait, self.barren + 1);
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
mod tests;
