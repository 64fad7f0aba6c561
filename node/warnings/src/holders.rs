//! Which records each session was sent, so that it learns of their ends wherever it is by then.
//!
//! The list is in memory, and follows its session in the header of a handover. Where a part of it is
//! lost, the session has a *gap*: it may hold any record from before that moment, and is sent the
//! ends of all of them.

use std::collections::VecDeque;
use std::hash::BuildHasher as _;
use std::num::NonZeroU32;
use std::time::Duration;

use bytes::Bytes;
use rustc_hash::{FxBuildHasher, FxHashMap};
use serde::{Deserialize, Serialize};
use verge_broker_types::ids::SessionNo;
use verge_mesh_proto::handover::HandoverFrame;
use verge_model::{MessageId, Now, UnixMillis};

use super::record::{Authority, Id, Record, Tag, encode};

/// Most records of one session.
const MARKS_MAX: usize = 256;

/// Announced publications that a mark remembers. The session gets an earlier one again.
const ANNOUNCED_MAX: usize = 4;

/// After so many marks, the sessions that got none of them are forgotten.
const GENERATION: usize = 125_000;

/// What a session's entry takes, in marks.
const SESSION_COST: usize = 8;

/// By how much the clock that dates a record may be ahead of this node's.
const CLOCK_SLACK: Duration = Duration::from_secs(60);

/// The last version of a record that a session was sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mark {
    pub id: Id,
    /// `None` for a version that is outdated or was dropped.
    pub tag: Option<Tag>,
    /// Whether it went into a stored queue in which it cannot expire, and so arrives.
    pub(crate) is_queued: bool,
    /// Whose the version is, and until when.
    pub owner: (Authority, UnixMillis),
    /// Until when an end matters to the session.
    until: UnixMillis,
    is_end: bool,
    /// The hash of the message's payload.
    payload: u32,
    #[serde(skip)]
    announced: Announced,
}

/// The last publications of a record that this node announced ahead of their forwarded copies, the latest first.
/// A neighbour's versions come on its own link, and several may pass the copies that a server routes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Announced {
    names: [Option<NonZeroU32>; ANNOUNCED_MAX],
}

impl Mark {
    /// For the current version of a record.
    pub fn of(id: Id, record: &Record, is_queued: bool) -> Self {
        let current = &record.current;
        let owner = (
            current.authority,
            record.claims.held_by(current.authority).map_or(UnixMillis(0), |it| it.until),
        );
        Self {
            id,
            tag: Some(current.tag()),
            is_queued,
            owner,
            until: if record.key.subject.has_ends() { record.until } else { UnixMillis(0) },
            is_end: current.rank.is_end,
            payload: hash_of(&current.message.payload),
            announced: Announced::default(),
        }
    }

    /// For a publication of any version.
    pub fn sent_as(self, tag: Option<Tag>, payload: &[u8]) -> Self {
        Self { tag, is_end: self.is_end && tag == self.tag, payload: hash_of(payload), ..self }
    }

    /// For the announcement of a publication to a session that had the mark `before`.
    pub fn announcing(self, publication: MessageId, before: Option<Self>) -> Self {
        let mut announced = before.map(|it| it.announced).unwrap_or_default();
        announced.names.rotate_right(1);
        announced.names[0] = Some(name_of(publication));
        Self { announced, ..self }
    }

    pub fn has_announced(&self, publication: MessageId) -> bool {
        self.announced.names.contains(&Some(name_of(publication)))
    }

    /// Whether the session holds a protected version of which this node knows nothing, so that the
    /// record here may be forged.
    pub fn rejects(&self, record: &Record, now: UnixMillis) -> bool {
        let (owner, until) = self.owner;
        now < until
            && !matches!(record.current.authority, Authority::Operator | Authority::Role)
            && record.versions().all(|it| it.authority != owner)
    }
}

fn name_of(id: MessageId) -> NonZeroU32 {
    NonZeroU32::new((id.node.0 ^ id.seq) as u32).unwrap_or(NonZeroU32::MAX)
}

fn hash_of(payload: &[u8]) -> u32 {
    FxBuildHasher.hash_one(payload) as u32
}

/// When marks were last lost, by the monotonic clock. It is negative if that was at another node,
/// before this process began.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Gap(i64);

impl Gap {
    fn of_age(millis: u64, now: Now) -> Self {
        Self(now.mono.0.cast_signed().saturating_sub_unsigned(millis))
    }

    fn age(self, now: Now) -> u64 {
        now.mono.0.saturating_sub_signed(self.0)
    }

    /// Whether a session without a mark may hold a version that outlasts the record's current one.
    pub fn hides(self, record: &Record, now: Now) -> bool {
        record.is_cut_short() && record.raised.is_none_or(|it| self.may_follow(it, now))
    }

    /// A time in the future shows a wrong clock, and so proves nothing.
    fn may_follow(self, time: UnixMillis, now: Now) -> bool {
        let latest = now.wall + CLOCK_SLACK;
        latest < time || time.0.saturating_add(self.age(now)) <= latest.0
    }
}

