//! The hub: represents a node in the mesh, without I/O.
//!
//! It drives a [`MeshCore`] and connects it to the shards: messages that peers forward become local
//! deliveries, and shards' requests become frames for peers. Its driver (`node/src/mesh`) runs
//! turns as a shard's does: inputs, [`Hub::end_turn`], then [`Hub::poll_output`] until it is empty.
//!
//! A forwarded message is planned like a published one. Its rows and its position in the link's log
//! are written in one batch, so a link is exactly-once across any crash. The hub takes custody,
//! which lets the sender trim its log, when that batch is durable.

mod absences;
mod afar;
pub mod api;
mod catch_up;
mod change;
mod commit;
mod components;
mod copies;
mod coverage;
mod cut_off;
mod deferred;
mod directory;
mod drain;
pub(crate) mod exclusive;
mod fetch;
mod keep_alive;
mod learn;
mod leases;
mod leaves;
mod links;
mod live;
mod lookup;
mod members;
mod neighbours;
mod repair;
pub mod reports;
pub(crate) mod restate;
mod routes;
mod second_copies;
mod stored_coverage;
mod strict;
mod take_back;
#[cfg(test)]
mod tests;
mod trail;
mod warnings;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use verge_broker_types::ids::ShardIndex;
use verge_mesh_proto::regions::BEYOND;
use verge_mesh_proto::settings::Setting;
use verge_mesh_proto::{Lane, LinkKind, MeshCore};
use verge_model::{Class, ClientKey, Millis, NodeKey, Now};
use verge_mqtt_proto::topic::share::SHARE_PREFIX;
use verge_storage::{Batch, LogKey, Promise};

pub use self::api::HubOutput;
use self::commit::WhenDurable;
use self::copies::Buddy;
pub use self::copies::BuddyView;
use self::deferred::Deferred;
use self::live::Live;
use self::lookup::Asker;
use self::repair::Repair;
use self::restate::Overtaken;
use self::take_back::TakenBack;
use self::trail::Trails;
pub(crate) use self::trail::WILL_HOPS;
use crate::components::{Carrier, Components, Inbound};
use crate::copies::Elsewhere;
use crate::full_routes::OwnMarkers;
use crate::late;
use crate::ledger::Qos0Drop;
use crate::mail::{HubMail, Mail};
use crate::planner::Planner;
use crate::shard::api::{Delivery, Ticket, WillSaid};
use crate::shared::NodeShared;

/// Bounds of a hub.
#[derive(Debug, Clone, Copy)]
pub struct HubConfig {
    /// How many shards the node has.
    pub shards: u16,
    /// Promise for what other nodes hand over.
    pub promise: Promise,
}

/// The hub of a node.
pub struct Hub {
    config: HubConfig,
    core: MeshCore,
    pub(crate) shared: Arc<NodeShared>,
    planner: Planner,
    batch: Batch,
    /// What the rows in the batch ask for.
    promise: Promise,
    durable: WhenDurable,
    waiting: VecDeque<(Ticket, WhenDurable)>,
    next_ticket: u64,
    next_number: u64,
    /// Who asked the core, by the number the core was given.
    asked: BTreeMap<u64, Asker>,
    repair: Repair,
    deferred: Deferred,
    early_pages: Vec<members::ForwardPage>,
    overtaken: Overtaken,
    taken_back: TakenBack,
    buddy: Buddy,
    withheld: strict::Withheld,
    live: Live,
    trails: Trails,
    components: Components,
    full: OwnMarkers,
    exclusive: exclusive::Claims,
    reports: reports::Reports,
    directory: directory::Directory,
    bulk_forms: keep_alive::BulkForms,
    progress: catch_up::Progress,
    cut_off: cut_off::Review,
    part: leaves::Part,
    leasing: leases::Leasing,
    change: change::Change,
    absences: absences::HiddenAbsences,
    /// Only a leaf has it.
    lending: Option<Box<neighbours::Lending>>,
    /// Only after a change of the region.
    second_copies: Option<second_copies::SecondCopies>,
    /// Shards that have not passed the core's barrier, and this hub if it has not.
    barrier: u16,
    /// The batch whose end lets this hub pass.
    own_barrier: Option<Ticket>,
    /// The head of its routes as shards were last told it.
    shared_head: verge_mesh_proto::RouteHead,
    deliveries: Vec<Vec<Delivery>>,
    outputs: VecDeque<HubOutput>,
}

