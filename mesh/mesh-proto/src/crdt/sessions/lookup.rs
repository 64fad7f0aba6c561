//! Looks a session up at all of its registry replicas.

use std::collections::{BTreeMap, BTreeSet};

use smallvec::SmallVec;
use verge_model::{ClientKey, Millis, NodeKey};

use super::entry::RegistryEntry;
use super::registry::Registry;
use super::table::group_of;
use crate::effects::Effects;
use crate::limits::{HOMES, LOOKUP_PATIENCE, LOOKUP_SILENCE, LOOKUPS_MAX};
use crate::output::{Lane, LinkKind, LookupAnswer, Output};
use crate::wire::{Frame, LookupAsk, LookupReply};

/// Look-ups that wait. In each of the three all wait about equally long, so that the oldest is the next
/// to time out; where links became faster, it holds up later ones for no longer than it waits itself.
#[derive(Debug, Default)]
pub(super) struct Lookups {
    pub(super) next: u64,
    pending: BTreeMap<u64, Pending>,
    /// Those whose time is over while no home that answered knows the session, and another is linked
    /// and may be far away.
    patient: BTreeMap<u64, Pending>,
    /// Those that no other home has answered even then, and that this node cannot answer itself.
    unanswered: BTreeMap<u64, Pending>,
    /// Linked nodes that do not acknowledge packets.
    pub(super) silent: BTreeSet<NodeKey>,
    /// This node may not know the replicas yet.
    is_joining: bool,
}

impl Lookups {
    fn all(&self) -> [&BTreeMap<u64, Pending>; 3] {
        [&self.pending, &self.patient, &self.unanswered]
    }

    fn all_mut(&mut self) -> [&mut BTreeMap<u64, Pending>; 3] {
        [&mut self.pending, &mut self.patient, &mut self.unanswered]
    }

    fn get_mut(&mut self, id: u64) -> Option<&mut Pending> {
        self.all_mut().into_iter().find_map(|lookups| lookups.get_mut(&id))
    }

    fn remove_if_done(&mut self, id: u64) -> Option<Pending> {
        let Self { pending, patient, unanswered, silent, .. } = self;
        let is_done =
            |it: &&mut BTreeMap<u64, Pending>| it.get(&id).is_some_and(|it| it.is_done(silent));
        let mut done = [pending, patient, unanswered].into_iter().find(is_done)?.remove(&id)?;
        if !done.waiting.is_empty() {
            // A silent home may know a later owner. If the others know no session, it counts as a dead one.
            done.has_dead_home = true;
            done.complete &= done.is_unknown();
        }
        Some(done)
    }
}

#[derive(Debug)]
struct Pending {
    ticket: u64,
    client: ClientKey,
    found: Option<RegistryEntry>,
    waiting: SmallVec<[NodeKey; HOMES]>,
    /// Homes in other regions that were asked too.
    abroad: SmallVec<[NodeKey; HOMES]>,
    /// Nodes that were asked because a region's replicas are out of reach. Their silence refuses nobody.
    units: Vec<NodeKey>,
    /// The session is known to be in this region: no other need be waited for.
    is_near: bool,
    complete: bool,
    /// Whether a home in this region is found dead.
    has_dead_home: bool,
    /// Set if some other region was not heard: whether it may be in a moment.
    unheard: Option<bool>,
    /// Whether another home in this region answered. This node counts only if it reaches no other.
    is_heard: bool,
    /// Whether that was another node, and one of the present homes.
    has_reply: bool,
    has_asked_neighbours: bool,
    deadline: Millis,
}

impl Pending {
    fn is_done(&self, silent: &BTreeSet<NodeKey>) -> bool {
        // Each neighbour knows only of itself, and a later owner may be among them.
        let units = self.units.iter().filter(|_| !self.is_near || self.has_asked_neighbours);
        let is_rest_silent = self.waiting.iter().chain(units).all(|home| silent.contains(home));
        is_rest_silent && !self.is_unanswered() && !self.awaits_abroad()
    }

