//! Writes entries to their registry replicas.
//!
//! ```text
//! writer                      each replica
//!   | merge, commit              |
//!   |--RegistryPut-------------->| merge, commit
//!   |<-RegistryAck (winner)------|            --Superseded--> the owner that lost
//! ```
//!
//! The writer keeps the entry, in memory and on disk, until every replica has acknowledged it, so a
//! lost link or process cannot lose a claim. A node that stops being an entry's replica likewise
//! keeps it until the new replicas have it. When very many entries wait for an unreachable replica,
//! further ones wait only for the linked replicas; the unreachable one learns them later by repair.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use bytes::Bytes;
use smallvec::SmallVec;
use verge_model::{Claim, ClientKey, Incarnation, Millis, Mutation, NodeKey};
use verge_storage::record::RegistryRecord;

use super::abroad::{ANYWHERE, Abroad};
use super::backlog::Backlogs;
use super::begun::Begun;
use super::ended::Pass;
use super::entry::{EntryError, RegistryEntry};
use super::first::FirstAskers;
use super::homes::{Candidate, Homes, rank};
use super::lookup::Lookups;
use super::remind::Reminders;
use super::stored::StoredEntries;
use super::table::{Table, bucket_of, group_of, hashes_of};
use super::untold::Untold;
use crate::effects::Effects;
use crate::handover::{Body, HandoverFrame, Refusal};
use crate::limits::{DIRTY_ENTRIES_MAX, HOMES, STRAYS_AT_ONCE};
use crate::output::{Lane, LinkKind, Output};
use crate::wire::{Frame, RegistryAck, RegistryItem, RegistryPut, Superseded};

#[derive(Debug)]
pub(crate) struct Registry {
    pub(super) own: NodeKey,
    pub(super) homes: Homes,
    /// Those before the last change: what new ones are still to be told, they know.
    pub(super) earlier: Homes,
    pub(super) table: Table,
    pub(super) lookups: Lookups,
    pub(super) first: FirstAskers,
    pub(super) abroad: Abroad,
    pub(super) begun: Begun,
    pub(super) reminders: Reminders,
    pub(super) backlogs: Backlogs,
    pub(super) untold: Untold,
    /// Whether there are more entries that this node is no home of than it has offered.
    pub(super) has_strays: bool,
    /// Buckets with entries that homes in other regions have yet to be told, since too many waited.
    put_off: BTreeSet<(u8, u8)>,
    pub(super) candidates: Vec<Candidate>,
    /// Entries here that some home may lack.
    dirty: BTreeMap<ClientKey, Dirty>,
    /// Entries of ended sessions; their first homes see to them.
    pub(super) ended: BTreeSet<ClientKey>,
    pub(super) forgetting: Option<Pass>,
    next_put: u64,
    /// The last that tags were made with.
    pub(super) salt: u64,
    pub(super) refused: u64,
}

#[derive(Debug)]
struct Dirty {
    /// The put the acknowledgements must name.
    id: u64,
    acked: SmallVec<[NodeKey; HOMES]>,
    /// Its homes in other regions.
    abroad: SmallVec<[NodeKey; HOMES]>,
}

/// What a merge did.
pub(super) struct Merged {
    /// The owner's claim before.
    pub(super) before: Option<Claim>,
    winner: Claim,
    clean: bool,
    /// Nodes with logs that were open, and that a later session does without.
    replaced: Vec<NodeKey>,
    /// Those of the logs that a clean start has named.
    discarded: Vec<Claim>,
}

impl Registry {
    pub(crate) fn new(own: NodeKey) -> Self {
        Self {
            own,
            homes: Homes::default(),
            earlier: Homes::default(),
            table: Table::default(),
            lookups: Lookups::default(),
            first: FirstAskers::default(),
            abroad: Abroad::default(),
            begun: Begun::default(),
            reminders: Reminders::default(),
            backlogs: Backlogs::default(),
            untold: Untold::default(),
            has_strays: false,
            put_off: BTreeSet::new(),
            candidates: Vec::new(),
            dirty: BTreeMap::new(),
            ended: BTreeSet::new(),
            forgetting: None,
            next_put: 0,
            salt: 0,
            refused: 0,
        }
    }

