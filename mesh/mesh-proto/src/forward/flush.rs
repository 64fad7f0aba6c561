//! Determines when every message planned without a new owner's routes has arrived.
//!
//! A session has moved from this node to another, its *owner*. A peer plans each message with the
//! routes it has. Messages it planned before it had the owner's routes are addressed to this node
//! alone, and wait in its log while no link leads here. So this node keeps the session's routes and
//! asks every peer, whose answer stays true from then on:
//!
//! ```text
//! node that asks                          every node that shares sessions, up or down
//!   │ FlushAsk(owners) ─────────────────────▶ │ notes how far it has their routes
//!   │                                         │ Output::Barrier: all planned so far is committed
//!   │                                         │ notes where its logs for the asker end
//!   │ ◀──────────────── custody up to there   │
//!   │ ◀──────────────── FlushDone(heads)      │
//! ```
//!
//! An owner is *flushed up to a head* when every node has answered with at least that head. One
//! answer serves all sessions of the awaited owners, and a peer is asked again only while its last
//! answer does not cover one of them. An answer omits all other nodes; otherwise each of hundreds
//! of nodes would report on hundreds.

use std::collections::BTreeMap;

use verge_model::{Class, Millis, Mutation, NodeKey};

use super::Senders;
use crate::effects::Effects;
use crate::limits::{ABROAD_FLUSHES_MAX, FLUSH_PATIENCE, FLUSH_PERIOD, MEMBERS_MAX};
use crate::output::{Lane, Output};
use crate::wire::{FlushDone, Frame, RouteHead};

/// How far a node has everyone's routes.
pub(crate) type Heads = Vec<(NodeKey, RouteHead)>;

#[derive(Debug, Default)]
pub(crate) struct Flushes {
    /// Owners that are waited for: at most one for each member.
    owners: BTreeMap<NodeKey, Awaited>,
    peers: BTreeMap<NodeKey, Peer>,
    /// Who waits for an answer of this node: at most one for each link.
    answers: BTreeMap<NodeKey, Answer>,
    /// Whether a barrier is on its way.
    barrier: bool,
    /// How many are to pass for a sweep.
    barriers_wanted: u8,
    /// Owners in other regions, and their heads, by the mark that stands for them.
    marked: Vec<Marked>,
    /// When some peer may be asked.
    next: Option<Millis>,
    touched: bool,
    answered: u64,
}

/// An owner in another region, and the operation of this node that stands for it.
#[derive(Debug)]
struct Marked {
    own: NodeKey,
    mark: RouteHead,
    owner: NodeKey,
    head: RouteHead,
}

#[derive(Debug, Default)]
struct Awaited {
    /// The greatest head that was asked for.
    head: RouteHead,
    /// The head up to which it was last reported flushed.
    told: RouteHead,
}

/// What a peer answered.
#[derive(Debug, Default)]
struct Peer {
    linked: bool,
    /// Whether another answer of it is wanted. It may not be any more, if owners were reported since.
    lacks: bool,
    /// When it may be asked next.
    due: Millis,
    /// What it planned without these routes has arrived. Forgotten when it comes with a new link:
    /// it may have lost its disk.
    heads: BTreeMap<NodeKey, RouteHead>,
}

/// How far an answer is.
#[derive(Debug)]
enum Answer {
    /// It waits for the next barrier; for these owners, in order, or for all.
    Asked(Vec<NodeKey>),
    /// What was planned without these routes is being committed.
    Barrier(Heads),
    /// Custody is awaited up to these ends.
    Custody { heads: Heads, ends: [u64; Class::ALL.len()] },
}

impl Flushes {
    /// Waits until `owner` is flushed up to `head`.
    pub(crate) fn want(&mut self, owner: NodeKey, head: RouteHead) {
        let awaited = self.owners.entry(owner).or_default();
        // Said again, for whoever asks now.
        awaited.told = RouteHead::default();
        self.touched = true;
        if head > awaited.head {
            awaited.head = head;
            for peer in self.peers.values_mut() {
                peer.lacks |= peer.head(owner) < head;
            }
            self.plan();
        }
    }

    /// Waits until what any node planned before it had `mark`, an operation of `own`, has arrived; then
    /// `owner` is reported flushed.
    pub(crate) fn want_marked(
        &mut self,
        (own, mark): (NodeKey, RouteHead),
        (owner, head): (NodeKey, RouteHead),
    ) {
        if self.marked.len() >= ABROAD_FLUSHES_MAX {
            self.marked.remove(0);
        }
        self.marked.push(Marked { own, mark, owner, head });
        self.want(own, mark);
    }

