//! Arithmetic and comparisons, with EMQX's conversions. Unlike there, values of different types have no order.

use std::cmp::Ordering;

use crate::Result;
use crate::ast::Operator;
use crate::value::{Value, spend};

pub(crate) fn apply(
    operator: Operator,
    left: &Value,
    right: &Value,
    budget: &mut usize,
) -> Result<Value> {
    let equated = |holds: fn(Ordering) -> bool| Ok(equate(left, right)?.is_some_and(holds).into());
    let compared =
        |holds: fn(Ordering) -> bool| Ok(compare(left, right)?.is_some_and(holds).into());
    let is_text = |value: &Value| matches!(value, Value::Str(_));
    match operator {
        Operator::Add if is_text(left) || is_text(right) => {
            Ok([left.text(), right.text()].concat().into())
        }
        Operator::Add => arithmetic(left, right, i128::checked_add, |a, b| a + b),
        Operator::Subtract => arithmetic(left, right, i128::checked_sub, |a, b| a - b),
        Operator::Multiply => arithmetic(left, right, i128::checked_mul, |a, b| a * b),
        Operator::Divide => Value::finite(left.float()? / right.float()?),
        Operator::Div => checked(left.int()?.checked_div(right.int()?)),
        Operator::Mod => checked(left.int()?.checked_rem(right.int()?)),
        Operator::Equal => equated(Ordering::is_eq),
        Operator::NotEqual => equated(Ordering::is_ne),
        Operator::Less => compared(Ordering::is_lt),
        Operator::LessOrEqual => compared(Ordering::is_le),
        Operator::Greater => compared(Ordering::is_gt),
        Operator::GreaterOrEqual => compared(Ordering::is_ge),
        Operator::MatchesFilter | Operator::Like if !is_text(left) || !is_text(right) => {
            Ok(false.into())
        }
        Operator::MatchesFilter => {
            let (topic, filter) = (left.str()?, right.str()?);
            let is_filter = filter.find('#').is_none_or(|at| at + 1 == filter.len());
            Ok((is_filter && verge_mqtt_proto::topic::matching::matches(filter, topic)).into())
        }
        Operator::Like => {
            spend(budget, left.bytes()?.len().saturating_mul(right.bytes()?.len()) / 8)?;
            Ok(is_like(left.str()?, right.str()?).into())
        }
    }
}

pub(crate) fn checked(number: Option<i128>) -> Result<Value> {
    number.map(Value::Int).ok_or_else(|| "division by zero, or an integer beyond 128 bits".into())
}

fn arithmetic(
    left: &Value,
    right: &Value,
    of_integers: fn(i128, i128) -> Option<i128>,
    of_floats: fn(f64, f64) -> f64,
) -> Result<Value> {
    match (left, right) {
        (Value::Int(left), Value::Int(right)) => checked(of_integers(*left, *right)),
        _ => Value::finite(of_floats(left.float()?, right.float()?)),
    }
}

/// For `<` and its like: `None`, which makes them false, unless both have one type or are text and a number.
pub(crate) fn compare(left: &Value, right: &Value) -> Result<Option<Ordering>> {
    use Value::{Array, Bool, Float, Int, Map, Str};
    match (left, right) {
        (Int(_) | Float(_) | Str(_), Int(_) | Float(_) | Str(_))
        | (Bool(_), Bool(_))
        | (Array(_), Array(_))
        | (Map(_), Map(_)) => equate(left, right),
        _ => Ok(None),
    }
}

/// For `=` and `<>`: `None`, which makes both false, if just one side is undefined.
fn equate(left: &Value, right: &Value) -> Result<Option<Ordering>> {
    use Value::{Bool, Float, Int, Null, Str, Undefined};
    Ok(match (left, right) {
        (Undefined, Undefined) => Some(Ordering::Equal),
        (Undefined, _) | (_, Undefined) => None,
        (Int(_) | Float(_), Str(text)) => Some(order(left, &Value::number_of(text)?)),
        (Str(text), Int(_) | Float(_)) => Some(order(&Value::number_of(text)?, right)),
        (Bool(_) | Null, Str(_)) | (Str(_), Bool(_) | Null) => Some(left.text().cmp(&right.text())),
        _ => Some(order(left, right)),
    })
}

/// Erlang's order of terms: numbers, then constants by name, maps, arrays and strings.
pub(crate) fn order(left: &Value, right: &Value) -> Ordering {
    let rank = |value: &Value| match value {
        Value::Int(_) | Value::Float(_) => 0,
        Value::Bool(false) => 1,
        Value::Null => 2,
        Value::Bool(true) => 3,
        Value::Undefined => 4,
        Value::Map(_) => 5,
        Value::Array(_) => 6,
        Value::Str(_) => 7,
    };
    fn first_difference<'a>(pairs: impl Iterator<Item = (&'a Value, &'a Value)>) -> Ordering {
        pairs
            .map(|(left, right)| order(left, right))
            .find(|it| it.is_ne())
            .unwrap_or(Ordering::Equal)
    }
    match (left, right) {
        (Value::Int(left), Value::Int(right)) => left.cmp(right),
        (Value::Str(left), Value::Str(right)) => left.cmp(right),
        (Value::Array(left), Value::Array(right)) => {
            first_difference(left.iter().zip(right.iter())).then(left.len().cmp(&right.len()))
        }
        (Value::Map(left), Value::Map(right)) => (left.len().cmp(&right.len()))
            .then_with(|| left.keys().cmp(right.keys()))
            .then_with(|| first_difference(left.values().zip(right.values()))),
        (Value::Int(_) | Value::Float(_), Value::Int(_) | Value::Float(_)) => {
            left.float().partial_cmp(&right.float()).unwrap_or(Ordering::Equal)
        }
        _ => rank(left).cmp(&rank(right)),
    }
}

/// SQL's LIKE: `%` is any text, `_` any character, and `\` makes the next one literal.
fn is_like(text: &str, pattern: &str) -> bool {
    let (mut text, mut pattern) = (text.chars(), pattern.chars());
    // Where to go on after a mismatch: behind the last `%`, one character later in the text.
    let mut retry = None;
    loop {
        let is_match = match pattern.next() {
            Some('%') => {
                retry = Some((text.clone(), pattern.clone()));
                continue;
            }
            Some('_') => text.next().is_some(),
            Some('\\') => text.next() == pattern.next().or(Some('\\')),
            Some(wanted) => text.next() == Some(wanted),
            None if text.as_str().is_empty() => return true,
            None => false,
        };
        if !is_match {
            let Some((from, rest)) = &mut retry else { return false };
            if from.next().is_none() {
                return false;
            }
            (text, pattern) = (from.clone(), rest.clone());
        }
    }
}
