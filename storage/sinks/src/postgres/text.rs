//! Writes a value as the text that PostgreSQL reads for a type.

use std::io::Write as _;

use bytes::Bytes;
use tokio_postgres::types::{Kind, Type};
use verge_connect::postgres::text_of;
use verge_rules::delivery::DeadLetter;
use verge_rules::{Value, codec};

use crate::sink::cell;
use crate::table::Table;

const MILLIS_PER_DAY: i128 = 86_400_000;

/// The Julian day of 1970-01-01.
const EPOCH_DAY: i128 = 2_440_588;

/// The rows with a value that a number column cannot take. The server names only one such row in a transaction.
pub(super) fn mistyped(values: &Table, types: &[Type]) -> Vec<DeadLetter<usize>> {
    let numbers: Vec<_> = types.iter().map(Number::of).collect();
    let faults = values.rows().enumerate().filter_map(|(at, row)| {
        let column = row.iter().zip(&numbers).position(|(value, of)| is_mistyped(value, *of))?;
        let (of, name) = (&types[column], &values.names[column]);
        Some((at, format!("invalid input syntax for type {of} in the column {name}")))
    });
    faults.collect()
}

#[derive(Clone, Copy, PartialEq)]
enum Number {
    Integer,
    Fraction,
}

impl Number {
    fn of(of: &Type) -> Option<Self> {
        match *of {
            Type::INT2 | Type::INT4 | Type::INT8 => Some(Self::Integer),
            Type::FLOAT4 | Type::FLOAT8 | Type::NUMERIC => Some(Self::Fraction),
            _ => None,
        }
    }
}

/// Only what every version of PostgreSQL refuses; the server judges the rest.
fn is_mistyped(value: &Value, of: Option<Number>) -> bool {
    let Some(of) = of else { return false };
    let is_special = |it: &[u8]| it.eq_ignore_ascii_case(b"nan") || it.eq_ignore_ascii_case(b"inf");
    match value {
        Value::Undefined | Value::Null | Value::Int(_) => false,
        Value::Float(number) => of == Number::Integer && number.fract() != 0.0,
        Value::Str(text) => {
            !text.iter().any(u8::is_ascii_digit) && !text.windows(3).any(is_special)
        }
        Value::Bool(_) | Value::Array(_) | Value::Map(_) => true,
    }
}

/// Rows in COPY's text format.
pub(super) fn copy_data(values: &Table, types: &[Type]) -> Vec<u8> {
    let is_plain = |of: &Type| {
        *of.kind() == Kind::Simple && *of != Type::BYTEA && !is_time(of) && !is_json(of)
    };
    let (are_plain, mut data) = (Vec::from_iter(types.iter().map(is_plain)), Vec::new());
    for row in values.rows() {
        for (at, (value, of)) in row.iter().zip(types).enumerate() {
            data.extend((at > 0).then_some(b'\t'));
            match (value, are_plain[at]) {
                (Value::Str(text), true) => escape(text, &mut data),
                (Value::Int(number), true) => write!(data, "{number}").expect("a Vec grows"),
                (value, _) => match text_for(value, of) {
                    Some(text) => escape(&text_of(text, of), &mut data),
                    None => data.extend(b"\\N"),
                },
            }
        }
        data.push(b'\n');
    }
    data
}

fn escape(mut text: &[u8], data: &mut Vec<u8>) {
    let is_special = |byte: &u8| matches!(byte, b'\\' | b'\t' | b'\n' | b'\r');
    // Without an early exit, this test compiles to vector instructions.
    let has_any = text.iter().fold(false, |any, byte| any | (*byte < b' ') | (*byte == b'\\'));
    while has_any && let Some(at) = text.iter().position(is_special) {
        data.extend_from_slice(&text[..at]);
        data.extend(text[at].escape_ascii());
        text = &text[at + 1..];
    }
    data.extend_from_slice(text);
}

fn is_time(of: &Type) -> bool {
    matches!(*of, Type::TIMESTAMPTZ | Type::TIMESTAMP | Type::DATE)
}

fn is_json(of: &Type) -> bool {
    matches!(*of, Type::JSON | Type::JSONB)
}

/// `None` is NULL. A `bytea` is left for [`text_of`], but not within an array.
pub(super) fn text_for(value: &Value, of: &Type) -> Option<Bytes> {
    let (is_time, is_json) = (is_time(of), is_json(of));
    match (value, of.kind()) {
        (_, Kind::Domain(base)) => text_for(value, base),
        (Value::Array(items), Kind::Array(item)) => Some(array(items, item).into()),
        (Value::Int(millis), _) if is_time => Some(moment(*millis).into()),
        (Value::Float(millis), _) if is_time => Some(moment(*millis as i128).into()),
        // Text that is JSON itself, such as a whole payload, stays that document.
        (Value::Str(text), _) if is_json && !codec::is_json(text) => {
            Some(codec::to_json(value).into())
        }
        _ => cell(value),
    }
}

fn array(items: &[Value], of: &Type) -> Vec<u8> {
    let mut text = vec![b'{'];
    for (place, item) in items.iter().enumerate() {
        text.extend((place > 0).then_some(b','));
        if let (Value::Array(inner), false) = (item, is_json(of)) {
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
    fn only_what_no_server_reads_as_a_number_is_mistyped() {
        let refuses = |json: &str, of| {
            is_mistyped(&codec::from_json(json.as_bytes()).unwrap(), Number::of(of))
        };
        for json in [r#""n/a""#, r#""""#, "true", "[1]", "{}"] {
            assert!(refuses(json, &Type::INT4) && refuses(json, &Type::NUMERIC), "{json}");
            assert!(!refuses(json, &Type::TEXT), "{json}");
        }
        for json in ["null", "7", "7.0", r#"" 1e3""#, r#""0xFF""#, r#""NaN""#, r#""-Infinity""#] {
            assert!(!refuses(json, &Type::INT8) && !refuses(json, &Type::FLOAT8), "{json}");
        }
        assert!(refuses("0.5", &Type::INT2) && !refuses("0.5", &Type::FLOAT4));
    }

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
