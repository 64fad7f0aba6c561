//! The mesh protocol core, which a node drives.
//!
//! ```text
//! handle_link_up ──▶ Output::Hello ──(peer)──▶ handle_hello ──▶ established: frames flow
//! handle_frame, handle_datagram, handle_committed, handle_timeout, commands
//!     ──▶ outputs, in order, and at most one Output::Persist a turn
//! handle_link_down ──▶ components drop the link's state and keep the peer's
//! ```
//!
//! | link | `handle_link_up` | `handle_hello` | `handle_frame` | `handle_link_down` |
//! |---|---|---|---|---|
//! | down | handshake | ignored | ignored, counted | - |
//! | handshake | as down, then up | established, or refused: down | ignored, counted | down |
//! | established | as down, then up | protocol error: closed | handled | down |
//!
//! Call `add_routes` with the subscriptions of restored sessions before the first `handle_link_up`.
//! Otherwise peers briefly drop those routes.

pub(crate) mod capacity;
mod change;
pub(crate) mod channels;
mod clocks;
mod commands;
mod confinement;
mod copies;
mod features;
mod first_routes;
mod forget;
mod frames;
mod grants;
mod leaf_commands;
mod leaves;
mod links;
mod moved;
pub(crate) mod neighbours;
mod new_disk;
mod overtaking;
mod relay;
mod relay_pace;
mod routed;
mod settings;
pub(crate) mod starts;
mod sweep;
pub(crate) mod topology;
mod transients;
mod warnings;
mod webhooks;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use smallvec::SmallVec;
use verge_model::{Class, ClientKey, Incarnation, Millis, NodeKey, Now, Role};

pub use self::commands::PeerSnapshot;
pub use self::copies::LogPlace;

use crate::config::{MeshConfig, NodeInfo};
use crate::crdt::routes::{OwnRoutes, Replicas, Speaks};
use crate::crdt::sessions::Registry;
use crate::effects::Effects;
use crate::forward::{Carries, Flushes, Receivers, Senders, Sweeps};
use crate::limits::{
    CLOCK_PERIOD, LOOKUP_PATIENCE, MEMBERS_HEARD_WITHIN, RELAY_PERIOD, REPAIR_PERIOD, WILL_KEEPERS,
};
use crate::membership::Membership;
use crate::output::{LinkKind, Output, Ticket};
use crate::persist::Restored;
use crate::regions::{Regions, region_key};
use crate::settings::Settings;
use crate::wall_clocks::WallClocks;
use crate::wills::Wills;
use crate::wire::Features;
use crate::wire::{RouteHead, Service};

/// One node's part of the mesh. See the [crate] for what it does and [`Output`] for what it asks.
pub struct MeshCore {
    own: NodeInfo,
    /// The address that this node started with. Every handshake of this incarnation carries it.
    first_addr: SocketAddr,
    lookup_timeout: std::time::Duration,
    /// The same, or longer where links are slow.
    lookup_wait: std::time::Duration,
    fx: Effects,
    membership: Membership,
    /// What peers with a link said of themselves on it.
    greeted: BTreeMap<NodeKey, NodeInfo>,
    own_routes: OwnRoutes,
    replicas: Replicas,
    regions: Regions,
    registry: Registry,
    senders: Senders,
    receivers: Receivers,
    carries: Carries,
    flushes: Flushes,
    sweeps: Sweeps,
    /// What the sweep of this node waits for.
    unswept: Vec<sweep::Awaited>,
    wills: Wills,
    wall_clocks: WallClocks,
    settings: Settings,
    new_disks: new_disk::NewDisks,
    moved: moved::Moved,
    /// Only in a node that can take part in a mesh with leaves.
    leaves: Option<Box<leaves::Leaves>>,
    sources: first_routes::Sources,
    starts: starts::Starts,
    reviewed: grants::Reviewed,
    screening: confinement::Screening,
    /// From when a member that was not heard of since the start is taken to be away.
    settled_at: Millis,
    repair_due: Millis,
    /// When peers are told this node's clock; it is looked at with each repair.
    clock_due: Millis,
    counters: Counters,
    /// Peers whose name another node tried to use, and that node's address.
    twins: BTreeMap<NodeKey, SocketAddr>,
    /// Members to which no link leads, by the kind that is missing.
    sought: BTreeMap<(NodeKey, LinkKind), relay::Sought>,
    relay_pace: relay_pace::RelayPace,
    /// When they are looked after next.
    relay_due: Millis,
    /// Whether links may lead by way of others.
    relays: bool,
    /// The number of the last such link that was opened here.
    next_way: u64,
    /// Authenticates such links; without it none is.
    prover: Option<std::sync::Arc<dyn crate::relay_proof::Prover>>,
    /// What this node tells of itself, and what each member told on its last link.
    features: Features,
    peer_features: BTreeMap<NodeKey, Features>,
    warnings: Option<(NodeKey, bytes::Bytes)>,
    /// The same for webhooks.
    for_webhooks: Option<(NodeKey, bytes::Bytes)>,
    channels: std::collections::VecDeque<channels::ChannelEvent>,
    /// How this node serves, as it told the others.
    service: Service,
}

