//! Bit operations on integers, and fields of binary frames.

use super::{Call, Function, function as f};
use crate::Result;
use crate::operators::checked;
use crate::value::Value::{self, Int};

pub(super) const TABLE: &[Function] = &[
    f("bitand", 2..=2, |a| Ok(Int(a[0].int()? & a[1].int()?))),
    f("bitor", 2..=2, |a| Ok(Int(a[0].int()? | a[1].int()?))),
    f("bitxor", 2..=2, |a| Ok(Int(a[0].int()? ^ a[1].int()?))),
    f("bitnot", 1..=1, |a| Ok(Int(!a[0].int()?))),
    f("bitsl", 2..=2, |a| shifted(a[0].int()?, a[1].int()?)),
    f("bitsr", 2..=2, |a| shifted(a[0].int()?, a[1].int()?.saturating_neg())),
    f("bitsize", 1..=1, |a| Ok((a[0].bytes()?.len() * 8).into())),
    f("bytesize", 1..=1, |a| Ok(a[0].bytes()?.len().into())),
    f("subbits", 2..=6, subbits),
];

fn shifted(number: i128, left: i128) -> Result<Value> {
    let count = left.unsigned_abs().min(127) as u32;
    if left < 0 {
        return Ok(Int(number >> count));
    }
    checked(Some(number << count).filter(|shifted| shifted >> count == number))
}

/// `subbits(bytes, [start,] length [, type [, sign [, byte order]]])`. Bits count from 1.
fn subbits(call: &Call<'_>) -> Result<Value> {
    let bytes = call[0].bytes()?;
    let (start, length) =
        if call.len() == 2 { (1, &call[1]) } else { (call[1].count()?, &call[2]) };
    let Some(rest) = (bytes.len() * 8 + 1).checked_sub(start).filter(|it| *it > 0 && start > 0)
    else {
        return Ok(Value::Undefined);
    };
    let length = length.count().ok().filter(|length| (1..rest).contains(length)).unwrap_or(rest);
    call.spend(length)?;
    let bit = |at: usize| bytes[at / 8] >> (7 - at % 8) & 1;
    // Groups of eight bits, each with its width. The last may be narrower.
    let groups = (0..length).step_by(8).map(|offset| {
        let (from, width) = (start - 1 + offset, (length - offset).min(8));
        ((from..from + width).fold(0, |byte, at| byte << 1 | bit(at)), width)
    });
    let kind = call.choice(3, &["integer", "float", "bits"])?;
    if kind == "bits" {
        return Ok(groups.map(|(byte, width)| byte << (8 - width)).collect::<Vec<u8>>().into());
    }
    if length > 126 {
        return Err("a number has at most 126 bits".to_owned());
    }
    let append = |number: i128, (byte, width): (u8, usize)| number << width | i128::from(byte);
    let is_little = call.choice(5, &["big", "little"])? == "little";
    let number = if is_little { groups.rev().fold(0, append) } else { groups.fold(0, append) };
    let is_negative =
        call.choice(4, &["unsigned", "signed"])? == "signed" && number >> (length - 1) == 1;
    match (kind, length) {
        ("integer", _) => Ok(Int(if is_negative { number - (1 << length) } else { number })),
        (_, 16) => Value::finite(half(number as u16)),
        (_, 32) => Value::finite(f32::from_bits(number as u32).into()),
        (_, 64) => Value::finite(f64::from_bits(number as u64)),
        _ => Err("a float has 16, 32 or 64 bits".to_owned()),
    }
}

/// IEEE 754's binary16.
fn half(bits: u16) -> f64 {
    let (exponent, fraction) = (i32::from(bits >> 10 & 31), f64::from(bits & 1023));
    let size = match exponent {
        0 => fraction * 2f64.powi(-24),
        31 => f64::NAN,
        _ => (1024.0 + fraction) * 2f64.powi(exponent - 25),
    };
    if bits >> 15 == 1 { -size } else { size }
}
