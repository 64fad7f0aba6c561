//! Wakes each submitter once for a group, when it has all its completions.
//!
//! A thread that is woken by the first may take the core, and make a commit of its own for each.

use std::cell::RefCell;
use std::task::Waker;

thread_local! {
    /// `Some` while this thread calls the completions of a group.
    static DEFERRED: RefCell<Option<Vec<Waker>>> = const { RefCell::new(None) };
}

/// For a [`Completion`](super::Completion): wakes a task after the other completions of its group.
#[doc(hidden)]
pub fn wake_after_group(waker: Waker) {
    let now = DEFERRED.with_borrow_mut(|deferred| match deferred {
        Some(deferred) => {
            deferred.push(waker);
            None
        }
        None => Some(waker),
    });
    now.into_iter().for_each(Waker::wake);
}

pub(super) fn as_group(complete: impl FnOnce()) {
    let outer = DEFERRED.replace(Some(Vec::new()));
    complete();
    DEFERRED.replace(outer).into_iter().flatten().for_each(Waker::wake);
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::task::Wake;

    use super::*;

    #[derive(Default)]
    struct Count(AtomicUsize);

    impl Wake for Count {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    #[test]
    fn a_task_is_woken_after_a_group_and_at_once_outside_one() {
        let count = Arc::new(Count::default());
        let wake = || {
            wake_after_group(Arc::clone(&count).into());
            count.0.load(Ordering::Relaxed)
        };
        as_group(|| assert_eq!(wake(), 0));
        assert_eq!(wake(), 2);
    }
}
