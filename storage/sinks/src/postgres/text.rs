//! Writes a value as the text that PostgreSQL reads for a type.

use bytes::Bytes;
use tokio_postgres::types::{Kind, Type};
use verge_connect::postgres::text_of;
use verge_rules::{Value, codec};

use crate::sink::cell;

const MILLIS_PER_DAY: i128 = 86_400_000;

/// The Julian day of 1970-01-01.
const EPOCH_DAY: i128 = 2_440_588;

/// `None` is NULL. A `bytea` is left for [`text_of`], but not within an array.
pub(super) fn text_for(value: &Value, of: &Type) -> Option<Bytes> {
    let is_time = [Type::TIMESTAMPTZ, Type::TIMESTAMP, Type::DATE].contains(of);
    let is_json = [Type::JSON, Type::JSONB].contains(of);
    match (value, of.kind()) {
        (_, Kind::Domain(base)) => text_for(value, base),
        (Value::Array(items), Kind::Array(item)) => Some(array(items, item).into()),
        (Value::Int(millis), _) if is_time => Some(moment(*millis).into()),
        (Value::Float(millis), _) if is_time => Some(moment(*millis as i128).into()),
        // Text that is JSON itself, such as a whole payload, stays that document.
        (Value::Str(text), _) if is_json && codec::from_json(text).is_err() => {
            Some(codec::to_json(value).into())
        }
        _ => cell(value),
    }
}

fn array(items: &[Value], of: &Type) -> Vec<u8> {
    let mut text = vec![b'{'];
    for (place, item) in items.iter().enumerate() {
        text.extend((place > 0).then_some(b','));
        if let (Value::Array(inner), false) = (item, [Type::JSON, Type::JSONB].contains(of)) {
            text.extend(array(inner, of));
        } else if let Some(item) = text_for(item, of) {
            text.push(b'"');
            for byte in text_of(item, of) {
                text.extend(b"\"\\".contains(&byte).then_some(b'\\'));
                text.push(byte);
            }
            text.push(b'"');
        } else {
            text.extend(b"NULL");
        }
    }
    text.push(b'}');
    text
}

/// Milliseconds since 1970, as a Julian day and a time in UTC.
fn moment(millis: i128) -> String {
    let (day, rest) =
        (millis.div_euclid(MILLIS_PER_DAY) + EPOCH_DAY, millis.rem_euclid(MILLIS_PER_DAY));
    let (minutes, seconds) = (rest / 60_000, rest / 1_000 % 60);
    format!("J{day} {:02}:{:02}:{seconds:02}.{:03}+00", minutes / 60, minutes % 60, rest % 1_000)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_arrays_and_json_are_written_for_their_types() {
        for (json, of, text) in [
            ("86461001", Type::TIMESTAMPTZ, "J2440589 00:01:01.001+00"),
            ("86461001", Type::INT8, "86461001"),
            (r#""2026-01-01""#, Type::TIMESTAMPTZ, "2026-01-01"),
            ("[[1, null], [2, 3]]", Type::INT4_ARRAY, r#"{{"1",NULL},{"2","3"}}"#),
            (r#"["a\",\\"]"#, Type::TEXT_ARRAY, r#"{"a\",\\"}"#),
            ("[1]", Type::JSONB, "[1]"),
            (r#""open""#, Type::JSONB, r#""open""#),
            (r#""{\"a\": 1}""#, Type::JSONB, r#"{"a": 1}"#),
        ] {
            let value = codec::from_json(json.as_bytes()).unwrap();
            assert_eq!(text_for(&value, &of).unwrap(), text, "{json} as {of}");
        }
    }
}
