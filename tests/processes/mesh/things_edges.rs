//! Shadows and jobs at their documented maxima, through a stall, and at several nodes at once.

use serde_json::{Value, json};
use verge_mqtt_proto::QoS;

use super::things::{ON, ask, mesh, vehicle};
use crate::client::Client;
use crate::node::{Node, linked};
use crate::site::Site;
use crate::time::until;

#[test]
fn every_documented_maximum_works_by_the_command_line_and_http() {
    let site = Site::new();
    let [head, unit, _other] = mesh(&site, ON);
    let file = |name: &str, text: String| {
        std::fs::write(site.path(name), text).unwrap();
        format!("@{}", site.path(name).display())
    };
    let padded = |bytes: usize| json!({"a": "x".repeat(bytes - r#"{"a":""}"#.len())});
    let vins = |count: u32| Vec::from_iter((0..count).map(|n| format!("WVWZZZ1KZ{n:08}")));
    let (id, document) = ("j".repeat(64), file("document", padded(32 << 10).to_string()));
    let things = file("things", vins(10_000).join("\n"));
    head.ctl([
        "jobs",
        "add",
        &id,
        "--things",
        &things,
        "--document",
        &document,
        "--timeout-minutes=10080",
    ]);
    assert_eq!(unit.get(&format!("/api/v1/jobs/{id}"))["things"], json!(vins(10_000)));
    for (things, document) in [(vins(10_001), padded(8)), (vins(1), padded((32 << 10) + 1))] {
        let job = json!({"id": "more", "things": things, "document": document});
        assert_eq!(head.send("POST", "/api/v1/jobs", &job), 400);
    }

    // Their details are more than one node can pass on to another at once.
    until("the unit has the job", || {
        unit.status(&format!("/api/v1/jobs/{id}/document")) == Some(200)
    });
    for vin in vins(150) {
        let result = json!({"status": "FAILED", "statusDetails": padded(8 << 10)});
        ask(&mut vehicle(&head, &vin), &format!("jobs/{id}/update"), &result);
    }
    let (mut listed, mut after) = (0, json!(""));
    while let Some(thing) = after.as_str() {
        let mut part = unit.get(&format!("/api/v1/jobs/{id}/executions?limit=1000&after={thing}"));
        listed += part["items"].as_array().unwrap().len();
        after = part["next"].take();
    }
    assert_eq!(listed, 150);
    assert_eq!(head.post(&format!("/api/v1/jobs/{id}/retry"), &json!({}))["retried"], 150);

    let job = |n: u32| json!({"id": n.to_string(), "role": "bus", "document": {}});
    (2..=100).for_each(|n| drop(head.post("/api/v1/jobs", &job(n))));
    assert_eq!(head.send("POST", "/api/v1/jobs", &job(101)), 409);

    let (thing, name) = ("t".repeat(128), "n".repeat(64));
    let state = file("state", padded((8 << 10) - r#"{"desired":}"#.len()).to_string());
    unit.ctl(["shadows", "update", &thing, "--name", &name, "--desired", &state]);
    let update = |name: u32, bytes: usize| {
        // The test's client sends indented JSON.
        let pad = "x".repeat(bytes - format!("{:#}", json!({"pad": "", "state": {}})).len());
        unit.send(
            "POST",
            &format!("/things/{thing}/shadow?name={name}"),
            &json!({"pad": pad, "state": {}}),
        )
    };
    assert_eq!(update(2, (32 << 10) + 1), 413);
    assert!((2..=50).all(|name| update(name, 32 << 10) == 200));
    assert_eq!(update(51, 100), 400);
}

#[test]
fn a_stalled_regional_node_does_not_make_a_unit_hand_out_a_deleted_shadow() {
    let site = Site::new();
    let [head, unit, _other] = mesh(&site, ON);
    for thing in ["changed", "same"] {
        head.post(
            &format!("/things/{thing}/shadow"),
            &json!({"state": {"desired": {"doors": "unlocked"}}}),
        );
        ask(&mut vehicle(&unit, thing), "shadow/get", &json!({}));
    }
    until("both have left", || unit.metric("verge_things_watched", "") == 0);
    assert_eq!(head.send("DELETE", "/things/changed/shadow", &Value::Null), 200);
    // The answer follows the notice of that change on the link.
    assert_eq!(unit.answer("/things/other/shadow").0, 404);
    head.signal("STOP");
    let read = |path: &str| unit.answer(&format!("/things/{path}")).0;
    assert_eq!(
        ["changed/shadow", "same/shadow", "same/shadow?name=new"].map(read),
        [500, 200, 500]
    );
    head.signal("CONT");
    until("it knows", || read("changed/shadow") == 404);
}

#[test]
fn back_ends_at_four_nodes_lose_no_change_that_they_make_with_a_version() {
    let site = Site::new();
    let start = |name, role, join: &[&Node]| site.mesh_node(name, role, join).with([ON]).started();
    let first = start("r1", "regional", &[]);
    let others = [("r2", "regional"), ("a", "rsu"), ("b", "rsu")]
        .map(|(name, role)| start(name, role, &[&first]));
    let nodes = Vec::from_iter(others.iter().chain([&first]));
    linked(&nodes);
    let path = "/things/car/shadow";
    until("all are replicas or have two", || {
        nodes.iter().map(|it| it.metric("verge_things_replicas", "")).eq([1, 2, 2, 1])
    });
    until("it is made", || {
        first.send("POST", path, &json!({"state": {"desired": {"n": 0}}})) == 200
    });
    until("all have it", || nodes.iter().all(|it| it.answer(path).0 == 200));
    let count = |node: &Node| {
        let shadow = node.get(path);
        let n = shadow["state"]["desired"]["n"].as_u64().unwrap() + 1;
        node.send(
            "POST",
            path,
            &json!({"state": {"desired": {"n": n}}, "version": shadow["version"]}),
        )
    };
    std::thread::scope(|scope| {
        for node in &nodes {
            scope.spawn(|| (0..10).for_each(|_| until("it is accepted", || count(node) == 200)));
        }
    });
    until("all agree", || nodes.iter().all(|it| it.get(path)["state"]["desired"]["n"] == 40));
}

#[test]
fn an_answer_about_jobs_stays_in_its_session_and_goes_to_no_other() {
    let site = Site::new();
    let [head, a, b] = mesh(&site, ON);
    head.ctl(["jobs", "add", "j", "--things", "car", "--document", "{}"]);
    until("the unit has the job", || a.status("/api/v1/jobs/j/document") == Some(200));
    let (mut car, mut other) = (Client::v5("car"), Client::v5("other").with_user("car", ""));
    for client in [&mut car, &mut other] {
        client.connect_patiently(a.mqtt);
        client.subscribe("$aws/things/car/jobs/start-next/+", QoS::AtLeastOnce);
    }
    car.publish("$aws/things/car/jobs/start-next", "{}", QoS::AtLeastOnce);
    let _unread = car.go_out_of_range();
    until("it has started", || head.get("/api/v1/jobs/j")["executions"]["in_progress"] == 1);
    car.connect(b.mqtt);
    assert!(car.next().text().contains("IN_PROGRESS"));
    assert!(car.next().text().contains("IN_PROGRESS"), "it has asked again, for lack of a PUBACK");
    other.publish("$aws/things/car/jobs/get", "{}", QoS::AtLeastOnce);
    assert_eq!(other.next().topic, "$aws/things/car/jobs/get/accepted");
}
