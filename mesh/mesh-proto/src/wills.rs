//! Publishes the Wills of clients whose node has died.
//!
//! ```text
//! owner                    two registry replicas                 all nodes
//!   |--Keep(will, id)--------->|
//!   |<-Kept--------------------|
//!   ✝                          | SWIM: dead; Will Delay and a grace period pass
//!                              |--Ask(clients)------------------>|
//!                              |<-Held (client is here)----------|  the Will is cancelled
//!                              | publishes it under its id
//!                              |--Published(ids)---------------->|  no other node publishes it
//! ```
//!
//! The owner assigns a Will its identifier ([`MessageId::WILL`]) at CONNECT, and every node that
//! publishes or receives the Will records it. A Will is therefore delivered once even if it is
//! published twice, by partitioned replicas or by a node wrongly presumed dead. Once it is
//! published, its owner discards it too (`[MQTT-3.1.2-10]`), and closes the connection if that is
//! still open, so that the client announces itself again.
//!
//! The replicas keep Wills in memory, and the owner resends them on each new link. An owner that is
//! killed and restarts immediately has still lost its clients, so the Wills of its previous
//! incarnation are treated as a dead node's. The owner also stores its Wills, in case the replicas
//! fail with it: after a restart it acts as one more replica, which waits for the others.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use smallvec::SmallVec;
use verge_model::{ClientKey, Incarnation, MessageId, Millis, NodeKey};

use crate::effects::Effects;
use crate::limits::{
    WILL_ASK_WAIT, WILL_FRAME_BYTES, WILL_GRACE, WILL_ISOLATED_WAIT, WILL_KEEPERS, WILL_RANK_WAIT,
    WILL_WATCH_PERIOD, WILLS_ASKED_AT_ONCE, WILLS_KEPT_BYTES_MAX, WILLS_KEPT_BYTES_PER_LEAF,
    WILLS_PUBLISHED_KEPT,
};
use crate::output::{Lane, LinkKind, Output};
use crate::wire::{Frame, KeptWill, WillsFrame};

/// What an entry takes beside its texts.
const ENTRY_BYTES: usize = 256;

/// Names of one frame of those that were published.
const NAMES_PER_FRAME: usize = WILL_FRAME_BYTES / 32;

/// Most withdrawn Wills that are remembered.
const WITHDRAWN_MAX: usize = 4_096;

type Keepers = SmallVec<[NodeKey; WILL_KEEPERS]>;

/// An owner, and whether what it told was in an earlier incarnation than its present one.
type Life = (NodeKey, bool);

/// Wills of this node's clients, and those it keeps for others.
#[derive(Debug, Default)]
pub(crate) struct Wills {
    own: BTreeMap<ClientKey, KeptWill>,
    /// Wills of this node's clients that were withdrawn. A keeper behind a cut still has them.
    withdrawn: BTreeMap<MessageId, ClientKey>,
    /// What keepers are still to be told. One for each linked peer.
    telling: BTreeMap<NodeKey, Telling>,
    /// Peers that may be sent something.
    touched: BTreeSet<NodeKey>,
    next_serial: u64,
    kept: BTreeMap<Life, Owner>,
    bytes: usize,
    /// The leaves of this server's region, for each of which it keeps more.
    leaves: usize,
    watch_due: Option<Millis>,
    /// Names, oldest first.
    published: VecDeque<MessageId>,
    known: BTreeSet<MessageId>,
    /// Those that this node published for owners that it has not told yet.
    unreported: BTreeSet<MessageId>,
    refused: u64,
    published_here: u64,
}

#[derive(Debug, Default)]
struct Telling {
    begin: bool,
    /// Clients whose Wills it has not been told as they are.
    unsaid: BTreeSet<ClientKey>,
    in_flight: Option<u64>,
    /// Whether it may keep some since it was last told to begin.
    keeps: bool,
}

#[derive(Debug, Default)]
struct Owner {
    /// Since when it is not seen alive.
    down_at: Option<Millis>,
    wills: BTreeMap<ClientKey, Kept>,
}

impl Owner {
    fn note_alive(&mut self) {
        if self.down_at.take().is_some() {
            self.wills.values_mut().for_each(|kept| kept.asked_until = None);
        }
    }
}

#[derive(Debug)]
struct Kept {
    will: KeptWill,
    /// Until when others may say that the client is with them.
    asked_until: Option<Millis>,
}

