//! The counters of authentication and authorisation.

use std::sync::atomic::Ordering;

use verge_access::Action;
use verge_service::admin::metrics::family;

use super::Access;

const RESULTS: [&str; 4] = ["allow", "deny", "pass", "failed"];

impl Access {
    /// The counters in Prometheus's text format.
    #[must_use]
    pub(crate) fn metrics(&self) -> String {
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
        family("authorization_denied_total", "Requests refused and messages withheld", denied)
            + &family("authentication_results_total", "Results of each link of the chain", links)
            + &family(
                "authorization_source_failures_total",
                "Failed requests to a source",
                failures,
            )
    }
}
