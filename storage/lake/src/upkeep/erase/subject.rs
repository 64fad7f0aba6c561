//! Which rows are a client's. No I/O.
//!
//! A row that says who published it is that client's: by its authenticated name, or else by its ClientId. Any
//! other row is the client's if it has the name as a value or a topic level, at any depth of JSON.

use deltalake::arrow::array::{Array, AsArray as _, BinaryViewArray, RecordBatch};
use deltalake::arrow::compute::cast;
use deltalake::arrow::datatypes::{DataType, Float64Type};
use serde_json::Value;
use verge_sinks::sink::{DEAD_LETTERS, SETTLED_LETTERS};

use crate::shape::Shape;
use crate::table::{TableError, failed};

const CLIENT_ID_FIELDS: [&str; 2] = ["client_id", "clientid"];

const NAME_FIELD: &str = "username";
const REALM_FIELD: &str = "realm";

/// The columns of a message that its publisher chose.
const MESSAGE_COLUMNS: [&str; 5] = ["client_id", "realm", "username", "topic", "payload"];

/// A shorter name could as well be a word, and a shorter number a measurement.
const DISTINCT_BYTES_MIN: usize = 4;
const DISTINCT_DIGITS_MIN: usize = 10;

/// The client to erase.
#[derive(Debug, Clone, Default)]
pub struct Subject {
    /// Its authenticated name, or its ClientId if it has none. Not empty.
    pub name: String,
    /// The user name that it shares with others, among whom `name` is its ClientId.
    pub shared_login: Option<String>,
    /// Empty for a client without a realm; `None` for whichever it has.
    pub realm: Option<String>,
    /// More columns or fields that say whose a row is.
    pub columns: Vec<String>,
    /// Whether the rows of others that have the name as a value count as the client's.
    pub with_mentions: bool,
}

/// Where a table has the fields of a row.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Layout {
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
    /// Of the user with this name, whose ClientId is the subject's name.
    Namesake(String),
    /// A rule's row without a name, under a ClientId that others have used too.
    Shared,
    /// Another client's, with the name as a value.
    Mention,
    /// Without a publisher, and with a value that may be the name by chance.
    Unsure,
    Unrelated,
}

/// A field's name, and its value as text; empty for null.
pub(super) type Field<'a> = (&'a str, &'a [u8]);

impl Layout {
    pub(crate) fn of(table: &str, shape: Shape) -> Self {
        match (table, shape) {
            (DEAD_LETTERS | SETTLED_LETTERS, _) => Self::Letters,
            (_, Shape::Messages) => Self::Messages,
            (_, Shape::Rows) => Self::Rows,
        }
    }

    /// Calls `visit` with the number and the fields of each row.
    pub(super) fn map<T>(
        self,
        batch: &RecordBatch,
        mut visit: impl FnMut(usize, &[Field]) -> T,
    ) -> Result<Vec<T>, TableError> {
        let schema = batch.schema();
        let mut columns: Vec<(&str, BinaryViewArray)> = Vec::new();
        for (field, column) in schema.fields().iter().zip(batch.columns()) {
            let name = field.name().as_str();
            let is_read = match self {
                Self::Messages => MESSAGE_COLUMNS.contains(&name),
                Self::Rows => !column.data_type().is_temporal(),
                Self::Letters => name == "payload",
            };
            if is_read {
                columns.push((name, as_bytes(column)?));
            }
        }
        let mut fields = Vec::with_capacity(columns.len());
        let results = (0..batch.num_rows()).map(|row| {
            fields.clear();
            fields.extend(columns.iter().map(|(name, values)| {
                (*name, if values.is_null(row) { &[][..] } else { values.value(row) })
            }));
            match (self, fields.first()) {
                (Self::Letters, Some((_, payload))) => {
                    with_letter(payload, |fields| visit(row, fields))
                }
                (Self::Letters | Self::Messages | Self::Rows, _) => visit(row, &fields),
            }
        });
        Ok(results.collect())
    }
}

