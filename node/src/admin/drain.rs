//! `/api/v1/drain`: starts a drain, reports its progress, and returns the node to service.

use std::time::Duration;

use axum::Json;
use axum::extract::{Query as UrlQuery, State};
use axum::http::StatusCode;
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};
use verge_service::admin::page::ApiError;

use super::custody::{HeldAnswer, Remainder};
use super::mesh_wide::NodeQuery;
use super::{Admin, Shared};

/// How long shards may take to say how far they are: those that have ended never do, and the end of the
/// node waits for who still asks.
const PROGRESS_WAIT: Duration = Duration::from_millis(500);

/// `GET /api/v1/drain`
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, ToSchema)]
pub(crate) struct DrainAnswer {
    /// Whether the node takes no clients, and gives away those it has.
    draining: bool,
    /// Clients that are still served.
    connected: u64,
    /// Sessions that are still this node's.
    sessions: u64,
    /// Sessions that were given to other nodes since it began.
    moved: u64,
    /// Sessions that were given away, and whose queues are on their way.
    leaving: u64,
    /// Whether the node holds nothing for others any more.
    empty: bool,
    /// Whether no other node takes clients: nothing moves.
    alone: bool,
}

/// The same, with all that the node holds.
#[derive(Debug, Serialize, ToSchema)]
pub(super) struct DrainState {
    #[serde(flatten)]
    drain: DrainAnswer,
    held: HeldAnswer,
    /// Whether nothing that is left has anywhere to go.
    stranded: bool,
}

/// What is asked for.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct DrainQuery {
    /// The node runs on when it is empty.
    #[serde(default)]
    stay: bool,
}

/// Move clients and sessions to other nodes, then end this one
#[utoipa::path(post, path = "/api/v1/drain", tag = "drain",
    params(DrainQuery, NodeQuery),
    responses((status = OK, body = DrainState)))]
pub(super) async fn begin(
    State(admin): Shared,
    UrlQuery(query): UrlQuery<DrainQuery>,
) -> Result<Json<DrainState>, ApiError> {
    let mut answer = answer(&admin).await?;
    admin.wanted.send_replace(if query.stay { Wanted::Empty } else { Wanted::Ended });
    answer.drain.draining = true;
    Ok(Json(answer))
}

/// Take clients again, unless the node is ending
#[utoipa::path(delete, path = "/api/v1/drain", tag = "drain", params(NodeQuery),
    responses((status = OK, body = DrainState)))]
pub(super) async fn undo(State(admin): Shared) -> Result<Json<DrainState>, ApiError> {
    let mut answer = answer(&admin).await?;
    // A node that goes down does not come back.
    let serves = admin.wanted.send_if_modified(|wanted| {
        let stays = *wanted == Wanted::Empty;
        *wanted = if stays { Wanted::Serving } else { *wanted };
        stays
    });
    answer.drain.draining &= !serves;
    Ok(Json(answer))
}

/// How far the node is drained
#[utoipa::path(get, path = "/api/v1/drain", tag = "drain", params(NodeQuery),
    responses((status = OK, body = DrainState)))]
pub(super) async fn progress(State(admin): Shared) -> Result<Json<DrainState>, ApiError> {
    let answer = tokio::time::timeout(PROGRESS_WAIT, answer(&admin)).await;
    let ending = "the node is about to end";
    answer.map_err(|_| ApiError::new(StatusCode::SERVICE_UNAVAILABLE, ending))?.map(Json)
}

async fn answer(admin: &Admin) -> Result<DrainState, ApiError> {
    let left = Remainder::of(&admin.mailboxes).await?;
    let view = left.view;
    let drain = DrainAnswer {
        draining: view.on,
        connected: view.connected,
        sessions: view.sessions,
        moved: view.moved,
        leaving: view.leaving,
        empty: left.is_empty(),
        alone: view.alone,
    };
    Ok(DrainState { drain, held: left.answer(admin), stranded: left.is_stranded() })
}

/// What an operator wants of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum Wanted {
    /// That it serves.
    #[default]
    Serving,
    /// That it is emptied, and runs on.
    Empty,
    /// That it is emptied, and ends.
    Ended,
}