    /// A link to a node that shares sessions is up.
    pub(crate) fn peer_up(&mut self, peer: NodeKey) {
        self.answers.remove(&peer);
        let mut known = Peer { linked: true, ..Peer::default() };
        known.compare(&self.owners);
        self.peers.insert(peer, known);
        self.plan();
    }

    pub(crate) fn peer_down(&mut self, peer: NodeKey) {
        self.answers.remove(&peer);
        if let Some(known) = self.peers.get_mut(&peer) {
            known.linked = false;
            self.plan();
        }
    }

    /// The member will not come back: it is not waited for.
    pub(crate) fn forget(&mut self, node: NodeKey) {
        self.peers.remove(&node);
        self.owners.remove(&node);
        self.touched = true;
        self.plan();
    }

    /// The peer asks.
    pub(crate) fn handle_ask(&mut self, peer: NodeKey, mut owners: Vec<NodeKey>) {
        if owners.len() > MEMBERS_MAX {
            owners = Vec::new();
        }
        owners.sort_unstable();
        self.answers.entry(peer).or_insert(Answer::Asked(owners));
    }

    /// The peer answers.
    ///
    /// # Errors
    /// The peer broke the protocol.
    pub(crate) fn handle_done(
        &mut self,
        peer: NodeKey,
        done: FlushDone,
        now: Millis,
    ) -> Result<(), String> {
        if done.heads.len() > MEMBERS_MAX + 1 {
            return Err(format!("it has routes of more than {MEMBERS_MAX} members"));
        }
        self.answered += 1;
        self.touched = true;
        if let Some(known) = self.peers.get_mut(&peer).filter(|known| known.linked) {
            known.heads = done.heads.into_iter().collect();
            known.due = now + FLUSH_PERIOD;
            known.compare(&self.owners);
            self.plan();
        }
        Ok(())
    }

    /// Asks for a barrier behind all that was planned until now.
    pub(crate) fn ask_barrier(&mut self) {
        self.barriers_wanted = 1 + u8::from(self.barrier);
    }

    /// Whether that has passed.
    pub(crate) fn is_barrier_passed(&self) -> bool {
        self.barriers_wanted == 0
    }

    /// Everything planned when the barrier was asked for is committed.
    pub(crate) fn barrier_passed(&mut self, senders: &Senders) {
        self.barrier = false;
        self.barriers_wanted = self.barriers_wanted.saturating_sub(1);
        for (peer, answer) in &mut self.answers {
            if let Answer::Barrier(heads) = answer {
                let (heads, ends) = (std::mem::take(heads), senders.ends(*peer));
                *answer = Answer::Custody { heads, ends };
            }
        }
    }

    /// Asks the peers whose time it is.
    pub(crate) fn handle_timeout(&mut self, now: Millis, fx: &mut Effects) {
        if self.next.is_none_or(|next| next > now) {
            return;
        }
        let Self { owners, peers, .. } = self;
        for (peer, known) in
            peers.iter_mut().filter(|(_, known)| known.waits().is_some_and(|due| due <= now))
        {
            known.compare(owners);
            if known.lacks {
                known.due = now + FLUSH_PATIENCE;
                fx.send(*peer, Lane::Control, &Frame::FlushAsk(owners.keys().copied().collect()));
            }
        }
        self.plan();
    }

    pub(crate) fn poll_timeout(&self) -> Option<Millis> {
        self.next
    }

    /// Notes when the next peer may be asked: it is looked for after each packet, and there may be hundreds
    /// of peers and of owners.
    fn plan(&mut self) {
        self.next = self.peers.values().filter_map(Peer::waits).min();
    }

    /// Answers what can be answered. `heads` says how far this node has everyone's routes.
    pub(crate) fn answer(
        &mut self,
        senders: &Senders,
        heads: impl FnOnce() -> Heads,
        fx: &mut Effects,
    ) {
        self.answers.retain(|peer, answer| {
            let Answer::Custody { heads, ends } = answer else { return true };
            if !senders.reached(*peer, ends) && !Mutation::FlushedTooEarly.is_on() {
                return true;
            }
            let done = Frame::FlushDone(FlushDone { heads: std::mem::take(heads) });
            fx.send_committed(*peer, Lane::Control, &done);
            false
        });
        let asked = |answer: &Answer| matches!(answer, Answer::Asked(_));
        if !self.barrier && (self.barriers_wanted > 0 || self.answers.values().any(asked)) {
            self.barrier = true;
            let heads = heads();
            for answer in self.answers.values_mut() {
                let Answer::Asked(owners) = answer else { continue };
                let is_asked = |origin| owners.is_empty() || owners.binary_search(origin).is_ok();
                let wanted = heads.iter().filter(|(origin, _)| is_asked(origin));
                *answer = Answer::Barrier(wanted.copied().collect());
            }
            fx.push(Output::Barrier);
        }
    }