    fn is_unknown(&self) -> bool {
        self.found.as_ref().is_none_or(RegistryEntry::is_ended)
    }

    /// Whether a linked home is still to say its region's first word about a living session.
    fn is_unanswered(&self) -> bool {
        self.is_unknown() && (!self.is_heard && !self.waiting.is_empty() || self.awaits_abroad())
    }

    fn awaits_abroad(&self) -> bool {
        !self.is_near && !self.abroad.is_empty()
    }

    /// A home answered, or will not; `false`: it was not asked.
    fn heard(&mut self, home: NodeKey) -> bool {
        let before = self.waiting.len() + self.abroad.len() + self.units.len();
        self.waiting.retain(|waiting| *waiting != home);
        self.units.retain(|waiting| *waiting != home);
        self.abroad.retain(|waiting| *waiting != home);
        self.waiting.len() + self.abroad.len() + self.units.len() < before
    }
}

impl Registry {
    /// Asks every linked home, those before the last change and this node included, and answers when
    /// all did or at `deadline`. If no home that answered by then knows the session, those that are
    /// linked have [`LOOKUP_PATIENCE`] more: a client is not told that its session is gone because
    /// the way to who knows it is long. If none answered at all, they have [`LOOKUP_SILENCE`] more.
    /// `is_up` says whether a member is thought to be alive; until
    /// this node `has_settled` it may just not have heard of it.
    pub(crate) fn lookup(
        &mut self,
        ticket: u64,
        client: ClientKey,
        deadline: Millis,
        (is_up, has_settled): (impl Fn(NodeKey) -> bool, bool),
        fx: &mut Effects,
    ) {
        self.lookups.next += 1;
        let id = self.lookups.next;
        let homes = self.homes_of(&client);
        let is_alone = !homes.iter().any(|home| fx.established(*home, LinkKind::Fast));
        let mut pending = Pending {
            ticket,
            found: self.entry(&client),
            waiting: SmallVec::new(),
            abroad: SmallVec::new(),
            units: Vec::new(),
            is_near: false,
            complete: !self.lookups.is_joining,
            has_dead_home: false,
            unheard: None,
            is_heard: is_alone && homes.contains(&self.own),
            has_reply: false,
            has_asked_neighbours: false,
            deadline,
            client: client.clone(),
        };
        let full = self.lookups.all().map(BTreeMap::len).iter().sum::<usize>() >= LOOKUPS_MAX;
        let ask = Frame::LookupAsk(LookupAsk { id, client: client.clone() });
        for home in self.homes_of(&client).iter().filter(|home| **home != self.own) {
            if !full && fx.send(*home, Lane::Control, &ask) {
                pending.waiting.push(*home);
            } else if !full && has_settled && !is_up(*home) {
                pending.has_dead_home = true;
            } else {
                pending.complete = false;
            }
        }
        // All homes may have changed a moment ago, as when the last nodes that were emptied serve again.
        for home in self.earlier.of(group_of(client.stable_hash())) {
            let asked = *home == self.own || self.homes_of(&client).contains(home);
            if !full && !asked && fx.send(*home, Lane::Control, &ask) {
                pending.waiting.push(*home);
            }
        }
        if is_alone && !full {
            // A node that was cut off or has restarted may not know who has replaced a replica.
            let mut others = self.linked_candidates(group_of(client.stable_hash()), fx);
            others.retain(|it| !pending.waiting.contains(it) && fx.send(*it, Lane::Control, &ask));
            pending.units = others;
        }
        for homes in self.abroad.all(group_of(client.stable_hash())).filter(|_| !full) {
            let asked = homes.iter().find(|home| fx.send(**home, Lane::Control, &ask));
            pending.abroad.extend(asked.copied());
            if asked.is_none() {
                // They may know the session. If they do not, their region still counts as unheard.
                let units = self.abroad.units_beside(homes, group_of(client.stable_hash()));
                pending
                    .units
                    .extend(units.into_iter().filter(|unit| fx.send(*unit, Lane::Control, &ask)));
                let may_be_up = !has_settled || homes.iter().copied().any(&is_up);
                pending.unheard = pending.unheard.max(Some(may_be_up));
            }
        }
        pending.is_near = self.is_near(pending.found.as_ref());
        self.lookups.pending.insert(id, pending);
        self.answer_if_done(id, fx);
    }

