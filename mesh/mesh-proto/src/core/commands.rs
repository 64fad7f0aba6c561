//! The commands and getters that a node calls on the mesh core.

use std::sync::Arc;

use bytes::Bytes;
use verge_model::{Class, ClientKey, MessageId, NodeId, NodeKey, Now};

use super::MeshCore;
use crate::config::NodeInfo;
use crate::crdt::sessions::{EntryError, RegistryEntry};
use crate::forward::CustodySnapshot;
use crate::limits::FRAME_BYTES_MAX;
use crate::membership::MemberSnapshot;
use crate::output::{Lane, LinkKind};
use crate::wire::{
    ForwardAck, Frame, KeptWill, Reach, RouteHead, Service, SessionName, TrailFrame, WillsFrame,
};

/// A peer as the admin API shows it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerSnapshot {
    /// Its name.
    pub node_id: NodeId,
    /// Whether the fast link is established.
    pub fast: bool,
    /// Whether the bulk link is established.
    pub bulk: bool,
    /// The peers by way of which the fast and the bulk link lead, where there is none of its own.
    pub via: [Option<NodeId>; 2],
    /// Own route operations it has not acknowledged; `None`: it gets none.
    pub route_lag: Option<u64>,
    /// Registry entries it has not acknowledged.
    pub registry_lag: u64,
    /// Filters it wants.
    pub routes: usize,
    /// Messages waiting for it, in flight included.
    pub forward_pending: u64,
}

/// Routes.
impl MeshCore {
    /// This node wants messages matching `filter`. Asked when the first subscriber appears.
    /// `false`: it is wanted already. Near [`ROUTES_PER_ORIGIN_MAX`](crate::ROUTES_PER_ORIGIN_MAX) others are
    /// told a wider filter in its place.
    pub fn add_route(&mut self, filter: impl Into<Arc<str>>, now: Now) -> bool {
        let filter = filter.into();
        let added = self.own.serves_clients() && self.own_routes.add(Arc::clone(&filter), now.mono);
        if added {
            self.regions.own_route(&filter, true);
        }
        self.settle();
        added
    }

    /// The same for all that restored sessions want.
    pub fn add_routes(&mut self, filters: impl IntoIterator<Item = Arc<str>>, now: Now) {
        if self.own.serves_clients() {
            let regions = &mut self.regions;
            self.own_routes.add_all(filters, now.mono, |filter| regions.own_route(filter, true));
        }
        self.settle();
    }

    /// The last subscriber is gone. `false`: it was not wanted.
    pub fn remove_route(&mut self, filter: &str) -> bool {
        let removed = self.own_routes.remove(filter);
        if removed {
            self.regions.own_route(filter, false);
        }
        self.settle();
        removed
    }

    /// The filters this node wants.
    pub fn own_routes(&self) -> impl Iterator<Item = &str> {
        self.own_routes.filters().map(AsRef::as_ref)
    }

    /// What other nodes want, by node and filter.
    pub fn remote_routes(&self) -> impl Iterator<Item = (NodeKey, Arc<str>)> {
        self.replicas.iter()
    }

    /// What is wanted beyond this region, by region and filter, as each node says that speaks of it.
    pub fn region_routes(&self) -> impl Iterator<Item = (NodeKey, Arc<str>)> {
        self.regions.wanted()
    }

    /// Marks a moment among this node's route operations: who has them up to here has heard of all that
    /// was wanted before.
    pub fn mark_routes(&mut self) -> RouteHead {
        self.own_routes.mark();
        self.settle();
        self.own_routes.head()
    }

    /// How far this node's route operations are.
    #[must_use]
    pub fn route_head(&self) -> RouteHead {
        self.own_routes.head()
    }
}

/// Registry.
impl MeshCore {
    /// Whether the homes keep up with what is put. What can wait, as all that a node tells after its start, should
    /// if not.
    #[must_use]
    pub fn homes_keep_up(&self) -> bool {
        self.registry.keeps_up()
    }

    /// Merges an entry here and at the session's homes. The entry must descend from what this node
    /// last put or found for the session. A greater claim, known now or met later, is reported
    /// by [`Output::Superseded`](crate::Output::Superseded).
    ///
    /// # Errors
    /// Nothing changed.
    pub fn put_registry(
        &mut self,
        client: &ClientKey,
        entry: RegistryEntry,
    ) -> Result<(), EntryError> {
        let put = self.registry.put(client, entry, &mut self.fx);
        self.settle();
        put
    }

