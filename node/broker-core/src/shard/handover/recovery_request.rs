//! Asks other nodes for what they have of a log segment whose node does not answer.
//!
//! ```text
//!  new owner                  the dead node's backup           another node
//!     │ Copy ─────────────────────▶│                                │
//!     │ Copy ──────────────────────┼───────────────────────────────▶│ no reply yet
//!     │◀──────── Copied(taken) ────│ how far the dead node had      │
//!     │◀──────── Sealed(header) ───│ read others' forward logs      │
//!     │ Copy(taken) ───────────────┼───────────────────────────────▶│ messages that wait for the
//!     │◀───────────────────────────┼──────────── Sealed(header) ────│ dead node, beyond that
//!     │ Pull … Drained, with both, as with an old owner             │
//! ```
//!
//! The backup node replies first, because only it knows which messages the dead node had taken and
//! may have delivered. If no backup node replies, the new owner asks the others a little later
//! anyway, and a message may arrive twice.
//!
//! Until a node knows the new owner's routes, it appends messages to its forward log for the dead
//! node. The new owner therefore asks it several times, and again after it was unreachable. If the
//! old owner ever answers, its segment is pulled too, and duplicates are recognised by `MessageId`.

use std::collections::BTreeSet;
use std::time::Duration;

use verge_broker_types::ids::SessionNo;
use verge_broker_types::row_marks::Author;
use verge_mesh_proto::SubscriptionEntry;
use verge_mesh_proto::handover::{Body, HandoverFrame, TakenLog};
use verge_model::{Claim, ClientKey, Millis, NodeKey, Now};

use super::machine::{MoveEvent, SegmentEvent};
use super::segment::Segment;
use crate::rules::order::Move;
use crate::shard::Shard;
use crate::shard::api::Side;

/// From which question to the old owner on others are asked: it has had 200 ms.
const ASKED_FIRST: u32 = 2;

/// How often others are asked since one was linked: the last time some ten seconds later, when all know
/// the new owner's routes.
const ROUNDS_MAX: u8 = 6;

/// From which round on messages that wait are asked for though no buddy has spoken: the client has been
/// served without its log by then.
const ROUND_WITHOUT_BUDDY: u8 = 4;

/// Logs that a shard asks a node for as soon as it is linked. Any others ask with their next round, within ten
/// seconds, and so not all at once.
const ASKED_AT_ONCE_MAX: usize = 1_024;

/// How long others are asked for the log of a node that was forgotten.
const FORGOTTEN_WAIT: Duration = Duration::from_secs(2);

/// How often a search that waits for an absent backup node is reviewed.
const BACKUP_WAIT: Duration = Duration::from_secs(5);

/// The search at other nodes for a log whose own node does not answer.
#[derive(Debug, Default)]
pub(crate) struct Search {
    /// How often all were asked.
    rounds: u8,
    /// If there are any, only these are asked: they were linked when all others had been asked often enough.
    only: BTreeSet<NodeKey>,
    /// Who has the second copy.
    backup: Option<NodeKey>,
    /// Whether that has come to be a log of its own.
    is_given: bool,
    /// How far the log's node had taken others' logs, as its buddy knows.
    taken: Vec<TakenLog>,
    /// When the log is given up: its node was forgotten.
    pub(crate) ends: Option<Millis>,
    /// The session goes on without the segment, whose replica may be at a node that is absent.
    awaits_backup: bool,
}

impl Search {
    /// Whether the second copy stands for the node's log, so that nothing waits for that. A header from the node
    /// itself leaves out of what is over all that is in flight there: then only a copy that has come will do.
    pub(crate) fn is_found(&self, has_answered: bool) -> bool {
        self.is_given || self.backup.is_some() && !has_answered
    }
}

impl Shard {
    /// Asks others for a log, if its node was asked often enough.
    pub(in crate::shard) fn ask_others(&mut self, no: SessionNo, fragment: Claim) {
        if !self.shared.copies.are_made() {
            return;
        }
        let Some(session) = self.sessions.get_mut(&no) else { return };
        let Some(segment) = session.moving.segment_mut(fragment) else { return };
        let is_unlinked = fragment.node != self.config.node && !self.peers.contains(&fragment.node);
        let is_silent = is_unlinked || self.shared.silences.since(fragment.node).is_some();
        if segment.import.unanswered() + u32::from(is_silent) < ASKED_FIRST {
            return;
        }
        let search = segment.search.get_or_insert_default();
        if search.rounds < ROUNDS_MAX {
            search.rounds += 1;
            match Vec::from_iter(search.only.iter().copied()) {
                only if only.is_empty() => self.ask_all(no, fragment),
                only => self.ask_for_copies(no, fragment, &only),
            }
        }
    }