    pub(super) fn home_replied(&mut self, peer: NodeKey, reply: LookupReply, fx: &mut Effects) {
        let LookupReply { id, entry } = reply;
        let Some(pending) = self.lookups.get_mut(id) else { return };
        pending.is_heard |= pending.waiting.contains(&peer);
        // A former home has not been told of later owners.
        let is_home = self.homes.of(group_of(pending.client.stable_hash())).contains(&peer);
        pending.has_reply |= is_home && pending.waiting.contains(&peer);
        if !pending.heard(peer) {
            return;
        }
        if let Some(entry) = entry {
            let merged = RegistryEntry::decode(&entry).and_then(|entry| {
                match &mut pending.found {
                    Some(found) => found.merge(entry)?,
                    None => pending.found = Some(entry),
                }
                Ok(())
            });
            if merged.is_err() {
                pending.complete = false;
                self.refused += 1;
            }
            let owner = pending.found.as_ref().map(RegistryEntry::owner_node);
            pending.is_near = owner.is_some_and(|owner| !self.abroad.is_abroad(owner));
        }
        self.answer_if_done(id, fx);
    }

    pub(crate) fn note_joining(&mut self, is_joining: bool) {
        self.lookups.is_joining = is_joining;
    }

    pub(crate) fn note_silent(&mut self, peer: NodeKey, is_silent: bool, fx: &mut Effects) {
        if !is_silent {
            self.lookups.silent.remove(&peer);
        } else if self.lookups.silent.insert(peer) {
            let all = self.lookups.all().into_iter().flatten();
            let waiting = all
                .filter(|(_, lookup)| {
                    lookup.waiting.contains(&peer) || lookup.units.contains(&peer)
                })
                .map(|(id, _)| *id);
            for id in waiting.collect::<Vec<_>>() {
                self.answer_if_done(id, fx);
            }
        }
    }

    /// A home that is gone does not answer.
    pub(crate) fn peer_down(&mut self, peer: NodeKey, fx: &mut Effects) {
        self.lookups.silent.remove(&peer);
        self.backlogs.peer_down(peer);
        self.first_asker_down(peer, fx);
        let mut touched = Vec::new();
        for (id, pending) in self.lookups.all_mut().into_iter().flatten() {
            let is_home = pending.waiting.contains(&peer);
            if pending.heard(peer) {
                pending.complete &= !is_home;
                if !is_home {
                    pending.unheard = Some(true);
                }
                touched.push(*id);
            }
        }
        for id in touched {
            self.answer_if_done(id, fx);
        }
    }

    pub(crate) fn handle_timeout(&mut self, now: Millis, fx: &mut Effects) {
        let Lookups { pending, patient, unanswered, .. } = &mut self.lookups;
        let mut over = Vec::new();
        // Each further wait counts from now: if this node was paused, the replies are still to be read.
        while let Some((id, lookup)) = pop_due(pending, now) {
            if lookup.found.is_none() || lookup.is_unanswered() {
                patient.insert(id, Pending { deadline: now + LOOKUP_PATIENCE, ..lookup });
            } else {
                over.push(lookup);
            }
        }
        while let Some((id, lookup)) = pop_due(patient, now) {
            if lookup.is_unanswered() {
                unanswered.insert(id, Pending { deadline: now + LOOKUP_SILENCE, ..lookup });
            } else {
                over.push(lookup);
            }
        }
        while let Some((_, lookup)) = pop_due(unanswered, now) {
            over.push(lookup);
        }
        for lookup in over {
            let is_heard = lookup.is_heard && !lookup.is_unanswered();
            answer(Pending { complete: false, is_heard, ..lookup }, fx);
        }
        self.give_up_first_askers(now, fx);
        self.remind_all(now, fx);
        self.forget_ended(now, fx);
    }

