//! A compiled statement.

use parking_lot::Mutex;
use verge_mqtt_proto::topic::matching::matches;

use crate::ast::{Each, Expr, Field, Statement};
use crate::eval::{Evaluation, Input, Over};
use crate::schema::Schemas;
use crate::value::{Map, Value};
use crate::window::journal::{self, Entry, Windows};
use crate::window::{Closing, FailedWindow};
use crate::{Event, Result, parse};

/// What begins the name of a bridge in FROM.
pub(crate) const BRIDGES: &str = "$bridges/mqtt:";

/// Most rows that `FOREACH` makes of one input.
pub const ROWS_MAX: usize = 150_000;

/// A statement, with its open windows if it has `GROUP BY`.
#[derive(Debug)]
pub struct Query {
    statement: Statement,
    windows: Mutex<Windows>,
}

impl Query {
    /// Parses a statement.
    ///
    /// # Errors
    /// The position of the first mistake, and what was expected there.
    pub fn compile(sql: &str, schemas: &Schemas) -> Result<Self> {
        Ok(Self {
            statement: parse::statement(sql, schemas)?,
            windows: Mutex::new(Windows::new(sql)),
        })
    }

    /// The fields that SELECT or DO fill with a client's name as it is.
    pub(crate) fn aliases_of_names(&self) -> Vec<bytes::Bytes> {
        let mut names = Vec::from(crate::topic::NAMES.map(bytes::Bytes::from));
        for field in self
            .statement
            .fields
            .iter()
            .chain(self.statement.each.iter().flat_map(|each| &each.fields))
        {
            if let Field::One(Expr::Path(from), to) = field
                && names.contains(&from.root)
                && to.steps.is_empty()
            {
                names.push(to.root.clone());
            }
        }
        names.split_off(crate::topic::NAMES.len())
    }

    /// Whether FROM selects messages to this topic.
    #[must_use]
    pub fn takes_topic(&self, topic: &str) -> bool {
        let mut filters = self.statement.filters.iter();
        filters.any(|it| matches(it, topic) && !Event::is_topic(it) && !it.starts_with(BRIDGES))
    }

    /// The names of the bridges whose incoming messages FROM selects.
    pub fn bridges(&self) -> impl Iterator<Item = &str> {
        self.statement.filters.iter().filter_map(|filter| filter.strip_prefix(BRIDGES))
    }

    /// Whether FROM selects nothing else.
    #[must_use]
    pub fn takes_only_bridges(&self) -> bool {
        self.bridges().count() == self.statement.filters.len()
    }

    /// The events that FROM selects.
    pub fn events(&self) -> impl Iterator<Item = Event> {
        self.statement.filters.iter().flat_map(|filter| Event::matching(filter))
    }

    /// Evaluates the statement at the time `now`, in milliseconds since 1970. Returns its rows, or
    /// `None` if WHERE does not hold. With a window, rows come from [`Self::close`].
    ///
    /// # Errors
    /// An expression fails, or a limit is reached.
    pub fn run(&self, input: &dyn Input, now: u64) -> Result<Option<Vec<Map>>> {
        self.run_recording(input, now, &mut Vec::new())
    }

    /// The same, and adds to `entries` what must be stored of its windows.
    pub(crate) fn run_recording(
        &self,
        input: &dyn Input,
        now: u64,
        entries: &mut Vec<Entry>,
    ) -> Result<Option<Vec<Map>>> {
        let Statement { fields, partial, each, condition, window, payload_keys, .. } =
            &self.statement;
        let (mut run, mut row) = (Evaluation::new(now, payload_keys.as_deref()), Map::new());
        run.partial = partial;
        let last = run.select(fields, input, &mut row)?;
        let selected = Over(&row, input, partial);
        if !run.holds(condition.as_ref(), &selected)? {
            return Ok(None);
        }
        if let Some(each) = each {
            return for_each(each, &last, &selected, &mut run).map(Some);
        }
        let Some(window) = window else { return Ok(Some(vec![row])) };
        let sample = window.sample(&mut run, &row, input)?;
        let is_acknowledged = matches!(input.get(b"qos"), Value::Int(1..));
        self.windows.lock().add(
            window,
            journal::Input { sample, row, now, is_acknowledged },
            entries,
        )?;
        Ok(Some(Vec::new()))
    }

    /// When a window closes next after `now`.
    pub(crate) fn next_closing(&self, now: u64) -> Option<u64> {
        let window = self.statement.window.as_ref()?;
        let late = window.lateness % window.step;
        Some((now + window.step - late) / window.step * window.step + late)
    }

    /// The start of the earliest step that has inputs in an open window.
    #[must_use]
    pub fn open_since(&self) -> Option<u64> {
        let step = self.statement.window.as_ref()?.step;
        Some(self.windows.lock().first_end()?.saturating_sub(step))
    }

