//! The error for a cargo feature that a program was built without.

/// Names the feature, and the command that builds it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("this build lacks the feature {0:?}: `make build` builds all features")]
pub struct MissingFeature(&'static str);

impl MissingFeature {
    /// The error for this feature.
    #[must_use]
    pub const fn new(feature: &'static str) -> Self {
        Self(feature)
    }
}
