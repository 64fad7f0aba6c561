//! Which rows are a client's. No I/O.
//!
//! A row that says who published it is that client's. Any other row is the client's if it has the
//! ClientId as a value or a topic level, at any depth of JSON.

use deltalake::arrow::array::{Array, AsArray as _, BinaryViewArray, RecordBatch};
use deltalake::arrow::compute::cast;
use deltalake::arrow::datatypes::{DataType, Float64Type};
use serde_json::Value;

use crate::table::{TableError, failed};

/// The fields that say who published a row.
const PUBLISHER_FIELDS: [&str; 2] = ["client_id", "clientid"];

const REALM_FIELD: &str = "realm";

/// The columns of a message that its publisher chose.
const MESSAGE_COLUMNS: [&str; 5] = ["client_id", "realm", "username", "topic", "payload"];

/// A shorter ClientId could as well be a word, and a shorter number a measurement.
const DISTINCT_BYTES_MIN: usize = 4;
const DISTINCT_DIGITS_MIN: usize = 10;

/// The client to erase.
#[derive(Debug, Clone, Default)]
pub struct Subject {
    /// Not empty.
    pub client_id: String,
    /// Empty for a client without a realm; `None` for whichever it has.
    pub realm: Option<String>,
    /// More columns or fields that say whose a row is.
    pub columns: Vec<String>,
    /// Whether the rows of others that have the ClientId as a value count as the client's.
    pub with_mentions: bool,
}

/// Where a table has the fields of a row.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Layout {
    /// In [`MESSAGE_COLUMNS`].
    Messages,
    /// In all columns.
    Rows,
    /// In the object `row` of the JSON in `payload`.
    Letters,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Verdict {
    /// The client's, with the row's realm if it has that field.
    Own {
        realm: Option<String>,
    },
    /// Another client's, with the ClientId as a value.
    Mention,
    /// Without a publisher, and with a value that may be the ClientId by chance.
    Unsure,
    Unrelated,
}

/// A field's name, and its value as text; empty for null.
type Field<'a> = (&'a str, &'a [u8]);

impl Subject {
    pub(super) fn judge(
        &self,
        batch: &RecordBatch,
        layout: Layout,
    ) -> Result<Vec<Verdict>, TableError> {
        let schema = batch.schema();
        let mut columns: Vec<(&str, BinaryViewArray)> = Vec::new();
        for (field, column) in schema.fields().iter().zip(batch.columns()) {
            let name = field.name().as_str();
            let is_read = match layout {
                Layout::Messages => MESSAGE_COLUMNS.contains(&name),
                Layout::Rows => !column.data_type().is_temporal(),
                Layout::Letters => name == "payload",
            };
            if is_read {
                columns.push((name, as_bytes(column)?));
            }
        }
        let mut fields = Vec::with_capacity(columns.len());
        let verdicts = (0..batch.num_rows()).map(|row| {
            fields.clear();
            fields.extend(columns.iter().map(|(name, values)| {
                (*name, if values.is_null(row) { &[][..] } else { values.value(row) })
            }));
            match (layout, fields.first()) {
                (Layout::Letters, Some((_, payload))) => self.judge_letter(payload),
                (Layout::Letters | Layout::Messages | Layout::Rows, _) => self.judge_row(&fields),
            }
        });
        Ok(verdicts.collect())
    }

    fn judge_letter(&self, payload: &[u8]) -> Verdict {
        if !self.occurs_in(payload) {
            return Verdict::Unrelated;
        }
        let Ok(mut letter) = serde_json::from_slice::<Value>(payload) else {
            // Nested too deeply to be read.
            return if self.is_quoted_in(payload) {
                self.unattributed(None)
            } else {
                Verdict::Unrelated
            };
        };
        let row = letter.get_mut("row").map(Value::take).unwrap_or_default();
        let texts: Vec<(String, String)> = if let Value::Object(fields) = row {
            fields.into_iter().map(|(name, value)| (name, text_of(value))).collect()
        } else {
            vec![(String::new(), text_of(row))]
        };
        let fields: Vec<Field> = texts.iter().map(|(name, it)| (&**name, it.as_bytes())).collect();
        self.judge_row(&fields)
    }

