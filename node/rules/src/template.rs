//! Text with `${a.b}` placeholders, which read a row. `${.}` is the row as JSON, `${$}` a dollar.

use std::borrow::Cow;

use bytes::Bytes;

use crate::Result;
use crate::value::{Value, spend};

/// Longest rendered text.
const RENDERED_BYTES_MAX: usize = 16 << 20;

/// A parsed template.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Template(Vec<Part>);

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

    fn parse(text: &str) -> Option<Self> {
        let (mut keys, mut rest) = (Vec::new(), text.strip_prefix('.').unwrap_or(text));
        while !rest.is_empty() {
            let (key, after) = match rest.chars().next().filter(|it| ['\'', '"'].contains(it)) {
                Some(quote) => rest[1..].split_once(quote)?,
                None => {
                    let is_plain = |ch: char| ch.is_alphanumeric() || ch == '_' || ch == '-';
                    let end = rest.find(|ch| !is_plain(ch)).unwrap_or(rest.len());
                    Some(rest.split_at(end)).filter(|_| end > 0)?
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
        Ok(Self(parts))
    }

    /// The parts, in order.
    #[must_use]
    pub fn parts(&self) -> &[Part] {
        &self.0
    }

    /// The value of a template that is one placeholder, with its type. Otherwise the text.
    ///
    /// # Errors
    /// As [`Self::render`].
    pub fn value(&self, row: &Value) -> Result<Value> {
        match &self.0[..] {
            [Part::Field(path)] => Ok(path.get(row)),
            _ => self.render(row).map(Value::Str),
        }
    }

    /// The text with the values of `row`.
    ///
    /// # Errors
    /// It is too long.
    pub fn render(&self, row: &Value) -> Result<Bytes> {
        self.render_with(row, |text| Cow::Borrowed(text))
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
        let (mut text, mut room) = (Vec::new(), RENDERED_BYTES_MAX);
        for part in &self.0 {
            match part {
                Part::Text(literal) => text.extend_from_slice(literal.as_bytes()),
                Part::Field(path) => {
                    let value = path.get(row).text();
                    spend(&mut room, value.len())?;
                    text.extend_from_slice(&escape(&value));
                }
            }
        }
        Ok(text.into())
    }
}
