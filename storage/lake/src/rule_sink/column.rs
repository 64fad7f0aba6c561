//! The names and types of a rule's columns, and the conversion of values to them.

use std::sync::Arc;

use deltalake::arrow::array::{
    ArrayRef, BinaryArray, BooleanArray, Float64Array, Int64Array, StringArray,
    TimestampMicrosecondArray,
};
use deltalake::arrow::datatypes::DataType as ArrowType;
use deltalake::kernel::{DataType, StructField};
use verge_rules::{Value, codec};
use verge_sinks::sink::cell;

use crate::schema::{PARTITION_COLUMN, RULE_TIME_COLUMN};

/// Most characters of a column's name.
const NAME_CHARS_MAX: usize = 128;

/// Integers up to this one are exact in a double.
const EXACT_MAX: u128 = 1 << 53;

/// The end of the year 9999, beyond which the types of readers do not go.
const MILLIS_MAX: i64 = 253_402_300_799_999;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    String,
    Long,
    Double,
    Boolean,
    Timestamp,
    Binary,
}

const KINDS: [(&str, Kind); 6] = [
    ("string", Kind::String),
    ("long", Kind::Long),
    ("double", Kind::Double),
    ("boolean", Kind::Boolean),
    ("timestamp", Kind::Timestamp),
    ("binary", Kind::Binary),
];

/// A field's column, in a form that every engine reads: lower case letters, digits and `_`.
pub(super) fn name_of(field: &str) -> String {
    let plain = |ch: char| if ch.is_ascii_alphanumeric() { ch.to_ascii_lowercase() } else { '_' };
    let name: String = field.chars().take(NAME_CHARS_MAX).map(plain).collect();
    if ["", PARTITION_COLUMN, RULE_TIME_COLUMN].contains(&name.as_str()) {
        name + "_"
    } else {
        name
    }
}

impl Kind {
    pub(super) fn named(name: &str) -> Result<Self, String> {
        let found = KINDS.iter().find(|(known, _)| *known == name).map(|(_, kind)| *kind);
        found.ok_or_else(|| format!("expected one of {}", KINDS.map(|(name, _)| name).join(", ")))
    }

    /// The type of a new column. Numbers are doubles, because JSON writes 36.0 as 36.
    pub(super) fn of_first(values: &[Value]) -> Self {
        match values.iter().find(|value| **value != Value::Null) {
            Some(Value::Bool(_)) => Self::Boolean,
            Some(Value::Int(number)) if number.unsigned_abs() > EXACT_MAX => Self::Long,
            Some(Value::Int(_) | Value::Float(_)) => Self::Double,
            Some(_) | None => Self::String,
        }
    }

    /// The type that is written to an existing column.
    pub(super) fn of_type(arrow: &ArrowType) -> Self {
        let known = [
            (arrow.is_integer(), Self::Long),
            (arrow.is_numeric(), Self::Double),
            (*arrow == ArrowType::Boolean, Self::Boolean),
            (matches!(arrow, ArrowType::Timestamp(..)), Self::Timestamp),
            (matches!(arrow, ArrowType::Binary | ArrowType::BinaryView), Self::Binary),
        ];
        known.into_iter().find(|(fits, _)| *fits).map_or(Self::String, |(_, kind)| kind)
    }

    pub(super) fn field(self, name: &str) -> StructField {
        let delta = match self {
            Self::String => DataType::STRING,
            Self::Long => DataType::LONG,
            Self::Double => DataType::DOUBLE,
            Self::Boolean => DataType::BOOLEAN,
            Self::Timestamp => DataType::TIMESTAMP,
            Self::Binary => DataType::BINARY,
        };
        StructField::new(name, delta, true)
    }

    /// # Errors
    /// A value has no exact form in this type.
    pub(super) fn array(self, values: &[Value]) -> Result<ArrayRef, String> {
        let text = |value: &Value| Some(codec::printable(&cell(value)?).into_owned());
        let flag = |value: &Value| if let Value::Bool(flag) = value { Some(*flag) } else { None };
        Ok(match self {
            Self::String => Arc::new(StringArray::from(self.each(values, text)?)),
            Self::Long => Arc::new(Int64Array::from(self.each(values, long)?)),
            Self::Double => Arc::new(Float64Array::from(self.each(values, double)?)),
            Self::Boolean => Arc::new(BooleanArray::from(self.each(values, flag)?)),
            Self::Binary => Arc::new(BinaryArray::from_iter(self.each(values, cell)?)),
            Self::Timestamp => Arc::new(
                TimestampMicrosecondArray::from(self.each(values, micros)?).with_timezone("UTC"),
            ),
        })
    }

    fn each<T>(
        self,
        values: &[Value],
        convert: impl Fn(&Value) -> Option<T>,
    ) -> Result<Vec<Option<T>>, String> {
        let unfit = || format!("the value is not of type {self:?}").to_lowercase();
        let one = |value: &Value| (*value != Value::Null).then(|| convert(value).ok_or_else(unfit));
        values.iter().map(|value| one(value).transpose()).collect()
    }
}

/// From a number, or from the text of one.
fn long(value: &Value) -> Option<i64> {
    str::from_utf8(&cell(value)?).ok()?.parse().ok()
}

fn double(value: &Value) -> Option<f64> {
    if let Value::Float(number) = value {
        return Some(*number);
    }
    if let Value::Int(number) = value {
        return (number.unsigned_abs() <= EXACT_MAX).then_some(*number as f64);
    }
    str::from_utf8(&cell(value)?).ok()?.parse().ok().filter(|number: &f64| number.is_finite())
}

/// From milliseconds since 1970, or from RFC 3339.
fn micros(value: &Value) -> Option<i64> {
    if let Some(millis) = long(value) {
        return (0..=MILLIS_MAX).contains(&millis).then(|| millis * 1_000);
    }
    let time = chrono::DateTime::parse_from_rfc3339(str::from_utf8(&cell(value)?).ok()?);
    time.ok().map(|time| time.timestamp_micros())
}
