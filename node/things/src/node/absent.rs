//! The peers that a replica has lost. They may hold results, so their executions do not time out.

use std::collections::{BTreeMap, BTreeSet};

use verge_model::NodeKey;
use verge_storage::StoreError;

use crate::table::{CURSORS, Cursor, Table, decode, number_in};

/// How long a peer is waited for, in milliseconds.
const WAIT_MAX: u64 = 24 * 3_600_000;

/// How long after its return, so that vehicles can repeat what it has rejected.
pub(super) const GRACE: u64 = 60_000;

#[derive(Debug, Default)]
pub(super) struct Absent(BTreeMap<NodeKey, Absence>);

#[derive(Debug, Default)]
struct Absence {
    runs: BTreeSet<u64>,
    /// What it watched.
    things: BTreeSet<String>,
    /// An uptime.
    until: u64,
}

impl Absent {
    /// At a start, every peer whose feed the node has merged is still to come.
    pub(super) fn of_cursors(table: &Table) -> Result<Self, StoreError> {
        let mut this = Self::default();
        for (key, value) in table.under(CURSORS)? {
            if let Ok(Cursor { run, .. }) = decode(&key, &value) {
                this.note_lost((NodeKey(number_in(&key)), run), BTreeSet::new(), table.uptime);
            }
        }
        Ok(this)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn note_lost(
        &mut self,
        (node, run): (NodeKey, u64),
        things: BTreeSet<String>,
        uptime: u64,
    ) {
        let absence = self.0.entry(node).or_default();
        absence.runs.insert(run);
        absence.things.extend(things);
        absence.until = uptime + WAIT_MAX;
    }

    pub(super) fn review(&mut self, is_back: impl Fn(NodeKey) -> bool, uptime: u64) {
        self.0.retain(|node, absence| {
            if is_back(*node) {
                absence.until = absence.until.min(uptime + GRACE);
            }
            uptime < absence.until
        });
    }

    pub(super) fn has_run(&self, run: u64) -> bool {
        self.0.values().any(|it| it.runs.contains(&run))
    }

    pub(super) fn has_thing(&self, thing: &str) -> bool {
        self.0.values().any(|it| it.things.contains(thing))
    }
}
