//! The rule parser and evaluator. An input is a statement, a zero byte, and a payload.

use verge_rules::query::try_out;
use verge_rules::{Schemas, Value, codec};

/// Any statement gives an error, or rows that can be stored and read again.
pub(super) fn run(input: &[u8]) {
    let mut parts = input.splitn(2, |byte| *byte == 0);
    let sql = String::from_utf8_lossy(parts.next().unwrap_or_default());
    let context = Value::object([("topic", "t".into()), ("payload", parts.next().into())]);
    for row in try_out(&sql, &context, &Schemas::default(), 0).unwrap_or_default() {
        let row = Value::from(row);
        assert!(codec::to_json(&row).starts_with(b"{"));
        let stored = codec::from_msgpack(&codec::to_msgpack(&row));
        assert!(stored.is_ok() || stored.is_err_and(|cause| cause.contains("more than")));
    }
}
