//! Sends a registry replica its missing entries in chunks.
//!
//! When a link comes up or the replica set changes, a peer may lack tens of thousands of entries.
//! Sending them at once would overflow the link's stream and close the link, and the next link
//! would fail the same way. So each chunk waits until the last put of the previous one is
//! acknowledged, and handovers pass between chunks.
//!
//! New puts are sent immediately unless many such puts to that replica are unacknowledged. In that
//! case the entry follows in a chunk, in its latest state. This bounds the link traffic of a client
//! that changes its session faster than the link can carry.

use std::collections::BTreeMap;

use verge_model::{ClientKey, NodeKey};

use super::registry::Registry;
use crate::crdt::window::Window;
use crate::effects::Effects;
use crate::limits::{
    DIRTY_ENTRIES_MAX, PUTS_UNANSWERED_BYTES_MAX, PUTS_UNANSWERED_MAX, REGISTRY_PORTION_BYTES,
};

#[derive(Debug, Default)]
pub(super) struct Backlogs {
    /// Linked peers that are being sent what they lack.
    portions: BTreeMap<NodeKey, Backlog>,
    /// Puts that went at once, and that each has not acknowledged.
    unanswered: BTreeMap<NodeKey, Window>,
}

#[derive(Debug)]
struct Backlog {
    /// The last put of the portion that is under way.
    awaited: u64,
    /// Its client; none if the next portion is to begin at the first again.
    after: Option<ClientKey>,
    /// Whether a put was held back meanwhile: then the first follows the last.
    again: bool,
}

impl Backlogs {
    /// What was under way is lost with its link.
    pub(super) fn peer_down(&mut self, peer: NodeKey) {
        self.portions.remove(&peer);
        self.unanswered.remove(&peer);
    }
}

impl Registry {
    /// Whether the linked homes keep up, so that puts which could wait need not.
    pub(crate) fn keeps_up(&self) -> bool {
        self.dirty_len() < DIRTY_ENTRIES_MAX / 4 * 3
            && self.backlogs.unanswered.values().all(|puts| puts.len() < PUTS_UNANSWERED_MAX)
    }

    /// Sends a home the put with this id, now or in a portion.
    pub(super) fn tell(&mut self, home: NodeKey, client: &ClientKey, id: u64, fx: &mut Effects) {
        let Backlogs { portions, unanswered } = &mut self.backlogs;
        let full = unanswered.get(&home).filter(|puts| puts.bytes() >= PUTS_UNANSWERED_BYTES_MAX);
        if let Some(awaited) = full.and_then(Window::last) {
            let first = Backlog { awaited, after: None, again: false };
            portions.entry(home).and_modify(|backlog| backlog.again = true).or_insert(first);
            return;
        }
        let bytes = self.send_put(home, client, fx);
        if bytes > 0 {
            self.backlogs.unanswered.entry(home).or_default().sent(id, bytes);
        }
    }

    /// Sends a peer the entries it may lack.
    pub(crate) fn send_dirty(&mut self, peer: NodeKey, fx: &mut Effects) {
        match self.backlogs.portions.get_mut(&peer) {
            Some(backlog) => backlog.after = None,
            None => self.send_portion(peer, None, false, fx),
        }
    }

    /// A peer has acknowledged a put.
    pub(super) fn go_on_after(&mut self, peer: NodeKey, id: u64, fx: &mut Effects) {
        if let Some(puts) = self.backlogs.unanswered.get_mut(&peer) {
            puts.acknowledged(id);
        }
        if self.backlogs.portions.get(&peer).is_some_and(|backlog| backlog.awaited == id) {
            self.go_on(peer, fx);
            if self.has_strays && !self.backlogs.portions.contains_key(&peer) {
                self.offer_strays(fx);
            }
        }
    }

    /// A put that a home refuses is never acknowledged: once a period all go on without.
    pub(super) fn go_on_anyway(&mut self, fx: &mut Effects) {
        self.backlogs.unanswered.clear();
        for peer in self.backlogs.portions.keys().copied().collect::<Vec<_>>() {
            self.go_on(peer, fx);
        }
    }

    fn go_on(&mut self, peer: NodeKey, fx: &mut Effects) {
        if let Some(Backlog { after, again, .. }) = self.backlogs.portions.remove(&peer) {
            self.send_portion(peer, after.as_ref(), again && after.is_some(), fx);
        }
    }

