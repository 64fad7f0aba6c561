//! A shard: one share of the node's sessions and their connections, without I/O.
//!
//! A client belongs to one shard of a node, chosen by hash. Nothing is locked within a shard.
//!
//! # Call order
//!
//! The driver (`node/src/shard`) owns the sockets, clocks and threads. One pass of its loop is a
//! *turn*, in which it calls:
//!
//! 1. the inputs: `handle_open`, `handle_bytes`, `handle_closed`, `handle_writable`, `handle_mail`,
//!    `handle_commit`, `handle_heard`, `handle_timeout`, and `handle_stream_…` for data
//!    [`streams`];
//! 2. [`Shard::handle_more`] if [`Shard::has_more`], then [`Shard::end_turn`], which closes the
//!    turn's storage batch;
//! 3. [`Shard::poll_output`] and [`Shard::poll_inquiry`] until they are empty;
//! 4. [`Shard::poll_dirty`] until it is empty, writing the output of each connection it names. A
//!    driver whose connections have streams also calls [`Shard::poll_dirty_stream`].
//!
//! Anything that must wait for a durable write (an acknowledgement, CONNACK, PUBREL, a reply to
//! another node) is an [`Effect`](turn::Effect) of the batch, and runs in [`Shard::handle_commit`].
//!
//! # Subsystems
//!
//! | folder | responsibility |
//! |---|---|
//! | `turn` | the storage batch and its effects, timers, work budgets |
//! | `connection` | per-connection state and output, QUIC streams |
//! | `session` | a session from CONNECT to its end |
//! | `access` | authentication, authorisation, capabilities, topic resolution |
//! | `publish` | inbound messages |
//! | `subscribe` | SUBSCRIBE, UNSUBSCRIBE, retained messages for new subscriptions |
//! | `delivery` | outbound messages and their acknowledgements |
//! | `queue` | queue limits, backpressure, paging |
//! | `offline` | sessions that are only in the store |
//! | `registry` | which node owns a session |
//! | `handover` | moving a session between nodes |
//! | `replication` | surviving the loss of a node |
//! | `things` | requests and answers of shadows and jobs |
//! | `workers` | the workers of work queues |
//!
//! Beside them, [`api`] defines the inputs, outputs and configuration, `dispatch` routes each input
//! to its subsystem, and `admin` answers the admin API.
//!
//! # Rules
//!
//! - Any subsystem may use the fields `config`, `shared`, `turn`, `timers`, `conns`, `sessions`,
//!   `tally`, `spare` and `planner`. Reach any other field through its owner's methods. Some code
//!   still uses such fields directly: do not add to it.
//! - `pub(super)` means "this folder". `pub(in crate::shard)` marks an entry point for other
//!   subsystems: keep these few.
//! - Calls between subsystems are direct and may be cyclic. There is no bus, `dyn` or lock. Work
//!   that must wait for the disk is an `Effect`.
//! - Write new code as a *component*: a struct that owns its state, takes what else it needs as
//!   arguments and can be tested without a `Shard`. `queue::cleanup::Cleanup` is an example. The
//!   hot path stays in `impl Shard`.

mod access;
mod admin;
mod admin_command;
mod admin_filter;
pub mod api;
mod connection;
mod delivery;
mod dispatch;
mod handover;
mod offline;
mod publish;
mod queue;
mod registry;
mod replication;
mod session;
mod subscribe;
#[cfg(test)]
mod tests;
mod things;
mod turn;
mod workers;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use rustc_hash::FxHashMap;
use verge_broker_types::events::EventBudget;
use verge_broker_types::ids::SessionNo;
use verge_mesh_proto::RouteHead;
use verge_model::{ClientKey, MessageId, NodeKey, Now};

