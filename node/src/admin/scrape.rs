//! `GET /metrics`: collects the metrics of all parts of a node.

pub(super) mod disk;
pub(super) mod mesh;

use std::sync::atomic::Ordering;

use axum::extract::{Query, State};
use axum::http::header;
use axum::response::{IntoResponse, Response};
use serde::Deserialize;
use utoipa::IntoParams;
use verge_broker_core::shard::api::ShardCounts;
use verge_broker_core::subscribers::{Subscribers, Withheld};
use verge_broker_types::report::Metric;
use verge_service::admin::metrics::{self, Gauge};
use verge_service::admin::page::ApiError;

use super::Shared;

pub(super) const CONTENT_TYPE: [(header::HeaderName, &str); 1] =
    [(header::CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8")];

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct MetricsQuery {
    /// `false` leaves out the series about roadside peers, which grow with the mesh, except their backlog.
    peers: Option<bool>,
}

/// Metrics in Prometheus's text format
#[utoipa::path(get, path = "/metrics", tag = "node", params(MetricsQuery, super::mesh_wide::NodeQuery),
    responses((status = OK, body = String, content_type = "text/plain")))]
pub(super) async fn metrics(
    State(admin): Shared,
    Query(query): Query<MetricsQuery>,
) -> Result<Response, ApiError> {
    let mut counters = admin.shared.counters.snapshot().metrics();
    counters.extend(admin.shared.ledger.metrics());
    counters.extend(admin.shared.parked.metrics());
    counters.push(admin.shared.doubt.metric());
    counters.push(admin.shared.leaves_metric());
    counters.extend(admin.shared.keep_alive_metrics());
    counters.extend(admin.shared.extensions.counts.metrics());
    counters.extend(admin.shared.router.pressure().metrics());
    let mesh = admin.mesh.load();
    counters.extend(mesh.metrics());
    let writer = admin.writer.counts();
    for (name, help, value) in [
        ("storage_groups_total", "Groups of batches committed", writer.groups),
        ("storage_batches_total", "Batches committed", writer.batches),
        ("storage_written_bytes_total", "Bytes of keys and values committed", writer.bytes),
        ("storage_fsyncs_total", "Groups that were synced", writer.fsyncs),
        ("storage_groups_failed_total", "Groups that were not committed", writer.failures),
        ("storage_refused_total", "Batches that found the writer's queue full", writer.refused),
        (
            "retained_learnt_total",
            "Retained messages and removals learnt from nodes that had them",
            admin.shared.retained.learnt_count(),
        ),
        (
            "retained_ahead_total",
            "Retained messages of other nodes with a timestamp in the future",
            admin.shared.retained.ahead_count(),
        ),
    ] {
        let labels = Vec::new();
        counters.push(Metric { name, help, labels, value });
    }
    let (of_disk, gauges_of_disk) = disk::metrics(&admin);
    counters.extend(of_disk);
    counters.push(Metric {
        name: "retained_refused_messages_total",
        help: "Messages not retained because the count or size limit was reached",
        labels: Vec::new(),
        value: admin.shared.retained.refused_count(),
    });
    let gauge = |name, help, value: usize| Gauge { name, help, value: value as f64 };
    let alive = mesh.members.iter().filter(|member| member.is_alive()).count();
    let mut gauges = vec![
        gauge("mesh_members", "Nodes seen as alive, this one included", alive),
        gauge(
            "router_subscriptions",
            "Subscriptions in the router, including those of sessions that are still moving away",
            admin.shared.router.subscription_count(),
        ),
        gauge("retained_messages", "Topics with a retained message", admin.shared.retained.count()),
        gauge("retained_bytes", "Bytes of retained messages", admin.shared.retained.bytes()),
        gauge(
            "retained_removals",
            "Tombstones of removed retained messages",
            admin.shared.retained.tombstone_count(),
        ),
    ];
    gauges.extend(gauges_of_disk);
    let memory = &admin.shared.memory;
    gauges.push(gauge("memory_used_bytes", "Resident memory", memory.used() as usize));
    gauges.push(gauge("memory_max_bytes", "Memory limit", memory.bytes_max() as usize));
    gauges.push(gauge(
        "memory_full_bytes",
        "Memory above which new clients and subscriptions are refused",
        memory.bytes_full() as usize,
    ));
    let (delayed, delayed_bytes) = admin.shared.extensions.delayed.waiting();
    gauges.push(gauge("delayed_messages", "Messages that wait to be published", delayed as usize));
    gauges.push(gauge("delayed_bytes", "Bytes of delayed messages", delayed_bytes as usize));
    let held = admin.held().await?;
    gauges.push(gauge("ledger_held_debts", "Pending deliveries", held.total() as usize));
    gauges.push(gauge("ledger_held_bytes", "Pending bytes", held.total_bytes() as usize));
    gauges.push(Gauge {
        name: "ledger_imbalance_debts",
        help: "Deliveries that the ledger keeps missing, or overcounts if negative; normally 0",
        value: admin.off_by() as f64,
    });
    let stale = admin.listeners.stale_lists();
    gauges.push(gauge(
        "revocation_stale_issuers",
        "Issuers whose revocation lists are out of date",
        stale,
    ));
    let ShardCounts { connected, sessions, .. } = admin.counts().await?;
    gauges.push(gauge("clients_connected", "Connected clients", connected as usize));
    gauges.push(gauge(
        "sessions",
        "Sessions of this node, connected or offline",
        sessions as usize,
    ));
    let value = admin.shared.spans.dropped.load(Ordering::Relaxed);
    let help = "Spans that were not exported";
    counters.push(Metric { name: "spans_dropped_total", help, labels: Vec::new(), value });
    let mut of_mesh = mesh::text(&admin).await;
    if query.peers == Some(false) {
        let view = admin.mesh.load();
        let units = view.members.iter().filter(|it| it.role.as_deref() == Some("rsu"));
        let units: std::collections::BTreeSet<_> = units.map(|it| it.node_id.as_str()).collect();
        let is_kept = |line: &&str| {
            let peer = line.split_once("peer=\"").and_then(|(_, rest)| rest.split('"').next());
            peer.is_none_or(|it| !units.contains(it))
                || line.starts_with("verge_custody_") && !line.ends_with(" 0\n")
        };
        of_mesh = of_mesh.split_inclusive('\n').filter(is_kept).collect();
    }
    if let Some(fleet) = admin.listeners.fleet() {
        of_mesh += &fleet.metrics(&admin.resources(fleet)).text();
    }
    let certificates = metrics::certificates(&admin.listeners.expiries());
    let text = metrics::text(&counters, &gauges) + &certificates + &of_mesh;
    let text = text + &admin.functions.metrics() + &super::v2x::metrics(&admin);
    let text = text
        + &super::usage::metrics(&admin).await?
        + &super::things::metrics(&admin.shared.things);
    let text =
        text + &admin.listeners.files().map(|it| super::files::metrics(it)).unwrap_or_default();
    let text = text + &super::queues::counts::metrics(&admin.queue_status().await?);
    let text = text + &super::terminals::metrics(&admin.listeners.all());
    let text = text + &withheld(admin.shared.subscribers());
    let text = text + &super::custody::metrics(&admin).await?;
    Ok((CONTENT_TYPE, text + &admin.access.metrics() + &admin.rules.metrics()).into_response())
}

fn withheld(subscribers: &Subscribers) -> String {
    let counts = Withheld::ALL
        .map(|reason| (vec![("reason", reason.as_str())], subscribers.withheld(reason)));
    let help = "Messages that a subscriber's expression, $every/ or delivery rate has kept from it";
    metrics::family("deliveries_withheld_total", help, counts)
}
