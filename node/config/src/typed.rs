//! Converts a value as a person typed it to the one form that its key's type reads.
//!
//! A value that cannot be converted stays as it is. The type then refuses it, and [`complaint`]
//! says what to write.

use bytesize::ByteSize;
use serde_json::Value;
use verge_access::data::scalar;

use super::keys::Kind;

/// Choices that answer a yes-or-no question: the key, the choice for yes, the choice for no.
const YES_OR_NO: [(&str, &str, &str); 4] = [
    ("listeners.allow_anonymous", "always", "never"),
    ("auth.allow_anonymous", "always", "never"),
    ("tls.client_certificate", "required", "none"),
    ("handover.will", "publish", "suppress"),
];

/// The value in the form that the type of `key` reads.
pub(crate) fn normalise(key: &str, kind: Kind, value: Value) -> Value {
    let word = word(&value);
    let word = word.as_deref();
    let converted = match kind {
        Kind::Flag => word.and_then(flag).map(Value::from),
        Kind::Count => word.and_then(count).map(Value::from),
        Kind::Size => word.and_then(|word| size(key, word)).map(Value::from),
        Kind::Choice(choices) => word.and_then(|word| choice(key, choices, word)).map(Value::from),
        Kind::Address | Kind::Position if word == Some("") => Some(Value::Null),
        Kind::Duration | Kind::Address | Kind::Url | Kind::Network => word.map(Value::from),
        Kind::Scope => word.map(|word| Value::from(word.to_ascii_lowercase())),
        Kind::Position => position(&value).map(Value::from),
        Kind::Text => value.as_i64().map(|number| Value::from(number.to_string())),
        Kind::List(item) => return list(key, *item, value),
        Kind::Map => map(&value),
        Kind::Actions | Kind::Sends => return Value::Array(as_list(value)),
        Kind::Tables => None,
    };
    converted.unwrap_or(value)
}

