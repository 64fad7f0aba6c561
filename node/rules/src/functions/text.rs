//! Functions of text. Positions and lengths count characters.

use bytes::Bytes;
use memchr::memmem;

use super::{Call, Function, function as f};
use crate::Result;
use crate::value::Value;

pub(super) const TABLE: &[Function] = &[
    f("lower", 1..=1, |a| Ok(a[0].str()?.to_lowercase().into())),
    f("upper", 1..=1, |a| Ok(a[0].str()?.to_uppercase().into())),
    f("trim", 1..=2, |a| Ok(a[0].str()?.trim_matches(trimmed(a)?).into())),
    f("ltrim", 1..=2, |a| Ok(a[0].str()?.trim_start_matches(trimmed(a)?).into())),
    f("rtrim", 1..=2, |a| Ok(a[0].str()?.trim_end_matches(trimmed(a)?).into())),
    f("reverse", 1..=1, |a| Ok(a[0].str()?.chars().rev().collect::<String>().into())),
    f("strlen", 1..=1, |a| Ok(a[0].str()?.chars().count().into())),
    f("ascii", 1..=1, |a| Ok((*a[0].bytes()?.first().ok_or("the string is empty")?).into())),
    f("rm_prefix", 2..=2, |a| {
        Ok(a[0].bytes()?.strip_prefix(&a[1].bytes()?[..]).map_or(a[0].clone(), Value::from))
    }),
    f("substr", 2..=3, |a| {
        let count = a.get(2).map_or(Ok(usize::MAX), Value::count)?;
        Ok(a[0].str()?.chars().skip(a[1].count()?).take(count).collect::<String>().into())
    }),
    f("concat", 1..=64, |a| {
        joined(a, if a.len() == 1 { a[0].array()? } else { a.all() }, b"", Value::text)
    }),
    f("join_to_string", 1..=2, |a| match a.get(1) {
        Some(list) => joined(a, list.array()?, a[0].bytes()?, Value::text),
        None => joined(a, a[0].array()?, b", ", Value::text),
    }),
    f("join_to_sql_values_string", 1..=1, |a| joined(a, a[0].array()?, b", ", sql_literal)),
    f("split", 1..=3, split),
    f("tokens", 2..=3, |a| {
        let ends = if a.len() == 3 { a.choice(2, &["nocrlf"]).map(|_| "\r\n")? } else { "" };
        let (text, separators) = (a[0].str()?, [a[1].str()?, ends].concat());
        a.spend(text.len().saturating_mul(separators.len()) / 8)?;
        a.collect(text.split(|ch| separators.contains(ch)).filter(|part| !part.is_empty()))
    }),
    f("replace", 3..=4, |a| {
        let parts =
            cut(a[0].bytes()?, a[1].bytes()?, a.choice(3, &["all", "leading", "trailing"])?);
        joined(a, a.collect(parts)?.array()?, a[2].bytes()?, Value::text)
    }),
    f("find", 2..=3, |a| {
        let (text, part) = (a[0].bytes()?, a[1].bytes()?);
        let find = if a.choice(2, &["leading", "trailing"])? == "leading" {
            memmem::find
        } else {
            memmem::rfind
        };
        Ok(text.slice(find(text, part).unwrap_or(text.len())..).into())
    }),
    f("pad", 2..=4, pad),
    f("unescape", 1..=1, |a| {
        unescape(a[0].str()?).map(Value::from).ok_or("an escape is invalid".into())
    }),
    f("sprintf", 1..=64, |a| sprintf(a, &a.all()[1..])),
    f("sprintf_s", 2..=2, |a| sprintf(a, a[1].array()?)),
];

/// Whether a character is one of the second argument, or else white space.
fn trimmed<'a>(call: &'a Call<'_>) -> Result<impl Fn(char) -> bool + 'a> {
    let listed = call.get(1).map(Value::str).transpose()?;
    call.spend(call[0].bytes()?.len().saturating_mul(listed.map_or(0, str::len)) / 8)?;
    Ok(move |ch: char| listed.map_or(ch.is_whitespace(), |listed| listed.contains(ch)))
}

fn joined(
    call: &Call<'_>,
    items: &[Value],
    separator: &[u8],
    text: fn(&Value) -> Bytes,
) -> Result<Value> {
    call.spend(items.len().saturating_mul(separator.len()))?;
    Ok(items.iter().map(text).collect::<Vec<_>>().join(separator).into())
}

