//! Bursts: consecutive PUBLISH packets to one topic that differ only in packet id and payload.
//!
//! They have the [bare](super::bare) form and no RETAIN flag. The topic is validated once, and each
//! packet can be forwarded unchanged except for its packet id.

use bytes::BytesMut;
use verge_model::Millis;

use super::{Connection, bare};
use crate::codec::{Encode, ProtocolVersion};
use crate::{PacketId, Publish, PublishProperties, QoS, ResolvedTopic};

/// Most packets of a burst.
pub const BURST_PACKETS_MAX: usize = 64;

/// Largest packet of a burst, in bytes. What a larger one costs is its payload, which is better shared than copied.
const PACKET_BYTES_MAX: usize = 4 * 1024;

/// Whole packets, at least one.
#[derive(Debug, Clone, Copy)]
pub struct Burst<'a> {
    /// The level of all.
    pub qos: QoS,
    /// Their valid Topic Name.
    pub topic: &'a str,
    /// How many they are.
    pub count: usize,
    /// The bytes of the largest.
    pub packet_bytes_max: usize,
    bytes: &'a [u8],
    is_v5: bool,
}

/// One of them.
#[derive(Debug, Clone, Copy)]
pub struct BurstPacket<'a> {
    bytes: &'a [u8],
    /// Where its topic ends.
    middle: usize,
}

impl Connection {
    /// The caller has read a [`BareAck`](super::BareAck) or a [burst](Self::peek_burst) by itself.
    #[inline]
    pub fn on_packet(&mut self, now: Millis) {
        self.keep_alive.on_packet(now);
    }

    /// The caller has read a PUBLISH that is not answered for good at once; whether that is within the Receive
    /// Maximum. One that is repeated counts once.
    #[inline]
    pub fn on_publish_read(&mut self, packet_id: PacketId) -> bool {
        self.receiving.on_publish(packet_id)
    }

    /// QoS 1 and 2 messages of the control stream that were not answered for good.
    #[must_use]
    #[inline]
    pub fn open_publishes(&self) -> usize {
        self.receiving.open_len()
    }

    /// The burst of two packets or more that [`handle_bytes`](Self::handle_bytes) would read next. Nothing is read.
    #[must_use]
    pub fn peek_burst<'a>(&self, input: &'a [u8]) -> Option<Burst<'a>> {
        let version = self.version().filter(|_| self.is_connected())?;
        let limits = self.limits(self.config.packet_bytes_max.min(PACKET_BYTES_MAX));
        let (first, largest) = bare::publish(input, version, &limits)?;
        let (qos, is_v5) = (first.qos, version.is_v5());
        let (ResolvedTopic::Given(topic), false) = (first.topic, first.retain) else { return None };
        let (head, _) = bare::publish_sizes(input)?;
        let named = &input[head..head + 2 + topic.len()];
        let (mut count, mut end, mut largest) = (1, largest, largest);
        while count < BURST_PACKETS_MAX
            && let rest = &input[end..]
            && let Some((head, size)) = bare::publish_sizes(rest)
            && rest[0] == input[0]
            && size <= limits.packet_bytes_max
            && let Some(middle) = rest.get(head..size).and_then(|body| body.strip_prefix(named))
            && is_bare(middle, qos, is_v5)
        {
            (count, end, largest) = (count + 1, end + size, largest.max(size));
        }
        let bytes = &input[..end];
        (count > 1).then_some(Burst { qos, topic, count, packet_bytes_max: largest, bytes, is_v5 })
    }
}

/// Whether what follows a topic is a packet id, where one is due, and no properties.
#[inline]
fn is_bare(middle: &[u8], qos: QoS, is_v5: bool) -> bool {
    let rest = match (qos, middle) {
        (QoS::AtMostOnce, rest) => rest,
        (_, [high, low, rest @ ..]) if high | low != 0 => rest,
        (QoS::AtLeastOnce | QoS::ExactlyOnce, _) => return false,
    };
    !is_v5 || rest.first() == Some(&0)
}