    /// A new session begins here. Should its client begin another at another node,
    /// [`Output::TakenOver`](crate::Output::TakenOver) says so, as far as its homes remember.
    pub fn session_begun(&mut self, begun: SessionName) {
        self.wills.withdraw(&begun.client, None);
        self.leaves
            .iter_mut()
            .for_each(|it| it.change.note_begun(self.own.key(), &begun, it.now.mono));
        self.registry.session_begun(begun, &mut self.fx);
        self.settle();
    }

    /// Asks the session's homes who owns it; answers with
    /// [`Output::Lookup`](crate::Output::Lookup), at once if there is nobody to ask.
    pub fn lookup(&mut self, ticket: u64, client: ClientKey, now: Now) {
        self.membership.review_joining(now.mono);
        self.registry.note_joining(self.membership.is_joining());
        let deadline = now.mono + self.lookup_wait;
        self.registry.lookup(
            ticket,
            client,
            deadline,
            (|node| self.membership.is_up(node), now.mono >= self.settled_at),
            &mut self.fx,
        );
        self.settle();
    }

    /// Says whether a linked peer has stopped acknowledging packets. Lookups do not wait for one that
    /// has, if another replica answers.
    pub fn note_silent(&mut self, peer: NodeKey, is_silent: bool) {
        self.registry.note_silent(peer, is_silent, &mut self.fx);
        if self.fx.established(peer, LinkKind::Fast) {
            self.note_link_state(peer, if is_silent { Reach::Silent } else { Reach::Linked });
        }
        self.settle();
    }

    /// What this node holds of a session's entry: as a home, or until the homes have it.
    #[must_use]
    pub fn registry_entry(&self, client: &ClientKey) -> Option<RegistryEntry> {
        self.registry.entry(client)
    }

    /// The session's homes, first first.
    #[must_use]
    pub fn homes_of(&self, client: &ClientKey) -> &[NodeKey] {
        self.registry.homes_of(client)
    }
}

/// Messages and opaque frames.
impl MeshCore {
    /// A row of the forward log to `peer` is committed, in the order of the log.
    pub fn forward_appended(&mut self, peer: NodeKey, class: Class, seq: u64, record: Bytes) {
        match self.regions.is_region(peer) {
            true => self.carries.appended(peer, class, seq, record),
            false => self.senders.appended(peer, class, seq, record),
        }
        self.drop_log_if_departed(peer);
        self.drop_log_if_far_leaf(peer);
        self.settle();
    }

    /// Answers [`Output::ReadForward`](crate::Output::ReadForward) with the rows from `from_seq`,
    /// in order; `at_end`: there are no more for now.
    pub fn forward_rows(
        &mut self,
        peer: NodeKey,
        class: Class,
        from_seq: u64,
        rows: Vec<(u64, Bytes)>,
        at_end: bool,
    ) {
        match self.regions.is_region(peer) {
            true => self.carries.rows(peer, class, from_seq, rows, at_end),
            false => self.senders.rows(peer, class, from_seq, rows, at_end),
        }
        self.settle();
    }

    /// The batch of [`Output::Carry`](crate::Output::Carry) is committed, or was not stored.
    pub fn carried(&mut self, region: NodeKey, class: Class, upto: u64, stored: bool) {
        self.carries.carried(region, class, upto, stored);
        self.settle();
    }

    /// What a message of the origin's log causes could not be stored: it is to be sent again.
    pub fn not_stored(&mut self, origin: NodeKey, log_id: u64, class: Class, seq: u64) {
        self.receivers.failed(origin, log_id, class, seq);
    }

    /// What the `link_in` row of a log says once a batch with `seq` is durable.
    #[must_use]
    pub fn link_in_last(&self, origin: NodeKey, log_id: u64, class: Class, seq: u64) -> u64 {
        self.receivers.last_with(origin, log_id, class, seq)
    }

    /// Everything up to `seq` of the origin's log is durable here, with what it caused.
    pub fn custody(&mut self, origin: NodeKey, log_id: u64, class: Class, seq: u64) {
        self.receivers.custody(origin, log_id, class, seq);
        self.settle();
    }

    /// Answers with [`Output::Flushed`](crate::Output::Flushed) when whatever other nodes planned
    /// before they had the owner's routes up to `head` has reached this node. Nodes that are away
    /// are waited for until they are back, or forgotten.
    /// For an owner in another region, or a head of no incarnation, all regions are swept first.
    pub fn flush(&mut self, owner: NodeKey, head: RouteHead, now: Now) {
        let is_far = self.registry.is_abroad(owner) || !self.registry.is_placed(owner);
        if is_far || head.incarnation == crate::NO_INCARNATION {
            self.want_sweep(owner, head, now.mono);
        } else {
            self.flushes.want(owner, head);
        }
        self.settle();
    }

    /// The answer to [`Output::Barrier`](crate::Output::Barrier).
    pub fn barrier_passed(&mut self) {
        self.flushes.barrier_passed(&self.senders);
        self.settle();
    }

