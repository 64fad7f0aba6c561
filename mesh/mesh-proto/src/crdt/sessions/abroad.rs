//! Registry entries of sessions that cross regions.
//!
//! An entry is kept by registry replicas in its owner's region. It is also sent to the replicas of
//! other regions where the session has, or recently had, a log segment, because the client may
//! return there. If no replica in this region knows a client, or the client is known to be
//! elsewhere, one replica in every other region is asked.
//!
//! A session that began while some region could not be asked is announced to all regions.
//!
//! Only regional nodes serve as replicas for other regions, and not those whose handshake shows an
//! earlier version without cross-region sessions. While none of a region's is linked, lookups go to the
//! roadside units that are replicas within that region.

use std::collections::{BTreeMap, BTreeSet};

use smallvec::SmallVec;
use verge_model::{Claim, NodeKey};

use super::entry::RegistryEntry;
use super::homes::{Candidate, Homes, rank};
use crate::limits::HOMES;
use crate::regions::BEYOND;

/// Stands among the logs of a session that may have had one in any region.
pub(super) const ANYWHERE: Claim = Claim { epoch: 0, node: BEYOND };

/// What is known of other regions.
#[derive(Debug, Default)]
pub(super) struct Abroad {
    /// Of which region each node is that is not of this one's, and whether it may be a home.
    nodes: BTreeMap<NodeKey, (NodeKey, bool)>,
    homes: BTreeMap<NodeKey, Homes>,
    /// The roadside units whose handshake has shown that they answer other regions.
    pub(super) units: BTreeSet<NodeKey>,
    /// At a leaf, the nodes that are known to be of this region. Other nodes know all of them.
    pub(super) near: Option<BTreeSet<NodeKey>>,
}

impl Abroad {
    /// Takes note of a node of another region.
    pub(super) fn place(&mut self, node: NodeKey, region: NodeKey, is_home: bool) {
        let before = self.nodes.insert(node, (region, is_home));
        if before != Some((region, is_home)) && (is_home || before.is_some()) {
            let left = before.map(|(region, _)| region);
            [Some(region), left].into_iter().flatten().for_each(|region| self.choose(region));
        }
    }

    pub(super) fn forget(&mut self, node: NodeKey) {
        self.units.remove(&node);
        self.near.iter_mut().for_each(|near| _ = near.remove(&node));
        if let Some((region, true)) = self.nodes.remove(&node) {
            self.choose(region);
        }
    }

    /// Whether a node's region is known.
    pub(super) fn is_placed(&self, node: NodeKey) -> bool {
        self.is_abroad(node) || self.near.as_ref().is_none_or(|near| near.contains(&node))
    }

    /// Whether there is no other region.
    pub(super) fn is_empty(&self) -> bool {
        self.homes.is_empty()
    }

    /// Whether a node is of another region.
    pub(super) fn is_abroad(&self, node: NodeKey) -> bool {
        self.nodes.contains_key(&node)
    }

    /// Whether a node keeps entries for other regions.
    pub(super) fn is_home(&self, node: NodeKey) -> bool {
        self.nodes.get(&node).is_some_and(|(_, is_home)| *is_home)
    }

    /// The homes of a group in each other region.
    pub(super) fn all(&self, group: u8) -> impl Iterator<Item = &[NodeKey]> {
        self.homes.values().map(move |homes| homes.of(group))
    }

    /// The units that complete the replicas of a group, beside these regional nodes of their region.
    pub(super) fn units_beside(&self, regional: &[NodeKey], group: u8) -> Vec<NodeKey> {
        let region_of = |node: &NodeKey| self.nodes.get(node).map(|(region, _)| *region);
        let region = regional.first().and_then(region_of);
        let mut units = Vec::from_iter(
            self.units
                .iter()
                .copied()
                .filter(|unit| region_of(unit) == region && !self.is_home(*unit)),
        );
        units.sort_unstable_by_key(|unit| rank(*unit, group.into()));
        units.truncate(HOMES.saturating_sub(regional.len()));
        units
    }

    /// The homes of an entry in other regions.
    pub(super) fn of(&self, group: u8, entry: &RegistryEntry) -> SmallVec<[NodeKey; HOMES]> {
        let mut found = SmallVec::new();
        for node in entry.fragments.keys().map(|claim| claim.node) {
            let region = self.nodes.get(&node).map(|(region, _)| region);
            let homes = region.and_then(|region| self.homes.get(region));
            for home in homes.map_or(&[][..], |homes| homes.of(group)) {
                if !found.contains(home) {
                    found.push(*home);
                }
            }
        }
        found
    }

    fn choose(&mut self, region: NodeKey) {
        let of = self.nodes.iter().filter(|(_, (of, is_home))| *of == region && *is_home);
        let homes = of.map(|(node, _)| Candidate { node: *node, regional: true });
        let homes: Vec<Candidate> = homes.collect();
        if homes.is_empty() {
            self.homes.remove(&region);
        } else {
            self.homes.insert(region, Homes::among(&homes));
        }
    }
}

#[cfg(test)]
mod tests {
    use verge_model::{Claim, ClientKey};

    use super::super::registry::Registry;
    use super::*;
    use crate::effects::{Effects, LinkState};
    use crate::output::{LinkKind, Output, Ticket};
    use crate::wire::{Frame, RegistryItem, RegistryPut};

    #[test]
    fn an_entry_is_told_where_the_session_was() {
        let mut abroad = Abroad::default();
        let (south, east) = (NodeKey(100), NodeKey(200));
        abroad.place(NodeKey(1), south, true);
        abroad.place(NodeKey(2), south, false);
        abroad.place(NodeKey(3), east, true);
        let mut entry = RegistryEntry::new(Claim { epoch: 1, node: NodeKey(9) }, false);
        assert!(abroad.of(0, &entry).is_empty(), "it never left");
        entry.claim(Claim { epoch: 2, node: NodeKey(2) }, false);
        assert_eq!(abroad.of(0, &entry)[..], [NodeKey(1)]);
        assert_eq!(abroad.all(0).count(), 2);
        abroad.forget(NodeKey(1));
        assert!(abroad.of(0, &entry).is_empty() && abroad.all(0).count() == 1);
    }

    #[test]
    fn a_regional_node_tells_its_region_where_a_session_went() {
        let (own, other, unit, abroad) = (NodeKey(2), NodeKey(3), NodeKey(4), NodeKey(9));
        let mut fx = Effects::default();
        for peer in [other, unit, abroad] {
            fx.set_link(peer, LinkKind::Fast, LinkState::Established);
        }
        let mut registry = Registry::new(own);
        let candidate = |node| Candidate { node, regional: node != unit };
        registry.set_candidates([own, other, unit].map(candidate).to_vec(), &mut fx);
        registry.place_abroad(abroad, NodeKey(100), true);
        let client = ClientKey::anonymous("obu");
        let mut puts = |epoch, fx: &mut Effects| {
            let entry = RegistryEntry::new(Claim { epoch, node: abroad }, false).encode().unwrap();
            let item = RegistryItem { client: client.clone(), entry };
            registry.handle_put(abroad, RegistryPut { id: 1, item }, fx);
            fx.flush();
            fx.committed(Ticket(1));
            let mut told = Vec::new();
            while let Some(output) = fx.poll() {
                if let Output::Send { peer, frame, .. } = output
                    && let Ok(Some(Frame::RegistryPut(_))) = Frame::decode(frame)
                {
                    told.push(peer);
                }
            }
            told
        };
        assert_eq!(puts(2, &mut fx), [unit]);
        assert_eq!(puts(2, &mut fx), [], "it is nothing new");
    }
}
