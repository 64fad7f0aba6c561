//! Units as leaves of a regional node.

use verge_mqtt_proto::QoS::{AtLeastOnce, AtMostOnce};
use verge_mqtt_proto::ReasonCode::{GrantedQos1, QuotaExceeded};

use super::custody::{publish, receive, subscriber};
use crate::client::Client;
use crate::node::{Node, linked};
use crate::noise::noise;
use crate::site::Site;
use crate::time::{millis, pause, until};

/// A regional node and three units.
fn region<const N: usize>(site: &Site, settings: [&str; N]) -> [Node; 4] {
    let start = |name, role, join: &[&Node]| {
        let node = site.mesh_node(name, role, join).with(["retained.pinned_filters=map/#"]);
        node.with(["mesh.topology=leaves", "mesh.neighbours_max=0"]).with(settings).started()
    };
    let r = start("r", "regional", &[]);
    let [a, b, c] = ["a", "b", "c"].map(|name| start(name, "rsu", &[&r]));
    [&a, &b, &c].into_iter().for_each(|unit| linked(&[&r, unit]));
    [r, a, b, c]
}

fn client(id: &str, at: &Node) -> Client {
    let mut client = Client::v5(id);
    client.connect(at.mqtt);
    client
}

#[test]
fn a_handover_ends_while_a_unit_is_off_and_its_backlog_finds_the_session_later() {
    let site = Site::new();
    let [mut r, a, b, mut c] = region(&site, ["handover.linger=1s"]);
    r.terminate();
    let mut vehicle = client("subscriber", &a);
    vehicle.subscribe("t", AtLeastOnce);
    // That unit cannot know of the subscription.
    publish(&c, 0..5);
    c.kill();
    r.start();
    [&a, &b].into_iter().for_each(|unit| linked(&[&r, unit]));
    let holders = || Vec::from_iter(r.list("routes").iter().map(|route| route["node"].clone()));
    until("the route is known", || holders() == ["a"]);
    vehicle.disconnect();
    assert!(vehicle.connect(b.mqtt));
    until("the old segment has closed", || holders() == ["b"]);
    c.start();
    receive(&mut vehicle, 0..5);
    assert!(c.list("routes").is_empty());
}

#[test]
fn an_exclusive_filter_has_one_subscriber_in_the_region() {
    let site = Site::new();
    let [mut r, a, b, c] = region(&site, []);
    let take = |client: &mut Client, filter: &str| {
        client.subscribe(&format!("$exclusive/{filter}"), AtLeastOnce)
    };
    let mut clients = [("r", &r), ("a", &a), ("b", &b), ("c", &c)].map(|(id, at)| client(id, at));
    for round in 0..20 {
        let codes = std::thread::scope(|scope| {
            let racing = clients
                .each_mut()
                .map(|one| scope.spawn(move || take(one, &format!("race/{round}"))));
            racing.map(|thread| thread.join().unwrap())
        });
        assert_eq!(codes.iter().filter(|code| **code == GrantedQos1).count(), 1, "{codes:?}");
    }

    let [_, _, standby, active] = &mut clients;
    assert_eq!([take(active, "orders"), take(standby, "orders")], [GrantedQos1, QuotaExceeded]);
    assert_eq!([take(active, "$local/x"), take(standby, "$local/x")], [GrantedQos1; 2]);
    active.disconnect();
    assert!(active.connect(a.mqtt));
    assert_eq!([take(active, "orders"), take(standby, "orders")], [GrantedQos1, QuotaExceeded]);
    // With a clean start it subscribes anew, while its old node may still have the claim.
    let mut active = Client::v5("c").with_clean_start();
    active.connect(c.mqtt);
    assert_eq!(
        [take(&mut active, "orders"), take(standby, "orders")],
        [GrantedQos1, QuotaExceeded]
    );

    r.signal("STOP");
    assert_eq!(take(standby, "orders"), QuotaExceeded);
    r.kill();
    r.start();
    [&a, &b, &c].into_iter().for_each(|unit| linked(&[&r, unit]));
    assert_eq!(take(standby, "orders"), QuotaExceeded);
    active.unsubscribe(&["$exclusive/orders"]);
    until("the standby takes over", || take(standby, "orders") == GrantedQos1);
}

