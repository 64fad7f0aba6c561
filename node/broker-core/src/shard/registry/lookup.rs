//! Asks a session's registry replicas who owns it before the client is served, and handles their
//! replies.

use std::time::Duration;

use verge_broker_types::ids::SessionNo;
use verge_broker_types::options::Unreachable;
use verge_mesh_proto::crdt::sessions::RegistryEntry;
use verge_mesh_proto::handover::{Body, HandoverFrame, Refusal};
use verge_model::{Claim, ClientKey, Millis, Now};
use verge_mqtt_proto::ReasonCode;

use crate::mail::HubMail;
use crate::shard::api::{Answered, ConnId, Output};
use crate::shard::handover::offer::Offered;
use crate::shard::session::connect::PendingConnect;
use crate::shard::{Shard, Timer};

/// How long a look-up waits beyond `handover.lookup`. The hub does not answer while all linked homes are
/// silent.
const LOOKUP_LIMIT: Duration = Duration::from_secs(5);

/// How soon homes that were out of reach are asked again; a new link asks at once.
const LOOKUP_AGAIN: Duration = Duration::from_millis(250);

/// Most questions of a shard for older sessions of clients that started clean and are served
/// meanwhile: each is some hundred bytes, and over in [`LOOKUP_LIMIT`], so that more clients come
/// in a second than a core serves.
const CLEAN_LOOKUPS_MAX: usize = 16_384;

/// Why the hub was asked for an owner.
#[derive(Debug)]
pub(in crate::shard) enum Lookup {
    /// A client wants to resume.
    Resume(Box<PendingConnect>),
    /// It does, and homes of its session were out of reach: they are asked again.
    Again(Box<PendingConnect>),
    /// One does, and the owner that this node knows is being asked already.
    Confirm(ClientKey),
    /// Only its token speaks of a session, and some homes were out of reach: they are asked again.
    ConfirmAgain(ClientKey),
    /// A client started clean here; an older session elsewhere must hear of it.
    Clean(ClientKey),
    /// A client has resumed its session here, and is served meanwhile.
    Verify(ClientKey),
    /// It has, and no home answered: they are asked again.
    VerifyAgain(ClientKey),
    /// A log waits elsewhere to be pulled by this node, which knows nothing of its session.
    Waits(Box<LogThatWaits>),
    /// A client has no session in its realm, and may have one under this key.
    Older(Box<(ClientKey, PendingConnect)>),
    /// A session is due to expire, and is put off until this time.
    Expiry(ClientKey, Option<Millis>),
    /// Another node will send the client of a session here.
    Offered(Box<Offered>),
}

/// A log that another node keeps for this one to pull, or this one for a node that is out of reach.
#[derive(Debug)]
pub(in crate::shard) struct LogThatWaits {
    pub(in crate::shard) client: ClientKey,
    /// The claim it was written under.
    pub(in crate::shard) fragment: Claim,
    /// The claim it was sealed for.
    pub(in crate::shard) claim: Claim,
}

impl Shard {
    /// Asks the homes of a session who owns it, before its client is served.
    pub(in crate::shard) fn seek(&mut self, mut pending: PendingConnect, now: Now) {
        if self.seeking.len() >= self.config.handovers_max {
            return self.refuse_connect(pending.conn, ReasonCode::ConnectionRateExceeded, now);
        }
        pending.deadline = now.mono + self.config.handover_unreachable_wait;
        // The session that an earlier question was for has ended.
        if let Some(earlier) = self.seeking.get(&pending.client).copied() {
            self.take_lookup(earlier);
        }
        let ticket = self.number();
        if self.starts.contains_key(&pending.client) {
            // They would name the session that its client has just replaced here.
            return self.put_lookup(ticket, Lookup::Again(Box::new(pending)));
        }
        let named = pending.token;
        self.ask_registry(ticket, Lookup::Resume(Box::new(pending)), now);
        if let Some(owner) = named {
            self.claim_by_token(ticket, owner, now);
        }
    }

