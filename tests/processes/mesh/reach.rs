//! How far messages reach: over regions, where no link leads, and past all that waits before them.

use serde_json::json;
use verge_mqtt_proto::{ProtocolVersion, QoS};

use super::EVERY_QOS;
use super::country::Country;
use super::relay::Way;
use crate::bad_input::Raw;
use crate::client::Client;
use crate::node::{Node, linked, routed};
use crate::ports;
use crate::site::Site;
use crate::time::{Duration, SOON, millis, now, pause, until};

/// What a warning may take, with 10,000 messages of telemetry before it on a path of 1 Mbit/s.
const WARNED_WITHIN: Duration = Duration::from_millis(50);

/// Fifteen times as long as half a megabyte takes on that path.
const ACROSS_WITHIN: Duration = Duration::from_secs(60);

/// Waits until a node knows that a filter is wanted in other regions, under what it calls them.
pub(super) fn wanted_beyond(node: &Node, filter: &str, regions: &str) {
    until(&format!("{} knows that {regions} want {filter}", node.name), || {
        let routes = node.list("routes");
        routes.iter().any(|route| route["filter"] == filter && route["node"] == regions)
    });
}

/// Two regions, each a regional node and a node of the road.
pub(super) fn two_regions(site: &Site) -> [Node; 4] {
    let at = |name: &str, role: &str, region: &str, join: &[&Node]| {
        let mut node = site.mesh_node(name, role, join).with(["handover.linger=1s"]);
        node.args(["--region", region]);
        node.started()
    };
    let north = at("north", "regional", "north", &[]);
    let road_n = at("road-n", "rsu", "north", &[&north]);
    let south = at("south", "regional", "south", &[&north]);
    let road_s = at("road-s", "rsu", "south", &[&north]);
    linked(&[&north, &road_n, &south, &road_s]);
    [north, road_n, south, road_s]
}

#[test]
fn a_publication_crosses_regions_once_at_every_qos_and_in_order() {
    let site = Site::new();
    let [north, road_n, south, road_s] = two_regions(&site);

    let mut sub = Client::v5("sub");
    sub.connect(road_s.mqtt);
    sub.subscribe("far/+/#", QoS::ExactlyOnce);
    sub.subscribe("$region/near/#", QoS::ExactlyOnce);
    wanted_beyond(&north, "far/+/#", "region south");
    wanted_beyond(&road_n, "far/+/#", "other regions");
    assert!(!road_n.list("routes").iter().any(|route| route["filter"] == "$region/near/#"));

    let mut publisher = Client::v5("pub");
    publisher.connect(road_n.mqtt);
    for qos in EVERY_QOS {
        let topic = format!("far/qos{}", qos.bits());
        for number in 1..=100 {
            publisher.publish("near/x", "stays", qos);
            publisher.publish(&topic, &number.to_string(), qos);
            publisher.work(millis(1));
        }
        publisher.settle();
        for number in 1..=100 {
            let message = sub.next();
            assert_eq!((&*message.topic, message.text()), (&*topic, &*number.to_string()));
            assert_eq!(message.qos, qos);
        }
    }
    sub.work(millis(300));
    assert_eq!(sub.take(), None, "each message once");
    for node in [&north, &road_n, &south, &road_s] {
        node.balances();
    }
}

#[test]
fn a_session_follows_its_vehicle_across_the_border_and_back() {
    const CROSSINGS: usize = 4;
    const EACH: u32 = 50;
    let site = Site::new();
    let [north, road_n, south, road_s] = two_regions(&site);
    let mut vehicle = Client::v5("vehicle");
    vehicle.connect(road_n.mqtt);
    vehicle.subscribe("commands/#", QoS::ExactlyOnce);
    wanted_beyond(&south, "commands/#", "region north");
    let mut operator = Client::v5("operator");
    operator.connect(south.mqtt);
    let mut sent = 0;
    let mut send = || {
        for _ in 0..EACH {
            sent += 1;
            operator.publish("commands/go", &sent.to_string(), QoS::ExactlyOnce);
        }
        operator.settle();
    };
    let mut wanted = 0;
    for crossing in 0..CROSSINGS {
        // Some wait where it was, some come while it is under way.
        vehicle.disconnect();
        send();
        let next = if crossing % 2 == 0 { &road_s } else { &road_n };
        assert!(vehicle.connect(next.mqtt), "crossing {crossing}: its session is there");
        send();
        for _ in 0..2 * EACH {
            wanted += 1;
            assert_eq!(vehicle.next().text(), wanted.to_string(), "crossing {crossing}");
        }
    }
    vehicle.work(millis(300));
    assert_eq!(vehicle.take(), None, "each command once");
    until("its logs elsewhere are closed", || {
        let lists = [&road_n, &road_s].map(|node| node.list("sessions"));
        let sessions: Vec<_> = lists.iter().flatten().collect();
        sessions.len() == 1 && sessions[0]["open_fragments"] == 0
    });
    for node in [&north, &road_n, &south, &road_s] {
        node.balances();
    }
}

