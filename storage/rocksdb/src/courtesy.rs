//! Yields the CPU between chunks of long-running work.
//!
//! Linux wakes a thread on the CPU of the thread that woke it, where it may wait for up to a time
//! slice. That delays the writer storing a live message, or a local application reading it,
//! although both need only microseconds. A thread that runs long after each yield would get the
//! whole CPU, so yielding pauses for a while after such a run.

use std::cell::RefCell;
use std::time::{Duration, Instant};

use rocksdb::Options;
use rocksdb::compaction_filter::Decision;

/// Who has the processor for longer has long work too.
const KEPT: Duration = Duration::from_millis(1);

/// Nothing is offered for so many times as long then.
const WITHHELD_TIMES: u32 = 8;

/// Rows that a compaction copies between two offers: some twenty microseconds.
const ROWS_A_PIECE: u8 = 32;

/// The offers of one thread.
#[derive(Debug, Default)]
pub struct Courtesy {
    withheld_until: Option<Instant>,
}

impl Courtesy {
    /// Lets whoever waits for this processor go first.
    pub fn offer(&mut self) {
        self.offer_by(instant(), || {
            std::thread::yield_now();
            instant()
        });
    }

    /// `give` says when the processor is back.
    fn offer_by(&mut self, now: Instant, give: impl FnOnce() -> Instant) {
        if self.withheld_until.is_none_or(|until| until <= now) {
            let back = give();
            self.withheld_until = (back - now > KEPT).then(|| back + (back - now) * WITHHELD_TIMES);
        }
    }
}

/// Makes the compactions of a family courteous. To be nice is not enough: it gives them fewer time slices, not
/// shorter ones. A filter is the one place where they can be reached; it keeps every row.
pub(crate) fn in_compactions(options: &mut Options) {
    thread_local!(static OFFERS: RefCell<(Courtesy, u8)> = RefCell::default());
    options.set_compaction_filter("courtesy", |_level, _key, _value| {
        OFFERS.with_borrow_mut(|(courtesy, rows)| {
            *rows = (*rows + 1) % ROWS_A_PIECE;
            if *rows == 0 {
                courtesy.offer();
            }
        });
        Decision::Keep
    });
}

#[expect(
    clippy::disallowed_methods,
    reason = "it is about this machine's processors, in real time"
)]
pub(crate) fn instant() -> Instant {
    Instant::now()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_is_brief_always_goes_first_and_who_is_not_gains_little() {
        const PIECE: Duration = Duration::from_micros(100);
        let offers_of_a_thousand = |kept: Duration| {
            let (mut courtesy, mut now, mut offers) = (Courtesy::default(), instant(), 0);
            for _ in 0..1_000 {
                now += PIECE;
                courtesy.offer_by(now, || {
                    (now, offers) = (now + kept, offers + 1);
                    now
                });
            }
            offers
        };
        assert_eq!(offers_of_a_thousand(PIECE / 2), 1_000);
        assert_eq!(offers_of_a_thousand(PIECE * 30), 5);
    }
}
