//! Takes the server's packets.

use std::time::Duration;

use bytes::Bytes;
use verge_access::password::scram::METHOD;
use verge_model::wire::TOKEN;
use verge_mqtt_proto::packet::connect::RECEIVE_MAXIMUM_DEFAULT;
use verge_mqtt_proto::{Ack, AckKind, Auth, Connack, Packet, PacketId, Publish, QoS, ReasonCode};

use super::{ClientSession, Granted, Phase, Request, write};
use crate::event::{Event, Fault, Incoming};

impl ClientSession {
    /// A packet came.
    ///
    /// # Errors
    /// The server broke the protocol; the transport is to be closed.
    pub(crate) fn handle_packet(&mut self, packet: Packet<'_>) -> Result<(), Fault> {
        let packet_type = packet.packet_type();
        match (self.phase, packet) {
            (Phase::Opening, Packet::Connack(connack)) => return self.handle_connack(&connack),
            (Phase::Opening, Packet::Auth(auth)) if self.proof.is_some() => {
                let Some(proof) = &mut self.proof else { return Ok(()) };
                let answer = proof.answer(auth.authentication_data.unwrap_or_default())?;
                let auth = Auth {
                    authentication_method: Some(METHOD),
                    authentication_data: Some(answer.as_bytes()),
                    ..Auth::new(ReasonCode::ContinueAuthentication)
                };
                write(&mut self.transmit, self.options.version, &Packet::Auth(auth));
            }
            (Phase::Open, Packet::Publish(publish)) => return self.handle_publish(&publish),
            (Phase::Open, Packet::Ack(ack)) => self.handle_ack(&ack),
            (Phase::Open, Packet::Suback(suback)) => {
                if let Some(Request::Subscribe(ticket)) = self.requests.remove(&suback.packet_id) {
                    self.events
                        .push_back(Event::Subscribed(ticket, suback.reasons.iter().collect()));
                }
            }
            (Phase::Open, Packet::Unsuback(unsuback)) => {
                let request = self.requests.remove(&unsuback.packet_id);
                if let Some(Request::Unsubscribe(ticket)) = request {
                    let reasons = unsuback.reasons.iter().collect();
                    self.events.push_back(Event::Unsubscribed(ticket, reasons));
                }
            }
            (Phase::Open, Packet::Pingresp) => self.ping_sent = None,
            (Phase::Open, Packet::Disconnect(disconnect)) if self.options.version.is_v5() => {
                self.phase = Phase::Closing;
                self.events.push_back(Event::Disconnected {
                    reason: disconnect.reason,
                    server_reference: disconnect.server_reference.map(str::to_owned),
                });
            }
            // What was under way when either side said goodbye.
            (Phase::Closing, _) => {}
            (Phase::Idle | Phase::Opening | Phase::Open, _) => {
                return Err(Fault::Unexpected(packet_type));
            }
        }
        Ok(())
    }

    fn handle_connack(&mut self, connack: &Connack<'_>) -> Result<(), Fault> {
        let properties = &connack.properties;
        if connack.reason.is_error() {
            self.phase = Phase::Closing;
            self.events.push_back(Event::Refused {
                reason: connack.reason,
                server_reference: properties.server_reference.map(str::to_owned),
            });
            return Ok(());
        }
        if let Some(proof) = self.proof.take() {
            proof.verify(properties.authentication_data)?;
        }
        self.phase = Phase::Open;
        self.token = properties.user_properties.get(TOKEN).map(str::to_owned);
        let keep_alive = properties.server_keep_alive.unwrap_or(self.options.keep_alive_secs);
        self.granted = Granted {
            receive_maximum: properties.receive_maximum.unwrap_or(RECEIVE_MAXIMUM_DEFAULT),
            packet_bytes_max: properties.maximum_packet_size.map_or(usize::MAX, |max| max as usize),
            keep_alive: Duration::from_secs(u64::from(keep_alive)),
        };
        if let Some(assigned) = properties.assigned_client_identifier {
            assigned.clone_into(&mut self.options.client_id);
        }
        // "If the Client does have Session State and receives Session Present set to 0 it MUST
        // discard its Session State if it continues with the Network Connection." [MQTT-3.2.2-5]
        // The opposite, a session at the server and none here, is a client that was started anew
        // and wants its session back, so it is not an error.
        let mut discarded = Vec::new();
        if connack.session_present {
            self.outgoing.handle_resumed();
        } else {
            discarded = self.outgoing.handle_discarded();
            self.received.clear();
        }
        let session_present = connack.session_present;
        self.events.push_back(Event::Connected { session_present, discarded });
        Ok(())
    }

    /// Leaves every message after so many unacknowledged, so that the server keeps it.
    pub fn take_at_most(&mut self, messages: u64) {
        self.messages_left = messages;
    }

    fn handle_publish(&mut self, publish: &Publish<'_>) -> Result<(), Fault> {
        if publish.topic.is_empty() || publish.properties.topic_alias.is_some() {
            return Err(Fault::TopicAlias);
        }
        if self.messages_left == 0 {
            return Ok(());
        }
        let is_first = match (publish.qos, publish.packet_id) {
            (QoS::ExactlyOnce, Some(id)) => self.received.insert(id),
            (QoS::AtMostOnce | QoS::AtLeastOnce | QoS::ExactlyOnce, _) => true,
        };
        if is_first {
            self.messages_left -= 1;
            self.events.push_back(Event::Message(Incoming {
                topic: publish.topic.to_owned(),
                payload: Bytes::copy_from_slice(publish.payload),
                qos: publish.qos,
                retain: publish.retain,
                dup: publish.dup,
            }));
        }
        if let Some(id) = publish.packet_id {
            let kind =
                if publish.qos == QoS::ExactlyOnce { AckKind::Pubrec } else { AckKind::Puback };
            self.acknowledge(kind, id, ReasonCode::Success);
        }
        Ok(())
    }

    fn handle_ack(&mut self, ack: &Ack<'_>) {
        let id = ack.packet_id;
        match ack.kind {
            AckKind::Puback => {
                if let Some(ticket) = self.outgoing.handle_puback(id) {
                    self.events.push_back(Event::Published(ticket, ack.reason));
                }
            }
            AckKind::Pubrec if ack.reason.is_error() => {
                if let Some(ticket) = self.outgoing.handle_refused(id) {
                    self.events.push_back(Event::Published(ticket, ack.reason));
                }
            }
            AckKind::Pubrec => {
                let known = self.outgoing.handle_pubrec(id);
                self.acknowledge(AckKind::Pubrel, id, found(known));
            }
            AckKind::Pubrel => {
                let known = self.received.remove(&id);
                self.acknowledge(AckKind::Pubcomp, id, found(known));
            }
            AckKind::Pubcomp => {
                if let Some(ticket) = self.outgoing.handle_pubcomp(id) {
                    self.events.push_back(Event::Published(ticket, ReasonCode::Success));
                }
            }
        }
    }

    pub(super) fn acknowledge(&mut self, kind: AckKind, id: PacketId, reason: ReasonCode) {
        write(&mut self.transmit, self.options.version, &Packet::Ack(Ack::new(kind, id, reason)));
    }
}

fn found(known: bool) -> ReasonCode {
    if known { ReasonCode::Success } else { ReasonCode::PacketIdentifierNotFound }
}
