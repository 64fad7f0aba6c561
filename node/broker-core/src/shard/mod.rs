//! A shard: a share of the node's sessions and their connections, without I/O.
//!
//! A client belongs to one shard of a node, by hash; within a shard nothing is locked. The driver
//! owns sockets, clocks and threads, and turns in this order:
//!
//! 1. inputs: `handle_open`, `handle_bytes`, `handle_closed`, `handle_writable`, `handle_mail`,
//!    `handle_commit`, `handle_heard`, `handle_timeout`, and `handle_stream_…` for further [`streams`];
//! 2. [`Shard::handle_more`] if it [has more](Shard::has_more), and [`Shard::end_turn`], which closes the turn's batch;
//! 3. [`Shard::poll_output`] until it is empty;
//! 4. [`Shard::poll_dirty`] until it is empty: write these connections' outputs; a driver whose
//!    connections have streams, [`Shard::poll_dirty_stream`] too.
//!
//! What must not be said before something is durable (acknowledgements, CONNACK, PUBREL, answers to
//! other nodes) is an [`Effect`](turn::Effect) of the batch, and happens in
//! [`Shard::handle_commit`].
//!
//! | file | holds |
//! |---|---|
//! | [`api`] | inputs, outputs, configuration |
//! | `turn` | the batch under way, its effects, and what waits for a commit |
//! | `connection` | a connection, and its events |
//! | `authenticate` | who the client is |
//! | `intake` | how many of its packets are taken at once |
//! | `dirty` | outputs that have grown, and which of them should go first |
//! | `connect`, `takeover` | CONNECT: new, resumed, taken over, or sought at other nodes |
//! | `seek` | asking a session's homes who owns it |
//! | `admit` | whether a PUBLISH is within what was granted |
//! | `publish` | PUBLISH and its acknowledgements, inward |
//! | `pass`, `passing` | what nobody keeps, inward and outward at once |
//! | `deliver`, `at_once`, `outgoing`, `owed` | messages owed, outward |
//! | `away`, `pace`, `marks` | what only the store has of them, how much of it is sent in a turn, and packet ids |
//! | `hold` | publishers that wait for a subscriber's queue |
//! | `full`, `aged` | what is done when a queue is full, and with what waited too long |
//! | `replay` | how much is replayed to new subscriptions |
//! | `redeliver` | what a member of a shared subscription leaves to the others |
//! | `subscribe`, `subscriptions`, `asked` | SUBSCRIBE, UNSUBSCRIBE; filters and topics with prefixes |
//! | `auto_subscribe`, `delayed`, `own` | what goes beyond the standard |
//! | [`streams`] | further streams of a connection: MQTT over QUIC |
//! | `open`, `listener` | sessions by client; what connections of a listener share |
//! | `rows`, `park`, `known`, `slot`, `load`, `ahead`, `attend`, `recount` | sessions out of memory, what is left, back, long queues, what is due meanwhile, and what earlier lives owed |
//! | [`restore`] | what is read before a node serves |
//! | `lifecycle` | the end of connections and sessions, Wills, timers |
//! | `last_words` | Wills that outlive the node of their client |
//! | `replica` | what a session's homes are told, and when |
//! | [`copying`], `gathered`, `rescue` | second copies: of this node's sessions, of other nodes' sessions that are asked for, and asking |
//! | `claimant`, `giver`, `received`, `rivals`, `moving` | the two sides of a handover, nodes that claim one session at once, and what a session keeps of it |
//! | `pulls`, `walks` | many sessions that wait for one node: how much it is asked, and how they hear of it |
//! | `straight` | the order of what comes to a new owner by two ways |
//! | `offer`, `drain`, `steer` | sessions that move before their clients, a node that is emptied, vehicles that leave |
//! | [`terms`] | what clients are granted |
//! | `words` | reasons in words |
//! | `view` | answers to the administrator |

mod access;
mod admin;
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
mod turn;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use rustc_hash::FxHashMap;
use verge_mesh_proto::RouteHead;
use verge_model::{ClientKey, MessageId, NodeKey, Now};

