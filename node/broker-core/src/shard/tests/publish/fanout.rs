//! Messages for many who are away.

use verge_mqtt_proto::AckKind;

use crate::mail::{HubMail, Mail};
use crate::shard::tests::bed::Bed;
use crate::shard::tests::client::{post, v5, want};

/// More than are taken on at once, all together.
const AWAY: usize = 300;

/// Clients that all want a topic and are away, in a node that knows of them from its disk.
fn many(shards: u16) -> Bed {
    let mut bed = Bed::new(shards);
    for number in 0..AWAY {
        let sub = bed.connect(&v5(name(number)).persistent());
        bed.send(sub, sub.subscribe(1, want("all", 1)));
        bed.lose(sub);
    }
    bed.crash()
}

fn name(number: usize) -> &'static str {
    number.to_string().leak()
}

fn is_answered(bed: &Bed) -> bool {
    bed.hub.iter().any(|(_, mail)| matches!(mail, HubMail::Barrier))
}

#[test]
fn others_are_served_while_a_message_is_handed_to_many() {
    let mut bed = many(1);
    let (publisher, other) = (bed.connect(&v5("pub")), bed.connect(&v5("other")));
    bed.send(other, other.subscribe(1, want("live", 0)));
    bed.got(other);
    bed.paused = true;
    bed.send(publisher, publisher.publish(post("all", "news").q1(1)));
    let mut turns = 0;
    while bed.turn_once() {
        bed.send(publisher, publisher.publish(post("live", "m")));
        bed.turn_once();
        bed.expect(other, &["publish live \"m\""]);
        turns += 1;
    }
    assert!(turns > 3, "{turns} turns");
    let held = bed.held();
    assert_eq!((held, bed.ledger().balance(held)), (AWAY as u64, 0));
}

#[test]
fn what_another_shard_planned_is_handed_out_too() {
    let mut bed = many(2);
    let publisher = bed.connect(&v5("pub"));
    bed.send(publisher, publisher.publish(post("all", "news").q1(1)));
    let held = bed.held();
    assert_eq!((held, bed.ledger().balance(held)), (AWAY as u64, 0));
    let late = bed.connect(&v5(name(AWAY - 1)).persistent());
    assert!(bed.got(late)[1].contains("\"news\""));
}

#[test]
fn who_comes_before_its_turn_has_all_in_order_and_once() {
    let mut bed = many(1);
    let publisher = bed.connect(&v5("pub"));
    bed.paused = true;
    bed.send(publisher, publisher.publish(post("all", "first").q1(1)));
    bed.turn_once();
    bed.send(publisher, publisher.publish(post("all", "second").q1(2)));
    bed.turn_once();
    assert!(!bed.shards[0].fanout.is_empty());
    let numbers = [0, AWAY / 2, AWAY - 1];
    let subs = numbers.map(|number| bed.connect(&v5(name(number)).persistent()));
    bed.send(publisher, publisher.publish(post("all", "third").q1(3)));
    bed.paused = false;
    bed.settle();
    assert!(bed.shards[0].fanout.is_empty());
    for sub in subs {
        let lines = bed.got(sub);
        let texts: Vec<&str> = lines.iter().filter_map(|line| line.split('"').nth(1)).collect();
        assert_eq!(texts, ["first", "second", "third"]);
        for line in &lines[1..] {
            let id = line.split("id=").nth(1).unwrap().split(' ').next().unwrap();
            bed.send(sub, sub.ack(AckKind::Puback, id.parse().unwrap()));
        }
    }
    let held = bed.held();
    assert_eq!((held, bed.ledger().balance(held)), (3 * (AWAY as u64 - 3), 0));
}

#[test]
fn who_asks_whether_all_is_with_its_sessions_waits_for_them() {
    let mut bed = many(1);
    let publisher = bed.connect(&v5("pub"));
    bed.paused = true;
    bed.send(publisher, publisher.publish(post("all", "news").q1(1)));
    bed.mail(0, Mail::Barrier);
    let mut turns = 0;
    while !is_answered(&bed) {
        bed.turn_once();
        turns += 1;
        assert!(turns < AWAY, "it ends");
    }
    assert_eq!((turns > 3, bed.held()), (true, AWAY as u64));
}
