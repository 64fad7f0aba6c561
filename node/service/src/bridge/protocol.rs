//! The MQTT of one bridge connection, without I/O.
//!
//! Unlike a [`verge_client::ClientSession`], it keeps no messages, since the outbox has them, and it
//! acknowledges a message only when it is told to.

use std::collections::HashMap;

use bytes::{Buf as _, Bytes, BytesMut};
use verge_client::SessionOptions;
use verge_mqtt_proto::{
    Ack, AckKind, Connack, Connect, ConnectProperties, DecodeError, DecodeLimits, Encode as _,
    EncodeError, OwnedPublishProperties, Packet, PacketId, PacketType, ProtocolVersion, Publish,
    PublishProperties, QoS, ReasonCode, Subscribe, SubscribeFilters, SubscriptionOptions,
    SubscriptionRequest, TopicFilter, Unsubscribe, UnsubscribeFilters, UserProperties, decode,
    packet_size,
};
use verge_rules::action::ROW_BYTES_MAX;

/// Most messages in flight, in each direction.
pub(super) const WINDOW: u16 = 256;

/// A larger PUBLISH is skipped without being kept in memory.
const PACKET_BYTES_MAX: usize = ROW_BYTES_MAX + (256 << 10);

/// The identifiers of the connection's one SUBSCRIBE and UNSUBSCRIBE. Messages use lower ones.
const SUBSCRIBE_ID: u16 = u16::MAX;
const UNSUBSCRIBE_ID: u16 = u16::MAX - 1;

/// A message that crosses a bridge.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Message {
    pub(super) topic: String,
    pub(super) payload: Bytes,
    pub(super) retain: bool,
    pub(super) expiry_secs: Option<u32>,
    pub(super) properties: OwnedPublishProperties,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Event {
    Accepted,
    /// The answer to the message of a row.
    Answered(u64, ReasonCode),
    /// A message and its QoS, or why it cannot be read.
    Received(Option<PacketId>, Result<(Message, QoS), String>),
    /// The filters that the broker has refused, by their places.
    Subscribed(Vec<(usize, ReasonCode)>),
    Unsubscribed,
    /// The broker has answered every PINGREQ.
    Alive,
}

