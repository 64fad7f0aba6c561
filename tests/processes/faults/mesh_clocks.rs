//! A mesh in which one node's wall clock is wrong.

use verge_mqtt_proto::QoS;

use super::shim::Faults;
use crate::client::Client;
use crate::mesh::country::Country;
use crate::node::{Node, linked, routed};
use crate::site::Site;
use crate::time::{millis, pause, until};

const YEAR: i64 = 365 * 24 * 3_600;

/// A regional node, and a roadside unit whose clock can be set.
fn pair(site: &Site) -> (Node, Node, Faults) {
    let region = site.mesh_node("region", "regional", &[]).started();
    let (rsu, faults) = Faults::of(site, site.mesh_node("rsu", "rsu", &[&region]));
    let rsu = rsu.started();
    linked(&[&region, &rsu]);
    (region, rsu, faults)
}

fn client(name: &str, node: &Node) -> Client {
    let mut client = Client::v5(name);
    client.connect(node.mqtt);
    client
}

fn offset_seconds(node: &Node) -> Option<f64> {
    let metrics = node.answer("/metrics").1;
    let sample = metrics.lines().find(|line| line.starts_with("verge_mesh_clock_offset_seconds{"));
    sample?.rsplit(' ').next()?.parse().ok()
}

#[test]
fn expiry_crosses_nodes_as_remaining_time_and_the_offset_is_shown() {
    let site = Site::new();
    let (region, rsu, faults) = pair(&site);
    for offset in [-120, 120, -YEAR] {
        faults.clock(offset);
        for (from, to) in [(&rsu, &region), (&region, &rsu)] {
            let topic = format!("hazard/{offset}/{}", to.name);
            let (mut reader, mut roamer) =
                (client(&topic, to), client(&format!("{topic}/r"), from));
            reader.subscribe(&topic, QoS::AtLeastOnce);
            roamer.subscribe(&topic, QoS::AtLeastOnce);
            roamer.disconnect();
            routed(from, &topic, to);
            let mut writer = client(&format!("{topic}/w"), from);
            writer.publish_expiring(&topic, "ice", 60);
            writer.settle();
            assert_eq!(reader.next().text(), "ice", "forwarded on {topic}");
            assert!(roamer.connect(to.mqtt));
            assert_eq!(roamer.next().text(), "ice", "handed over on {topic}");
        }
        let is_near = |node, wanted: i64| {
            offset_seconds(node).is_some_and(|it| (it - wanted as f64).abs() < 2.0)
        };
        until("both show the offset", || is_near(&region, offset) && is_near(&rsu, -offset));
    }
    assert!(region.log().contains("the peer's clock differs"), "{}", region.log());
}

#[test]
fn a_retained_value_wins_over_one_that_its_node_has_seen() {
    let site = Site::new();
    let (region, rsu, faults) = pair(&site);
    let mut clients = [client("centre", &region), client("sign", &rsu)];
    for client in &mut clients {
        client.subscribe("limit", QoS::AtLeastOnce);
    }
    routed(&region, "limit", &rsu);
    routed(&rsu, "limit", &region);
    for offset in [-3, -YEAR, YEAR, 0] {
        faults.clock(offset);
        for (writer, far) in [(0, &rsu), (1, &region)] {
            let text = format!("{offset} {writer}");
            clients[writer].publish_with("limit", &text, QoS::AtLeastOnce, true);
            clients.iter_mut().for_each(|client| assert_eq!(client.next().text(), text));
            let mut late = Client::v5(&text).with_clean_start();
            late.connect(far.mqtt);
            late.subscribe("limit", QoS::AtLeastOnce);
            assert_eq!(late.next().text(), text);
        }
    }
}

#[test]
fn a_unit_that_boots_in_1970_serves_its_clients_and_joins_when_the_time_is_set() {
    let site = Site::new();
    // Its nodes have certificates of their own, which a development node issues itself.
    let country = Country::new(&site, 2, []);
    let region = country.node(0).started();
    let (rsu, faults) = Faults::of(&site, country.node(1));
    let since_1970 = std::time::UNIX_EPOCH.elapsed().unwrap().as_secs();
    faults.clock(10 - since_1970.cast_signed());
    let rsu = rsu.started();
    let mut vehicle = client("vehicle", &rsu);
    vehicle.subscribe("sign", QoS::ExactlyOnce);
    vehicle.publish_with("sign", "local", QoS::ExactlyOnce, true);
    assert_eq!(vehicle.next().text(), "local");

    faults.clock(0);
    linked(&[&region, &rsu]);
    routed(&region, "sign", &rsu);
    let mut centre = client("centre", &region);
    centre.publish_with("sign", "far", QoS::AtLeastOnce, true);
    assert_eq!(vehicle.next().text(), "far");
}

