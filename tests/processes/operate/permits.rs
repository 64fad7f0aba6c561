//! A unit publishes what its clients may, what the mesh's rules give, and what its grant names.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use serde_json::json;
use verge_mqtt_proto::QoS::AtLeastOnce;

use super::confinement::{
    MUNICH, VIOLATIONS, received, secured_desk, started, thief, unit_at, user,
};
use super::desk::applied;
use crate::client::Client;
use crate::node::{Node, linked};
use crate::programs::{self, installed, output_of};
use crate::site::Site;
use crate::time::until;

fn office_at(desk: &Node) -> Client {
    let mut office = user("office");
    office.connect(desk.mqtt);
    office.subscribe("car/#", AtLeastOnce);
    office
}

#[test]
fn security_a_unit_publishes_only_what_a_client_may_or_its_grant_names() {
    let site = Site::new();
    let desk = secured_desk(&site);
    let thief = thief(&site, &desk);
    let mut office = office_at(&desk);
    assert_eq!(
        desk.list("grants").iter().find(|grant| grant["node_id"] == "thief").unwrap()["grant"]["publish"],
        json!([])
    );
    let mut car = user("8");
    car.connect(thief.mqtt);
    car.publish("car/7/cmd", "unlock", AtLeastOnce);
    car.publish_with("car/7/route", "astray", AtLeastOnce, true);
    car.publish("car/8/state", "own", AtLeastOnce);
    car.publish("car/8/state", "end", AtLeastOnce);
    car.settle();
    assert_eq!(received(&mut office), ["own"]);
    assert!(desk.metric(VIOLATIONS, "message") >= 2);
    assert_eq!(desk.list("retained").len(), 0);

    desk.ctl(["grants", "set", "thief", "--publish", "car/+/cmd"]);
    car.publish("car/7/cmd", "granted", AtLeastOnce);
    car.publish("car/8/state", "end", AtLeastOnce);
    car.settle();
    assert_eq!(received(&mut office), ["granted"]);
}

#[test]
fn a_backlog_is_judged_as_of_its_acceptance_and_a_rule_of_the_mesh_publishes() {
    let site = Site::new();
    let mut desk = secured_desk(&site);
    let actions =
        json!([{"type": "republish", "topic": "car/seen/${clientid}", "payload": "seen"}]);
    desk.post("/api/v1/rules", &json!({"id": "seen", "sql": "SELECT * FROM 'car/7/ping'", "actions": actions, "roles": ["rsu"]}));
    let mut unit = started(&desk, unit_at(&site, &desk, "honest", MUNICH));
    let (mut office, mut car) = (office_at(&desk), user("7"));
    until("the unit has the rule", || unit.list("rules").len() == 1);
    car.connect(unit.mqtt);
    car.publish("car/7/ping", "ping", AtLeastOnce);
    car.settle();
    let mut got = [office.next().topic, office.next().topic];
    got.sort();
    assert_eq!(got, ["car/7/ping", "car/seen/7"]);
    office.disconnect();

    desk.kill();
    car.publish("car/7/state", "honest", AtLeastOnce);
    car.publish("car/7/state", "end", AtLeastOnce);
    car.settle();
    unit.kill();
    desk.start();
    let acl = site.path("acl.toml");
    fs::write(&acl, "rules = [{ permission = 'allow', action = 'subscribe', username = 'office', topic = 'car/#' }]").unwrap();
    desk.ctl(["config", "set", "--file", &acl.display().to_string()]);
    applied(&desk, &[&desk]);
    let test = json!({"username": "7", "topic": "car/7/state"});
    until("it is forbidden", || {
        desk.post("/api/v1/auth/test", &test)["authorization"]["result"] == "deny"
    });
    unit.start();
    linked(&[&desk, &unit]);
    office.connect(desk.mqtt);
    // The kill may have lost the acknowledgements of the first two, which then come again.
    assert_eq!(received(&mut office).last().unwrap(), "honest");
    assert_eq!(desk.metric(VIOLATIONS, "message"), 0);
}

