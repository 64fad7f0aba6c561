//! Remembers where a message of a shared subscription has been, while it is passed on from members
//! that may not read it.

use std::hash::BuildHasher;

use parking_lot::Mutex;
use rustc_hash::FxBuildHasher;
use verge_broker_types::ids::SessionNo;
use verge_model::{MessageId, NodeKey};

/// Messages that are remembered. A new one replaces the one that has its place, whose search then
/// begins again.
const SLOTS: usize = 16_384;

/// Where one message has been.
#[derive(Debug, Default)]
pub(crate) struct Tried {
    key: u64,
    /// Members here that may not read it.
    pub(crate) members: Vec<SessionNo>,
    /// The nodes that this one has passed it to, once for each time.
    pub(crate) nodes: Vec<NodeKey>,
}

/// Empty until a member is denied a message.
#[derive(Debug, Default)]
pub(crate) struct Refusals(Mutex<Vec<Tried>>);

impl Refusals {
    /// Calls `change` with the record of a message in a group.
    pub(crate) fn with<T>(
        &self,
        id: MessageId,
        group: &str,
        change: impl FnOnce(&mut Tried) -> T,
    ) -> T {
        let (key, mut slots) = (FxBuildHasher.hash_one((id, group)), self.0.lock());
        slots.resize_with(SLOTS, Tried::default);
        let tried = &mut slots[(key % SLOTS as u64) as usize];
        if tried.key != key {
            *tried = Tried { key, ..Tried::default() };
        }
        change(tried)
    }
}
