//! The interval of disk checks.

use std::time::Duration;

/// How often the disk is looked at: a disk that takes 100 MB/s loses a reserve of 64 MB in as long.
pub const LOOK_EVERY: Duration = Duration::from_millis(500);
