//! `GET /api/v1/members`: the nodes of the mesh, their links, their lag, and the data that this
//! node keeps for them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::{Path, Query as UrlQuery, State};
use axum::http::StatusCode;
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;
use utoipa::{IntoParams, ToSchema};
use verge_broker_core::record::ForwardRecord;
use verge_mesh_proto::CustodySnapshot;
use verge_model::{Class, NodeKey, UnixMillis};
use verge_service::admin::page::{ApiError, Page, PageQuery};
use verge_storage::{LogKey, Store};

use super::mesh_wide::NodeQuery;
// The macro that describes a route has made this public in a release.
use super::{Admin, Shared};
use crate::mesh::view::MemberView;

/// Rows of a log that are read for one answer; what the rest of it takes is estimated from them.
const ROWS_READ: usize = 256;

/// Bytes of rows that are read for one answer.
const BYTES_READ: usize = 1024 * 1024;

/// How long a link to a node that is down may still seem open: longer than links may be silent.
const LINKS_END: Duration = Duration::from_secs(15);

/// How often it is looked whether it is.
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// An entry of `GET /api/v1/members`
#[derive(Debug, Clone, PartialEq, Serialize, ToSchema)]
pub(crate) struct MemberAnswer {
    #[serde(flatten)]
    member: MemberView,
    /// What this node keeps for it until it has custody, by class.
    custody: Vec<CustodyAnswer>,
}

/// Messages of one class that are kept for a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, ToSchema)]
pub(crate) struct CustodyAnswer {
    /// Their class.
    pub class: &'static str,
    /// How many.
    pub messages: u64,
    /// Bytes of their records, with many estimated from the first of them.
    pub bytes: u64,
    /// How long ago the oldest was accepted, in milliseconds.
    pub oldest_ms: Option<u64>,
}

#[derive(Debug, Serialize, ToSchema)]
pub(super) struct Forgotten {
    /// The node.
    forgotten: String,
}

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct ForgetQuery {
    /// Give up the acknowledged data that it holds, or that waits for it.
    #[serde(default)]
    force: bool,
}

/// What is kept, by node and class.
pub(super) type Custody = BTreeMap<(NodeKey, Class), CustodyAnswer>;

/// Nodes of the mesh, with their state, links, lag and custody
#[utoipa::path(get, path = "/api/v1/members", tag = "mesh",
    params(PageQuery, NodeQuery),
    responses((status = OK, body = Page<MemberAnswer>)))]
pub(super) async fn members(
    State(admin): Shared,
    UrlQuery(query): UrlQuery<PageQuery>,
) -> Json<Page<MemberAnswer>> {
    let mesh = admin.mesh.load_full();
    let custody = custody(&admin).await;
    let of = |member: &MemberView| {
        let kept = custody.iter().filter(|((peer, _), _)| mesh.name_of(*peer) == member.node_id);
        MemberAnswer {
            member: member.clone(),
            custody: kept.map(|(_, kept)| kept.clone()).collect(),
        }
    };
    Json(Page::of(mesh.members.iter().map(of).collect(), query))
}

/// Decommission a node that is down, everywhere in the mesh
///
/// A node that was killed is seen down before its links are: the answer waits for these.
#[utoipa::path(delete, path = "/api/v1/members/{node}", tag = "mesh",
    params(("node" = String, Path), ForgetQuery),
    responses((status = OK, body = Forgotten)))]
pub(super) async fn forget(
    State(admin): Shared,
    Path(name): Path<String>,
    UrlQuery(query): UrlQuery<ForgetQuery>,
) -> Result<Json<Forgotten>, ApiError> {
    let refused = |status, why: &str| Err(ApiError::new(status, format!("node '{name}' {why}")));
    let grants = &admin.shared.grants;
    if grants.is_enforced() && !grants.is_regional(admin.shared.node) {
        return refused(StatusCode::CONFLICT, "can be decommissioned only at a regional node");
    }
    let mut looks = LINKS_END.as_millis() / LOOK_EVERY.as_millis();
    let mesh = loop {
        let mesh = admin.mesh.load_full();
        let Some(member) = mesh.members.iter().find(|member| member.node_id == name) else {
            return refused(StatusCode::NOT_FOUND, "is not known here");
        };
        if member.is_self {
            return refused(StatusCode::CONFLICT, "is this one: ask another node");
        }
        if member.is_alive() {
            let why = "is alive: end it first, or wait until it is down";
            return refused(StatusCode::CONFLICT, why);
        }
        if member.links.is_empty() {
            break mesh;
        }
        if looks == 0 {
            return refused(StatusCode::CONFLICT, "is seen down, but answers on its links");
        }
        looks -= 1;
        tokio::time::sleep(LOOK_EVERY).await;
    };
    let key = mesh.names.iter().find(|(_, known)| **known == name).map(|(key, _)| *key);
    let (done, forgotten) = oneshot::channel();
    if let Some(key) = key {
        if !query.force
            && let Some(why) = super::custody::objection(&admin, key, &name).await?
        {
            return refused(StatusCode::CONFLICT, &why);
        }
        admin.mailboxes.hub.forget(key, done);
    }
    match forgotten.await {
        Ok(true) => Ok(Json(Forgotten { forgotten: name.clone() })),
        Ok(false) | Err(_) => refused(StatusCode::CONFLICT, "has just come back"),
    }
}

/// What this node keeps for others, read from its logs on a thread that serves nobody.
pub(super) async fn custody(admin: &Admin) -> Custody {
    let held = admin.mesh.load().custody.clone();
    if held.is_empty() {
        return Custody::new();
    }
    let store = Arc::clone(&admin.store);
    let now = verge_runtime::clock::wall();
    let read = tokio::task::spawn_blocking(move || {
        held.iter().map(|held| ((held.peer, held.class), weighed(&*store, held, now))).collect()
    });
    read.await.unwrap_or_default()
}

fn weighed(store: &dyn Store, held: &CustodySnapshot, now: UnixMillis) -> CustodyAnswer {
    let log = LogKey::Forward { peer: held.peer, class: held.class };
    // A log that cannot be read says so where it is sent from.
    let rows = store.read_log(log, held.acked + 1, ROWS_READ, BYTES_READ).unwrap_or_default();
    let read: u64 = rows.iter().map(|(_, row)| row.len() as u64).sum();
    let bytes = match rows.len() as u64 {
        0 => 0,
        count if count >= held.messages => read,
        count => u64::try_from(u128::from(read) * u128::from(held.messages) / u128::from(count))
            .unwrap_or(u64::MAX),
    };
    let oldest = rows.first().and_then(|(_, row)| ForwardRecord::decode(row).ok());
    let oldest = oldest.map(|record| now.since(record.message.stamp.wall()).as_millis());
    CustodyAnswer {
        class: held.class.as_str(),
        messages: held.messages,
        bytes,
        oldest_ms: oldest.and_then(|age| u64::try_from(age).ok()),
    }
}
