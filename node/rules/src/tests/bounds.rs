//! No statement and no payload makes the parser or the evaluator panic, or work without bound.

use proptest::prelude::*;
use proptest::sample::select;
use serde_json::json;

use super::{eval, rows};
use crate::functions::signatures;

const WORDS: &[&str] = &[
    "SELECT",
    "FOREACH",
    "DO",
    "INCASE",
    "FROM",
    "'t'",
    "WHERE",
    "CASE",
    "WHEN",
    "THEN",
    "END",
    "AS",
    "NOT",
    "AND",
    "IN",
    "LIKE",
    "BETWEEN",
    "GROUP BY",
    "tumbling('1s')",
    "sum(",
    "(",
    ")",
    "[",
    "]",
    ",",
    ".",
    "..",
    "-",
    "+",
    "*",
    "=",
    "=~",
    "div",
    "payload",
    "a",
    "1",
    "1e999",
    "\"",
    "'",
    "--",
];

/// Arguments at the edges of every type.
const VALUES: &[&str] = &[
    "0",
    "1",
    "-1",
    "8",
    "127",
    "9999999999",
    "170141183460469231731687303715884105727",
    "1e308",
    "-0.5",
    "''",
    "'ä~'",
    "'\\'",
    "'(a*)*'",
    "'~s~.'",
    "'%Y%z'",
    "'+99'",
    "'second'",
    "'leading'",
    "'float'",
    "'signed'",
    "hexstr2bin('FF00')",
    "payload",
    "payload.a",
    "no",
    "true",
    "[]",
    "[[1, 2], 'a']",
    "map_new()",
];

#[test]
fn security_amplification_and_depth_are_refused() {
    let doubling: String = (0..60).map(|_| "[a, a] AS a, ").collect();
    let concatenating: String = (0..60).map(|_| "a + a AS a, ").collect();
    for expr in [
        format!("1 AS a, {doubling} a"),
        format!("'x' AS a, {concatenating} a"),
        "pad('', 99999999999)".to_owned(),
        "gunzip(gzip(pad('', 1000000)) + gzip(pad('', 4000000)))".to_owned(),
        "replace(pad('', 99999), ' ', pad('', 99999))".to_owned(),
        "regex_replace(pad('', 99999), '', pad('', 99999))".to_owned(),
        "regex_match('a', '((a{999}){999}){999}')".to_owned(),
        "map_put(pad('', 99999, 'both', '.'), 1, map_new())".to_owned(),
        "json_decode(pad('', 99999, 'both', '['))".to_owned(),
        "msgpack_decode(hexstr2bin(pad('', 9999, 'both', '91')))".to_owned(),
        "cbor_decode(hexstr2bin(pad('', 9999, 'both', '81')))".to_owned(),
        "(".repeat(9_999),
        "-+".repeat(9_999),
        "NOT ".repeat(7_000),
        "1 + ".repeat(7_000) + "1",
        "a".to_owned() + &".a".repeat(9_999),
        "1, ".repeat(99_999) + "1",
    ] {
        assert!(eval(&expr, "").is_err(), "{expr:.80}");
    }
    let context =
        json!({"topic": "t", "payload": json!(vec![0; crate::query::ROWS_MAX + 1]).to_string()});
    assert!(rows("FOREACH payload DO item FROM 't'", &context).is_err());
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(20_000))]

    #[test]
    fn any_words_give_rows_or_one_line(words in prop::collection::vec(select(WORDS), 0..12)) {
        let words = words.join(" ");
        let context = json!({"topic": "t", "payload": "{\"a\": [1]}"});
        for sql in [format!("SELECT {words} FROM 't'"), format!("FOREACH a FROM 't' {words}"), words] {
            prop_assert!(rows(&sql, &context).err().is_none_or(|line| !line.contains('\n')));
        }
    }

    #[test]
    fn any_call_gives_a_value_or_names_its_function(
        (name, arity) in select(signatures().collect::<Vec<_>>()),
        count in 0..7_usize,
        values in prop::collection::vec(select(VALUES), 6),
    ) {
        let call = format!("{name}({})", values[..count.clamp(*arity.start(), *arity.end())].join(", "));
        let error = eval(&call, r#"{"a": {"b": [1, null]}}"#).err();
        prop_assert!(error.as_ref().is_none_or(|it| it.contains(name) || it.contains("limit of work")), "{call}: {error:?}");
    }
}
