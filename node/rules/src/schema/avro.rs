//! Avro's binary encoding of one datum, without a container or a schema id.

use apache_avro::reader::datum::GenericDatumReader;
use apache_avro::schema::{NamesRef, ResolvedSchema};
use apache_avro::types::Value as Datum;
use apache_avro::writer::datum::GenericDatumWriter;
use apache_avro::{Schema, util};
use serde_json::Value as Json;

use super::Codec;
use crate::value::{DEPTH_MAX, Value};
use crate::{Result, codec};

/// Most memory that decoding one datum takes.
const DATUM_BYTES_MAX: usize = 8 << 20;

/// Most bytes that the encoder may copy for deeply nested unions.
const UNION_WORK_MAX: usize = 32 << 20;

/// The copies of a value inside four unions, which are not counted.
const COPIES_FREE: usize = 16;

/// What copying one value costs, besides its text.
const VALUE_COST: usize = 64;

pub(super) fn compile(text: &str) -> Result<Schema> {
    util::max_allocation_bytes(DATUM_BYTES_MAX);
    util::max_decode_recursion_depth(DEPTH_MAX);
    Schema::parse_str(text).map_err(|error| format!("no Avro schema: {error}"))
}

impl Codec for Schema {
    fn decode(&self, mut bytes: &[u8]) -> Result<Value> {
        let datum =
            GenericDatumReader::builder(self).build().and_then(|it| it.read_value(&mut bytes));
        let datum = datum.map_err(|error| error.to_string())?;
        // The reader gives null for a value that the input ends in.
        if !bytes.is_empty() || datum.validate(self).is_err() {
            return Err("the bytes are not exactly one datum".to_owned());
        }
        let json = serde_json::Value::try_from(datum).map_err(|error| error.to_string())?;
        codec::from_json(json.to_string().as_bytes())
    }

    fn encode(&self, value: &Value) -> Result<Vec<u8>> {
        let json = serde_json::to_value(value).map_err(|error| error.to_string())?;
        if !UnionWork::fits(self, &json) {
            return Err("the value has too many nested unions to encode".to_owned());
        }
        let datum = Datum::try_from(json).and_then(|datum| datum.resolve(self));
        let bytes =
            datum.and_then(|it| GenericDatumWriter::builder(self).build()?.write_value_to_vec(it));
        bytes.map_err(|error| error.to_string())
    }
}

/// Predicts the cost of `Datum::resolve`. It copies and resolves a value to choose a union's
/// branch, and then resolves it again, so each union around a value doubles the work.
struct UnionWork<'a> {
    names: &'a NamesRef<'a>,
    left: usize,
}

impl UnionWork<'_> {
    fn fits(schema: &Schema, value: &Json) -> bool {
        // The encoder reports a schema whose names do not resolve.
        let Ok(resolved) = ResolvedSchema::new(schema) else { return true };
        let mut work = UnionWork { names: resolved.get_names(), left: UNION_WORK_MAX };
        work.charge(schema, value, 1).is_some()
    }

    fn charge(&mut self, schema: &Schema, value: &Json, copies: usize) -> Option<()> {
        match (schema, value) {
            (Schema::Ref { name }, _) => match self.names.get(name) {
                Some(named) => self.charge(named, value, copies),
                // It takes the namespace around it. The dearest of that name is among these.
                None => {
                    let mut alike = self.names.iter().filter(|(it, _)| it.name() == name.name());
                    alike.try_for_each(|(_, named)| self.charge(named, value, copies))
                }
            },
            (Schema::Union(union), Json::Array(_) | Json::Object(_)) => {
                if copies >= COPIES_FREE {
                    self.left = self.left.checked_sub(size(value).checked_mul(copies)?)?;
                }
                union.variants().iter().try_for_each(|it| self.charge(it, value, copies * 2))
            }
            (Schema::Array(array), Json::Array(items)) => {
                items.iter().try_for_each(|it| self.charge(&array.items, it, copies))
            }
            (Schema::Map(map), Json::Object(entries)) => {
                entries.values().try_for_each(|it| self.charge(&map.types, it, copies))
            }
            (Schema::Record(record), Json::Object(entries)) => {
                // The encoder gives up a record at the first field that is missing.
                let reached = record
                    .fields
                    .iter()
                    .take_while(|it| it.default.is_some() || entries.contains_key(&it.name));
                let mut given = reached.filter_map(|it| Some((it, entries.get(&it.name)?)));
                given.try_for_each(|(field, it)| self.charge(&field.schema, it, copies))
            }
            _ => Some(()),
        }
    }
}

fn size(value: &Json) -> usize {
    let contents = match value {
        Json::Array(items) => items.iter().map(size).sum(),
        Json::Object(entries) => entries.iter().map(|(key, it)| key.len() + size(it)).sum(),
        Json::String(text) => text.len(),
        Json::Null | Json::Bool(_) | Json::Number(_) => 0,
    };
    VALUE_COST + contents
}
