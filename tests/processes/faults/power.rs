//! A roadside unit that promises `buffered` loses its power, and with it what it had told others already
//! (docs/operate/storage.md).

use std::ops::Range;

use verge_mqtt_proto::QoS;

use super::shim::Faults;
use crate::client::Client;
use crate::node::{Node, linked, routed};
use crate::programs::output_of;
use crate::site::Site;
use crate::time::until;

const RULES: &str = "[[topics]]\nfilter = \"cmd/#\"\npromise = \"synced\"\n";

/// A node of a mesh in which commands are worth an fsync; not started.
fn unit(site: &Site, name: &str, join: &[&Node]) -> Node {
    let mut node =
        site.mesh_node(name, "rsu", join).with(["uplink.select=v2x/#", "handover.linger=1s"]);
    node.args(["--config", &site.configure(name, RULES)]);
    node
}

fn publish(at: &Node, topic: &str, numbers: Range<u32>) {
    let mut client = Client::v5("publisher").with_clean_start();
    client.connect(at.mqtt);
    for number in numbers {
        client.publish(topic, &number.to_string(), QoS::AtLeastOnce);
        client.settle();
    }
}

fn gets(client: &mut Client, numbers: Range<u32>) {
    for number in numbers {
        assert_eq!(client.next().text(), number.to_string());
    }
}

#[test]
fn what_is_published_afterwards_reaches_other_nodes() {
    let site = Site::new();
    let b = unit(&site, "b", &[]).started();
    let (a, faults) = Faults::of(&site, unit(&site, "a", &[&b]));
    let mut a = a.started();
    let mut listener = Client::v5("listener");
    listener.connect(b.mqtt);
    listener.subscribe("seen/#", QoS::AtLeastOnce);
    // Fewer than were lost, and then more.
    for numbers in [0..100, 100..120, 120..400] {
        linked(&[&a, &b]);
        routed(&a, "seen/#", &b);
        publish(&a, "seen/a", numbers.clone());
        gets(&mut listener, numbers);
        assert!(faults.cut_power(&mut a) > 0);
        a.start();
    }
    until("it is said", || a.log().contains("the log for this peer has a gap"));
    assert!(!a.log().contains("older copy"), "{}", a.log());
}

#[test]
fn the_cloud_tier_gets_what_is_published_afterwards() {
    let site = Site::new();
    let (a, faults) = Faults::of(&site, unit(&site, "a", &[]));
    let mut a = a.started();
    let _cloud = site.cloud("cloud", &[&a]).with(["lake.commit_interval=200ms"]).started();
    for numbers in [0..100, 100..120, 120..400] {
        publish(&a, "v2x/a", numbers);
        until("the outbox is empty", || a.get("/api/v1/ledger")["uplink"]["pending"] == 0);
        faults.cut_power(&mut a);
        a.start();
    }
    let lake = site.lake().display().to_string();
    let sql = "SELECT count(*), count(DISTINCT payload), max(seq) FROM messages";
    let said = output_of(&mut site.verge_cloud(["query", sql, "--lake", &lake, "--format", "csv"]));
    assert_eq!(said.lines().nth(1), Some("400,400,400"), "{said}");
}

#[test]
fn the_cloud_tier_keeps_what_it_acknowledged_when_its_own_power_fails() {
    let site = Site::new();
    let a = unit(&site, "a", &[]).with(["uplink.linger=1ms"]).started();
    let cloud = site.cloud("cloud", &[&a]).with(["lake.commit_interval=1ms"]);
    let (cloud, faults) = Faults::below(site.lake(), &site, cloud);
    let mut cloud = cloud.started();
    let mut published = 0;
    let mut commit = || {
        publish(&a, "v2x/a", published..published + 1);
        published += 1;
        until("the outbox is empty", || a.get("/api/v1/ledger")["uplink"]["pending"] == 0);
    };
    // Soon after the table was made, and soon after its log was summed up.
    for file in ["00000000000000000001.json", "_last_checkpoint"] {
        while !site.lake().join("messages/_delta_log").join(file).exists() {
            commit();
        }
        commit();
        let emptied = faults.cut_power_of_files(&mut cloud);
        assert!(emptied.is_empty(), "{emptied:?}");
        cloud.start();
    }
    commit();
    let lake = site.lake().display().to_string();
    let sql = "SELECT count(*), count(DISTINCT payload) FROM messages";
    let said = output_of(&mut site.verge_cloud(["query", sql, "--lake", &lake, "--format", "csv"]));
    assert_eq!(said.lines().nth(1), Some(&*format!("{published},{published}")), "{said}");
}

#[test]
fn what_is_promised_synced_stays_so_wherever_it_goes() {
    let site = Site::new();
    let b = unit(&site, "b", &[]).started();
    let (a, faults) = Faults::of(&site, unit(&site, "a", &[&b]));
    let mut a = a.started();
    linked(&[&a, &b]);
    let mut vehicle = Client::v5("vehicle");
    vehicle.connect(b.mqtt);
    vehicle.subscribe("cmd/vehicle", QoS::AtLeastOnce);
    vehicle.disconnect();

    // It moves with its session.
    publish(&b, "cmd/vehicle", 0..10);
    b.ctl(["drain", "--stay"]);
    until("the old node has nothing of it", || b.list("sessions").is_empty());
    b.ctl(["drain", "--undo"]);
    faults.cut_power(&mut a);
    a.start();

    // It is forwarded.
    linked(&[&a, &b]);
    routed(&b, "cmd/vehicle", &a);
    publish(&b, "cmd/vehicle", 10..20);
    until("custody is taken", || b.metric("verge_custody_messages", "") == 0);
    faults.cut_power(&mut a);
    a.start();

    assert!(vehicle.connect(a.mqtt));
    gets(&mut vehicle, 0..20);
}

#[test]
fn a_subscription_to_what_is_promised_synced_stays_with_its_session() {
    let site = Site::new();
    let (a, faults) = Faults::of(&site, unit(&site, "a", &[]));
    let mut a = a.started();
    let [mut vehicle, mut other] =
        [("vehicle", "+/vehicle"), ("other", "seen/#")].map(|(id, filter)| {
            let mut client = Client::v5(id);
            client.connect(a.mqtt);
            client.subscribe(filter, QoS::AtLeastOnce);
            client.disconnect();
            client
        });
    faults.cut_power(&mut a);
    a.start();
    publish(&a, "cmd/vehicle", 0..3);
    assert!(vehicle.connect(a.mqtt));
    gets(&mut vehicle, 0..3);
    assert!(!other.connect(a.mqtt), "its session was not worth an fsync");
}

#[test]
fn the_route_of_a_synced_topic_survives() {
    let site = Site::new();
    let mut b = unit(&site, "b", &[]).started();
    let (a, faults) = Faults::of(&site, unit(&site, "a", &[&b]));
    let mut a = a.started();
    linked(&[&a, &b]);
    let mut car = Client::v5("car");
    car.connect(b.mqtt);
    car.subscribe("cmd/car", QoS::AtLeastOnce);
    routed(&a, "cmd/car", &b);
    crate::time::pause(crate::time::millis(1_000));
    car.vanish();
    b.kill();
    faults.cut_power(&mut a);
    a.start();
    publish(&a, "cmd/car", 0..3);
    assert_eq!(a.metric("verge_custody_held", "forward_log_messages"), 3);
    b.start();
    car.connect(b.mqtt);
    gets(&mut car, 0..3);
}
