//! What a rule does with each row.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use verge_mqtt_proto::{QoS, TopicName};

use crate::query::Query;
use crate::template::Template;
use crate::topic::TopicTemplate;
use crate::value::Value;
use crate::{Result, codec};

/// Largest row that goes to a [`Destination`], and largest republished payload.
pub const ROW_BYTES_MAX: usize = 4 << 20;

/// Longest name of a rule or a destination.
const NAME_BYTES_MAX: usize = 48;

/// An action as it is configured.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "snake_case", deny_unknown_fields)]
pub enum ActionSpec {
    /// Publishes a message at this node.
    Republish(PublishSpec),
    /// Writes the row to the node's log.
    #[serde(alias = "console")]
    Log {},
    /// Sends the row to a sink of the cloud tier.
    Sink {
        /// The name in `[[sinks]]`.
        name: String,
    },
    /// Sends the row to an HTTP service.
    Webhook {
        /// The name in `[[webhooks]]`.
        name: String,
    },
    /// Publishes the row at another broker.
    Bridge {
        /// The name in `[[bridges]]`.
        name: String,
    },
    /// Calls a WebAssembly function with the row.
    Function {
        /// The name that it was deployed under.
        name: String,
    },
}

/// How a row becomes a message. Every field is a template, or a constant of its type.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PublishSpec {
    pub topic: String,
    /// The payload: `${payload}` by default, and the row as JSON if it is empty.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub payload: Option<String>,
    /// The QoS: `${qos}` by default, and 0 if that is undefined.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub qos: Option<serde_json::Value>,
    /// The RETAIN flag: `${retain}` by default, and false if that is undefined.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retain: Option<serde_json::Value>,
    /// The Message Expiry Interval in seconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expiry: Option<serde_json::Value>,
    /// A placeholder for a map of User Properties.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user_properties: Option<String>,
    /// Whether the message skips all rules.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub direct_dispatch: bool,
}

/// A compiled [`PublishSpec`].
#[derive(Debug, Clone)]
pub struct Publisher {
    topic: TopicTemplate,
    payload: Template,
    qos: Template,
    retain: Template,
    expiry: Template,
    user_properties: Template,
    skips_rules: bool,
    allows_dollar: bool,
}

/// A message that a row became.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Publication {
    pub topic: TopicName,
    pub payload: Bytes,
    pub qos: QoS,
    /// Its RETAIN flag.
    pub retain: bool,
    /// Its Message Expiry Interval.
    pub expiry_secs: Option<u32>,
    pub user_properties: Vec<(String, String)>,
    /// Whether rules do not see it.
    pub skips_rules: bool,
}

/// Where rows wait in the outbox: `sink:NAME`, `webhook:NAME` or `bridge:NAME`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Destination(Arc<str>);

/// What the broker must do for a rule.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Effect {
    /// Publish a message.
    Publish(Publication),
    /// Append a row, in MessagePack, to a destination's stream of the outbox.
    Append(Destination, Bytes),
    /// Log a row, in JSON.
    Log(String),
    /// Call the function of this name with a row, in JSON.
    Call(Arc<str>, Bytes),
}

/// An effect, and the fields of its row that are undefined.
#[derive(Debug)]
pub struct Planned {
    pub effect: Effect,
    /// A [bit](Self::bit_of) for each.
    pub undefined: u64,
}

impl Planned {
    /// The bit of a field, by its place in the row. Those from the 64th on share one.
    #[must_use]
    pub fn bit_of(place: usize) -> u64 {
        1 << place.min(63)
    }

    pub(crate) fn undefined_in(row: &crate::Map) -> u64 {
        let undefined = row.values().enumerate().filter(|(_, it)| matches!(it, Value::Undefined));
        undefined.fold(0, |bits, (place, _)| bits | Self::bit_of(place))
    }
}

#[derive(Debug)]
pub(crate) enum Action {
    Republish(Box<Publisher>),
    Log,
    Send(Destination),
    Call(Arc<str>),
}

