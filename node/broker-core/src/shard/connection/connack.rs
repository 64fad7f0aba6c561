//! Fits CONNACK into a client's small Maximum Packet Size.
//!
//! The server must not send a packet above that size [MQTT-3.1.2-24], nor any other packet before
//! CONNACK [MQTT-3.2.0-1]. The shard omits what the client can do without, and refuses the client
//! if the rest still does not fit.

use verge_broker_types::ids::SessionNo;
use verge_model::Now;
use verge_mqtt_proto::{Connack, ReasonCode};

use crate::shard::Shard;
use crate::shard::api::ConnId;
use crate::shard::connection::Conn;

/// What such a client is told, if that fits.
const WORDS: &str = "CONNACK is larger than the Maximum Packet Size";

impl Conn {
    /// Writes the CONNACK of an accepted client, with what fits; false if it does not.
    pub(in crate::shard) fn write_connack(&mut self, mut connack: Connack<'_>) -> bool {
        if self.write(&connack) {
            return true;
        }
        let asked = self.machine.client_session_expiry_interval();
        let properties = &mut connack.properties;
        // Absent, "the Server is using the value sent by the Client" (3.2.2.3.2).
        properties.session_expiry_interval.take_if(|granted| *granted == asked);
        // Absent, no aliases are used (3.2.2.3.8), which is within what is granted.
        properties.topic_alias_maximum = None;
        self.write(&connack)
    }
}

impl Shard {
    /// Refuses a client that cannot be told that it is accepted. Its Will is not published: it was
    /// never served.
    pub(in crate::shard) fn refuse_unsayable(&mut self, id: ConnId, no: SessionNo, now: Now) {
        if let Some(session) = self.sessions.get_mut(&no) {
            session.will = None;
        }
        // "The CONNECT is valid but is not accepted by this Server." (3.2.2.2)
        let reason = ReasonCode::ImplementationSpecificError;
        self.shared.counters.connect_refused(reason.name());
        self.disconnect_saying(id, reason, WORDS, now);
    }
}