    /// Numbers its questions apart from those of earlier incarnations. A peer that stood still answers these over the next
    /// link, and an answer names its question by number only.
    pub(crate) fn in_life(mut self, life: Incarnation) -> Self {
        let first = u64::from(life as u16) << 40;
        (self.lookups.next, self.first.next, self.next_put) = (first, first, first);
        self
    }

    /// Begins with the entries that were on disk.
    pub(crate) fn restore(&mut self, stored: StoredEntries) {
        StoredEntries { table: self.table, ended: self.ended, refused: self.refused } = stored;
    }

    /// The linked nodes that come first for a group, and so stand in when its replicas drain.
    pub(super) fn linked_candidates(&self, group: u8, fx: &Effects) -> Vec<NodeKey> {
        let is_linked = |it: &&Candidate| fx.established(it.node, LinkKind::Fast);
        let mut linked = Vec::from_iter(self.candidates.iter().filter(is_linked));
        linked.sort_unstable_by_key(|it| (!it.regional, rank(it.node, group.into())));
        linked.into_iter().take(HOMES).map(|candidate| candidate.node).collect()
    }

    /// These nodes may be homes. If they changed, every linked peer is told what it may lack, and
    /// `true` is returned.
    pub(crate) fn set_candidates(&mut self, candidates: Vec<Candidate>, fx: &mut Effects) -> bool {
        if candidates == self.candidates {
            return false;
        }
        let before: BTreeSet<Candidate> = self.candidates.iter().copied().collect();
        let new: Vec<_> = candidates.iter().filter(|known| !before.contains(known)).collect();
        let homes = if !before.is_empty() && before.len() + new.len() == candidates.len() {
            let mut homes = self.homes.clone();
            new.into_iter().for_each(|candidate| homes.join(*candidate));
            homes
        } else {
            Homes::among(&candidates)
        };
        self.earlier = std::mem::replace(&mut self.homes, homes);
        self.candidates = candidates;
        self.first.note_repair();
        let dirty: Vec<ClientKey> = self.dirty.keys().cloned().collect();
        for client in dirty {
            self.finish_if_acked(&client, fx);
        }
        self.mark_strays();
        let peers: Vec<NodeKey> = fx.peers(LinkKind::Fast).collect();
        let sharers = self.sharers();
        for peer in peers {
            self.send_dirty(peer, fx);
            if sharers.contains(&peer) {
                self.begin_repair(peer, fx);
            }
            self.tell_begun(peer, fx);
        }
        true
    }

    /// Merges an entry here and at its homes.
    pub(crate) fn put(
        &mut self,
        client: &ClientKey,
        entry: RegistryEntry,
        fx: &mut Effects,
    ) -> Result<(), EntryError> {
        let claim = entry.owner_claim();
        let merged = self.merge(client, entry, fx)?;
        if merged.winner > claim {
            report(client, &merged, fx);
        }
        self.notify_losers(client, &merged, None, fx);
        if self.dirty.len() < DIRTY_ENTRIES_MAX || self.dirty.contains_key(client) {
            self.mark_dirty(client.clone(), fx);
        } else {
            // It follows as a stray, or by repair if this node is a home. No repair crosses a border.
            self.has_strays = true;
            if self.is_home(client) && self.was_abroad(client) {
                let hash = client.stable_hash();
                self.put_off.insert((group_of(hash), bucket_of(hash)));
            }
        }
        Ok(())
    }

