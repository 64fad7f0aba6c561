//! Offers a session to another node before redirecting its client there.
//!
//! ```text
//!  source                                       target, before the client arrives
//!     │ ── Offer ──────────────────────────────▶ │  asks the registry, claims, stores the claim:
//!     │                                          │  as if the client had connected and left
//!     │ ◀───────────────────────────── Takeover ─┤
//!     │  seals; redirects the client             │
//!     │ ── Sealed, Entries … ──────────────────▶ │  holds it offline; serves the client at once
//! ```
//!
//! From the claim on, this is an ordinary handover. The client may stay away, return or go to a
//! third node, as any client may, and the node it connects to serves the session. Until the claim
//! arrives, the source serves the client as usual. An offer is never withdrawn: the source answers
//! a claim however late it comes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use verge_broker_types::ids::SessionNo;
use verge_mesh_proto::crdt::sessions::RegistryEntry;
use verge_mesh_proto::handover::{Body, HandoverFrame, Offer, Refusal, SealedHeader};
use verge_model::{Claim, ClientKey, Millis, NodeKey, Now, UnixMillis};

use super::machine::MoveEvent;
use super::segment::Segment;
use super::state::Pace;
use crate::leases::holdings::Hold;
use crate::mail::HubMail;
use crate::places::Target;
use crate::shard::api::{ConnId, Output};
use crate::shard::session::connect::PendingConnect;
use crate::shard::session::will::SessionWill;
use crate::shard::{Lookup, Shard, Timer};

/// Sessions that are offered at once: half of what a roadside unit takes.
const OFFERED_MAX: usize = 32;

/// Most of this node's own sessions that wait. Replicas offer the others again.
const OWN_MAX: usize = 65_536;

/// How long peers keep this node's messages for the owner of a lost segment to fetch.
const RECOVERY: Duration = Duration::from_secs(2);

/// How long a node may take to claim: the longest look-up, and some commits and round trips.
const CLAIM_WAIT: Duration = Duration::from_secs(4);

/// How long a client that was sent here may take to come before its Will is published, if that asks for
/// less: a handshake on a bad radio link, and a second try.
const ARRIVAL: Duration = Duration::from_secs(10);

/// The connection of a client that was here for no time at all. Drivers do not count so far.
const NOBODY: ConnId = ConnId(u64::MAX);

/// Sessions that others were asked to claim.
#[derive(Debug, Default)]
pub(in crate::shard) struct Offers {
    out: BTreeMap<SessionNo, Out>,
    /// Sessions of this node's earlier disk that wait for their turn to be claimed.
    own: BTreeMap<ClientKey, Offered>,
    /// When another node was last told that a segment is lost.
    pub(super) lost_at: Option<Millis>,
}

#[derive(Debug)]
struct Out {
    next: Target,
    until: Millis,
}

/// A session that another node offers.
#[derive(Debug)]
pub(in crate::shard) struct Offered {
    pub(in crate::shard) client: ClientKey,
    /// The claim under which that node has it.
    fragment: Claim,
    offer: Offer,
    /// At a unit.
    _lease: Option<Hold>,
}

impl Offered {
    /// Tells the node that has the session to offer it elsewhere.
    pub(super) fn decline(self, shard: &mut Shard) {
        let (Self { client, fragment, .. }, body) = (self, Body::Refused(Refusal::Busy));
        let frame = HandoverFrame { client, fragment, claim: Claim::default(), body }.encode();
        shard.send_handover(fragment.node, frame);
    }
}

impl Offers {
    /// Whether no more may be offered now.
    pub(super) fn is_full(&self) -> bool {
        self.out.len() >= OFFERED_MAX
    }

    /// Whether the session is offered to somebody.
    pub(super) fn contains(&self, no: SessionNo) -> bool {
        self.out.contains_key(&no)
    }

    /// How many are.
    pub(super) fn len(&self) -> usize {
        self.out.len()
    }
}

/// The side that has the session.
impl Shard {
    /// Offers a session to a node; its client hears of it when that node has claimed it.
    pub(super) fn offer(&mut self, no: SessionNo, next: Target, now: Now) {
        let Some(session) = self.sessions.get(&no) else { return };
        let away = session.disconnected_at.at().filter(|_| session.conn.is_none());
        let away = away.map_or(0, |since| now.wall.since(since).as_secs());
        let offer = Offer {
            session_expiry_secs: session.expiry_secs,
            protocol_version: session.protocol_version,
            away_secs: u32::try_from(away).unwrap_or(u32::MAX),
        };
        let (client, fragment) = (session.client.clone(), session.claim);
        if self.shared.leaves.may_be_leaf() {
            self.shared.leases.holdings.note_leaving(&client);
        }
        let (to, claim) = (next.node, Claim::default());
        let frame = HandoverFrame { client, fragment, claim, body: Body::Offer(offer) }.encode();
        let until = now.mono + CLAIM_WAIT;
        self.offers.out.insert(no, Out { next, until });
        self.timers.set(until, Timer::Offer(no));
        self.shared.counters.offered(1);
        self.send_handover(to, frame);
    }

