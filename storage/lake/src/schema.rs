//! The table schema, and the conversion of rows to columns.
//!
//! | column | type | content |
//! |---|---|---|
//! | `origin` | string | the node that accepted the publication |
//! | `log_id` | string | the incarnation of that node's data directory, 16 hexadecimal digits |
//! | `seq` | long | position in that log; `(origin, log_id, seq)` is unique |
//! | `published_at` | timestamp, UTC | when the node accepted it, to the millisecond |
//! | `day` | date | the day of `published_at`; the table is partitioned by it |
//! | `client_id` | string | the publisher's ClientId |
//! | `topic` | string | the topic name |
//! | `qos` | int | QoS of the publication |
//! | `payload` | binary | unchanged |
//! | `json` | string | the payload's text, if it is JSON |
//! | `lat`, `lon` | double | JSON numbers `lat` or `latitude`, and `lon`, `lng` or `longitude` |
//! | `speed`, `heading` | double | JSON numbers of those names; like `lat`, only from an object |
//! | `username`, `realm` | string | the publisher's verified name and its realm, if it has them |
//!
//! An ETSI message, in UPER or as the JSON of its-client, also fills `lat`, `lon`, `speed` and `heading`.

use std::sync::Arc;

use deltalake::arrow::array::{
    ArrayRef, BinaryBuilder, Date32Builder, Float64Builder, Int32Builder, Int64Builder,
    RecordBatch, StringBuilder, TimestampMicrosecondBuilder,
};
use deltalake::arrow::datatypes::{DataType as ArrowType, Field, Schema, SchemaRef, TimeUnit};
use deltalake::arrow::error::ArrowError;
use deltalake::kernel::{DataType, PrimitiveType, StructField};
use verge_model::principal::is_valid_part;
use verge_model::{Principal, UnixMillis};

use crate::ingest::StreamRows;
use crate::json;

/// The column a table is partitioned by.
pub const PARTITION_COLUMN: &str = "day";

/// In a table of a sink, the column that says when the rule made the row.
pub(crate) const RULE_TIME_COLUMN: &str = "rule_time";

/// The end of year 9999, beyond which date types of readers do not go.
const PUBLISHED_AT_MILLIS_MAX: u64 = 253_402_300_799_999;

const MILLIS_PER_DAY: u64 = 86_400_000;

/// Names, Delta types and whether there may be none.
const COLUMNS: [(&str, PrimitiveType, bool); 16] = [
    ("origin", PrimitiveType::String, false),
    ("log_id", PrimitiveType::String, false),
    ("seq", PrimitiveType::Long, false),
    ("published_at", PrimitiveType::Timestamp, false),
    (PARTITION_COLUMN, PrimitiveType::Date, false),
    ("client_id", PrimitiveType::String, false),
    ("topic", PrimitiveType::String, false),
    ("qos", PrimitiveType::Integer, false),
    ("payload", PrimitiveType::Binary, false),
    ("json", PrimitiveType::String, true),
    ("lat", PrimitiveType::Double, true),
    ("lon", PrimitiveType::Double, true),
    ("speed", PrimitiveType::Double, true),
    ("heading", PrimitiveType::Double, true),
    ("username", PrimitiveType::String, true),
    ("realm", PrimitiveType::String, true),
];

/// Whether a directory of a table is a partition.
pub(crate) fn is_partition(name: &str) -> bool {
    name.strip_prefix(PARTITION_COLUMN).is_some_and(|value| value.starts_with('='))
}

/// The columns of a new table. An existing table gets those that it lacks, as nullable columns.
pub(crate) fn delta_columns() -> Vec<StructField> {
    COLUMNS
        .into_iter()
        .map(|(name, kind, nullable)| StructField::new(name, DataType::Primitive(kind), nullable))
        .collect()
}

/// The same columns in memory.
#[must_use]
pub(crate) fn arrow_schema() -> SchemaRef {
    let fields: Vec<Field> = COLUMNS
        .into_iter()
        .map(|(name, kind, nullable)| Field::new(name, arrow_type(&kind), nullable))
        .collect();
    Arc::new(Schema::new(fields))
}

