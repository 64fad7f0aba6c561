//! The queue settings in force. Deliveries read them without a lock, and a reload replaces them.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use verge_broker_types::queue::{QueuePolicy, QueueSettings};

/// In place of an age: there is no limit.
const NEVER: u64 = u64::MAX;

#[derive(Debug, Default)]
pub(crate) struct LiveQueueSettings {
    /// An index of [`QueuePolicy::ALL`].
    policy: AtomicUsize,
    age_max_millis: AtomicU64,
}

impl LiveQueueSettings {
    pub(crate) fn new(settings: QueueSettings) -> Self {
        let this = Self::default();
        this.set(settings);
        this
    }

    pub(crate) fn set(&self, QueueSettings { policy, age_max }: QueueSettings) {
        let index = QueuePolicy::ALL.iter().position(|(known, _)| *known == policy);
        self.policy.store(index.unwrap_or_default(), Ordering::Relaxed);
        let millis = age_max.and_then(|age| age.as_millis().try_into().ok());
        self.age_max_millis.store(millis.unwrap_or(NEVER), Ordering::Relaxed);
    }

    #[inline]
    pub(crate) fn get(&self) -> QueueSettings {
        let (policy, _) = QueuePolicy::ALL[self.policy.load(Ordering::Relaxed)];
        let millis = self.age_max_millis.load(Ordering::Relaxed);
        QueueSettings { policy, age_max: (millis != NEVER).then(|| Duration::from_millis(millis)) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_latest_settings_apply() {
        let first =
            QueueSettings { policy: QueuePolicy::Reject, age_max: Some(Duration::from_secs(5)) };
        let live = LiveQueueSettings::new(first);
        assert_eq!(live.get(), first);
        for next in [QueueSettings::default(), first] {
            live.set(next);
            assert_eq!(live.get(), next);
        }
    }
}
