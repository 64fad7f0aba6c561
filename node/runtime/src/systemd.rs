//! Notifies systemd of the process's state. Without `NOTIFY_SOCKET` it does nothing.

use sd_notify::NotifyState;

/// The process serves.
pub fn ready() {
    notify(NotifyState::Ready);
}

/// The process waits for something, and may take five more minutes to start.
pub fn still_starting() {
    notify(NotifyState::ExtendTimeoutUsec(300_000_000));
}

/// The process drains, and then ends.
pub fn stopping() {
    notify(NotifyState::Stopping);
}

fn notify(state: NotifyState<'_>) {
    if let Err(error) = sd_notify::notify(&[state]) {
        tracing::warn!(%error, "systemd was not notified");
    }
}
