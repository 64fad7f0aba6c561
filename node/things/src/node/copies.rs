//! Which of a unit's cached copies can be current, and so may be used while no replica answers.
//!
//! A watched thing gets every change. When its watch ends, the replicas say for [`AGE_MAX`] more
//! whether it changes. A copy that is older may have missed any change, and so may one that they
//! no longer speak of because they have a new link to the unit.

use std::collections::{BTreeMap, BTreeSet};

use crate::table::{COPIES, COPIES_SINCE, Table};

/// In milliseconds.
pub(super) const AGE_MAX: u64 = 300_000;

/// How often the time of a copy in use is stored while no replica answers.
pub(super) const REFRESH: u64 = AGE_MAX / 4;

#[derive(Debug, Default)]
pub(super) struct Copies {
    /// The uptimes at which watches ended.
    left_at: BTreeMap<String, u64>,
    /// Until then, the stored times stand in for what the last process knew.
    has_met_replica: bool,
    /// The stored times that must not do so for the next process: those of some things, or all.
    outdated: BTreeSet<String>,
    are_all_outdated: bool,
}

impl Copies {
    pub(super) fn can_be_current(&self, thing: &str, table: &Table) -> bool {
        match self.left_at.get(thing) {
            Some(at) => table.uptime < at + AGE_MAX && table.has_copy(thing),
            None => !self.has_met_replica && stored_age(thing, table) < AGE_MAX,
        }
    }

    pub(super) fn note_left(&mut self, thing: &str, uptime: u64) {
        self.left_at.insert(thing.into(), uptime);
    }

    pub(super) fn note_outdated(&mut self, thing: &str) {
        self.outdated.extend(self.left_at.remove_entry(thing).map(|(thing, _)| thing));
    }

    pub(super) fn note_new_replica(&mut self) {
        *self = Self { has_met_replica: true, are_all_outdated: true, ..Self::default() };
    }

    /// Most copies have no time that counts, and so cost no write.
    pub(super) fn store_outdated(&mut self, table: &mut Table) {
        if std::mem::take(&mut self.are_all_outdated) && table.head.documents > 0 {
            let now = table.now.0;
            table.set(COPIES_SINCE.into(), &now);
        }
        for thing in std::mem::take(&mut self.outdated) {
            if stored_age(&thing, table) < AGE_MAX {
                table.set([COPIES, thing.as_bytes()].concat(), &());
            }
        }
    }

    pub(super) fn forget_expired(&mut self, uptime: u64) {
        self.left_at.retain(|_, at| uptime < *at + AGE_MAX);
    }
}

/// Stores that a thing's copy is in use now, unless that was done lately.
pub(super) fn refresh(thing: &str, table: &mut Table) {
    if stored_age(thing, table) >= REFRESH {
        let now = table.now.0;
        table.set([COPIES, thing.as_bytes()].concat(), &now);
    }
}

fn stored_age(thing: &str, table: &Table) -> u64 {
    let at = table.get::<u64>(&[COPIES, thing.as_bytes()].concat()).ok().flatten();
    let at = at.filter(|at| table.get::<u64>(COPIES_SINCE).is_ok_and(|since| since <= Some(*at)));
    at.map_or(u64::MAX, |at| table.now.0.abs_diff(at))
}
