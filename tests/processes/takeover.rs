//! A client that leaves and is back at once: what it said on the first connection comes first.

use verge_mqtt_proto::{ProtocolVersion, QoS, ReasonCode};

use crate::bad_input::{Raw, packet, text};
use crate::client::{Client, bytes_of, connect};
use crate::site::Site;

const V4: ProtocolVersion = ProtocolVersion::V4;

/// Its first connection is read late: since it has much to say, or since others have ended before it.
#[test]
fn nothing_is_lost_and_no_will_is_published_of_who_leaves_and_is_back_at_once() {
    let publish = |said: &str| packet(0x30, &[&text("of/data")[..], said.as_bytes()].concat());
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
            let said = (0..messages).flat_map(|number| publish(&number.to_string()));
            first.send(&said.chain(packet(0xe0, &[])).collect::<Vec<_>>());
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
