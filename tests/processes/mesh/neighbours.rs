//! Leaves that link to their neighbours.

use std::ops::Range;

use verge_mqtt_proto::QoS::{self, AtLeastOnce, AtMostOnce, ExactlyOnce};

use crate::client::Client;
use crate::node::{Node, linked};
use crate::site::Site;
use crate::time::{millis, pause, until};

/// A regional node, and units along a road.
fn region<const N: usize>(site: &Site, neighbours_max: &str) -> (Node, [Node; N]) {
    let node = |name: &str, role, join: &[&Node]| {
        let neighbours_max = format!("mesh.neighbours_max={neighbours_max}");
        site.mesh_node(name, role, join).with(["mesh.topology=leaves", &neighbours_max])
    };
    let r = node("r", "regional", &[]).started();
    let units = std::array::from_fn(|at| {
        let position = format!("node.position=48,11.0{at}");
        node(&format!("u{at}"), "rsu", &[&r]).with([position.as_str()]).started()
    });
    units.iter().for_each(|unit| linked(&[&r, unit]));
    (r, units)
}

fn members(node: &Node) -> Vec<String> {
    let name = |member: &serde_json::Value| member["node_id"].as_str().expect("a name").to_owned();
    let mut names = Vec::from_iter(node.list("members").iter().map(name));
    names.sort();
    names
}

fn client(id: &str, at: &Node) -> Client {
    let mut client = Client::v5(id);
    client.connect(at.mqtt);
    client
}

fn send(publisher: &mut Client, qos: QoS, numbers: Range<u32>) {
    numbers.for_each(|number| publisher.publish("t", &number.to_string(), qos));
    publisher.settle();
}

/// These come, in order, and no more.
fn expect(subscriber: &mut Client, numbers: Range<u32>) {
    numbers.for_each(|number| assert_eq!(subscriber.next().text(), number.to_string()));
    subscriber.work(millis(300));
    assert_eq!(subscriber.take(), None);
}

#[test]
fn a_unit_links_only_to_its_nearest_and_finds_them_without_a_server() {
    let site = Site::new();
    let (mut r, [u0, mut u1, u2, u3, u4]) = region(&site, "2");
    until("each has the nearest", || {
        members(&u1) == ["r", "u0", "u1", "u2"] && members(&u3) == ["r", "u2", "u3", "u4"]
    });
    [[&u0, &u1], [&u1, &u2], [&u3, &u4]].iter().for_each(|pair| linked(pair));
    r.kill();
    u1.terminate();
    u1.start();
    linked(&[&u1, &u2]);
}

#[test]
fn neighbours_go_on_together_without_their_server_and_nothing_comes_twice_when_it_is_back() {
    let site = Site::new();
    let (mut r, [mut a, b, c]) = region(&site, "8");
    linked(&[&a, &b, &c]);
    let (mut signal, mut vehicle) = (client("signal", &a), client("vehicle", &b));
    let mut office = client("office", &r);
    vehicle.subscribe("t", ExactlyOnce);
    office.subscribe("t", ExactlyOnce);
    office.disconnect();
    pause(millis(1_000));

    r.kill();
    send(&mut signal, ExactlyOnce, 0..100);
    expect(&mut vehicle, 0..100);
    send(&mut signal, AtMostOnce, 100..101);
    expect(&mut vehicle, 100..101);
    vehicle.disconnect();
    assert!(vehicle.connect(c.mqtt), "its session follows it");
    pause(millis(1_000));
    a.kill();
    a.start();
    linked(&[&a, &b, &c]);
    signal.connect_patiently(a.mqtt);
    send(&mut signal, ExactlyOnce, 100..200);
    expect(&mut vehicle, 100..200);

    r.start();
    office.connect_patiently(r.mqtt);
    expect(&mut office, 0..200);
    send(&mut signal, AtLeastOnce, 200..201);
    expect(&mut vehicle, 200..201);
}

#[test]
fn a_dead_neighbour_holds_up_only_the_qos_2_message_that_it_may_have_delivered() {
    let site = Site::new();
    let (mut r, [a, mut b]) = region(&site, "8");
    linked(&[&a, &b]);
    let (mut signal, mut vehicle) = (client("signal", &a), client("vehicle", &b));
    let mut office = client("office", &r);
    vehicle.subscribe("t", ExactlyOnce);
    office.subscribe("t", ExactlyOnce);
    office.disconnect();
    pause(millis(1_000));
    r.kill();
    send(&mut signal, ExactlyOnce, 0..1);
    expect(&mut vehicle, 0..1);
    b.kill();
    send(&mut signal, ExactlyOnce, 2..3);
    send(&mut signal, AtLeastOnce, 1..2);

    r.start();
    office.connect_patiently(r.mqtt);
    // On a busy machine the neighbour may be found silent before it is lent anything.
    while office.next().text() != "1" {}
    b.start();
    vehicle.connect_patiently(b.mqtt);
    // At QoS 1 the loan and the server's copy may both come.
    let mut got = Vec::new();
    while !["1", "2"].iter().all(|text| got.contains(&(*text).to_owned())) {
        got.push(vehicle.next().text().to_owned());
    }
    vehicle.work(millis(1_000));
    got.extend(std::iter::from_fn(|| vehicle.take()).map(|message| message.text().to_owned()));
    assert_eq!(got.iter().filter(|text| *text == "2").count(), 1, "{got:?}");
    until("the unit holds nothing", || a.metric("verge_custody_held", "forward_log_messages") == 0);
}

#[test]
fn a_clean_start_elsewhere_gets_what_its_earlier_session_had_behind_the_cut() {
    let site = Site::new();
    let (mut r, [mut b]) = region(&site, "8");
    let mut vehicle = client("vehicle", &b);
    vehicle.subscribe("t", ExactlyOnce);
    vehicle.disconnect();
    pause(millis(1_000));
    b.kill();
    vehicle.clean_start = true;
    vehicle.connect(r.mqtt);
    vehicle.clean_start = false;
    vehicle.subscribe("t", ExactlyOnce);
    pause(millis(1_000));
    vehicle.disconnect();
    r.kill();
    b.start();
    send(&mut client("signal", &b), ExactlyOnce, 0..5);
    r.start();
    vehicle.connect_patiently(r.mqtt);
    expect(&mut vehicle, 0..5);
}
