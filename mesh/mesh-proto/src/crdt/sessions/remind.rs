//! Tells a node that returns with a replaced disk which sessions it owned. The node no longer knows
//! them, but their registry replicas do.
//!
//! ```text
//! replica                             the node, with another log id
//!   |<-Hello--------------------------|
//!   |--Offer (session, its claim)---->|  claims the session again, as if its client had connected
//!   |<-RegistryPut--------------------|  and left; messages are planned for it from then on
//! ```
//!
//! Every replica offers it, since the others may be down, and later offers again what the node has not
//! claimed. A session that is never offered is claimed when its client connects.

use std::collections::BTreeMap;
use std::time::Duration;

use verge_model::{Claim, ClientKey, Millis, NodeKey};

use super::entry::RegistryEntry;
use super::registry::Registry;
use super::table::TableRow;
use crate::effects::Effects;
use crate::handover::{Body, HandoverFrame, Offer};
use crate::output::{Lane, LinkKind};
use crate::wire::Frame;

/// Sessions told at once, half of what a node claims at a time, and how soon the next follow.
const TOLD_AT_ONCE: usize = 16;
const TOLD_EVERY: Duration = Duration::from_millis(100);

/// Entries looked at for that: some milliseconds.
const LOOKED_AT: usize = 2_048;

/// When a node is told again of what it has not claimed, and how often it is told.
const TOLD_AGAIN: Duration = Duration::from_secs(10);
const ROUNDS: u8 = 3;

/// Nodes that have yet to be told of sessions.
#[derive(Debug, Default)]
pub(super) struct Reminders(BTreeMap<NodeKey, Reminder>);

#[derive(Debug)]
struct Reminder {
    due: Millis,
    round: u8,
    /// The hash from which on this round goes on.
    from: u64,
    /// The node's claims that were known at first, by hash: later ones it knows of.
    known: BTreeMap<u64, Claim>,
}

impl Registry {
    /// A node greeted with another disk than it had.
    pub(crate) fn disk_replaced(&mut self, node: NodeKey, now: Millis) {
        let due = now + TOLD_EVERY;
        let reminder = Reminder { due, round: 0, from: 0, known: BTreeMap::new() };
        self.reminders.0.insert(node, reminder);
    }

    /// Starts over, if the node is being told.
    pub(crate) fn remind_anew(&mut self, node: NodeKey, now: Millis) {
        if self.reminders.0.contains_key(&node) {
            self.disk_replaced(node, now);
        }
    }

    /// Whether a node has been offered each session once.
    pub(crate) fn has_reminded(&self, node: NodeKey) -> bool {
        self.reminders.0.get(&node).is_none_or(|reminder| reminder.round > 0)
    }

    /// Nobody waits for a node any more.
    pub(crate) fn forget_reminders(&mut self, node: NodeKey) {
        self.begun.forget(node);
        self.untold.forget(node);
        self.reminders.0.remove(&node);
    }

    /// Tells an owner that began its session without asking of the segments of nodes that are out of
    /// reach. Those do not hear that they have lost the session, and so would never remind it themselves.
    pub(super) fn remind_for_absent(&self, client: &ClientKey, fx: &mut Effects) {
        let Some(entry) = self.entry(client) else { return };
        let claim = entry.owner_claim();
        for fragment in
            entry.open_fragments().filter(|it| ![claim.node, self.own].contains(&it.node))
        {
            // An idle leaf may have been gone for a while.
            let is_linked = fx.established(fragment.node, LinkKind::Fast);
            if !is_linked || fx.routing.leaves.contains(&fragment.node) {
                let frame =
                    HandoverFrame { client: client.clone(), fragment, claim, body: Body::Nudge };
                fx.send(claim.node, Lane::Control, &Frame::Handover(frame.encode()));
            }
        }
    }

    pub(super) fn remind_all(&mut self, now: Millis, fx: &mut Effects) {
        let due = self.reminders.0.iter().filter(|(_, reminder)| reminder.due <= now);
        for node in due.map(|(node, _)| *node).collect::<Vec<_>>() {
            let Some(mut reminder) = self.reminders.0.remove(&node) else { continue };
            reminder.due = now + TOLD_AGAIN;
            if fx.established(node, LinkKind::Fast) {
                if self.remind(node, &mut reminder, fx) {
                    reminder.due = now + TOLD_EVERY;
                } else {
                    (reminder.round, reminder.from) = (reminder.round + 1, 0);
                }
            }
            if reminder.round < ROUNDS {
                self.reminders.0.insert(node, reminder);
            }
        }
    }

    pub(super) fn next_reminder(&self) -> Option<Millis> {
        self.reminders.0.values().map(|reminder| reminder.due).min()
    }

