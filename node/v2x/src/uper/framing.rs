//! The headers before a message: Radiotap, IEEE 802.11, Ethernet, GeoNetworking and IEEE 1609.2.

use super::{j2735, malformed};
use crate::error::Result;
use crate::summary::unix_time;

const ETHER_TYPE: [u8; 2] = [0x89, 0x47];
const LLC_SNAP: [u8; 8] = [0xaa, 0xaa, 3, 0, 0, 0, ETHER_TYPE[0], ETHER_TYPE[1]];

const BASIC_HEADER_BYTES: usize = 4;
const COMMON_HEADER_BYTES: usize = 8;
const BTP_HEADER_BYTES: usize = 4;

/// The parts of a binary payload. One that is absent is empty.
#[derive(Debug, Clone, Copy, Default)]
#[non_exhaustive]
pub struct Frame<'a> {
    /// The link layer's headers, and the basic header of GeoNetworking.
    outer: &'a [u8],
    /// `Ieee1609Dot2Data`, and whatever follows it.
    pub secured: &'a [u8],
    /// The other headers of GeoNetworking, and that of BTP.
    inner: &'a [u8],
    /// The message in UPER.
    pub message: &'a [u8],
}

impl<'a> Frame<'a> {
    /// Splits a payload. Except for Ethernet, its first two bytes tell which headers it has.
    ///
    /// # Errors
    /// A header is unknown or cut short.
    pub fn of(payload: &'a [u8]) -> Result<Self> {
        let of_packet = |packet: &[u8]| Self::of_packet(payload, payload.len() - packet.len());
        // Another form can have the EtherType by chance, but no valid packet behind it.
        if let Some(Ok(frame)) = after_ethernet(payload).map(of_packet) {
            return Ok(frame);
        }
        let bare = Self { message: payload, ..Self::default() };
        let packet = match *payload {
            [3, 0x80..=0x84, ..] => return Self::of_secured(payload),
            // Version 0 of GeoNetworking has a reserved byte where a message has its id.
            [0x01 | 0x02, 0, ..] | [0x11 | 0x12, ..] => Some(payload),
            [0, 0, low, high, ..] => {
                payload.get(u16::from_le_bytes([low, high]).into()..).and_then(after_wlan)
            }
            [0x08 | 0x88, ..] => after_wlan(payload),
            [0, id, ..] if j2735::name_of(id).is_some() => return Ok(bare),
            [1..=7, ..] => return Ok(bare),
            _ => None,
        };
        of_packet(packet.ok_or_else(|| malformed("it begins with no known header"))?)
    }

    /// The generation time in the header of signed data, in milliseconds since 1970. It is not verified.
    pub(crate) fn signed_at(&self) -> Option<u64> {
        const HAS_GENERATION_TIME: u8 = 0x40;
        let data = unsecured_data(self.secured).filter(|_| self.secured.starts_with(&[3, 0x81]))?;
        let end = data.as_ptr_range().end.addr() - self.secured.as_ptr().addr();
        let [present, application_bytes, rest @ ..] = self.secured.get(end..)? else { return None };
        let time = rest.get(usize::from(*application_bytes)..)?.first_chunk()?;
        (present & HAS_GENERATION_TIME != 0).then(|| unix_time(u64::from_be_bytes(*time) / 1_000))
    }

    /// The same headers around another message, without a signature.
    pub(super) fn around(&self, message: &[u8]) -> Vec<u8> {
        let mut data = [self.inner, message].concat();
        if !self.inner.is_empty() {
            data[4..6].copy_from_slice(&((BTP_HEADER_BYTES + message.len()) as u16).to_be_bytes());
        }
        let mut head = self.outer.to_vec();
        match (head.last_chunk_mut::<BASIC_HEADER_BYTES>(), data.len()) {
            (Some([first, ..]), _) => *first = *first & 0xf0 | 1,
            (None, _) if self.secured.is_empty() => {}
            (None, length @ ..0x80) => head = vec![3, 0x80, length as u8],
            (None, length) => head = vec![3, 0x80, 0x82, (length >> 8) as u8, length as u8],
        }
        [head, data].concat()
    }

    /// GeoNetworking begins at `start`.
    fn of_packet(payload: &'a [u8], start: usize) -> Result<Self> {
        let frame = match &payload[start..] {
            [0x01 | 0x11, _, _, _, rest @ ..] => Self::of_common(rest),
            [0x02 | 0x12, _, _, _, rest @ ..] => Self::of_secured(rest),
            _ => Err(malformed("its GeoNetworking header is unknown")),
        }?;
        Ok(Self { outer: &payload[..start + BASIC_HEADER_BYTES], ..frame })
    }

    /// It holds a message, or a packet of GeoNetworking from its common header on.
    fn of_secured(secured: &'a [u8]) -> Result<Self> {
        let data = unsecured_data(secured);
        match data.ok_or_else(|| malformed("the IEEE 1609.2 data is encrypted or cut short"))? {
            common @ [0x10 | 0x20, ..] => Ok(Self { secured, ..Self::of_common(common)? }),
            message => Ok(Self { secured, message, ..Self::default() }),
        }
    }

    /// EN 302 636-4-1, 9.7 and 9.8: the header type gives the length of the extended header.
    fn of_common(packet: &'a [u8]) -> Result<Self> {
        let split = || {
            let [0x10 | 0x20, kind, _, _, high, low, ..] = *packet else { return None };
            let extended = match kind >> 4 {
                2 => 48,
                3 | 4 => 44,
                5 => 28,
                _ => return None,
            };
            let start = COMMON_HEADER_BYTES + extended;
            let end = packet.len().min(start + usize::from(u16::from_be_bytes([high, low])));
            packet[..end].split_at_checked(start + BTP_HEADER_BYTES)
        };
        let (inner, message) =
            split().ok_or_else(|| malformed("the GeoNetworking packet holds no BTP"))?;
        Ok(Self { inner, message, ..Self::default() })
    }
}

fn after_ethernet(frame: &[u8]) -> Option<&[u8]> {
    // With or without a VLAN tag.
    let ([0x81, 0, _, _, rest @ ..] | rest) = frame.get(12..)?;
    rest.strip_prefix(&ETHER_TYPE).filter(|it| matches!(it, [0x01 | 0x02 | 0x11 | 0x12, 0, ..]))
}

/// A data frame's header has 24 bytes, or 26 with QoS, which some drivers pad to 28.
fn after_wlan(frame: &[u8]) -> Option<&[u8]> {
    let lengths: &[usize] = match frame.first()? {
        0x08 => &[24],
        0x88 => &[26, 28],
        _ => &[],
    };
    lengths.iter().find_map(|length| {
        let body = frame.get(*length..)?;
        body.strip_prefix(&LLC_SNAP).or_else(|| body.strip_prefix(&ETHER_TYPE))
    })
}

/// `Ieee1609Dot2Data` in OER: a version and a choice. Signed data begins with a hash algorithm, the
/// presence bits of its payload, and the same type again.
fn unsecured_data(data: &[u8]) -> Option<&[u8]> {
    let ([3, 0x81, _, 0x40 | 0x60, inner @ ..] | inner) = data;
    match inner.strip_prefix(&[3, 0x80])? {
        [length @ 0..=0x7f, rest @ ..] | [0x81, length, rest @ ..] => {
            rest.get(..usize::from(*length))
        }
        [0x82, high, low, rest @ ..] => rest.get(..u16::from_be_bytes([*high, *low]).into()),
        _ => None,
    }
}
