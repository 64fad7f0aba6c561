//! Rules: a statement with its actions and its counters, and the set of them at a node.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::Result;
use crate::action::{Action, ActionSpec, Destination, Effect, Planned, check_name};
use crate::eval::Input;
use crate::query::Query;
use crate::schema::Schemas;
use crate::value::{Map, Value};
use crate::window::journal::Entry;
use crate::window::{Closing, FailedWindow};

/// Most rules of a node.
pub const RULES_MAX: usize = 1_000;
/// Most actions of a rule.
const ACTIONS_MAX: usize = 16;
/// Most destinations that the rules of a node send to.
pub const DESTINATIONS_MAX: usize = 64;
/// Most characters of an error that are kept.
const ERROR_CHARS_MAX: usize = 256;
/// Most bytes that the actions of a rule make for one input.
const EFFECT_BYTES_MAX: usize = 32 << 20;

/// Most failed inputs of a rule that become dead letters in a minute.
pub const LETTERS_PER_MINUTE_MAX: u64 = 60;

/// A rule as it is configured.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RuleSpec {
    /// Its name.
    #[serde(default)]
    pub id: String,
    /// Its statement.
    pub sql: String,
    /// What it does with each row.
    #[serde(default)]
    pub actions: Vec<ActionSpec>,
    /// Whether it runs.
    #[serde(default = "yes", alias = "enabled")]
    pub enable: bool,
    /// A note for operators.
    #[serde(default)]
    pub description: String,
    /// The roles of the nodes that run it; all if empty.
    #[serde(default)]
    pub roles: Vec<String>,
    /// The regions of the nodes that run it; all if empty.
    #[serde(default)]
    pub regions: Vec<String>,
}

const fn yes() -> bool {
    true
}

impl RuleSpec {
    /// Whether a node of this role and region runs it.
    #[must_use]
    pub fn applies_to(&self, role: &str, region: &str) -> bool {
        let has = |list: &[String], name| list.is_empty() || list.iter().any(|it| it == name);
        self.enable && has(&self.roles, role) && has(&self.regions, region)
    }

    /// Filters that cover the topics to which it republishes.
    pub fn republished_filters(&self) -> impl Iterator<Item = String> {
        self.actions.iter().filter_map(|action| match action {
            ActionSpec::Republish(spec) => {
                crate::topic::TopicTemplate::parse(&spec.topic).ok().map(|topic| topic.filter())
            }
            _ => None,
        })
    }
}

/// What a rule has counted at this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Count {
    /// Inputs that FROM selected.
    Matched,
    /// Of those, the ones that WHERE let through.
    Passed,
    /// Of those, the ones that WHERE refused.
    NoResult,
    /// Inputs and windows for which the statement failed.
    Failed,
    /// Actions that were carried out.
    ActionsSucceeded,
    /// Actions that failed.
    ActionsFailed,
}

impl Count {
    /// All counts, with their names in the API and in metrics.
    pub const ALL: [(Self, &str); 6] = [
        (Self::Matched, "matched"),
        (Self::Passed, "passed"),
        (Self::NoResult, "no_result"),
        (Self::Failed, "failed"),
        (Self::ActionsSucceeded, "actions_succeeded"),
        (Self::ActionsFailed, "actions_failed"),
    ];
}

/// What the broker must do for one input.
#[derive(Debug, Default)]
pub struct Work {
    /// The effects of its rows.
    pub effects: Vec<Planned>,
    /// What must be stored of its windows, in the same commit.
    pub entries: Vec<Entry>,
    /// The first cause for which it has made fewer effects than it should.
    pub failure: Option<String>,
}

/// What the broker must do for one key of a window that closes.
#[derive(Debug)]
pub struct ClosedWindow {
    /// Its row, or what is known of it: the input of a dead letter.
    pub fields: Value,
    /// It has no entries.
    pub work: Work,
}

