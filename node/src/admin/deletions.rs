//! Deletes a session, a subscription or a retained message.

use std::collections::BTreeSet;

use axum::extract::{Path, Query as UrlQuery, State};
use axum::http::StatusCode;
use serde::Deserialize;
use utoipa::IntoParams;
use verge_broker_core::internal::ToShard;
use verge_broker_core::shard::api::{Answer, Command, Query, ShardIndex};
use verge_model::ClientKey;
use verge_mqtt_proto::{TopicFilter, TopicName};
use verge_service::admin::page::ApiError;
use verge_storage::StoreRows as _;

use super::clients::RealmQuery;
use super::mesh_wide::NodeQuery;
use super::settings::{Changed, Outcome, invalid, removed};
use super::{Admin, Shared, find};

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
    let count = u16::try_from(admin.mailboxes.shards.len()).expect("shards are counted in 16 bits");
    match keys.pop_first() {
        Some(key) if keys.is_empty() => Ok((ShardIndex::of(&key, count), key)),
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
    let (answer, is_found) = tokio::sync::oneshot::channel();
    let mail = ToShard::Command(command.into(), Box::new(|is_found| _ = answer.send(is_found)));
    admin.mailboxes.shards[usize::from(shard.0)].send(mail);
    match super::answer_of(is_found).await? {
        false => Err(ApiError::new(StatusCode::NOT_FOUND, format!("there is no {what}"))),
        true => removed(what),
    }
}
