//! Regular expressions. They match in linear time, and so lack look-around and back references.

use std::borrow::Cow;

use regex_lite::{Captures, Regex, RegexBuilder};

use super::{Call, Function, Prepared, function as f, literal};
use crate::Result;
use crate::ast::Expr;
use crate::schema::Schemas;
use crate::value::Value;

/// Largest compiled expression.
const COMPILED_BYTES_MAX: usize = 64 * 1024;

pub(super) const TABLE: &[Function] = &[
    f("regex_match", 2..=2, |a| Ok(regex(a)?.is_match(a[0].str()?).into())).prepared_by(prepare),
    f("regex_replace", 3..=3, replace).prepared_by(prepare),
    f("regex_extract", 2..=2, |a| {
        let Some(found) = regex(a)?.captures(a[0].str()?) else {
            return Ok(Value::Array(<_>::default()));
        };
        Ok(found.iter().skip(1).map(|group| group.map_or("", |it| it.as_str())).collect())
    })
    .prepared_by(prepare),
];

fn compile(pattern: &str) -> Result<Regex> {
    RegexBuilder::new(pattern).size_limit(COMPILED_BYTES_MAX).build().map_err(|it| it.to_string())
}

fn prepare(arguments: &[Expr], _: &Schemas) -> Result<Option<Prepared>> {
    literal(arguments, 1).map(|pattern| compile(pattern).map(Prepared::Regex)).transpose()
}

/// The expression, after paying for one search of the text.
fn regex<'a>(call: &Call<'a>) -> Result<Cow<'a, Regex>> {
    call.spend(search_cost(call, 0)?)?;
    match call.prepared {
        Some(Prepared::Regex(regex)) => Ok(Cow::Borrowed(regex)),
        _ => call.spend(COMPILED_BYTES_MAX).and(compile(call[1].str()?)).map(Cow::Owned),
    }
}

fn search_cost(call: &Call<'_>, from: usize) -> Result<usize> {
    Ok((call[0].bytes()?.len() - from).saturating_mul(call[1].bytes()?.len() + 8))
}

fn replace(call: &Call<'_>) -> Result<Value> {
    let (text, replacement) = (call[0].str()?, call[2].str()?);
    let (mut out, mut end) = (String::new(), 0);
    for found in regex(call)?.captures_iter(text) {
        let Some(whole) = found.get(0) else { continue };
        // A search may read on to the end of the text before it settles for a short match.
        call.spend(
            search_cost(call, end)? / 64 + replacement.len().saturating_mul(whole.len() + 1),
        )?;
        out.push_str(&text[end..whole.start()]);
        expand(replacement, &found, &mut out);
        end = whole.end();
    }
    Ok((out + &text[end..]).into())
}

/// Erlang's replacement text: `&` is the match, and `\1`, `\g1` and `\g{1}` are a group.
fn expand(replacement: &str, found: &Captures<'_>, out: &mut String) {
    let group = |number: usize| found.get(number).map_or("", |it| it.as_str());
    let mut rest = replacement;
    while let Some(at) = rest.find(['&', '\\']) {
        out.push_str(&rest[..at]);
        let (is_match, after) = (rest[at..].starts_with('&'), &rest[at + 1..]);
        let digits = after.strip_prefix("g{").or(after.strip_prefix('g')).unwrap_or(after);
        let (digits, tail) =
            digits.split_at(digits.find(|ch: char| !ch.is_ascii_digit()).unwrap_or(digits.len()));
        let text;
        (text, rest) = match digits.parse() {
            _ if is_match => (group(0), after),
            Ok(number) if after.starts_with("g{") => {
                (group(number), tail.strip_prefix('}').unwrap_or(tail))
            }
            Ok(number) => (group(number), tail),
            Err(_) => after.split_at(after.chars().next().map_or(0, char::len_utf8)),
        };
        out.push_str(text);
    }
    out.push_str(rest);
}
