//! The contract of a sink, and the helpers that turn rows into its columns.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use verge_broker_types::spans::TraceParent;
use verge_config::dataflow::SinkSection;
use verge_connect::sql::with_parameters;
use verge_rules::delivery::Faults;
use verge_rules::template::{FieldPath, Part};
use verge_rules::{Template, Value, codec};

use crate::table::Table;

/// The table, or the start of the key or topic, that holds the progress of exactly-once sinks.
pub(crate) const PROGRESS: &str = "verge_progress";

/// A system that stores rows.
///
/// An exactly-once sink commits rows and [`Progress`] in one transaction. Any other keeps the
/// default of [`Self::progress`], and gets rows again after a crash.
#[async_trait]
pub trait Sink: Send {
    /// Tries the connection, and changes nothing.
    async fn check(&mut self) -> Result<(), Failure>;

    /// The last stored row of a log, or 0. `None` if the sink keeps no progress.
    async fn progress(&mut self, _log: &str) -> Result<Option<u64>, Failure> {
        Ok(None)
    }

    /// Stores rows, of which there may be none, and moves the progress of their logs.
    async fn write(&mut self, rows: &[Row], progress: &[Progress]) -> Result<(), Failure>;

    /// Whether [`Self::try_rows`] may be repeated, and followed by a write of the same rows.
    fn can_rehearse(&self) -> bool {
        true
    }

    /// Finds out whether rows can be stored, and moves no progress. It leaves nothing behind that a later
    /// write would double, unless the sink cannot [rehearse](Self::can_rehearse): then the rows are stored.
    async fn try_rows(&mut self, rows: &[Row]) -> Result<(), Failure>;

    /// Its savepoints, if one row can make another succeed or fail.
    fn savepoints(&mut self) -> Option<&mut dyn Savepoints> {
        None
    }

    /// Drops the connection after a failure. The next call makes a new one.
    fn disconnect(&mut self) {}
}

/// A transaction that takes rows in steps, and is never committed.
#[async_trait]
pub trait Savepoints: Send {
    /// Adds rows, and begins the transaction if need be. A refusal undoes only this step.
    async fn add(&mut self, rows: &[Row]) -> Result<(), Failure>;

    /// Ends the transaction, if there is one.
    async fn roll_back(&mut self) -> Result<(), Failure>;
}

/// One output of a rule.
#[derive(Debug, Clone)]
pub struct Row {
    /// Its log's place in the commit.
    pub log: usize,
    /// `NODE/LOG`
    pub log_id: Arc<str>,
    /// Its number in its log.
    pub seq: u64,
    /// When the rule made it, in nanoseconds since 1970. Those below a millisecond come from its
    /// log and number, so that rows of one millisecond differ.
    pub nanos: u64,
    /// Its fields in MessagePack. As a map they take a kilobyte or more, so each use decodes them.
    packed: Bytes,
    /// The trace of its message.
    pub trace: Option<TraceParent>,
    /// For a window, by how many milliseconds its inputs can precede it.
    pub reach_ms: u64,
}

impl Row {
    /// A row without a trace.
    #[must_use]
    pub fn new((log, log_id): (usize, Arc<str>), seq: u64, nanos: u64, packed: Bytes) -> Self {
        Self { log, log_id, seq, nanos, packed, trace: None, reach_ms: 0 }
    }

    /// Its fields, as a map.
    pub fn value(&self) -> Result<Value, Failure> {
        let value = codec::from_shared_msgpack(&self.packed).ok();
        value.filter(|it| matches!(it, Value::Map(_))).ok_or_else(Failure::unreadable)
    }

    /// An upper bound of the memory of [`Self::value`]: any byte may be a value, and some may begin a map.
    #[must_use]
    pub fn decoded_bytes_max(&self) -> usize {
        /// An array's capacity doubles, and a map has room for eleven entries.
        const VALUE_BYTES: usize = 2 * size_of::<Value>();
        let maps = self.packed.iter().filter(|it| matches!(it, 0x81..=0x8f | 0xde | 0xdf)).count();
        (self.packed.len() + 11 * maps) * VALUE_BYTES
    }

    /// Adds fields, unless the row cannot be read.
    pub fn extend(&mut self, more: impl IntoIterator<Item = (String, String)>) {
        let mut more = more.into_iter().map(|(name, text)| (name.into(), text.into())).peekable();
        if more.peek().is_some()
            && let Ok(Value::Map(mut fields)) = self.value()
        {
            Arc::make_mut(&mut fields).extend(more);
            self.packed = codec::to_msgpack(&Value::Map(fields)).into();
        }
    }