    /// Makes the windows incomplete for which the statement that it replaces has had inputs ahead of `now`.
    pub(crate) fn begin_after(&self, earlier: &Self, now: u64) {
        let time = earlier.windows.lock().covers_until();
        if time > now
            && earlier.statement.window.as_ref().is_some_and(|window| window.time.is_some())
        {
            self.windows.lock().begin_at(time);
        }
    }

    /// Closes the windows that have ended at `now`. Returns a row, or its error, for each key.
    #[must_use]
    pub fn close(&self, now: u64) -> Vec<Result<Map>> {
        let closed = self.close_recording(Closing::Due, now, &mut Vec::new());
        closed.into_iter().map(|row| row.map_err(|failed| failed.cause)).collect()
    }

    pub(crate) fn close_recording(
        &self,
        closing: Closing,
        now: u64,
        entries: &mut Vec<Entry>,
    ) -> Vec<std::result::Result<Map, FailedWindow>> {
        let Some(window) = &self.statement.window else { return Vec::new() };
        let mut windows = self.windows.lock();
        let mut closed = windows.close(window, now, entries);
        if closing == Closing::All && windows.first_end().is_some() {
            closed.extend(windows.close_all(window, now, entries));
        }
        drop(windows);
        closed.into_iter().filter_map(|closed| window.row(closed, now).transpose()).collect()
    }

    /// The entries that store all open windows, in place of those so far; none without `GROUP BY`.
    #[must_use]
    pub fn snapshot(&self) -> Vec<Entry> {
        let mut entries = Vec::new();
        if self.statement.window.is_some() {
            self.windows.lock().snapshot(&mut entries);
        }
        entries
    }

    /// Takes the value of a stored [`Entry`] into the windows. They must be of this statement, and come in the order of their keys.
    ///
    /// # Errors
    /// It is damaged.
    pub fn replay(&self, row: &[u8]) -> Result<()> {
        self.statement.window.iter().try_for_each(|window| self.windows.lock().replay(window, row))
    }

    /// The same for the one row that `742e8a18` has stored for a rule.
    ///
    /// # Errors
    /// It is damaged.
    pub fn restore_saved(&self, row: &[u8]) -> Result<()> {
        self.statement
            .window
            .iter()
            .try_for_each(|window| self.windows.lock().restore_saved(window, row))
    }

    /// Constants that probably do not mean what their writer wants.
    #[must_use]
    pub fn doubts(&self) -> &[String] {
        &self.statement.doubts
    }
}

fn for_each<'a>(
    each: &'a Each,
    array: &Value,
    input: &dyn Input,
    run: &mut Evaluation<'a>,
) -> Result<Vec<Map>> {
    let array = match array {
        Value::Str(text) if !text.is_empty() => {
            &crate::codec::from_json(text).map_err(|cause| format!("FOREACH: {cause}"))?
        }
        Value::Str(_) => &Value::Null,
        other => other,
    };
    let elements = match array {
        Value::Undefined | Value::Null => &[],
        other => other.array().map_err(|cause| format!("FOREACH: {cause}"))?,
    };
    let (mut rows, mut item) = (Vec::new(), Map::new());
    run.partial = &each.partial;
    for element in elements {
        run.allow_for(element)?;
        item.insert(each.item.clone(), element.clone());
        let (input, mut row) = (Over(&item, input, &[]), Map::new());
        if run.holds(each.condition.as_ref(), &input)? {
            let fields = if each.fields.is_empty() { &[Field::All][..] } else { &each.fields };
            run.select(fields, &input, &mut row).map_err(|cause| match each.fields.is_empty() {
                true => format!("{cause}: without DO, each row holds the whole payload"),
                false => cause,
            })?;
            rows.push(row);
        }
        if rows.len() > ROWS_MAX {
            return Err(format!("FOREACH gives more than {ROWS_MAX} rows"));
        }
    }
    Ok(rows)
}

/// Tries a statement on `context`: a JSON object with the fields of a message, or of the event
/// that its `event` names. Returns the rows, with those of all windows that the input is in.
///
/// # Errors
/// The statement is invalid or fails.
pub fn try_out(sql: &str, context: &Value, schemas: &Schemas, now: u64) -> Result<Vec<Map>> {
    let query = Query::compile(sql, schemas)?;
    let mut input = Map::clone(&*context.map().map_err(|cause| format!("context: {cause}"))?);
    if let Some(payload) = input.get_mut(&b"payload"[..]) {
        *payload = payload.text().into();
    }
    input.entry("timestamp".into()).or_insert(now.into());
    let event = input.entry("event".into()).or_insert(Event::PUBLISH.into()).text();
    let is_selected = if event == Event::PUBLISH {
        Input::get(&input, b"topic").str().is_ok_and(|topic| query.takes_topic(topic))
    } else {
        query.events().any(|it| it.name() == event)
    };
    let mut rows =
        if is_selected { query.run(&input, now)?.unwrap_or_default() } else { Vec::new() };
    for row in query.close(u64::MAX / 2) {
        rows.push(row?);
    }
    Ok(rows)
}
