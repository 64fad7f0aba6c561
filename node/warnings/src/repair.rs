//! Repairs records between two linked nodes.
//!
//! Each node offers a peer the digests of the records that concern it: all when their link comes
//! up, and then those that have changed. So a record spreads from any node that has it, and nodes
//! without changes send nothing. One frame is under way in each direction:
//!
//! ```text
//! Offer(ids and digests) ─▶
//!                        ◀─ Want(the ids that differ)
//! Records(a page)        ─▶
//!                        ◀─ Want(none), and Records of those of which it knows more
//! ```

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use verge_model::component::Status;
use verge_model::{Circle, Millis, NodeKey, Now};
use verge_storage::Batch;

use super::record::{Id, Record};
use super::table::units;
use super::{Change, Event};
use crate::Host;

/// How often records expire and changes are offered.
const TICK: Duration = Duration::from_millis(250);

/// A change is offered after so many ticks, when its forwarded message has usually arrived.
const TICKS_BEHIND: usize = 4;

/// Most peers that get an offer in one tick, and about how many records are examined for them.
const TICK_MAX: (usize, usize) = (8, 20_000);

/// Most entries of an offer, and about how many units a page has.
const OFFER_MAX: usize = 512;
const PAGE_UNITS: usize = 32;

/// After this time without an answer, the exchange begins again.
const ANSWER_WAIT: Duration = Duration::from_secs(60);

#[derive(Debug, Serialize, Deserialize)]
pub enum Frame {
    /// With each digest, whether the peer is to fetch a record that it does not know.
    Offer(Vec<(Id, u64, bool)>),
    Want(Vec<Id>),
    Records(Vec<Record>),
    /// The sender lacked room, and asks for every offer again.
    Restart,
}

#[derive(Debug)]
pub enum Output {
    Send(NodeKey, Frame),
    Learnt(Box<Change>),
}

#[derive(Debug, Default)]
struct Peer {
    /// The last change that was offered.
    cursor: u64,
    wanted: BTreeSet<Id>,
    awaited_since: Option<Millis>,
    /// The records that it has offered, and that have not come yet.
    asked: BTreeSet<Id>,
}

impl Peer {
    fn is_busy(&self) -> bool {
        self.awaited_since.is_some() || !self.wanted.is_empty()
    }
}

/// The hub's side of all exchanges.
#[derive(Debug, Default)]
pub struct Repair {
    pub due: Millis,
    pub outputs: VecDeque<Output>,
    peers: BTreeMap<NodeKey, Peer>,
    /// The peer whose turn is next.
    next: usize,
    /// The last change at each of the last ticks.
    heads: VecDeque<u64>,
    /// The count of [`Event::NoRoom`] at the last [`Frame::Restart`].
    refused: u64,
    /// The last change for which the exchanges with all linked peers have ended.
    spread: u64,
}

impl Repair {
    pub fn link_up(&mut self, peer: NodeKey, host: &dyn Host, now: Now) {
        self.peers.insert(peer, Peer::default());
        self.proceed(peer, host, now);
    }

    /// Holds the records of this node's clients that no peer has been offered.
    pub fn status(&self, host: &dyn Host) -> Status {
        let table = host.warnings().table.read();
        let held = table.changes_after(self.spread).filter(|(seq, _, entry)| {
            *seq == entry.seq && entry.record.current.message.id.node == host.node()
        });
        let is_caught_up = self.peers.values().all(|peer| peer.asked.is_empty())
            && self.refused == host.warnings().count_of(Event::NoRoom);
        Status { held: held.count() as u64, is_caught_up }
    }

    /// Offers a peer all records again, if there are any in circles that have begun to concern it.
    pub fn offer_again(&mut self, to: NodeKey, circles: &[Circle], host: &dyn Host, now: Now) {
        let has_any = |it: &Circle| host.warnings().table.read().around(*it).next().is_some();
        if let Some(peer) = self.peers.get_mut(&to).filter(|_| circles.iter().any(has_any)) {
            peer.cursor = 0;
            self.proceed(to, host, now);
        }
    }

    pub fn link_down(&mut self, peer: NodeKey) {
        self.peers.remove(&peer);
    }

    pub fn tick(&mut self, host: &dyn Host, now: Now) {
        let (warnings, peers) = (host.warnings(), Vec::from_iter(self.peers.keys().copied()));
        self.due = now.mono + TICK;
        let ended = self.peers.values().map(|peer| if peer.is_busy() { 0 } else { peer.cursor });
        self.spread = self.spread.max(ended.min().unwrap_or(0));
        self.heads.push_front(warnings.table.read().head);
        self.heads.truncate(TICKS_BEHIND + 1);
        if self.refused < warnings.count_of(Event::NoRoom)
            && warnings.units() < warnings.replicated_max() * 3 / 4
        {
            self.refused = warnings.count_of(Event::NoRoom);
            self.outputs.extend(peers.iter().map(|peer| Output::Send(*peer, Frame::Restart)));
        }
        let (mut served, mut examined) = (0, 0);
        for _ in &peers {
            let before = self.outputs.len();
            self.next = (self.next + 1) % peers.len();
            examined += self.proceed(peers[self.next], host, now);
            served += usize::from(self.outputs.len() > before);
            if served >= TICK_MAX.0 || examined >= TICK_MAX.1 {
                break;
            }
        }
    }

