//! Checks an encoded message against its type, and measures it, without decoding it.

use prost_reflect::prost::encoding::{WireType, decode_key, decode_varint};
use prost_reflect::{Cardinality, Kind, MessageDescriptor};

use crate::Result;
use crate::room::{ENTRY_BYTES, MAP_BYTES, VALUE_BYTES};
use crate::value::DEPTH_MAX;

const CUT_SHORT: &str = "the message is cut short";

/// At most what decoding makes: a message of `prost_reflect`, and its value with all default fields.
#[derive(Debug, Default)]
pub(super) struct Size {
    pub(super) values: usize,
    pub(super) bytes: usize,
}

pub(super) fn message(of: &MessageDescriptor, mut bytes: &[u8]) -> Result<Size> {
    let required = of.fields().filter(|it| it.cardinality() == Cardinality::Required);
    let mut scan =
        Scan { size: Size::default(), missing: required.map(|it| it.number()).collect() };
    scan.fields(Some(of), &mut bytes, None, 0)?;
    match scan.missing.first().and_then(|number| of.get_field(*number)) {
        Some(field) => Err(format!("the required field {} is missing", field.name())),
        None => Ok(scan.size),
    }
}

struct Scan {
    size: Size,
    /// The outermost message's required fields that have not come.
    missing: Vec<u32>,
}

impl Scan {
    /// Reads to the end of the bytes, or of `group`. A group that the schema lacks has no type.
    fn fields(
        &mut self,
        of: Option<&MessageDescriptor>,
        bytes: &mut &[u8],
        group: Option<u32>,
        depth: usize,
    ) -> Result<()> {
        if depth > DEPTH_MAX {
            return Err(format!("more than {DEPTH_MAX} levels"));
        }
        let count = of.map_or(0, |of| of.fields().len());
        self.add(1 + count, 2 * MAP_BYTES + count * (ENTRY_BYTES + VALUE_BYTES));
        while !bytes.is_empty() {
            let (number, wire) = decode_key(bytes).map_err(|it| it.to_string())?;
            if wire == WireType::EndGroup {
                return (group == Some(number))
                    .then_some(())
                    .ok_or("a stray end of a group".into());
            }
            self.missing.retain(|it| depth > 0 || *it != number);
            let own = of.and_then(|of| of.get_field(number));
            let field = own.map(|it| (it.kind(), it.is_list(), it.is_group())).or_else(|| {
                of?.get_extension(number).map(|it| (it.kind(), it.is_list(), it.is_group()))
            });
            match (field, wire) {
                (Some((Kind::Message(inner), _, true)), WireType::StartGroup) => {
                    self.fields(Some(&inner), bytes, Some(number), depth + 1)?;
                }
                (Some((Kind::Message(inner), _, false)), WireType::LengthDelimited) => {
                    self.fields(Some(&inner), &mut content(wire, bytes)?, None, depth + 1)?;
                }
                (None, WireType::StartGroup) => {
                    self.fields(None, bytes, Some(number), depth + 1)?
                }
                (None, _) => self.add(0, ENTRY_BYTES + content(wire, bytes)?.len()),
                (Some((Kind::Message(_), ..)), _) => return Err(mismatch(number)),
                (Some((kind, is_list, _)), _) if wire == kind.wire_type() => {
                    self.scalar(&kind, is_list, bytes)?;
                }
                (Some((kind, true, _)), WireType::LengthDelimited) => {
                    let mut packed = content(wire, bytes)?;
                    while !packed.is_empty() {
                        self.scalar(&kind, true, &mut packed)?;
                    }
                }
                (Some(_), _) => return Err(mismatch(number)),
            }
        }
        group.map_or(Ok(()), |_| Err(CUT_SHORT.to_owned()))
    }

    fn scalar(&mut self, kind: &Kind, is_item: bool, bytes: &mut &[u8]) -> Result<()> {
        let content = content(kind.wire_type(), bytes)?;
        if *kind == Kind::String && str::from_utf8(content).is_err() {
            return Err("a string is not UTF-8".to_owned());
        }
        self.add(is_item.into(), 3 * VALUE_BYTES + 2 * content.len());
        Ok(())
    }

    fn add(&mut self, values: usize, bytes: usize) {
        self.size.values = self.size.values.saturating_add(values);
        self.size.bytes = self.size.bytes.saturating_add(bytes);
    }
}

/// Takes one value that is no group. A varint has no content.
fn content<'a>(wire: WireType, bytes: &mut &'a [u8]) -> Result<&'a [u8]> {
    let mut varint = || decode_varint(bytes).map_err(|it| it.to_string());
    let length = match wire {
        WireType::Varint => varint().map(|_| 0)?,
        WireType::LengthDelimited => usize::try_from(varint()?).unwrap_or(usize::MAX),
        WireType::ThirtyTwoBit => 4,
        WireType::SixtyFourBit => 8,
        WireType::StartGroup | WireType::EndGroup => 0,
    };
    Ok(bytes.split_off(..length).ok_or(CUT_SHORT)?)
}

fn mismatch(number: u32) -> String {
    format!("field {number} has the wrong wire type")
}