    /// Whether no more clients may start clean before some of the homes have answered.
    pub(in crate::shard) fn has_clean_lookups_max(&self) -> bool {
        self.lookups.len() - self.seeking.len() >= CLEAN_LOOKUPS_MAX
    }

    /// The connection of a client that waits for the homes.
    pub(in crate::shard) fn seeker_of(&self, client: &ClientKey) -> Option<ConnId> {
        match self.lookups.get(self.seeking.get(client)?)? {
            Lookup::Resume(pending) | Lookup::Again(pending) => Some(pending.conn),
            Lookup::Confirm(_)
            | Lookup::ConfirmAgain(_)
            | Lookup::Clean(_)
            | Lookup::Verify(_)
            | Lookup::VerifyAgain(_)
            | Lookup::Waits(_)
            | Lookup::Older(_)
            | Lookup::Expiry(..)
            | Lookup::Offered(_) => None,
        }
    }

    fn put_lookup(&mut self, ticket: u64, lookup: Lookup) {
        if let Some(client) = lookup.waiting() {
            self.seeking.insert(client.clone(), ticket);
        }
        self.lookups.insert(ticket, lookup);
    }

    pub(in crate::shard) fn take_lookup(&mut self, ticket: u64) -> Option<Lookup> {
        let lookup = self.lookups.remove(&ticket)?;
        if let Some(client) = lookup.waiting() {
            self.seeking.remove(client);
        }
        Some(lookup)
    }

    /// Panics if a client that waits is not found by its look-up, or by more than one.
    pub(in crate::shard) fn check_lookups(&self) {
        let waiting = self.lookups.iter().filter_map(|(ticket, it)| Some((it.waiting()?, *ticket)));
        let mut count = 0;
        for (client, ticket) in waiting {
            count += 1;
            assert_eq!(self.seeking.get(client), Some(&ticket));
        }
        assert_eq!(self.seeking.len(), count);
    }

    pub(in crate::shard) fn ask_registry(&mut self, ticket: u64, lookup: Lookup, now: Now) {
        let client = lookup.client().clone();
        // A session of this node is served without their word.
        let is_here = matches!(lookup, Lookup::Resume(_) | Lookup::Verify(_))
            && self.open_of(&client).is_some();
        let wait = if is_here { self.config.handover_unreachable_wait } else { LOOKUP_LIMIT };
        let limit = self.config.handover_lookup + wait;
        self.put_lookup(ticket, lookup);
        self.timers.set(now.mono + limit, Timer::Lookup(ticket));
        let mail = HubMail::Lookup { shard: self.config.index, ticket, client };
        self.turn.outputs.push_back(Output::Hub(mail));
    }