use self::access::authorize::Authorizer;
pub use self::access::authorize::BEYOND_GRANT;
use self::access::quota::Tenants;
use self::api::{ConnId, ConnectionInfo, Output, ShardConfig};
use self::connection::Conn;
use self::connection::buffer_pool::Spare;
use self::connection::listener::{Listener, Listeners};
use self::connection::positions::Positions;
pub use self::connection::streams;
use self::connection::streams::received::Repeats;
use self::handover::drain::Drain;
use self::handover::history::Journal;
use self::handover::offer::Offers;
use self::handover::peer_events::PeerEvents;
use self::handover::publish_barrier::PublishBarriers;
use self::handover::pull_window::PullWindow;
use self::handover::sealed::SealedLogs;
use self::handover::steer::Steering;
use self::offline::evict::Parking;
use self::offline::ledger_scan::LedgerScan;
use self::offline::preload::ReadAhead;
use self::offline::rewrite::Rewrite;
use self::offline::scan::Scan;
pub use self::offline::startup as restore;
use self::offline::wall_clock::WallClock;
use self::publish::delayed::Delayed;
pub(crate) use self::publish::early::Preview;
use self::publish::fanout::Fanout;
use self::publish::fast_qos0::Frames;
use self::publish::late_routes::Backfill;
use self::publish::publisher_id::Authors;
use self::queue::backpressure::Holds;
use self::queue::cleanup::Cleanup;
use self::queue::expiry::Expiry;
use self::queue::paging::Late;
use self::queue::prefetch::Reads;
use self::registry::lookup::Lookup;
use self::registry::tombstones::{Ended, Pointers};
use self::replication::recovery_reply::Gathering;
use self::replication::sender::Filling;
use self::session::Session;
use self::session::index::Open;
use self::subscribe::chunked::ManyFilters;
use self::subscribe::retained::Replays;
use self::turn::Turn;
use self::turn::counters::Tally;
use self::turn::scheduler::Pace;
use self::turn::timers::{Timer, Timers};
pub(crate) use self::workers::shard_of_worker;
use crate::mail::HubMail;
use crate::planner::Planner;
use crate::shared::NodeShared;
use crate::spread::Numbers;

/// A share of the node's sessions.
pub struct Shard {
    // Owned by the root.
    /// This shard's settings.
    pub(crate) config: ShardConfig,
    /// State shared by all threads: router, retained messages, ledger, counters.
    pub(crate) shared: Arc<NodeShared>,

    // Owned by `turn`.
    /// The open batch, its effects, and the outputs for the driver.
    turn: Turn,
    /// All timers, ordered by deadline.
    timers: Timers,
    /// Lagging sessions, served round-robin.
    pace: Pace,
    /// This turn's counts, not yet added to the shared counters.
    tally: Tally,
    /// The next number that the shard hands out.
    next_number: u64,
    /// Whether the node is shutting down.
    shutting_down: bool,

    // Owned by `connection`.
    /// The open connections.
    conns: Numbers<Conn>,
    /// Settings shared by the connections of each listener.
    listeners: Listeners,
    /// Output buffers that no connection is using.
    spare: Spare,
    /// The last position that each connected client reported.
    positions: Positions,
    /// Sessions whose clients may still resend their in-flight messages.
    repeats: Repeats,

    // Owned by `session`.
    /// The sessions in memory, open or sealed.
    sessions: Numbers<Session>,
    /// The session that this node owns for each client.
    open: Open,
    /// Takeovers that wait for the final read of the old connection.
    takeovers: session::takeover::Takeovers,
    /// Connections whose clients closed their side before CONNACK.
    abandoned: rustc_hash::FxHashSet<ConnId>,
    /// Makes assigned ClientIds unpredictable.
    seed: u64,

    // Owned by `access`.
    /// The policy, questions for back ends, and connections to review.
    authz: Authorizer,
    /// Sessions that count towards the quota and the usage of a realm.
    tenants: Tenants,

    // Owned by `publish`.
    /// Finds a message's recipients and writes its rows.
    planner: Planner,
    /// The current PUBLISH, encoded once for many subscribers.
    frames: Frames,
    /// Cached publisher names, for No Local.
    authors: Authors,
    /// Deliveries of a wide fan-out that are handed out in chunks.
    fanout: Fanout,
    publishers: publish::cadence::Publishers,
    /// Delayed messages that are not yet due.
    delayed: Delayed,
    /// The rate limit of client events.
    events: EventBudget,
    /// Backfill for routes that arrived late.
    backfill: Backfill,
    /// Publications that wait for their signatures, if any topic is verified.
    verifications: Option<Box<publish::signatures::Verifications>>,

