//! A statement gives the right rows or fails, whatever a payload holds.

use serde_json::json;

use super::{NOW, eval, json_of, rows, value_of};
use crate::{Query, Schemas, Template, Value};

const PAYLOAD: &str = r#"{"vin":"V7","speed":40,"limit":30,"cells":[1],"none":null,"on":true}"#;

#[test]
fn no_field_of_the_message_reads_as_undefined() {
    let context = json!({"topic": "t", "clientid": "car", "payload": PAYLOAD});
    let window = "FROM 't' GROUP BY clientid, tumbling('10s')";
    for (sql, x) in [
        ("FOREACH payload.cells DO payload.vin AS x FROM 't'".to_owned(), json!("V7")),
        (
            "FOREACH payload.cells DO item AS x FROM 't' WHERE payload.vin = 'V7'".to_owned(),
            json!(1),
        ),
        (format!("SELECT count(*) AS x {window} HAVING clientid = 'car'"), json!(1)),
        (format!("SELECT max(payload.speed) AS x {window} HAVING x > payload.limit"), json!(40)),
        (format!("SELECT max(payload.speed) > payload.limit AS x {window}"), json!(true)),
        (format!("SELECT count(*) + strlen(clientid()) AS x {window}"), json!(4)),
    ] {
        assert_eq!(rows(&sql, &context), Ok(json!([{ "x": x }])), "{sql}");
    }
}

#[test]
fn constants_and_numbers_mean_what_they_say() {
    let long =
        r#"{"a":89490200001234567891,"b":[-89490200001234567892,1e19,"\"99999999999999999999"]}"#;
    for (expr, payload, wanted) in [
        (
            "[payload.vin != null, payload.none = NULL, payload.no = null]",
            PAYLOAD,
            json!([true, true, true]),
        ),
        ("payload.on = TRUE", PAYLOAD, json!(true)),
        ("str(1.5e-12)", "", json!("0.0000000000015")),
        (
            "[str(payload.a), str(payload.b[1])]",
            long,
            json!(["89490200001234567891", "-89490200001234567892"]),
        ),
        ("payload.b[2..3]", long, json!([1e19, "\"99999999999999999999"])),
        ("msgpack_decode(msgpack_encode(payload.a))", long, json!("89490200001234567891")),
    ] {
        assert_eq!(eval(expr, payload), Ok(wanted), "{expr}");
    }
}