    /// The homes of a session said who owns it, as far as they know.
    pub(in crate::shard) fn lookup_answered(
        &mut self,
        ticket: u64,
        entry: Option<Box<RegistryEntry>>,
        answered: Answered,
        now: Now,
    ) {
        let Some(lookup) = self.take_lookup(ticket) else { return };
        let complete = answered == Answered::All;
        let are_heard = complete || answered == Answered::Living;
        if let Some(entry) = entry.as_ref().filter(|_| are_heard) {
            self.pointers.forget_beyond(lookup.client(), entry.owner_claim());
        }
        match lookup {
            Lookup::Clean(client) => self.claim_clean(&client, ticket, entry, answered, now),
            Lookup::Confirm(client) | Lookup::ConfirmAgain(client) => {
                if let Some(no) = self.open_of(&client) {
                    let entry = entry.or_else(|| self.entry_of_sealed(&client));
                    if entry.is_none() && self.awaits_more_replicas(no, answered, now) {
                        let again = self.number();
                        self.put_lookup(again, Lookup::ConfirmAgain(client));
                        return self.timers.set(now.mono + LOOKUP_AGAIN, Timer::Lookup(again));
                    }
                    self.registry_answered(no, entry, now);
                    self.count_silence(&client, now);
                    self.arm(no);
                }
            }
            Lookup::Verify(client) | Lookup::VerifyAgain(client) => {
                self.resume_answered((client, ticket), entry.as_deref(), answered, now)
            }
            Lookup::Waits(log) => self.send_on(*log, entry.as_deref(), complete, now),
            Lookup::Older(older) => self.older_answered(*older, entry.as_deref(), now),
            Lookup::Expiry(client, due) => {
                self.expiry_answered((&client, due), entry.as_deref(), answered, now)
            }
            Lookup::Offered(offered) => self.take_offered(*offered, entry, now),
            Lookup::Resume(pending) | Lookup::Again(pending) => {
                if !self.conns.contains_key(&pending.conn) {
                    return;
                }
                let open = self.found(&pending.client, now);
                let unconfirmed = open
                    .and_then(|no| self.sessions.get(&no))
                    .is_some_and(|session| session.moving.is_unconfirmed());
                let is_living = entry.as_ref().is_some_and(|entry| !entry.is_ended());
                let known = is_living && !unconfirmed;
                if (open.is_none() || unconfirmed)
                    && !known
                    && !are_heard
                    && now.mono < pending.deadline
                {
                    // Who knows the session may be in reach in a moment, after a start say.
                    let again = self.number();
                    self.put_lookup(again, Lookup::Again(pending));
                    self.timers.set(now.mono + LOOKUP_AGAIN, Timer::Lookup(again));
                    return;
                }
                if let Some(no) = open {
                    // It is confirmed, or another connection of the client was quicker.
                    self.confirm(no, entry);
                    return self.place(*pending, now);
                }
                let entry = entry.or_else(|| self.entry_of_sealed(&pending.client));
                let is_living = entry.as_ref().is_some_and(|entry| !entry.is_ended());
                if pending.may_be_older && !is_living {
                    return self.seek_older(*pending, now);
                }
                let refuses = self.config.terms.unreachable == Unreachable::Refuse;
                if refuses && entry.is_none() && answered == Answered::Nobody {
                    return self.refuse_unreachable(pending.conn, now);
                }
                if is_living && self.is_abandoned(pending.conn) {
                    return self.close_abandoned(pending.conn, now);
                }
                if let Some(entry) = entry.as_deref().filter(|_| self.shared.is_confined())
                    && crate::shard::handover::leases::refuses_resume(self, &pending, entry, now)
                {
                    return;
                }
                let (client, is_unknown) = (pending.client.clone(), entry.is_none());
                self.resume_from(*pending, entry, now);
                if !is_living && !complete {
                    self.note_begun_unasked(&client, answered);
                }
                if !is_unknown {
                    self.count_silence(&client, now);
                }
                if is_unknown && are_heard {
                    self.doubt_pointer(&client);
                }
                // A first node with an empty disk cannot know whether it has a mesh.
                if !is_living && (!complete || self.shared.peers().is_empty()) {
                    self.tell_all_regions(&client);
                }
            }
        }
    }

    /// A session was begun whose client may have one in a region that could not be asked.
    pub(super) fn tell_all_regions(&mut self, client: &ClientKey) {
        let Some(no) = self.open_of(client) else { return };
        if let Some(entry) = self.sessions.get_mut(&no).and_then(|session| session.entry.as_mut()) {
            entry.begun_unasked();
            self.put_registry(no);
        }
    }