    /// Adds a field with a number.
    pub fn add_number(&mut self, name: &str, number: u64) {
        let Ok(Value::Map(mut fields)) = self.value() else { return };
        Arc::make_mut(&mut fields).insert(name.to_owned().into(), number.into());
        self.packed = codec::to_msgpack(&Value::Map(fields)).into();
    }

    /// Takes a field out if the bits of its row's marks say that it was undefined.
    pub fn remove_if_undefined(&mut self, name: &str, undefined: u64) {
        let Ok(Value::Map(mut fields)) = self.value() else { return };
        let place = fields.iter().position(|(key, it)| key == name && *it == Value::Null);
        if place.is_some_and(|it| undefined & verge_rules::Planned::bit_of(it) != 0) {
            Arc::make_mut(&mut fields).remove(name.as_bytes());
            self.packed = codec::to_msgpack(&Value::Map(fields)).into();
        }
    }

    pub(crate) fn fields<'a>(
        &'a self,
        mut take: impl FnMut(&'a str, Value),
    ) -> Result<(), Failure> {
        codec::msgpack_fields(&self.packed, &mut take).then_some(()).ok_or_else(Failure::unreadable)
    }

    /// An id that no other row has, and that stays when the row is sent again.
    pub fn id(&self) -> String {
        format!("{}/{}", self.log_id, self.seq)
    }
}

/// A log's step from one stored row to a later one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Progress {
    /// `SINK/NODE/LOG`
    pub log: String,
    /// If the sink has another value, someone else has written, and the write must fail.
    pub after: u64,
    /// The last row once the write has succeeded.
    pub last: u64,
}

impl Progress {
    /// The step of `log` from `after` to `last`.
    #[must_use]
    pub fn new(log: String, after: u64, last: u64) -> Self {
        Self { log, after, last }
    }
}

/// Why a sink did not do what it was asked.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Failure {
    /// It may work later, or after the operator has acted. The rows may or may not be stored.
    #[error("{0}")]
    Unavailable(String),
    /// The content of at least one row can never be stored.
    #[error("{0}")]
    Rejected(String),
    /// The server has answered with an error that a row may or may not have caused. The connection is intact.
    #[error("{0}")]
    Refused(String),
    /// Like the two above, and the rows at fault are known.
    #[error("{}", .0.cause())]
    At(Faults),
    /// The connection has ended during the request, which a row may have caused. The rows may or may not be stored.
    #[error("{0}")]
    Broken(String),
    /// There was no answer in time. The rows may or may not be stored.
    #[error("no answer within {0:?}")]
    Late(Duration),
}

impl Failure {
    /// A rejection, or else unavailability.
    pub fn of(is_rejected: bool, cause: String) -> Self {
        if is_rejected { Self::Rejected(cause) } else { Self::Unavailable(cause) }
    }

    /// A server's error: a rejection, or else a refusal.
    pub(crate) fn of_answer(is_rejected: bool, cause: String) -> Self {
        if is_rejected { Self::Rejected(cause) } else { Self::Refused(cause) }
    }

    fn unreadable() -> Self {
        Self::Rejected("the row cannot be read".to_owned())
    }

    /// The failure for a progress other than [`Progress::after`].
    pub fn overtaken() -> Self {
        Self::Unavailable("another writer has moved this sink's progress".to_owned())
    }
}

/// Converts every row, or names all that cannot be converted.
pub fn each<'a, T, E: ToString>(
    rows: &'a [Row],
    mut convert: impl FnMut(&'a Row) -> Result<T, E>,
) -> Result<Vec<T>, Failure> {
    let (mut converted, mut faults) = (Vec::with_capacity(rows.len()), Vec::new());
    for (at, row) in rows.iter().enumerate() {
        match convert(row) {
            Ok(it) => converted.push(it),
            Err(error) => faults.push((at, error.to_string())),
        }
    }
    if faults.is_empty() { Ok(converted) } else { Err(Failure::At(Faults::all(faults))) }
}

/// Limits the time of a call to a sink.
pub async fn within<T>(
    time: Duration,
    work: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    tokio::time::timeout(time, work).await.map_err(|_| Failure::Late(time))?
}

/// The columns of a sink: those of `columns`, or else the fields of its rows.
pub struct Columns(Vec<(String, Template)>);

impl Columns {
    /// Parses the templates of `columns`.
    pub fn of(section: &SinkSection) -> Result<Self, String> {
        templates(&section.columns).map(Self)
    }

