//! The counters of authentication and authorisation.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::sync::atomic::Ordering;

use verge_access::Action;

use super::Access;
use crate::admin::metrics::Labels;

const RESULTS: [&str; 4] = ["allow", "deny", "pass", "failed"];

impl Access {
    /// The counters in Prometheus's text format.
    #[must_use]
    pub fn metrics(&self) -> String {
        let state = self.state();
        let denied = [Action::Publish, Action::Subscribe, Action::Receive]
            .map(|it| (vec![("action", it.as_str())], self.denials.get(it)));
        let links = state.links.iter().flat_map(|link| {
            RESULTS.into_iter().zip(link.counts.iter()).map(|(result, count)| {
                (
                    vec![("link", link.section.name()), ("result", result)],
                    count.load(Ordering::Relaxed),
                )
            })
        });
        let failures = state.sources.backends().map(|(_, backend)| {
            (vec![("source", backend.section.name())], backend.failures.load(Ordering::Relaxed))
        });
        counter("authorization_denied_total", "Requests refused and messages withheld", denied)
            + &counter("authentication_results_total", "Results of each link of the chain", links)
            + &counter(
                "authorization_source_failures_total",
                "Failed requests to a source",
                failures,
            )
    }
}

/// One counter. Samples with the same labels, as of two links with one name, are added up.
fn counter<'a>(
    name: &str,
    help: &str,
    samples: impl IntoIterator<Item = (Vec<(&'a str, &'a str)>, u64)>,
) -> String {
    let mut sums = BTreeMap::<String, u64>::new();
    for (labels, value) in samples {
        *sums.entry(Labels(&labels).to_string()).or_default() += value;
    }
    let mut out = String::new();
    if !sums.is_empty() {
        let _ = writeln!(out, "# HELP verge_{name} {help}\n# TYPE verge_{name} counter");
    }
    for (labels, value) in sums {
        let _ = writeln!(out, "verge_{name}{labels} {value}");
    }
    out
}
