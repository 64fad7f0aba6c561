//! Compares the running configuration with a new one during a reload.

use super::load::{at, at_mut, keys};
use crate::Config;

impl Config {
    /// The keys at which they differ.
    #[must_use]
    pub fn differences(&self, other: &Self) -> Vec<String> {
        let (one, other) = (self.tree(), other.tree());
        let mut all = keys(&one);
        all.retain(|key| at(&one, key) != at(&other, key));
        all
    }

    /// Gives `config` the value that `from` has at `key`.
    pub fn take_over(&mut self, from: &Self, key: &str) {
        let (mut merged, from) = (self.tree(), from.tree());
        let Some(value) = at(&from, key) else { return };
        *at_mut(&mut merged, key) = value.clone();
        if let Ok(merged) = serde_json::from_value(merged) {
            *self = Self { origins: std::mem::take(&mut self.origins), ..merged };
        }
    }
}

#[cfg(test)]
mod tests {
    use verge_model::Role;

    use super::*;
    use crate::Loader;

    fn with(settings: &[&str]) -> Config {
        let mut loader = Loader::new();
        for setting in settings {
            loader.set(setting).unwrap();
        }
        loader.resolve(Role::Rsu).unwrap()
    }

    #[test]
    fn differences_are_named_and_taken_over_one_by_one() {
        let mut one = with(&["node.id=a"]);
        let other = with(&["node.id=a", "listeners=tcp://127.0.0.1:7", "tls.cert=a.pem"]);
        assert_eq!(one.differences(&one), Vec::<String>::new());
        assert_eq!(one.differences(&other), ["listeners", "tls.cert"]);
        one.take_over(&other, "listeners");
        assert_eq!(one.differences(&other), ["tls.cert"]);
        one.take_over(&other, "tls.cert");
        assert_eq!(one.tree(), other.tree());
    }
}
