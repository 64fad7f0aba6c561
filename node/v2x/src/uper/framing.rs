//! Removes the headers before a message: Radiotap, IEEE 802.11, Ethernet, GeoNetworking and IEEE 1609.2.

use std::borrow::Cow;

use c_its_parser::de::decode_gn_btp_headers;

use super::{guarded, malformed};
use crate::error::Result;
use crate::summary::BSM_ID;

const ETHER_TYPE: [u8; 2] = [0x89, 0x47];
const LLC_SNAP: [u8; 8] = [0xaa, 0xaa, 3, 0, 0, 0, ETHER_TYPE[0], ETHER_TYPE[1]];

/// The basic header of an unsecured packet of GeoNetworking.
const BASIC_HEADER: [u8; 4] = [0x11, 0, 5, 1];

/// The message of a payload. Except for Ethernet, the first two bytes tell which headers precede it.
pub(super) fn message(payload: &[u8]) -> Result<Cow<'_, [u8]>> {
    // Another form can have the EtherType by chance, but no valid packet behind it.
    if let Some(Ok(message)) = after_ethernet(payload).map(|it| guarded(|| after_geonetworking(it)))
    {
        return Ok(message.into());
    }
    let packet = match *payload {
        [3, 0x80..=0x84, ..] => return within_1609(payload),
        // Version 0 of GeoNetworking has a reserved byte where a message has its id.
        [0x01 | 0x02, 0, ..] | [0x11 | 0x12, ..] => Some(payload),
        [0, 0, low, high, ..] => {
            payload.get(u16::from_le_bytes([low, high]).into()..).and_then(after_wlan)
        }
        [0x08 | 0x88, ..] => after_wlan(payload),
        [0, BSM_ID, ..] | [1..=7, ..] => return Ok(payload.into()),
        _ => None,
    };
    after_geonetworking(packet.ok_or_else(|| malformed("it begins with no known header"))?)
        .map(Cow::from)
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

fn after_geonetworking(packet: &[u8]) -> Result<&[u8]> {
    decode_gn_btp_headers(packet).map(|(message, ..)| message).map_err(malformed)
}

/// It holds a message, or a packet of GeoNetworking from its common header on.
fn within_1609(data: &[u8]) -> Result<Cow<'_, [u8]>> {
    match unsecured_data(data)
        .ok_or_else(|| malformed("the IEEE 1609.2 data is encrypted or cut short"))?
    {
        common @ [0x10 | 0x20, ..] => {
            after_geonetworking(&[&BASIC_HEADER, common].concat()).map(|it| it.to_vec().into())
        }
        message => Ok(message.into()),
    }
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
