//! Writes the MQTT 5.0 packets that a terminal's client sends.

use verge_model::wire::POSITION;
use verge_mqtt_proto::{
    Ack, AckKind, Connect, ConnectProperties, Encode as _, Packet, PacketId, ProtocolVersion,
    Publish, PublishProperties, QoS, ReasonCode, RetainHandling, Subscribe, SubscribeFilters,
    SubscriptionOptions, SubscriptionRequest, UserProperties,
};

use crate::buffer::Buffer;
use crate::codec::{Login, Report};

const FIRST_ID: PacketId = PacketId::new(1).expect("it is not 0");

#[derive(Debug)]
pub(crate) struct Client {
    pub(crate) output: Buffer,
    /// The largest packet that the broker takes.
    pub(crate) packet_bytes_max: usize,
    last_id: u16,
}

impl Client {
    pub(crate) fn new() -> Self {
        Self { output: Buffer::default(), packet_bytes_max: usize::MAX, last_id: 0 }
    }

    pub(crate) fn connect(&mut self, login: &Login, session_expiry_secs: u32) {
        self.write(&Packet::Connect(Connect {
            version: ProtocolVersion::V5,
            is_bridge: false,
            clean_start: false,
            keep_alive_secs: 0,
            client_id: &login.identity,
            will: None,
            username: Some(&login.identity),
            password: login.password.as_deref(),
            properties: ConnectProperties {
                session_expiry_interval: Some(session_expiry_secs),
                receive_maximum: Some(1),
                ..<_>::default()
            },
        }));
    }

    /// A retained command comes once in a session, not with each connection.
    pub(crate) fn subscribe(&mut self, filter: &str) {
        let options = SubscriptionOptions {
            retain_handling: RetainHandling::SendIfNew,
            ..SubscriptionOptions::at(QoS::AtLeastOnce)
        };
        self.write(&Packet::Subscribe(Subscribe {
            packet_id: FIRST_ID,
            subscription_id: None,
            user_properties: UserProperties::NONE,
            filters: SubscribeFilters::from_slice(&[SubscriptionRequest { filter, options }]),
        }));
    }

    /// `None` if the packet is too large for the broker.
    pub(crate) fn publish(&mut self, report: &Report, is_repeated: bool) -> Option<PacketId> {
        self.last_id = self.last_id.wrapping_add(1).max(1);
        let pair = report.position.as_deref().map(|position| (POSITION, position));
        let user_properties = UserProperties::from_pairs(pair.as_slice());
        let publish = Publish {
            dup: is_repeated,
            qos: QoS::AtLeastOnce,
            retain: false,
            topic: &report.topic,
            packet_id: PacketId::new(self.last_id),
            properties: PublishProperties { user_properties, ..<_>::default() },
            payload: &report.payload,
        };
        publish
            .encode_within(ProtocolVersion::V5, self.packet_bytes_max, self.output.end())
            .ok()?;
        publish.packet_id
    }

    /// A command at QoS 0 has no `packet_id`.
    pub(crate) fn acknowledge(&mut self, packet_id: Option<PacketId>, reason: ReasonCode) {
        if let Some(packet_id) = packet_id {
            self.write(&Packet::Ack(Ack::new(AckKind::Puback, packet_id, reason)));
        }
    }

    pub(crate) fn ping(&mut self) {
        self.write(&Packet::Pingreq);
    }

    fn write(&mut self, packet: &Packet<'_>) {
        if let Err(error) = packet.encode(ProtocolVersion::V5, self.output.end()) {
            tracing::debug!(%error, "a packet of a terminal cannot be encoded");
        }
    }
}
