//! Tracks which node serves a client with a transient session.
//!
//! A session that ends with its connection has no registry entry. Its registry replicas are told
//! when it begins, and remember the node while they have room. When the client begins a session at
//! another node, the first node is notified and closes the old connection, as a single broker would
//! [MQTT-3.1.4-3].
//!
//! ```text
//! node of the client         each replica
//!   |--Begun------------------>|  --TakenOver--> the node where the client began its last session
//! ```
//!
//! Only the first reachable replica sends the notice, so that one connection survives when a client
//! connects to two nodes at once. This state is in memory only: a new or restarted replica learns
//! it from the others.
//!
//! Neither frame is acknowledged. The replica repeats its last notices on each new link, and a unit whose
//! links end for a change of topology repeats the sessions that it began around that moment.

use std::collections::{BTreeMap, VecDeque};

use rustc_hash::FxHashMap;
use verge_model::{ClientKey, Incarnation, NodeKey};

use super::registry::Registry;
use super::table::group_of;
use crate::effects::Effects;
use crate::limits::{BEGUN_FRAME, BEGUN_MAX, BEGUN_PER_LEAF};
use crate::output::{Lane, LinkKind, Output};
use crate::wire::{Beginning, Frame, SessionName};

/// Where clients began their last sessions, by a hash of the client. What was not heard of for longest
/// goes first, half of it at a time.
#[derive(Debug, Default)]
pub(super) struct Begun {
    recent: FxHashMap<u64, (NodeKey, u64)>,
    older: FxHashMap<u64, (NodeKey, u64)>,
    /// The sessions that clients have just left, oldest first.
    left: VecDeque<Left>,
    /// Which life of each member was told all this.
    told: BTreeMap<NodeKey, Incarnation>,
    /// The leaves of this server's region, for each of which it remembers more.
    leaves: usize,
}

/// A session that one at another node has followed.
#[derive(Debug)]
struct Left {
    node: NodeKey,
    name: SessionName,
    /// Whether this replica sends the notice.
    is_told_here: bool,
}

impl Begun {
    /// Takes note of a session; gives the client's last one.
    fn note(&mut self, hash: u64, node: NodeKey, session: u64) -> Option<(NodeKey, u64)> {
        let older = self.older.remove(&hash);
        let room = BEGUN_MAX + self.leaves * BEGUN_PER_LEAF;
        if self.recent.len() >= room / 2 && !self.recent.contains_key(&hash) {
            self.older = std::mem::take(&mut self.recent);
        }
        self.recent.insert(hash, (node, session)).or(older)
    }

    /// The member will not come back.
    pub(super) fn forget(&mut self, node: NodeKey) {
        self.told.remove(&node);
    }

    /// Takes note of a session of which another home knows. What was heard of here is later.
    fn learn(&mut self, Beginning { hash, node, session }: Beginning) {
        if !self.recent.contains_key(&hash) && !self.older.contains_key(&hash) {
            self.note(hash, node, session);
        }
    }
}

impl Registry {
    /// This server's region has so many leaves.
    pub(crate) fn make_room_for(&mut self, leaves: usize) {
        self.begun.leaves = leaves;
    }

    /// A new session begins at this node.
    pub(crate) fn session_begun(&mut self, begun: SessionName, fx: &mut Effects) {
        let frame = Frame::Begun(begun.clone());
        for home in self.homes_of(&begun.client).iter().filter(|home| **home != self.own) {
            fx.send(*home, Lane::Control, &frame);
        }
        for homes in self.abroad.all(group_of(begun.client.stable_hash())) {
            homes.iter().find(|home| fx.send(**home, Lane::Control, &frame));
        }
        if self.is_home(&begun.client) {
            self.handle_begun(self.own, begun, fx);
        }
    }

    /// A new session begins at a node.
    pub(crate) fn handle_begun(&mut self, at: NodeKey, begun: SessionName, fx: &mut Effects) {
        if self.begun.left.iter().any(|left| left.node == at && left.name == begun) {
            return;
        }
        let SessionName { client, session } = begun;
        let last = self.begun.note(client.stable_hash(), at, session);
        let Some((node, session)) = last.filter(|(node, _)| *node != at) else { return };
        let (is_told_here, name) = (self.speaks(&client, fx), SessionName { client, session });
        if is_told_here {
            match node == self.own {
                true => fx.push(Output::TakenOver(name.clone())),
                false => drop(fx.send(node, Lane::Control, &Frame::TakenOver(name.clone()))),
            }
        }
        let left = &mut self.begun.left;
        left.push_back(Left { node, name, is_told_here });
        left.drain(..left.len().saturating_sub(BEGUN_FRAME));
    }

    /// Repeats what a peer may have missed with its last link: the notices for it, and which sessions have
    /// `begun` here.
    pub(crate) fn repeat_begun(&self, peer: NodeKey, begun: &[SessionName], fx: &mut Effects) {
        for left in self.begun.left.iter().filter(|left| left.node == peer && left.is_told_here) {
            fx.send(peer, Lane::Control, &Frame::TakenOver(left.name.clone()));
        }
        for name in begun.iter().filter(|name| self.homes_of(&name.client).contains(&peer)) {
            fx.send(peer, Lane::Control, &Frame::Begun(name.clone()));
        }
    }