#[test]
fn security_small_documents_cannot_hold_much_memory() {
    for (function, pair, key) in [("cbor_decode", "A1", "6161"), ("msgpack_decode", "81", "A161")] {
        let nested = pair.repeat(40) + key + &"01".repeat(40);
        let error = eval(&format!("{function}(hexstr2bin('{nested}'))"), "").unwrap_err();
        assert!(error.contains("a key is an array or a map"), "{error}");
    }
    let maps = format!("[{}0]", r#"{"":0},"#.repeat(180_000));
    assert!(eval("length(json_decode(payload))", &maps).unwrap_err().contains("bytes in memory"));
}

#[cfg(feature = "jq")]
#[test]
fn security_jq_is_charged_before_it_multiplies() {
    let payload =
        json!({"s": "x".repeat(100_000), "n": 1_000_000_000_000_u64, "a": vec!["y"; 50_000]});
    for program in [
        ".s * .n",
        ".n * .s",
        ".s *= .n",
        ".s as $s | .a | join($s)",
        ".s as $s | .a[] += $s",
        ".s as $s | [range(9999) | [$s]] as $a | [range(99) | $a] | tojson",
    ] {
        let error = eval(&format!("jq('{program}', payload)"), &payload.to_string()).unwrap_err();
        assert!(error.contains("limit of work"), "{program}: {error}");
    }
    let program = r#"(1, 2) * (10, 100), ("ab" * 2), (.a *= 3), (.a += 1), ({"a": {"b": 1}} * {"a": {"c": 2}})"#;
    let outputs = json!([10, 100, 20, 200, "abab", {"a": 6}, {"a": 3}, {"a": {"b": 1, "c": 2}}]);
    assert_eq!(eval(&format!("jq('{program}', payload)"), r#"{"a": 2}"#), Ok(outputs));
}

#[test]
fn security_text_stays_text_in_a_json_template() {
    let row = value_of(
        &json!({"t": "\",\"car\":\"x", "n": "1,\"car\":2", "doc": "{\"a\": 1}", "m": {"b": "c"}}),
    );
    let render = |template| Template::parse(template).unwrap().render(&row).unwrap();
    let json =
        render(r#" {"t": "\"${t}", "n": ${n}, "doc": ${doc}, "m": [${m}, "${m}"], "no": ${no}}"#);
    let wanted = json!({"t": "\"\",\"car\":\"x", "n": "1,\"car\":2", "doc": {"a": 1}, "m": [{"b": "c"}, "{\"b\":\"c\"}"], "no": null});
    assert_eq!(serde_json::from_slice::<serde_json::Value>(&json).unwrap(), wanted);
    assert_eq!(render(r#"[note] "${t}""#), r#"[note] "","car":"x""#);
}

#[test]
fn security_text_stays_text_in_json_lines() {
    let row = value_of(&json!({"t": "\"", "k": "a"}));
    for (template, text) in [
        ("{}\n[\"${t}\"]\n", "{}\n[\"\\\"\"]\n"),
        (r#"{"t":"${t}",${k}:1}"#, r#"{"t":"\"","a":1}"#),
        ("[${k}] ${t}", "[a] \""),
    ] {
        assert_eq!(Template::parse(template).unwrap().render(&row).unwrap(), text);
    }
}

#[test]
fn a_selected_part_hides_nothing_of_the_message() {
    let context = json!({"topic": "t", "payload": r#"{"a":5,"b":1,"l":[1,2],"m":[[1,2]]}"#});
    for sql in [
        "SELECT payload.l[2], payload.l[1] AS x FROM 't' WHERE payload.l[1] = 1",
        "SELECT payload.a, map_get('b', payload) AS x FROM 't'",
        "FOREACH payload.l DO map_get('b', payload) AS x FROM 't'",
        "FOREACH payload.m DO item[2], item[1] AS x FROM 't'",
        "SELECT max(payload.a) AS payload.a, payload.b AS x FROM 't' GROUP BY tumbling('1s')",
        "SELECT payload.b AS x, max(x) AS x FROM 't' WHERE x > 0 GROUP BY tumbling('1s')",
    ] {
        assert_eq!(rows(sql, &context).unwrap()[0]["x"], 1, "{sql}");
    }
}

#[test]
fn windows_that_cannot_mean_what_they_say_are_refused() {
    for (rest, cause) in [
        ("GROUP BY 1, tumbling('1s')", "a constant"),
        ("GROUP BY tumbling('1s'), tumbling('2s')", "one window"),
        ("WHERE v > 0 GROUP BY tumbling('1s')", "HAVING"),
    ] {
        let sql = format!("SELECT avg(payload.v) AS v FROM 't' {rest}");
        assert!(Query::compile(&sql, &Schemas::default()).unwrap_err().contains(cause), "{sql}");
    }
}

#[test]
fn windows_go_on_when_a_jump_of_the_clock_is_corrected() {
    let query =
        query("SELECT count(*) AS n, window_incomplete AS p FROM 't' GROUP BY tumbling('1s')");
    closed(&query, 9_000_000);
    feed(&query, &json!({}), 9_000_000).unwrap();
    assert_eq!(closed(&query, 5_000), json!([{"n": 1, "p": true}]));
    feed(&query, &json!({}), 5_500).unwrap();
    assert_eq!(closed(&query, 6_000), json!([{"n": 1, "p": false}]));
}

#[test]
fn a_window_keeps_no_payload_and_closes_at_its_lateness() {
    let query = query(
        "SELECT nth(1, split(payload, ',')) AS k, last(k) AS l FROM 't' \
         GROUP BY k, tumbling('10s') WITH (time = 5, lateness = '1s')",
    );
    let payload = bytes::Bytes::from("a,b".to_owned());
    query.run(&crate::Map::from_iter([("payload".into(), payload.clone().into())]), 5).unwrap();
    assert!(payload.is_unique());
    assert_eq!([10_999, 11_000].map(|now| query.next_closing(now)), [Some(11_000), Some(21_000)]);
}

#[cfg(feature = "avro")]
#[test]
fn an_avro_decimal_is_its_number() {
    let mut schemas = Schemas::default();
    let decimal = json!({"type": "bytes", "logicalType": "decimal", "precision": 20, "scale": 2});
    schemas
        .add_avro("s", &json!({"type": "array", "items": ["null", decimal]}).to_string())
        .unwrap();
    let datum = [6, 2, 4, 4, 210, 2, 2, 0xfb, 2, 16, 1, 0, 0, 0, 0, 0, 0, 1, 0];
    let decoded = schemas.message_type("s", "").unwrap().decode(&datum).unwrap();
    assert_eq!(json_of(decoded), json!([12.34, -0.05, "720575940379279.37"]));
}

fn query(sql: &str) -> Query {
    Query::compile(sql, &Schemas::default()).unwrap()
}

fn feed(query: &Query, payload: &serde_json::Value, now: u64) -> crate::Result<()> {
    let input = crate::Map::from_iter([("payload".into(), payload.to_string().into())]);
    query.run(&input, now).map(drop)
}

fn closed(query: &Query, now: u64) -> serde_json::Value {
    json_of(query.close(now).into_iter().map(Result::unwrap).collect::<Value>())
}

#[test]
fn a_window_of_own_time_takes_late_reports_up_to_its_bound() {
    let query = query(
        "SELECT count(*) AS n, last(payload.v) AS v, window_start - 1767225600000 AS at FROM 't' \
         GROUP BY tumbling('10s') WITH (time = payload.ts, lateness = '1m')",
    );
    for (ts, v) in [(9_000, 2), (1_000, 1), (12_000, 3)] {
        feed(&query, &json!({"ts": NOW + ts, "v": v}), NOW + 50_000).unwrap();
    }
    assert_eq!(closed(&query, NOW + 69_999), json!([]));
    assert_eq!(closed(&query, NOW + 70_000), json!([{"n": 2, "v": 2, "at": 0}]));
    for (ts, cause) in
        [(json!(NOW + 9_999), "closed"), (json!(NOW + 999_000), "ahead"), (json!("x"), "expected")]
    {
        assert!(feed(&query, &json!({ "ts": ts }), NOW + 70_000).unwrap_err().contains(cause));
    }
    assert_eq!(closed(&query, NOW + 80_000), json!([{"n": 1, "v": 3, "at": 10_000}]));
}

#[test]
fn a_window_says_whether_it_lacks_inputs_and_survives_being_saved() {
    let sql = "SELECT payload.k AS k, count(*) AS n, max(payload.v) AS v, window_incomplete AS lacks \
               FROM 't' GROUP BY k, tumbling('1s') WITH (memory = '2KiB')";
    let first = query(sql);
    feed(&first, &json!({"k": 1, "v": 1}), NOW + 500).unwrap();
    assert_eq!(closed(&first, NOW + 1_000), json!([{"k": 1, "n": 1, "v": 1, "lacks": true}]));
    feed(&first, &json!({"k": 1.0, "v": "120"}), NOW + 1_100).unwrap();
    let second = query(sql);
    replay(&second, first.snapshot());
    feed(&second, &json!({"k": 1, "v": "95"}), NOW + 1_200).unwrap();
    assert_eq!(closed(&second, NOW + 2_000), json!([{"k": 1, "n": 2, "v": "120", "lacks": false}]));
    feed(&second, &json!({"k": 1, "v": 1}), NOW + 2_100).unwrap();
    assert!(
        feed(&second, &json!({"k": 2, "v": 1}), NOW + 2_100).unwrap_err().contains("raise memory")
    );
    assert_eq!(closed(&second, NOW + 3_000), json!([{"k": 1, "n": 1, "v": 1, "lacks": true}]));
    assert!(second.replay(b"x").is_err());
}

#[test]
fn a_timestamp_of_messagepack_is_seconds() {
    let read = |hex: &str| super::eval(&format!("msgpack_decode(hexstr2bin('{hex}'))"), "");
    assert_eq!(read("d6ff6955b900"), Ok(json!(1_767_225_600)));
    assert_eq!(read("d7ff773594006955b900"), Ok(json!(1_767_225_600.5)));
    assert_eq!(read("c70cff00000000ffffffffffffffff"), Ok(json!(-1)));
    assert!(read("d6016955b900").unwrap_err().contains("extension"));
}

/// Stores the entries, and gives a query what is stored then.
fn replay(query: &Query, entries: Vec<crate::Entry>) {
    let mut stored = std::collections::BTreeMap::<Vec<u8>, Vec<u8>>::new();
    for entry in entries {
        match entry {
            crate::Entry::Put(key, value) => {
                let last =
                    stored.last_entry().filter(|last| crate::is_next_change(last.key(), &key));
                let earlier = last.map(|last| last.remove()).unwrap_or_default();
                stored.insert(key, [earlier, value].concat());
            }
            crate::Entry::DeletePrefix(prefix) => stored.retain(|key, _| !key.starts_with(&prefix)),
        }
    }
    stored.values().for_each(|row| query.replay(row).unwrap());
}

#[test]
fn a_crash_at_any_point_loses_no_acknowledged_input_and_closes_no_window_twice() {
    let sql = "SELECT count(*) AS n FROM 't' GROUP BY payload.k, sliding('2s', '1s')";
    // Large keys make the journal begin new epochs, and the pause lets it end.
    let input = |no: u64| {
        crate::Map::from_iter([
            ("qos".into(), 1_u64.into()),
            (
                "payload".into(),
                Value::from(json!({"k": "k".repeat(90_000 + no as usize % 2)}).to_string()),
            ),
        ])
    };
    let times = Vec::from_iter((0..30).chain(70..80).map(|no| NOW + no * 250));
    for crash in 0..times.len() {
        let (mut running, mut entries, mut total) = (query(sql), Vec::new(), 0);
        let mut count = |rows: Vec<crate::Result<crate::Map>>| {
            total +=
                rows.into_iter().map(|row| row.unwrap()[&"n".into()].int().unwrap()).sum::<i128>()
        };
        for (no, now) in times.iter().enumerate() {
            if no == crash {
                running = query(sql);
                replay(&running, std::mem::take(&mut entries));
                entries = running.snapshot();
            }
            count(
                running
                    .close_recording(crate::Closing::Due, *now - 1, &mut entries)
                    .into_iter()
                    .map(|row| row.map_err(|failed| failed.cause))
                    .collect(),
            );
            count(
                running
                    .close_recording(crate::Closing::Due, *now, &mut entries)
                    .into_iter()
                    .map(|row| row.map_err(|failed| failed.cause))
                    .collect(),
            );
            running.run_recording(&input(no as u64), *now, &mut entries).unwrap();
        }
        count(running.close(NOW + 60_000));
        assert_eq!(total, 2 * times.len() as i128, "{crash}");
    }
}

#[test]
fn an_input_that_is_not_stored_makes_its_window_incomplete_after_a_crash() {
    let sql = "SELECT count(*) AS n, window_incomplete AS lacks FROM 't' GROUP BY tumbling('1s')";
    let (first, second, mut entries) = (query(sql), query(sql), Vec::new());
    assert!(first.close(NOW).is_empty());
    for (qos, is_stored) in [(0_u64, false), (1, true), (0, true), (0, false)] {
        let before = entries.len();
        first
            .run_recording(
                &crate::Map::from_iter([("qos".into(), qos.into())]),
                NOW + 1,
                &mut entries,
            )
            .unwrap();
        assert_eq!(entries.len() > before, is_stored);
    }
    replay(&second, entries);
    assert_eq!(closed(&second, NOW + 1_000), json!([{"n": 2, "lacks": true}]));
}

#[test]
fn a_window_whose_sum_overflows_fails() {
    let query = query("SELECT avg(a) AS mean FROM 't' GROUP BY tumbling('1s')");
    for number in [1e308, 1e308, 1.0] {
        query.run(&crate::Map::from_iter([("a".into(), Value::Float(number))]), NOW).unwrap();
    }
    assert!(matches!(query.close(NOW + 1_000)[..], [Err(_)]));
}

#[test]
fn a_window_ahead_of_the_clock_is_incomplete_if_another_statement_has_had_a_part() {
    let sql = "SELECT count(*) AS n, window_incomplete AS lacks FROM 't' \
               GROUP BY tumbling('1s') WITH (time = at, lateness = '1s')";
    let (first, second) = (query(sql), query(sql));
    let at = |time: u64| crate::Map::from_iter([("at".into(), time.into())]);
    first.run(&at(NOW + 5_000), NOW).unwrap();
    second.begin_after(&first, NOW);
    second.run(&at(NOW + 5_000), NOW).unwrap();
    second.run(&at(NOW + 6_000), NOW).unwrap();
    let rows = json!([{"n": 1, "lacks": true}, {"n": 1, "lacks": false}]);
    assert_eq!(closed(&second, NOW + 9_000), rows);
}

#[test]
fn values_of_different_types_have_no_order() {
    let passes = |speed: serde_json::Value, condition: &str| {
        let input = crate::Map::from_iter([(
            "payload".into(),
            Value::from(json!({"speed": speed}).to_string()),
        )]);
        query(&format!("SELECT 1 AS a FROM 't' WHERE payload.speed {condition}"))
            .run(&input, NOW)
            .unwrap()
            .is_some()
    };
    for speed in [json!(null), json!(false), json!({"value": 3}), json!([40])] {
        assert!(
            ["> 36", "<= 36", "BETWEEN 0 AND 99", "NOT BETWEEN 0 AND 36"]
                .iter()
                .all(|order| !passes(speed.clone(), order)),
            "{speed}"
        );
        assert!(passes(speed, "<> 36"));
    }
    assert!(passes(json!("40"), "> 36"));
    assert_eq!(
        [-1, 0, 36, 37].map(|speed| passes(json!(speed), "NOT BETWEEN 0 AND 36")),
        [true, false, false, true]
    );
    assert!(!passes(json!("stat/lamp/POWER"), "=~ 'stat/#/RESULT'"));
}

#[test]
fn constants_that_cannot_work_are_named() {
    let doubts = |condition: &str| {
        query(&format!("SELECT payload.a AS a FROM 't' WHERE {condition}")).doubts().len()
    };
    for condition in [
        r#"clientid = "lamp""#,
        "topic =~ 'stat/#/RESULT'",
        "usernme = 'x'",
        "a > null",
        "a div 0 = 1",
        "a BETWEEN 5 AND -5",
        "payload.a[0] = 1",
        "geo_quadkey(a, a, 30) = a",
        "geo_within(a, a, [[48, -11], [49, 12]])",
        "hash('sha257', payload) = a",
        "format_date('secs', '+02:00', '%Y', timestamp) = a",
        "format_date('second', 'Europe/Berlin', '%Y', timestamp) = a",
    ] {
        assert_eq!(doubts(condition), 1, "{condition}");
    }
    for condition in [
        r#"clientid = "username""#,
        r#"qos = "a""#,
        "topic =~ 'stat/+'",
        "topic =~ 'a/' + clientid",
        "coalesce(a, null) = signature.signer",
        "geo_quadkey(a, a, 16) = concat('x', a)",
        "hash(a, payload) = sprintf('~s', a)",
    ] {
        assert_eq!(doubts(condition), 0, "{condition}");
    }
    for sql in
        ["SELECT usernme FROM 't'", "SELECT * FROM '$delayed/1/t'", "SELECT * FROM 'a/${clientid}'"]
    {
        assert_eq!(query(sql).doubts().len(), 1, "{sql}");
    }
}

#[test]
fn foreach_fails_for_a_batch_that_is_no_array() {
    let rows = |payload: &str| {
        let input = crate::Map::from_iter([("payload".into(), Value::from(payload))]);
        let rows = query("FOREACH payload DO item AS n FROM 't'").run(&input, NOW);
        rows.ok().flatten().map(|rows| rows.len())
    };
    assert_eq!(["[1, 2", "[NaN]", "[1]\n[2]", "{}", "7"].map(rows), [None; 5]);
    assert_eq!(["[1, 2]", "null", ""].map(rows), [Some(2), Some(0), Some(0)]);
}

#[test]
fn a_batch_as_large_as_a_packet_gives_all_its_rows() {
    let report = |no: u64| json!({"at": 1_700_000_000 + no, "lat": 48.1, "lon": 11.5, "speed": 13});
    let payload = json!({"reports": Vec::from_iter((0..20_000).map(report))}).to_string();
    let input = crate::Map::from_iter([
        ("payload".into(), Value::from(payload)),
        ("username".into(), "car".into()),
    ]);
    let sql = "FOREACH payload.reports DO username, item.at AS at, item.lat AS lat, item.lon AS lon, item.speed * 3.6 AS kmh FROM 't'";
    assert_eq!(query(sql).run(&input, NOW).unwrap().unwrap().len(), 20_000);
}

#[test]
fn a_megabyte_of_the_smallest_reports_gives_all_its_rows() {
    let payload = format!("[{}]", vec![r#"{"n":1}"#; 131_000].join(","));
    let input = crate::Map::from_iter([("payload".into(), Value::from(payload))]);
    let rows = query("FOREACH payload DO item.n AS n FROM 't'").run(&input, NOW);
    assert_eq!(rows.unwrap().unwrap().len(), 131_000);
}

#[test]
fn a_day_of_numbers_gives_all_its_rows_with_further_fields() {
    let payload =
        json!({"vin": "W".repeat(17), "lat": 48.1, "lon": 11.5, "speeds": vec![13.5; 86_400]});
    let context = json!({"topic": "t", "clientid": "car", "payload": payload.to_string()});
    let sql = "FOREACH payload.speeds DO clientid, topic, timestamp, payload.vin AS vin, item AS speed, \
        geo_quadkey(payload.lat, payload.lon, 16) AS tile FROM 't'";
    assert_eq!(rows(sql, &context).unwrap().as_array().unwrap().len(), 86_400);
}

#[test]
fn text_hides_no_extreme_and_other_types_fail() {
    for speeds in [json!(["n/a", 10, 50]), json!([10, "", "50", "z", 50])] {
        let query = query(
            "SELECT min(payload.v) AS low, int(max(payload.v)) AS high FROM 't' GROUP BY tumbling('1s')",
        );
        for speed in speeds.as_array().unwrap() {
            feed(&query, &json!({ "v": speed }), NOW).unwrap();
        }
        assert!(feed(&query, &json!({"v": false}), NOW).is_err());
        assert_eq!(closed(&query, NOW + 2_000), json!([{"low": 10, "high": 50}]));
    }
}
