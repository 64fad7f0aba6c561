//! `/api/v1/traces/{client}`: follows the packets of one client, at every node, for a while.

mod summary;

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use axum::extract::{Path, Query, State};
use axum::http::{Method, StatusCode, Uri};
use axum::{Extension, Json};
use parking_lot::{Mutex, RwLock};
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};
use verge_broker_core::shard::api::ClientFilter;
use verge_model::{ClientKey, UnixMillis};
use verge_mqtt_proto::{DecodeLimits, ProtocolVersion, decode};
use verge_runtime::clock::wall;
use verge_service::admin::guard::{Caller, Standing};
use verge_service::admin::page::ApiError;
use verge_service::admin::remote::Call;

use super::ledger_mesh::Unanswered;
use super::mesh_wide::without;
use super::{Admin, Shared};

/// Clients that are traced at once.
const TRACES_MAX: usize = 16;

/// The latest packets that a trace keeps.
const PACKETS_MAX: usize = 200;

const SECONDS_MAX: u64 = 600;

/// The traces of a node. Shards record into them.
#[derive(Default)]
pub struct PacketTraces {
    /// Whether one may be running. It spares shards the lock.
    is_any: AtomicBool,
    /// By the name that the operator gave. One that has ended stays until its place is needed.
    traces: RwLock<BTreeMap<String, Recording>>,
    next_seq: AtomicU64,
}

struct Recording {
    until: UnixMillis,
    packets: Mutex<VecDeque<TracedPacket>>,
}

/// Which way a packet went.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum Direction {
    /// From the client.
    In,
    /// To the client.
    Out,
}

#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
struct TracedPacket {
    node: String,
    /// Unique at that node.
    seq: u64,
    at_ms: u64,
    direction: Direction,
    /// The packet's type, or `CLOSE` for the end of the connection.
    packet: String,
    /// Its main fields. It never has a password or authentication data.
    summary: String,
}

#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(super) struct PacketTrace {
    /// Whether packets are still recorded.
    active: bool,
    /// The latest packets, the oldest first.
    items: Vec<TracedPacket>,
    unanswered: Vec<Unanswered>,
}

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct SpanQuery {
    /// How long to record; 60 if left out.
    #[param(minimum = 1, maximum = 600)]
    seconds: Option<u64>,
}

impl PacketTraces {
    #[inline]
    pub(crate) fn is_any(&self) -> bool {
        self.is_any.load(Ordering::Relaxed)
    }

    /// Whether a running trace names this client.
    pub(crate) fn wants(&self, client: &ClientKey) -> bool {
        let (traces, now) = (self.traces.read(), wall());
        let mut running = traces.iter().filter(|(_, trace)| now < trace.until).peekable();
        // Under the lock, so that a trace that starts sets it afterwards.
        if running.peek().is_none() {
            self.is_any.store(false, Ordering::Relaxed);
        }
        running.any(|(name, _)| ClientFilter::is_name_of(name, client))
    }

    /// Records the whole packets at the start of `bytes`.
    pub(crate) fn record(
        &self,
        client: &ClientKey,
        direction: Direction,
        (mut bytes, version): (&[u8], ProtocolVersion),
        now: UnixMillis,
    ) {
        let limits = DecodeLimits { packet_bytes_max: usize::MAX, topic_levels_max: usize::MAX };
        while let Ok(Some((packet, used))) = decode(bytes, version, &limits) {
            let name = format!("{:?}", packet.packet_type()).to_uppercase();
            self.push(client, direction, (&name, &summary::of(&packet)), now);
            bytes = &bytes[used..];
        }
    }

    pub(crate) fn record_end(&self, client: &ClientKey, now: UnixMillis) {
        self.push(client, Direction::Out, ("CLOSE", "the connection ended"), now);
    }

    fn push(
        &self,
        client: &ClientKey,
        direction: Direction,
        (packet, summary): (&str, &str),
        now: UnixMillis,
    ) {
        let traces = self.traces.read();
        let running = traces.iter().filter(|(_, trace)| now < trace.until);
        for (_, trace) in running.filter(|(name, _)| ClientFilter::is_name_of(name, client)) {
            let mut packets = trace.packets.lock();
            if packets.len() == PACKETS_MAX {
                packets.pop_front();
            }
            let (seq, node) = (self.next_seq.fetch_add(1, Ordering::Relaxed), String::new());
            let (packet, summary) = (packet.to_owned(), summary.to_owned());
            packets.push_back(TracedPacket { node, seq, at_ms: now.0, direction, packet, summary });
        }
    }

