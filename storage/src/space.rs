//! How much room the disk has left, before [`Trouble::Reserve`](crate::Trouble::Reserve) refuses every message.

use std::sync::atomic::{AtomicU8, Ordering};

/// The free space beyond what a compaction needs, in multiples of `storage.reserve_bytes`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Space {
    /// At least four.
    Plenty,
    /// Under four: an alarm is raised.
    Low,
    /// Under three: publishers that feed a large outbox or work queue are refused.
    Short,
    /// Under two: the largest backlogs for absent sessions and nodes give way.
    Scarce,
}

impl Space {
    const ALL: [Self; 4] = [Self::Plenty, Self::Low, Self::Short, Self::Scarce];

    fn of(spare_bytes: u64, reserve_bytes: u64) -> Self {
        match spare_bytes.checked_div(reserve_bytes) {
            None | Some(4..) => Self::Plenty,
            Some(3) => Self::Low,
            Some(2) => Self::Short,
            Some(0 | 1) => Self::Scarce,
        }
    }
}

/// What the store has measured.
#[derive(Debug, Clone, Copy)]
pub struct Measure {
    /// Free on the file system.
    pub free_bytes: u64,
    /// `storage.reserve_bytes`
    pub reserve_bytes: u64,
    /// What the next compaction may need; `None` while one runs, which has taken some of that already.
    pub compaction_bytes: Option<u64>,
}

/// The stages of giving deleted rows' space back.
const IDLE: u8 = 0;
const WANTED: u8 = 1;
const UNMEASURED: u8 = 2;

/// The present [`Space`], which all threads share.
#[derive(Debug, Default)]
pub struct Gauge {
    space: AtomicU8,
    reclaiming: AtomicU8,
}

impl Gauge {
    /// As it was last measured.
    #[must_use]
    pub fn get(&self) -> Space {
        Space::ALL[usize::from(self.space.load(Ordering::Relaxed))]
    }

    /// It improves only with a quarter of the reserve to spare, and not during a compaction.
    pub fn note(&self, measure: Measure) {
        let Measure { free_bytes, reserve_bytes, compaction_bytes } = measure;
        let spare = free_bytes.saturating_sub(compaction_bytes.unwrap_or(0));
        let best = match compaction_bytes {
            Some(_) => Space::of(spare.saturating_sub(reserve_bytes / 4), reserve_bytes),
            None => Space::Scarce,
        };
        let space = self.get().clamp(Space::of(spare, reserve_bytes), best);
        self.space.store(space as u8, Ordering::Relaxed);
        if compaction_bytes.is_some() {
            _ = self.reclaiming.compare_exchange(
                UNMEASURED,
                IDLE,
                Ordering::SeqCst,
                Ordering::SeqCst,
            );
        }
    }

    /// Asks the store to compact what has been deleted.
    pub fn want_reclaim(&self) {
        self.reclaiming.store(WANTED, Ordering::SeqCst);
    }

    /// Runs `compact` if that was asked for.
    pub fn reclaim(&self, compact: impl FnOnce()) {
        if self.reclaiming.load(Ordering::SeqCst) == WANTED {
            compact();
            self.reclaiming.store(UNMEASURED, Ordering::SeqCst);
        }
    }

    /// Whether [`Self::get`] does not show the result of that yet.
    #[must_use]
    pub fn is_reclaiming(&self) -> bool {
        self.reclaiming.load(Ordering::SeqCst) != IDLE
    }
}

#[cfg(test)]
mod tests {
    use super::Space::{Low, Plenty, Scarce, Short};
    use super::*;

    #[test]
    fn a_running_compaction_neither_worsens_nor_improves_it() {
        let gauge = Gauge::default();
        let steps = [
            (500, Some(100), Plenty),
            (400, None, Plenty),
            (499, Some(100), Low),
            (399, Some(100), Short),
            (199, None, Scarce),
            (900, None, Scarce),
            (310, Some(100), Scarce),
            (330, Some(100), Short),
        ];
        for (free_bytes, compaction_bytes, expected) in steps {
            gauge.note(Measure { free_bytes, reserve_bytes: 100, compaction_bytes });
            assert_eq!(gauge.get(), expected, "{free_bytes}");
        }
    }
}
