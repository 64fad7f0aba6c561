//! Remembers which owner has given each packet id of a QoS 2 message, while two may have given it one.
//!
//! An owner that has not noticed its client leave goes on sending into the dead connection. The next owner sends
//! the same message only if it was routed after the client had left, so the client can have it only under the
//! later owner's id. An id's band tells its owner only among four epochs, and two nodes that both have a
//! connection soon claim more than that.

use rustc_hash::FxHashMap;
use serde::{Deserialize, Serialize};
use verge_model::{Epoch, MessageId};
use verge_mqtt_proto::PacketId;

use crate::shard::session::Session;
use crate::shard::session::outbound::sender_of;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct Sending {
    id: u16,
    epoch: Epoch,
}

/// One entry at most for each message that has been in flight while some segment was unheard.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Senders(FxHashMap<MessageId, Sending>);

impl Senders {
    pub(super) const NONE: Self = Self(FxHashMap::with_hasher(rustc_hash::FxBuildHasher));

    pub(super) fn note(&mut self, name: MessageId, id: PacketId, epoch: Epoch) {
        self.0.insert(name, Sending { id: id.get(), epoch });
    }

    pub(super) fn get(&self, name: MessageId, id: PacketId) -> Option<Epoch> {
        self.0.get(&name).filter(|it| it.id == id.get()).map(|it| it.epoch)
    }

    /// The same, or else what the band says of an id in a segment of the epoch `segment`.
    pub(super) fn of(&self, name: MessageId, id: PacketId, segment: Epoch) -> Epoch {
        self.get(name, id).unwrap_or_else(|| sender_of(id, segment))
    }
}

impl Session {
    /// Call it before the session takes a new claim that outranks a conflicting one.
    pub(super) fn note_own_sendings(&mut self) {
        let (epoch, unsent) = (self.claim.epoch, Vec::from_iter(self.outbound.to_publish_again()));
        let senders = &mut self.moving.change().doubt.senders;
        for (name, id) in self.outbound.unreceived() {
            let sender = if unsent.contains(&(name, id)) { sender_of(id, epoch) } else { epoch };
            senders.note(name, id, senders.get(name, id).unwrap_or(sender));
        }
    }

    /// What the next owner must know of the messages in flight.
    pub(super) fn senders(&self) -> Senders {
        let known = self.outbound.unreceived().filter_map(|(name, id)| {
            let epoch = self.moving.doubt.senders.get(name, id)?;
            Some((name, Sending { id: id.get(), epoch }))
        });
        Senders(known.collect())
    }
}

#[cfg(test)]
mod tests {
    use verge_model::NodeKey;

    use super::*;

    #[test]
    fn a_known_sender_counts_only_for_its_id_and_otherwise_the_band_does() {
        let name = MessageId { node: NodeKey(1), incarnation: 1, seq: 1 };
        let [first_band, second_band] = [16_385, 40_845].map(|id| PacketId::new(id).unwrap());
        let mut senders = Senders::NONE;
        assert_eq!(senders.of(name, first_band, 8), 5);
        senders.note(name, first_band, 1);
        assert_eq!([first_band, second_band].map(|id| senders.of(name, id, 8)), [1, 6]);
    }
}