fn arrow_type(kind: &PrimitiveType) -> ArrowType {
    if *kind == PrimitiveType::Long {
        ArrowType::Int64
    } else if *kind == PrimitiveType::Integer {
        ArrowType::Int32
    } else if *kind == PrimitiveType::Double {
        ArrowType::Float64
    } else if *kind == PrimitiveType::Binary {
        ArrowType::Binary
    } else if *kind == PrimitiveType::Date {
        ArrowType::Date32
    } else if *kind == PrimitiveType::Timestamp {
        ArrowType::Timestamp(TimeUnit::Microsecond, Some("UTC".into()))
    } else {
        ArrowType::Utf8
    }
}

/// Collects rows, column by column.
pub struct TableBuilder {
    origin: StringBuilder,
    log_id: StringBuilder,
    seq: Int64Builder,
    published_at: TimestampMicrosecondBuilder,
    day: Date32Builder,
    client_id: StringBuilder,
    topic: StringBuilder,
    qos: Int32Builder,
    payload: BinaryBuilder,
    json: StringBuilder,
    numbers: [Float64Builder; json::NUMBERS],
    username: StringBuilder,
    realm: StringBuilder,
    rows: usize,
}

impl TableBuilder {
    /// An empty table with room for `rows`.
    #[must_use]
    pub fn with_capacity(rows: usize) -> Self {
        Self {
            origin: StringBuilder::with_capacity(rows, rows * 16),
            log_id: StringBuilder::with_capacity(rows, rows * 16),
            seq: Int64Builder::with_capacity(rows),
            published_at: TimestampMicrosecondBuilder::with_capacity(rows).with_timezone("UTC"),
            day: Date32Builder::with_capacity(rows),
            client_id: StringBuilder::with_capacity(rows, rows * 16),
            topic: StringBuilder::with_capacity(rows, rows * 64),
            qos: Int32Builder::with_capacity(rows),
            payload: BinaryBuilder::with_capacity(rows, rows * 128),
            json: StringBuilder::with_capacity(rows, rows * 128),
            numbers: std::array::from_fn(|_| Float64Builder::with_capacity(rows)),
            username: StringBuilder::with_capacity(rows, rows * 16),
            realm: StringBuilder::with_capacity(rows, 0),
            rows: 0,
        }
    }

    /// Adds the rows of one log that are above `mark`.
    pub fn append(&mut self, stream: &StreamRows, mark: u64) {
        let log_id = format!("{:016x}", stream.stream.log_id);
        for (seq, record) in stream.rows.iter().filter(|(seq, _)| *seq > mark) {
            let UnixMillis(millis) = record.published_at;
            let millis = millis.min(PUBLISHED_AT_MILLIS_MAX);
            self.origin.append_value(stream.origin.as_str());
            self.log_id.append_value(&log_id);
            self.seq.append_value(i64::try_from(*seq).unwrap_or(i64::MAX));
            self.published_at.append_value(i64::try_from(millis * 1_000).unwrap_or(i64::MAX));
            self.day.append_value(i32::try_from(millis / MILLIS_PER_DAY).unwrap_or(i32::MAX));
            let (client_id, principal) = Principal::of_author(&record.client_id);
            self.client_id.append_value(client_id);
            // The authors of rules and bridges have no name that a client could have.
            self.username.append_option(principal.name.filter(|name| is_valid_part(name)));
            self.realm.append_option(principal.realm);
            self.topic.append_value(&record.topic);
            self.qos.append_value(i32::from(record.qos));
            self.payload.append_value(&record.payload);
            let json = json::read(&record.payload);
            self.json.append_option(json.map(|(text, _)| text));
            let numbers = numbers_of(&record.topic, &record.payload, json);
            for (column, number) in self.numbers.iter_mut().zip(numbers) {
                column.append_option(number);
            }
            self.rows += 1;
        }
    }

    /// How many rows there are.
    #[must_use]
    pub fn len(&self) -> usize {
        self.rows
    }