pub use self::access::capabilities as terms;
use self::api::{ConnId, ConnectionInfo, HubMail, Output, SessionNo, ShardConfig};
use self::connection::Conn;
use self::connection::buffer_pool::Spare;
use self::connection::listener::{Listener, Listeners};
use self::connection::positions::Positions;
pub use self::connection::streams;
use self::connection::streams::received::Repeats;
use self::handover::drain::Drain;
pub use self::handover::history as journal;
use self::handover::history::Journal;
use self::handover::offer::Offers;
use self::handover::peer_events::Walks;
use self::handover::publish_barrier::Trails;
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
use self::publish::fanout::Wide;
use self::publish::fast_qos0::Frames;
use self::publish::late_routes::MakingUp;
use self::publish::publisher_id::Authors;
use self::queue::backpressure::Holds;
use self::queue::cleanup::Cleanup;
use self::queue::expiry::Expiry;
use self::queue::paging::Late;
use self::queue::prefetch::Reads;
use self::registry::lookup::Lookup;
use self::registry::tombstones::{Ended, Pointers};
use self::replication::recovery_reply::Gathering;
pub use self::replication::sender as copying;
use self::replication::sender::Filling;
use self::session::Session;
use self::session::index::Open;
use self::subscribe::chunked::ManyFilters;
use self::subscribe::retained::Replays;
use self::turn::Turn;
use self::turn::counters::Tally;
use self::turn::scheduler::Pace;
use self::turn::timers::{Timer, Timers};
use crate::extension::events::EventBudget;
use crate::planner::Planner;
use crate::shared::NodeShared;
use crate::spread::Numbers;

/// A share of the node's sessions.
pub struct Shard {
    config: ShardConfig,
    shared: Arc<NodeShared>,
    planner: Planner,
    frames: Frames,
    authors: Authors,
    spare: Spare,
    tally: Tally,
    conns: Numbers<Conn>,
    positions: Positions,
    steering: Steering,
    sessions: Numbers<Session>,
    /// The session this node owns for a client, if any.
    open: Open,
    listeners: Listeners,
    /// Logs on their way out, by client and the claim they were written under.
    sealed: SealedLogs,
    /// Those that wait until their owner is flushed up to a head, among some that did.
    flushing: BTreeSet<(NodeKey, RouteHead, SessionNo)>,
    /// Where clients went whose logs have gone too.
    pointers: Pointers,
    /// Whose sessions ended a short time ago.
    ended: Ended,
    /// Sessions that may not be stored as they are.
    rewrite: Rewrite,
    /// Sessions with older logs to pull.
    importing: BTreeSet<SessionNo>,
    /// What is pulled for them.
    pull_window: PullWindow,
    /// How far they have heard of nodes that came and went.
    walks: Walks,
    /// Clients whose earlier messages are on their way from other nodes.
    trails: Trails,
    /// Sessions that leave memory, and those that are not in it.
    parking: Parking,
    /// How far it looked after those.
    scan: Scan,
    wall_clock: WallClock,
    /// How far it counted what earlier lives owed.
    ledger_scan: LedgerScan,
    /// Queues that are read before their clients are served.
    ahead: ReadAhead,
    /// Pages that are read for those who are behind.
    reads: Reads,
    /// Queues of sessions that ended.
    cleanup: Cleanup,
    /// Debts that wait for their turn.
    wide: Wide,
    /// What is owed to routes that came late.
    making_up: MakingUp,
    turn: Turn,
    timers: Timers,
    /// Connections that wait for the hub to find an owner.
    lookups: BTreeMap<u64, Lookup>,
    /// Those of clients that are not served before the answer: one a client.
    seeking: FxHashMap<ClientKey, u64>,
    takeovers: session::takeover::Takeovers,
    /// Clean starts that wait for theirs.
    starts: FxHashMap<ClientKey, registry::clean_start::Start>,
    /// Sessions that other nodes were asked to claim.
    offers: Offers,
    /// Whether the shard is being emptied.
    drain: Drain,
    /// Sessions that wait for the hub to say how far their routes are.
    settling: BTreeMap<u64, SessionNo>,
    /// Wills that other nodes were told to keep, by name.
    wills_told: FxHashMap<SessionNo, MessageId>,
    /// Messages that are published later.
    delayed: Delayed,
    /// Who does not keep up, and who waits.
    holds: Holds,
    /// Who may be owed what is too old.
    expiry: Expiry,
    /// Sessions with a row that was not there when it was looked for: no more than are in memory, and
    /// each for as long as it is.
    late: BTreeMap<SessionNo, Late>,
    /// How far a new buddy of this node was told of the shard's sessions.
    filling: Option<Filling>,
    /// What this shard has gathered, or is gathering, of sessions of nodes that are dead.
    gathering: Gathering,
    /// What waits for them, by topic.
    waiting: replication::forward_index::Waiting,
    /// Handovers, for the operator.
    journal: Journal,
    /// Who is behind.
    pace: Pace,
    /// New subscriptions that are still to be sent retained messages.
    replays: Replays,
    /// Long SUBSCRIBE and UNSUBSCRIBE packets that are being applied.
    filters: ManyFilters,
    /// Who should send again what it has in flight.
    repeats: Repeats,
    /// Events of clients in this second.
    events: EventBudget,
    next_number: u64,
    /// Nodes a link leads to.
    peers: BTreeSet<NodeKey>,
    apart: registry::partition::Apart,
    shutting_down: bool,
    seed: u64,
}

