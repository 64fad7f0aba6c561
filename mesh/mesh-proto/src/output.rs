//! The core's outputs: requests to its driver and events for the node.

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use verge_model::{Claim, Class, ClientKey, MessageId, Millis, NodeId, NodeKey};
use verge_storage::Batch;

use crate::config::NodeInfo;
use crate::crdt::sessions::RegistryEntry;
use crate::wire::{KeptWill, RouteHead, Service, SessionName, TrailFrame};

/// One of the two connections of a pair of nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum LinkKind {
    /// Datagrams, [`Lane::Safety`] and [`Lane::Control`].
    Fast,
    /// [`Lane::Telemetry`] and [`Lane::Bulk`].
    Bulk,
}

impl LinkKind {
    /// Both kinds.
    pub const ALL: [Self; 2] = [Self::Fast, Self::Bulk];
}

/// A stream of a link. Frames of one lane arrive in order, each whole; lanes do not wait for each
/// other.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Lane {
    /// Messages of class `safety`.
    Safety,
    /// Operations, registry, handover, acknowledgements, messages of class `control`.
    Control,
    /// Messages of class `telemetry`.
    Telemetry,
    /// Messages of class `bulk`, uplinks, repair.
    Bulk,
}

impl Lane {
    /// Every lane, most urgent first.
    pub const ALL: [Self; 4] = [Self::Safety, Self::Control, Self::Telemetry, Self::Bulk];

    /// The link that carries the lane.
    #[must_use]
    pub fn link(self) -> LinkKind {
        match self {
            Self::Safety | Self::Control => LinkKind::Fast,
            Self::Telemetry | Self::Bulk => LinkKind::Bulk,
        }
    }

    /// The class of the clients' messages that it carries.
    #[must_use]
    pub fn class(self) -> Class {
        match self {
            Self::Safety => Class::Safety,
            Self::Control => Class::Control,
            Self::Telemetry => Class::Telemetry,
            Self::Bulk => Class::Bulk,
        }
    }

    /// The lane of messages of `class`.
    #[must_use]
    pub fn of(class: Class) -> Self {
        match class {
            Class::Safety => Self::Safety,
            Class::Control => Self::Control,
            Class::Telemetry | Class::Copies => Self::Telemetry,
            Class::Bulk => Self::Bulk,
        }
    }
}

/// Names a batch whose commit the core waits for. Tickets grow; a commit stands for all before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Ticket(pub u64);

/// The outcome of a look-up.
#[derive(Debug, Clone, PartialEq)]
pub struct LookupAnswer {
    /// The caller's name for the look-up.
    pub ticket: u64,
    /// Whose session.
    pub client: ClientKey,
    /// What the homes know, merged; `None`: nothing.
    pub entry: Option<RegistryEntry>,
    /// Whether every home answered that is worth waiting for: not those that are found dead, if another answered.
    pub complete: bool,
    /// False if a home or a region that is found dead was left out: it may know an owner that nobody else does.
    pub all: bool,
    /// Whether any home answered, this node included if it is one.
    pub heard: bool,
}

/// Routes that took longer than their link does: it was cut, or stood still.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LateRoutes {
    /// Who wants them.
    pub origin: NodeKey,
    /// How far its routes were known before; `None`: not at all.
    pub known: Option<RouteHead>,
    /// Filters, and since when each is wanted by this node's clock; at most
    /// [`LATE_ROUTES_MAX`](crate::LATE_ROUTES_MAX).
    pub routes: Vec<(String, Millis)>,
}