    /// The names in `columns`.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.0.iter().map(|(name, _)| name.as_str())
    }

    /// The columns of one row.
    pub fn values(&self, row: &Row) -> Result<BTreeMap<String, Value>, Failure> {
        let row = row.value()?;
        if let (Value::Map(fields), true) = (&row, self.0.is_empty()) {
            return Ok(fields
                .iter()
                .map(|(name, it)| (codec::printable(name).into(), it.clone()))
                .collect());
        }
        let value =
            |(name, template): &(String, Template)| Ok((name.clone(), template.value(&row)?));
        self.0.iter().map(value).collect::<Result<_, String>>().map_err(Failure::Rejected)
    }

    /// The columns that any of some rows has, and the values of all.
    pub(crate) fn table(&self, rows: &[Row]) -> Result<Table, Failure> {
        if self.0.is_empty() { Table::of_fields(rows) } else { Table::of_templates(rows, &self.0) }
    }
}

pub(crate) fn templates(
    texts: &BTreeMap<String, String>,
) -> Result<Vec<(String, Template)>, String> {
    texts.iter().map(|(name, text)| Ok((name.clone(), Template::parse(text)?))).collect()
}

/// A value as a database reads it from text; `None` is NULL. Floats keep all their digits.
pub fn cell(value: &Value) -> Option<Bytes> {
    match value {
        Value::Undefined | Value::Null => None,
        Value::Float(number) => Some(number.to_string().into()),
        Value::Bool(_) | Value::Int(_) | Value::Str(_) | Value::Array(_) | Value::Map(_) => {
            Some(value.text())
        }
    }
}

/// An identifier in quotes.
pub(crate) fn quoted(name: &str, quote: char) -> String {
    format!("{quote}{}{quote}", name.replace(quote, &format!("{quote}{quote}")))
}

/// A table's name, which may have a schema before a dot.
pub(crate) fn quoted_table(section: &SinkSection, quote: char) -> String {
    let parts = section.table.as_deref().unwrap_or_default().split('.');
    parts.map(|part| quoted(part, quote)).collect::<Vec<_>>().join(".")
}

/// How a row replaces an older one.
pub(crate) struct Upsert {
    /// The columns of a unique key.
    pub(crate) key: Vec<String>,
    /// The column that says which row is older.
    pub(crate) order: String,
}

impl Upsert {
    pub(crate) fn of(section: &SinkSection) -> Option<Self> {
        let order = section.order_field.clone().filter(|_| !section.upsert.is_empty())?;
        Some(Self { key: section.upsert.clone(), order })
    }

    /// Those of a row's columns that it replaces, with the order last.
    pub(crate) fn replaced<'a>(&'a self, names: &[&'a str]) -> impl Iterator<Item = &'a str> {
        let is_plain = |name: &&str| *name != self.order && !self.key.iter().any(|it| it == name);
        names.iter().copied().filter(is_plain).chain([self.order.as_str()])
    }

    /// Fails for the rows that lack a value of the key. No row would ever replace those.
    pub(crate) fn check(&self, values: &Table) -> Result<(), Failure> {
        let places = self.key.iter().map(|key| (key, values.names.iter().position(|it| it == key)));
        let places = Vec::from_iter(places);
        let lacks = |row: &[Value], at: Option<usize>| {
            at.is_none_or(|at| matches!(row[at], Value::Undefined | Value::Null))
        };
        let faults = values.rows().enumerate().filter_map(|(index, row)| {
            let (key, _) = places.iter().find(|(_, at)| lacks(row, *at))?;
            Some((index, format!("upsert: the row has no value for {key:?}")))
        });
        let faults = Vec::from_iter(faults);
        if faults.is_empty() { Ok(()) } else { Err(Failure::At(Faults::all(faults))) }
    }
}

/// A statement whose placeholders have become parameters.
pub(crate) struct Statement {
    pub(crate) text: String,
    pub(crate) parameters: Vec<FieldPath>,
}

impl Statement {
    /// `marker` writes the parameter of a number from 1.
    pub(crate) fn of(sql: &str, marker: fn(usize) -> String) -> Result<Self, String> {
        let field = |part: &Part| match part {
            Part::Field(path) => Some(path.clone()),
            Part::Text(_) => None,
        };
        let parameters = Template::parse(sql)?.parts().iter().filter_map(field).collect();
        let text = with_parameters(sql, marker).map_err(|cause| format!("sql: {cause}"))?;
        Ok(Self { text, parameters })
    }

    pub(crate) fn values(&self, row: &Row) -> Result<Vec<Value>, Failure> {
        let row = row.value()?;
        Ok(self.parameters.iter().map(|path| path.get(&row)).collect())
    }
}

/// The lake's table of rejected rows.
pub const DEAD_LETTERS: &str = "dead_letters";

/// The lake's table of the dead letters that were replayed or discarded.
pub const SETTLED_LETTERS: &str = "dead_letters_settled";