/// A place in a log of another node: its log id, class and sequence.
type Custody = (NodeKey, u64, Class, u64);

impl Hub {
    /// A hub around a core that has been told of every route of the restored sessions. From now on
    /// the router knows what the core remembers of other nodes: no client is to be served before.
    #[must_use]
    pub fn new(config: HubConfig, mut core: MeshCore, shared: Arc<NodeShared>) -> Self {
        core.pack_messages(crate::record::ForwardRecord::flow_of);
        shared.leases.holdings.set_telling(shared.grants.is_active());
        core.screen_leaves(Arc::new(crate::leases::Screening(Arc::clone(&shared))));
        let mut this = Self {
            planner: Planner::of_hub(&shared),
            part: leaves::Part::Peer,
            leasing: <_>::default(),
            change: <_>::default(),
            absences: <_>::default(),
            lending: None,
            second_copies: core.note_own_region().then(<_>::default),
            deliveries: (0..config.shards).map(|_| Vec::new()).collect(),
            promise: config.promise,
            components: Components::new(&shared),
            config,
            core,
            shared,
            batch: Batch::new(),
            durable: WhenDurable::default(),
            waiting: VecDeque::new(),
            next_ticket: 1,
            next_number: 1,
            asked: BTreeMap::new(),
            repair: Repair::default(),
            deferred: Deferred::default(),
            early_pages: Vec::new(),
            overtaken: Overtaken::default(),
            taken_back: TakenBack::default(),
            buddy: Buddy::default(),
            withheld: <_>::default(),
            live: Live::default(),
            trails: Trails::default(),
            full: <_>::default(),
            exclusive: <_>::default(),
            reports: <_>::default(),
            directory: <_>::default(),
            bulk_forms: <_>::default(),
            progress: <_>::default(),
            cut_off: cut_off::Review::First,
            barrier: 0,
            own_barrier: None,
            shared_head: <_>::default(),
            outputs: VecDeque::new(),
        };
        stored_coverage::restore(&this.shared.places, this.shared.store());
        this.take_part();
        this.core.open_channels();
        this.core.time_late_routes_from(late::timeline::HISTORY);
        this.core.restore_clock_skips(this.shared.own_clock.skips());
        this.core.claim_own_sessions();
        this.shared.wills.restore(this.core.published_wills());
        this.refresh_peers();
        for member in this.core.members() {
            this.set_reachable(member.node_id.key(), false);
        }
        this.shared.late.set_cut_off(this.cut_off_since(Millis(0)));
        this.restore_buddy();
        this.share_route_head();
        if let Err(error) = this.shared.arrivals.restore(this.shared.store(), &mut this.batch) {
            tracing::error!(%error, "arrival marks cannot be read; late messages may repeat");
        }
        let groups = this.core.own_routes().filter(|route| route.starts_with(SHARE_PREFIX));
        for group in groups.map(str::to_owned).collect::<Vec<_>>() {
            this.announce_presence(&group, Now::default());
        }
        for claim in this.shared.extensions.exclusive.claims() {
            exclusive::announce(&mut this, &claim, Now::default());
        }
        // Nothing a core says before its first input depends on the time.
        this.drain(Now::default());
        this
    }

    /// A frame from a peer.
    pub fn handle_frame(&mut self, peer: NodeKey, lane: Lane, frame: Bytes, now: Now) {
        // Requests go by the fast link, which may be down alone.
        if lane.link() == LinkKind::Fast {
            self.note_heard(peer);
            self.note_server_heard(peer, now);
        }
        self.core.handle_frame(peer, lane, frame, now);
        if let Some(ask) = self.core.poll_neighbour_ask() {
            self.answer_neighbour(&ask);
        }
        self.drain(now);
        if let Some((peer, body)) = self.core.poll_leaf_frame() {
            self.take_leaf_frame(peer, &body, now);
        }
        if let Some((from, body)) = self.core.poll_for_webhooks() {
            self.outputs.push_back(crate::hub::HubOutput::Webhooks(from, body));
        }
        if let Some((peer, frame)) = self.core.poll_warnings() {
            let frame = Inbound::new(peer, frame);
            self.with_components(now, |all, cx| all.handle_frame(Carrier::Warnings, &frame, cx));
            self.drain(now);
        }
    }

