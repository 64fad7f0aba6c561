//! When the store knows the packet id of a QoS 1 message.

use std::time::Duration;

use verge_mqtt_proto::AckKind;
use verge_storage::StoreRows as _;

use crate::shard::tests::bed::Bed;
use crate::shard::tests::client::{Client, post, v5, want};

#[test]
fn a_packet_id_is_stored_when_its_acknowledgement_is_late() {
    let (mut bed, sub, publisher) = pair();
    bed.send(publisher, publisher.publish(post("t", "late").q1(1)));
    bed.send(publisher, publisher.publish(post("t", "soon").q1(2)));
    bed.got(sub);
    bed.send(sub, sub.ack(AckKind::Puback, 16_386));
    bed.wait(Duration::from_millis(600));
    assert_eq!(marks(&bed), 0);
    bed.send(publisher, publisher.publish(post("t", "later").q1(3)));
    bed.got(sub);
    bed.wait(Duration::from_millis(600));
    assert_eq!(marks(&bed), 1, "the third has its second still");
    let mut bed = bed.crash();
    let sub = bed.connect(&v5("sub").persistent());
    let again = [
        "connack present=1",
        "publish t q1 id=16385 dup \"late\"",
        // It may have come before; of that the node knows nothing any more.
        "publish t q1 id=16386 \"later\"",
    ];
    bed.expect(sub, &again);
    bed.wait(Duration::from_secs(2));
    assert_eq!(marks(&bed), 2);
    bed.send(sub, sub.ack(AckKind::Puback, 16_385));
    bed.send(sub, sub.ack(AckKind::Puback, 16_386));
    assert_eq!((bed.held(), bed.rows(), marks(&bed)), (0, (0, 0), 0));
    bed.wait(Duration::from_secs(2));
    assert_eq!(marks(&bed), 0);
}

#[test]
fn all_packet_ids_are_stored_when_the_connection_is_lost() {
    let (mut bed, sub, publisher) = pair();
    for id in 1..=3 {
        bed.send(publisher, publisher.publish(post("t", "m").q1(id)));
    }
    bed.got(sub);
    bed.send(sub, sub.ack(AckKind::Puback, 16_386));
    assert_eq!(marks(&bed), 0);
    bed.lose(sub);
    assert_eq!(marks(&bed), 2);
    let mut bed = bed.crash();
    let sub = bed.connect(&v5("sub").persistent());
    let again =
        ["connack present=1", "publish t q1 id=16385 dup \"m\"", "publish t q1 id=16387 dup \"m\""];
    bed.expect(sub, &again);
}

fn marks(bed: &Bed) -> usize {
    bed.store.inflight_all().count()
}

fn pair() -> (Bed, Client, Client) {
    let mut bed = Bed::new(1);
    let sub = bed.connect(&v5("sub").persistent());
    bed.send(sub, sub.subscribe(1, want("t", 1)));
    let publisher = bed.connect(&v5("pub"));
    bed.got(sub);
    (bed, sub, publisher)
}