    /// A peer greeted.
    pub(crate) fn peer_up(&mut self, peer: NodeKey, fx: &mut Effects) {
        if Mutation::HomesNotRepaired.is_on() {
            return;
        }
        if (0..=u8::MAX).any(|group| self.shared(group, peer)) {
            self.first.note_repair();
        }
        self.untold.peer_up(peer, fx);
        self.send_dirty(peer, fx);
        self.begin_repair(peer, fx);
    }

    /// Once per [`REPAIR_PERIOD`](crate::REPAIR_PERIOD).
    pub(crate) fn tick(&mut self, now: Millis, fx: &mut Effects) {
        self.first.note_repair_period();
        self.go_on_anyway(fx);
        self.repeat_routed_puts(fx);
        self.offer_strays(fx);
        self.begin_forgetting(now, fx);
        let linked = |peer: &NodeKey| fx.established(*peer, LinkKind::Fast);
        let peers: Vec<NodeKey> = self.sharers().into_iter().filter(linked).collect();
        for peer in peers.into_iter().filter(|_| !Mutation::HomesNotRepaired.is_on()) {
            self.begin_repair(peer, fx);
        }
    }

    pub(crate) fn handle_put(&mut self, peer: NodeKey, put: RegistryPut, fx: &mut Effects) {
        let RegistryPut { id, item: RegistryItem { client, entry } } = put;
        let mut is_unasked = false;
        let merged = RegistryEntry::decode(&entry).and_then(|entry| {
            is_unasked = entry.is_unasked();
            self.merge(&client, entry, fx)
        });
        let Ok(merged) = merged else {
            // Not the peer's fault alone: it may carry what another node made.
            self.refused += 1;
            return;
        };
        self.notify_losers(&client, &merged, Some(peer), fx);
        if is_unasked && merged.before.is_some_and(|before| before < merged.winner) {
            self.remind_for_absent(&client, fx);
        }
        let Merged { winner, clean, .. } = merged;
        let ack = RegistryAck { id, client: client.clone(), winner, clean };
        fx.send_committed(peer, Lane::Control, &Frame::RegistryAck(ack));
        // If the putter sees other homes than this node does, the next sweep passes it on: at once,
        // two such nodes would do so for ever.
        if self.is_abroad(peer) && merged.before.is_none_or(|before| winner > before) {
            self.pass_on(&client, fx);
        }
    }

    pub(crate) fn handle_ack(&mut self, peer: NodeKey, ack: RegistryAck, fx: &mut Effects) {
        let RegistryAck { id, client, winner, clean } = ack;
        let known = self.entry(&client).map(|entry| entry.owner_claim());
        if winner.node != self.own && known.is_some_and(|known| winner > known) {
            fx.push(Output::Superseded { client: client.clone(), winner, clean });
        }
        let homes = self.homes.of(group_of(client.stable_hash()));
        if let Some(dirty) = self.dirty.get_mut(&client) {
            let is_home = homes.contains(&peer) || dirty.abroad.contains(&peer);
            if dirty.id == id && is_home && !dirty.acked.contains(&peer) {
                dirty.acked.push(peer);
                self.finish_if_acked(&client, fx);
            }
        }
        self.go_on_after(peer, id, fx);
    }

    pub(crate) fn handle_superseded(&mut self, superseded: Superseded, fx: &mut Effects) {
        let Superseded { client, winner, clean } = superseded;
        if winner.node != self.own {
            fx.push(Output::Superseded { client, winner, clean });
        }
    }

    pub(crate) fn has_other_regions(&self) -> bool {
        !self.abroad.is_empty()
    }

    /// What is known here of a session.
    pub(crate) fn entry(&self, client: &ClientKey) -> Option<RegistryEntry> {
        let row = self.table.get(client)?;
        Some(RegistryEntry::read(row.entry).expect("the table holds encoded entries only"))
    }

    pub(crate) fn len(&self) -> usize {
        self.table.len()
    }

    /// Entries that some home may lack, and the homes that have them.
    pub(super) fn dirty(&self) -> impl Iterator<Item = (&ClientKey, &[NodeKey])> {
        self.dirty.iter().map(|(client, dirty)| (client, &*dirty.acked))
    }

