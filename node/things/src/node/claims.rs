//! The claims that this node has granted as the *arbiter* of their things.
//!
//! A thing's arbiter is the linked replica that is nearest to it by hash. A claim is remembered
//! until its change has had the time to arrive; after that the shadow's own version denies others.

use std::collections::BTreeMap;
use std::time::Duration;

use verge_model::{Millis, NodeKey};

use crate::frame::Claim;
use crate::table::{Key, Table};

const KEPT_FOR: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub(super) struct Claims(BTreeMap<Key, Granted>);

#[derive(Debug)]
struct Granted {
    position: u64,
    to: NodeKey,
    until: Millis,
}

impl Claims {
    /// A node may claim a position again, since its own copy orders its requests.
    pub(super) fn grant(&mut self, thing: &str, claim: Claim, table: &Table, now: Millis) -> bool {
        let (Claim { name, position, by }, thing) = (claim, thing.to_owned());
        let key = Key::Shadow { thing, name };
        let stored = table.row(&key).ok().flatten().and_then(|it| it.document.into_shadow());
        let is_taken = self.0.get(&key).is_some_and(|it| {
            now < it.until && (it.position > position || it.position == position && it.to != by)
        });
        if is_taken || stored.is_some_and(|it| it.position() > position) {
            return false;
        }
        self.0.insert(key, Granted { position, to: by, until: now + KEPT_FOR });
        true
    }

    pub(super) fn forget_expired(&mut self, now: Millis) {
        self.0.retain(|_, it| now < it.until);
    }
}
