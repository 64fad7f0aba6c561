//! A node starts with an old or empty disk while the nodes that know better are off.

use std::fs;

use verge_mqtt_proto::QoS::AtLeastOnce;

use super::custody::{copy_folder, holds, publish, receive, road, subscriber};
use super::reach::{two_regions, wanted_beyond};
use crate::client::Client;
use crate::node::{Node, linked, routed};
use crate::site::Site;
use crate::time::{millis, pause, until};

const STRICT: [&str; 2] = ["session.copies=2", "session.copies_promise=strict"];

/// Waits until a vehicle has had all these messages, in whatever order.
fn receive_all(car: &mut Client, at: &Node, count: u32) {
    until("all have come", || {
        if !car.is_connected() {
            car.connect_patiently(at.mqtt);
        }
        car.work(millis(20));
        (0..count).all(|number| car.has_received(&number.to_string()))
    });
}

fn seen_down(name: &str, by: &Node) {
    until("it is seen down", || {
        by.list("members").iter().any(|it| it["node_id"] == name && it["state"] == "down")
    });
}

fn replicates_to(node: &Node, count: usize) {
    until("it has a backup node", || {
        node.log().matches("replicating all sessions").count() >= count
    });
}

#[test]
fn an_emptied_unit_gets_its_sessions_from_a_backup_node_that_returns_later() {
    let site = Site::new();
    let [mut r, mut a, b] = road(&site, STRICT);
    let mut car = subscriber(&a, &b);
    car.disconnect();
    publish(&a, 0..10);
    a.kill();
    r.kill();
    seen_down("r", &b);
    fs::remove_dir_all(site.path("a.data")).expect("it is the test's");
    a.start();
    until("it has claimed the session", || !a.list("sessions").is_empty());
    // Several times as long as nodes that are up are searched.
    pause(millis(8_000));
    publish(&b, 10..15);
    r.start();
    receive_all(&mut car, &a, 15);
}

#[test]
fn a_snapshot_is_recognised_by_a_backup_node_that_was_replaced_meanwhile() {
    let site = Site::new();
    let [mut r, mut a, b] = road(&site, STRICT);
    let mut car = subscriber(&a, &b);
    car.disconnect();
    publish(&a, 0..5);
    a.signal("STOP");
    let (dir, snapshot) = (site.path("a.data"), site.path("snapshot"));
    copy_folder(&dir, &snapshot);
    a.signal("CONT");
    publish(&a, 5..20);
    a.kill();
    r.kill();
    fs::remove_dir_all(&dir).expect("it is the test's");
    fs::rename(&snapshot, &dir).expect("it is the test's");
    a.start();
    replicates_to(&a, 2);
    publish(&a, 20..25);
    r.start();
    until("it has a new log id", || a.log().contains("has taken a new log id"));
    until("it serves", || a.status("/healthz") == Some(200));
    receive_all(&mut car, &a, 25);
}

#[test]
fn new_nodes_keep_messages_for_other_regions_while_a_regional_node_is_off() {
    let site = Site::new();
    let [north, road_n, mut south, road_s] = two_regions(&site);
    let start = |name, role, region, seed: &Node| {
        let mut node = site.mesh_node(name, role, &[seed]);
        node.args(["--region", region]);
        node.started()
    };
    let (mut in_north, mut in_south) = (Client::v5("in-north"), Client::v5("in-south"));
    in_north.connect(road_n.mqtt);
    in_north.subscribe("t", AtLeastOnce);
    wanted_beyond(&road_s, "t", "other regions");
    in_south.connect(road_s.mqtt);
    in_south.subscribe("t", AtLeastOnce);
    wanted_beyond(&north, "t", "region south");
    south.kill();
    seen_down("south", &north);
    seen_down("south", &road_s);
    let unit = start("unit", "rsu", "south", &road_s);
    let west = start("west", "regional", "west", &north);
    publish(&unit, 0..5);
    receive(&mut in_south, 0..5);
    publish(&west, 5..10);
    receive(&mut in_north, 5..10);
    holds(&west, "unrouted_messages", 0);
    south.start();
    receive(&mut in_north, 0..5);
    receive(&mut in_south, 5..10);
}

