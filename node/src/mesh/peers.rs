//! Links to other nodes and their lag, as the admin API shows them.

use std::net::SocketAddr;

use serde::Serialize;
use utoipa::ToSchema;
use verge_mesh::{LaneInfo, LinkInfo};
use verge_mesh_proto::{Lane, LinkKind, PeerSnapshot};
use verge_model::{Now, UnixMillis};
use verge_runtime::clock::rfc3339;

/// A link that is up.
#[derive(Debug, Clone, PartialEq, Serialize, ToSchema)]
pub(crate) struct LinkView {
    /// `fast` or `bulk`.
    pub kind: &'static str,
    /// Where it leads.
    #[schema(value_type = String)]
    pub addr: SocketAddr,
    /// Whether this node dialled.
    pub dialled: bool,
    /// Since when it is up.
    pub since: String,
    /// The round trip as estimated now, in milliseconds.
    pub rtt_ms: f64,
    /// Packets sent.
    pub sent_packets: u64,
    /// Their bytes, with those of UDP and IP.
    pub sent_bytes: u64,
    /// Of those packets, those that were lost.
    pub lost_packets: u64,
    /// Bytes that may be in flight now.
    pub congestion_window: u64,
    /// Bytes that wait for QUIC on its lanes.
    pub queued_bytes: usize,
    /// Its lanes, the more urgent one first.
    pub lanes: Vec<LaneView>,
}

/// A lane of a link.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, ToSchema)]
pub(crate) struct LaneView {
    /// `safety`, `control`, `telemetry` or `bulk`.
    pub lane: &'static str,
    /// Bytes that wait for QUIC.
    pub queued_bytes: usize,
    /// Frames handed to QUIC.
    pub sent_frames: u64,
    /// Bytes of them.
    pub sent_bytes: u64,
    /// Frames from the peer.
    pub received_frames: u64,
    /// Bytes of them.
    pub received_bytes: u64,
}

/// The common peers by way of which links lead to a node that this one does not reach itself.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, ToSchema)]
pub(crate) struct ViaView {
    /// That of the fast link.
    pub fast: Option<String>,
    /// That of the bulk link.
    pub bulk: Option<String>,
}

/// How far a peer is behind this node.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, ToSchema)]
pub(crate) struct LagView {
    /// Route operations of this node that it has not acknowledged; `null`: it gets none.
    pub route_operations: Option<u64>,
    /// Session registry entries it is a home of and has not acknowledged.
    pub registry_entries: u64,
}

impl LinkView {
    /// Of a link at a moment.
    #[must_use]
    pub(crate) fn of(link: &LinkInfo, now: Now) -> Self {
        let up_for = u64::try_from(link.age.as_millis()).unwrap_or(u64::MAX);
        Self {
            kind: kind_name(link.kind),
            addr: link.addr,
            dialled: link.dialled,
            since: rfc3339(UnixMillis(now.wall.0.saturating_sub(up_for))),
            rtt_ms: link.rtt.as_micros() as f64 / 1_000.0,
            sent_packets: link.sent_packets,
            sent_bytes: link.sent_bytes,
            lost_packets: link.lost_packets,
            congestion_window: link.congestion_window,
            queued_bytes: link.queued_bytes,
            lanes: link.lanes.iter().map(LaneView::of).collect(),
        }
    }
}

impl LaneView {
    fn of(info: &LaneInfo) -> Self {
        Self {
            lane: lane_name(info.lane),
            queued_bytes: info.queued_bytes,
            sent_frames: info.sent.frames,
            sent_bytes: info.sent.bytes,
            received_frames: info.received.frames,
            received_bytes: info.received.bytes,
        }
    }
}

impl ViaView {
    /// Of a peer with a link.
    #[must_use]
    pub(crate) fn of(peer: &PeerSnapshot) -> Self {
        let [fast, bulk] = peer.via.each_ref().map(|via| via.as_ref().map(ToString::to_string));
        Self { fast, bulk }
    }
}

impl LagView {
    /// Of a peer with a link.
    #[must_use]
    pub(crate) fn of(peer: &PeerSnapshot) -> Self {
        Self { route_operations: peer.route_lag, registry_entries: peer.registry_lag }
    }
}

fn kind_name(kind: LinkKind) -> &'static str {
    match kind {
        LinkKind::Fast => "fast",
        LinkKind::Bulk => "bulk",
    }
}

fn lane_name(lane: Lane) -> &'static str {
    match lane {
        Lane::Safety => "safety",
        Lane::Control => "control",
        Lane::Telemetry => "telemetry",
        Lane::Bulk => "bulk",
    }
}