/// A compiled rule.
#[derive(Debug)]
pub struct Rule {
    spec: RuleSpec,
    query: Arc<Query>,
    actions: Vec<Action>,
    counts: [AtomicU64; Count::ALL.len()],
    /// Its time in milliseconds since 1970, and its text.
    last_error: Mutex<Option<(u64, String)>>,
    /// The minute of its last dead letter, and how many that has had.
    letters: Mutex<(u64, u64)>,
}

impl Rule {
    /// Compiles a rule.
    ///
    /// # Errors
    /// The key that is invalid, and why.
    pub fn compile(spec: RuleSpec, schemas: &Schemas) -> Result<Self> {
        check_name(&spec.id).map_err(|cause| format!("id: {cause}"))?;
        if let Some(role) = spec.roles.iter().find(|it| !["rsu", "regional"].contains(&it.as_str()))
        {
            return Err(format!("roles: expected rsu or regional, found {role:?}"));
        }
        if spec.actions.len() > ACTIONS_MAX {
            return Err(format!("actions: more than {ACTIONS_MAX}"));
        }
        let query = Query::compile(&spec.sql, schemas).map_err(|cause| format!("sql: {cause}"))?;
        let query = Arc::new(query);
        let actions = spec.actions.iter().enumerate().map(|(index, action)| {
            Action::compile(action, &query).map_err(|cause| format!("actions[{index}].{cause}"))
        });
        let actions = actions.collect::<Result<_>>()?;
        Ok(Self {
            spec,
            query,
            actions,
            counts: <_>::default(),
            last_error: Mutex::default(),
            letters: Mutex::default(),
        })
    }

    /// Continues the open windows of the rule that it replaces, if that has the same statement.
    #[must_use]
    pub fn following(self, earlier: &RuleSet) -> Self {
        let is_same =
            |rule: &&Arc<Self>| rule.spec.id == self.spec.id && rule.spec.sql == self.spec.sql;
        match earlier.rules.iter().find(is_same) {
            Some(rule) => Self { query: Arc::clone(&rule.query), ..self },
            None => self,
        }
    }

    /// What it was compiled from.
    #[must_use]
    pub fn spec(&self) -> &RuleSpec {
        &self.spec
    }

    /// Its statement.
    #[must_use]
    pub fn query(&self) -> &Query {
        &self.query
    }

    /// Where it sends rows.
    pub fn destinations(&self) -> impl Iterator<Item = &Destination> {
        self.actions.iter().filter_map(|it| if let Action::Send(to) = it { Some(to) } else { None })
    }

    /// Runs it for an input that its FROM selects. The caller reports each effect's outcome with
    /// [`Self::note_action`].
    #[must_use]
    pub fn run(&self, input: &dyn Input, now: u64) -> Vec<Effect> {
        self.plan(input, now).effects.into_iter().map(|planned| planned.effect).collect()
    }

    /// The same, with all else that the broker needs.
    #[must_use]
    pub fn plan(&self, input: &dyn Input, now: u64) -> Work {
        self.add(Count::Matched);
        let mut work = Work::default();
        match self.query.run_recording(&WithMetadata(&self.spec.id, input), now, &mut work.entries)
        {
            Ok(Some(rows)) => {
                self.add(Count::Passed);
                let mut bytes = 0;
                rows.into_iter()
                    .for_each(|row| _ = self.add_effects(row, now, &mut bytes, &mut work));
            }
            Ok(None) => self.add(Count::NoResult),
            Err(error) => {
                self.fail(Count::Failed, &error, now);
                work.failure = Some(error);
            }
        }
        work
    }

    /// The work for the windows that close at `now`. Adds to `entries` what must be stored with it.
    #[must_use]
    pub fn close_windows(
        &self,
        closing: Closing,
        now: u64,
        entries: &mut Vec<Entry>,
    ) -> Vec<ClosedWindow> {
        let mut bytes = 0;
        let plan = |row| {
            let mut work = Work::default();
            let fields = match row {
                Ok(row) => self.add_effects(row, now, &mut bytes, &mut work),
                Err(FailedWindow { cause, fields }) => {
                    self.fail(Count::Failed, &cause, now);
                    work.failure = Some(cause);
                    fields.into()
                }
            };
            ClosedWindow { fields, work }
        };
        self.query.close_recording(closing, now, entries).into_iter().map(plan).collect()
    }

