//! What `--version` says about a build.

use std::sync::OnceLock;

/// What the program's `main` has said of its build.
#[derive(Debug, Clone, Default)]
pub(crate) struct Build {
    pub(crate) commit: String,
    pub(crate) features: Vec<String>,
}

static BUILD: OnceLock<Build> = OnceLock::new();

/// `None` in tests.
pub(crate) fn build() -> Option<&'static Build> {
    BUILD.get()
}

/// Parses the command line of a program whose `--version` names its commit and its features, or exits.
///
/// Only `main` should know the commit, so that a new one compiles no library again.
#[must_use]
pub fn parse_args<A: clap::FromArgMatches>(
    command: clap::Command,
    commit: &str,
    features: &[(&str, bool)],
) -> A {
    let enabled = features.iter().filter(|(_, is_on)| *is_on).map(|(name, _)| (*name).to_owned());
    BUILD.get_or_init(|| Build { commit: commit.to_owned(), features: enabled.collect() });
    let text: &str = describe(commit, option_env!("VERGE_BUILD"), features).leak();
    A::from_arg_matches(&command.version(text).get_matches()).unwrap_or_else(|error| error.exit())
}

/// One line whose first word is the version, for scripts.
fn describe(commit: &str, build: Option<&str>, features: &[(&str, bool)]) -> String {
    let enabled: Vec<&str> =
        features.iter().filter(|(_, is_on)| *is_on).map(|(name, _)| *name).collect();
    let features = if enabled.is_empty() { "none".to_owned() } else { enabled.join(" ") };
    let build = build.map(|kind| format!(", {kind} build")).unwrap_or_default();
    format!("{} (commit {commit}{build}, features: {features})", env!("CARGO_PKG_VERSION"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_enabled_features_are_named() {
        let quick =
            describe("1a2b", Some("quick"), &[("etsi", true), ("jq", false), ("otlp", true)]);
        assert!(quick.ends_with(" (commit 1a2b, quick build, features: etsi otlp)"), "{quick}");
        assert!(
            describe("1a2b", None, &[("jq", false)]).ends_with(" (commit 1a2b, features: none)")
        );
    }
}
