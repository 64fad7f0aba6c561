//! The sink into a Delta table of the lake. It has no server, and so no outage.

use serde_json::{Value, json};
use verge_mqtt_proto::QoS;

use super::contract::{HOSTILE, publish_through_kills};
use super::{configured, connected, rule, send};
use crate::noise::noise;
use crate::programs::run;
use crate::site::Site;
use crate::time::{millis, pause, until};

/// The rows of a query; `null` while its table is missing.
pub(super) fn rows(site: &Site, sql: &str) -> Value {
    let answer = run(&mut site.verge_cloud(["query", sql, "--lake", "lake", "--format", "json"]));
    serde_json::from_slice(&answer.stdout).unwrap_or_default()
}

#[test]
fn a_table_gets_the_columns_of_its_rule_and_each_row_once() {
    let site = Site::new();
    let sql = "SELECT payload.n AS n, payload.text AS text, payload.v AS Speed, payload.v AS day FROM 'up'";
    let toml = rule("r", sql, "{ type = 'sink', name = 'out' }");
    let node = configured(&site, site.mesh_node("origin", "rsu", &[]), &toml)
        .with(["uplink.linger=20ms"])
        .started();
    let toml = "[[sinks]]\nname = 'out'\ntype = 'delta'\ntable = 't'\ntypes = { n = 'long' }";
    let cloud = configured(&site, site.cloud("cloud", &[&node]), toml)
        .with(["lake.upkeep_interval=200ms"])
        .started();

    let mut car = connected(&node, "car");
    send(&mut car, "up", &json!({"n": 1, "text": HOSTILE}));
    until("the table has a row", || rows(&site, "SELECT n FROM t") == json!([{"n": 1}]));
    for row in
        [json!({"n": 0.5}), json!({"n": 2, "v": 36}), json!({"n": 3, "v": 36.5, "text": [1]})]
    {
        send(&mut car, "up", &row);
    }
    let wanted = json!([
        {"n": 1, "text": HOSTILE, "speed": null, "day_": null},
        {"n": 2, "text": null, "speed": 36.0, "day_": 36.0},
        {"n": 3, "text": "[1]", "speed": 36.5, "day_": 36.5},
    ]);
    until("new fields are columns", || {
        rows(&site, "SELECT n, text, speed, day_ FROM t ORDER BY n") == wanted
    });

    let mut both = [node, cloud];
    let last =
        publish_through_kills(&mut both, 3, |cloud| cloud.metric("verge_sink_rows_total", "out"));
    let [node, cloud] = both;
    until("the node has trimmed its outbox", || node.metric("verge_outbox_rows", "sink:out") == 0);
    let counts = || {
        rows(&site, "SELECT count(*) AS rows, count(DISTINCT n) AS numbers, max(n) AS last FROM t")
    };
    until("the last row has arrived", || counts()[0]["last"] == last);
    assert_eq!(counts(), json!([{"rows": last, "numbers": last, "last": last}]));
    let letters = rows(&site, "SELECT json_get_str(json, 'reason') AS reason FROM dead_letters");
    assert_eq!(letters, json!([{"reason": "n: the value is not of type long"}]));
    assert_eq!(cloud.metric("lake_upkeep_failures_total", ""), 0);
}

#[test]
fn a_message_for_the_lake_and_two_sinks_crosses_once_live_and_in_a_backlog() {
    const BYTES: usize = 1_000;
    let site = Site::new();
    let to = |sink| format!("{{ type = 'sink', name = '{sink}' }}");
    let rules = rule("a", "SELECT * FROM 'up'", &to("a"))
        + &rule("b", "SELECT clientid, payload FROM 'up'", &to("b"));
    let node = configured(&site, site.mesh_node("origin", "rsu", &[]), &rules)
        .with(["uplink.select=up"])
        .started();
    let sinks =
        ["a", "b"].map(|it| format!("[[sinks]]\nname='{it}'\ntype='delta'\ntable='{it}'\n"));
    let mut cloud = configured(&site, site.cloud("cloud", &[&node]), &sinks.concat());
    let mut car = connected(&node, "car");

    // The first are a backlog of several batches, and the others come while the cloud tier runs.
    for (numbers, pause_ms) in [(0..4_000, 0), (4_000..4_200, 5)] {
        let sent = || node.metric("verge_mesh_backhaul_bytes_total", "sent");
        let before = sent();
        for number in numbers.clone() {
            car.publish("up", &noise(number, BYTES), QoS::AtLeastOnce);
            if pause_ms > 0 || number % 50 == 49 {
                car.settle();
                pause(millis(pause_ms));
            }
        }
        if numbers.start == 0 {
            cloud.start();
        }
        for table in ["messages", "a", "b"] {
            let sql = format!("SELECT count(*) AS n, count(DISTINCT payload) AS d FROM {table}");
            until(table, || rows(&site, &sql) == json!([{"n": numbers.end, "d": numbers.end}]));
        }
        let each = usize::try_from(sent() - before).unwrap() / numbers.len();
        assert!((BYTES * 3 / 4..BYTES * 3 / 2).contains(&each), "{each} bytes for {numbers:?}");
    }
    let sql = "SELECT count(*) AS n FROM a JOIN b ON a.payload = b.payload";
    assert_eq!(rows(&site, sql), json!([{"n": 4_200}]));
    let first = rows(&site, "SELECT min(payload) AS payload FROM b");
    assert_eq!(first[0]["payload"], json!((0..4_200).map(|it| noise(it, BYTES)).min()));
}
