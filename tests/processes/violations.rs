//! Protocol violations of MQTT 3.1.1 clients close the connection [MQTT-4.8.0-1].

use std::io::Read;

use verge_mqtt_proto::{ProtocolVersion, QoS};

use crate::bad_input::{Raw, packet, text};
use crate::client::Client;
use crate::site::Site;

#[test]
fn a_malformed_filter_or_the_wrong_acknowledgement_closes_a_3_1_1_connection() {
    let site = Site::new();
    let node = site.node("strict").started();
    let connect = |id: &str| Raw::connected_as(&node, ProtocolVersion::V4, 0, id);
    let subscribe = |filter: &str| packet(0x82, &[&[0, 1][..], &text(filter), &[1]].concat());
    for filter in ["", "a#", "a+"] {
        let unsubscribe = packet(0xA2, &[&[0, 1][..], &text(filter)].concat());
        for bytes in [subscribe(filter), unsubscribe] {
            let mut raw = connect("filters");
            raw.send(&bytes);
            assert!(raw.last_words().is_empty(), "{bytes:02x?} is answered");
        }
    }

    let mut publisher = Client::v5("publisher");
    publisher.connect(node.mqtt);
    // PUBREC and PUBCOMP, for a delivery at QoS 1.
    for kind in [0x50, 0x70] {
        let mut raw = connect("acks");
        raw.send(&subscribe("t"));
        assert_eq!(read::<5>(&mut raw), [0x90, 3, 0, 1, 1]);
        publisher.publish("t", "m", QoS::AtLeastOnce);
        publisher.settle();
        let [first, .., high, low, _] = read::<8>(&mut raw);
        assert_eq!(first, 0x32);
        raw.send(&packet(kind, &[high, low]));
        assert!(raw.last_words().is_empty(), "{kind:#04x} is answered");
    }
    node.balances();
}

fn read<const N: usize>(raw: &mut Raw) -> [u8; N] {
    let mut bytes = [0; N];
    raw.0.read_exact(&mut bytes).expect("the node sends a packet");
    bytes
}
