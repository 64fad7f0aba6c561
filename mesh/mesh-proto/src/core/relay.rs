//! Relays a link through a common peer when two nodes cannot reach each other, for example because
//! both are behind NAT.
//!
//! ```text
//! a                          common peer                       c
//! │ Open(handshake of a) ────────▶ │ ─────────────────────────▶ │ stores it
//! │ ◀───────────────────────────── │ ◀─── Answer(handshake of c)│
//! │ established                    │                            │
//! │ Ready, frames ───────────────▶ │ ─────────────────────────▶ │ established
//! ```
//!
//! Other components see an ordinary link: membership, routes, registry, logs and handovers all run
//! over it. There is at most one relay: a relayed frame is not relayed again, and a relayed link
//! carries no other relayed link.
//!
//! The two ends [authenticate each other](crate::relay_proof).
//!
//! The relay stores nothing. If it cannot forward a frame, or loses one of its links, both ends see
//! the link go down and resume from their durable state. The nodes keep dialling a direct link,
//! which replaces the relayed one.

use std::sync::Arc;

use bytes::Bytes;
use verge_model::{Class, Millis, NodeId, NodeKey, Now, Role};

use super::MeshCore;
use crate::effects::{LinkState, Way};
use crate::limits::{RELAY_AFTER, RELAY_AFTER_OWED, RELAY_OPENING, RELAY_PERIOD, RELAY_SEEKS_MAX};
use crate::output::{Lane, LinkKind};
use crate::relay_proof::{Exchange, ProofError, Protection, Proven, Prover};
use crate::wire::{Features, Frame, Hello, Relayed, Word};

/// A member to which no link leads.
#[derive(Debug, Clone, Copy)]
pub(super) struct Sought {
    since: Millis,
    /// How many nodes were asked to pass on.
    tried: usize,
    /// When the last was.
    asked: Millis,
    /// Whether a refusal of its proof was logged.
    was_refused: bool,
}

impl Sought {
    fn since(since: Millis) -> Self {
        Self { since, tried: 0, asked: Millis(0), was_refused: false }
    }
}

impl MeshCore {
    /// Speaks to nobody by way of others; to be said before the first link is up.
    pub fn stay_direct(&mut self) {
        // Nothing is due any more.
        (self.relays, self.relay_due) = (false, Millis(u64::MAX));
    }

    /// Authenticates relayed links from now on. Call it before the first link is up.
    pub fn prove_relayed(&mut self, prover: Arc<dyn Prover>) {
        self.prover = Some(prover);
    }

    /// Ends the relayed links of peers that may no longer have one.
    fn end_untrusted_ways(&mut self, now: Now) {
        let untrusted = self.fx.ways().filter_map(|(link, way)| {
            let is_trusted = match &mut way.protection {
                Protection::None | Protection::Opening(..) => true,
                Protection::Keyed(key, _) => key.is_trusted(),
            };
            (!is_trusted).then_some(*link)
        });
        for (peer, kind) in untrusted.collect::<Vec<_>>() {
            tracing::warn!(%peer, "the peer of a relayed link is no longer trusted");
            self.end_link(peer, kind, now);
        }
    }

    /// Looks for ways to members that live and are not linked.
    pub(super) fn seek_ways(&mut self, now: Now) {
        if self.relay_due > now.mono {
            return;
        }
        self.relay_due = now.mono + RELAY_PERIOD;
        self.end_untrusted_ways(now);
        let mut sought = std::mem::take(&mut self.sought);
        sought.retain(|(peer, kind), _| {
            self.membership.is_up(*peer) && self.fx.link(*peer, *kind) != LinkState::Established
        });
        let (mut due, mut unanswered) = (Vec::new(), 0);
        let is_wanted =
            |peer: &NodeKey| self.membership.keeps_link_to(*peer) || self.owes_moved(*peer);
        for peer in Vec::from_iter(self.membership.up().into_iter().filter(is_wanted)) {
            for kind in LinkKind::ALL {
                let state = self.fx.link(peer, kind);
                if state == LinkState::Established {
                    continue;
                }
                let first = Sought::since(now.mono);
                let seek = sought.entry((peer, kind)).or_insert(first);
                let owes = self.owes(peer, kind) || self.is_away_for_change(peer, now.mono);
                let after = if owes { RELAY_AFTER_OWED } else { RELAY_AFTER };
                let opens = state == LinkState::Greeting;
                let waits = now.mono.since(seek.since) < after
                    || self.membership.is_quarantined(peer, now.mono)
                    || (opens && now.mono.since(seek.asked) < RELAY_OPENING)
                    || (opens && !self.fx.is_relayed(peer, kind));
                unanswered += usize::from(waits && opens && self.fx.is_relayed(peer, kind));
                if owes && now.mono.since(seek.since) < after {
                    self.relay_due = self.relay_due.min(seek.since + after);
                }
                if !waits {
                    due.push((!owes, seek.asked, peer, kind));
                }
            }
        }
        due.sort_unstable();
        // Links that messages wait for are not paced.
        let owed = due.partition_point(|(can_wait, ..)| !can_wait);
        let count = owed + self.relay_pace.next(due.len() - owed, unanswered);
        for (.., peer, kind) in due.into_iter().take(count.min(RELAY_SEEKS_MAX)) {
            if let Some(seek) = sought.get_mut(&(peer, kind)) {
                (seek.asked, seek.tried) = (now.mono, seek.tried + 1);
                self.open_way(peer, kind, seek.tried);
            }
        }
        self.sought = sought;
    }

