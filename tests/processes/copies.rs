//! Sessions at two nodes: one is killed and never starts again, and its clients miss nothing.

use std::ops::Range;
use std::thread;

use verge_mqtt_proto::{ProtocolVersion, QoS};

use crate::abuse::read_until;
use crate::bad_input::{Raw, packet, text};
use crate::book::{Received, Sent};
use crate::client::Client;
use crate::node::{Node, linked, routed};
use crate::site::Site;
use crate::time::{SOON, millis, now, until};

/// Commands before the node is lost, and while nobody has the session.
const BEFORE: u64 = 200;
const MEANWHILE: u64 = 20;

fn publish(operator: &mut Client, numbers: std::ops::RangeInclusive<u64>) {
    for number in numbers {
        operator.publish("commands/vehicle", &number.to_string(), QoS::ExactlyOnce);
    }
}

#[test]
fn a_vehicle_gets_its_whole_queue_elsewhere_when_its_node_is_lost_for_good() {
    let site = Site::new();
    let kept =
        |node: Node| node.with(["session.copies=2", "session.copies_promise=strict"]).started();
    let region = kept(site.mesh_node("region", "regional", &[]));
    let mut a = kept(site.mesh_node("a", "rsu", &[&region]));
    let b = kept(site.mesh_node("b", "rsu", &[&region]));
    linked(&[&a, &b, &region]);
    until("every node has a buddy that has all", || {
        [&a, &b, &region].iter().all(|node| {
            node.metric("verge_mesh_copies_whole", "") == 1
                && node.metric("verge_mesh_copies_behind", "") == 0
        })
    });
    let mut vehicle = Client::v5("vehicle");
    vehicle.connect(a.mqtt);
    vehicle.subscribe("commands/#", QoS::ExactlyOnce);
    routed(&region, "commands/#", &a);
    vehicle.vanish();
    let shown = a.ctl(["sessions", "vehicle"]);
    assert!(shown.contains("replica        region, alive"), "{shown}");

    let mut operator = Client::v5("operator");
    operator.connect(region.mqtt);
    publish(&mut operator, 1..=BEFORE);
    operator.settle();
    a.kill();
    publish(&mut operator, BEFORE + 1..=BEFORE + MEANWHILE);

    assert!(vehicle.connect(b.mqtt), "its session goes on");
    let sent = Sent::from([("commands/vehicle".to_owned(), BEFORE + MEANWHILE)]);
    let mut received = Received::default();
    let deadline = now() + SOON;
    while !received.has_all(&sent) && now() < deadline {
        vehicle.work(millis(20));
        std::iter::from_fn(|| vehicle.take()).for_each(|message| received.add(&message));
    }
    received.against(&sent).is_none("the vehicle");
    // What was for the lost node only is acknowledged when that is found dead.
    operator.settle();

    for node in [&b, &region] {
        node.balances();
    }
}

/// Publishes each topic to itself at QoS 1, and waits until all are acknowledged.
fn command(node: &Node, topics: impl Iterator<Item = String>) {
    let mut operator = Raw::connected_as(node, ProtocolVersion::V5, 0, "operator");
    for page in Vec::from_iter(topics).chunks(200) {
        let publish = |(id, topic): (u16, &String)| {
            packet(0x32, &[&text(topic)[..], &id.to_be_bytes(), &[0], topic.as_bytes()].concat())
        };
        operator.send(&Vec::from_iter((1..).zip(page).flat_map(publish)));
        let mut acknowledged = 0;
        read_until(&mut operator, |_| {
            acknowledged += 1;
            acknowledged == page.len()
        });
    }
}

#[test]
#[ignore = "asserts a duration: make soak"]
fn a_session_of_a_lost_node_costs_its_buddy_the_same_however_much_waits_for_others() {
    const VEHICLES: usize = 150;
    const WAITING: usize = 50_000;
    let site = Site::new();
    let kept = |node: Node| node.with(["session.copies=2", "storage.promise=buffered"]).started();
    let region = kept(site.mesh_node("region", "regional", &[]));
    let mut a = kept(site.mesh_node("a", "rsu", &[&region]));
    let b = kept(site.mesh_node("b", "rsu", &[&region]));
    linked(&[&a, &b, &region]);
    let vehicle = |number: usize| Client::v5(&format!("obu-{number}"));
    // The last one stays away.
    for number in 0..=2 * VEHICLES {
        let mut vehicle = vehicle(number);
        vehicle.connect(a.mqtt);
        vehicle.subscribe(&format!("cmd/{number}/#"), QoS::AtLeastOnce);
        vehicle.disconnect();
    }
    until("the buddy has all", || {
        let behind = ["verge_mesh_copies_behind", "verge_mesh_route_lag_operations"];
        a.metric("verge_mesh_copies_whole", "") == 1
            && behind.iter().all(|it| a.metric(it, "") == 0)
    });
    routed(&region, &format!("cmd/{}/#", 2 * VEHICLES), &a);
    a.kill();

    let cost_of = |numbers: Range<usize>| {
        command(&region, numbers.clone().map(|number| format!("cmd/{number}/go")));
        let before = region.ticks();
        thread::scope(|scope| {
            for number in numbers {
                let b = b.mqtt;
                scope.spawn(move || {
                    let mut vehicle = vehicle(number);
                    assert!(vehicle.connect(b), "its session goes on");
                    assert_eq!(vehicle.next().text(), format!("cmd/{number}/go"));
                });
            }
        });
        region.ticks() - before
    };
    let alone = cost_of(0..VEHICLES);
    command(&region, (0..WAITING).map(|number| format!("cmd/{}/{number}", 2 * VEHICLES)));
    let beside = cost_of(VEHICLES..2 * VEHICLES);
    println!("{VEHICLES} sessions took {alone} ticks, and {beside} beside {WAITING} messages");
    // The log is read once, which is as much as some hundred sessions.
    assert!(beside < 3 * alone + 40, "{alone} ticks, then {beside}");
}
