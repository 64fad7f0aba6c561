//! Answers lookups for a session whose first registry entry may still be in transit.
//!
//! A client is served before the registry replicas have its new session's entry, and may reach the
//! next node before they do. But its first node has already asked those replicas about it. A
//! replica therefore asks the node that asked it last, unless it already has that node's claim:
//!
//! ```text
//! first node              replica            next node
//!   |--LookupAsk---------->|                    |
//!   |<-LookupReply: none---|                    |
//!   | CONNACK              |<----------LookupAsk|
//!   |<-----------LookupAsk-|                    |
//!   |--LookupReply: entry->|--LookupReply------>|
//! ```
//!
//! The first node keeps the entry until this replica has it, and a link's stream is ordered, so one
//! of the two knows the entry.
//!
//! A node of another region asks only one replica. While that one may still be under repair, it passes
//! the question on to the other replicas in the same way.

use std::collections::BTreeMap;

use bytes::Bytes;
use rustc_hash::FxHashMap;
use verge_model::{ClientKey, Millis, NodeKey};

use super::entry::RegistryEntry;
use super::registry::Registry;
use crate::effects::Effects;
use crate::limits::{FIRST_ASKERS_MAX, FIRST_ENTRY_WAIT, FIRST_ENTRY_WITHIN};
use crate::output::Lane;
use crate::wire::{Frame, LookupAsk, LookupReply};

/// Marks the number of a question that a home asks for another node. It is answered at once.
const FOR_ANOTHER: u64 = 1 << 63;

/// Periods of repair for which a replica may lack entries that the others have.
const CATCH_UP_PERIODS: u8 = 3;

/// Who asked last, and who waits for what those say.
#[derive(Debug, Default)]
pub(super) struct FirstAskers {
    /// By a hash of the client, with when. The older half goes when the newer is full.
    recent: FxHashMap<u64, (NodeKey, Millis)>,
    older: FxHashMap<u64, (NodeKey, Millis)>,
    pub(super) next: u64,
    /// By the number of the question, and so by deadline.
    waiting: BTreeMap<u64, Waiting>,
    /// What is left of [`CATCH_UP_PERIODS`].
    catching_up: u8,
}

#[derive(Debug)]
struct Waiting {
    asker: NodeKey,
    ask: LookupAsk,
    /// The nodes that have yet to answer, and what the others have said.
    asked: Vec<NodeKey>,
    said: Vec<Bytes>,
    since: Millis,
}

impl FirstAskers {
    /// A repair begins, or has found differences.
    pub(super) fn note_repair(&mut self) {
        self.catching_up = CATCH_UP_PERIODS;
    }

    pub(super) fn note_repair_period(&mut self) {
        self.catching_up = self.catching_up.saturating_sub(1);
    }

    fn of(&self, client: &ClientKey, now: Millis) -> Option<NodeKey> {
        let hash = client.stable_hash();
        let (node, at) = self.recent.get(&hash).or_else(|| self.older.get(&hash))?;
        (now < *at + FIRST_ENTRY_WITHIN).then_some(*node)
    }

    fn note(&mut self, client: &ClientKey, node: NodeKey, now: Millis) {
        if self.recent.len() >= FIRST_ASKERS_MAX / 2 {
            self.older = std::mem::take(&mut self.recent);
        }
        self.recent.insert(client.stable_hash(), (node, now));
    }

    pub(super) fn poll_timeout(&self) -> Option<Millis> {
        self.waiting.first_key_value().map(|(_, waiting)| waiting.since + FIRST_ENTRY_WAIT)
    }
}

impl Registry {
    pub(crate) fn handle_ask(
        &mut self,
        peer: NodeKey,
        ask: LookupAsk,
        now: Millis,
        fx: &mut Effects,
    ) {
        if ask.id & FOR_ANOTHER != 0 {
            return self.reply(peer, &ask, Vec::new(), fx);
        }
        let is_unheard = |node: &NodeKey| match self.entry(&ask.client).filter(|it| !it.is_ended())
        {
            // It may serve the client under a later claim, and have no link to the asker.
            Some(entry) => entry.owner_node() != *node,
            // A node of this region asks all homes itself.
            None => self.is_abroad(peer) || !self.homes_of(&ask.client).contains(node),
        };
        let first = self.first.of(&ask.client, now).filter(|it| *it != peer).filter(is_unheard);
        let mut asked = Vec::from_iter(first);
        if self.first.catching_up > 0
            && self.is_abroad(peer)
            && self.entry(&ask.client).is_none_or(|it| it.is_ended())
        {
            let others = self
                .homes_of(&ask.client)
                .iter()
                .filter(|it| **it != self.own && Some(**it) != first);
            asked.extend(others.filter(|it| !self.lookups.silent.contains(it)));
        }
        if !asked.is_empty() && self.first.waiting.len() < FIRST_ASKERS_MAX {
            self.first.next += 1;
            let id = self.first.next | FOR_ANOTHER;
            let frame = Frame::LookupAsk(LookupAsk { id, client: ask.client.clone() });
            asked.retain(|node| fx.send(*node, Lane::Control, &frame));
            if !asked.is_empty() {
                self.first
                    .waiting
                    .insert(id, Waiting { asker: peer, ask, asked, said: Vec::new(), since: now });
                return;
            }
        }
        self.first.note(&ask.client, peer, now);
        self.reply(peer, &ask, Vec::new(), fx);
    }