/// What to do next. Outputs are to be taken in order, all of them, after every input or command.
#[derive(Debug, Clone, PartialEq)]
pub enum Output {
    /// Write `frame` as the link's greeting: the first thing on it, before any lane.
    Hello {
        peer: NodeKey,
        /// Which link.
        kind: LinkKind,
        /// For the peer's `handle_hello`.
        frame: Bytes,
    },
    /// Write `frame` to a lane of an established link. A driver that cannot keep it closes the
    /// link: frames of a lane are never skipped.
    Send {
        peer: NodeKey,
        lane: Lane,
        /// For the peer's `handle_frame`.
        frame: Bytes,
    },
    /// Send a datagram on the fast link; it may be lost.
    Datagram {
        peer: NodeKey,
        /// For the peer's `handle_datagram`.
        bytes: Bytes,
    },
    /// A link that leads by way of another node came to stand, or is gone. For those that lead
    /// straight to the peer the driver says so.
    Relayed {
        peer: NodeKey,
        /// Which link.
        kind: LinkKind,
        /// Whether it stands now.
        up: bool,
    },
    /// Try to make a link. The core asks again, later and later, until `handle_link_up`; a driver
    /// already trying ignores it.
    Dial {
        /// Whom to dial.
        addr: SocketAddr,
        /// Who must answer, if known.
        node: Option<NodeId>,
        /// Which link is missing.
        kind: LinkKind,
    },
    /// Close the peer's links: it broke the protocol. Its links are refused for
    /// [`QUARANTINE`](crate::QUARANTINE).
    Close {
        peer: NodeKey,
        /// For the log and the peer.
        reason: String,
    },
    /// Close the link: the peer may not be talked to as things are.
    Refused {
        /// Who greeted.
        peer: NodeId,
        /// Which link to close.
        kind: LinkKind,
        /// For the log and the peer.
        reason: String,
    },
    /// A join address has not answered for a while; said once per
    /// [`JOIN_REPORT_PERIOD`](crate::JOIN_REPORT_PERIOD).
    JoinUnanswered {
        /// The address.
        addr: SocketAddr,
        /// How often it was dialled.
        attempts: u32,
    },
    /// Peers know a later incarnation of this node, or more of its logs, than its disk does: a copy was
    /// restored, or the disk was wiped. The node must end and start again with an incarnation above
    /// `incarnation` and a new log id; until then nothing is forwarded to that peer.
    DiskBehind {
        /// Who said so.
        peer: NodeKey,
        /// The greatest incarnation that peer knows of this node.
        incarnation: verge_model::Incarnation,
    },
    /// A peer has rows of a log for it that this node has lost, or has lost rows that were in its custody: the
    /// power failed before a disk had them. The log goes on with what there is.
    Diverged {
        /// The log's peer.
        peer: NodeKey,
        /// The log's class.
        class: Class,
    },
    /// Commit the batch, in order with all others; then `handle_committed`.
    Persist {
        /// What to commit.
        batch: Batch,
        /// What to confirm.
        ticket: Ticket,
    },
    /// A node and all it says of itself: it came up, or changed while up.
    MemberUp(NodeInfo),
    /// A node says how it serves.
    Service {
        node: NodeKey,
        /// What it says.
        service: Service,
    },
    /// An operator said of a node that it will not come back: its logs are not waited for.
    Forgotten {
        node: NodeKey,
        /// Messages this node kept for it, which nobody gets now.
        messages: u64,
    },
    /// A node is gone, by the mesh's judgement or its own word. What it owned stays its own.
    MemberDown(NodeId),
    /// Another node has wanted filters for a while, and this one hears of it only now. Said before the
    /// [`Output::RemoteRoutes`] that has them too.
    LateRoutes(LateRoutes),
    /// Another node's wanted filters changed. Said at the start for all restored ones.
    RemoteRoutes {
        /// Who wants them.
        origin: NodeKey,
        /// Filters now wanted.
        added: Vec<Arc<str>>,
        /// Filters not wanted any more.
        removed: Vec<Arc<str>>,
    },
    /// How far another node's route operations are known. Said at the start for all restored ones, and
    /// after [`Output::RemoteRoutes`].
    RemoteHead {
        /// Whose they are.
        origin: NodeKey,
        /// The last that is known.
        head: RouteHead,
    },
    /// What another region wants changed, or what is wanted beyond this one. A region is named by
    /// [`regions::region_key`](crate::regions::region_key), which no node has; what it is owed is
    /// appended to its log as to a node's.
    RegionRoutes {
        region: NodeKey,
        /// Filters now wanted.
        added: Vec<Arc<str>>,
        /// Filters not wanted any more.
        removed: Vec<Arc<str>>,
    },
    /// Somebody is linked who carries messages to a region, or nobody is any more.
    RegionReach {
        region: NodeKey,
        /// Whether somebody is.
        reachable: bool,
    },
    /// Move what a region is owed on: in one batch, append the records to the log of `via`, and trim
    /// the region's up to `upto`; then say `carried`.
    Carry {
        /// The region whose log it is.
        region: NodeKey,
        class: Class,
        /// The node that carries it from now on.
        via: NodeKey,
        /// The last row.
        upto: u64,
        /// The rows.
        records: Vec<Bytes>,
    },
    /// Make sure that all this node has planned so far is committed, and its appended rows told
    /// by `forward_appended`; then say `barrier_passed`.
    Barrier,
    /// Whatever any node planned before it had the owner's routes up to `head` is in this node's
    /// custody, as far as it is this node's. Said in answer to `flush`, and as the head grows.
    Flushed {
        /// Whose routes.
        owner: NodeKey,
        /// Up to which operation.
        head: RouteHead,
    },
    /// A message from another node, for the first time in this process's life or `again`. Store what it
    /// causes and the link_in row in one batch, then say `custody`.
    Forwarded {
        /// The node whose log it is.
        origin: NodeKey,
        /// Which log of that node.
        log_id: u64,
        /// Which class.
        class: Class,
        /// Its place in the log.
        seq: u64,
        /// The record, as given to `forward_appended` there.
        record: Bytes,
        /// Whether it came before, and could not be stored.
        again: bool,
    },
    /// A message from another node that no log holds: QoS 0.
    Transient {
        /// Who sent it.
        from: NodeKey,
        /// The record, as given to `send_transient` there.
        record: Bytes,
    },
    /// Read rows of a forward log and answer with `forward_rows`, naming the same `from_seq`.
    ReadForward {
        /// The log's peer.
        peer: NodeKey,
        /// The log's class.
        class: Class,
        /// The first row wanted.
        from_seq: u64,
        /// About how much; at least one row if there is one.
        bytes_max: usize,
    },
    /// A frame of the handover protocol.
    Handover {
        /// Who sent it.
        from: NodeKey,
        /// The frame.
        bytes: Bytes,
    },
    /// A step of the exchange of retained messages ([`crdt::retained`](crate::crdt::retained)).
    Retained {
        /// Who sent it: a node that serves clients.
        from: NodeKey,
        /// The frame.
        bytes: Bytes,
    },
    /// A request to this node's admin API, or the response to one of its requests.
    Admin {
        /// Who sent it.
        from: NodeKey,
        /// The frame.
        bytes: Bytes,
    },
    /// A frame of the uplink protocol.
    Uplink {
        /// Who sent it.
        from: NodeKey,
        /// The frame.
        bytes: Bytes,
    },
    /// A node that is dead had this client: if it is here, say `will_held`.
    WillAsked {
        /// Who asks.
        from: NodeKey,
        client: ClientKey,
    },
    /// Publish the Will of a client whose node is dead, unless the client is here, or the Will was
    /// published before; then say `will_published`. If it is the Will of an open connection here,
    /// another node has published it: close that connection.
    PublishWill { client: ClientKey, will: Box<KeptWill> },
    /// Other nodes published these Wills: do not publish them, or deliver them a second time.
    WillsPublished(Vec<MessageId>),
    /// A look-up is over.
    Lookup(LookupAnswer),
    /// A session this node owned, or claimed, has a greater claim now.
    Superseded {
        /// Whose session.
        client: ClientKey,
        /// The greatest claim known.
        winner: Claim,
        /// Whether the winner's client asked for a clean start: what this node holds is discarded.
        clean: bool,
    },
    /// The client of a session that began here has begun another at another node.
    TakenOver(SessionName),
    /// A peer speaks of the messages of a client that has moved.
    Trail {
        /// The peer.
        from: NodeKey,
        /// What it says.
        frame: TrailFrame,
    },
}