impl Wills {
    pub(crate) fn new(published: Vec<MessageId>) -> Self {
        let mut this = Self::default();
        published.into_iter().for_each(|id| this.note(id));
        this
    }

    /// This server's region has so many leaves.
    pub(crate) fn make_room_for(&mut self, leaves: usize) {
        self.leaves = leaves;
    }

    fn bytes_max(&self) -> usize {
        WILLS_KEPT_BYTES_MAX.saturating_add(self.leaves.saturating_mul(WILLS_KEPT_BYTES_PER_LEAF))
    }

    /// Sets the Will of a client of this node.
    pub(crate) fn keep(&mut self, client: ClientKey, will: Option<KeptWill>, keepers: &Keepers) {
        if let Some(old) =
            self.own.get(&client).filter(|it| Some(it.id) != will.as_ref().map(|it| it.id))
        {
            self.withdrawn.insert(old.id, client.clone());
            if self.withdrawn.len() > WITHDRAWN_MAX {
                self.withdrawn.pop_first();
            }
        }
        match will {
            Some(will) => {
                self.withdraw(&client, Some(will.id));
                self.own.insert(client.clone(), will);
            }
            None if self.own.remove(&client).is_none() => return,
            None => {}
        }
        let total = self.own.len();
        for peer in keepers {
            let Some(telling) = self.telling.get_mut(peer) else { continue };
            telling.unsaid.insert(client.clone());
            self.touched.insert(*peer);
            // One that never answers speaks an older version: it is not owed a list that grows.
            if telling.unsaid.len() > 2 * total + NAMES_PER_FRAME {
                telling.begin = true;
                telling.unsaid.retain(|client| self.own.contains_key(client));
            }
        }
    }

    /// Keeps the Will of a client that this node, `own`, lost when it stopped.
    pub(crate) fn recover(&mut self, own: NodeKey, client: ClientKey, will: KeptWill) {
        let bytes = size(&client, &will);
        if self.bytes + bytes > self.bytes_max() {
            self.refused += 1;
            return;
        }
        self.bytes += bytes;
        let lost = &mut self.kept.entry((own, true)).or_default().wills;
        if let Some(older) = lost.insert(client.clone(), Kept { will, asked_until: None }) {
            self.bytes -= size(&client, &older.will);
        }
    }

    /// Whether a client of this node has a Will.
    pub(crate) fn has_own(&self, client: &ClientKey) -> bool {
        self.own.contains_key(client)
    }

    pub(crate) fn own_topics(&self) -> impl Iterator<Item = (&ClientKey, &str)> {
        self.own.iter().map(|(client, kept)| (client, &*kept.will.topic))
    }

    /// Other nodes took this one for dead, and published or cancelled these Wills of its clients.
    pub(crate) fn own_published(&self, names: &BTreeSet<MessageId>, fx: &mut Effects) {
        for (client, will) in self.own.iter().filter(|(_, will)| names.contains(&will.id)) {
            fx.push(Output::PublishWill { client: client.clone(), will: Box::new(will.clone()) });
        }
        // A client that has connected again is taken for gone all the same.
        for (id, client) in names.iter().filter_map(|id| self.withdrawn.get_key_value(id)) {
            if let Some(will) = self.own.get(client) {
                let will = Box::new(KeptWill { id: *id, ..will.clone() });
                fx.push(Output::PublishWill { client: client.clone(), will });
            }
        }
    }

    pub(crate) fn is_known_published(&self, id: MessageId) -> bool {
        self.known.contains(&id)
    }

    /// The nodes for which this one keeps a Will of the client.
    pub(crate) fn owners_of(&self, client: &ClientKey) -> impl Iterator<Item = NodeKey> {
        let owners = self.kept.iter().filter(|(_, owner)| owner.wills.contains_key(client));
        owners.filter_map(|((node, is_earlier), _)| (!is_earlier).then_some(*node))
    }

