//! Drains a node: gradually moves its clients and sessions to other nodes.
//!
//! Connected clients go first, spread evenly over a period to avoid a connection storm. Offline
//! sessions follow as fast as other nodes accept them. The shard
//! [offers](crate::shard::handover::offer) a session before it redirects the client, but redirects
//! a client whose session ends with its connection as soon as it has taken its backlog. It also
//! redirects clients that connect meanwhile. A session that no node accepts stays here: it is served while this node runs, remains
//! on disk otherwise, and is pulled by the node that its client next connects to.

use std::collections::VecDeque;
use std::time::Duration;

use verge_broker_types::ids::{SessionNo, ShardIndex};
use verge_model::wire::POSITION;
use verge_model::{ClientKey, Millis, NodeKey, Now};
use verge_mqtt_proto::{Connect, ReasonCode};
use verge_storage::key::OpenKey;
use verge_storage::{Family, Key as _, KeyRange};

use crate::parked::Counted;
use crate::shard::api::{ConnId, ShardConfig};
use crate::shard::connection::Phase;
use crate::shard::subscribe::dormant;
use crate::shard::{Session, Shard, Timer};
use crate::shared::NodeShared;

/// How often the next ones are told.
const TICK: Duration = Duration::from_millis(20);

/// For each client that is connected, how long telling all takes at most: other nodes accept more
/// than a hundred in a second.
const TELL_EACH: Duration = Duration::from_millis(10);

/// Stored sessions looked at in one tick, at most: some milliseconds' work.
const STORED_AT_ONCE: usize = 64;

/// How long a node that did not take a session is asked for no other.
const REST: Duration = Duration::from_secs(1);

/// A client whose backlog cannot move is redirected once it has acknowledged nothing for so long.
const BACKLOG_STALLED: Duration = Duration::from_secs(2);

/// Nodes that rest, at most: the last ones that refused.
const RESTING_MAX: usize = 16;

/// How a node is emptied.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DrainPlan {
    /// Over which time its connected clients are told to go, at most: a few are told sooner.
    pub over: Duration,
    /// Whether the node goes down afterwards: Wills of clients whose sessions end are left to others.
    pub ends: bool,
}

/// How far a shard is emptied.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct DrainView {
    /// Whether it is being emptied.
    pub on: bool,
    /// Clients that are still served.
    pub connected: u64,
    /// Sessions that are still this node's.
    pub sessions: u64,
    /// Those of them that another node was asked to claim.
    pub offered: u64,
    /// Logs of sessions that were given away, which their new owners do not have whole yet.
    pub leaving: u64,
    /// Sessions that were given away since it began.
    pub moved: u64,
    /// Clients whose sessions ended with their connections, and who were told where to go.
    pub told: u64,
    /// Whether every session was offered, and none is waited for.
    pub through: bool,
    /// Whether no other node takes clients now.
    pub alone: bool,
}

impl DrainView {
    /// Of two shards together.
    #[must_use]
    pub fn with(self, other: Self) -> Self {
        Self {
            on: self.on || other.on,
            connected: self.connected + other.connected,
            sessions: self.sessions + other.sessions,
            offered: self.offered + other.offered,
            leaving: self.leaving + other.leaving,
            moved: self.moved + other.moved,
            told: self.told + other.told,
            through: self.through && other.through,
            alone: self.alone && other.alone,
        }
    }
}

/// What a shard that is emptied has still to do; nothing if it is not.
#[derive(Debug, Default)]
pub(in crate::shard) struct Drain {
    plan: Option<DrainPlan>,
    /// A tick takes it out while it runs.
    progress: Option<Box<Draining>>,
}

