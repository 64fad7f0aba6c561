//! Converts values to and from JSON, MessagePack and CBOR.

use std::fmt;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use serde::de::{self, DeserializeSeed, Deserializer, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Serialize, Serializer};

use crate::Result;
use crate::value::{DEPTH_MAX, Map, Value};

/// Most values in one document. It bounds what a small document can make a rule allocate.
const VALUES_MAX: usize = 250_000;

/// Parses JSON.
///
/// # Errors
/// It is invalid or too large.
pub fn from_json(bytes: &[u8]) -> Result<Value> {
    fields_of_json(bytes, None)
}

/// Parses JSON. Of an object, only the fields in `wanted` are kept, if it is given.
pub(crate) fn fields_of_json(bytes: &[u8], wanted: Option<&[Bytes]>) -> Result<Value> {
    let (mut reader, mut left) = (serde_json::Deserializer::from_slice(bytes), VALUES_MAX);
    let value = Reader { depth: 0, left: &mut left, wanted }.deserialize(&mut reader);
    value.and_then(|it| reader.end().map(|()| it)).map_err(|error| format!("invalid JSON: {error}"))
}

/// Parses MessagePack.
///
/// # Errors
/// It is invalid or too large.
pub fn from_msgpack(bytes: &[u8]) -> Result<Value> {
    rmp_serde::from_slice(bytes).map_err(|error| format!("invalid MessagePack: {error}"))
}

pub(crate) fn from_cbor(bytes: &[u8]) -> Result<Value> {
    ciborium::de::from_reader_with_recursion_limit(bytes, DEPTH_MAX)
        .map_err(|error| format!("invalid CBOR: {error}"))
}

/// Writes JSON. Undefined becomes the text `undefined`, and bytes that are not UTF-8 base64.
#[must_use]
pub fn to_json(value: &Value) -> Vec<u8> {
    serde_json::to_vec(value).expect("every value has a JSON form")
}

/// Writes MessagePack. Undefined becomes nil.
#[must_use]
pub fn to_msgpack(value: &Value) -> Vec<u8> {
    rmp_serde::to_vec(value).expect("every value has a MessagePack form")
}

pub(crate) fn to_cbor(value: &Value) -> Vec<u8> {
    let mut bytes = Vec::new();
    ciborium::into_writer(value, &mut bytes).expect("every value has a CBOR form");
    bytes
}

/// Text as it is, and other bytes in base64.
#[must_use]
pub fn printable(bytes: &[u8]) -> std::borrow::Cow<'_, str> {
    str::from_utf8(bytes).map_or_else(|_| BASE64.encode(bytes).into(), Into::into)
}

impl Serialize for Value {
    fn serialize<S: Serializer>(&self, to: S) -> std::result::Result<S::Ok, S::Error> {
        let is_text = to.is_human_readable();
        match self {
            Self::Undefined if is_text => to.serialize_str("undefined"),
            Self::Undefined | Self::Null => to.serialize_unit(),
            Self::Bool(value) => to.serialize_bool(*value),
            Self::Int(number) => match (i64::try_from(*number), u64::try_from(*number)) {
                (Ok(number), _) => to.serialize_i64(number),
                (_, Ok(number)) => to.serialize_u64(number),
                _ if is_text => to.serialize_i128(*number),
                _ => to.serialize_f64(*number as f64),
            },
            Self::Float(number) => to.serialize_f64(*number),
            Self::Str(bytes) if is_text => to.serialize_str(&printable(bytes)),
            Self::Str(bytes) => match str::from_utf8(bytes) {
                Ok(text) => to.serialize_str(text),
                Err(_) => to.serialize_bytes(bytes),
            },
            Self::Array(items) => to.collect_seq(items.iter()),
            Self::Map(map) => to.collect_map(map.iter().map(|(key, it)| (printable(key), it))),
        }
    }
}

impl<'de> Deserialize<'de> for Value {
    fn deserialize<D: Deserializer<'de>>(from: D) -> std::result::Result<Self, D::Error> {
        Reader { depth: 0, left: &mut { VALUES_MAX }, wanted: None }.deserialize(from)
    }
}

