//! The routes that only other nodes call.

use std::sync::Arc;

use axum::extract::{DefaultBodyLimit, State};
use axum::http::StatusCode;
use axum::routing::{get, post};
use axum::{Extension, Json, Router};
use tokio::task::spawn_blocking;
use verge_model::NodeId;

use super::revisions::Revision;
use super::rollout::{Report, Verdict};
use super::{Fleet, Host, Preview};
use crate::admin::page::ApiError;
use crate::admin::remote::BODY_BYTES_MAX;

/// Where an issuer asks what a revision would do.
pub const PREVIEW_PATH: &str = "/mesh/v1/preview";

/// Where a node reports to the issuer that orders restarts.
pub(crate) const ROLLOUT_PATH: &str = "/mesh/v1/rollout";

/// Where an issuer asks under which grant a node has drained its backlog.
pub(super) const DRAINED_PATH: &str = "/mesh/v1/drained";

/// Where an issuer asks a unit for its own copy of its record, in postcard.
pub(super) const RECORD_PATH: &str = "/mesh/v1/record";

/// Where an issuer tells a node that it is about to revoke it.
pub const RETIRED_PATH: &str = "/mesh/v1/retired";

type Parts = State<(Arc<Fleet>, Arc<dyn Host>)>;

/// The calling node, which only a request over a link has.
type Peer = Option<Extension<NodeId>>;

/// All of them.
pub fn routes(fleet: Arc<Fleet>, host: Arc<dyn Host>) -> Router {
    Router::new()
        .route(PREVIEW_PATH, post(preview).layer(DefaultBodyLimit::max(BODY_BYTES_MAX)))
        .route(ROLLOUT_PATH, post(rollout))
        .route(DRAINED_PATH, get(drained))
        .route(RECORD_PATH, get(record))
        .route(RETIRED_PATH, post(retired))
        .with_state((fleet, host))
}

async fn preview(
    State((fleet, host)): Parts,
    peer: Peer,
    Json(revision): Json<Revision>,
) -> Result<Json<Preview>, ApiError> {
    let _issuer = peer
        .filter(|it| fleet.issuers().contains(it))
        .ok_or_else(|| forbidden("the caller is not in settings.issuers"))?;
    spawn_blocking(move || Json(fleet.preview(&*host, &revision))).await.map_err(unavailable)
}

async fn rollout(
    State((fleet, _)): Parts,
    peer: Peer,
    Json(report): Json<Report>,
) -> Result<Json<Verdict>, ApiError> {
    let peer = peer.filter(|_| fleet.issuers().contains(fleet.node()));
    let peer = peer.ok_or_else(|| forbidden("only an issuer answers this, and only to a node"))?;
    spawn_blocking(move || fleet.order(&peer, report))
        .await
        .map_err(unavailable)?
        .map(Json)
        .map_err(unavailable)
}

async fn drained(State((fleet, _)): Parts) -> Json<Option<u64>> {
    Json(fleet.health.lock().drained)
}

async fn record(State((fleet, _)): Parts, peer: Peer) -> Result<Vec<u8>, ApiError> {
    let issuer = peer.filter(|it| fleet.issuers().contains(it));
    issuer
        .map(|_| fleet.own_record())
        .ok_or_else(|| forbidden("the caller is not in settings.issuers"))
}

async fn retired(State((fleet, host)): Parts, peer: Peer) -> Result<(), ApiError> {
    let issuer = peer.filter(|it| fleet.issuers().contains(it));
    issuer
        .map(|_| super::certificates::set_revoked(&fleet, &*host, true))
        .ok_or_else(|| forbidden("the caller is not in settings.issuers"))
}

fn forbidden(why: &str) -> ApiError {
    ApiError::new(StatusCode::FORBIDDEN, why)
}

fn unavailable(error: impl ToString) -> ApiError {
    ApiError::new(StatusCode::SERVICE_UNAVAILABLE, error.to_string())
}
