//! A parsed statement.

use bytes::Bytes;

use crate::functions::{Function, Prepared};
use crate::value::Value;
use crate::window::{Aggregate, Window};

/// `SELECT …` or `FOREACH …`.
#[derive(Debug, Default)]
pub(crate) struct Statement {
    pub(crate) fields: Vec<Field>,
    /// The names under which the row has only parts of the input, as `payload` after `SELECT payload.a`.
    /// Expressions read those from the input.
    pub(crate) partial: Vec<Bytes>,
    pub(crate) each: Option<Each>,
    pub(crate) filters: Vec<String>,
    pub(crate) condition: Option<Expr>,
    pub(crate) window: Option<Window>,
    /// Constants that probably do not mean what their writer wants.
    pub(crate) doubts: Vec<String>,
    /// The top-level fields of a JSON payload that paths read; `None` if they read all of it.
    pub(crate) payload_keys: Option<Vec<Bytes>>,
}

/// What `FOREACH` does with each element of its last field.
#[derive(Debug)]
pub(crate) struct Each {
    /// The element's name.
    pub(crate) item: Bytes,
    /// `DO`; empty without it.
    pub(crate) fields: Vec<Field>,
    /// As [`Statement::partial`].
    pub(crate) partial: Vec<Bytes>,
    /// `INCASE`
    pub(crate) condition: Option<Expr>,
}

#[derive(Debug)]
pub(crate) enum Field {
    /// `*`
    All,
    /// An expression, and where in the row its value goes.
    One(Expr, Path),
}

#[derive(Debug, Clone)]
pub(crate) struct Path {
    pub(crate) root: Bytes,
    pub(crate) steps: Vec<Step>,
}

#[derive(Debug, Clone)]
pub(crate) enum Step {
    Key(Bytes),
    /// From 1, or from -1 at the end.
    Index(Box<Expr>),
    /// Includes both ends.
    Slice(i128, i128),
}

#[derive(Debug, Clone)]
pub(crate) enum Expr {
    Literal(Value),
    Path(Path),
    Array(Vec<Expr>),
    Call(&'static Function, Vec<Expr>, Option<Prepared>),
    /// The result of the window's aggregate with this number.
    Aggregate(usize),
    Binary(Operator, Box<[Expr; 2]>),
    Not(Box<Expr>),
    And(Vec<Expr>),
    Or(Vec<Expr>),
    In(Box<Expr>, Vec<Expr>),
    Case(Box<Case>),
}

#[derive(Debug, Clone)]
pub(crate) struct Case {
    pub(crate) subject: Option<Expr>,
    pub(crate) branches: Vec<(Expr, Expr)>,
    pub(crate) otherwise: Expr,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Operator {
    Add,
    Subtract,
    Multiply,
    Divide,
    Div,
    Mod,
    Equal,
    NotEqual,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
    /// `=~`
    MatchesFilter,
    Like,
}

/// The aggregates of a statement, each with its argument.
pub(crate) type Aggregates = Vec<(Aggregate, Expr)>;

impl Path {
    pub(crate) fn named(root: impl Into<Bytes>) -> Self {
        Self { root: root.into(), steps: Vec::new() }
    }
}
