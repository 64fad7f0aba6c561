//! Whether messages go through the node just now. If so, long work is done in small pieces, on every shard:
//! they share its processors.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use verge_model::Millis;

/// For how long after a message it is likely that more will come soon.
const LIVE_FOR: Duration = Duration::from_millis(20);

/// Until when the node counts as live.
#[derive(Debug, Default)]
pub(crate) struct Liveness(AtomicU64);

impl Liveness {
    /// A message was published, or came from another node. One that is only retained does not go through.
    pub(crate) fn note(&self, now: Millis) {
        // Seldom written, since all shards read it in each turn.
        if !self.is_live(now + LIVE_FOR / 2) {
            self.0.store((now + LIVE_FOR).0, Ordering::Relaxed);
        }
    }

    pub(crate) fn is_live(&self, now: Millis) -> bool {
        now.0 < self.0.load(Ordering::Relaxed)
    }
}
