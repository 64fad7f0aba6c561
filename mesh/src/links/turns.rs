//! Limits concurrent dials.
//!
//! A node that rejoins a region of hundreds must open as many links, at a few kilobytes each.
//! Started together, they would saturate a narrow backhaul or a small CPU, time out and all start
//! again. So only a few dials run at once, and each that ends starts the next. An unanswered dial
//! costs nothing, and releases its slot after [`TURN_MAX`].
//!
//! A slow handshake, dialled or accepted, shows that a path or a CPU is saturated, and all waiting dials then pause. This
//! leaves room for links to servers, which take no turn.
//!
//! Only the first link of a pair waits for a slot. The second follows it at the same pace.

use std::pin::pin;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{Instant, sleep_until, timeout};

/// Two round trips of a slow path.
const TURN_MAX: Duration = Duration::from_secs(1);

/// A handshake is slow beyond this time, and beyond twice the fastest.
const SLOW: Duration = Duration::from_millis(250);

/// The pause is so many times what it took longer, up to a limit.
const PAUSE: (u32, Duration) = (10, Duration::from_secs(10));

/// Pauses of one dial, so that a slow peer cannot stop it.
const PAUSES_MAX: usize = 3;

/// A few dials are no load, and never pause.
const WAITING_FEW: usize = 8;

/// Whether a handshake takes a turn.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Pace {
    AtOnce,
    InTurn,
}

/// Slots for handshakes, given in the order in which they were asked for.
pub(super) struct Turns {
    slots: Semaphore,
    load: Mutex<Load>,
}

#[derive(Default)]
struct Load {
    waiting: usize,
    fastest: Option<Duration>,
    paused_until: Option<Instant>,
}

/// A slot, or none for a dial that needs none.
pub(super) struct Turn<'a>(Option<SemaphorePermit<'a>>);

impl Turns {
    pub(super) fn new(at_once: usize) -> Self {
        Self { slots: Semaphore::new(at_once.max(1)), load: Mutex::default() }
    }

    /// Only a shutdown cancels this.
    pub(super) async fn take(&self, pace: Pace) -> Turn<'_> {
        if pace == Pace::AtOnce {
            return Turn(None);
        }
        self.load.lock().waiting += 1;
        let slot = self.slots.acquire().await.ok();
        for _ in 0..PAUSES_MAX {
            let Some(end) = self.load.lock().pause().filter(|it| *it > Instant::now()) else {
                break;
            };
            sleep_until(end).await;
        }
        self.load.lock().waiting -= 1;
        Turn(slot)
    }

    /// A handshake with an authenticated peer has completed.
    pub(super) fn note(&self, began: Instant) {
        self.load.lock().note(began, Instant::now());
    }
}

impl Turn<'_> {
    /// Does a handshake to its end, and keeps its slot for [`TURN_MAX`] at most.
    pub(super) async fn spend<T>(self, handshake: impl Future<Output = T>) -> T {
        let mut handshake = pin!(handshake);
        if let Ok(outcome) = timeout(TURN_MAX, &mut handshake).await {
            return outcome;
        }
        drop(self.0);
        handshake.await
    }
}

impl Load {
    fn note(&mut self, began: Instant, now: Instant) {
        let took = now - began;
        let fastest = *self.fastest.insert(self.fastest.unwrap_or(TURN_MAX).min(took));
        let pause = (took.saturating_sub(SLOW.max(2 * fastest)) * PAUSE.0).min(PAUSE.1);
        self.paused_until = self.paused_until.max(Some(now + pause));
    }

    fn pause(&self) -> Option<Instant> {
        self.paused_until.filter(|_| self.waiting > WAITING_FEW)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_dials_pause_after_a_handshake_that_is_slow_for_this_node() {
        let pause = |waiting, handshakes: [u64; 2]| {
            let (mut load, now) = (Load { waiting, ..Load::default() }, Instant::now());
            handshakes.into_iter().for_each(|ms| load.note(now - Duration::from_millis(ms), now));
            load.pause().map_or(0, |end| (end - now).as_millis())
        };
        let all = [[5, 200], [700, 900], [5, 350], [5, 4_000]];
        assert_eq!(all.map(|it| pause(50, it)), [0, 0, 1_000, 10_000]);
        assert_eq!(pause(WAITING_FEW, [5, 4_000]), 0);
    }
}
