//! The register of the rows in the family `meta`, beside the directory's own [`MetaKey`]s.
//!
//! A new kind of row takes its prefix from here. The simulation fails on a row that is not registered.

use verge_model::clock_steps::ClockSteps;

use crate::key::{Key as _, MetaKey};
use crate::{Family, KeyRange, Store, StoreError};

/// The rows whose keys begin alike.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Rows {
    pub prefix: &'static [u8],
    /// Whether they hold something of a client or the operator, rather than bookkeeping.
    is_data: bool,
}

/// Replicated settings.
pub const SETTINGS: Rows = Rows { prefix: b"setting/", is_data: true };
/// V2X warnings and sites.
pub const WARNINGS: Rows = Rows { prefix: b"warning/", is_data: true };
/// The messages and dead letters of work queues.
pub const WORK_QUEUES: Rows = Rows { prefix: b"work/", is_data: true };
/// Shadows and job executions.
pub const THING_DOCUMENTS: Rows = Rows { prefix: b"thing/r", is_data: true };
/// Acknowledged requests for them.
pub const THING_REQUESTS: Rows = Rows { prefix: b"thing/q", is_data: true };
/// Their indexes, and the progress of their replication.
pub const THINGS: Rows = Rows { prefix: b"thing/", is_data: false };
/// The durable state of functions.
pub const FUNCTION_STATE: Rows = Rows { prefix: b"function-state/", is_data: true };
/// The open windows of SQL rules.
pub const WINDOWS: Rows = Rows { prefix: b"windows/", is_data: true };
/// What webhooks and bridges have given up.
pub const DEAD_LETTERS: Rows = Rows { prefix: b"dead/", is_data: true };
/// What each bridge has subscribed to.
pub const BRIDGE_FILTERS: Rows = Rows { prefix: b"filters/", is_data: false };
/// The connection of each delayed message, for bans.
pub const DELAYED_PROVENANCE: Rows = Rows { prefix: b"origin/delayed/", is_data: false };
/// No session is from before realms.
pub const ALL_IN_REALMS: Rows = Rows { prefix: b"sessions-have-realms", is_data: false };
/// The first incarnation that knew realms.
pub const REALMS_SINCE: Rows = Rows { prefix: b"realms-since", is_data: false };
/// See [`crate::outbox_runs`].
pub const OUTBOX_RUNS: Rows = Rows { prefix: b"outbox-", is_data: false };

/// See [`super::sent_rows`].
pub const SENT_ROWS: Rows = Rows { prefix: b"sent-rows/", is_data: false };

/// What each peer last reported to hold.
pub const CUSTODY_REPORTS: Rows = Rows { prefix: b"custody/", is_data: false };

/// The retained value that a moving session was last sent on a topic.
pub const LAST_VALUES: Rows = Rows { prefix: b"last-value/", is_data: false };

/// The latest starts of this directory, and of each peer's.
pub const STARTS: Rows = Rows { prefix: b"starts/", is_data: false };
/// The directory is a copy, and takes a new log id at its next start.
pub const COPIED: Rows = Rows { prefix: b"is-a-copy", is_data: false };
/// The steps of the wall clock.
pub const CLOCK_STEPS: Rows = Rows { prefix: b"clock-steps", is_data: false };

/// Messages that were accepted before the node knew its mesh's routes.
pub const UNROUTED: Rows = Rows { prefix: b"unrouted/", is_data: true };

/// Messages that a cut-off node accepted, for routes that it cannot know yet.
pub const BACKFILL: Rows = Rows { prefix: b"backfill/", is_data: true };
/// Routes whose backfill from those is under way.
pub const LATE_ROUTES: Rows = Rows { prefix: b"late-routes/", is_data: false };

/// Whether the node is a leaf.
pub const TOPOLOGY: Rows = Rows { prefix: b"has-leaves", is_data: false };
/// How far a leaf has lent its messages to neighbours, and which sessions had them there.
pub const LOANS: Rows = Rows { prefix: b"loans/", is_data: false };
pub const RECEIPTS: Rows = Rows { prefix: b"loan-receipt/", is_data: false };

