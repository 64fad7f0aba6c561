//! Running and recently finished handovers, for the operator.
//!
//! This module only records and decides nothing. Source and target note each step as it happens.
//! That a session or its log segment has ended is detected lazily: on a query, and gradually as
//! other handovers begin.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;
use std::time::Duration;

use verge_broker_types::ids::SessionNo;
use verge_model::{Claim, ClientKey, Millis, NodeKey, Now, UnixMillis};

use crate::shard::Shard;
use crate::shard::session::{Ownership, Session};
use crate::shared::NodeShared;

/// Handovers that are noted while they run. A shard may have more: a segment waits for its linger, half
/// a minute, and a thousand sessions a second come; those beyond it are counted but not listed.
const RUNNING_MAX: usize = 32_768;

/// From so many on, those whose times are taken make room for those that begin.
const RUNNING_CROWDED: usize = RUNNING_MAX - RUNNING_MAX / 8;

/// Notes that are looked at for each that begins: more than one, so that those of handovers that are over stay few.
const TIDIED: usize = 4;

/// Handovers that are listed after they ended, for each shard: about what an operator scrolls
/// through.
const ENDED_MAX: usize = 256;

/// Which part this node has in a handover.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Side {
    /// It takes the session.
    Taking,
    /// It gives it away.
    Giving,
}

impl Side {
    /// Its name in answers.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Taking => "taking",
            Self::Giving => "giving",
        }
    }
}

/// A handover of one segment of a session, for the operator.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HandoverView {
    /// Whose session.
    pub client: ClientKey,
    /// The claim under which the segment was written.
    pub fragment: Claim,
    /// The claim for which it moves, as far as it is known here.
    pub claim: Claim,
    /// Which part this node has.
    pub side: Side,
    /// The node that gives the segment.
    pub from: NodeKey,
    /// The node that takes it.
    pub to: NodeKey,
    /// How far it is, or how it ended.
    pub state: &'static str,
    /// Whether it has ended.
    pub ended: bool,
    /// When it began, which for a session that is taken is the CONNECT.
    pub began_at: UnixMillis,
    /// How long it runs, or ran.
    pub age: Duration,
    /// Until the client was served, if one waited and was.
    pub served_after: Option<Duration>,
    /// Until all that the segment held when it was sealed was here.
    pub imported_after: Option<Duration>,
    /// Entries that were taken, or that the new owner has taken.
    pub entries: u64,
}

/// The journal of a shard.
#[derive(Debug, Default)]
pub(in crate::shard) struct Journal {
    running: BTreeMap<Key, Note>,
    /// The last of them that was looked at.
    tidied: Option<Key>,
    ended: VecDeque<HandoverView>,
}

type Key = (ClientKey, Claim, Side);

#[derive(Debug)]
struct Note {
    claim: Claim,
    to: NodeKey,
    began: Millis,
    began_at: UnixMillis,
    served: Option<Millis>,
    imported: Option<Millis>,
    /// The client was served before the old owner answered.
    unreachable: bool,
    entries: u64,
}

impl Journal {
    /// A segment of a session begins to move. `began` is when the client came, if it is known.
    pub(in crate::shard) fn begins(
        &mut self,
        session: &Session,
        (fragment, claim): (Claim, Claim),
        side: Side,
        began: Millis,
        now: Now,
    ) {
        let key = (session.client.clone(), fragment, side);
        if let Some(note) = self.running.get_mut(&key) {
            (note.claim, note.to) = (claim, claim.node);
        } else if self.running.len() < RUNNING_MAX {
            let earlier = u64::try_from(now.mono.since(began).as_millis()).unwrap_or(0);
            let note = Note {
                claim,
                to: claim.node,
                began,
                began_at: UnixMillis(now.wall.0.saturating_sub(earlier)),
                served: None,
                imported: None,
                unreachable: false,
                entries: 0,
            };
            self.running.insert(key, note);
        }
    }

