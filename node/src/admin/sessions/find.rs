//! `GET /api/v1/sessions/{client}`: finds one session anywhere in the mesh.

use std::time::Duration;

use axum::Json;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use serde::Serialize;
use tokio::sync::oneshot;
use utoipa::ToSchema;
use verge_broker_core::shard::api::{Answer, Query, SessionView};
use verge_mesh_proto::{FragmentState, RegistryEntry};
use verge_model::{Claim, ClientKey, NodeKey};
use verge_service::admin::page::ApiError;

use super::clients::RealmQuery;
use crate::admin::mesh_wide::NodeQuery;
use crate::admin::views::SessionAnswer;
use crate::admin::{Admin, Shared};
use crate::mailbox::hub::Found;
use crate::mesh::view::MeshView;

/// How long the homes may take: far more than their own limit, `handover.lookup`.
const FIND_TIMEOUT: Duration = Duration::from_secs(5);

/// `GET /api/v1/sessions/{client}`
#[derive(Debug, Clone, PartialEq, Serialize, ToSchema)]
pub(crate) struct FoundAnswer {
    client: String,
    /// Who owns it, as far as its homes know; `null`: nobody does, or only a client that does not
    /// stay.
    owner: Option<OwnerAnswer>,
    /// Logs of it that are not ended.
    fragments: Vec<FragmentAnswer>,
    /// What it subscribes to.
    subscriptions: Vec<String>,
    /// The nodes that keep its entry.
    homes: Vec<HomeAnswer>,
    /// Whether all of them answered. If not, others may know more.
    complete: bool,
    /// What the answering node has of it: sessions, and logs on their way out.
    here: Vec<SessionAnswer>,
    /// Where its second copy is, if the answering node owns it and has one made.
    copy: Option<CopyAnswer>,
}

/// The second copy of a session.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, ToSchema)]
pub(crate) struct CopyAnswer {
    node: String,
    state: &'static str,
    /// Whether that node was sent all sessions of this one.
    whole: bool,
    /// Changes of this node's sessions that it has not stored.
    behind: u64,
}

/// The owner of a session.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, ToSchema)]
pub(crate) struct OwnerAnswer {
    node: String,
    epoch: u64,
    /// Whether the mesh believes that it is alive.
    state: &'static str,
    /// Where to ask it.
    admin: Option<String>,
    /// Whether its client started clean there.
    clean: bool,
}

/// Most realms in which the registry is asked for a client.
const KEYS_ASKED_MAX: usize = 32;

/// A log of a session.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, ToSchema)]
pub(crate) struct FragmentAnswer {
    node: String,
    epoch: u64,
}

/// A node that keeps a session's entry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, ToSchema)]
pub(crate) struct HomeAnswer {
    node: String,
    state: &'static str,
}

/// One session, wherever in the mesh it is
///
/// A ClientId alone finds the session of a named user only if this node has it.
#[utoipa::path(get, path = "/api/v1/sessions/{client}", tag = "clients",
    params(("client" = String, Path, description = "A ClientId, or `principal/ClientId`"), RealmQuery, NodeQuery),
    responses((status = OK, body = FoundAnswer)))]
pub(in crate::admin) async fn session(
    State(admin): Shared,
    Path(id): Path<String>,
    axum::extract::Query(realm): axum::extract::Query<RealmQuery>,
) -> Result<Json<FoundAnswer>, ApiError> {
    let answers = admin.ask(Query::SessionsOf(realm.filter(&id))).await?.into_iter();
    let of = |answer| if let Answer::Sessions(list) = answer { Some(list) } else { None };
    let mut here: Vec<SessionView> = answers.filter_map(of).flatten().collect();
    let keys = match here.first() {
        Some(view) => [view.client.clone()].into(),
        None => admin.access.state().realms.keys_of(&named(&id), realm.realm()),
    };
    let (mut client, mut found) = (named(&id), None);
    for key in keys.into_iter().take(KEYS_ASKED_MAX) {
        let answer = find(&admin, key.clone()).await?;
        let is_living = answer.entry.as_ref().is_some_and(|entry| !entry.is_ended());
        if is_living || found.is_none() {
            (client, found) = (key, Some(answer));
        }
        if is_living {
            break;
        }
    }
    here.retain(|view| view.client == client);
    let Found { entry, complete, homes } =
        found.ok_or_else(|| ApiError::invalid("realm: expected a name"))?;
    if here.is_empty() && entry.is_none() {
        let line = match complete {
            true => format!("client '{id}' has no session that is kept"),
            false => format!("client '{id}' has no session that the nodes in reach know of"),
        };
        return Err(ApiError::new(StatusCode::NOT_FOUND, line));
    }
    let mesh = admin.mesh.load();
    let entry = entry.as_deref();
    let owned = here.iter().any(|view| !view.sealed);
    let copy = mesh.buddy.filter(|_| owned).map(|buddy| CopyAnswer {
        node: mesh.name_of(buddy.node),
        state: state_of(buddy.node, &mesh),
        whole: buddy.whole,
        behind: buddy.behind,
    });
    Ok(Json(FoundAnswer {
        client: client.to_string(),
        owner: entry.map(|entry| owner(entry, &mesh)),
        fragments: entry.map(|entry| fragments(entry, &mesh)).unwrap_or_default(),
        subscriptions: entry
            .map(|entry| entry.subscriptions().into_keys().collect())
            .unwrap_or_default(),
        homes: homes
            .into_iter()
            .map(|node| HomeAnswer { node: mesh.name_of(node), state: state_of(node, &mesh) })
            .collect(),
        complete,
        here: here.into_iter().map(|view| SessionAnswer::of(view, &mesh)).collect(),
        copy,
    }))
}

/// The client of a name as the API writes it.
pub(in crate::admin) fn named(name: &str) -> ClientKey {
    match name.split_once('/') {
        Some((principal, client)) => {
            ClientKey { principal: principal.into(), client_id: client.into() }
        }
        None => ClientKey::anonymous(name),
    }
}

async fn find(admin: &Admin, client: ClientKey) -> Result<Found, ApiError> {
    let (answer, waiting) = oneshot::channel();
    admin.mailboxes.hub.find(client, answer);
    let found = tokio::time::timeout(FIND_TIMEOUT, waiting).await;
    found.ok().and_then(Result::ok).ok_or_else(|| {
        ApiError::new(StatusCode::SERVICE_UNAVAILABLE, "the node did not answer in time")
    })
}

fn owner(entry: &RegistryEntry, mesh: &MeshView) -> OwnerAnswer {
    let Claim { epoch, node } = entry.owner.marker;
    let name = mesh.name_of(node);
    let member = mesh.members.iter().find(|member| member.node_id == name);
    OwnerAnswer {
        epoch,
        state: state_of(node, mesh),
        admin: member.and_then(|member| member.admin).map(|addr| addr.to_string()),
        clean: entry.owner.val.clean,
        node: name,
    }
}

fn fragments(entry: &RegistryEntry, mesh: &MeshView) -> Vec<FragmentAnswer> {
    let open = entry.fragments.iter().filter(|(_, state)| **state == FragmentState::Open);
    let answer =
        |claim: &Claim| FragmentAnswer { node: mesh.name_of(claim.node), epoch: claim.epoch };
    open.map(|(claim, _)| answer(claim)).collect()
}

fn state_of(node: NodeKey, mesh: &MeshView) -> &'static str {
    let name = mesh.name_of(node);
    mesh.members.iter().find(|member| member.node_id == name).map_or("unknown", |m| m.state)
}
