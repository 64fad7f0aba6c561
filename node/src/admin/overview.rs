//! `GET /api/v1/overview`: what the dashboard's first page shows, of one node or of all.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use axum::extract::{Query as UrlQuery, State};
use axum::http::Method;
use axum::{Extension, Json};
use serde::{Deserialize, Serialize};
use tokio::sync::Mutex;
use utoipa::{IntoParams, ToSchema};
use verge_broker_core::shard::api::{ClientView, HandoverView, Query, Side};
use verge_model::NodeId;
use verge_runtime::clock::{instant, rfc3339, wall};
use verge_service::admin::guard::Caller;
use verge_service::admin::page::ApiError;
use verge_service::admin::remote::Call;

use super::mesh_wide::{GATHER_TIMEOUT, NodeQuery, ScopeQuery};
use super::{Admin, Shared};
use crate::mesh::view::{MemberView, Position};

/// Vehicles of one answer, shared among the nodes.
const VEHICLES_MAX: usize = 2_000;

/// An answer has one V2X warning for so many of those.
const VEHICLES_A_HAZARD: usize = 4;

/// Links of one node: all of them would grow with the square of the mesh.
const LINKS_MAX: usize = 12;

/// Most arrivals of one node, and their greatest age.
const ARRIVALS: (usize, Duration) = (20, Duration::from_secs(30));

/// How long the mesh's overview serves all callers, and how much longer for each node. The dashboard's `mesh.js` has the same.
const FRESH: (Duration, Duration) = (Duration::from_millis(900), Duration::from_millis(15));

/// The last overview of the mesh. Its lock lets one caller ask the nodes while others wait.
#[derive(Default)]
pub(super) struct Cache(Mutex<Option<(Instant, Overview)>>);

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct SampleQuery {
    /// Most vehicles of this node.
    vehicles: Option<usize>,
}

#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub(super) struct Overview {
    /// When it was made, in milliseconds since 1970.
    at_ms: u64,
    /// The node that made it.
    node_id: String,
    nodes: Vec<NodeOverview>,
}

#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
struct NodeOverview {
    node_id: String,
    role: Option<String>,
    region: Option<String>,
    position: Option<Position>,
    /// `alive`, `suspect`, `down` or `left`.
    state: String,
    draining: bool,
    /// Why it gave no status.
    error: Option<String>,
    /// `null` for a cloud node.
    status: Option<NodeStatus>,
}

#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
struct NodeStatus {
    at_ms: u64,
    clients: u64,
    sessions: u64,
    subscriptions: usize,
    /// Messages from clients since the node started.
    received: u64,
    /// Messages to clients since then.
    sent: u64,
    /// Deliveries that were dropped since then.
    dropped: u64,
    /// Messages that wait for sessions.
    queued: u64,
    /// Messages that wait for other nodes.
    forward_pending: u64,
    /// Rows that wait for sinks, webhooks and bridges.
    outbox_rows: u64,
    /// Messages that wait for the cloud tier.
    #[serde(default)]
    uplink_pending: u64,
    links_up: usize,
    links_down: usize,
    /// Broken links first, then those with the shortest round trip.
    links: Vec<PeerLink>,
    /// Connected clients that have reported a position.
    vehicles_total: usize,
    /// A sample of them.
    vehicles: Vec<Vehicle>,
    /// The latest sessions that came from other nodes.
    handovers: Vec<Arrival>,
    warnings: Vec<String>,
    /// A sample of its V2X warnings.
    #[serde(default)]
    hazards: Vec<super::warnings::Warning>,
}

#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
struct PeerLink {
    peer: String,
    /// `up`, `relayed` or `down`.
    state: String,
    rtt_ms: Option<f64>,
}

#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
struct Vehicle {
    client: String,
    lat: f64,
    lon: f64,
}

#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
struct Arrival {
    client: String,
    from: String,
    to: String,
    began_at: String,
    served_after_ms: Option<u64>,
}

/// Nodes with their counts, links, vehicles and latest handovers
#[utoipa::path(get, path = "/api/v1/overview", tag = "mesh", params(ScopeQuery, SampleQuery, NodeQuery),
    responses((status = OK, body = Overview)))]
