//! What rules see and do inside a node: every path of a message, events, windows and schemas.

use serde_json::{Value, json};
use verge_mqtt_proto::{QoS, ReasonCode};

use super::{configured, connected, next_row, republish, rule, send, subscriber};
use crate::client::{Client, Testament};
use crate::node::{Node, linked, routed};
use crate::site::Site;
use crate::time::until;

fn count(node: &Node, id: &str, result: &str) -> u64 {
    node.metric("verge_rule_results_total", &format!("rule=\"{id}\",result=\"{result}\""))
}

#[test]
fn a_rule_runs_once_for_each_message_at_the_node_that_accepts_it() {
    let site = Site::new();
    let toml =
        rule("all", "SELECT clientid, payload.n AS n FROM \"in/#\"", &republish("out/${clientid}"));
    let a = configured(&site, site.mesh_node("a", "regional", &[]), &toml).started();
    let b = configured(&site, site.mesh_node("b", "rsu", &[&a]), &toml).started();
    linked(&[&a, &b]);
    let (mut original, mut output) =
        (subscriber(&b, "original", "in/far"), subscriber(&b, "output", "out/#"));
    routed(&a, "out/#", &b);
    routed(&a, "in/far", &b);

    // A clean session and a local subscriber make a message fit the fast paths.
    let [mut car, mut near] = ["car", "near"].map(|id| Client::v5(id).with_clean_start());
    car.connect(a.mqtt);
    near.connect(a.mqtt);
    near.subscribe("in/near", QoS::ExactlyOnce);
    let mut sent = 0;
    for qos in [QoS::AtMostOnce, QoS::AtLeastOnce, QoS::ExactlyOnce] {
        for topic in ["in/near", "in/far", "in/nobody"] {
            for _ in 0..20 {
                car.publish(topic, &json!({ "n": sent }).to_string(), qos);
                sent += 1;
            }
            car.settle();
        }
    }
    send(&mut car, "$delayed/1/in/late", &json!({ "n": sent }));
    car.testament = Some(Testament {
        topic: "in/will".into(),
        text: json!({"n": sent + 1}).to_string(),
        delay_secs: 0,
    });
    car.connect(a.mqtt);
    car.vanish();
    let mut numbers: Vec<u64> =
        (0..sent + 2).map(|_| next_row(&mut output)["n"].as_u64().unwrap()).collect();
    numbers.sort_unstable();
    assert_eq!(numbers, (0..sent + 2).collect::<Vec<_>>());

    send(&mut connected(&a, "other"), "in/far", &json!("no object"));
    let mut broken = connected(&a, "broken");
    broken.publish("in/far", "no JSON", QoS::AtLeastOnce);
    broken.settle();
    assert_eq!(
        (0..62).map(|_| original.next()).last().unwrap().text(),
        "no JSON",
        "it is delivered all the same"
    );
    assert_eq!(
        [count(&a, "all", "matched"), count(&a, "all", "failed"), count(&b, "all", "matched")],
        [sent + 4, 1, 0]
    );
    assert!(a.get("/api/v1/rules/all")["last_error"].as_str().unwrap().contains("invalid JSON"));
    a.balances();
}

#[test]
fn republishing_cannot_loop() {
    let site = Site::new();
    let toml = [
        rule("one", "SELECT topic FROM \"loop/#\"", &republish("loop/one")),
        rule("two", "SELECT topic FROM \"loop/#\"", &republish("loop/two")),
        rule("seen", "SELECT topic FROM \"$events/message_delivered\"", &republish("loop/seen")),
    ];
    let node = configured(&site, site.node("loops"), &toml.concat()).started();
    let mut client = subscriber(&node, "client", "#");
    send(&mut client, "loop/start", &json!(1));
    // Five messages come of the publication, and five of its delivery.
    assert_eq!((0..10).filter(|_| client.next().topic.starts_with("loop/")).count(), 10);
    client.publish("end", "", QoS::AtLeastOnce);
    assert_eq!(client.next().topic, "end");
}