/// What happened since the start, for metrics.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Counters {
    /// Frames taken.
    pub frames: u64,
    /// Frames of a kind this version does not know.
    pub frames_unknown: u64,
    /// Frames and datagrams on links that are not established.
    pub frames_stray: u64,
    /// Peers closed for breaking the protocol.
    pub violations: u64,
    /// Greetings refused.
    pub refusals: u64,
    /// Membership packets for which there was no link.
    pub packets_dropped: u64,
    /// Membership packets that made no sense.
    pub packets_refused: u64,
    /// Registry entries that made no sense.
    pub entries_refused: u64,
    /// Registry entries here.
    pub entries: u64,
    /// Registry entries some home may lack.
    pub entries_dirty: u64,
    /// Forward records too large for a frame, given up.
    pub forwards_oversized: u64,
    /// New owners of sessions, without whose routes something was planned that may still arrive.
    pub flushes_awaited: u64,
    /// Answers of peers that what they had planned has arrived.
    pub flushes_answered: u64,
    /// Logs of sessions that have left the region, and wait for what is on its way between regions.
    pub sweeps_awaited: u64,
    /// Such logs that waited no longer, since a node was away.
    pub sweeps_given_up: u64,
    /// Own route operations that are kept, since some peer may lack them.
    pub route_operations_kept: u64,
    /// Filters of this node, or of a region that it speaks for, that others are told by a wider one.
    pub routes_covered: u64,
    /// Those that others are not told at all.
    pub routes_untold: u64,
    /// Frames passed on between other nodes.
    pub relayed: u64,
    /// Wills kept for clients of other nodes.
    pub wills_kept: u64,
    /// Wills of other nodes' clients for which there was no room.
    pub wills_refused: u64,
    /// Wills published here for nodes that are dead.
    pub wills_published: u64,
}

impl MeshCore {
    /// A core with what was on disk. `seed` decides all its chances.
    #[must_use]
    pub fn new(config: MeshConfig, restored: Restored, now: Now, seed: u64) -> Self {
        let own = config.info();
        let key = own.key();
        let membership = Membership::new(&config, restored.members, now.mono, seed);
        let mut this = Self {
            regions: Regions::new(&own, membership.infos()),
            membership,
            first_addr: own.mesh_addr,
            own_routes: OwnRoutes::new(config.incarnation, Speaks::Node),
            replicas: Replicas::default(),
            registry: Registry::new(key).in_life(config.incarnation),
            senders: Senders::new(config.log_id, config.incarnation),
            receivers: Receivers::default(),
            carries: Carries::default(),
            flushes: Flushes::default(),
            sweeps: Sweeps::new(own.key()),
            unswept: Vec::new(),
            wills: Wills::new(restored.wills),
            wall_clocks: WallClocks::default(),
            lookup_timeout: config.lookup_timeout,
            lookup_wait: config.lookup_timeout,
            fx: Effects::of(key),
            greeted: BTreeMap::new(),
            settled_at: now.mono + MEMBERS_HEARD_WITHIN,
            repair_due: now.mono + REPAIR_PERIOD,
            clock_due: now.mono + CLOCK_PERIOD,
            counters: Counters::default(),
            settings: Settings::default(),
            new_disks: <_>::default(),
            moved: <_>::default(),
            leaves: None,
            sources: <_>::default(),
            starts: <_>::default(),
            reviewed: <_>::default(),
            screening: confinement::Screening::default(),
            twins: BTreeMap::new(),
            sought: BTreeMap::new(),
            relay_pace: <_>::default(),
            relay_due: now.mono + RELAY_PERIOD,
            relays: true,
            next_way: seed,
            prover: None,
            features: Features::ALWAYS,
            warnings: None,
            for_webhooks: None,
            channels: <_>::default(),
            peer_features: BTreeMap::new(),
            service: Service::default(),
            own,
        };
        this.watch_wall_clock(now);
        let Self { regions, membership, fx, .. } = &mut this;
        let routes = regions.restore(membership.infos(), restored.routes, fx);
        for known in routes {
            this.replicas.restore(known.origin, known.head, known.routes, &mut this.fx);
        }
        for link in restored.links {
            this.receivers.restore(link.origin, link.log_id, link.class, link.last);
        }
        for bounds in restored.forward {
            match this.regions.is_region(bounds.peer) {
                true => this.carries.restore(&bounds),
                false => this.senders.restore(bounds),
            }
        }
        for node in Vec::from_iter(this.membership.departed()) {
            this.drop_log_if_departed(node);
        }
        this.registry.restore(restored.registry);
        for info in this.membership.infos().filter(|info| info.region != this.own.region) {
            let is_home = info.role == Role::Regional && this.own.serves_clients();
            this.registry.place_abroad(info.key(), region_key(&info.region), is_home);
        }
        this.refresh_homes();
        this.settle();
        this
    }

