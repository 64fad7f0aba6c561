//! Slows publishers by not reading their sockets while a subscriber's queue is short of room
//! ([`Pressure`](crate::pressure::Pressure)).
//!
//! The subscriber's shard signals when the queue is half full and when it has room again. The
//! publisher's shard sees the signal at the next PUBLISH, and reads neither that packet nor any
//! later one until it is notified. A client whose own queue is half full is never paused, because
//! its acknowledgements use the same connection. This prevents a cycle of clients from deadlocking.
//! A message of class `safety` never pauses its publisher.
//!
//! Publishers do not wait for a subscriber that has already been silent for as long as they would
//! wait. A low-rate publisher continues for a while, since it is not what fills the queue.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use verge_broker_types::ids::{SessionNo, ShardIndex};
use verge_model::{Class, Millis, Now};
use verge_mqtt_proto::{InboundPublish, QoS};

use crate::mail::Mail;
use crate::meter::Bucket;
use crate::pressure::Slow;
use crate::shard::api::{ConnId, Output, ShardConfig};
use crate::shard::queue::give_way::GivingWay;
use crate::shard::queue::overflow::Full;
use crate::shard::queue::reject::may_reject;
use crate::shard::{Session, Shard, Timer};
use crate::shared::NodeShared;
use crate::topics::Topic;

/// How long a session that was given up is not waited for again, at least: who keeps others waiting
/// does so for a small part of the time.
const GIVEN_UP: Duration = Duration::from_secs(60);

/// Sixteenths of a queue that those who say little may fill while others wait. Of its second half five are for what
/// was under way.
const SPARE_SIXTEENTHS: u64 = 3;

/// A subscriber that takes so many messages in one `publisher_hold_max` is quick, however long its queue is.
const QUICK: usize = 4_096;

/// The longest wait for a quick subscriber or a stalled disk.
const EXCUSED_MAX: Duration = Duration::from_secs(60);

/// How long a lagging subscriber may take to reconnect, here or at another node.
pub(in crate::shard) const RECONNECT: Duration = Duration::from_secs(10);

/// Measures the progress of a lagging session.
#[derive(Debug)]
struct Lag {
    since: Millis,
    /// The length of its queue when its timer was set, and what was added after that.
    queued: usize,
}

/// Who does not keep up, and who waits, of this shard.
#[derive(Debug)]
pub(in crate::shard) struct Holds {
    /// Sessions that do not keep up; until when they are awaited, or given up at least.
    slow: BTreeMap<SessionNo, (Slow, Millis)>,
    /// What some of them were owed when memory was full, in bytes.
    owed: BTreeMap<SessionNo, usize>,
    lags: BTreeMap<SessionNo, Lag>,
    /// Sessions that lost their connection while they were awaited, and until when they are expected.
    expected: BTreeMap<SessionNo, Millis>,
    /// Sessions that came ahead of a client that was redirected here, and until when it counts as making progress.
    redirected: BTreeMap<SessionNo, Millis>,
    /// Connections that wait, by the session they wait for. Each waits once.
    held: BTreeMap<SessionNo, Vec<ConnId>>,
    /// Sessions whose queue is full.
    pub(in crate::shard) full: BTreeMap<SessionNo, Full>,
    /// Sessions that have reached half their bound, for the alarm.
    pub(in crate::shard) half_full: BTreeSet<SessionNo>,
    pub(in crate::shard) giving_way: GivingWay,
    pub(in crate::shard) started_at: Millis,
    /// Whether a full queue may be a reason to refuse a PUBLISH.
    pub(in crate::shard) rejects: bool,
    /// Messages that may still go to sessions that are awaited, whichever those are.
    spare: Bucket,
}

