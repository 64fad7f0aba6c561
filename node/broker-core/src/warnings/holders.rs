//! Which records each session was sent, so that it learns of their ends wherever it is by then.
//!
//! The list is in memory, and follows its session in the header of a handover. If it is lost, the
//! session still gets the ends of the places that it comes to.

use std::collections::VecDeque;

use bytes::Bytes;
use rustc_hash::FxHashMap;
use serde::{Deserialize, Serialize};
use verge_mesh_proto::handover::HandoverFrame;
use verge_model::{MessageId, UnixMillis};

use super::record::{Authority, Id, Record, Tag, encode};
use crate::shard::api::SessionNo;

/// Most records of one session. The oldest is forgotten first.
const MARKS_MAX: usize = 256;

/// After so many marks, the sessions that got none of them are forgotten.
const GENERATION: usize = 125_000;

/// What a session's entry takes, in marks.
const SESSION_COST: usize = 8;

/// The last version of a record that a session was sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Mark {
    pub(crate) id: Id,
    /// `None` for an outdated version.
    pub(crate) tag: Option<Tag>,
    /// Whether it went into a stored queue in which it cannot expire, and so arrives.
    pub(crate) is_queued: bool,
    /// Whose the version is, and until when.
    pub(crate) owner: (Authority, UnixMillis),
    /// The [name](name_of) of the publication, if this node announced it ahead of its forwarded copy.
    #[serde(skip)]
    pub(crate) announced: Option<u32>,
}

impl Mark {
    /// For the current version of a record.
    pub(crate) fn of(id: Id, record: &Record, is_queued: bool) -> Self {
        let current = &record.current;
        let owner = (
            current.authority,
            record.claims.held_by(current.authority).map_or(UnixMillis(0), |it| it.until),
        );
        Self { id, tag: Some(current.tag()), is_queued, owner, announced: None }
    }

    /// Whether the session holds a protected version of which this node knows nothing, so that the
    /// record here may be forged.
    pub(crate) fn rejects(&self, record: &Record, now: UnixMillis) -> bool {
        let (owner, until) = self.owner;
        now < until
            && !matches!(record.current.authority, Authority::Operator | Authority::Role)
            && record.versions().all(|it| it.authority != owner)
    }
}

pub(crate) fn name_of(id: MessageId) -> u32 {
    (id.node.0 ^ id.seq) as u32
}

#[derive(Debug, Default)]
pub(crate) struct Holders {
    recent: FxHashMap<SessionNo, VecDeque<Mark>>,
    older: FxHashMap<SessionNo, VecDeque<Mark>>,
    recent_cost: usize,
}

impl Holders {
    pub(crate) fn of(&self, no: SessionNo) -> impl DoubleEndedIterator<Item = Mark> {
        self.recent.get(&no).or_else(|| self.older.get(&no)).into_iter().flatten().copied()
    }

    pub(crate) fn get(&self, no: SessionNo, id: Id) -> Option<Mark> {
        self.of(no).rfind(|it| it.id == id)
    }

    pub(crate) fn note(&mut self, no: SessionNo, mark: Mark) {
        if self.recent_cost >= GENERATION {
            (self.older, self.recent_cost) = (std::mem::take(&mut self.recent), 0);
        }
        let marks = self.recent.entry(no).or_insert_with(|| {
            let marks = self.older.remove(&no).unwrap_or_default();
            self.recent_cost += SESSION_COST + marks.len();
            marks
        });
        match marks
            .iter()
            .rposition(|it| it.id == mark.id)
            .or((marks.len() == MARKS_MAX).then_some(0))
        {
            Some(place) => drop(marks.remove(place)),
            None => self.recent_cost += 1,
        }
        marks.push_back(mark);
    }

    /// A batch has failed, so no delivery is certain.
    pub(crate) fn doubt(&mut self) {
        let all = self.recent.values_mut().chain(self.older.values_mut()).flatten();
        all.for_each(|it| (it.is_queued, it.announced) = (false, None));
    }

    /// A session's queue has dropped a message.
    pub(crate) fn doubt_session(&mut self, no: SessionNo) {
        let all = self.recent.get_mut(&no).or(self.older.get_mut(&no));
        all.into_iter().flatten().for_each(|it| it.is_queued = false);
    }

    /// Appends a session's marks to the frame of its header, where earlier releases do not read.
    pub(crate) fn attach(&self, no: SessionNo, frame: Bytes) -> Bytes {
        let marks = Vec::from_iter(self.of(no));
        if marks.is_empty() { frame } else { [&frame[..], &encode(&marks)].concat().into() }
    }

    /// Adds the marks of such a frame. Returns whether any is new.
    pub(crate) fn import(&mut self, no: SessionNo, frame: &[u8]) -> bool {
        let parts = postcard::from_bytes::<(u8, HandoverFrame, Vec<Mark>)>(frame);
        let mut marks = parts.map(|(.., marks)| marks).unwrap_or_default();
        marks.retain(|it| self.get(no, it.id).is_none());
        marks.iter().for_each(|it| self.note(no, *it));
        !marks.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_marks_and_idle_sessions_are_forgotten() {
        let (mut holders, [idle, busy]) = (Holders::default(), [0, 1].map(SessionNo));
        let mark = |id| Mark {
            id,
            tag: None,
            is_queued: false,
            owner: (Authority::Anyone, UnixMillis(0)),
            announced: None,
        };
        holders.note(idle, mark(7));
        (0..=MARKS_MAX as u64).for_each(|id| holders.note(busy, mark(id)));
        assert_eq!([0, 1].map(|id| holders.get(busy, id)), [None, Some(mark(1))]);
        for no in 2..(2 * GENERATION / SESSION_COST) as u64 {
            holders.note(SessionNo(no), mark(7));
            holders.note(busy, mark(7));
        }
        assert_eq!([idle, busy].map(|no| holders.of(no).count()), [0, MARKS_MAX]);
    }
}