    /// Asks this node and all it is linked with, but for the log's own.
    fn ask_all(&mut self, no: SessionNo, fragment: Claim) {
        let all = self.peers.iter().copied().chain([self.config.node]);
        let others: Vec<NodeKey> = all.filter(|node| *node != fragment.node).collect();
        self.ask_for_copies(no, fragment, &others);
    }

    fn ask_for_copies(&mut self, no: SessionNo, fragment: Claim, nodes: &[NodeKey]) {
        let Some(session) = self.sessions.get(&no) else { return };
        let Some(segment) = session.moving.segments.get(&fragment) else { return };
        let Some(search) = &segment.search else { return };
        // No route leads to what was gathered: messages that wait for its node are for others.
        let entry = session.entry.as_ref().filter(|_| !segment.is_recovered);
        let wants = entry.map(|entry| entry.subscriptions().into_values());
        let wants: Vec<SubscriptionEntry> = wants.into_iter().flatten().collect();
        let known = search.backup.is_some() || search.rounds >= ROUND_WITHOUT_BUDDY;
        let taken_of = |node: NodeKey| {
            let taken = search.taken.iter().filter(|taken| taken.origin == node);
            known.then(|| taken.cloned().collect())
        };
        let (client, claim) = (&session.client, session.claim);
        let frame = |node: &NodeKey| {
            let body = Body::Copy { wants: wants.clone(), taken: taken_of(*node) };
            (*node, HandoverFrame { client: client.clone(), fragment, claim, body }.encode())
        };
        let frames: Vec<_> = nodes.iter().map(frame).collect();
        for (node, frame) in frames {
            self.send_handover(node, frame);
        }
    }

    /// A node is linked that may have something of logs whose nodes do not answer. `asked`: for how many it was
    /// asked already.
    pub(in crate::shard) fn ask_new_peer(
        &mut self,
        no: SessionNo,
        peer: NodeKey,
        asked: &mut usize,
    ) {
        let Some(session) = self.sessions.get_mut(&no).filter(|session| !session.is_sealed())
        else {
            return;
        };
        let Some(moves) = session.moving.kept() else { return };
        let mut silent = Vec::new();
        for (fragment, segment) in moves.segments.iter_mut().filter(|(log, _)| log.node != peer) {
            if let Some(search) = &mut segment.search {
                if search.rounds == ROUNDS_MAX {
                    search.only = BTreeSet::from([peer]);
                } else if !search.only.is_empty() {
                    search.only.insert(peer);
                }
                search.rounds = 1;
                silent.push(*fragment);
            }
        }
        for fragment in silent.into_iter().take(ASKED_AT_ONCE_MAX - *asked) {
            *asked += 1;
            self.ask_for_copies(no, fragment, &[peer]);
        }
    }

    /// The buddy of a node that does not answer has the second copy of a log.
    pub(in crate::shard) fn copy_found(
        &mut self,
        from: NodeKey,
        client: &ClientKey,
        (fragment, claim): (Claim, Claim),
        taken: Vec<TakenLog>,
    ) {
        let Some(no) = self.open_of(client) else { return };
        let Some(session) = self.sessions.get_mut(&no).filter(|s| s.claim == claim) else { return };
        let Some(segment) = session.moving.segment_mut(fragment) else { return };
        let Some(search) = &mut segment.search else { return };
        search.taken = taken;
        if search.backup.replace(from).is_none() {
            (search.rounds, search.only) = (1, BTreeSet::new());
            self.ask_all(no, fragment);
        }
    }