impl Holds {
    /// Nobody, on this shard.
    pub(in crate::shard) fn of(config: &ShardConfig, shared: &NodeShared) -> Self {
        shared.custody.set_bound(config.queue_nominal());
        let spare = config.queue_in_memory().messages_max as u64 * SPARE_SIXTEENTHS
            / 16
            / u64::from(config.count);
        // A bucket gives what it holds, which is what comes in a second, and what comes during the longest hold.
        let longest = Millis(1_000) + config.terms.publisher_hold_max;
        Self {
            slow: BTreeMap::new(),
            owed: BTreeMap::new(),
            lags: BTreeMap::new(),
            expected: BTreeMap::new(),
            redirected: BTreeMap::new(),
            held: BTreeMap::new(),
            full: BTreeMap::new(),
            half_full: BTreeSet::new(),
            giving_way: GivingWay::default(),
            started_at: Millis(0),
            rejects: may_reject(shared),
            spare: Bucket::new(spare.saturating_mul(1_000) / longest.0, 0, Millis(0)),
        }
    }

    /// Follows changed limits and topic rules.
    pub(in crate::shard) fn configure(&mut self, config: &ShardConfig, shared: &NodeShared) {
        Self { rejects: self.rejects, spare: self.spare, .. } = Self::of(config, shared);
    }

    /// Whether publishers wait for this session.
    pub(super) fn is_awaited(&self, no: SessionNo) -> bool {
        matches!(self.slow.get(&no), Some((Slow::Awaited, _)))
    }

    /// Whether this session was awaited until it lost its connection a moment ago.
    pub(super) fn is_expected(&self, no: SessionNo, now: Millis) -> bool {
        self.expected.get(&no).is_some_and(|until| now < *until)
    }

    /// Another node has offered a session whose client was still connected.
    pub(in crate::shard) fn note_redirected(&mut self, no: SessionNo, now: Millis) {
        // Session numbers ascend, so the first entry ends first.
        while let Some(first) = self.redirected.first_entry().filter(|it| *it.get() <= now) {
            first.remove();
        }
        self.redirected.insert(no, now + super::overflow::STUCK);
    }

    pub(super) fn is_redirected(&self, no: SessionNo, now: Millis) -> bool {
        self.redirected.get(&no).is_some_and(|until| now < *until)
    }

    /// A message was added to a queue that is at least half full.
    pub(in crate::shard) fn note_queued(&mut self, no: SessionNo) {
        self.lags.entry(no).and_modify(|it| it.queued += 1);
    }

    pub(in crate::shard) fn is_anyone_held(&self) -> bool {
        !self.held.is_empty()
    }

    /// Whether everybody keeps up.
    pub(in crate::shard) fn is_clear(&self) -> bool {
        self.slow.is_empty() && self.full.is_empty() && self.half_full.is_empty()
    }
}

impl Shard {
    /// The session for which a PUBLISH has to wait, if there is one.
    pub(in crate::shard) fn awaited_by(
        &mut self,
        publisher: SessionNo,
        topic: &Topic,
        publish: &InboundPublish<'_>,
        now: Now,
    ) -> Option<SessionNo> {
        let pressure = self.shared.router.pressure();
        let owed = publish.qos != QoS::AtMostOnce && topic.rules.class != Class::Safety;
        if !owed || !(pressure.is_any() || self.turn.uncommitted.is_any_full()) {
            return None;
        }
        let owed = topic.matches.locals.iter().filter(|found| found.qos != QoS::AtMostOnce);
        let mut sessions = owed.map(|found| found.session);
        let awaited = pressure.awaited(publisher, sessions.clone()).or_else(|| {
            let may_hold =
                !self.config.terms.publisher_hold_max.is_zero() && !self.is_slow(publisher);
            sessions.find(|no| may_hold && self.turn.uncommitted.is_full(*no))
        })?;
        let count = self.turn.places_of(publish.payload.len()) as u64;
        let goes_on = self.turn.intake.is_sparse()
            && !self.shared.memory.is_full()
            && self.holds.spare.take(count, now.mono);
        (!goes_on).then_some(awaited)
    }

