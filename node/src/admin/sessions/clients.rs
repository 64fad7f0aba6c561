//! `/api/v1/clients`: lists connections, changes and ends them.

use std::net::IpAddr;

use axum::extract::{Path, Query as UrlQuery, State};
use axum::http::{StatusCode, Uri};
use axum::{Extension, Json};
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};
use verge_broker_core::mail::Mail;
use verge_broker_core::shard::api::{Answer, ClientFilter, ClientView, Query};
use verge_broker_types::ids::ShardIndex;
use verge_model::Principal;
use verge_model::principal::realm_of_mountpoint;
use verge_service::admin::guard::Caller;
use verge_service::admin::page::{ApiError, Page, PageQuery};

use crate::admin::mesh_wide::{MeshPage, NodeQuery, ScopeQuery};
use crate::admin::views::ClientAnswer;
use crate::admin::{Admin, Body, Shared};
use crate::mesh::view::Position;

/// The names by which clients are selected.
#[derive(Debug, Clone, Default, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct NameQuery {
    /// A ClientId, or `principal/ClientId`.
    #[serde(alias = "clientid")]
    client: Option<String>,
    /// A part of that name.
    search: Option<String>,
    /// The verified name.
    username: Option<String>,
    /// The realm.
    realm: Option<String>,
}

/// The realm of a client that a path names.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct RealmQuery {
    /// Any, if left out.
    realm: Option<String>,
}

impl RealmQuery {
    pub(in crate::admin) fn realm(&self) -> Option<&str> {
        self.realm.as_deref().map(realm_of_mountpoint)
    }

    /// The filter of the clients of a name.
    pub(in crate::admin) fn filter(&self, name: &str) -> Box<ClientFilter> {
        let query = NameQuery {
            client: Some(name.to_owned()),
            realm: self.realm.clone(),
            ..<_>::default()
        };
        Box::new(query.into())
    }
}

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct AddressQuery {
    /// The client's IP address.
    #[param(value_type = Option<String>)]
    ip: Option<IpAddr>,
}

/// A connection.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct Client {
    #[serde(flatten)]
    connection: ClientAnswer,
    /// The node that serves it.
    node: String,
    /// Where the client last said it is.
    position: Option<Position>,
}

#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct Kicked {
    /// Connections that were ended.
    kicked: usize,
}

impl From<NameQuery> for ClientFilter {
    fn from(NameQuery { client, search, username, realm }: NameQuery) -> Self {
        let name = username.as_deref().unwrap_or_default();
        let in_realm =
            realm.map(|it| Principal::text(name, Some(realm_of_mountpoint(&it)), None).to_string());
        let username = in_realm.or(username);
        Self { client, search, username, ip: None }
    }
}

/// Connected clients, by name
#[utoipa::path(get, path = "/api/v1/clients", tag = "clients",
    params(PageQuery, NameQuery, AddressQuery, ScopeQuery, NodeQuery),
    responses((status = OK, body = MeshPage<Client>)))]
pub(in crate::admin) async fn clients(
    State(admin): Shared,
    Extension(caller): Extension<Caller>,
    uri: Uri,
    UrlQuery(page): UrlQuery<PageQuery>,
    UrlQuery(names): UrlQuery<NameQuery>,
    UrlQuery(address): UrlQuery<AddressQuery>,
    UrlQuery(scope): UrlQuery<ScopeQuery>,
) -> Result<Json<MeshPage<Client>>, ApiError> {
    let filter = Box::new(ClientFilter { ip: address.ip, ..names.into() });
    let order = |a: &Client, b: &Client| (&a.connection, &a.node).cmp(&(&b.connection, &b.node));
    let own = async |page: PageQuery| {
        let (views, total) = admin.some_clients(Query::ClientsOf(filter, page.end())).await?;
        let client = |view: ClientView| Client {
            position: view.position.map(|position| position.degrees().into()),
            node: admin.node.node_id.clone(),
            connection: view.into(),
        };
        let mut list: Vec<Client> = views.into_iter().map(client).collect();
        list.sort_by(order);
        Ok(Page { total, ..Page::of(list, page) })
    };
    Ok(Json(match scope.is_mesh() {
        true => admin.merged((&caller, &uri, page), own, order).await?,
        false => own(page).await?.into(),
    }))
}

