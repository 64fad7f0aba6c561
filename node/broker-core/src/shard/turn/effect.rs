//! What waits for the commit of a turn's batch.

use bytes::Bytes;
use verge_broker_types::ids::SessionNo;
use verge_mesh_proto::TrailFrame;
use verge_mesh_proto::crdt::sessions::RegistryEntry;
use verge_model::{Claim, ClientKey, MessageId, NodeKey};
use verge_mqtt_proto::{AckKind, PacketId, ReasonCode};

use super::publish_order::Behind;
use crate::planner::Deliveries;
use crate::shard::api::{ConnId, Delivery};
use crate::shard::connection::streams::api::Via;
use crate::shard::publish::delayed::DelayedMessage;
use crate::shard::publish::early::Previews;
use crate::shard::replication::recovery_reply::Gathered;

/// What happens when a batch is durable.
#[derive(Debug)]
pub(in crate::shard) enum Effect {
    /// Hand out the deliveries of a plan.
    Deliver(Behind, Deliveries),
    /// Hand out those of them that other shards have not taken early.
    Previewed(ConnId, Previews, Deliveries),
    /// Tell a bridge that its message is stored.
    Custody(crate::rules::Custody),
    /// Hand out a retained message for a new subscription.
    Replayed(Delivery),
    /// Hand out what groups took from one member for another.
    Redeliver(Deliveries),
    /// Let a message wait that is published later.
    Waits(Box<DelayedMessage>),
    /// A message that waited is published, and its row is gone.
    Published(Box<DelayedMessage>),
    /// Acknowledge a PUBLISH or PUBREL of the client.
    Acknowledge { via: Via, kind: AckKind, packet_id: PacketId, reason: ReasonCode },
    /// Send the PUBLISH whose packet id was stored; to another connection it is sent after its CONNACK.
    Publish { conn: ConnId, session: SessionNo, packet_id: PacketId },
    /// Send the PUBREL whose state was stored.
    Release { via: Via, packet_id: PacketId },
    /// Send an encoded packet.
    Packet { via: Via, packet: Bytes },
    /// Close a stream the client has finished: what was owed on it is written.
    FinishStream(Via),
    /// Accept the CONNECT: its session is stored.
    Connected { conn: ConnId, session: SessionNo, session_present: bool },
    /// Send a frame to another node.
    Handover { to: NodeKey, frame: Bytes },
    /// Send a header, with the ends of the outbox streams that have rows of its client.
    Header { to: NodeKey, frame: Box<crate::shard::handover::header::Unfinished> },
    /// A sealed log may be given: what its client published here is elsewhere too.
    Vouch(SessionNo),
    /// What is in flight may be sent again: its packet ids are elsewhere too.
    Resend(SessionNo),
    /// Tell another node of a client's trail.
    Trail { to: NodeKey, frame: Box<TrailFrame> },
    /// Tell the homes of a session what is stored of it here.
    Registered { client: ClientKey, entry: Box<RegistryEntry> },
    /// Begin, or go on, pulling the session's older logs: its claim is stored.
    Claimed { session: SessionNo },
    /// All that was planned before is stored, or was refused.
    Barrier,
    /// The header of an older log is stored.
    HeaderStored { session: SessionNo, fragment: Claim },
    /// Entries of an older log are stored.
    EntriesStored { session: SessionNo, fragment: Claim },
    /// Let these sessions leave memory: all that was written of them before can be read.
    Leave(Vec<SessionNo>),
    /// The positions that were spilled under this number can be read.
    Spilled(SessionNo, u64),
    /// Forget that a session was here: its rows are gone.
    Gone(SessionNo),
    /// Tell those that keep a client's Will that it is over.
    WillOver(ClientKey),
    /// Tell all nodes that a Will of a dead node's client is published.
    WillPublished(MessageId),
    /// All that was planned before is stored, and its sessions are told: copies may begin.
    Passed(NodeKey),
    /// The new buddy was told of all sessions.
    Filled(NodeKey),
    /// Give what there was of another node's session to its new owner.
    Gathered(Box<Gathered>),
    /// Send a session more retained messages: those before are owed.
    Replay(SessionNo),
    /// Set a session's timer.
    Arm(SessionNo),
    /// Tell the work queues of their new messages.
    Collected(Vec<verge_queues::Collected>),
    /// Review for which queues a session works.
    Worker(SessionNo),
    /// Pass on a request for a shadow or job.
    ThingRequest(Box<(verge_things::Request, Option<crate::things::Requester>)>),
    /// Give the answers to such requests.
    ThingStep(Vec<(u64, verge_things::Answer)>),
    /// Make up for more of what late routes want.
    MadeUp,
    /// Replay the next page of unrouted messages.
    UnroutedPage,
    /// These are stored whole again, if no more than so many batches have failed.
    Restated { sessions: Vec<SessionNo>, failures: u16 },
}

impl Effect {
    /// Whether somebody forgets something for it: under `strict` that must not hang on this node. A client
    /// that has had a QoS 2 message, or its PUBREL, is not to have it again from whoever has its session
    /// next, who must know the packet id.
    pub(super) fn is_promise(&self) -> bool {
        matches!(
            self,
            Self::Acknowledge { .. }
                | Self::Vouch(_)
                | Self::Resend(_)
                | Self::EntriesStored { .. }
                | Self::Publish { .. }
                | Self::Release { .. }
        )
    }

    /// Whose publications that come later are not passed on, and not acknowledged, before it.
    pub(super) fn behind(&self) -> Option<Behind> {
        match self {
            Self::Deliver(behind, _) => Some(*behind),
            Self::Previewed(conn, ..) => Some(Behind::Publisher(*conn)),
            Self::Acknowledge { via, .. } => Some(Behind::Publisher(via.conn)),
            Self::Replayed(_) | Self::Redeliver(_) | Self::Waits(_) | Self::Published(_) => {
                Some(Behind::All)
            }
            Self::Publish { .. }
            | Self::Packet { .. }
            | Self::FinishStream(_)
            | Self::Connected { .. }
            | Self::Release { .. }
            | Self::Handover { .. }
            | Self::Header { .. }
            | Self::Vouch(_)
            | Self::Resend(_)
            | Self::Trail { .. }
            | Self::Registered { .. }
            | Self::Claimed { .. }
            | Self::Barrier
            | Self::HeaderStored { .. }
            | Self::EntriesStored { .. }
            | Self::Leave(_)
            | Self::Spilled(..)
            | Self::Gone(_)
            | Self::WillOver(_)
            | Self::WillPublished(_)
            | Self::Passed(_)
            | Self::Filled(_)
            | Self::Gathered(_)
            | Self::Replay(_)
            | Self::Arm(_)
            | Self::MadeUp
            | Self::UnroutedPage
            | Self::Collected(_)
            | Self::Worker(_)
            | Self::ThingRequest(_)
            | Self::ThingStep(_)
            | Self::Custody(_)
            | Self::Restated { .. } => None,
        }
    }
}