    /// Another node claims a session: where its client is to be told to go, if that node was asked to.
    pub(super) fn claimed_by(&mut self, no: SessionNo, node: NodeKey) -> Option<Target> {
        let out = self.offers.out.remove(&no)?;
        self.timers.cancel(out.until, Timer::Offer(no));
        (out.next.node == node).then(|| {
            self.shared.counters.offer_taken(1);
            out.next
        })
    }

    /// A node does not take a session now.
    pub(in crate::shard) fn offer_refused(&mut self, from: NodeKey, client: &ClientKey, now: Now) {
        let asked =
            |no: &SessionNo| self.offers.out.get(no).is_some_and(|out| out.next.node == from);
        let Some(no) = self.open_of(client).filter(asked) else { return };
        if let Some(out) = self.offers.out.remove(&no) {
            self.timers.cancel(out.until, Timer::Offer(no));
        }
        self.offer_failed(no, from, now);
    }

    /// A node that was asked has not claimed in time.
    pub(in crate::shard) fn offer_timeout(&mut self, no: SessionNo, now: Now) {
        if let Some(out) = self.offers.out.remove(&no) {
            self.offer_failed(no, out.next.node, now);
        }
    }
}

/// Claims more sessions of this node's earlier disk, and tells the hub how many are not back yet.
pub(in crate::shard) fn claim_own_sessions(shard: &mut Shard, now: Now) {
    while shard.seeking.len() < shard.config.handovers_max.div_ceil(2)
        && let Some((client, offered)) = shard.offers.own.pop_first()
    {
        let is_wanted = shard.found(&client, now).is_none()
            || begun_beside(shard, &client, offered.fragment).is_some();
        if is_wanted && !shard.seeking.contains_key(&client) {
            let ticket = shard.number();
            shard.ask_registry(ticket, Lookup::Offered(Box::new(offered)), now);
        }
    }
    let is_own = |log: Claim| log.node == shard.config.node;
    let claimed = shard
        .sessions
        .values()
        .filter(|it| !it.is_sealed() && it.moving.claiming().is_some_and(is_own));
    let sought = shard
        .lookups
        .values()
        .filter(|it| matches!(it, Lookup::Offered(it) if is_own(it.fragment)));
    let count = shard.offers.own.len()
        + claimed.count()
        + sought.count()
        + usize::from(shard.offers.lost_at.is_some_and(|at| now.mono < at + RECOVERY));
    shard.turn.outputs.push_back(Output::Hub(HubMail::UnclaimedSessions(count)));
}

/// The session that was begun here, while nobody could be asked, beside a segment of this node's earlier disk.
fn begun_beside(shard: &Shard, client: &ClientKey, fragment: Claim) -> Option<SessionNo> {
    let no = shard.open_of(client).filter(|_| fragment.node == shard.config.node)?;
    shard.sessions.get(&no)?.entry.as_ref()?.is_unasked().then_some(no)
}

/// Joins that session with the earlier one, as two sessions of a partition are joined.
fn merge_own(shard: &mut Shard, no: SessionNo, fragment: Claim, earlier: RegistryEntry, now: Now) {
    let Some(session) = shard.sessions.get_mut(&no) else { return };
    let is_later = fragment > session.claim;
    if earlier.owner_claim() > fragment.max(session.claim) {
        // Its client has been elsewhere since, and that owner is heard of by the usual way.
        return;
    }
    session.say_all();
    if let Some(Err(error)) = session.entry.as_mut().map(|entry| entry.merge(earlier)) {
        return tracing::warn!(%error, "a session's registry entry was not merged");
    }
    if is_later {
        shard.claim_beyond(no, fragment, now);
    }
    shard.adopt_subscriptions(no, now);
    shard.put_registry(no);
    shard.turn.promise(shard.config.promise);
}

/// The side that takes the session.
impl Shard {
    /// Another node will send the client of a session here.
    pub(in crate::shard) fn handle_offer(
        &mut self,
        from: NodeKey,
        client: ClientKey,
        fragment: Claim,
        offer: Offer,
        now: Now,
    ) {
        let holdings =
            self.shared.leaves.may_be_leaf().then(|| Arc::clone(&self.shared.leases.holdings));
        let offered = |client: ClientKey| {
            let _lease = holdings.map(|it| it.hold_offer(&client));
            Offered { client, fragment, offer, _lease }
        };
        // Clients that are here already come first.
        let busy = self.seeking.len() >= self.config.handovers_max.div_ceil(2);
        if busy && fragment.node == self.config.node && self.offers.own.len() < OWN_MAX {
            self.offers.own.insert(client.clone(), offered(client));
            return;
        }
        let is_here =
            self.found(&client, now).is_some() && begun_beside(self, &client, fragment).is_none();
        if busy || self.takes_nobody() || is_here {
            let body = Body::Refused(Refusal::Busy);
            let frame = HandoverFrame { client, fragment, claim: Claim::default(), body }.encode();
            return self.send_handover(from, frame);
        }
        if self.seeking.contains_key(&client) {
            return;
        }
        let ticket = self.number();
        self.ask_registry(ticket, Lookup::Offered(Box::new(offered(client))), now);
    }

