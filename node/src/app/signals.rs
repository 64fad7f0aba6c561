//! The signals that stop or reload a node.

use std::io;

use tokio::runtime::{Builder, Runtime};
use tokio::signal::unix::{Signal, SignalKind, signal};

/// Registered handlers, and the runtime that delivers to them.
/// A signal that arrives before the runtime runs is kept.
pub(super) struct Signals {
    pub(super) terminate: Signal,
    pub(super) interrupt: Signal,
    pub(super) hangup: Signal,
    pub(super) runtime: Runtime,
}

impl Signals {
    /// Whether SIGTERM or SIGINT has arrived meanwhile.
    pub(super) fn has_stop(mut self) -> bool {
        self.runtime.block_on(async {
            tokio::select! {
                biased;
                _ = self.terminate.recv() => true,
                _ = self.interrupt.recv() => true,
                () = tokio::time::sleep(std::time::Duration::from_millis(1)) => false,
            }
        })
    }

    pub(super) fn register() -> io::Result<Self> {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let register = |kind| {
            let _entered = runtime.enter();
            signal(kind)
        };
        Ok(Self {
            terminate: register(SignalKind::terminate())?,
            interrupt: register(SignalKind::interrupt())?,
            hangup: register(SignalKind::hangup())?,
            runtime,
        })
    }
}
