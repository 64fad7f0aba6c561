//! The fields of a shadow. A write to a field, also its removal, hides all older writes below it.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::{Map, Value};

/// Levels of objects and arrays in `desired` or `reported`.
pub(super) const DEPTH_MAX: usize = 8;
/// What a tombstone takes beside its key.
const TOMBSTONE_BYTES: usize = 24;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Stamp {
    pub(super) millis: u64,
    pub(super) node: u32,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Write {
    pub(super) stamp: Stamp,
    /// The shadow's version, which unlike stamps rises with each update at one node.
    pub(super) version: u32,
    /// For `metadata`. The stamp may be ahead of the clock.
    pub(super) secs: u64,
    /// JSON, but no object; `None` for a tombstone.
    pub(super) value: Option<String>,
}

/// Stands in for tombstones that were forgotten.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct History {
    /// Those up to this stamp are.
    floor: Stamp,
    /// For each node, the version of its latest value that was replaced or removed here. All its earlier
    /// ones were known too.
    seen: BTreeMap<u32, u32>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Field {
    write: Option<Write>,
    children: BTreeMap<String, Field>,
}

impl History {
    pub(super) fn merge(&self, other: &Self) -> Self {
        let mut both = Self { floor: self.floor.max(other.floor), seen: self.seen.clone() };
        other.seen.iter().for_each(|(node, version)| both.see(*node, *version));
        both
    }

    fn see(&mut self, node: u32, version: u32) {
        let seen = self.seen.entry(node).or_default();
        *seen = version.max(*seen);
    }

    fn note_lost(&mut self, write: Option<&Write>) {
        write
            .iter()
            .filter(|it| it.value.is_some())
            .for_each(|it| self.see(it.stamp.node, it.version));
    }

    /// Whether a write that this copy lacks was removed from it, and is not merely new to it.
    fn has_removed(&self, Write { stamp, version, .. }: &Write) -> bool {
        *stamp <= self.floor && self.seen.get(&stamp.node).is_some_and(|it| version <= it)
    }
}

impl Field {
    pub(super) fn stamp(&self) -> Stamp {
        self.write.as_ref().map(|it| it.stamp).unwrap_or_default()
    }

    /// Applies a part of an update. [`Self::prune`] must follow.
    pub(super) fn apply(&mut self, value: &Value, removal: &Write, history: &mut History) {
        history.note_lost(self.write.as_ref());
        let hidden = if value.is_object() { self.stamp() } else { self.latest() };
        let mut removal = removal.clone();
        removal.stamp.millis =
            removal.stamp.millis.max(hidden.max(history.floor).millis.saturating_add(1));
        let Some(fields) = value.as_object() else {
            let value = (!value.is_null()).then(|| value.to_string());
            return self.write = Some(Write { value, ..removal });
        };
        self.write.iter_mut().for_each(|it| it.value = None);
        for (key, value) in fields {
            self.children.entry(key.clone()).or_default().apply(value, &removal, history);
        }
    }

    /// A part of an update, without the fields whose last write `is_later`.
    pub(super) fn without(
        &self,
        value: &Value,
        is_later: &impl Fn(Stamp) -> bool,
    ) -> Option<Value> {
        let Some(fields) = value.as_object() else {
            return (!is_later(self.latest())).then(|| value.clone());
        };
        let kept = fields.iter().filter_map(|(key, value)| match self.children.get(key) {
            Some(child) => Some((key.clone(), child.without(value, is_later)?)),
            None => Some((key.clone(), value.clone())),
        });
        (!is_later(self.stamp())).then(|| Value::Object(kept.collect()))
    }

    /// Merges two copies. [`Self::prune`] must follow.
    pub(super) fn merge(copies: [(&Self, &History); 2], history: &mut History) -> Self {
        let [a, b] = copies;
        let mut writes = [(a.0, b), (b.0, a)].map(|(own, (other, its))| {
            own.write.as_ref().filter(|it| {
                it.value.is_none() || it.stamp == other.stamp() || !its.has_removed(it)
            })
        });
        writes.sort_by_key(|it| {
            it.map(|it| (it.stamp, it.value.is_none(), &it.value, it.secs, it.version))
        });
        history.note_lost(writes[0].filter(|_| writes[0] != writes[1]));
        let (keys, none) =
            (BTreeSet::from_iter(a.0.children.keys().chain(b.0.children.keys())), Self::default());
        let children = keys.into_iter().map(|key| {
            let copies = copies.map(|(field, its)| (field.children.get(key).unwrap_or(&none), its));
            (key.clone(), Self::merge(copies, history))
        });
        Self { write: writes[1].cloned(), children: children.collect() }
    }

    /// Drops what is hidden by `above` or by another write.
    pub(super) fn prune(&mut self, above: Stamp, history: &mut History) {
        history.note_lost(self.write.take_if(|it| it.stamp < above).as_ref());
        let above = above.max(self.stamp());
        self.retain(|child| child.prune(above, history));
        if !self.children.is_empty() {
            // A later write has made it an object.
            history.note_lost(self.write.as_ref());
            self.write.iter_mut().for_each(|it| it.value = None);
        }
    }

    /// Keeps the tombstones of the newest updates below this field, until they reach this size.
    pub(super) fn forget_tombstones(&mut self, bytes_max: usize, history: &mut History) {
        let mut sizes = BTreeMap::new();
        self.size_tombstones(0, &mut sizes);
        let mut total = 0;
        let first_lost = sizes.iter().rev().find(|(_, bytes)| {
            let is_lost = total >= bytes_max || **bytes > 16 * bytes_max;
            total += **bytes;
            is_lost
        });
        history.floor = first_lost.map_or(history.floor, |it| history.floor.max(*it.0));
        self.drop_tombstones(history.floor);
    }

    /// The field as JSON, with `leaf` of each value and its time. An object without values is left out.
    pub(super) fn render(&self, leaf: &impl Fn(Value, u64) -> Value) -> Option<Value> {
        if let Some(Write { value: Some(json), secs, .. }) = &self.write {
            return Some(leaf(serde_json::from_str(json).ok()?, *secs));
        }
        let fields =
            self.children.iter().filter_map(|(key, it)| Some((key.clone(), it.render(leaf)?)));
        Some(Map::from_iter(fields)).filter(|it| !it.is_empty()).map(Value::from)
    }

    fn latest(&self) -> Stamp {
        self.children.values().map(Self::latest).fold(self.stamp(), Stamp::max)
    }

    fn size_tombstones(&self, path_bytes: usize, sizes: &mut BTreeMap<Stamp, usize>) {
        for (key, child) in &self.children {
            if let Some(Write { value: None, stamp, .. }) = child.write {
                *sizes.entry(stamp).or_default() += path_bytes + key.len() + TOMBSTONE_BYTES;
            }
            child.size_tombstones(path_bytes + key.len(), sizes);
        }
    }

    fn drop_tombstones(&mut self, floor: Stamp) {
        self.retain(|child| {
            child.write.take_if(|it| it.value.is_none() && it.stamp <= floor);
            child.drop_tombstones(floor);
        });
    }

    /// Changes each child, and drops those that are then empty.
    fn retain(&mut self, mut change: impl FnMut(&mut Self)) {
        self.children.retain(|_, child| {
            change(child);
            child.write.is_some() || !child.children.is_empty()
        });
    }

    fn flatten<'a>(&'a self, key: &'a str, all: &mut Vec<(&'a str, &'a Option<Write>, usize)>) {
        all.push((key, &self.write, self.children.len()));
        self.children.iter().for_each(|(key, it)| it.flatten(key, all));
    }

    fn unflatten(
        all: &mut impl Iterator<Item = (String, Option<Write>, usize)>,
        depth: usize,
    ) -> Option<(String, Self)> {
        // The root and its sections are objects.
        let (key, write, count) = all.next().filter(|(_, write, _)| match depth {
            0 | 1 => write.as_ref().is_none_or(|it| it.value.is_none()),
            _ => depth <= DEPTH_MAX + 1,
        })?;
        let children =
            (0..count).map(|_| Self::unflatten(all, depth + 1)).collect::<Option<_>>()?;
        Some((key, Self { write, children }))
    }
}

/// A list in pre-order, so that a peer cannot choose how deep decoding recurses.
impl Serialize for Field {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut all = Vec::new();
        self.flatten("", &mut all);
        all.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Field {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let root = Self::unflatten(&mut Vec::deserialize(deserializer)?.into_iter(), 0);
        root.map(|it| it.1).ok_or_else(|| serde::de::Error::custom("a malformed shadow"))
    }
}
