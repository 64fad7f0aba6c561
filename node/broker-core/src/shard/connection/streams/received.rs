//! Inbound QoS 2 packet identifiers, by stream.
//!
//! A client chooses identifiers per stream, so one may be in flight on several. The identifiers of
//! an ended stream are *orphans*. If the client repeats such a PUBLISH with DUP on another stream,
//! the shard answers PUBREC and does not route the message again [MQTT-4.3.3-10].

use std::time::Duration;

use rustc_hash::FxHashMap;
use verge_broker_types::ids::SessionNo;
use verge_model::{Millis, Now};
use verge_mqtt_proto::PacketId;
use verge_mqtt_proto::session::Receipt;

use super::api::{StreamNo, Via};
use crate::shard::session::Session;
use crate::shard::{Shard, Timer};

/// How long a client that came back may take to send again what it has in flight, or the next of it. It must
/// when it connects, and at no other time [MQTT-4.4.0-1].
const REPEAT_MAX: Duration = Duration::from_secs(120);

/// Sessions whose clients may send again what they have in flight: until when, and of how many packet ids they
/// had said nothing. One entry for each, however often it connects.
#[derive(Debug, Default)]
pub(in crate::shard) struct Repeats(FxHashMap<SessionNo, (Millis, u16)>);

impl Session {
    /// Notes a QoS 2 PUBLISH of the client.
    pub(in crate::shard) fn received(
        &mut self,
        stream: StreamNo,
        id: PacketId,
        dup: bool,
    ) -> Receipt {
        if stream.is_control() {
            if !dup {
                self.inbound.handle_first(id);
            }
            let Some(streams) = &mut self.streams else { return self.inbound.handle_publish(id) };
            if dup && streams.orphans.contains(&id) {
                return Receipt::Again;
            }
            let receipt = self.inbound.handle_publish(id);
            if receipt == Receipt::Fresh {
                // The client has let go of what had the id before.
                streams.orphans.remove(&id);
            }
            return receipt;
        }
        let streams = self.streams.get_or_insert_default();
        if dup && streams.orphans.contains(&id) {
            return Receipt::Again;
        }
        if !streams.received.insert((stream, id)) {
            return Receipt::Again;
        }
        streams.orphans.remove(&id);
        Receipt::Fresh
    }

    /// Notes a PUBREL; false if no message with this id was pending.
    pub(in crate::shard) fn released(&mut self, stream: StreamNo, id: PacketId) -> bool {
        let known = if stream.is_control() {
            self.moving.forget_receipts(id);
            self.inbound.handle_pubrel(id)
        } else {
            self.streams.as_mut().is_some_and(|streams| streams.received.remove(&(stream, id)))
        };
        known || self.streams.as_mut().is_some_and(|streams| streams.orphans.remove(&id))
    }

    /// The client has released this id of an ended stream at another node.
    pub(in crate::shard) fn forget_orphan(&mut self, id: PacketId) {
        self.streams.iter_mut().for_each(|streams| _ = streams.orphans.remove(&id));
    }

    /// Takes back a PUBLISH that could not be stored.
    pub(in crate::shard) fn forget_received(&mut self, stream: StreamNo, id: PacketId) {
        if stream.is_control() {
            self.moving.forget_receipts(id);
            self.inbound.forget(id);
        } else if let Some(streams) = &mut self.streams {
            streams.received.remove(&(stream, id));
        }
    }
}

impl Shard {
    /// Looks later whether a client that came back has sent again what it has in flight; of so many packet ids it
    /// has said nothing. Those that stay it has let go of, at another node for instance.
    pub(in crate::shard) fn await_repeats(&mut self, no: SessionNo, left: u16, now: Now) {
        if left == 0 {
            return;
        }
        let due = now.mono + REPEAT_MAX;
        if self.repeats.0.insert(no, (due, left)).is_none() {
            self.timers.set(due, Timer::Repeated(no));
        }
    }

    pub(in crate::shard) fn repeated_timeout(&mut self, no: SessionNo, now: Now) {
        let Some((due, left)) = self.repeats.0.remove(&no) else { return };
        if due > now.mono {
            // It has come back again since.
            self.repeats.0.insert(no, (due, left));
            self.timers.set(due, Timer::Repeated(no));
            return;
        }
        let Some(session) = self.sessions.get_mut(&no).filter(|it| it.conn.is_some()) else {
            return;
        };
        let unrepeated = session.inbound.unrepeated();
        if unrepeated < left {
            // It is still at it.
            return self.await_repeats(no, unrepeated, now);
        }
        for id in session.inbound.forget_unrepeated() {
            session.moving.forget_receipts(id);
            self.turn.batch.delete_received(no.0, id.get());
        }
    }

    /// Stores that a QoS 2 PUBLISH was received.
    pub(in crate::shard) fn store_received(&mut self, via: Via, no: SessionNo, id: PacketId) {
        if via.stream.is_control() {
            self.sessions
                .get(&no)
                .into_iter()
                .for_each(|it| it.put_received(id, &mut self.turn.batch));
            self.delete_received_on_stream(no, id);
        } else {
            self.turn.batch.put_received_on_stream(no.0, id.get());
        }
    }

    /// Stores that a QoS 2 PUBLISH was released.
    pub(in crate::shard) fn store_released(&mut self, via: Via, no: SessionNo, id: PacketId) {
        if via.stream.is_control() {
            self.turn.batch.delete_received(no.0, id.get());
        }
        self.delete_received_on_stream(no, id);
    }

    /// Deletes the row of an id that was received on streams and is pending on none.
    fn delete_received_on_stream(&mut self, no: SessionNo, id: PacketId) {
        let streams = self.sessions.get(&no).and_then(|session| session.streams.as_ref());
        if streams.is_some_and(|streams| !streams.is_pending(id)) {
            self.turn.batch.delete_received_on_stream(no.0, id.get());
        }
    }
}
