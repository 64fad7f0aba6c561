//! Times and dates. The local time zone is UTC.

use time::format_description::well_known::Rfc3339;
use time::{Date, Month, OffsetDateTime, Time, UtcOffset};

use super::{Call, Function, function as f};
use crate::Result;
use crate::value::Value;

const OUT_OF_RANGE: &str = "the time is out of range";

pub(super) const TABLE: &[Function] = &[
    f("now_timestamp", 0..=1, |a| Ok(Value::Int(now(a) / unit(a, 0)?))),
    f("now_rfc3339", 0..=1, |a| rfc3339(now(a), unit(a, 0)?)),
    f("unix_ts_to_rfc3339", 1..=2, |a| rfc3339(nanos(unit(a, 1)?, &a[0])?, unit(a, 1)?)),
    f("rfc3339_to_unix_ts", 1..=2, |a| {
        let unit = unit(a, 1)?;
        let time = OffsetDateTime::parse(a[0].str()?, &Rfc3339).map_err(|it| it.to_string())?;
        Ok(Value::Int(time.unix_timestamp_nanos().div_euclid(unit)))
    }),
    f("format_date", 3..=4, |a| {
        let offset = offset(&a[1])?;
        let nanos = if a.len() == 4 { nanos(unit(a, 0)?, &a[3])? } else { now(a) };
        format(nanos, offset, a[2].str()?).map(Value::from)
    }),
    f("date_to_unix_ts", 3..=4, |a| {
        let (unit, offset) = (unit(a, 0)?, if a.len() == 4 { offset(&a[1])? } else { 0 });
        let nanos = parse(a[a.len() - 1].str()?, a[a.len() - 2].str()?, offset);
        Ok(Value::Int(nanos.ok_or("the text is not a date in this format")?.div_euclid(unit)))
    }),
    f("timezone_to_offset_seconds", 1..=1, |a| Ok(Value::Int(offset(&a[0])?.into()))),
    f("timezone_to_second", 1..=1, |a| Ok(Value::Int(offset(&a[0])?.into()))),
    f("mongo_date", 0..=2, |a| {
        let unit = if a.len() == 2 { unit(a, 1)? } else { 1_000_000 };
        let nanos = a.get(0).map_or(Ok(now(a)), |time| nanos(unit, time))?;
        format(nanos, 0, "ISODate(%Y-%m-%dT%H:%M:%S.%3NZ)").map(Value::from)
    }),
];

/// The nanoseconds of a unit.
fn unit(call: &Call<'_>, place: usize) -> Result<i128> {
    Ok(match call.choice(place, &["second", "millisecond", "microsecond", "nanosecond"])? {
        "second" => 1_000_000_000,
        "millisecond" => 1_000_000,
        "microsecond" => 1_000,
        _ => 1,
    })
}

fn now(call: &Call<'_>) -> i128 {
    i128::from(call.now) * 1_000_000
}

fn nanos(unit: i128, time: &Value) -> Result<i128> {
    time.int()?.checked_mul(unit).ok_or(OUT_OF_RANGE.into())
}

fn rfc3339(nanos: i128, unit: i128) -> Result<Value> {
    let fraction = [".%N", ".%6N", ".%3N", ""][unit.ilog10() as usize / 3];
    format(nanos, 0, &format!("%Y-%m-%dT%H:%M:%S{fraction}%:z")).map(Value::from)
}

/// An offset from UTC in seconds, given so or as text.
fn offset(value: &Value) -> Result<i32> {
    let seconds = match value {
        Value::Int(seconds) => i32::try_from(*seconds).ok(),
        _ if value.str()? == "local" => Some(0),
        _ => take_offset(value.str()?).filter(|(_, rest)| rest.is_empty()).map(|(it, _)| it),
    };
    seconds
        .filter(|it| it.unsigned_abs() < 86_400)
        .ok_or("expected an offset such as +08:00".into())
}

