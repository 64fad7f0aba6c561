//! Avro's binary encoding of one datum, without a container or a schema id.

use apache_avro::reader::datum::GenericDatumReader;
use apache_avro::schema::{ArraySchema, MapSchema, NamesRef, ResolvedSchema};
use apache_avro::types::Value as Datum;
use apache_avro::writer::datum::GenericDatumWriter;
use apache_avro::{Schema, util};
use serde_json::Value as Json;

use super::Codec;
use crate::room::{ENTRY_BYTES, MAP_BYTES, Room, VALUE_BYTES};
use crate::value::{DEPTH_MAX, Map, Value};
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
    fn decode(&self, mut bytes: &[u8], room: &mut Room) -> Result<Value> {
        let datum =
            GenericDatumReader::builder(self).build().and_then(|it| it.read_value(&mut bytes));
        let datum = datum.map_err(|error| error.to_string())?;
        // The reader gives null for a value that the input ends in.
        if !bytes.is_empty() || datum.validate(self).is_err() {
            return Err("the bytes are not exactly one datum".to_owned());
        }
        let resolved = ResolvedSchema::new(self).map_err(|error| error.to_string())?;
        value_of(datum, (self, resolved.get_names()), room)
    }

    fn encode(&self, value: &Value) -> Result<Vec<u8>> {
        let json = serde_json::to_value(value).map_err(|error| error.to_string())?;
        if !UnionWork::fits(self, &json) {
            return Err("the value has too many nested unions to encode".to_owned());
        }
        let datum = datum_of(value).and_then(|datum| datum.resolve(self));
        let bytes =
            datum.and_then(|it| GenericDatumWriter::builder(self).build()?.write_value_to_vec(it));
        bytes.map_err(|error| error.to_string())
    }
}

/// A datum's schema, which alone has the scale of a decimal, and the named types.
type Typing<'a> = (&'a Schema, &'a NamesRef<'a>);

/// The schema of an element, or of the field or branch at a place.
fn inner<'a>((schema, names): Typing<'a>, at: usize) -> Typing<'a> {
    let mut inner = &Schema::Null;
    if let Schema::Array(ArraySchema { items: all, .. })
    | Schema::Map(MapSchema { types: all, .. }) = schema
    {
        inner = all;
    } else if let Schema::Record(record) = schema {
        inner = record.fields.get(at).map_or(inner, |field| &field.schema);
    } else if let Schema::Union(union) = schema {
        inner = union.variants().get(at).unwrap_or(inner);
    }
    let Schema::Ref { name } = inner else { return (inner, names) };
    (names.get(name).copied().unwrap_or(inner), names)
}

/// A number, or its digits as text where a float would round them.
fn decimal(bytes: &[u8], scale: usize) -> Result<Value> {
    let sign = -i128::from(bytes.first().is_some_and(|it| *it >= 0x80));
    let number =
        bytes.iter().try_fold(sign, |all, byte| all.checked_mul(256)?.checked_add((*byte).into()));
    let number = number.filter(|_| scale <= 38).ok_or("a decimal has more than 38 digits")?;
    let digits = format!("{:01$}", number.unsigned_abs(), scale + 1);
    let (whole, fraction) = digits.split_at(digits.len() - scale);
    let text = format!("{}{whole}.{fraction}", if number < 0 { "-" } else { "" });
    match digits.trim_matches('0').len() {
        _ if scale == 0 => Ok(Value::Int(number)),
        ..=15 => Value::number_of(text.as_bytes()),
        _ => Ok(text.into()),
    }
}

fn value_of(datum: Datum, typing: Typing<'_>, room: &mut Room) -> Result<Value> {
    fn map_of(
        fields: impl IntoIterator<Item = (String, Datum)>,
        typing: Typing<'_>,
        room: &mut Room,
    ) -> Result<Value> {
        room.take(0, MAP_BYTES)?;
        let entry = |(at, (key, field)): (usize, (String, Datum))| {
            room.take(0, ENTRY_BYTES + key.len())?;
            Ok((key.into(), value_of(field, inner(typing, at), room)?))
        };
        fields.into_iter().enumerate().map(entry).collect::<Result<Map>>().map(Value::from)
    }
    room.take(1, VALUE_BYTES)?;
    Ok(match datum {
        Datum::Null => Value::Null,
        Datum::Boolean(it) => it.into(),
        Datum::Int(it) => Value::Int(it.into()),
        Datum::Long(it) => Value::Int(it.into()),
        Datum::Float(it) => Value::finite(it.into()).unwrap_or(Value::Null),
        Datum::Double(it) => Value::finite(it).unwrap_or(Value::Null),
        Datum::Bytes(it) | Datum::Fixed(_, it) => room.take(0, it.len()).map(|()| it.into())?,
        Datum::String(it) | Datum::Enum(_, it) => room.take(0, it.len()).map(|()| it.into())?,
        Datum::Union(at, it) => value_of(*it, inner(typing, at as usize), room)?,
        Datum::Decimal(it) => {
            let Schema::Decimal(schema) = typing.0 else {
                return Err("a decimal has no scale".to_owned());
            };
            decimal(&Vec::try_from(it).map_err(|error| error.to_string())?, schema.scale)?
        }
        Datum::BigDecimal(_) => return Err("big-decimal is not supported".to_owned()),
        Datum::Array(items) => items
            .into_iter()
            .map(|it| value_of(it, inner(typing, 0), room))
            .collect::<Result<_>>()?,
        Datum::Map(fields) => map_of(fields, typing, room)?,
        Datum::Record(fields) => map_of(fields, typing, room)?,
        logical => {
            let json = Json::try_from(logical).map_err(|error| error.to_string())?;
            codec::read_json(json.to_string().as_bytes(), None, room)?
        }
    })
}

/// A datum for `Datum::resolve`, which gives it the schema's types.
fn datum_of(value: &Value) -> apache_avro::AvroResult<Datum> {
    Ok(match value {
        Value::Str(bytes) if str::from_utf8(bytes).is_err() => Datum::Bytes(bytes.to_vec()),
        Value::Array(items) => {
            Datum::Array(items.iter().map(datum_of).collect::<apache_avro::AvroResult<_>>()?)
        }
        Value::Map(map) => {
            let entries =
                map.iter().map(|(key, it)| Ok((codec::printable(key).into(), datum_of(it)?)));
            Datum::Map(entries.collect::<apache_avro::AvroResult<_>>()?)
        }
        scalar => Datum::try_from(serde_json::to_value(scalar).unwrap_or_default())?,
    })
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
