//! The records of units, from the invitation to the retirement, and units from one disk image.

use serde_json::Value;
use verge_mqtt_proto::QoS;

use super::desk::{desk, shell, unit, unit_with};
use crate::client::Client;
use crate::node::{Node, linked};
use crate::programs::output_of;
use crate::site::Site;
use crate::time::until;

fn record(desk: &Node, name: &str) -> Value {
    desk.list("units").into_iter().find(|it| it["node_id"] == name).unwrap_or_default()
}

fn reaches(desk: &Node, name: &str, state: &str) {
    until(&format!("{name} is {state}"), || record(desk, name)["state"] == state);
}

fn back_up(site: &Site, desk: &Node) {
    output_of(site.verge(["backup", "--admin", &desk.admin.to_string()]).arg(site.path("saved")));
}

fn restore(site: &Site, desk: &mut Node) {
    desk.terminate();
    shell(site, "mv first/data old");
    output_of(&mut site.verge(["restore", "saved", "--data-dir", "first/data"]));
    shell(site, "cp -a old/fleet first/data");
    desk.start();
}

#[test]
fn a_unit_is_retired_from_the_desk_with_its_sessions_and_a_dead_one_stays_listed() {
    let site = Site::new();
    let desk = desk(&site, &[]);
    let token = desk.ctl(["join-token", "rsu-1"]);
    reaches(&desk, "rsu-1", "invited");
    let mut one = unit_with(&site, &desk, "rsu-1", &token).started();
    reaches(&desk, "rsu-1", "active");
    let (mut parked, mut car) = (Client::v5("parked"), Client::v5("car"));
    parked.connect_patiently(one.mqtt);
    parked.subscribe("t", QoS::AtLeastOnce);
    parked.disconnect();
    car.connect(one.mqtt);
    car.publish("t", "kept", QoS::AtLeastOnce);
    car.settle();
    car.disconnect();

    assert!(desk.ctl(["retire", "rsu-1"]).contains("rsu-1 is retired"));
    reaches(&desk, "rsu-1", "retired");
    assert!(parked.connect_patiently(desk.mqtt));
    assert_eq!(parked.next().text(), "kept");
    one.wait_for_its_end();
    one.spawn();
    until("it has booted again", || one.ready_lines().len() == 2);
    assert!(Client::v5("late").try_connect(one.mqtt).is_err(), "it acknowledges nothing more");
    assert!(!desk.ctl(["alarms"]).contains("rsu-1"));

    unit(&site, &desk, "rsu-2").terminate();
    reaches(&desk, "rsu-2", "down");
    desk.ctl(["forget-node", "rsu-2", "--force"]);
    assert!(desk.list("members").iter().all(|it| it["node_id"] != "rsu-2"));
    assert!(desk.ctl(["status"]).contains("rsu-2"));
    until("it has an alarm", || desk.ctl(["alarms"]).contains("rsu-2"));
}

#[test]
fn security_a_token_changes_nothing_until_it_is_redeemed_and_stays_used_after_a_restore() {
    let site = Site::new();
    let mut desk = desk(&site, &[]);
    let token = desk.ctl(["join-token", "rsu-1", "--host", "munich.example"]);
    back_up(&site, &desk);
    let one = unit_with(&site, &desk, "rsu-1", &token).started();
    linked(&[&desk, &one]);
    restore(&site, &mut desk);
    reaches(&desk, "rsu-1", "active");
    let line = unit_with(&site, &desk, "second", &token).refuses_to_start();
    assert!(line.contains("has been used already"), "{line}");

    let slip = desk.ctl(["join-token", "rsu-1", "--host", "berlin.example", "--json"]);
    assert!(slip.contains("\"warning\":\""), "{slip}");
    let grants = desk.ctl(["grants"]);
    assert!(grants.contains("munich") && !grants.contains("berlin"), "{grants}");
}

#[test]
fn security_units_that_enrolled_after_the_backup_come_back_and_their_batch_stays_used() {
    let site = Site::new();
    let mut desk = desk(&site, &[]);
    let token = desk.ctl(["join-token", "rsu", "--count", "2"]);
    back_up(&site, &desk);
    let units = ["rsu-1", "rsu-2"].map(|name| {
        let mut unit = unit_with(&site, &desk, name, &token);
        unit.args(["--node-id", name, "--set", "mesh.dials_only=false"]);
        unit.with(["node.position=48,11"]).started()
    });
    linked(&[&desk, &units[0], &units[1]]);
    restore(&site, &mut desk);
    units.iter().for_each(|it| reaches(&desk, &it.name, "active"));
    let line = unit_with(&site, &desk, "third", &token).refuses_to_start();
    assert!(line.contains("has been used already"), "{line}");
}

