//! Which of a unit's cached copies can be current, and so may be used while no replica answers.
//!
//! A watched thing gets every change. When its watch ends, the replicas say for [`AGE_MAX`] more
//! whether it changes. A copy that is older may have missed any change, and so may one that they
//! no longer speak of because they have a new link to the unit.

use std::collections::BTreeMap;

use crate::table::{COPIES, Table};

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
        self.left_at.remove(thing);
    }

    pub(super) fn note_new_replica(&mut self) {
        *self = Self { left_at: BTreeMap::new(), has_met_replica: true };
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
    at.map_or(u64::MAX, |at| table.now.0.abs_diff(at))
}