/// `Z`, or a sign, hours, and optional minutes and seconds with or without colons.
fn take_offset(text: &str) -> Option<(i32, &str)> {
    let (sign, mut rest) = match text.split_at_checked(1)? {
        ("Z" | "z", rest) => return Some((0, rest)),
        ("+", rest) => (1, rest),
        ("-", rest) => (-1, rest),
        _ => return None,
    };
    let mut seconds = None;
    for scale in [3_600, 60, 1] {
        let Some((number, after)) = take_digits(rest.strip_prefix(':').unwrap_or(rest), 2) else {
            break;
        };
        (seconds, rest) = (Some(seconds.unwrap_or(0) + scale * number as i32), after);
    }
    Some((sign * seconds?, rest))
}

fn take_digits(text: &str, count: usize) -> Option<(u32, &str)> {
    let (digits, rest) = text.split_at_checked(count)?;
    digits.bytes().all(|byte| byte.is_ascii_digit()).then_some((digits.parse().ok()?, rest))
}

/// The pieces of a format: directives with their `%`, and single other characters.
fn pieces(mut format: &str) -> impl Iterator<Item = &str> {
    const DIRECTIVES: [&str; 12] =
        ["%Y", "%m", "%d", "%H", "%M", "%S", "%3N", "%6N", "%N", "%z", "%:z", "%::z"];
    std::iter::from_fn(move || {
        let directive = DIRECTIVES.iter().find(|it| format.starts_with(**it));
        let piece;
        (piece, format) =
            format.split_at(directive.map_or(format.chars().next()?.len_utf8(), |it| it.len()));
        Some(piece)
    })
}

fn format(nanos: i128, offset: i32, format: &str) -> Result<String> {
    let local = nanos.saturating_add(i128::from(offset) * 1_000_000_000);
    let time = OffsetDateTime::from_unix_timestamp_nanos(local).map_err(|_| OUT_OF_RANGE)?;
    let (sign, size) = (if offset < 0 { '-' } else { '+' }, offset.abs());
    let (hours, minutes, seconds) = (size / 3_600, size / 60 % 60, size % 60);
    let text = |piece: &str| match piece {
        "%Y" => format!("{:04}", time.year()),
        "%m" => format!("{:02}", u8::from(time.month())),
        "%d" => format!("{:02}", time.day()),
        "%H" => format!("{:02}", time.hour()),
        "%M" => format!("{:02}", time.minute()),
        "%S" => format!("{:02}", time.second()),
        "%3N" => format!("{:03}", time.millisecond()),
        "%6N" => format!("{:06}", time.microsecond()),
        "%N" => format!("{:09}", time.nanosecond()),
        "%z" => format!("{sign}{hours:02}{minutes:02}"),
        "%:z" => format!("{sign}{hours:02}:{minutes:02}"),
        "%::z" => format!("{sign}{hours:02}:{minutes:02}:{seconds:02}"),
        other => other.to_owned(),
    };
    Ok(pieces(format).map(text).collect())
}

/// Nanoseconds since 1970. An offset in the text takes the place of `offset`.
fn parse(mut text: &str, format: &str, mut offset: i32) -> Option<i128> {
    let mut fields = [1970, 1, 1, 0, 0, 0, 0];
    for piece in pieces(format) {
        let (field, digits, scale) = match piece {
            "%Y" => (0, 4, 1),
            "%m" => (1, 2, 1),
            "%d" => (2, 2, 1),
            "%H" => (3, 2, 1),
            "%M" => (4, 2, 1),
            "%S" => (5, 2, 1),
            "%3N" => (6, 3, 1_000_000),
            "%6N" => (6, 6, 1_000),
            "%N" => (6, 9, 1),
            "%z" | "%:z" | "%::z" => {
                (offset, text) = take_offset(text)?;
                continue;
            }
            other => {
                text = text.strip_prefix(other)?;
                continue;
            }
        };
        let (number, rest) = take_digits(text, digits)?;
        (fields[field], text) = (number * scale, rest);
    }
    let [year, month, day, hour, minute, second, nanos] = fields;
    let date = Date::from_calendar_date(year as i32, Month::try_from(month as u8).ok()?, day as u8)
        .ok()?;
    let time = Time::from_hms_nano(hour as u8, minute as u8, second as u8, nanos).ok()?;
    Some(
        date.with_time(time)
            .assume_offset(UtcOffset::from_whole_seconds(offset).ok()?)
            .unix_timestamp_nanos(),
    )
}