/// Checks the name of a rule or a destination.
///
/// # Errors
/// It is empty, too long, or has other characters than letters, digits, `_` and `-`.
pub fn check_name(name: &str) -> Result<()> {
    let fits = (1..=NAME_BYTES_MAX).contains(&name.len())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_-".contains(&byte));
    fits.then_some(())
        .ok_or(format!("a name is 1 to {NAME_BYTES_MAX} letters, digits, '_' and '-'"))
}

impl Destination {
    /// The kind of the cloud tier's destinations.
    pub const SINK: &str = "sink";
    /// The kind of HTTP services.
    pub const WEBHOOK: &str = "webhook";
    /// The kind of other brokers.
    pub const BRIDGE: &str = "bridge";
    /// The kind of a rule, whose dead letters are the inputs for which it has failed. It has no stream.
    pub const RULE: &str = "rule";

    /// The destination of a kind and a name.
    ///
    /// # Errors
    /// As [`check_name`].
    pub fn new(kind: &str, name: &str) -> Result<Self> {
        check_name(name).map(|()| Self(format!("{kind}:{name}").into()))
    }

    /// Reads what [`Self::text`] gives.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let (kind, name) = text.split_once(':')?;
        Self::new(kind, name)
            .ok()
            .filter(|_| [Self::SINK, Self::WEBHOOK, Self::BRIDGE, Self::RULE].contains(&kind))
    }

    /// `KIND:NAME`
    #[must_use]
    pub fn text(&self) -> &Arc<str> {
        &self.0
    }

    /// Whether it is a sink of the cloud tier.
    #[must_use]
    pub fn is_sink(&self) -> bool {
        self.0.starts_with(Self::SINK)
    }

    /// The rule's id, if it is of that kind.
    #[must_use]
    pub fn rule(&self) -> Option<&str> {
        self.0.strip_prefix(Self::RULE)?.strip_prefix(':')
    }

    /// Its stream of the outbox, which is stored and must never change: FNV-1a of its text, folded
    /// into 1 to 65,535. Stream 0 is that of `uplink.select`.
    #[must_use]
    pub fn stream(&self) -> u16 {
        let mix = |hash: u32, byte: u8| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193);
        (self.0.bytes().fold(0x811c_9dc5, mix) % 65_535 + 1) as u16
    }
}

impl fmt::Display for Destination {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl Action {
    pub(crate) fn compile(spec: &ActionSpec, query: &Query) -> Result<Self> {
        let send = |kind, name| {
            Destination::new(kind, name).map(Self::Send).map_err(|it| format!("name: {it}"))
        };
        match spec {
            ActionSpec::Republish(spec) => {
                let mut publisher = Publisher::compile(spec)?;
                publisher.topic.aliases = query.aliases_of_names();
                Ok(Self::Republish(Box::new(publisher)))
            }
            ActionSpec::Log {} => Ok(Self::Log),
            ActionSpec::Sink { name } => send(Destination::SINK, name),
            ActionSpec::Webhook { name } => send(Destination::WEBHOOK, name),
            ActionSpec::Bridge { name } => send(Destination::BRIDGE, name),
            ActionSpec::Function { name } => match check_name(name) {
                Ok(()) => Ok(Self::Call(name.as_str().into())),
                Err(cause) => Err(format!("name: {cause}")),
            },
        }
    }

    pub(crate) fn effect(&self, row: &Value) -> Result<Effect> {
        match self {
            Self::Republish(publisher) => publisher.publication(row).map(Effect::Publish),
            Self::Log => Ok(Effect::Log(String::from_utf8_lossy(&row.text()).into_owned())),
            Self::Call(name) => Ok(Effect::Call(Arc::clone(name), bounded(row.text())?)),
            Self::Send(to) => {
                Ok(Effect::Append(to.clone(), bounded(codec::to_msgpack(row).into())?))
            }
        }
    }
}

fn bounded(bytes: Bytes) -> Result<Bytes> {
    Some(bytes)
        .filter(|it| it.len() <= ROW_BYTES_MAX)
        .ok_or_else(|| format!("more than {ROW_BYTES_MAX} bytes"))
}

impl Publisher {
    /// Parses the templates.
    ///
    /// # Errors
    /// The key that is invalid, and why.
    pub fn compile(spec: &PublishSpec) -> Result<Self> {
        Self::parse(spec, false)
    }

