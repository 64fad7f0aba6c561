//! Named Protobuf schemas, with which rules decode payloads and topics validate them.

use std::collections::BTreeMap;

use crate::Result;
use crate::value::Value;

/// The schemas of a node.
#[derive(Debug, Clone, Default)]
pub struct Schemas(BTreeMap<String, protobuf::Pool>);

/// One message type of a schema.
#[derive(Debug, Clone)]
pub struct MessageType(protobuf::Type);

impl Schemas {
    /// Adds a schema from the output of `protoc --include_imports --descriptor_set_out`.
    ///
    /// # Errors
    /// The bytes are no descriptor set, or the name is taken.
    pub fn add_protobuf(&mut self, name: &str, descriptor_set: &[u8]) -> Result<()> {
        let earlier = self.0.insert(name.to_owned(), protobuf::pool(descriptor_set)?);
        earlier.map_or(Ok(()), |_| Err(format!("two schemas are named {name:?}")))
    }

    /// A message type, by its full or its short name.
    ///
    /// # Errors
    /// The schema or the type does not exist.
    pub fn message_type(&self, schema: &str, name: &str) -> Result<MessageType> {
        let pool = self.0.get(schema).ok_or_else(|| format!("no schema is named {schema:?}"))?;
        let found = protobuf::find(pool, name).map(MessageType);
        found.ok_or_else(|| format!("the schema {schema:?} has no message type {name:?}"))
    }
}

impl MessageType {
    /// Decodes a message. Fields that it lacks have their default values.
    ///
    /// # Errors
    /// The bytes are no message of this type.
    pub fn decode(&self, bytes: &[u8]) -> Result<Value> {
        protobuf::decode(&self.0, bytes)
    }

    pub(crate) fn encode(&self, value: &Value) -> Result<Vec<u8>> {
        protobuf::encode(&self.0, value)
    }
}

#[cfg(feature = "protobuf")]
mod protobuf {
    use prost_reflect::prost::Message as _;
    use prost_reflect::{Cardinality, DynamicMessage, ReflectMessage as _, SerializeOptions};
    pub(super) use prost_reflect::{DescriptorPool as Pool, MessageDescriptor as Type};

    use crate::value::Value;
    use crate::{Result, codec};

    pub(super) fn pool(bytes: &[u8]) -> Result<Pool> {
        let pool = Pool::decode(bytes).map_err(|error| format!("no descriptor set: {error}"))?;
        Some(pool).filter(|it| it.all_messages().len() > 0).ok_or("it has no message type".into())
    }

    pub(super) fn find(pool: &Pool, name: &str) -> Option<Type> {
        pool.get_message_by_name(name).or_else(|| pool.all_messages().find(|it| it.name() == name))
    }

    pub(super) fn decode(of: &Type, bytes: &[u8]) -> Result<Value> {
        let message = DynamicMessage::decode(of.clone(), bytes).map_err(|it| it.to_string())?;
        let required = message
            .descriptor()
            .fields()
            .filter(|it| it.cardinality() == Cardinality::Required)
            .find(|it| !message.has_field(it));
        if let Some(field) = required {
            return Err(format!("the required field {} is missing", field.name()));
        }
        let options = SerializeOptions::new()
            .use_proto_field_name(true)
            .stringify_64_bit_integers(false)
            .skip_default_fields(false);
        let mut json = serde_json::Serializer::new(Vec::new());
        message.serialize_with_options(&mut json, &options).map_err(|it| it.to_string())?;
        codec::from_json(&json.into_inner())
    }

    pub(super) fn encode(of: &Type, value: &Value) -> Result<Vec<u8>> {
        let json = codec::to_json(&Value::Map(value.map()?));
        let mut json = serde_json::Deserializer::from_slice(&json);
        let message = DynamicMessage::deserialize(of.clone(), &mut json);
        Ok(message.map_err(|error| error.to_string())?.encode_to_vec())
    }
}

/// Without the feature no schema can be made, so its types have no values.
#[cfg(not(feature = "protobuf"))]
mod protobuf {
    pub(super) use std::convert::{Infallible as Pool, Infallible as Type};

    use crate::Result;
    use crate::value::Value;

    pub(super) fn pool(_: &[u8]) -> Result<Pool> {
        Err("this build lacks the feature \"protobuf\"".to_owned())
    }

    pub(super) fn find(pool: &Pool, _: &str) -> Option<Type> {
        match *pool {}
    }

    pub(super) fn decode(of: &Type, _: &[u8]) -> Result<Value> {
        match *of {}
    }

    pub(super) fn encode(of: &Type, _: &Value) -> Result<Vec<u8>> {
        match *of {}
    }
}
