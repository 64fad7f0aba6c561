//! How a node that stops treats its clients.

use std::sync::atomic::{AtomicBool, Ordering};

use crate::shared::NodeShared;

#[derive(Debug, Default)]
pub(crate) struct Departure {
    redirects_only_steered: AtomicBool,
    is_restart: AtomicBool,
}

impl Departure {
    /// Whether a client is closed without a packet. Stock clients take a DISCONNECT or a refusal as final.
    pub(crate) fn is_silent_to(&self, is_steered: bool) -> bool {
        !is_steered && self.redirects_only_steered.load(Ordering::Relaxed)
    }

    /// Whether the node is expected back, unlike one that an operator drains.
    pub(crate) fn is_restart(&self) -> bool {
        self.is_restart.load(Ordering::Relaxed)
    }
}

impl NodeShared {
    /// Makes this node, when it stops, redirect only the clients that have asked to be steered.
    pub fn redirect_only_steered(&self) {
        self.departure.redirects_only_steered.store(true, Ordering::Relaxed);
    }

    /// The drain that begins now is that of a restart.
    pub fn expect_restart(&self) {
        self.departure.is_restart.store(true, Ordering::Relaxed);
    }
}
