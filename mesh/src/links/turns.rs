//! Limits concurrent dials.
//!
//! A node that rejoins a region of hundreds must open as many links, at a few kilobytes each.
//! Started together, they would saturate a narrow backhaul or a small CPU, time out and all start
//! again. So only a few dials run at once, and each that ends starts the next. An unanswered dial
//! costs nothing, and releases its slot after [`TURN_MAX`].
//!
//! Only the first link of a pair waits for a slot. The second follows it at the same pace.

use std::pin::pin;
use std::time::Duration;

use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::timeout;

/// Two round trips of a slow path.
const TURN_MAX: Duration = Duration::from_secs(1);

/// Whether a handshake takes a turn.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Pace {
    AtOnce,
    InTurn,
}

/// Places for handshakes, given in the order in which they were asked for.
pub(super) struct Turns(Semaphore);

/// One of them, or none for who needs none.
pub(super) struct Turn<'a>(Option<SemaphorePermit<'a>>);

impl Turns {
    pub(super) fn new(at_once: usize) -> Self {
        Self(Semaphore::new(at_once.max(1)))
    }

    pub(super) async fn take(&self, pace: Pace) -> Turn<'_> {
        Turn(match pace {
            Pace::AtOnce => None,
            Pace::InTurn => self.0.acquire().await.ok(),
        })
    }
}

impl Turn<'_> {
    /// Does a handshake to its end, and keeps others waiting for [`TURN_MAX`] at most.
    pub(super) async fn spend<T>(self, handshake: impl Future<Output = T>) -> T {
        let mut handshake = pin!(handshake);
        if let Ok(outcome) = timeout(TURN_MAX, &mut handshake).await {
            return outcome;
        }
        drop(self.0);
        handshake.await
    }
}