    pub(super) fn is_dirty(&self, client: &ClientKey) -> bool {
        self.dirty.contains_key(client)
    }

    pub(crate) fn dirty_len(&self) -> usize {
        self.dirty.len()
    }

    pub(crate) fn refused(&self) -> u64 {
        self.refused
    }

    pub(crate) fn homes_of(&self, client: &ClientKey) -> &[NodeKey] {
        self.homes.of(group_of(client.stable_hash()))
    }

    /// Takes note of a node of another region, and whether it keeps entries of sessions that were
    /// there.
    pub(crate) fn place_abroad(&mut self, node: NodeKey, region: NodeKey, is_home: bool) {
        self.abroad.place(node, region, is_home);
    }

    /// A roadside unit of another region answers lookups.
    pub(crate) fn note_unit_abroad(&mut self, node: NodeKey) {
        self.abroad.units.insert(node);
    }

    pub(crate) fn forget_abroad(&mut self, node: NodeKey) {
        self.abroad.forget(node);
    }

    /// Whether a node is of another region.
    pub(crate) fn is_abroad(&self, node: NodeKey) -> bool {
        self.abroad.is_abroad(node)
    }

    pub(crate) fn own(&self) -> NodeKey {
        self.own
    }

    pub(super) fn is_home(&self, client: &ClientKey) -> bool {
        self.homes_of(client).contains(&self.own)
    }

    /// Merges into the table and the batch.
    pub(super) fn merge(
        &mut self,
        client: &ClientKey,
        entry: RegistryEntry,
        fx: &mut Effects,
    ) -> Result<Merged, EntryError> {
        let known = self.entry(client);
        let before = known.as_ref().map(RegistryEntry::owner_claim);
        let open: SmallVec<[Claim; 4]> =
            known.iter().flat_map(RegistryEntry::open_fragments).collect();
        let now = match known {
            Some(mut known) => {
                known.merge(entry)?;
                known
            }
            None => entry,
        };
        let bytes = now.encode()?;
        let changed = self.table.get(client).is_none_or(|row| *row.entry != bytes[..]);
        if changed {
            self.table.insert(client, &bytes);
            fx.batch.put_registry(client, &RegistryRecord { body: bytes });
        }
        if now.is_ended() {
            self.ended.insert(client.clone());
        } else {
            self.ended.remove(client);
        }
        let (winner, is_ended) = (now.owner_claim(), now.is_ended());
        let is_replaced = |log: &Claim| {
            *log < winner && (is_ended || now.owner.val.clean && now.has_outlived(*log))
        };
        let is_discarded =
            |log: &Claim| *log < winner && now.owner.val.clean && now.has_outlived(*log);
        let discarded = open.iter().copied().filter(is_discarded).collect();
        let replaced = open.into_iter().filter(is_replaced).map(|log| log.node).collect();
        Ok(Merged { before, winner, clean: now.owner.val.clean, replaced, discarded })
    }

    /// Tells the nodes that lost a session, if this merge is how that came to be known here. The node that says so
    /// knows it.
    pub(super) fn notify_losers(
        &mut self,
        client: &ClientKey,
        merged: &Merged,
        from: Option<NodeKey>,
        fx: &mut Effects,
    ) {
        let Merged { before, winner, clean, ref replaced, ref discarded } = *merged;
        // The winner says so too, but perhaps on a slower path. Without it the loser may contest the claim.
        for &fragment in discarded.iter().filter(|log| log.node != winner.node) {
            let (client, body) = (client.clone(), Body::Refused(Refusal::Unknown));
            let bytes = HandoverFrame { client, fragment, claim: winner, body }.encode();
            match fragment.node == self.own {
                true => fx.push(Output::Handover { from: winner.node, bytes }),
                false => _ = fx.send(fragment.node, Lane::Control, &Frame::Handover(bytes)),
            }
        }
        let lost = before.filter(|before| winner > *before && !replaced.contains(&before.node));
        let lost = lost.map(|before| (before.node, clean));
        for (node, clean) in lost.into_iter().chain(replaced.iter().map(|node| (*node, true))) {
            if node == winner.node || Some(node) == from {
                continue;
            }
            if node == self.own {
                fx.push(Output::Superseded { client: client.clone(), winner, clean });
            } else if self.is_home(client) {
                self.untold.tell(node, Superseded { client: client.clone(), winner, clean }, fx);
            }
        }
    }