    /// The same for a bridge, whose topics may begin with `$`.
    ///
    /// # Errors
    /// The key that is invalid, and why.
    pub fn compile_for_bridge(spec: &PublishSpec) -> Result<Self> {
        Self::parse(spec, true)
    }

    fn parse(spec: &PublishSpec, allows_dollar: bool) -> Result<Self> {
        let template = |key, text: &str| Template::parse(text).map_err(|it| format!("{key}: {it}"));
        let scalar = |key, value: &Option<serde_json::Value>, default| match value {
            Some(serde_json::Value::String(text)) => template(key, text),
            Some(constant) => template(key, &constant.to_string()),
            None => template(key, default),
        };
        let payload = spec.payload.as_deref().unwrap_or("${payload}");
        let this = Self {
            topic: TopicTemplate::parse(&spec.topic).map_err(|cause| format!("topic: {cause}"))?,
            payload: template("payload", if payload.is_empty() { "${.}" } else { payload })?,
            qos: scalar("qos", &spec.qos, "${qos}")?,
            retain: scalar("retain", &spec.retain, "${retain}")?,
            expiry: scalar("expiry", &spec.expiry, "")?,
            user_properties: template(
                "user_properties",
                spec.user_properties.as_deref().unwrap_or(""),
            )?,
            skips_rules: spec.direct_dispatch,
            allows_dollar,
        };
        // With every placeholder undefined, only the constant parts can be wrong.
        this.publication(&Value::Undefined).map(|_| this)
    }

    /// The message for a row.
    ///
    /// # Errors
    /// The key whose value is invalid.
    pub fn publication(&self, row: &Value) -> Result<Publication> {
        let given = |template: &Template| -> Result<Option<String>> {
            let text = match template.value(row)? {
                Value::Undefined | Value::Null => Bytes::new(),
                value => value.text(),
            };
            Ok(Some(String::from_utf8_lossy(&text).into_owned()).filter(|it| !it.is_empty()))
        };
        let topic = Value::Str(self.topic.render(row)?);
        let topic = topic.str().and_then(|it| TopicName::parse(it).map_err(|it| it.to_string()));
        let expiry = given(&self.expiry)?.map(|secs| secs.parse()).transpose();
        Ok(Publication {
            topic: match topic {
                Ok(topic) if topic.as_str().starts_with('$') && !self.allows_dollar => {
                    return Err("topic: it begins with $".into());
                }
                topic => topic.map_err(|cause| format!("topic: {cause}"))?,
            },
            // A copy, because a slice would keep its whole input in a queue.
            payload: Bytes::copy_from_slice(&bounded(self.payload.value(row)?.text())?),
            qos: match given(&self.qos)?.as_deref() {
                None | Some("0") => QoS::AtMostOnce,
                Some("1") => QoS::AtLeastOnce,
                Some("2") => QoS::ExactlyOnce,
                Some(_) => return Err("qos: expected 0, 1 or 2".to_owned()),
            },
            retain: match given(&self.retain)?.as_deref() {
                None | Some("false" | "0") => false,
                Some("true" | "1") => true,
                Some(_) => return Err("retain: expected true or false".to_owned()),
            },
            expiry_secs: expiry.map_err(|_| "expiry: expected a whole number of seconds")?,
            user_properties: self.properties(row)?,
            skips_rules: self.skips_rules,
        })
    }

    fn properties(&self, row: &Value) -> Result<Vec<(String, String)>> {
        let text = |bytes: &[u8]| {
            let text = codec::printable(bytes).into_owned();
            let fits = text.len() <= u16::MAX.into() && !text.contains('\0');
            fits.then_some(text).ok_or("user_properties: a text is too long or has NUL".to_owned())
        };
        let map = self.user_properties.value(row)?.map().unwrap_or_default();
        map.iter().map(|(key, value)| Ok((text(key)?, text(&value.text())?))).collect()
    }
}
