//! What goes beyond EMQX's dialect, and actions.

use serde_json::json;

use super::{NOW, eval, json_of, value_of};
use crate::rule::Count;
use crate::{Destination, Effect, Query, Rule, Schemas, Value, codec};

#[test]
fn predicates_positions_and_binary_formats() {
    for (expr, wanted) in [
        (
            "['abc' LIKE 'a%', 'abc' LIKE 'a_', 'a%' LIKE 'a\\%', 'abab' LIKE '%ab', 1 LIKE '1']",
            json!([true, false, true, true, false]),
        ),
        (
            "[2 BETWEEN 1 AND 2, 3 NOT BETWEEN 1 AND 2, no BETWEEN 1 AND 2, 1 NOT IN (2)]",
            json!([true, true, false, true]),
        ),
        ("[no IS NULL, payload.n IS NULL, 0 IS NOT NULL]", json!([true, true, true])),
        ("round(geo_distance(48, 11, 49, 11) / 1000)", json!(111)),
        (
            "[geo_within(1, 1, [[0, 0], [0, 4], [4, 0]]), geo_within(3, 3, [[0, 0], [0, 4], [4, 0]])]",
            json!([true, false]),
        ),
        ("geo_quadkey(47.6, -122.3, 3)", json!("021")),
        (
            "cbor_decode(hexstr2bin('A2616101616282F5C11A514B67B0'))",
            json!({"a": 1, "b": [true, 1_363_896_240]}),
        ),
        ("msgpack_decode(hexstr2bin('82A1610101C0'))", json!({"a": 1, "1": null})),
        (
            "[bin2hexstr(cbor_encode([1])), bin2hexstr(msgpack_encode(hexstr2bin('FF')))]",
            json!(["8101", "C401FF"]),
        ),
    ] {
        assert_eq!(eval(expr, r#"{"n": null}"#), Ok(wanted), "{expr}");
    }
}

#[cfg(feature = "jq")]
#[test]
fn jq_runs_programs_that_end() {
    let program = "jq('def twice: . * 2; [.a[] | twice], [range(.n)] | length', payload)";
    assert_eq!(eval(program, r#"{"a": [1, 2], "n": 1e12}"#), Ok(json!([2, 10_000])));
    for program in
        ["def f: 1 + f; f", "def f(g; h): def i: f(g; h); i; 1", "repeat(1)", "halt", "env", "(("]
    {
        assert!(eval(&format!("jq('{program}', payload)"), "1").is_err(), "{program}");
    }
}

#[cfg(feature = "jq")]
#[test]
fn jq_has_regular_expressions_dates_formats_and_updates() {
    for (program, wanted) in [
        (r#".id | test("^V[0-9]+$"), sub("V"; "W")"#, json!([true, "W12"])),
        (".at | todate", json!(["2026-01-01T00:00:00Z"])),
        (".id | @base64", json!(["VjEy"])),
        (".a | map(. * . | sqrt | floor)", json!([[1, 2]])),
        (".a[] |= . + 1 | del(.at) | {a, n: .id}", json!([{"a": [2, 3], "n": "V12"}])),
        (".id as $id | [{$id}, path(.a[1])]", json!([[{"id": "V12"}, ["a", 1]]])),
    ] {
        let payload = r#"{"id": "V12", "at": 1767225600, "a": [1, 2]}"#;
        assert_eq!(eval(&format!("jq('{program}', payload)"), payload), Ok(wanted), "{program}");
    }
}

#[cfg(feature = "jq")]
#[test]
fn jq_limits_the_depth_of_json_in_a_string() {
    let run = |filter: &str, text: String| {
        eval(&format!("jq('.a | {filter}', payload)"), &json!({"a": text}).to_string())
    };
    assert_eq!(run("tonumber", "1.5".into()), Ok(json!([1.5])));
    assert_eq!(run("try fromjson catch 0", "[1] x 2".into()), Ok(json!([[1], 0])));
    assert_eq!(run("fromjson | length", json!(vec![[1]; 200]).to_string()), Ok(json!([200])));
    for filter in ["fromjson", "tonumber"] {
        assert!(run(filter, "[".repeat(100_000)).is_err_and(|it| it.contains("cannot parse")));
    }
}

#[cfg(feature = "jq")]
#[test]
fn jq_survives_a_payload_that_makes_it_build_a_deep_value() {
    let run = |program: &str, keys: usize| {
        eval(
            &format!("jq('{program}', payload)"),
            &json!({"p": vec!["a"; keys].join(".")}).to_string(),
        )
    };
    let nest = r#"reduce (.p | split(".") | .[]) as $k (1; {($k): .})"#;
    let set = r#"(.p | split(".")) as $p | {a: {a: 0}} | setpath($p; 1)"#;
    for program in [nest, set] {
        assert_eq!(run(program, 2), Ok(json!([{"a": {"a": 1}}])));
        for keys in [1_000, 3_000, 20_000, 35_000, 45_000, 200_000] {
            for then in [".", "error", "tojson | error", "select(. == .)"] {
                assert!(run(&format!("{program} | {then}"), keys).is_err(), "{keys} {then}");
            }
        }
    }
    assert_eq!(run(r#"delpaths([["p"]]), getpath(["p"])"#, 1), Ok(json!([{}, "a"])));
    assert_eq!(run("[1, 2, 3] | delpaths([[0], [1], [0]])", 1), Ok(json!([[3]])));
    let tree = r#"reduce (.p | split(".") | .[]) as $k (0; {children: [[[.]]]})"#;
    assert!(run(tree, 25_000).is_err_and(|it| it.contains("nested more")));
    assert!(run("reduce range(90) as $i (1; [., .])", 1).is_err());
}

#[cfg(feature = "jq")]
#[test]
fn jq_stops_a_deep_value_before_the_program_can_print_it() {
    let run = |program: &str, items: usize| {
        eval(&format!("jq('{program}', payload)"), &json!(vec![0; items]).to_string())
    };
    let doubled = ('b'..='q').zip('a'..).map(|(new, old)| format!("def {new}: {old} | {old};"));
    let doubled = format!("def a: [[[.]]]; {} q", doubled.collect::<String>());
    for nest in [
        "reduce .[] as $i (0; [[[[[[[[.]]]]]]]])",
        "reduce .[] as $i ([0]; .[0][0]? = . | .[0] = .)",
        "last(foreach .[] as $i ([0]; to_entries))",
        "reduce .[] as $i (0; reduce range(31) as $j (.; {a: .}))",
        "[range(990) | 0] as $p | (reduce $p[] as $i (0; [.])) as $v \
            | reduce .[] as $i (0; . as $x | $v | setpath($p; $x))",
        &doubled,
    ] {
        for then in ["tojson", "tostring", "try error catch 1", "try (. - 1) catch .", "flatten"] {
            let result = run(&format!("{nest} | {then} | length"), 20_000);
            assert!(result.is_err_and(|it| it.contains("more than 1000 deep")), "{nest} | {then}");
        }
    }
    assert_eq!(run("reduce .[] as $i (0; [.]) | tojson | length", 1_000), Ok(json!([2_001])));
    let index = "reduce range(length) as $i ({}; .[$i | tostring] = {n: $i}) | length";
    assert_eq!(run(index, 5_000), Ok(json!([5_000])));
}

#[cfg(feature = "jq")]
#[test]
fn jq_deletes_the_paths_of_its_input() {
    let run = |program: &str, payload: &str| eval(&format!("jq('{program}', payload)"), payload);
    for (program, wanted) in [
        ("del(.[0, 1])", json!([2, 3, 4])),
        ("del(.[3, 0, 3])", json!([1, 2, 4])),
        ("del(.[-1, -2, 4, 9, -9])", json!([0, 1, 2])),
        ("del(.[:2], .[3])", json!([2, 4])),
        ("del(.[1:-1][0, -1], .[-9:0], .[4:2])", json!([0, 2, 4])),
        ("del(.[] | select(. % 2 == 0))", json!([1, 3])),
        ("del(empty)", json!([0, 1, 2, 3, 4])),
        ("del(.)", json!(null)),
        ("[., .] | del(.[0], .[1][0], .[0][1], .[1][2:])", json!([[1]])),
        ("{a: ., b: 1, c: 2, d: 3} | del(.b, .a[0], .x.y, .a) | keys_unsorted", json!(["c", "d"])),
        ("{a: [null, {b: null}]} | del(.. | nulls)", json!({"a": [{}]})),
        ("def first_two: .[0, 1]; del(first_two)", json!([2, 3, 4])),
        (r#""abcd" | del(.[1:3])"#, json!("ad")),
    ] {
        assert_eq!(run(program, "[0, 1, 2, 3, 4]"), Ok(json!([wanted])), "{program}");
    }
    for program in ["del(.a)", "delpaths([[0, 0]])", "delpaths([0])", "delpaths(0)"] {
        assert!(run(program, "[0]").is_err(), "{program}");
    }
    let long = json!(vec![0; 20_000]).to_string();
    assert_eq!(run("del(.[:-1][]) | length", &long), Ok(json!([1])));
}

#[cfg(feature = "jq")]
#[test]
fn jq_compiles_programs_up_to_its_limits() {
    let run = |program: String| eval(&format!("jq('{program}', payload)"), "1");
    assert_eq!(run("{a:".repeat(199) + "." + &"}".repeat(199) + "|1"), Ok(json!([1])));
    assert_eq!(run("if . then ".repeat(2_000) + "2" + &" end".repeat(2_000)), Ok(json!([2])));
    assert_eq!(run(vec![".==5"; 2_000].join(" or ")), Ok(json!([false])));
    assert_eq!(run(vec!["."; 4_001].join("+")), Ok(json!([4_001])));
    assert!(run(vec!["."; 4_002].join("+")).is_err_and(|it| it.contains("operators")));
}

#[cfg(feature = "jq")]
#[test]
fn jq_stops_at_the_budget_of_the_rule() {
    let payload = json!((0..1_000).collect::<Vec<u32>>()).to_string();
    for program in [
        "try (.[] + .[] + .[] + .[] | empty) catch 0",
        "range(9999) | range(9999) | range(9999) | select(. < 0)",
        r#"reduce range(60) as $i ("a"; . + .) | length"#,
    ] {
        assert!(eval(&format!("jq('{program}', payload)"), &payload).is_err(), "{program}");
    }
}

#[cfg(feature = "avro")]
#[test]
fn avro_charges_for_the_unions_that_the_encoder_tries() {
    let encode = |schema: serde_json::Value, value: serde_json::Value| {
        let mut schemas = crate::Schemas::default();
        schemas.add_avro("a", &schema.to_string()).unwrap();
        let value = codec::from_json(value.to_string().as_bytes()).unwrap();
        schemas.message_type("a", "").unwrap().encode(&value)
    };
    let record = |name: &str, fields| json!({"type": "record", "name": name, "fields": fields});
    let kinds = (0..8).map(|at| {
        let id = json!({"name": format!("id{at}"), "type": "int"});
        record(&format!("K{at}"), json!([id, {"name": "child", "type": "Node"}]))
    });
    let kinds: Vec<_> = std::iter::once(json!("null")).chain(kinds).collect();
    let tree = (0..8).fold(json!({"kind": null}), |it, _| json!({"kind": {"id7": 1, "child": it}}));
    let bytes = encode(record("Node", json!([{"name": "kind", "type": kinds}])), tree);
    assert_eq!(bytes, Ok([[16, 2].repeat(8), vec![0]].concat()));

    let mut inner = record("n", json!([{"name": "a", "type": ["null", "n"]}]));
    inner["namespace"] = json!("");
    let outer = record("org.y.Outer", json!([{"name": "a", "type": inner}]));
    let chain = (0..20).fold(json!(null), |it, _| json!({"a": it}));
    assert!(encode(outer, chain).is_err_and(|it| it.contains("nested unions")));
}

#[cfg(all(feature = "avro", feature = "json-schema"))]
#[test]
fn avro_and_json_schemas_decode_encode_and_check() {
    let mut schemas = crate::Schemas::default();
    let avro = r#"{"type": "record", "name": "Car", "fields": [{"name": "vin", "type": "string"},
        {"name": "speed", "type": ["null", "double"], "default": null},
        {"name": "next", "type": ["null", "Car"], "default": null}]}"#;
    schemas.add_avro("a", avro).unwrap();
    schemas
        .add_json("j", r#"{"required": ["vin"], "properties": {"vin": {"pattern": "^V"}}}"#)
        .unwrap();
    assert!(schemas.add_json("remote", r#"{"$ref": "http://127.0.0.1:1/s.json"}"#).is_err());
    let value = |expression: &str, payload: &[u8]| {
        let context = crate::Value::object([("topic", "t".into()), ("payload", payload.into())]);
        let sql = format!("SELECT {expression} AS v FROM 't'");
        crate::query::try_out(&sql, &context, &schemas, 0).map(|rows| json!(rows[0][&"v".into()]))
    };
    let car = br#"{"vin": "V1", "speed": 3.5}"#;
    assert_eq!(
        value("schema_decode('a', avro_encode('a', json_decode(payload)))", car),
        Ok(json!({"vin": "V1", "speed": 3.5, "next": null}))
    );
    let chain = |depth: usize| {
        let cars = r#"{"vin": "V", "next": "#.repeat(depth) + "null" + &"}".repeat(depth);
        value("bin2hexstr(avro_encode('a', json_decode(payload)))", cars.as_bytes())
    };
    assert_eq!(chain(10), Ok(json!("02560002".repeat(9) + "02560000")));
    assert!(chain(30).is_err_and(|it| it.to_string().contains("nested unions")));
    let nested = [b"\0\0\x02".repeat(100_000), b"\0\0\0".to_vec()].concat();
    for payload in [&b"\x04V"[..], b"\xfe\xff\xff\xff\x0f", b"\x02V\0\0more", &nested] {
        assert_eq!(value("schema_check('a', payload)", payload), Ok(json!(false)));
    }
    assert_eq!(value("schema_check('j', payload)", car), Ok(json!(true)));
    for payload in ["{}", r#"{"vin": "W"}"#, "no JSON"] {
        assert_eq!(value("schema_check('j', payload)", payload.as_bytes()), Ok(json!(false)));
    }
}

#[cfg(feature = "protobuf")]
#[test]
fn protobuf_is_decoded_by_its_descriptor() {
    // message Car { optional string vin = 1; optional int64 odo = 2; }
    let field = |name: &[u8], number, kind| {
        [&[0x12, 11, 0x0a, 3], name, &[0x18, number, 0x20, 1, 0x28, kind]].concat()
    };
    let message = [b"\x0a\x03Car".to_vec(), field(b"vin", 1, 9), field(b"odo", 2, 3)].concat();
    let file = [&b"\x0a\x01a\x22"[..], &[message.len() as u8], &message].concat();
    let mut schemas = Schemas::default();
    schemas.add_protobuf("fleet", &[&[0x0a, file.len() as u8][..], &file].concat()).unwrap();
    let sql = "SELECT schema_decode('fleet', payload, 'Car') AS car, schema_encode('fleet', car, 'Car') = payload \
               AS same, schema_check('fleet', 'z', 'Car') AS fits FROM 't'";
    let context = value_of(&json!({"topic": "t", "payload": "\n\u{2}V1\u{10}\u{7}"}));
    let mut rows = crate::query::try_out(sql, &context, &schemas, NOW).unwrap();
    assert_eq!(
        json_of(rows.remove(0)),
        json!({"car": {"vin": "V1", "odo": 7}, "same": true, "fits": false})
    );
    assert!(
        schemas.add_protobuf("bad", b"nonsense").is_err()
            && schemas.message_type("fleet", "Van").is_err()
    );
}

fn feed(query: &Query, at: u64, payload: &serde_json::Value) -> crate::Result<()> {
    let input = value_of(&json!({"payload": payload.to_string()})).map().unwrap();
    query.run(&*input, NOW + at).map(drop)
}

fn closed(query: &Query, at: u64) -> serde_json::Value {
    json_of(query.close(NOW + at).into_iter().map(Result::unwrap).collect::<Value>())
}

#[test]
fn a_tumbling_window_gives_one_row_per_key() {
    let sql = "SELECT payload.road AS road, count(*) AS n, avg(payload.v) AS mean, mean * 2 AS twice, \
               [sum(payload.v), min(payload.v), max(payload.v), last(payload.v)] AS more, \
               window_end - window_start AS span FROM 't' WHERE road != 'closed' \
               GROUP BY road, tumbling('10s') HAVING n > 1";
    let query = Query::compile(sql, &Schemas::default()).unwrap();
    for (at, road, v) in [
        (0, "a", json!(30)),
        (1, "b", json!(1)),
        (2, "a", json!(10)),
        (9_999, "a", json!(null)),
        (10_000, "a", json!(5)),
        (3, "closed", json!(1)),
    ] {
        feed(&query, at, &json!({"road": road, "v": v})).unwrap();
    }
    assert!(feed(&query, 4, &json!({"road": "a", "v": "fast"})).is_err());
    assert_eq!(closed(&query, 9_999), json!([]));
    let row = json!({"road": "a", "n": 3, "mean": 20.0, "twice": 40.0, "more": [40, 10, 30, 10], "span": 10_000});
    assert_eq!(closed(&query, 10_000), json!([row]));
    assert_eq!(closed(&query, 60_000), json!([]));
}

#[test]
fn a_sliding_window_counts_an_input_in_every_window_that_holds_it() {
    let sql = "SELECT sum(payload.v) AS s, window_end mod 60000 AS at FROM 't' GROUP BY sliding('3s', '1s')";
    let query = Query::compile(sql, &Schemas::default()).unwrap();
    for (at, v) in [(500, 1), (1_500, 10), (8_000, 100)] {
        feed(&query, at, &json!({"v": v})).unwrap();
    }
    let sums = |sums: &[(u64, u64)]| {
        sums.iter().map(|(at, s)| json!({"at": at * 1_000, "s": s})).collect::<serde_json::Value>()
    };
    assert_eq!(closed(&query, 2_500), sums(&[(1, 1), (2, 11)]));
    assert_eq!(closed(&query, 50_000), sums(&[(3, 11), (4, 10), (9, 100), (10, 100), (11, 100)]));
}

#[test]
fn windows_refuse_new_keys_at_their_limit() {
    let sql = "SELECT payload.v, count(*) AS n FROM 't' GROUP BY payload.k, tumbling('1s') WITH (memory = '1MiB')";
    let query = Query::compile(sql, &Schemas::default()).unwrap();
    let taken = (0..10_000).take_while(|key| feed(&query, 0, &json!({"k": key})).is_ok()).count();
    assert!((200..2_000).contains(&taken), "{taken}");
    assert!(feed(&query, 0, &json!({"k": 10_000})).is_err());
    assert_eq!(feed(&query, 0, &json!({"k": 0})), Ok(()));
    assert_eq!(query.close(NOW + 1_000).len(), taken);
    assert!(feed(&query, 1_000, &json!({"k": "x".repeat(1 << 20)})).is_err());
    assert_eq!(feed(&query, 1_000, &json!({"k": 20_000})), Ok(()));
}

#[test]
fn actions_render_rows_and_one_failure_spares_the_others() {
    let spec = json!({"id": "r", "sql": "SELECT metadata.rule_id AS rule, payload.to AS to, payload.ttl AS ttl, 1 AS qos FROM 't'", "actions": [
        {"type": "republish", "topic": "out/${to}", "payload": "${$}${rule}", "retain": true, "expiry": "${ttl}"},
        {"type": "sink", "name": "out"},
    ]});
    let rule = Rule::compile(serde_json::from_value(spec).unwrap(), &Schemas::default()).unwrap();
    let run =
        |payload: &str| rule.run(&*value_of(&json!({"payload": payload})).map().unwrap(), NOW);
    let [Effect::Publish(message), Effect::Append(to, row)] = &run(r#"{"to": "a", "ttl": 9}"#)[..]
    else {
        panic!()
    };
    assert_eq!((message.topic.as_str(), &message.payload[..]), ("out/a", &b"$r"[..]));
    assert_eq!((message.qos.bits(), message.retain, message.expiry_secs), (1, true, Some(9)));
    assert_eq!(
        json_of(codec::from_msgpack(row).unwrap()),
        json!({"rule": "r", "to": "a", "ttl": 9, "qos": 1})
    );
    assert_eq!(Destination::parse("sink:out").as_ref(), Some(to));
    assert_eq!(to.stream(), 9_444, "stream numbers are stored");

    assert!(matches!(run(r##"{"to": "#"}"##)[..], [Effect::Append(..)]));
    assert!(rule.last_error().unwrap().1.starts_with("actions[0]: topic: "));
    assert!(run("no JSON").is_empty());
    assert_eq!(Count::ALL.map(|(count, _)| rule.count(count)), [3, 2, 0, 1, 0, 1]);
}
