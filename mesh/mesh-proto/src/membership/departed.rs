//! Tracks nodes that an operator decommissioned or that were [absent too long](super::overdue).
//!
//! The change reaches every node of the mesh, including those that are down now. A decommissioned
//! node that returns is readmitted, and that change spreads too. Both states are one counter per
//! node, of which the highest value wins (a causal-length set): odd means decommissioned, even
//! means not.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use verge_model::{NodeId, NodeKey};
use verge_storage::record::MemberRecord;

use super::{Member, Membership};
use crate::effects::Effects;
use crate::limits::MEMBERS_MAX;
use crate::wire::Departure;

/// What the row of a forgotten node begins with: no member's does.
const FORGOTTEN: u8 = 0xFF;

/// Follows what earlier versions read of that row.
const WAS_LEAF: u8 = 1;

/// Forgotten nodes, by key. As many as there may be members; those beyond it are forgotten here and
/// not told of.
#[derive(Debug, Default)]
pub(super) struct Departed {
    all: BTreeMap<NodeKey, Departure>,
    /// Those that were leaves. Other leaves hear of them only when they ask for one.
    leaves: BTreeSet<NodeKey>,
}

impl Departed {
    /// Takes a row, if it is one of a forgotten node.
    pub(super) fn restore(&mut self, node_id: &NodeId, body: &[u8]) -> bool {
        let [FORGOTTEN, turn @ ..] = body else { return false };
        let (turn, rest) = postcard::take_from_bytes(turn).unwrap_or((1, &[]));
        self.leaves.extend((rest.first() == Some(&WAS_LEAF)).then(|| node_id.key()));
        self.all.insert(node_id.key(), Departure { node: node_id.clone(), turn });
        true
    }

    /// A node that may have been forgotten is there: how often that was taken back.
    pub(super) fn returns(&mut self, node: NodeKey) -> u32 {
        self.leaves.remove(&node);
        self.all.remove(&node).map_or(0, |departure| departure.turn + 1)
    }

    fn note(&mut self, departure: Departure, was_leaf: bool, fx: &mut Effects) {
        let known = self.all.get(&departure.node.key()).map_or(0, |known| known.turn);
        let full = known == 0 && self.all.len() >= MEMBERS_MAX;
        if departure.turn <= known || full {
            return;
        }
        let mut body = postcard::to_extend(&departure.turn, vec![FORGOTTEN]).expect("a number");
        body.extend(was_leaf.then_some(WAS_LEAF));
        self.leaves.extend(was_leaf.then(|| departure.node.key()));
        let record = MemberRecord { node_id: departure.node.clone(), body: Bytes::from(body) };
        fx.batch.put_member(&record);
        self.all.insert(departure.node.key(), departure);
    }
}

impl Membership {
    /// Forgets a member that will not come back; `false`: it is up, or not known.
    pub(crate) fn forget(&mut self, node: NodeKey, fx: &mut Effects) -> bool {
        if self.members.get(&node).is_none_or(|member| member.up) {
            return false;
        }
        let Some(Member { node_id, turn, is_leaf, .. }) = self.members.remove(&node) else {
            return false;
        };
        self.drop_targets(node);
        self.refusals.clear(node);
        self.inquiries.end(node);
        self.departed.note(Departure { node: node_id, turn: turn + 1 }, is_leaf, fx);
        true
    }

    /// What another node knows of departures; returns members that are to be forgotten by it.
    pub(crate) fn handle_departures(
        &mut self,
        departures: Vec<Departure>,
        linked: impl Fn(NodeKey) -> bool,
        fx: &mut Effects,
    ) -> Vec<NodeKey> {
        let mut gone = Vec::new();
        for departure in departures.into_iter().take(MEMBERS_MAX) {
            let key = departure.node.key();
            let is_forgotten = departure.turn % 2 == 1;
            match self.members.get_mut(&key) {
                Some(member)
                    if member.node_id != departure.node || departure.turn <= member.turn => {}
                Some(member) if is_forgotten && !member.up && !linked(key) => {
                    member.turn = departure.turn - 1;
                    gone.push(key);
                }
                // Seen down, but its links have not ended yet: they decide.
                Some(member) if is_forgotten && !member.up => member.turn = departure.turn,
                // It is there, or has come back elsewhere.
                Some(member) => {
                    member.turn = departure.turn + u32::from(is_forgotten);
                    member.persist(fx);
                }
                None if is_forgotten && key != self.own.key() && !self.roster.is_leaf => {
                    self.departed.note(departure, false, fx)
                }
                None => {}
            }
        }
        gone
    }

    /// Whether a member that has no link any more was to be forgotten once it had none.
    pub(crate) fn is_to_go(&mut self, node: NodeKey) -> bool {
        match self.members.get_mut(&node) {
            Some(member) if !member.up && member.turn % 2 == 1 => {
                member.turn -= 1;
                true
            }
            _ => false,
        }
    }

    /// The departures that concern a peer.
    pub(crate) fn departures_for(&self, peer: NodeKey) -> Vec<Departure> {
        let is_leaf = |node: NodeKey| self.is_leaf(node) || self.departed.leaves.contains(&node);
        let concerns = |departure: &Departure| !is_leaf(peer) || !is_leaf(departure.node.key());
        let back = self.members.values().filter(|member| member.turn > 0);
        let back = back.map(|member| Departure { node: member.node_id.clone(), turn: member.turn });
        self.departed.all.values().cloned().chain(back).filter(concerns).collect()
    }

    /// Nodes that are forgotten.
    pub(crate) fn departed(&self) -> impl Iterator<Item = NodeKey> {
        self.departed.all.keys().copied()
    }

    pub(crate) fn has_departed(&self, node: NodeKey) -> bool {
        self.departed.all.contains_key(&node)
    }
}