impl<'a> Burst<'a> {
    /// Whether `input` may begin with one: far less work than [`Connection::peek_burst`], and seldom wrong.
    #[must_use]
    #[inline]
    pub fn is_likely(input: &[u8]) -> bool {
        let topic = |packet: &'_ [u8]| {
            let (head, _) = bare::publish_sizes(packet)?;
            let [high, low, ..] = *packet.get(head..)? else { return None };
            Some(head..head + 2 + usize::from(u16::from_be_bytes([high, low])))
        };
        let next = bare::publish_sizes(input).and_then(|(_, size)| input.get(size..));
        next.is_some_and(|next| {
            next.first() == input.first()
                && topic(next).zip(topic(input)).is_some_and(|(a, b)| next.get(a) == input.get(b))
        })
    }

    /// Its bytes on the wire.
    #[must_use]
    pub fn bytes(&self) -> &'a [u8] {
        self.bytes
    }

    #[inline]
    pub fn packets(&self) -> impl Iterator<Item = BurstPacket<'a>> + use<'a> {
        let (mut rest, topic_bytes) = (self.bytes, self.topic.len());
        std::iter::from_fn(move || {
            let (head, size) = bare::publish_sizes(rest)?;
            Some(BurstPacket { bytes: rest.split_off(..size)?, middle: head + 2 + topic_bytes })
        })
    }

    /// Its first packets, if those are some.
    #[must_use]
    pub fn first(self, count: usize) -> Option<Self> {
        if count >= self.count {
            return Some(self);
        }
        let end = self.packets().take(count).map(|packet| packet.bytes.len()).sum();
        (count > 0).then(|| Self { count, bytes: &self.bytes[..end], ..self })
    }

    /// The packet id of one; none at QoS 0.
    #[must_use]
    #[inline]
    pub fn packet_id(&self, packet: BurstPacket<'_>) -> Option<PacketId> {
        let id = packet.bytes[packet.middle..].first_chunk().filter(|_| self.has_ids())?;
        PacketId::new(u16::from_be_bytes(*id))
    }

    /// The payload of one.
    #[must_use]
    #[inline]
    pub fn payload(&self, packet: BurstPacket<'a>) -> &'a [u8] {
        &packet.bytes[packet.middle + 2 * usize::from(self.has_ids()) + usize::from(self.is_v5)..]
    }

    /// Writes one for a subscriber: at most two bytes more than it was. It has a packet id exactly above QoS 0.
    #[inline]
    pub fn write(
        &self,
        packet: BurstPacket<'a>,
        (version, qos, packet_id): (ProtocolVersion, QoS, Option<PacketId>),
        out: &mut BytesMut,
    ) {
        if (qos, version.is_v5()) != (self.qos, self.is_v5) {
            let (topic, payload) = (self.topic, self.payload(packet));
            let (dup, retain, properties) = (false, false, PublishProperties::default());
            let publish = Publish { dup, qos, retain, topic, packet_id, properties, payload };
            publish.encode(version, out).expect("it was received, and is small");
            return;
        }
        let at = out.len() + packet.middle;
        out.extend_from_slice(packet.bytes);
        if let Some(packet_id) = packet_id {
            out[at..at + 2].copy_from_slice(&packet_id.get().to_be_bytes());
        }
    }

    fn has_ids(&self) -> bool {
        self.qos != QoS::AtMostOnce
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::sample::select;

    use super::*;
    use crate::{ConnectionConfig, Event, Granted};

    const VERSIONS: [ProtocolVersion; 2] = [ProtocolVersion::V4, ProtocolVersion::V5];

    fn connected(version: ProtocolVersion) -> Connection {
        let config = ConnectionConfig { packet_bytes_max: 200, ..ConnectionConfig::default() };
        let mut connection = Connection::new(config, Millis(0));
        let connect: &[u8] = match version.is_v5() {
            true => b"\x10\x0e\0\x04MQTT\x05\x02\0\0\0\0\x01c",
            false => b"\x10\x0d\0\x04MQTT\x04\x02\0\0\0\x01c",
        };
        connection.handle_bytes(connect, Millis(0)).unwrap().unwrap();
        connection.accept(Granted::default(), Millis(0));
        connection
    }

    /// Packets that are alike, but for some bytes anywhere, and for their end.
    fn packets() -> impl Strategy<Value = Vec<u8>> {
        let payloads = prop::collection::vec((0..3_u8, 0..210_usize), 2..6);
        let wrong =
            prop::collection::vec((0..600_usize, select(&b"\0\x01\x02#\x32\x80\xff"[..])), 0..9);
        (select(&[0x30_u8, 0x31, 0x32, 0x34][..]), payloads, wrong, 0..3_usize).prop_map(
            |(first, payloads, wrong, cut)| {
                let mut all = Vec::new();
                for (id, length) in payloads {
                    let body = [&b"\0\x03a/b\0"[..], &[id, 0], &vec![9; length]].concat();
                    all.extend(match body.len() as u8 {
                        short @ ..=0x7f => vec![first, short],
                        long => vec![first, long, 1],
                    });
                    all.extend(body);
                }
                for (at, byte) in wrong {
                    all.get_mut(at).into_iter().for_each(|it| *it = byte);
                }
                all.truncate(all.len() - cut);
                all
            },
        )
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(20_000))]

        #[test]
        fn a_burst_is_what_the_machine_reads_and_is_written_as_the_codec_would(
            input in packets(),
            (from, to) in (select(&VERSIONS[..]), select(&VERSIONS[..])),
            granted in select(&QoS::ALL[..]),
        ) {
            let mut connection = connected(from);
            let Some(burst) = connection.peek_burst(&input) else { return Ok(()) };
            prop_assert!(Burst::is_likely(&input));
            let mut rest = burst.bytes();
            for packet in burst.packets() {
                let read = connection.handle_bytes(rest, Millis(0));
                let Ok(Some((Event::Publish(read), size))) = read else { panic!("{read:?}") };
                rest = &rest[size..];
                let (topic, payload) = (burst.topic, burst.payload(packet));
                prop_assert_eq!((read.topic.as_str(), read.payload), (topic, payload));
                prop_assert_eq!((read.qos, read.packet_id), (burst.qos, burst.packet_id(packet)));
                prop_assert!(!read.dup && !read.retain && read.properties.is_none());

                let qos = granted.min(read.qos);
                let packet_id = PacketId::new(0x1234).filter(|_| qos != QoS::AtMostOnce);
                let (dup, retain, properties) = (false, false, PublishProperties::default());
                let (mut written, mut encoded) = (BytesMut::new(), BytesMut::new());
                burst.write(packet, (to, qos, packet_id), &mut written);
                let same = Publish { dup, qos, retain, topic, packet_id, properties, payload };
                same.encode(to, &mut encoded).unwrap();
                prop_assert!(written.len() <= burst.packet_bytes_max + 2);
                prop_assert_eq!(written, encoded);
            }
            prop_assert!(rest.is_empty());
        }
    }
}
