//! A client of a mesh that starts clean, or whose session has ended: nothing of the older one may come back.
//!
//! Who starts clean is served at once, under a claim that may be less than that of its older session. Its homes are
//! asked meanwhile, and their answer makes it the greatest:
//!
//! ```text
//! CONNECT ──▶ served ──▶ the homes answer ──▶ a claim beyond all that they know ──▶ the older owner discards
//!             │                  ▲            (an ended one, if the client has left)
//!             └─ greater claims, ┘
//!                and a CONNECT without Clean Start, wait
//! ```
//!
//! An older log that was not told in time is pulled like any other, and what it holds is discarded.

use verge_mesh_proto::crdt::sessions::RegistryEntry;
use verge_mesh_proto::handover::Refusal;
use verge_model::{Claim, ClientKey, Now};

use super::Shard;
use super::api::{HubMail, Output, SessionNo};
use super::connect::PendingConnect;
use super::replica::Replica;
use super::seek::Lookup;
use crate::ledger::Settled;

/// A clean start of which the homes have not said what was before it.
#[derive(Debug, Clone, Copy)]
pub(super) struct Start {
    /// The last question to them.
    ticket: u64,
    /// What its session began under.
    claim: Claim,
    /// The greatest claim of another node that was heard of meanwhile, and whether that started clean.
    heard: Option<(Claim, bool)>,
}

impl Shard {
    /// Begins a session, and asks what was before it. `last` is the claim of one that was here.
    pub(super) fn start_clean(&mut self, pending: PendingConnect, last: Claim, now: Now) {
        let client = pending.client.clone();
        let (claim, ticket) = (self.claim_after(&client, last), self.number());
        self.starts.insert(client.clone(), Start { ticket, claim, heard: None });
        self.begin(claim, pending, now);
        self.ask_homes(ticket, Lookup::Clean(client), now);
    }

    /// Whether a greater claim may be that of the session which a clean start replaces. It waits for the homes then.
    pub(super) fn may_be_replaced(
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
        now: Now,
    ) {
        let Some(start) = self.starts.get(client).copied() else { return };
        let went_on = self.sealed_of(client).max(self.pointer_of(client)) > Some(start.claim);
        match (self.found(client, now), entry.filter(|_| !went_on)) {
            (Some(no), Some(entry)) => self.replace(no, *entry),
            (None, Some(entry)) if !entry.is_ended() => self.replace_with_nothing(client, entry),
            (Some(_) | None, _) => {}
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

    /// Makes the entry of a session one that replaces `older`.
    fn replace(&mut self, no: SessionNo, mut older: RegistryEntry) {
        let Some(session) = self.sessions.get(&no) else { return };
        if session.entry.is_none() && older.is_ended() {
            return;
        }
        let (client, first) = (session.client.clone(), session.claim);
        let beyond = self.claim_after(&client, older.owner_claim().max(first));
        let Some(session) = self.sessions.get_mut(&no) else { return };
        let stands = |own: &Replica| own.owner.val.clean && older.owner_claim() < first;
        // What it has told under its claim stands for good: a dot is never given twice.
        match session.entry.as_deref_mut() {
            Some(own) if stands(own) => {
                older.fragments.keys().for_each(|log| own.mark_drained(*log))
            }
            Some(_) | None => {
                older.mark_drained(first);
                older.end();
                older.claim(beyond, true);
                session.claim = beyond;
                session.note_subscriptions(&mut older);
                session.entry = Some(Replica::new(older));
                self.forget_copied(&client, first);
            }
        }
        self.put_registry(no);
    }

    /// The session that replaces `older` has ended already, as that of a client which only connects to be rid of one.
    fn replace_with_nothing(&mut self, client: &ClientKey, mut older: Box<RegistryEntry>) {
        let claim = self.claim_after(client, older.owner_claim());
        older.claim(claim, true);
        older.end();
        self.ended.note(client, claim);
        // It says nothing that this disk should know first, and goes before the next question for the client.
        let mail = HubMail::PutRegistry { client: client.clone(), entry: older };
        self.turn.outputs.push_back(Output::Hub(mail));
    }

    /// Ends a session that its client wants no more, and with it the logs that it left at other nodes.
    pub(super) fn end_with_logs(&mut self, no: SessionNo, settled: Settled, now: Now) {
        if let Some(session) = self.sessions.get(&no).filter(|it| !it.moving.fragments.is_empty()) {
            let (client, claim) = (session.client.clone(), session.claim);
            for log in session.moving.fragments.keys().copied().collect::<Vec<_>>() {
                self.refuse_handover(log.node, &client, log, claim, Refusal::Unknown);
            }
        }
        self.end_session(no, settled, now);
    }

    /// Begins a session in the place of one that has ended.
    pub(super) fn begin_after(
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