/// Why a connection is of no further use.
#[derive(Debug, thiserror::Error)]
pub(super) enum Fault {
    #[error("the broker refuses the connection: {}", .0.name())]
    Refused(ReasonCode),
    #[error("the broker has disconnected: {}", .0.name())]
    Disconnected(ReasonCode),
    #[error("the broker has sent an unexpected {0:?}")]
    Unexpected(PacketType),
    #[error("the broker has sent a malformed packet: {0}")]
    Malformed(#[from] DecodeError),
    #[error("a packet cannot be encoded: {0}")]
    Unwritable(#[from] EncodeError),
}

/// What the broker has announced in its CONNACK.
#[derive(Debug, Clone, Copy)]
struct Limits {
    window: usize,
    packet_bytes_max: usize,
    has_qos1: bool,
    has_retain: bool,
}

#[derive(Debug)]
pub(super) struct Protocol {
    version: ProtocolVersion,
    limits: Option<Limits>,
    pub(super) keep_alive_secs: u16,
    /// The rows in flight.
    rows: HashMap<PacketId, u64>,
    last_id: u16,
    /// PINGREQs without an answer.
    pings: u32,
    /// Bytes of a skipped packet that are still to come.
    skipping: usize,
    pub(super) input: BytesMut,
    pub(super) output: BytesMut,
}

impl Protocol {
    /// Writes CONNECT. `is_bridge` sets Mosquitto's flag, which gives 3.1.1 No Local and Retain As Published.
    pub(super) fn new(options: &SessionOptions, is_bridge: bool) -> Result<Self, Fault> {
        let mut this = Self {
            version: options.version,
            limits: None,
            keep_alive_secs: options.keep_alive_secs,
            rows: HashMap::new(),
            last_id: 0,
            pings: 0,
            skipping: 0,
            input: BytesMut::new(),
            output: BytesMut::new(),
        };
        let mut properties = ConnectProperties::default();
        if options.version.is_v5() {
            properties.session_expiry_interval = Some(options.session_expiry_secs);
            properties.receive_maximum = Some(WINDOW);
        }
        this.write(&Packet::Connect(Connect {
            version: options.version,
            is_bridge: is_bridge && !options.version.is_v5(),
            clean_start: options.clean_start,
            keep_alive_secs: options.keep_alive_secs,
            client_id: &options.client_id,
            will: None,
            username: options.username.as_deref(),
            password: options.password.as_deref(),
            properties,
        }))?;
        Ok(this)
    }

    pub(super) fn is_accepted(&self) -> bool {
        self.limits.is_some()
    }

    /// Whether the broker takes another message now.
    pub(super) fn has_room(&self) -> bool {
        self.limits.is_some_and(|limits| self.rows.len() < limits.window)
    }

    /// The rows that the broker has not answered.
    pub(super) fn in_flight(&self) -> impl ExactSizeIterator<Item = u64> {
        self.rows.values().copied()
    }

    /// Subscribes to `filters`, after it has unsubscribed from `removed`.
    pub(super) fn subscribe(
        &mut self,
        filters: &[String],
        removed: &[String],
    ) -> Result<(), Fault> {
        let (user_properties, is_v5) = (UserProperties::NONE, self.version.is_v5());
        if let Some(packet_id) = PacketId::new(UNSUBSCRIBE_ID).filter(|_| !removed.is_empty()) {
            let removed: Vec<&str> = removed.iter().map(String::as_str).collect();
            let filters = UnsubscribeFilters::from_slice(&removed);
            self.write(&Packet::Unsubscribe(Unsubscribe { packet_id, user_properties, filters }))?;
        }
        let Some(packet_id) = PacketId::new(SUBSCRIBE_ID).filter(|_| !filters.is_empty()) else {
            return Ok(());
        };
        let requests = filters.iter().map(|filter| {
            // "It is a Protocol Error to set the No Local bit to 1 on a Shared Subscription" [MQTT-3.8.3-4]
            let is_shared = TopicFilter::parse(filter).is_ok_and(|it| it.share().is_some());
            let options = SubscriptionOptions {
                no_local: is_v5 && !is_shared,
                retain_as_published: is_v5,
                ..SubscriptionOptions::at(QoS::AtLeastOnce)
            };
            SubscriptionRequest { filter, options }
        });
        let requests: Vec<_> = requests.collect();
        self.write(&Packet::Subscribe(Subscribe {
            packet_id,
            subscription_id: None,
            user_properties: UserProperties::NONE,
            filters: SubscribeFilters::from_slice(&requests),
        }))
    }

    /// Writes the message of a row. Returns the answer if the broker will give none.
    pub(super) fn publish(&mut self, row: u64, message: &Message) -> Option<ReasonCode> {
        let limits = self.limits?;
        let packet_id = limits.has_qos1.then(|| self.free_id());
        let kept = &message.properties;
        let pairs: Vec<(&str, &str)> =
            kept.user_properties.iter().map(|(name, value)| (&**name, &**value)).collect();
        let properties = PublishProperties {
            payload_format_indicator: kept.payload_format_indicator,
            message_expiry_interval: message.expiry_secs,
            response_topic: kept.response_topic.as_deref(),
            correlation_data: kept.correlation_data.as_deref(),
            user_properties: UserProperties::from_pairs(&pairs),
            content_type: kept.content_type.as_deref(),
            ..PublishProperties::default()
        };
        let publish = Publish {
            dup: false,
            qos: if limits.has_qos1 { QoS::AtLeastOnce } else { QoS::AtMostOnce },
            retain: message.retain && limits.has_retain,
            topic: &message.topic,
            packet_id,
            properties: if self.version.is_v5() { properties } else { <_>::default() },
            payload: &message.payload,
        };
        if publish.encode_within(self.version, limits.packet_bytes_max, &mut self.output).is_err() {
            return Some(ReasonCode::PacketTooLarge);
        }
        self.rows.extend(packet_id.map(|id| (id, row)));
        packet_id.is_none().then_some(ReasonCode::Success)
    }

    pub(super) fn acknowledge(&mut self, id: PacketId) -> Result<(), Fault> {
        self.write(&Packet::Ack(Ack::new(AckKind::Puback, id, ReasonCode::Success)))
    }

    pub(super) fn ping(&mut self) -> Result<(), Fault> {
        self.pings += 1;
        self.write(&Packet::Pingreq)
    }

    /// The next event in `input`.
    pub(super) fn poll(&mut self) -> Result<Option<Event>, Fault> {
        loop {
            let skipped = self.skipping.min(self.input.len());
            self.input.advance(skipped);
            self.skipping -= skipped;
            let mut input = std::mem::take(&mut self.input);
            let limits = DecodeLimits { packet_bytes_max: PACKET_BYTES_MAX, ..<_>::default() };
            let step = match decode(&input, self.version, &limits) {
                Ok(Some((packet, size))) => Some((self.handle(packet)?, size)),
                Ok(None) => None,
                Err(error) if self.is_accepted() => skip(&input, error)?,
                Err(error) => return Err(error.into()),
            };
            std::mem::swap(&mut self.input, &mut input);
            let Some((event, size)) = step else { return Ok(None) };
            self.skipping = size;
            if event.is_some() {
                return Ok(event);
            }
        }
    }

    fn handle(&mut self, packet: Packet<'_>) -> Result<Option<Event>, Fault> {
        let unexpected = Fault::Unexpected(packet.packet_type());
        Ok(match (self.is_accepted(), packet) {
            (false, Packet::Connack(connack)) => Some(self.accept(&connack)?),
            (true, Packet::Publish(it)) if it.qos != QoS::ExactlyOnce && !it.topic.is_empty() => {
                let message = Message {
                    topic: it.topic.to_owned(),
                    payload: Bytes::copy_from_slice(it.payload),
                    retain: it.retain,
                    expiry_secs: it.properties.message_expiry_interval,
                    properties: (&it.properties).into(),
                };
                Some(Event::Received(it.packet_id, Ok((message, it.qos))))
            }
            (true, Packet::Ack(ack)) if ack.kind == AckKind::Puback => {
                self.rows.remove(&ack.packet_id).map(|row| Event::Answered(row, ack.reason))
            }
            (true, Packet::Suback(suback)) => {
                let refused = suback.reasons.iter().enumerate().filter(|(_, it)| it.is_error());
                Some(Event::Subscribed(refused.collect()))
            }
            (true, Packet::Unsuback(_)) => Some(Event::Unsubscribed),
            (true, Packet::Pingresp) => {
                self.pings = self.pings.saturating_sub(1);
                (self.pings == 0).then_some(Event::Alive)
            }
            (_, Packet::Disconnect(it)) => return Err(Fault::Disconnected(it.reason)),
            (_, _) => return Err(unexpected),
        })
    }

    fn accept(&mut self, Connack { reason, properties, .. }: &Connack<'_>) -> Result<Event, Fault> {
        if reason.is_error() {
            return Err(Fault::Refused(*reason));
        }
        self.keep_alive_secs = properties.server_keep_alive.unwrap_or(self.keep_alive_secs);
        self.limits = Some(Limits {
            window: properties.receive_maximum.map_or(WINDOW, |it| it.min(WINDOW)).into(),
            packet_bytes_max: properties.maximum_packet_size.map_or(usize::MAX, |it| it as usize),
            has_qos1: properties.maximum_qos != Some(QoS::AtMostOnce),
            has_retain: properties.retain_available != Some(false),
        });
        Ok(Event::Accepted)
    }

    fn free_id(&mut self) -> PacketId {
        loop {
            self.last_id = (self.last_id + 1) % UNSUBSCRIBE_ID;
            if let Some(id) = PacketId::new(self.last_id).filter(|id| !self.rows.contains_key(id)) {
                return id;
            }
        }
    }

    fn write(&mut self, packet: &Packet<'_>) -> Result<(), Fault> {
        Ok(packet.encode(self.version, &mut self.output).map(drop)?)
    }
}

/// The event and the size of a PUBLISH that cannot be decoded, once its packet identifier has come.
/// Unless it is acknowledged, the broker sends it again before all others.
fn skip(input: &[u8], error: DecodeError) -> Result<Option<(Option<Event>, usize)>, Fault> {
    let (first, has_id) = (input[0], input[0] & 0b110 != 0);
    let size = packet_size(input, &DecodeLimits::default())?;
    let Some(size) = size.filter(|_| first >> 4 == PacketType::Publish.number()) else {
        return Err(error.into());
    };
    let number =
        |at: usize| Some(u16::from_be_bytes(*input.get(at..size.min(input.len()))?.first_chunk()?));
    let topic = 2 + input[1..].iter().take_while(|byte| **byte >= 0x80).count();
    let id = number(topic).and_then(|length| number(topic + 2 + usize::from(length)));
    match id.and_then(PacketId::new).filter(|_| has_id) {
        None if has_id && (id.is_some() || input.len() >= size) => Err(error.into()),
        None if has_id => Ok(None),
        id => Ok(Some((Some(Event::Received(id, Err(error.to_string()))), size))),
    }
}

#[cfg(test)]
mod tests {
    use verge_mqtt_proto::ConnackProperties;

    use super::*;

    const V5: ProtocolVersion = ProtocolVersion::V5;

    fn accepted(properties: ConnackProperties<'_>) -> Protocol {
        let mut it = Protocol::new(&SessionOptions::new("b", V5), true).unwrap();
        Packet::Connack(Connack::accepted(false, properties)).encode(V5, &mut it.input).unwrap();
        assert_eq!(it.poll().unwrap(), Some(Event::Accepted));
        it.output.clear();
        it
    }

    fn message(bytes: usize) -> Message {
        Message {
            topic: "t".into(),
            payload: vec![0; bytes].into(),
            retain: true,
            ..<_>::default()
        }
    }

    #[test]
    fn the_limits_of_the_broker_are_kept() {
        let mut it = accepted(ConnackProperties {
            receive_maximum: Some(1),
            maximum_packet_size: Some(100),
            retain_available: Some(false),
            ..<_>::default()
        });
        assert_eq!(it.publish(1, &message(100)), Some(ReasonCode::PacketTooLarge));
        assert!(it.has_room() && it.output.is_empty());
        assert_eq!(it.publish(2, &message(1)), None);
        assert_eq!((it.has_room(), it.output[0]), (false, 0x32));

        let mut it =
            accepted(ConnackProperties { maximum_qos: Some(QoS::AtMostOnce), ..<_>::default() });
        assert_eq!((it.publish(1, &message(1)), it.output[0]), (Some(ReasonCode::Success), 0x31));
    }

    #[test]
    fn a_message_that_is_too_large_or_too_deep_is_skipped_in_any_pieces() {
        let mut sender = accepted(<_>::default());
        sender.publish(1, &message(PACKET_BYTES_MAX));
        sender.publish(2, &Message { topic: "a/".repeat(200), ..message(1) });
        sender.publish(3, &message(1));
        for piece in [3, 65_536] {
            let (mut it, mut events) = (accepted(<_>::default()), Vec::new());
            for bytes in sender.output.chunks(piece) {
                it.input.extend_from_slice(bytes);
                while let Some(Event::Received(id, message)) = it.poll().unwrap() {
                    events.push((id.unwrap().get(), message.is_ok()));
                }
                assert!(it.input.len() < 1_000);
            }
            assert_eq!(events, [(1, false), (2, false), (3, true)]);
        }
    }
}