    /// Whether there are none.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.rows == 0
    }

    /// The rows as a batch of [`arrow_schema`].
    ///
    /// # Errors
    /// A text column grew beyond two gigabytes; commits are far smaller.
    pub fn finish(mut self) -> Result<RecordBatch, ArrowError> {
        let mut columns: Vec<ArrayRef> = vec![
            Arc::new(self.origin.finish()),
            Arc::new(self.log_id.finish()),
            Arc::new(self.seq.finish()),
            Arc::new(self.published_at.finish()),
            Arc::new(self.day.finish()),
            Arc::new(self.client_id.finish()),
            Arc::new(self.topic.finish()),
            Arc::new(self.qos.finish()),
            Arc::new(self.payload.finish()),
            Arc::new(self.json.finish()),
        ];
        columns.extend(self.numbers.iter_mut().map(|column| Arc::new(column.finish()) as ArrayRef));
        columns.extend([self.username, self.realm].map(|mut it| Arc::new(it.finish()) as ArrayRef));
        RecordBatch::try_new(arrow_schema(), columns)
    }
}

/// The well-known numbers of a message, without those that its format marks as unavailable.
fn numbers_of(topic: &str, payload: &[u8], json: Option<(&str, json::Numbers)>) -> json::Numbers {
    let of_teltonika = topic.contains("teltonika/").then(|| of_teltonika(payload)).flatten();
    // Vanetza's CAM has them at its top level, with ETSI's numbers for "unavailable".
    let plain = json.filter(|(text, numbers)| {
        numbers.iter().any(Option::is_some) && !text.contains("\"semiMajorConf\"")
    });
    of_teltonika
        .or(plain.map(|(_, numbers)| numbers))
        .or_else(|| of_v2x(payload))
        .unwrap_or_default()
}

/// A record without a fix repeats the last position, and has zeros for speed and angle.
fn of_teltonika(payload: &[u8]) -> Option<json::Numbers> {
    #[derive(serde::Deserialize)]
    struct Record {
        lat: i32,
        lon: i32,
        speed: u16,
        angle: u16,
        satellites: u8,
    }
    let Record { lat, lon, speed, angle, satellites } = serde_json::from_slice(payload).ok()?;
    let has_fix = satellites > 0 && (lat, lon) != (0, 0);
    let numbers = [f64::from(lat) / 1e7, f64::from(lon) / 1e7, speed.into(), angle.into()];
    Some(numbers.map(|number| has_fix.then_some(number)))
}

/// The well-known numbers of an ETSI message.
fn of_v2x(payload: &[u8]) -> Option<json::Numbers> {
    // Other JSON is not worth parsing twice.
    let is_marked = |text: &str| {
        ["\"message\"", "\"stationID\"", "\"stationType\""].iter().any(|it| text.contains(it))
    };
    if payload.trim_ascii_start().starts_with(b"{") && !str::from_utf8(payload).is_ok_and(is_marked)
    {
        return None;
    }
    let summary = verge_v2x::summarize(payload, 0).ok()?;
    let (lat, lon) = summary.position.map(|it| (it.lat, it.lon)).unzip();
    Some([lat, lon, summary.speed, summary.heading])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_teltonika_record_gives_degrees_and_nothing_without_a_fix() {
        for (satellites, wanted) in [(7, [48.1, -11.5, 50.0, 90.0].map(Some)), (0, [None; 4])] {
            let record = format!(
                r#"{{"lat":481000000,"lon":-115000000,"angle":90,"satellites":{satellites},"speed":50}}"#
            );
            assert_eq!(
                numbers_of("teltonika/1/up", record.as_bytes(), json::read(record.as_bytes())),
                wanted
            );
        }
    }

    #[test]
    fn columns_in_memory_are_those_of_the_table() {
        let names: Vec<_> = arrow_schema().fields().iter().map(|f| f.name().clone()).collect();
        let delta: Vec<_> = delta_columns().iter().map(|f| f.name().clone()).collect();
        assert_eq!(names, delta);
        assert_eq!(TableBuilder::with_capacity(0).finish().unwrap().num_columns(), names.len());
    }
}