    fn start(&self, name: &str, span: Duration) -> Result<(), ApiError> {
        let (mut traces, now) = (self.traces.write(), wall());
        traces.remove(name);
        if traces.len() >= TRACES_MAX {
            traces.retain(|_, trace| now < trace.until);
        }
        if traces.len() >= TRACES_MAX {
            return Err(ApiError::new(
                StatusCode::CONFLICT,
                format!("{TRACES_MAX} clients are traced already"),
            ));
        }
        traces.insert(name.to_owned(), Recording { until: now + span, packets: Mutex::default() });
        self.is_any.store(true, Ordering::Relaxed);
        Ok(())
    }
}

/// Start recording a client's packets at every node
#[utoipa::path(put, path = "/api/v1/traces/{client}", tag = "clients",
    params(("client" = String, Path, description = "A ClientId, or `principal/ClientId`"), SpanQuery),
    responses((status = OK, body = PacketTrace)))]
pub(super) async fn start(
    State(admin): Shared,
    Extension(caller): Extension<Caller>,
    uri: Uri,
    Path(client): Path<String>,
    Query(query): Query<SpanQuery>,
) -> Result<Json<PacketTrace>, ApiError> {
    let seconds = Some(query.seconds.unwrap_or(60)).filter(|it| (1..=SECONDS_MAX).contains(it));
    let seconds =
        seconds.ok_or_else(|| ApiError::invalid(format!("seconds: 1 to {SECONDS_MAX}")))?;
    admin.traces.start(&client, Duration::from_secs(seconds))?;
    Ok(everywhere(&admin, &caller, (Method::PUT, uri), &client).await)
}

/// The latest packets of a traced client, from all nodes
#[utoipa::path(get, path = "/api/v1/traces/{client}", tag = "clients",
    params(("client" = String, Path)), responses((status = OK, body = PacketTrace)))]
pub(super) async fn packets(
    State(admin): Shared,
    Extension(caller): Extension<Caller>,
    uri: Uri,
    Path(client): Path<String>,
) -> Json<PacketTrace> {
    everywhere(&admin, &caller, (Method::GET, uri), &client).await
}

/// Stop a trace, and discard its packets
#[utoipa::path(delete, path = "/api/v1/traces/{client}", tag = "clients",
    params(("client" = String, Path)), responses((status = OK, body = PacketTrace)))]
pub(super) async fn stop(
    State(admin): Shared,
    Extension(caller): Extension<Caller>,
    uri: Uri,
    Path(client): Path<String>,
) -> Json<PacketTrace> {
    admin.traces.traces.write().remove(&client);
    everywhere(&admin, &caller, (Method::DELETE, uri), &client).await
}

/// Repeats an operator's request at all other nodes, and merges their traces with this node's.
async fn everywhere(
    admin: &Admin,
    caller: &Caller,
    (method, uri): (Method, Uri),
    client: &str,
) -> Json<PacketTrace> {
    let (others, unanswered) = match caller.standing {
        Standing::Trusted => {
            admin.gather::<PacketTrace>(&Call::new(&method, without(&uri, &["node"]))).await
        }
        Standing::Peer | Standing::Stranger => <_>::default(),
    };
    let mut all = PacketTrace { active: false, items: Vec::new(), unanswered };
    if let Some(own) = admin.traces.traces.read().get(client) {
        let here = |packet: &TracedPacket| TracedPacket {
            node: admin.node.node_id.clone(),
            ..packet.clone()
        };
        (all.active, all.items) =
            (wall() < own.until, own.packets.lock().iter().map(here).collect());
    }
    for (_, trace) in others {
        all.active |= trace.active;
        all.items.extend(trace.items);
    }
    all.items.sort_by_key(|packet| packet.at_ms);
    all.items.drain(..all.items.len().saturating_sub(PACKETS_MAX));
    Json(all)
}
