//! Handles CONNECT (MQTT 5.0, 3.1 and 3.2): creates, resumes or takes over a session, or looks for
//! it on other nodes.
//!
//! | Clean Start | session here | result |
//! |---|---|---|
//! | 1 | any | replaced by a new one; an older one elsewhere is notified later |
//! | 0 | open | resumed |
//! | 0 | open, first use since a start | the registry is asked whether another node served it |
//! | 0 | handed over | claimed back from the node that has it |
//! | 0 | none, no mesh | a new session |
//! | 0 | none, mesh | the registry is asked; an owner hands it over, else a new session |
//!
//! A client waits only in the cases that ask another node, and never longer than configured.

use std::sync::Arc;

use bytes::Bytes;
use verge_broker_types::ids::SessionNo;
use verge_broker_types::report::logged;
use verge_mesh_proto::SessionName;
use verge_mesh_proto::crdt::sessions::{FragmentState, RegistryEntry};
use verge_model::hash::{SPLIT_MIX_STEP, avalanche};
use verge_model::wire::TOKEN;
use verge_model::{Claim, ClientKey, Millis, Now};
use verge_mqtt_proto::session::{StreamTag, Will};
use verge_mqtt_proto::{Connect, OwnedPublishProperties, ReasonCode, TopicName};
use verge_storage::StoreError;

use crate::mail::HubMail;
use crate::parked::Counted;
use crate::shard::api::{ConnId, Output, Side};
use crate::shard::connection::{Conn, Phase};
use crate::shard::handover::roaming_token;
use crate::shard::registry::update::Replica;
use crate::shard::session::Session;
use crate::shard::turn::Effect;
use crate::shard::{Lookup, Shard};

/// "If the Session Expiry Interval is 0xFFFFFFFF, the Session does not expire." (3.1.2.11.2)
pub(super) const NEVER_EXPIRES: u32 = u32::MAX;

/// A CONNECT that waits.
#[derive(Debug)]
pub(in crate::shard) struct PendingConnect {
    pub(in crate::shard) conn: ConnId,
    pub(in crate::shard) client: ClientKey,
    pub(in crate::shard) clean_start: bool,
    pub(in crate::shard) expiry_secs: Option<u32>,
    pub(in crate::shard) version: u8,
    pub(in crate::shard) will: Option<Box<Will>>,
    /// Who had the session, by its client's word.
    pub(in crate::shard) token: Option<Claim>,
    /// When waiting ends.
    pub(in crate::shard) deadline: Millis,
    /// Whether another node may have its session under a key without the realm.
    pub(in crate::shard) may_be_older: bool,
}

