//! What shards and the hub receive, and what they ask of their drivers.
//!
//! New mail is a variant of [`ToShard`] or [`ToHub`]. The released enums are one variant of each,
//! and [`released`](crate::released) serves drivers that know only those.

use std::collections::VecDeque;
use std::fmt;

use verge_mesh_proto::Channel;
use verge_model::NodeKey;

use crate::full_routes::Marker;
use crate::hub::{Hub, HubOutput};
use crate::keep_alive::{Bulk, KeepAliveMail, ReturnPath};
use crate::shard::Preview;
use crate::shard::api::{Command, HubMail, Mail, Output, SessionNo, ShardConfig, ShardIndex};
use crate::things::Requester;
use crate::work_queues::QueueMail;

/// Mail for a shard.
pub enum ToShard {
    /// One of the released kinds.
    Released(Mail),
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
    /// The answer to [`ToHub::Fence`], for this ticket and all before it.
    FencePassed(u64),
    /// A server's word on this leaf's lease for a client.
    Lease(Box<verge_model::ClientKey>, LeaseMail),
    /// The answer to [`ToHub::Exclusive`].
    Exclusive(Box<crate::leases::frame::Answer>),
    /// So many messages for a session were dropped on their way to this node.
    Lost(crate::shard::api::SessionNo, u64),
    /// A work queue's message for a worker.
    Offer(Box<verge_queues::Offer>),
    /// A step of shadows and jobs, for the first shard.
    Things(Box<verge_things::Commit>),
    /// The answer to a client's request about shadows or jobs.
    Answer(Requester, Box<verge_things::Answer>),
    /// A command of the operator. The closure is told whether there was something to change.
    Command(Box<Command>, Box<dyn FnOnce(bool) + Send>),
    /// Change the Keep Alive of these clients.
    KeepAlives(ReturnPath, std::sync::Arc<Bulk>),
    /// The operator changes that of one. The closure is told the seconds that it has then.
    KeepAlive(verge_model::ClientKey, u16, Box<dyn FnOnce(Option<u16>) + Send>),
    /// What a function has made, and the author whose message it was called for.
    Outputs(Box<crate::rules::Outputs>, Option<verge_model::ClientId>),
    /// The closure is told how many subscriptions the router still has for sessions that have moved on.
    CountMovedSubscriptions(Box<dyn FnOnce(usize) + Send>),
    /// Add what connections have counted to their realms' accounts. The closure is told when that was.
    AddUsage(Box<dyn FnOnce(verge_model::Millis) + Send>),
    /// Reloaded limits, for the shard and for its driver.
    Configure(Box<ShardConfig>, OutputLimits),
}

impl ToShard {
    /// How much of a mailbox it takes.
    #[must_use]
    pub fn weight(&self) -> usize {
        match self {
            Self::Released(mail) => mail.weight(),
            Self::Previews(previews) => {
                previews.iter().map(|preview| preview.delivery.weight()).sum()
            }
            Self::QueuesChanged
            | Self::ClaimOwnSessions
            | Self::RoutesKnown
            | Self::ReleaseQos0
            | Self::ContactDropped(_)
            | Self::FencePassed(_)
            | Self::Lease(..)
            | Self::Exclusive(_)
            | Self::Lost(..)
            | Self::Offer(_)
            | Self::Things(_)
            | Self::Answer(..)
            | Self::Command(..)
            | Self::Outputs(..)
            | Self::KeepAlives(..)
            | Self::KeepAlive(..)
            | Self::CountMovedSubscriptions(_)
            | Self::AddUsage(_)
            | Self::Configure(..) => 1,
        }
    }
}

impl fmt::Debug for ToShard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ToShard")
    }
}

/// What has become of a [lease](crate::leases).
#[derive(Debug)]
pub enum LeaseMail {
    /// It is refused.
    Refused(crate::leases::frame::Cause),
    /// It will end, and this server takes the session.
    Recalled(NodeKey),
    /// It may not cover the session's subscriptions any more. Then this server takes the session.
    Narrowed(NodeKey),
    /// The answer to [`ToHub::Question`].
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
pub enum ToHub {
    /// One of the released kinds.
    Released(HubMail),
    /// For the work queues.
    Queues(QueueMail),
    /// A frame for a peer, from a component that runs on another thread.
    Send(NodeKey, Channel, Vec<u8>),
    /// The markers of a session whose queue is full; none once it has room.
    QueueFull(SessionNo, Vec<Marker>),
    /// A shard's answer to [`ToShard::ClaimOwnSessions`]: how many are not back yet.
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
        /// Their filters.
        filters: Vec<verge_mqtt_proto::TopicFilter>,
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
    Topology(verge_mesh_proto::internal::Stance),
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

impl fmt::Debug for ToHub {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ToHub")
    }
}

/// What a driver does for a shard, in this order.
#[derive(Debug)]
pub enum ShardAction {
    /// One of the released kinds.
    Released(Output),
    /// Put mail into a shard's mailbox.
    Mail(ShardIndex, ToShard),
    /// Put mail into the hub's mailbox.
    Hub(ToHub),
}

impl From<Output> for ShardAction {
    #[inline]
    fn from(output: Output) -> Self {
        Self::Released(output)
    }
}

/// What a driver does for the hub, in this order.
pub enum HubAction {
    /// One of the released kinds.
    Released(HubOutput),
    /// Put mail into a shard's mailbox.
    Mail(ShardIndex, ToShard),
    /// Give this node's webhooks a frame of another's.
    Webhooks(NodeKey, bytes::Bytes),
    /// An indirect bulk link is established or has ended. A driver sees direct ones by itself.
    IndirectLink {
        /// Its far end.
        peer: NodeKey,
        /// Which of the two.
        is_up: bool,
    },
}

impl From<HubOutput> for HubAction {
    #[inline]
    fn from(output: HubOutput) -> Self {
        Self::Released(output)
    }
}

/// The actions that wait for a driver.
#[derive(Debug)]
pub(crate) struct Actions<A>(VecDeque<A>);

impl<A> Actions<A> {
    pub(crate) fn new() -> Self {
        Self(VecDeque::new())
    }

    #[inline]
    pub(crate) fn push_back(&mut self, action: impl Into<A>) {
        self.0.push_back(action.into());
    }

    pub(crate) fn extend(&mut self, actions: impl IntoIterator<Item: Into<A>>) {
        self.0.extend(actions.into_iter().map(Into::into));
    }

    #[inline]
    pub(crate) fn pop_front(&mut self) -> Option<A> {
        self.0.pop_front()
    }

    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    #[cfg(test)]
    pub(crate) fn iter(&self) -> impl Iterator<Item = &A> {
        self.0.iter()
    }
}
