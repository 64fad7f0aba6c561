//! Tests through the crate's public items.

mod bounds;
mod dialect;
mod extensions;
mod results;
mod values;

use serde_json::json;

use crate::query::try_out;
use crate::{Result, Schemas, Value, codec};

/// 2026-01-01T00:00:00Z
const NOW: u64 = 1_767_225_600_000;

fn value_of(json: &serde_json::Value) -> Value {
    codec::from_json(json.to_string().as_bytes()).unwrap()
}

fn json_of(value: impl Into<Value>) -> serde_json::Value {
    serde_json::from_slice(&codec::to_json(&value.into())).unwrap()
}

fn rows(sql: &str, context: &serde_json::Value) -> Result<serde_json::Value> {
    let rows = try_out(sql, &value_of(context), &Schemas::default(), NOW)?;
    Ok(json_of(rows.into_iter().collect::<Value>()))
}

/// The value of one expression, for a message with this payload.
fn eval(expr: &str, payload: &str) -> Result<serde_json::Value> {
    let rows =
        rows(&format!("SELECT {expr} AS x FROM 't'"), &json!({"topic": "t", "payload": payload}))?;
    Ok(rows[0]["x"].clone())
}
