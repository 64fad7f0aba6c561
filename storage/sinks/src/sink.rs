//! The contract of a sink, and the helpers that turn rows into its columns.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use verge_broker_core::spans::TraceParent;
use verge_config::dataflow::SinkSection;
use verge_connect::sql::with_parameters;
use verge_rules::delivery::Faults;
use verge_rules::template::{FieldPath, Part};
use verge_rules::{Template, Value, codec};

/// The table, or the start of the key or topic, that holds the progress of exactly-once sinks.
pub(crate) const PROGRESS: &str = "verge_progress";

/// Most columns of one write to a table, as in MySQL, and most values. Every row has a value for each
/// field of any other, so one with many fields would multiply the memory of all.
const COLUMNS_MAX: usize = 4_096;
const CELLS_MAX: usize = 4 << 20;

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

    /// Drops the connection after a failure. The next call makes a new one.
    fn disconnect(&mut self) {}
}

/// One output of a rule.
#[derive(Debug, Clone)]
#[non_exhaustive]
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
    /// Its fields.
    pub value: Value,
    /// The trace of its message.
    pub trace: Option<TraceParent>,
}

impl Row {
    /// A row without a trace.
    #[must_use]
    pub fn new((log, log_id): (usize, Arc<str>), seq: u64, nanos: u64, value: Value) -> Self {
        Self { log, log_id, seq, nanos, value, trace: None }
    }

    /// An id that no other row has, and that stays when the row is sent again.
    pub fn id(&self) -> String {
        format!("{}/{}", self.log_id, self.seq)
    }
}

/// A log's step from one stored row to a later one.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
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
#[non_exhaustive]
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
    pub fn of_answer(is_rejected: bool, cause: String) -> Self {
        if is_rejected { Self::Rejected(cause) } else { Self::Refused(cause) }
    }

    /// The failure for a progress other than [`Progress::after`].
    pub fn overtaken() -> Self {
        Self::Unavailable("another writer has moved this sink's progress".to_owned())
    }
}

/// Converts every row, or names all that cannot be converted.
pub fn each<T, E: ToString>(
    rows: &[Row],
    mut convert: impl FnMut(&Row) -> Result<T, E>,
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
        if let (Value::Map(fields), true) = (&row.value, self.0.is_empty()) {
            return Ok(fields
                .iter()
                .map(|(name, it)| (codec::printable(name).into(), it.clone()))
                .collect());
        }
        let value =
            |(name, template): &(String, Template)| Ok((name.clone(), template.value(&row.value)?));
        self.0.iter().map(value).collect::<Result<_, String>>().map_err(Failure::Rejected)
    }

    /// The columns that any of some rows has, and the values of all.
    pub(crate) fn table<'a>(&self, rows: &'a [Row]) -> Result<Table<'a>, Failure> {
        if !self.0.is_empty() {
            let mut cells = Vec::with_capacity(rows.len() * self.0.len());
            each(rows, |row| {
                self.0.iter().try_for_each(|(_, it)| {
                    it.value(&row.value).map(|it| cells.push(Cow::Owned(it)))
                })
            })?;
            return Ok(Table {
                names: self.names().map(str::to_owned).collect(),
                rows: rows.len(),
                cells,
            });
        }
        let fields = |row: &'a Row| {
            let map = if let Value::Map(map) = &row.value { Some(map) } else { None };
            map.map(|it| it.iter()).unwrap_or_default()
        };
        let mut keys = BTreeSet::new();
        for (key, _) in rows.iter().flat_map(fields) {
            if keys.insert(&key[..]) && keys.len() > COLUMNS_MAX {
                return Err(Failure::Rejected(format!("more than {COLUMNS_MAX} columns")));
            }
        }
        if keys.len() * rows.len() > CELLS_MAX {
            return Err(Failure::Rejected(format!("more than {CELLS_MAX} values in one write")));
        }
        let mut cells = Vec::with_capacity(rows.len() * keys.len());
        for fields in rows.iter().map(fields) {
            if fields.len() == keys.len() {
                cells.extend(fields.map(|(_, value)| Cow::Borrowed(value)));
            } else {
                let mut fields = fields.peekable();
                let found = keys.iter().map(|key| fields.next_if(|(name, _)| name == key));
                cells.extend(
                    found.map(|it| it.map_or_else(Cow::default, |(_, value)| Cow::Borrowed(value))),
                );
            }
        }
        let names = keys.into_iter().map(|key| codec::printable(key).into()).collect();
        Ok(Table { names, rows: rows.len(), cells })
    }
}

/// Rows that all have the same columns.
pub(crate) struct Table<'a> {
    pub(crate) names: Vec<String>,
    rows: usize,
    cells: Vec<Cow<'a, Value>>,
}

impl<'a> Table<'a> {
    pub(crate) fn rows(&self) -> impl ExactSizeIterator<Item = &[Cow<'a, Value>]> {
        let width = self.names.len();
        (0..self.rows).map(move |row| &self.cells[row * width..][..width])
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

    pub(crate) fn values(&self, row: &Row) -> Vec<Value> {
        self.parameters.iter().map(|path| path.get(&row.value)).collect()
    }
}

/// The lake's table of rejected rows.
pub const DEAD_LETTERS: &str = "dead_letters";

#[cfg(test)]
mod tests {
    use super::*;

    fn row(json: &str) -> Row {
        Row::new((0, "".into()), 1, 0, codec::from_json(json.as_bytes()).unwrap())
    }

    #[test]
    fn a_table_has_the_fields_of_all_rows_within_a_limit() {
        let rows = [r#"{"b":1}"#, r#"{"a":2,"b":3}"#, "{}"].map(row);
        let table = Columns(Vec::new()).table(&rows).unwrap();
        let texts: Vec<_> = table.rows().flatten().map(|it| cell(it).unwrap_or_default()).collect();
        assert_eq!(table.names, ["a", "b"]);
        assert_eq!(texts, ["", "1", "2", "3", "", ""]);
        let wide: Vec<_> = (0..=COLUMNS_MAX).map(|it| row(&format!(r#"{{"{it}":1}}"#))).collect();
        assert!(matches!(Columns(Vec::new()).table(&wide), Err(Failure::Rejected(_))));
    }
}
