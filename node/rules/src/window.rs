//! Tumbling and sliding windows per key.
//!
//! Time is cut into *panes* of one step. A key keeps one summary per pane, so its state does not
//! grow with the number of messages. A window merges its panes when the node's clock has passed its
//! end by the rule's lateness.

mod groups;
pub(crate) mod journal;

use std::cmp::Ordering;

use crate::ast::{Aggregates, Expr, Field, Operator};
use crate::eval::{Evaluation, Input, Over};
use crate::value::{Map, Value};
use crate::{Result, codec, operators};

/// The fields that hold a window's first millisecond, the one after its last, and whether it lacks inputs.
pub(crate) const CLOSING_FIELDS: [&str; 3] = ["window_start", "window_end", "window_incomplete"];

/// Most state of one rule, about in bytes, unless it says otherwise.
pub(crate) const STATE_BYTES_DEFAULT: usize = 64 << 20;

/// Shortest step, in milliseconds.
const STEP_MIN: u64 = 100;
/// Most steps in one window.
const PANES_MAX: u64 = 60;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Aggregate {
    Count,
    Sum,
    Avg,
    Min,
    Max,
    Last,
    /// The value for the last input, even if that is undefined.
    OfLastInput,
}

/// `GROUP BY … HAVING …`, and the fields that need aggregates.
#[derive(Debug)]
pub(crate) struct Window {
    pub(crate) length: u64,
    pub(crate) step: u64,
    /// An input's own time; `None` for the node's clock.
    pub(crate) time: Option<Expr>,
    pub(crate) lateness: u64,
    pub(crate) bytes_max: usize,
    pub(crate) keys: Vec<Expr>,
    pub(crate) aggregates: Aggregates,
    pub(crate) fields: Vec<Field>,
    pub(crate) having: Option<Expr>,
}

/// What one input adds.
pub(crate) struct Sample {
    key: Vec<u8>,
    /// Its own time, if the window has one.
    time: Option<u64>,
    summaries: Vec<Summary>,
}

/// How many values there were, and their sum, extreme or last one.
#[derive(Debug, Clone, Default)]
struct Summary(u64, Value);

/// The summaries of a span of time, and the other fields of its last input.
#[derive(Debug, Clone)]
pub(crate) struct Pane {
    end: u64,
    /// The time of its last input.
    at: u64,
    summaries: Vec<Summary>,
    row: Map,
}

/// Which windows close.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Closing {
    /// Those that have ended.
    Due,
    /// Also the others, as incomplete: the node may never run again.
    All,
}

/// A closed window that gives no row.
pub(crate) struct FailedWindow {
    pub(crate) cause: String,
    /// What is known of it.
    pub(crate) fields: Map,
}

impl Aggregate {
    pub(crate) fn named(name: &str) -> Option<Self> {
        use Aggregate::{Avg, Count, Last, Max, Min, Sum};
        let all = [
            ("count", Count),
            ("sum", Sum),
            ("avg", Avg),
            ("min", Min),
            ("max", Max),
            ("last", Last),
        ];
        all.into_iter().find(|(it, _)| it.eq_ignore_ascii_case(name)).map(|(_, kind)| kind)
    }

    fn merge(self, Summary(count, old): Summary, Summary(more, new): Summary) -> Summary {
        let value = match self {
            _ if count == 0 => new,
            _ if more == 0 => old,
            Self::Sum | Self::Avg => {
                operators::apply(Operator::Add, &old, &new, &mut 0).unwrap_or_default()
            }
            Self::Min => extreme(old, new, Ordering::Less),
            Self::Max => extreme(old, new, Ordering::Greater),
            Self::Count | Self::Last | Self::OfLastInput => new,
        };
        Summary(count + more, value)
    }

    fn result(self, Summary(count, value): Summary) -> Value {
        match self {
            Self::Count => count.into(),
            Self::Avg => {
                value.float().and_then(|sum| Value::finite(sum / count as f64)).unwrap_or_default()
            }
            Self::Sum | Self::Min | Self::Max | Self::Last | Self::OfLastInput => value,
        }
    }
}

impl Window {
    pub(crate) fn check(&self) -> Result<()> {
        let fits = self.step >= STEP_MIN
            && self.length.is_multiple_of(self.step)
            && (1..=PANES_MAX).contains(&(self.length / self.step));
        let limits =
            || format!("a window is 1 to {PANES_MAX} whole steps of at least {STEP_MIN} ms");
        fits.then_some(()).ok_or_else(limits)
    }