    /// This node knows an owner of a session that it seeks, as a home or by a token. That is asked at
    /// once, beside the homes, so that both answers take one round trip; the client is served when
    /// both are here. Returns the session, if it is claimed now.
    pub(in crate::shard) fn owner_known(
        &mut self,
        ticket: u64,
        entry: Box<RegistryEntry>,
        now: Now,
    ) -> Option<SessionNo> {
        let Some(Lookup::Resume(pending)) = self.lookups.get(&ticket) else { return None };
        let (client, conn, owner) = (pending.client.clone(), pending.conn, entry.owner_claim());
        let given_away = self.sealed_of(&client).or_else(|| self.pointer_of(&client));
        if owner.node == self.config.node
            || given_away.is_some_and(|to| to > owner)
            || !self.conns.contains_key(&conn)
            || self.is_abandoned(conn)
            || self.found(&client, now).is_some()
        {
            return None;
        }
        let Some(Lookup::Resume(pending)) = self.take_lookup(ticket) else { return None };
        self.put_lookup(ticket, Lookup::Confirm(client.clone()));
        self.resume_from(*pending, Some(entry), now);
        let no = self.open_of(&client)?;
        self.sessions.get_mut(&no)?.moving.note_registry_asked();
        Some(no)
    }

    /// The homes of a session of this node said what they know of it.
    fn confirm(&mut self, no: SessionNo, entry: Option<Box<RegistryEntry>>) {
        let node = self.config.node;
        let Some(session) = self.sessions.get_mut(&no) else { return };
        session.moving.confirm();
        let Some(theirs) = entry else { return };
        let owner = theirs.owner.marker;
        let is_over = owner > session.claim || owner == session.claim && theirs.is_ended();
        if owner.node == node && is_over && session.entry.is_some() {
            // It ended here, and the power failed before the disk knew. Under its old claim it would be ended again.
            return self.replace(no, *theirs);
        }
        if owner > session.claim && owner.node != node {
            session.moving.supersede(owner);
        }
        let Some(ours) = &mut session.entry else { return };
        if let Err(error) = ours.merge(*theirs) {
            tracing::warn!(%error, "a session's registry entry was not merged");
        }
    }

    /// No home has answered, or it is time to ask them again. Silence is not taken for "no session": a
    /// CONNECT that depends on the answer is refused.
    pub(in crate::shard) fn lookup_timeout(&mut self, ticket: u64, now: Now) {
        match self.lookups.get(&ticket) {
            Some(Lookup::Again(_)) => self.ask_again(ticket, now),
            Some(Lookup::VerifyAgain(client)) => {
                let client = client.clone();
                self.take_lookup(ticket);
                self.ask_about_resume(client, Some(ticket), now);
            }
            Some(Lookup::ConfirmAgain(client)) => {
                let (client, again) = (client.clone(), self.number());
                self.take_lookup(ticket);
                self.ask_registry(again, Lookup::Confirm(client), now);
            }
            // Whoever has the log says so again.
            Some(Lookup::Waits(_)) => drop(self.take_lookup(ticket)),
            Some(Lookup::Resume(pending)) if self.open_of(&pending.client).is_none() => {
                let conn = pending.conn;
                self.take_lookup(ticket);
                self.refuse_unreachable(conn, now);
            }
            Some(Lookup::Older(older)) => {
                let conn = older.1.conn;
                self.take_lookup(ticket);
                self.refuse_unreachable(conn, now);
            }
            Some(Lookup::Confirm(client)) if self.rests_on_token(client) => {
                let client = client.clone();
                self.take_lookup(ticket);
                let session = self.open_of(&client).and_then(|no| self.sessions.get(&no));
                let waiting = session.and_then(|it| it.pending.as_ref()).map(|it| it.conn);
                // The claim stays, so the question does too.
                let again = self.number();
                self.ask_registry(again, Lookup::Confirm(client), now);
                if let Some(conn) = waiting {
                    self.refuse_unreachable(conn, now);
                }
            }
            Some(
                Lookup::Resume(_)
                | Lookup::Clean(_)
                | Lookup::Confirm(_)
                | Lookup::Verify(_)
                | Lookup::Expiry(..)
                | Lookup::Offered(_),
            )
            | None => self.lookup_answered(ticket, None, Answered::Nobody, now),
        }
    }

