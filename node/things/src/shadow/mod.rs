//! A shadow, and how two copies of it merge.
//!
//! The latest write of each field wins. A write is stamped above those that it replaces, so
//! clocks only order concurrent writes.

pub(crate) mod deleted;
pub(crate) mod requests;
mod tree;

use std::ops::Range;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use verge_model::{NodeKey, UnixMillis};

use self::tree::{Field, History, Stamp, Write};

/// Removed fields are remembered up to this size, the newest first.
const TOMBSTONE_BYTES_MAX: usize = 8 * 1024;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Shadow {
    /// Its children are `desired` and `reported`, and its own write is the last deletion.
    root: Field,
    updated: Stamp,
    /// The clock of the node that made the last update or deletion.
    updated_at: u64,
    history: History,
    pub(crate) version: u32,
    /// The last version that came of concurrent updates.
    merged: u32,
}

impl Shadow {
    pub(crate) fn exists(&self) -> bool {
        self.updated > self.root.stamp()
    }

    /// A number that grows with each update and deletion. A deletion keeps the version.
    pub(crate) fn position(&self) -> u64 {
        2 * u64::from(self.version) + u64::from(!self.exists())
    }

    /// Whether no update has produced this version.
    pub(crate) fn is_merged(&self) -> bool {
        self.merged == self.version
    }

    pub(crate) fn updated_at(&self) -> UnixMillis {
        UnixMillis(self.updated_at)
    }

    /// The stamp of its last update or deletion, in milliseconds.
    pub(crate) fn written_at(&self) -> u64 {
        self.updated.max(self.root.stamp()).millis
    }

    pub(crate) fn is_updated_by(&self, node: NodeKey) -> bool {
        self.updated.node == node.0 as u32
    }

    pub(crate) fn desires(&self, fields: &Value) -> bool {
        difference(fields, &self.state()["desired"], &Value::Null).is_none()
    }

    pub(crate) fn update(&mut self, state: &Value, node: NodeKey, at: UnixMillis) {
        let write = self.next_write(node, at);
        let by_clock = Write { stamp: Stamp { millis: at.0, ..write.stamp }, ..write.clone() };
        self.root.apply(state, &by_clock, &mut self.history);
        self.updated_at = at.0;
        (self.updated, self.version) = (write.stamp, self.version.saturating_add(1));
        self.tidy();
    }

    /// The `state` of a request that has waited at a node, without what others have written meanwhile.
    pub(crate) fn not_overtaken(
        &self,
        state: &Value,
        node: NodeKey,
        waited: Range<UnixMillis>,
    ) -> Value {
        let is_later = |it: Stamp| {
            it.node != node.0 as u32 && waited.start.0 < it.millis && it.millis <= waited.end.0
        };
        self.root.without(state, &is_later).unwrap_or_else(|| json!({}))
    }

    pub(crate) fn delete(&mut self, node: NodeKey, at: UnixMillis) {
        let write = self.next_write(node, at);
        self.updated_at = at.0;
        self.root.apply(&Value::Null, &write, &mut self.history);
        self.tidy();
    }

    /// The result has a higher version than each copy from which it differs.
    pub(crate) fn merge(&self, other: &Self) -> Self {
        let last = |it: &Self| (it.updated.max(it.root.stamp()), it.updated_at);
        let (updated, updated_at) =
            (self.updated.max(other.updated), last(self).max(last(other)).1);
        let mut both = Self {
            updated,
            updated_at,
            history: self.history.merge(&other.history),
            merged: self.merged.max(other.merged),
            ..Self::default()
        };
        both.root = Field::merge(
            [(&self.root, &self.history), (&other.root, &other.history)],
            &mut both.history,
        );
        both.tidy();
        let state = both.state();
        let after = |it: &Self| {
            let differs = both.exists() && (!it.exists() || it.state() != state);
            it.version.saturating_add(differs.into())
        };
        both.version = after(self).max(after(other));
        if both.version > self.version.max(other.version) {
            both.merged = both.version;
        }
        both
    }

    pub(crate) fn state(&self) -> Value {
        self.root.render(&|value, _| value).unwrap_or_else(|| json!({}))
    }

    /// `state`, `metadata` and `version`.
    pub(crate) fn document(&self) -> Value {
        let stamped = self.root.render(&|value, secs| metadata(&value, secs));
        json!({"state": self.state(), "metadata": stamped.unwrap_or_else(|| json!({})), "version": self.version})
    }

    fn next_write(&self, node: NodeKey, at: UnixMillis) -> Write {
        let millis = at.0.max(self.written_at().saturating_add(1));
        Write {
            stamp: Stamp { millis, node: node.0 as u32 },
            version: self.version,
            secs: at.0 / 1_000,
            value: None,
        }
    }

    fn tidy(&mut self) {
        self.root.prune(Stamp::default(), &mut self.history);
        self.root.forget_tombstones(TOMBSTONE_BYTES_MAX, &mut self.history);
    }
}

/// The message of `update/delta` for a [document](Shadow::document), if any desired field is not reported.
pub(crate) fn delta(document: &Value) -> Option<Value> {
    let state = &document["state"];
    let (state, metadata) =
        difference(state.get("desired")?, &state["reported"], &document["metadata"]["desired"])?;
    Some(json!({"state": state, "metadata": metadata, "version": document["version"]}))
}

/// The message of `update/documents`.
pub(crate) fn documents(previous: &Shadow, current: Value) -> Value {
    let mut both = json!({"current": current});
    if previous.exists() {
        both["previous"] = previous.document();
    }
    both
}

