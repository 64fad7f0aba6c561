//! Work that runs beside a test's main steps.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::atomic::{AtomicBool, Ordering};

/// Runs `worker` on a thread during `steps`, and returns its result. The worker's flag is set when
/// the steps end, also by a panic, so that a failed step does not wait for the worker forever.
pub(crate) fn beside<T: Send>(
    worker: impl FnOnce(&AtomicBool) -> T + Send,
    steps: impl FnOnce(),
) -> T {
    let finish = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let worker = scope.spawn(|| worker(&finish));
        let outcome = catch_unwind(AssertUnwindSafe(steps));
        finish.store(true, Ordering::Release);
        outcome.and(worker.join()).unwrap_or_else(|panic| resume_unwind(panic))
    })
}

#[test]
#[should_panic = "a step failed"]
fn a_failed_step_ends_the_worker() {
    let worker = |finish: &AtomicBool| {
        while !finish.load(Ordering::Acquire) {
            std::thread::yield_now();
        }
    };
    beside(worker, || panic!("a step failed"));
}
