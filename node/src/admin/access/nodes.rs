//! The revocation of nodes, and the signatures of all settings.

use std::sync::Arc;

use axum::extract::{Path, Query, State};
use axum::http::StatusCode;
use axum::{Extension, Json};
use serde::{Deserialize, Serialize};
use serde_json::json;
use utoipa::{IntoParams, ToSchema};
use verge_mesh_proto::settings::{REVOKED_NODE_PREFIX, Setting};
use verge_model::NodeId;
use verge_service::admin::guard::Caller;
use verge_service::admin::page::{ApiError, Page, PageQuery};

use crate::admin::Shared;
use crate::admin::settings::{Changed, Outcome, blocking, changed, invalid, unavailable};

#[derive(Debug, Serialize, ToSchema)]
pub(super) struct RevokedNode {
    node: String,
}

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct RevokeQuery {
    /// Revoke it although it is a running issuer.
    #[serde(default)]
    force: bool,
}

/// Revoked nodes
#[utoipa::path(get, path = "/api/v1/revoked-nodes", tag = "revocation",
    params(PageQuery),
    responses((status = OK, body = Page<RevokedNode>)))]
pub(super) async fn list(
    State(admin): Shared,
    Query(page): Query<PageQuery>,
) -> Json<Page<RevokedNode>> {
    let nodes = admin.settings.revoked_nodes().into_iter();
    Json(Page::of(nodes.map(|node| RevokedNode { node }).collect(), page))
}

/// Revoke a node at every other node
#[utoipa::path(put, path = "/api/v1/revoked-nodes/{node}", tag = "revocation",
    params(("node" = String, Path), RevokeQuery),
    responses((status = OK, body = Outcome)))]
pub(super) async fn revoke(
    State(admin): Shared,
    Extension(caller): Extension<Caller>,
    Path(node): Path<String>,
    Query(query): Query<RevokeQuery>,
) -> Changed {
    let node: NodeId = node.parse().map_err(|error| invalid(format!("{node:?}: {error}")))?;
    if node.as_str() == admin.node.node_id {
        return Err(invalid("a node cannot revoke itself: use another issuer"));
    }
    let is_up =
        admin.mesh.load().members.iter().any(|it| it.node_id == node.as_str() && it.is_alive());
    if is_up && !query.force && admin.fleet().is_ok_and(|it| it.issuers().contains(&node)) {
        let why = format!(
            "'{node}' is a running issuer, and new nodes would refuse its settings; force overrides this"
        );
        return Err(ApiError::new(StatusCode::CONFLICT, why));
    }
    let is_member = admin.mesh.load().members.iter().any(|it| it.node_id.as_str() == node.as_str());
    let warning = (!is_member).then_some("no member of the mesh has this name");
    admin.set(format!("{REVOKED_NODE_PREFIX}{node}"), &json!({ "by": caller.name }), warning).await
}

/// Admit a revoked node again
#[utoipa::path(delete, path = "/api/v1/revoked-nodes/{node}", tag = "revocation",
    params(("node" = String, Path)),
    responses((status = OK, body = Outcome)))]
pub(super) async fn admit(State(admin): Shared, Path(node): Path<String>) -> Changed {
    admin.unset(format!("{REVOKED_NODE_PREFIX}{node}")).await
}

/// Sign all settings again as this node
///
/// New nodes then accept settings whose issuer, certificate or authority has been withdrawn.
#[utoipa::path(post, path = "/api/v1/settings/reissue", tag = "revocation",
    responses((status = OK, body = Outcome)))]
pub(super) async fn reissue(State(admin): Shared) -> Changed {
    let store = Arc::clone(&admin.store);
    let stored = blocking(move || Setting::load_all(&*store)).await?;
    let stored = stored.map_err(|error| unavailable(&error.to_string()))?;
    let count = stored.len();
    let settings = Arc::clone(&admin.settings);
    admin.publish_signed(blocking(move || settings.sign_again(stored)).await?).await?;
    changed(format!("{count} settings"), Outcome { reissued: Some(count), ..<_>::default() })
}
