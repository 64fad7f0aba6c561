//! Starts, monitors and joins a node's threads.

use std::sync::mpsc::sync_channel;
use std::thread::{Builder, JoinHandle};
use std::time::{Duration, Instant};

use verge_runtime::clock;

/// How long what was started is waited for when a node does not start.
const FAILED_START_WAIT: Duration = Duration::from_secs(5);

/// The threads of a node.
#[derive(Default)]
pub(super) struct Threads {
    pub(super) shards: Vec<JoinHandle<()>>,
    pub(super) sys: Option<JoinHandle<()>>,
    pub(super) things: Option<JoinHandle<()>>,
    pub(super) radios: Option<JoinHandle<()>>,
    pub(super) fleet: Option<JoinHandle<()>>,
    pub(super) disk: Option<JoinHandle<()>>,
    pub(super) memory: Option<JoinHandle<()>>,
    pub(super) mesh: Option<JoinHandle<()>>,
    pub(super) admin: Option<JoinHandle<()>>,
    pub(super) writer: Option<JoinHandle<()>>,
}

impl Drop for Threads {
    /// Of a node that did not start nothing goes on: the store is closed before the process may end.
    fn drop(&mut self) {
        let Self { shards, sys, things, radios, fleet, disk, memory, mesh, admin, writer } = self;
        let left = shards
            .drain(..)
            .chain(sys.take())
            .chain(things.take())
            .chain(radios.take())
            .chain(fleet.take())
            .chain(disk.take())
            .chain(memory.take())
            .chain(mesh.take())
            .chain(admin.take())
            .chain(writer.take());
        let left: Vec<_> = left.collect();
        if !left.is_empty() {
            join_by(left, clock::instant() + FAILED_START_WAIT);
        }
    }
}

/// Waits for threads to end. False if some have not at the deadline.
pub(super) fn join_by(
    threads: impl IntoIterator<Item = JoinHandle<()>>,
    deadline: Instant,
) -> bool {
    let threads: Vec<_> = threads.into_iter().collect();
    let (done, wait) = sync_channel(1);
    let joining = Builder::new().name("drain".into()).spawn(move || {
        for thread in threads {
            // A panic was told by its alarm.
            let _ = thread.join();
        }
        let _ = done.send(());
    });
    let left = deadline.saturating_duration_since(clock::instant());
    joining.is_ok() && wait.recv_timeout(left).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn joining_ends_with_the_threads_or_at_the_deadline() {
        let (hold, held) = sync_channel::<()>(0);
        let waits = Builder::new().spawn(move || assert!(held.recv().is_err())).unwrap();
        let quick = Builder::new().spawn(|| ()).unwrap();
        assert!(join_by([quick], clock::instant() + Duration::from_secs(5)));
        assert!(!join_by([waits], clock::instant() + Duration::from_millis(5)));
        drop(hold);
    }
}