    // Owned by `subscribe`.
    /// New subscriptions with retained messages still to send.
    replays: Replays,
    /// Long SUBSCRIBE and UNSUBSCRIBE packets that are being applied.
    filters: ManyFilters,
    /// What clients need beyond the unit's range.
    needs: subscribe::needs::Needs,
    /// Sessions that have come without their clients.
    unvisited: subscribe::dormant::Unvisited,

    // Owned by `queue`.
    /// Backpressure: slow subscribers and the publishers paused for them.
    holds: Holds,
    /// Offline sessions whose queues may hold expired messages.
    expiry: Expiry,
    /// Sessions with a queue row that was missing when read. An entry lasts only while its session
    /// is in memory.
    late: BTreeMap<SessionNo, Late>,
    /// Queue pages being prefetched for lagging sessions.
    reads: Reads,
    /// Queues of ended sessions that are being deleted.
    cleanup: Cleanup,

    // Owned by `offline`.
    /// Sessions that are evicted or waiting for eviction.
    parking: Parking,
    /// Progress of the background scans over evicted sessions.
    scan: Scan,
    /// Forward leaps of the wall clock.
    wall_clock: WallClock,
    /// Progress of rebuilding the ledger after a restart.
    ledger_scan: LedgerScan,
    /// Long queues being preloaded before their clients are served.
    ahead: ReadAhead,
    /// Sessions to write again after a failed batch.
    rewrite: Rewrite,

    // Owned by `registry`.
    /// Connections that wait for the hub to find a session's owner.
    lookups: BTreeMap<u64, Lookup>,
    /// The lookup that each unserved client waits for, at most one per client.
    seeking: FxHashMap<ClientKey, u64>,
    /// Clean starts that wait for the registry replicas to reply.
    starts: FxHashMap<ClientKey, registry::clean_start::Start>,
    /// The new owners of sessions that were handed over completely.
    pointers: Pointers,
    /// Sessions that ended recently.
    ended: Ended,
    /// The nodes that are unreachable.
    partition: registry::partition::Partition,

    // Owned by `handover`.
    /// Sealed log segments being handed over, by client and ownership epoch.
    sealed: SealedLogs,
    /// Sealed segments that wait for a flush up to their new owner's route head. May include some
    /// that no longer wait.
    flushing: BTreeSet<(NodeKey, RouteHead, SessionNo)>,
    /// Sessions with older log segments to pull.
    importing: BTreeSet<SessionNo>,
    /// Sessions that wait for the hub to report their route head, by request token.
    settling: BTreeMap<u64, SessionNo>,
    /// Outstanding and waiting requests for log segments.
    pull_window: PullWindow,
    /// Progress of applying link and membership changes to moving sessions.
    peer_events: PeerEvents,
    /// Publish barriers: clients whose earlier messages are still on other nodes.
    barriers: PublishBarriers,
    fences: handover::fence::Fences,
    /// The nodes to which this node has a link.
    peers: BTreeSet<NodeKey>,
    /// Sessions that other nodes were asked to claim.
    offers: Offers,
    /// Progress of draining this shard.
    drain: Drain,
    /// Clients that asked to be redirected to the nearest node.
    steering: Steering,
    /// Running and recent handovers, for the operator.
    journal: Journal,

    // Owned by `replication`.
    /// Progress of sending this shard's sessions to a new backup node.
    filling: Option<Filling>,
    /// Data of dead nodes' sessions, gathered for their new owners.
    gathering: Gathering,
    /// Messages in forward logs for silent nodes, by topic.
    waiting: replication::forward_index::Waiting,
    /// The message id of each Will that other nodes were asked to keep.
    wills_told: FxHashMap<SessionNo, MessageId>,

    // Owned by `workers`.
    workers: workers::Workers,
    // Owned by `things`.
    things: things::ThingClients,
}

