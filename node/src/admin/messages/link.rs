//! The MQTT connection of one API call.

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;

use axum::http::StatusCode;
use bytes::{Buf as _, BytesMut};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;
use verge_model::ClientKey;
use verge_mqtt_proto::{
    Ack, AckKind, Connect, DecodeLimits, Packet, PacketId, ProtocolVersion, ReasonCode, Subscribe,
    SubscribeFilters, SubscriptionOptions, SubscriptionRequest, UserProperties, decode,
};
use verge_service::admin::page::ApiError;

use super::body::Message;
use crate::listener::inner::InnerListener;

/// The shard has applied the node's limits to what it sends.
pub(super) const LIMITS: DecodeLimits =
    DecodeLimits { packet_bytes_max: usize::MAX, topic_levels_max: usize::MAX };

/// Most publications that wait for their acknowledgement.
const WINDOW_MAX: u16 = 64;

/// Messages that are kept while an acknowledgement is awaited. Further ones are dropped.
const EARLY_MESSAGES_MAX: usize = 1_024;

/// A clean session. Dropping it ends the connection.
pub(super) struct Link {
    stream: UnixStream,
    input: BytesMut,
    output: BytesMut,
    window: usize,
    /// The largest packet that the node takes.
    packet_bytes_max: usize,
    messages: VecDeque<Message>,
    /// The reason codes of PUBRECs whose PUBCOMP has not come.
    released: BTreeMap<u16, ReasonCode>,
}

/// The node's answers that a call waits for.
enum Answer {
    /// CONNACK or SUBACK.
    Granted(ReasonCode),
    /// The publication with this packet id is complete.
    Published(u16, ReasonCode),
    Pong,
    /// A message was kept, or a step of QoS 2 was answered.
    Other,
}

/// The packet id of the publication at a place of a call.
pub(super) fn packet_id(place: usize) -> PacketId {
    PacketId::new(place as u16 + 1).expect("a call has far fewer than 65,535 messages")
}

impl Link {
    pub(super) async fn open(
        listener: &InnerListener,
        client: &ClientKey,
        origin: (SocketAddr, verge_access::Login),
    ) -> Result<Self, ApiError> {
        let connect = Connect {
            version: ProtocolVersion::V5,
            is_bridge: false,
            clean_start: true,
            keep_alive_secs: 0,
            client_id: &client.client_id,
            will: None,
            username: None,
            password: None,
            properties: <_>::default(),
        };
        let mut bytes = BytesMut::new();
        Packet::Connect(connect)
            .encode(ProtocolVersion::V5, &mut bytes)
            .map_err(ApiError::invalid)?;
        let stream = listener.open(client, origin, bytes.into()).await;
        let stream = stream
            .map_err(|error| ApiError::new(StatusCode::TOO_MANY_REQUESTS, error.to_string()))?;
        let (input, output, messages, released) = <_>::default();
        let mut this = Self {
            stream,
            input,
            output,
            window: 1,
            packet_bytes_max: usize::MAX,
            messages,
            released,
        };
        this.granted().await?;
        Ok(this)
    }

    pub(super) async fn subscribe(
        &mut self,
        filter: &str,
        options: SubscriptionOptions,
    ) -> Result<(), ReasonCode> {
        let requests = [SubscriptionRequest { filter, options }];
        self.queue(&Packet::Subscribe(Subscribe {
            packet_id: PacketId::new(u16::MAX).expect("it is not 0"),
            subscription_id: None,
            user_properties: UserProperties::NONE,
            filters: SubscribeFilters::from_slice(&requests),
        }));
        self.granted().await
    }

    /// Sends PUBLISH packets in order, each with the [`packet_id`] of its place. The flag says
    /// whether it is acknowledged. Returns those reason codes, and why the connection ended, if it did.
    pub(super) async fn publish(
        &mut self,
        packets: &[(BytesMut, bool)],
    ) -> (BTreeMap<usize, ReasonCode>, Option<ReasonCode>) {
        let (mut reasons, mut waiting) = (BTreeMap::new(), 0);
        // One that is too large would end the connection, and hide what became of the others.
        let max = self.packet_bytes_max;
        let too_large = packets.iter().enumerate().filter(|(_, it)| it.0.len() > max);
        reasons.extend(too_large.map(|(place, _)| (place, ReasonCode::PacketTooLarge)));
        let fitting: Vec<_> = packets.iter().filter(|it| it.0.len() <= max).collect();
        let mut packets = fitting.into_iter().peekable();
        let mut is_pinged = false;
        loop {
            while let Some((bytes, is_acknowledged)) = packets.next_if(|_| waiting < self.window) {
                self.output.extend_from_slice(bytes);
                waiting += usize::from(*is_acknowledged);
            }
            // The answer shows that the messages without an acknowledgement were read.
            if waiting == 0 && packets.peek().is_none() && !std::mem::replace(&mut is_pinged, true)
            {
                self.queue(&Packet::Pingreq);
            }
            match self.step().await {
                Ok(Answer::Published(id, reason)) => {
                    reasons.insert(usize::from(id) - 1, reason);
                    waiting = waiting.saturating_sub(1);
                }
                Ok(Answer::Pong) => return (reasons, None),
                Ok(Answer::Granted(_) | Answer::Other) => {}
                Err(reason) => return (reasons, Some(reason)),
            }
        }
    }