#[test]
fn security_a_restore_brings_back_no_token_while_its_units_are_off() {
    let site = Site::new();
    let mut desk = desk(&site, &[]);
    let (batch, one) =
        (desk.ctl(["join-token", "a", "--count", "1"]), desk.ctl(["join-token", "b"]));
    let deleted = desk.ctl(["join-token", "c"]);
    back_up(&site, &desk);
    for (name, token) in [("first", &batch), ("b", &one)] {
        unit_with(&site, &desk, name, token).started().terminate();
    }
    desk.ctl(["join-tokens", "delete", "c"]);
    restore(&site, &mut desk);
    for (token, words) in [(batch, "used already"), (one, "used already"), (deleted, "deleted")] {
        let line = unit_with(&site, &desk, "other", &token).refuses_to_start();
        assert!(line.contains(words), "{line}");
    }
    assert!(!desk.ctl(["join-tokens"]).contains("unused"));
}

#[test]
fn security_a_token_names_what_it_inherits_and_a_batch_gives_no_issuers_name() {
    let site = Site::new();
    let desk = desk(&site, &[]);
    desk.ctl(["join-token", "rsu-9", "--role", "regional", "--subscribe", "#"]);
    let again = desk.ctl(["join-token", "rsu-9", "--json"]);
    assert!(again.contains("keeps the earlier role regional, subscribe #"), "{again}");

    desk.ctl(["config", "set", "settings.issuers=desk,a8-hub"]);
    until("it has restarted", || desk.ready_lines().len() == 2);
    let mut unit = unit_with(&site, &desk, "hub", &desk.ctl(["join-token", "a8", "--count", "1"]));
    unit.args(["--node-id", "a8-hub"]);
    assert!(unit.refuses_to_start().contains("is not in use"));
}

#[test]
fn security_a_batch_token_enrols_its_count_after_approval_and_no_copy_of_a_disk() {
    let site = Site::new();
    let desk = desk(&site, &[]);
    let token = desk.ctl(["join-token", "rsu", "--count", "2", "--approval"]);
    let mut units = ["a", "b"].map(|name| unit_with(&site, &desk, name, &token));
    units.iter_mut().for_each(Node::spawn);
    let pending = || desk.list("units").into_iter().filter(|it| it["state"] == "pending");
    until("both have applied", || pending().count() == 2);
    let line = unit_with(&site, &desk, "third", &token).refuses_to_start();
    assert!(line.contains("has been used already"), "{line}");
    assert!(units.iter().all(|it| it.ready_lines().is_empty()));

    let applicants = Vec::from_iter(pending());
    assert_ne!(applicants[0]["key"], applicants[1]["key"]);
    for name in applicants.iter().map(|it| it["node_id"].as_str().unwrap()) {
        desk.ctl(["units", "approve", name]);
    }
    units.iter_mut().for_each(Node::is_ready);
    applicants.iter().for_each(|it| reaches(&desk, it["node_id"].as_str().unwrap(), "active"));

    units[0].terminate();
    shell(&site, "cp -a a.data copy.data");
    for (token, words) in
        [(token, "copied or moved"), (desk.ctl(["join-token", "rsu-9"]), "is for 'rsu-9'")]
    {
        let line = unit_with(&site, &desk, "copy", &token).refuses_to_start();
        assert!(line.contains(words), "{line}");
    }
    units[0].start();

    units[1].terminate();
    for name in applicants.iter().map(|it| it["node_id"].as_str().unwrap()) {
        unit_with(&site, &desk, &format!("spare-{name}"), &desk.ctl(["join-token", name]))
            .started();
    }
    let batch = desk.list("join-tokens").into_iter().find(|it| it["node_id"] == "rsu").unwrap();
    assert_eq!(batch["state"], "used", "a replacement frees no place");
}

#[test]
fn an_alarm_stays_in_the_history_after_it_has_ended() {
    let site = Site::new();
    let desk = desk(&site, &[]);
    let mut one = unit(&site, &desk, "rsu-1");
    one.terminate();
    let entry = || {
        let all = desk.list("alarm-history");
        all.into_iter().find(|it| it["node_id"] == "rsu-1").unwrap_or_default()
    };
    until("the alarm has begun", || entry()["began_at"].is_string());
    assert!(entry()["ended_at"].is_null());
    one.start();
    until("it has ended", || entry()["ended_at"].is_string());
}
