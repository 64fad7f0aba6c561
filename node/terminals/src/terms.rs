//! The conditions of a listener.

use std::time::Duration;

use crate::codec::Protocol;

/// What a listener holds its terminals to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Terms {
    /// What they speak.
    pub protocol: Protocol,
    /// How long one may be silent.
    pub idle_max: Duration,
    /// How long its session outlives a connection.
    pub session_expiry_secs: u32,
    /// The largest payload that the broker takes; 0 is any.
    pub payload_bytes_max: u32,
    /// The broker's limit for the messages of one client in a second; 0 is unlimited.
    pub publish_rate_max: u64,
    /// The same for their bytes.
    pub publish_bytes_rate_max: u64,
}

impl Terms {
    /// Ten minutes of silence, a session that lasts, and no rates.
    #[must_use]
    pub const fn of(protocol: Protocol) -> Self {
        let idle_max = Duration::from_secs(600);
        Self {
            protocol,
            idle_max,
            session_expiry_secs: u32::MAX,
            payload_bytes_max: 0,
            publish_rate_max: 0,
            publish_bytes_rate_max: 0,
        }
    }
}
