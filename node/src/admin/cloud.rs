//! `/api/v1/sinks` and `/api/v1/query` at a node, which passes them to the cloud tier.

use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::response::Response;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use verge_model::Role;
use verge_service::admin::page::{ApiError, PageQuery};

use super::mesh_wide::NodeQuery;
use super::{Admin, Shared};

/// The sinks of a cloud node. Counts are since its start.
#[derive(Debug, Serialize, ToSchema)]
struct Sinks {
    items: Vec<Sink>,
    total: usize,
}

#[derive(Debug, Serialize, ToSchema)]
struct Sink {
    name: String,
    r#type: String,
    /// Why its last attempt failed.
    error: Option<String>,
    /// Rows that nodes hold for it.
    lag: u64,
    rows: u64,
    rejected: u64,
    failures: u64,
}

#[derive(Debug, Serialize, Deserialize, ToSchema)]
struct Question {
    /// A read-only statement.
    sql: String,
    /// Most rows.
    limit: Option<usize>,
}

#[derive(Debug, Serialize, ToSchema)]
struct Rows {
    #[schema(value_type = Vec<Object>)]
    rows: Vec<serde_json::Value>,
    /// The keys of each row, in order.
    columns: Vec<String>,
    truncated: bool,
}

/// The sinks of the cloud tier, with their health and lag
#[utoipa::path(get, path = "/api/v1/sinks", tag = "cloud", params(PageQuery, NodeQuery),
    responses((status = OK, body = Sinks)))]
pub(super) async fn sinks(State(admin): Shared, request: Request) -> Result<Response, ApiError> {
    to_cloud(&admin, request).await
}

/// Run SQL on the tables of the cloud tier
#[utoipa::path(post, path = "/api/v1/query", tag = "cloud", params(NodeQuery), request_body = Question,
    responses((status = OK, body = Rows)))]
pub(super) async fn query(State(admin): Shared, request: Request) -> Result<Response, ApiError> {
    to_cloud(&admin, request).await
}

async fn to_cloud(admin: &Admin, request: Request) -> Result<Response, ApiError> {
    let mesh = admin.mesh.load_full();
    let clouds = mesh.members.iter().filter(|it| it.role.as_deref() == Some(Role::Cloud.as_str()));
    let cloud = clouds.min_by_key(|it| (!it.is_alive(), !it.linked));
    let cloud =
        cloud.ok_or_else(|| ApiError::new(StatusCode::NOT_FOUND, "the mesh has no cloud node"))?;
    admin.forward(&cloud.node_id, request).await
}