impl Shard {
    /// A shard without sessions. `seed` makes the ClientIds it assigns unpredictable.
    #[must_use]
    pub fn new(config: ShardConfig, shared: Arc<NodeShared>, seed: u64) -> Self {
        Self {
            planner: Planner::of_shard(&config, &shared),
            frames: Frames::default(),
            authors: Authors::default(),
            spare: Spare::default(),
            tally: Tally::default(),
            turn: Turn::new(&config, shared.incarnation),
            holds: Holds::of(&config, &shared),
            pull_window: PullWindow::new(config.count.into()),
            expiry: Expiry::new(shared.extensions.queues.age_max),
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
            walks: Walks::default(),
            trails: Trails::default(),
            parking: Parking::default(),
            scan: Scan::default(),
            wall_clock: WallClock::default(),
            ledger_scan: LedgerScan::default(),
            ahead: ReadAhead::default(),
            reads: Reads::default(),
            cleanup: Cleanup::default(),
            wide: Wide::default(),
            making_up: MakingUp::default(),
            timers: Timers::default(),
            lookups: BTreeMap::new(),
            seeking: FxHashMap::default(),
            takeovers: FxHashMap::default(),
            starts: FxHashMap::default(),
            apart: registry::partition::Apart::default(),
            offers: Offers::default(),
            drain: Drain::default(),
            settling: BTreeMap::new(),
            wills_told: FxHashMap::default(),
            delayed: Delayed::default(),
            late: BTreeMap::new(),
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
            seed,
        }
    }

    /// A transport was accepted.
    pub fn handle_open(&mut self, conn: ConnId, info: ConnectionInfo, now: Now) {
        let listener = self.listeners.of(&info, &self.config);
        self.conns.insert(Box::new(Conn::new(conn, info, listener, now)));
        self.spare.share_among(self.conns.len());
        self.arm_connection(conn, now);
    }

    /// Whether bytes of this connection would be consumed now. If not, leave them in the socket.
    #[must_use]
    pub fn wants_bytes(&self, conn: ConnId) -> bool {
        self.conns.get(&conn).is_some_and(|conn| conn.wants_bytes())
    }

    /// The transport ended, or broke.
    pub fn handle_closed(&mut self, conn: ConnId, now: Now) {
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
        self.steer(now);
        while let Some(frame) = self.turn.loopback.pop_front() {
            self.handle_handover(self.config.node, &frame, now);
        }
        self.turn.close(&self.shared.copies);
        self.tally.flush(&self.shared);
    }

    /// Whether no more should be read in this turn.
    #[must_use]
    pub fn is_turn_full(&self) -> bool {
        self.turn.is_full()
    }

    /// What this turn has caused so far; `None` if there are rows or mail, which are cheaper many at a time.
    #[must_use]
    pub fn turn_so_far(&self) -> Option<api::SoFar> {
        self.turn.so_far()
    }

    /// The next thing for the driver to do, in order.
    pub fn poll_output(&mut self) -> Option<Output> {
        self.turn.outputs.pop_front()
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
        self.turn.is_idle() && self.wide.is_empty()
    }

    /// Panics if a documented relation between the parts does not hold.
    pub fn check_invariants(&self) {
        for no in self.open.numbers().collect::<BTreeSet<_>>() {
            let session = &self.sessions[&no];
            assert_eq!(self.open_of(&session.client), Some(no));
            assert!(!session.is_sealed());
            assert!(session.moving.fragments.keys().all(|log| *log < session.claim));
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
