//! What the broker needs to know of `[[radios]]`. Each is a client of its node.

use std::sync::atomic::{AtomicU64, Ordering};

/// The broker's side of one radio.
#[derive(Debug)]
pub struct Radio {
    /// `radio:NAME`
    pub client_id: Box<str>,
    /// Whether its DENMs raise warnings without a valid signature.
    pub trusts_warnings: bool,
    too_old: AtomicU64,
}

impl Radio {
    pub fn new(client_id: Box<str>, trusts_warnings: bool) -> Self {
        Self { client_id, trusts_warnings, too_old: AtomicU64::new(0) }
    }

    /// A message came too late to be sent.
    pub fn note_too_old(&self) {
        self.too_old.fetch_add(1, Ordering::Relaxed);
    }

    pub fn too_old(&self) -> u64 {
        self.too_old.load(Ordering::Relaxed)
    }
}
