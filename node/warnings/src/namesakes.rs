//! Warnings in different places that have the same action id.
//!
//! Nothing ties an action id to a certificate, so a claim on one holds only where its warning is. A
//! signed warning that somebody else's claim would exclude elsewhere gets a key of its own. Nodes can
//! learn of the two in either order, so each finds the record of a version by its area.

use verge_model::{Circle, UnixMillis};

use super::record::{Account, Authority, Key, Record, Subject, hash};
use super::table::Table;

const ACTION_BITS: u32 = 48;

/// What decides the record of a version.
#[derive(Clone, Copy)]
pub(crate) struct Candidate {
    pub(crate) authority: Authority,
    pub(crate) account: Account,
    pub(crate) area: Option<Circle>,
    pub(crate) is_end: bool,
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
    /// The key of the record that it belongs to, unless that is `key`.
    pub(crate) fn other_key(&self, table: &Table, key: &Key, now: UnixMillis) -> Option<Key> {
        let area = self.area.filter(|_| key.subject == Subject::Warning)?;
        let all = Vec::from_iter(table.namesakes(key.namesake(0).id()));
        let is_near = |it: &&&Record| it.current.area.is_none_or(|theirs| theirs.touches(&area));
        let admits = |it: &Record| it.admits((self.authority, self.account), now).is_some();
        let is_own =
            |it: &&&Record| self.is_signed() && admits(it) && it.excludes(Authority::Anyone, now);
        let found = all.iter().filter(is_near).min_by_key(|it| !it.is_in_force(now));
        let chosen = match found.or_else(|| all.iter().find(is_own)) {
            Some(record) => record.key.clone(),
            // Each is of another signer, or is open to this one.
            None if all.iter().any(|it| it.key == *key && it.excludes(Authority::Anyone, now)) => {
                key.namesake(self.number().filter(|_| !self.is_end)?)
            }
            None => return None,
        };
        Some(chosen).filter(|it| it != key)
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
