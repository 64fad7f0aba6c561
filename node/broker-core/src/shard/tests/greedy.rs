//! Clients that ask for more than their share of time or memory: others do not wait for them.

use bytes::BytesMut;
use verge_broker_types::memory::Memory;

use super::bed::Bed;
use super::client::{post, v4, v5, want};

/// Publications to topics that meet many filters of many levels come one by one where they must.
#[test]
fn security_a_search_among_many_filters_leaves_the_turn_to_others() {
    let mut bed = Bed::new(1);
    let client = bed.connect(&v5("c"));
    // All ways of `a` and `+` over 13 levels: 16,384 nodes, and a topic meets each.
    for number in 0..1 << 13_u16 {
        let level = |bit: u16| if number >> bit & 1 == 0 { "a/" } else { "+/" };
        let filter = (0..13).map(level).collect::<String>() + "z";
        bed.send(client, client.subscribe(1, want(filter.leak(), 0)));
    }
    let publisher = bed.connect(&v5("p"));
    bed.got(publisher);
    let mut bytes = BytesMut::new();
    for number in 0..50 {
        let topic = format!("{}x{number}", "a/".repeat(13));
        bytes.extend_from_slice(&publisher.publish(post(topic.leak(), "")));
    }
    let now = bed.clock();
    let shard = &mut bed.shards[0];
    let first = shard.handle_bytes(publisher.conn, &bytes, now);
    assert!(first < bytes.len() / 4, "{first} of {}", bytes.len());
    // Only its own client waits.
    assert!(!shard.wants_bytes(publisher.conn) && shard.wants_bytes(client.conn));
    assert!(!shard.is_turn_full());
    shard.end_turn(now);
    assert!(shard.wants_bytes(publisher.conn));
    // The same topics cost nothing again.
    let all = shard.handle_bytes(publisher.conn, &bytes[..first], now);
    assert_eq!(all, first);
}

#[test]
fn security_a_session_has_few_long_filters() {
    let mut bed = Bed::new(1);
    let client = bed.connect(&v5("c"));
    bed.got(client);
    let long = |number: u32| &*format!("{number}/{}", "x".repeat(60_000)).leak();
    for number in 0..17 {
        bed.send(client, client.subscribe(1, want(long(number), 0)));
    }
    bed.send(client, client.subscribe(2, want(long(17), 0)));
    bed.send(client, client.subscribe(3, want("short", 0)));
    // It is there already.
    bed.send(client, client.subscribe(4, want(long(3), 0)));
    let got = bed.got(client);
    assert_eq!(got[16..], ["suback 1 [0]", "suback 2 [151]", "suback 3 [0]", "suback 4 [0]"]);

    let deep = |number: u32| &*format!("{number}{}", "/".repeat(127)).leak();
    let client = bed.connect(&v4("deep"));
    bed.got(client);
    for number in 0..128 {
        bed.send(client, client.subscribe(1, want(deep(number), 0)));
    }
    bed.send(client, client.subscribe(2, want(deep(128), 0)));
    assert_eq!(bed.got(client)[127..], ["suback 1 [0]", "suback 2 [128]"]);
}

#[test]
fn security_a_node_whose_memory_is_full_serves_who_is_there() {
    let mut bed = Bed::configured(1, |shared| shared.with_memory(Memory::with_max(1_500)));
    let client = bed.connect(&v5("c"));
    let large = bed.connect(&v5("large"));
    bed.send(client, client.subscribe(1, want("a", 0)));
    bed.got(client);
    bed.got(large);
    bed.shared.memory.note(1_001);
    bed.send(client, client.subscribe(2, want("b", 0)));
    bed.send(client, client.subscribe(3, want("a", 0)));
    bed.send(client, client.publish(post("a", "m")));
    bed.expect(client, &["suback 2 [151]", "suback 3 [0]", "publish a \"m\""]);
    let late = bed.connect(&v5("late"));
    assert_eq!(bed.words(late), [Some("the node is busy; try again, or another node".to_owned())]);
    // Who sends half of something large is not waited for.
    let packet = large.publish(post("a", "x".repeat(60_000).leak()));
    bed.send(large, packet[..30_000].into());
    bed.expect(large, &[]);
    bed.send(large, packet[30_000..40_000].into());
    bed.expect(large, &["disconnect Quota exceeded", "closed"]);
    bed.shared.memory.note(900);
    let late = bed.connect(&v5("late"));
    bed.expect(late, &["connack present=0"]);
}
