//! Carries frames about sessions, and admin requests, between nodes that have no link, through the servers of [leaves](crate::leaves).
//!
//! There is no handshake, so a handover between two leaves takes no round trip more than over a link. Servers
//! are trusted to name the sender, as they are for the messages that they route.

use bytes::Bytes;
use verge_model::{NodeKey, Now, Role};

use super::MeshCore;
use crate::crdt::sessions::RegistryEntry;
use crate::limits::ROUTED_HOPS_MAX;
use crate::output::{Lane, Output};
use crate::wire::{Frame, Reach, Routed, TrailFrame, TrailWord, may_be_routed};

impl MeshCore {
    /// A frame for this node or another, which `peer` sends or passes on.
    ///
    /// # Errors
    /// The peer broke the protocol.
    pub(super) fn take_routed(
        &mut self,
        peer: NodeKey,
        routed: Routed,
        now: Now,
    ) -> Result<(), String> {
        let is_server = self.greeted.get(&peer).is_some_and(|info| info.role == Role::Regional);
        if routed.from != peer && !is_server || !may_be_routed(&routed.frame) {
            return Err("it routed another node's frame, or one that is not routed".into());
        }
        if routed.from != peer && !self.accepts_relay(peer) {
            return Ok(());
        }
        // A server must not take the blame for what it passes on.
        let decoded = Frame::decode(routed.frame.clone());
        if let Ok(Some(Frame::Webhooks(body))) = decoded {
            match routed.to == self.own.key() {
                true => self.for_webhooks = Some((routed.from, body)),
                false => self.pass_routed(routed, None),
            }
            return Ok(());
        }
        let Ok(Some(frame)) = decoded else {
            self.counters.frames_stray += 1;
            return Ok(());
        };
        let passes = match routed.from == peer {
            true => self.passes(peer, routed.to, &frame),
            false => self.passes_border(routed.from, routed.to, &frame),
        };
        if !passes {
            return Ok(());
        }
        if routed.to == self.own.key() {
            self.deliver_routed(&routed, frame, now);
        } else {
            self.pass_routed(routed, Some(&frame));
        }
        Ok(())
    }

    /// Sends a handover frame to a node without a link, with the clocks that its times are read by.
    pub(super) fn route_handover(&mut self, to: NodeKey, frame: &Frame) -> bool {
        let Some(leaves) = &self.leaves else { return false };
        let clock = self.wall_clocks.reading(leaves.now).slice(1..);
        self.fx.route(to, clock, frame.encode())
    }

    /// Tells a leaf of the nodes that a frame for it names.
    pub(super) fn introduce_named(&mut self, leaf: NodeKey, frame: &Frame) {
        if !self.fx.routing.leaves.contains(&leaf) {
            return;
        }
        let named = if let Frame::LookupReply(reply) = frame {
            reply.entry.as_ref().map_or_else(Vec::new, |entry| self.nodes_in(entry))
        } else if let Frame::Trail(TrailFrame { word: TrailWord::Passed { carriers }, .. }) = frame
        {
            carriers.clone()
        } else {
            Vec::new()
        };
        named.into_iter().for_each(|node| self.introduce(leaf, node));
    }

    /// Sends the registry's answers to leaves.
    pub(super) fn answer_leaves(&mut self) {
        for (leaf, reply) in std::mem::take(&mut self.fx.routing.replies) {
            let frame = Frame::LookupReply(reply);
            self.introduce_named(leaf, &frame);
            self.fx.send(leaf, Lane::Control, &frame);
        }
    }

    /// The nodes that the next owner of a session asks, and those whose regions keep a copy of its entry.
    fn nodes_in(&self, entry: &Bytes) -> Vec<NodeKey> {
        let Ok(entry) = RegistryEntry::decode(entry) else { return Vec::new() };
        let asked = entry.open_fragments().chain([entry.owner_claim()]);
        let abroad = entry.logs().filter(|segment| self.registry.is_abroad(segment.node));
        asked.chain(abroad).map(|segment| segment.node).collect()
    }

    fn pass_routed(&mut self, routed: Routed, frame: Option<&Frame>) {
        let Routed { from, to, hops, .. } = routed;
        if !self.serves_leaves() || hops >= ROUTED_HOPS_MAX {
            return;
        }
        self.counters.relayed += 1;
        if hops == 0 {
            self.introduce(from, to);
        }
        self.introduce(to, from);
        frame.into_iter().for_each(|frame| self.introduce_named(to, frame));
        let way = self.leaves.as_ref().map(|leaves| leaves.best_way(to));
        let next = match way {
            Some((via, report)) if report.reach != Reach::Unlinked => via.or(Some(to)),
            Some(_) | None => None,
        };
        if let Some(next) = next {
            let routed = Routed { hops: hops + 1, ..routed };
            self.fx.send(next, routed.lane(), &Frame::Routed(routed));
        }
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "no other frame is routed")]
    fn deliver_routed(&mut self, routed: &Routed, frame: Frame, now: Now) {
        let from = routed.from;
        let info = self.contact_info(from).filter(|info| info.serves_clients());
        let Some(info) = info.filter(|_| self.own.serves_clients()) else {
            self.counters.frames_stray += 1;
            return;
        };
        if !routed.clock.is_empty() {
            self.wall_clocks.take(from, (info.incarnation, info.log_id), &routed.clock, now.mono);
        }
        let Self { registry, fx, .. } = self;
        match frame {
            Frame::Handover(bytes) => fx.push(Output::Handover { from, bytes }),
            Frame::Admin(bytes) => fx.push(Output::Admin { from, bytes }),
            Frame::Trail(frame) => fx.push(Output::Trail { from, frame }),
            Frame::LookupAsk(ask) => registry.handle_ask(from, ask, now.mono, fx),
            Frame::LookupReply(reply) => registry.handle_reply(from, reply, fx),
            Frame::RegistryPut(put) => registry.handle_put(from, put, fx),
            Frame::RegistryAck(ack) => registry.handle_ack(from, ack, fx),
            Frame::Superseded(superseded) => registry.handle_superseded(superseded, fx),
            Frame::Begun(begun) => registry.handle_begun(from, begun, fx),
            Frame::TakenOver(ended) => fx.push(Output::TakenOver(ended)),
            _ => {}
        }
    }
}
