//! The configuration as the programs hold it: the released keys, the added ones, and their sources.

use std::collections::BTreeMap;
use std::ops::Deref;

use serde::Deserialize as _;
use serde_json::{Value, json};
use verge_model::Role;

use crate::added::{self, Added};
use crate::load::{at_mut, keys};
use crate::sections::ListenerSection;
use crate::vehicles::{self, AddedListener, Redirect};
use crate::{Config, Source};
use verge_mqtt_proto::TopicFilter;
use verge_v2x::tile::Tile;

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
    /// Each of `[[listeners]]` with its added keys.
    pub fn client_listeners(&self) -> impl Iterator<Item = (&ListenerSection, AddedListener)> {
        let added =
            self.added.listeners.iter().cloned().chain(std::iter::repeat_with(<_>::default));
        self.config.listeners.iter().zip(added)
    }

    /// The filters of `[[topics]]` that have a tile.
    #[must_use]
    pub fn tiles(&self) -> Vec<(TopicFilter, Tile)> {
        let all = self.config.topics.iter().zip(&self.added.topics);
        all.filter_map(|(it, added)| {
            TopicFilter::parse(&it.filter).ok().zip(added.tile.as_ref().map(|it| it.0))
        })
        .collect()
    }

    /// Whether anything uses the certificate of `[tls]`.
    #[must_use]
    pub fn uses_tls(&self) -> bool {
        self.config.uses_tls() || self.is_public_tls_of_listeners()
    }

    /// Checks the added keys, once all sources are merged.
    ///
    /// # Errors
    /// The first value that is out of range, or conflicts with another.
    pub fn with_added_checked(self) -> Result<Self, crate::ConfigError> {
        self.added.check(&self.config).map(|()| self)
    }

    /// Whether `admin.public_listen` has the certificate of `[tls]`.
    #[must_use]
    pub fn is_public_tls_of_listeners(&self) -> bool {
        self.added.admin.public_tls && vehicles::has_listener_certificate(&self.config)
    }

    /// Whether the node, when it stops, tells all clients so.
    #[must_use]
    pub fn redirects_all_at_shutdown(&self) -> bool {
        match self.added.shutdown.redirect {
            Redirect::Auto => self.config.shutdown.server_reference.is_some(),
            Redirect::Steered => false,
            Redirect::All => true,
        }
    }

    /// All keys by section, as a file has them.
    pub(crate) fn tree(&self) -> Value {
        let (mut tree, mut added) = (tree_of(&self.config), tree_of(&self.added));
        for key in keys(&added) {
            let (value, place) = (at_mut(&mut added, &key).take(), at_mut(&mut tree, &key));
            match (added::of_entry(&key, &json!({})), place) {
                (Some(Ok(defaults)), Value::Array(entries)) => {
                    for (index, entry) in entries.iter_mut().enumerate() {
                        added::join(entry, value.get(index).unwrap_or(&defaults).clone());
                    }
                }
                (_, place) => *place = value,
            }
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
                if let Some(Value::Array(entries)) = sections.get_mut(&key)
                    && added::of_entry(&key, &json!({})).is_some()
                {
                    entries.iter_mut().for_each(|entry| added::strip(&key, entry));
                    continue;
                }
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
        loader.resolve(Role::Rsu)?.with_added_checked()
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