/// Calls `visit` with the fields of a dead letter's row.
fn with_letter<T>(payload: &[u8], visit: impl FnOnce(&[Field]) -> T) -> T {
    let Ok(mut letter) = serde_json::from_slice::<Value>(payload) else {
        // Nested too deeply to be read.
        return visit(&Vec::from_iter(
            payload.split(|byte| b"\"\\".contains(byte)).map(|text| ("", text)),
        ));
    };
    let row = letter.get_mut("row").map(Value::take).unwrap_or_default();
    let texts: Vec<(String, String)> = if let Value::Object(fields) = row {
        fields.into_iter().map(|(name, value)| (name, text_of(value))).collect()
    } else {
        vec![(String::new(), text_of(row))]
    };
    visit(&Vec::from_iter(texts.iter().map(|(name, text)| (&**name, text.as_bytes()))))
}

/// Who has published a row, as far as it says.
pub(super) struct Publisher<'a> {
    pub(super) name: Option<&'a [u8]>,
    pub(super) client_id: Option<&'a [u8]>,
}

impl<'a> Publisher<'a> {
    pub(super) fn of(fields: &[Field<'a>]) -> Self {
        let find = |names: &[&str]| {
            let mut filled = fields.iter().filter(|(_, value)| !value.is_empty());
            filled
                .find(|(name, _)| names.iter().any(|wanted| wanted.eq_ignore_ascii_case(name)))
                .map(|(_, value)| *value)
        };
        Self { name: find(&[NAME_FIELD]), client_id: find(&CLIENT_ID_FIELDS) }
    }
}

/// Whether `is_wanted` holds for a text, a topic level of it, or such a part of a value in it if it is JSON.
pub(super) fn has_token(text: &[u8], is_wanted: &mut impl FnMut(&str) -> bool) -> bool {
    fn in_json(json: &Value, is_wanted: &mut impl FnMut(&str) -> bool) -> bool {
        match json {
            Value::String(text) => has_token(text.as_bytes(), is_wanted),
            Value::Array(items) => items.iter().any(|item| in_json(item, is_wanted)),
            Value::Object(fields) => fields.values().any(|field| in_json(field, is_wanted)),
            Value::Number(number) => is_wanted(&number.to_string()),
            Value::Null | Value::Bool(_) => false,
        }
    }
    let Some(text) = str::from_utf8(text).ok().filter(|text| !text.is_empty()) else {
        return false;
    };
    is_wanted(text)
        || text.contains('/') && text.split('/').any(|level| !level.is_empty() && is_wanted(level))
        || text.trim_start().starts_with(['{', '['])
            && serde_json::from_str(text).is_ok_and(|json| in_json(&json, is_wanted))
}

impl Subject {
    pub(super) fn judge(&self, fields: &[Field]) -> Verdict {
        if !fields.iter().any(|(_, value)| self.is_value_in(value)) {
            return Verdict::Unrelated;
        }
        let realm = fields.iter().find(|(name, _)| *name == REALM_FIELD);
        let realm = realm.map(|(_, value)| String::from_utf8_lossy(value).into_owned());
        if self.realm.is_some() && realm.is_some() && self.realm != realm {
            return Verdict::Unrelated;
        }
        let Publisher { name, client_id } = Publisher::of(fields);
        let has_client_id = client_id == Some(self.name.as_bytes());
        let is_publisher = match (name, &self.shared_login) {
            (None, _) => has_client_id,
            (Some(name), None) => name == self.name.as_bytes(),
            (Some(name), Some(login)) => name == login.as_bytes() && has_client_id,
        };
        let is_named = |field: &&Field| {
            !field.1.is_empty()
                && self.columns.iter().any(|column| column.eq_ignore_ascii_case(field.0))
        };
        let mut named = fields.iter().filter(is_named).peekable();
        let has_owner = name.or(client_id).is_some() || named.peek().is_some();
        match name.filter(|_| has_client_id) {
            _ if self.with_mentions
                || is_publisher
                || named.any(|(_, value)| self.is_value_in(value)) =>
            {
                Verdict::Own { realm }
            }
            Some(name) => Verdict::Namesake(String::from_utf8_lossy(name).into_owned()),
            None if has_owner => Verdict::Mention,
            None => self.unattributed(realm),
        }
    }