    /// The nodes at which a client may be connected.
    pub(crate) fn hosts_of(&self, client: &ClientKey) -> Vec<NodeKey> {
        let (Begun { recent, older, .. }, hash) = (&self.begun, client.stable_hash());
        let begun = recent.get(&hash).or_else(|| older.get(&hash)).map(|(node, _)| *node);
        let entry = self.entry(client);
        entry.iter().flat_map(|it| it.open_fragments()).map(|it| it.node).chain(begun).collect()
    }

    /// The node of a client's session before the one that has just begun. It may have withdrawn the Will
    /// here, and still have to send it.
    pub(crate) fn node_left_by(&self, client: &ClientKey) -> Option<NodeKey> {
        self.begun.left.iter().rfind(|left| left.name.client == *client).map(|left| left.node)
    }

    /// Tells a peer in this life of it, once, what it should remember as a home.
    pub(crate) fn remind_of_begun(&mut self, peer: NodeKey, life: Incarnation, fx: &mut Effects) {
        if self.begun.told.insert(peer, life) != Some(life) {
            self.tell_begun(peer, fx);
        }
    }

    pub(super) fn tell_begun(&self, peer: NodeKey, fx: &mut Effects) {
        let Begun { recent, older, .. } = &self.begun;
        let shared = recent.iter().chain(older);
        let shared = shared.filter(|(hash, _)| self.homes.holds(group_of(**hash), peer));
        let mut known: Vec<Beginning> = shared
            .map(|(hash, (node, session))| Beginning {
                hash: *hash,
                node: *node,
                session: *session,
            })
            .collect();
        // No stream holds a whole city's. Leaves name their clients to each server themselves.
        known.sort_unstable_by_key(|it| (fx.routing.leaves.contains(&it.node), it.hash));
        known.truncate(BEGUN_MAX);
        for some in known.chunks(BEGUN_FRAME) {
            fx.send(peer, Lane::Bulk, &Frame::Beginnings(some.to_vec()));
        }
    }

    /// Another home says what it remembers.
    pub(crate) fn handle_beginnings(&mut self, known: Vec<Beginning>) {
        known.into_iter().for_each(|beginning| self.begun.learn(beginning));
    }

    /// A leaf names the clients that are connected to it. They have left any leaf that is out of reach.
    pub(crate) fn handle_leaf_beginnings(&mut self, known: Vec<Beginning>, fx: &Effects) {
        for Beginning { hash, node, session } in known {
            let last = self.begun.note(hash, node, session);
            if let Some((other, session)) = last
                .filter(|(other, _)| *other != node && (*other == self.own || fx.reaches(*other)))
            {
                self.begun.note(hash, other, session);
            }
        }
    }

    /// Whether this node is the first of a client's homes that is in reach.
    fn speaks(&self, client: &ClientKey, fx: &Effects) -> bool {
        let mut homes = self.homes_of(client).iter();
        let first = homes.find(|home| **home == self.own || fx.established(**home, LinkKind::Fast));
        first == Some(&self.own)
    }
}

#[cfg(test)]
mod tests {
    use super::super::homes::Candidate;
    use super::*;
    use crate::effects::LinkState;

    const OWN: NodeKey = NodeKey(1);
    const OTHERS: [NodeKey; 2] = [NodeKey(2), NodeKey(3)];

    fn registry() -> (Registry, Effects) {
        let mut fx = Effects::of(OWN);
        let mut registry = Registry::new(OWN);
        let all = [OWN, OTHERS[0], OTHERS[1]];
        let candidates = all.map(|node| Candidate { node, regional: false });
        registry.set_candidates(candidates.to_vec(), &mut fx);
        for home in OTHERS {
            fx.set_link(home, LinkKind::Fast, LinkState::Established);
        }
        while fx.poll().is_some() {}
        (registry, fx)
    }

    /// A client of which the node at `place` is that home.
    fn client_of(registry: &Registry, place: usize) -> ClientKey {
        let mut clients = (0..).map(|number| ClientKey::anonymous(&format!("obu-{number}")));
        clients.find(|client| registry.homes_of(client)[place] == OWN).unwrap()
    }

    fn name(client: &ClientKey, session: u64) -> SessionName {
        SessionName { client: client.clone(), session }
    }

    /// Frames to other nodes, and what is said to this one.
    fn said(fx: &mut Effects) -> Vec<(NodeKey, Frame)> {
        std::iter::from_fn(|| fx.poll())
            .filter_map(|output| {
                if let Output::Send { peer, frame, .. } = output {
                    return Some((peer, Frame::decode(frame).unwrap()?));
                }
                let Output::TakenOver(ended) = output else { return None };
                Some((OWN, Frame::TakenOver(ended)))
            })
            .collect()
    }

