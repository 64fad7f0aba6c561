//! Gathers the changes of a thing that other nodes have accepted, and settles claims.
//!
//! ```text
//!   unit ── Watch, Check ─▶ replica ── Changes ─▶ other replicas ── Changes ─▶ their units
//!                                   ── Changes ─▶ its other units
//!                                   ── Claim ───▶ the arbiter
//! ```
//!
//! Of the units, only those that watch the thing are asked. So a vehicle reads at its next unit what
//! its last one has accepted. A round ends without a node that does not reply in time.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use verge_model::{Millis, NodeKey};

use super::Output;
use super::claims::Claims;
use super::mesh::{Mesh, hash_of};
use crate::frame::{Claim, Frame, Question, Reply};
use crate::request::Verdict;
use crate::table::Table;

/// How long a unit waits for a replica, that for other nodes, and another replica for its units.
const CHECK_WAIT: Duration = Duration::from_millis(2_500);
const GATHER_WAIT: Duration = Duration::from_millis(1_500);
const RELAY_WAIT: Duration = Duration::from_millis(1_200);

/// Beyond so many, a round asks nobody.
const ROUNDS_MAX: usize = 65_536;

/// Things in one question.
const THINGS_MAX: usize = 256;

/// Who waits for a round.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Asker {
    /// A watch of this node, with the number of its check.
    Own(u64),
    /// A peer that has begun to watch the thing.
    Watcher(NodeKey),
    /// A peer's question.
    Question(NodeKey, u64),
}

/// A round that has ended, for the node to act on.
pub(super) struct Ended {
    pub(super) asker: Asker,
    pub(super) thing: String,
    pub(super) verdict: Verdict,
}

#[derive(Debug, Default)]
pub(super) struct Rounds {
    all: Vec<Round>,
    /// The hashes of the things that peers watch.
    watchers: BTreeSet<(u64, NodeKey)>,
    claims: Claims,
    last_id: u64,
}

#[derive(Debug)]
struct Round {
    asker: Asker,
    /// Each with the node for which it is gathered. Only a relayed round has several.
    things: Vec<(String, NodeKey)>,
    claim: Option<Claim>,
    stage: Stage,
    waits: Vec<Wait>,
    until: Millis,
    verdict: Verdict,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    New,
    /// Another replica has asked, so only units are.
    NewRelayed,
    /// Only replicas are asked.
    NewAmongReplicas,
    Gathering,
    /// It waits for one node, whose reply is the verdict.
    Deciding,
}

#[derive(Debug, Clone, Copy)]
enum Wait {
    Reply(NodeKey, u64),
    /// Until so many pages of a peer are stored.
    Pages(NodeKey, u64),
}

/// What one pass over the rounds uses.
struct Pass<'a> {
    mesh: &'a mut Mesh,
    outputs: &'a mut VecDeque<Output>,
    now: Millis,
    /// The question for changes that each peer is about to get.
    drafts: BTreeMap<NodeKey, Draft>,
}

struct Draft {
    id: u64,
    things: Vec<(String, NodeKey)>,
}

impl Rounds {
    pub(super) fn note_watcher(&mut self, thing: &str, peer: NodeKey, is_watching: bool) {
        let entry = (hash_of(thing), peer);
        _ = if is_watching { self.watchers.insert(entry) } else { self.watchers.remove(&entry) };
    }

    /// `node` is the one that will use the thing's documents.
    pub(super) fn begin(
        &mut self,
        asker: Asker,
        (thing, node): (String, NodeKey),
        claim: Option<Claim>,
    ) {
        self.all.push(Round { claim, ..Round::new(asker, vec![(thing, node)], Stage::New) });
    }

    /// The same for what the other replicas have themselves. It costs no unit anything.
    pub(super) fn begin_among_replicas(&mut self, asker: Asker, thing: (String, NodeKey)) {
        self.all.push(Round::new(asker, vec![thing], Stage::NewAmongReplicas));
    }

    pub(super) fn handle_question(
        &mut self,
        (from, id): (NodeKey, u64),
        question: Question,
        mesh: &Mesh,
    ) {
        let (asker, Some(peer)) = (Asker::Question(from, id), mesh.peers.get(&from)) else {
            return;
        };
        let is_of_replicas = mesh.is_replica && peer.is_replica;
        let round = match question {
            Question::Changes(things) if is_of_replicas => {
                Round::new(asker, things, Stage::NewRelayed)
            }
            Question::Check(thing, claim) if mesh.is_replica && peer.watches(&thing) => {
                let claim = claim
                    .filter(|it| it.by == from && it.name.len() <= crate::topic::NAME_BYTES_MAX);
                return self.begin(asker, (thing, from), claim);
            }
            // Its claim is decided here, even if this node would choose another arbiter.
            Question::Claim(thing, claim) if is_of_replicas => Round {
                claim: Some(claim),
                ..Round::new(asker, vec![(thing, from)], Stage::Deciding)
            },
            Question::Changes(_) | Question::Check(..) | Question::Claim(..) => {
                Round::new(asker, Vec::new(), Stage::Gathering)
            }
        };
        self.all.push(round);
    }