#[test]
fn events_tell_the_life_of_a_client() {
    let site = Site::new();
    let sql = "SELECT event, coalesce(reason, coalesce(topic, coalesce(reason_code, peerhost))) AS about \
               FROM \"$events/client/#\", \"$events/session/+\", \"$events/message/+\" WHERE clientid = 'car'";
    let node =
        configured(&site, site.node("events"), &rule("life", sql, &republish("life"))).started();
    let mut watcher = subscriber(&node, "watcher", "life");
    let mut car = subscriber(&node, "car", "cmd");
    send(&mut watcher, "cmd", &json!(1));
    car.next();
    send(&mut car, "unheard", &json!(1));
    car.unsubscribe(&["cmd"]);
    let _rival = connected(&node, "car");
    for (event, about) in [
        ("client.connack", "success"),
        ("client.connected", "127.0.0.1"),
        ("session.subscribed", "cmd"),
        ("message.delivered", "cmd"),
        ("message.acked", "cmd"),
        ("message.dropped", "no_subscribers"),
        ("session.unsubscribed", "cmd"),
        ("client.disconnected", "takenover"),
    ] {
        assert_eq!(next_row(&mut watcher), json!({"event": event, "about": about}));
    }
}

#[test]
fn windows_sum_up_the_messages_of_all_shards() {
    let site = Site::new();
    let sql = "SELECT payload.road AS road, count(*) AS n, sum(payload.speed) AS total FROM \"cam/+\" \
               GROUP BY road, tumbling('300ms')";
    let node =
        configured(&site, site.node("windows"), &rule("speed", sql, &republish("roads"))).started();
    let mut roads = subscriber(&node, "roads", "roads");
    for number in 0..40 {
        let id = format!("car-{number}");
        send(
            &mut connected(&node, &id),
            &format!("cam/{id}"),
            &json!({"road": number % 2, "speed": number}),
        );
    }
    let mut sums = [(0, 0); 2];
    while sums[0].0 + sums[1].0 < 40 {
        let row = next_row(&mut roads);
        let [road, count, total] = ["road", "n", "total"].map(|name| row[name].as_u64().unwrap());
        sums[road as usize] = (sums[road as usize].0 + count, sums[road as usize].1 + total);
    }
    assert_eq!(sums, [(20, 380), (20, 400)]);
}

#[test]
fn a_topic_requires_a_protobuf_type() {
    let site = Site::new();
    // message Car { optional string vin = 1; }
    let descriptor =
        b"\x0a\x17\x0a\x01a\x22\x12\x0a\x03Car\x12\x0b\x0a\x03vin\x18\x01\x20\x01\x28\x09";
    std::fs::write(site.path("fleet.desc"), descriptor).unwrap();
    let toml = [
        "[[schemas]]\nname = 'fleet'\ndescriptor_file = 'fleet.desc'\n\
         [[validations]]\nname = 'cars'\nfilter = 'car/#'\nschema = 'fleet'\nmessage_type = 'Car'\n",
        &rule(
            "vin",
            "SELECT schema_decode('fleet', payload, 'Car') AS car FROM \"car/#\"",
            &republish("out"),
        ),
        &rule(
            "bad",
            "SELECT validation FROM \"$events/schema_validation_failed\"",
            &republish("out"),
        ),
    ];
    let node = configured(&site, site.node("schemas"), &toml.concat()).started();
    let (mut out, mut cars) = (subscriber(&node, "out", "out"), subscriber(&node, "cars", "car/#"));
    let mut car = connected(&node, "car");
    car.refused = Some(Vec::new());
    for payload in ["{\"vin\": 1}", "\n\u{2}V1"] {
        car.publish("car/1", payload, QoS::AtLeastOnce);
        car.settle();
    }
    assert_eq!(car.refused, Some(vec![ReasonCode::PayloadFormatInvalid]));
    assert_eq!(cars.next().text(), "\n\u{2}V1");
    let rows: Value = (0..2).map(|_| next_row(&mut out)).collect();
    assert_eq!(rows, json!([{"validation": "cars"}, {"car": {"vin": "V1"}}]));
    until("it is counted", || node.metric("verge_validation_refused_total", "cars") == 1);
}

