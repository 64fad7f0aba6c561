//! The probes, `/api/v1/node` and `/api/v1/reload`.

use std::sync::atomic::Ordering;

use axum::Json;
use axum::extract::{Query as UrlQuery, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use verge_broker_core::shard::api::Query;
use verge_service::admin::page::ApiError;
use verge_service::fleet::status::ReadyQuery;
use verge_storage::Trouble;

use super::mesh_wide::NodeQuery;
use super::views::NodeAnswer;
use super::{Admin, Shared};
use crate::reload::Reloaded;

#[derive(serde::Serialize, utoipa::ToSchema)]
pub(super) struct ReloadAnswer {
    #[serde(flatten)]
    reloaded: Reloaded,
    /// Keys that this and earlier reloads have changed.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schema(required = false)]
    since_start: Vec<String>,
}

impl Admin {
    /// What is wrong although the node serves.
    pub(super) fn warnings(&self) -> Vec<String> {
        let of_fleet = self.listeners.fleet().map(|it| it.warnings(&self.listeners.expiries()));
        [self.broker_warnings(), of_fleet.unwrap_or_default()].concat()
    }

    pub(super) fn broker_warnings(&self) -> Vec<String> {
        let unread = self.shared.storage.is_unread().then(|| {
            let (kind, advice) = (Trouble::Read.as_str(), Trouble::Read.advice());
            format!("storage: {kind}: {advice}")
        });
        let memory = &self.shared.memory;
        let full = memory.is_full().then(|| {
            let (used, max) = (memory.used() >> 20, memory.bytes_max() >> 20);
            format!(
                "memory: {used} of {max} MiB are used: new clients and subscriptions are refused"
            )
        });
        let stale =
            (self.listeners.stale_lists() > 0).then_some("a revocation list is out of date");
        let security = stale.into_iter().map(str::to_owned);
        let access = self.access.state();
        let security = security.chain(access.warnings().to_vec()).chain(access.troubles());
        ledger_warning(self.off_by())
            .into_iter()
            .chain(unread)
            .chain(full)
            .chain(super::shortage::warnings(self))
            .chain(self.offline.warnings())
            .chain(self.shared.retained.is_nearly_full().then(|| {
                "retained: retained.messages_max or retained.bytes_max is nearly reached: new topics will not be retained".to_owned()
            }))
            .chain(self.shared.extensions.v2x.warnings.is_full().then(|| {
                "v2x: warnings.stored_max is reached: new warnings are refused beyond a share for each realm".to_owned()
            }))
            .chain(super::catch_up::warning(self.shared.catch_up()))
            .chain(super::custody::warnings(self))
            .chain(super::nearest::warnings(self))
            .chain(self.listeners.radios().iter().flat_map(crate::radio::Counts::warnings))
            .chain(security)
            .chain(self.rules.warnings())
            .chain(super::things::warnings(&self.shared.things))
            .chain(self.listeners.files().into_iter().flat_map(|it| super::files::warnings(it)))
            .chain(super::queues::counts::warnings(&self.shared))
            .collect()
    }
}

/// What the operator is told of books that are off.
fn ledger_warning(off_by: i64) -> Option<String> {
    (off_by != 0).then(|| {
        let what = if off_by > 0 { "missing" } else { "counted too often" };
        let count = off_by.unsigned_abs();
        format!("the ledger does not balance: {count} deliveries are {what}; see /api/v1/ledger")
    })
}

/// `GET /readyz` of a node that serves.
fn ready_text(warnings: &[String]) -> String {
    let warnings = warnings.iter().map(|warning| format!("warning: {warning}\n"));
    std::iter::once("ready\n".to_owned()).chain(warnings).collect()
}

/// Whether the process runs
#[utoipa::path(get, path = "/healthz", tag = "node", security(()), responses((status = OK, body = String, content_type = "text/plain")))]
pub(super) async fn healthz() -> &'static str {
    "ok\n"
}

/// Whether the node serves, with its warnings
#[utoipa::path(get, path = "/readyz", tag = "node", security(()), params(ReadyQuery), responses(
    (status = OK, body = String, content_type = "text/plain"),
    (status = SERVICE_UNAVAILABLE, body = String, content_type = "text/plain")))]
pub(super) async fn readyz(
    State(admin): Shared,
    UrlQuery(query): UrlQuery<ReadyQuery>,
) -> Response {
    if let Some(trouble) = admin.shared.storage.trouble() {
        let words = format!("not ready: storage: {}: {trouble}\n", trouble.as_str());
        (StatusCode::SERVICE_UNAVAILABLE, words).into_response()
    } else if query.linked && admin.listeners.fleet().is_some_and(|it| it.is_linking(&*admin)) {
        (StatusCode::SERVICE_UNAVAILABLE, "not ready: no link yet\n").into_response()
    } else if admin.ready.load(Ordering::Acquire) {
        (StatusCode::OK, ready_text(&admin.warnings())).into_response()
    } else {
        (StatusCode::SERVICE_UNAVAILABLE, "not ready\n").into_response()
    }
}

/// This node
#[utoipa::path(get, path = "/api/v1/node", tag = "node", params(NodeQuery), responses((status = OK, body = NodeAnswer)))]
pub(super) async fn node(State(admin): Shared) -> Json<NodeAnswer> {
    let ready = admin.ready.load(Ordering::Acquire);
    let listeners = admin.listeners.urls();
    Json(NodeAnswer { ready, listeners, warnings: admin.warnings(), ..admin.node.clone() })
}

/// Read the configuration again, and name the changes that need a restart
#[utoipa::path(post, path = "/api/v1/reload", tag = "node", params(NodeQuery), responses((status = OK, body = ReloadAnswer)))]
pub(super) async fn reload(State(admin): Shared) -> Result<Json<ReloadAnswer>, ApiError> {
    let refused = |error| ApiError::new(StatusCode::UNPROCESSABLE_ENTITY, format!("{error}"));
    let reloaded = admin.listeners.reload().map_err(refused)?;
    let since_start = admin
        .listeners
        .fleet()
        .map(|it| it.changes_in(&admin.listeners.config()))
        .unwrap_or_default();
    // A shard reads its mail in order, so it has the new policy when it answers.
    admin.ask(Query::Drain).await.map(|_| Json(ReloadAnswer { reloaded, since_start }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_with_a_warning_is_ready_and_says_it() {
        assert_eq!(ready_text(&[]), "ready\n");
        assert_eq!(ledger_warning(0), None);
        let warnings: Vec<String> = ledger_warning(-2).into_iter().collect();
        let wanted = "ready\nwarning: the ledger does not balance: 2 deliveries are counted too \
            often; see /api/v1/ledger\n";
        assert_eq!(ready_text(&warnings), wanted);
    }
}
