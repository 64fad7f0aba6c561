//! Filters without wildcards: they match the topic that is the same text.
//!
//! In a mesh most of them are wanted by one other node and nobody else: a vehicle's own, at all nodes but one. Those
//! have a table to themselves, and nothing but their text and that node.

use std::hash::{BuildHasher, Hasher};
use std::sync::Arc;

use rustc_hash::FxBuildHasher;
use verge_model::NodeKey;

use super::entry::Entry;
use crate::spread::Spread;

/// Filters without wildcards.
#[derive(Debug, Default)]
pub struct ExactFilters {
    entries: Spread<Box<Exact>>,
    /// Those whose entry would be [`Entry::Remote`]. No filter is in both.
    soles: Spread<Sole>,
}

/// A filter, and who wants it. Boxed: tables grow by moving pointers, and their empty places cost
/// no more than one.
#[derive(Debug)]
struct Exact {
    /// Shared with the session that subscribed first, if its filter has no prefix.
    text: Arc<str>,
    entry: Entry,
}

/// The key of the one node that wants a filter, then the filter.
#[derive(Debug)]
struct Sole(Box<[u8]>);

impl Sole {
    fn new(node: NodeKey, filter: &str) -> Self {
        Self([&node.0.to_ne_bytes(), filter.as_bytes()].concat().into())
    }

    fn node(&self) -> NodeKey {
        NodeKey(u64::from_ne_bytes(*self.0.first_chunk().expect("it begins with a key")))
    }

    fn filter(&self) -> &[u8] {
        &self.0[size_of::<NodeKey>()..]
    }
}

impl ExactFilters {
    /// Visits those who want this topic, if any do.
    pub fn matching(&self, topic: &str, visit: impl FnOnce(&Entry)) {
        let hash = hash(topic);
        if let Some(exact) = self.entries.get(hash, |exact| *exact.text == *topic) {
            visit(&exact.entry);
        } else if let Some(sole) = self.soles.get(hash, |sole| sole.filter() == topic.as_bytes()) {
            visit(&Entry::Remote(sole.node()));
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
            let sole = self.soles.remove(at, |sole| sole.filter() == filter.as_bytes());
            let entry = sole.map_or(Entry::Nobody, |sole| Entry::Remote(sole.node()));
            Box::new(Exact { text: text(), entry })
        };
        let is = |exact: &Exact| *exact.text == *filter;
        &mut self.entries.get_or_insert_with(at, |e| is(e), |exact| hash(&*exact.text), make).entry
    }

    /// Takes note that a node wants the bare filter, if nobody else wants any form of it; whether that is so.
    pub fn add_sole(&mut self, filter: &str, node: NodeKey) -> bool {
        self.get(filter).is_none() && self.sole_or_insert(filter, node) == node
    }

    /// Takes from the entry of a filter, and forgets the filter if nobody wants it then.
    pub fn update<R>(&mut self, filter: &str, take: impl FnOnce(&mut Entry) -> R) -> Option<R> {
        let at = hash(filter);
        if self.entries.get(at, |exact| *exact.text == *filter).is_none() {
            let change = |sole: &mut Sole| {
                let mut entry = Entry::Remote(sole.node());
                (take(&mut entry), entry.is_empty())
            };
            return self.soles.update(at, |sole| sole.filter() == filter.as_bytes(), change);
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
            self.sole_or_insert(filter, node);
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
    pub fn for_each_of(&self, part: usize, mut visit: impl FnMut(&Arc<str>, &Entry)) -> bool {
        let Some(filters) = self.entries.part(part) else { return false };
        filters.for_each(|exact| visit(&exact.text, &exact.entry));
        true
    }

    /// The same for the routes of other nodes, all of them.
    pub fn remote_routes_of(&self, part: usize, visit: &mut impl FnMut(NodeKey, &str)) -> bool {
        for sole in self.soles.part(part).into_iter().flatten() {
            visit(sole.node(), str::from_utf8(sole.filter()).expect("it was given as text"));
        }
        self.for_each_of(part, |filter, entry| entry.remote_routes(filter, visit))
    }

    /// The one node that wants a filter; this one, if none did.
    fn sole_or_insert(&mut self, filter: &str, node: NodeKey) -> NodeKey {
        let is = |sole: &Sole| sole.filter() == filter.as_bytes();
        let make = || Sole::new(node, filter);
        self.soles.get_or_insert_with(hash(filter), is, |sole| hash(sole.filter()), make).node()
    }
}

fn hash(filter: impl AsRef<[u8]>) -> u64 {
    let mut hasher = FxBuildHasher.build_hasher();
    hasher.write(filter.as_ref());
    hasher.finish()
}