#[test]
fn a_topic_requires_a_json_schema() {
    let site = Site::new();
    let schema =
        json!({"type": "object", "required": ["speed"], "properties": {"speed": {"minimum": 0}}});
    std::fs::write(site.path("state.json"), format!("\u{feff}{schema}\r\n")).unwrap();
    let toml = "[[schemas]]\nname = 'state'\njson_file = 'state.json'\n\
                [[validations]]\nname = 'cars'\nfilter = 'car/#'\nschema = 'state'";
    let node = configured(&site, site.node("schemas"), toml).started();
    let (mut cars, mut car) = (subscriber(&node, "cars", "car/#"), connected(&node, "car"));
    car.refused = Some(Vec::new());
    for payload in ["{}", "{\"speed\": -1}", "fast", &"[".repeat(50_000), "{\"speed\": 1}"] {
        car.publish("car/1", payload, QoS::AtLeastOnce);
        car.settle();
    }
    assert_eq!(car.refused, Some(vec![ReasonCode::PayloadFormatInvalid; 4]));
    assert_eq!(cars.next().text(), "{\"speed\": 1}");
}

#[test]
fn denials_and_alarms_are_events() {
    let site = Site::new();
    std::fs::write(site.path("acl"), "topic readwrite out\n").unwrap();
    let toml = [
        rule(
            "denied",
            "SELECT action, topic FROM '$events/client_check_authz_complete' WHERE result = 'deny'",
            &republish("out"),
        ),
        rule("alarms", "SELECT name FROM '$events/sys/alarm_activated'", &republish("out")),
    ];
    let node = configured(&site, site.mesh_node("a", "rsu", &[]), &toml.concat())
        .with(["authz.acl_file=acl"])
        .started();
    let mut other = site.mesh_node("b", "rsu", &[&node]).started();
    crate::node::linked(&[&node, &other]);
    let mut out = subscriber(&node, "out", "out");
    out.publish("secret", "", QoS::AtMostOnce);
    assert_eq!(next_row(&mut out), json!({"action": "publish", "topic": "secret"}));
    other.kill();
    assert_eq!(next_row(&mut out), json!({"name": "member_down"}));
}

#[test]
fn a_drain_closes_windows_and_one_that_fails_leaves_a_dead_letter() {
    let site = Site::new();
    let sql = "SELECT payload.k AS k, 6 / sum(payload.n) AS x, window_incomplete AS cut FROM 't' GROUP BY k, tumbling('24h')";
    let head = site.default_mesh_node("head", "regional", &[]).started();
    let unit = site.default_mesh_node("unit", "rsu", &[&head]);
    let unit = configured(&site, unit, &rule("r", sql, &republish("out"))).started();
    crate::node::linked(&[&head, &unit]);
    let (mut reader, mut car) = (subscriber(&head, "reader", "out"), connected(&unit, "car"));
    [json!({"k": "good", "n": 3}), json!({"k": "bad", "n": 0})]
        .iter()
        .for_each(|report| send(&mut car, "t", report));
    car.disconnect();
    unit.post("/api/v1/drain?stay=true", &json!({}));
    assert_eq!(next_row(&mut reader), json!({"k": "good", "x": 2.0, "cut": true}));
    crate::time::until("there is a letter", || !unit.list("dead-letters").is_empty());
    assert_eq!(unit.list("dead-letters")[0]["row"]["aggregates"], json!([0]));
}

#[test]
fn a_changed_rule_continues_its_windows_or_closes_them() {
    let site = Site::new();
    let node = site.node("n").started();
    let set = |name: &str, to: &str, flag: &str| {
        let sql = format!(
            "SELECT sum(payload.n) AS {name} FROM 't' GROUP BY tumbling('24h') WITH (time = payload.at, lateness = '1h')"
        );
        let action = json!({"type": "republish", "topic": to, "payload": "${.}"});
        node.ctl(["rules", "set", "r", "--sql", &sql, "--action", &action.to_string(), flag]);
    };
    let (mut reader, mut car) = (subscriber(&node, "reader", "out"), connected(&node, "car"));
    let at = std::time::UNIX_EPOCH.elapsed().unwrap().as_secs() * 1_000;
    for (name, to, n) in
        [("a", "other", json!(1)), ("a", "out", json!("2")), ("b", "out", json!(4))]
    {
        set(name, to, "--description=runs");
        send(&mut car, "t", &json!({"n": n, "at": at}));
    }
    set("b", "out", "--disable");
    assert_eq!([next_row(&mut reader), next_row(&mut reader)], [json!({"a": 3}), json!({"b": 4})]);
}