    /// Sends a frame of the handover protocol; `false`: there is no link, or it is too large.
    pub fn send_handover(&mut self, to: NodeKey, bytes: Bytes) -> bool {
        let (fits, frame) = (bytes.len() < FRAME_BYTES_MAX, Frame::Handover(bytes));
        match self.fx.established(to, LinkKind::Fast) {
            true => fits && self.fx.send(to, Lane::Control, &frame),
            false => fits && self.route_handover(to, &frame),
        }
    }

    /// Speaks of a client's trail, in order with frames of the handover; lost if there is no link.
    pub fn send_trail(&mut self, to: NodeKey, frame: TrailFrame) {
        let frame = Frame::Trail(frame);
        self.introduce_named(to, &frame);
        self.fx.send(to, Lane::Control, &frame);
    }

    /// Up to which sequence the log for a node or region has left this node's custody.
    #[must_use]
    pub fn passed_on(&self, peer: NodeKey, class: Class) -> u64 {
        match self.regions.is_region(peer) {
            true => self.carries.moved(peer, class),
            false => self.senders.place(peer, class).acked,
        }
    }

    /// Whether anybody takes from that log now.
    #[must_use]
    pub fn is_taken_from(&self, peer: NodeKey, class: Class) -> bool {
        match self.regions.is_region(peer) {
            true => self.regions.ways().in_order(peer, class).is_some(),
            false => self.fx.established(peer, Lane::of(class).link()),
        }
    }

    /// Sends a step of the exchange of retained messages, patiently; `false`: there is no link, or it
    /// is too large.
    pub fn send_retained(&mut self, to: NodeKey, bytes: Bytes) -> bool {
        let bulk = self.fx.established(to, LinkKind::Bulk);
        let lane = if bulk { Lane::Bulk } else { Lane::Control };
        bytes.len() < FRAME_BYTES_MAX && self.fx.send(to, lane, &Frame::Retained(bytes))
    }

    /// Sends an admin request or response. Without a link it is dropped, unless it is tunnelled.
    pub fn send_admin(&mut self, to: NodeKey, bytes: Bytes) {
        self.fx.send(to, Lane::Bulk, &Frame::Admin(bytes));
    }

    /// Sends a frame of the uplink protocol; `false`: there is no link, or it is too large.
    pub fn send_uplink(&mut self, to: NodeKey, bytes: Bytes) -> bool {
        bytes.len() < FRAME_BYTES_MAX && self.fx.send(to, Lane::Bulk, &Frame::Uplink(bytes))
    }
}

/// Wills.
impl MeshCore {
    /// The Will of a client that is connected here is kept by other nodes; `None`: it is over.
    pub fn keep_will(&mut self, client: ClientKey, will: Option<KeptWill>) {
        let keepers = super::keepers(&self.registry, &client);
        self.wills.keep(client, will, &keepers);
        self.settle();
    }

    /// Takes the stored Will of a client that this node lost when it stopped. It is published like that
    /// of a dead node's client, unless a peer has published it or the client is connected again.
    pub fn recover_will(&mut self, client: ClientKey, will: KeptWill) {
        self.wills.recover(self.own.key(), client, will);
    }

    /// Whether a client of this node has a Will that is not over.
    #[must_use]
    pub fn has_will(&self, client: &ClientKey) -> bool {
        self.wills.has_own(client)
    }

    /// The nodes for which this one keeps a Will of the client, or may have until a moment ago.
    pub fn will_owners(&self, client: &ClientKey) -> impl Iterator<Item = NodeKey> {
        self.wills.owners_of(client).chain(self.registry.node_left_by(client))
    }

    /// The client of [`Output::WillAsked`](crate::Output::WillAsked) is here.
    pub fn will_held(&mut self, to: NodeKey, client: ClientKey) {
        let held = Frame::Wills(WillsFrame::Held { clients: vec![client] });
        self.fx.send(to, Lane::Control, &held);
        self.settle();
    }

    /// The Will of [`Output::PublishWill`](crate::Output::PublishWill) is published, durably.
    pub fn will_published(&mut self, id: MessageId) {
        if id.node != self.own.key() {
            self.wills.report_later(id);
        }
        self.wills.published(id, &mut self.fx);
        self.settle();
    }

    /// Wills that are known to be published.
    pub fn published_wills(&self) -> impl Iterator<Item = MessageId> {
        self.wills.all_published()
    }
}

