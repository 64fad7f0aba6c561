//! The latest snapshot of the mesh, published by the mesh thread for other threads.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use verge_broker_core::hub::BuddyView;
use verge_broker_types::report::Metric;
use verge_mesh::{LinkInfo, LinkStats};
use verge_mesh_proto::regions::{BEYOND, region_key};
use verge_mesh_proto::{
    Counters, CustodySnapshot, MemberSnapshot, MemberState, NodeInfo, PeerSnapshot, Service,
};
use verge_model::{LatLon, Millis, NodeKey, Now, Role, UnixMillis};
use verge_runtime::clock::rfc3339;

use super::peers::{LagView, LinkView, ViaView};

/// A node of the mesh.
#[derive(Debug, Clone, Default, PartialEq, Serialize, ToSchema)]
pub(crate) struct MemberView {
    /// Its name.
    pub node_id: String,
    /// `rsu`, `regional` or `cloud`, once it said so.
    pub role: Option<String>,
    /// Its region, once it said so.
    pub region: Option<String>,
    /// Where it stands.
    #[schema(value_type = Option<Position>)]
    pub position: Option<LatLon>,
    /// `alive`, `suspect` (it does not answer, and is asked whether it lives), `down` or `left`.
    pub state: &'static str,
    /// Since when; `null`: since before this node started.
    pub since: Option<String>,
    /// Where peers reach it.
    #[schema(value_type = Option<String>)]
    pub mesh_addr: Option<SocketAddr>,
    /// Where clients connect.
    pub listeners: Vec<String>,
    /// Its admin API.
    #[schema(value_type = Option<String>)]
    pub admin: Option<SocketAddr>,
    /// Its boot counter.
    pub incarnation: Option<u32>,
    /// Whether it is being emptied: it takes no clients.
    pub draining: bool,
    /// Whether it has as many clients as it takes.
    pub full: bool,
    /// Clients connected to it, about.
    pub clients: Option<u32>,
    /// Whether this is the node that answers.
    pub is_self: bool,
    /// Whether both links to it are up.
    pub linked: bool,
    /// The links to it that are up.
    pub links: Vec<LinkView>,
    /// By way of whom the others lead.
    pub via: ViaView,
    /// How far it is behind this node.
    pub lag: LagView,
    /// Messages waiting for it.
    pub forward_pending: u64,
}

impl MemberView {
    /// The answering node.
    #[must_use]
    pub(crate) fn of_self(info: &NodeInfo, service: Service) -> Self {
        // A node without links has no address.
        let mesh_addr = (info.mesh_addr.port() != 0).then_some(info.mesh_addr);
        let state = MemberState::Alive.as_str();
        Self { is_self: true, state, mesh_addr, ..Self::of_info(info) }.serving(service)
    }

    /// Another node, with what is known of it as a peer and the links to it.
    fn of_member(
        member: &MemberSnapshot,
        peer: Option<&PeerSnapshot>,
        links: &[LinkInfo],
        seen: &Seen<'_>,
    ) -> Self {
        let base = member.info.as_ref().map(Self::of_info).unwrap_or_default();
        Self {
            node_id: member.node_id.to_string(),
            mesh_addr: Some(member.addr),
            state: member.state.as_str(),
            since: member.since.map(|since| seen.stamp(since)),
            linked: peer.is_some_and(|peer| peer.fast && peer.bulk),
            links: links.iter().map(|link| LinkView::of(link, seen.now)).collect(),
            via: peer.map(ViaView::of).unwrap_or_default(),
            lag: peer.map(LagView::of).unwrap_or_default(),
            ..match member.service {
                Some(service) => base.serving(service),
                None => base,
            }
        }
    }

    fn serving(self, service: Service) -> Self {
        let Service { draining, full, clients } = service;
        Self { draining, full, clients: Some(clients), ..self }
    }

    fn of_info(info: &NodeInfo) -> Self {
        Self {
            node_id: info.node_id.to_string(),
            role: Some(info.role.to_string()),
            region: Some(info.region.clone()),
            position: info.position,
            mesh_addr: Some(info.mesh_addr),
            listeners: info.listeners.clone(),
            admin: info.admin,
            incarnation: Some(info.incarnation),
            ..Self::default()
        }
    }

