//! A frame is 0x7E, the header, the body, their XOR, and 0x7E. Inside, 0x7D is `7D 01` and 0x7E is `7D 02`.

use std::borrow::Cow;

use crate::codec::Framing;
use crate::codec::layout::{Reader, xor};

const FRAME_BYTES_MAX: usize = 8 * 1024;
pub(super) const BODY_BYTES_MAX: usize = 0x3FF;

const FLAG: u8 = 0x7E;
const ESCAPE: u8 = 0x7D;

/// Bits of the attributes.
const ENCRYPTION_SHIFT: u32 = 10;
const IS_FRAGMENT: u32 = 1 << 13;
const HAS_VERSION: u32 = 1 << 14;

/// Who a terminal is, as its headers say it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Address {
    /// From the edition of 2019 on.
    pub(super) version: Option<u8>,
    /// In BCD.
    pub(super) phone: Vec<u8>,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Fragment {
    pub(super) total: u32,
    pub(super) index: u32,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Message<'a> {
    pub(super) id: u16,
    pub(super) encryption: u32,
    /// What the header says of the body.
    pub(super) length: usize,
    pub(super) version: Option<u8>,
    pub(super) phone: &'a [u8],
    pub(super) serial: u16,
    pub(super) fragment: Option<Fragment>,
    pub(super) body: &'a [u8],
}

pub(super) fn find(input: &[u8]) -> Framing {
    match memchr::memchr(FLAG, input) {
        Some(0) => {}
        Some(start) => return Framing::Noise(start),
        None => return Framing::Noise(input.len()),
    }
    match memchr::memchr(FLAG, &input[1..input.len().min(FRAME_BYTES_MAX)]) {
        Some(0) => Framing::Noise(1),
        Some(inside) => match content(&input[..inside + 2]) {
            Some(content) if Message::of(&content).is_some() => Framing::Sound(inside + 2),
            // The second flag may begin the next frame, if the first was the end of one that lost its start.
            Some(_) | None => Framing::Corrupt(inside + 1),
        },
        None if input.len() >= FRAME_BYTES_MAX => Framing::Impossible,
        None => Framing::Incomplete,
    }
}

/// The header and body of the frame at the front of `input`; `None` if an escape or the checksum is wrong.
pub(super) fn content(input: &[u8]) -> Option<Cow<'_, [u8]>> {
    let inside = &input[1..][..memchr::memchr(FLAG, &input[1..])?];
    if !inside.contains(&ESCAPE) {
        let (sum, content) = inside.split_last()?;
        return (xor(content) == *sum).then_some(content.into());
    }
    let (mut content, mut bytes) = (Vec::with_capacity(inside.len()), inside.iter());
    while let Some(byte) = bytes.next() {
        content.push(match *byte {
            ESCAPE => ESCAPE - 1 + bytes.next().filter(|next| matches!(next, 1 | 2))?,
            plain => plain,
        });
    }
    let sum = content.pop()?;
    (xor(&content) == sum).then_some(content.into())
}

impl<'a> Message<'a> {
    /// Some terminals of 2013 set the bit of 2019, which only the length shows.
    pub(super) fn of(content: &'a [u8]) -> Option<Self> {
        let as_said = Self::read(content, HAS_VERSION);
        let is_whole = |message: &Self| message.length == message.body.len();
        as_said.filter(is_whole).or_else(|| Self::read(content, 0).filter(is_whole)).or(as_said)
    }

    fn read(content: &'a [u8], version_bit: u32) -> Option<Self> {
        let mut from = Reader::new(content);
        let (id, attributes) = (from.number(2)? as u16, from.number(2)?);
        let has_version = attributes & version_bit != 0;
        Some(Self {
            id,
            encryption: attributes >> ENCRYPTION_SHIFT & 0b111,
            length: attributes as usize & BODY_BYTES_MAX,
            version: if has_version { Some(from.number(1)? as u8) } else { None },
            phone: from.bytes(if has_version { 10 } else { 6 })?,
            serial: from.number(2)? as u16,
            fragment: match attributes & IS_FRAGMENT {
                0 => None,
                _ => Some(Fragment { total: from.number(2)?, index: from.number(2)? }),
            },
            body: from.take_rest(),
        })
    }

    pub(super) fn address(&self) -> Address {
        Address { version: self.version, phone: self.phone.to_vec() }
    }

    /// Whether its body can be read by itself.
    pub(super) fn is_plain(&self) -> bool {
        self.encryption == 0 && self.fragment.is_none() && self.length == self.body.len()
    }
}

/// `body` has at most [`BODY_BYTES_MAX`].
pub(super) fn encode(id: u16, to: &Address, serial: u16, body: &[u8]) -> Vec<u8> {
    let attributes = body.len() as u16 | to.version.map_or(0, |_| HAS_VERSION as u16);
    let (id, attributes, serial) =
        (id.to_be_bytes(), attributes.to_be_bytes(), serial.to_be_bytes());
    let parts = [&id, &attributes, to.version.as_slice(), &to.phone, &serial, body];
    let sum = [parts.iter().fold(0, |sum, part| sum ^ xor(part))];
    let mut frame = Vec::with_capacity(32 + body.len());
    frame.push(FLAG);
    for byte in parts.into_iter().flatten().chain(&sum) {
        match *byte {
            special @ (ESCAPE | FLAG) => frame.extend([ESCAPE, special - ESCAPE + 1]),
            plain => frame.push(plain),
        }
    }
    frame.push(FLAG);
    frame
}
