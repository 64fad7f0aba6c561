//! The effects of one turn: ordered outputs, one batch, and frames that wait for a commit.
//!
//! The parts of the core write here, so none needs to know the others. This module also tracks
//! which links are up, because a frame for a link that is down is dropped.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use verge_model::NodeKey;
use verge_storage::Batch;

use crate::crdt::routes::Speaks;
use crate::leaves::Routing;
use crate::output::{Lane, LinkKind, Output, Ticket};
use crate::packing::Packing;
use crate::relay_proof::Protection;
use crate::wire::{Forward, Frame, Relayed, Routed, Word, may_be_routed};

/// Most commits whose frames wait; beyond it the oldest frames are given up, and the peers ask again.
const COMMITS_AWAITED_MAX: usize = 65_536;

/// The state of one link.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum LinkState {
    /// There is none.
    #[default]
    Down,
    /// It is there, and the peer has not greeted.
    Greeting,
    /// The peer has greeted: frames may be sent.
    Established,
}

/// A link that leads by way of another node.
#[derive(Debug)]
pub(crate) struct Way {
    /// The node that is linked with both.
    pub(crate) via: NodeKey,
    /// Its number.
    pub(crate) link: u64,
    /// Whether this node opened it.
    pub(crate) ours: bool,
    /// The greeting that opened it, until the answer was taken.
    pub(crate) hello: Option<Bytes>,
    pub(crate) protection: Protection,
}

/// What became known of somebody's routes.
#[derive(Debug)]
pub(crate) struct RoutesChanged {
    pub(crate) speaks: Speaks,
    pub(crate) origin: NodeKey,
    pub(crate) added: Vec<Arc<str>>,
    pub(crate) removed: Vec<Arc<str>>,
}

/// A frame that waits for a commit.
type Held = (NodeKey, Lane, Bytes);

#[derive(Debug, Default)]
pub(crate) struct Effects {
    out: VecDeque<Output>,
    links: BTreeMap<NodeKey, [LinkState; 2]>,
    /// Those of them that lead by way of another node.
    ways: BTreeMap<(NodeKey, LinkKind), Way>,
    pub(crate) routing: Routing,
    pub(crate) packing: Packing,
    own: NodeKey,
    /// Writes of this turn.
    pub(crate) batch: Batch,
    /// Frames that speak of this turn's writes, or of earlier ones.
    held: Vec<Held>,
    awaited: VecDeque<(Ticket, Vec<Held>)>,
    next_ticket: u64,
    /// What became known of routes, for those who sum them up.
    routes: Vec<RoutesChanged>,
    /// Whether the routes of single nodes are summed up.
    keeps_routes: bool,
}

impl Effects {
    pub(crate) fn push(&mut self, output: Output) {
        self.out.push_back(output);
    }

    /// From now on the routes of single nodes are summed up.
    pub(crate) fn keep_routes(&mut self) {
        self.keeps_routes = true;
    }

    /// Something became known of routes.
    pub(crate) fn routes_changed(&mut self, changed: RoutesChanged) {
        let RoutesChanged { speaks, origin, added, removed } = &changed;
        if added.is_empty() && removed.is_empty() {
            return;
        }
        if *speaks == Speaks::Node {
            let (added, removed) = (added.clone(), removed.clone());
            self.push(Output::RemoteRoutes { origin: *origin, added, removed });
        }
        if *speaks == Speaks::Region || self.keeps_routes {
            self.routes.push(changed);
        }
    }

    pub(crate) fn take_routes(&mut self) -> Vec<RoutesChanged> {
        std::mem::take(&mut self.routes)
    }

    pub(crate) fn poll(&mut self) -> Option<Output> {
        self.out.pop_front()
    }

    /// Effects of this node.
    pub(crate) fn of(own: NodeKey) -> Self {
        Self { own, ..Self::default() }
    }

    pub(crate) fn set_link(&mut self, peer: NodeKey, kind: LinkKind, state: LinkState) {
        if state == LinkState::Down
            && let Some(way) = self.ways.remove(&(peer, kind))
        {
            self.relay(way.via, peer, way.link, Word::Gone(kind), Bytes::new());
        }
        self.packing.link_down(peer, kind);
        let links = self.links.entry(peer).or_default();
        links[kind as usize] = state;
        if *links == [LinkState::Down; 2] {
            self.links.remove(&peer);
        }
    }

