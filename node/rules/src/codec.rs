//! Converts values to and from JSON, MessagePack and CBOR.

use std::fmt;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use serde::de::{self, DeserializeSeed, Deserializer, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Serialize, Serializer};

use crate::Result;
use crate::room::{Room, VALUE_BYTES};
use crate::value::{DEPTH_MAX, Map, Value};

/// From this magnitude on, `serde_json` may have rounded an integer to a float.
const ROUNDED_MIN: f64 = 9.2e18;

/// Parses JSON.
///
/// # Errors
/// It is invalid or too large.
pub fn from_json(bytes: &[u8]) -> Result<Value> {
    read_json(bytes, None, &mut Room::new())
}

/// Whether `bytes` are JSON, of any size and depth.
#[must_use]
pub fn is_json(bytes: &[u8]) -> bool {
    str::from_utf8(bytes).is_ok_and(|text| serde_json::from_str::<IgnoredAny>(text).is_ok())
}

/// Parses JSON. Of an object, only the fields in `wanted` are kept, if it is given.
pub(crate) fn read_json(bytes: &[u8], wanted: Option<&[Bytes]>, room: &mut Room) -> Result<Value> {
    let parse = |bytes: &[u8], document: &mut Document<'_>| {
        let mut reader = serde_json::Deserializer::from_slice(bytes);
        let value = Reader { depth: 0, document, wanted }.deserialize(&mut reader);
        value.and_then(|it| reader.end().map(|()| it)).map_err(|it| format!("invalid JSON: {it}"))
    };
    let mut document = Document::new(room);
    let value = parse(bytes, &mut document)?;
    if !document.has_large_float {
        return Ok(value);
    }
    drop(value);
    // The mark is random, so that no text of the document has it.
    let mark = format!("{:032x}", rand::random::<u128>());
    let marked = with_long_integers_quoted(bytes, &mark);
    parse(&marked, &mut Document { mark: Some(mark), ..Document::new(&mut Room::new()) })
}

/// Turns each integer of valid JSON that needs 65 to 128 bits into a string that begins with `mark`.
fn with_long_integers_quoted(mut json: &[u8], mark: &str) -> Vec<u8> {
    let mut out = Vec::with_capacity(json.len());
    while let Some(first) = json.first() {
        let length = match first {
            b'"' => {
                let mut is_escaped = true;
                let ends = |byte: &u8| {
                    let was_escaped = is_escaped;
                    is_escaped = *byte == b'\\' && !was_escaped;
                    *byte == b'"' && !was_escaped
                };
                json.iter().position(ends).map_or(json.len(), |at| at + 1)
            }
            b'-' | b'0'..=b'9' => {
                json.iter().take_while(|it| it.is_ascii_digit() || b"+-.eE".contains(it)).count()
            }
            _ => 1,
        };
        let (token, rest) = json.split_at(length);
        let number = str::from_utf8(token).ok().and_then(|it| it.parse::<i128>().ok());
        match number.filter(|it| i64::try_from(*it).is_err() && u64::try_from(*it).is_err()) {
            Some(number) => out.extend(format!("\"{mark}{number}\"").bytes()),
            None => out.extend(token),
        }
        json = rest;
    }
    out
}

/// Parses MessagePack.
///
/// # Errors
/// It is invalid or too large.
pub fn from_msgpack(bytes: &[u8]) -> Result<Value> {
    read_msgpack(bytes, &mut Room::new())
}

/// As [`from_msgpack`], but keys and strings refer to `bytes`, and keep all of them in memory.
///
/// # Errors
/// It is invalid or too large.
pub fn from_shared_msgpack(bytes: &Bytes) -> Result<Value> {
    read_msgpack_as(bytes, Document { source: Some(bytes), ..Document::new(&mut Room::new()) })
}