impl Shard {
    pub(in crate::shard) fn handle_connect(&mut self, id: ConnId, connect: &Connect<'_>, now: Now) {
        if self.takes_nobody() {
            return self.turn_away(id, connect, now);
        }
        if self.shared.memory.is_full() {
            return self.refuse_connect(id, ReasonCode::ServerBusy, now);
        }
        if connect.client_id.len() > self.config.terms.client_id_bytes_max {
            return self.refuse_connect(id, ReasonCode::ClientIdentifierNotValid, now);
        }
        if let Some(reason) = self.config.terms.refuses_will(connect) {
            return self.refuse_connect(id, reason, now);
        }
        let qos_max = self.config.qos_max;
        if connect.version.is_v5() && connect.will.as_ref().is_some_and(|will| will.qos > qos_max) {
            // "If a Server receives a CONNECT packet containing a Will QoS that exceeds its
            // capabilities, it MUST reject the connection." [MQTT-3.2.2-12]
            return self.refuse_connect(id, ReasonCode::QosNotSupported, now);
        }
        let Some(conn) = self.conns.get_mut(&id) else { return };
        conn.phase = Phase::Waiting;
        conn.clean_start = connect.clean_start;
        conn.client_id_assigned = connect.client_id.is_empty();
        conn.keep_alive_secs = conn.machine.server_keep_alive().unwrap_or(connect.keep_alive_secs);
        self.positions.note(id, &connect.properties.user_properties);
        let proof = self.proof_of(id, connect);
        let keyed = proof.and_then(|(name, proof)| Ok((self.key_of(id, name, connect)?, proof)));
        let (client, proof) = match keyed {
            Ok(keyed) => keyed,
            Err(reason) => return self.refuse_connect(id, reason, now),
        };
        let version = connect.version;
        let mut will = connect.will.as_ref().map(|will| {
            Box::new(Will {
                id: None,
                topic: TopicName::parse(will.topic).expect("the codec checked the Will Topic"),
                payload: Bytes::copy_from_slice(will.payload),
                qos: will.qos,
                retain: will.retain,
                delay_secs: will.properties.will_delay_interval.unwrap_or(0),
                message_expiry_secs: will.properties.message_expiry_interval,
                properties: OwnedPublishProperties::from(&will.properties),
            })
        });
        if let Some(will) = &mut will {
            will.qos = will.qos.min(self.config.qos_max);
            will.retain &= self.config.terms.retain_available;
        }
        let expiry_secs = self.granted_expiry(connect);
        // A session that may end any moment must not be claimed on its client's word alone.
        let token =
            connect.properties.user_properties.get(TOKEN).filter(|_| expiry_secs != Some(0));
        let mut pending = PendingConnect {
            conn: id,
            expiry_secs,
            token: token.and_then(|token| roaming_token::parse(&client, token)),
            version: version.level(),
            clean_start: connect.clean_start,
            will,
            deadline: now.mono,
            client: client.clone(),
            may_be_older: false,
        };
        self.ask_steering(id, &client, connect);
        if let Some(conn) = self.conns.get_mut(&id) {
            conn.client = Some(client);
        }
        self.promise_by_rule(id);
        if self.shared.extensions.rewrites.of_publish()
            && let Some(will) = &mut pending.will
        {
            will.topic = self.rewritten_topic(id, will.topic.clone());
        }
        self.prove(pending, proof, now);
    }

    /// The session's expiry: what the client asks for, within what is configured.
    fn granted_expiry(&self, connect: &Connect<'_>) -> Option<u32> {
        if !connect.version.is_v5() {
            return if connect.clean_start { Some(0) } else { self.config.v3_session_expiry_secs };
        }
        let asked = connect.properties.session_expiry_interval.unwrap_or(0);
        match self.config.session_expiry_secs_max {
            Some(max) => Some(asked.min(max)),
            None => (asked != NEVER_EXPIRES).then_some(asked),
        }
    }

    /// A ClientId for a client that brought none, which this shard serves [MQTT-3.1.3-6].
    pub(in crate::shard) fn assign_client_id(&mut self, principal: &Arc<str>) -> Arc<str> {
        loop {
            // SplitMix64: the ids need to be distinct and not guessable by counting.
            self.seed = self.seed.wrapping_add(SPLIT_MIX_STEP);
            let client_id: Arc<str> = format!("verge-{:016x}", avalanche(self.seed)).into();
            let key =
                ClientKey { principal: Arc::clone(principal), client_id: Arc::clone(&client_id) };
            let here = verge_broker_types::ids::ShardIndex::of(&key, self.config.count)
                == self.config.index;
            if here && self.open_of(&key).is_none() {
                return client_id;
            }
        }
    }

    /// [Places](Self::place) a CONNECT, whoever else may want its session.
    pub(in crate::shard) fn place_now(&mut self, pending: PendingConnect, now: Now) {
        let conn = pending.conn;
        if self.is_abandoned(conn) && self.is_wanted(&pending.client) {
            return self.close_abandoned(conn, now);
        }
        self.give_up_earlier(&pending.client, now);
        match self.read_ahead(pending, now) {
            Ok(Some(pending)) => self.place_read(pending, now),
            Ok(None) => {}
            Err(error) => self.refuse_unread(conn, &error, now),
        }
    }