    /// A datagram from a peer.
    pub fn handle_datagram(&mut self, peer: NodeKey, datagram: &[u8], now: Now) {
        self.core.handle_datagram(peer, datagram, now);
        self.drain(now);
    }

    /// Mail from a shard or a component's thread.
    pub fn handle_mail(&mut self, mail: HubMail, now: Now) {
        self.core.watch_wall_clock(now);
        if self.shared.leases.holdings.has_news() {
            self.tell_leases(now);
        }
        match mail {
            HubMail::Leases => {}
            HubMail::Policy => self.follow_rights(now),
            HubMail::Question(server, question) => self.ask_server(server, *question),
            HubMail::Exclusive(request) => exclusive::ask(self, *request, now),
            HubMail::Claim(claim) => exclusive::announce(self, &claim, now),
            // The edges of two shards may come in either order; what holds now is in the router.
            HubMail::AddRoute(filter) | HubMail::RemoveRoute(filter) => {
                self.announce_route(&filter, now)
            }
            HubMail::PutRegistry { client, entry } => {
                if entry.is_ended() && entry.owner.val.clean {
                    // Of a clean start that keeps no session no other row says that its claim was made.
                    self.promise = Promise::Synced;
                }
                if let Err(error) = self.core.put_registry(&client, *entry) {
                    let client_id = format!("{:.64}", client.client_id);
                    tracing::warn!(client_id, %error, "a session's registry replicas were not updated");
                }
            }
            HubMail::Begun(begun) => self.core.session_begun(begun),
            HubMail::Lookup { shard, ticket, client } => {
                self.hint(shard, ticket, &client);
                let number = self.ask(Asker::Shard(shard, ticket));
                self.core.lookup(number, client, now);
            }
            HubMail::RouteHead { shard, token } => {
                let mail = Mail::RouteHead { token, head: self.core.mark_routes() };
                self.outputs.push_back(HubOutput::Mail { to: shard, mail });
            }
            HubMail::Flush { owner, head } => self.core.flush(owner, head, now),
            HubMail::Trail { to, frame } => self.say_of_trail(to, *frame, now),
            HubMail::Barrier => self.pass_barrier(),
            HubMail::Handover { to, frame } => {
                // A frame that finds no link is asked for again by who waits for the answer.
                self.core.send_handover(to, frame);
            }
            HubMail::Will(WillSaid::Keep { client, will }) => {
                self.will_ended(&client, now);
                self.core.keep_will(client, will.map(|will| *will));
            }
            HubMail::Will(WillSaid::Recovered { client, will }) => {
                self.core.recover_will(client, *will)
            }
            HubMail::Copy(said) => self.handle_copy_mail(said),
            HubMail::Will(WillSaid::Held { to, client }) => self.core.will_held(to, client),
            HubMail::Will(WillSaid::Published(id)) => self.core.will_published(id),
            HubMail::Transient { to, class, record } => {
                if to != BEYOND || !self.lend_transient(class, &record, now) {
                    self.send_transient(to, class, record);
                }
            }
            HubMail::Queues(mail) => {
                self.with_components(now, |all, cx| all.queues.handle_mail(mail, cx))
            }
            HubMail::QueueFull(no, markers) => {
                self.full.set(no, markers).iter().for_each(|marker| self.announce_full(marker, now))
            }
            HubMail::UnclaimedSessions(count) => self.note_unclaimed(count, now),
            HubMail::Fence { shard, ticket } => self.ask_fence(shard, ticket),
            HubMail::Beginnings { server, sessions } => {
                self.core.tell_beginnings(server, &sessions)
            }
            HubMail::Subscribed { session, filters } => {
                self.part.note_subscribed(session, &filters)
            }
            HubMail::Topology(chosen) => self.core.choose_topology(chosen),
            HubMail::WantSettings(keys) => self.core.want_settings(&keys),
            HubMail::Advertise => self.advertise(),
            HubMail::Coverage => {
                self.directory.coverage.handle_need();
                self.coverage_timeout(now);
            }
            HubMail::Locate(at) => self.locate(at),
            HubMail::KeepAlive(mail) => self.take_keep_alive_mail(mail, now),
            HubMail::Webhooks(to, body) => self.core.send_to_webhooks(to, &body),
            HubMail::DropOldest(cut) => members::drop_oldest(self, *cut),
            HubMail::Inspect(ask) => ask(self),
            HubMail::Send(to, channel, frame) => self.core.send_on(to, channel, &frame),
        }
        self.drain(now);
    }

