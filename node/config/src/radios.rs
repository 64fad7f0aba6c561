//! `[[radios]]`, and the tiles of `[[topics]]`.

use std::fmt;
use std::net::SocketAddr;
use std::str::FromStr;

use serde::{Deserialize, Deserializer, Serialize};
use verge_broker_types::filter::{Prefixed, Within};
use verge_model::feature::MissingFeature;
use verge_model::template;
use verge_mqtt_proto::{TopicFilter, TopicName};
use verge_v2x::tile::GEOHASH_LEVELS_MAX;

use crate::check::wrong;
use crate::keys::section;
use crate::text::{Network, Text};
use crate::{Config, ConfigError};

const RADIOS_MAX: usize = 8;
const SENDS_MAX: usize = 32;
const SKIP_BYTES_MAX: usize = 256;
const RATE_MAX: u32 = 1_000_000;
const PAYLOAD_BYTES_MAX: usize = 4_096;

/// Longest name, and longest value of a line of an immediate forward.
const TEXT_BYTES_MAX: usize = 64;

section! {
    /// `[[radios]]`
    RadioSection {
        /// it publishes and subscribes as the client radio:NAME
        name: String => required,
        /// UDP address that the radio sends to
        listen: Option<SocketAddr>,
        /// addresses or networks whose datagrams are taken
        from: Vec<Text<Network>>,
        /// size of the radio's header before each message
        skip_bytes: usize,
        /// topic of its messages, with ${type}, ${station} and ${geohash:N}
        topic: Option<Text<RadioTopic>>,
        /// maximum datagrams a second
        rate_max: u32 = 5_000,
        /// its DENMs raise warnings without a valid signature; for a radio that verifies
        trust_warnings: bool,
        /// what the radio is sent: tables with filter, to and format
        send: Vec<SendSection>,
    }
}

/// `[[radios.send]]`
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SendSection {
    /// The messages.
    pub filter: String,
    /// Where the radio takes them.
    pub to: SocketAddr,
    /// What a datagram holds.
    #[serde(default)]
    pub format: SendFormat,
    /// `Type`
    #[serde(default, rename = "type")]
    pub kind: String,
    /// `PSID`
    #[serde(default)]
    pub psid: String,
    /// `TxChannel`
    #[serde(default, deserialize_with = "text_or_number")]
    pub channel: String,
    /// `Priority`
    #[serde(default = "constant::<7, _>")]
    pub priority: u32,
    /// `TxMode`
    #[serde(default)]
    pub mode: TxMode,
    /// `Signature`
    #[serde(default)]
    pub sign: bool,
    /// Whether it includes what radios have received.
    #[serde(default)]
    pub relay: bool,
    /// The largest message.
    #[serde(default = "constant::<1_400, _>")]
    pub payload_bytes_max: usize,
    /// Most messages a second.
    #[serde(default = "constant::<100, _>")]
    pub rate_max: u32,
}

/// `radios.send.format`
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum SendFormat {
    /// The payload.
    #[default]
    #[serde(alias = "RAW")]
    Raw,
    /// The immediate forward of USDOT's RSU specification 4.1.
    #[serde(alias = "IFM")]
    Ifm,
}

/// `radios.send.mode`
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum TxMode {
    /// The radio stays on the channel.
    #[default]
    #[serde(alias = "cont")]
    Cont,
    /// It alternates with the control channel.
    #[serde(alias = "alt")]
    Alt,
}

fn constant<const VALUE: u16, T: From<u16>>() -> T {
    VALUE.into()
}

fn text_or_number<'de, D: Deserializer<'de>>(from: D) -> Result<String, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged, expecting = "channel: expected a text or a number")]
    enum Written {
        Text(String),
        Number(u32),
    }
    Ok(match Written::deserialize(from)? {
        Written::Text(text) => text,
        Written::Number(number) => number.to_string(),
    })
}

/// `radios.topic`
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RadioTopic {
    text: String,
    parts: Vec<TopicPart>,
}

/// A piece of a [`RadioTopic`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TopicPart {
    /// As it is written.
    Text(String),
    /// `${type}`
    Type,
    /// `${station}`
    Station,
    /// `${geohash:LEVELS}`
    Geohash(usize),
}

/// Why a text is no [`RadioTopic`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum RadioTopicError {
    /// It has an unknown placeholder.
    #[error("the placeholders are ${{type}}, ${{station}} and ${{geohash:N}} with N from 1 to 12")]
    Placeholder,
    /// No client could publish there.
    #[error("expected a topic of 1 to 512 bytes without wildcards, that does not begin with $")]
    Topic,
}

impl RadioTopic {
    /// In their order.
    #[must_use]
    pub fn parts(&self) -> &[TopicPart] {
        &self.parts
    }

    /// Whether it needs the position of a message.
    #[must_use]
    pub(crate) fn has_geohash(&self) -> bool {
        self.parts.iter().any(|it| matches!(it, TopicPart::Geohash(_)))
    }
}

impl FromStr for RadioTopic {
    type Err = RadioTopicError;