/// Since when a session whose older segments are open has been at this node.
pub const ARRIVALS: Rows = Rows { prefix: b"arrival/", is_data: false };

/// Which personal settings a leaf knows, and whether a server has had all settings.
pub const SETTING_COPIES: Rows = Rows { prefix: b"setting-copy/", is_data: false };

/// A `$local` subscription whose client has not connected to this node.
pub const DORMANT: Rows = Rows { prefix: b"dormant/", is_data: false };

/// The circles that a peer has announced beyond its range.
pub const COVERAGE: Rows = Rows { prefix: b"coverage/", is_data: false };

/// The commands that a session was last sent.
pub const SENT_COMMANDS: Rows = Rows { prefix: b"sent-commands/", is_data: false };

/// Which of a filter's messages a session wants.
pub const SELECTIONS: Rows = Rows { prefix: b"selection/", is_data: false };

/// How many messages a session has lost since its last CONNACK.
pub const DROPPED: Rows = Rows { prefix: b"dropped/", is_data: false };

/// The positions in long offline queues that memory has no room for. They are of use in one incarnation.
pub const QUEUE_POSITIONS: Rows = Rows { prefix: b"queue-positions/", is_data: false };

/// What realms have used in the open interval.
pub const USAGE: Rows = Rows { prefix: b"usage/", is_data: false };

const ALL: [Rows; 35] = [
    USAGE,
    DROPPED,
    QUEUE_POSITIONS,
    SELECTIONS,
    SENT_COMMANDS,
    SENT_ROWS,
    COVERAGE,
    DORMANT,
    TOPOLOGY,
    LOANS,
    RECEIPTS,
    BACKFILL,
    LATE_ROUTES,
    SETTING_COPIES,
    ARRIVALS,
    UNROUTED,
    STARTS,
    COPIED,
    CLOCK_STEPS,
    LAST_VALUES,
    CUSTODY_REPORTS,
    SETTINGS,
    WARNINGS,
    WORK_QUEUES,
    THING_DOCUMENTS,
    THING_REQUESTS,
    THINGS,
    FUNCTION_STATE,
    WINDOWS,
    DEAD_LETTERS,
    BRIDGE_FILTERS,
    DELAYED_PROVENANCE,
    ALL_IN_REALMS,
    REALMS_SINCE,
    OUTBOX_RUNS,
];

#[must_use]
pub fn is_registered(key: &[u8]) -> bool {
    ALL.iter().any(|rows| key.starts_with(rows.prefix)) || MetaKey::decode(key).is_ok()
}

/// Whether the family holds anything of a client or the operator.
pub fn has_data(store: &dyn Store) -> Result<bool, StoreError> {
    for rows in ALL.iter().filter(|rows| rows.is_data) {
        let page = store.scan(Family::Meta, &KeyRange::prefix(rows.prefix), 1)?;
        if !page.rows.is_empty() || page.damaged.is_some() {
            return Ok(true);
        }
    }
    Ok(false)
}

/// The stored steps of the wall clock. A row that cannot be read says nothing.
pub fn clock_steps(store: &dyn Store) -> ClockSteps {
    let row = store.get(Family::Meta, CLOCK_STEPS.prefix).ok().flatten();
    row.and_then(|it| postcard::from_bytes(&it).ok()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::key::KeyBuf;
    use crate::{Batch, MemoryStore, Op};

    #[test]
    fn a_shadow_is_data_and_its_bookkeeping_is_not() {
        let store = MemoryStore::new(&"n".parse().unwrap(), 1);
        for (key, is_data) in [(&b"thing/h"[..], false), (b"thing/rscar", true)] {
            let (mut batch, key) = (Batch::new(), KeyBuf::from_slice(key));
            batch.push(Op::Put { family: Family::Meta, key, value: "x".into() });
            store.commit(&[batch], false).unwrap();
            assert_eq!(has_data(&store), Ok(is_data));
        }
        assert!(is_registered(b"boots") && !is_registered(b"other/"));
    }
}