    /// Whether an input that fails now is within the rate of its dead letters.
    pub fn takes_letter(&self, now: u64) -> bool {
        let (minute, count) = &mut *self.letters.lock();
        *count =
            if std::mem::replace(minute, now / 60_000) == now / 60_000 { *count + 1 } else { 1 };
        *count <= LETTERS_PER_MINUTE_MAX
    }

    /// Counts an effect that was carried out, or could not be.
    pub fn note_action(&self, outcome: Result<()>, now: u64) {
        match outcome {
            Ok(()) => self.add(Count::ActionsSucceeded),
            Err(error) => self.fail(Count::ActionsFailed, &error, now),
        }
    }

    /// One of its counts.
    #[must_use]
    pub fn count(&self, count: Count) -> u64 {
        self.counts[count as usize].load(Ordering::Relaxed)
    }

    /// The time and text of its last error.
    #[must_use]
    pub fn last_error(&self) -> Option<(u64, String)> {
        self.last_error.lock().clone()
    }

    /// `bytes` counts what the effects so far hold. Returns the row.
    fn add_effects(&self, row: Map, now: u64, bytes: &mut usize, work: &mut Work) -> Value {
        let (undefined, row) = (Planned::undefined_in(&row), Value::from(row));
        for (index, action) in self.actions.iter().enumerate() {
            let too_much = || Err(format!("actions made more than {EFFECT_BYTES_MAX} bytes"));
            match if *bytes > EFFECT_BYTES_MAX { too_much() } else { action.effect(&row) } {
                Ok(effect) => {
                    *bytes += match &effect {
                        Effect::Publish(message) => message.payload.len(),
                        Effect::Append(_, row) | Effect::Call(_, row) => row.len(),
                        Effect::Log(line) => line.len(),
                    };
                    work.effects.push(Planned { effect, undefined });
                }
                Err(error) => {
                    let error = format!("actions[{index}]: {error}");
                    work.failure.get_or_insert_with(|| error.clone());
                    self.note_action(Err(error), now);
                }
            }
        }
        row
    }

    fn add(&self, count: Count) {
        self.counts[count as usize].fetch_add(1, Ordering::Relaxed);
    }

    fn fail(&self, count: Count, error: &str, now: u64) {
        self.add(count);
        *self.last_error.lock() = Some((now, error.chars().take(ERROR_CHARS_MAX).collect()));
    }
}

/// An input with the field `metadata`, which names the rule.
struct WithMetadata<'a>(&'a str, &'a dyn Input);

impl Input for WithMetadata<'_> {
    fn get(&self, name: &[u8]) -> Value {
        if name == b"metadata" {
            Value::object([("rule_id", self.0.into())])
        } else {
            self.1.get(name)
        }
    }

    fn all(&self) -> Map {
        let mut all = self.1.all();
        all.insert("metadata".into(), self.get(b"metadata"));
        all
    }
}

/// The rules that a node runs.
#[derive(Debug, Clone, Default)]
pub struct RuleSet {
    rules: Vec<Arc<Rule>>,
    /// Rules that run no more, and may have open windows.
    ended: Vec<Arc<Rule>>,
    /// For each rule, the [bits](crate::Event::bit) of its events.
    events: Vec<u32>,
    streams: BTreeMap<u16, Destination>,
}