/// Members.
impl MeshCore {
    /// Leaves the mesh: peers are told, and nothing is dialled any more. Links stay until the
    /// driver closes them.
    pub fn leave(&mut self, now: Now) {
        self.receivers.push(&mut self.fx);
        for peer in self.fx.peers(LinkKind::Fast).collect::<Vec<_>>() {
            self.fx.send(peer, Lane::Control, &Frame::Leaving);
        }
        self.membership.leave(now.mono, &mut self.fx);
        self.settle();
    }

    /// Tells the others how this node serves, if that is news to them. A node that is being emptied
    /// is no home of sessions any more.
    pub fn set_service(&mut self, service: Service) {
        if !service.is_news(&self.service) {
            return;
        }
        let before = std::mem::replace(&mut self.service, service);
        let is_only_count = Service { clients: service.clients, ..before } == service;
        let is_told = |peer: &NodeKey| !is_only_count || !self.fx.routing.leaves.contains(peer);
        for peer in self.fx.peers(LinkKind::Fast).filter(is_told).collect::<Vec<_>>() {
            self.fx.send(peer, Lane::Control, &Frame::Service(service));
        }
        self.refresh_homes();
        self.settle();
    }

    /// How this node serves, as the others were told.
    #[must_use]
    pub fn service(&self) -> Service {
        self.service
    }

    /// This node.
    #[must_use]
    pub fn own(&self) -> &NodeInfo {
        &self.own
    }

    /// Every known member but this node, in the order of keys.
    #[must_use]
    pub fn members(&self) -> Vec<MemberSnapshot> {
        self.membership.snapshot()
    }

    /// What a node said of itself, if it ever greeted this one.
    #[must_use]
    pub fn info(&self, node: NodeKey) -> Option<&NodeInfo> {
        self.membership.info(node)
    }

    /// Whether the mesh believes the node is alive.
    #[must_use]
    pub fn is_up(&self, node: NodeKey) -> bool {
        self.membership.is_up(node)
    }

    /// Whether frames can be sent to the node on a link of this kind.
    #[must_use]
    pub fn is_linked(&self, node: NodeKey, kind: LinkKind) -> bool {
        self.fx.established(node, kind)
    }

    /// The common peer that an established link leads through, if it is indirect.
    #[must_use]
    pub fn via(&self, node: NodeKey, kind: LinkKind) -> Option<NodeKey> {
        self.fx.via(node, kind)
    }

    /// Whether a frame may take the bulk link instead of the fast one: it acknowledges messages that came there.
    #[must_use]
    pub fn may_answer_on_bulk(&self, peer: NodeKey, frame: &[u8]) -> bool {
        ForwardAck::of_frame(frame).is_some_and(|ack| ack.class.may_wait())
            && self.fx.established(peer, LinkKind::Bulk)
            && !self.fx.is_relayed(peer, LinkKind::Bulk)
    }

    /// What this node keeps for others, linked or not, which have not taken custody of it.
    #[must_use]
    pub fn held_for_peers(&self) -> Vec<CustodySnapshot> {
        self.senders.custody()
    }

    /// Whether a row of a log may have reached its node.
    #[must_use]
    pub fn may_be_taken(&self, peer: NodeKey, class: Class, seq: u64) -> bool {
        self.senders.has_left(peer, class, seq)
    }

    /// Messages that wait for somebody who carries them to another region.
    #[must_use]
    pub fn held_for_regions(&self) -> u64 {
        self.carries.held().map(|(.., messages)| messages).sum()
    }

    /// The same by log, with a region as its `peer`, and with the node that it goes through now. A leaf's
    /// messages for its servers are among them.
    #[must_use]
    pub fn region_logs(&self) -> Vec<(CustodySnapshot, Option<NodeKey>)> {
        let log = |(peer, class, messages)| {
            let acked = self.carries.moved(peer, class);
            (CustodySnapshot { peer, class, acked, messages }, self.regions.ways().at_once(peer))
        };
        self.carries.held().map(log).collect()
    }

    /// Every peer with an established link, in the order of keys.
    #[must_use]
    pub fn peers(&self) -> Vec<PeerSnapshot> {
        let lacking = self.registry.lacking();
        let via = |peer, kind| Some(self.greeted.get(&self.fx.via(peer, kind)?)?.node_id.clone());
        let of = |(key, info): (&NodeKey, &NodeInfo)| PeerSnapshot {
            node_id: info.node_id.clone(),
            fast: self.fx.established(*key, LinkKind::Fast),
            bulk: self.fx.established(*key, LinkKind::Bulk),
            via: [LinkKind::Fast, LinkKind::Bulk].map(|kind| via(*key, kind)),
            route_lag: self.own_routes.lag(*key),
            registry_lag: *lacking.get(key).unwrap_or(&0),
            routes: self.replicas.count(*key),
            forward_pending: self.senders.pending(*key),
        };
        self.greeted.iter().map(of).collect()
    }
}