#[test]
fn a_unit_has_retained_values_only_while_it_subscribes_to_them() {
    let site = Site::new();
    let [r, a, b, c] = region(&site, []);
    let kept = |node: &Node| node.metric("verge_retained_messages", "");
    let mut writer = client("writer", &a);
    for number in 0..600 {
        writer.publish_with(&format!("sign/{number}"), &"x".repeat(100), AtLeastOnce, true);
    }
    writer.settle();
    until("the server has them", || kept(&r) == 600);
    let mut reader = client("reader", &b);
    reader.subscribe("sign/#", AtLeastOnce);
    let values = (0..600).map(|_| reader.next()).filter(|it| it.retain).map(|it| it.topic);
    assert_eq!(std::collections::BTreeSet::from_iter(values).len(), 600);
    reader.unsubscribe(&["sign/#"]);
    reader.publish_with("sign/0", "later", AtLeastOnce, true);
    reader.settle();
    until("each unit keeps its own", || [&a, &b, &c].map(kept) == [599, 1, 0]);
}

#[test]
fn a_unit_keeps_pinned_values_up_to_date_and_they_take_no_room_from_its_own() {
    let site = Site::new();
    let [mut r, a, mut b, mut c] = region(&site, []);
    let kept = |node: &Node| node.metric("verge_retained_messages", "");
    let retain = |client: &mut Client, topic: &str, payload: &str| {
        client.publish_with(topic, payload, AtLeastOnce, true);
        client.settle();
    };
    c.terminate();
    let mut writer = client("writer", &a);
    ["other", "map/1", "map/2", "map/3"].into_iter().for_each(|it| retain(&mut writer, it, "x"));
    until("the pinned ones have come", || kept(&b) == 3);
    retain(&mut client("remover", &r), "map/2", "");
    until("so has the removal", || kept(&b) == 2);
    b.terminate();
    c.args(["--set", "retained.messages_max=2"]);
    c.start();
    until("a unit that was off has them", || kept(&c) == 2);

    let mut reader = client("reader", &c);
    r.kill();
    retain(&mut reader, "phase", "red");
    reader.subscribe("#", AtLeastOnce);
    let topics = std::collections::BTreeSet::from_iter((0..3).map(|_| reader.next().topic));
    assert_eq!(Vec::from_iter(topics), ["map/1", "map/3", "phase"]);
}

#[test]
fn a_subscriber_gets_the_retained_values_that_its_unit_has_no_room_for() {
    let site = Site::new();
    let [r, _a, mut b, _c] = region(&site, []);
    let mut writer = client("writer", &r);
    (0..20)
        .for_each(|number| writer.publish_with(&format!("sign/{number}"), "x", AtLeastOnce, true));
    writer.settle();
    b.terminate();
    b.args(["--set", "retained.messages_max=2"]);
    b.start();
    linked(&[&r, &b]);
    let _readers = ["first", "second"].map(|id| {
        let mut reader = client(id, &b);
        reader.subscribe("sign/#", AtLeastOnce);
        let values = (0..20).map(|_| reader.next()).filter(|it| it.retain).map(|it| it.topic);
        assert_eq!(std::collections::BTreeSet::from_iter(values).len(), 20);
        reader.work(millis(300));
        assert_eq!(reader.take(), None);
        reader
    });
}