#[test]
fn a_rule_that_cannot_run_at_a_node_raises_an_alarm_there() {
    let site = Site::new();
    let node = site.node("n").started();
    let actions = json!([{"type": "webhook", "name": "hook"}]);
    node.post("/api/v1/rules", &json!({"id": "idle", "sql": "SELECT * FROM '$bridges/mqtt:b'"}));
    node.post("/api/v1/rules", &json!({"id": "r", "sql": "SELECT * FROM 't'", "actions": actions}));
    until("it warns", || node.answer("/readyz").1.contains("rule r does not run at this node"));
    assert!(!node.answer("/readyz").1.contains("idle"));
}

#[test]
fn a_window_survives_an_orderly_restart() {
    let site = Site::new();
    let sql = "SELECT count(*) AS n FROM 't' \
               GROUP BY tumbling('1s') WITH (time = payload.at, lateness = '12s')";
    let toml = rule("r", sql, &republish("out"));
    let mut node = configured(&site, site.node("windows"), &toml).started();
    let mut reader = subscriber(&node, "reader", "out");
    let report = json!({"at": std::time::UNIX_EPOCH.elapsed().unwrap().as_secs() * 1_000});
    send(&mut reader, "t", &report);
    assert!(node.terminate().success());
    node.start();
    reader.connect(node.mqtt);
    send(&mut reader, "t", &report);
    assert_eq!(next_row(&mut reader)["n"], 2);
}

#[test]
fn a_start_with_another_statement_emits_the_windows_of_the_old_one() {
    let site = Site::new();
    let toml = |sql: &str| rule("r", sql, &republish("out"));
    let sql = "SELECT count(*) AS n, window_incomplete AS cut FROM 't' GROUP BY tumbling('24h')";
    let mut node = configured(&site, site.node("windows"), &toml(sql)).started();
    let mut reader = subscriber(&node, "reader", "out");
    send(&mut reader, "t", &json!({}));
    assert!(node.terminate().success());
    site.configure("windows", &toml("SELECT * FROM 't'"));
    node.start();
    reader.connect(node.mqtt);
    assert_eq!(next_row(&mut reader), json!({"n": 1, "cut": true}));
}

#[test]
fn a_window_has_every_acknowledged_input_after_a_kill() {
    let site = Site::new();
    let sql = "SELECT count(*) AS n, sum(payload.v) AS sum FROM 'up' GROUP BY tumbling('3s')";
    let toml = rule("r", sql, "{ type = 'republish', topic = 'rows', payload = '', qos = 1 }");
    let mut node = configured(&site, site.node("killed"), &toml).started();
    let mut office = connected(&node, "office");
    office.subscribe("rows", verge_mqtt_proto::QoS::AtLeastOnce);
    office.disconnect();
    for value in [2, 30] {
        let mut car = connected(&node, "car");
        (0..10).for_each(|_| send(&mut car, "up", &json!({ "v": value })));
        node.kill();
        node.start();
    }
    office.connect(node.mqtt);
    let mut totals = [0, 0];
    while totals[0] < 20 {
        let row: serde_json::Value = serde_json::from_str(office.next().text()).unwrap();
        totals = [totals[0] + row["n"].as_u64().unwrap(), totals[1] + row["sum"].as_u64().unwrap()];
    }
    assert_eq!(totals, [20, 320]);
}

#[test]
fn a_rule_that_fails_leaves_its_input_and_an_alarm() {
    let site = Site::new();
    let toml = rule("r", "SELECT 1 div payload.n AS n FROM 'up'", "{ type = 'log' }");
    let mut node = configured(&site, site.node("failing"), &toml).started();
    send(&mut connected(&node, "car"), "up", &json!({"n": 0}));
    node.kill();
    node.start();
    let [letter] = &node.list("dead-letters")[..] else { panic!("one letter") };
    assert_eq!(
        [&letter["destination"], &letter["rule"], &letter["row"]["payload"]],
        ["rule:r", "r", r#"{"n":0}"#]
    );
    assert!(node.answer("/readyz").1.contains("rule r has failed for 1 inputs"));
    let choice = json!({"destination": "rule:r"});
    assert_eq!(node.send("POST", "/api/v1/dead-letters/replay", &choice), 400);
    node.post("/api/v1/dead-letters/discard", &choice);
    assert!(!node.answer("/readyz").1.contains("rule r"));
}
