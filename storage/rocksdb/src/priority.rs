//! Lowers the scheduling priority of background threads.

/// Added to the niceness of threads that work in the background: beside one that serves clients they have a
/// tenth of a core, and all of one that nobody needs.
const NICER: i32 = 10;

/// Lets this thread, and those it starts from now on, give way to others of the machine.
pub(crate) fn give_way() {
    if let Err(error) = rustix::process::nice(NICER) {
        tracing::debug!(%error, "a background thread's priority was not lowered");
    }
}
