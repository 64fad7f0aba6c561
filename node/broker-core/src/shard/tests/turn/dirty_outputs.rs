//! The driver is told which outputs should go first.

use bytes::BytesMut;
use verge_model::Class;
use verge_mqtt_proto::{AckKind, TopicFilter};

use crate::mail::Mail;
use crate::shard::api::Flow::{self, Broadcast, Bulk, Sparse};
use crate::shard::api::Output;
use crate::shard::tests::bed::Bed;
use crate::shard::tests::client::{Client, post, v5, want};
use crate::shared::NodeShared;
use crate::topic_policy::{TopicRule, TopicRules};

/// Topics, and how many want each.
const WANTED: [(&str, usize); 3] = [("all", 300), ("around", 40), ("one", 2)];

/// With these subscribers, and a publisher for each topic.
fn crowded(shards: u16, are_stored: bool) -> (Bed, [Client; 3]) {
    let mut bed = Bed::new(shards);
    for (topic, count) in WANTED {
        for number in 0..count {
            let who = v5(format!("{topic}-{number}").leak());
            let client = bed.connect(&if are_stored { who.persistent() } else { who });
            bed.send(client, client.subscribe(1, want(topic, 1)));
        }
    }
    let publishers = WANTED.map(|(topic, _)| bed.connect(&v5(topic)));
    (bed, publishers)
}

/// Takes packets at the first shard; its commits come back, and its mail arrives as one.
fn take(bed: &mut Bed, said: &[(Client, BytesMut)]) {
    let now = bed.clock();
    for (client, bytes) in said {
        assert_eq!(bed.shards[0].handle_bytes(client.conn, bytes, now), bytes.len());
        if bed.shards[0].is_turn_full() {
            bed.shards[0].end_turn(now);
        }
    }
    bed.shards[0].end_turn(now);
    let mut mailed = Vec::new();
    while let Some(output) = bed.shards[0].poll_output() {
        if let Output::Commit { ticket, .. } = output {
            bed.shards[0].handle_commit(ticket, Ok(()), now);
        } else if let Output::Mail { mail: Mail::Deliver(more), .. } = output {
            mailed.extend(more);
        }
    }
    if let Some(other) = bed.shards.get_mut(1) {
        other.handle_mail(Mail::Deliver(mailed), now);
    }
}

/// After that, for each shard, the flows of outputs that follow each other, and how many they are.
fn flows(bed: &mut Bed, said: &[(Client, BytesMut)]) -> Vec<Vec<(Flow, usize)>> {
    take(bed, said);
    let runs = bed.shards.iter_mut().map(|shard| {
        let flows: Vec<_> = std::iter::from_fn(|| shard.poll_dirty()).map(|it| it.1.flow).collect();
        flows.chunk_by(Flow::eq).map(|run| (run[0], run.len())).collect()
    });
    runs.collect()
}

#[test]
fn each_publisher_of_a_turn_has_a_flow_of_its_own() {
    let (mut bed, publishers) = crowded(1, false);
    let said =
        [0, 2, 1].map(|at| (publishers[at], publishers[at].publish(post(WANTED[at].0, "m"))));
    assert_eq!(flows(&mut bed, &said), [[(Broadcast, 300), (Sparse, 2), (Bulk, 40)]]);
}

#[test]
fn so_has_each_message_of_a_commit() {
    let (mut bed, [all, _, one]) = crowded(1, true);
    let said =
        [(all, "all"), (one, "one")].map(|(it, topic)| (it, it.publish(post(topic, "m").q1(1))));
    let mut runs = flows(&mut bed, &said).remove(0);
    assert_eq!(runs.iter().map(|run| run.1).sum::<usize>(), 304, "with two PUBACKs");
    runs.retain(|run| run.0 != Sparse);
    assert_eq!(runs, [(Broadcast, 300)]);
}

