//! The configuration as the programs hold it: the released keys, the added ones, and their sources.

use std::collections::BTreeMap;
use std::ops::Deref;

use serde::Deserialize as _;
use serde_json::Value;
use verge_model::Role;

use crate::added::Added;
use crate::load::{at_mut, keys};
use crate::{Config, Source};

/// It dereferences to its released keys.
#[derive(Debug, Clone)]
pub struct Configuration {
    /// The released keys.
    pub config: Config,
    /// The others.
    pub added: Added,
    /// Where each key was set, unless it has its default.
    pub sources: BTreeMap<String, Source>,
}

impl Configuration {
    /// All keys by section, as a file has them.
    pub(crate) fn tree(&self) -> Value {
        let (mut tree, mut added) = (tree_of(&self.config), tree_of(&self.added));
        for key in keys(&added) {
            *at_mut(&mut tree, &key) = at_mut(&mut added, &key).take();
        }
        tree
    }

    pub(crate) fn from_tree(
        mut tree: Value,
        sources: BTreeMap<String, Source>,
    ) -> Result<Self, serde_json::Error> {
        let added = Added::deserialize(&tree)?;
        // The released types refuse keys that they do not know.
        if let Some(sections) = tree.as_object_mut() {
            for key in keys(&tree_of(&Added::defaults(Role::Rsu))) {
                let (section, name) = key.split_once('.').unwrap_or((&key, ""));
                let fields = sections.get_mut(section).and_then(Value::as_object_mut);
                if fields.is_none_or(|fields| fields.remove(name).is_some() && fields.is_empty()) {
                    sections.remove(section);
                }
            }
        }
        Ok(Self { config: serde_json::from_value(tree)?, added, sources })
    }
}

impl Deref for Configuration {
    type Target = Config;

    fn deref(&self) -> &Config {
        &self.config
    }
}

fn tree_of(keys: &impl serde::Serialize) -> Value {
    serde_json::to_value(keys).expect("a configuration has text keys only")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ConfigError, Loader};

    fn load(setting: &str) -> Result<Configuration, ConfigError> {
        let mut loader = Loader::new();
        loader.set(setting)?;
        loader.resolve(Role::Rsu)
    }

    #[test]
    fn an_added_key_is_loaded_checked_explained_and_reloaded_like_a_released_one() {
        let wanted = load("queue.example_max=7").unwrap();
        assert!(wanted.explain().contains("example_max = 7"));
        assert!(load("queue.example_max=0").is_err());
        let error = load("queue.example_max=many").unwrap_err().to_string();
        assert!(error.contains("queue.example_max = \"many\""), "{error}");

        let mut running = Configuration::from(wanted.config.clone());
        assert_eq!(running.differences(&wanted), ["queue.example_max"]);
        assert_ne!(running.comparable(), wanted.comparable());
        running.take_over(&wanted, "queue.example_max");
        assert_eq!(running.added.queue.example_max, 7);
    }
}