#[test]
fn a_group_passes_over_a_node_that_is_gone_and_takes_back_what_it_had_not_got() {
    const GROUP: &str = "$share/workers/job/#";
    let site = Site::new();
    let a = site.mesh_node("a", "regional", &[]).started();
    let mut b = site.mesh_node("b", "rsu", &[&a]).started();
    let c = site.mesh_node("c", "rsu", &[&a]).started();
    linked(&[&a, &b, &c]);
    let mut first = Client::v5("first");
    first.connect(b.mqtt);
    first.subscribe(GROUP, QoS::ExactlyOnce);
    routed(&a, GROUP, &b);
    b.kill();
    until("a has no link to b", || {
        let members = a.list("members");
        members.iter().any(|member| member["node_id"] == "b" && member["links"] == json!([]))
    });

    // Nobody else is there: it waits for b.
    let mut publisher = Client::v5("pub");
    publisher.connect(a.mqtt);
    let mut publish = |numbers: std::ops::RangeInclusive<u32>| {
        for number in numbers {
            publisher.publish("job/1", &number.to_string(), QoS::ExactlyOnce);
        }
        publisher.settle();
    };
    publish(1..=50);
    let mut second = Client::v5("second");
    second.connect(c.mqtt);
    second.subscribe(GROUP, QoS::ExactlyOnce);
    routed(&a, GROUP, &c);
    publish(51..=100);
    let mut numbers: Vec<u32> =
        (1..=100).map(|_| second.next().text().parse().expect("a number")).collect();
    numbers.sort_unstable();
    assert_eq!(numbers, (1..=100).collect::<Vec<_>>(), "nothing waits for who is gone");

    b.start();
    linked(&[&a, &b, &c]);
    assert!(first.connect(b.mqtt));
    for client in [&mut first, &mut second] {
        client.work(millis(300));
        assert_eq!(client.take(), None, "each message once");
    }
    for node in [&a, &b, &c] {
        node.balances();
    }
}

#[test]
fn nodes_that_only_dial_speak_by_way_of_a_common_peer() {
    let site = Site::new();
    let region = site.mesh_node("region", "regional", &[]).started();
    let [a, b] = ["a", "b"].map(|name| behind_nat(&site, name, &region));

    let mut sub = Client::v5("sub");
    sub.connect(b.mqtt);
    sub.subscribe("far/#", QoS::ExactlyOnce);
    routed(&a, "far/#", &b);
    let mut publisher = Client::v5("pub");
    publisher.connect(a.mqtt);
    for number in 1..=100 {
        publisher.publish("far/1", &number.to_string(), QoS::ExactlyOnce);
    }
    publisher.settle();
    for number in 1..=50 {
        assert_eq!(sub.next().text(), number.to_string());
    }
    // Its session comes along, with what it has not had.
    sub.disconnect();
    assert!(sub.connect(a.mqtt), "the session is known at the other node");
    for number in 51..=100 {
        assert_eq!(sub.next().text(), number.to_string());
    }
    sub.work(millis(300));
    assert_eq!(sub.take(), None, "each message once");
    assert_eq!(a.metric("verge_link_up", "peer=\"b\""), 0, "no link leads straight there");
    // A link that carries nothing is relayed only after `RELAY_AFTER`.
    until("both links to b are relayed", || {
        let nodes = a.ctl(["nodes"]);
        let line = nodes.lines().find(|line| line.starts_with("b ")).unwrap();
        line.matches("via region").count() == 2
    });
    for node in [&region, &a, &b] {
        node.balances();
    }
}

