//! How much memory the node uses, and may.

mod shares;
pub mod watch;

use std::fs;
use std::path::Path;
use std::time::Duration;

use verge_broker_core::memory::Memory;

pub use self::shares::{CEILING_BYTES_LEAST, Shares};

/// How often it is looked at, at least.
pub const LOOK_EVERY: Duration = Duration::from_millis(100);

/// Bytes of a page of `/proc/self/statm`; the same on every machine that is supported.
const PAGE_BYTES: u64 = 4_096;

const MIB: u64 = 1024 * 1024;

/// The ceiling: as configured, or three quarters of what the machine, or the process's control group, has.
/// The rest is for the system's cache of files, which the store reads through.
#[must_use]
pub fn ceiling(configured: u64) -> Memory {
    let bytes = if configured > 0 { configured } else { of_machine() / 4 * 3 };
    Memory::with_max(if bytes > 0 { bytes } else { u64::MAX })
}

/// Looks how much is used, and says so if there is no room any more, or again.
pub fn look(memory: &Memory) {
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

/// Bytes of this process that are resident, as `ps` shows them.
fn used() -> Option<u64> {
    let text = fs::read_to_string("/proc/self/statm").ok()?;
    Some(text.split_whitespace().nth(1)?.parse::<u64>().ok()? * PAGE_BYTES)
}

/// Bytes there are for this process; 0 if the system does not say.
fn of_machine() -> u64 {
    let text = fs::read_to_string("/proc/meminfo").unwrap_or_default();
    let total = text.lines().find_map(|line| line.strip_prefix("MemTotal:"));
    let kib = total.and_then(|rest| rest.split_whitespace().next()?.parse::<u64>().ok());
    let machine = kib.unwrap_or(0) * 1024;
    let groups = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    of_group(Path::new("/sys/fs/cgroup"), &groups).map_or(machine, |group| group.min(machine))
}

/// The least that a control group of version 2, or one above it, allows.
fn of_group(root: &Path, groups: &str) -> Option<u64> {
    let own = groups.lines().find_map(|line| line.strip_prefix("0::/"))?;
    let allowed = |group: &Path| {
        fs::read_to_string(root.join(group).join("memory.max")).ok()?.trim().parse::<u64>().ok()
    };
    Path::new(own).ancestors().filter_map(allowed).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_least_of_all_groups_counts() {
        let root = tempfile::tempdir().unwrap();
        let inner = root.path().join("system.slice/verge.service");
        fs::create_dir_all(&inner).unwrap();
        let groups = "1:name=systemd:/\n0::/system.slice/verge.service\n";
        assert_eq!(of_group(root.path(), groups), None);
        fs::write(inner.join("memory.max"), "max\n").unwrap();
        assert_eq!(of_group(root.path(), groups), None);
        fs::write(root.path().join("system.slice/memory.max"), "536870912\n").unwrap();
        assert_eq!(of_group(root.path(), groups), Some(512 * MIB));
        fs::write(inner.join("memory.max"), "268435456\n").unwrap();
        assert_eq!(of_group(root.path(), groups), Some(256 * MIB));
        assert_eq!(of_group(root.path(), "0::/\n"), None);
    }

    #[test]
    fn this_process_uses_some_of_what_there_is() {
        let (used, all) = (used().unwrap(), of_machine());
        assert!(MIB / 4 < used && used < all, "{used} of {all}");
        assert_eq!(ceiling(7).bytes_max(), 7);
        assert!(ceiling(0).bytes_max() < all);
    }
}