    /// The longest round trip of any link as measured now. Look-ups wait for answers from so far
    /// away, within a bound: who is asked too briefly answers with what was true before.
    pub fn note_round_trip(&mut self, longest: std::time::Duration) {
        self.lookup_wait = self.lookup_timeout.max((longest * 3).min(LOOKUP_PATIENCE));
        self.replicas.clocks.note_round_trip(longest);
    }

    /// From now on, the times in [`Output::LateRoutes`] count from so long before the monotonic clock's
    /// zero. That tells the age of a route that is older than the process.
    pub fn time_late_routes_from(&mut self, before_zero: std::time::Duration) {
        self.replicas.clocks.history = before_zero;
    }

    /// The batch of `ticket`, and all before it, is committed.
    pub fn handle_committed(&mut self, ticket: Ticket) {
        self.fx.committed(ticket);
        self.settle();
    }

    /// A deadline of [`MeshCore::poll_timeout`] has passed.
    pub fn handle_timeout(&mut self, now: Now) {
        self.watch_wall_clock(now);
        self.receivers.tell_time(now.mono);
        self.membership.handle_timeout(now.mono, &mut self.fx);
        self.registry.handle_timeout(now.mono, &mut self.fx);
        self.report_offered();
        self.flushes.handle_timeout(now.mono, &mut self.fx);
        self.sweeps.handle_timeout(now.mono);
        self.carries.handle_timeout();
        self.regions.handle_timeout(now.mono, &self.fx);
        self.settings.handle_timeout(now.mono, &mut self.fx);
        self.review_grants(now);
        self.review_own_wills(now.mono);
        self.seek_ways(now);
        self.choose_pairs(now.mono);
        self.topology_timeout(now);
        self.leaves.iter_mut().for_each(|leaves| leaves.overtaking.handle_timeout(now.mono));
        self.watch_wills(now.mono);
        if self.repair_due <= now.mono {
            self.repair_due = now.mono + REPAIR_PERIOD;
            self.registry.tick(now.mono, &mut self.fx);
            self.tell_clock(now);
            self.collect_garbage(now.mono);
            self.expire_contacts(now.mono);
            self.drop_strangers(now.mono);
        }
        self.settle();
    }

    /// When `handle_timeout` is wanted next. It changes with every input.
    #[must_use]
    pub fn poll_timeout(&self) -> Millis {
        let own = self.repair_due.min(self.membership.poll_timeout()).min(self.relay_due);
        let others = [
            self.registry.poll_timeout(),
            self.flushes.poll_timeout(),
            self.sweeps.poll_timeout(),
            self.wills.poll_timeout(),
            self.receivers.poll_timeout(),
            self.regions.poll_timeout(),
            self.settings.poll_timeout(),
            self.leaves.as_ref().and_then(|leaves| leaves.pairs.poll_timeout()),
            self.leaves.as_ref().and_then(|leaves| leaves.topology.poll_timeout()),
            self.leaves.as_ref().and_then(|leaves| leaves.overtaking.poll_timeout()),
            self.leaves.as_ref().and_then(|leaves| leaves.transients.poll_timeout()),
        ];
        others.into_iter().flatten().fold(own, Millis::min)
    }

    /// What to do next; `None`: nothing until the next input.
    pub fn poll_output(&mut self) -> Option<Output> {
        self.fx.poll()
    }

    /// Counts since the start.
    #[must_use]
    pub fn counters(&self) -> Counters {
        let (sweeps_awaited, sweeps_given_up) = self.sweeps.counts();
        let (own, union) = (self.own_routes.overflown(), self.regions.overflown());
        Counters {
            routes_covered: (own.0 + union.0) as u64,
            routes_untold: (own.1 + union.1) as u64,
            packets_dropped: self.membership.packets_dropped(),
            packets_refused: self.membership.packets_refused(),
            entries_refused: self.registry.refused(),
            entries: self.registry.len() as u64,
            entries_dirty: self.registry.dirty_len() as u64,
            forwards_oversized: self.senders.oversized(),
            flushes_awaited: self.flushes.awaited() as u64,
            flushes_answered: self.flushes.answered(),
            sweeps_awaited,
            sweeps_given_up,
            route_operations_kept: self.own_routes.kept() as u64,
            wills_kept: self.wills.kept() as u64,
            wills_refused: self.wills.refused(),
            wills_published: self.wills.published_here(),
            ..self.counters
        }
    }

