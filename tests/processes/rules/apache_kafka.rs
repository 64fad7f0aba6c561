//! The Kafka sink and source against Apache Kafka. `KAFKA_LIBS` names the directory of its jars.

use super::failover::{holder, started, writes};
use super::kafka::{python, sink_of, source_of};
use super::sinks::{contract, kills, publish_during};
use crate::servers::Server;
use crate::site::Site;
use crate::time::{millis, pause};

/// Brokers that have the topic `t`, on all of them.
fn with_topic(count: usize) -> Vec<Server> {
    let brokers = Server::apache_kafka(count);
    let create = format!("[k.admin.NewTopic('t', 1, {count})]");
    python(
        &brokers[0],
        &format!(
            "admin = k.admin.AdminClient(server)\nadmin.create_topics({create})['t'].result()"
        ),
    );
    brokers
}

#[test]
#[ignore = "needs Apache Kafka: make interop"]
fn sink() {
    contract(&Site::new(), sink_of(with_topic(1).remove(0), &[]));
}

#[test]
#[ignore = "needs Apache Kafka: make interop"]
fn source() {
    source_of(&with_topic(1)[0]);
}

#[test]
#[ignore = "needs Apache Kafka: make interop"]
fn no_row_is_lost_or_doubled_while_brokers_and_cloud_processes_are_killed() {
    let (site, mut others) = (Site::new(), with_topic(3));
    let mut subject = sink_of(others.remove(0), &others);
    let (mut node, mut clouds) = started(&site, &subject.config, true);
    let at = node.mqtt;
    let last = publish_during(at, 0, || {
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
    });
    subject.has_all_up_to(last);
}