fn sql_literal(value: &Value) -> Bytes {
    match value {
        Value::Undefined | Value::Null => "NULL".into(),
        Value::Int(_) | Value::Float(_) | Value::Bool(_) => value.text(),
        Value::Str(_) | Value::Array(_) | Value::Map(_) => {
            let text = String::from_utf8_lossy(&value.text()).replace('\\', "\\\\");
            format!("'{}'", text.replace('\'', "\\'")).into()
        }
    }
}

/// Cuts at every separator, at the `leading` one, or at the `trailing` one.
fn cut<'a>(
    text: &'a Bytes,
    separator: &'a [u8],
    at: &str,
) -> impl Iterator<Item = Bytes> + use<'a> {
    let places: Box<dyn Iterator<Item = usize>> = match at {
        _ if separator.is_empty() => Box::new(std::iter::empty()),
        "leading" => Box::new(memmem::find(text, separator).into_iter()),
        "trailing" => Box::new(memmem::rfind(text, separator).into_iter()),
        _ => Box::new(memmem::find_iter(text, separator)),
    };
    let mut start = 0;
    places
        .chain([text.len()])
        .map(move |end| text.slice(std::mem::replace(&mut start, end + separator.len())..end))
}

fn split(call: &Call<'_>) -> Result<Value> {
    let modes = ["all", "notrim", "leading", "leading_notrim", "trailing", "trailing_notrim"];
    let mode = call.choice(2, &modes)?;
    let separator = call.get(1).map_or(Ok(&b" "[..]), |it| it.bytes().map(|it| &it[..]))?;
    let parts = cut(call[0].bytes()?, separator, mode.trim_end_matches("_notrim"));
    call.collect(parts.filter(|part| mode.ends_with("notrim") || !part.is_empty()))
}

fn pad(call: &Call<'_>) -> Result<Value> {
    let (text, filler) = (call[0].str()?, call.get(3).map_or(Ok(" "), Value::str)?);
    let missing = call[1].count()?.saturating_sub(text.chars().count());
    call.spend(missing.saturating_mul(filler.len()))?;
    let before = match call.choice(2, &["trailing", "leading", "both"])? {
        "leading" => missing,
        "both" => missing / 2,
        _ => 0,
    };
    Ok([&filler.repeat(before), text, &filler.repeat(missing - before)].concat().into())
}

fn unescape(text: &str) -> Option<String> {
    let (mut out, mut rest) = (String::new(), text);
    while let Some((before, after)) = rest.split_once('\\') {
        out.push_str(before);
        let code = after.chars().next().filter(char::is_ascii)?;
        rest = &after[1..];
        if code == 'x' {
            let digits;
            (digits, rest) =
                rest.split_at(rest.find(|ch: char| !ch.is_ascii_hexdigit()).unwrap_or(rest.len()));
            out.push(char::from_u32(u32::from_str_radix(digits, 16).ok()?)?);
        } else {
            out.push(char::from(b"\n\t\r\x08\x0c\x0b\x07'\"?\\"["ntrbfva'\"?\\".find(code)?]));
        }
    }
    Some(out + rest)
}

/// Erlang's `io_lib:format` with `~s`, `~p`, `~w`, `~b`, `~f`, `~.Nf`, `~n` and `~~`.
fn sprintf(call: &Call<'_>, arguments: &[Value]) -> Result<Value> {
    let (mut out, mut rest, mut arguments) = (Vec::new(), call[0].str()?, arguments.iter());
    while let Some((before, after)) = rest.split_once('~') {
        out.extend_from_slice(before.as_bytes());
        let end = after.find(|ch: char| ch == '~' || (ch.is_ascii_alphabetic() && ch != 't'));
        let control;
        (control, rest) = after.split_at(end.ok_or("the format ends with ~")? + 1);
        let mut next = || arguments.next().ok_or("the format needs more arguments");
        let decimals =
            control.strip_prefix('.').and_then(|it| it.strip_suffix('f')?.parse::<u8>().ok());
        out.extend(match (control, decimals) {
            ("~", _) => "~".into(),
            ("n", _) => "\n".into(),
            ("s" | "ts", _) => next()?.text(),
            ("b" | "B", _) => next()?.int()?.to_string().into(),
            ("p" | "tp" | "w", _) => match next()? {
                Value::Str(text) => format!("<<{:?}>>", String::from_utf8_lossy(text)).into(),
                Value::Float(number) => format!("{number:?}").into(),
                other => other.text(),
            },
            ("f", _) | (_, Some(_)) => {
                format!("{:.*}", decimals.unwrap_or(6).into(), next()?.float()?).into()
            }
            _ => return Err(format!("~{} is not supported", control.escape_debug())),
        });
    }
    if arguments.next().is_some() {
        return Err("the format needs fewer arguments".to_owned());
    }
    Ok([&out, rest.as_bytes()].concat().into())
}
