//! Warnings in different places that have the same action id.
//!
//! Nothing ties an action id to a certificate, so a claim on one holds only where its warning is. A
//! signed warning that somebody else's claim would exclude elsewhere gets a key of its own. Nodes can
//! learn of the two in either order, so each finds the record of a version by its area.

use verge_model::{Circle, Point, UnixMillis};

use super::record::{Account, Authority, Key, Record, Subject, Version, hash};
use super::table::Table;

const ACTION_BITS: u32 = 48;

/// How far from its event a claim holds at most, whatever relevance its DENM states.
const CLAIM_RADIUS_MAX_M: u32 = 1_000;

/// What decides the record of a version.
#[derive(Clone, Copy)]
pub(crate) struct Candidate {
    pub(crate) authority: Authority,
    pub(crate) account: Account,
    pub(crate) area: Option<Circle>,
    pub(crate) is_end: bool,
    /// Whether another node has accepted it.
    pub(crate) is_replicated: bool,
}

/// The record of a version, and the area that it has there.
pub(crate) struct Placement {
    pub(crate) key: Key,
    pub(crate) area: Option<Circle>,
}

impl Key {
    /// That of the first warning with its action id, if it is of a later one.
    pub(crate) fn first_namesake(&self) -> Option<Self> {
        (self.subject == Subject::Warning && self.number >> ACTION_BITS != 0)
            .then(|| self.namesake(0))
    }

    fn namesake(&self, number: u16) -> Self {
        let action = self.number & ((1 << ACTION_BITS) - 1);
        Self { number: u64::from(number) << ACTION_BITS | action, ..self.clone() }
    }
}

impl Candidate {
    /// That of another node's record, which is its owner's even after a role has changed it.
    pub(crate) fn of(record: &Record) -> Self {
        let owner = record.versions().find(|it| it.is_signed() && record.counts(it));
        let Version { authority, account, rank, .. } = *owner.unwrap_or(&record.current);
        let area = record.current.area;
        Self { authority, account, area, is_end: rank.is_end, is_replicated: true }
    }

    /// Where it belongs, unless that is `key` with its own area.
    pub(crate) fn place(&self, table: &Table, key: &Key, now: UnixMillis) -> Option<Placement> {
        let area = self.area.filter(|_| key.subject == Subject::Warning)?;
        let mut all = Vec::from_iter(table.namesakes(key.namesake(0).id()));
        all.sort_by_key(|it| (distance_m(it, area), !it.is_in_force(now)));
        let is_owned = |it: &Record| it.excludes(Authority::Anyone, now);
        let is_own = |it: &Record| {
            let admits = || it.admits((self.authority, self.account), now).is_some();
            self.is_signed() && is_owned(it) && admits()
        };
        let found = match all.iter().find(|it| is_own(it)) {
            Some(own) if self.is_replicated => Some(own),
            // Wherever it is sent from, it does not reach the vehicles of a namesake.
            Some(own) if self.is_end && all.len() > 1 => {
                return Some(Placement { key: own.key.clone(), area: own.current.area });
            }
            Some(own) => {
                let is_entered = |it: &&&Record| {
                    let holds = |area: Circle| event_of(it).is_some_and(|at| area.holds(at));
                    it.is_in_force(now) && holds(area) && !own.covered.is_some_and(holds)
                };
                all.iter().filter(|it| is_owned(it) && !is_own(it)).find(is_entered).or(Some(own))
            }
            None => all.iter().find(|it| self.collides(it, key, now)),
        };
        let chosen = match found {
            Some(record) => record.key.clone(),
            // Each is of another signer, or is open to this one.
            None if all.iter().any(|it| it.key == *key && is_owned(it)) => {
                key.namesake(self.number().filter(|_| !self.is_end)?)
            }
            None => return None,
        };
        (chosen != *key).then_some(Placement { key: chosen, area: self.area })
    }

    /// Whether it is about the warning of a record that its signer does not own.
    fn collides(&self, record: &Record, key: &Key, now: UnixMillis) -> bool {
        let Some((own, theirs)) = self.area.zip(record.current.area) else { return true };
        if !self.is_signed() || !record.excludes(Authority::Anyone, now) {
            return own.touches(&theirs);
        }
        if self.is_replicated {
            // Either may be the later one. Under different keys, some node has told them apart.
            return record.key == *key && own.touches(&theirs);
        }
        own.touches(&Circle::around(theirs.centre(), theirs.metres().min(CLAIM_RADIUS_MAX_M)))
    }

    fn is_signed(&self) -> bool {
        matches!(self.authority, Authority::Signer(_))
    }

    /// The same at every node, and for each certificate of an account.
    fn number(&self) -> Option<u16> {
        let hash =
            if self.account.is_anonymous { hash(&self.authority) } else { self.account.hash };
        self.is_signed().then_some((hash as u16).max(1))
    }
}

fn event_of(record: &Record) -> Option<Point> {
    record.current.area.map(|it| it.centre())
}

fn distance_m(record: &Record, area: Circle) -> u32 {
    event_of(record).map_or(0, |at| at.degrees().distance_m(area.centre().degrees()) as u32)
}
