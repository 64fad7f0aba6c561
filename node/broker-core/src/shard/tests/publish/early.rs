//! Delivery before the commit, and which batches may wait.

use std::time::Duration;

use crate::shard::tests::bed::Bed;
use crate::shard::tests::client::{Client, post, v5, want};

/// Subscribers at every shard, and a publisher whose messages may wait. The disk then stalls.
fn stalled() -> (Bed, [Client; 6], Client) {
    let mut bed = Bed::new(3);
    let all = ["a", "b", "c", "d", "e", "f"].map(|name| bed.connect(&v5(name).persistent()));
    all.iter().for_each(|it| bed.send(*it, it.subscribe(1, want("t", 1))));
    let publisher = bed.connect(&v5("pub"));
    bed.send(publisher, publisher.publish(post("t", "first").q1(9)));
    bed.wait(Duration::from_millis(100));
    all.iter().chain([&publisher]).for_each(|it| drop(bed.got(*it)));
    bed.commits = false;
    (bed, all, publisher)
}

fn may_wait(bed: &Bed) -> Vec<bool> {
    bed.uncommitted.iter().map(|(_, _, batch, _)| batch.may_wait()).collect()
}

#[test]
fn subscribers_of_any_shard_get_a_message_before_its_commit_and_not_again() {
    let (mut bed, all, publisher) = stalled();
    bed.send(publisher, publisher.publish(post("t", "m").q1(1)));
    all.iter().for_each(|it| bed.expect(*it, &["publish t q1 id=16386 \"m\""]));
    bed.expect(publisher, &[]);
    assert_eq!(may_wait(&bed), [true]);
    bed.commit_all();
    bed.expect(publisher, &["puback 1"]);
    all.iter().for_each(|it| bed.expect(*it, &[]));
}

#[test]
fn a_message_does_not_pass_one_that_waits_for_its_commit_and_neither_lingers() {
    let (mut bed, all, publisher) = stalled();
    bed.send(publisher, publisher.publish(post("t", "one").q2(1)));
    bed.send(publisher, publisher.publish(post("t", "two").q1(2)));
    all.iter().for_each(|it| bed.expect(*it, &[]));
    assert_eq!(may_wait(&bed), [false, false]);
    bed.commit_all();
    let both = ["publish t q1 id=16386 \"one\"", "publish t q1 id=16387 \"two\""];
    all.iter().for_each(|it| bed.expect(*it, &both));
}

#[test]
fn a_subscriber_that_returns_gets_an_uncommitted_message_after_its_connack() {
    let (mut bed, all, publisher) = stalled();
    all.iter().for_each(|it| bed.lose(*it));
    bed.send(publisher, publisher.publish(post("t", "one").q1(1)));
    let all = ["a", "b", "c", "d", "e", "f"].map(|name| bed.connect(&v5(name).persistent()));
    bed.send(publisher, publisher.publish(post("t", "two").q1(2)));
    bed.commit_all();
    for client in all {
        let got = bed.got(client);
        assert_eq!(
            Vec::from_iter(got.iter().filter_map(|it| it.split('"').nth(1))),
            ["first", "one", "two"]
        );
    }
}

#[test]
fn a_message_from_another_shard_does_not_pass_the_retained_one_of_a_new_subscription() {
    for qos in [0, 1] {
        let (mut bed, all, publisher) = stalled();
        bed.send(publisher, publisher.publish(post("r", "old").q1(1).retain()));
        bed.commit_all();
        all.iter().for_each(|it| bed.send(*it, it.subscribe(2, want("r", qos))));
        bed.send(publisher, publisher.publish(post("r", "new").q1(2)));
        bed.commit_all();
        for client in all {
            let got = bed.got(client);
            let payloads = Vec::from_iter(got.iter().filter_map(|it| it.split('"').nth(1)));
            assert_eq!(payloads, ["old", "new"], "QoS {qos}");
        }
    }
}
