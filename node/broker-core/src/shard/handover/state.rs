//! A session's state while it moves between nodes. It is boxed, because most sessions never move.

use std::collections::BTreeMap;
use std::ops::Deref;
use std::time::Duration;

use rustc_hash::{FxBuildHasher, FxHashMap};
use verge_model::{Claim, MessageId, Millis, Mutation, Now};
use verge_mqtt_proto::QoS;

use super::conflicts::Bids;
use super::last_values::LastValues;
use super::machine::{MoveEvent, MoveState, Registry, SegmentEvent};
use super::receipts::Receipts;
use super::segment::Segment;
use crate::shard::handover::completed::Completed;
use crate::shard::handover::doubt::Doubt;
use crate::shard::handover::reorder::Straight;
use crate::shard::handover::roaming_token::Unproven;

/// Most messages a session remembers as seen while segments of it are being merged. Beyond it a
/// message that comes by two ways is delivered twice, and counted.
const SEEN_MAX: usize = 262_144;

/// What a session keeps while segments of it are on their way. To be read as [`Moves`], which says that
/// there is nothing if nothing is kept.
#[derive(Debug, Default)]
pub(crate) struct Moving(Option<Box<Moves>>);

/// What is on its way.
#[derive(Debug)]
pub(crate) struct Moves {
    pub(super) state: MoveState,
    /// When whoever is to come for our segment is reminded, and the wait before the next time.
    pub(super) reminder: Option<(Millis, Duration)>,
    /// Older segments being pulled, by the claim they were written under. Boxed: mostly there is one, and a map has room
    /// for eleven.
    pub(super) segments: BTreeMap<Claim, Box<Segment>>,
    /// Batches under way with parts of older segments. What is in flight is not told again before them:
    /// the next incarnation must know which ids the client was told of.
    pub(super) storing: u32,
    /// When messages stop waiting for imports that come before them, unless those get on.
    pub(super) hold_until: Option<Millis>,
    /// How the imports that messages wait for get on.
    pub(super) pace: Pace,
    pub(super) seen: Seen,
    pub(super) doubt: Doubt,
    pub(super) completed: Completed,
    pub(super) bids: Bids,
    /// A session that stays has these too, for its next move.
    pub(super) receipts: Receipts,
    pub(super) last_values: LastValues,
    /// What came to this node while older segments are open.
    pub(super) straight: Straight,
    /// The question to the hub how far the session's routes are.
    pub(super) routes_token: Option<u64>,
    /// Set while nobody but its client has said that there is such a session.
    pub(super) unproven: Option<Unproven>,
    /// When a waiting CONNECT checks next whether the node of `claiming` is silent.
    pub(super) silence_check: Option<Millis>,
}

/// What a session that stays has.
static NOTHING: Moves = Moves::nothing();

impl Moving {
    /// To change what is kept, which makes the box.
    pub(super) fn change(&mut self) -> &mut Moves {
        self.0.get_or_insert_with(|| Box::new(Moves::nothing()))
    }

    /// To change what is kept, if there is any.
    pub(super) fn kept(&mut self) -> Option<&mut Moves> {
        self.0.as_deref_mut()
    }

    /// The pull of an older segment.
    pub(super) fn segment_mut(&mut self, claim: Claim) -> Option<&mut Segment> {
        self.kept()?.segments.get_mut(&claim).map(Box::as_mut)
    }

    /// Whether the message was taken before.
    pub(crate) fn has_seen(&self, id: MessageId) -> bool {
        let known = self.0.as_deref().is_some_and(|moves| moves.seen.ids.contains_key(&id));
        known && !Mutation::NoDedupe.is_on()
    }

    /// Whether every message that came is remembered.
    pub(crate) fn remembers_all(&self) -> bool {
        let seen = self.0.as_deref().map(|moves| &moves.seen);
        seen.is_some_and(|seen| seen.until.is_some() && seen.ids.len() < SEEN_MAX)
    }

    /// Remembers a message, if there is reason to; true if a row should stand for it.
    pub(crate) fn note_seen(&mut self, id: MessageId) -> bool {
        self.kept().is_some_and(|moves| moves.seen.note(id))
    }

    /// The same for a message of an older segment. A long QoS 1 backlog leaves room for those that come two ways.
    pub(super) fn note_imported(&mut self, id: MessageId, qos: QoS) -> bool {
        let has_room =
            |moves: &Moves| moves.segments.len() > 1 || moves.seen.ids.len() < SEEN_MAX / 4;
        (qos == QoS::ExactlyOnce || self.0.as_deref().is_some_and(has_room)) && self.note_seen(id)
    }

    /// Forgets a message that was handed over; true if a row stood for it.
    pub(crate) fn forget_seen(&mut self, id: MessageId) -> bool {
        self.kept().is_some_and(|moves| moves.seen.ids.remove(&id).is_some())
    }

    /// A message is owed no longer, if it is one that is remembered.
    pub(crate) fn note_completed(&mut self, id: MessageId) {
        if let Some(fate) = self.kept().and_then(|moves| moves.seen.ids.get_mut(&id)) {
            *fate = Fate::Completed;
        }
    }

    /// Messages that were taken.
    pub(crate) fn all_seen(&self) -> impl Iterator<Item = MessageId> {
        self.seen.ids.keys().copied()
    }

    /// Whether a message that was taken is known to be owed no longer.
    pub(crate) fn is_completed(&self, id: MessageId) -> bool {
        self.seen.ids.get(&id) == Some(&Fate::Completed)
    }

    /// Whether nothing is on its way: the session's header says all there is.
    pub(crate) fn is_at_rest(&self) -> bool {
        let Some(moves) = self.0.as_deref() else { return true };
        moves.is_nothing_but_doubt()
    }

