//! The released functions, as fronts of [`Configuration`]. For their callers, added keys have their defaults.

use std::path::PathBuf;

use verge_model::Role;

use crate::added::Added;
use crate::configuration::Configuration;
use crate::{Config, ConfigError, Loaded, Loader};

impl From<Config> for Configuration {
    fn from(config: Config) -> Self {
        Self { added: Added::defaults(config.node.role), config, sources: <_>::default() }
    }
}

impl From<Configuration> for Loaded {
    fn from(Configuration { config, sources, .. }: Configuration) -> Self {
        Self { config, sources }
    }
}

impl Loader {
    /// Merges all sources over the profile of their role, or of `default_role`.
    ///
    /// # Errors
    /// An unknown key, or a wrong value.
    pub fn finish(self, default_role: Role) -> Result<Loaded, ConfigError> {
        self.resolve(default_role).map(Loaded::from)
    }
}

/// The keys at which they differ.
#[must_use]
pub fn differences(one: &Config, other: &Config) -> Vec<String> {
    whole(one).differences(&whole(other))
}

/// Gives `config` the value that `from` has at `key`.
pub fn take_over(config: &mut Config, from: &Config, key: &str) {
    let mut merged = whole(config);
    merged.take_over(&whole(from), key);
    *config = merged.config;
}

/// The whole configuration as text: valid TOML, with a comment on each line.
#[must_use]
pub fn explain(loaded: &Loaded) -> String {
    Configuration { sources: loaded.sources.clone(), ..whole(&loaded.config) }.explain()
}

/// The configuration as text that is equal for nodes that are configured alike.
#[must_use]
pub fn comparable(config: &Config) -> String {
    whole(config).comparable()
}

/// Every file that the configuration names to be read, with its key.
#[must_use]
pub fn named_files(config: &Config) -> Vec<(String, PathBuf)> {
    whole(config).named_files()
}

fn whole(config: &Config) -> Configuration {
    config.clone().into()
}