    /// This node has more of somebody's routes.
    pub(crate) fn touch(&mut self) {
        self.touched = true;
    }

    /// Whether [`Flushes::report`] may have something to say.
    pub(crate) fn take_touched(&mut self) -> bool {
        std::mem::take(&mut self.touched) && !self.owners.is_empty()
    }

    /// Reports owners that are flushed further than was said before. `members` are the nodes whose
    /// answers count, `own` says how far this node has an origin's routes.
    pub(crate) fn report(
        &mut self,
        members: &[NodeKey],
        own: impl Fn(NodeKey) -> RouteHead,
        fx: &mut Effects,
    ) {
        let (peers, marked) = (&self.peers, &mut self.marked);
        self.owners.retain(|owner, awaited| {
            let of = |peer| {
                let known: Option<&Peer> = peers.get(peer);
                known.and_then(|known| known.heads.get(owner)).copied().unwrap_or_default()
            };
            let flushed = members.iter().map(of).fold(own(*owner), RouteHead::min);
            if flushed > awaited.told {
                awaited.told = flushed;
                fx.push(Output::Flushed { owner: *owner, head: flushed });
                marked.retain(|waits| {
                    let reached = waits.own == *owner && waits.mark <= flushed;
                    if reached {
                        fx.push(Output::Flushed { owner: waits.owner, head: waits.head });
                    }
                    !reached
                });
            }
            flushed < awaited.head
        });
    }

    /// Owners that are waited for.
    pub(crate) fn awaited(&self) -> usize {
        self.owners.len()
    }

    /// Answers that came.
    pub(crate) fn answered(&self) -> u64 {
        self.answered
    }
}

impl Peer {
    fn head(&self, owner: NodeKey) -> RouteHead {
        self.heads.get(&owner).copied().unwrap_or_default()
    }

    /// Looks whether another answer of it is wanted.
    fn compare(&mut self, owners: &BTreeMap<NodeKey, Awaited>) {
        self.lacks = owners.iter().any(|(owner, awaited)| self.head(*owner) < awaited.head);
    }

    /// When it may be asked, if it is to be.
    fn waits(&self) -> Option<Millis> {
        (self.linked && self.lacks).then_some(self.due)
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::effects::LinkState;
    use crate::output::LinkKind;

    const PEER: NodeKey = NodeKey(3);
    const AWAY: NodeKey = NodeKey(4);
    const OWNER: NodeKey = NodeKey(5);

    fn head(seq: u64) -> RouteHead {
        RouteHead { incarnation: 1, seq }
    }

    fn done(seq: u64) -> FlushDone {
        FlushDone { heads: vec![(OWNER, head(seq))] }
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "a transcript shows whatever comes")]
    fn transcript(fx: &mut Effects) -> Vec<String> {
        fx.flush();
        std::iter::from_fn(|| fx.poll())
            .map(|output| match output {
                Output::Send { peer, frame, .. } => match Frame::decode(frame).unwrap().unwrap() {
                    Frame::FlushAsk(_) => format!("ask {}", peer.0),
                    Frame::FlushDone(done) => done
                        .heads
                        .iter()
                        .fold("done".into(), |said, it| format!("{said} {}", it.1.seq)),
                    other => format!("{other:?}"),
                },
                Output::Flushed { head, .. } => format!("flushed {}", head.seq),
                Output::Barrier => "barrier".into(),
                other => format!("{other:?}"),
            })
            .collect()
    }

    fn report(flushes: &mut Flushes, members: &[NodeKey], fx: &mut Effects) -> Vec<String> {
        flushes.report(members, |_| head(9), fx);
        transcript(fx)
    }