#[derive(Debug)]
struct Draining {
    /// See [`DrainPlan::over`].
    over: Duration,
    began: Millis,
    /// Connections that were there when it began, and were not told. As many as there were, since
    /// nobody is let in.
    connected: VecDeque<ConnId>,
    /// How many there were.
    total: usize,
    /// Clients whose stored sessions are offered next.
    stored: VecDeque<ClientKey>,
    /// Where the next of them are read.
    unread: Option<KeyRange>,
    /// Nodes that did not take a session a moment ago.
    resting: VecDeque<(NodeKey, Millis)>,
    /// Sessions that went to other nodes.
    moved: u64,
    /// Clients that were told to go although no node had their session.
    told: u64,
}

impl Drain {
    /// While the node is drained, whether it stops afterwards.
    pub(in crate::shard) fn stops(&self) -> Option<bool> {
        self.plan.map(|plan| plan.ends)
    }

    /// Whether the node takes nobody any more.
    pub(in crate::shard) fn is_on(&self) -> bool {
        self.plan.is_some()
    }

    /// Whether the node goes down when it is empty.
    pub(in crate::shard) fn ends(&self) -> bool {
        self.stops() == Some(true)
    }

    /// How long a sealed segment keeps its routes for QoS 0 in transit. A drain waits for that.
    pub(super) fn linger(&self, config: &ShardConfig) -> Duration {
        let longest = if self.is_on() { config.handover_hold } else { Duration::MAX };
        config.handover_linger.min(longest)
    }

    /// A session was given away.
    pub(super) fn note_moved(&mut self) {
        if let Some(draining) = &mut self.progress {
            draining.moved += 1;
        }
    }
}

impl Draining {
    /// How many of the connected should have been told by now.
    fn due(&self, now: Millis) -> usize {
        let few = TELL_EACH * u32::try_from(self.total).unwrap_or(u32::MAX);
        let over = self.over.min(few).max(TICK).as_millis();
        let passed = (now.since(self.began) + TICK).as_millis();
        let due = (self.total as u128 * passed).div_ceil(over);
        usize::try_from(due).unwrap_or(usize::MAX).min(self.total)
    }

    fn rests(&self) -> Vec<NodeKey> {
        self.resting.iter().map(|(node, _)| *node).collect()
    }

    /// The nodes to which no stored session moves.
    fn unfit(&self, shared: &NodeShared) -> Vec<NodeKey> {
        [self.rests(), shared.custody.smaller.read().clone()].concat()
    }

    fn is_through(&self) -> bool {
        self.connected.is_empty() && self.stored.is_empty() && self.unread.is_none()
    }
}

/// Whether the client is taking queued messages that no other member of a group could have instead.
fn takes_backlog(session: &Session, now: Now) -> bool {
    let queue = &session.outbound;
    queue.len() > queue.inflight_len()
        && queue.front().is_none_or(|next| next.share.is_none())
        && queue.last_progress().is_some_and(|at| now.mono < at + BACKLOG_STALLED)
}

impl Shard {
    /// Whether neither clients nor sessions are taken.
    pub(in crate::shard) fn takes_nobody(&self) -> bool {
        self.shutting_down || self.drain.is_on()
    }

    /// Begins to empty the shard, or ends it.
    pub(in crate::shard) fn set_drain(&mut self, plan: Option<DrainPlan>, now: Now) {
        self.drain.plan = plan;
        let Some(plan) = plan else {
            self.drain.progress = None;
            return;
        };
        if let Some(draining) = &mut self.drain.progress {
            draining.over = plan.over;
            return;
        }
        let mut connected: Vec<ConnId> = self.conns.values().map(|conn| conn.id).collect();
        connected.sort_unstable();
        self.drain.progress = Some(Box::new(Draining {
            over: plan.over,
            began: now.mono,
            total: connected.len(),
            connected: connected.into(),
            stored: VecDeque::new(),
            unread: Some(KeyRange::all()),
            resting: VecDeque::new(),
            moved: 0,
            told: 0,
        }));
        self.timers.set(now.mono, Timer::Drain);
        self.tenants.note_drain();
        let until = now.mono + self.drain.linger(&self.config);
        for no in Vec::from_iter(self.sealed.iter().map(|(_, no)| *no)) {
            if let Some(sealed) = self.sessions.get_mut(&no).and_then(|it| it.sealed_mut()) {
                sealed.linger_until = sealed.linger_until.min(until);
            }
            self.arm(no);
        }
    }