    fn mark_dirty(&mut self, client: ClientKey, fx: &mut Effects) {
        for home in self.mark(&client) {
            self.tell(home, &client, self.next_put, fx);
        }
        self.finish_if_acked(&client, fx);
    }

    /// Takes note that all homes of an entry lack it, and gives them.
    fn mark(&mut self, client: &ClientKey) -> SmallVec<[NodeKey; HOMES]> {
        self.next_put += 1;
        let group = group_of(client.stable_hash());
        let entry = self.entry(client).filter(|_| !self.abroad.is_empty());
        let abroad = entry.map_or_else(SmallVec::new, |entry| {
            // However long a border is cut, half is left for sessions that are known to have moved.
            match (entry.fragments.contains_key(&ANYWHERE) || self.has_unplaced_segment(&entry))
                && self.dirty.len() < DIRTY_ENTRIES_MAX / 2
            {
                true => self.abroad.all(group).flatten().copied().collect(),
                false => self.abroad.of(group, &entry),
            }
        });
        let homes = self.homes_of(client).iter().chain(&abroad).copied().collect();
        let dirty = Dirty { id: self.next_put, acked: SmallVec::new(), abroad };
        self.dirty.insert(client.clone(), dirty);
        homes
    }

    /// Tells homes of this region what another region told its regional nodes only. A client that comes to
    /// such a home would be served by what that knows itself.
    fn pass_on(&mut self, client: &ClientKey, fx: &mut Effects) {
        // Half is left for what this node puts itself; homes compare what they have anyway.
        if !self.is_home(client) || self.dirty.len() >= DIRTY_ENTRIES_MAX / 2 {
            return;
        }
        if self.dirty.contains_key(client) {
            return self.mark_dirty(client.clone(), fx);
        }
        let is_told = |home: &NodeKey| {
            self.candidates.iter().any(|known| known.node == *home && known.regional)
        };
        let (told, untold): (SmallVec<[NodeKey; HOMES]>, SmallVec<[NodeKey; HOMES]>) =
            self.homes_of(client).iter().copied().partition(is_told);
        if untold.iter().all(|home| *home == self.own) {
            return;
        }
        self.next_put += 1;
        let dirty = Dirty { id: self.next_put, acked: told, abroad: SmallVec::new() };
        self.dirty.insert(client.clone(), dirty);
        for home in untold {
            self.tell(home, client, self.next_put, fx);
        }
    }

    /// Gives about how many bytes that were.
    pub(super) fn send_put(&self, home: NodeKey, client: &ClientKey, fx: &mut Effects) -> usize {
        if home == self.own || !fx.reaches(home) {
            return 0;
        }
        let (Some(dirty), Some(row)) = (self.dirty.get(client), self.table.get(client)) else {
            return 0;
        };
        let entry = Bytes::copy_from_slice(row.entry);
        let item = RegistryItem { client: client.clone(), entry };
        let bytes = item.bytes();
        let put = Frame::RegistryPut(RegistryPut { id: dirty.id, item });
        fx.send_committed(home, Lane::Control, &put);
        bytes
    }

