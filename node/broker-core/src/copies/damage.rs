//! Recovers sessions from the backup node after this node's disk has lost its latest writes.
//!
//! The sessions here are outdated then, and would replace their replicas. Without them the node claims
//! its sessions as it does with an empty disk.

use verge_model::Class;
use verge_storage::key::KeyBuf;
use verge_storage::{Batch, Family, LogKey, Op, Store, StoreError};

use super::{store_buddy, stored_buddy};

/// With more changes waiting for it, the backup node was out of reach, and has less than this one.
const UNDER_WAY_MAX: u64 = 64;

const OF_SESSIONS: [Family; 9] = [
    Family::Session,
    Family::Subscription,
    Family::Queue,
    Family::Received,
    Family::Seen,
    Family::Message,
    Family::Inflight,
    Family::Client,
    Family::Timer,
];

/// The batch that removes this node's sessions, if their replicas have more.
///
/// # Errors
/// The store's.
pub fn outdated_sessions(store: &dyn Store, is_strict: bool) -> Result<Option<Batch>, StoreError> {
    let Some((backup, true)) = stored_buddy(store)? else { return Ok(None) };
    let log = LogKey::Forward { peer: backup.origin, class: Class::Copies };
    let waiting = store.log_bounds(log)?;
    if !is_strict && waiting.len() > UNDER_WAY_MAX {
        return Ok(None);
    }
    let mut batch = Batch::new();
    for family in OF_SESSIONS {
        batch.push(Op::DeletePrefix { family, prefix: KeyBuf::new() });
    }
    // Peers send again what was stored for those sessions and not acknowledged yet.
    batch.push(Op::DeletePrefix { family: Family::LinkIn, prefix: KeyBuf::new() });
    batch.trim(log, waiting.next - 1);
    store_buddy(None, &mut batch);
    Ok(Some(batch))
}
