//! More stored messages than a disk or a subscriber takes at once.

use verge_mqtt_proto::QoS::{AtLeastOnce, ExactlyOnce};

use super::shim::Faults;
use crate::client::Client;
use crate::node::{Node, routed};
use crate::site::Site;
use crate::time::{millis, pause, until};

const PUBLISHERS: usize = 200;
const EACH: usize = 20;

/// A subscriber and its publishers.
fn clients(node: &Node) -> (Client, Vec<Client>) {
    let connected = |number| {
        let mut client = Client::v5(&format!("client-{number}"));
        client.connect(node.mqtt);
        client
    };
    let mut application = connected(PUBLISHERS);
    application.subscribe("t", AtLeastOnce);
    (application, (0..PUBLISHERS).map(connected).collect())
}

fn publish(publishers: &mut [Client]) {
    for (number, publisher) in publishers.iter_mut().enumerate() {
        (0..EACH).for_each(|_| publisher.publish("t", &number.to_string(), AtLeastOnce));
    }
}

#[test]
fn a_disk_stall_pauses_only_the_publishers_of_a_flooded_session_and_drops_nothing() {
    let site = Site::new();
    let (node, faults) = Faults::node(&site, "stalled");
    let queue = ["node.shards=1", "queue.messages_max=1000", "queue.publisher_hold_max=10s"];
    let node = node.with(["storage.promise=synced"]).with(queue).started();
    let (mut application, mut publishers) = clients(&node);
    let mut other = Client::v5("other");
    other.connect(node.mqtt);
    other.subscribe("other", AtLeastOnce);
    faults.slow_syncs(u8::MAX);
    publish(&mut publishers);
    until("publishers are paused", || node.metric("verge_publishers_held_total", "") > 0);
    other.publish("other", "not paused", AtLeastOnce);
    assert_eq!(other.next().text(), "not paused");
    faults.slow_syncs(0);
    let mut counts = [0; PUBLISHERS];
    for _ in 0..PUBLISHERS * EACH {
        counts[application.next().text().parse::<usize>().unwrap()] += 1;
    }
    assert_eq!(counts, [EACH; PUBLISHERS]);
}

#[test]
fn a_distant_subscriber_with_a_backlog_gets_a_wide_window() {
    let site = Site::new();
    let node = site.node("near").started();
    let (mut application, mut publishers) = clients(&node);
    publish(&mut publishers);
    until("one round trip brings twice the narrow window", || {
        pause(millis(30));
        application.step(millis(1));
        std::iter::from_fn(|| application.take()).count() > 128
    });
}

#[test]
fn a_subscriber_is_not_given_up_while_its_qos_2_messages_wait_for_the_disk() {
    let site = Site::new();
    let (node, faults) = Faults::node(&site, "stalled");
    let queue = ["queue.messages_max=200", "queue.publisher_hold_max=3s"];
    let node = node.with(["storage.promise=synced"]).with(queue).started();
    let (mut application, mut publishers) = clients(&node);
    application.subscribe("t", ExactlyOnce);
    publishers.iter_mut().for_each(|it| it.publish("t", "m", ExactlyOnce));
    until("the queue is half full", || node.metric("verge_slow_subscribers_awaited_total", "") > 0);
    faults.slow_syncs(u8::MAX);
    application.work(millis(3_500));
    faults.slow_syncs(0);
    (0..PUBLISHERS).for_each(|_| assert_eq!(application.next().text(), "m"));
    assert_eq!(node.metric("verge_slow_subscribers_given_up_total", ""), 0);
}

#[test]
fn a_burst_from_another_node_is_kept_for_a_lagging_subscriber_and_does_not_block_the_link() {
    let site = Site::new();
    let queue = ["queue.messages_max=400", "queue.publisher_hold_max=10s"];
    let region = site.mesh_node("region", "regional", &[]).with(queue).started();
    let rsu = site.mesh_node("rsu", "rsu", &[&region]).started();
    let (mut application, mut vehicle) = (Client::v5("application"), Client::v5("vehicle"));
    application.connect(region.mqtt);
    application.subscribe("t", AtLeastOnce);
    routed(&rsu, "t", &region);
    vehicle.connect(rsu.mqtt);
    let texts = Vec::from_iter((0..2_000).map(|number| format!("{number:1000}")));
    for chunk in texts.chunks(EACH) {
        chunk.iter().for_each(|text| vehicle.publish("t", text, AtLeastOnce));
        vehicle.settle();
    }
    until("all is forwarded", || rsu.get("/api/v1/ledger")["waiting"]["forward_messages"] == 0);
    texts.iter().for_each(|text| assert_eq!(application.next().text(), text));
}

#[test]
fn a_disk_that_hangs_is_a_storage_failure_and_its_node_is_replaced_as_backup() {
    let site = Site::new();
    let strict = ["session.copies=2", "session.copies_promise=strict", "storage.promise=synced"];
    let (backup, faults) = Faults::of(&site, site.mesh_node("backup", "regional", &[]));
    let backup = backup.with(strict).started();
    let [a, b] =
        ["a", "b"].map(|name| site.mesh_node(name, "rsu", &[&backup]).with(strict).started());
    crate::node::linked(&[&backup, &a, &b]);
    let mut client = Client::v5("client");
    client.connect(a.mqtt);
    client.subscribe("t", ExactlyOnce);
    client.publish("t", "before", ExactlyOnce);
    client.settle();

    faults.slow_syncs(u8::MAX);
    client.publish("t", "during", ExactlyOnce);
    until("the failure shows", || backup.status("/readyz") == Some(503));
    client.settle();
    faults.slow_syncs(0);
    until("it ends", || backup.status("/readyz") == Some(200));
}
