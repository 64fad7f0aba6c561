//! Threads with an async runtime of their own.

use tokio::task::LocalSet;

/// Runs a future, and the tasks it spawns, on a runtime of this thread's own.
pub fn on_this_thread(future: impl Future<Output = ()>) {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .expect("a process that starts can have one more reactor");
    LocalSet::new().block_on(&runtime, future);
}

/// The same for a future that waits for no socket, and so needs no file descriptors.
pub fn with_timers(future: impl Future<Output = ()>) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build();
    runtime.expect("timers need nothing of the system").block_on(future);
}
