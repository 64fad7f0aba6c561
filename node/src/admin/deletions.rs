//! Deletes a session, a subscription, a retained message or the rows of an outbox.

use std::collections::BTreeSet;
use std::time::Duration;

use axum::extract::{Path, Query as UrlQuery, State};
use axum::http::{Method, StatusCode};
use axum::{Extension, Json};
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};
use verge_broker_core::shard::api::{Answer, Command, Query};
use verge_broker_types::ids::ShardIndex;
use verge_model::ClientKey;
use verge_mqtt_proto::{TopicFilter, TopicName};
use verge_rules::Destination;
use verge_service::admin::guard::Caller;
use verge_service::admin::page::ApiError;
use verge_service::admin::remote::Call;
use verge_storage::StoreRows as _;

use super::clients::RealmQuery;
use super::ledger::mesh::Unanswered;
use super::mesh_wide::{NodeQuery, ScopeQuery};
use super::settings::{Changed, Outcome, invalid, removed, unavailable};
use super::{Admin, Shared, find};
use crate::mesh::view::MemberView;
use crate::rules::Outbox;

/// How long other nodes may take for a deletion of many.
const MESH_TIMEOUT: Duration = Duration::from_secs(25);

/// The result of a deletion of many.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
pub(super) struct Deleted {
    /// How many were deleted, or in a dry run would be.
    pub(super) count: u64,
    /// The nodes that may have more.
    unanswered: Vec<Unanswered>,
}

impl Deleted {
    /// Has all other nodes delete `uri`, if the scope is the mesh.
    pub(super) async fn at_other_nodes(
        admin: &Admin,
        caller: &Caller,
        scope: ScopeQuery,
        uri: String,
    ) -> Result<Self, ApiError> {
        if !scope.is_mesh() {
            return Ok(Self::default());
        }
        caller.may_ask_peers()?;
        let call = Call::new(&Method::DELETE, uri);
        let (others, unanswered) =
            admin.gather_from::<Self>(MemberView::is_broker, &call, MESH_TIMEOUT).await;
        Ok(Self { count: others.iter().map(|(_, other)| other.count).sum(), unanswered })
    }
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct SubscriptionQuery {
    /// A ClientId, or `principal/ClientId`.
    client: String,
    /// The filter as the list shows it.
    filter: String,
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct TopicQuery {
    /// One topic.
    topic: String,
}

/// Disconnect a client, and delete its session with its queue
#[utoipa::path(delete, path = "/api/v1/sessions/{client}", tag = "clients", operation_id = "delete_session",
    params(("client" = String, Path, description = "A ClientId, or `principal/ClientId`"), RealmQuery, NodeQuery),
    responses((status = OK, body = Outcome)))]
pub(super) async fn session(
    State(admin): Shared,
    Path(name): Path<String>,
    UrlQuery(realm): UrlQuery<RealmQuery>,
) -> Changed {
    let (shard, client) = resolve(&admin, &name, &realm).await?;
    run(&admin, format!("session {client}"), shard, Command::EndSession(client)).await
}

/// Delete one subscription of a session
#[utoipa::path(delete, path = "/api/v1/subscriptions", tag = "clients", operation_id = "delete_subscription",
    params(SubscriptionQuery, RealmQuery, NodeQuery), responses((status = OK, body = Outcome)))]
pub(super) async fn subscription(
    State(admin): Shared,
    UrlQuery(query): UrlQuery<SubscriptionQuery>,
    UrlQuery(realm): UrlQuery<RealmQuery>,
) -> Changed {
    let filter =
        TopicFilter::parse(&query.filter).map_err(|it| invalid(format!("filter: {it}")))?;
    let (shard, client) = resolve(&admin, &query.client, &realm).await?;
    let what = format!("subscription of {client} to {filter}");
    run(&admin, what, shard, Command::Unsubscribe(client, filter)).await
}