    /// For a row without a publisher that has the name as a value.
    fn unattributed(&self, realm: Option<String>) -> Verdict {
        let is_number = self.name.parse::<f64>().is_ok();
        let length_min = if is_number { DISTINCT_DIGITS_MIN } else { DISTINCT_BYTES_MIN };
        if self.with_mentions || self.name.len() >= length_min {
            Verdict::Own { realm }
        } else if self.columns.is_empty() {
            Verdict::Unsure
        } else {
            Verdict::Mention
        }
    }

    /// Whether a text is the name, has it as a topic level, or is JSON with such a value.
    fn is_value_in(&self, text: &[u8]) -> bool {
        if !self.occurs_in(text) {
            return false;
        }
        self.is_level_in(text) || has_token(text, &mut |token| self.is_level_in(token.as_bytes()))
    }

    fn is_level_in(&self, text: &[u8]) -> bool {
        let id = self.name.as_bytes();
        memchr::memmem::find_iter(text, id).any(|at| {
            let (before, after) = (text[..at].last(), text.get(at + id.len()));
            [before, after].iter().all(|it| it.is_none_or(|byte| *byte == b'/'))
        })
    }

    /// The longest part of the name that no JSON writer escapes.
    fn plain_part(&self) -> &[u8] {
        let is_escaped = |byte: &u8| !(b' '..=b'~').contains(byte) || b"\"\\/<>&'".contains(byte);
        self.name.as_bytes().split(is_escaped).max_by_key(|part| part.len()).unwrap_or_default()
    }

    /// False only if the text cannot have the name, however it is escaped.
    fn occurs_in(&self, text: &[u8]) -> bool {
        memchr::memmem::find(text, self.plain_part()).is_some()
    }

    /// Whether JSON at any level of quoting may have the name as a string or a topic level.
    pub(super) fn is_quoted_in(&self, text: &[u8]) -> bool {
        let part = self.plain_part();
        let is_whole = part.len() == self.name.len();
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
        Subject { name: client_id.into(), ..Subject::default() }
    }

    fn judge(subject: &Subject, fields: &[(&str, &str)]) -> Verdict {
        let fields: Vec<Field> = fields.iter().map(|(name, it)| (*name, it.as_bytes())).collect();
        subject.judge(&fields)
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
        assert_eq!(as_bytes(&doubles).unwrap().value(0), imei.name.as_bytes());
        let odd = subject("wagen \"ä\"/7");
        assert_eq!(judge(&odd, &[("body", r#"{"id":"wagen \"\u00e4\"\/7"}"#)]), OWN);
    }

    #[test]
    fn security_the_authenticated_name_decides_before_the_client_id() {
        let mut car = subject("car-1");
        let row = |name, client_id| [("username", name), ("client_id", client_id)];
        assert_eq!(judge(&car, &row("car-1", "tcu-9")), OWN);
        assert_eq!(judge(&car, &row("", "car-1")), OWN);
        assert_eq!(judge(&car, &row("fleet", "car-1")), Verdict::Namesake("fleet".into()));
        car.shared_login = Some("fleet".into());
        assert_eq!(judge(&car, &row("fleet", "car-1")), OWN);
        assert_eq!(judge(&car, &row("fleet", "car-2")), Verdict::Unrelated);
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
        assert_eq!(
            with_letter(&letter(r#"{"clientid":"car-1","n":1}"#), |fields| car.judge(fields)),
            OWN
        );
        assert_eq!(
            with_letter(&letter(r#"{"clientid":"b","to":"car-1"}"#), |fields| car.judge(fields)),
            Verdict::Mention
        );
        assert_eq!(
            with_letter(&letter(r#"{"clientid":"car-11"}"#), |fields| car.judge(fields)),
            Verdict::Unrelated
        );
    }
}
