//! Protobuf messages, by their descriptors.

mod scan;

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use prost_reflect::prost::Message as _;
use prost_reflect::{
    DescriptorPool, DynamicMessage, Kind, MapKey, MessageDescriptor, ReflectMessage as _,
    SerializeOptions, Value as Field,
};

use super::{Codec, MessageType, Types};
use crate::room::Room;
use crate::value::{DEPTH_MAX, Map, Value};
use crate::{Result, codec};

const ANY: &str = "google.protobuf.Any";
const BYTES_VALUE: &str = "google.protobuf.BytesValue";

/// The message types of a descriptor set, by their full and their short names.
pub(super) fn types(bytes: &[u8]) -> Result<Types> {
    let pool = DescriptorPool::decode(bytes).map_err(|it| format!("no descriptor set: {it}"))?;
    let mut types = Types::new();
    for message in pool.all_messages() {
        let of = MessageType(Arc::new(message.clone()));
        types.entry(message.name().to_owned()).or_insert_with(|| of.clone());
        types.insert(message.full_name().to_owned(), of);
    }
    if types.is_empty() { Err("it has no message type".to_owned()) } else { Ok(types) }
}

impl Codec for MessageDescriptor {
    fn decode(&self, bytes: &[u8], room: &mut Room) -> Result<Value> {
        Decoder { room }.bytes(self, bytes, 0)
    }

    fn validate(&self, bytes: &[u8]) -> Result<()> {
        scan::message(self, bytes).map(drop)
    }

    fn encode(&self, value: &Value) -> Result<Vec<u8>> {
        let value = with_base64(&Value::Map(value.map()?), &Kind::Message(self.clone()));
        let json = codec::to_json(&value);
        let mut json = serde_json::Deserializer::from_slice(&json);
        let message = DynamicMessage::deserialize(self.clone(), &mut json);
        Ok(message.map_err(|error| error.to_string())?.encode_to_vec())
    }
}

/// Makes values as Protobuf's JSON mapping does, with the names of the `.proto` file and raw bytes.
struct Decoder<'a> {
    room: &'a mut Room,
}

impl Decoder<'_> {
    fn bytes(&mut self, of: &MessageDescriptor, bytes: &[u8], depth: usize) -> Result<Value> {
        let size = scan::message(of, bytes)?;
        self.room.take(size.values, size.bytes)?;
        let message = DynamicMessage::decode(of.clone(), bytes).map_err(|it| it.to_string())?;
        self.message(&message, depth)
    }

    fn message(&mut self, message: &DynamicMessage, depth: usize) -> Result<Value> {
        if depth > DEPTH_MAX {
            return Err(format!("more than {DEPTH_MAX} levels"));
        }
        let of = message.descriptor();
        let own = |name| message.get_field_by_name(name).ok_or("a well-known type lacks a field");
        match of.full_name() {
            BYTES_VALUE => return self.field(&*own("value")?, &Kind::Bytes, depth),
            ANY => return self.any(of.parent_pool(), (&*own("type_url")?, &*own("value")?), depth),
            _ if has_own_form(&of) => return own_form(message),
            _ => {}
        }
        let mut map = Map::new();
        for field in of.fields().filter(|it| !it.supports_presence() || message.has_field(it)) {
            let value = self.field(&message.get_field(&field), &field.kind(), depth + 1)?;
            map.insert(Bytes::copy_from_slice(field.name().as_bytes()), value);
        }
        for (field, value) in message.extensions() {
            let value = self.field(value, &field.kind(), depth + 1)?;
            map.insert(field.json_name().to_owned().into(), value);
        }
        Ok(map.into())
    }

    fn any(
        &mut self,
        pool: &DescriptorPool,
        (url, bytes): (&Field, &Field),
        depth: usize,
    ) -> Result<Value> {
        let url = url.as_str().unwrap_or_default();
        let of = url.rsplit_once('/').and_then(|(_, name)| pool.get_message_by_name(name));
        let of = of.ok_or("the schema lacks the type of an Any")?;
        let mut map = match self.bytes(&of, bytes.as_bytes().map_or(&[][..], |it| it), depth + 1)? {
            Value::Map(map) if !has_own_form(&of) => Arc::unwrap_or_clone(map),
            value => Map::from_iter([("value".into(), value)]),
        };
        map.insert("@type".into(), url.into());
        Ok(map.into())
    }

    fn field(&mut self, field: &Field, kind: &Kind, depth: usize) -> Result<Value> {
        Ok(match field {
            Field::Bool(it) => (*it).into(),
            Field::I32(it) => Value::Int((*it).into()),
            Field::I64(it) => Value::Int((*it).into()),
            Field::U32(it) => (*it).into(),
            Field::U64(it) => (*it).into(),
            // By way of its shortest text, so that 0.1 stays 0.1.
            Field::F32(it) => float(it.to_string().parse().unwrap_or(f64::NAN)),
            Field::F64(it) => float(*it),
            Field::String(it) => it.as_str().into(),
            Field::Bytes(it) => it.clone().into(),
            Field::EnumNumber(number) => match kind.as_enum() {
                Some(of) if of.full_name() == "google.protobuf.NullValue" => Value::Null,
                of => match of.and_then(|of| of.get_value(*number)) {
                    Some(named) => named.name().into(),
                    None => Value::Int((*number).into()),
                },
            },
            Field::Message(it) => self.message(it, depth)?,
            Field::List(items) => {
                items.iter().map(|it| self.field(it, kind, depth + 1)).collect::<Result<_>>()?
            }
            Field::Map(entries) => {
                let kind =
                    kind.as_message().map_or(Kind::Bool, |it| it.map_entry_value_field().kind());
                let entry =
                    |(key, it)| Ok((key_text(key).into(), self.field(it, &kind, depth + 1)?));
                entries.iter().map(entry).collect::<Result<Map>>()?.into()
            }
        })
    }
}

