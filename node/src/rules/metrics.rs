//! The metrics of rules, validations and outbox streams.

use std::sync::atomic::Ordering;

use verge_broker_core::topic_policy::UPLINK_STREAM;
use verge_rules::rule::Count;
use verge_runtime::clock::instant;
use verge_service::admin::metrics::family;
use verge_storage::LogKey;

use super::{Backlog, Rules};

impl Rules {
    /// The metrics in Prometheus's text format.
    #[must_use]
    pub(crate) fn metrics(&self) -> String {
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
        let uplink = self.shared.store().log_bounds(LogKey::Outbox { stream: UPLINK_STREAM });
        let uplink = uplink.ok().map(|it| (Vec::new(), it.next.saturating_sub(it.first)));
        let bridges =
            self.bridges.iter().map(|it| (("destination", &**it.bridge.destination().text()), it));
        let connected =
            bridges.clone().map(|(name, it)| (vec![name], it.connected.load(Ordering::Relaxed)));
        let standby = bridges
            .clone()
            .map(|(name, bridge)| (vec![name], bridge.standby.load(Ordering::Relaxed)));
        let crossed = bridges.flat_map(|(name, it)| {
            [
                ("sent", &it.sent),
                ("expired", &it.expired),
                ("received", &it.received),
                ("skipped", &it.skipped),
            ]
            .map(|(result, count)| (vec![name, ("result", result)], count.load(Ordering::Relaxed)))
        });
        [
            family("uplink_rows", "Messages of uplink.select that wait for the cloud tier", uplink),
            family("bridge_connected", "Whether a bridge has a connection", connected),
            family(
                "bridge_standby",
                "Whether this node leaves a bridge's incoming messages to another",
                standby,
            ),
            family("bridge_messages_total", "Messages of each bridge, by result", crossed),
            family("rule_results_total", "Inputs and actions of each rule, by result", counts),
            family(
                "validation_refused_total",
                "Messages whose payload has not the required type",
                refused,
            ),
            family(
                "outbox_order_given_up_total",
                "Moves after which a webhook did not wait for the client's rows at its old node",
                [(Vec::new(), self.backlogs.order_given_up())],
            ),
            of_backlogs("outbox_rows", "Rows that wait for a destination", |it| it.rows),
            of_backlogs("outbox_bytes", "Bytes that wait for a destination", |it| it.bytes),
            of_backlogs(
                "outbox_dropped_rows_total",
                "Rows dropped at uplink.backlog_bytes_max",
                |it| it.dropped,
            ),
            of_backlogs(
                "outbox_rejected_rows_total",
                "Rows of a webhook or bridge that became dead letters",
                |it| it.rejected,
            ),
            family(
                "outbox_dead_letters",
                "Dead letters that wait for the operator",
                backlogs.iter().map(|it| {
                    (
                        vec![("destination", it.destination.as_str())],
                        self.dead_letters().count(&it.destination),
                    )
                }),
            ),
            family(
                "outbox_stalled_seconds",
                "Time for which rows have waited and none has left",
                backlogs.iter().map(|it| {
                    (
                        vec![("destination", it.destination.as_str())],
                        self.backlogs.stall(it).time(instant()).as_secs(),
                    )
                }),
            ),
            of_backlogs(
                "outbox_up",
                "Whether the last attempt at a webhook or bridge succeeded",
                |it| it.error.is_none().into(),
            ),
            of_backlogs("outbox_failures_total", "Failed attempts at a webhook or bridge", |it| {
                it.failures
            }),
        ]
        .concat()
    }
}