    /// A peer greeted: it is told all it is to keep, and which Wills of its own are over.
    pub(crate) fn peer_up(
        &mut self,
        peer: NodeKey,
        keepers: impl Fn(&ClientKey) -> Keepers,
        fx: &mut Effects,
    ) {
        let unsaid = self.own.keys().filter(|client| keepers(client).contains(&peer));
        let unsaid = unsaid.cloned().collect();
        let telling = Telling { begin: true, unsaid, ..Telling::default() };
        self.telling.insert(peer, telling);
        self.touched.insert(peer);
        // The owner may have published one too. Named twice, it learns that its client is taken for gone.
        let unreported = self.unreported.extract_if(.., |id| id.node == peer);
        let mut theirs: Vec<MessageId> = unreported.flat_map(|id| [id, id]).collect();
        theirs.extend(self.known.iter().filter(|id| id.node == peer));
        for ids in theirs.chunks(NAMES_PER_FRAME) {
            let frame = WillsFrame::Published { ids: ids.to_vec() };
            fx.send(peer, Lane::Control, &Frame::Wills(frame));
        }
    }

    pub(crate) fn peer_down(&mut self, peer: NodeKey) {
        self.telling.remove(&peer);
        self.touched.remove(&peer);
    }

    /// Other nodes are to keep them than before. Who keeps none, and is to keep none, is told nothing:
    /// whenever a node joins, all others come here, each with hundreds of peers.
    pub(crate) fn rehome(&mut self, keepers: impl Fn(&ClientKey) -> Keepers) {
        for telling in self.telling.values_mut() {
            let begin = telling.begin || telling.keeps;
            *telling = Telling { begin, ..Telling::default() };
        }
        for client in self.own.keys() {
            for peer in keepers(client) {
                if let Some(telling) = self.telling.get_mut(&peer) {
                    telling.unsaid.insert(client.clone());
                }
            }
        }
        self.touched.extend(self.telling.keys());
    }

    pub(crate) fn forget(&mut self, node: NodeKey) {
        self.forget_life((node, false));
        self.forget_life((node, true));
    }

    /// This node has become a leaf, which keeps only its own Wills. Their owners tell other keepers.
    pub(crate) fn keep_only_of(&mut self, own: NodeKey) {
        let others = self.kept.keys().copied().filter(|(node, _)| *node != own);
        Vec::from_iter(others).into_iter().for_each(|life| self.forget_life(life));
    }

    fn forget_life(&mut self, life: Life) {
        if let Some(owner) = self.kept.remove(&life) {
            self.bytes -=
                owner.wills.iter().map(|(client, kept)| size(client, &kept.will)).sum::<usize>();
        }
    }

    /// A node tells all anew: what it told in this life is forgotten, and what in an earlier one is of
    /// clients that it has lost.
    fn begin(&mut self, node: NodeKey, incarnation: Incarnation) {
        let told = self.kept.get_mut(&(node, false)).map(|owner| std::mem::take(&mut owner.wills));
        let (earlier, told): (BTreeMap<_, _>, BTreeMap<_, _>) = told
            .into_iter()
            .flatten()
            .partition(|(_, kept)| kept.will.id.incarnation < incarnation);
        self.bytes -= told.iter().map(|(client, kept)| size(client, &kept.will)).sum::<usize>();
        for (client, kept) in earlier {
            let lost = self.kept.entry((node, true)).or_default();
            if let Some(older) = lost.wills.insert(client.clone(), kept) {
                self.bytes -= size(&client, &older.will);
            }
        }
    }

    /// A frame of a peer in its life `incarnation`.
    pub(crate) fn handle_frame(
        &mut self,
        (peer, incarnation): (NodeKey, Incarnation),
        frame: WillsFrame,
        fx: &mut Effects,
    ) {
        match frame {
            WillsFrame::Keep { begin, serial, wills } => {
                if begin {
                    self.begin(peer, incarnation);
                }
                self.take(peer, wills, fx);
                fx.send(peer, Lane::Control, &Frame::Wills(WillsFrame::Kept { serial }));
            }
            WillsFrame::Kept { serial } => {
                if let Some(telling) = self.telling.get_mut(&peer)
                    && telling.in_flight == Some(serial)
                {
                    telling.in_flight = None;
                    self.touched.insert(peer);
                }
            }
            WillsFrame::Ask { clients } => {
                for client in clients {
                    fx.push(Output::WillAsked { from: peer, client });
                }
            }
            WillsFrame::Held { clients } => {
                for client in &clients {
                    self.withdraw(client, None);
                }
            }
            WillsFrame::Published { ids } => {
                let ids: Vec<MessageId> = ids.into_iter().filter(|id| id.is_will()).collect();
                let over: BTreeSet<MessageId> = ids.iter().copied().collect();
                let owners = BTreeSet::from_iter(ids.iter().map(|id| id.node));
                for (_, owner) in
                    self.kept.iter_mut().filter(|((node, _), _)| owners.contains(node))
                {
                    owner.wills.retain(|client, kept| {
                        let stays = !over.contains(&kept.will.id);
                        if !stays {
                            self.bytes -= size(client, &kept.will);
                        }
                        stays
                    });
                }
                ids.iter().for_each(|id| self.note(*id));
                fx.push(Output::WillsPublished(ids));
            }
        }
    }