    /// No fresh session in place of one that may be there.
    pub(in crate::shard) fn refuse_unread(&mut self, conn: ConnId, error: &StoreError, now: Now) {
        self.shared.parked.add(Counted::Unread, 1);
        tracing::error!(%error, "whether a client has a session could not be read");
        self.refuse_connect(conn, ReasonCode::ServerUnavailable, now);
    }

    /// Does so when the client's queue is read, as far as that takes long.
    pub(in crate::shard) fn place_read(&mut self, pending: PendingConnect, now: Now) {
        let client = pending.client.clone();
        let open = match self.find(&client, now) {
            Ok(open) => open,
            Err(error) => return self.refuse_unread(pending.conn, &error, now),
        };
        let is_abandoned = self.config.mesh && self.is_abandoned(pending.conn);
        if is_abandoned && pending.clean_start && open.is_none() {
            // Other nodes hear nothing of it, and keep what they have of the client.
            let claim = self.claim_after(&client, Claim::default());
            return self.begin(claim, PendingConnect { expiry_secs: Some(0), ..pending }, now);
        }
        let session = open.and_then(|no| self.sessions.get(&no));
        let has_left = session.is_some_and(|session| session.moving.superseded().is_some());
        // Its client may have gone on at another node since, and a clean start would end that session.
        let would_end = pending.clean_start && session.is_some_and(|it| it.entry.is_some());
        if is_abandoned && (has_left || would_end) {
            return self.close_abandoned(pending.conn, now);
        }
        let asks = self.config.mesh && pending.clean_start;
        if asks && self.has_clean_lookups_max() {
            return self.refuse_connect(pending.conn, ReasonCode::ConnectionRateExceeded, now);
        }
        if let Some(no) = open.filter(|no| !self.ended_with_its_node(*no, now)) {
            self.take_over_here(no, now);
            let session = self.sessions.get(&no);
            // One that has ended with its connection does not say what its homes know.
            let asks_first = session.map_or(self.config.mesh, |it| it.moving.is_unconfirmed());
            if !pending.clean_start && asks_first {
                return self.seek(pending, now);
            }
            if !pending.clean_start && session.is_some() {
                return self.resume(no, pending, now);
            }
            let last = session.map(|session| session.claim).unwrap_or_default();
            self.end_with_logs(no, crate::ledger::Settled::Discarded, now);
            return match asks {
                true => self.start_clean(pending, last, now),
                false => self.begin(self.claim_after(&client, last), pending, now),
            };
        }
        if !self.config.mesh {
            return self.begin(Claim { epoch: 1, node: self.config.node }, pending, now);
        }
        if pending.clean_start && pending.may_be_older {
            return self.seek_older(pending, now);
        }
        if pending.clean_start {
            return self.start_clean(pending, Claim::default(), now);
        }
        self.seek(pending, now);
    }