fn difference(desired: &Value, reported: &Value, metadata: &Value) -> Option<(Value, Value)> {
    let Some(fields) = desired.as_object() else {
        return (!is_same(desired, reported)).then(|| (desired.clone(), metadata.clone()));
    };
    let differing = fields.iter().filter_map(|(key, it)| {
        let (state, metadata) = difference(it, &reported[key], &metadata[key])?;
        Some(((key.clone(), state), (key.clone(), metadata)))
    });
    let (state, metadata): (Map<_, _>, Map<_, _>) = differing.unzip();
    (!state.is_empty()).then(|| (state.into(), metadata.into()))
}

/// Many clients cannot tell 21 from 21.0.
fn is_same(a: &Value, b: &Value) -> bool {
    match (a, b) {
        (Value::Number(a), Value::Number(b)) if a.is_f64() || b.is_f64() => {
            a.as_f64() == b.as_f64()
        }
        (Value::Array(a), Value::Array(b)) => {
            a.len() == b.len() && a.iter().zip(b).all(|(a, b)| is_same(a, b))
        }
        (Value::Object(a), Value::Object(b)) => {
            a.len() == b.len() && a.iter().all(|(key, a)| b.get(key).is_some_and(|b| is_same(a, b)))
        }
        _ => a == b,
    }
}

fn metadata(value: &Value, secs: u64) -> Value {
    match value {
        Value::Object(all) => all.iter().map(|(key, it)| (key, metadata(it, secs))).collect(),
        Value::Array(all) => all.iter().map(|it| metadata(it, secs)).collect(),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {
            json!({"timestamp": secs})
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn report(shadow: &mut Shadow, (node, at): (u64, u64), fields: Value) {
        shadow.update(&json!({"reported": fields}), NodeKey(node), UnixMillis(at));
    }

    #[test]
    fn concurrent_updates_merge_per_field_into_a_higher_version() {
        let mut a = Shadow::default();
        report(&mut a, (1, 10), json!({"x": {"old": 1}, "y": 1}));
        let mut b = a.clone();
        report(&mut a, (1, 20), json!({"x": null, "y": 2, "a": 1}));
        report(&mut b, (2, 30), json!({"x": {"new": 1}, "y": 3}));
        let both = a.merge(&b);
        assert_eq!(both.state()["reported"], json!({"x": {"new": 1}, "y": 3, "a": 1}));
        assert_eq!((both.version, both.is_merged()), (3, true));
        assert_eq!((a.merge(&both), both.merge(&b)), (both.clone(), both));
    }

    #[test]
    fn a_later_write_wins_with_a_clock_of_1970_and_a_replaced_value_stays_gone() {
        let mut old = Shadow::default();
        report(&mut old, (2, 1 << 40), json!({"x": 1}));
        let mut new = old.clone();
        report(&mut new, (1, 1), json!({"x": {"y": 1}}));
        report(&mut new, (1, 2), json!({"x": {"y": null}}));
        assert_eq!(old.merge(&new).state(), json!({}));
    }

    #[test]
    fn a_field_from_the_future_decides_no_other() {
        let mut a = Shadow::default();
        report(&mut a, (1, 1 << 40), json!({"x": 1}));
        let mut b = a.clone();
        (10..13).for_each(|at| report(&mut a, (1, at), json!({"lock": "open"})));
        report(&mut b, (2, 20), json!({"lock": "shut"}));
        assert_eq!(a.merge(&b).state()["reported"]["lock"], "shut");
    }

    #[test]
    fn forgotten_tombstones_neither_revive_a_field_nor_cost_a_concurrent_one() {
        let mut busy = Shadow::default();
        report(&mut busy, (1, 1), json!({"0": 1}));
        let mut away = busy.clone();
        report(&mut away, (2, 2), json!({"kept": 1}));
        for n in 0..2_000 {
            report(&mut busy, (1, 10 + n), json!({n.to_string(): null, (n + 1).to_string(): 1}));
        }
        assert!(crate::table::encode(&busy).len() < TOMBSTONE_BYTES_MAX);
        assert_eq!(away.merge(&busy).state()["reported"], json!({"2000": 1, "kept": 1}));
    }

    fn patch() -> impl Strategy<Value = Value> {
        let leaf = prop_oneof![Just(Value::Null), (0..3).prop_map(Value::from)];
        // Tombstones of the long keys are forgotten soon.
        let key = || (0..4_usize).prop_map(|it| "k".repeat(1 + it * 1_000));
        leaf.prop_recursive(3, 9, 3, move |it| {
            prop::collection::btree_map(key(), it, 0..3).prop_map(Value::from_iter)
        })
    }

    proptest! {
        #[test]
        fn copies_converge(steps in prop::collection::vec((0..3_usize, 0..8_usize, 0..50_u64, patch()), 0..30)) {
            let mut copies = [(); 3].map(|()| Shadow::default());
            for (node, kind, at, patch) in steps {
                let before = copies[node].clone();
                match kind {
                    0..3 => copies[node] = before.merge(&copies[kind]),
                    3 => copies[node].delete(NodeKey(node as u64), UnixMillis(at)),
                    _ => report(&mut copies[node], (node as u64, at), json!({"x": patch})),
                }
                prop_assert_eq!(&before.merge(&copies[node]), &copies[node]);
                prop_assert_eq!(&crate::table::decode::<Shadow>(b"", &crate::table::encode(&before))?, &before);
            }
            for turn in 0..9 {
                copies[turn % 3] = copies[turn % 3].merge(&copies[(turn + 2) % 3]);
            }
            prop_assert!(copies[0] == copies[1] && copies[1] == copies[2]);
        }
    }
}