    fn judge_row(&self, fields: &[Field]) -> Verdict {
        if !fields.iter().any(|(_, value)| self.is_value_in(value)) {
            return Verdict::Unrelated;
        }
        let realm = fields.iter().find(|(name, _)| *name == REALM_FIELD);
        let realm = realm.map(|(_, value)| String::from_utf8_lossy(value).into_owned());
        if self.realm.is_some() && realm.is_some() && self.realm != realm {
            return Verdict::Unrelated;
        }
        let (mut has_owner, mut is_own) = (false, self.with_mentions);
        for (name, value) in fields.iter().filter(|(_, value)| !value.is_empty()) {
            if PUBLISHER_FIELDS.iter().any(|it| it.eq_ignore_ascii_case(name)) {
                has_owner = true;
                is_own |= *value == self.client_id.as_bytes();
            }
            if self.columns.iter().any(|it| it.eq_ignore_ascii_case(name)) {
                has_owner = true;
                is_own |= self.is_value_in(value);
            }
        }
        if is_own {
            Verdict::Own { realm }
        } else if has_owner {
            Verdict::Mention
        } else {
            self.unattributed(realm)
        }
    }

    /// For a row without a publisher that has the ClientId as a value.
    fn unattributed(&self, realm: Option<String>) -> Verdict {
        let is_number = self.client_id.parse::<f64>().is_ok();
        let length_min = if is_number { DISTINCT_DIGITS_MIN } else { DISTINCT_BYTES_MIN };
        if self.with_mentions || self.client_id.len() >= length_min {
            Verdict::Own { realm }
        } else if self.columns.is_empty() {
            Verdict::Unsure
        } else {
            Verdict::Mention
        }
    }

    /// Whether a text is the ClientId, has it as a topic level, or is JSON with such a value.
    fn is_value_in(&self, text: &[u8]) -> bool {
        if !self.occurs_in(text) {
            return false;
        }
        let is_json = matches!(text.trim_ascii_start().first(), Some(b'{' | b'['));
        self.is_level_in(text)
            || is_json && serde_json::from_slice(text).is_ok_and(|json| self.is_in_json(&json))
    }

    fn is_level_in(&self, text: &[u8]) -> bool {
        let id = self.client_id.as_bytes();
        memchr::memmem::find_iter(text, id).any(|at| {
            let (before, after) = (text[..at].last(), text.get(at + id.len()));
            [before, after].iter().all(|it| it.is_none_or(|byte| *byte == b'/'))
        })
    }

    fn is_in_json(&self, json: &Value) -> bool {
        match json {
            Value::String(text) => self.is_value_in(text.as_bytes()),
            Value::Array(items) => items.iter().any(|it| self.is_in_json(it)),
            Value::Object(fields) => fields.values().any(|it| self.is_in_json(it)),
            Value::Number(number) => number.to_string() == self.client_id,
            Value::Null | Value::Bool(_) => false,
        }
    }

    /// The longest part of the ClientId that no JSON writer escapes.
    fn plain_part(&self) -> &[u8] {
        let is_escaped = |byte: &u8| !(b' '..=b'~').contains(byte) || b"\"\\/<>&'".contains(byte);
        self.client_id.as_bytes().split(is_escaped).max_by_key(|it| it.len()).unwrap_or_default()
    }

    /// False only if the text cannot have the ClientId, however it is escaped.
    fn occurs_in(&self, text: &[u8]) -> bool {
        memchr::memmem::find(text, self.plain_part()).is_some()
    }

    /// Whether JSON at any level of quoting may have the ClientId as a string or a topic level.
    pub(super) fn is_quoted_in(&self, text: &[u8]) -> bool {
        let part = self.plain_part();
        let is_whole = part.len() == self.client_id.len();
        memchr::memmem::find_iter(text, part).any(|at| {
            let (before, after) = (text[..at].last(), text.get(at + part.len()));
            let is_edge = |byte: &Option<&u8>| byte.is_none_or(|it| !is_in_word(*it));
            !is_whole || [before, after].iter().all(is_edge)
        })
    }
}

fn is_in_word(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'-' || byte == b'_'
}