    /// Asks the homes of sessions that could not be asked, now that a link came up.
    pub(in crate::shard) fn ask_all_again(&mut self, now: Now) {
        let again = |(ticket, lookup): (&u64, &Lookup)| match lookup {
            Lookup::Again(_) => Some(*ticket),
            Lookup::Resume(_)
            | Lookup::Confirm(_)
            | Lookup::ConfirmAgain(_)
            | Lookup::Clean(_)
            | Lookup::Verify(_)
            | Lookup::VerifyAgain(_)
            | Lookup::Waits(_)
            | Lookup::Older(_)
            | Lookup::Expiry(..)
            | Lookup::Offered(_) => None,
        };
        let all: Vec<u64> = self.lookups.iter().filter_map(again).collect();
        for ticket in all {
            self.ask_again(ticket, now);
        }
    }

    pub(super) fn ask_again(&mut self, ticket: u64, now: Now) {
        if matches!(self.lookups.get(&ticket), Some(Lookup::Again(_)))
            && let Some(Lookup::Again(pending)) = self.take_lookup(ticket)
        {
            let ticket = self.number();
            self.ask_registry(ticket, Lookup::Resume(pending), now);
        }
    }

    /// A log waits for this node, which does not know the session: it ended here, or it went on and
    /// where to was forgotten with an earlier incarnation. Its homes know which: what is said not to be
    /// wanted is discarded.
    pub(in crate::shard) fn ask_after(&mut self, log: LogThatWaits, now: Now) {
        if !self.has_clean_lookups_max() {
            let ticket = self.number();
            self.ask_registry(ticket, Lookup::Waits(Box::new(log)), now);
        }
    }

    /// Tells the owner of a session of the log that waits, or who has it that the session ended. Where
    /// neither is sure nothing is said: who has the log asks again.
    fn send_on(
        &mut self,
        log: LogThatWaits,
        entry: Option<&RegistryEntry>,
        complete: bool,
        now: Now,
    ) {
        let LogThatWaits { client, fragment, claim } = log;
        if self.found(&client, now).is_some_and(|no| self.has_entry(no)) {
            return;
        }
        let owner = entry.map(RegistryEntry::owner_claim);
        let living = owner.filter(|owner| entry.is_some_and(|entry| entry.is_open(*owner)));
        let (to, claim, body) = match living {
            Some(owner) if owner > claim && owner.node != self.config.node => {
                (owner.node, owner, Body::Nudge)
            }
            Some(_) => return,
            // Only the node that it waits for knows that nobody will come.
            None if claim.node != self.config.node || entry.is_none() && !complete => return,
            None => {
                let is_over = entry.is_some_and(|entry| !entry.is_open(fragment));
                let refusal = if is_over { Refusal::Unknown } else { Refusal::Lost };
                (fragment.node, claim, Body::Refused(refusal))
            }
        };
        let frame = HandoverFrame { client, fragment, claim, body }.encode();
        self.send_handover(to, frame);
    }
}

impl Lookup {
    fn client(&self) -> &ClientKey {
        match self {
            Self::Resume(pending) | Self::Again(pending) => &pending.client,
            Self::Clean(client)
            | Self::Confirm(client)
            | Self::ConfirmAgain(client)
            | Self::Expiry(client, _)
            | Self::Verify(client)
            | Self::VerifyAgain(client) => client,
            Self::Waits(log) => &log.client,
            Self::Older(older) => &older.0,
            Self::Offered(offered) => &offered.client,
        }
    }

    /// The client that is not served before the answer.
    fn waiting(&self) -> Option<&ClientKey> {
        match self {
            Self::Resume(pending) | Self::Again(pending) => Some(&pending.client),
            Self::Confirm(client) | Self::ConfirmAgain(client) => Some(client),
            // One more place is taken, and its client may come any moment.
            Self::Offered(offered) => Some(&offered.client),
            // Served already; its answer is for an older session elsewhere.
            Self::Clean(_) | Self::Verify(_) | Self::VerifyAgain(_) | Self::Waits(_) => None,
            // It is placed anew with the answer.
            Self::Older(_) | Self::Expiry(..) => None,
        }
    }
}
