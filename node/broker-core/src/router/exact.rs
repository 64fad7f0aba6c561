//! Filters without wildcards, which match only the identical topic.
//!
//! In a mesh, most have a single remote node as their only recipient; [`Soles`] stores those.

use std::hash::{BuildHasher, Hasher};
use std::sync::Arc;

use rustc_hash::FxBuildHasher;
use verge_model::NodeKey;

use super::entry::Entry;
use super::soles::Soles;
use crate::spread::Spread;

/// Filters without wildcards.
#[derive(Debug, Default)]
pub struct ExactFilters {
    entries: Spread<Box<Exact>>,
    /// Those whose entry would be [`Entry::Remote`]. No filter is in both.
    soles: Soles,
}

/// A filter, and who wants it. Boxed: tables grow by moving pointers, and their empty places cost
/// no more than one.
#[derive(Debug)]
struct Exact {
    /// Shared with the session that subscribed first, if its filter has no prefix.
    text: Arc<str>,
    entry: Entry,
}

impl ExactFilters {
    /// Visits those who want this topic, if any do.
    pub fn matching(&self, topic: &str, visit: impl FnOnce(&Entry)) {
        let hash = hash(topic);
        if let Some(exact) = self.entries.get(hash, |exact| *exact.text == *topic) {
            visit(&exact.entry);
        } else if let Some(node) = self.soles.get(hash, topic) {
            visit(&Entry::Remote(node));
        }
    }

    /// Who wants this filter, unless that is one other node alone.
    #[must_use]
    pub fn get(&self, filter: &str) -> Option<&Entry> {
        self.entries.get(hash(filter), |exact| *exact.text == *filter).map(|exact| &exact.entry)
    }

    /// As [`get`](Self::get), to change it.
    pub fn get_mut(&mut self, filter: &str) -> Option<&mut Entry> {
        let exact = self.entries.get_mut(hash(filter), |exact| *exact.text == *filter);
        exact.map(|exact| &mut exact.entry)
    }

    /// The entry of a filter, made if there is none; `text` gives the filter's text to keep.
    pub fn get_or_insert(&mut self, filter: &str, text: impl FnOnce() -> Arc<str>) -> &mut Entry {
        let at = hash(filter);
        let make = || {
            let entry = self.soles.remove(at, filter).map_or(Entry::Nobody, Entry::Remote);
            Box::new(Exact { text: text(), entry })
        };
        let is = |exact: &Exact| *exact.text == *filter;
        &mut self.entries.get_or_insert_with(at, |e| is(e), |exact| hash(&*exact.text), make).entry
    }

    /// Takes note that a node wants the bare filter, if nobody else wants any form of it; whether that is so.
    pub(crate) fn add_sole(&mut self, filter: &str, node: NodeKey) -> bool {
        self.get(filter).is_none() && self.soles.get_or_insert(filter, node) == node
    }

    /// Takes from the entry of a filter, and forgets the filter if nobody wants it then.
    pub fn update<R>(&mut self, filter: &str, take: impl FnOnce(&mut Entry) -> R) -> Option<R> {
        let at = hash(filter);
        if self.entries.get(at, |exact| *exact.text == *filter).is_none() {
            let mut entry = Entry::Remote(self.soles.get(at, filter)?);
            let result = take(&mut entry);
            if entry.is_empty() {
                self.soles.remove(at, filter);
            }
            return Some(result);
        }
        let mut left = None;
        let change = |exact: &mut Box<Exact>| {
            let result = take(&mut exact.entry);
            if let Entry::Remote(node) = exact.entry {
                left = Some(node);
            }
            (result, left.is_some() || exact.entry.is_empty())
        };
        let result = self.entries.update(at, |exact| *exact.text == *filter, change);
        if let Some(node) = left {
            self.soles.get_or_insert(filter, node);
        }
        result
    }

    /// How many filters there are.
    #[must_use]
    pub fn len(&self) -> usize {
        self.entries.len() + self.soles.len()
    }

    /// Whether there is none.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Visits one part of what [`get`](Self::get) finds, in no order; `false`: there is no such part, nor a later one.
    pub(crate) fn for_each_of(
        &self,
        part: usize,
        mut visit: impl FnMut(&Arc<str>, &Entry),
    ) -> bool {
        let Some(filters) = self.entries.part(part) else { return false };
        filters.for_each(|exact| visit(&exact.text, &exact.entry));
        true
    }

    /// The same for the routes of other nodes, all of them.
    pub(crate) fn remote_routes_of(
        &self,
        part: usize,
        visit: &mut impl FnMut(NodeKey, &str),
    ) -> bool {
        self.soles.part(part).for_each(|(node, filter)| visit(node, filter));
        self.for_each_of(part, |filter, entry| entry.remote_routes(filter, visit))
    }
}

pub(super) fn hash(filter: impl AsRef<[u8]>) -> u64 {
    let mut hasher = FxBuildHasher.build_hasher();
    hasher.write(filter.as_ref());
    hasher.finish()
}