    pub(crate) fn link(&self, peer: NodeKey, kind: LinkKind) -> LinkState {
        self.links.get(&peer).map_or(LinkState::Down, |links| links[kind as usize])
    }

    pub(crate) fn established(&self, peer: NodeKey, kind: LinkKind) -> bool {
        self.link(peer, kind) == LinkState::Established
    }

    /// How a link leads, if it does so by way of another node.
    pub(crate) fn way(&mut self, peer: NodeKey, kind: LinkKind) -> Option<&mut Way> {
        self.ways.get_mut(&(peer, kind))
    }

    /// The node by way of which an established link leads.
    pub(crate) fn via(&self, peer: NodeKey, kind: LinkKind) -> Option<NodeKey> {
        self.ways.get(&(peer, kind)).filter(|_| self.established(peer, kind)).map(|way| way.via)
    }

    /// Whether a link leads by way of another node.
    pub(crate) fn is_relayed(&self, peer: NodeKey, kind: LinkKind) -> bool {
        self.ways.contains_key(&(peer, kind))
    }

    /// Whether a link leads to the peer and nowhere else on its way.
    pub(crate) fn is_direct(&self, peer: NodeKey, kind: LinkKind) -> bool {
        self.established(peer, kind) && !self.is_relayed(peer, kind)
    }

    /// A link by way of another node is being made.
    pub(crate) fn open_way(&mut self, peer: NodeKey, kind: LinkKind, way: Way) {
        self.set_link(peer, kind, LinkState::Greeting);
        self.ways.insert((peer, kind), way);
    }

    /// Links that lead by way of a node.
    pub(crate) fn ways_by(&self, via: NodeKey, kind: LinkKind) -> Vec<NodeKey> {
        let by = |((_, of), way): &(&(NodeKey, LinkKind), &Way)| way.via == via && *of == kind;
        self.ways.iter().filter(by).map(|((peer, _), _)| *peer).collect()
    }

    /// Asks a node to pass something on.
    pub(crate) fn relay(&mut self, via: NodeKey, to: NodeKey, link: u64, word: Word, bytes: Bytes) {
        let from = self.own;
        self.pass_on(via, Relayed { from, to, link, word, bytes });
    }

    /// Hands something that is passed on to the next node; `false`: no link leads straight there.
    pub(crate) fn pass_on(&mut self, next: NodeKey, relayed: Relayed) -> bool {
        let lane = relayed.word.lane();
        let direct = self.is_direct(next, lane.link());
        if direct {
            let frame = Frame::Relayed(relayed).encode();
            self.push(Output::Send { peer: next, lane, frame });
        }
        direct
    }

    /// Peers with an established link of `kind`, in order.
    pub(crate) fn peers(&self, kind: LinkKind) -> impl Iterator<Item = NodeKey> {
        self.links
            .iter()
            .filter(move |(_, links)| links[kind as usize] == LinkState::Established)
            .map(|(peer, _)| *peer)
    }

    /// Whether frames about a session get to a node, on a link or through servers.
    pub(crate) fn reaches(&self, peer: NodeKey) -> bool {
        self.established(peer, LinkKind::Fast) || self.routing.reaches(peer)
    }

    /// Sends a frame; `false`: it cannot get there.
    pub(crate) fn send(&mut self, peer: NodeKey, lane: Lane, frame: &Frame) -> bool {
        if self.established(peer, lane.link()) {
            let mut bytes = frame.encode();
            if let Frame::Forward(Forward { record, .. }) | Frame::Transient(record) = frame {
                bytes = self.packing.pack(peer, lane, bytes, record);
            }
            self.post(peer, lane, bytes);
            return true;
        }
        self.routing.next_hop(peer).is_some() && self.route(peer, Bytes::new(), frame.encode())
    }

    /// Sends a frame through servers, with a reading of the clocks if `clock` is not empty.
    pub(crate) fn route(&mut self, to: NodeKey, clock: Bytes, frame: Bytes) -> bool {
        let Some(next) = self.routing.next_hop(to).filter(|_| may_be_routed(&frame)) else {
            return false;
        };
        let routed = Routed { from: self.own, to, hops: 0, clock, frame };
        self.send(next, routed.lane(), &Frame::Routed(routed));
        self.routing.reaches(to)
    }

    /// Sends the bytes of a frame on a lane, if its link is established.
    pub(crate) fn send_encoded(&mut self, peer: NodeKey, lane: Lane, frame: Bytes) {
        if self.established(peer, lane.link()) {
            self.post(peer, lane, frame);
        }
    }