#[test]
fn a_step_forward_expires_neither_queues_nor_backlog_nor_retained_values() {
    let site = Site::new();
    let (region, rsu, faults) = pair(&site);
    let [mut far, mut near] = [("far", &region), ("near", &rsu)].map(|(name, node)| {
        let mut reader = client(name, node);
        reader.subscribe("hazard", QoS::AtLeastOnce);
        reader.disconnect();
        reader
    });
    routed(&rsu, "hazard", &region);
    let mut writer = client("writer", &rsu);
    let mut region = region;
    region.kill();
    faults.clock(-YEAR);
    writer.publish_expiring("hazard", "brief", 1);
    writer.message_expiry_secs = Some(600);
    writer.publish_with("hazard", "ice", QoS::AtLeastOnce, true);
    writer.settle();
    pause(millis(1_500));
    faults.clock(0);
    pause(millis(1_500));
    region.start();
    linked(&[&region, &rsu]);

    assert!(near.connect(rsu.mqtt) && far.connect(region.mqtt));
    let mut late = client("late", &rsu);
    late.subscribe("hazard", QoS::AtLeastOnce);
    for reader in [&mut near, &mut far, &mut late] {
        assert_eq!(reader.next().text(), "ice", "{}", reader.id());
    }
}

#[test]
fn a_session_that_left_in_1970_outlasts_the_correction_and_a_restart() {
    for restarts_first in [false, true] {
        let site = Site::new();
        let (node, faults) = Faults::node(&site, "rsu");
        let mut node = node.started();
        faults.clock(1_000 - std::time::UNIX_EPOCH.elapsed().unwrap().as_secs().cast_signed());
        let mut vehicle = client("vehicle", &node);
        vehicle.subscribe("commands", QoS::AtLeastOnce);
        vehicle.disconnect();
        pause(millis(300));
        if restarts_first {
            node.kill();
        }
        faults.clock(0);
        if !restarts_first {
            node.kill();
        }
        node.start();
        assert!(vehicle.connect(node.mqtt), "{restarts_first}");
    }
}

#[test]
fn a_unit_that_boots_with_its_clock_ahead_expires_nothing_by_it() {
    let site = Site::new();
    let (mut region, mut rsu, faults) = pair(&site);
    let (mut car, mut writer) = (client("car", &rsu), client("writer", &rsu));
    car.subscribe("command", QoS::AtLeastOnce);
    car.disconnect();
    writer.publish_expiring("command", "update", 600);
    writer.publish("$delayed/3600/command", "too early", QoS::AtLeastOnce);
    writer.settle();
    rsu.kill();
    region.kill();
    faults.clock(2 * 3_600);
    rsu.start();
    pause(millis(1_500));
    region.start();
    until("the unit knows the other clock", || offset_seconds(&rsu).is_some());
    pause(millis(7_000));
    assert!(car.connect(rsu.mqtt));
    assert_eq!(car.next().text(), "update");
    assert_eq!(rsu.list("delayed").len(), 1);
}

#[test]
fn a_unit_that_boots_days_ahead_expires_nothing_of_any_kind() {
    let site = Site::new();
    let issuers = ["settings.issuers=region"];
    // A development node would issue its certificate by the wrong clock.
    let country = Country::new(&site, 2, []);
    let mut region = country.node(0).with(issuers).started();
    let (rsu, faults) = Faults::of(&site, country.node(1).with(issuers));
    let mut rsu = rsu.started();
    linked(&[&region, &rsu]);
    let (mut office, mut car) = (client("office", &region), client("car", &rsu));
    office.subscribe("report", QoS::AtLeastOnce);
    car.subscribe("command", QoS::AtLeastOnce);
    car.disconnect();
    region.post("/api/v1/queues", &serde_json::json!({"name": "work", "topic_filter": "job"}));
    until("the unit has the queue", || rsu.list("queues").len() == 1);
    routed(&rsu, "report", &region);
    region.kill();
    for (topic, retain) in [("report", false), ("command", false), ("job", false), ("sign", true)] {
        let message = serde_json::json!({
            "topic": topic, "payload": topic, "qos": 1, "retain": retain,
            "properties": {"message_expiry_interval": 3_600},
        });
        rsu.post("/api/v1/publish", &message);
    }
    rsu.kill();
    faults.clock(YEAR / 100);
    rsu.start();
    car.connect(rsu.mqtt);
    car.work(millis(1_500));
    region.start();
    office.connect(region.mqtt);
    assert_eq!([car.next().text(), office.next().text()], ["command", "report"]);
    car.subscribe("sign", QoS::AtLeastOnce);
    office.subscribe("$queue/work", QoS::AtLeastOnce);
    assert_eq!([car.next().text(), office.next().text()], ["sign", "job"]);
}
