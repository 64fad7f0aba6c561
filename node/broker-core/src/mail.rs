//! What shards and the hub receive from each other, and from the node's other threads.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use verge_access::password::PasswordVerdict;
use verge_access::policy::{Policy, Question};
use verge_broker_types::ids::{SessionNo, ShardIndex};
use verge_mesh_proto::{Channel, RegistryEntry, RouteHead, SessionName, TrailFrame};
use verge_model::{Claim, Class, ClientKey, NodeKey};
use verge_mqtt_proto::TopicFilter;

use crate::full_routes::Marker;
use crate::hub::Hub;
use crate::keep_alive::{Bulk, KeepAliveMail, ReturnPath};
use crate::shard::Preview;
use crate::shard::api::{
    Answer, Answered, Command, ConnId, CopyMail, CopySaid, Delivery, DrainPlan, NodeMessage, Query,
    QueuePage, ShardConfig, WillMail, WillSaid,
};
use crate::things::Requester;
use crate::work_queues::QueueMail;

/// Mail for a shard.
pub enum Mail {
    /// Messages for sessions of this shard.
    Deliver(Vec<Delivery>),
    /// A handover frame ([`verge_mesh_proto::handover::HandoverFrame`]) from another node.
    Handover {
        /// The node it came from.
        from: NodeKey,
        frame: Bytes,
    },
    /// What this node itself knows of a session whose other homes are being asked, after
    /// [`HubMail::Lookup`]: its owner, which is in reach, may be asked at the same time.
    LookupHint {
        /// The asker's number.
        ticket: u64,
        /// The session as this home knows it.
        entry: Box<RegistryEntry>,
    },
    /// The answer to [`HubMail::Lookup`].
    LookupAnswer {
        /// The asker's number.
        ticket: u64,
        /// What the homes of the session know; `None` if nobody knows it.
        entry: Option<Box<RegistryEntry>>,
        /// How many of them answered.
        answered: Answered,
    },
    /// A greater claim on a session of this shard exists.
    Superseded {
        /// The session.
        client: ClientKey,
        /// The greater claim.
        winner: Claim,
        /// Whether the new owner started clean: the session here is to be discarded.
        clean: bool,
    },
    /// The client of a session that began here has begun another at another node.
    TakenOver(SessionName),
    /// A node says how far the messages of a client have come that has moved here.
    Trail {
        from: NodeKey,
        /// What it says.
        frame: Box<TrailFrame>,
    },
    /// The answer to [`HubMail::RouteHead`].
    RouteHead {
        /// The asker's number.
        token: u64,
        /// How far the routes of this node are.
        head: RouteHead,
    },
    /// Whatever any node planned before it had the owner's routes up to `head` has reached this
    /// node, as far as it is this node's.
    Flushed {
        /// Whose routes.
        owner: NodeKey,
        /// Up to which operation.
        head: RouteHead,
    },
    /// A password of [`Output::CheckPassword`](crate::shard::api::Output::CheckPassword) was checked.
    PasswordChecked {
        /// The connection that gave it.
        conn: ConnId,
        /// How it was found.
        verdict: PasswordVerdict,
    },
    /// The policy from now on. Send it again after any credential was withdrawn: the shard then
    /// reviews every connection.
    Policy(Arc<Policy>),
    /// The answer to an [`Inquiry`](crate::shard::api::Inquiry).
    Authorized {
        /// The connection that waits.
        conn: ConnId,
        /// What was asked.
        question: Question,
        /// What the back end answered.
        answer: verge_access::policy::Answer,
        /// How long the answer may be cached.
        ttl: Duration,
    },
    /// A page of [`Output::ReadQueue`](crate::shard::api::Output::ReadQueue) was read.
    QueueRead(QueuePage),
    /// Say [`HubMail::Barrier`] when all that was planned so far is committed.
    Barrier,
    /// Routes came late ([`late`](crate::late)).
    LateRoutes,
    /// A link to this node came up.
    PeerUp(NodeKey),
    /// The last link to this node went down.
    PeerDown(NodeKey),
    /// Of Wills that outlive the node of their client.
    Will(WillMail),
    /// Of second copies of sessions.
    Copy(CopyMail),
    /// Publishers need not wait for this session any more.
    Relieved(SessionNo),
    /// Messages of the node itself, for subscribers of this node.
    Publish(Vec<NodeMessage>),
    /// A message from a bridge.
    Ingress(Box<crate::rules::Ingress>),
    /// Windows of SQL rules are to close.
    CloseWindows(verge_rules::Closing),
    /// An event of the node, such as an alarm, with its fields for SQL rules.
    Event(verge_rules::Event, verge_rules::Map),
    /// A question of the administrator; the answer goes through the closure.
    Query(Query, Box<dyn FnOnce(Answer) + Send>),
    /// End the connection of this client, with reason "Administrative action" (0x98).
    Kick(ClientKey),
    /// This node will not come back: its logs are not waited for.
    Forgotten(NodeKey),
    /// Empty the node, or end that.
    Drain(Option<DrainPlan>),
    /// The node is going down: end every connection with "Server shutting down" (0x8B).
    Shutdown,
    /// Deliveries from another shard whose batch is not committed yet.
    Previews(Vec<Preview>),
    /// A work queue was declared, changed or deleted.
    QueuesChanged,
    /// Go on claiming the sessions that this node owned with an earlier disk.
    ClaimOwnSessions,
    /// The node has its mesh's routes: forward what was accepted without them.
    RoutesKnown,
    /// Forward the QoS 0 messages that were kept back for a change between leaf and peer.
    ReleaseQos0,
    /// Nothing is known any more of a node that had no link.
    ContactDropped(NodeKey),
    /// The answer to [`HubMail::Fence`], for this ticket and all before it.
    FencePassed(u64),
    /// A server's word on this leaf's lease for a client.
    Lease(Box<ClientKey>, LeaseMail),
    /// The answer to [`HubMail::Exclusive`].
    Exclusive(Box<crate::leases::frame::Answer>),
    /// So many messages for a session were dropped on their way to this node.
    Lost(SessionNo, u64),
    /// A work queue's message for a worker.
    Offer(Box<verge_queues::Offer>),
    /// A step of shadows and jobs, for the first shard.
    Things(Box<verge_things::Commit>),
    /// The answer to a client's request about shadows or jobs.
    Answer(Requester, Box<verge_things::Answer>),
    /// A command of the operator. The closure is told whether there was something to change.
    Command(Box<Command>, Box<dyn FnOnce(bool) + Send>),
    /// Change the Keep Alive of these clients.
    KeepAlives(ReturnPath, Arc<Bulk>),
    /// The operator changes that of one. The closure is told the seconds that it has then.
    KeepAlive(ClientKey, u16, Box<dyn FnOnce(Option<u16>) + Send>),
    /// What a function has made, and the author whose message it was called for.
    Outputs(Box<crate::rules::Outputs>, Option<verge_model::ClientId>),
    /// The closure is told how many subscriptions the router still has for sessions that have moved on.
    CountMovedSubscriptions(Box<dyn FnOnce(usize) + Send>),
    /// Add what connections have counted to their realms' accounts. The closure is told when that was.
    AddUsage(Box<dyn FnOnce(verge_model::Millis) + Send>),
    /// Reloaded limits, for the shard and for its driver.
    Configure(Box<ShardConfig>, OutputLimits),
}