#[test]
fn many_who_send_much_by_way_of_one_peer_do_not_fill_its_lane() {
    /// Each has a megabyte, and a lane holds eight.
    const SENDERS: usize = 10;
    const EACH: usize = 300;
    let site = Site::new();
    let region = site.mesh_node("region", "regional", &[]).started();
    let far = behind_nat(&site, "far", &region);
    let senders =
        Vec::from_iter((0..SENDERS).map(|no| behind_nat(&site, &format!("n{no}"), &region)));
    let mut sub = Client::v5("sub");
    sub.connect(far.mqtt);
    sub.subscribe("a/command/#", QoS::AtLeastOnce);
    senders.iter().for_each(|node| routed(node, "a/command/#", &far));
    // It takes nothing meanwhile, as behind a narrow path.
    far.signal("STOP");
    for node in &senders {
        let mut office = Client::v5(&node.name);
        office.connect(node.mqtt);
        for no in 1..=EACH {
            office.publish("a/command/1", &format!("{no:4000}"), QoS::AtLeastOnce);
            // Within the node's Receive Maximum.
            if no % 100 == 0 {
                office.settle();
            }
        }
    }
    far.signal("CONT");
    (0..SENDERS * EACH).for_each(|_| _ = sub.next());
    assert!(!region.log().contains("the stream is full"), "{}", region.log());
}

#[test]
fn security_clients_with_long_names_do_not_end_a_slow_link() {
    let site = Site::new();
    let region = site.mesh_node("region", "regional", &[]).started();
    let rsu = site.mesh_node("rsu", "rsu", &[&region]).started();
    linked(&[&region, &rsu]);
    let mut far = Client::v5("far");
    far.connect(region.mqtt);
    far.subscribe("a/command/#", QoS::AtLeastOnce);
    routed(&rsu, "a/command/#", &region);
    let mut office = Client::v5("office");
    office.connect(rsu.mqtt);
    // It takes nothing meanwhile, as behind a narrow path. A lane holds 8 MB, and these are 18.
    region.signal("STOP");
    for no in 0..300 {
        Raw::connected_as(&rsu, ProtocolVersion::V5, 0, &format!("{no:060000}"));
    }
    office.publish("a/command/1", "stop", QoS::AtLeastOnce);
    office.settle();
    region.signal("CONT");
    assert_eq!(far.next().text(), "stop");
    let log = rsu.log();
    assert!(log.contains("clients connect faster") && !log.contains("the stream is full"), "{log}");
}

/// A node whose address leads nowhere, linked with a regional one.
fn behind_nat(site: &Site, name: &str, region: &Node) -> Node {
    let nowhere = format!("mesh.advertise={}", ports::free());
    let node = site.mesh_node(name, "rsu", &[region]);
    let node = node.with(["mesh.dials_only=true", &nowhere, "handover.linger=1s"]).started();
    linked(&[region, &node]);
    node
}

#[test]
#[ignore = "asserts a duration: make soak"]
fn a_warning_passes_ten_thousand_queued_messages_on_a_narrow_path() {
    let site = Site::new();
    let country = Country::new(&site, 2, []).started();
    let [near, far] = &country.nodes[..] else { panic!("two nodes") };
    let mut all = Client::v5("all");
    all.connect(far.mqtt);
    all.subscribe("log/#", QoS::AtLeastOnce);
    let mut warned = Client::v5("warned");
    warned.connect(far.mqtt);
    warned.subscribe("a/v2x/denm/#", QoS::AtLeastOnce);
    routed(near, "log/#", far);
    routed(near, "a/v2x/denm/#", far);

    country.relay.between(0, 1, Way { bits_per_second: 1_000_000, ..Way::CLEAR });
    let mut reporter = Client::v5("reporter");
    reporter.connect(near.mqtt);
    let payload = "x".repeat(100);
    for _ in 0..100 {
        for _ in 0..100 {
            reporter.publish("log/1", &payload, QoS::AtLeastOnce);
        }
        reporter.settle();
    }
    let mut witness = Client::v5("witness");
    witness.connect(near.mqtt);
    let mut took = Vec::new();
    for number in 0..21 {
        pause(millis(150));
        let began = now();
        witness.publish("a/v2x/denm/1", &number.to_string(), QoS::AtLeastOnce);
        warned.step(SOON);
        assert_eq!(warned.next().text(), number.to_string());
        took.push(began.elapsed());
        witness.settle();
    }
    let waits = |node: &Node| node.metric("verge_custody_messages", "telemetry");
    let waiting = waits(near);
    took.sort();
    println!("{took:?}");
    assert!(took[took.len() / 2] < WARNED_WITHIN, "{took:?}");
    assert!(waiting > 0, "there was always something before them");
}