#[derive(Debug, Default)]
struct Held {
    marks: VecDeque<Mark>,
    gap: Option<Gap>,
}

impl Held {
    /// Forgets the mark that matters least.
    fn make_room(&mut self, now: Now) {
        let expired = self.marks.iter().position(|it| it.until <= now.wall);
        let old_end = || self.marks.iter().take(MARKS_MAX / 2).position(|it| it.is_end);
        let place = expired.or_else(old_end);
        if place.is_none() {
            self.gap = Some(Gap::of_age(0, now));
        }
        self.marks.remove(place.unwrap_or(0));
    }
}

#[derive(Debug, Default)]
pub struct Holders {
    recent: FxHashMap<SessionNo, Held>,
    older: FxHashMap<SessionNo, Held>,
    recent_cost: usize,
    /// Sessions below this number have this gap, unless they are listed.
    forgotten: (u64, Gap),
}

impl Holders {
    /// For a process that numbers its new sessions from `first_session`.
    pub(super) fn new(first_session: u64) -> Self {
        Self { forgotten: (first_session, Gap(0)), ..Self::default() }
    }

    fn held(&self, no: SessionNo) -> Option<&Held> {
        self.recent.get(&no).or_else(|| self.older.get(&no))
    }

    fn held_mut(&mut self, no: SessionNo, now: Now) -> &mut Held {
        if self.recent_cost >= GENERATION {
            if let Some(last) = self.older.keys().max() {
                self.forgotten = (self.forgotten.0.max(last.0 + 1), Gap::of_age(0, now));
            }
            (self.older, self.recent_cost) = (std::mem::take(&mut self.recent), 0);
        }
        let gap = self.gap(no);
        self.recent.entry(no).or_insert_with(|| {
            let held = self.older.remove(&no).unwrap_or(Held { gap, ..Held::default() });
            self.recent_cost += SESSION_COST + held.marks.len();
            held
        })
    }

    pub fn of(&self, no: SessionNo) -> impl DoubleEndedIterator<Item = Mark> {
        self.held(no).into_iter().flat_map(|it| &it.marks).copied()
    }

    pub fn get(&self, no: SessionNo, id: Id) -> Option<Mark> {
        self.of(no).rfind(|it| it.id == id)
    }

    pub fn gap(&self, no: SessionNo) -> Option<Gap> {
        let (below, gap) = self.forgotten;
        self.held(no).map_or((no.0 < below).then_some(gap), |it| it.gap)
    }

    pub fn note(&mut self, no: SessionNo, mark: Mark, now: Now) {
        let held = self.held_mut(no, now);
        let before = held.marks.len();
        match held.marks.iter().rposition(|it| it.id == mark.id) {
            Some(place) => drop(held.marks.remove(place)),
            None if before == MARKS_MAX => held.make_room(now),
            None => {}
        }
        held.marks.push_back(mark);
        self.recent_cost += held.marks.len() - before;
    }

    /// A node that has served the session does not tell what it sent.
    pub fn note_gap(&mut self, no: SessionNo, now: Now) {
        self.held_mut(no, now).gap = Some(Gap::of_age(0, now));
    }

    /// A batch has failed, so no delivery is certain.
    pub fn doubt(&mut self) {
        let all = self.recent.values_mut().chain(self.older.values_mut());
        all.flat_map(|it| &mut it.marks)
            .for_each(|it| (it.is_queued, it.announced) = (false, Announced::default()));
    }

    /// A message has not reached its session. Returns whether a record may be due again.
    pub fn note_dropped(&mut self, no: SessionNo, payload: &[u8], now: Now) -> bool {
        let (held, payload) = (self.held_mut(no, now), hash_of(payload));
        if let Some(it) = held.marks.iter_mut().rfind(|it| it.payload == payload) {
            *it = Mark {
                tag: None,
                is_queued: false,
                is_end: false,
                announced: <_>::default(),
                ..*it
            };
            return true;
        }
        if held.marks.len() == MARKS_MAX {
            held.gap = Some(Gap::of_age(0, now));
        }
        held.gap.is_some()
    }

    /// Appends a session's marks to the frame of its header, where earlier releases do not read.
    pub fn attach(&self, no: SessionNo, frame: &[u8], now: Now) -> Bytes {
        let held = (Vec::from_iter(self.of(no)), self.gap(no).map(|it| it.age(now)));
        [frame, &encode(&held)].concat().into()
    }

    /// Adds the marks and the gap of such a frame. Returns whether anything is new.
    pub fn import(&mut self, no: SessionNo, frame: &[u8], now: Now) -> bool {
        let parts = postcard::from_bytes::<(u8, HandoverFrame, (Vec<Mark>, Option<u64>))>(frame);
        let (mut marks, age) = parts.map_or((Vec::new(), Some(0)), |(.., held)| held);
        let gap = age.map(|it| Gap::of_age(it, now)).filter(|it| self.gap(no) < Some(*it));
        if gap.is_some() {
            self.held_mut(no, now).gap = gap;
        }
        marks.retain(|it| self.get(no, it.id).is_none());
        marks.iter().for_each(|it| self.note(no, *it, now));
        gap.is_some() || !marks.is_empty()
    }
}

