//! What a node's disk keeps when the node ends.

use verge_broker_core::topic_policy::{TopicRule, TopicRules};
use verge_mqtt_proto::{TopicFilter, matches};
use verge_storage::Promise;
use verge_storage::memory::Crash;

use crate::family::{BROWNOUTS, Family, OUTAGES, READERS};

/// Families that are run with power failures for their crashes.
pub(crate) const FAMILIES: [Family; 14] = [
    Family::Crash,
    Family::Forward,
    Family::Restarts,
    Family::Disk,
    Family::Mixed,
    Family::Wills,
    Family::RegionsCrash,
    Family::DrainedHard,
    Family::GroupsCrash,
    Family::SignsCrash,
    Family::Copies,
    Family::RushCrash,
    Family::RushStrict,
    Family::FickleCrash,
];

/// Those that are run so with the promise `buffered`, too.
pub(crate) const BUFFERED: [Family; 12] = [
    Family::Crash,
    Family::Forward,
    Family::Restarts,
    Family::Disk,
    Family::RegionsCrash,
    Family::Copies,
    Family::RushCrash,
    Family::Mixed,
    Family::DrainedHard,
    Family::GroupsCrash,
    Family::RushCopies,
    Family::FickleCrash,
];

/// Topics that are worth an fsync where the others are not.
const SYNCED: [&str; 4] = ["cmd/#", "road/0", "east/#", "west/#"];

/// What a crash is, and what nodes promise against it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Power {
    /// It never fails: processes are killed, and all that was committed stays.
    Steady,
    /// It fails, and the promise is `synced`: all holds that holds for kills.
    FailsSynced,
    /// It fails, and the promise is `buffered` but for [`SYNCED`], as on a roadside unit.
    FailsBuffered,
}

impl Power {
    /// That of a seed.
    pub(crate) fn of(seed: u64) -> Self {
        match seed {
            READERS.. => Self::Steady,
            BROWNOUTS.. => Self::FailsBuffered,
            OUTAGES.. => Self::FailsSynced,
            _ => Self::Steady,
        }
    }

    /// How a node ends.
    pub(crate) fn crash(self) -> Crash {
        if self == Self::Steady { Crash::Process } else { Crash::Power }
    }

    /// The promise of nodes and their listeners.
    pub(crate) fn promise(self) -> Promise {
        if self == Self::FailsSynced { Promise::Synced } else { Promise::Buffered }
    }

    /// Whether what is acknowledged on a topic survives a crash.
    pub(crate) fn keeps(self, topic: &str) -> bool {
        self != Self::FailsBuffered || SYNCED.iter().any(|filter| matches(filter, topic))
    }

    /// The topic rules of all nodes.
    pub(crate) fn rules(self) -> TopicRules {
        let rule = |filter: &&str| TopicRule {
            promise: Some(Promise::Synced),
            ..TopicRule::new(TopicFilter::parse(filter).expect("it is a filter"))
        };
        let synced = if self == Self::FailsBuffered { &SYNCED[..] } else { &[] };
        TopicRules::compile(synced.iter().map(rule).collect()).expect("they are about topics")
    }
}
