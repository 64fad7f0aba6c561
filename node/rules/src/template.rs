//! Text with `${a.b}` placeholders, which read a row. `${.}` is the row as JSON, `${$}` a dollar.
//!
//! In a template that is a JSON object or array, a value stays one value, or part of its string.

use std::borrow::Cow;

use bytes::Bytes;

use crate::value::{Value, spend};
use crate::{Result, codec};

/// Longest rendered text.
const RENDERED_BYTES_MAX: usize = 16 << 20;

/// A parsed template.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Template {
    parts: Vec<Part>,
    /// If it is JSON: for each part, whether that begins within a string.
    in_string: Option<Vec<bool>>,
}

/// A part of a template.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Part {
    /// Literal text.
    Text(String),
    /// A placeholder.
    Field(FieldPath),
}

/// The keys that lead to a value in a row; none for the row itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FieldPath(Vec<String>);

impl FieldPath {
    /// The value in `row`.
    #[must_use]
    pub fn get(&self, row: &Value) -> Value {
        self.0.iter().fold(row.clone(), |value, key| value.field(key.as_bytes()))
    }

    /// Its key, if it has one.
    pub(crate) fn only_key(&self) -> Option<&str> {
        self.0.first().filter(|_| self.0.len() == 1).map(String::as_str)
    }

    fn parse(text: &str) -> Option<Self> {
        let (mut keys, mut rest) = (Vec::new(), text.strip_prefix('.').unwrap_or(text));
        while !rest.is_empty() {
            let (key, after) = match rest.chars().next().filter(|it| ['\'', '"'].contains(it)) {
                Some(quote) => rest[1..].split_once(quote)?,
                None => {
                    let is_plain = |ch: char| ch.is_alphanumeric() || ch == '_' || ch == '-';
                    let end = rest.find(|ch| !is_plain(ch)).unwrap_or(rest.len());
                    (end > 0).then(|| rest.split_at(end))?
                }
            };
            keys.push(key.to_owned());
            rest = if after.is_empty() { after } else { after.strip_prefix('.')? };
        }
        Some(Self(keys))
    }
}

impl Template {
    /// Parses a template.
    ///
    /// # Errors
    /// A placeholder is not closed, or is no path of keys.
    pub fn parse(text: &str) -> Result<Self> {
        let mut parts = Vec::new();
        for piece in verge_model::template::split(text) {
            let (before, name) = piece.map_err(|error| error.to_string())?;
            parts.push(Part::Text(before.to_owned()));
            let Some(name) = name else { continue };
            parts.push(match FieldPath::parse(name.trim()) {
                Some(path) => Part::Field(path),
                None => {
                    return Err(format!("{name:?} is not a field: compute it in SELECT, with AS"));
                }
            });
        }
        parts.retain(|part| !matches!(part, Part::Text(text) if text.is_empty()));
        Ok(Self { in_string: json_strings(&parts), parts })
    }

    /// The parts, in order.
    #[must_use]
    pub fn parts(&self) -> &[Part] {
        &self.parts
    }

    /// The name of the field, if it is nothing but the placeholder of one.
    #[must_use]
    pub fn only_field(&self) -> Option<&str> {
        let [Part::Field(path)] = &self.parts[..] else { return None };
        path.only_key()
    }

    /// The value of a template that is one placeholder, with its type. Otherwise the text.
    ///
    /// # Errors
    /// As [`Self::render`].
    pub fn value(&self, row: &Value) -> Result<Value> {
        match &self.parts[..] {
            [Part::Field(path)] => Ok(path.get(row)),
            _ => self.render(row).map(Value::Str),
        }
    }

    /// The text with the values of `row`.
    ///
    /// # Errors
    /// It is too long.
    pub fn render(&self, row: &Value) -> Result<Bytes> {
        self.fill(row, |place, value| match &self.in_string {
            Some(in_string) => in_json(value, in_string[place]),
            None => value.text(),
        })
    }

    /// As [`Self::render`], with each value passed through `escape`.
    ///
    /// # Errors
    /// It is too long.
    pub fn render_with(
        &self,
        row: &Value,
        escape: impl Fn(&[u8]) -> Cow<'_, [u8]>,
    ) -> Result<Bytes> {
        self.fill(row, |_, value| escape(&value.text()).into_owned().into())
    }

    pub(crate) fn fill(
        &self,
        row: &Value,
        text_of: impl Fn(usize, &Value) -> Bytes,
    ) -> Result<Bytes> {
        let (mut text, mut room) = (Vec::new(), RENDERED_BYTES_MAX);
        for (place, part) in self.parts.iter().enumerate() {
            match part {
                Part::Text(literal) => text.extend_from_slice(literal.as_bytes()),
                Part::Field(path) => {
                    let value = if path.0.is_empty() { with_encodings(row) } else { path.get(row) };
                    let value = text_of(place, &value);
                    spend(&mut room, value.len())?;
                    text.extend_from_slice(&value);
                }
            }
        }
        Ok(text.into())
    }
}

/// The row with `NAME_encoding` beside each field that JSON has in base64.
fn with_encodings(row: &Value) -> Value {
    let Value::Map(fields) = row else { return row.clone() };
    let mark = |(name, value): (&Bytes, &Value)| {
        matches!(value, Value::Str(bytes) if str::from_utf8(bytes).is_err())
            .then(|| (Bytes::from([name, &b"_encoding"[..]].concat()), "base64".into()))
    };
    let mut marked: crate::Map = fields.iter().filter_map(mark).collect();
    if marked.is_empty() {
        return row.clone();
    }
    marked.extend(fields.iter().map(|(name, value)| (name.clone(), value.clone())));
    marked.into()
}

/// For each part, whether it begins within a string; `None` unless the parts form objects or arrays,
/// or begin like an object.
fn json_strings(parts: &[Part]) -> Option<Vec<bool>> {
    let (mut sample, mut is_within, mut is_escaped) = (String::new(), false, false);
    let mut all = Vec::new();
    for part in parts {
        all.push(is_within);
        let Part::Text(text) = part else {
            sample.push('1');
            continue;
        };
        for ch in text.chars() {
            is_within ^= ch == '"' && !is_escaped;
            is_escaped = is_within && ch == '\\' && !is_escaped;
        }
        sample.push_str(text);
    }
    let has_brackets = sample.trim_start().starts_with(['{', '[']);
    let start = sample.trim_start_matches(|ch: char| ch == '[' || ch.is_whitespace());
    let has_key = start.strip_prefix('{').is_some_and(|it| it.trim_start().starts_with('"'));
    let mut documents =
        serde_json::Deserializer::from_str(&sample).into_iter::<serde_json::Value>();
    (has_key
        || has_brackets && documents.all(|it| it.is_ok_and(|it| it.is_object() || it.is_array())))
    .then_some(all)
}

/// Outside a string, text that is JSON itself goes in as it is, so that `{"data": ${payload}}` works.
fn in_json(value: &Value, is_in_string: bool) -> Bytes {
    let quoted = || Bytes::from(codec::to_json(&Value::Str(value.text())));
    match value {
        _ if is_in_string => {
            let quoted = quoted();
            quoted.slice(1..quoted.len() - 1)
        }
        Value::Undefined => "null".into(),
        Value::Str(text) if !codec::is_json(text) => quoted(),
        _ => value.text(),
    }
}