/// Whether a type is no object in JSON, as a Timestamp is text.
fn has_own_form(of: &MessageDescriptor) -> bool {
    let name = of.full_name().strip_prefix("google.protobuf.").unwrap_or_default();
    let is_wrapper = name.ends_with("Value") && name != "EnumValue";
    is_wrapper || ["Any", "Timestamp", "Duration", "FieldMask", "Struct"].contains(&name)
}

fn own_form(message: &DynamicMessage) -> Result<Value> {
    let options = SerializeOptions::new().stringify_64_bit_integers(false);
    let mut json = serde_json::Serializer::new(Vec::new());
    message.serialize_with_options(&mut json, &options).map_err(|it| it.to_string())?;
    codec::from_json(&json.into_inner())
}

fn float(number: f64) -> Value {
    Value::finite(number).unwrap_or_else(|_| match number {
        f64::INFINITY => "Infinity".into(),
        f64::NEG_INFINITY => "-Infinity".into(),
        _ => "NaN".into(),
    })
}

fn key_text(key: &MapKey) -> String {
    match key {
        MapKey::Bool(it) => it.to_string(),
        MapKey::I32(it) => it.to_string(),
        MapKey::I64(it) => it.to_string(),
        MapKey::U32(it) => it.to_string(),
        MapKey::U64(it) => it.to_string(),
        MapKey::String(it) => it.clone(),
    }
}

/// A value whose `bytes` fields are in base64, as the JSON mapping reads them.
fn with_base64(value: &Value, kind: &Kind) -> Value {
    match (value, kind) {
        (Value::Array(items), _) => items.iter().map(|it| with_base64(it, kind)).collect(),
        (Value::Str(bytes), Kind::Bytes) => BASE64.encode(bytes).into(),
        (Value::Str(_), Kind::Message(of)) if of.full_name() == BYTES_VALUE => {
            with_base64(value, &Kind::Bytes)
        }
        (Value::Map(map), Kind::Message(of)) if !has_own_form(of) => {
            let kind_of = |key: &Bytes| match of.is_map_entry() {
                true => Some(of.map_entry_value_field().kind()),
                false => {
                    let name = str::from_utf8(key).ok()?;
                    Some(
                        of.get_field_by_name(name)
                            .or_else(|| of.get_field_by_json_name(name))?
                            .kind(),
                    )
                }
            };
            let entry = |(key, it): (&Bytes, &Value)| {
                (
                    key.clone(),
                    kind_of(key).map_or_else(|| it.clone(), |kind| with_base64(it, &kind)),
                )
            };
            map.iter().map(entry).collect::<Map>().into()
        }
        _ => value.clone(),
    }
}