#[test]
fn a_message_that_is_later_than_a_move_and_a_restart_does_not_come_twice() {
    let site = Site::new();
    let [r, mut a, mut b] = road(&site, []);
    let mut car = subscriber(&r, &a);
    let mut native = Client::v5("native");
    native.connect(b.mqtt);
    native.subscribe("t", AtLeastOnce);
    routed(&a, "t", &b);
    b.kill();
    publish(&a, 0..1);
    receive(&mut car, 0..1);
    a.kill();
    b.start();
    // Longer than a session remembers what it has completed.
    car.work(millis(11_000));
    publish(&r, 1..2);
    receive(&mut car, 1..2);
    car.disconnect();
    assert!(car.connect_patiently(b.mqtt));
    car.subscribe("other", AtLeastOnce);
    b.kill();
    b.start();
    a.start();
    assert!(native.connect_patiently(b.mqtt));
    native.work_until("late message", |native| native.has_received("0"));
    assert!(car.connect_patiently(b.mqtt));
    publish(&a, 2..3);
    receive(&mut car, 2..3);
}

#[test]
fn a_unit_that_boots_behind_a_cut_backfills_a_group_that_it_did_not_know() {
    let site = Site::new();
    let [r, mut a, b] = road(&site, []);
    a.kill();
    let mut member = Client::v5("member");
    member.connect(r.mqtt);
    member.subscribe("$share/g/t", AtLeastOnce);
    routed(&b, "$share/g/t", &r);
    r.signal("STOP");
    b.signal("STOP");
    a.start();
    publish(&a, 0..10);
    r.signal("CONT");
    b.signal("CONT");
    receive(&mut member, 0..10);
}

#[test]
fn an_emptied_first_node_merges_a_session_that_it_began_alone() {
    let site = Site::new();
    let [mut r, a, b] = road(&site, []);
    subscriber(&r, &a).disconnect();
    r.kill();
    fs::remove_dir_all(site.path("r.data")).expect("it is the test's");
    publish(&a, 0..5);
    a.signal("STOP");
    b.signal("STOP");
    r.start();
    let mut car = Client::v5("subscriber");
    assert!(!car.connect(r.mqtt));
    a.signal("CONT");
    b.signal("CONT");
    linked(&[&r, &a, &b]);
    publish(&a, 5..10);
    receive_all(&mut car, &r, 10);
}

#[test]
fn an_unsubscribe_holds_against_a_session_begun_at_a_node_that_was_never_heard() {
    let site = Site::new();
    let [mut r, mut a, mut b] = road(&site, []);
    a.kill();
    let mut car = subscriber(&r, &b);
    car.subscribe("end", AtLeastOnce);
    car.disconnect();
    r.kill();
    b.kill();
    a.start();
    let mut lost = Client::v5("subscriber");
    assert!(!lost.connect_patiently(a.mqtt), "a knows of no session");
    lost.subscribe("t", AtLeastOnce);
    lost.disconnect();
    a.kill();
    r.start();
    b.start();
    linked(&[&r, &b]);
    assert!(car.connect_patiently(r.mqtt));
    car.unsubscribe(&["t"]);
    a.start();
    until("the sessions are merged", || {
        a.list("sessions").iter().all(|session| session["state"] == "sealed")
    });
    let mut office = Client::v5("office");
    office.connect(r.mqtt);
    office.publish("t", "unwanted", AtLeastOnce);
    office.publish("end", "end", AtLeastOnce);
    office.settle();
    receive_end(&mut car, &r);
}

fn receive_end(car: &mut Client, at: &Node) {
    until("the last message has come", || {
        if !car.is_connected() {
            car.connect_patiently(at.mqtt);
        }
        car.work(millis(20));
        car.has_received("end")
    });
    assert!(!car.has_received("unwanted"));
}

#[test]
fn the_only_member_of_a_group_gets_nothing_after_it_has_moved_and_left() {
    const GROUP: &str = "$share/g/t";
    let site = Site::new();
    let [r, a, b] = road(&site, []);
    let mut car = Client::v5("member");
    car.connect(a.mqtt);
    car.subscribe(GROUP, AtLeastOnce);
    car.subscribe("end", AtLeastOnce);
    routed(&r, GROUP, &a);
    car.disconnect();
    assert!(car.connect(b.mqtt));
    routed(&r, GROUP, &b);
    car.unsubscribe(&[GROUP]);
    until("no node routes to the group", || {
        r.list("routes").iter().all(|route| route["filter"] != GROUP)
    });
    assert!(!a.list("sessions").is_empty(), "the old segment is still open");
    let mut office = Client::v5("office");
    office.connect(a.mqtt);
    office.publish("t", "unwanted", AtLeastOnce);
    office.publish("end", "end", AtLeastOnce);
    office.settle();
    receive_end(&mut car, &b);
}
