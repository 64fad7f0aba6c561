//! The values of the functions that no other test calls.

use serde_json::json;

use super::{eval, rows};

#[test]
fn mathematical_functions_have_their_values() {
    for (expr, wanted) in [
        ("acos(0.25)", 1.318_116_072_f64),
        ("acosh(2)", 1.316_957_897),
        ("asin(0.25)", 0.252_680_255),
        ("asinh(1)", 0.881_373_587),
        ("atan(2)", 1.107_148_718),
        ("atanh(0.5)", 0.549_306_144),
        ("cos(1)", 0.540_302_306),
        ("cosh(1)", 1.543_080_635),
        ("exp(2)", 7.389_056_099),
        ("floor(-1.5)", -2.0),
        ("fmod(7.5, 2)", 1.5),
        ("log(3)", 1.098_612_289),
        ("log10(1000)", 3.0),
        ("log2(8)", 3.0),
        ("power(2, 10)", 1_024.0),
        ("sin(1)", 0.841_470_985),
        ("sinh(1)", 1.175_201_194),
        ("sqrt(9)", 3.0),
        ("tan(1)", 1.557_407_725),
        ("tanh(1)", 0.761_594_156),
    ] {
        let got = eval(expr, "").unwrap().as_f64().unwrap();
        assert!((got - wanted).abs() < 1e-8, "{expr}: {got}");
    }
    assert!((0.0..1.0).contains(&eval("random()", "").unwrap().as_f64().unwrap()));
}

#[test]
fn functions_of_text_maps_and_time_have_their_values() {
    let sha1 = "a9993e364706816aba3e25717850c26c9cd0d89d";
    let mut wrong = Vec::new();
    for (expr, wanted) in [
        ("ascii('a')", json!(97)),
        ("bytesize('ü')", json!(2)),
        ("[ltrim(' a '), rtrim(' a ')]", json!(["a ", " a"])),
        ("[sha('abc'), hash('sha1', 'abc')]", json!([sha1, sha1])),
        ("[is_null_var(payload.n), is_not_null_var(payload.a)]", json!([true, true])),
        ("join_to_sql_values_string([1, 'a'])", json!("1, 'a'")),
        ("json_encode([1, 'a'])", json!(r#"[1,"a"]"#)),
        ("map_keys(json_decode(payload))", json!(["a", "n"])),
        ("map_values(json_decode(payload))", json!([1, null])),
        ("map_size(json_decode(payload))", json!(2)),
        ("mput(['a', 'b'], 1, map_new())", json!({"a": {"b": 1}})),
        ("last(map_to_redis_hset_args(json_decode(payload)))", json!("1")),
        ("sprintf_s('~s!', ['a'])", json!("a!")),
        ("bin2hexstr(str_utf16_le('ü'))", json!("FC00")),
        ("str_utf8(12)", json!("12")),
        ("timezone_to_second('+08:00')", json!(28_800)),
        ("rfc3339_to_unix_ts(unix_ts_to_rfc3339(86400))", json!(86_400)),
        ("strlen(uuid_v4_no_hyphen())", json!(32)),
        ("zip_uncompress(zip_compress('abc'))", json!("abc")),
    ] {
        let got = eval(expr, r#"{"a":1,"n":null}"#);
        wrong.extend((got.as_ref() != Ok(&wanted)).then(|| format!("{expr}: {got:?}")));
    }
    assert_eq!(wrong, [""; 0]);
}

#[test]
fn functions_of_the_message_read_its_fields() {
    let message = json!({
        "topic": "t", "id": "7", "qos": 1, "username": "car", "peerhost": "10.0.0.1", "flags": {"retain": true},
    });
    let sql = "SELECT [msgid(), qos(), username(), peerhost(), clientip(), flags(), flag('retain')] AS x FROM 't'";
    let wanted = json!(["7", 1, "car", "10.0.0.1", "10.0.0.1", {"retain": true}, true]);
    assert_eq!(rows(sql, &message), Ok(json!([{ "x": wanted }])));
}
