//! Messages as JSON. The field names are those of EMQX's API.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::BytesMut;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use verge_mqtt_proto::{
    Packet, PacketId, ProtocolVersion, Publish, PublishProperties, QoS, TopicName, UserProperties,
};

use crate::payload::Encoding;

/// A message.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub(in crate::admin) struct Message {
    #[schema(min_length = 1, example = "cmd/car-7/unlock")]
    pub(super) topic: String,
    #[serde(default)]
    payload: String,
    #[serde(default)]
    payload_encoding: Encoding,
    #[serde(default)]
    #[schema(maximum = 2)]
    pub(super) qos: u8,
    #[serde(default)]
    pub(super) retain: bool,
    #[serde(default)]
    pub(super) properties: Properties,
    /// They are refused, because a misspelt `payload` would remove a retained message.
    #[serde(flatten, skip_serializing)]
    #[schema(ignore)]
    unknown: BTreeMap<String, serde::de::IgnoredAny>,
}

/// The properties of MQTT 5.0.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
pub(super) struct Properties {
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(maximum = 1)]
    payload_format_indicator: Option<u8>,
    /// In seconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) message_expiry_interval: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) response_topic: Option<String>,
    /// Text. That of a received message is in base64 if it is not UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) correlation_data: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    content_type: Option<String>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) user_properties: BTreeMap<String, String>,
}

impl Message {
    pub(super) fn at_least_once(topic: &str, payload: &[u8]) -> Self {
        let (topic, payload, (properties, unknown)) =
            (topic.to_owned(), BASE64.encode(payload), <_>::default());
        Self {
            topic,
            payload,
            payload_encoding: Encoding::Base64,
            qos: 1,
            retain: false,
            properties,
            unknown,
        }
    }

    /// Its PUBLISH.
    ///
    /// # Errors
    /// The field that no PUBLISH can carry, and why.
    pub(super) fn encode(&self, packet_id: PacketId) -> Result<BytesMut, String> {
        // EMQX ignores `clientid` too.
        if let Some(name) = self.unknown.keys().find(|name| *name != "clientid") {
            return Err(format!("unknown field {name:?}"));
        }
        TopicName::parse(&self.topic).map_err(|error| format!("topic: {error}"))?;
        let qos = QoS::from_bits(self.qos).ok_or("qos: 0, 1 or 2")?;
        let payload = match self.payload_encoding {
            Encoding::Plain => self.payload.clone().into_bytes(),
            Encoding::Base64 => {
                BASE64.decode(&self.payload).map_err(|error| format!("payload: {error}"))?
            }
        };
        let given = &self.properties;
        if given.payload_format_indicator > Some(1) {
            return Err("payload_format_indicator: 0 or 1".to_owned());
        }
        let pairs: Vec<_> =
            given.user_properties.iter().map(|(name, it)| (&**name, &**it)).collect();
        let properties = PublishProperties {
            payload_format_indicator: given.payload_format_indicator.map(|it| it == 1),
            message_expiry_interval: given.message_expiry_interval,
            response_topic: given.response_topic.as_deref(),
            correlation_data: given.correlation_data.as_deref().map(str::as_bytes),
            content_type: given.content_type.as_deref(),
            user_properties: UserProperties::from_pairs(&pairs),
            ..PublishProperties::default()
        };
        let (topic, packet_id) = (&self.topic, (qos != QoS::AtMostOnce).then_some(packet_id));
        let publish = Publish {
            dup: false,
            qos,
            retain: self.retain,
            topic,
            packet_id,
            properties,
            payload: &payload,
        };
        let mut bytes = BytesMut::new();
        Packet::Publish(publish)
            .encode(ProtocolVersion::V5, &mut bytes)
            .map_err(|error| error.to_string())?;
        // What the shard would end the connection for, such as a NUL in a property.
        verge_mqtt_proto::decode(&bytes, ProtocolVersion::V5, &super::link::LIMITS)
            .map_err(|error| error.to_string())?;
        Ok(bytes)
    }
}

impl From<&Publish<'_>> for Message {
    fn from(publish: &Publish<'_>) -> Self {
        let (payload, payload_encoding) = Encoding::show(publish.payload, usize::MAX);
        let given = &publish.properties;
        let properties = Properties {
            payload_format_indicator: given.payload_format_indicator.map(u8::from),
            message_expiry_interval: given.message_expiry_interval,
            response_topic: given.response_topic.map(str::to_owned),
            correlation_data: given.correlation_data.map(|data| Encoding::show(data, usize::MAX).0),
            content_type: given.content_type.map(str::to_owned),
            user_properties: given
                .user_properties
                .iter()
                .map(|(name, it)| (name.into(), it.into()))
                .collect(),
        };
        let (topic, qos) = (publish.topic.to_owned(), publish.qos.bits());
        Self {
            topic,
            payload,
            payload_encoding,
            qos,
            retain: publish.retain,
            properties,
            unknown: BTreeMap::new(),
        }
    }
}