    /// A Will that this node has published is another node's.
    pub(crate) fn report_later(&mut self, id: MessageId) {
        self.unreported.insert(id);
    }

    /// A Will kept here is published.
    pub(crate) fn published(&mut self, id: MessageId, fx: &mut Effects) {
        self.note(id);
        self.published_here += 1;
        let is_told = |peer: &NodeKey| *peer == id.node || !fx.routing.leaves.contains(peer);
        let peers: Vec<NodeKey> = self.telling.keys().copied().filter(is_told).collect();
        for peer in peers {
            let frame = WillsFrame::Published { ids: vec![id] };
            fx.send(peer, Lane::Control, &Frame::Wills(frame));
        }
    }

    /// Looks who is dead, and returns the Wills that are to be asked about. `keepers` names, in
    /// order, those that keep a Will of a client of an owner.
    pub(crate) fn watch(
        &mut self,
        now: Millis,
        alive: impl Fn(NodeKey) -> bool,
        keepers: impl Fn(&ClientKey, NodeKey) -> Keepers,
        own: NodeKey,
    ) -> Vec<(ClientKey, KeptWill)> {
        self.watch_due = Some(now + WILL_WATCH_PERIOD);
        let mut due = Vec::new();
        for ((node, is_earlier), owner) in &mut self.kept {
            if alive(*node) && !is_earlier {
                owner.note_alive();
                continue;
            }
            let down_at = *owner.down_at.get_or_insert(now);
            for (client, kept) in &owner.wills {
                let delay = Duration::from_secs(u64::from(kept.will.delay_secs));
                let base = down_at + WILL_GRACE + delay;
                if kept.asked_until.is_some() || base > now || due.len() >= WILLS_ASKED_AT_ONCE {
                    continue;
                }
                let all = keepers(client, *node);
                let up: Keepers = all.iter().copied().filter(|keeper| alive(*keeper)).collect();
                let rank = up.iter().position(|keeper| *keeper == own).unwrap_or(up.len());
                let wait = match *node == own && up.is_empty() && !all.is_empty() {
                    true => WILL_ISOLATED_WAIT,
                    false => WILL_RANK_WAIT * u32::try_from(rank).unwrap_or(1),
                };
                if base + wait <= now {
                    due.push((client.clone(), kept.will.clone()));
                }
            }
        }
        due
    }

    /// Asks whether these clients are with somebody, and has those published about which the time to
    /// answer is over.
    pub(crate) fn ask(
        &mut self,
        clients: Vec<ClientKey>,
        peers: &[NodeKey],
        now: Millis,
        fx: &mut Effects,
    ) {
        let mut over = Vec::new();
        for owner in self.kept.values_mut().filter(|owner| owner.down_at.is_some()) {
            for (client, kept) in &mut owner.wills {
                if kept.asked_until.is_some_and(|until| until <= now) {
                    over.push((client.clone(), kept.will.clone()));
                } else if kept.asked_until.is_none() && clients.contains(client) {
                    kept.asked_until = Some(now + WILL_ASK_WAIT);
                }
            }
        }
        for (client, will) in over {
            self.drop_kept(&client);
            if !self.known.contains(&will.id) {
                fx.push(Output::PublishWill { client, will: Box::new(will) });
            }
        }
        if clients.is_empty() {
            return;
        }
        let ask = Frame::Wills(WillsFrame::Ask { clients });
        for peer in peers {
            fx.send(*peer, Lane::Control, &ask);
        }
    }

    /// A client of a dead node is connected again: its Will is void, unless it is the `current` one.
    ///
    /// The name is remembered like that of a published Will. The dead node is told it when it returns,
    /// so that it does not publish its stored copy.
    pub(crate) fn withdraw(&mut self, client: &ClientKey, current: Option<MessageId>) {
        for id in self.drop_kept(client).into_iter().filter(|id| Some(*id) != current) {
            self.note(id);
        }
    }

