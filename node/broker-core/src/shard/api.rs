//! The inputs, outputs and configuration of a [`Shard`](crate::shard::Shard).

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use smallvec::SmallVec;
use verge_access::password::PasswordCheck;
use verge_broker_types::ids::{SessionNo, ShardIndex};
use verge_model::{ClientKey, MessageId, NodeKey};
use verge_mqtt_proto::QoS;
use verge_mqtt_proto::message::Message;
use verge_mqtt_proto::session::{Stored, StreamTag, name_in_session};
use verge_mqtt_proto::topic::filter::TopicFilter;
use verge_mqtt_proto::topic::name::TopicName;
use verge_storage::Batch;
use verge_storage::promise::Promise;

use crate::mail::{HubMail, Mail};
pub use crate::shard::access::authorize::Inquiry;
pub use crate::shard::access::capabilities::Terms;
pub use crate::shard::access::guard::Admission;
pub use crate::shard::admin::{
    Answer, ClientView, DelayedView, HolderView, Query, SessionView, ShardCounts, SubscriptionView,
};
pub use crate::shard::admin_command::Command;
pub use crate::shard::admin_filter::ClientFilter;
pub use crate::shard::connection::streams::api::{StreamCode, StreamEnd, StreamNo};
pub use crate::shard::connection::vectored_output::{Pieces, Unwritten};
pub use crate::shard::handover::drain::{DrainPlan, DrainView};
pub use crate::shard::handover::history::{HandoverView, Side};
pub use crate::shard::handover::steer::{STEERED, SteeringTerms};
pub use crate::shard::handover::unreachable::WITHOUT_OWNER;
pub use crate::shard::queue::give_way::BacklogView;
pub use crate::shard::queue::prefetch::{QUEUE_READS_MAX, QueuePage, QueueRead};
pub use crate::shard::replication::sender::{CopyMail, CopySaid};
pub use crate::shard::replication::wills::{WillMail, WillSaid};

/// So many bytes of a packet may come without the rest while the node's memory is full: most packets have
/// far fewer.
pub const PIECES_BYTES: usize = 32 * 1024;

/// A connection of this shard, as its driver numbers it. Never re-used within a process.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ConnId(pub u64);

impl From<ConnId> for u64 {
    fn from(id: ConnId) -> Self {
        id.0
    }
}

/// What is known of a connection before its CONNECT.
#[derive(Debug, Clone)]
pub struct ConnectionInfo {
    /// The peer's address.
    pub peer: SocketAddr,
    /// The listener it came through, as configured: `tcp://127.0.0.1:1883`.
    pub listener: Arc<str>,
    /// The subject of a verified client certificate, if the listener asks for one.
    pub certificate_subject: Option<Arc<str>>,
    /// Promise for what is published through this listener.
    pub promise: Promise,
    /// Whether a client without credentials may connect.
    pub allow_anonymous: bool,
    /// Longest keep alive the transport can hold, in seconds; 0 for any.
    pub keep_alive_secs_max: u16,
}

/// One message for one session of another (or this) shard. Its row, if any, was written by the
/// planner that made it.
#[derive(Debug, Clone)]
pub struct Delivery {
    pub session: SessionNo,
    /// Its position in the session's own lane.
    pub seq: u64,
    pub message: Arc<Message>,
    /// QoS of the delivery.
    pub qos: QoS,
    /// RETAIN flag of the delivery.
    pub retain: bool,
    /// Identifiers of the matching subscriptions.
    pub subscription_ids: SmallVec<[u32; 2]>,
    /// The stream its subscriptions were made on.
    pub tag: StreamTag,
    /// The row that was written.
    pub stored: Stored,
    /// The shared subscription that chose the session.
    pub share: Option<Arc<TopicFilter>>,
}

impl Delivery {
    /// How much of a mailbox it takes.
    pub(crate) fn weight(&self) -> usize {
        const MESSAGE_BYTES: usize = 2 * 1024;
        1 + self.message.queue_bytes() / MESSAGE_BYTES
    }

    /// The message's name in the session ([`name_in_session`]).
    pub(crate) fn name(&self) -> MessageId {
        name_in_session(&self.message, self.share.as_deref())
    }
}

/// How many homes of a session answered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Answered {
    /// None.
    Nobody,
    /// Not all: somebody out of reach may know more.
    Some,
    /// All but those that are found dead, for which no client waits.
    Living,
    All,
}

/// A message of the node itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeMessage {
    /// Where.
    pub topic: TopicName,
    /// What.
    pub payload: Bytes,
    /// Whether it is kept for later subscribers.
    pub retain: bool,
}

/// A batch of this shard that was handed to the storage writer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Ticket(pub u64);