    /// The client of a session is served while segments of it are on their way.
    pub(in crate::shard) fn served(&mut self, session: &Session, shared: &NodeShared, now: Now) {
        for fragment in session.moving.segments.keys() {
            if let Some(note) = self.note(session, *fragment, Side::Taking)
                && note.served.is_none()
            {
                note.served = Some(now.mono);
                shared.handover_served.note(now.mono.since(note.began));
            }
        }
    }

    /// It is served although the old owner has not answered.
    pub(in crate::shard) fn unreachable(&mut self, session: &Session, fragment: Claim) {
        if let Some(note) = self.note(session, fragment, Side::Taking) {
            note.unreachable = true;
        }
    }

    /// So many entries were taken.
    pub(super) fn entries(&mut self, session: &Session, fragment: Claim, side: Side, count: usize) {
        if let Some(note) = self.note(session, fragment, side) {
            note.entries += count as u64;
        }
    }

    /// All that a segment held when it was sealed is here.
    pub(super) fn imported(
        &mut self,
        session: &Session,
        fragment: Claim,
        shared: &NodeShared,
        now: Now,
    ) {
        if let Some(note) = self.note(session, fragment, Side::Taking)
            && note.imported.is_none()
        {
            note.imported = Some(now.mono);
            shared.handover_imported.note(now.mono.since(note.began));
        }
    }

    /// A segment moves no more.
    pub(super) fn ends(
        &mut self,
        client: &ClientKey,
        fragment: Claim,
        side: Side,
        how: &'static str,
        now: Now,
    ) {
        let key = (client.clone(), fragment, side);
        if let Some(note) = self.running.remove(&key) {
            self.list_ended(note.view(&key, how, true, now));
        }
    }

    /// `handover.doubt_max` has released so many messages that waited for a segment's node.
    pub(super) fn released(&mut self, session: &Session, fragment: Claim, count: usize, now: Now) {
        let note = Note {
            claim: session.claim,
            to: session.claim.node,
            began: now.mono,
            began_at: now.wall,
            served: None,
            imported: None,
            unreachable: true,
            entries: count as u64,
        };
        let key = (session.client.clone(), fragment, Side::Taking);
        self.list_ended(note.view(&key, "released in doubt", true, now));
    }

    fn list_ended(&mut self, view: HandoverView) {
        if self.ended.len() >= ENDED_MAX {
            self.ended.pop_front();
        }
        self.ended.push_back(view);
    }

    #[cfg(test)]
    pub(in crate::shard) fn running(&self) -> usize {
        self.running.len()
    }

    fn note(&mut self, session: &Session, fragment: Claim, side: Side) -> Option<&mut Note> {
        if self.running.is_empty() {
            return None;
        }
        self.running.get_mut(&(session.client.clone(), fragment, side))
    }
}

impl Note {
    fn view(
        &self,
        (client, fragment, side): &Key,
        state: &'static str,
        ended: bool,
        now: Now,
    ) -> HandoverView {
        let after = |at: Option<Millis>| at.map(|at| at.since(self.began));
        HandoverView {
            client: client.clone(),
            fragment: *fragment,
            claim: self.claim,
            side: *side,
            from: fragment.node,
            to: self.to,
            state,
            ended,
            began_at: self.began_at,
            age: now.mono.since(self.began),
            served_after: after(self.served),
            imported_after: after(self.imported),
            entries: self.entries,
        }
    }

    /// How far a session that is taken is.
    fn taking(&self) -> &'static str {
        match (self.imported, self.served, self.unreachable) {
            (Some(_), ..) => "waiting for late messages",
            (None, _, true) => "served without its old owner",
            (None, Some(_), false) => "pulling",
            (None, None, false) => "claiming",
        }
    }
}

impl Shard {
    /// What a session claims is asked for.
    pub(super) fn note_claims(&mut self, no: SessionNo, now: Now) {
        let Some(session) = self.sessions.get(&no) else { return };
        for fragment in session.moving.segments.keys() {
            let claims = (*fragment, session.claim);
            self.journal.begins(session, claims, Side::Taking, now.mono, now);
        }
        if !session.moving.segments.is_empty() {
            self.tidy_journal(now);
        }
    }

