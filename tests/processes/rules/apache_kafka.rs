//! The long tests of the Kafka sink and source: three brokers, and an old progress topic.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use rdkafka::consumer::{BaseConsumer, Consumer as _};
use rdkafka::{ClientConfig, Message as _, Offset, TopicPartitionList};
use serde_json::{Value, json};

use super::contract::{Kind, kills, publish_during};
use super::failover::{holder, started, writes};
use super::kafka::{cluster, create_topic, python, sink_of, with_topic};
use super::{connected, send};
use crate::background::beside;
use crate::servers::Server;
use crate::site::Site;
use crate::time::{millis, pause, until};

/// Collects the numbers of the committed records of `t`, as they appear.
fn consume(brokers: &[String], numbers: &Mutex<Vec<u64>>, is_over: &AtomicBool) {
    let mut config = ClientConfig::new();
    config.set("bootstrap.servers", brokers.join(",")).set("group.id", "live");
    let consumer: BaseConsumer = config
        .set("isolation.level", "read_committed")
        .set("enable.auto.commit", "false")
        .create()
        .unwrap();
    let mut partition = TopicPartitionList::new();
    partition.add_partition_offset("t", 0, Offset::Beginning).unwrap();
    consumer.assign(&partition).unwrap();
    while !is_over.load(Ordering::Acquire) {
        if let Some(Ok(record)) = consumer.poll(millis(100)) {
            let row: Value = serde_json::from_slice(record.payload().unwrap()).unwrap();
            numbers.lock().unwrap().push(row["n"].as_u64().unwrap());
        }
    }
}

#[test]
#[ignore = "long: make interop"]
fn a_progress_topic_of_millions_of_records_is_read_over_several_attempts() {
    let (site, subject) = (Site::new(), sink_of(with_topic(), &[]));
    // As an earlier release made it: with segments so large that nothing is compacted.
    create_topic(
        &subject.server,
        "'verge_progress_out', 1, 1, config={'cleanup.policy': 'compact'}",
    );
    let (node, mut clouds) = started(&site, &subject.config, true);
    let last = publish_during(node.mqtt, 0, || {
        writes(&clouds[holder(&clouds, "sink-out")]);
        clouds.iter_mut().for_each(crate::node::Node::kill);
    });
    python(&subject.server, AGE);
    clouds[0].start();
    let is_written = |_: &u32| {
        pause(millis(1_000));
        clouds[0].metric("verge_sink_lag_rows", "out") == 0
            && clouds[0].metric("verge_sink_rows_total", "out") > 0
    };
    send(&mut connected(&node, "car"), "up", &json!({"n": last + 1}));
    println!("written after {} s", (1..180).find(is_written).expect("the sink starts"));
    subject.has_all_up_to(last + 1);
}

const AGE: &str = "p = k.Producer({**server, 'queue.buffering.max.messages': 0, 'delivery.report.only.error': True})
for n in range(4_000_000): p.produce('verge_progress_out', str(n), f'out/rsu-{n % 200}/0123456789abcdef')
assert p.flush(60) == 0";

#[test]
#[ignore = "long: make interop"]
fn a_record_that_the_broker_rejects_holds_up_no_other() {
    let (site, subject) = (Site::new(), sink_of(Server::apache_kafka(1).remove(0), &[]));
    create_topic(&subject.server, "'t', 1, 1, config={'cleanup.policy': 'compact'}");
    let (node, clouds) = started(&site, &subject.config, true);
    let mut car = connected(&node, "car");
    // After an accepted batch, a rejected one leaves a gap in the producer's sequence numbers.
    send(&mut car, "up", &json!({"n": 1}));
    subject.has_all_up_to(1);
    for key in [json!(2), Value::Null, json!(3), json!(4)] {
        send(&mut car, "up", &json!({ "n": key }));
    }
    subject.has_all_up_to(4);
    assert_eq!(clouds[0].list("dead-letters").len(), 1);
}

#[test]
#[ignore = "long: make interop"]
fn a_row_whose_topic_is_missing_holds_up_no_other() {
    let (site, subject) = (Site::new(), sink_of(with_topic(), &[]));
    let (node, clouds) =
        started(&site, &subject.config.replace("topic = 't'", "topic = '${text}'"), true);
    let mut car = connected(&node, "car");
    for (n, topic) in [(1, "t"), (0, "absent"), (0, "no name"), (2, "t")] {
        send(&mut car, "up", &json!({"n": n, "text": topic}));
    }
    subject.has_all_up_to(2);
    assert_eq!(clouds[0].list("dead-letters").len(), 2);
}

#[test]
#[ignore = "long: make interop"]
fn no_row_is_lost_or_doubled_while_brokers_and_cloud_processes_are_killed() {
    let (site, mut others) = (Site::new(), cluster(3));
    let brokers: Vec<_> = others.iter().map(|it| it.addr.to_string()).collect();
    let mut subject = sink_of(others.remove(0), &others);
    let source = format!(
        "{}\n[[sources]]\nname = 'in'\nbrokers = {brokers:?}\ntopics = ['t']\nbridge = 'b'\n[[bridges]]\nname = 'b'",
        subject.config
    );
    let source = super::actions::mosquitto(Kind::Source, &source);
    let (mut node, mut clouds) = started(&site, &source.config, true);
    let (at, live) = (node.mqtt, Mutex::default());
    let kill_in_turn = || {
        for kill in 0..kills() {
            let writer = holder(&clouds, "sink-out");
            match kill % 3 {
                0 => {
                    let broker = others.get_mut(kill / 3 % 3).unwrap_or(&mut subject.server);
                    broker.kill();
                    broker.start_again();
                }
                1 => {
                    clouds[writer].kill();
                    writes(&clouds[1 - writer]);
                    clouds[writer].start();
                }
                _ => {
                    node.kill();
                    node.start();
                }
            }
            pause(millis(8_000));
            writes(&clouds[holder(&clouds, "sink-out")]);
        }
    };
    let mut last = 0;
    beside(
        |is_over: &AtomicBool| consume(&brokers, &live, is_over),
        || {
            last = publish_during(at, 0, kill_in_turn);
            until("the live consumer has the last row", || live.lock().unwrap().contains(&last));
        },
    );
    assert!(live.into_inner().unwrap().into_iter().eq(1..=last));
    subject.has_all_up_to(last);
    source.has_all_up_to(last);
    println!("{} kills, {last} rows", kills());
}
