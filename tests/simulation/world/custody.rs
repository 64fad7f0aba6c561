//! Custody and honest acknowledgements between nodes, by trace: what a node says is stored, is.
//!
//! A message is forgotten by whoever had it when another says that it is in its custody. So a word
//! that leaves before the row it speaks of is committed is a loss, whether or not a crash happens to
//! expose it.

use verge_broker_core::mail::HubMail;
use verge_mesh_proto::handover::{Body, HandoverFrame};
use verge_mesh_proto::wire::{ForwardAck, Frame};
use verge_mesh_proto::{RegistryEntry, RouteHead};
use verge_model::NodeKey;
use verge_storage::StoreRows as _;
use verge_storage::record::SessionState;

use super::node::Process;

impl Process {
    /// What a frame to a peer says is stored, and is not.
    #[expect(clippy::wildcard_enum_match_arm, reason = "only these speak of rows")]
    pub(super) fn frame_lies(
        &self,
        own: NodeKey,
        peer: NodeKey,
        frame: &bytes::Bytes,
    ) -> Option<String> {
        let store = &self.store;
        let known = match Frame::decode(frame.clone()).ok()?? {
            Frame::ForwardAck(ack) => store.link_in_of(peer).flatten().any(|(key, record)| {
                let greeted =
                    self.hub.core().info(peer).filter(|_| ack.log_id == ForwardAck::LOG_OF_LINK);
                let log_id = greeted.map_or(ack.log_id, |info| info.log_id);
                (key.origin, key.log_id, key.class) == (peer, log_id, ack.class)
                    && record.last >= ack.last
            }),
            Frame::RouteAck(ack) => store.route_head(peer).ok().flatten().is_some_and(|record| {
                RouteHead { incarnation: record.incarnation, seq: record.seq } >= ack.head
            }),
            Frame::RegistryAck(ack) => {
                let is_home = self.hub.core().homes_of(&ack.client).contains(&own);
                !is_home
                    || store.registry(&ack.client).ok().flatten().is_some_and(|record| {
                        let entry = RegistryEntry::decode(&record.body);
                        entry.is_ok_and(|entry| entry.owner_claim() >= ack.winner)
                    })
            }
            _ => return None,
        };
        (!known).then(|| format!("it says to {peer} what it has not stored: {frame:?}"))
    }

    /// Whether a shard says that a log is sealed, and it is not.
    pub(super) fn mail_lies(&self, mail: &HubMail) -> Option<String> {
        let HubMail::Handover { frame, .. } = mail else { return None };
        let HandoverFrame { client, claim, body, .. } = HandoverFrame::decode(frame).ok()?;
        let Body::Sealed(header) = body else { return None };
        if claim <= header.fragment {
            let log = header.fragment;
            return Some(format!("epochs fall: the log {log} of {client} is sealed for {claim}"));
        }
        // One that has gone was sealed: the word is a late repetition.
        let open = self.store.sessions().flatten().any(|(_, record)| {
            let sealed = match record.state {
                SessionState::Sealed { to, .. } => to >= claim,
                SessionState::Open => false,
            };
            record.client == client && record.claim == header.fragment && !sealed
        });
        open.then(|| format!("the log {} of {client} is not sealed", header.fragment))
    }
}
