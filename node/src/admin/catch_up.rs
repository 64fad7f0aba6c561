//! Keeps a node that has not caught up from answering that something does not exist.

use axum::extract::{Request, State};
use axum::http::{StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Response};
use verge_broker_core::catch_up::{CatchUp, Freshness};
use verge_service::admin::page::ApiError;

use super::Shared;

const OF_SETTINGS: [&str; 4] =
    ["/api/v1/queues/", "/api/v1/dead-letters/queues/", "/api/v1/files/", "/api/v1/jobs/"];
const OF_SESSIONS: &str = "/api/v1/sessions/";

pub(super) fn warning(state: CatchUp) -> Option<String> {
    let missing = Vec::from_iter(state.missing()).join(", ");
    (!missing.is_empty()).then(|| format!("the node has not caught up with the mesh: {missing}"))
}

/// Turns 404 into 503.
pub(super) async fn retry_if_behind(
    State(admin): Shared,
    request: Request,
    next: Next,
) -> Response {
    let (state, path) = (admin.shared.catch_up(), request.uri().path());
    let is_unsure = state.settings == Freshness::Behind
        && OF_SETTINGS.iter().any(|it| path.starts_with(it))
        || (state.lacks_members || state.lacks_sessions) && path.starts_with(OF_SESSIONS);
    let response = next.run(request).await;
    match warning(state).filter(|_| is_unsure && response.status() == StatusCode::NOT_FOUND) {
        Some(cause) => {
            ([(header::RETRY_AFTER, "2")], ApiError::new(StatusCode::SERVICE_UNAVAILABLE, cause))
                .into_response()
        }
        None => response,
    }
}
