//! What the broker needs to know of `[[radios]]`. Each is a client of its node.

use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use verge_model::{NodeKey, Now, UnixMillis};

use super::lags::{AGE_MAX, Lags};

/// The broker's side of one radio.
#[derive(Debug)]
pub struct Radio {
    /// `radio:NAME`
    pub client_id: Box<str>,
    /// Whether its DENMs raise warnings without a valid signature.
    pub trusts_warnings: bool,
    too_old: AtomicU64,
    lags: Mutex<Lags>,
}

impl Radio {
    pub fn new(client_id: Box<str>, trusts_warnings: bool) -> Self {
        Self { client_id, trusts_warnings, too_old: AtomicU64::new(0), lags: <_>::default() }
    }

    /// Counts a message that comes too late to be sent. `clock_offset_ms` is by how much the clock of the node that
    /// has accepted it is ahead, if that is known.
    pub fn refuses_late(
        &self,
        (origin, accepted): (NodeKey, UnixMillis),
        clock_offset_ms: Option<i64>,
        now: Now,
    ) -> bool {
        let lag_ms = now.wall.0.cast_signed() - accepted.0.cast_signed();
        let is_late = match clock_offset_ms {
            Some(offset) => i128::from(lag_ms + offset) > AGE_MAX.as_millis() as i128,
            None => self.lags.lock().is_late(origin, lag_ms, now.mono),
        };
        self.too_old.fetch_add(is_late.into(), Ordering::Relaxed);
        is_late
    }

    pub fn too_old(&self) -> u64 {
        self.too_old.load(Ordering::Relaxed)
    }
}