    pub(crate) fn handle_reply(&mut self, peer: NodeKey, reply: LookupReply, fx: &mut Effects) {
        if reply.id & FOR_ANOTHER == 0 {
            return self.home_replied(peer, reply, fx);
        }
        let waiting = self.first.waiting.get_mut(&reply.id);
        let Some(waiting) = waiting.filter(|it| it.asked.contains(&peer)) else { return };
        waiting.asked.retain(|node| *node != peer);
        waiting.said.extend(reply.entry);
        if waiting.asked.is_empty() {
            self.pass_back(reply.id, fx);
        }
    }

    /// A node that is gone does not answer.
    pub(super) fn first_asker_down(&mut self, peer: NodeKey, fx: &mut Effects) {
        let of_peer =
            self.first.waiting.iter().filter(|(_, waiting)| waiting.asked.contains(&peer));
        for id in of_peer.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.handle_reply(peer, LookupReply { id, entry: None }, fx);
        }
    }

    /// Nor is one waited for longer than the next node waits for this home.
    pub(super) fn give_up_first_askers(&mut self, now: Millis, fx: &mut Effects) {
        while self.first.poll_timeout().is_some_and(|due| due <= now)
            && let Some(id) = self.first.waiting.keys().next().copied()
        {
            self.pass_back(id, fx);
        }
    }

    fn pass_back(&mut self, id: u64, fx: &mut Effects) {
        let Some(Waiting { asker, ask, said, since, .. }) = self.first.waiting.remove(&id) else {
            return;
        };
        self.first.note(&ask.client, asker, since);
        self.reply(asker, &ask, said, fx);
    }

    /// Says what is known here, with what other nodes said.
    fn reply(&self, to: NodeKey, ask: &LookupAsk, said: Vec<Bytes>, fx: &mut Effects) {
        let known = self.table.get(&ask.client).map(|row| Bytes::copy_from_slice(row.entry));
        let merged = |known: &Bytes, said: &Bytes| {
            let mut entry = RegistryEntry::decode(known).ok()?;
            entry.merge(RegistryEntry::decode(said).ok()?).ok()?;
            entry.encode().ok()
        };
        let entry =
            known.into_iter().chain(said).reduce(|all, it| merged(&all, &it).unwrap_or(all));
        let reply = LookupReply { id: ask.id, entry };
        match fx.routing.leaves.contains(&to) {
            true => fx.routing.replies.push((to, reply)),
            false => _ = fx.send(to, Lane::Control, &Frame::LookupReply(reply)),
        }
    }
}

#[cfg(test)]
mod tests {
    use verge_model::Claim;

    use super::super::homes::Candidate;
    use super::*;
    use crate::effects::LinkState;
    use crate::output::{LinkKind, Output};

    const HOME: NodeKey = NodeKey(1);
    const FIRST: NodeKey = NodeKey(2);
    const NEXT: NodeKey = NodeKey(3);
    const THIRD: NodeKey = NodeKey(4);
    const PASSED: u64 = FOR_ANOTHER | 1;

    struct Home(Registry, Effects);

    impl Home {
        /// One that the first node has asked at the time 0.
        fn asked_once() -> Self {
            let mut this = Self(Registry::new(HOME), Effects::default());
            this.0.set_candidates(vec![Candidate { node: HOME, regional: true }], &mut this.1);
            for peer in [FIRST, NEXT, THIRD] {
                this.1.set_link(peer, LinkKind::Fast, LinkState::Established);
            }
            assert_eq!(this.ask(FIRST, 7, Millis(0)), [reply(FIRST, 7, None)]);
            this
        }

        fn ask(&mut self, peer: NodeKey, id: u64, now: Millis) -> Vec<(NodeKey, Frame)> {
            self.0.handle_ask(peer, LookupAsk { id, client: client() }, now, &mut self.1);
            self.said()
        }

        fn hear(&mut self, peer: NodeKey, entry: Option<Bytes>) -> Vec<(NodeKey, Frame)> {
            self.0.handle_reply(peer, LookupReply { id: PASSED, entry }, &mut self.1);
            self.said()
        }