impl Shard {
    /// A shard without sessions. `seed` makes the ClientIds it assigns unpredictable.
    #[must_use]
    pub fn new(config: ShardConfig, shared: Arc<NodeShared>, seed: u64) -> Self {
        Self {
            planner: Planner::of_shard(&config, &shared),
            authz: Authorizer::new(&shared, config.index),
            tenants: Tenants::default(),
            frames: Frames::default(),
            authors: Authors::default(),
            spare: Spare::default(),
            tally: Tally::default(),
            turn: Turn::new(&config, shared.incarnation),
            holds: Holds::of(&config, &shared),
            pull_window: PullWindow::new(config.count.into()),
            expiry: Expiry::new(shared.queues().age_max),
            verifications: shared.extensions.v2x.signed.is_on().then(Box::default),
            config,
            shared,
            conns: Numbers::default(),
            positions: Positions::default(),
            steering: Steering::default(),
            sessions: Numbers::default(),
            open: Open::default(),
            listeners: Listeners::default(),
            sealed: SealedLogs::default(),
            flushing: BTreeSet::new(),
            pointers: Pointers::default(),
            ended: Ended::default(),
            rewrite: Rewrite::default(),
            importing: BTreeSet::new(),
            peer_events: PeerEvents::default(),
            barriers: PublishBarriers::default(),
            fences: <_>::default(),
            parking: Parking::default(),
            scan: Scan::default(),
            wall_clock: WallClock::default(),
            ledger_scan: LedgerScan::default(),
            ahead: ReadAhead::default(),
            reads: Reads::default(),
            cleanup: Cleanup::default(),
            fanout: Fanout::default(),
            publishers: <_>::default(),
            backfill: Backfill::default(),
            timers: Timers::default(),
            lookups: BTreeMap::new(),
            seeking: FxHashMap::default(),
            takeovers: FxHashMap::default(),
            abandoned: <_>::default(),
            starts: FxHashMap::default(),
            partition: registry::partition::Partition::default(),
            offers: Offers::default(),
            drain: Drain::default(),
            settling: BTreeMap::new(),
            wills_told: FxHashMap::default(),
            delayed: Delayed::default(),
            late: BTreeMap::new(),
            workers: <_>::default(),
            things: <_>::default(),
            filling: None,
            gathering: Gathering::default(),
            waiting: replication::forward_index::Waiting::default(),
            journal: Journal::default(),
            pace: Pace::default(),
            replays: Replays::default(),
            filters: ManyFilters::default(),
            repeats: Repeats::default(),
            events: EventBudget::default(),
            next_number: 1,
            peers: BTreeSet::new(),
            shutting_down: false,
            needs: <_>::default(),
            unvisited: <_>::default(),
            seed,
        }
    }

    /// A transport was accepted.
    pub fn handle_open(&mut self, conn: ConnId, info: ConnectionInfo, now: Now) {
        let listener = self.listeners.of(&info, &self.config);
        let mut state = Box::new(Conn::new(conn, info, listener, now));
        if let Some(traffic) = access::metering::traffic(self) {
            state.guard.get_or_insert_default().traffic = Some(traffic);
        }
        self.conns.insert(state);
        self.spare.share_among(self.conns.len());
        self.arm_connection(conn, now);
    }

    /// Whether bytes of this connection would be consumed now. If not, leave them in the socket.
    #[must_use]
    #[inline]
    pub fn wants_bytes(&self, conn: ConnId) -> bool {
        self.conns.get(&conn).is_some_and(|conn| conn.wants_bytes())
    }

    /// The transport ended, or broke.
    pub fn handle_closed(&mut self, conn: ConnId, now: Now) {
        self.raise_disconnected(conn, "tcp_closed", now);
        self.event_disconnected(conn, "socket_closed", now);
        self.connection_lost(conn, now);
    }

    /// The connection's output has fallen below half of the high mark.
    pub fn handle_writable(&mut self, conn: ConnId, now: Now) {
        self.replay_waiting(conn, now);
        if let Some(no) = self.conns.get(&conn).and_then(|conn| conn.session()) {
            self.pump(no, now);
        }
    }

    /// The peer of a connection is reached at another address.
    pub fn handle_moved(&mut self, conn: ConnId, peer: SocketAddr) {
        if let Some(conn) = self.conns.get_mut(&conn) {
            conn.peer = peer;
        }
    }

    /// Counts a connection that its driver ends for a reason of the transport's.
    pub fn count_closed(&self, label: &'static str) {
        self.shared.counters.connection_closed(label);
    }

