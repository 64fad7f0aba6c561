//! This crate's only access to clocks. The wall clock serves certificate validity, and aligns congestion checks.

use time::OffsetDateTime;

/// The present time.
pub(crate) fn now() -> OffsetDateTime {
    OffsetDateTime::now_utc()
}

/// The monotonic clock, for QUIC's timers.
#[expect(clippy::disallowed_methods, reason = "this is where the crate reads the clock")]
pub(crate) fn instant() -> std::time::Instant {
    std::time::Instant::now()
}