#[test]
fn more_qos_0_than_a_path_carries_is_dropped_and_counted_and_holds_nothing_up() {
    /// Of a kilobyte: three minutes of the path, and more than a lane holds.
    const COUNT: u64 = 30_000;
    let site = Site::new();
    let country = Country::new(&site, 2, []).started();
    let [near, far] = &country.nodes[..] else { panic!("two nodes") };
    let mut all = Client::v5("all");
    all.connect(far.mqtt);
    all.subscribe("log/#", QoS::AtLeastOnce);
    routed(near, "log/#", far);

    country.relay.between(0, 1, Way { bits_per_second: 1_000_000, ..Way::CLEAR });
    let mut reporter = Client::v5("reporter");
    reporter.connect(near.mqtt);
    (0..COUNT).for_each(|no| reporter.publish("log/1", &format!("{no:1000}"), QoS::AtMostOnce));
    reporter.publish("log/1", "kept", QoS::AtLeastOnce);
    reporter.settle();
    let (began, mut came) = (now(), Vec::new());
    while let Ok(number) = all.next().text().trim().parse::<u64>() {
        came.push(number);
        assert!(began.elapsed() < SOON, "{} have come", came.len());
    }
    println!("{} came, and what followed them after {:?}", came.len(), began.elapsed());
    let dropped = |node: &Node| node.metric("verge_messages_dropped_qos0_total", "");
    until("the others are counted", || {
        // Messages of different QoS need not keep their order.
        all.work(millis(10));
        came.extend(std::iter::from_fn(|| all.take()?.text().trim().parse::<u64>().ok()));
        came.len() as u64 + dropped(near) + dropped(far) == COUNT
    });
    assert!(came.is_sorted());
    println!("{} came in all, and the far node dropped {}", came.len(), dropped(far));
    assert!(near.metric("verge_messages_dropped_qos0_total", "link_full") > 0);
    assert!(!near.log().contains("link down"), "{}", near.log());
}

#[test]
#[ignore = "asserts a duration: make soak"]
fn what_waited_on_both_sides_of_a_narrow_path_gets_across() {
    const COUNT: usize = 3_000;
    let site = Site::new();
    let country = Country::new(&site, 2, []).started();
    let topic = |to: usize| format!("to/{to}");
    let mut readers = [0, 1].map(|at| {
        let mut reader = Client::v5(&format!("reader-{at}"));
        reader.connect(country.nodes[at].mqtt);
        reader.subscribe(&topic(at), QoS::AtLeastOnce);
        routed(&country.nodes[1 - at], &topic(at), &country.nodes[at]);
        reader
    });
    country.relay.between(0, 1, Way::CUT);
    for at in [0, 1] {
        let mut writer = Client::v5(&format!("writer-{at}"));
        writer.connect(country.nodes[at].mqtt);
        for number in 0..COUNT {
            writer.publish(&topic(1 - at), &format!("{number:100}"), QoS::AtLeastOnce);
            if number % 100 == 99 {
                writer.settle();
            }
        }
    }
    country.relay.between(
        0,
        1,
        Way { bits_per_second: 1_000_000, delay: millis(20), ..Way::CLEAR },
    );
    let began = now();
    for number in 0..COUNT {
        for reader in &mut readers {
            assert_eq!(reader.next().text().trim(), number.to_string());
        }
        assert!(began.elapsed() < ACROSS_WITHIN, "{number} of {COUNT}");
    }
    println!("{COUNT} each way in {:?}", began.elapsed());
}