    fn send_portion(
        &mut self,
        peer: NodeKey,
        after: Option<&ClientKey>,
        again: bool,
        fx: &mut Effects,
    ) {
        if !fx.reaches(peer) {
            return;
        }
        let (mut bytes, mut last) = (0, None);
        for (client, id) in self.lacked_by(peer, after) {
            bytes += self.send_put(peer, client, fx);
            last = Some((client, id));
            if bytes >= REGISTRY_PORTION_BYTES {
                break;
            }
        }
        if let Some((client, awaited)) = last {
            let after = Some(client.clone());
            self.backlogs.portions.insert(peer, Backlog { awaited, after, again });
        } else if again {
            self.send_portion(peer, None, false, fx);
        }
    }
}

#[cfg(test)]
mod tests {
    use verge_model::{Claim, Millis};

    use super::super::{Candidate, RegistryEntry, SubscriptionEntry};
    use super::*;
    use crate::effects::LinkState;
    use crate::limits::STRAYS_AT_ONCE;
    use crate::output::LinkKind;
    use crate::output::{Output, Ticket};
    use crate::wire::{Frame, RegistryAck, RegistryPut};

    const OWN: NodeKey = NodeKey(1);
    const HOMES: [NodeKey; 3] = [NodeKey(2), NodeKey(3), NodeKey(4)];
    const CLAIM: Claim = Claim { epoch: 1, node: OWN };

    fn client(number: usize) -> ClientKey {
        ClientKey::anonymous(&format!("obu-{number}"))
    }

    /// A node with so many entries that is a home of none, and is linked with some who are.
    fn holding(entries: usize, linked: &[NodeKey]) -> (Registry, Effects) {
        let (mut registry, mut fx) = (Registry::new(OWN), Effects::default());
        linked.iter().for_each(|home| fx.set_link(*home, LinkKind::Fast, LinkState::Established));
        let entry = RegistryEntry::new(CLAIM, false).encode().unwrap();
        registry.restore((0..entries).map(|number| (client(number), entry.clone())).collect());
        let homes = HOMES.map(|node| Candidate { node, regional: true });
        registry.set_candidates(homes.to_vec(), &mut fx);
        (registry, fx)
    }

    fn puts(fx: &mut Effects) -> Vec<(NodeKey, RegistryPut)> {
        fx.flush();
        fx.committed(Ticket(u64::MAX));
        let put = |output| {
            let Output::Send { peer, frame, .. } = output else { return None };
            let Ok(Some(Frame::RegistryPut(put))) = Frame::decode(frame) else { return None };
            Some((peer, put))
        };
        std::iter::from_fn(|| fx.poll()).filter_map(put).collect()
    }

    fn acknowledge(registry: &mut Registry, puts: Vec<(NodeKey, RegistryPut)>, fx: &mut Effects) {
        for (home, RegistryPut { id, item }) in puts {
            let ack = RegistryAck { id, client: item.client, winner: CLAIM, clean: false };
            registry.handle_ack(home, ack, fx);
        }
    }

    /// Acknowledges until no more is sent, and gives all that was.
    fn acknowledge_all(registry: &mut Registry, fx: &mut Effects) -> Vec<(NodeKey, RegistryPut)> {
        let mut all = Vec::new();
        while let sent @ [_, ..] = &puts(fx)[..] {
            acknowledge(registry, sent.to_vec(), fx);
            all.extend_from_slice(sent);
        }
        all
    }

    #[test]
    fn sessions_that_change_faster_than_a_home_answers_reach_it_as_they_are_in_the_end() {
        let (mut registry, mut fx) = holding(0, &HOMES);
        let change = |registry: &mut Registry, number, epoch, fx: &mut Effects| {
            let claim = Claim { epoch, ..CLAIM };
            let mut entry = RegistryEntry::new(claim, false);
            let wanted = SubscriptionEntry {
                filter: "x".repeat(10_000),
                qos: 1,
                no_local: false,
                retain_as_published: false,
                retain_handling: 0,
                id: None,
            };
            entry.subscribe(claim, wanted);
            registry.put(&client(number), entry, fx).unwrap();
        };
        for round in 1..=4 {
            (0..100).for_each(|number| change(&mut registry, number, round, &mut fx));
            let under_way = puts(&mut fx);
            let first = under_way.iter().filter(|(home, _)| *home == HOMES[0]);
            let bytes: usize = first.map(|(_, put)| put.item.bytes()).sum();
            assert!(bytes < 2 * PUTS_UNANSWERED_BYTES_MAX, "{bytes}");
            // The next round comes in the middle of the portions.
            acknowledge(&mut registry, under_way, &mut fx);
        }
        acknowledge_all(&mut registry, &mut fx);
        assert_eq!((registry.len(), registry.dirty_len()), (0, 0));
    }