    /// A link has ended.
    pub(super) fn miss(&mut self, peer: NodeKey, kind: LinkKind, now: Millis) {
        if self.relays {
            self.sought.insert((peer, kind), Sought::since(now));
            self.relay_due = self.relay_due.min(now + RELAY_AFTER_OWED);
        }
    }

    /// Whether something waits for a link to a node.
    fn owes(&self, peer: NodeKey, kind: LinkKind) -> bool {
        let mut classes = Class::LOGS.into_iter().filter(|class| Lane::of(*class).link() == kind);
        classes.any(|class| self.senders.pending_of(peer, class) > 0)
            || (kind == LinkKind::Fast && self.regions.ways().wait_for(peer))
    }

    fn open_way(&mut self, peer: NodeKey, kind: LinkKind, tried: usize) {
        let straight = self.greeted.iter().filter(|(node, _)| self.fx.is_direct(**node, kind));
        let mut through: Vec<_> =
            straight.map(|(node, info)| (info.role != Role::Regional, *node)).collect();
        through.retain(|(_, node)| self.may_relay(*node) && !self.membership.is_leaf(*node));
        through.sort_unstable();
        let Some((_, via)) = through.get((tried - 1) % through.len().max(1)).copied() else {
            return;
        };
        self.fx.set_link(peer, kind, LinkState::Down);
        self.next_way = self.next_way.wrapping_add(1);
        let link = self.next_way;
        let Ok((hello, proven)) = self.proven_hello(peer, Word::Open(kind), &[]) else { return };
        let protection = proven.map_or(Protection::None, |it| Protection::Opening(it.0, it.1));
        self.fx.open_way(peer, kind, Way { via, link, ours: true, hello: None, protection });
        self.fx.relay(via, peer, link, Word::Open(kind), hello);
    }

    /// Something that is passed on, for this node or by it.
    pub(super) fn take_relayed(
        &mut self,
        peer: NodeKey,
        relayed: Relayed,
        now: Now,
    ) -> Result<(), String> {
        let kind = relayed.word.lane().link();
        if self.fx.is_relayed(peer, kind) {
            return Err("it relayed a frame twice".into());
        }
        let Relayed { from, to, link, word, .. } = relayed;
        if to != self.own.key() {
            if from != peer {
                return Err("it relayed another node's frame".into());
            }
            self.counters.relayed += 1;
            if !self.fx.pass_on(to, relayed) && word != Word::Gone(kind) {
                let (from, to, word) = (to, from, Word::Gone(kind));
                self.fx.pass_on(peer, Relayed { from, to, link, word, bytes: Bytes::new() });
            }
            return Ok(());
        }
        if let Word::Open(kind) = word {
            return self.answer_way(peer, from, kind, (link, relayed.bytes), now);
        }
        let way = self.fx.way(from, kind).filter(|way| way.via == peer && way.link == link);
        if way.is_none() {
            if word != Word::Gone(kind) {
                self.fx.relay(peer, from, link, Word::Gone(kind), Bytes::new());
            }
            return Ok(());
        }
        match word {
            Word::Gone(kind) => self.end_link(from, kind, now),
            Word::Answer(kind) => self.take_answer(from, kind, relayed.bytes, now),
            Word::Open(_) | Word::Ready(_) | Word::Frame(_) => {
                let way = self.fx.way(from, kind);
                let Some(bytes) = way.and_then(|way| way.protection.open(word, relayed.bytes))
                else {
                    tracing::warn!(peer = %from, relay = %peer, "a relayed frame is not authentic");
                    self.end_link(from, kind, now);
                    return Ok(());
                };
                // Lanes do not wait for each other: whatever comes first says that the answer came.
                if let Some(hello) = self.fx.way(from, kind).and_then(|way| way.hello.take()) {
                    self.greet_by_way(from, kind, hello, now);
                }
                if let Word::Frame(lane) = word {
                    self.handle_frame(from, lane, bytes, now);
                }
            }
        }
        Ok(())
    }

    /// The answer to a link that this node opened.
    fn take_answer(&mut self, from: NodeKey, kind: LinkKind, hello: Bytes, now: Now) {
        let is_awaited = self.fx.link(from, kind) == LinkState::Greeting;
        let Some(way) = self.fx.way(from, kind).filter(|way| way.ours && is_awaited) else {
            return;
        };
        let Some(greeting) = greeting_of(&hello).filter(|it| it.info.key() == from) else { return };
        if let Protection::Opening(exchange, ours) = std::mem::take(&mut way.protection) {
            let checked = self.check_proof(
                &greeting.info.node_id,
                (Word::Answer(kind), &hello),
                Some(exchange),
                &ours,
            );
            match (checked, self.fx.way(from, kind)) {
                (Some(protection), Some(way)) => way.protection = protection,
                _ => return self.end_link(from, kind, now),
            }
        }
        self.greet_by_way(from, kind, hello, now);
        if self.fx.established(from, kind) {
            self.fx.send_relayed(from, Word::Ready(kind), Bytes::new());
        }
    }