    /// Sends a frame once all writes so far are committed.
    pub(crate) fn send_committed(&mut self, peer: NodeKey, lane: Lane, frame: &Frame) {
        self.held.push((peer, lane, frame.encode()));
    }

    /// The batch `ticket` names, and all before it, is committed.
    pub(crate) fn committed(&mut self, ticket: Ticket) {
        while self.awaited.front().is_some_and(|(oldest, _)| *oldest <= ticket) {
            let Some((_, frames)) = self.awaited.pop_front() else { break };
            self.release(frames);
        }
    }

    /// Ends the turn: asks for its writes to be committed.
    pub(crate) fn flush(&mut self) {
        let held = std::mem::take(&mut self.held);
        if self.batch.is_empty() {
            match self.awaited.back_mut() {
                // They may speak of what that commit makes durable.
                Some((_, frames)) => frames.extend(held),
                None => self.release(held),
            }
            return;
        }
        self.next_ticket += 1;
        let ticket = Ticket(self.next_ticket);
        self.awaited.push_back((ticket, held));
        if self.awaited.len() > COMMITS_AWAITED_MAX {
            self.awaited.pop_front();
        }
        let batch = std::mem::take(&mut self.batch);
        self.push(Output::Persist { batch, ticket });
    }

    fn release(&mut self, frames: Vec<Held>) {
        for (peer, lane, frame) in frames {
            if self.established(peer, lane.link()) {
                self.post(peer, lane, frame);
            } else {
                self.route(peer, Bytes::new(), frame);
            }
        }
    }

    fn post(&mut self, peer: NodeKey, lane: Lane, frame: Bytes) {
        match self.is_relayed(peer, lane.link()) {
            true => self.send_relayed(peer, Word::Frame(lane), frame),
            false => self.push(Output::Send { peer, lane, frame }),
        }
    }

    /// Sends a message on a relayed link, with its tag.
    pub(crate) fn send_relayed(&mut self, peer: NodeKey, word: Word, bytes: Bytes) {
        if let Some(way) = self.ways.get_mut(&(peer, word.lane().link())) {
            let (via, link, bytes) = (way.via, way.link, way.protection.seal(word, bytes));
            self.relay(via, peer, link, word, bytes);
        }
    }

    /// The relayed links.
    pub(crate) fn ways(&mut self) -> impl Iterator<Item = (&(NodeKey, LinkKind), &mut Way)> {
        self.ways.iter_mut()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PEER: NodeKey = NodeKey(1);

    #[expect(clippy::wildcard_enum_match_arm, reason = "a transcript shows whatever comes")]
    fn drain(effects: &mut Effects) -> Vec<String> {
        std::iter::from_fn(|| effects.poll())
            .map(|output| match output {
                Output::Persist { ticket, .. } => format!("persist {}", ticket.0),
                Output::Send { frame, .. } => format!("send {frame:?}"),
                other => format!("{other:?}"),
            })
            .collect()
    }

    #[test]
    fn a_frame_that_speaks_of_a_write_waits_for_its_commit_and_all_before() {
        let mut effects = Effects::default();
        effects.set_link(PEER, LinkKind::Fast, LinkState::Established);
        let frame = |text: &'static [u8]| Frame::Handover(Bytes::from_static(text));
        effects.batch.delete_member(PEER);
        effects.send_committed(PEER, Lane::Control, &frame(b"1"));
        effects.flush();
        effects.send_committed(PEER, Lane::Control, &frame(b"2"));
        effects.flush();
        assert_eq!(drain(&mut effects), ["persist 1"]);
        effects.committed(Ticket(1));
        assert_eq!(drain(&mut effects), [r#"send b"\x131""#, r#"send b"\x132""#]);
        effects.send_committed(PEER, Lane::Control, &frame(b"3"));
        effects.flush();
        assert_eq!(drain(&mut effects), [r#"send b"\x133""#]);
    }

    #[test]
    fn nothing_is_sent_without_a_link() {
        let mut effects = Effects::default();
        assert!(!effects.send(PEER, Lane::Bulk, &Frame::Leaving));
        effects.set_link(PEER, LinkKind::Fast, LinkState::Established);
        assert!(!effects.send(PEER, Lane::Bulk, &Frame::Leaving));
        assert!(effects.send(PEER, Lane::Safety, &Frame::Leaving));
        assert_eq!(effects.peers(LinkKind::Fast).collect::<Vec<_>>(), [PEER]);
    }
}