    /// Ends a turn: what parts have to say goes out, then the turn's writes are asked for.
    fn settle(&mut self) {
        self.own_routes.push(&mut self.fx);
        self.regions.push(&mut self.fx);
        if let Some(leaves) = &mut self.leaves {
            leaves.routes.push(&mut self.fx);
            self.answer_leaves();
            self.release_transients();
            self.answer_drains();
            self.answer_pass_ons();
        }
        self.push_logs();
        self.receivers.push_due(&mut self.fx);
        let Self { regions, senders, leaves, .. } = self;
        let waits = |node, class| senders.pending_of(node, class);
        let is_held =
            |class: Class| leaves.as_ref().is_some_and(|leaves| leaves.held[class as usize]);
        let via =
            |region, class| regions.ways().in_order(region, class).filter(|_| !is_held(class));
        self.carries.push(via, waits, &mut self.fx);
        self.sweep();
        self.flush_logs();
        self.wills.push(&mut self.fx);
        self.fx.flush();
    }

    /// Answers peers that asked for a flush, and reports what they answered.
    fn flush_logs(&mut self) {
        let Self { flushes, own_routes, replicas, senders, own, fx, .. } = self;
        let here = (own.key(), own_routes.head());
        flushes.answer(senders, || replicas.heads().chain([here]).collect(), fx);
        if flushes.take_touched() {
            let members = self.membership.candidates().into_iter().map(|known| known.node);
            let members: Vec<NodeKey> = members.filter(|node| *node != here.0).collect();
            let is_leaf = self.membership.is_leaf(here.0);
            let head = |origin| match origin == here.0 {
                true => here.1,
                // A leaf routes for no other node.
                false if is_leaf => RouteHead { incarnation: Incarnation::MAX, seq: u64::MAX },
                false => replicas.head(origin).unwrap_or_default(),
            };
            flushes.report(&members, head, fx);
        }
    }

    /// Homes follow the table of members. If they changed, every linked peer was told what it may
    /// lack, and `true` is returned.
    fn refresh_homes(&mut self) -> bool {
        match self.own.role {
            Role::Rsu | Role::Regional => {
                let candidates = self.membership.homes(self.service.draining);
                let changed = self.registry.set_candidates(candidates, &mut self.fx);
                if changed {
                    self.wills.rehome(|client| keepers(&self.registry, client));
                }
                changed
            }
            // It holds no sessions and asks nobody for any.
            Role::Cloud => false,
        }
    }

    /// Looks after the Wills of nodes that may be dead.
    fn watch_wills(&mut self, now: Millis) {
        let Self { wills, membership, registry, greeted, fx, own, .. } = self;
        if wills.poll_timeout().is_none_or(|due| due > now) {
            return;
        }
        let linked = |node| fx.established(node, LinkKind::Fast);
        let alive = |node| node == own.key() || membership.is_up(node) || linked(node);
        let due = wills.watch(
            now,
            alive,
            |client, owner| {
                let homes = registry.homes_of(client).iter().copied().filter(|home| *home != owner);
                homes.take(WILL_KEEPERS).collect()
            },
            own.key(),
        );
        let due = due.into_iter().filter(|(client, will)| {
            let entry = registry.entry(client);
            let later = entry.is_some_and(|entry| {
                entry.owner_claim() > will.claim && entry.owner_node() != will.claim.node
            });
            if later {
                wills.withdraw(client, None);
            }
            !later
        });
        let due: Vec<ClientKey> = due.map(|(client, _)| client).collect();
        let hosts = BTreeSet::from_iter(due.iter().flat_map(|client| registry.hosts_of(client)));
        let peers: Vec<NodeKey> = greeted
            .iter()
            .filter(|(_, info)| info.serves_clients() && info.region == own.region)
            .map(|(peer, _)| *peer)
            .filter(|peer| !membership.is_leaf(*peer) || hosts.contains(peer))
            .collect();
        wills.ask(due, &peers, now, fx);
    }

    /// Routes and registry are shared within a region, among nodes that serve clients.
    fn shares_sessions_with(&self, info: &NodeInfo) -> bool {
        self.own.serves_clients() && info.serves_clients() && info.region == self.own.region
    }
}

/// Who keeps the Will of a client of this node.
fn keepers(registry: &Registry, client: &ClientKey) -> SmallVec<[NodeKey; WILL_KEEPERS]> {
    let homes = registry.homes_of(client).iter().copied();
    homes.filter(|home| *home != registry.own()).take(WILL_KEEPERS).collect()
}
