//! Redirects vehicles to the nearest node.
//!
//! A client that reports its position ([`POSITION`](verge_model::wire::POSITION)) and opts in
//! ([`STEERED`]) is redirected once another node has been nearer, by more than a margin, for some
//! time. That node has claimed the session by then ([`offer`](crate::shard::handover::offer)), so
//! the CONNECT there does not wait. A client that returns anyway is left alone for a while, since
//! it knows its radio conditions best.

use std::sync::Arc;
use std::time::Duration;

use rustc_hash::FxHashMap;
use verge_model::{ClientKey, Millis, NodeKey, Now, Point};
use verge_mqtt_proto::Connect;

use super::redirect::entrance_of;
use crate::mail::HubMail;
use crate::places::surroundings::{Lookout, Purpose, Surrounding};
use crate::shard::Shard;
use crate::shard::api::{ConnId, Output};

/// The user property (3.1.2.11.8) of CONNECT by which a 5.0 client says that it goes where a Server
/// Reference sends it, whatever its value.
pub const STEERED: &str = "verge-steer";

/// Clients remembered as sent on; beyond it, those whose time is over are forgotten first, and then no
/// more are sent for a while.
const SENT_MAX: usize = 16_384;

/// When a client is sent to another node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SteeringTerms {
    /// By how many metres another node must be nearer.
    pub margin_m: u32,
    /// For how long it must have been.
    pub dwell: Duration,
    /// How long a client that came back is left alone.
    pub rest: Duration,
}

/// Clients of this shard that are steered.
#[derive(Debug, Default)]
pub(in crate::shard) struct Steering {
    /// Connections of clients that ask for it.
    asked: FxHashMap<ConnId, Steered>,
    /// Those of them that said where they are in this turn.
    moved: Vec<ConnId>,
    /// Clients that were sent on, and until when they are left alone if they come back.
    sent: FxHashMap<ClientKey, Millis>,
}

#[derive(Debug)]
struct Steered {
    /// The node that is nearer than this one, and since when.
    nearer: Option<(NodeKey, Millis)>,
    not_before: Millis,
}

impl Steering {
    pub(super) fn has_asked(&self, id: ConnId) -> bool {
        self.asked.contains_key(&id)
    }

    /// A client said where it is.
    pub(in crate::shard) fn moved(&mut self, id: ConnId) {
        if self.asked.contains_key(&id) {
            self.moved.push(id);
        }
    }

    /// A connection ended.
    pub(in crate::shard) fn forget(&mut self, id: ConnId) {
        self.asked.remove(&id);
    }
}

impl Shard {
    /// A client that connects may ask to be steered.
    pub(in crate::shard) fn ask_steering(
        &mut self,
        id: ConnId,
        client: &ClientKey,
        connect: &Connect<'_>,
    ) {
        let asks = connect.properties.user_properties.get(STEERED).is_some();
        if !asks {
            return;
        }
        let not_before = self.steering.sent.get(client).copied().unwrap_or_default();
        self.steering.asked.insert(id, Steered { nearer: None, not_before });
    }

    /// Sends those on who have moved away.
    pub(in crate::shard) fn steer(&mut self, now: Now) {
        if self.steering.moved.is_empty() {
            return;
        }
        for id in std::mem::take(&mut self.steering.moved) {
            if self.steers(id, now).is_none()
                && let Some(steered) = self.steering.asked.get_mut(&id)
            {
                steered.nearer = None;
            }
        }
    }

    /// Looks whether a client is nearer to another node, and sends it there if it has been for long
    /// enough; nothing if it is not.
    fn steers(&mut self, id: ConnId, now: Now) -> Option<()> {
        let terms = self.config.terms.steering?;
        let steered = self.steering.asked.get(&id).filter(|one| one.not_before <= now.mono)?;
        let conn = self.conns.get(&id)?;
        let (no, client) = (conn.session()?, conn.client.as_ref()?);
        let at = self.positions.of(id)?;
        let (client, nearer) = (client.clone(), steered.nearer);
        let entrance = entrance_of(conn, &self.shared.places)?;
        // Once another node seems nearer, it must be known to take clients now.
        let purpose = if nearer.is_some() { Purpose::Redirect } else { Purpose::Compare };
        let around = self.look_around(at, purpose, now);
        let (places, more) = (&self.shared.places, around.as_ref().map(|it| &it.nodes[..]));
        let next = places.steering_target(&client, &entrance, at, more.unwrap_or_default());
        let is_told = |node| more.is_none() && !places.knows_destination(node);
        if nearer.is_some_and(|(node, _)| is_told(node)) {
            return Some(());
        }
        let next = next?;
        // A node without a position gives its clients to any that has them in range.
        let range_m = f64::from(places.node_range_m()) + f64::from(terms.margin_m);
        let here = places.distance_from_here(at.degrees()).unwrap_or(range_m);
        let there = next.distance_m? + f64::from(terms.margin_m);
        let is_current = nearer.is_some() || places.knows_destination(next.node);
        let since = match nearer {
            _ if there >= here => return None,
            Some((node, since)) if node == next.node => since,
            Some(_) | None => now.mono,
        };
        let steered = self.steering.asked.get_mut(&id)?;
        steered.nearer = Some((next.node, since));
        let waits = !is_current || now.mono.since(since) < terms.dwell || self.offers.is_full();
        if waits || self.takes_nobody() || !self.notes_sent(client, terms.rest, now) {
            return Some(());
        }
        let durable = self.sessions.get(&no).is_some_and(|session| session.is_durable());
        if !durable {
            self.shared.counters.steered(1);
            self.send_to(id, next.reference.as_deref(), now);
        } else if self.can_be_offered(no) {
            self.shared.counters.steered(1);
            self.offer(no, next, now);
        }
        Some(())
    }

    /// What the server of this leaf has said of the nodes around a position. It is asked if need be.
    fn look_around(&mut self, at: Point, purpose: Purpose, now: Now) -> Option<Arc<Surrounding>> {
        match self
            .shared
            .leaves
            .is_leaf()
            .then(|| self.shared.places.look_around(at, purpose, now.mono))?
        {
            Lookout::Known(answer) => return Some(answer),
            Lookout::Ask => self.turn.outputs.push_back(Output::Hub(HubMail::Locate(at))),
            Lookout::Awaited | Lookout::Unknown => {}
        }
        None
    }

    /// Notes that a client is sent on; false if too many are remembered.
    fn notes_sent(&mut self, client: ClientKey, rest: Duration, now: Now) -> bool {
        let sent = &mut self.steering.sent;
        if sent.len() >= SENT_MAX {
            sent.retain(|_, until| *until > now.mono);
        }
        let room = sent.len() < SENT_MAX;
        if room {
            sent.insert(client, now.mono + rest);
        }
        room
    }
}
