//! Gives leaves [personal settings](verge_model::personal) on demand.
//!
//! A leaf compares only the other settings by digest. It *watches* the personal keys that its clients need at
//! each of its servers, and so learns of their changes. Watches end with the link.
//!
//! ```text
//! leaf                                     server
//!   |<-Open----------------------------------|  it has had all settings
//!   |--Watch(keys, the hashes that it has)-->|
//!   |<-Values(those that differ)-------------|
//!   |--List(group)-------------------------->|
//!   |<-Listed(keys)--------------------------|  the leaf watches these
//!   |<-Changed(keys)-------------------------|  and these again
//! ```
//!
//! A leaf lists its pinned roles, and each kind that has few settings. It then knows that any other key of
//! that kind has no value, and can admit a new client behind a cut.

mod copies;
mod groups;
mod rows;
#[cfg(test)]
mod tests;
mod watchers;

use serde::{Deserialize, Serialize};
use verge_model::NodeKey;
use verge_model::personal::{Group, SETTING_KEY_BYTES_MAX};

pub(crate) use self::copies::Copies;
pub use self::rows::StoredCopies;
pub(crate) use self::watchers::{TooManyWatches, Watchers};
use super::Setting;
use crate::effects::Effects;
use crate::output::Lane;
use crate::wire::Frame;

/// Most settings of a kind of which every leaf holds all.
const PERSONAL_KIND_MAX: usize = 256;

/// Most users of a role that a leaf can pin.
const PINNED_USERS_MAX: usize = 10_000;

/// Keys that a leaf keeps for clients that have left.
const PERSONAL_COPIES_KEPT: usize = 2_048;

/// Most keys and groups that one leaf can watch.
const PERSONAL_WATCHES_MAX: usize = 262_144;

/// Most keys in one frame.
const KEYS_A_FRAME: usize = 256;

const _: () = assert!(super::KEY_BYTES_MAX == SETTING_KEY_BYTES_MAX);

/// Variants are only added, at the end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum PersonalFrame {
    Open,
    Watch(Vec<(String, u64)>),
    /// Answers the oldest open `Watch` for its first `answered` keys.
    Values {
        answered: usize,
        settings: Vec<Setting>,
    },
    Unwatch(Vec<String>),
    /// Asks for a group's keys that follow `after`, unless all its keys have this digest.
    List {
        group: Group,
        digest: u64,
        after: String,
    },
    Listed {
        group: Group,
        keys: Vec<String>,
        more: bool,
    },
    /// A group is beyond its limit, and is not followed on this link.
    TooMany(Group),
    /// These have changed, or have joined a group that the leaf has listed.
    Changed(Vec<String>),
    /// The leaf's copies of these are outdated, and it may not have the present ones.
    Withheld(Vec<String>),
}

fn send(to: NodeKey, frame: &PersonalFrame, fx: &mut Effects) {
    let body = postcard::to_stdvec(frame).expect("a vector can grow");
    fx.send(to, Lane::Control, &Frame::Personal(body.into()));
}
