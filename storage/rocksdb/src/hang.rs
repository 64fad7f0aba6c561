//! Notices a write that does not end. It is a storage failure until it does.

use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

use verge_storage::{Health, Trouble};

/// Checks of the disk after which a write hangs: about ten seconds. Counting them rather than
/// time keeps a pause of the process from looking like one.
const CHECKS_MAX: u32 = 20;

#[derive(Debug, Default)]
pub(crate) struct Writes {
    under_way: AtomicU32,
    /// Checks that have found one under way since the last one ended.
    checks: AtomicU32,
    is_hung: parking_lot::Mutex<bool>,
}

impl Writes {
    pub(crate) fn watch<T>(&self, write: impl FnOnce() -> T) -> T {
        self.under_way.fetch_add(1, Relaxed);
        let result = write();
        self.under_way.fetch_sub(1, Relaxed);
        self.checks.store(0, Relaxed);
        result
    }

    pub(crate) fn is_under_way(&self) -> bool {
        self.under_way.load(Relaxed) > 0
    }

    pub(crate) fn check(&self, health: &Health) {
        if self.is_under_way()
            && self.checks.fetch_add(1, Relaxed) >= CHECKS_MAX
            && health.refuse(Trouble::Write)
        {
            *self.is_hung.lock() = true;
            health.count(Trouble::Write);
            tracing::error!("a write to the disk hangs; messages that must be stored are refused");
        }
    }

    /// Ends the failure if the write has ended. No write may have failed, or fail during the call.
    pub(crate) fn recover(&self, health: &Health) {
        if self.checks.load(Relaxed) <= CHECKS_MAX
            && std::mem::take(&mut *self.is_hung.lock())
            && health.accept()
        {
            health.count_recovery();
            tracing::info!("the disk takes writes again");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_endless_write_is_a_failure_and_many_slow_ones_are_not() {
        let (writes, health) = (Writes::default(), Health::default());
        let write = |checks| {
            writes.watch(|| {
                (0..checks).for_each(|_| writes.check(&health));
                writes.recover(&health);
                health.is_refusing()
            })
        };
        assert_eq!(
            [CHECKS_MAX, CHECKS_MAX, CHECKS_MAX + 1, 1].map(write),
            [false, false, true, false]
        );
    }
}