    /// Reads no more of a client until this session has room.
    pub(in crate::shard) fn hold(&mut self, id: ConnId, no: SessionNo) {
        let Some(conn) = self.conns.get_mut(&id) else { return };
        if !std::mem::replace(&mut conn.held, true) {
            self.holds.held.entry(no).or_default().push(id);
            self.shared.router.pressure().count_held();
        }
    }

    /// Half of a session's queue is full.
    pub(in crate::shard) fn note_filling(&mut self, no: SessionNo, now: Now) {
        let longest = self.config.terms.publisher_hold_max;
        if longest.is_zero() || self.holds.slow.contains_key(&no) {
            return;
        }
        let Some(session) = self.sessions.get(&no).filter(|session| !session.is_sealed()) else {
            return;
        };
        // What is owed to a client that is away or paced waits for it, up to the bound. A paced one is listed only
        // so that its groups prefer other members.
        let is_paced = self.is_paced(session);
        let Some(conn) = session.conn.filter(|_| !is_paced || session.groups().next().is_some())
        else {
            return;
        };
        let (how, due) = match is_paced
            || self.is_silent(session, longest, now) && !self.awaits_disk(session, now)
        {
            true => (Slow::GivenUp, now.mono + GIVEN_UP),
            false => (Slow::Awaited, now.mono + longest),
        };
        self.holds.slow.insert(no, (how, due));
        self.holds.lags.insert(no, Lag { since: now.mono, queued: session.outbound.len() });
        self.timers.set(due, Timer::Slow(no));
        self.shared.router.pressure().set(no, how);
        self.free(conn);
    }

    /// Whether a session has a delivery rate, so that its queue says nothing of its client.
    pub(super) fn is_paced(&self, session: &Session) -> bool {
        session.conn.and_then(|id| self.conns.get(&id)).is_some_and(|conn| conn.is_paced())
    }

    /// Whether a client has left a message unacknowledged for so long. Who is held cannot be heard.
    pub(super) fn is_silent(&self, session: &Session, long: Duration, now: Now) -> bool {
        let conn = session.conn.and_then(|conn| self.conns.get(&conn));
        session.outbound.unacknowledged_since().is_some_and(|since| since + long <= now.mono)
            && conn.is_some_and(|conn| !conn.held)
    }

    /// Whether this node's disk may be why a session lags: QoS 2 and long queues depend on it.
    fn awaits_disk(&self, session: &Session, now: Now) -> bool {
        session.is_durable()
            && self.turn.has_stalled(self.config.terms.publisher_hold_max, now.mono)
    }

    /// If a session is awaited: the bytes that it was owed when this was first asked, which are `bytes` now.
    pub(super) fn owed_when_awaited(&mut self, no: SessionNo, bytes: usize) -> Option<usize> {
        self.holds.is_awaited(no).then(|| *self.holds.owed.entry(no).or_insert(bytes))
    }

    /// A session is owed less than before, or its connection is lost.
    pub(in crate::shard) fn note_drained(&mut self, no: SessionNo, now: Now) {
        self.note_room(no);
        let Some((how, due)) = self.holds.slow.get(&no).copied() else { return };
        let session = self.sessions.get(&no).filter(|session| !session.is_sealed());
        let hoards = |session: &Session| self.hoards(session) && !session.is_durable();
        let is_slow = session.is_some_and(|session| match how {
            Slow::Awaited => {
                session.conn.is_some() && !session.outbound.has_room() || hoards(session)
            }
            Slow::GivenUp => due > now.mono || !session.outbound.has_room(),
        });
        if is_slow {
            return;
        }
        if how == Slow::Awaited && session.is_some_and(|it| it.conn.is_none()) {
            self.holds.expected.retain(|_, until| now.mono < *until);
            self.holds.expected.entry(no).or_insert(now.mono + RECONNECT);
        }
        self.end_lag(no, due);
    }

