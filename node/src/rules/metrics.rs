//! The metrics of rules, validations and outbox streams.

use std::sync::atomic::Ordering;

use verge_rules::rule::Count;
use verge_service::admin::metrics::family;

use super::{Backlog, Rules};

impl Rules {
    /// The metrics in Prometheus's text format.
    #[must_use]
    pub fn metrics(&self) -> String {
        let (running, backlogs) = (self.running.borrow().clone(), self.backlogs());
        let counts = running.rules().iter().flat_map(|rule| {
            Count::ALL.map(|(count, name)| {
                (vec![("rule", rule.spec().id.as_str()), ("result", name)], rule.count(count))
            })
        });
        let validations = self.catalog.validations();
        let refused = validations
            .iter()
            .map(|it| (vec![("validation", it.name.as_str())], it.refused.load(Ordering::Relaxed)));
        let of_backlogs = |name, help, value: fn(&Backlog) -> u64| {
            family(
                name,
                help,
                backlogs
                    .iter()
                    .map(|it| (vec![("destination", it.destination.as_str())], value(it))),
            )
        };
        [
            family("rule_results_total", "Inputs and actions of each rule, by result", counts),
            family(
                "validation_refused_total",
                "Messages whose payload has not the required type",
                refused,
            ),
            of_backlogs("outbox_rows", "Rows that wait for a destination", |it| it.rows),
            of_backlogs("outbox_bytes", "Estimated bytes of those rows", |it| it.bytes),
            of_backlogs(
                "outbox_dropped_rows_total",
                "Rows dropped at uplink.backlog_bytes_max",
                |it| it.dropped,
            ),
            of_backlogs(
                "outbox_rejected_rows_total",
                "Rows that a webhook or bridge refused",
                |it| it.rejected,
            ),
            of_backlogs("outbox_failures_total", "Failed attempts at a webhook or bridge", |it| {
                it.failures
            }),
        ]
        .concat()
    }
}