    /// Rows were added to logs: of this hub's batches or of a shard's.
    pub fn handle_appended(&mut self, appended: Vec<(LogKey, u64, Bytes)>, now: Now) {
        self.core.watch_wall_clock(now);
        for (log, seq, value) in appended {
            match log {
                LogKey::Forward { peer, class } => {
                    if class != Class::Copies {
                        self.taken_back.appended(peer, class, &value);
                        self.note_trail((peer, class), seq, &value, now);
                    }
                    if peer == BEYOND {
                        self.note_upward(class, &value, now);
                    }
                    self.core.forward_appended(peer, class, seq, value);
                }
                LogKey::Outbox { stream } => {
                    self.outputs.push_back(HubOutput::OutboxAppended { stream, seq });
                }
            }
        }
        self.drain(now);
    }

    /// The answer to [`HubOutput::ReadForward`].
    pub fn handle_forward_rows(
        &mut self,
        peer: NodeKey,
        class: Class,
        from_seq: u64,
        rows: Vec<(u64, Bytes)>,
        at_end: bool,
        now: Now,
    ) {
        if self.taken_back.asked_for(peer, class, from_seq) {
            self.take_back(peer, class, &rows, at_end, now);
        } else if self.shared.own_clock.is_doubted(now) {
            self.early_pages.push(members::ForwardPage { peer, class, from_seq, rows, at_end });
        } else {
            self.core.forward_rows(peer, class, from_seq, rows, at_end);
        }
        self.drain(now);
    }

    /// Sends an admin request or response. Without a link it is dropped.
    pub fn send_admin(&mut self, to: NodeKey, frame: Bytes, now: Now) {
        self.core.send_admin(to, frame);
        self.drain(now);
    }

    /// Sends a frame of the uplink protocol; false if no link leads there.
    pub fn send_uplink(&mut self, to: NodeKey, frame: Bytes, now: Now) -> bool {
        let sent = self.core.send_uplink(to, frame);
        self.drain(now);
        sent
    }

    /// Applies and replicates settings that this node has signed.
    pub fn issue_settings(&mut self, settings: Vec<Setting>, now: Now) {
        self.core.issue_settings(settings, now);
        self.drain(now);
    }

    /// Asks the homes of a session what they know of it; answers with [`HubOutput::Found`].
    pub fn find(&mut self, ticket: u64, client: ClientKey, now: Now) {
        let number = self.ask(Asker::Operator(ticket));
        self.core.lookup(number, client, now);
        self.drain(now);
    }

    /// Says good-bye to the mesh.
    pub fn leave(&mut self, now: Now) {
        self.gather_no_more();
        self.send_last_report();
        self.core.leave(now);
        self.drain(now);
    }

    /// Does what is due.
    pub fn handle_timeout(&mut self, now: Now) {
        self.core.handle_timeout(now);
        self.repair_timeout(now);
        if let Some(recent) = &mut self.planner.recent {
            recent.handle_timeout(&self.shared, now, &mut self.batch);
        }
        for (node, since) in self.absences.take_overdue(now.mono) {
            self.tell_absent(node, since);
        }
        self.take_deferred(now);
        self.take_back_timeout(now);
        self.watch_buddy(now);
        self.reports_timeout(now);
        self.coverage_timeout(now);
        self.close_bulk_forms(now);
        self.ask_for_own_sessions(now);
        self.drain(now);
    }

