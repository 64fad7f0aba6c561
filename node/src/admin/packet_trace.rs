//! `/api/v1/traces/{client}`: follows the packets of one client, at every node, for a while.

use std::time::Duration;

use axum::extract::{Path, Query, State};
use axum::http::{Method, StatusCode, Uri};
use axum::{Extension, Json};
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};
use verge_service::admin::guard::Caller;
use verge_service::admin::page::ApiError;
use verge_service::admin::remote::Call;

use super::ledger::mesh::Unanswered;
use super::mesh_wide::without;
use super::{Admin, Shared};
use crate::packet_trace::{PACKETS_MAX, TracedPacket};

const SECONDS_MAX: u64 = 600;

#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(super) struct PacketTrace {
    /// Whether packets are still recorded.
    active: bool,
    /// The latest packets, the oldest first.
    items: Vec<TracedPacket>,
    unanswered: Vec<Unanswered>,
}

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct SpanQuery {
    /// How long to record; 60 if left out.
    #[param(minimum = 1, maximum = 600)]
    seconds: Option<u64>,
}

/// Start recording a client's packets at every node
#[utoipa::path(put, path = "/api/v1/traces/{client}", tag = "clients",
    params(("client" = String, Path, description = "A ClientId, or `principal/ClientId`"), SpanQuery),
    responses((status = OK, body = PacketTrace)))]
pub(super) async fn start(
    State(admin): Shared,
    Extension(caller): Extension<Caller>,
    uri: Uri,
    Path(client): Path<String>,
    Query(query): Query<SpanQuery>,
) -> Result<Json<PacketTrace>, ApiError> {
    let seconds = Some(query.seconds.unwrap_or(60)).filter(|it| (1..=SECONDS_MAX).contains(it));
    let seconds =
        seconds.ok_or_else(|| ApiError::invalid(format!("seconds: 1 to {SECONDS_MAX}")))?;
    admin
        .traces
        .start(&client, Duration::from_secs(seconds))
        .map_err(|error| ApiError::new(StatusCode::CONFLICT, error.to_string()))?;
    Ok(everywhere(&admin, &caller, (Method::PUT, uri), &client).await)
}

/// The latest packets of a traced client, from all nodes
#[utoipa::path(get, path = "/api/v1/traces/{client}", tag = "clients",
    params(("client" = String, Path)), responses((status = OK, body = PacketTrace)))]
pub(super) async fn packets(
    State(admin): Shared,
    Extension(caller): Extension<Caller>,
    uri: Uri,
    Path(client): Path<String>,
) -> Json<PacketTrace> {
    everywhere(&admin, &caller, (Method::GET, uri), &client).await
}

/// Stop a trace, and discard its packets
#[utoipa::path(delete, path = "/api/v1/traces/{client}", tag = "clients",
    params(("client" = String, Path)), responses((status = OK, body = PacketTrace)))]
pub(super) async fn stop(
    State(admin): Shared,
    Extension(caller): Extension<Caller>,
    uri: Uri,
    Path(client): Path<String>,
) -> Json<PacketTrace> {
    admin.traces.stop(&client);
    everywhere(&admin, &caller, (Method::DELETE, uri), &client).await
}

/// Repeats an operator's request at all other nodes, and merges their traces with this node's.
async fn everywhere(
    admin: &Admin,
    caller: &Caller,
    (method, uri): (Method, Uri),
    client: &str,
) -> Json<PacketTrace> {
    let (others, unanswered) = match caller.is_peer {
        false => admin.gather::<PacketTrace>(&Call::new(&method, without(&uri, &["node"]))).await,
        true => <_>::default(),
    };
    let (active, items) = admin.traces.read(client, &admin.node.node_id);
    let mut all = PacketTrace { active, items, unanswered };
    for (_, trace) in others {
        all.active |= trace.active;
        all.items.extend(trace.items);
    }
    all.items.sort_by_key(|packet| packet.at_ms);
    all.items.drain(..all.items.len().saturating_sub(PACKETS_MAX));
    Json(all)
}
