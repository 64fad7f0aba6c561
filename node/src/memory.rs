//! The node's memory usage and its limit.

pub(crate) mod watch;

use std::time::Duration;

use verge_broker_types::memory::Memory;
use verge_runtime::memory::used;

/// How often it is looked at, at least.
pub(crate) const LOOK_EVERY: Duration = Duration::from_millis(100);

const MIB: u64 = 1024 * 1024;

/// Looks how much is used, and says so if there is no room any more, or again.
pub(crate) fn look(memory: &Memory) {
    let Some(used) = used() else { return };
    let (used_mib, max_mib) = (used / MIB, memory.bytes_max() / MIB);
    match memory.note(used) {
        Some(false) => tracing::warn!(
            used_mib,
            max_mib,
            "memory is full: new clients and subscriptions are refused; see node.memory_bytes_max"
        ),
        Some(true) => tracing::info!(used_mib, max_mib, "there is memory for new clients again"),
        None => {}
    }
}