    /// Whether it is believed alive.
    #[must_use]
    pub(crate) fn is_alive(&self) -> bool {
        self.state == MemberState::Alive.as_str() || self.state == MemberState::Suspect.as_str()
    }

    /// Whether it is not of the cloud tier, as far as it has said.
    pub(crate) fn is_broker(&self) -> bool {
        self.role.as_deref() != Some(Role::Cloud.as_str())
    }

    /// Whether clients may connect to it.
    #[must_use]
    pub(crate) fn serves_clients(&self) -> bool {
        self.role.as_deref().is_some_and(|role| role != Role::Cloud.as_str())
            && !self.listeners.is_empty()
    }
}

/// All of the mesh.
#[derive(Debug, Clone, Default)]
pub(crate) struct MeshView {
    /// Its nodes, the answering one included, by name.
    pub members: Vec<MemberView>,
    /// Names by key.
    pub names: BTreeMap<NodeKey, String>,
    /// What the mesh core counted.
    pub counters: Counters,
    /// What the links counted.
    pub links: LinkStats,
    /// What this node keeps for other nodes and for regions.
    pub custody: Vec<CustodySnapshot>,
    /// Who has second copies of this node's sessions.
    pub buddy: Option<BuddyView>,
}

/// What a view is made of.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Seen<'a> {
    /// The other members.
    pub members: &'a [MemberSnapshot],
    /// Those with a link.
    pub peers: &'a [PeerSnapshot],
    /// The links, by peer.
    pub links: &'a [LinkInfo],
    /// How this node serves.
    pub service: Service,
    /// Now.
    pub now: Now,
}

impl Seen<'_> {
    /// A moment of the node's monotonic clock, as people read it.
    fn stamp(&self, at: Millis) -> String {
        let ago = self.now.mono.since(at).as_millis();
        rfc3339(UnixMillis(self.now.wall.0.saturating_sub(u64::try_from(ago).unwrap_or(0))))
    }
}

impl MeshView {
    /// The view of a node.
    #[must_use]
    pub(crate) fn new(
        own: &NodeInfo,
        seen: Seen<'_>,
        counters: Counters,
        links: LinkStats,
    ) -> Self {
        let peers: BTreeMap<_, _> = seen.peers.iter().map(|peer| (&peer.node_id, peer)).collect();
        let pairs = seen.links.chunk_by(|one, other| one.peer == other.peer);
        let pairs: BTreeMap<_, _> = pairs.map(|pair| (&pair[0].peer, pair)).collect();
        let others = seen.members.iter().map(|member| {
            let links = pairs.get(&member.node_id).copied().unwrap_or_default();
            MemberView::of_member(member, peers.get(&member.node_id).copied(), links, &seen)
        });
        let mut views: Vec<_> = others.chain([MemberView::of_self(own, seen.service)]).collect();
        views.sort_by(|a, b| a.node_id.cmp(&b.node_id));
        let names = seen.members.iter().map(|member| &member.node_id).chain([&own.node_id]);
        let names = names.map(|node| (node.key(), node.to_string()));
        // Where a node stands, a region may: among routes, and for whom something is kept.
        let infos = seen.members.iter().filter_map(|member| member.info.as_ref());
        let regions =
            infos.map(|info| (region_key(&info.region), format!("region {}", info.region)));
        let beyond = [(BEYOND, "other regions".to_owned())];
        let names = regions.chain(beyond).chain(names).collect();
        Self { members: views, names, counters, links, custody: Vec::new(), buddy: None }
    }

    /// The same, with what this node keeps for others, whether a link leads there or not.
    #[must_use]
    pub(crate) fn with_custody(mut self, custody: Vec<CustodySnapshot>) -> Self {
        for held in &custody {
            let name = self.name_of(held.peer);
            if let Ok(at) = self.members.binary_search_by(|member| member.node_id.cmp(&name)) {
                self.members[at].forward_pending += held.messages;
            }
        }
        self.custody = custody;
        self
    }