    /// Claims a session that other nodes know, or makes a new one.
    pub(in crate::shard) fn resume_from(
        &mut self,
        mut pending: PendingConnect,
        entry: Option<Box<RegistryEntry>>,
        now: Now,
    ) {
        let given_away =
            self.sealed_of(&pending.client).or_else(|| self.pointer_of(&pending.client));
        let mut entry = match (entry, given_away) {
            (Some(entry), _) => entry,
            (None, Some(to)) => Box::new(RegistryEntry::new(to, false)),
            (None, None) => {
                let first = self.claim_after(&pending.client, Claim::default());
                return self.begin(first, pending, now);
            }
        };
        let owner = entry.owner.marker.max(given_away.unwrap_or_default());
        // Its last owner is asked all the same if that is quick: it may have begun another under the same claim.
        let has_ended = entry.is_ended() && owner == entry.owner.marker;
        if has_ended && owner.node != self.config.node && !self.peers.contains(&owner.node) {
            return self.begin_after(*entry, pending, now);
        }
        let claim = self.claim_after(&pending.client, owner);
        let open = |(fragment, state): (&Claim, &FragmentState)| {
            (*state == FragmentState::Open).then_some(*fragment)
        };
        let mut fragments: Vec<Claim> = entry.fragments.iter().filter_map(open).collect();
        if !fragments.contains(&owner) {
            fragments.push(owner);
        }
        entry.claim(claim, false);
        let no = self.shared.next_session_no();
        let mut session = Session::new(
            no,
            pending.client.clone(),
            claim,
            // What it imports is stored until this client is served: it may go, and come back for a session that lasts.
            pending.expiry_secs.map(|secs| secs.max(1)),
            pending.version,
            &self.config,
        );
        session.leave.failures = self.parking.failures();
        let hold_until = now.mono + self.config.handover_unreachable_wait;
        session.moving.begin(owner, fragments, has_ended, hold_until, now);
        session.outbound.keep_near();
        session.remember_from(now);
        session.entry = Some(Replica::new(*entry));
        session.hold();
        // The homes were asked when the client came.
        let wait = self.config.handover_unreachable_wait;
        let came = Millis(pending.deadline.0.saturating_sub(wait.as_millis() as u64));
        self.journal.begins(&session, (owner, claim), Side::Taking, came, now);
        pending.deadline = now.mono + wait;
        session.pending = Some(Box::new(pending));
        self.turn.put_session(&mut session);
        self.open.insert(&session.client, no);
        self.tenants.insert(no, session.client.realm(), &self.shared, now);
        self.shared.hold_session(no, &session.client);
        self.sessions.insert(Box::new(session));
        self.shared.counters.handover_started(1);
        self.turn.change_owner();
        self.turn.when_durable(Effect::Claimed { session: no });
        self.arm(no);
    }

    /// Serves the waiting CONNECT of a session, whose state is now known as well as it will be.
    pub(in crate::shard) fn admit_pending(
        &mut self,
        no: SessionNo,
        session_present: bool,
        now: Now,
    ) {
        let Some(session) = self.sessions.get_mut(&no) else { return };
        let Some(pending) = session.pending.take() else { return };
        let has_ended = session.moving.accept_client();
        if !session_present {
            // The client forgets what it had; so do we, but for what comes with open fragments.

            session.doubt_entry();
            let filters: Vec<_> = session.subscriptions.keys().cloned().collect();
            session.subscriptions.clear();
            for filter in &filters {
                session.set_selection(filter, None, &self.shared, &mut self.turn.batch);
            }
            if let Some(streams) = &mut session.streams {
                streams.detached.clear();
            }
            if let Some(replica) = session.entry.as_mut().filter(|_| has_ended) {
                replica.begin_anew();
            }
            for filter in filters {
                self.turn.batch.delete_subscription(no.0, filter.as_str());
                self.unroute(no, StreamTag::CONTROL, &filter);
            }
        } else if let Some(named) = pending.token {
            self.follow_token(no, named, now);
        }
        self.attach(no, *pending, session_present, now);
    }

    /// Makes a new session for a CONNECT.
    pub(in crate::shard) fn begin(&mut self, claim: Claim, pending: PendingConnect, now: Now) {
        let is_kept = self.config.mesh && pending.expiry_secs != Some(0);
        let entry = is_kept.then(|| RegistryEntry::new(claim, pending.clean_start));
        self.begin_with(claim, entry, pending, now);
    }

    /// The same, with what its homes are to be told if it outlives its connection.
    pub(in crate::shard) fn begin_with(
        &mut self,
        claim: Claim,
        entry: Option<RegistryEntry>,
        pending: PendingConnect,
        now: Now,
    ) {
        let no = self.shared.next_session_no();
        let mut session = Session::new(
            no,
            pending.client.clone(),
            claim,
            pending.expiry_secs,
            pending.version,
            &self.config,
        );
        session.leave.failures = self.parking.failures();
        session.entry = entry.filter(|_| session.is_durable()).map(Replica::new);
        if self.config.mesh && (session.is_durable() || !self.is_abandoned(pending.conn)) {
            if claim.epoch > 1 && session.is_durable() {
                self.turn.change_owner();
            }
            if self.config.terms.publishes_will_on_takeover() {
                self.await_will(no, session.client.clone(), now);
            }
            let begun = SessionName { client: session.client.clone(), session: no.0 };
            self.turn.outputs.push_back(Output::Hub(HubMail::Begun(begun)));
        }
        self.open.insert(&session.client, no);
        self.tenants.insert(no, session.client.realm(), &self.shared, now);
        self.shared.hold_session(no, &session.client);
        self.sessions.insert(Box::new(session));
        self.attach(no, pending, false, now);
    }

