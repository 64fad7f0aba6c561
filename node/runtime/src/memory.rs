//! The memory that this process uses, and the memory that it may use.

use std::fs;
use std::path::Path;

use procfs::process::StatM;
use procfs::{Current as _, FromRead as _, Meminfo};

/// The resident bytes of this process.
pub fn used() -> Option<u64> {
    Some(StatM::from_file("/proc/self/statm").ok()?.resident * procfs::page_size())
}

/// The bytes available to this process; 0 if the system does not say.
pub fn of_machine() -> u64 {
    let machine = Meminfo::current().ok().map(|info| info.mem_total);
    let groups = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    of_group(Path::new("/sys/fs/cgroup"), &groups).into_iter().chain(machine).min().unwrap_or(0)
}

/// The lowest memory limit of the process's control group and its ancestors, in version 1 or 2.
fn of_group(root: &Path, groups: &str) -> Option<u64> {
    let limit = |line: &str| {
        let (controllers, own) = line.split_once(':')?.1.split_once(":/")?;
        let file = match controllers {
            "" => "memory.max",
            _ if controllers.split(',').any(|name| name == "memory") => "memory.limit_in_bytes",
            _ => return None,
        };
        let allowed = |group: &Path| {
            let text = fs::read_to_string(root.join(controllers).join(group).join(file)).ok()?;
            text.trim().parse::<u64>().ok()
        };
        Path::new(own).ancestors().filter_map(allowed).min()
    };
    groups.lines().filter_map(limit).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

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
    fn a_limit_of_version_1_counts() {
        let root = tempfile::tempdir().unwrap();
        let own = root.path().join("memory/my unit");
        fs::create_dir_all(&own).unwrap();
        fs::write(own.join("memory.limit_in_bytes"), "268435456\n").unwrap();
        assert_eq!(of_group(root.path(), "5:cpu:/\n4:memory:/my unit\n0::/\n"), Some(256 * MIB));
    }

    #[test]
    fn resident_memory_is_read_in_bytes() {
        assert!((MIB..of_machine()).contains(&used().unwrap()));
    }

    #[test]
    fn this_process_uses_some_of_what_there_is() {
        let (used, all) = (used().unwrap(), of_machine());
        assert!(MIB / 4 < used && used < all, "{used} of {all}");
    }
}