/// What to write instead of a `value` that its type refused with `error`.
///
/// `accepts` tests another value against the same type.
pub(crate) fn complaint(
    kind: Kind,
    value: &Value,
    error: &serde_json::Error,
    accepts: impl Fn(Value) -> bool,
) -> String {
    // The parsers of text values show what to write. Serde's own messages name Rust types.
    let parsed = |is_text: bool, expected: &str| match is_text {
        true => error.to_string().replace(['\n', '\r'], " "),
        false => format!("expected {expected}"),
    };
    let is_text = value.is_string();
    match kind {
        Kind::Flag => "expected true or false".to_owned(),
        Kind::Count => {
            let bounds = [u64::from(u8::MAX), u64::from(u16::MAX), u64::from(u32::MAX)];
            match bounds.into_iter().find(|max| !accepts(Value::from(max + 1))) {
                Some(max) => format!("expected a whole number from 0 to {max}"),
                None => "expected a whole number, 0 or more".to_owned(),
            }
        }
        Kind::Size => r#"expected a size, such as 65536, "64KiB" or "16MB""#.to_owned(),
        Kind::Choice(choices) => format!("expected one of {}", choices.join(", ")),
        Kind::Duration => parsed(is_text, r#"a duration, such as "30s" or "1h30m""#),
        Kind::Text => parsed(is_text, "text in quotes"),
        Kind::Address => parsed(is_text, r#"one address, as "HOST:PORT""#),
        Kind::Url => parsed(is_text, r#"a URL, such as "tcp://0.0.0.0:1883""#),
        Kind::Network => parsed(is_text, r#"a network, such as "10.0.0.0/8""#),
        Kind::Position => parsed(is_text, r#""LAT,LON" or [LAT, LON], in degrees"#),
        Kind::Scope => parsed(is_text, "node, region, mesh or radius:METRES"),
        Kind::List(Kind::Map) if error.to_string().contains(" field `") => parsed(true, ""),
        Kind::List(Kind::Map) => {
            r#"expected a list of tables of texts, such as [{ name = "value" }]"#.to_owned()
        }
        Kind::List(Kind::Count) => "expected a list of whole numbers, such as [0, 1]".to_owned(),
        Kind::List(_) => {
            let all_text = value.as_array().is_some_and(|items| items.iter().all(Value::is_string));
            parsed(all_text, r#"a list of texts in quotes, such as ["a", "b"]"#)
        }
        Kind::Map => r#"expected a table of texts, such as { name = "value" }"#.to_owned(),
        Kind::Actions if error.to_string().contains(" field `") => parsed(true, ""),
        Kind::Sends if !error.to_string().starts_with("invalid ") => {
            parsed(true, "").replace("unknown variant", "unknown value")
        }
        Kind::Sends => {
            r#"expected tables such as [{ filter = "a/#", to = "192.0.2.1:1516" }], with texts, whole numbers and flags as their keys need"#.to_owned()
        }
        Kind::Actions => {
            r#"expected actions of type republish, log, sink, webhook or bridge, such as [{ type = "sink", name = "out" }]"#.to_owned()
        }
        Kind::Tables => "expected a list of tables".to_owned(),
    }
}

/// A single value as text, without surrounding space or the quotes that an env file leaves on.
fn word(value: &Value) -> Option<String> {
    let text = match value {
        Value::String(text) => text.trim(),
        Value::Bool(_) | Value::Number(_) => return Some(value.to_string()),
        Value::Null | Value::Array(_) | Value::Object(_) => return None,
    };
    let inside = |quote: char| text.strip_prefix(quote)?.strip_suffix(quote);
    Some(inside('"').or_else(|| inside('\'')).unwrap_or(text).to_owned())
}

fn flag(word: &str) -> Option<bool> {
    match word.to_ascii_lowercase().as_str() {
        "true" | "yes" | "on" | "enabled" | "1" => Some(true),
        "false" | "no" | "off" | "disabled" | "0" => Some(false),
        _ => None,
    }
}

fn count(word: &str) -> Option<u64> {
    // TOML reads 1e6 as a float, which prints as 1000000.0.
    word.strip_suffix(".0").unwrap_or(word).replace('_', "").parse().ok()
}

fn size(key: &str, word: &str) -> Option<u64> {
    let word = word.strip_suffix("/s").filter(|_| key.ends_with("rate_max")).unwrap_or(word);
    if !word.ends_with(char::is_alphabetic) {
        return count(word);
    }
    // `ByteSize` saturates on overflow.
    word.parse::<ByteSize>().ok().map(|size| size.0).filter(|bytes| *bytes < u64::MAX)
}

fn choice(key: &str, choices: &[&'static str], word: &str) -> Option<&'static str> {
    let letters = |text: &str| text.to_ascii_lowercase().replace(['-', '_', ' '], "");
    let typed = letters(word);
    let typed = if key == "log.level" && typed == "warning" { "warn" } else { typed.as_str() };
    let typed = if key.ends_with(".type") && typed == "postgresql" { "postgres" } else { typed };
    choices.iter().copied().find(|known| letters(known) == typed).or_else(|| {
        let (_, yes, no) = YES_OR_NO.into_iter().find(|(name, ..)| *name == key)?;
        Some(if flag(word)? { yes } else { no })
    })
}

/// `"LAT,LON"` from that text, from `[LAT, LON]` or from `{ lat = LAT, lon = LON }`.
fn position(value: &Value) -> Option<String> {
    let (lat, lon) = match value {
        Value::Array(pair) if pair.len() == 2 => (pair.first()?, pair.last()?),
        Value::Object(fields) if fields.len() == 2 => (fields.get("lat")?, fields.get("lon")?),
        Value::String(_) => return Some(word(value)?.trim_matches(['[', ']']).to_owned()),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::Array(_) | Value::Object(_) => {
            return None;
        }
    };
    Some(format!("{},{}", word(lat)?, word(lon)?))
}

/// A table whose numbers and flags have become text.
fn map(value: &Value) -> Option<Value> {
    let text = |(name, value): (&String, &Value)| Some((name.clone(), scalar(value)?.into()));
    value.as_object()?.iter().map(text).collect::<Option<_>>().map(Value::Object)
}

/// A list from a list or from one value.
fn list(key: &str, item: Kind, value: Value) -> Value {
    let mut items = Vec::new();
    for one in as_list(value) {
        // A comma is an ordinary character in a topic, and in no address, network or choice.
        if let Some(text) = word(&one).filter(|_| item != Kind::Text) {
            let parts = text.split([',', ' ']).filter(|part| !part.is_empty());
            items.extend(parts.map(|part| normalise(key, item, Value::from(part))));
        } else {
            items.push(normalise(key, item, one));
        }
    }
    Value::Array(items)
}

/// The items of a list. One value is a list of one, and an empty text is an empty list.
pub(crate) fn as_list(value: Value) -> Vec<Value> {
    if let Value::Array(items) = value {
        return items;
    }
    if value.as_str() == Some("") { Vec::new() } else { vec![value] }
}

#[cfg(test)]
mod tests;