    #[test]
    fn the_node_a_client_left_hears_of_it_from_the_first_home() {
        let (mut registry, mut fx) = registry();
        let client = client_of(&registry, 0);
        registry.handle_begun(OTHERS[0], name(&client, 7), &mut fx);
        registry.handle_begun(OTHERS[0], name(&client, 8), &mut fx);
        assert_eq!(said(&mut fx), [], "it is still there");
        registry.handle_begun(OTHERS[1], name(&client, 3), &mut fx);
        assert_eq!(said(&mut fx), [(OTHERS[0], Frame::TakenOver(name(&client, 8)))]);
        registry.session_begun(name(&client, 1), &mut fx);
        let begun = Frame::Begun(name(&client, 1));
        let homes = registry.homes_of(&client)[1..].iter().map(|home| (*home, begun.clone()));
        let all: Vec<_> = homes.chain([(OTHERS[1], Frame::TakenOver(name(&client, 3)))]).collect();
        assert_eq!(said(&mut fx), all);
        registry.handle_begun(OTHERS[0], name(&client, 9), &mut fx);
        assert_eq!(said(&mut fx), [(OWN, Frame::TakenOver(name(&client, 1)))]);
    }

    #[test]
    fn a_new_link_repeats_notices_and_a_repeated_beginning_ends_no_later_session() {
        let (mut registry, mut fx) = registry();
        let client = client_of(&registry, 0);
        registry.handle_begun(OTHERS[0], name(&client, 7), &mut fx);
        registry.handle_begun(OTHERS[1], name(&client, 3), &mut fx);
        let notice = said(&mut fx);
        registry.handle_begun(OTHERS[0], name(&client, 7), &mut fx);
        registry.handle_begun(OTHERS[1], name(&client, 3), &mut fx);
        assert_eq!(said(&mut fx), []);
        registry.repeat_begun(OTHERS[0], &[], &mut fx);
        assert_eq!(said(&mut fx), notice);
        registry.repeat_begun(OTHERS[1], &[name(&client, 1)], &mut fx);
        assert_eq!(said(&mut fx), [(OTHERS[1], Frame::Begun(name(&client, 1)))]);
    }

    #[test]
    fn another_home_speaks_when_the_first_is_out_of_reach() {
        let (mut registry, mut fx) = registry();
        let client = client_of(&registry, 1);
        let first = registry.homes_of(&client)[0];
        registry.handle_begun(OTHERS[0], name(&client, 1), &mut fx);
        registry.handle_begun(OTHERS[1], name(&client, 2), &mut fx);
        assert_eq!(said(&mut fx), []);
        fx.set_link(first, LinkKind::Fast, LinkState::Down);
        registry.handle_begun(OWN, name(&client, 3), &mut fx);
        // To whom it leads is known, though no link leads there now.
        let expected =
            (first != OTHERS[1]).then(|| (OTHERS[1], Frame::TakenOver(name(&client, 2))));
        assert_eq!(said(&mut fx), Vec::from_iter(expected));
    }

    #[test]
    fn a_home_that_starts_again_is_told_what_it_forgot() {
        let (mut registry, mut fx) = registry();
        let client = client_of(&registry, 0);
        registry.handle_begun(OTHERS[0], name(&client, 7), &mut fx);
        fx.set_link(OTHERS[1], LinkKind::Bulk, LinkState::Established);
        registry.remind_of_begun(OTHERS[1], 3, &mut fx);
        registry.remind_of_begun(OTHERS[1], 3, &mut fx);
        let hash = client.stable_hash();
        let known = vec![Beginning { hash, node: OTHERS[0], session: 7 }];
        assert_eq!(said(&mut fx), [(OTHERS[1], Frame::Beginnings(known.clone()))], "once a life");
        registry.remind_of_begun(OTHERS[1], 4, &mut fx);
        assert_eq!(said(&mut fx).len(), 1);

        let (mut again, mut fx) = self::registry();
        again.handle_beginnings(known.clone());
        again.handle_begun(OTHERS[1], name(&client, 1), &mut fx);
        assert_eq!(said(&mut fx), [(OTHERS[0], Frame::TakenOver(name(&client, 7)))]);
        again.handle_beginnings(known);
        again.handle_begun(OTHERS[0], name(&client, 8), &mut fx);
        assert_eq!(said(&mut fx), [(OTHERS[1], Frame::TakenOver(name(&client, 1)))], "it is older");
    }

    #[test]
    fn the_oldest_are_forgotten() {
        let mut begun = Begun::default();
        for hash in 0..BEGUN_MAX as u64 * 2 {
            assert_eq!(begun.note(hash, OWN, hash), None);
            assert!(begun.recent.len() + begun.older.len() <= BEGUN_MAX);
        }
        let last = BEGUN_MAX as u64 * 2 - 1;
        assert_eq!(begun.note(last, OTHERS[0], 1), Some((OWN, last)));
        assert_eq!(begun.note(0, OWN, 1), None);
    }
}