    /// The next message. Cancelling it loses nothing.
    pub(super) async fn message(&mut self) -> Result<Message, ReasonCode> {
        loop {
            if let Some(message) = self.messages.pop_front() {
                return Ok(message);
            }
            self.step().await?;
        }
    }

    /// Keeps the connection within the node's longest keep alive.
    pub(super) fn ping(&mut self) {
        self.queue(&Packet::Pingreq);
    }

    async fn granted(&mut self) -> Result<(), ReasonCode> {
        loop {
            if let Answer::Granted(reason) = self.step().await? {
                return if reason.is_error() { Err(reason) } else { Ok(()) };
            }
        }
    }

    /// Writes what is queued, and takes one packet. An error is why the connection ended.
    async fn step(&mut self) -> Result<Answer, ReasonCode> {
        loop {
            let input = std::mem::take(&mut self.input);
            let decoded = decode(&input, ProtocolVersion::V5, &LIMITS)
                .map_err(|_| ReasonCode::UnspecifiedError)?;
            let taken = decoded.map(|(packet, used)| (self.take(&packet), used));
            self.input = input;
            if let Some((answer, used)) = taken {
                self.input.advance(used);
                return answer;
            }
            let (mut reader, mut writer) = self.stream.split();
            tokio::select! {
                // After a failed write the node's DISCONNECT is still to be read.
                written = writer.write_buf(&mut self.output), if !self.output.is_empty() => {
                    written.is_err().then(|| self.output.clear());
                }
                read = reader.read_buf(&mut self.input) => {
                    read.ok().filter(|count| *count > 0).ok_or(ReasonCode::ServerUnavailable)?;
                }
            }
        }
    }

    fn take(&mut self, packet: &Packet<'_>) -> Result<Answer, ReasonCode> {
        let ack = |kind, id| Packet::Ack(Ack::new(kind, id, ReasonCode::Success));
        match packet {
            Packet::Connack(it) => {
                self.window =
                    it.properties.receive_maximum.unwrap_or(u16::MAX).min(WINDOW_MAX).into();
                self.packet_bytes_max =
                    it.properties.maximum_packet_size.map_or(usize::MAX, |it| it as usize);
                return Ok(Answer::Granted(it.reason));
            }
            Packet::Suback(it) => {
                return Ok(Answer::Granted(
                    it.reasons.iter().next().unwrap_or(ReasonCode::UnspecifiedError),
                ));
            }
            Packet::Disconnect(it) => return Err(it.reason),
            Packet::Pingresp => return Ok(Answer::Pong),
            Packet::Publish(it) => {
                if self.messages.len() < EARLY_MESSAGES_MAX {
                    self.messages.push_back(it.into());
                }
                if let Some(id) = it.packet_id {
                    self.queue(&ack(
                        if it.qos.bits() == 1 { AckKind::Puback } else { AckKind::Pubrec },
                        id,
                    ));
                }
            }
            Packet::Ack(it) => match it.kind {
                AckKind::Puback => return Ok(Answer::Published(it.packet_id.get(), it.reason)),
                AckKind::Pubrec if it.reason.is_error() => {
                    return Ok(Answer::Published(it.packet_id.get(), it.reason));
                }
                AckKind::Pubrec => {
                    self.queue(&ack(AckKind::Pubrel, it.packet_id));
                    self.released.insert(it.packet_id.get(), it.reason);
                }
                AckKind::Pubcomp => {
                    let reason = self.released.remove(&it.packet_id.get()).unwrap_or(it.reason);
                    return Ok(Answer::Published(it.packet_id.get(), reason));
                }
                AckKind::Pubrel => self.queue(&ack(AckKind::Pubcomp, it.packet_id)),
            },
            Packet::Connect(_)
            | Packet::Subscribe(_)
            | Packet::Unsubscribe(_)
            | Packet::Unsuback(_)
            | Packet::Pingreq
            | Packet::Auth(_) => {}
        }
        Ok(Answer::Other)
    }

    fn queue(&mut self, packet: &Packet<'_>) {
        if let Err(error) = packet.encode(ProtocolVersion::V5, &mut self.output) {
            tracing::debug!(%error, "a packet of an API call cannot be encoded");
        }
    }
}