    /// When [`Hub::handle_timeout`] wants to be called.
    #[must_use]
    pub fn poll_timeout(&self) -> Millis {
        let own = self.repair.poll_timeout().min(self.taken_back.poll_timeout());
        let own = own.min(self.buddy.poll_timeout()).min(self.components.poll_timeout());
        let own = self
            .places_due()
            .into_iter()
            .chain(self.deferred.poll_timeout())
            .chain(self.reports.due)
            .chain(self.bulk_forms.poll_timeout())
            .chain(self.directory.coverage.poll_timeout())
            .chain(self.own_sessions_due())
            .chain(self.change.due)
            .chain(self.leasing.poll_timeout())
            .chain(self.absences.poll_timeout())
            .chain(self.lending.as_ref().and_then(|lending| lending.poll_timeout()))
            .fold(own, Millis::min);
        self.core.poll_timeout().min(own)
    }

    /// Ends the turn: its rows are handed out as one batch, unless they may wait for more, then its mail.
    pub fn end_turn(&mut self, now: Now) {
        if self.components.poll_timeout() <= now.mono {
            // They read the members, so they must have heard of every link.
            self.drain(now);
            self.with_components(now, Components::handle_timeout);
            self.drain(now);
        }
        if self.change.is_active() || self.core.wants_change() {
            self.review_change(now);
        }
        if self.shared.unrouted.lacks_routes()
            && !self.shared.leaves.is_changing()
            && self.review_routes(true, now)
        {
            self.release_unrouted();
        }
        if self.cut_off != cut_off::Review::Done {
            self.review_cut_off(now);
        }
        for (lane, count) in
            Lane::ALL.into_iter().zip(self.core.take_dropped_transients().into_iter().flatten())
        {
            self.shared.counters.dropped_qos0_for(Qos0Drop::Unlinked, lane.class(), count);
        }
        self.shared.late.delete_finished(&mut self.batch);
        if !matches!(self.part, leaves::Part::Peer) {
            self.end_leaf_turn(now);
        }
        if self.shared.keep_alives.is_on() {
            self.tell_clients();
            self.drain(now);
        }
        self.restate(now);
        if self.shared.leaves.are_used() {
            self.end_lease_turn(now);
        }
        self.share_route_head();
        let is_open = !self.batch.is_empty() || !self.durable.is_empty();
        if is_open && !self.may_gather(now.mono) {
            let ticket = Ticket(self.next_ticket);
            self.next_ticket += 1;
            if self.shared.copies.is_strict() {
                self.durable.changes_sessions = Elsewhere::of(&self.batch).sessions;
            }
            self.shared.copies.mirror(&mut self.batch);
            self.promise = self.shared.copies.promise(&self.batch, self.promise);
            let durable = std::mem::take(&mut self.durable);
            self.live_waits(&durable);
            self.waiting.push_back((ticket, durable));
            let batch = std::mem::take(&mut self.batch);
            let promise = std::mem::replace(&mut self.promise, self.config.promise);
            self.outputs.push_back(HubOutput::Commit { ticket, batch, promise });
        }
        for (index, deliveries) in self.deliveries.iter_mut().enumerate() {
            if !deliveries.is_empty() {
                let index = u16::try_from(index).expect("shards are counted in 16 bits");
                let mail = Mail::Deliver(std::mem::take(deliveries));
                self.outputs.push_back(HubOutput::Mail { to: ShardIndex(index), mail });
            }
        }
    }

    /// The next thing for the driver to do, in order.
    pub fn poll_output(&mut self) -> Option<HubOutput> {
        self.outputs.pop_front()
    }

    /// The core, to look at.
    #[must_use]
    pub fn core(&self) -> &MeshCore {
        &self.core
    }

    /// Sends a message that no log holds.
    fn send_transient(&mut self, to: NodeKey, class: Class, record: Bytes) {
        if !self.core.send_transient(to, class, record) {
            self.shared.counters.dropped_qos0_for(Qos0Drop::Unlinked, class, 1);
        }
    }

    fn pass_barrier(&mut self) {
        self.barrier = self.barrier.saturating_sub(1);
        if self.barrier == 0 {
            self.core.barrier_passed();
        }
    }

    fn mail_all(&mut self, mail: impl Fn() -> Mail) {
        for index in 0..self.config.shards {
            self.outputs.push_back(HubOutput::Mail { to: ShardIndex(index), mail: mail() });
        }
    }

    fn shard_of(&self, client: &ClientKey) -> ShardIndex {
        ShardIndex::of(client, self.config.shards)
    }
}