    pub(super) fn due_at(&self) -> Millis {
        self.all.iter().map(|it| it.until).min().unwrap_or(Millis(u64::MAX))
    }

    pub(super) fn forget_expired(&mut self, now: Millis) {
        self.claims.forget_expired(now);
    }

    /// Takes replies, and asks what is due. The table must have no uncommitted change.
    pub(super) fn advance(
        &mut self,
        mesh: &mut Mesh,
        table: &Table,
        now: Millis,
        outputs: &mut VecDeque<Output>,
    ) -> Vec<Ended> {
        let (mut replies, mut unstored) = (BTreeMap::new(), Vec::new());
        for (key, peer) in &mut mesh.peers {
            replies.extend(std::iter::from_fn(|| peer.exchange.take_reply()).map(|it| (it.id, it)));
            let pages = peer.exchange.pages_stored + peer.pages.len() as u64;
            unstored.extend((!peer.pages.is_empty()).then_some(Wait::Pages(*key, pages)));
        }
        let mut pass = Pass { mesh, outputs, now, drafts: BTreeMap::new() };
        let mut ended = Vec::new();
        for mut round in std::mem::take(&mut self.all) {
            if matches!(round.stage, Stage::New | Stage::NewRelayed | Stage::NewAmongReplicas) {
                self.start(&mut round, &unstored, &mut pass);
            }
            if round.is_waiting(&replies, &pass) || self.decide(&mut round, table, &mut pass) {
                self.all.push(round);
            } else if let Asker::Question(peer, id) = round.asker {
                let reply = Reply { id, is_denied: round.verdict == Verdict::Denied };
                let peer = pass.mesh.peers.get_mut(&peer);
                peer.into_iter().for_each(|it| it.exchange.owe(reply, table.head.end().seq));
            } else if let Some((thing, _)) = round.things.pop() {
                ended.push(Ended { asker: round.asker, thing, verdict: round.verdict });
            }
        }
        for (peer, Draft { id, things }) in std::mem::take(&mut pass.drafts) {
            pass.send(peer, id, Question::Changes(things));
        }
        ended
    }

    fn start(&mut self, round: &mut Round, unstored: &[Wait], pass: &mut Pass<'_>) {
        let stage = std::mem::replace(&mut round.stage, Stage::Gathering);
        let is_relayed = stage == Stage::NewRelayed;
        if !pass.mesh.is_replica {
            return self.ask_home(round, pass);
        } else if self.all.len() >= ROUNDS_MAX {
            return;
        }
        round.until = pass.now + if is_relayed { RELAY_WAIT } else { GATHER_WAIT };
        round.waits.extend(unstored);
        if stage == Stage::NewAmongReplicas {
            for peer in pass.mesh.homes.clone() {
                let id = pass.ask_for_changes(peer, None, &mut self.last_id);
                round.waits.extend(id.map(|id| Wait::Reply(peer, id)));
            }
            return;
        }
        for (thing, node) in &round.things {
            let hash = hash_of(thing);
            let watchers = self.watchers.range((hash, NodeKey(0))..=(hash, NodeKey(u64::MAX)));
            let units = watchers.map(|(_, peer)| *peer).filter(|it| !pass.mesh.homes.contains(it));
            let replicas = pass.mesh.homes.iter().copied().filter(|_| !is_relayed);
            for peer in Vec::from_iter(units.chain(replicas).filter(|it| it != node)) {
                let id =
                    pass.ask_for_changes(peer, Some((thing.clone(), *node)), &mut self.last_id);
                round.waits.extend(id.map(|id| Wait::Reply(peer, id)));
            }
        }
    }