/// End a client's connection
#[utoipa::path(post, path = "/api/v1/clients/{id}/kick", tag = "clients",
    params(("id" = String, Path, description = "A ClientId, or `principal/ClientId`"), RealmQuery, NodeQuery),
    responses((status = OK, body = Kicked)))]
pub(in crate::admin) async fn kick(
    State(admin): Shared,
    Path(id): Path<String>,
    UrlQuery(realm): UrlQuery<RealmQuery>,
) -> Result<Json<Kicked>, ApiError> {
    let (views, kicked) =
        admin.some_clients(Query::ClientsOf(realm.filter(&id), usize::MAX)).await?;
    if kicked == 0 {
        return Err(ApiError::new(
            StatusCode::NOT_FOUND,
            format!("client '{id}' is not connected"),
        ));
    }
    let count = u16::try_from(admin.mailboxes.shards.len()).expect("shards are counted in 16 bits");
    for ClientView { client, .. } in views {
        let shard = usize::from(ShardIndex::of(&client, count).0);
        admin.mailboxes.shards[shard].put(Mail::Kick(client));
    }
    Ok(Json(Kicked { kicked }))
}

/// The Keep Alive of a connection
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(in crate::admin) struct KeepAlive {
    /// Seconds. 0, and more than `session.keep_alive_set_max`, stand for that maximum.
    interval: u16,
}

/// Change the Keep Alive of a client's connection, without telling the client
#[utoipa::path(put, path = "/api/v1/clients/{id}/keepalive", tag = "clients",
    params(("id" = String, Path, description = "A ClientId, or `principal/ClientId`"), RealmQuery, NodeQuery),
    request_body = KeepAlive,
    responses((status = OK, body = KeepAlive)))]
pub(in crate::admin) async fn keep_alive(
    State(admin): Shared,
    Path(id): Path<String>,
    UrlQuery(realm): UrlQuery<RealmQuery>,
    Body(KeepAlive { interval }): Body<KeepAlive>,
) -> Result<Json<KeepAlive>, ApiError> {
    if !admin.shared.changes_keep_alives() {
        return Err(ApiError::new(StatusCode::CONFLICT, "session.keep_alive_set_max is 0s"));
    }
    let (views, _) = admin.some_clients(Query::ClientsOf(realm.filter(&id), usize::MAX)).await?;
    let count = u16::try_from(admin.mailboxes.shards.len()).expect("shards are counted in 16 bits");
    let mut granted = None;
    for ClientView { client, .. } in views {
        let ShardIndex(shard) = ShardIndex::of(&client, count);
        let (reply, answer) = tokio::sync::oneshot::channel();
        let reply = Box::new(move |secs| _ = reply.send(secs));
        admin.mailboxes.shards[usize::from(shard)].put(Mail::KeepAlive(client, interval, reply));
        granted = granted.or(answer.await.ok().flatten());
    }
    let absent = || ApiError::new(StatusCode::NOT_FOUND, format!("client '{id}' is not connected"));
    granted.map(|interval| Json(KeepAlive { interval })).ok_or_else(absent)
}

impl Admin {
    /// The connections that all shards give for a query, and the number of all that pass it.
    pub(in crate::admin) async fn some_clients(
        &self,
        query: Query,
    ) -> Result<(Vec<ClientView>, usize), ApiError> {
        let (mut views, mut total) = (Vec::new(), 0);
        for answer in self.ask(query).await? {
            if let Answer::SomeClients(some, count) = answer {
                views.extend(some);
                total += count;
            }
        }
        Ok((views, total))
    }
}