    #[test]
    fn an_owner_is_flushed_when_every_member_has_answered_with_its_head() {
        let mut fx = Effects::default();
        fx.set_link(PEER, LinkKind::Fast, LinkState::Established);
        fx.set_link(AWAY, LinkKind::Fast, LinkState::Established);
        let mut flushes = Flushes::default();
        let both = [PEER, AWAY];
        flushes.peer_up(PEER);
        flushes.want(OWNER, head(7));
        flushes.handle_timeout(Millis(1), &mut fx);
        flushes.handle_timeout(Millis(2), &mut fx);
        assert_eq!(transcript(&mut fx), ["ask 3"], "who is away is not asked");
        flushes.handle_done(PEER, done(6), Millis(3)).unwrap();
        assert_eq!(report(&mut flushes, &both, &mut fx), [""; 0]);
        flushes.handle_timeout(Millis(4), &mut fx);
        assert_eq!(transcript(&mut fx), [""; 0], "it was asked a moment ago");
        let again = flushes.poll_timeout().unwrap();
        flushes.handle_timeout(again, &mut fx);
        assert_eq!(transcript(&mut fx), ["ask 3"]);
        flushes.handle_done(PEER, done(8), again).unwrap();
        assert_eq!(report(&mut flushes, &both, &mut fx), [""; 0], "one member has not answered");
        flushes.peer_down(PEER);
        flushes.peer_up(AWAY);
        flushes.handle_timeout(again, &mut fx);
        assert_eq!(transcript(&mut fx), ["ask 4"]);
        flushes.handle_done(AWAY, done(7), again).unwrap();
        assert_eq!(report(&mut flushes, &both, &mut fx), ["flushed 7"]);
        assert_eq!((flushes.awaited(), flushes.poll_timeout()), (0, None));
        // Another session of the same owner needs no other answer.
        flushes.want(OWNER, head(7));
        assert_eq!(report(&mut flushes, &both, &mut fx), ["flushed 7"]);
        // Who comes with a new link may have lost what it answered for.
        flushes.peer_up(PEER);
        flushes.want(OWNER, head(7));
        assert_eq!(report(&mut flushes, &both, &mut fx), [""; 0]);
        flushes.forget(PEER);
        assert_eq!(report(&mut flushes, &[AWAY], &mut fx), ["flushed 7"]);
    }

    #[test]
    fn an_answer_waits_for_what_is_being_planned_and_for_custody_of_it() {
        let mut fx = Effects::default();
        fx.set_link(PEER, LinkKind::Fast, LinkState::Established);
        let (mut flushes, mut senders) = (Flushes::default(), Senders::new(7, 0));
        let answer = |flushes: &mut Flushes, senders: &Senders, seq, fx: &mut Effects| {
            flushes.answer(senders, || vec![(OWNER, head(seq))], fx);
            transcript(fx)
        };
        flushes.peer_up(PEER);
        flushes.handle_ask(PEER, vec![OWNER]);
        assert_eq!(answer(&mut flushes, &senders, 5, &mut fx), ["barrier"]);
        // What another asks meanwhile waits for a barrier that begins after it.
        flushes.handle_ask(AWAY, vec![OWNER]);
        assert_eq!(answer(&mut flushes, &senders, 6, &mut fx), [""; 0]);
        senders.appended(PEER, Class::Safety, 1, Bytes::from_static(b"planned"));
        flushes.barrier_passed(&senders);
        assert_eq!(answer(&mut flushes, &senders, 6, &mut fx), ["barrier"]);
        senders.appended(PEER, Class::Safety, 2, Bytes::from_static(b"later"));
        senders.handle_ack(PEER, Class::Safety, 7, 1, &mut fx).unwrap();
        let said = answer(&mut flushes, &senders, 6, &mut fx);
        assert!(said.iter().any(|line| line.starts_with("Persist")), "{said:?}");
        fx.committed(crate::output::Ticket(1));
        assert_eq!(transcript(&mut fx), ["done 5"], "the routes it had when it was asked");
    }

    #[test]
    fn an_answer_is_of_the_owners_that_were_named_or_of_all() {
        let unnamed = Frame::decode(Bytes::from_static(&[26])).unwrap();
        assert_eq!(unnamed, Some(Frame::FlushAsk(Vec::new())), "as an earlier Verge asks");
        for (owners, said) in [(vec![OWNER, NodeKey(1)], "done 1 5"), (vec![], "done 1 2 3 4 5")] {
            let mut fx = Effects::default();
            fx.set_link(PEER, LinkKind::Fast, LinkState::Established);
            let (mut flushes, senders) = (Flushes::default(), Senders::new(7, 0));
            let heads = || (1..=5).map(|node| (NodeKey(node), head(node))).collect();
            flushes.handle_ask(PEER, owners);
            flushes.answer(&senders, heads, &mut fx);
            flushes.barrier_passed(&senders);
            flushes.answer(&senders, heads, &mut fx);
            assert_eq!(transcript(&mut fx), ["barrier", said]);
        }
    }
}