pub(super) async fn overview(
    State(admin): Shared,
    Extension(caller): Extension<Caller>,
    UrlQuery(scope): UrlQuery<ScopeQuery>,
    UrlQuery(sample): UrlQuery<SampleQuery>,
) -> Result<Json<Overview>, ApiError> {
    if !scope.is_mesh() {
        let status =
            status(&admin, sample.vehicles.unwrap_or(usize::MAX).min(VEHICLES_MAX)).await?;
        let own = admin
            .mesh
            .load()
            .members
            .iter()
            .find(|it| it.is_self)
            .map(|it| node(it, Some(Ok(status))));
        return Ok(Json(Overview::of(&admin, own.into_iter().collect())));
    }
    caller.may_ask_peers()?;
    let mut cached = admin.dashboard.overview.0.lock().await;
    if let Some((_, overview)) = cached.as_ref().filter(|(until, _)| instant() < *until) {
        return Ok(Json(overview.clone()));
    }
    let overview = of_mesh(&admin).await?;
    let fresh = FRESH.0 + FRESH.1 * u32::try_from(overview.nodes.len()).unwrap_or(0);
    *cached = Some((instant() + fresh, overview.clone()));
    Ok(Json(overview))
}

impl Admin {
    /// Messages received, sent and dropped since the start.
    pub(super) fn message_totals(&self) -> [u64; 3] {
        let counters = self.shared.counters.snapshot();
        let dropped = counters.dropped_qos0.values().flatten().sum::<u64>()
            + self.shared.ledger.snapshot().dropped.values().sum::<u64>();
        [counters.received.iter().sum(), counters.sent.iter().sum(), dropped]
    }

    /// What waits for other nodes, the cloud tier and the rules' destinations.
    pub(super) fn outbound_backlog(&self) -> u64 {
        let forward: u64 = self.mesh.load().custody.iter().map(|held| held.messages).sum();
        forward
            + self.rules.backlogs().iter().map(|it| it.rows).sum::<u64>()
            + self.uplink_pending()
    }

    pub(super) fn uplink_pending(&self) -> u64 {
        let log = verge_storage::LogKey::Outbox {
            stream: verge_broker_core::topic_policy::UPLINK_STREAM,
        };
        self.store.log_bounds(log).map_or(0, |it| it.len())
    }
}

impl Overview {
    fn of(admin: &Admin, nodes: Vec<NodeOverview>) -> Self {
        Self { at_ms: wall().0, node_id: admin.node.node_id.clone(), nodes }
    }
}

async fn of_mesh(admin: &Admin) -> Result<Overview, ApiError> {
    let mesh = admin.whole_mesh().await;
    let members = mesh.members();
    let share = VEHICLES_MAX / members.iter().filter(|it| it.serves_clients()).count().max(1);
    let share = share.max(1);
    let call = Call::new(&Method::GET, format!("/api/v1/overview?vehicles={share}"));
    let others = admin.gather_in::<Overview>(&mesh, MemberView::is_broker, &call, GATHER_TIMEOUT);
    let (own, (answers, unanswered)) = tokio::join!(status(admin, share), others);
    let answers =
        answers.into_iter().filter_map(|(name, mut it)| Some((name, Ok(it.nodes.pop()?.status?))));
    let mut all: BTreeMap<_, _> =
        answers.chain(unanswered.into_iter().map(|it| (it.node_id, Err(it.reason)))).collect();
    all.insert(admin.node.node_id.clone(), Ok(own?));
    Ok(Overview::of(
        admin,
        members.into_iter().map(|it| node(it, all.remove(&it.node_id))).collect(),
    ))
}

fn node(member: &MemberView, status: Option<Result<NodeStatus, String>>) -> NodeOverview {
    NodeOverview {
        node_id: member.node_id.clone(),
        role: member.role.clone(),
        region: member.region.clone(),
        position: member.position.map(Position::from),
        state: member.state.to_owned(),
        draining: member.draining,
        error: status.as_ref().and_then(|it| it.as_ref().err().cloned()),
        status: status.and_then(Result::ok),
    }
}

