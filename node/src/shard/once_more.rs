//! A waker for connections that have no task: it requeues the connection being served.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Wake, Waker};

/// The waker of connections without a task. What it wakes is the one that is looked after: it goes
/// back into the queue.
pub(super) struct OnceMore {
    flag: Arc<Flag>,
    pub(super) waker: Waker,
}

#[derive(Default)]
struct Flag(AtomicBool);

impl Wake for Flag {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

impl OnceMore {
    pub(super) fn new() -> Self {
        let flag = Arc::<Flag>::default();
        let waker = Waker::from(Arc::clone(&flag));
        Self { flag, waker }
    }

    /// Whether something was woken since it was asked last.
    pub(super) fn take(&self) -> bool {
        self.flag.0.swap(false, Ordering::Relaxed)
    }
}
