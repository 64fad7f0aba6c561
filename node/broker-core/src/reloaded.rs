//! The limits of queues and outputs that a reload has replaced.

use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::RwLock;

use crate::extension::QueueSettings;

/// Empty until the first reload.
#[derive(Debug, Default)]
pub(crate) struct Reloaded {
    /// Spares deliveries the lock while the settings are those of the start.
    has_queues: AtomicBool,
    queues: RwLock<QueueSettings>,
    /// Unsent bytes of one connection, and of all of one shard.
    pub(crate) outputs: RwLock<Option<(usize, usize)>>,
}

impl Reloaded {
    pub(crate) fn set_queues(&self, queues: QueueSettings, at_start: QueueSettings) {
        *self.queues.write() = queues;
        self.has_queues.store(queues != at_start, Ordering::Release);
    }

    #[inline]
    pub(crate) fn queues_or(&self, at_start: QueueSettings) -> QueueSettings {
        if self.has_queues.load(Ordering::Acquire) { self.queues() } else { at_start }
    }

    #[cold]
    fn queues(&self) -> QueueSettings {
        *self.queues.read()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::extension::QueuePolicy;

    #[test]
    fn the_latest_settings_apply() {
        let (reloaded, first) =
            (Reloaded::default(), QueueSettings { policy: QueuePolicy::Reject, age_max: None });
        assert_eq!(reloaded.queues_or(first), first);
        for next in [QueueSettings::default(), first] {
            reloaded.set_queues(next, first);
            assert_eq!(reloaded.queues_or(first), next);
        }
    }
}
