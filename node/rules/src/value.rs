//! The values that rules compute with.

use std::sync::Arc;

use bytes::Bytes;

use crate::{Result, codec};

/// Deepest nesting of arrays and maps.
pub const DEPTH_MAX: usize = 100;

/// What a value costs beside its text, in the unit of [`Value::weigh`].
const VALUE_BYTES: usize = 16;

/// A map, ordered by key. A row is one too. It is a sorted vector, so collect a large one: inserting moves entries.
pub type Map = litemap::LiteMap<Bytes, Value>;

/// A value. Cloning one is cheap.
#[derive(Debug, Clone, Default, PartialEq)]
pub enum Value {
    /// What a missing field gives.
    #[default]
    Undefined,
    /// JSON's null.
    Null,
    /// A boolean.
    Bool(bool),
    /// An integer.
    Int(i128),
    /// A finite float.
    Float(f64),
    /// Text or raw bytes; the dialect has one type for both.
    Str(Bytes),
    /// An array.
    Array(Arc<Vec<Value>>),
    /// A map.
    Map(Arc<Map>),
}

impl Value {
    /// A map with these fields.
    pub fn object(fields: impl IntoIterator<Item = (&'static str, Self)>) -> Self {
        fields.into_iter().map(|(key, value)| (key.into(), value)).collect::<Map>().into()
    }

    /// The value as text: strings as they are, arrays and maps as JSON.
    #[must_use]
    pub fn text(&self) -> Bytes {
        match self {
            Self::Undefined => "undefined".into(),
            Self::Str(bytes) => bytes.clone(),
            Self::Int(number) => number.to_string().into(),
            // Ten decimals would leave few of its digits, or none.
            Self::Float(number) if number.abs() < 1e-6 && *number != 0.0 => {
                number.to_string().into()
            }
            Self::Float(number) => decimals(*number, 10).into(),
            Self::Null | Self::Bool(_) | Self::Array(_) | Self::Map(_) => {
                codec::to_json(self).into()
            }
        }
    }

    /// The field of a map, or of the JSON object that a string holds.
    #[must_use]
    pub fn field(&self, key: &[u8]) -> Self {
        match self {
            Self::Map(map) => map.get(key).cloned().unwrap_or_default(),
            _ => self.as_json().map(|it| it.field(key)).unwrap_or_default(),
        }
    }

    /// The array or map that a string holds as JSON.
    pub(crate) fn as_json(&self) -> Option<Self> {
        let Self::Str(bytes) = self else { return None };
        codec::from_json(bytes).ok().filter(|it| matches!(it, Self::Array(_) | Self::Map(_)))
    }

    /// The name of the type, for messages.
    #[must_use]
    pub const fn type_name(&self) -> &'static str {
        match self {
            Self::Undefined => "undefined",
            Self::Null => "null",
            Self::Bool(_) => "a boolean",
            Self::Int(_) => "an integer",
            Self::Float(_) => "a float",
            Self::Str(_) => "a string",
            Self::Array(_) => "an array",
            Self::Map(_) => "a map",
        }
    }

    pub(crate) fn unexpected<T>(&self, wanted: &str) -> Result<T> {
        Err(format!("expected {wanted}, found {}", self.type_name()))
    }

    pub(crate) fn bytes(&self) -> Result<&Bytes> {
        let Self::Str(bytes) = self else { return self.unexpected("a string") };
        Ok(bytes)
    }

    pub(crate) fn str(&self) -> Result<&str> {
        str::from_utf8(self.bytes()?).map_err(|_| "the string is not UTF-8".to_owned())
    }

    pub(crate) fn int(&self) -> Result<i128> {
        let Self::Int(number) = self else { return self.unexpected("an integer") };
        Ok(*number)
    }

    pub(crate) fn count(&self) -> Result<usize> {
        usize::try_from(self.int()?).map_err(|_| "the number is out of range".to_owned())
    }