    /// The registry replicas of a session that is offered said who has it: it is claimed, unless it has gone on.
    pub(in crate::shard) fn take_offered(
        &mut self,
        offered: Offered,
        entry: Option<Box<RegistryEntry>>,
        now: Now,
    ) {
        let Offered { client, fragment, offer, _lease } = offered;
        if let Some(no) = self.found(&client, now).and(begun_beside(self, &client, fragment)) {
            return entry.into_iter().for_each(|entry| merge_own(self, no, fragment, *entry, now));
        }
        let mut entry = entry.unwrap_or_else(|| Box::new(RegistryEntry::new(fragment, false)));
        let later = self.sealed_of(&client).max(self.pointers.get(&client));
        let gone_on = entry.owner_claim().max(later.unwrap_or_default()) > fragment;
        if gone_on || self.takes_nobody() || self.found(&client, now).is_some() {
            return;
        }
        entry.claim(fragment, entry.owner.val.clean);
        let expiry_secs = match self.config.session_expiry_secs_max {
            Some(max) => Some(offer.session_expiry_secs.map_or(max, |secs| secs.min(max))),
            None => offer.session_expiry_secs,
        };
        let pending = PendingConnect {
            conn: NOBODY,
            client: client.clone(),
            clean_start: false,
            expiry_secs,
            version: offer.protocol_version,
            will: None,
            token: None,
            deadline: now.mono,
            may_be_older: false,
        };
        self.resume_from(pending, Some(entry), now);
        let Some(no) = self.open_of(&client) else { return };
        let is_arriving = |no| self.sessions.get(&no).is_some_and(|it| it.moving.is_importing());
        self.unvisited.insert(no, is_arriving);
        let Some(session) = self.sessions.get_mut(&no) else { return };
        session.pending = None;
        session.moving.change().state.apply(MoveEvent::Offered);
        if offer.away_secs == 0 {
            self.holds.note_redirected(no, now.mono);
        }
        self.park(no, now);
        let Some(session) = self.sessions.get_mut(&no) else { return };
        let away = Duration::from_secs(u64::from(offer.away_secs));
        session.disconnected_at =
            UnixMillis(now.wall.0.saturating_sub(1_000 * u64::from(offer.away_secs))).into();
        session.expires_due = session
            .expiry_secs
            .map(|secs| {
                let left = Duration::from_secs(u64::from(secs)).saturating_sub(away);
                now.mono + left
            })
            .into();
        self.turn.put_session(session);
        self.arm(no);
    }

    /// The client of a session comes while an older segment is still on its way: that goes first, as if the
    /// segment had begun to come with the client.
    pub(in crate::shard) fn hold_again(&mut self, no: SessionNo, now: Now) {
        let hold = now.mono + self.config.handover_hold;
        let Some(session) = self.sessions.get_mut(&no) else { return };
        let comes = |log: &Segment| !log.import.is_asking() && !log.import.is_caught_up();
        if session.moving.segments.values().any(|log| comes(log)) {
            let moves = session.moving.change();
            (moves.hold_until, moves.pace) = (Some(hold), Pace::default());
            session.hold();
        }
    }

    /// What a session was that came before its client: its Will is this node's to publish, should the
    /// client not come.
    pub(super) fn take_will(&mut self, no: SessionNo, header: &SealedHeader, now: Now) {
        let Some(session) = self.sessions.get_mut(&no).filter(|s| s.moving.state.is_offered())
        else {
            return;
        };
        session.moving.change().state.apply(MoveEvent::WillTaken);
        if session.conn.is_some() || session.pending.is_some() {
            return;
        }
        let Some(will) = &header.will else { return };
        match SessionWill::from_record(will) {
            Ok(will) => {
                let delay = will.delay_secs.min(session.expiry_secs.unwrap_or(u32::MAX));
                let wait = Duration::from_secs(u64::from(delay)).max(ARRIVAL);
                session.will = Some(Box::new(will));
                session.will_due = (now.mono + wait).into();
            }
            Err(error) => tracing::warn!(%error, "the Will of an offered session was not read"),
        }
        self.tell_will(no);
        self.arm(no);
    }
}
