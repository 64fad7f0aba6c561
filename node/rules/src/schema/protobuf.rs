//! Protobuf messages, by their descriptors.

use std::sync::Arc;

use prost_reflect::prost::Message as _;
use prost_reflect::{Cardinality, DynamicMessage, ReflectMessage as _, SerializeOptions};
use prost_reflect::{DescriptorPool, MessageDescriptor};

use super::{Codec, MessageType, Types};
use crate::value::Value;
use crate::{Result, codec};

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
    fn decode(&self, bytes: &[u8]) -> Result<Value> {
        let message = DynamicMessage::decode(self.clone(), bytes).map_err(|it| it.to_string())?;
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

    fn encode(&self, value: &Value) -> Result<Vec<u8>> {
        let json = codec::to_json(&Value::Map(value.map()?));
        let mut json = serde_json::Deserializer::from_slice(&json);
        let message = DynamicMessage::deserialize(self.clone(), &mut json);
        Ok(message.map_err(|error| error.to_string())?.encode_to_vec())
    }
}