    pub(crate) fn poll_timeout(&self) -> Option<Millis> {
        let oldest = self.lookups.all().map(|lookups| lookups.first_key_value());
        let lookups = oldest.into_iter().flatten().map(|(_, pending)| pending.deadline);
        let forgetting = self.forgetting.as_ref().map(|pass| pass.due);
        lookups.chain(self.first.poll_timeout()).chain(self.next_reminder()).chain(forgetting).min()
    }

    /// Whether the owner of a session is in this region.
    fn is_near(&self, entry: Option<&RegistryEntry>) -> bool {
        entry.is_some_and(|entry| !self.abroad.is_abroad(entry.owner_node()))
    }

    /// A leaf that hears no home asks its neighbours, one of which may be the owner.
    fn ask_neighbours(&mut self, id: u64, fx: &mut Effects) {
        if fx.routing.neighbours.is_empty() {
            return;
        }
        let Lookups { pending, patient, unanswered, silent, .. } = &mut self.lookups;
        let all = [pending, patient, unanswered];
        let Some(lookup) = all.into_iter().find_map(|lookups| lookups.get_mut(&id)) else { return };
        let is_alone = !lookup.has_reply && lookup.waiting.iter().all(|it| silent.contains(it));
        if is_alone && !std::mem::replace(&mut lookup.has_asked_neighbours, true) {
            let ask = Frame::LookupAsk(LookupAsk { id, client: lookup.client.clone() });
            let neighbours = fx.routing.neighbours.clone();
            lookup
                .units
                .extend(neighbours.into_iter().filter(|it| fx.send(*it, Lane::Control, &ask)));
        }
    }

    fn answer_if_done(&mut self, id: u64, fx: &mut Effects) {
        self.ask_neighbours(id, fx);
        if let Some(pending) = self.lookups.remove_if_done(id) {
            answer(pending, fx);
        }
    }
}

fn pop_due(lookups: &mut BTreeMap<u64, Pending>, now: Millis) -> Option<(u64, Pending)> {
    let oldest = lookups.first_entry().filter(|oldest| oldest.get().deadline <= now)?;
    Some(oldest.remove_entry())
}

