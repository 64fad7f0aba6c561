//! Arrays and maps.

use super::{Call, Function, function as f};
use crate::Result;
use crate::eval::put;
use crate::value::{DEPTH_MAX, Map, Value, decimals};

const NO_ELEMENT: &str = "the array has no such element";

pub(super) const TABLE: &[Function] = &[
    f("length", 1..=1, |a| Ok(a[0].array()?.len().into())),
    f("first", 1..=1, |a| a[0].array()?.first().cloned().ok_or(NO_ELEMENT.into())),
    f("last", 1..=1, |a| a[0].array()?.last().cloned().ok_or(NO_ELEMENT.into())),
    f("nth", 2..=2, |a| {
        a[1].array()?.get(a[0].count()?.wrapping_sub(1)).cloned().ok_or(NO_ELEMENT.into())
    }),
    f("contains", 2..=2, |a| Ok(a[1].array()?.contains(&a[0]).into())),
    f("sublist", 2..=3, |a| {
        let (start, rest) = if a.len() == 3 { (a[0].count()?, 1) } else { (1, 0) };
        let items = a[rest + 1].array()?.iter().skip(start.checked_sub(1).ok_or(NO_ELEMENT)?);
        Ok(items.take(a[rest].count()?).cloned().collect())
    }),
    f("map_new", 0..=0, |_| Ok(Map::new().into())),
    f("map_size", 1..=1, |a| Ok(a[0].map()?.len().into())),
    f("map_keys", 1..=1, |a| Ok(a[0].map()?.keys().cloned().collect())),
    f("map_values", 1..=1, |a| Ok(a[0].map()?.values().cloned().collect())),
    f("map_to_entries", 1..=1, |a| {
        let entry =
            |(key, value): (_, _)| Value::object([("key", Value::Str(key)), ("value", value)]);
        Ok(Map::clone(&*a[0].map()?).into_iter().map(entry).collect())
    }),
    f("map_get", 2..=3, |a| get(a, &dotted(&a[0])?)),
    f("map_put", 3..=3, |a| set(a, &dotted(&a[0])?)),
    f("mget", 2..=3, |a| get(a, &listed(&a[0])?)),
    f("mput", 3..=3, |a| set(a, &listed(&a[0])?)),
    f("map_to_redis_hset_args", 1..=1, |a| {
        let pairs = Map::clone(&*a[0].map().unwrap_or_default()).into_iter();
        let pairs = pairs.filter_map(|(key, value)| match value {
            Value::Float(number) => Some([key, decimals(number, 6).into()]),
            Value::Int(_) | Value::Bool(_) | Value::Str(_) => Some([key, value.text()]),
            _ => None,
        });
        Ok(["map_to_redis_hset_args".into()].into_iter().chain(pairs.flatten()).collect())
    }),
];

/// The keys of `a.b.c`.
pub(super) fn dotted(key: &Value) -> Result<Vec<Value>> {
    within_depth(key.text().split(|byte| *byte == b'.').map(Value::from))
}

/// One key, or an array of keys.
fn listed(key: &Value) -> Result<Vec<Value>> {
    within_depth(key.array().unwrap_or(std::slice::from_ref(key)).iter().map(|it| it.text().into()))
}

fn within_depth(keys: impl Iterator<Item = Value>) -> Result<Vec<Value>> {
    let keys: Vec<Value> = keys.take(DEPTH_MAX + 1).collect();
    Some(keys).filter(|it| it.len() <= DEPTH_MAX).ok_or(format!("more than {DEPTH_MAX} keys"))
}

pub(super) fn below(value: &Value, keys: &[Value]) -> Value {
    keys.iter().fold(value.clone(), |value, key| value.field(&key.text()))
}

fn get(call: &Call<'_>, keys: &[Value]) -> Result<Value> {
    let found = Some(below(&call[1], keys)).filter(|value| *value != Value::Undefined);
    Ok(found.or_else(|| call.get(2).cloned()).unwrap_or_default())
}

fn set(call: &Call<'_>, keys: &[Value]) -> Result<Value> {
    let mut map = call[2].clone();
    put(&mut map, keys, call[1].clone());
    Ok(map)
}
