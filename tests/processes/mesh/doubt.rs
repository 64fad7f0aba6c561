//! QoS 2 messages that a silent node may have completed wait for it, and nothing else does.

use std::io::Write as _;
use std::net::TcpStream;
use std::ops::Range;

use verge_mqtt_proto::{ProtocolVersion, QoS};

use super::country::Country;
use super::relay::Way;
use crate::client::{Client, bytes_of, connect};
use crate::node::{Node, linked, routed};
use crate::site::Site;
use crate::time::{millis, pause, until};

const RELEASED: &str = "verge_handover_doubt_released_messages_total";

/// A regional node and two roadside units.
fn road(site: &Site, settings: [&str; 2]) -> [Node; 3] {
    let region = site.mesh_node("region", "regional", &[]).with(settings).started();
    let [a, b] =
        ["a", "b"].map(|name| site.mesh_node(name, "rsu", &[&region]).with(settings).started());
    linked(&[&region, &a, &b]);
    [region, a, b]
}

fn client(name: &str, node: &Node) -> Client {
    let mut client = Client::v5(name);
    client.connect(node.mqtt);
    client
}

fn publish(client: &mut Client, topic: &str, numbers: Range<u32>) {
    numbers.for_each(|number| client.publish(topic, &number.to_string(), QoS::ExactlyOnce));
}

/// These come, and no more.
fn expect(client: &mut Client, numbers: Range<u32>) {
    numbers.for_each(|number| assert_eq!(client.next().text(), number.to_string()));
    client.work(millis(500));
    assert_eq!(client.take(), None);
}

/// A vehicle whose publications 0 to 9 have reached the office, and which has read no PUBREC for them.
fn unanswered_publisher(region: &Node, at: &Node) -> (Client, Client) {
    let (mut office, mut vehicle) = (client("office", region), client("vehicle", at));
    office.subscribe("reports", QoS::ExactlyOnce);
    routed(at, "reports", region);
    publish(&mut vehicle, "reports", 0..10);
    expect(&mut office, 0..10);
    (office, vehicle)
}

#[test]
fn repeated_publications_wait_for_the_stalled_node_while_new_ones_flow() {
    for copies in ["session.copies=1", "session.copies=2"] {
        let site = Site::new();
        let [region, a, b] = road(&site, [copies, "handover.doubt_max=5m"]);
        let (mut office, mut vehicle) = unanswered_publisher(&region, &a);
        routed(&b, "reports", &region);

        a.signal("STOP");
        assert!(vehicle.connect(b.mqtt));
        publish(&mut vehicle, "reports", 10..20);
        vehicle.work(millis(3_000));
        expect(&mut office, 10..20);
        assert_eq!(vehicle.unacknowledged(), 10, "{copies}");

        a.signal("CONT");
        vehicle.settle();
        expect(&mut office, 0..0);
        assert_eq!(b.metric(RELEASED, ""), 0);
    }
}

#[test]
fn commands_completed_at_a_stalled_node_do_not_come_again_at_the_node_before() {
    let site = Site::new();
    let [region, a, b] = road(&site, ["session.copies=1", "handover.doubt_max=5m"]);
    let (mut operator, mut vehicle) = (client("operator", &region), client("vehicle", &a));
    vehicle.subscribe("commands", QoS::ExactlyOnce);
    assert!(vehicle.connect(b.mqtt));
    routed(&region, "commands", &b);
    // The first node keeps its routes for a while, and finds copies of these when it wakes.
    a.signal("STOP");
    publish(&mut operator, "commands", 0..10);
    operator.settle();
    expect(&mut vehicle, 0..10);
    b.signal("STOP");
    a.signal("CONT");

    assert!(vehicle.connect(a.mqtt));
    pause(millis(500));
    publish(&mut operator, "commands", 10..20);
    operator.settle();
    expect(&mut vehicle, 10..20);
    vehicle.work(millis(2_500));
    b.signal("CONT");
    vehicle.work(millis(1_000));
    expect(&mut vehicle, 0..0);
}

#[test]
fn what_the_limit_releases_is_counted_and_listed() {
    let site = Site::new();
    let [region, mut a, b] = road(&site, ["session.copies=1", "handover.doubt_max=2s"]);
    let (_office, mut vehicle) = unanswered_publisher(&region, &a);
    a.kill();
    assert!(vehicle.connect(b.mqtt));
    vehicle.settle();
    assert_eq!(b.metric(RELEASED, ""), 10);
    let listed = b.ctl(["handovers"]);
    assert!(listed.contains("released in doubt"), "{listed}");
}

#[test]
fn what_the_limit_releases_while_its_client_is_away_is_counted_too() {
    let site = Site::new();
    let [region, mut a, b] = road(&site, ["session.copies=1", "handover.doubt_max=5s"]);
    let (_office, mut vehicle) = unanswered_publisher(&region, &a);
    a.kill();
    assert!(vehicle.connect(b.mqtt));
    vehicle.work(millis(300));
    vehicle.vanish();
    until("the limit has passed", || b.metric(RELEASED, "") == 10);
}