    /// Gives the box back, if nothing is kept any more.
    pub(crate) fn tidy(&mut self) {
        if self.0.as_deref().is_some_and(Moves::is_nothing) {
            self.0 = None;
        }
    }
}

impl Deref for Moving {
    type Target = Moves;

    fn deref(&self) -> &Moves {
        self.0.as_deref().unwrap_or(&NOTHING)
    }
}

impl Moves {
    const fn nothing() -> Self {
        Self {
            state: MoveState::IDLE,
            reminder: None,
            segments: BTreeMap::new(),
            storing: 0,
            hold_until: None,
            pace: Pace { came: false, long: false },
            straight: Straight::new(),
            seen: Seen { ids: FxHashMap::with_hasher(FxBuildHasher), until: None },
            doubt: Doubt::none(),
            completed: Completed::new(),
            bids: Bids::NONE,
            receipts: Receipts::new(),
            last_values: LastValues::new(),
            routes_token: None,
            unproven: None,
            silence_check: None,
        }
    }

    /// The header of a segment came. If one of an earlier owner was waited for, this one decides instead.
    pub(super) fn hear_later(&mut self, log: Claim) {
        let is_awaited =
            |it: &Claim| self.segments.get(it).is_some_and(|segment| segment.state.awaits_header());
        let earlier = self.claiming().filter(|it| it.epoch < log.epoch && is_awaited(it));
        if earlier.is_some()
            && !self.state.is_deferred()
            && self.segments.get(&log).is_some_and(|it| !it.is_recovered)
        {
            self.segments
                .iter_mut()
                .for_each(|(it, segment)| segment.state.apply(SegmentEvent::awaiting(*it == log)));
            self.state.apply(MoveEvent::Redirect(log));
        }
    }

    /// The segment that was to decide is absent. If a later owner's is known, its header is asked for again and
    /// decides instead. Returns whether one is.
    pub(super) fn ask_later(&mut self, absent: Claim, now: Now) -> bool {
        let mut logs = self.segments.iter_mut().rev();
        let later = logs.find(|(log, segment)| **log > absent && !segment.is_recovered);
        let Some((log, segment)) = later else { return false };
        segment.restart(now);
        segment.state.apply(SegmentEvent::Await);
        self.state.apply(MoveEvent::Redirect(*log));
        true
    }

    /// Whether only its client has said that there is such a session, and the registry replicas are still asked.
    pub(super) fn rests_on_token(&self) -> bool {
        self.unproven.is_some() && self.state.registry() == Registry::Asked
    }

    /// Whether the segment that decides waits for this node's disk: to store the claim, or the header.
    pub(super) fn waits_for_disk(&self) -> bool {
        let import = self.claiming().and_then(|log| self.segments.get(&log)).map(|it| &it.import);
        import.is_some_and(|it| !it.has_begun() || !it.is_asking() && self.storing > 0)
    }

    /// Whether what is imported is of more than one segment.
    pub(super) fn merges(&self) -> bool {
        self.segments.len() > 1 || self.straight.has_one_ended()
    }

    /// Whether what several segments bring is still put in order.
    pub(super) fn sorts(&self) -> bool {
        self.merges() && self.hold_until.is_some()
    }

    fn is_nothing(&self) -> bool {
        !self.state.is_unconfirmed()
            && !self.state.is_incomplete()
            && self.doubt.is_none()
            && self.receipts.is_empty()
            && self.completed.poll_timeout().is_none()
            && self.is_nothing_but_doubt()
    }

    fn is_nothing_but_doubt(&self) -> bool {
        let Self {
            state,
            doubt: _,
            completed: _,
            bids: _,
            receipts: _,
            last_values,
            reminder,
            segments,
            storing,
            hold_until,
            pace: _,
            seen,
            straight,
            routes_token,
            // These are set only beside others.
            unproven: _,
            silence_check: _,
        } = self;
        let arrived = segments.is_empty() && seen.ids.is_empty() && seen.until.is_none();
        let arrived = arrived && straight.is_empty() && *storing == 0 && last_values.due.is_none();
        let due = reminder.is_some() || hold_until.is_some() || routes_token.is_some();
        state.is_decided() && arrived && !due
    }
}

/// How imports get on that newer messages wait for.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Pace {
    /// Whether something came since this was last asked.
    pub(super) came: bool,
    /// Whether it takes longer than everything waits.
    pub(super) long: bool,
}

/// What is known of a message that was taken.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fate {
    /// Only the queue can tell, and a part of that may be in the store.
    Unknown,
    Completed,
}

/// Messages that must not be taken twice while segments of a session are merged.
#[derive(Debug, Default)]
pub(super) struct Seen {
    /// Those that are not owed any more are over: the client has had them, or never will. What is
    /// handed over is forgotten.
    ids: FxHashMap<MessageId, Fate>,
    /// Until when ids are remembered; `None`: nothing is.
    pub(super) until: Option<Millis>,
}

impl Seen {
    fn note(&mut self, id: MessageId) -> bool {
        let is_new =
            self.until.is_some() && self.ids.len() < SEEN_MAX && !self.ids.contains_key(&id);
        if is_new {
            self.ids.insert(id, Fate::Unknown);
        }
        is_new
    }

    /// From now on messages are remembered, these first.
    pub(super) fn remember(&mut self, ids: impl IntoIterator<Item = MessageId>, until: Millis) {
        for id in ids {
            self.ids.entry(id).or_insert(Fate::Unknown);
        }
        self.until = Some(until);
    }

    /// Forgets everything.
    pub(super) fn clear(&mut self) {
        self.ids = FxHashMap::default();
        self.until = None;
    }
}
