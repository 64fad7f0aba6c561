//! Tumbling and sliding windows per key.
//!
//! Time is the node's wall clock, cut into *panes* of one step. A key keeps one summary per pane,
//! so its state does not grow with the number of messages. A window merges its panes when it ends.

use std::collections::{BTreeMap, VecDeque};

use crate::ast::{Aggregates, Expr, Field, Operator};
use crate::eval::{Evaluation, Input, Over};
use crate::value::{Map, Value};
use crate::{Result, codec, operators};

/// The fields that hold a window's first millisecond, and the one after its last.
pub(crate) const BOUNDS: [&str; 2] = ["window_start", "window_end"];

/// Shortest step, in milliseconds.
const STEP_MIN: u64 = 100;
/// Most steps in one window.
const PANES_MAX: u64 = 60;
/// Most keys of one rule.
const KEYS_MAX: usize = 10_000;
/// Most state of one rule, about in bytes.
const STATE_BYTES_MAX: usize = 16 << 20;
/// What a pane costs beside its values.
const PANE_BYTES: usize = 256;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Aggregate {
    Count,
    Sum,
    Avg,
    Min,
    Max,
    Last,
}

/// `GROUP BY … HAVING …`, and the fields that need aggregates.
#[derive(Debug)]
pub(crate) struct Window {
    pub(crate) length: u64,
    pub(crate) step: u64,
    pub(crate) keys: Vec<Expr>,
    pub(crate) aggregates: Aggregates,
    pub(crate) fields: Vec<Field>,
    pub(crate) having: Option<Expr>,
}

/// What one input adds: its key, and a summary for each aggregate.
pub(crate) struct Sample(Vec<u8>, Vec<Summary>);

/// How many values there were, and their sum, extreme or last one.
#[derive(Debug, Clone, Default)]
struct Summary(u64, Value);

/// The summaries of a span of time, and the other fields of its last input.
#[derive(Debug, Clone)]
pub(crate) struct Pane {
    end: u64,
    summaries: Vec<Summary>,
    row: Map,
    bytes: usize,
}

/// The open panes of one rule.
#[derive(Debug, Default)]
pub(crate) struct Groups {
    panes: BTreeMap<Vec<u8>, VecDeque<Pane>>,
    bytes: usize,
    /// The end of the last window that was closed.
    closed: u64,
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
            Self::Min => std::cmp::min_by(old, new, operators::order),
            Self::Max => std::cmp::max_by(old, new, operators::order),
            Self::Count | Self::Last => new,
        };
        Summary(count + more, value)
    }

    fn result(self, Summary(count, value): Summary) -> Value {
        match self {
            Self::Count => count.into(),
            Self::Avg => {
                value.float().and_then(|sum| Value::finite(sum / count as f64)).unwrap_or_default()
            }
            Self::Sum | Self::Min | Self::Max | Self::Last => value,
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
        let key: Value =
            self.keys.iter().map(|key| run.value(key, row, input)).collect::<Result<_>>()?;
        let summaries =
            self.aggregates.iter().map(|(kind, expr)| match (kind, run.value(expr, row, input)?) {
                (_, Value::Undefined | Value::Null) => Ok(Summary::default()),
                (Aggregate::Count, _) => Ok(Summary(1, Value::Undefined)),
                (Aggregate::Sum | Aggregate::Avg, value) => {
                    value.float().map(|_| Summary(1, value))
                }
                (_, value) => Ok(Summary(1, value)),
            });
        Ok(Sample(codec::to_msgpack(&key), summaries.collect::<Result<_>>()?))
    }

    /// The row of a closed window, unless HAVING refuses it.
    pub(crate) fn row(
        &self,
        Pane { end, summaries, mut row, .. }: Pane,
        now: u64,
    ) -> Result<Option<Map>> {
        let mut run = Evaluation::new(now, None);
        let results = self.aggregates.iter().zip(summaries);
        run.aggregates = results.map(|((kind, _), summary)| kind.result(summary)).collect();
        let bounds = BOUNDS.into_iter().zip([end.saturating_sub(self.length), end]);
        let bounds: Map = bounds.map(|(name, time)| (name.into(), time.into())).collect();
        run.select(&self.fields, &bounds, &mut row)?;
        Ok(run.holds(self.having.as_ref(), &Over(&row, &bounds))?.then_some(row))
    }

    fn merged(&self, earlier: Pane, later: Pane) -> Pane {
        let pairs = self.aggregates.iter().zip(earlier.summaries.into_iter().zip(later.summaries));
        let summaries = pairs.map(|((kind, _), (old, new))| kind.merge(old, new)).collect();
        Pane { summaries, ..later }
    }
}

impl Groups {
    pub(crate) fn add(
        &mut self,
        window: &Window,
        Sample(key, summaries): Sample,
        row: Map,
        now: u64,
    ) -> Result<()> {
        // After the clock was set back, input goes to the first window that is still open.
        let end = (now.max(self.closed) / window.step + 1) * window.step;
        let mut pane = Pane { end, summaries, row, bytes: 0 };
        let last = self.panes.get(&key).and_then(VecDeque::back).filter(|last| last.end >= end);
        let replaced = last.map(|last| last.bytes);
        if let Some(last) = last {
            pane = Pane { end: last.end, ..window.merged(last.clone(), pane) };
        }
        let room = STATE_BYTES_MAX - self.bytes + replaced.unwrap_or(0);
        let mut left = room.saturating_sub(PANE_BYTES + key.len());
        let mut values = pane.row.values().chain(pane.summaries.iter().map(|it| &it.1));
        let has_place = self.panes.len() < KEYS_MAX || self.panes.contains_key(&key);
        if !has_place || values.any(|value| value.weigh(&mut left).is_err()) || left == 0 {
            return Err(format!("the windows have {KEYS_MAX} keys or {STATE_BYTES_MAX} bytes"));
        }
        (pane.bytes, self.bytes) = (room - left, STATE_BYTES_MAX - left);
        let panes = self.panes.entry(key).or_default();
        replaced.and_then(|_| panes.pop_back());
        panes.push_back(pane);
        Ok(())
    }

    /// Returns each window that has ended at `now` and is not empty, merged into one pane.
    pub(crate) fn close(&mut self, window: &Window, now: u64) -> Vec<Pane> {
        let (mut closed, upto) = (Vec::new(), now / window.step * window.step);
        for panes in self.panes.values_mut() {
            let mut end = self.closed;
            while let Some(first) = panes.front() {
                end = first.end.max(end + window.step);
                if end > upto {
                    break;
                }
                let within = panes.iter().take_while(|pane| pane.end <= end).cloned();
                let whole = within.reduce(|earlier, later| window.merged(earlier, later));
                closed.extend(whole.map(|whole| Pane { end, ..whole }));
                let is_spent = |pane: &mut Pane| pane.end + window.length <= end + window.step;
                self.bytes -= panes.pop_front_if(is_spent).map_or(0, |pane| pane.bytes);
            }
        }
        self.panes.retain(|_, panes| !panes.is_empty());
        self.closed = self.closed.max(upto);
        closed
    }
}
