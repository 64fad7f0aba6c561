//! The built-in functions. Each module has a table of them; names are resolved when parsing.

mod bits;
mod collections;
mod convert;
mod encoding;
mod geo;
#[cfg(feature = "jq")]
mod jq;
mod math;
mod message;
mod regex;
mod text;
mod time;
mod v2x;

use std::cell::Cell;
use std::ops::{Index, RangeInclusive};

use verge_model::feature::MissingFeature;

pub(crate) use self::convert::{BETWEEN, OUTSIDE};
use crate::Result;
use crate::ast::Expr;
use crate::eval::{HELD_PER_WORK, Input};
use crate::room::Room;
use crate::schema::{MessageType, Schemas};
use crate::value::{Value, spend};

const TABLES: &[&[Function]] = &[
    bits::TABLE,
    collections::TABLE,
    convert::TABLE,
    encoding::TABLE,
    geo::TABLE,
    #[cfg(feature = "jq")]
    jq::TABLE,
    math::TABLE,
    message::TABLE,
    regex::TABLE,
    text::TABLE,
    time::TABLE,
    v2x::TABLE,
];

#[derive(Debug)]
pub(crate) struct Function {
    pub(crate) name: &'static str,
    arity: RangeInclusive<usize>,
    pub(crate) run: fn(&Call<'_>) -> Result<Value>,
    /// Compiles constant arguments when the statement is parsed.
    prepare: Option<Prepare>,
}

type Prepare = fn(&[Expr], &Schemas) -> Result<Option<Prepared>>;

/// A compiled argument.
#[derive(Debug, Clone)]
pub(crate) enum Prepared {
    Regex(regex_lite::Regex),
    Type(MessageType),
    #[cfg(feature = "jq")]
    Jq(jq::Program),
}

/// One call. Indexing it gives an argument; the parser has checked their number.
pub(crate) struct Call<'a> {
    pub(crate) arguments: &'a [Value],
    pub(crate) prepared: Option<&'a Prepared>,
    pub(crate) message: Option<&'a dyn Input>,
    /// Milliseconds since 1970.
    pub(crate) now: u64,
    pub(crate) budget: Cell<usize>,
    /// A bit for each argument that was read.
    pub(crate) read: Cell<u64>,
}

const fn function(
    name: &'static str,
    arity: RangeInclusive<usize>,
    run: fn(&Call<'_>) -> Result<Value>,
) -> Function {
    Function { name, arity, run, prepare: None }
}

/// The expression that calls a function.
pub(crate) fn call(name: &str, arguments: Vec<Expr>, schemas: &Schemas) -> Result<Expr> {
    let function = TABLES.iter().copied().flatten().find(|function| function.name == name);
    let function = function.ok_or_else(|| match name {
        "jq" => MissingFeature::new("jq").to_string(),
        _ => format!("this build has no function {name:?}"),
    })?;
    if !function.arity.contains(&arguments.len()) {
        let (least, most) = (function.arity.start(), function.arity.end());
        let count = if least == most { least.to_string() } else { format!("{least} to {most}") };
        return Err(format!("{name}: expected {count} arguments, found {}", arguments.len()));
    }
    let prepared = function.prepare.map_or(Ok(None), |prepare| prepare(&arguments, schemas));
    Ok(Expr::Call(function, arguments, prepared.map_err(|cause| format!("{name}: {cause}"))?))
}

/// An argument that is a string literal.
fn literal(arguments: &[Expr], place: usize) -> Option<&str> {
    let Some(Expr::Literal(value)) = arguments.get(place) else { return None };
    value.str().ok()
}

#[cfg(test)]
pub(crate) fn signatures() -> impl Iterator<Item = (&'static str, RangeInclusive<usize>)> {
    TABLES.iter().copied().flatten().map(|function| (function.name, function.arity.clone()))
}

impl Function {
    /// Whether it reads the message.
    pub(crate) fn is_of_message(&self) -> bool {
        message::TABLE.iter().any(|it| it.name == self.name)
    }

    /// Why it fails, if it does so before it reads an argument that is not constant.
    pub(crate) fn failure_for(
        &self,
        constants: &[Option<Value>],
        budget: &mut usize,
    ) -> Option<String> {
        let arguments =
            Vec::from_iter(constants.iter().map(|value| value.clone().unwrap_or_default()));
        let (budget_before, read) = (Cell::new(*budget), Cell::new(0));
        let call = Call {
            arguments: &arguments,
            prepared: None,
            message: None,
            now: 0,
            budget: budget_before,
            read,
        };
        let outcome =
            (self.prepare.is_none() && !self.is_of_message()).then(|| (self.run)(&call))?;
        *budget = call.budget.get();
        let mut read = (0..constants.len()).filter(|place| call.read.get() >> place & 1 == 1);
        let cause = outcome.err().filter(|_| read.all(|place| constants[place].is_some()))?;
        Some(format!("{}: {cause}", self.name))
    }

    const fn prepared_by(self, prepare: Prepare) -> Self {
        Self { prepare: Some(prepare), ..self }
    }
}

impl Call<'_> {
    fn len(&self) -> usize {
        self.arguments.len()
    }

    fn get(&self, place: usize) -> Option<&Value> {
        (place < self.len()).then(|| &self[place])
    }

    fn all(&self) -> &[Value] {
        self.read.set(u64::MAX);
        self.arguments
    }

    /// An optional argument that is one of `words`. The first is the default.
    fn choice(&self, place: usize, words: &[&'static str]) -> Result<&'static str> {
        let given = self.get(place).map_or(Ok(words[0]), Value::str)?;
        let found = words.iter().copied().find(|word| *word == given);
        found.ok_or_else(|| format!("expected one of {}", words.join(", ")))
    }

    /// Takes from the budget before doing work that the arguments' size does not bound.
    fn spend(&self, bytes: usize) -> Result<()> {
        let mut budget = self.budget.get();
        spend(&mut budget, bytes).map(|()| self.budget.set(budget))
    }

    /// Decodes a document, and charges for the memory that it holds.
    fn decode(&self, read: impl FnOnce(&mut Room) -> Result<Value>) -> Result<Value> {
        let mut room = Room::new();
        let value = read(&mut room)?;
        self.spend(room.used() / HELD_PER_WORK).map(|()| value)
    }

    /// An array of `items`. They count against the budget as they are made.
    fn collect<T: Into<Value>>(&self, items: impl Iterator<Item = T>) -> Result<Value> {
        items.map(|item| self.spend(size_of::<Value>()).map(|()| item.into())).collect()
    }
}

impl Index<usize> for Call<'_> {
    type Output = Value;

    fn index(&self, place: usize) -> &Value {
        self.read.update(|read| read | 1 << place);
        &self.arguments[place]
    }
}
