//! A client that publishes what a test gives it, and records what it receives. That test is its oracle.

use std::collections::BTreeMap;

use bytes::BytesMut;
use verge_mqtt_proto::{Packet, Publish, PublishProperties, QoS, ReasonCode, UserProperties};

use super::{Client, UNDER_WAY_MAX, id_of};
use crate::components::receiving_less::READINGS;

/// The names of such clients contain this.
pub(crate) const SCRIPTED: &str = "script-";
/// Its packet ids begin above those of other messages.
const FIRST_ID: u16 = 1_000;

/// A topic and a payload.
pub(crate) type Text = (String, String);

#[derive(Debug, Default)]
pub(crate) struct Script {
    pub(crate) heard: Vec<Seen>,
    pub(crate) acknowledged: Vec<Seen>,
    /// It sends these again at each node until one acknowledges them.
    pub(super) unacknowledged: BTreeMap<u16, Text>,
    made: u16,
    /// How many of them the present connection has carried.
    pub(super) sent: u16,
}

/// A message, and the node that has delivered or acknowledged it.
#[derive(Debug)]
pub(crate) struct Seen {
    pub(crate) topic: String,
    pub(crate) payload: String,
    pub(crate) node: usize,
}

impl Script {
    /// A message that is not authorised is given up. After any other refusal it is sent again.
    pub(super) fn answered(&mut self, id: u16, reason: ReasonCode, node: usize) {
        if reason == ReasonCode::NotAuthorized {
            self.unacknowledged.remove(&id);
        } else if !reason.is_error()
            && let Some((topic, payload)) = self.unacknowledged.remove(&id)
        {
            self.acknowledged.push(Seen { topic, payload, node });
        }
    }
}

impl Client {
    pub(crate) fn say(&mut self, text: Text) -> BytesMut {
        let script = self.script.as_mut().expect("the client is scripted");
        script.unacknowledged.insert(FIRST_ID + script.made, text);
        script.made += 1;
        self.recite()
    }

    /// The publications that this connection has not carried, as far as the node takes them.
    pub(super) fn recite(&mut self) -> BytesMut {
        let mut out = BytesMut::new();
        let Some(script) = self.script.as_ref().filter(|_| self.up) else { return out };
        let (window, mut sent) = (script.unacknowledged.iter().take(UNDER_WAY_MAX), script.sent);
        for (id, (topic, payload)) in window.filter(|(id, _)| **id >= FIRST_ID + script.sent) {
            sent = id + 1 - FIRST_ID;
            let level = Vec::from_iter(topic.strip_prefix(READINGS).map(|level| ("level", level)));
            out.extend(self.encode(&Packet::Publish(Publish {
                dup: false,
                qos: QoS::AtLeastOnce,
                retain: false,
                topic,
                packet_id: Some(id_of(*id)),
                properties: PublishProperties {
                    user_properties: UserProperties::from_pairs(&level),
                    ..<_>::default()
                },
                payload: payload.as_bytes(),
            })));
        }
        self.script.iter_mut().for_each(|it| it.sent = sent);
        out
    }
}