/// Reads one value within the limits of depth and count.
struct Reader<'a> {
    depth: usize,
    left: &'a mut usize,
    wanted: Option<&'a [Bytes]>,
}

impl Reader<'_> {
    fn inner(&mut self) -> Reader<'_> {
        Reader { depth: self.depth + 1, left: self.left, wanted: None }
    }
}

impl<'de> DeserializeSeed<'de> for Reader<'_> {
    type Value = Value;

    fn deserialize<D: Deserializer<'de>>(self, from: D) -> std::result::Result<Value, D::Error> {
        if self.depth > DEPTH_MAX || *self.left == 0 {
            let limit = format!("more than {DEPTH_MAX} levels or {VALUES_MAX} values");
            return Err(de::Error::custom(limit));
        }
        *self.left -= 1;
        from.deserialize_any(self)
    }
}

macro_rules! scalars {
    ($($method:ident($it:ident: $type:ty) => $value:expr;)*) => {$(
        fn $method<E: de::Error>(self, $it: $type) -> std::result::Result<Value, E> {
            Ok($value)
        }
    )*};
}

impl<'de> Visitor<'de> for Reader<'_> {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a scalar, an array or a map")
    }

    scalars! {
        visit_bool(it: bool) => it.into();
        visit_i64(it: i64) => Value::Int(it.into());
        visit_u64(it: u64) => it.into();
        visit_i128(it: i128) => it.into();
        visit_f64(it: f64) => Value::finite(it).unwrap_or(Value::Null);
        visit_str(it: &str) => it.into();
        visit_bytes(it: &[u8]) => it.into();
    }

    fn visit_unit<E: de::Error>(self) -> std::result::Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_none<E: de::Error>(self) -> std::result::Result<Value, E> {
        Ok(Value::Null)
    }

    /// A tagged CBOR value, such as a time, is read without its tag.
    fn visit_enum<A: de::EnumAccess<'de>>(
        mut self,
        tagged: A,
    ) -> std::result::Result<Value, A::Error> {
        let (IgnoredAny, content) = tagged.variant()?;
        let pair = de::VariantAccess::tuple_variant(content, 2, self.inner())?;
        Ok(pair.array().ok().and_then(<[Value]>::last).cloned().unwrap_or_default())
    }

    fn visit_seq<A: SeqAccess<'de>>(
        mut self,
        mut items: A,
    ) -> std::result::Result<Value, A::Error> {
        std::iter::from_fn(|| items.next_element_seed(self.inner()).transpose()).collect()
    }

    fn visit_map<A: MapAccess<'de>>(
        mut self,
        mut fields: A,
    ) -> std::result::Result<Value, A::Error> {
        let mut map = Map::new();
        if let Some(wanted) = self.wanted {
            while let Some(key) = fields.next_key_seed(WantedKey(wanted))? {
                match key {
                    Some(key) => drop(map.insert(key, fields.next_value_seed(self.inner())?)),
                    None => drop(fields.next_value::<IgnoredAny>()?),
                }
            }
        } else {
            while let Some(key) = fields.next_key_seed(self.inner())? {
                map.insert(key.text(), fields.next_value_seed(self.inner())?);
            }
        }
        Ok(map.into())
    }
}

/// Finds a key among those that are wanted, without copying it.
struct WantedKey<'a>(&'a [Bytes]);

impl<'de> DeserializeSeed<'de> for WantedKey<'_> {
    type Value = Option<Bytes>;

    fn deserialize<D: Deserializer<'de>>(
        self,
        from: D,
    ) -> std::result::Result<Self::Value, D::Error> {
        from.deserialize_bytes(self)
    }
}

impl Visitor<'_> for WantedKey<'_> {
    type Value = Option<Bytes>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a key")
    }

    fn visit_bytes<E: de::Error>(self, key: &[u8]) -> std::result::Result<Self::Value, E> {
        Ok(self.0.iter().find(|wanted| *wanted == key).cloned())
    }
}
