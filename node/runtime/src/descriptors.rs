//! File descriptors: raises the open-file limit, and sizes the descriptor table for connections.

use std::fs::File;

use rustix::io::{Errno, fcntl_dupfd_cloexec};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use verge_model::limits::STANDING_MAX;

/// More files than a node has open beside its clients' sockets.
const OTHERS: u64 = 1_024;

/// Files that are kept from clients: 256 tables of the store; its logs, links and the admin API; and those who
/// are told that there is no place.
const KEPT: usize = 256 + 64 + STANDING_MAX;

/// And for each shard: its epolls, timer and wakers.
const KEPT_FOR_A_SHARD: usize = 8;

/// How many sockets clients may have in a process that may open so many files: half of them at least.
pub fn sockets_max(open_max: Option<u64>, shards: u16) -> usize {
    let open_max = open_max.and_then(|max| usize::try_from(max).ok()).unwrap_or(usize::MAX);
    open_max - (KEPT + KEPT_FOR_A_SHARD * usize::from(shards)).min(open_max / 2)
}

/// Lets the process open as many files as the system allows it, and makes the table of them as long as
/// `connections` need. Returns how many it may open; `None` where there is no limit.
///
/// A shell or a service manager gives 1,024 unless it is told otherwise, a custom for programs that use
/// `select`. And when the table of a process with threads grows, the kernel waits until every processor
/// has seen the old one for the last time, some 20 ms in which nobody is accepted, at 256 connections and
/// at each doubling. Call it before there are threads.
pub fn prepare(connections: usize) -> Option<u64> {
    let limit = getrlimit(Resource::Nofile);
    let mut open_max = limit.current;
    if limit.current != limit.maximum {
        let wanted = Rlimit { current: limit.maximum, maximum: limit.maximum };
        match setrlimit(Resource::Nofile, wanted) {
            Ok(()) => open_max = limit.maximum,
            Err(error) => tracing::warn!(%error, "the limit of open files cannot be raised"),
        }
    }
    let length = (connections as u64).saturating_add(OTHERS).min(open_max.unwrap_or(u64::MAX));
    if let Err(error) = lengthen(length) {
        tracing::debug!(%error, length, "the table of open files grows as it is needed");
    }
    open_max
}

/// Makes the table this long by opening its last entry once.
fn lengthen(length: u64) -> Result<(), Errno> {
    let last = i32::try_from(length).map_err(|_| Errno::INVAL)?.saturating_sub(1);
    let file = File::open("/dev/null")
        .map_err(|error| Errno::from_io_error(&error).unwrap_or(Errno::IO))?;
    fcntl_dupfd_cloexec(&file, last).map(drop)
}