fn answer(pending: Pending, fx: &mut Effects) {
    let unheard = pending.unheard.filter(|_| !pending.is_near);
    // Homes that are alive and out of reach may know better than this one.
    let counts = pending.has_reply || pending.complete;
    let Pending { ticket, client, found: entry, complete, is_heard: heard, has_dead_home, .. } =
        pending;
    let complete = complete && unheard != Some(true) && (heard || !has_dead_home);
    let all = unheard.is_none() && !has_dead_home;
    let heard = heard && counts;
    fx.push(Output::Lookup(LookupAnswer { ticket, client, entry, complete, all, heard }));
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use verge_model::Claim;

    use super::super::homes::Candidate;
    use super::*;
    use crate::effects::LinkState;

    const OWN: NodeKey = NodeKey(1);
    const HOMES: [NodeKey; 2] = [NodeKey(2), NodeKey(3)];

    fn registry() -> (Registry, Effects, ClientKey) {
        let mut fx = Effects::default();
        let mut registry = Registry::new(OWN);
        let all = [OWN, HOMES[0], HOMES[1]];
        let candidates = all.map(|node| Candidate { node, regional: false });
        registry.set_candidates(candidates.to_vec(), &mut fx);
        for home in HOMES {
            fx.set_link(home, LinkKind::Fast, LinkState::Established);
        }
        (registry, fx, ClientKey::anonymous("obu"))
    }

    fn entry(epoch: u64, node: NodeKey) -> Option<Bytes> {
        Some(RegistryEntry::new(Claim { epoch, node }, false).encode().unwrap())
    }

    /// Owners and completeness of the answers so far.
    fn answers(fx: &mut Effects) -> Vec<(Option<u64>, bool)> {
        std::iter::from_fn(|| fx.poll())
            .filter_map(
                |output| if let Output::Lookup(answer) = output { Some(answer) } else { None },
            )
            .map(|answer| (answer.entry.map(|entry| entry.owner_claim().epoch), answer.complete))
            .collect()
    }

    #[test]
    fn security_an_answer_to_an_earlier_life_is_not_taken_for_that_of_another_client() {
        let [(first, ..), (second, mut fx, client)] = [registry(), registry()];
        let id = first.in_life(1).lookups.next + 1;
        let mut registry = second.in_life(2);
        registry.lookup(1, client, Millis(300), (|_| true, true), &mut fx);
        for home in HOMES {
            registry.handle_reply(home, LookupReply { id, entry: entry(7, home) }, &mut fx);
        }
        assert_eq!(answers(&mut fx), []);
    }

    #[test]
    fn a_region_without_a_link_is_missed_and_worth_waiting_for_while_it_is_alive() {
        for is_up in [true, false] {
            let (mut registry, mut fx, client) = registry();
            registry.place_abroad(NodeKey(9), NodeKey(100), true);
            registry.lookup(1, client, Millis(300), (|_| is_up, true), &mut fx);
            assert_eq!(answers(&mut fx), []);
            for home in HOMES {
                registry.handle_reply(home, LookupReply { id: 1, entry: None }, &mut fx);
            }
            let Some(Output::Lookup(answer)) = fx.poll() else { panic!("no answer") };
            assert_eq!((answer.complete, answer.all), (!is_up, false));
        }
    }

    #[test]
    fn a_dead_home_is_missed_and_not_waited_for_if_another_answers() {
        // Whether it is thought to be alive, and this node has run long enough to know.
        for (is_up, has_settled) in [(false, true), (false, false), (true, true)] {
            let (mut registry, mut fx, client) = registry();
            fx.set_link(HOMES[0], LinkKind::Fast, LinkState::Down);
            registry.lookup(1, client, Millis(300), (|_| is_up, has_settled), &mut fx);
            assert_eq!(answers(&mut fx), []);
            registry.handle_reply(HOMES[1], LookupReply { id: 1, entry: None }, &mut fx);
            let Some(Output::Lookup(answer)) = fx.poll() else { panic!("no answer") };
            assert_eq!(answer.complete, !is_up && has_settled);
            assert!(!(answer.complete && answer.all));
        }
        let (mut registry, mut fx) = (Registry::new(OWN), Effects::default());
        registry.set_candidates(vec![Candidate { node: HOMES[0], regional: true }], &mut fx);
        registry.lookup(1, ClientKey::anonymous("obu"), Millis(300), (|_| false, true), &mut fx);
        assert_eq!(answers(&mut fx), [(None, false)], "nobody answered");
    }

    #[test]
    fn a_node_that_reaches_no_replica_asks_the_nodes_that_it_does_reach() {
        let (mut registry, mut fx, client) = (Registry::new(OWN), Effects::default(), registry().2);
        let (unit, regional) = (NodeKey(9), [NodeKey(2), NodeKey(3), NodeKey(4)]);
        let all = [OWN, unit].into_iter().chain(regional);
        let candidates = all.map(|node| Candidate { node, regional: regional.contains(&node) });
        registry.set_candidates(candidates.collect(), &mut fx);
        fx.set_link(unit, LinkKind::Fast, LinkState::Established);
        registry.lookup(1, client, Millis(300), (|_| true, true), &mut fx);
        assert_eq!(answers(&mut fx), []);
        registry.handle_reply(unit, LookupReply { id: 1, entry: entry(4, regional[0]) }, &mut fx);
        assert_eq!(answers(&mut fx), [(Some(4), false)]);
    }

    #[test]
    fn the_greatest_claim_of_all_homes_is_the_answer() {
        let (mut registry, mut fx, client) = registry();
        registry.lookup(1, client, Millis(300), (|_| true, true), &mut fx);
        assert_eq!(answers(&mut fx), []);
        registry.handle_reply(HOMES[0], LookupReply { id: 1, entry: entry(4, OWN) }, &mut fx);
        registry.handle_reply(HOMES[0], LookupReply { id: 1, entry: entry(9, OWN) }, &mut fx);
        assert_eq!(answers(&mut fx), [], "a home answers once");
        registry.handle_reply(HOMES[1], LookupReply { id: 1, entry: entry(5, HOMES[0]) }, &mut fx);
        assert_eq!(answers(&mut fx), [(Some(5), true)]);
    }

    #[test]
    fn a_home_that_does_not_know_a_session_waits_for_the_silent_others() {
        let (mut registry, mut fx, client) = registry();
        for ticket in [1, 2] {
            registry.lookup(ticket, client.clone(), Millis(300), (|_| true, true), &mut fx);
        }
        // This node was paused.
        let woken = Millis(60_000);
        let late = woken + LOOKUP_PATIENCE;
        for now in [woken, late] {
            registry.handle_timeout(now, &mut fx);
            assert_eq!(answers(&mut fx), []);
        }
        for home in HOMES {
            registry.handle_reply(home, LookupReply { id: 1, entry: entry(3, home) }, &mut fx);
        }
        assert_eq!(answers(&mut fx), [(Some(3), true)]);
        registry.handle_timeout(late + LOOKUP_SILENCE, &mut fx);
        let Some(Output::Lookup(answer)) = fx.poll() else { panic!("no answer") };
        assert!(answer.entry.is_none() && !answer.complete && !answer.heard);
    }

    #[test]
    fn homes_that_do_not_answer_make_the_answer_incomplete() {
        let (mut registry, mut fx, client) = registry();
        registry.lookup(1, client.clone(), Millis(300), (|_| true, true), &mut fx);
        registry.handle_reply(HOMES[0], LookupReply { id: 1, entry: None }, &mut fx);
        assert_eq!(registry.poll_timeout(), Some(Millis(300)));
        registry.handle_timeout(Millis(300), &mut fx);
        assert_eq!(answers(&mut fx), [], "a linked home may be far away");
        let late = Millis(300) + LOOKUP_PATIENCE;
        assert_eq!(registry.poll_timeout(), Some(late));
        registry.handle_timeout(Millis(late.0 - 1), &mut fx);
        assert_eq!(answers(&mut fx), []);
        registry.handle_timeout(late, &mut fx);
        assert_eq!(answers(&mut fx), [(None, false)], "late");

        registry.lookup(4, client.clone(), Millis(300), (|_| true, true), &mut fx);
        registry.handle_reply(HOMES[0], LookupReply { id: 2, entry: entry(1, OWN) }, &mut fx);
        registry.handle_timeout(Millis(300), &mut fx);
        assert_eq!(answers(&mut fx), [(Some(1), false)], "what one home knows is served");

        registry.lookup(5, client.clone(), Millis(300), (|_| true, true), &mut fx);
        registry.handle_timeout(Millis(300), &mut fx);
        registry.handle_reply(HOMES[0], LookupReply { id: 3, entry: None }, &mut fx);
        registry.handle_reply(HOMES[1], LookupReply { id: 3, entry: entry(2, OWN) }, &mut fx);
        assert_eq!(answers(&mut fx), [(Some(2), true)], "from far away");

        registry.lookup(2, client.clone(), Millis(900), (|_| true, true), &mut fx);
        registry.handle_reply(HOMES[1], LookupReply { id: 4, entry: entry(1, OWN) }, &mut fx);
        registry.peer_down(HOMES[0], &mut fx);
        assert_eq!(answers(&mut fx), [(Some(1), false)], "gone");

        let junk = Some(Bytes::from_static(b"junk"));
        registry.lookup(3, client, Millis(900), (|_| true, true), &mut fx);
        registry.handle_reply(HOMES[0], LookupReply { id: 5, entry: junk }, &mut fx);
        registry.handle_reply(HOMES[1], LookupReply { id: 5, entry: None }, &mut fx);
        assert_eq!(answers(&mut fx), [(None, false)], "makes no sense");
    }
}
