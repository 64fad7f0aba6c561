//! Checks that need root.

/// Notes that a check cannot run. That fails the test, unless `VERGE_TEST_UNPRIVILEGED` is set.
#[track_caller]
pub(crate) fn skip(reason: &str) {
    assert!(
        std::env::var_os("VERGE_TEST_UNPRIVILEGED").is_some(),
        "{reason}: run as root, or set VERGE_TEST_UNPRIVILEGED=1 to skip this check"
    );
    eprintln!("SKIPPED: {reason}");
}
