//! EMQX's dialect.
//!
//! `dialect.jsonl` has one case a line. Its expected rows are model-labelled from EMQX's source and
//! manual; no EMQX was run.

use serde_json::{Value, json};

use super::{eval, rows};

/// Equal, with numbers compared by value. `is_part` allows further keys in `found`.
fn agrees(found: &Value, wanted: &Value, is_part: bool) -> bool {
    match (found, wanted) {
        (Value::Number(a), Value::Number(b)) if a.is_f64() || b.is_f64() => {
            a.as_f64() == b.as_f64()
        }
        (Value::Array(a), Value::Array(b)) => {
            a.len() == b.len() && a.iter().zip(b).all(|(a, b)| agrees(a, b, is_part))
        }
        (Value::Object(a), Value::Object(b)) => {
            (is_part || a.len() == b.len())
                && b.iter().all(|(key, b)| a.get(key).is_some_and(|a| agrees(a, b, false)))
        }
        _ => found == wanted,
    }
}

#[test]
fn every_case_gives_its_rows() {
    let mut wrong = Vec::new();
    for line in include_str!("dialect.jsonl").lines() {
        let case: Value = serde_json::from_str(line).unwrap();
        let id = case["id"].as_str().unwrap();
        if id.starts_with("jq-") && cfg!(not(feature = "jq")) {
            continue;
        }
        let found = rows(case["sql"].as_str().unwrap(), &case["context"]);
        if !agrees(
            found.as_ref().unwrap_or(&json!("error")),
            &case["expect"],
            id.starts_with("star-"),
        ) {
            wrong.push(format!("{id}: {found:?}"));
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
fn functions_and_paths() {
    let payload =
        r#"{"a": [1, 2, 3], "m": {"k": {"j": 1}}, "n": null, "s": "{\"in\": 5}", "7": 8}"#;
    for (expr, wanted) in [
        ("[1..3]", json!([1, 2, 3])),
        ("payload.a[-2..-1]", json!([2, 3])),
        ("payload.a[1 + 1]", json!(2)),
        ("payload.a[4]", json!("undefined")),
        ("[payload.s.'in', payload.7, payload('m.k.j')]", json!([5, 8, 1])),
        (
            "[payload.n > 250, is_null(payload.n), payload.no = payload.none]",
            json!([false, false, true]),
        ),
        (
            "[12 = 12.0, 12 IN (12.0), 1 != 2, 1 - -1, -7 div 2, -7 mod 2]",
            json!([true, true, true, 2, -3, -1]),
        ),
        ("CASE payload.a[1] WHEN 2 THEN 'two' WHEN 1 THEN 'one' END", json!("one")),
        (
            "[round(-2.5), ceil(1.1), str(1 / 3), str(2.0), float2str(3.14159, 2)]",
            json!([-3, 2, "0.3333333333", "2.0", "3.14"]),
        ),
        (
            "[bool(1), bool('false'), is_empty('{}'), is_empty([1])]",
            json!([true, false, true, false]),
        ),
        (
            "[bitsl(1, 70) > 0, bitnot(0), subbits(hexstr2bin('9F4E58'), 9, 12)]",
            json!([true, -1, 1253]),
        ),
        ("subbits(hexstr2bin('C000'), 1, 16, 'float')", json!(-2.0)),
        (
            "[split('a,b,', ',', 'trailing_notrim'), find('a/b/c', '/', 'trailing')]",
            json!([["a,b", ""], "/c"]),
        ),
        (
            "[pad('ä', 4, 'both', '*'), reverse('äb'), rm_prefix('ab', 'a'), unescape('\\x41\\t')]",
            json!(["*ä**", "bä", "b", "A\t"]),
        ),
        (
            "[regex_extract('a1b22', '(\\d)b(\\d+)'), regex_replace('ab', 'b', '[&\\&]')]",
            json!([["1", "22"], "a[b&]"]),
        ),
        ("sprintf('~.2f ~p ~~', 1.5, 'a')", json!("1.50 <<\"a\">> ~")),
        (
            "[sublist(2, 5, payload.a), map_get('k.j', payload.m), map_get('x', payload.m, 0)]",
            json!([[2, 3], 1, 0]),
        ),
        ("map_to_entries(map_put('a.b', 1, map_new()))", json!([{"key": "a", "value": {"b": 1}}])),
        (
            "[md5(''), base64_encode('~~~?', 'urlsafe', 'no_padding')]",
            json!(["d41d8cd98f00b204e9800998ecf8427e", "fn5-Pw"]),
        ),
        (
            "[now_timestamp(), now_rfc3339('millisecond')]",
            json!([1_767_225_600, "2026-01-01T00:00:00.000+00:00"]),
        ),
        ("date_to_unix_ts('millisecond', '%Y%m%d %H.%3N%z', '19700101 01.005+0100')", json!(5)),
        ("[topic(1), strlen(uuid_v4())]", json!(["t", 36])),
    ] {
        assert_eq!(eval(expr, payload), Ok(wanted), "{expr}");
    }
    let context = json!({"topic": "t", "payload": payload});
    let nested =
        rows("SELECT payload.m.k, payload.a[2], 1 AS pos.lat, 2 pos.lon FROM 't'", &context);
    assert_eq!(
        nested,
        Ok(json!([{"payload": {"m": {"k": {"j": 1}}, "a": [2]}, "pos": {"lat": 1, "lon": 2}}]))
    );
}

#[test]
fn a_mistake_is_named_with_its_position() {
    for (sql, wanted) in [
        ("", "line 1, column 1: expected SELECT or FOREACH, found the end"),
        ("SELECT a,\n  FROM 't'", "line 2, column 3: expected an expression, found 'FROM'"),
        ("SELECT (a FROM 't'", "line 1, column 11: expected ')', found 'FROM'"),
        ("SELECT nope(a) FROM 't'", "line 1, column 8: this build has no function \"nope\""),
        ("SELECT nth(1) FROM 't'", "line 1, column 8: nth: expected 2 arguments, found 1"),
        ("SELECT a FROM t", "line 1, column 15: expected a topic filter in quotes, found 't'"),
        ("SELECT a FROM '$events/nope'", "line 1, column 15: \"$events/nope\": no such event"),
    ] {
        assert_eq!(rows(sql, &json!({})), Err(wanted.to_owned()));
    }
}