    /// Resumes an open session of this node.
    fn resume(&mut self, no: SessionNo, pending: PendingConnect, now: Now) {
        let deadline = now.mono + self.config.handover_unreachable_wait;
        let Some(session) = self.sessions.get_mut(&no) else { return };
        if session.moving.claiming().is_some() && session.moving.superseded().is_none() {
            // It is being claimed for an earlier connection of the client, which is gone now.
            session.pending = Some(Box::new(PendingConnect { deadline, ..pending }));
            if let Some(log) = session.moving.claiming() {
                self.ask_linked(no, log.node, now);
            }
            self.confirm_token_again(no, now);
            return self.arm(no);
        }
        if let Some(winner) = session.moving.superseded() {
            // It went elsewhere, and now its client is here: it is claimed back.
            session.moving.claim_back(winner);
            session.pending = Some(Box::new(PendingConnect { deadline, ..pending }));
            self.claim_again(no, winner, now);
            // A third node may have served it since, under the epoch that this one has just chosen.
            return self.verify_resume(no, now);
        }
        self.verify_resume(no, now);
        if let Some(named) = pending.token {
            self.follow_token(no, named, now);
        }
        self.claim_apart(no, now);
        self.hold_again(no, now);
        self.attach(no, pending, true, now);
    }

    /// Refuses a CONNECT.
    pub(in crate::shard) fn refuse_connect(&mut self, id: ConnId, reason: ReasonCode, now: Now) {
        self.shared.counters.connect_refused(reason.name());
        self.raise_connack(id, reason);
        if let (ReasonCode::NotAuthorized | ReasonCode::BadUserNameOrPassword, Some(conn)) =
            (reason, self.conns.get(&id))
        {
            let client_id = conn.client.as_ref().map(|client| logged(&client.client_id));
            tracing::info!(client_id, peer = %conn.peer, cause = reason.name(), "client refused");
        }
        self.disconnect(id, reason, now);
    }

    /// Ends an earlier CONNECT of the same client that still waits for the homes.
    fn give_up_earlier(&mut self, client: &ClientKey, now: Now) {
        let ticket = self.seeking.get(client).copied();
        if ticket.is_some_and(|ticket| {
            matches!(self.lookups[&ticket], Lookup::Confirm(_) | Lookup::ConfirmAgain(_))
        }) {
            // There is a session already, with the connection that waits.
            return;
        }
        if let Some(Lookup::Resume(pending) | Lookup::Again(pending)) =
            ticket.and_then(|ticket| self.take_lookup(ticket))
        {
            self.disconnect(pending.conn, ReasonCode::SessionTakenOver, now);
        }
    }

    /// Ends the connection that serves, or waits for, a session of this node [MQTT-3.1.4-3].
    pub(in crate::shard) fn take_over_here(&mut self, no: SessionNo, now: Now) {
        let Some(session) = self.sessions.get(&no) else { return };
        let waiting = session.pending.as_ref().map(|pending| pending.conn);
        for conn in session.conn.into_iter().chain(waiting) {
            self.disconnect(conn, ReasonCode::SessionTakenOver, now);
        }
    }

    /// The next number for a question to the hub.
    pub(in crate::shard) fn number(&mut self) -> u64 {
        self.next_number += 1;
        self.next_number - 1
    }
}

impl Conn {
    /// Whether the connection has no CONNACK yet.
    pub(in crate::shard) fn is_waiting(&self) -> bool {
        self.session().is_none()
    }
}