impl Mail {
    /// How much of a mailbox it takes: one for each message, more for large ones.
    #[must_use]
    pub fn weight(&self) -> usize {
        if let Self::Deliver(deliveries) = self {
            deliveries.iter().map(Delivery::weight).sum()
        } else if let Self::Previews(previews) = self {
            previews.iter().map(|preview| preview.delivery.weight()).sum()
        } else {
            1
        }
    }
}

impl fmt::Debug for Mail {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Mail")
    }
}

/// What has become of a [lease](crate::leases).
#[derive(Debug)]
pub enum LeaseMail {
    Refused(crate::leases::frame::Cause),
    /// It will end, and this server takes the session.
    Recalled(NodeKey),
    /// It may not cover the session's subscriptions any more. Then this server takes the session.
    Narrowed(NodeKey),
    /// The answer to [`HubMail::Question`].
    Answer(Box<crate::leases::frame::Answer>),
    /// Whether the driver is to check that the client's connection is alive.
    Probe(bool),
}

/// Most unsent bytes.
#[derive(Debug, Clone, Copy)]
pub struct OutputLimits {
    /// Of one connection.
    pub one: usize,
    /// Of all connections of a shard.
    pub total: usize,
}

/// Mail for the hub.
pub enum HubMail {
    /// A filter has its first subscriber at this node.
    AddRoute(TopicFilter),
    /// A filter has lost its last subscriber at this node.
    RemoveRoute(TopicFilter),
    /// What this node knows of a session, for the session's homes.
    PutRegistry {
        /// The session.
        client: ClientKey,
        /// Its entry, merged by the homes.
        entry: Box<RegistryEntry>,
    },
    /// Speak of the messages of a client that has moved. That its trail is open is said only if it is.
    Trail {
        /// To whom; may be this node.
        to: NodeKey,
        /// What.
        frame: Box<TrailFrame>,
    },
    /// A new session begins here.
    Begun(SessionName),
    /// Who owns this session?
    Lookup {
        /// Where to answer.
        shard: ShardIndex,
        /// The asker's number.
        ticket: u64,
        /// The session.
        client: ClientKey,
    },
    /// A handover frame for another node.
    Handover {
        /// That node.
        to: NodeKey,
        frame: Bytes,
    },
    /// A message that no disk holds, for another node: QoS 0.
    Transient {
        /// That node.
        to: NodeKey,
        class: Class,
        /// The encoded [`ForwardRecord`](crate::record::ForwardRecord).
        record: Bytes,
    },
    /// How far are the routes of this node now?
    RouteHead {
        /// Where to answer.
        shard: ShardIndex,
        /// The asker's number.
        token: u64,
    },
    /// Say [`Mail::Flushed`] when whatever was planned without the owner's routes up to `head` has
    /// arrived.
    Flush {
        /// Whose routes.
        owner: NodeKey,
        /// Up to which operation.
        head: RouteHead,
    },
    /// The answer to [`Mail::Barrier`].
    Barrier,
    /// Of Wills that outlive the node of their client.
    Will(WillSaid),
    /// Of second copies of sessions.
    Copy(CopySaid),
    /// For the work queues.
    Queues(QueueMail),
    /// A frame for a peer, from a component that runs on another thread.
    Send(NodeKey, Channel, Vec<u8>),
    /// The markers of a session whose queue is full; none once it has room.
    QueueFull(SessionNo, Vec<Marker>),
    /// A shard's answer to [`Mail::ClaimOwnSessions`]: how many are not back yet.
    UnclaimedSessions(usize),
    /// Asks when this leaf's servers have routed all that it has accepted so far.
    Fence {
        /// Who asks.
        shard: ShardIndex,
        /// Greater than that shard's earlier ones.
        ticket: u64,
    },
    /// A leaf's sessions without a registry entry.
    Beginnings {
        /// The server that may not know them.
        server: NodeKey,
        /// Those of one shard.
        sessions: Vec<verge_mesh_proto::wire::Beginning>,
    },
    /// New subscriptions at a leaf want retained values, of which it may lack some.
    Subscribed {
        /// Whose they are.
        session: SessionNo,
        filters: Vec<TopicFilter>,
    },
    /// A client of this leaf waits for these personal settings.
    WantSettings(Vec<String>),
    /// This leaf's servers are to be told of its leases.
    Leases,
    /// This node's permissions have changed, or this leaf may still have a session beyond its rights.
    Policy,
    /// A client of this leaf waits for a server's answer.
    Question(NodeKey, Box<crate::leases::frame::Question>),
    /// A client waits to hear whether it may have exclusive filters.
    Exclusive(Box<crate::hub::exclusive::Request>),
    /// A claim on an exclusive filter has begun or ended.
    Claim(crate::extension::exclusive::Claim),
    /// `mesh.topology` has been reloaded.
    Topology(verge_mesh_proto::Stance),
    /// This node's listeners have changed.
    Advertise,
    /// A client needs a new circle beyond this unit's range.
    Coverage,
    /// Asks this leaf's server for the nodes around a position.
    Locate(verge_model::Point),
    /// About changes of the Keep Alive.
    KeepAlive(KeepAliveMail),
    /// A frame for the webhooks of another node, which need not be linked.
    Webhooks(NodeKey, Vec<u8>),
    /// The disk is short: these oldest messages for an absent node give way.
    DropOldest(Box<crate::loss_notices::Cut>),
    /// A question of another thread.
    Inspect(Box<dyn FnOnce(&Hub) + Send>),
}

impl fmt::Debug for HubMail {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("HubMail")
    }
}
