//! Ensures that nothing of an older session returns after a client of a mesh sets Clean Start, or
//! after its session ends.
//!
//! The shard accepts such a client immediately, under an ownership epoch that may be lower than the
//! older session's. When the registry replicas reply, it raises the epoch above all they report:
//!
//! ```text
//! CONNECT ──▶ served ──▶ replicas reply ──▶ an epoch above all they know ──▶ old owner discards
//!             │                  ▲          (marked as ended if the client has left)
//!             └─ greater claims, ┘
//!                and a CONNECT without Clean Start, wait
//! ```
//!
//! Only the log segments that the replicas named are discarded, because those are known to be
//! older. Any other segment may be older or newer, so the two are merged into one session and
//! nothing is lost. So is all that a late reply names: the client may have begun it since. A node discards a segment only when an owner or the replicas name it.

use std::time::Duration;

use verge_broker_types::ids::SessionNo;
use verge_mesh_proto::crdt::sessions::RegistryEntry;
use verge_mesh_proto::handover::Refusal;
use verge_model::{Claim, ClientKey, Millis, NodeKey, Now};

use crate::ledger::Settled;
use crate::mail::HubMail;
use crate::shard::Shard;
use crate::shard::api::{Answered, Output};
use crate::shard::offline::preload::Said;
use crate::shard::registry::lookup::Lookup;
use crate::shard::registry::update::Replica;
use crate::shard::session::Ownership;
use crate::shard::session::connect::PendingConnect;
use crate::shard::session::takeover::Taker;

/// How long after a clean start a reply counts as timely, unless `handover.lookup` is longer.
const TIMELY: Duration = Duration::from_secs(1);

/// A clean start of which the homes have not said what was before it.
#[derive(Debug, Clone, Copy)]
pub(in crate::shard) struct Start {
    /// The last question to them.
    ticket: u64,
    /// What its session began under.
    claim: Claim,
    /// Until when a reply can name only what was before it.
    timely_until: Millis,
    /// The greatest claim of another node that was heard of meanwhile, and whether that started clean.
    heard: Option<(Claim, bool)>,
}

impl Shard {
    /// Begins a session, and asks what was before it. `last` is the claim of one that was here.
    pub(in crate::shard) fn start_clean(&mut self, pending: PendingConnect, last: Claim, now: Now) {
        let client = pending.client.clone();
        let (claim, ticket) = (self.claim_after(&client, last), self.number());
        let timely_until = now.mono + TIMELY.max(self.config.handover_lookup);
        self.starts.insert(client.clone(), Start { ticket, claim, timely_until, heard: None });
        self.begin(claim, pending, now);
        self.ask_registry(ticket, Lookup::Clean(client), now);
    }

    /// Whether a greater claim may be that of the session which a clean start replaces. It waits for the homes then.
    pub(in crate::shard) fn may_be_replaced(
        &mut self,
        client: &ClientKey,
        winner: Claim,
        clean: bool,
    ) -> bool {
        let Some(start) = self.starts.get_mut(client) else { return false };
        start.heard = start.heard.max(Some((winner, clean)));
        true
    }

    /// The homes said what was before a clean start: whoever has that must hear of a greater claim.
    pub(super) fn claim_clean(
        &mut self,
        client: &ClientKey,
        ticket: u64,
        entry: Option<Box<RegistryEntry>>,
        answered: Answered,
        now: Now,
    ) {
        let Some(start) = self.starts.get(client).copied() else { return };
        let went_on = self.sealed_of(client).max(self.pointer_of(client)) > Some(start.claim);
        let kept = self.found(client, now).filter(|no| self.has_entry(*no));
        let may_be_newer = now.mono > start.timely_until
            && entry
                .as_ref()
                .is_some_and(|it| !it.is_ended() && it.owner_claim().node != self.config.node);
        match (kept, entry.filter(|_| !went_on && !may_be_newer)) {
            (Some(no), Some(entry)) => self.replace(no, *entry),
            (None, Some(entry)) if !entry.is_ended() => self.replace_with_nothing(client, entry),
            (Some(_) | None, _) => {}
        }
        if answered != Answered::All || may_be_newer {
            self.tell_all_regions(client);
        }
        if start.ticket != ticket {
            return;
        }
        self.starts.remove(client);
        if let Some((winner, clean)) = start.heard {
            self.give_way(client, winner, clean, now);
        }
        if let Some(ticket) = self.seeking.get(client).copied() {
            self.ask_again(ticket, now);
        }
    }

    /// Whether the homes of a session are told of it.
    pub(in crate::shard) fn has_entry(&self, no: SessionNo) -> bool {
        self.sessions.get(&no).is_some_and(|session| session.entry.is_some())
    }

    /// Makes the entry of a session one that replaces `older`.
    pub(super) fn replace(&mut self, no: SessionNo, mut older: RegistryEntry) {
        let Some(session) = self.sessions.get(&no) else { return };
        let (client, first) = (session.client.clone(), session.claim);
        // A session that a power failure took had the same claim, and says other things under it.
        let says_no_more = |ours: &Replica| {
            let mut both = ours.entry();
            both.merge(older.clone()).is_ok() && *both == **ours
        };
        if older.logs().eq([first]) && session.entry.as_deref().is_some_and(says_no_more) {
            // They have heard of this one already, and of no other.
            return;
        }
        let beyond = self.claim_after(&client, older.owner_claim().max(first));
        older.mark_drained(first);
        self.end_logs(&client, &mut older, beyond);
        let Some(session) = self.sessions.get_mut(&no) else { return };
        older.claim(beyond, true);
        session.claim = beyond;
        session.note_subscriptions(&mut older);
        if session.entry.as_ref().is_some_and(|ours| ours.is_without_realm()) {
            older.mark_without_realm();
        }
        session.entry = Some(Replica::new(older));
        self.forget_copied(&client, first);
        self.turn.change_owner();
        self.put_registry(no);
    }