#[test]
fn a_unit_serves_no_outdated_copy_of_a_value_that_has_grown_beyond_its_room() {
    let site = Site::new();
    let [r, a, mut b, _c] = region(&site, []);
    b.terminate();
    b.args(["--set", "retained.bytes_max=4KiB"]);
    b.start();
    linked(&[&r, &b]);
    let (mut writer, mut first) = (client("writer", &r), client("first", &b));
    first.subscribe("sign", AtLeastOnce);
    let long = "closed".repeat(1_000);
    for value in ["open", &long] {
        writer.publish_with("sign", value, AtLeastOnce, true);
        writer.settle();
        first.work_until("it has the value", |it| it.has_received(value));
    }
    let mut second = client("second", &b);
    second.subscribe("sign", AtLeastOnce);
    assert_eq!(second.next().text(), long);

    // This unit has never had a copy.
    a.ctl(["delete", "retained", "sign"]);
    until("the value is removed", || r.metric("verge_retained_messages", "") == 0);
}

#[test]
fn unwanted_qos_1_is_counted_at_the_regional_node_and_a_scope_keeps_it_at_its_unit() {
    let site = Site::new();
    let r = site.default_mesh_node("r", "regional", &[]).started();
    let scope = "topics=[{filter='lake/#',scope='node'}]";
    let unit = site.default_mesh_node("unit", "rsu", &[&r]).with([scope]).started();
    let (mut car, mut desk) = (client("car", &unit), client("desk", &r));
    desk.subscribe("wanted", AtLeastOnce);
    let counted = || r.metric("verge_leaves_unwanted_bytes_total", "");
    let mut send = |topic| {
        for topic in [topic, "wanted"] {
            car.publish(topic, &noise(0, 1_000), AtLeastOnce);
            car.settle();
        }
        desk.next();
    };
    until("the unit is a leaf", || {
        send("other");
        counted() > 0
    });
    let before = counted();
    send("lake/1");
    send("other");
    assert_eq!(counted() - before, 1_000);
}

#[test]
fn unwanted_qos_0_stays_at_its_unit_until_another_node_subscribes() {
    let site = Site::new();
    let [_r, a, b, _c] = region(&site, []);
    let (mut station, payload) = (client("station", &a), noise(0, 10_000));
    station.subscribe("cam/#", AtMostOnce);
    let mut number = 0;
    let mut send = || {
        number += 1;
        station.publish(&format!("cam/{number}"), &payload, AtMostOnce);
        station.next();
    };
    let sent = || a.metric("verge_mesh_backhaul_bytes_total", "sent");
    let at_first = sent();
    until("one has gone up", || {
        send();
        sent() > at_first + 10_000
    });
    until("ten cost less than one", || {
        let before = sent();
        (0..10).for_each(|_| send());
        pause(millis(200));
        sent() < before + 10_000
    });
    let mut far = client("far", &b);
    far.subscribe("cam/+", AtMostOnce);
    until("they go up again", || {
        send();
        far.work(millis(20));
        far.take().is_some()
    });
}

#[test]
fn a_unit_refuses_for_a_full_queue_at_another_unit() {
    let site = Site::new();
    let [r, a, b, _c] = region(&site, ["queue.messages_max=5", "queue.policy=reject"]);
    let mut away = subscriber(&b, &r);
    away.disconnect();
    super::custody::is_refused_until_read(&a, &mut away, &b);
}

#[test]
fn an_idle_unit_sleeps() {
    let site = Site::new();
    let [_r, a, ..] = region(&site, []);
    // Polling gives sixty a second, and a busy machine gives none of this kind.
    until("it wakes under ten times a second", || {
        let before = a.wake_ups();
        pause(millis(3_000));
        a.wake_ups().saturating_sub(before) < 30
    });
}

#[test]
fn under_strict_a_publisher_waits_until_a_server_has_its_message() {
    let site = Site::new();
    let [r, a, b, _c] = region(&site, ["session.copies=2", "session.copies_promise=strict"]);
    let mut reader = client("reader", &b);
    reader.subscribe("t", AtLeastOnce);
    let mut writer = Client::v4("writer").with_clean_start();
    writer.connect(a.mqtt);
    writer.publish("t", "0", AtLeastOnce);
    writer.settle();
    r.signal("STOP");
    writer.publish("t", "1", AtLeastOnce);
    writer.work(millis(500));
    assert_eq!(writer.unacknowledged(), 1);
    r.signal("CONT");
    writer.settle();
    receive(&mut reader, 0..2);
}