/// What a driver does for a shard, in this order.
#[derive(Debug)]
pub enum Output {
    /// Hand the batch to the storage writer, and call
    /// [`Shard::handle_commit`](crate::shard::Shard::handle_commit) when it is durable at the promise.
    /// Batches of one shard are committed in order, and reported in order.
    Commit {
        /// Names the batch.
        ticket: Ticket,
        /// The rows.
        batch: Batch,
        /// The strictest promise in it.
        promise: Promise,
    },
    /// Put mail into another shard's mailbox; after the commits before it were submitted.
    Mail { to: ShardIndex, mail: Mail },
    /// Put mail into the hub's mailbox.
    Hub(HubMail),
    /// Offer the connection's unconsumed bytes again: it was waiting and now goes on.
    Feed(ConnId),
    /// This connection's client has much in the last commit, or waiting for it, other than by acknowledgements that were
    /// due. While the store is behind it should not be read, so that what others store does not wait for it.
    Storing(ConnId),
    /// Another connection, here or at another node, is to take this one's session. Offer what has arrived on it, and call
    /// [`Shard::handle_heard`](crate::shard::Shard::handle_heard) when that is consumed, or after a bounded time.
    HearOut {
        /// The connection that has the session.
        conn: ConnId,
        /// Whose it is.
        client: ClientKey,
    },
    /// Offer a stream's unconsumed bytes, and its end if it came: its connection was accepted.
    FeedStream {
        /// The connection.
        conn: ConnId,
        stream: StreamNo,
    },
    /// End a stream; its connection goes on. The stream is forgotten.
    CloseStream {
        /// The connection.
        conn: ConnId,
        stream: StreamNo,
        /// Its last output, to be followed by FIN; none if it is reset.
        last: Pieces,
        /// RESET_STREAM and STOP_SENDING with this code; `None`: FIN.
        code: Option<StreamCode>,
    },
    /// Check a password on a thread that serves no clients, and send [`Mail::PasswordChecked`].
    CheckPassword {
        /// The connection that gave it.
        conn: ConnId,
        /// What to check.
        check: PasswordCheck,
    },
    /// [Perform](QueueRead::perform) it on a thread that may wait for a disk, and send
    /// [`Mail::QueueRead`].
    ReadQueue(QueueRead),
    /// Write what is in the connection's output, then close it. The connection is forgotten, and
    /// its streams.
    Close {
        /// The connection.
        conn: ConnId,
        /// Its last output.
        last: Pieces,
        /// Whether the client has said DISCONNECT: it says, and waits for, nothing more.
        is_over: bool,
    },
}

/// Bounds and times of a shard.
#[derive(Debug, Clone)]
pub struct ShardConfig {
    /// This shard.
    pub index: ShardIndex,
    /// How many shards the node has.
    pub count: u16,
    /// This node's key.
    pub node: NodeKey,
    /// Whether other nodes exist or may come: off, a session is never looked up elsewhere.
    pub mesh: bool,
    /// Largest packet taken from a client, in bytes.
    pub packet_bytes_max: usize,
    /// Receive Maximum granted to clients.
    pub receive_maximum: u16,
    /// Most messages a client may have in flight from us, whatever it allows.
    pub inflight_max: u16,
    /// Topic Alias Maximum granted to clients.
    pub topic_alias_maximum: u16,
    /// Longest keep alive granted, in seconds; also what a client gets that asks for none, if set.
    pub keep_alive_secs_max: u16,
    /// How long a connection may take for its CONNECT.
    pub connect_timeout: Duration,
    /// Longest Session Expiry Interval granted; `None` for no bound.
    pub session_expiry_secs_max: Option<u32>,
    /// Session Expiry Interval of a 3.1.1 client with Clean Session 0.
    pub v3_session_expiry_secs: Option<u32>,
    /// How long a session stays in memory without a connection.
    pub park_after: Duration,
    /// Most messages queued for a session, if [`Terms::bounds_queue_messages`].
    pub queue_messages_max: usize,
    /// Most bytes queued for a session, if [`Terms::bounds_queue_bytes`].
    pub queue_bytes_max: usize,
    /// Bytes in a connection's output above which its QoS 0 messages are dropped and its queue waits.
    pub output_bytes_high: usize,
    /// Promise for sessions and handovers.
    pub promise: Promise,
    /// Highest QoS granted.
    pub qos_max: QoS,
    /// How long new messages wait for an import that comes before them.
    pub handover_hold: Duration,
    /// How long a CONNECT waits for an old owner that does not answer before the session is served
    /// from its replicated subscriptions.
    pub handover_unreachable_wait: Duration,
    /// How long the homes of a session are asked for it.
    pub handover_lookup: Duration,
    /// How long the old owner keeps its routes after a handover, at least.
    pub handover_linger: Duration,
    /// Most imports at once; beyond it a CONNECT is refused with "Connection rate exceeded" (0x9F).
    pub handovers_max: usize,
    /// What clients are granted beyond the above.
    pub terms: Terms,
}

/// The only shard of a node of its own, with the bounds of a roadside unit. For tests and tools; a
/// node takes its configuration from its file.
impl Default for ShardConfig {
    fn default() -> Self {
        Self {
            index: ShardIndex(0),
            count: 1,
            node: NodeKey(1),
            mesh: false,
            packet_bytes_max: 1024 * 1024,
            receive_maximum: 1_024,
            inflight_max: 64,
            topic_alias_maximum: 64,
            keep_alive_secs_max: 0,
            terms: Terms::default(),
            connect_timeout: Duration::from_secs(10),
            session_expiry_secs_max: None,
            v3_session_expiry_secs: None,
            park_after: Duration::from_secs(5),
            queue_messages_max: 10_000,
            queue_bytes_max: 16 * 1024 * 1024,
            output_bytes_high: 64 * 1024,
            promise: Promise::Buffered,
            qos_max: QoS::ExactlyOnce,
            handover_hold: Duration::from_secs(2),
            handover_unreachable_wait: Duration::from_secs(2),
            handover_lookup: Duration::from_millis(300),
            handover_linger: Duration::from_secs(30),
            handovers_max: 64,
        }
    }
}

/// What a turn has caused so far.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct SoFar {
    /// A number that grows with each publication.
    pub work: usize,
    /// Connections that are to be written to.
    pub dirty: usize,
}

/// How an output has grown since the driver was last told of it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Growth {
    /// How much work it is part of.
    pub flow: Flow,
    /// Whether it was given a message of the class `safety`.
    pub has_warning: bool,
}

/// How much work an output is part of, least first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Flow {
    /// A few packets, for a few clients (RFC 8290, 1.3).
    Sparse,
    /// Many packets, or some tens of clients.
    Bulk,
    /// Hundreds of clients, or more.
    Broadcast,
}