    /// The clients after one whose entries a peer is to have and has not acknowledged, each with its put.
    pub(super) fn lacked_by(
        &self,
        peer: NodeKey,
        after: Option<&ClientKey>,
    ) -> impl Iterator<Item = (&ClientKey, u64)> {
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        let rest = self.dirty.range::<ClientKey, _>((from, Bound::Unbounded));
        let lacked = rest.filter(move |(client, dirty)| {
            !dirty.acked.contains(&peer)
                && (self.homes_of(client).contains(&peer)
                    || dirty.abroad.contains(&peer) && self.abroad.is_home(peer))
        });
        lacked.map(|(client, dirty)| (client, dirty.id))
    }

    fn finish_if_acked(&mut self, client: &ClientKey, fx: &mut Effects) {
        let homes = self.homes_of(client);
        let Some(dirty) = self.dirty.get(client) else { return };
        let has = |home: &NodeKey| *home == self.own || dirty.acked.contains(home);
        // Otherwise a home that stays away would at last keep all others from being told anything.
        let is_crowded = self.dirty.len() > DIRTY_ENTRIES_MAX / 2 && homes.iter().any(has);
        let is_done =
            |home: &NodeKey| has(home) || is_crowded && !fx.established(*home, LinkKind::Fast);
        let mut abroad = dirty.abroad.iter().filter(|home| self.abroad.is_home(**home));
        if homes.is_empty() || !homes.iter().all(is_done) || !abroad.all(has) {
            return;
        }
        self.dirty.remove(client);
        if !self.is_home(client) && !Mutation::EntriesStay.is_on() {
            self.drop_entry(client, fx);
        }
    }

    /// Offers some of the entries that this node is no home of to those that are.
    pub(super) fn offer_strays(&mut self, fx: &mut Effects) {
        for home in self.mark_strays() {
            self.send_dirty(home, fx);
        }
    }

    /// Finds some of them, and gives their homes. Room is left for what this node puts itself.
    fn mark_strays(&mut self) -> BTreeSet<NodeKey> {
        let room = (DIRTY_ENTRIES_MAX / 4 * 3).saturating_sub(self.dirty.len()).min(STRAYS_AT_ONCE);
        let groups = (0..=u8::MAX).filter(|group| !self.homes.holds(*group, self.own));
        let found = groups.flat_map(|group| self.table.group(group)).map(|row| row.client());
        let mut strays: Vec<ClientKey> =
            found.filter(|client| !self.dirty.contains_key(client)).take(room).collect();
        self.take_put_off(room, &mut strays);
        self.has_strays = strays.len() >= room || !self.put_off.is_empty();
        strays.iter().flat_map(|client| self.mark(client)).collect()
    }

    /// Adds entries that other regions have yet to be told, a bucket at a time while there are fewer than `room`.
    fn take_put_off(&mut self, room: usize, clients: &mut Vec<ClientKey>) {
        let mut looked = 0;
        while clients.len() < room && looked < STRAYS_AT_ONCE {
            let Some((group, bucket)) = self.put_off.pop_first() else { break };
            let (first, last) = hashes_of(group, bucket);
            for client in self.table.range(first, last).map(|row| row.client()) {
                looked += 1;
                if !self.dirty.contains_key(&client) && self.was_abroad(&client) {
                    clients.push(client);
                }
            }
        }
    }

    /// Whether an entry has homes in other regions.
    fn was_abroad(&self, client: &ClientKey) -> bool {
        let entry = self.entry(client).filter(|_| !self.abroad.is_empty());
        entry
            .is_some_and(|entry| !self.abroad.of(group_of(client.stable_hash()), &entry).is_empty())
    }

    pub(super) fn drop_entry(&mut self, client: &ClientKey, fx: &mut Effects) {
        self.ended.remove(client);
        self.dirty.remove(client);
        if self.table.remove(client) {
            fx.batch.delete_registry(client);
        }
    }
}

fn report(client: &ClientKey, merged: &Merged, fx: &mut Effects) {
    let Merged { winner, clean, .. } = *merged;
    fx.push(Output::Superseded { client: client.clone(), winner, clean });
}
