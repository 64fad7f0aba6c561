//! Results for jobs that this node has not heard of, or of which it may know an earlier state. They keep
//! their rows, and are applied when it does.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use verge_model::{Millis, UnixMillis};

use crate::request::{Checks, Fit};
use crate::table::Table;
use crate::{Operation, Request};

/// Further ones are answered with "try again".
const RESULTS_MAX: usize = 1_024;
const BYTES_MAX: usize = 4 << 20;

/// A job that a node does not know after being current for so long does not exist.
const KEPT_FOR: Duration = Duration::from_secs(600);

/// The pause between attempts to apply those that wait for current documents.
const RETRY_PAUSE: Duration = Duration::from_secs(2);

/// 2020. An earlier time is that of a clock that was not set yet.
const CLOCK_SET_SINCE: UnixMillis = UnixMillis(1_577_836_800_000);

#[derive(Debug, Default)]
pub(super) struct Unplaced {
    retry_at: Millis,
    by_row: BTreeMap<Bytes, Request>,
    /// When the last one came, or the node was last not current.
    unsure_at: Option<Millis>,
}

impl Unplaced {
    pub(super) fn len(&self) -> usize {
        self.by_row.len()
    }

    pub(super) fn has_room(&self) -> bool {
        let bytes: usize = self.by_row.values().map(Request::payload_bytes).sum();
        self.len() < RESULTS_MAX && bytes < BYTES_MAX
    }

    /// Returns whether it is stored and has room.
    pub(super) fn keep(&mut self, request: &Request, table: &Table) -> bool {
        let Some(row) = request.row.clone().filter(|_| self.has_room()) else { return false };
        let age = match request.received_at {
            at if at < CLOCK_SET_SINCE => 0,
            at => table.now.0.saturating_sub(at.0),
        };
        let came_at = table.uptime.cast_signed().saturating_sub_unsigned(age);
        let checks = Checks { came_at: request.checks.came_at.or(Some(came_at)), ..request.checks };
        self.by_row.insert(row, Request { ticket: None, charge: None, checks, ..request.clone() });
        self.unsure_at = None;
        true
    }

    pub(super) fn has(&self, row: &Bytes) -> bool {
        self.by_row.contains_key(row)
    }

    /// Takes those whose jobs are known now, in the order in which they came.
    pub(super) fn take_known(&mut self, is_known: impl Fn(&str) -> bool) -> Vec<Request> {
        let is_placed = |it: &Request| {
            it.checks.fit.is_none()
                && matches!(&it.operation, Operation::Report(id) if is_known(id))
        };
        let fitted = |(_, it): (Bytes, Request)| Request {
            checks: Checks { fit: Some(Fit::Any), ..it.checks },
            ..it
        };
        self.by_row.extract_if(.., |_, it| is_placed(it)).map(fitted).collect()
    }

    /// Takes those that wait for current documents, which a replica may now have.
    pub(super) fn take_doubtful(&mut self, now: Millis) -> Vec<Request> {
        if now < self.retry_at {
            return Vec::new();
        }
        self.retry_at = now + RETRY_PAUSE;
        self.by_row
            .extract_if(.., |_, it| it.checks.fit.is_some())
            .map(|(_, request)| request)
            .collect()
    }

    /// Takes the rows of those whose jobs do not exist.
    pub(super) fn take_expired(&mut self, may_lack_jobs: bool, now: Millis) -> Vec<Bytes> {
        let since =
            *self.unsure_at.insert(self.unsure_at.filter(|_| !may_lack_jobs).unwrap_or(now));
        if now < since + KEPT_FOR {
            return Vec::new();
        }
        let rows = Vec::from_iter(
            self.by_row.extract_if(.., |_, it| it.checks.fit.is_none()).map(|(row, _)| row),
        );
        if !rows.is_empty() {
            tracing::warn!(results = rows.len(), "results for jobs that do not exist are dropped");
        }
        rows
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_result_waits_for_its_job_while_the_node_may_lack_it() {
        let mut unplaced = Unplaced::default();
        let store = verge_storage::MemoryStore::new(&"n".parse().unwrap(), 0);
        let table = Table::open(std::sync::Arc::new(store), 1).unwrap();
        for (seq, job) in [(1, "new"), (2, "none")] {
            let topic = format!("$aws/things/car/jobs/{job}/update");
            let mut request = Request::of_message(&topic, Bytes::new(), <_>::default()).unwrap();
            assert!(!unplaced.keep(&request, &table), "it has no row");
            request.store(seq, &mut <_>::default());
            assert!(unplaced.keep(&request, &table));
        }
        let after = |periods| Millis(0) + KEPT_FOR * periods;
        assert!((0..3).all(|it| unplaced.take_expired(true, after(it)).is_empty()));
        assert_eq!(unplaced.take_known(|id| id == "new").len(), 1);
        assert_eq!(unplaced.take_expired(false, after(3)).len(), 1);
    }
}