    /// Ends the turn: its rows are handed out as one batch.
    pub fn end_turn(&mut self, now: Now) {
        if self.turn.searched > self.turn.unwanted {
            self.shared.liveness.note(now.mono);
        }
        self.end_rests();
        if self.verifications.is_some() {
            self.take_verdicts(now);
        }
        self.steer(now);
        subscribe::needs::end_turn(self, now);
        while let Some(frame) = self.turn.loopback.pop_front() {
            self.handle_handover(self.config.node, &frame, now);
        }
        if self.tenants.needs_review(&self.shared) {
            access::quota::review(self, now);
        }
        if !(self.tally.events.0.is_empty() && self.planner.withheld().0.is_empty()) {
            self.run_event_rules(now);
        }
        if !self.planner.collector.collected.is_empty() {
            // At level `memory` the rows could not be read yet when their commit is reported.
            self.turn.promise(verge_storage::Promise::Buffered);
            let collected = std::mem::take(&mut self.planner.collector.collected);
            self.turn.when_durable(turn::Effect::Collected(collected));
        }
        if !self.planner.collector.requests.is_empty() {
            things::end_turn(self);
        }
        if self.shared.leases.holdings.take_need_for_mail() {
            self.turn.outputs.push_back(Output::Hub(crate::mail::HubMail::Leases));
        }
        self.turn.close(&self.shared.copies, now.mono);
        self.tally.flush(&self.shared);
    }

    /// Whether no more should be read in this turn.
    #[must_use]
    #[inline]
    pub fn is_turn_full(&self) -> bool {
        self.turn.is_full()
    }

    /// What this turn has caused so far; `None` if there are rows or mail, which are cheaper many at a time.
    #[must_use]
    #[inline]
    pub fn turn_so_far(&self) -> Option<api::SoFar> {
        self.turn.so_far()
    }

    /// The next thing for the driver to do, in order.
    #[inline]
    pub fn poll_output(&mut self) -> Option<Output> {
        self.turn.outputs.pop_front()
    }

    /// The next question for an authorisation back end. There is none without such a source.
    #[inline]
    pub fn poll_inquiry(&mut self) -> Option<api::Inquiry> {
        self.authz.poll_inquiry()
    }

    /// Everything in the connection's output was written: it needs no memory now.
    pub fn output_written(&mut self, conn: ConnId) {
        if let Some(state) = self.conns.get_mut(&conn) {
            self.spare.take_back(&mut state.out);
        }
    }

    /// The high mark of a connection's output, in bytes.
    #[must_use]
    pub fn output_bytes_high(&self) -> usize {
        self.config.output_bytes_high
    }

    /// Changes the high mark of connections' outputs: there is less room, or more again. Who was
    /// above it is told of room as always ([`Shard::handle_writable`]).
    pub fn set_output_bytes_high(&mut self, bytes: usize) {
        self.config.output_bytes_high = bytes;
    }

    /// Whether every batch handed out has come back, and what was planned is with its sessions.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.turn.is_idle() && self.fanout.is_empty()
    }

    /// Panics if a documented relation between the parts does not hold.
    pub fn check_invariants(&self) {
        for no in self.open.numbers().collect::<BTreeSet<_>>() {
            let session = &self.sessions[&no];
            assert_eq!(self.open_of(&session.client), Some(no));
            assert!(!session.is_sealed());
            assert!(session.moving.claims().all(|log| *log < session.claim));
            session.outbound.check_invariants();
            self.check_streams(session);
        }
        for ((client, claim), no) in self.sealed.iter() {
            let session = &self.sessions[no];
            assert_eq!((client, *claim), (&session.client, session.claim));
            assert!(session.is_sealed() && session.conn.is_none());
        }
        assert_eq!(self.sessions.len(), self.open.len() + self.sealed.len());
        self.check_lookups();
        self.check_holds();
        self.check_replays();
    }

    /// Sends a handover frame; one to this node itself takes the short way.
    fn send_handover(&mut self, to: NodeKey, frame: Bytes) {
        if to == self.config.node {
            self.turn.loopback.push_back(frame);
        } else {
            self.turn.outputs.push_back(Output::Hub(HubMail::Handover { to, frame }));
        }
    }
}