        fn said(&mut self) -> Vec<(NodeKey, Frame)> {
            let sent = |output| {
                let Output::Send { peer: to, frame, .. } = output else { return None };
                Some((to, Frame::decode(frame).unwrap()?))
            };
            std::iter::from_fn(|| self.1.poll()).filter_map(sent).collect()
        }
    }

    fn client() -> ClientKey {
        ClientKey::anonymous("obu")
    }

    fn entry() -> RegistryEntry {
        RegistryEntry::new(Claim { epoch: 1, node: FIRST }, false)
    }

    fn ask(to: NodeKey, id: u64) -> (NodeKey, Frame) {
        (to, Frame::LookupAsk(LookupAsk { id, client: client() }))
    }

    fn reply(to: NodeKey, id: u64, entry: Option<Bytes>) -> (NodeKey, Frame) {
        (to, Frame::LookupReply(LookupReply { id, entry }))
    }

    #[test]
    fn the_node_that_asked_first_is_asked_for_the_next() {
        let (mut home, entry) = (Home::asked_once(), entry().encode().ok());
        assert_eq!(home.ask(FIRST, 8, Millis(1)), [reply(FIRST, 8, None)], "not for itself");
        assert_eq!(home.ask(NEXT, 9, Millis(2)), [ask(FIRST, PASSED)]);
        assert_eq!(home.hear(THIRD, None), [], "it was not asked");
        assert_eq!(home.hear(FIRST, entry.clone()), [reply(NEXT, 9, entry)]);
        assert_eq!(home.ask(THIRD, 1, Millis(3)), [ask(NEXT, PASSED + 1)]);
    }

    #[test]
    fn a_replica_under_repair_asks_the_others_for_another_region() {
        let (mut home, entry) = (Home::asked_once(), entry().encode().ok());
        let all = [HOME, FIRST, THIRD].map(|node| Candidate { node, regional: true });
        home.0.set_candidates(all.to_vec(), &mut home.1);
        home.0.place_abroad(NEXT, NodeKey(100), true);
        home.said();
        assert_eq!(home.ask(NEXT, 9, Millis(60_000)).len(), 2);
        assert_eq!(home.hear(THIRD, entry.clone()), []);
        assert_eq!(home.hear(FIRST, None), [reply(NEXT, 9, entry)]);
        (0..CATCH_UP_PERIODS).for_each(|_| home.0.first.note_repair_period());
        assert_eq!(home.ask(NEXT, 10, Millis(60_000)), [reply(NEXT, 10, None)]);
    }

    #[test]
    fn an_entry_that_came_meanwhile_is_the_answer() {
        let mut home = Home::asked_once();
        home.ask(NEXT, 9, Millis(2));
        home.0.merge(&client(), entry(), &mut home.1).unwrap();
        assert_eq!(home.hear(FIRST, None), [reply(NEXT, 9, entry().encode().ok())]);
    }

    #[test]
    fn an_owner_is_not_asked_but_who_may_have_replaced_it_is() {
        let mut home = Home::asked_once();
        home.0.merge(&client(), entry(), &mut home.1).unwrap();
        assert_eq!(home.ask(NEXT, 9, Millis(2)), [reply(NEXT, 9, entry().encode().ok())]);
        assert_eq!(home.ask(THIRD, 1, Millis(3)), [ask(NEXT, PASSED)]);
        let (later, mut both) = (RegistryEntry::new(Claim { epoch: 2, node: NEXT }, true), entry());
        both.merge(later.clone()).unwrap();
        assert_eq!(home.hear(NEXT, later.encode().ok()), [reply(THIRD, 1, both.encode().ok())]);
    }

    #[test]
    fn who_knows_nothing_is_silent_or_is_gone_makes_way_for_the_next() {
        let ends: [fn(&mut Home); 3] = [
            |home| home.0.handle_reply(FIRST, LookupReply { id: PASSED, entry: None }, &mut home.1),
            |home| home.0.handle_timeout(home.0.poll_timeout().unwrap(), &mut home.1),
            |home| home.0.peer_down(FIRST, &mut home.1),
        ];
        for end in ends {
            let mut home = Home::asked_once();
            home.ask(NEXT, 9, Millis(2));
            end(&mut home);
            assert_eq!(home.said(), [reply(NEXT, 9, None)]);
            assert_eq!(home.ask(THIRD, 1, Millis(2_000)), [ask(NEXT, PASSED + 1)]);
        }
    }

    #[test]
    fn nobody_is_asked_for_another_home_or_long_after() {
        let mut home = Home::asked_once();
        assert_eq!(home.ask(NEXT, PASSED, Millis(1)), [reply(NEXT, PASSED, None)]);
        assert_eq!(home.ask(NEXT, 9, Millis(0) + FIRST_ENTRY_WITHIN), [reply(NEXT, 9, None)]);
    }
}