/// Delete a retained message at all nodes; its subscribers get an empty message
#[utoipa::path(delete, path = "/api/v1/retained", tag = "topics", operation_id = "delete_retained",
    params(TopicQuery), responses((status = OK, body = Outcome)))]
pub(super) async fn retained(
    State(admin): Shared,
    UrlQuery(query): UrlQuery<TopicQuery>,
) -> Changed {
    let topic = TopicName::parse(&query.topic).map_err(|it| invalid(format!("topic: {it}")))?;
    let grants = &admin.shared.grants;
    if query.topic.starts_with("$SYS/")
        || grants.is_enforced() && !grants.may_publish(admin.shared.node, None, &query.topic)
    {
        return Err(ApiError::new(
            StatusCode::FORBIDDEN,
            "topic: nobody may publish on it at this node",
        ));
    }
    let what = format!("retained message on {topic}");
    run(&admin, what, ShardIndex(0), Command::RemoveRetained(topic)).await
}

/// Delete the rows that wait for a sink, webhook or bridge
#[utoipa::path(delete, path = "/api/v1/outbox/{destination}", tag = "rules", operation_id = "delete_outbox",
    params(("destination" = String, Path, description = "`sink:NAME`, `webhook:NAME` or `bridge:NAME`"), ScopeQuery, NodeQuery),
    responses((status = OK, body = Deleted)))]
pub(super) async fn outbox(
    State(admin): Shared,
    Extension(caller): Extension<Caller>,
    Path(destination): Path<String>,
    UrlQuery(scope): UrlQuery<ScopeQuery>,
) -> Result<Json<Deleted>, ApiError> {
    let to = Destination::parse(&destination).filter(|to| to.rule().is_none());
    let to =
        to.ok_or_else(|| invalid("destination: expected sink:NAME, webhook:NAME or bridge:NAME"))?;
    let mut answer =
        Deleted::at_other_nodes(&admin, &caller, scope, format!("/api/v1/outbox/{to}")).await?;
    // Another name may have the same stream.
    if admin.rules.backlogs().iter().any(|backlog| backlog.destination == to.to_string()) {
        let outbox = Outbox { store: admin.store.clone(), writer: admin.writer.clone() };
        answer.count += outbox.discard(&to).await.map_err(|cause| unavailable(&cause))?;
    }
    Ok(Json(answer))
}

/// The one session of this node that a name stands for, and its shard.
async fn resolve(
    admin: &Admin,
    name: &str,
    realm: &RealmQuery,
) -> Result<(ShardIndex, ClientKey), ApiError> {
    let (filter, mut keys) = (realm.filter(name), BTreeSet::new());
    for named in [find::named(name), ClientKey::anonymous(name)] {
        keys.extend(admin.access.state().realms.keys_of(&named, realm.realm()));
    }
    keys.retain(|key| filter.matches(key) && matches!(admin.store.open_session(key), Ok(Some(_))));
    for answer in admin.ask(Query::SessionsOf(filter)).await? {
        if let Answer::Sessions(views) = answer {
            keys.extend(views.into_iter().filter(|it| !it.sealed).map(|it| it.client));
        }
    }
    if keys.iter().any(|key| key.to_string() == name) {
        keys.retain(|key| key.to_string() == name);
    }
    match keys.pop_first() {
        Some(key) if keys.is_empty() => Ok((admin.shard_of(&key), key)),
        Some(_) => Err(ApiError::new(
            StatusCode::CONFLICT,
            "several sessions have this name: give principal/ClientId, and the realm",
        )),
        None => Err(ApiError::new(
            StatusCode::NOT_FOUND,
            format!("client '{name}' has no session at this node"),
        )),
    }
}

async fn run(admin: &Admin, what: String, shard: ShardIndex, command: Command) -> Changed {
    match admin.command(shard, command).await? {
        false => Err(ApiError::new(StatusCode::NOT_FOUND, format!("there is no {what}"))),
        true => removed(what),
    }
}
