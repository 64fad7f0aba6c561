//! Named schemas, with which rules decode payloads and topics validate them.
//!
//! Each format is a cargo feature.

#[cfg(feature = "avro")]
mod avro;
#[cfg(feature = "json-schema")]
mod json;
#[cfg(feature = "protobuf")]
mod protobuf;

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::Arc;

use crate::Result;
use crate::room::Room;
use crate::value::Value;

/// The schemas of a node.
#[derive(Debug, Clone, Default)]
pub struct Schemas(BTreeMap<String, Types>);

/// One message type of a schema.
#[derive(Debug, Clone)]
pub struct MessageType(Arc<dyn Codec>);

/// A schema's message types. A JSON or Avro schema has one, whose name is empty.
type Types = BTreeMap<String, MessageType>;

trait Codec: Debug + Send + Sync {
    fn decode(&self, bytes: &[u8], room: &mut Room) -> Result<Value>;

    fn validate(&self, bytes: &[u8]) -> Result<()> {
        self.decode(bytes, &mut Room::new()).map(drop)
    }

    fn encode(&self, value: &Value) -> Result<Vec<u8>>;
}

/// `$types` in a build with the feature, and an error in any other.
macro_rules! with_feature {
    ($feature:literal, $source:ident, $types:expr) => {{
        #[cfg(feature = $feature)]
        let types = $types;
        #[cfg(not(feature = $feature))]
        let types = {
            let _ = $source;
            Err(verge_model::feature::MissingFeature::new($feature).to_string())
        };
        types
    }};
}

impl Schemas {
    /// Adds a schema from the output of `protoc --include_imports --descriptor_set_out`.
    ///
    /// # Errors
    /// The bytes are no descriptor set, or the name is taken.
    pub fn add_protobuf(&mut self, name: &str, descriptor_set: &[u8]) -> Result<()> {
        self.add(name, with_feature!("protobuf", descriptor_set, protobuf::types(descriptor_set))?)
    }

    /// Adds a JSON Schema.
    ///
    /// # Errors
    /// The text is no schema, or the name is taken.
    pub fn add_json(&mut self, name: &str, text: &str) -> Result<()> {
        self.add(name, with_feature!("json-schema", text, json::compile(text).map(only))?)
    }

    /// Adds an Avro schema.
    ///
    /// # Errors
    /// The text is no schema, or the name is taken.
    pub fn add_avro(&mut self, name: &str, text: &str) -> Result<()> {
        self.add(name, with_feature!("avro", text, avro::compile(text).map(only))?)
    }

    /// A Protobuf message type, by its full or its short name. For other schemas `name` is empty.
    ///
    /// # Errors
    /// The schema or the type does not exist.
    pub fn message_type(&self, schema: &str, name: &str) -> Result<MessageType> {
        let types = self.0.get(schema).ok_or_else(|| format!("no schema is named {schema:?}"))?;
        types.get(name).cloned().ok_or_else(|| match name {
            "" => format!("the schema {schema:?} needs a message type"),
            _ => format!("the schema {schema:?} has no message type {name:?}"),
        })
    }

    fn add(&mut self, name: &str, types: Types) -> Result<()> {
        let earlier = self.0.insert(name.to_owned(), types);
        earlier.map_or(Ok(()), |_| Err(format!("two schemas are named {name:?}")))
    }
}

impl MessageType {
    /// Decodes a message. Fields that it lacks have their default values.
    ///
    /// # Errors
    /// The bytes are no message of this type.
    pub fn decode(&self, bytes: &[u8]) -> Result<Value> {
        self.decode_within(bytes, &mut Room::new())
    }

    /// Checks that bytes are a message of this type. For Protobuf this allocates nothing.
    ///
    /// # Errors
    /// They are not.
    pub fn validate(&self, bytes: &[u8]) -> Result<()> {
        self.0.validate(bytes)
    }

    pub(crate) fn decode_within(&self, bytes: &[u8], room: &mut Room) -> Result<Value> {
        self.0.decode(bytes, room)
    }

    pub(crate) fn encode(&self, value: &Value) -> Result<Vec<u8>> {
        self.0.encode(value)
    }
}

#[cfg(any(feature = "avro", feature = "json-schema"))]
fn only(codec: impl Codec + 'static) -> Types {
    Types::from([(String::new(), MessageType(Arc::new(codec)))])
}
