//! Fast parsing of the most common (*bare*) packet forms, without the decoder's large values.
//!
//! Any other form goes to the full decoder, which also reports errors.

use super::event::{InboundPublish, ResolvedTopic};
use crate::codec::string::Reader;
use crate::codec::{DecodeLimits, ProtocolVersion};
use crate::{AckKind, PacketId, QoS};

/// An acknowledgement that is its identifier alone, and so a success (3.4.2.1).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BareAck {
    /// Which one.
    pub kind: AckKind,
    /// Of which message.
    pub packet_id: PacketId,
}

impl BareAck {
    /// Its bytes on the wire.
    pub const BYTES: usize = 4;

    /// The one at the front of `input`.
    #[must_use]
    #[inline]
    pub fn at_front(input: &[u8]) -> Option<Self> {
        let [first, 2, high, low, ..] = *input else { return None };
        let kind = match first {
            0x40 => AckKind::Puback,
            0x50 => AckKind::Pubrec,
            0x62 => AckKind::Pubrel,
            0x70 => AckKind::Pubcomp,
            _ => return None,
        };
        Some(Self { kind, packet_id: PacketId::new(u16::from_be_bytes([high, low]))? })
    }

    /// It on the wire, in any version.
    #[must_use]
    #[inline]
    pub fn to_bytes(self) -> [u8; Self::BYTES] {
        let first = match self.kind {
            AckKind::Puback => 0x40,
            AckKind::Pubrec => 0x50,
            AckKind::Pubrel => 0x62,
            AckKind::Pubcomp => 0x70,
        };
        let [high, low] = self.packet_id.get().to_be_bytes();
        [first, 2, high, low]
    }
}

/// The bytes of the fixed header, and of all, of a PUBLISH of less than 16 KiB without DUP.
#[inline]
pub(super) fn publish_sizes(input: &[u8]) -> Option<(usize, usize)> {
    match *input {
        [0x30..=0x35, length @ ..=0x7f, ..] => Some((2, 2 + usize::from(length))),
        [0x30..=0x35, low, high @ 1..=0x7f, ..] => {
            Some((3, 3 + (usize::from(low & 0x7f) | usize::from(high) << 7)))
        }
        _ => None,
    }
}

/// A whole PUBLISH of less than 16 KiB with a short topic, without DUP and properties; and its bytes.
#[inline]
pub(super) fn publish<'a>(
    input: &'a [u8],
    version: ProtocolVersion,
    limits: &DecodeLimits,
) -> Option<(InboundPublish<'a>, usize)> {
    let (head, size) = publish_sizes(input)?;
    let first = input[0];
    let mut reader =
        Reader::new(input.get(head..size).filter(|_| size <= limits.packet_bytes_max)?);
    let qos = QoS::from_bits(first >> 1 & 0b11)?;
    let (topic, is_plain) = reader.topic("topic name").ok()?;
    if !is_plain || topic.is_empty() || topic.len() >= limits.topic_levels_max {
        return None;
    }
    let packet_id = if qos == QoS::AtMostOnce { None } else { Some(reader.packet_id().ok()?) };
    if version.is_v5() && !reader.skip_if_first_is(0) {
        return None;
    }
    let (topic, retain, payload) =
        (ResolvedTopic::Given(topic), first & 1 != 0, reader.take_rest());
    let properties = None;
    Some((InboundPublish { dup: false, qos, retain, topic, packet_id, properties, payload }, size))
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;
    use proptest::prelude::*;
    use proptest::sample::select;

    use super::*;
    use crate::{Ack, Encode, Packet, Publish, ReasonCode, decode};

    const LIMITS: DecodeLimits = DecodeLimits { packet_bytes_max: 200, topic_levels_max: 6 };

    #[test]
    fn a_bare_acknowledgement_is_written_as_the_codec_would() {
        let packet_id = PacketId::new(0x1234).unwrap();
        for kind in [AckKind::Puback, AckKind::Pubrec, AckKind::Pubrel, AckKind::Pubcomp] {
            let bare = BareAck { kind, packet_id };
            assert_eq!(BareAck::at_front(&bare.to_bytes()), Some(bare));
            for version in [ProtocolVersion::V3, ProtocolVersion::V4, ProtocolVersion::V5] {
                let mut encoded = BytesMut::new();
                Ack::new(kind, packet_id, ReasonCode::Success)
                    .encode(version, &mut encoded)
                    .unwrap();
                assert_eq!(encoded[..], bare.to_bytes());
            }
        }
    }

    /// A PUBLISH, of which any part may be wrong.
    fn packet() -> impl Strategy<Value = Vec<u8>> {
        let bytes = |of: &'static [u8], most| prop::collection::vec(select(of), 0..most);
        let topic = bytes(b"aaaaaaaa////+#\0\xc3\xa4", 8);
        (0x30..0x40_u8, topic, bytes(&[0, 0, 1, 2], 5), 0..220_usize, 0..8_u8).prop_map(
            |(first, topic, middle, payload, wrong)| {
                let body = [vec![0, topic.len() as u8], topic, middle, vec![1; payload]].concat();
                let length = match body.len() + usize::from(wrong == 0) {
                    short @ ..=0x7f if wrong != 1 => vec![short as u8],
                    long => vec![long as u8 | 0x80, (long >> 7) as u8],
                };
                [vec![first], length, body].concat()
            },
        )
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(20_000))]

        #[test]
        fn what_is_read_so_is_what_the_decoder_reads(
            input in packet(),
            version in select(&[ProtocolVersion::V3, ProtocolVersion::V4, ProtocolVersion::V5][..]),
        ) {
            if let Some((read, size)) = publish(&input, version, &LIMITS) {
                let InboundPublish { dup, qos, retain, packet_id, payload, .. } = read;
                let (topic, properties) = (read.topic.as_str(), Default::default());
                let same = Publish { dup, qos, retain, topic, packet_id, properties, payload };
                prop_assert_eq!(decode(&input, version, &LIMITS), Ok(Some((Packet::Publish(same), size))));
            }
        }
    }

    #[test]
    fn the_usual_publish_is_read_so() {
        let long = [&b"\x33\x86\x01\0\x01t\0\x07\0"[..], &[9; 128]].concat();
        for input in [&b"\x30\x05\0\x01t\0x"[..], &long] {
            let read = publish(input, ProtocolVersion::V5, &LIMITS);
            assert_eq!(read.map(|(_, size)| size), Some(input.len()));
        }
    }
}
