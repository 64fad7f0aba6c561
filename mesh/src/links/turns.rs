//! Dials take turns.
//!
//! A node that comes back to a region of hundreds has as many links to make, some kilobytes each. Begun all at
//! once they fill a narrow backhaul, or a small processor, so that none ends in time and all begin again. So a
//! few are under way at once, and each that ends lets the next begin. One that nobody answers costs nothing, and
//! lets the next begin after [`TURN_MAX`].
//!
//! Only the first link of a pair waits. The second follows it, at the same pace.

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
