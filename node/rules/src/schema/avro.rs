//! Avro's binary encoding of one datum, without a container or a schema id.

use apache_avro::reader::datum::GenericDatumReader;
use apache_avro::types::Value as Datum;
use apache_avro::writer::datum::GenericDatumWriter;
use apache_avro::{Schema, util};

use super::Codec;
use crate::value::{DEPTH_MAX, Value};
use crate::{Result, codec};

/// Most memory that decoding one datum takes.
const DATUM_BYTES_MAX: usize = 8 << 20;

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
        let datum = Datum::try_from(json).and_then(|datum| datum.resolve(self));
        let bytes =
            datum.and_then(|it| GenericDatumWriter::builder(self).build()?.write_value_to_vec(it));
        bytes.map_err(|error| error.to_string())
    }
}
