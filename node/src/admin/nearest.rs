//! `/api/v1/nearest`: the nodes that a vehicle can use, and their addresses.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use axum::extract::{Query as UrlQuery, State};
use axum::{Extension, Json};
use serde::Deserialize;
use utoipa::IntoParams;
use verge_broker_core::mail::HubMail;
use verge_broker_core::places::advertised::{Advertised, ListenerKind};
use verge_broker_core::places::destinations::Destination;
use verge_broker_core::places::surroundings::{Lookout, Purpose};
use verge_model::{LatLon, Point};
use verge_service::admin::page::ApiError;

use super::views::NearestAnswer;
use super::{Admin, Shared};

/// How often, and how many times, a leaf looks for its server's answer.
const ANSWER_POLL: Duration = Duration::from_millis(20);
const ANSWER_POLLS_MAX: usize = 75;

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct NearestQuery {
    #[param(minimum = -90, maximum = 90)]
    lat: f64,
    #[param(minimum = -180, maximum = 180)]
    lon: f64,
    /// Only listeners of this name.
    listener: Option<String>,
    /// At most so many nodes.
    limit: Option<usize>,
}

/// The address of a request's connection. One that another node passes on has none.
pub(super) type Peer = Option<Extension<SocketAddr>>;

/// Nodes that take clients, the nearest first
#[utoipa::path(get, path = "/api/v1/nearest", tag = "mesh",
    params(NearestQuery),
    responses((status = OK, body = Vec<NearestAnswer>)))]
pub(super) async fn nearest(
    State(admin): Shared,
    peer: Peer,
    UrlQuery(query): UrlQuery<NearestQuery>,
) -> Result<Json<Vec<NearestAnswer>>, ApiError> {
    let from = LatLon::new(query.lat, query.lon).map_err(ApiError::invalid)?;
    let mut nodes = nodes_around(&admin, from, peer, query.listener.as_deref()).await;
    nodes.truncate(query.limit.unwrap_or(usize::MAX));
    Ok(Json(nodes))
}

/// The nodes with a position and a listener that the caller can reach, nearest first. Of two that are as
/// near, the one with fewer clients is first.
pub(super) async fn nodes_around(
    admin: &Admin,
    from: LatLon,
    peer: Peer,
    name: Option<&str>,
) -> Vec<NearestAnswer> {
    let is_from_loopback = peer.is_some_and(|Extension(it)| it.ip().to_canonical().is_loopback());
    let is_named = |it: &&Advertised| {
        name.is_none_or(|name| matches!(&it.kind, ListenerKind::Named(own) if **own == *name))
    };
    let answer = |node: &Destination| {
        let position = node.position?.degrees();
        let listeners = node.listeners_for(is_from_loopback).filter(is_named);
        let answer = NearestAnswer {
            node_id: node.node_id.to_string(),
            role: node.role.to_string(),
            region: node.region.to_string(),
            position,
            distance_m: (position.distance_m(from) * 10.0).round() / 10.0,
            listeners: listeners.map(|it| it.url.to_string()).collect(),
            clients: node.clients,
        };
        (!answer.listeners.is_empty()).then_some((node.node, answer))
    };
    let (told, known) =
        (told_by_server(admin, from.into()).await, admin.shared.places.destinations());
    let by_node =
        BTreeMap::from_iter(told.iter().chain(known.iter().map(|it| &**it)).filter_map(answer));
    let mut nodes = Vec::from_iter(by_node.into_values());
    nodes.sort_by(|a, b| {
        let rest = || (a.clients, &a.node_id).cmp(&(b.clients, &b.node_id));
        a.distance_m.total_cmp(&b.distance_m).then_with(rest)
    });
    nodes
}

/// At a leaf, the nodes that its server names.
async fn told_by_server(admin: &Admin, at: Point) -> Vec<Destination> {
    for _ in (0..ANSWER_POLLS_MAX).filter(|_| admin.shared.is_leaf()) {
        match admin.shared.places.look_around(at, Purpose::List, admin.inner.now().mono) {
            Lookout::Known(answer) => return answer.nodes.clone(),
            Lookout::Ask => admin.mailboxes.hub.send(HubMail::Locate(at)),
            Lookout::Awaited => {}
            Lookout::Unknown => break,
        }
        tokio::time::sleep(ANSWER_POLL).await;
    }
    Vec::new()
}

/// What is wrong for vehicles at this node, or on their way to it.
pub(super) fn warnings(admin: &Admin) -> Vec<String> {
    let unserved = admin.shared.places.unserved(verge_runtime::clock::wall());
    let source = match !admin.shared.extensions.v2x.decoded_topics().is_empty() {
        true => "they must publish CAMs to v2x.topics, or send verge-position",
        false => "set v2x.topics so that CAMs are read, or let them send verge-position",
    };
    let unlocated = (unserved.unlocated > 0).then(|| {
        format!(
            "position: {} $near subscribers have no position and get nothing: {source}",
            unserved.unlocated
        )
    });
    // Anybody may read `/readyz`, so the filter is only logged at debug level.
    let unread = unserved.unread.map(|filter| {
        tracing::debug!(filter, "a $near subscription is outside v2x.topics");
        "position: a client expects V2X messages by $near on topics outside v2x.topics, and misses them; see `verge ctl subscriptions`".to_owned()
    });
    let addresses = admin.listeners.address_problems().into_iter();
    unlocated
        .into_iter()
        .chain(unread)
        .chain(addresses.map(|it| format!("listeners: {it}")))
        .collect()
}