    /// Ends the logs of an older session in its entry, and tells their nodes.
    fn end_logs(&mut self, client: &ClientKey, older: &mut RegistryEntry, by: Claim) {
        let here = self.open_of(client).and_then(|no| Some(self.sessions.get(&no)?.claim));
        for log in older.open_fragments().filter(|log| Some(*log) != here) {
            self.refuse_handover(log.node, client, log, by, Refusal::Unknown);
        }
        older.end();
    }

    /// The session that replaces `older` ends with its connection, or has done so.
    fn replace_with_nothing(&mut self, client: &ClientKey, mut older: Box<RegistryEntry>) {
        let claim = self.claim_after(client, older.owner_claim());
        self.end_logs(client, &mut older, claim);
        older.claim(claim, true);
        older.end();
        self.ended.note(client, claim);
        // It says nothing that this disk should know first, and goes before the next question for the client.
        let mail = HubMail::PutRegistry { client: client.clone(), entry: older };
        self.turn.outputs.push_back(Output::Hub(mail));
    }

    /// Ends a session that its client wants no more, and with it the logs that it left at other nodes.
    pub(in crate::shard) fn end_with_logs(&mut self, no: SessionNo, settled: Settled, now: Now) {
        if let Some(session) = self.sessions.get(&no).filter(|it| it.moving.is_importing()) {
            let (client, claim) = (session.client.clone(), session.claim);
            for log in session.moving.claims().copied().collect::<Vec<_>>() {
                self.refuse_handover(log.node, &client, log, claim, Refusal::Unknown);
            }
        }
        self.end_session(no, settled, now);
    }

    /// A later owner refuses a log that it was reminded of, or tells its node unasked. False if this node has no such
    /// log, so that it is the answer to a question of this node.
    pub(in crate::shard) fn log_refused(
        &mut self,
        client: &ClientKey,
        (log, by): (Claim, Claim),
        refusal: Refusal,
        now: Now,
    ) -> bool {
        let is_over = refusal == Refusal::Unknown;
        if log.node != self.config.node || log >= by || !is_over && refusal != Refusal::Lost {
            return false;
        }
        if is_over && self.is_served_under(client, log) {
            self.take_when_heard(client, Taker::Replaced { log, by }, now);
            return true;
        }
        self.end_refused(client, (log, by), refusal, now)
    }

    /// Ends a log of this node that a later owner has refused, or claims it anew. False if there is none.
    pub(in crate::shard) fn end_refused(
        &mut self,
        client: &ClientKey,
        (log, by): (Claim, Claim),
        refusal: Refusal,
        now: Now,
    ) -> bool {
        let is_over = refusal == Refusal::Unknown;
        if self.hears_later(client, Said::Superseded { winner: by, clean: true }) {
            // It reminds that owner when its queue is read, and is told again.
            return true;
        }
        let open = self.found(client, now).and_then(|no| self.sessions.get(&no));
        let is_asked = open.is_some_and(|session| session.claim == by);
        if let Some(session) = open.filter(|session| session.claim == log) {
            let (no, waits) = (session.no, session.moving.superseded() == Some(by));
            if is_over {
                self.discard(no, now);
                self.ended.note(client, by);
            } else if waits {
                // That owner's session has ended, and never knew of this one.
                self.claim_beyond(no, by, now);
            }
            return true;
        }
        let is_unwanted = |no: &SessionNo| match self.sessions.get(no).map(|it| &it.ownership) {
            Some(Ownership::Sealed(sealed)) if is_asked => is_over && sealed.to == by,
            Some(Ownership::Sealed(sealed)) => sealed.to == by || is_over && sealed.to < by,
            Some(Ownership::Open) | None => false,
        };
        let sealed = self.sealed.get(&(client.clone(), log)).filter(is_unwanted);
        let Some(no) = sealed else { return false };
        self.ended.note(client, by);
        self.end_session(no, Settled::Discarded, now);
        true
    }

    /// Whether a log that reminds an open session of itself was replaced by it. Its node is told so.
    pub(in crate::shard) fn is_replaced(
        &mut self,
        no: SessionNo,
        from: NodeKey,
        log: Claim,
    ) -> bool {
        let Some(session) = self.sessions.get(&no) else { return false };
        let (client, claim) = (session.client.clone(), session.claim);
        let is_over = |entry: &Replica| entry.owner.val.clean && entry.has_outlived(log);
        let is_pulled = session.moving.pulls(log);
        if from == log.node && !is_pulled && session.entry.as_deref().is_some_and(is_over) {
            self.refuse_handover(from, &client, log, claim, Refusal::Unknown);
            return true;
        }
        false
    }

    /// The session has ended at another node, or its client started clean there.
    pub(in crate::shard) fn discard(&mut self, no: SessionNo, now: Now) {
        // A client that is yet to be told anything is after the session that follows.
        let waiting = self.sessions.get_mut(&no).and_then(|session| session.pending.take());
        self.end_connection_here(no, now);
        self.end_with_logs(no, Settled::Discarded, now);
        if let Some(pending) = waiting.filter(|it| self.conns.contains_key(&it.conn)) {
            self.place_now(PendingConnect { token: None, ..*pending }, now);
        }
    }

    /// Begins a session in the place of one that has ended.
    pub(in crate::shard) fn begin_after(
        &mut self,
        mut ended: RegistryEntry,
        pending: PendingConnect,
        now: Now,
    ) {
        let claim = self.claim_after(&pending.client, ended.owner_claim());
        ended.claim(claim, false);
        ended.begin_anew();
        self.begin_with(claim, Some(ended), pending, now);
    }
}
