//! The router's filters, each with its subscribers and routes.

use std::sync::Arc;

use verge_broker_types::strategy::SharedSettings;
use verge_model::NodeKey;
use verge_mqtt_proto::TopicFilter;

use super::entry::Entry;
use super::exact::ExactFilters;
use super::parts::{self, FilterParts};
use super::presence::Presence;
use super::remote::RemoteNodes;
use super::trie::LevelTrie;

/// What the router's lock guards.
#[derive(Debug, Default)]
pub(super) struct Table {
    pub(super) exact: ExactFilters,
    pub(super) wild: LevelTrie<Box<Entry>>,
    pub(super) remotes: RemoteNodes,
    /// Local subscriptions in `exact` and `wild`.
    pub(super) subscriptions: usize,
}

impl Table {
    /// The entry of a filter, made if there is none; `text` gives the whole text.
    pub(super) fn entry_or_insert(
        &mut self,
        parts: &FilterParts<'_>,
        text: impl FnOnce() -> Arc<str>,
    ) -> &mut Entry {
        let filter = parts.filter;
        if parts::has_wildcard(filter) {
            return self.wild.get_or_insert_with(filter, Default::default);
        }
        let has_prefix = filter.len() < parts.text.len();
        self.exact.get_or_insert(filter, || if has_prefix { filter.into() } else { text() })
    }

    pub(super) fn entry(&self, filter: &str) -> Option<&Entry> {
        if parts::has_wildcard(filter) {
            self.wild.get(filter).map(Box::as_ref)
        } else {
            self.exact.get(filter)
        }
    }

    pub(super) fn entry_mut(&mut self, filter: &str) -> Option<&mut Entry> {
        if parts::has_wildcard(filter) {
            self.wild.get_mut(filter).map(Box::as_mut)
        } else {
            self.exact.get_mut(filter)
        }
    }

    /// Changes the entry of a filter, and forgets the filter if nobody wants it then.
    pub(super) fn update<R>(
        &mut self,
        filter: &str,
        change: impl FnOnce(&mut Entry) -> R,
    ) -> Option<R> {
        if !parts::has_wildcard(filter) {
            return self.exact.update(filter, change);
        }
        self.wild.update(filter, |entry| {
            let result = change(entry);
            (result, entry.is_empty())
        })
    }

    /// Whether the route was taken: it is a filter, and not for its own node only.
    pub(super) fn add_remote(
        &mut self,
        node: NodeKey,
        text: Arc<str>,
        settings: &SharedSettings,
    ) -> bool {
        if let Some((presence, group)) = Presence::parse(&text) {
            self.remotes.add_marker(node, presence, group);
            return true;
        }
        let Ok(filter) = TopicFilter::try_from(text) else { return false };
        let parts = FilterParts::of(filter.as_str());
        if parts.is_local() {
            return false;
        }
        let is_exact = parts.is_bare() && !parts::has_wildcard(parts.filter);
        if !(is_exact && self.exact.add_sole(parts.filter, node)) {
            self.entry_or_insert(&parts, || filter.shared_text())
                .add_remote(&parts, node, settings);
        }
        true
    }

    pub(super) fn remove_remote(&mut self, node: NodeKey, text: &str) {
        if let Some((presence, group)) = Presence::parse(text) {
            return self.remotes.remove_marker(node, presence, group);
        }
        let parts = FilterParts::of(text);
        self.update(parts.filter, |entry| entry.remove_remote(&parts, node));
    }
}
