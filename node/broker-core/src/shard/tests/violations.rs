//! Malformed filters and misplaced acknowledgements, in each protocol version.

use verge_mqtt_proto::topic::TOPIC_LEVELS_MAX;
use verge_mqtt_proto::{AckKind, ProtocolVersion, ReasonCode};

use super::bed::Bed;
use super::client::{Client, Who, post, v4, v5, want};

const BEFORE_V5: [ProtocolVersion; 2] = [ProtocolVersion::V3, ProtocolVersion::V4];
const MALFORMED: [&str; 7] = ["", "a#", "a+", "+a/b", "#/a", "a/#/b", "$share/g/a#"];

/// The packet id of a session's first delivery.
const ID: u16 = 16_385;

/// How far a delivery has come.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Awaits {
    Puback,
    Pubrec,
    Pubcomp,
}

/// Every acknowledgement that cannot answer a delivery.
const MISMATCHES: [(Awaits, AckKind); 5] = [
    (Awaits::Puback, AckKind::Pubrec),
    (Awaits::Puback, AckKind::Pubcomp),
    (Awaits::Pubrec, AckKind::Puback),
    (Awaits::Pubrec, AckKind::Pubcomp),
    (Awaits::Pubcomp, AckKind::Puback),
];

#[test]
fn a_malformed_filter_closes_the_connection_before_5_0_and_its_packet_has_no_effect() {
    // [3.1.1 MQTT-4.8.0-1]
    for version in BEFORE_V5 {
        for bad in MALFORMED {
            // Alone, after a good filter, and after more than are handled in one turn.
            for good in [0, 1, 300] {
                for subscribes in [true, false] {
                    let (mut bed, client) = subscribed(&who(version, true));
                    let mut filters = vec![if subscribes { "other" } else { "t" }; good];
                    filters.push(bad);
                    let packet = match subscribes {
                        true => client.subscribe_all(2, &filters, want("", 1)),
                        false => client.unsubscribe_all(2, &filters),
                    };
                    bed.send(client, packet);
                    let case = format!("{version:?} {bad:?} after {good}, {subscribes}");
                    assert_eq!(bed.got(client), ["closed"], "{case}");
                    assert_eq!(bed.shared.router.subscription_count(), 1, "{case}");
                }
            }
        }
    }
}

#[test]
fn a_malformed_filter_is_refused_alone_in_5_0() {
    for bad in MALFORMED {
        let (mut bed, client) = subscribed(&v5("sub"));
        bed.send(client, client.subscribe_all(2, &["other", bad], want("", 1)));
        bed.send(client, client.unsubscribe_all(3, &["t", bad]));
        bed.expect(client, &["suback 2 [1, 143]", "unsuback 3 [0, 143]"]);
    }
}

#[test]
fn a_filter_that_breaks_only_this_brokers_rules_is_refused_alone_in_3_1_1() {
    let deep = vec!["a"; TOPIC_LEVELS_MAX + 1].join("/");
    for refused in [deep.as_str(), "$share/g", "$share//a", "$share/+/a"] {
        let (mut bed, client) = subscribed(&v4("sub"));
        bed.send(client, client.subscribe_all(2, &["other", refused], want("", 1)));
        bed.send(client, client.unsubscribe(3, refused));
        bed.expect(client, &["suback 2 [1, 128]", "unsuback 3"]);
    }
}

#[test]
fn the_wrong_kind_of_acknowledgement_closes_the_connection_before_5_0() {
    // [3.1.1 MQTT-4.8.0-1]
    for version in BEFORE_V5 {
        for is_stored in [false, true] {
            for (awaits, kind) in MISMATCHES {
                let (mut bed, client) = in_flight(&who(version, is_stored), awaits);
                bed.send(client, client.ack(kind, ID));
                let case = format!("{version:?} {kind:?} for {awaits:?}, stored: {is_stored}");
                assert_eq!(bed.got(client), ["closed"], "{case}");
                assert_eq!(bed.held(), u64::from(is_stored), "{case}");
            }
        }
    }
}

#[test]
fn the_wrong_kind_of_acknowledgement_completes_nothing_in_5_0() {
    for is_stored in [false, true] {
        for (awaits, kind) in MISMATCHES {
            let (mut bed, client) = in_flight(&who(ProtocolVersion::V5, is_stored), awaits);
            bed.send(client, client.ack(kind, ID));
            let answer: &[&str] = match kind == AckKind::Pubrec {
                true => &["pubrel 16385 Packet Identifier not found"],
                false => &[],
            };
            bed.expect(client, answer);
            assert_eq!(bed.held(), 1, "{kind:?} for {awaits:?}, stored: {is_stored}");
        }
    }
}

#[test]
fn an_unknown_packet_id_and_a_repeated_pubrec_are_tolerated_before_5_0() {
    for version in BEFORE_V5 {
        for is_stored in [false, true] {
            let (mut bed, client) = in_flight(&who(version, is_stored), Awaits::Pubcomp);
            for kind in [AckKind::Puback, AckKind::Pubrec, AckKind::Pubcomp] {
                bed.send(client, client.ack(kind, 7));
            }
            bed.send(client, client.ack(AckKind::Pubrec, ID));
            bed.expect(client, &["pubrel 7", "pubrel 16385"]);
            for _ in 0..2 {
                bed.send(client, client.ack(AckKind::Pubcomp, ID));
            }
            bed.expect(client, &[]);
            assert_eq!(bed.held(), 0);
        }
    }
}

#[test]
fn a_failing_pubrec_never_gets_a_pubrel() {
    // [MQTT-4.3.3-4]
    for is_stored in [false, true] {
        for awaits in [Awaits::Puback, Awaits::Pubrec, Awaits::Pubcomp] {
            let (mut bed, client) = in_flight(&who(ProtocolVersion::V5, is_stored), awaits);
            for id in [7, ID, ID] {
                bed.send(client, client.answer(AckKind::Pubrec, id, ReasonCode::UnspecifiedError));
            }
            bed.expect(client, &[]);
            // It ends only the exchange that was waiting for a PUBREC.
            let held = u64::from(awaits != Awaits::Pubrec);
            assert_eq!(bed.held(), held, "{awaits:?}, stored: {is_stored}");
        }
    }
}

fn who(version: ProtocolVersion, is_stored: bool) -> Who {
    let mut who = v5("sub");
    who.version = version;
    if is_stored { who.persistent() } else { who }
}

/// A client that has subscribed to `t`.
fn subscribed(who: &Who) -> (Bed, Client) {
    let mut bed = Bed::new(1);
    let client = bed.connect(who);
    bed.send(client, client.subscribe(1, want("t", 2)));
    bed.expect(client, &["connack present=0", "suback 1 [2]"]);
    (bed, client)
}

/// A client with one delivery in flight under [`ID`].
fn in_flight(who: &Who, awaits: Awaits) -> (Bed, Client) {
    let (mut bed, client) = subscribed(who);
    let publisher = bed.connect(&v5("pub"));
    let (message, line) = match awaits {
        Awaits::Puback => (post("t", "m").q1(1), "publish t q1 id=16385 \"m\""),
        Awaits::Pubrec | Awaits::Pubcomp => (post("t", "m").q2(1), "publish t q2 id=16385 \"m\""),
    };
    bed.send(publisher, publisher.publish(message));
    bed.expect(client, &[line]);
    if awaits == Awaits::Pubcomp {
        bed.send(client, client.ack(AckKind::Pubrec, ID));
        bed.expect(client, &["pubrel 16385"]);
    }
    (bed, client)
}
