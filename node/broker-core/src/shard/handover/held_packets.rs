//! A connection's QoS 2 packets that are in doubt. They are not answered, so a client that loses the
//! connection sends them again.

use std::collections::BTreeSet;
use std::hash::BuildHasher as _;

use bytes::BytesMut;
use rustc_hash::FxBuildHasher;
use verge_model::Millis;
use verge_mqtt_proto::{InboundPublish, PacketId};

use crate::shard::connection::streams::api::Via;
use crate::shard::handover::publish_barrier::encode_within;

/// Most bytes that are held for a connection, each packet counted with its place in the list.
const BYTES_MAX: usize = 256 * 1024;

#[derive(Debug)]
pub(super) enum Packet {
    /// With the time of its arrival.
    Publish(BytesMut, Millis),
    Pubrel(PacketId),
}

/// Packets in the order of their arrival.
#[derive(Debug, Default)]
pub(in crate::shard) struct HeldPackets {
    packets: Vec<(Via, Packet)>,
    bytes: usize,
    /// Hashes of the topics of the retained publications among them.
    retained: BTreeSet<u64>,
    /// How many found no room. Their client has to connect again to repeat them.
    dropped: usize,
}

impl HeldPackets {
    pub(super) const fn new() -> Self {
        Self { packets: Vec::new(), bytes: 0, retained: BTreeSet::new(), dropped: 0 }
    }

    pub(super) fn len(&self) -> usize {
        self.packets.len() + self.dropped
    }

    pub(super) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub(super) fn has_publish(&self) -> bool {
        self.dropped > 0 || self.packets.iter().any(|(_, it)| matches!(it, Packet::Publish(..)))
    }

    /// Whether a held publication would replace this newer one as the retained value of its topic.
    pub(super) fn would_overwrite(&self, publish: &InboundPublish<'_>) -> bool {
        let topic = || FxBuildHasher.hash_one(publish.topic.as_str());
        // The topics of dropped ones are not known.
        publish.retain && (self.dropped > 0 || self.retained.contains(&topic()))
    }

    /// Holds a PUBLISH. Returns false, and changes nothing, if there is no room for it.
    pub(super) fn push_publish(
        &mut self,
        via: Via,
        publish: &InboundPublish<'_>,
        now: Millis,
    ) -> bool {
        let room = BYTES_MAX.saturating_sub(self.bytes);
        let Some(bytes) = encode_within(publish, room).filter(|_| self.dropped == 0) else {
            return false;
        };
        if publish.retain {
            self.retained.insert(FxBuildHasher.hash_one(publish.topic.as_str()));
        }
        self.push(via, bytes.len(), Packet::Publish(bytes, now));
        true
    }

    /// Counts a packet that found no room. Nothing passes it.
    pub(super) fn note_dropped(&mut self) {
        self.dropped += 1;
    }

    pub(super) fn push_pubrel(&mut self, via: Via, id: PacketId) {
        match self.dropped == 0 && self.bytes < BYTES_MAX {
            true => self.push(via, 0, Packet::Pubrel(id)),
            false => self.note_dropped(),
        }
    }

    fn push(&mut self, via: Via, bytes: usize, packet: Packet) {
        self.bytes += bytes + size_of::<(Via, Packet)>();
        self.packets.push((via, packet));
    }

    /// The packets, and whether others were dropped.
    pub(super) fn into_parts(self) -> (Vec<(Via, Packet)>, bool) {
        (self.packets, self.dropped > 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shard::api::ConnId;

    #[test]
    fn packets_beyond_the_limit_are_dropped_and_counted() {
        let (mut held, via) = (HeldPackets::new(), Via::control(ConnId(1)));
        (1..=u16::MAX).filter_map(PacketId::new).for_each(|id| held.push_pubrel(via, id));
        assert_eq!(held.len(), usize::from(u16::MAX));
        let (packets, has_dropped) = held.into_parts();
        assert_eq!(packets.len(), BYTES_MAX.div_ceil(size_of::<(Via, Packet)>()));
        assert!(has_dropped);
    }
}