    /// Tells the next ones.
    pub(in crate::shard) fn drain_timeout(&mut self, now: Now) {
        let Some(mut draining) = self.drain.progress.take() else { return };
        draining.resting.retain(|(_, until)| *until > now.mono);
        self.drain_connected(&mut draining, now);
        if draining.connected.is_empty() {
            self.drain_stored(&mut draining, now);
        }
        self.drain.progress = Some(draining);
        self.timers.set(now.mono + TICK, Timer::Drain);
    }

    fn drain_connected(&mut self, draining: &mut Draining, now: Now) {
        let due = draining.due(now.mono);
        // Those that cannot go now are looked at again in the next tick.
        for _ in 0..draining.connected.len() {
            let gone = draining.total.saturating_sub(draining.connected.len());
            if gone >= due || self.offers.is_full() {
                break;
            }
            let Some(id) = draining.connected.pop_front() else { break };
            if !self.sends_on(id, draining, now) {
                draining.connected.push_back(id);
            }
        }
    }

    /// Sends a client to another node, or begins to; false if it cannot go now.
    fn sends_on(&mut self, id: ConnId, draining: &mut Draining, now: Now) -> bool {
        let Some(conn) = self.conns.get(&id) else { return true };
        let (no, client) = match (conn.phase, &conn.client) {
            (Phase::Serving(no), Some(client)) => (no, client.clone()),
            // It is turned away when it says who it is.
            (Phase::Fresh, _) => return true,
            (Phase::Authenticating | Phase::Waiting | Phase::Serving(_), _) => return false,
        };
        if self.stays_for_restart(no) && !self.steering.has_asked(id) {
            return true;
        }
        let is_durable = self.sessions.get(&no).is_some_and(|session| session.is_durable());
        let excluded = if is_durable { draining.unfit(&self.shared) } else { draining.rests() };
        let next = self.target_of((id, &client), self.positions.of(id), &excluded);
        let Some(next) = next else { return false };
        if self.can_be_offered(no) {
            self.offer(no, next, now);
        } else if is_durable || self.sessions.get(&no).is_some_and(|it| takes_backlog(it, now)) {
            return false;
        } else {
            draining.told += 1;
            self.send_to(id, next.reference.as_deref(), now);
        }
        true
    }

    fn drain_stored(&mut self, draining: &mut Draining, now: Now) {
        for _ in 0..STORED_AT_ONCE {
            if self.offers.is_full() {
                return;
            }
            let Some(client) = draining.stored.pop_front() else {
                match draining.unread.take() {
                    Some(range) => self.read_stored(draining, range),
                    None => return,
                }
                continue;
            };
            let Some(no) = self.found(&client, now) else { continue };
            if self.stays_for_restart(no) {
                continue;
            }
            let next =
                self.shared.places.drain_target(&client, None, None, &draining.unfit(&self.shared));
            let away = self.sessions.get(&no).is_some_and(|session| session.conn.is_none());
            match next.filter(|_| away && self.can_be_offered(no)) {
                Some(next) => self.offer(no, next, now),
                // Nobody takes it now, or it is on its way between nodes: in a while.
                None if away && !self.offers.contains(no) => {
                    draining.stored.push_back(client);
                    return;
                }
                None => {}
            }
        }
    }

    /// Reads the next clients that have a stored session of this shard.
    fn read_stored(&self, draining: &mut Draining, range: KeyRange) {
        let page = match self.shared.store().scan(Family::Client, &range, STORED_AT_ONCE) {
            Ok(page) => page,
            Err(error) => {
                self.shared.parked.add(Counted::Unread, 1);
                return tracing::error!(%error, "stored sessions cannot be read, and stay here");
            }
        };
        let clients = page.rows.iter().filter_map(|(key, _)| OpenKey::decode(key).ok());
        let count = self.config.count;
        let here = |client: &ClientKey| ShardIndex::of(client, count) == self.config.index;
        draining.stored.extend(clients.map(|OpenKey(client)| client).filter(here));
        draining.unread = page.rest;
    }