    fn from_str(text: &str) -> Result<Self, RadioTopicError> {
        let mut parts = Vec::new();
        for piece in template::split(text) {
            let (literal, name) = piece.map_err(|_| RadioTopicError::Placeholder)?;
            parts.extend((!literal.is_empty()).then(|| TopicPart::Text(literal.to_owned())));
            let levels = |name: &str| name.strip_prefix("geohash:")?.trim().parse().ok();
            parts.push(match name.map(str::trim) {
                None => continue,
                Some("type") => TopicPart::Type,
                Some("station") => TopicPart::Station,
                Some(other) => match levels(other) {
                    Some(levels @ 1..=GEOHASH_LEVELS_MAX) => TopicPart::Geohash(levels),
                    Some(_) | None => return Err(RadioTopicError::Placeholder),
                },
            });
        }
        let is_reserved = matches!(parts.first(), Some(TopicPart::Text(it)) if it.starts_with('$'));
        let is_topic = !is_reserved && text.len() <= 512 && TopicName::parse(text).is_ok();
        is_topic.then(|| Self { text: text.to_owned(), parts }).ok_or(RadioTopicError::Topic)
    }
}

impl fmt::Display for RadioTopic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

/// The key that is wrong, and why.
type Fault = (&'static str, String);

fn require(holds: bool, key: &'static str, cause: impl fmt::Display) -> Result<(), Fault> {
    if holds { Ok(()) } else { Err((key, cause.to_string())) }
}

impl RadioSection {
    #[must_use]
    pub fn client_id(&self) -> String {
        format!("radio:{}", self.name)
    }

    fn check(&self, earlier: &[Self], config: &Config) -> Result<(), Fault> {
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
        require(
            (1..=TEXT_BYTES_MAX).contains(&self.name.len()) && self.name.bytes().all(is_plain),
            "name",
            format_args!("1 to {TEXT_BYTES_MAX} letters, digits, '-', '_' and '.'"),
        )?;
        require(earlier.iter().all(|it| it.name != self.name), "name", "another radio has it")?;
        require(self.send.len() <= SENDS_MAX, "send", format_args!("at most {SENDS_MAX} entries"))?;
        let Some(listen) = self.listen else {
            let only_sends = !self.send.is_empty() && self.topic.is_none() && self.from.is_empty();
            return require(only_sends, "listen", "name the address that the radio sends to");
        };
        require(verge_v2x::READS_UPER, "listen", MissingFeature::new("etsi"))?;
        require(listen.port() > 0, "listen", "the port must be between 1 and 65535")?;
        require(
            earlier.iter().all(|it| it.listen != self.listen),
            "listen",
            "another radio has it",
        )?;
        require(
            !self.from.is_empty(),
            "from",
            "name the radio's address, since UDP proves no sender",
        )?;
        require(
            self.topic.is_some(),
            "topic",
            "name one, such as \"road/v2x/${type}/${station}\"",
        )?;
        require(
            config.node.position.is_some() || self.topic.iter().all(|it| !it.0.has_geohash()),
            "topic",
            "${geohash:N} needs node.position, for messages without a position",
        )?;
        require(
            self.skip_bytes <= SKIP_BYTES_MAX,
            "skip_bytes",
            format_args!("at most {SKIP_BYTES_MAX}"),
        )?;
        require(
            (1..=RATE_MAX).contains(&self.rate_max),
            "rate_max",
            format_args!("1 to {RATE_MAX}"),
        )
    }
}

impl SendSection {
    fn check(&self, config: &Config) -> Result<(), Fault> {
        TopicFilter::parse(&self.filter).map_err(|cause| ("filter", cause.to_string()))?;
        let is_near = matches!(Prefixed::of(&self.filter).within, Within::Near(_));
        require(!is_near || config.node.position.is_some(), "filter", "$near needs node.position")?;
        let is_address = self.to.port() > 0 && !self.to.ip().is_unspecified();
        require(is_address, "to", "name the radio's address and port")?;
        for (key, text) in [("type", &self.kind), ("psid", &self.psid), ("channel", &self.channel)]
        {
            match self.format {
                SendFormat::Raw => require(text.is_empty(), key, "it needs format = \"ifm\"")?,
                SendFormat::Ifm => require(
                    (1..=TEXT_BYTES_MAX).contains(&text.len())
                        && text.bytes().all(|it| it.is_ascii_graphic() || it == b' '),
                    key,
                    format_args!(
                        "format \"ifm\" needs 1 to {TEXT_BYTES_MAX} ASCII characters without line breaks"
                    ),
                )?,
            }
        }
        require(self.format == SendFormat::Ifm || !self.sign, "sign", "it needs format = \"ifm\"")?;
        require(self.priority <= 7, "priority", "0 to 7")?;
        require(
            (1..=PAYLOAD_BYTES_MAX).contains(&self.payload_bytes_max),
            "payload_bytes_max",
            format_args!("1 to {PAYLOAD_BYTES_MAX}"),
        )?;
        require(
            (1..=RATE_MAX).contains(&self.rate_max),
            "rate_max",
            format_args!("1 to {RATE_MAX}"),
        )
    }
}

pub(crate) fn check(radios: &[RadioSection], config: &Config) -> Result<(), ConfigError> {
    if radios.len() > RADIOS_MAX {
        return wrong(format!("radios: {} entries, at most {RADIOS_MAX}", radios.len()));
    }
    for (index, radio) in radios.iter().enumerate() {
        if let Err((key, cause)) = radio.check(&radios[..index], config) {
            return wrong(format!("radios[{index}].{key}: {cause}"));
        }
        for (place, send) in radio.send.iter().enumerate() {
            if let Err((key, cause)) = send.check(config) {
                return wrong(format!("radios[{index}].send[{place}].{key}: {cause}"));
            }
        }
    }
    Ok(())
}