fn text_of(value: Value) -> String {
    match value {
        Value::String(text) => text,
        Value::Null => String::new(),
        Value::Bool(_) | Value::Number(_) | Value::Array(_) | Value::Object(_) => value.to_string(),
    }
}

/// Text and binary values as they are, and others as text.
fn as_bytes(column: &dyn Array) -> Result<BinaryViewArray, TableError> {
    let is_binary = matches!(
        column.data_type(),
        DataType::Binary | DataType::LargeBinary | DataType::BinaryView
    );
    if is_binary {
        return Ok(cast(column, &DataType::BinaryView).map_err(failed)?.as_binary_view().clone());
    }
    // A sink stores whole numbers as doubles, whose text would end in `.0` or have an exponent.
    if let Some(numbers) = column.as_primitive_opt::<Float64Type>() {
        return Ok(numbers.iter().map(|it| it.map(|number| number.to_string())).collect());
    }
    // Another tool may have added a column whose type has no text.
    let text = cast(column, &DataType::Utf8View).map(|it| it.as_string_view().clone());
    Ok(text.map_or_else(|_| BinaryViewArray::new_null(column.len()), |it| it.to_binary_view()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn subject(client_id: &str) -> Subject {
        Subject { client_id: client_id.into(), ..Subject::default() }
    }

    fn judge(subject: &Subject, fields: &[(&str, &str)]) -> Verdict {
        let fields: Vec<Field> = fields.iter().map(|(name, it)| (*name, it.as_bytes())).collect();
        subject.judge_row(&fields)
    }

    const OWN: Verdict = Verdict::Own { realm: None };

    #[test]
    fn the_publisher_decides_and_otherwise_a_whole_value() {
        let car = subject("car-1");
        for (fields, verdict) in [
            (&[("clientid", "car-1")][..], OWN),
            (&[("clientid", "car-10"), ("topic", "up/car-10")], Verdict::Unrelated),
            (&[("client_id", "office"), ("topic", "cmd/car-1/door")], Verdict::Mention),
            (&[("clientid", ""), ("vin", "car-1")], OWN),
            (&[("body", r#"{"of":[{"id":"up/car-1"}]}"#)], OWN),
            (&[("body", r#"{"car-1":2,"note":"car-1 is late"}"#)], Verdict::Unrelated),
        ] {
            assert_eq!(judge(&car, fields), verdict, "{fields:?}");
        }
        let imei = subject("356938035643809");
        assert_eq!(judge(&imei, &[("body", r#"{"imei":356938035643809}"#)]), OWN);
        let doubles = deltalake::arrow::array::Float64Array::from(vec![356_938_035_643_809.0]);
        assert_eq!(as_bytes(&doubles).unwrap().value(0), imei.client_id.as_bytes());
        let odd = subject("wagen \"ä\"/7");
        assert_eq!(judge(&odd, &[("body", r#"{"id":"wagen \"\u00e4\"\/7"}"#)]), OWN);
    }

    #[test]
    fn a_short_id_needs_a_column_and_a_realm_must_agree() {
        let mut car = subject("17");
        assert_eq!(judge(&car, &[("speed", "17"), ("bus", "3")]), Verdict::Unsure);
        car.columns.push("bus".into());
        assert_eq!(judge(&car, &[("speed", "17"), ("bus", "3")]), Verdict::Mention);
        assert_eq!(judge(&car, &[("speed", "3"), ("bus", "17")]), OWN);
        car.realm = Some("acme".into());
        assert_eq!(judge(&car, &[("bus", "17"), ("realm", "")]), Verdict::Unrelated);
    }

    #[test]
    fn a_letter_is_judged_by_its_row() {
        let letter = |row: &str| format!(r#"{{"reason":"no","row":{row}}}"#).into_bytes();
        let car = subject("car-1");
        assert_eq!(car.judge_letter(&letter(r#"{"clientid":"car-1","n":1}"#)), OWN);
        assert_eq!(car.judge_letter(&letter(r#"{"clientid":"b","to":"car-1"}"#)), Verdict::Mention);
        assert_eq!(car.judge_letter(&letter(r#"{"clientid":"car-11"}"#)), Verdict::Unrelated);
    }
}