    pub fn handle_frame(
        &mut self,
        from: NodeKey,
        frame: Frame,
        is_granted: impl Fn(&Record) -> bool,
        host: &dyn Host,
        now: Now,
        batch: &mut Batch,
    ) {
        let (Some(peer), warnings) = (self.peers.get_mut(&from), host.warnings()) else { return };
        match frame {
            Frame::Offer(offered) => {
                let table = warnings.table.read();
                let differs = |(id, digest, is_concerned): &(Id, u64, bool)| match table.get(*id) {
                    Some(entry) => {
                        entry.digest != *digest
                            || !entry.is_active && entry.record.current.rank.is_end
                    }
                    None => *is_concerned,
                };
                let wanted = Vec::from_iter(offered.into_iter().filter(differs).map(|(id, ..)| id));
                peer.asked = wanted.iter().copied().collect();
                return self.outputs.push_back(Output::Send(from, Frame::Want(wanted)));
            }
            Frame::Want(ids) => {
                peer.wanted
                    .extend(ids.into_iter().filter(|id| warnings.table.read().get(*id).is_some()));
                peer.awaited_since = None;
            }
            Frame::Records(records) => {
                for record in records {
                    let id = record.key.id();
                    let was_asked = peer.asked.remove(&id);
                    if !is_granted(&record) {
                        continue;
                    }
                    let theirs = record.digest();
                    let Some(change) =
                        warnings.learn(record.translated(from, host, now), now.wall, batch)
                    else {
                        continue;
                    };
                    // An answer is not answered, so nodes that merge differently do not go on for ever.
                    let knows_more = change.id == id && change.after.digest() != theirs;
                    peer.wanted.extend((was_asked && knows_more).then_some(id));
                    if change.is_news() {
                        warnings.note(Event::Repaired);
                    }
                    if change.is_news() || change.reaches_further() {
                        self.outputs.push_back(Output::Learnt(Box::new(change)));
                    }
                }
                self.outputs.push_back(Output::Send(from, Frame::Want(Vec::new())));
            }
            Frame::Restart => peer.cursor = 0,
        }
        self.proceed(from, host, now);
    }

    /// Sends a peer its next frame. Returns how many records were examined.
    fn proceed(&mut self, to: NodeKey, host: &dyn Host, now: Now) -> usize {
        let Some(peer) = self.peers.get_mut(&to) else { return 0 };
        if peer.awaited_since.take_if(|since| *since + ANSWER_WAIT <= now.mono).is_some() {
            peer.cursor = 0;
        }
        let table = host.warnings().table.read();
        let is_idle = peer.cursor == table.head && peer.wanted.is_empty();
        if is_idle || peer.awaited_since.is_some() || !host.is_peer(to) {
            return 0;
        }
        let (mut page, mut size) = (Vec::new(), 0);
        while size < PAGE_UNITS
            && let Some(id) = peer.wanted.pop_first()
        {
            let record = table.record(id).filter(|it| it.may_reach(to, host));
            size += record.as_deref().map_or(0, units);
            page.extend(record.as_deref().cloned());
        }

        let upto = self.heads.back().map_or(table.head, |it| *it);
        let (mut offer, mut examined) = (Vec::new(), 0);
        for (seq, id, entry) in
            table.changes_after(peer.cursor).take_while(|(seq, ..)| *seq <= upto)
        {
            if !page.is_empty() || offer.len() == OFFER_MAX {
                break;
            }
            (peer.cursor, examined) = (seq, examined + 1);
            let (record, is_hint) = (&entry.record, seq != entry.seq);
            // An end goes everywhere, but only the nodes of its area offer it to all.
            let is_concerned = record.concerns(to, host)
                || record.is_cut_short() && record.concerns(host.node(), host);
            // A node that stores everything is offered every earlier version, and needs no hints.
            let is_offered =
                if is_hint { !is_concerned && !host.serves_all() } else { is_concerned };
            if is_offered && record.may_reach(to, host) {
                offer.push((id, entry.digest, is_concerned));
            }
        }
        if page.is_empty() && offer.is_empty() {
            peer.cursor = peer.cursor.max(upto);
        } else {
            peer.awaited_since = Some(now.mono);
            let frame = if page.is_empty() { Frame::Offer(offer) } else { Frame::Records(page) };
            self.outputs.push_back(Output::Send(to, frame));
        }
        examined
    }
}
