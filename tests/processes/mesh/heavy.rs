//! Handovers of much: a long queue, and many sessions at once.

use std::thread;

use verge_mqtt_proto::QoS;

use crate::book::{Received, Sent};
use crate::client::Client;
use crate::node::{Node, linked};
use crate::site::Site;
use crate::time::{Duration, SOON, millis, now, pause};

/// Messages of the long queue, and bytes of each: 100 MB.
const QUEUED: u64 = 25_000;
const PAYLOAD_BYTES: usize = 4_000;

/// Messages that are sent while it moves.
const LIVE: u64 = 200;

/// Vehicles that move at once, and how many of them are on their way at a time.
const VEHICLES: usize = 2_000;
const AT_A_TIME: usize = 32;

/// A vehicle that is away, and whoever sent it so many numbered messages of so many bytes at least.
fn queued(at: &Node, count: u64, bytes: usize) -> (Client, Client) {
    let mut vehicle = Client::v5("vehicle");
    vehicle.connect(at.mqtt);
    vehicle.subscribe("maps/vehicle", QoS::ExactlyOnce);
    vehicle.vanish();
    let mut office = Client::v5("office");
    office.connect(at.mqtt);
    for number in 1..=count {
        send(&mut office, number, bytes);
        if number % 200 == 0 {
            office.settle();
        }
    }
    office.settle();
    (vehicle, office)
}

fn send(office: &mut Client, number: u64, bytes: usize) {
    office.publish("maps/vehicle", &format!("{number:0bytes$}"), QoS::ExactlyOnce);
}

/// A queue of 100 MB follows its vehicle, and what is sent meanwhile comes behind it, however long that
/// takes; others at the new node do not notice.
#[test]
#[ignore = "large: make soak"]
fn a_queue_of_a_hundred_megabytes_moves_in_order_while_more_is_sent() {
    let site = Site::new();
    let roomy = ["queue.messages_max=100000", "queue.bytes_max=1000000000"];
    let a = site.mesh_node("a", "regional", &[]).with(roomy).started();
    let b = site.mesh_node("b", "regional", &[&a]).with(roomy).started();
    linked(&[&a, &b]);
    let (mut vehicle, mut office) = queued(&a, QUEUED, PAYLOAD_BYTES);

    let mut witness = Client::v5("witness");
    witness.connect(b.mqtt);
    witness.subscribe("live/b", QoS::AtLeastOnce);
    let began = now();
    assert!(vehicle.connect(b.mqtt), "its session goes on");
    let connected = began.elapsed();
    let sent = Sent::from([("maps/vehicle".to_owned(), QUEUED + LIVE)]);
    let (received, first, all) = thread::scope(|scope| {
        let reader = scope.spawn(|| {
            let (mut received, mut first) = (Received::default(), None);
            while !received.has_all(&sent) && began.elapsed() < 3 * SOON {
                vehicle.work(millis(1));
                std::iter::from_fn(|| vehicle.take()).for_each(|message| received.add(&message));
                first = first.or_else(|| (received.len() > 0).then(|| began.elapsed()));
            }
            (received, first, began.elapsed())
        });
        let mut took = Vec::new();
        for number in QUEUED + 1..=QUEUED + LIVE {
            send(&mut office, number, PAYLOAD_BYTES);
            let asked = now();
            witness.publish("live/b", "1", QoS::AtLeastOnce);
            witness.next();
            took.push(asked.elapsed());
            office.work(millis(10));
        }
        office.settle();
        took.sort_unstable();
        let (half, most) = (took[took.len() / 2], took[took.len() * 99 / 100]);
        println!("others at the new node meanwhile: p50 {half:?}, p99 {most:?}");
        reader.join().expect("it reads")
    });
    println!(
        "100 MB: CONNECT took {connected:?}, the first message came after {first:?}, all after {all:?}"
    );
    received.against(&sent).is_none("the vehicle");
    for node in [&a, &b] {
        node.balances();
    }
}

/// A queue is read, given and taken in parts. Each node on its way is killed in between.
#[test]
fn a_long_queue_arrives_whole_though_the_nodes_on_its_way_are_killed() {
    const QUEUED: u64 = 10_000;
    let site = Site::new();
    let mut a = site.mesh_node("a", "regional", &[]).started();
    let mut b = site.mesh_node("b", "regional", &[&a]).started();
    linked(&[&a, &b]);
    let (mut vehicle, _office) = queued(&a, QUEUED, 1);

    let mut received = Received::default();
    // Until so many have come, or nothing does.
    let mut receive = |vehicle: &mut Client, upto: u64| {
        let end = now() + SOON;
        while received.len() < upto && vehicle.is_connected() && now() < end {
            vehicle.step(millis(5));
            std::iter::from_fn(|| vehicle.take()).for_each(|message| received.add(&message));
        }
    };
    a.kill();
    a.start();
    linked(&[&a, &b]);
    assert!(vehicle.connect(b.mqtt), "its session comes from a node that has just started");
    receive(&mut vehicle, QUEUED / 4);
    a.kill();
    a.start();
    receive(&mut vehicle, QUEUED / 2);
    b.kill();
    vehicle.vanish();
    b.start();
    linked(&[&a, &b]);
    assert!(vehicle.connect(b.mqtt), "it is still there");
    receive(&mut vehicle, QUEUED * 3 / 4);
    assert!(vehicle.connect(a.mqtt), "it goes back");
    receive(&mut vehicle, QUEUED);
    let sent = Sent::from([("maps/vehicle".to_owned(), QUEUED)]);
    received.against(&sent).without_doubled().is_none("the vehicle");
    for node in [&a, &b] {
        node.balances();
    }
}

/// Vehicles of one node come to the next all at once, as when a road is closed, and each finds its session
/// and the command that waits there.
#[test]
#[ignore = "large: make soak"]
fn two_thousand_sessions_follow_their_vehicles_at_once() {
    let site = Site::new();
    let a = site.mesh_node("a", "regional", &[]).started();
    let b = site.mesh_node("b", "regional", &[&a]).started();
    linked(&[&a, &b]);
    let together = |work: &(dyn Fn(usize) + Sync)| {
        thread::scope(|scope| {
            for part in 0..AT_A_TIME {
                scope.spawn(move || (part..VEHICLES).step_by(AT_A_TIME).for_each(work));
            }
        });
    };
    together(&|number| {
        let mut vehicle = Client::v5(&format!("v{number}"));
        vehicle.connect(a.mqtt);
        vehicle.subscribe(&format!("commands/v{number}"), QoS::AtLeastOnce);
        vehicle.vanish();
    });
    let mut office = Client::v5("office");
    office.connect(a.mqtt);
    for number in 0..VEHICLES {
        office.publish(&format!("commands/v{number}"), &number.to_string(), QoS::AtLeastOnce);
        if number % 200 == 0 {
            office.settle();
        }
    }
    office.settle();
    let began = now();
    together(&|number| {
        let mut vehicle = Client::v5(&format!("v{number}"));
        assert!(vehicle.connect(b.mqtt), "the session of v{number} goes on");
        assert_eq!(vehicle.next().text(), number.to_string());
        vehicle.settle();
    });
    let took = began.elapsed();
    println!(
        "{VEHICLES} sessions moved with a message each in {took:?}: {:.0} a second",
        VEHICLES as f64 / took.as_secs_f64()
    );
    assert_eq!(b.metric("verge_handover_started_sessions_total", ""), VEHICLES as u64);
    // Acknowledgements may still be under way.
    pause(Duration::from_secs(1));
    for node in [&a, &b] {
        node.balances();
    }
}