    /// The same with the logs of regions. At a leaf, that of all regions holds what goes to its servers.
    pub(crate) fn with_region_custody(mut self, logs: Vec<CustodySnapshot>, is_leaf: bool) -> Self {
        if is_leaf {
            self.names.insert(BEYOND, "regional nodes".to_owned());
        }
        self.custody.extend(logs);
        self
    }

    /// Whether a key stands for a region, or for all others.
    pub(crate) fn is_region(&self, key: NodeKey) -> bool {
        let mut regions = self.members.iter().filter_map(|member| member.region.as_deref());
        key == BEYOND || regions.any(|region| region_key(region) == key)
    }

    /// A node's name, or its key while the name is not known.
    #[must_use]
    pub(crate) fn name_of(&self, node: NodeKey) -> String {
        self.names.get(&node).cloned().unwrap_or_else(|| node.to_string())
    }

    /// The mesh as metrics.
    #[must_use]
    pub(crate) fn metrics(&self) -> Vec<Metric> {
        let Self { counters: core, links, .. } = self;
        let table = [
            ("mesh_frames_total", "Frames taken from peers", core.frames),
            (
                "mesh_frames_stray_total",
                "Frames on links that are not established",
                core.frames_stray,
            ),
            ("mesh_violations_total", "Peers closed for breaking the protocol", core.violations),
            ("mesh_refusals_total", "Greetings refused", core.refusals),
            (
                "mesh_route_log_operations",
                "Changes of this node's routes that are kept, since some peer may lack them",
                core.route_operations_kept,
            ),
            ("mesh_registry_entries", "Session registry entries at this node", core.entries),
            (
                "mesh_routes_covered",
                "Filters over the route limit that are announced as a wider filter",
                core.routes_covered,
            ),
            (
                "mesh_routes_untold",
                "Filters over the route limit with no wider one: peers send nothing for them",
                core.routes_untold,
            ),
            (
                "mesh_border_logs",
                "Log segments of sessions that left the region, waiting for messages in transit",
                core.sweeps_awaited,
            ),
            (
                "mesh_border_logs_given_up_total",
                "Sweeps that ended while a node was unreachable",
                core.sweeps_given_up,
            ),
            ("mesh_wills_kept", "Wills kept for clients of other nodes", core.wills_kept),
            (
                "mesh_wills_refused_total",
                "Wills of other nodes' clients for which there was no room",
                core.wills_refused,
            ),
            (
                "mesh_wills_published_total",
                "Wills published for nodes that are dead",
                core.wills_published,
            ),
            ("link_dials_total", "Dials begun", links.dials),
            ("link_dials_failed_total", "Dials that gave no link", links.dials_failed),
            ("link_ups_total", "Links that came up", links.ups),
            ("link_downs_total", "Links that went down", links.downs),
            ("link_frames_sent_total", "Frames handed to links", links.frames_sent),
            (
                "link_frame_bytes_sent_total",
                "Bytes of frames handed to links",
                links.frame_bytes_sent,
            ),
            ("link_frames_received_total", "Frames received from links", links.frames_received),
            (
                "link_frame_bytes_received_total",
                "Bytes of frames received from links",
                links.frame_bytes_received,
            ),
            (
                "link_frames_full_total",
                "Frames refused because their stream was full",
                links.frames_full,
            ),
            ("link_datagrams_sent_total", "Datagrams handed to links", links.datagrams_sent),
            ("link_datagrams_received_total", "Datagrams received", links.datagrams_received),
        ];
        let copies = self.buddy.iter().flat_map(|buddy| {
            [
                (
                    "mesh_copies_whole",
                    "Whether the backup node was sent replicas of all sessions",
                    u64::from(buddy.whole),
                ),
                ("mesh_copies_behind", "Session changes that the backup node lacks", buddy.behind),
            ]
        });
        let metric = |(name, help, value)| Metric { name, help, labels: Vec::new(), value };
        table.into_iter().chain(copies).map(metric).collect()
    }
}

/// A WGS84 position in degrees.
#[derive(Debug, Clone, Copy, Serialize, Deserialize, ToSchema)]
pub(crate) struct Position {
    lat: f64,
    lon: f64,
}

impl From<LatLon> for Position {
    fn from(LatLon { lat, lon }: LatLon) -> Self {
        Self { lat, lon }
    }
}