    /// Whether a session can go to another node now: it outlives its connection, and is not on its
    /// way already.
    pub(super) fn can_be_offered(&self, no: SessionNo) -> bool {
        self.sessions.get(&no).is_some_and(|session| {
            let still =
                session.moving.claiming().is_none() && session.moving.superseded().is_none();
            let here = !session.is_sealed() && session.pending.is_none();
            session.is_durable() && still && here && !self.offers.contains(no)
        })
    }

    /// Whether a session must be here when the node is back, for what is published before its client is.
    fn stays_for_restart(&self, no: SessionNo) -> bool {
        let is_tied = |it: &Session| it.is_durable() && it.wanted().any(dormant::is_local);
        self.shared.departure.is_restart() && self.sessions.get(&no).is_some_and(is_tied)
    }

    /// A node did not take a session: another one is asked.
    pub(super) fn offer_failed(&mut self, no: SessionNo, by: NodeKey, now: Now) {
        self.shared.counters.offer_refused(1);
        let Some(session) = self.sessions.get(&no) else { return };
        let Some(draining) = &mut self.drain.progress else { return };
        if draining.resting.len() >= RESTING_MAX {
            draining.resting.pop_front();
        }
        draining.resting.push_back((by, now.mono + REST));
        match session.conn {
            Some(conn) => draining.connected.push_back(conn),
            None => draining.stored.push_back(session.client.clone()),
        }
    }

    /// Answers a CONNECT while the node is being emptied or stops: where else to go, or to come again.
    pub(in crate::shard) fn turn_away(&mut self, id: ConnId, connect: &Connect<'_>, now: Now) {
        let client = ClientKey::anonymous(connect.client_id);
        self.ask_steering(id, &client, connect);
        if self.shutting_down {
            return self.send_away(id, now);
        }
        let said = connect.properties.user_properties.get(POSITION);
        let next = self.target_of((id, &client), said.and_then(|said| said.parse().ok()), &[]);
        let has_elsewhere = next.is_some() || self.config.terms.server_reference.is_some();
        if has_elsewhere || self.is_closed_silently(id) {
            self.shared.counters.connect_refused(ReasonCode::UseAnotherServer.name());
            self.send_to(id, next.and_then(|next| next.reference).as_deref(), now);
        } else {
            self.refuse_connect(id, ReasonCode::ConnectionRateExceeded, now);
        }
    }

    /// How far the shard is emptied.
    pub(in crate::shard) fn drain_view(&self) -> DrainView {
        let draining = self.drain.progress.as_deref();
        let delays =
            |ends| self.shared.work.delays_drain(ends) || self.shared.things.delays_drain(ends);
        let has_work = self.drain.stops().is_some_and(delays);
        let smaller = self.shared.custody.smaller.read();
        let has_target = self
            .shared
            .places
            .drain_target(&ClientKey::anonymous(""), None, None, &smaller)
            .is_some()
            || self.shared.places.has_others()
                && self.sessions.values().any(|it| !it.is_durable() || it.is_sealed());
        DrainView {
            on: draining.is_some(),
            connected: self.conns.values().filter(|conn| conn.session().is_some()).count() as u64,
            sessions: self.open.len() as u64 + self.parking.parked(),
            offered: self.offers.len() as u64,
            leaving: self.sealed.len() as u64 + u64::from(has_work && self.config.index.0 == 0),
            moved: draining.map_or(0, |draining| draining.moved),
            told: draining.map_or(0, |draining| draining.told),
            through: draining.is_some_and(Draining::is_through) && self.offers.len() == 0,
            // Work queues and shadows also move to other regions.
            alone: !has_target && !delays(true),
        }
    }
}