#[test]
fn a_rule_that_changes_under_traffic_loses_no_output_at_a_unit() {
    let site = Site::new();
    let desk = secured_desk(&site);
    let set_rule = |version: u32| {
        let actions = json!([{"type": "republish", "topic": format!("car/seen/{version}")}]);
        let rule = json!({"sql": "SELECT * FROM 'ping'", "actions": actions, "roles": ["rsu"]});
        assert!(desk.send("PUT", "/api/v1/rules/seen", &rule) < 300);
    };
    set_rule(0);
    desk.ctl(["config", "set", "--file", &site.configure("acl", "[[rules]]\npermission = 'allow'\naction = 'publish'\ntopic = 'ping'\n[[rules]]\npermission = 'allow'\naction = 'subscribe'\nusername = 'office'\ntopic = 'car/#'")]);
    let unit = started(&desk, unit_at(&site, &desk, "honest", MUNICH));
    applied(&desk, &[&desk, &unit]);
    until("the unit has the rule", || unit.list("rules").len() == 1);
    let (mut office, mut car) = (office_at(&desk), user("7"));
    car.connect(unit.mqtt);
    for version in 1..=3 {
        set_rule(version);
        // Each input has an output, or this waits in vain.
        until("the new version runs", || {
            car.publish("ping", "", AtLeastOnce);
            car.settle();
            office.next().topic == format!("car/seen/{version}")
        });
    }
}

#[test]
fn a_job_that_ends_at_a_unit_raises_its_event() {
    let site = Site::new();
    let mut desk = secured_desk(&site);
    desk.terminate();
    let desk = desk.with(["things.backends=office"]).started();
    let unit = started(&desk, unit_at(&site, &desk, "honest", MUNICH));
    let (mut office, mut car) = (user("office"), user("7"));
    office.connect(desk.mqtt);
    assert!(!office.subscribe("$aws/events/jobExecution/#", AtLeastOnce).is_error());
    car.connect(unit.mqtt);
    car.subscribe("$aws/things/7/jobs/notify-next", AtLeastOnce);
    desk.ctl(["jobs", "add", "wipers", "--things", "7", "--document", "{}"]);
    assert!(car.next().text().contains("wipers"));
    car.publish("$aws/things/7/jobs/wipers/update", r#"{"status": "SUCCEEDED"}"#, AtLeastOnce);
    car.settle();
    assert_eq!(office.next().topic, "$aws/events/jobExecution/wipers/succeeded");
    assert_eq!(desk.metric(VIOLATIONS, "message"), 0);
}

/// The check's share of the instructions that a regional node spends on a unit's messages.
#[test]
#[ignore = "a benchmark: make bench-permits"]
fn bench_the_check_of_a_forwarded_message() {
    const MESSAGES: u64 = 4_000;
    let site = Site::new();
    let mut desk = secured_desk(&site);
    let runner = concat!(env!("CARGO_MANIFEST_DIR"), "/processes/operate/under_callgrind.py");
    let script =
        format!("#!/bin/sh\nexec python3 {runner} {} \"$@\"\n", programs::verge().display());
    fs::write(site.path("verge"), script).unwrap();
    fs::set_permissions(site.path("verge"), fs::Permissions::from_mode(0o755)).unwrap();
    desk.terminate();
    let desk = desk.built_in(&site.path("")).started();
    let unit = started(&desk, unit_at(&site, &desk, "honest", MUNICH));
    let (mut office, mut car) = (office_at(&desk), user("7"));
    car.connect(unit.mqtt);
    let control = |option: &str| {
        output_of(installed("callgrind_control").args([option, &desk.pid().to_string()]))
    };
    control("--instr=on");
    for (dump, at_once) in [(1, 1), (2, 20)] {
        control("--zero");
        for _ in 0..MESSAGES / at_once {
            (0..at_once).for_each(|_| car.publish("car/7/state", "{\"speed\": 13.9}", AtLeastOnce));
            car.settle();
            (0..at_once).for_each(|_| drop(office.next()));
        }
        control("--dump");
        let profile = site.path(&format!("profile.{dump}"));
        let table = output_of(
            installed("callgrind_annotate")
                .args(["--inclusive=yes", "--threshold=100"])
                .arg(profile),
        );
        let [all, check] = ["PROGRAM TOTALS", "Grants>::allows"].map(|name| {
            let line = table.lines().find(|line| line.contains(name)).expect(name);
            line.split_whitespace().next().unwrap().replace(',', "").parse::<u64>().unwrap()
                / MESSAGES
        });
        println!(
            "{at_once} at once: {all} instructions a message, {check} in the check, {:.3} times",
            all as f64 / (all - check) as f64
        );
    }
}
