//! Inbound QoS 2 messages (MQTT 5.0, 4.3.3, the receiver's side).
//!
//! ```text
//!            PUBLISH: route it            PUBREL
//!   unknown ────────────────▶ received ──────────▶ unknown
//!                              │    ▲
//!                              └────┘ PUBLISH again: acknowledge only
//! ```

use std::collections::VecDeque;

use crate::PacketId;

/// What to do with an arriving QoS 2 PUBLISH.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Receipt {
    /// First sight of this packet id: route the message, then answer PUBREC.
    Fresh,
    /// The message was routed before; answer PUBREC again [MQTT-4.3.3-10].
    Again,
}

/// The packet ids a client has used for QoS 2 messages and not yet released.
#[derive(Debug, Clone, Default)]
pub struct Inbound {
    /// There once the client has published at QoS 2: most never do, and have a word for it.
    received: Option<Box<Received>>,
}

#[derive(Debug, Clone, Default)]
struct Received {
    /// Ascending. Clients count upwards and release in order, so that most come and go at the ends.
    ids: VecDeque<PacketId>,
    /// Those among them that came on earlier connections and not again on this one, ascending.
    earlier: Vec<PacketId>,
}

impl Inbound {
    /// Notes a QoS 2 PUBLISH. The caller stores the id in the same batch as the message.
    #[inline]
    pub fn handle_publish(&mut self, id: PacketId) -> Receipt {
        let received = self.received.get_or_insert_default();
        if received.ids.back().is_none_or(|last| *last < id) {
            received.ids.push_back(id);
            return Receipt::Fresh;
        }
        match received.ids.binary_search(&id) {
            Ok(_) => {
                received.forget_earlier(id);
                Receipt::Again
            }
            Err(place) => {
                received.ids.insert(place, id);
                Receipt::Fresh
            }
        }
    }

    /// Notes a PUBREL; false if no message with this id was pending (answered with 0x92 in
    /// MQTT 5.0). The caller deletes the stored id before it answers.
    #[inline]
    pub fn handle_pubrel(&mut self, id: PacketId) -> bool {
        let Some(received) = &mut self.received else { return false };
        received.forget_earlier(id);
        if received.ids.pop_front_if(|first| *first == id).is_some() {
            return true;
        }
        let place = received.ids.binary_search(&id);
        place.is_ok_and(|place| received.ids.remove(place).is_some())
    }

    /// The client has another connection, and may have been at another server since. What it sends again
    /// from now on it sends with DUP [MQTT-3.3.1-1].
    pub fn reconnected(&mut self) {
        if let Some(received) = &mut self.received {
            received.earlier = received.ids.iter().copied().collect();
        }
    }

    /// Notes that a PUBLISH comes without DUP: if its id is pending from an earlier connection, the
    /// client has let go of what had it, where this server could not hear that.
    #[inline]
    pub fn handle_first(&mut self, id: PacketId) {
        if let Some(received) = &mut self.received
            && received.forget_earlier(id)
        {
            self.handle_pubrel(id);
        }
    }

    /// Takes back a PUBLISH that could not be stored, so that its retransmission is fresh.
    pub fn forget(&mut self, id: PacketId) {
        self.handle_pubrel(id);
    }

    /// How many ids are pending from earlier connections, of which the client has said nothing on this one.
    #[must_use]
    pub fn unrepeated(&self) -> u16 {
        let count = self.received.as_ref().map_or(0, |received| received.earlier.len());
        u16::try_from(count).unwrap_or(u16::MAX)
    }

    /// The client has let go of these, where this server could not hear that. Returns them; the caller deletes
    /// the stored ids.
    pub fn forget_unrepeated(&mut self) -> Vec<PacketId> {
        let Some(received) = &mut self.received else { return Vec::new() };
        let free = std::mem::take(&mut received.earlier);
        received.ids.retain(|id| free.binary_search(id).is_err());
        free
    }

    /// The pending ids, ascending.
    pub fn iter(&self) -> impl Iterator<Item = PacketId> {
        self.received.iter().flat_map(|received| received.ids.iter().copied())
    }

    /// How many ids are pending.
    #[must_use]
    pub fn len(&self) -> usize {
        self.received.as_ref().map_or(0, |received| received.ids.len())
    }

    /// Whether none is pending.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

impl Received {
    #[inline]
    fn forget_earlier(&mut self, id: PacketId) -> bool {
        let place = self.earlier.binary_search(&id);
        place.is_ok_and(|place| self.earlier.remove(place) == id)
    }
}

impl FromIterator<PacketId> for Inbound {
    fn from_iter<I: IntoIterator<Item = PacketId>>(ids: I) -> Self {
        let mut ids: Vec<_> = ids.into_iter().collect();
        ids.sort_unstable();
        ids.dedup();
        if ids.is_empty() {
            return Self::default();
        }
        Self { received: Some(Box::new(Received { ids: ids.into(), earlier: Vec::new() })) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_publish_is_routed_once_until_its_release() {
        let id = PacketId::new(7).unwrap();
        let mut inbound = Inbound::default();
        assert_eq!(inbound.handle_publish(id), Receipt::Fresh);
        assert_eq!(inbound.handle_publish(id), Receipt::Again);
        assert!(inbound.handle_pubrel(id));
        assert!(!inbound.handle_pubrel(id));
        assert_eq!(inbound.handle_publish(id), Receipt::Fresh);
    }

    #[test]
    fn an_id_of_an_earlier_connection_is_free_for_what_is_no_repetition() {
        let [repeated, old, new] = [6, 7, 8].map(|id| PacketId::new(id).unwrap());
        let mut inbound: Inbound = [repeated, old].into_iter().collect();
        inbound.reconnected();
        inbound.handle_publish(new);
        assert_eq!(inbound.handle_publish(repeated), Receipt::Again, "with DUP");
        inbound.handle_first(repeated);
        assert_eq!(inbound.handle_publish(repeated), Receipt::Again, "on this one since");
        inbound.handle_first(new);
        assert_eq!(inbound.handle_publish(new), Receipt::Again, "on one connection");
        inbound.handle_first(old);
        assert_eq!(inbound.handle_publish(old), Receipt::Fresh);
        inbound.handle_first(old);
        assert_eq!(inbound.handle_publish(old), Receipt::Again, "once");
    }

    #[test]
    fn what_a_client_does_not_repeat_is_free() {
        let [repeated, released, free, new] = [6, 7, 8, 9].map(|id| PacketId::new(id).unwrap());
        let mut inbound: Inbound = [repeated, released, free].into_iter().collect();
        inbound.reconnected();
        inbound.handle_publish(repeated);
        inbound.handle_pubrel(released);
        inbound.handle_publish(new);
        assert_eq!(inbound.unrepeated(), 1);
        assert_eq!(inbound.forget_unrepeated(), [free]);
        assert!(inbound.iter().eq([repeated, new]));
        assert!(inbound.forget_unrepeated().is_empty(), "once");
    }
}