    pub(crate) fn float(&self) -> Result<f64> {
        match self {
            Self::Int(number) => Ok(*number as f64),
            Self::Float(number) => Ok(*number),
            _ => self.unexpected("a number"),
        }
    }

    pub(crate) fn array(&self) -> Result<&[Self]> {
        let Self::Array(items) = self else { return self.unexpected("an array") };
        Ok(items)
    }

    /// A map, or the JSON object that a string holds.
    pub(crate) fn map(&self) -> Result<Arc<Map>> {
        match self.as_json().as_ref().unwrap_or(self) {
            Self::Map(map) => Ok(Arc::clone(map)),
            _ => self.unexpected("a map"),
        }
    }

    pub(crate) fn finite(number: f64) -> Result<Self> {
        number
            .is_finite()
            .then_some(Self::Float(number))
            .ok_or_else(|| "the result is not a number".into())
    }

    /// A number that is written as text.
    pub(crate) fn number_of(text: &[u8]) -> Result<Self> {
        let text = str::from_utf8(text).unwrap_or_default();
        let float = || text.parse().ok().and_then(|number| Self::finite(number).ok());
        text.parse()
            .ok()
            .map(Self::Int)
            .or_else(float)
            .ok_or_else(|| "the string is not a number".into())
    }

    /// Subtracts about the value's size in bytes from `budget`. Shared parts count each time, so a
    /// value that passes can be compared and encoded in bounded time.
    pub(crate) fn weigh(&self, budget: &mut usize) -> Result<()> {
        self.weigh_at(0, budget)
    }

    fn weigh_at(&self, depth: usize, budget: &mut usize) -> Result<()> {
        if depth > DEPTH_MAX {
            return Err(format!("a value is nested more than {DEPTH_MAX} deep"));
        }
        spend(budget, VALUE_BYTES)?;
        match self {
            Self::Str(bytes) => spend(budget, bytes.len()),
            Self::Array(items) => items.iter().try_for_each(|it| it.weigh_at(depth + 1, budget)),
            Self::Map(map) => map.iter().try_for_each(|(key, value)| {
                spend(budget, key.len())?;
                value.weigh_at(depth + 1, budget)
            }),
            _ => Ok(()),
        }
    }
}

pub(crate) fn spend(budget: &mut usize, bytes: usize) -> Result<()> {
    *budget = budget.checked_sub(bytes).ok_or("the rule exceeds its limit of work")?;
    Ok(())
}

/// A float with at most `count` decimals, and at least one if `count` allows.
pub(crate) fn decimals(number: f64, count: usize) -> String {
    let mut text = format!("{number:.count$}");
    while count > 0 && text.ends_with('0') && !text.ends_with(".0") {
        text.pop();
    }
    text
}

macro_rules! value_from {
    ($($from:ty => |$it:ident| $value:expr;)*) => {$(
        impl From<$from> for Value {
            fn from($it: $from) -> Self {
                $value
            }
        }
    )*};
}

value_from! {
    bool => |it| Self::Bool(it);
    u8 => |it| Self::Int(it.into());
    u16 => |it| Self::Int(it.into());
    u32 => |it| Self::Int(it.into());
    u64 => |it| Self::Int(it.into());
    i128 => |it| Self::Int(it);
    usize => |it| Self::Int(it as i128);
    Bytes => |it| Self::Str(it);
    &[u8] => |it| Self::Str(Bytes::copy_from_slice(it));
    &str => |it| it.as_bytes().into();
    String => |it| Self::Str(it.into());
    Vec<u8> => |it| Self::Str(it.into());
    Map => |it| Self::Map(Arc::new(it));
}

impl<T: Into<Self>> From<Option<T>> for Value {
    fn from(value: Option<T>) -> Self {
        value.map(Into::into).unwrap_or_default()
    }
}

impl<T: Into<Self>> FromIterator<T> for Value {
    fn from_iter<I: IntoIterator<Item = T>>(items: I) -> Self {
        Self::Array(Arc::new(items.into_iter().map(Into::into).collect()))
    }
}