    /// This node's handshake with its proof, if it makes one. `theirs` is the proof that it answers.
    #[expect(clippy::type_complexity, reason = "the two callers take it apart at once")]
    fn proven_hello(
        &self,
        peer: NodeKey,
        word: Word,
        theirs: &[u8],
    ) -> Result<(Bytes, Option<(Box<dyn Exchange>, Vec<u8>)>), ProofError> {
        let hello = self.hello_for(peer);
        let Some(prover) = &self.prover else {
            return Ok((hello, None));
        };
        let (exchange, proof) = prover.prove(&statement(peer, word, &hello, theirs))?;
        Ok(([&hello[..], &proof].concat().into(), Some((exchange, proof))))
    }

    /// The protection that a peer's handshake gives; `None` if it is refused. `ours` is the proof that it answers.
    fn check_proof(
        &mut self,
        peer: &NodeId,
        (word, hello): (Word, &[u8]),
        exchange: Option<Box<dyn Exchange>>,
        ours: &[u8],
    ) -> Option<Protection> {
        let (_, proof) = Features::of(hello);
        let checked = match exchange.filter(|_| !proof.is_empty()) {
            Some(exchange) => {
                let said =
                    statement(self.own.key(), word, &hello[..hello.len() - proof.len()], ours);
                exchange.finish(Proven::new(peer, &said, proof)).map(Protection::keyed)
            }
            None if self.prover.is_some() => Err(ProofError::Missing),
            None => Ok(Protection::None),
        };
        let sought = self.sought.get_mut(&(peer.key(), word.lane().link()));
        if let Err(cause) = &checked {
            self.counters.refusals += 1;
            if sought.is_some_and(|it| !std::mem::replace(&mut it.was_refused, true)) {
                tracing::warn!(%peer, %cause, "relayed link refused");
            }
        }
        checked.ok()
    }

    /// A node opens a link by way of `via`.
    fn answer_way(
        &mut self,
        via: NodeKey,
        from: NodeKey,
        kind: LinkKind,
        (link, hello): (u64, Bytes),
        now: Now,
    ) -> Result<(), String> {
        let Some(greeting) = greeting_of(&hello).filter(|greeting| greeting.info.key() == from)
        else {
            return Err("it relayed an invalid handshake, or another node's".into());
        };
        // Of two that open at once, the link of the smaller key stays.
        let opening = self.fx.way(from, kind).is_some_and(|way| way.ours);
        let ours = opening && self.own.key() < from && !self.fx.established(from, kind);
        // A link that leads straight there and awaits its greeting is better, too.
        let straight =
            self.fx.link(from, kind) != LinkState::Down && !self.fx.is_relayed(from, kind);
        let refused = self.membership.is_quarantined(from, now.mono)
            || self.membership.check_name(&greeting.info.node_id).is_err();
        if ours || refused || !self.relays || straight || !self.accepts_relay(via) {
            return Ok(());
        }
        let (word, (_, theirs)) = (Word::Answer(kind), Features::of(&hello));
        let answer = self.proven_hello(from, word, theirs);
        let Ok((answer, proven)) = answer else { return Ok(()) };
        let (peer, exchange) = (&greeting.info.node_id, proven.map(|(exchange, _)| exchange));
        let Some(protection) = self.check_proof(peer, (Word::Open(kind), &hello), exchange, &[])
        else {
            return Ok(());
        };
        self.end_link(from, kind, now);
        // A link of this node's own would replace this one, and lose what the peer has sent on it.
        self.sought.entry((from, kind)).or_insert(Sought::since(now.mono)).asked = now.mono;
        self.fx.open_way(
            from,
            kind,
            Way { via, link, ours: false, hello: Some(hello), protection },
        );
        self.fx.relay(via, from, link, Word::Answer(kind), answer);
        Ok(())
    }

    fn greet_by_way(&mut self, from: NodeKey, kind: LinkKind, hello: Bytes, now: Now) {
        if let Some(greeting) = greeting_of(&hello).filter(|greeting| greeting.info.key() == from) {
            self.handle_hello(&greeting.info.node_id, kind, hello, now);
        }
    }
}

/// What a proof signs: a handshake, its step and its addressee, and the proof that it answers.
fn statement(to: NodeKey, word: Word, hello: &[u8], answered: &[u8]) -> Vec<u8> {
    let length = (hello.len() as u64).to_be_bytes();
    [&to.0.to_be_bytes()[..], &[word.to_u8()], &length, hello, answered].concat()
}

fn greeting_of(bytes: &Bytes) -> Option<Hello> {
    let Ok(Some(Frame::Hello(hello))) = Frame::decode(bytes.clone()) else { return None };
    Some(hello)
}