    #[test]
    fn many_entries_go_to_new_homes_a_portion_at_a_time() {
        let (mut registry, mut fx) = holding(5 * STRAYS_AT_ONCE, &HOMES);
        while registry.len() > 0 {
            let sent = puts(&mut fx);
            assert!(!sent.is_empty(), "{} are left, and nothing is under way", registry.len());
            for home in HOMES {
                let its = sent.iter().filter(|(peer, _)| *peer == home);
                let bytes: usize = its.map(|(_, put)| put.item.bytes()).sum();
                assert!(bytes < REGISTRY_PORTION_BYTES + 100, "{bytes}");
            }
            acknowledge(&mut registry, sent, &mut fx);
        }
    }

    #[test]
    fn a_portion_without_an_answer_is_given_up_with_its_link_or_after_a_period() {
        let (mut registry, mut fx) = holding(STRAYS_AT_ONCE - 1, &HOMES[..1]);
        let first = puts(&mut fx);
        registry.peer_down(HOMES[0], &mut fx);
        registry.peer_up(HOMES[0], &mut fx);
        assert_eq!(puts(&mut fx), first);
        registry.tick(Millis(0), &mut fx);
        assert!(puts(&mut fx)[0].1.item.client > first[first.len() - 1].1.item.client);
    }

    #[test]
    fn puts_that_can_wait_do_while_a_linked_home_is_behind() {
        let (mut registry, mut fx) = holding(0, &HOMES);
        for number in 0..PUTS_UNANSWERED_MAX {
            assert!(registry.keeps_up());
            registry.put(&client(number), RegistryEntry::new(CLAIM, false), &mut fx).unwrap();
        }
        let quick = puts(&mut fx).into_iter().filter(|(home, _)| *home != HOMES[0]).collect();
        acknowledge(&mut registry, quick, &mut fx);
        assert!(!registry.keeps_up());
        registry.peer_down(HOMES[0], &mut fx);
        assert!(registry.keeps_up());
    }

    #[test]
    fn more_puts_than_may_be_under_way_reach_their_homes_later() {
        let (mut registry, mut fx) = holding(0, &HOMES);
        for number in 0..DIRTY_ENTRIES_MAX + 100 {
            registry.put(&client(number), RegistryEntry::new(CLAIM, false), &mut fx).unwrap();
        }
        assert_eq!(registry.dirty_len(), DIRTY_ENTRIES_MAX);
        acknowledge_all(&mut registry, &mut fx);
        assert_eq!(registry.len(), 0);
    }

    #[test]
    fn what_a_home_puts_while_too_much_waits_reaches_other_regions_later() {
        let abroad = NodeKey(9);
        let (mut registry, mut fx) = holding(0, &[HOMES[0], abroad]);
        let homes = [OWN, HOMES[0]].map(|node| Candidate { node, regional: true });
        registry.set_candidates(homes.to_vec(), &mut fx);
        registry.place_abroad(abroad, NodeKey(100), true);
        for number in 0..DIRTY_ENTRIES_MAX + 100 {
            registry.put(&client(number), RegistryEntry::new(CLAIM, false), &mut fx).unwrap();
        }
        let mut moved = RegistryEntry::new(Claim { epoch: 0, node: abroad }, false);
        moved.claim(CLAIM, false);
        registry.put(&client(usize::MAX), moved, &mut fx).unwrap();
        let sent = puts(&mut fx);
        assert!(sent.iter().all(|(home, _)| *home != abroad));
        acknowledge(&mut registry, sent, &mut fx);
        let later = acknowledge_all(&mut registry, &mut fx);
        let told = later.into_iter().filter(|(home, _)| *home == abroad);
        assert_eq!(told.map(|(_, put)| put.item.client).collect::<Vec<_>>(), [client(usize::MAX)]);
    }

    #[test]
    fn a_home_that_stays_away_does_not_keep_the_others_from_being_told() {
        let (mut registry, mut fx) = holding(0, &HOMES[..2]);
        for number in 0..DIRTY_ENTRIES_MAX + 100 {
            registry.put(&client(number), RegistryEntry::new(CLAIM, false), &mut fx).unwrap();
            let sent = puts(&mut fx);
            assert_eq!(sent.len(), 2);
            acknowledge(&mut registry, sent, &mut fx);
        }
        assert_eq!(registry.dirty_len(), DIRTY_ENTRIES_MAX / 2);
    }
}