/// Passes on each field of a MessagePack map with text keys, without making the map. Returns false if
/// `bytes` are no such map. Strings are as in [`from_shared_msgpack`].
pub fn msgpack_fields<'a>(bytes: &'a Bytes, take: &mut dyn FnMut(&'a str, Value)) -> bool {
    let room = &mut Room::new();
    let document = &mut Document { source: Some(bytes), ..Document::new(room) };
    let fields = EachField(Reader { depth: 0, document, wanted: None }, take);
    rmp_serde::Deserializer::from_read_ref(&bytes[..]).deserialize_any(fields).is_ok()
}

pub(crate) fn read_msgpack(bytes: &[u8], room: &mut Room) -> Result<Value> {
    read_msgpack_as(bytes, Document::new(room))
}

fn read_msgpack_as(bytes: &[u8], mut document: Document<'_>) -> Result<Value> {
    let reader = Reader { depth: 0, document: &mut document, wanted: None };
    let value = reader.deserialize(&mut rmp_serde::Deserializer::from_read_ref(bytes));
    value.map_err(|error| format!("invalid MessagePack: {error}"))
}

pub(crate) fn read_cbor(bytes: &[u8], room: &mut Room) -> Result<Value> {
    let read = ciborium::de::from_reader_with_recursion_limit(bytes, DEPTH_MAX);
    let Measured(value, used) = read.map_err(|error| format!("invalid CBOR: {error}"))?;
    room.take(0, used).map(|()| value)
}

/// Writes JSON. Undefined becomes the text `undefined`, and bytes that are not UTF-8 base64.
#[must_use]
pub fn to_json(value: &Value) -> Vec<u8> {
    serde_json::to_vec(value).expect("every value has a JSON form")
}

/// Writes MessagePack. Undefined becomes nil.
#[must_use]
pub fn to_msgpack(value: &Value) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(128);
    rmp_serde::encode::write(&mut bytes, value).expect("every value has a MessagePack form");
    bytes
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
                // A float would round it.
                _ => to.collect_str(number),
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
        Measured::deserialize(from).map(|Measured(value, _)| value)
    }
}

/// A value, and the bytes that it holds.
struct Measured(Value, usize);

impl<'de> Deserialize<'de> for Measured {
    fn deserialize<D: Deserializer<'de>>(from: D) -> std::result::Result<Self, D::Error> {
        let mut room = Room::new();
        let reader = Reader { depth: 0, document: &mut Document::new(&mut room), wanted: None };
        let value = reader.deserialize(from)?;
        Ok(Self(value, room.used()))
    }
}

/// What the readers of one document share.
struct Document<'a> {
    room: &'a mut Room,
    has_large_float: bool,
    /// What the strings begin with that stand for integers.
    mark: Option<String>,
    /// The document's bytes, if strings may refer to them.
    source: Option<&'a Bytes>,
}

impl<'a> Document<'a> {
    fn new(room: &'a mut Room) -> Self {
        Self { room, has_large_float: false, mark: None, source: None }
    }
}

/// Reads one value within the limits of depth and memory.
struct Reader<'a, 'b> {
    depth: usize,
    document: &'a mut Document<'b>,
    wanted: Option<&'a [Bytes]>,
}

impl<'b> Reader<'_, 'b> {
    fn inner(&mut self) -> Reader<'_, 'b> {
        Reader { depth: self.depth + 1, document: self.document, wanted: None }
    }

    fn take<E: de::Error>(&mut self, values: usize, bytes: usize) -> std::result::Result<(), E> {
        self.document.room.take(values, bytes).map_err(E::custom)
    }
}

impl<'de> DeserializeSeed<'de> for Reader<'_, '_> {
    type Value = Value;