    fn end_lag(&mut self, no: SessionNo, due: Millis) {
        self.holds.slow.remove(&no);
        self.holds.owed.remove(&no);
        self.holds.lags.remove(&no);
        self.timers.cancel(due, Timer::Slow(no));
        self.shared.router.pressure().clear(no);
        self.relieve(no);
    }

    /// A session was awaited, or given up, long enough.
    pub(in crate::shard) fn slow_timeout(&mut self, no: SessionNo, now: Now) {
        self.note_drained(no, now);
        let (Some(&(before, due)), Some(session)) =
            (self.holds.slow.get(&no), self.sessions.get(&no))
        else {
            return;
        };
        let length = session.outbound.len();
        let quick = QUICK.min(self.config.queue_messages_max.div_ceil(4));
        let Some(lag) = self.holds.lags.get_mut(&no) else { return };
        let is_quick = length + quick <= std::mem::replace(&mut lag.queued, length);
        let is_excused = before == Slow::Awaited
            && now.mono < lag.since + EXCUSED_MAX
            && !self.hoards(session)
            && (is_quick || self.awaits_disk(session, now));
        let (how, due) = match is_excused {
            true if !session.outbound.is_filling() => return self.end_lag(no, due),
            true => (Slow::Awaited, now.mono + self.config.terms.publisher_hold_max),
            false => (Slow::GivenUp, now.mono + GIVEN_UP),
        };
        self.holds.slow.insert(no, (how, due));
        self.timers.set(due, Timer::Slow(no));
        if how != before {
            self.shared.router.pressure().set(no, how);
            self.relieve(no);
            self.note_hoard(no, now);
        }
    }

    /// Nobody waits for a session any more.
    fn relieve(&mut self, no: SessionNo) {
        self.relieved(no);
        for index in (0..self.config.count).map(ShardIndex) {
            if index != self.config.index {
                let mail = Mail::Relieved(no);
                self.turn.outputs.push_back(Output::Mail { to: index, mail });
            }
        }
    }

    /// Whether a session does not keep up, or did not a moment ago.
    pub(in crate::shard) fn is_slow(&self, no: SessionNo) -> bool {
        self.holds.slow.contains_key(&no)
    }

    /// A session of some shard is waited for no longer: those who did are read again.
    pub(in crate::shard) fn relieved(&mut self, no: SessionNo) {
        for conn in self.holds.held.remove(&no).unwrap_or_default() {
            if let Some(state) = self.conns.get_mut(&conn) {
                state.held = false;
                self.turn.outputs.push_back(Output::Feed(conn));
                self.feed_streams(conn);
            }
        }
    }

    /// A connection that is held is read again, or gone.
    pub(in crate::shard) fn free(&mut self, id: ConnId) {
        if let Some(conn) = self.conns.get_mut(&id) {
            if !std::mem::take(&mut conn.held) {
                return;
            }
            self.turn.outputs.push_back(Output::Feed(id));
            self.feed_streams(id);
        }
        self.holds.held.retain(|_, conns| {
            conns.retain(|conn| *conn != id);
            !conns.is_empty()
        });
    }

    /// Panics if a documented relation between the parts does not hold.
    pub(in crate::shard) fn check_holds(&self) {
        for (no, (how, _)) in &self.holds.slow {
            assert_eq!(self.shared.router.pressure().get(*no), Some(*how));
            let session = &self.sessions[no];
            assert!(*how == Slow::GivenUp || session.conn.is_some());
            let held = session.conn.and_then(|conn| self.conns.get(&conn));
            assert!(held.is_none_or(|conn| !conn.held), "reading from a lagging client");
        }
        assert!(self.holds.owed.keys().all(|no| self.holds.slow.contains_key(no)));
        let held = self.holds.held.values().flatten();
        assert!(held.clone().all(|conn| self.conns.get(conn).is_some_and(|conn| conn.held)));
        assert_eq!(held.count(), self.conns.values().filter(|conn| conn.held).count());
    }
}