#[test]
fn a_stalled_node_does_not_expire_a_session_that_is_in_use_elsewhere() {
    let site = Site::new();
    let [_region, a, b] = road(&site, ["session.copies=1", "handover.doubt_max=5m"]);
    let (mut operator, mut vehicle) = (client("operator", &a), Client::v5("vehicle"));
    vehicle.session_expiry_secs = 5;
    vehicle.connect(a.mqtt);
    vehicle.subscribe("commands", QoS::ExactlyOnce);
    pause(millis(500));
    vehicle.disconnect();
    publish(&mut operator, "commands", 0..10);
    operator.settle();
    a.signal("STOP");
    assert!(vehicle.connect(b.mqtt));
    vehicle.work(millis(6_000));
    a.signal("CONT");
    expect(&mut vehicle, 0..10);
}

#[test]
fn a_clean_start_that_was_given_up_at_a_stalled_node_ends_no_later_session() {
    let site = Site::new();
    let [region, a, b] = road(&site, ["session.copies=1", "handover.doubt_max=5m"]);
    let (mut operator, mut vehicle) = (client("operator", &region), client("vehicle", &a));
    pause(millis(500));
    a.signal("STOP");
    let retry = bytes_of(&connect("vehicle", ProtocolVersion::V5, true), ProtocolVersion::V5);
    TcpStream::connect(a.mqtt).unwrap().write_all(&retry).unwrap();
    vehicle.clean_start = true;
    vehicle.connect(b.mqtt);
    vehicle.subscribe("commands", QoS::ExactlyOnce);
    routed(&region, "commands", &b);
    a.signal("CONT");
    vehicle.work(millis(2_000));
    publish(&mut operator, "commands", 0..10);
    operator.settle();
    expect(&mut vehicle, 0..10);
}

#[test]
fn a_token_names_a_node_that_nobody_has_heard() {
    for returns in [true, false] {
        let site = Site::new();
        let country = Country::new(&site, 4, []).started();
        let [region, a, b, c] = [0, 1, 2, 3].map(|index| &country.nodes[index]);
        let mut office = client("office", region);
        office.subscribe("reports", QoS::ExactlyOnce);
        [a, b, c].iter().for_each(|node| routed(node, "reports", region));
        // Only a replica of the session can serve it behind a cut.
        let is_replica = |name: &String| {
            client(name, a).disconnect();
            pause(millis(200));
            b.get(&format!("/api/v1/sessions/{name}"))["homes"].to_string().contains(&b.name)
        };
        let name = (0..).map(|number| format!("vehicle-{number}")).find(is_replica).unwrap();
        let mut vehicle = client(&name, a);
        vehicle.returns_token = true;

        country.relay.around(2, Way::CUT);
        assert!(vehicle.connect(b.mqtt));
        publish(&mut vehicle, "reports", 0..5);
        pause(millis(300));
        assert!(vehicle.connect(if returns { a.mqtt } else { c.mqtt }));
        vehicle.work(millis(1_000));
        country.relay.around(2, Way::CLEAR);
        vehicle.settle();
        expect(&mut office, 0..5);
    }
}

#[test]
fn new_messages_flow_after_a_further_move_or_a_restart_while_a_node_is_dead() {
    // A node that has just started does not know who is silent, and waits for the order once.
    for (restarts, hold) in [(false, "handover.hold=1m"), (true, "handover.hold=2s")] {
        let site = Site::new();
        let [mut region, mut a, b] = road(&site, ["session.copies=1", hold]);
        let mut vehicle = client("vehicle", &a);
        vehicle.subscribe("commands", QoS::ExactlyOnce);
        routed(&b, "commands", &a);
        a.kill();
        assert!(vehicle.connect(b.mqtt));
        let mut operator = Client::v5("operator").with_clean_start();
        operator.connect(b.mqtt);
        assert!(vehicle.connect(region.mqtt));
        if restarts {
            region.kill();
            region.start();
            linked(&[&region, &b]);
            assert!(vehicle.connect(region.mqtt));
        }
        routed(&b, "commands", &region);
        pause(millis(1_500));
        publish(&mut operator, "commands", 0..1);
        operator.settle();
        expect(&mut vehicle, 0..1);
    }
}

#[test]
fn a_repeated_publication_too_large_to_hold_gets_through_on_a_slow_path() {
    let site = Site::new();
    let country = Country::new(&site, 2, []).started();
    let (region, rsu) = (&country.nodes[0], &country.nodes[1]);
    let mut vehicle = client("vehicle", rsu);
    country.relay.everywhere(Way { delay: millis(100), ..Way::CLEAR });
    vehicle.vanish();
    vehicle.publish("reports", &"x".repeat(300_000), QoS::ExactlyOnce);
    assert!(vehicle.connect(rsu.mqtt));
    vehicle.settle();
    assert_eq!((vehicle.farewell, region.metric(RELEASED, "")), (None, 0));
}
