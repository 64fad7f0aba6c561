//! A vehicle crosses a border while nodes are away that hold messages, or know of its session.

use verge_mqtt_proto::QoS;

use super::reach::{two_regions, wanted_beyond};
use crate::client::Client;
use crate::node::{Node, linked, routed};
use crate::site::Site;
use crate::time::{millis, until};

const FILTER: &str = "commands/#";

fn subscribed(name: &str, at: &Node) -> Client {
    let mut client = Client::v5(name);
    client.connect(at.mqtt);
    client.subscribe(FILTER, QoS::ExactlyOnce);
    client
}

fn command(at: &Node, text: &str) {
    let mut operator = Client::v5("operator").with_clean_start();
    operator.connect(at.mqtt);
    operator.publish("commands/go", text, QoS::ExactlyOnce);
    operator.settle();
    operator.disconnect();
}

fn has_let_go(node: &Node) {
    until("the old log is closed", || {
        node.list("sessions").iter().all(|it| it["state"] != "sealed")
    });
}

#[test]
fn what_was_on_its_way_to_the_old_region_follows_the_vehicle() {
    let site = Site::new();
    let [north, road_n, mut south, mut road_s] = two_regions(&site);
    let mut vehicle = subscribed("vehicle", &road_n);
    wanted_beyond(&road_s, FILTER, "other regions");
    south.kill();
    command(&road_s, "held up");
    road_s.kill();
    south.start();
    linked(&[&north, &road_n, &south]);
    vehicle.disconnect();
    assert!(vehicle.connect(south.mqtt));
    // Several times the linger.
    vehicle.work(millis(6_000));
    road_s.start();
    assert_eq!(vehicle.next().text(), "held up");
    has_let_go(&road_n);
}

#[test]
fn a_copy_that_was_on_its_way_to_the_new_region_does_not_come_again() {
    let site = Site::new();
    let [mut north, mut road_n, south, road_s] = two_regions(&site);
    let mut depot = site.mesh_node("depot", "rsu", &[&north]);
    depot.args(["--region", "north"]);
    depot.start();
    let (mut vehicle, mut native) = (subscribed("vehicle", &road_n), subscribed("native", &road_s));
    routed(&depot, FILTER, &road_n);
    wanted_beyond(&depot, FILTER, "other regions");
    north.kill();
    command(&depot, "first");
    assert_eq!(vehicle.next().text(), "first");
    vehicle.work(millis(500));
    vehicle.disconnect();
    depot.kill();
    // It forgets what it has delivered.
    road_n.kill();
    road_n.start();
    north.start();
    linked(&[&north, &road_n, &south, &road_s]);
    assert!(vehicle.connect(road_s.mqtt));
    depot.start();
    assert_eq!(native.next().text(), "first");
    command(&depot, "second");
    assert_eq!(vehicle.next().text(), "second");
    has_let_go(&road_n);
}

#[test]
fn a_session_begun_while_the_old_region_could_not_be_asked_gets_the_old_queue() {
    let site = Site::new();
    let [mut north, mut road_n, mut south, road_s] = two_regions(&site);
    let mut vehicle = subscribed("vehicle", &road_n);
    vehicle.disconnect();
    command(&road_n, "left behind");
    north.kill();
    // It would be asked in place of its regional node, and may answer.
    road_n.kill();
    // It would remember who asked for the session a moment ago, and find it there.
    south.kill();
    south.start();
    linked(&[&south, &road_s]);
    assert!(!vehicle.connect_patiently(road_s.mqtt), "nobody in reach knows it");
    vehicle.subscribe(FILTER, QoS::ExactlyOnce);
    road_n.start();
    north.start();
    until("the old queue has come", || {
        // If the older claim is the greater, the client has to come for it.
        if !vehicle.is_connected() {
            vehicle.connect(road_s.mqtt);
        }
        vehicle.work(millis(20));
        vehicle.take().is_some_and(|message| message.text() == "left behind")
    });
}

#[test]
fn relays_with_strict_replicas_do_not_wait_for_each_other() {
    const COUNT: usize = 50;
    let site = Site::new();
    let start = |name: &str, join: &[&Node]| {
        let node = site.mesh_node(name, "regional", join);
        let mut node = node.with(["session.copies=2", "session.copies_promise=strict"]);
        node.args(["--region", &name[..1]]);
        node.started()
    };
    // A node keeps the relay that it hears first, so each of `a` gets another of `b`.
    let a1 = start("a1", &[]);
    let b1 = start("b1", &[&a1]);
    let first = subscribed("first", &b1);
    wanted_beyond(&a1, FILTER, "region b");
    let b2 = start("b2", &[&a1]);
    let second = subscribed("second", &b2);
    routed(&b2, FILTER, &b1);
    routed(&b1, FILTER, &b2);
    b1.signal("STOP");
    let a2 = start("a2", &[&a1]);
    wanted_beyond(&a2, FILTER, "region b");
    b1.signal("CONT");
    let nodes = [&a1, &a2, &b1, &b2];
    linked(&nodes);
    let mut operators = [&a1, &a2].map(|at| {
        let mut operator = Client::v5(&at.name).with_clean_start();
        operator.connect(at.mqtt);
        operator
    });
    for _ in 0..COUNT {
        for operator in &mut operators {
            operator.publish("commands/go", "", QoS::AtLeastOnce);
            operator.step(millis(1));
        }
    }
    for mut vehicle in [first, second] {
        (0..2 * COUNT).for_each(|_| drop(vehicle.next()));
    }
    until("nothing waits in a forward log", || {
        nodes.iter().all(|node| node.metric("verge_custody_held", "forward_log_messages") == 0)
    });
}
