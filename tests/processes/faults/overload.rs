//! More stored messages than a disk or a subscriber takes at once.

use verge_mqtt_proto::QoS::AtLeastOnce;

use super::shim::Faults;
use crate::client::Client;
use crate::node::Node;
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
fn the_end_of_a_disk_stall_overflows_no_queue() {
    let site = Site::new();
    let (node, faults) = Faults::node(&site, "stalled");
    let queue = ["queue.messages_max=3000", "queue.publisher_hold_max=10s"];
    let node = node.with(["storage.promise=synced"]).with(queue).started();
    let (mut application, mut publishers) = clients(&node);
    faults.slow_syncs(u8::MAX);
    publish(&mut publishers);
    pause(millis(300));
    faults.slow_syncs(0);
    pause(millis(300));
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