    /// A node has something of a log that does not answer: it is a log of its own from now on.
    pub(in crate::shard) fn learn_gathered(
        &mut self,
        client: &ClientKey,
        (gathered, claim): (Claim, Claim),
        now: Now,
    ) {
        let Some(no) = self.open_of(client) else { return };
        let Some(session) = self.sessions.get_mut(&no).filter(|s| s.claim == claim) else { return };
        if session.moving.segments.contains_key(&gathered) {
            return;
        }
        let silent = session.moving.segments.iter().find_map(|(fragment, segment)| {
            let search = segment.search.as_ref().filter(|_| fragment.epoch == gathered.epoch)?;
            Some((*fragment, search.backup == Some(gathered.node), !segment.state.awaits_header()))
        });
        let Some((silent, is_copy, has_answered)) = silent else { return };
        let moves = session.moving.change();
        // Only the copy says what the session is; whoever has messages that waited knows nothing of it.
        let decides = is_copy && moves.claiming() == Some(silent) && !has_answered;
        let mut found = Segment::to_pull(decides, now);
        found.is_recovered = true;
        found.import.begin(now.mono);
        // The Takeover that this answers was the question for copies.
        found.import.handle_timeout(now.mono);
        moves.segments.insert(gathered, found);
        if let Some(segment) = moves.segments.get_mut(&silent).filter(|_| is_copy) {
            segment.search.get_or_insert_default().is_given = true;
            // Under `strict` a node sends nothing at QoS 2 that its copy does not show.
            if self.shared.copies.is_strict() {
                segment.state.apply(SegmentEvent::HistoryKnown);
            }
        }
        if decides {
            moves.state.apply(MoveEvent::Redirect(gathered));
            let left = Move { author: Author::of(&client.author()), from: silent.node };
            left.leave_open(&self.shared, &mut self.turn.batch, now);
            if let Some(segment) = moves.segments.get_mut(&silent) {
                segment.state.apply(SegmentEvent::Skip);
            }
            if !self.shared.copies.is_strict() {
                // What the old owner did last may not have reached its buddy.
                self.shared.counters.handover_unreachable(1);
            }
        }
        self.importing.insert(no);
        let Some(session) = self.sessions.get(&no) else { return };
        self.journal.begins(session, (gathered, claim), Side::Taking, now.mono, now);
    }

    /// The claim under which this node has a session of which it has gathered a log for an earlier owner. Of
    /// such a log no later owner needs to have heard.
    pub(in crate::shard) fn owned_beyond(
        &self,
        log: SessionNo,
        client: &ClientKey,
        to: Claim,
    ) -> Option<Claim> {
        let no = self.open_of(client).filter(|no| *no != log && self.shared.copies.are_made())?;
        self.sessions.get(&no).map(|session| session.claim).filter(|own| *own > to)
    }

    /// The node of a log was forgotten: others are asked, and then it is given up. `false`: at once.
    pub(in crate::shard) fn search_before_end(
        &mut self,
        no: SessionNo,
        fragment: Claim,
        now: Now,
    ) -> bool {
        // Messages that wait for a node with an empty disk would find no segment there.
        let is_replaced = self.shared.custody.is_replaced(fragment.node);
        if !self.shared.copies.are_made() && !is_replaced {
            return false;
        }
        let Some(session) = self.sessions.get_mut(&no) else { return false };
        let Some(segment) = session.moving.segment_mut(fragment) else { return false };
        let search = segment.search.get_or_insert_default();
        match search.ends {
            Some(ends) => ends > now.mono,
            // All was asked for before.
            None if search.rounds >= ROUND_WITHOUT_BUDDY => false,
            None => {
                search.ends = Some(now.mono + FORGOTTEN_WAIT);
                let round = if self.shared.copies.are_made() { 1 } else { ROUND_WITHOUT_BUDDY };
                (search.rounds, search.only) = (round, BTreeSet::new());
                self.ask_all(no, fragment);
                self.arm(no);
                true
            }
        }
    }
}

/// Keeps a lost segment open while a node that may hold its replica has not been asked. Returns false if
/// there is none. A node with another disk does not know which node was its backup.
pub(super) fn await_backup(shard: &mut Shard, no: SessionNo, fragment: Claim, now: Now) -> bool {
    let Shard { shared, peers, sessions, .. } = shard;
    let segment = sessions.get_mut(&no).and_then(|it| it.moving.segment_mut(fragment));
    let search = segment.and_then(|it| it.search.as_mut());
    let Some(search) = search.filter(|_| shared.copies.are_made()) else { return false };
    let is_absent = |node: &NodeKey| {
        *node != fragment.node && !peers.contains(node) && shared.places.in_region(*node)
    };
    let may_be_absent = search.backup.is_none()
        && !shared.places.is_abroad(fragment.node)
        && (shared.unrouted.lacks_routes() || shared.peers().iter().any(is_absent));
    // A node has been linked, or has answered, since the last review.
    let has_news = search.awaits_backup && search.rounds < ROUNDS_MAX;
    if !may_be_absent && !has_news {
        return false;
    }
    (search.awaits_backup, search.rounds) = (true, ROUNDS_MAX);
    search.ends = Some(now.mono + BACKUP_WAIT);
    match Vec::from_iter(search.only.iter().copied()) {
        _ if !has_news => {}
        only if only.is_empty() => shard.ask_all(no, fragment),
        only => shard.ask_for_copies(no, fragment, &only),
    }
    shard.arm(no);
    true
}