    /// Drops the client's Wills that are kept for dead nodes, and returns their names.
    fn drop_kept(&mut self, client: &ClientKey) -> Vec<MessageId> {
        let dead = self.kept.iter_mut().filter(|(life, owner)| life.1 || owner.down_at.is_some());
        let dropped = dead.filter_map(|(_, owner)| owner.wills.remove(client));
        let name = |kept: Kept| {
            self.bytes -= size(client, &kept.will);
            kept.will.id
        };
        dropped.map(name).collect()
    }

    pub(crate) fn poll_timeout(&self) -> Option<Millis> {
        if self.kept.values().all(|owner| owner.wills.is_empty()) {
            return None;
        }
        Some(self.watch_due.unwrap_or_default())
    }

    /// Sends keepers what they have not been told.
    pub(crate) fn push(&mut self, fx: &mut Effects) {
        for peer in std::mem::take(&mut self.touched) {
            let Some(telling) = self.telling.get_mut(&peer) else { continue };
            let idle = telling.unsaid.is_empty() && !telling.begin;
            if idle || telling.in_flight.is_some() || !fx.established(peer, LinkKind::Fast) {
                continue;
            }
            let mut wills = Vec::new();
            let mut bytes = 0;
            while bytes < WILL_FRAME_BYTES
                && let Some(client) = telling.unsaid.pop_first()
            {
                let will = self.own.get(&client).cloned();
                bytes += will.as_ref().map_or(ENTRY_BYTES, |will| size(&client, will));
                wills.push((client, will));
            }
            self.next_serial += 1;
            let serial = self.next_serial;
            telling.in_flight = Some(serial);
            let begin = std::mem::take(&mut telling.begin);
            telling.keeps = !wills.is_empty() || (telling.keeps && !begin);
            let keep = WillsFrame::Keep { begin, serial, wills };
            fx.send(peer, Lane::Control, &Frame::Wills(keep));
        }
    }

    /// How many are kept for others.
    pub(crate) fn kept(&self) -> usize {
        self.kept.values().map(|owner| owner.wills.len()).sum()
    }

    pub(crate) fn orphaned(&self) -> usize {
        self.kept
            .values()
            .filter(|owner| owner.down_at.is_some())
            .map(|owner| owner.wills.len())
            .sum()
    }

    pub(crate) fn refused(&self) -> u64 {
        self.refused
    }

    pub(crate) fn published_here(&self) -> u64 {
        self.published_here
    }

    pub(crate) fn all_published(&self) -> impl Iterator<Item = MessageId> {
        self.published.iter().copied()
    }

    fn take(
        &mut self,
        owner: NodeKey,
        wills: Vec<(ClientKey, Option<KeptWill>)>,
        fx: &mut Effects,
    ) {
        let life = (owner, false);
        if let Some(known) = self.kept.get_mut(&life) {
            known.note_alive();
        }
        let mut over = Vec::new();
        for (client, will) in wills {
            if let Some(before) = self.kept.get_mut(&life).and_then(|o| o.wills.remove(&client)) {
                self.bytes -= size(&client, &before.will);
            }
            let Some(will) = will else { continue };
            // It is connected: whoever is dead does not have it.
            self.withdraw(&client, Some(will.id));
            if self.known.contains(&will.id) {
                over.push(will.id);
                continue;
            }
            let bytes = size(&client, &will);
            if self.bytes + bytes > self.bytes_max() {
                self.refused += 1;
                continue;
            }
            self.bytes += bytes;
            let kept = Kept { will, asked_until: None };
            self.kept.entry(life).or_default().wills.insert(client, kept);
        }
        if !over.is_empty() {
            let frame = Frame::Wills(WillsFrame::Published { ids: over });
            fx.send(owner, Lane::Control, &frame);
        }
    }

    fn note(&mut self, id: MessageId) {
        if !self.known.insert(id) {
            return;
        }
        self.published.push_back(id);
        if self.published.len() > WILLS_PUBLISHED_KEPT
            && let Some(oldest) = self.published.pop_front()
        {
            self.known.remove(&oldest);
            self.unreported.remove(&oldest);
        }
    }
}

/// What a Will takes in memory, about.
fn size(client: &ClientKey, will: &KeptWill) -> usize {
    let record = &will.will;
    let texts = record.topic.len() + record.payload.len() + record.properties.len();
    ENTRY_BYTES + client.client_id.len() + texts
}

#[cfg(test)]
mod tests;
