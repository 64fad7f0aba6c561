//! A client that leaves and is back at once: what it said on the first connection comes first.

use verge_mqtt_proto::{ProtocolVersion, QoS, ReasonCode};

use crate::bad_input::{Raw, packet, text};
use crate::client::{Client, bytes_of, connect};
use crate::node::{linked, routed};
use crate::site::Site;
use crate::time::{millis, pause};

const V4: ProtocolVersion = ProtocolVersion::V4;

fn publish(said: &str) -> Vec<u8> {
    packet(0x30, &[&text("of/data")[..], said.as_bytes()].concat())
}

/// The numbers below `count`, and DISCONNECT.
fn last_words(count: usize) -> Vec<u8> {
    let said = (0..count).flat_map(|number| publish(&number.to_string()));
    said.chain(packet(0xe0, &[])).collect()
}

/// Its first connection is read late: since it has much to say, or since others have ended before it.
#[test]
fn nothing_is_lost_and_no_will_is_published_of_who_leaves_and_is_back_at_once() {
    let with_will = [&text("MQTT")[..], &[4, 6, 0, 0], &text("quick"), &text("of/will"), &text("")];
    for shards in ["node.shards=1", "node.shards=2"] {
        let site = Site::new();
        let node = site.node("patient").with([shards]).started();
        let mut watcher = Client::v5("watcher");
        watcher.connect(node.mqtt);
        watcher.subscribe("of/+", QoS::AtMostOnce);
        for (messages, others) in [(2_000, 0), (1, 300)] {
            let other = |number| Raw::connected_as(&node, V4, 0, &format!("other-{number}"));
            let (mut first, mut second) = (Raw::open(&node), Raw::open(&node));
            let others: Vec<_> = (0..others).map(other).collect();
            first.send(&packet(0x10, &with_will.concat()));
            assert_eq!(first.connack(V4).0, ReasonCode::Success);

            node.signal("STOP");
            drop(others);
            first.send(&last_words(messages));
            drop(first);
            let again = bytes_of(&connect("quick", V4, true), V4);
            second.send(&[again, publish("back")].concat());
            node.signal("CONT");

            for number in 0..messages {
                assert_eq!(watcher.next().text(), number.to_string(), "{shards}");
            }
            assert_eq!(watcher.next().text(), "back", "{shards}");
        }
    }
}

/// The node that it left is stopped for a moment, and then hears of the other connection while it reads the first.
#[test]
fn nothing_is_lost_of_who_leaves_and_is_at_another_node_at_once() {
    const MESSAGES: usize = 4_000;
    let site = Site::new();
    let there = site.mesh_node("there", "regional", &[]).started();
    let here = site.mesh_node("here", "rsu", &[&there]).started();
    linked(&[&here, &there]);
    let mut watcher = Client::v5("watcher");
    watcher.connect(here.mqtt);
    watcher.subscribe("of/+", QoS::AtMostOnce);
    routed(&there, "of/+", &here);
    for (was_clean, is_clean) in [(false, false), (false, true), (true, true), (true, false)] {
        let id = format!("quick-{was_clean}-{is_clean}");
        let (mut first, mut second) = (Raw::open(&here), Raw::open(&there));
        first.send(&bytes_of(&connect(&id, V4, was_clean), V4));
        assert_eq!(first.connack(V4).0, ReasonCode::Success);
        // Its homes hear of it.
        pause(millis(200));

        here.signal("STOP");
        first.send(&last_words(MESSAGES));
        second.send(&bytes_of(&connect(&id, V4, is_clean), V4));
        pause(millis(200));
        here.signal("CONT");

        assert_eq!(second.connack(V4), (ReasonCode::Success, !was_clean && !is_clean));
        for number in 0..MESSAGES {
            assert_eq!(watcher.next().text(), number.to_string(), "{id}");
        }
    }
}
