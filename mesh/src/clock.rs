//! This crate's only access to the wall clock, used for certificate validity and to align congestion checks.

use time::OffsetDateTime;

/// The present time.
pub(crate) fn now() -> OffsetDateTime {
    OffsetDateTime::now_utc()
}