    pub(crate) fn sample(
        &self,
        run: &mut Evaluation<'_>,
        row: &Map,
        input: &dyn Input,
    ) -> Result<Sample> {
        let key = |expr| {
            // 1 and 1.0 are one key.
            Ok(match run.value(expr, row, input)? {
                Value::Float(it) if it.fract() == 0.0 && it.abs() < 1e38 => Value::Int(it as i128),
                other => other,
            })
        };
        let key: Value = self.keys.iter().map(key).collect::<Result<_>>()?;
        let time =
            self.time.as_ref().map(|expr| millis(&run.value(expr, row, input)?)).transpose()?;
        let summaries =
            self.aggregates.iter().map(|(kind, expr)| match (kind, run.value(expr, row, input)?) {
                (Aggregate::OfLastInput, value) => Ok(Summary(1, value)),
                (_, Value::Undefined | Value::Null) => Ok(Summary::default()),
                (Aggregate::Count, _) => Ok(Summary(1, Value::Undefined)),
                (Aggregate::Sum | Aggregate::Avg, Value::Str(text)) => {
                    Value::number_of(&text).map(|number| Summary(1, number))
                }
                (Aggregate::Sum | Aggregate::Avg, value) => {
                    value.float().map(|_| Summary(1, value))
                }
                (
                    Aggregate::Min | Aggregate::Max,
                    Value::Bool(_) | Value::Array(_) | Value::Map(_),
                ) => Err("min and max take numbers or text".to_owned()),
                (_, value) => Ok(Summary(1, value)),
            });
        Ok(Sample {
            key: codec::to_msgpack(&key),
            time,
            summaries: summaries.collect::<Result<_>>()?,
        })
    }

    /// The row of a closed window, unless HAVING refuses it.
    pub(crate) fn row(
        &self,
        (Pane { end, summaries, mut row, .. }, is_incomplete): (Pane, bool),
        now: u64,
    ) -> std::result::Result<Option<Map>, FailedWindow> {
        let mut run = Evaluation::new(now, None);
        let has_overflowed =
            self.aggregates.iter().zip(&summaries).any(|((kind, _), Summary(count, sum))| {
                matches!(kind, Aggregate::Sum | Aggregate::Avg)
                    && *count > 0
                    && *sum == Value::Undefined
            });
        let results = self.aggregates.iter().zip(summaries);
        run.aggregates = results.map(|((kind, _), summary)| kind.result(summary)).collect();
        let values = [end.saturating_sub(self.length).into(), end.into(), is_incomplete.into()];
        let bounds: Map = CLOSING_FIELDS.map(Into::into).into_iter().zip(values).collect();
        let holds = (!has_overflowed)
            .then_some(())
            .ok_or_else(|| "a sum is out of range".to_owned())
            .and_then(|()| run.select(&self.fields, &bounds, &mut row))
            .and_then(|_| run.holds(self.having.as_ref(), &Over(&row, &bounds, &[])));
        match holds {
            Ok(holds) => Ok(holds.then_some(row)),
            Err(cause) => {
                row.extend(bounds);
                row.insert("aggregates".into(), run.aggregates.into_iter().collect());
                Err(FailedWindow { cause, fields: row })
            }
        }
    }

    fn merged(&self, earlier: Pane, later: Pane) -> Pane {
        let pairs = self.aggregates.iter().zip(earlier.summaries.into_iter().zip(later.summaries));
        let summaries = pairs.map(|((kind, _), (old, new))| kind.merge(old, new)).collect();
        Pane { summaries, ..later }
    }
}

/// Text that holds a number counts as that number, so that "120" is more than "95". Other text yields to numbers.
fn extreme(old: Value, new: Value, wanted: Ordering) -> Value {
    let number = |value: &Value| match value.bytes() {
        Ok(text) => Value::number_of(text).ok(),
        Err(_) => Some(value.clone()),
    };
    let is_better = match (number(&new), number(&old)) {
        (Some(new), Some(old)) => operators::order(&new, &old) == wanted,
        (None, None) => operators::order(&new, &old) == wanted,
        (new, _) => new.is_some(),
    };
    if is_better { new } else { old }
}

fn millis(time: &Value) -> Result<u64> {
    let millis = time.float().ok().filter(|it| (0.0..1e15).contains(it));
    millis.map(|it| it as u64).ok_or("time: expected milliseconds since 1970".to_owned())
}