/// What [`Holders::attach`] would give at a node that reads no warnings: no marks, and a gap.
#[must_use]
pub fn attach_none(frame: &[u8]) -> Vec<u8> {
    [frame, &encode(&(Vec::<Mark>::new(), Some(0_u64)))].concat()
}

/// What follows a frame and its marks.
#[must_use]
pub fn after_marks(frame: &[u8]) -> &[u8] {
    let parts = postcard::take_from_bytes::<(u8, HandoverFrame, (Vec<Mark>, Option<u64>))>(frame);
    parts.map_or(&[], |(_, rest)| rest)
}

#[cfg(test)]
mod tests {
    use verge_mesh_proto::handover::Body;
    use verge_model::{Claim, ClientKey, Millis};

    use super::*;

    const NOW: Now = Now { mono: Millis(600_000), wall: UnixMillis(9_000_000) };
    const CAR: SessionNo = SessionNo(1);

    fn mark(id: Id) -> Mark {
        Mark {
            id,
            tag: Some(1),
            is_queued: true,
            owner: (Authority::Anyone, UnixMillis(0)),
            until: UnixMillis(u64::MAX),
            is_end: false,
            payload: hash_of(&id.to_be_bytes()),
            announced: Announced::default(),
        }
    }

    #[test]
    fn a_mark_remembers_its_last_announcements() {
        let id = |seq| MessageId { node: verge_model::NodeKey(7), incarnation: 1, seq };
        let announce = |before, seq| Some(mark(1).announcing(id(seq), before));
        let last = (1..=5).fold(None, announce).unwrap();
        assert_eq!([1, 2, 5, 6].map(|seq| last.has_announced(id(seq))), [false, true, true, false]);
    }

    #[test]
    fn only_forgetting_a_warning_in_force_leaves_a_gap() {
        let mut holders = Holders::default();
        let first =
            [mark(0), Mark { is_end: true, ..mark(1) }, Mark { until: NOW.wall, ..mark(2) }];
        let all = first.into_iter().chain((3..MARKS_MAX as u64 + 2).map(mark));
        all.for_each(|it| holders.note(CAR, it, NOW));
        assert_eq!([0, 1, 2].map(|id| holders.get(CAR, id)), [Some(mark(0)), None, None]);
        assert_eq!(holders.gap(CAR), None);
        holders.note(CAR, mark(999), NOW);
        assert_eq!((holders.get(CAR, 0), holders.gap(CAR)), (None, Some(Gap(600_000))));
    }

    #[test]
    fn an_idle_session_is_forgotten_and_has_a_gap() {
        let (mut holders, idle) = (Holders::default(), SessionNo(0));
        holders.note(idle, mark(7), NOW);
        for no in 2..(2 * GENERATION / SESSION_COST) as u64 {
            holders.note(SessionNo(no), mark(7), NOW);
            holders.note(CAR, mark(7), NOW);
        }
        let state = |no| (holders.of(no).count(), holders.gap(no).is_some());
        assert_eq!([idle, CAR, SessionNo(1 << 20)].map(state), [(0, true), (1, false), (0, false)]);
    }

    #[test]
    fn the_gap_of_a_restart_keeps_its_age_in_a_handover() {
        let (client, claim) = (ClientKey::anonymous("v"), Claim::default());
        let frame = HandoverFrame { client, fragment: claim, claim, body: Body::Nudge }.encode();
        let there = Now { mono: Millis(5), ..NOW };
        let age = |frame: &[u8]| {
            let mut target = Holders::default();
            target.import(CAR, frame, there);
            target.gap(CAR).map(|it| it.age(there))
        };
        assert_eq!(age(&Holders::new(2).attach(CAR, &frame, NOW)), Some(600_000));
        assert_eq!(age(&Holders::new(1).attach(CAR, &frame, NOW)), None);
        assert_eq!(age(&frame), Some(0), "an earlier release sends no marks");
    }

    #[test]
    fn a_gap_hides_nothing_that_was_raised_after_it() {
        let times = [8_000_000, 8_460_000, 8_460_001, 9_060_001].map(UnixMillis);
        assert_eq!(times.map(|it| Gap(0).may_follow(it, NOW)), [true, true, false, true]);
    }

    #[test]
    fn a_dropped_message_outdates_its_own_mark() {
        let mut holders = Holders::default();
        [1, 2].into_iter().for_each(|id| holders.note(CAR, mark(id), NOW));
        assert_eq!(
            [2_u64, 3].map(|id| holders.note_dropped(CAR, &id.to_be_bytes(), NOW)),
            [true, false]
        );
        assert_eq!(Vec::from_iter(holders.of(CAR).map(|it| it.tag)), [Some(1), None]);
    }
}