async fn status(admin: &Admin, vehicles_max: usize) -> Result<NodeStatus, ApiError> {
    let (counts, handovers) = (admin.counts().await?, admin.handover_views().await?);
    let (positioned, vehicles_total) = admin.some_clients(Query::Positioned(vehicles_max)).await?;
    let (mesh, [received, sent, dropped]) = (admin.mesh.load(), admin.message_totals());
    let mut peers =
        Vec::from_iter(mesh.members.iter().filter(|it| is_meant_to_be_linked(admin, it)));
    // Among many units some are always off, and must not hide a broken link to a node that is up.
    peers.sort_by_key(|it| !it.is_alive());
    let mut links: Vec<PeerLink> = peers.into_iter().map(link).collect();
    let links_down = links.iter().filter(|link| link.state == "down").count();
    let links_up = links.len() - links_down;
    links.sort_by(|a, b| a.rtt_ms.unwrap_or(-1.0).total_cmp(&b.rtt_ms.unwrap_or(-1.0)));
    links.truncate(LINKS_MAX);
    let vehicle = |view: ClientView| {
        let degrees = view.position?.degrees();
        Some(Vehicle { client: view.client.to_string(), lat: degrees.lat, lon: degrees.lon })
    };
    let now = wall();
    let is_arrival =
        |it: &HandoverView| it.side == Side::Taking && now.since(it.began_at) < ARRIVALS.1;
    let mut arrivals: Vec<_> = handovers.into_iter().filter(is_arrival).collect();
    // One arrival pulls every open log segment of its session. The latest is at the node it left.
    arrivals.sort_by_key(|view| (view.client.clone(), view.claim, Reverse(view.fragment.epoch)));
    arrivals.dedup_by_key(|view| (view.client.clone(), view.claim));
    arrivals.retain(|view| view.from != view.to);
    arrivals.sort_by_key(|view| Reverse(view.began_at));
    let arrival = |view: HandoverView| Arrival {
        client: view.client.to_string(),
        from: mesh.name_of(view.from),
        to: mesh.name_of(view.to),
        began_at: rfc3339(view.began_at),
        served_after_ms: view.served_after.map(super::sessions::handovers::millis),
    };
    Ok(NodeStatus {
        at_ms: now.0,
        clients: counts.connected,
        sessions: counts.sessions,
        subscriptions: admin.subscription_count().await?,
        received,
        sent,
        dropped,
        queued: counts.held,
        forward_pending: mesh.custody.iter().map(|held| held.messages).sum(),
        outbox_rows: admin.rules.backlogs().iter().map(|backlog| backlog.rows).sum(),
        uplink_pending: admin.uplink_pending(),
        links_up,
        links_down,
        links,
        vehicles_total,
        vehicles: positioned.into_iter().filter_map(vehicle).take(vehicles_max).collect(),
        handovers: arrivals.into_iter().take(ARRIVALS.0).map(arrival).collect(),
        warnings: admin.warnings(),
        hazards: super::warnings::sample(admin, vehicles_max.div_ceil(VEHICLES_A_HAZARD)),
    })
}

/// A leaf has no links to other regions.
fn is_meant_to_be_linked(admin: &Admin, member: &MemberView) -> bool {
    let is_peer = || {
        let node = member.node_id.parse::<NodeId>();
        node.is_ok_and(|node| admin.shared.peers().binary_search(&node.key()).is_ok())
    };
    let is_near = member.linked || member.region.as_ref() == Some(&admin.node.region);
    !member.is_self && member.state != "left" && (is_near || !member.serves_clients() || is_peer())
}

fn link(member: &MemberView) -> PeerLink {
    let is_relayed = member.via.fast.is_some() || member.via.bulk.is_some();
    let state = match (member.linked, is_relayed) {
        (false, _) => "down",
        (true, true) => "relayed",
        (true, false) => "up",
    };
    let rtt_ms = member.links.first().filter(|_| member.linked).map(|link| link.rtt_ms);
    PeerLink { peer: member.node_id.clone(), state: state.to_owned(), rtt_ms }
}