#[test]
fn and_each_message_in_the_mail() {
    let (mut bed, _) = crowded(2, false);
    let some: Vec<_> = (0..20).map(|number| bed.connect(&v5(number.to_string().leak()))).collect();
    let here = some.into_iter().find(|it| bed.shards[0].wants_bytes(it.conn)).unwrap();
    let said = ["all", "around"].map(|topic| (here, here.publish(post(topic, "m"))));
    let there: Vec<_> = flows(&mut bed, &said)[1].iter().map(|run| run.0).collect();
    assert_eq!(there, [Broadcast, Bulk]);
}

#[test]
fn many_packets_for_one_client_are_bulk() {
    let (mut bed, [.., one]) = crowded(1, false);
    for (count, flow) in [(3, Sparse), (4, Bulk), (300, Bulk), (1, Sparse)] {
        let bytes = one.publish(post("one", "m")).repeat(count);
        assert_eq!(flows(&mut bed, &[(one, bytes[..].into())]), [[(flow, 2)]], "{count}");
        bed.read_all();
    }
}

#[test]
fn a_queue_that_is_drained_is_bulk() {
    let mut bed = Bed::new(1);
    let (reader, writer) =
        (bed.connect(&v5("reader").receive_maximum(4)), bed.connect(&v5("writer")));
    bed.send(reader, reader.subscribe(1, want("t", 1)));
    (1..=8).for_each(|id| bed.send(writer, writer.publish(post("t", "m").q1(id))));
    let acks = (16_385..16_385 + 4).flat_map(|id| reader.ack(AckKind::Puback, id)).collect();
    assert_eq!(flows(&mut bed, &[(reader, acks)]), [[(Bulk, 1)]]);
}

#[test]
fn an_output_tells_of_a_warning_whichever_way_that_came() {
    fn setup(mut shared: NodeShared) -> NodeShared {
        let rule = TopicRule::new(TopicFilter::parse("denm").unwrap());
        let rules = vec![TopicRule { class: Some(Class::Safety), ..rule }];
        shared.rules = TopicRules::compile(rules).unwrap();
        shared
    }
    // Passed on by itself and in a burst, at QoS 1, and by way of the store.
    for (qos, count, is_stored) in [(0, 1, false), (0, 9, false), (1, 1, false), (1, 1, true)] {
        let mut bed = Bed::configured(1, setup);
        let [source, plain, streaming] = ["source", "plain", "streaming"]
            .map(|id| bed.connect(&if is_stored { v5(id).persistent() } else { v5(id) }));
        bed.send(plain, plain.subscribe(1, want("+", qos)));
        // No burst goes to a client with streams.
        if count == 1 {
            let data = bed.open_data(streaming, 4);
            bed.send_on(data, streaming.subscribe(1, want("+", qos)));
        }
        for (id, topic) in (1..).zip(["cam", "denm", "denm", "cam"]) {
            let one = if qos == 0 { post(topic, "m") } else { post(topic, "m").q1(id) };
            take(&mut bed, &[(source, source.publish(one).repeat(count)[..].into())]);
            let shard = &mut bed.shards[0];
            let mut told: Vec<_> = std::iter::from_fn(|| shard.poll_dirty()).collect();
            told.extend(std::iter::from_fn(|| shard.poll_dirty_stream()).map(|it| (it.0, it.2)));
            told.retain(|(conn, _)| *conn != source.conn);
            let told: Vec<_> = told.iter().map(|it| it.1.has_warning).collect();
            let subscribers = if count == 1 { 2 } else { 1 };
            assert_eq!(told, vec![topic == "denm"; subscribers], "{qos} {count} {is_stored} {id}");
        }
    }
}

#[test]
fn security_who_publishes_to_a_crowd_has_shorter_pieces_beside_sparse_flows() {
    // The first finds out who gets them, and a burst follows.
    for (beside_sparse, at_once) in [(false, 10), (true, 1 + 2)] {
        let (mut bed, [all, ..]) = crowded(1, false);
        let (now, one) = (bed.clock(), all.publish(post("all", "m")));
        bed.shards[0].set_beside_sparse(beside_sparse);
        assert_eq!(bed.shards[0].handle_bytes(all.conn, &one.repeat(10), now), at_once * one.len());
    }
}
