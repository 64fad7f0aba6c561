//! JSON Schema. References must stay within the schema, and patterns run in linear time.

use jsonschema::{PatternOptions, Validator};

use super::Codec;
use crate::room::Room;
use crate::value::Value;
use crate::{Result, codec};

pub(super) fn compile(text: &str) -> Result<Validator> {
    let schema = serde_json::from_str(text).map_err(|error| format!("invalid JSON: {error}"))?;
    let options = jsonschema::options().with_pattern_options(PatternOptions::regex());
    options.build(&schema).map_err(|error| format!("no JSON Schema: {error}"))
}

impl Codec for Validator {
    fn decode(&self, bytes: &[u8], room: &mut Room) -> Result<Value> {
        // Our own parser comes first, because it limits the depth and the number of values.
        let value = codec::read_json(bytes, None, room)?;
        let document = serde_json::from_slice(bytes).map_err(|error| error.to_string())?;
        Self::validate(self, &document).map_err(|error| error.masked().to_string())?;
        Ok(value)
    }

    fn encode(&self, value: &Value) -> Result<Vec<u8>> {
        let json = codec::to_json(value);
        Codec::validate(self, &json).map(|()| json)
    }
}