    /// Looks whether the next few handovers still run. A vehicle that passes is gone before its old segment closes.
    pub(super) fn tidy_journal(&mut self, now: Now) {
        for _ in 0..TIDIED {
            let after = self.journal.tidied.take().map_or(Bound::Unbounded, Bound::Excluded);
            let next = self.journal.running.range((after, Bound::Unbounded)).next();
            let Some((key, note)) = next else { return };
            let is_timed = key.2 == Side::Giving || note.imported.is_some();
            let (is_over, key) = (self.state_of(key, note).is_none(), key.clone());
            if is_over {
                self.journal.ends(&key.0, key.1, key.2, "given up", now);
            } else if is_timed && self.journal.running.len() >= RUNNING_CROWDED {
                self.journal.running.remove(&key);
            }
            self.journal.tidied = Some(key);
        }
    }

    /// So many entries of a segment were taken.
    pub(super) fn note_entries(&mut self, no: SessionNo, fragment: Claim, count: usize) {
        if let Some(session) = self.sessions.get(&no) {
            self.journal.entries(session, fragment, Side::Taking, count);
        }
    }

    /// All that a segment held when it was sealed is here.
    pub(super) fn note_imported(&mut self, no: SessionNo, fragment: Claim, now: Now) {
        if let Some(session) = self.sessions.get(&no) {
            self.journal.imported(session, fragment, &self.shared, now);
        }
    }

    /// Handovers that run, then those that ended; the last ones first.
    pub(in crate::shard) fn handover_views(&mut self, now: Now) -> Vec<HandoverView> {
        let mut gone = Vec::new();
        let mut views = Vec::new();
        for (key, note) in &self.journal.running {
            match self.state_of(key, note) {
                Some(state) => views.push(note.view(key, state, false, now)),
                None => gone.push(key.clone()),
            }
        }
        for (client, fragment, side) in gone {
            self.journal.ends(&client, fragment, side, "given up", now);
        }
        views.sort_by_key(|view| std::cmp::Reverse(view.began_at));
        views.extend(self.journal.ended.iter().rev().cloned());
        views
    }

    /// How far a handover is; `None`: the session went on, or ended.
    fn state_of(&self, (client, fragment, side): &Key, note: &Note) -> Option<&'static str> {
        match side {
            Side::Taking => {
                let session = self.sessions.get(&self.open_of(client)?)?;
                session.moving.segments.contains_key(fragment).then(|| note.taking())
            }
            Side::Giving => {
                let no = self.sealed.get(&(client.clone(), *fragment))?;
                match &self.sessions.get(&no)?.ownership {
                    Ownership::Open => None,
                    Ownership::Sealed(sealed) if sealed.is_closed() => Some("closed"),
                    Ownership::Sealed(sealed) if sealed.state.routed().is_some() => {
                        Some("waiting for late messages")
                    }
                    Ownership::Sealed(_) => Some("sealed"),
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_list_of_ended_handovers_is_bounded() {
        let mut journal = Journal::default();
        let client = ClientKey::anonymous("v");
        let now = Now::default();
        for epoch in 0..300 {
            let claim = Claim { epoch, node: NodeKey(1) };
            let note = Note {
                claim,
                to: claim.node,
                began: now.mono,
                began_at: now.wall,
                served: None,
                imported: None,
                unreachable: false,
                entries: 0,
            };
            journal.running.insert((client.clone(), claim, Side::Giving), note);
            journal.ends(&client, claim, Side::Giving, "given", now);
        }
        assert!(journal.running.is_empty());
        let epochs: Vec<_> = journal.ended.iter().map(|view| view.fragment.epoch).collect();
        assert_eq!(epochs, (44..300).collect::<Vec<_>>());
    }
}
