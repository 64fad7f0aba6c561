//! The payload decoders of rules. An input is a byte that selects one, and a payload.
//!
//! `make fuzz` limits memory and time, so it also finds a small payload that costs much.

use std::sync::LazyLock;

use verge_rules::query::Query;
use verge_rules::{Map, Schemas, Value, codec};

const DECODERS: [&str; 10] = [
    "json_decode(payload)",
    "cbor_decode(payload)",
    "msgpack_decode(payload)",
    "schema_decode('proto', payload, 'Report')",
    "schema_check('proto', payload, 'Report')",
    "schema_decode('avro', payload)",
    "gunzip(payload)",
    "cbor_decode(unzip(payload))",
    "zip_uncompress(payload)",
    "jq('.a * .b, (.c | join(\",\")), (.d | fromjson), (.e as $p | {} | setpath($p; 1))', payload)",
];

static QUERIES: LazyLock<[Query; DECODERS.len()]> = LazyLock::new(|| {
    let mut schemas = Schemas::default();
    schemas.add_protobuf("proto", include_bytes!("decoders.desc")).expect("a descriptor set");
    schemas.add_avro("avro", include_str!("decoders.avsc")).expect("a schema");
    DECODERS.map(|it| Query::compile(&format!("SELECT {it} AS it FROM 't'"), &schemas).expect(it))
});

/// Any payload gives an error, or a row that can be stored and read again.
pub(super) fn run(input: &[u8]) {
    let Some((choice, payload)) = input.split_first() else { return };
    let message = Map::from_iter([("payload".into(), payload.into())]);
    let rows = QUERIES[usize::from(*choice) % DECODERS.len()].run(&message, 0);
    for row in rows.ok().flatten().into_iter().flatten().map(Value::from) {
        let stored = codec::from_msgpack(&codec::to_msgpack(&row));
        assert!(stored.is_ok() || stored.is_err_and(|cause| cause.contains("more than")));
    }
}