impl RuleSet {
    /// Adds a rule behind the others.
    ///
    /// # Errors
    /// Its id is taken, or a limit is reached. The set is unchanged then.
    pub fn push(&mut self, rule: Arc<Rule>) -> Result<()> {
        if self.rules.iter().any(|other| other.spec.id == rule.spec.id) {
            return Err("id: another rule has it".to_owned());
        }
        if self.rules.len() == RULES_MAX {
            return Err(format!("more than {RULES_MAX} rules"));
        }
        self.reserve(rule.destinations())?;
        self.events.push(rule.query.events().fold(0, |bits, event| bits | event.bit()));
        self.rules.push(rule);
        Ok(())
    }

    /// Takes over the open windows of an earlier set that no rule of this one continues.
    pub fn end(&mut self, earlier: &Self, now: u64) {
        earlier.ended.iter().chain(&earlier.rules).for_each(|rule| self.add_ended(rule, now));
    }

    /// The same for one rule.
    pub fn add_ended(&mut self, rule: &Arc<Rule>, now: u64) {
        match self.rules.iter().find(|new| new.spec.id == rule.spec.id) {
            Some(new) if Arc::ptr_eq(&new.query, &rule.query) => return,
            Some(new) => new.query.begin_after(&rule.query, now),
            None => {}
        }
        if rule.query.open_since().is_some() {
            // Its rows are stored also if their stream is not reserved.
            let _ = self.reserve(rule.destinations());
            self.ended.push(Arc::clone(rule));
        }
    }

    /// Each rule whose windows close, and which of them do.
    pub fn closing(&self, closing: Closing) -> impl Iterator<Item = (&Rule, Closing)> {
        let ended = self.ended.iter().map(|rule| (&**rule, Closing::All));
        ended.chain(self.rules.iter().map(move |rule| (&**rule, closing)))
    }

    /// Reserves the outbox streams of some destinations.
    ///
    /// # Errors
    /// Another destination has one of them, or there are too many. The set is unchanged then.
    pub fn reserve<'a>(&mut self, all: impl IntoIterator<Item = &'a Destination>) -> Result<()> {
        let mut streams = self.streams.clone();
        for to in all {
            if let Some(other) = streams.insert(to.stream(), to.clone()).filter(|it| it != to) {
                return Err(format!(
                    "{to} and {other} would share a stream of the outbox: rename one"
                ));
            }
        }
        if streams.len() > DESTINATIONS_MAX {
            return Err(format!("more than {DESTINATIONS_MAX} destinations"));
        }
        self.streams = streams;
        Ok(())
    }

    /// Whether any stream is reserved.
    #[must_use]
    pub fn has_destinations(&self) -> bool {
        !self.streams.is_empty()
    }

    /// The destination that has reserved a stream.
    #[must_use]
    pub fn destination(&self, stream: u16) -> Option<&Destination> {
        self.streams.get(&stream)
    }

    /// The reserved streams.
    pub fn streams(&self) -> impl Iterator<Item = u16> {
        self.streams.keys().copied()
    }

    /// The rules, in order.
    #[must_use]
    pub fn rules(&self) -> &[Arc<Rule>] {
        &self.rules
    }

    /// The rules that select messages to a topic.
    pub fn for_topic<'a>(&'a self, topic: &'a str) -> impl Iterator<Item = &'a Arc<Rule>> {
        self.rules.iter().filter(move |rule| rule.query.takes_topic(topic))
    }

    /// The rules that select an event.
    pub fn for_event(&self, event: crate::Event) -> impl Iterator<Item = &Arc<Rule>> {
        let all = self.rules.iter().zip(&self.events);
        all.filter(move |(_, bits)| *bits & event.bit() != 0).map(|(rule, _)| rule)
    }

    /// The bits of all events that a rule selects.
    #[must_use]
    pub fn event_bits(&self) -> u32 {
        self.events.iter().fold(0, |all, bits| all | bits)
    }

    /// When the next window closes after `now`, in milliseconds since 1970.
    #[must_use]
    pub fn next_window_end(&self, now: u64) -> Option<u64> {
        let ended = self.ended.iter().filter(|rule| rule.query.open_since().is_some());
        ended.chain(&self.rules).filter_map(|rule| rule.query.next_closing(now)).min()
    }
}