    /// Tells a node of some of its sessions; `false`: that was the last of a round.
    fn remind(&self, node: NodeKey, reminder: &mut Reminder, fx: &mut Effects) -> bool {
        let (mut told, mut seen) = (0, 0);
        for row in self.table.range(reminder.from, u64::MAX) {
            if (told >= TOLD_AT_ONCE || seen >= LOOKED_AT) && row.hash > reminder.from {
                reminder.from = row.hash;
                return true;
            }
            seen += 1;
            let is_first = reminder.round == 0;
            if !is_first && !reminder.known.contains_key(&row.hash) {
                continue;
            }
            let Some(claim) = claim_of(row, node) else { continue };
            let known = *reminder.known.entry(row.hash).or_insert(claim);
            if known == claim {
                fx.send(node, Lane::Control, &Frame::Handover(offer(row, claim)));
                told += 1;
            }
        }
        false
    }
}

/// The claim under which a node has a session that wants messages.
fn claim_of(row: TableRow<'_>, node: NodeKey) -> Option<Claim> {
    let entry = RegistryEntry::decode(row.entry).ok()?;
    let wants = entry.owner_node() == node && !entry.is_ended() && entry.has_subscriptions();
    wants.then(|| entry.owner_claim())
}

/// What its client asked for was known to the old disk alone: the node keeps the session for as long as it
/// keeps any.
fn offer(row: TableRow<'_>, fragment: Claim) -> bytes::Bytes {
    let offer = Offer { session_expiry_secs: None, protocol_version: 5, away_secs: 0 };
    let (client, claim) = (row.client(), Claim::default());
    HandoverFrame { client, fragment, claim, body: Body::Offer(offer) }.encode()
}

#[cfg(test)]
mod tests {
    use verge_model::ClientKey;

    use super::super::entry::SubscriptionEntry;
    use super::super::homes::Candidate;
    use super::*;
    use crate::effects::LinkState;
    use crate::output::Output;

    const BACK: NodeKey = NodeKey(1);
    const HOMES: [NodeKey; 2] = [NodeKey(2), NodeKey(3)];

    /// A home with sessions of a node, a tenth of which want nothing.
    fn home(own: NodeKey, sessions: u64) -> (Registry, Effects) {
        let (mut registry, mut fx) = (Registry::new(own), Effects::default());
        let all = [BACK, HOMES[0], HOMES[1]];
        let candidates = all.map(|node| Candidate { node, regional: false });
        registry.set_candidates(candidates.to_vec(), &mut fx);
        for number in 0..sessions {
            registry.put(&client(number), entry(1, number % 10 > 0), &mut fx).unwrap();
        }
        fx.set_link(BACK, LinkKind::Fast, LinkState::Established);
        (registry, fx)
    }

    fn client(number: u64) -> ClientKey {
        ClientKey::anonymous(&format!("obu-{number}"))
    }

    fn entry(epoch: u64, wants: bool) -> RegistryEntry {
        let claim = Claim { epoch, node: BACK };
        let mut entry = RegistryEntry::new(claim, false);
        if wants {
            let (filter, qos) = ("cmd/#".to_owned(), 1);
            let (no_local, retain_as_published) = (false, false);
            let (retain_handling, id) = (0, None);
            entry.subscribe(
                claim,
                SubscriptionEntry {
                    filter,
                    qos,
                    no_local,
                    retain_as_published,
                    retain_handling,
                    id,
                },
            );
        }
        entry
    }

    /// Which sessions are told of until a moment.
    fn told(registry: &mut Registry, fx: &mut Effects, until: Millis) -> Vec<ClientKey> {
        let mut told = Vec::new();
        while let Some(due) = registry.next_reminder().filter(|due| *due <= until) {
            registry.remind_all(due, fx);
            let before = told.len();
            while let Some(output) = fx.poll() {
                let Output::Send { frame, .. } = output else { continue };
                if let Ok(Some(Frame::Handover(bytes))) = Frame::decode(frame) {
                    told.push(HandoverFrame::decode(&bytes).unwrap().client);
                }
            }
            assert!(told.len() - before <= TOLD_AT_ONCE);
        }
        told
    }

    #[test]
    fn each_replica_tells_a_node_of_its_sessions_once_and_again_of_those_it_did_not_claim() {
        let mut homes = HOMES.map(|own| home(own, 200));
        let mut wanting: Vec<_> = (0..200).filter(|n| n % 10 > 0).map(client).collect();
        wanting.sort();
        for (registry, fx) in &mut homes {
            registry.disk_replaced(BACK, Millis(0));
            assert!(!registry.has_reminded(BACK));
            let mut all = told(registry, fx, Millis(9_000));
            all.sort();
            assert_eq!(all, wanting);
            assert!(registry.has_reminded(BACK));
        }
        let (registry, fx) = &mut homes[0];
        for number in (0..200).filter(|number| *number != 7) {
            registry.put(&client(number), entry(2, true), fx).unwrap();
        }
        assert_eq!(told(registry, fx, Millis(60_000)), [client(7), client(7)]);
        assert_eq!(registry.next_reminder(), None);
    }

    #[test]
    fn a_node_that_is_away_is_told_when_it_is_back() {
        let (mut registry, mut fx) = home(HOMES[0], 3);
        registry.disk_replaced(BACK, Millis(0));
        fx.set_link(BACK, LinkKind::Fast, LinkState::Down);
        assert_eq!(told(&mut registry, &mut fx, Millis(5_000)), []);
        registry.forget_reminders(BACK);
        assert_eq!(registry.next_reminder(), None);
    }
}
