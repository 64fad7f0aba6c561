//! Executes the hub's outputs.

use verge_broker_core::hub::HubOutput;
use verge_model::{Now, Role};
use verge_service::mesh::links::{kind_of, lane_of};

use super::send::is_request;
use super::{Commit, Driver};
use crate::mailbox::hub::Found;

impl Driver {
    /// Does one thing the hub asks for. True if the hub was told something by it.
    pub(super) fn act(&mut self, output: HubOutput, now: Now) -> bool {
        match output {
            HubOutput::Commit { ticket, batch, promise } => {
                self.commits.push_back(Commit { ticket: Some(ticket), batch, promise });
            }
            HubOutput::Mail { to, mail } => self.to_shards.push(to, mail),
            HubOutput::Hello { peer, kind, frame } => {
                let sent = self.links.as_ref().map(|l| l.hello(peer, kind_of(kind), frame));
                self.check_sent(peer, sent);
            }
            HubOutput::Send { peer, lane, frame } => {
                tracing::trace!(%peer, ?lane, kind = frame.first(), bytes = frame.len(), "frame sent");
                if let Some(links) = self.links.as_ref().filter(|_| is_request(lane, &frame)) {
                    self.silence.asked(peer, || links.received(peer), now.mono);
                }
                self.send(peer, lane_of(lane), frame);
            }
            HubOutput::Datagram { peer, bytes } => {
                tracing::trace!(%peer, bytes = bytes.len(), "datagram sent");
                if let Some(links) = &self.links {
                    // Membership expects loss.
                    let _ = links.datagram(peer, bytes);
                }
            }
            HubOutput::Dial { addr, node, kind } => self.dial(addr, node, kind),
            HubOutput::Close { peer, reason } => {
                let name = self.name_of(peer);
                tracing::warn!(peer = name, reason, "peer closed");
                self.close(peer, &reason);
            }
            HubOutput::Refused { peer, kind, reason } => {
                match self.hub.core().is_away_for_change(peer.key(), now.mono) {
                    true => tracing::info!(%peer, ?kind, reason, "peer refused"),
                    false => tracing::warn!(%peer, ?kind, reason, "peer refused"),
                }
                // The other link of the pair may be that of its later incarnation.
                if let Some(links) = &self.links {
                    links.close_link(peer.key(), kind_of(kind), &reason);
                }
            }
            HubOutput::JoinUnanswered { addr, attempts } => {
                tracing::warn!(
                    %addr, attempts,
                    "join address does not answer, still trying: is the node there running, and is \
                     --join right?"
                );
            }
            HubOutput::DiskBehind { peer, incarnation } => {
                let name = self.name_of(peer);
                tracing::error!(
                    peer = name,
                    incarnation,
                    "other nodes know a later incarnation of this node: the data directory is an \
                     older copy; stop this node, and make the directory by `verge restore` of a \
                     backup, or move it away"
                );
            }
            HubOutput::ReadForward { peer, class, from_seq, bytes_max } => {
                self.read_forward(peer, class, from_seq, bytes_max, now);
                return true;
            }
            HubOutput::OutboxAppended { stream, seq } => {
                self.uplink.handle_appended(stream, seq, now);
                return true;
            }
            HubOutput::Admin { from, bytes } => {
                let core = self.hub.core();
                if let Some(info) =
                    core.info(from).or_else(|| core.guests().find(|it| it.key() == from))
                {
                    self.mailboxes.hub.pass_admin(&info.node_id, bytes);
                }
            }
            HubOutput::Uplink { from, bytes } => {
                self.uplink.handle_frame(from, &bytes, now);
                return true;
            }
            HubOutput::Found { ticket, entry, complete, homes } => {
                if let Some(answer) = self.finding.remove(&ticket) {
                    // Who asked may have gone; then nobody wants the answer.
                    let _ = answer.send(Found { entry, complete, homes });
                }
            }
            HubOutput::Webhooks(from, body) => (self.sinks.webhooks)(from, &body),
            HubOutput::IndirectLink { peer, is_up } => self.follow_indirect(peer, is_up, now),
            HubOutput::MemberUp(info) => {
                tracing::info!(
                    peer = %info.node_id, role = %info.role, region = info.region,
                    addr = %info.mesh_addr, "member up"
                );
                self.members_up.insert(info.key());
                if info.role == Role::Cloud {
                    self.uplink.add_peer(info.key());
                }
                self.view_is_old();
            }
            HubOutput::MemberDown(node) => {
                if !self.members_up.remove(&node.key()) {
                    // A peer has told of it, and it counts as down until this node has met it.
                    tracing::debug!(peer = %node, "member not yet reached");
                } else if self.hub.core().is_away_for_change(node.key(), now.mono) {
                    tracing::info!(peer = %node, "member down");
                } else {
                    tracing::warn!(peer = %node, "member down");
                }
                self.view_is_old();
            }
        }
        false
    }
}