    fn ask_home(&mut self, round: &mut Round, pass: &mut Pass<'_>) {
        let homes =
            || pass.mesh.homes.iter().filter_map(|it| Some((*it, pass.mesh.peers.get(it)?)));
        let home = homes().find(|(_, it)| it.exchange.can_be_asked(pass.now)).map(|(key, _)| key);
        // An earlier release cannot be asked, so the watch is all that the unit has.
        let are_earlier = homes().map(|(_, it)| !it.exchange.is_understood).min() == Some(true);
        round.verdict = if are_earlier { Verdict::Confirmed } else { Verdict::Unanswered };
        let claim = round.claim.take();
        if let (Some(home), Some((thing, _)), Asker::Own(_)) =
            (home, round.things.first(), round.asker)
        {
            let question = Question::Check(thing.clone(), claim);
            self.ask_one(round, (home, question), CHECK_WAIT, pass);
        }
    }

    /// Settles a claim here, or asks its arbiter. Returns whether the round goes on.
    fn decide(&mut self, round: &mut Round, table: &Table, pass: &mut Pass<'_>) -> bool {
        let Some((claim, (thing, _))) = round.claim.take().zip(round.things.first()) else {
            return false;
        };
        let can_be_asked = |key: &NodeKey| {
            pass.mesh.peers.get(key).is_some_and(|it| it.exchange.can_be_asked(pass.now))
        };
        let others = pass.mesh.homes.iter().copied().filter(can_be_asked);
        let arbiter = others.chain([pass.mesh.node]).min_by_key(|it| it.0 ^ hash_of(thing));
        match arbiter.filter(|it| *it != pass.mesh.node && round.stage == Stage::Gathering) {
            Some(arbiter) => {
                let question = Question::Claim(thing.clone(), claim);
                self.ask_one(round, (arbiter, question), GATHER_WAIT, pass);
                true
            }
            None => {
                let is_granted = self.claims.grant(thing, claim, table, pass.now);
                round.verdict = if is_granted { Verdict::Confirmed } else { Verdict::Denied };
                false
            }
        }
    }

    fn ask_one(
        &mut self,
        round: &mut Round,
        (peer, question): (NodeKey, Question),
        wait: Duration,
        pass: &mut Pass<'_>,
    ) {
        self.last_id += 1;
        (round.stage, round.verdict) = (Stage::Deciding, Verdict::Unanswered);
        (round.waits, round.until) = (vec![Wait::Reply(peer, self.last_id)], pass.now + wait);
        pass.mesh.peers.entry(peer).and_modify(|it| it.exchange.ask(self.last_id, round.until));
        pass.send(peer, self.last_id, question);
    }
}

impl Round {
    fn new(asker: Asker, things: Vec<(String, NodeKey)>, stage: Stage) -> Self {
        let (waits, until, verdict) = (Vec::new(), Millis(0), Verdict::Confirmed);
        Self { asker, things, claim: None, stage, waits, until, verdict }
    }

    fn is_waiting(&mut self, replies: &BTreeMap<u64, Reply>, pass: &Pass<'_>) -> bool {
        if let (Stage::Deciding, [Wait::Reply(_, id)]) = (self.stage, &self.waits[..])
            && let Some(reply) = replies.get(id)
        {
            self.verdict = if reply.is_denied { Verdict::Denied } else { Verdict::Confirmed };
        }
        let peers = &pass.mesh.peers;
        self.waits.retain(|wait| match wait {
            Wait::Reply(peer, id) => peers.get(peer).is_some_and(|it| it.exchange.is_open(*id)),
            Wait::Pages(peer, count) => peers
                .get(peer)
                .is_some_and(|it| !it.pages.is_empty() && it.exchange.pages_stored < *count),
        });
        !self.waits.is_empty() && pass.now < self.until
    }
}

impl Pass<'_> {
    /// Returns the number of the question that will have the thing.
    fn ask_for_changes(
        &mut self,
        to: NodeKey,
        thing: Option<(String, NodeKey)>,
        last_id: &mut u64,
    ) -> Option<u64> {
        let exchange = &mut self.mesh.peers.get_mut(&to)?.exchange;
        if !exchange.can_be_asked(self.now) {
            return None;
        }
        let mut draft = self.drafts.remove(&to).unwrap_or_else(|| {
            *last_id += 1;
            exchange.ask(*last_id, self.now + GATHER_WAIT);
            Draft { id: *last_id, things: Vec::new() }
        });
        let id = draft.id;
        draft.things.extend(thing);
        if draft.things.len() < THINGS_MAX {
            self.drafts.insert(to, draft);
        } else {
            self.send(to, id, Question::Changes(draft.things));
        }
        Some(id)
    }

    fn send(&mut self, to: NodeKey, id: u64, question: Question) {
        self.outputs.push_back(Output::Send(to, Frame::Ask(id, question).encode()));
    }
}
