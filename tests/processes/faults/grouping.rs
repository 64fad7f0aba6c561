//! Delivery before the commit, and commits that messages share, with a disk that stalls or loses power.

use verge_mqtt_proto::QoS::AtLeastOnce;

use super::shim::Faults;
use crate::client::Client;
use crate::node::Node;
use crate::site::Site;
use crate::time::{millis, pause};

const PUBLISHERS: u64 = 20;
const SYNCED: &str = "storage.promise=synced";

fn subscriber(node: &Node, id: &str) -> Client {
    let mut client = Client::v5(id);
    client.connect(node.mqtt);
    client.subscribe("t", AtLeastOnce);
    client
}

/// Publishers that have each sent one message a while ago. A connection's first never waits.
fn publishers(node: &Node, mut after_each: impl FnMut()) -> Vec<Client> {
    let publisher = |number| {
        let mut client = Client::v5(&format!("car-{number}"));
        client.connect(node.mqtt);
        client.publish("t", "first", AtLeastOnce);
        client.settle();
        after_each();
        client
    };
    let all = (0..PUBLISHERS).map(publisher).collect();
    pause(millis(200));
    all
}

fn fsyncs(node: &Node) -> u64 {
    node.metric("verge_storage_fsyncs_total", "")
}

#[test]
fn only_the_acknowledgement_waits_for_a_stalled_disk_at_any_shard() {
    let site = Site::new();
    let (node, faults) = Faults::node(&site, "stalled");
    let node = node.with([SYNCED, "node.shards=4"]).started();
    let mut all = ["a", "b", "c", "d", "e", "f"].map(|id| subscriber(&node, id));
    faults.slow_syncs(u8::MAX);
    for text in ["one", "two"] {
        all[0].publish("t", text, AtLeastOnce);
        all.iter_mut().for_each(|it| assert_eq!(it.next().text(), text));
    }
    all[0].work(millis(100));
    assert_eq!(all[0].unacknowledged(), 2);
    faults.slow_syncs(0);
    all[0].settle();
    all[0].publish("t", "nothing twice", AtLeastOnce);
    all.iter_mut().for_each(|it| assert_eq!(it.next().text(), "nothing twice"));
}

#[test]
fn a_message_that_is_delivered_while_it_lingers_is_never_written() {
    let site = Site::new();
    let node = site.node("quick").with([SYNCED, "storage.gather=100ms", "node.shards=2"]).started();
    let mut application = subscriber(&node, "application");
    let mut take = || {
        application.next();
        application.work(millis(1));
    };
    let (mut all, before) = (publishers(&node, &mut take), fsyncs(&node));
    for publisher in &mut all {
        publisher.publish("t", "second", AtLeastOnce);
        take();
        publisher.settle();
    }
    assert!(fsyncs(&node) - before < PUBLISHERS / 2);
    node.balances();
}

#[test]
fn messages_share_an_fsync_and_survive_a_power_failure_if_their_subscriber_is_silent() {
    let site = Site::new();
    let (node, faults) = Faults::node(&site, "silent");
    let mut node = node.with([SYNCED, "storage.gather=100ms"]).started();
    let mut application = subscriber(&node, "application");
    let (mut all, before) = (publishers(&node, || ()), fsyncs(&node));
    for publisher in &mut all {
        publisher.publish("t", "second", AtLeastOnce);
        pause(millis(2));
    }
    all.iter_mut().for_each(Client::settle);
    assert!((1..PUBLISHERS / 2).contains(&(fsyncs(&node) - before)));
    faults.cut_power(&mut node);
    node.start();
    application.connect(node.mqtt);
    for text in ["first", "second"] {
        (0..PUBLISHERS).for_each(|_| assert_eq!(application.next().text(), text));
    }
}
