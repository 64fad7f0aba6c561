//! Tests of types, and conversions.

use std::cmp::Ordering;

use super::{Call, Function, function as f};
use crate::Result;
use crate::operators::compare;
use crate::value::Value::{self, Array, Bool, Float, Int, Null, Str, Undefined};
use crate::value::decimals;

pub(crate) const BETWEEN: Function = f("between", 3..=3, |a| {
    let is_ordered = |low, high| compare(low, high).map(|order| order.is_some_and(Ordering::is_le));
    Ok(Bool(is_ordered(&a[1], &a[0])? && is_ordered(&a[0], &a[2])?))
});

pub(crate) const OUTSIDE: Function = f("NOT BETWEEN", 3..=3, |a| {
    let is_less = |low, high| compare(low, high).map(|order| order.is_some_and(Ordering::is_lt));
    Ok(Bool(is_less(&a[0], &a[1])? || is_less(&a[2], &a[0])?))
});

pub(super) const TABLE: &[Function] = &[
    f("null", 0..=0, |_| Ok(Undefined)),
    f("is_null", 1..=1, |a| Ok(Bool(a[0] == Undefined))),
    f("is_not_null", 1..=1, |a| Ok(Bool(a[0] != Undefined))),
    f("is_null_var", 1..=1, |a| Ok(Bool(matches!(a[0], Undefined | Null)))),
    f("is_not_null_var", 1..=1, |a| Ok(Bool(!matches!(a[0], Undefined | Null)))),
    f("is_str", 1..=1, |a| Ok(Bool(matches!(a[0], Str(_))))),
    f("is_bool", 1..=1, |a| Ok(Bool(matches!(a[0], Bool(_))))),
    f("is_int", 1..=1, |a| Ok(Bool(matches!(a[0], Int(_))))),
    f("is_float", 1..=1, |a| Ok(Bool(matches!(a[0], Float(_))))),
    f("is_num", 1..=1, |a| Ok(Bool(matches!(a[0], Int(_) | Float(_))))),
    f("is_map", 1..=1, |a| Ok(Bool(matches!(a[0], Value::Map(_))))),
    f("is_array", 1..=1, |a| Ok(Bool(matches!(a[0], Array(_))))),
    f("is_empty", 1..=1, |a| is_empty(&a[0]).map(Bool)),
    BETWEEN,
    f("coalesce", 1..=64, |a| first(a, |it| *it != Undefined)),
    f("coalesce_ne", 1..=64, |a| first(a, |it| *it != Undefined && *it != "".into())),
    f("str", 1..=1, |a| Ok(a[0].text().into())),
    f("str_utf8", 1..=1, |a| Ok(a[0].text().into())),
    f("str_utf16_le", 1..=1, |a| {
        let text = Value::from(a[0].text());
        Ok(text.str()?.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<u8>>().into())
    }),
    f("bool", 1..=1, |a| match &a[0] {
        Bool(_) | Str(_) if a[0].text() == "true" => Ok(Bool(true)),
        Bool(_) | Str(_) if a[0].text() == "false" => Ok(Bool(false)),
        number if number.float() == Ok(1.0) => Ok(Bool(true)),
        number if number.float() == Ok(0.0) => Ok(Bool(false)),
        other => other.unexpected("true, false, 1 or 0"),
    }),
    f("int", 1..=1, |a| match &a[0] {
        Bool(value) => Ok(Int((*value).into())),
        other => rounded(&number(other)?, f64::floor),
    }),
    f("float", 1..=2, |a| match a.get(1) {
        None => number(&a[0])?.float().map(Float),
        Some(count) => Value::number_of(fixed(&a[0], count)?.as_bytes())?.float().map(Float),
    }),
    f("float2str", 2..=2, |a| fixed(&a[0], &a[1]).map(Value::from)),
    f("map", 1..=1, |a| a[0].map().map(Value::Map)),
];

/// The integer that `round` makes of a number.
pub(super) fn rounded(number: &Value, round: fn(f64) -> f64) -> Result<Value> {
    match number {
        Int(_) => Ok(number.clone()),
        _ if number.float()?.abs() < 1e38 => Ok(Int(round(number.float()?) as i128)),
        _ => Err("the integer is beyond 128 bits".to_owned()),
    }
}

fn number(value: &Value) -> Result<Value> {
    value.bytes().map_or(Ok(value.clone()), |text| Value::number_of(text))
}

fn fixed(value: &Value, count: &Value) -> Result<String> {
    Ok(decimals(number(value)?.float()?, count.count()?.min(253)))
}

fn is_empty(value: &Value) -> Result<bool> {
    match value {
        Array(items) => Ok(items.is_empty()),
        Str(text) if text.is_empty() => Ok(true),
        _ => Ok(value.map()?.is_empty()),
    }
}

/// The first of the arguments, or of the one array, that is wanted.
fn first(call: &Call<'_>, is_wanted: fn(&Value) -> bool) -> Result<Value> {
    let values = if call.len() == 1 { call[0].array()? } else { call.all() };
    Ok(values.iter().find(|value| is_wanted(value)).cloned().unwrap_or_default())
}
