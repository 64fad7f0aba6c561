//! What calls a function, and what it may do.

use std::ops::RangeInclusive;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use verge_mqtt_proto::TopicFilter;
use verge_rules::action::check_name;
use verge_rules::{Destination, Event};

use crate::Result;
use crate::activity::Activity;

/// Most filters in `on`, and in `publish`.
const FILTERS_MAX: usize = 16;
const SINKS_MAX: usize = 4;
const CONFIG_BYTES_MAX: usize = 4 << 10;
const EVERY_MS: RangeInclusive<u64> = 100..=86_400_000;

/// The settings of a function.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct FunctionSpec {
    /// The topic filters and `$events/…` topics that call it.
    pub on: Vec<String>,
    /// The period of its timer.
    pub every_ms: Option<u64>,
    /// The topic filters within which it may publish.
    pub publish: Vec<String>,
    /// The sinks that it may write to.
    pub sinks: Vec<String>,
    /// The roles of the nodes that run it; all if empty.
    pub roles: Vec<String>,
    /// The regions of the nodes that run it; all if empty.
    pub regions: Vec<String>,
    /// Text that it can read.
    pub config: String,
}

impl FunctionSpec {
    /// Whether a node of this role and region runs it.
    #[must_use]
    pub fn applies_to(&self, role: &str, region: &str) -> bool {
        let has = |list: &[String], name| list.is_empty() || list.iter().any(|it| it == name);
        has(&self.roles, role) && has(&self.regions, region)
    }

    fn check_limits(&self) -> Result<()> {
        let sizes = [
            ("on", self.on.len(), FILTERS_MAX, "filters"),
            ("publish", self.publish.len(), FILTERS_MAX, "filters"),
            ("sinks", self.sinks.len(), SINKS_MAX, "sinks"),
            ("config", self.config.len(), CONFIG_BYTES_MAX, "bytes"),
        ];
        if let Some((key, _, most, unit)) = sizes.into_iter().find(|(_, size, most, _)| size > most)
        {
            return Err(format!("{key}: more than {most} {unit}"));
        }
        if self.every_ms.is_some_and(|period| !EVERY_MS.contains(&period)) {
            return Err("every_ms: a period is 100 ms to 24 h".to_owned());
        }
        match self.roles.iter().find(|it| !["rsu", "regional"].contains(&it.as_str())) {
            Some(role) => Err(format!("roles: expected rsu or regional, found {role:?}")),
            None => Ok(()),
        }
    }
}

/// Why a function is called.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Trigger {
    /// A message to one of its topics.
    Message,
    /// An event that it selects.
    Event,
    #[default]
    Timer,
    /// The action of a rule.
    Rule,
}

impl Trigger {
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Message => "message",
            Self::Event => "event",
            Self::Timer => "timer",
            Self::Rule => "rule",
        }
    }
}

/// The input of one call.
#[derive(Debug, Clone, Default)]
pub struct Call {
    /// Its cause.
    pub trigger: Trigger,
    /// The message's topic, the event's name or the rule's id.
    pub topic: String,
    /// The message's publisher or the event's client.
    pub client_id: String,
    /// The message's payload, or the event or row as JSON.
    pub payload: Bytes,
    /// The functions whose outputs led to it.
    pub callers: Vec<Arc<str>>,
}

/// A function whose settings were checked.
#[derive(Debug)]
pub struct Function {
    name: Arc<str>,
    spec: FunctionSpec,
    filters: Vec<TopicFilter>,
    event_bits: u32,
    may_publish: Vec<TopicFilter>,
    sinks: Vec<Destination>,
    activity: Arc<Activity>,
}

impl Function {
    /// Checks a function's settings. All its versions share one `activity`.
    ///
    /// # Errors
    /// The key that is invalid, and why.
    pub fn new(name: &str, spec: FunctionSpec, activity: Arc<Activity>) -> Result<Self> {
        check_name(name).map_err(|cause| format!("name: {cause}"))?;
        spec.check_limits()?;
        let (mut filters, mut event_bits) = (Vec::new(), 0);
        for text in &spec.on {
            match Event::matching(text).fold(0, |bits, event| bits | event.bit()) {
                0 if Event::is_topic(text) => return Err(format!("on: {text:?} names no event")),
                0 => filters.push(filter("on", text)?),
                bits => event_bits |= bits,
            }
        }
        let sink = |name: &String| {
            Destination::new(Destination::SINK, name).map_err(|cause| format!("sinks: {cause}"))
        };
        Ok(Self {
            name: name.into(),
            filters,
            event_bits,
            may_publish: spec
                .publish
                .iter()
                .map(|it| filter("publish", it))
                .collect::<Result<_>>()?,
            sinks: spec.sinks.iter().map(sink).collect::<Result<_>>()?,
            spec,
            activity,
        })
    }

    #[must_use]
    pub fn name(&self) -> &Arc<str> {
        &self.name
    }

    /// Its settings.
    #[must_use]
    pub fn spec(&self) -> &FunctionSpec {
        &self.spec
    }

    /// Its queue, counts and log.
    #[must_use]
    pub fn activity(&self) -> &Arc<Activity> {
        &self.activity
    }

    /// The sinks that it may write to.
    #[must_use]
    pub fn sinks(&self) -> &[Destination] {
        &self.sinks
    }

    /// Whether messages to a topic call it.
    #[must_use]
    pub fn takes_topic(&self, topic: &str) -> bool {
        self.filters.iter().any(|filter| filter.matches(topic))
    }

    /// The [bits](Event::bit) of the events that call it.
    #[must_use]
    pub fn event_bits(&self) -> u32 {
        self.event_bits
    }

    pub(crate) fn may_publish(&self, topic: &str) -> bool {
        self.may_publish.iter().any(|filter| filter.matches(topic))
    }
}

fn filter(key: &str, text: &str) -> Result<TopicFilter> {
    if text.starts_with('$') {
        return Err(format!("{key}: {text:?}: expected a topic filter without a $ prefix"));
    }
    TopicFilter::parse(text).map_err(|cause| format!("{key}: {text:?}: {cause}"))
}