    fn deserialize<D: Deserializer<'de>>(
        mut self,
        from: D,
    ) -> std::result::Result<Value, D::Error> {
        if self.depth > DEPTH_MAX {
            return Err(de::Error::custom(format!("more than {DEPTH_MAX} levels")));
        }
        self.take(1, VALUE_BYTES)?;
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

impl<'de> Visitor<'de> for Reader<'_, '_> {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a scalar, an array or a map")
    }

    scalars! {
        visit_bool(it: bool) => it.into();
        visit_i64(it: i64) => Value::Int(it.into());
        visit_u64(it: u64) => it.into();
        visit_i128(it: i128) => it.into();
    }

    fn visit_u128<E: de::Error>(self, number: u128) -> std::result::Result<Value, E> {
        Ok(i128::try_from(number).map_or(Value::Float(number as f64), Value::Int))
    }

    fn visit_f64<E: de::Error>(self, number: f64) -> std::result::Result<Value, E> {
        self.document.has_large_float |= number.abs() >= ROUNDED_MIN;
        Ok(Value::finite(number).unwrap_or(Value::Null))
    }

    fn visit_str<E: de::Error>(self, text: &str) -> std::result::Result<Value, E> {
        match self.document.mark.as_deref().and_then(|mark| text.strip_prefix(mark)?.parse().ok()) {
            Some(number) => Ok(Value::Int(number)),
            None => self.visit_bytes(text.as_bytes()),
        }
    }

    fn visit_borrowed_str<E: de::Error>(mut self, text: &'de str) -> std::result::Result<Value, E> {
        let Some(source) = self.document.source else { return self.visit_str(text) };
        self.take(0, text.len()).map(|()| source.slice_ref(text.as_bytes()).into())
    }

    fn visit_bytes<E: de::Error>(mut self, bytes: &[u8]) -> std::result::Result<Value, E> {
        self.take(0, bytes.len()).map(|()| bytes.into())
    }

    fn visit_unit<E: de::Error>(self) -> std::result::Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_none<E: de::Error>(self) -> std::result::Result<Value, E> {
        Ok(Value::Null)
    }

    /// Of MessagePack's extension types, a timestamp is read as seconds since 1970, as CBOR's is.
    fn visit_newtype_struct<D: Deserializer<'de>>(
        mut self,
        extension: D,
    ) -> std::result::Result<Value, D::Error> {
        let time = match self.inner().deserialize(extension)?.array() {
            Ok([Value::Int(-1), Value::Str(data)]) => msgpack_time(data),
            _ => None,
        };
        time.ok_or_else(|| de::Error::custom("an extension type is no timestamp"))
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
        // Its keys and values pay for their entries.
        self.take(0, VALUE_BYTES)?;
        let mut entries = Vec::new();
        if let Some(wanted) = self.wanted {
            while let Some(key) = fields.next_key_seed(WantedKey(wanted))? {
                match key {
                    Some(key) => entries.push((key, fields.next_value_seed(self.inner())?)),
                    None => drop(fields.next_value::<IgnoredAny>()?),
                }
            }
        } else {
            while let Some(key) = fields.next_key_seed(self.inner())? {
                // As text, each level of such keys would double the escapes of the one below.
                if matches!(key, Value::Array(_) | Value::Map(_)) {
                    return Err(de::Error::custom("a key is an array or a map"));
                }
                let key = if let Value::Str(text) = key { text } else { key.text() };
                entries.push((key, fields.next_value_seed(self.inner())?));
            }
        }
        let mut map = Map::with_capacity(entries.len());
        map.extend(entries);
        Ok(map.into())
    }
}

fn msgpack_time(data: &[u8]) -> Option<Value> {
    let bits = data.iter().take(12).fold(0_i128, |bits, byte| bits << 8 | i128::from(*byte));
    let (seconds, nanos) = match data.len() {
        4 | 8 => (bits & ((1 << 34) - 1), bits >> 34),
        12 => ((bits as i64).into(), bits >> 64),
        _ => return None,
    };
    Some(match nanos {
        0 => Value::Int(seconds),
        _ => Value::Float(seconds as f64 + nanos as f64 / 1e9),
    })
}

struct EachField<'a, 'b, 'de>(Reader<'a, 'b>, &'a mut dyn FnMut(&'de str, Value));

impl<'de> Visitor<'de> for EachField<'_, '_, 'de> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a map")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut fields: A) -> std::result::Result<(), A::Error> {
        while let Some(key) = fields.next_key()? {
            self.1(key, fields.next_value_seed(self.0.inner())?);
        }
        Ok(())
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
