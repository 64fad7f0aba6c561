//! The Kafka sink and source, against one broker of Apache Kafka.

use serde_json::{Value, json};

use super::contract::{Kind, Subject, contract, lines};
use super::{configured, subscriber};
use crate::programs::output_of;
use crate::python::python_with;
use crate::servers::Server;
use crate::site::Site;
use crate::time::until;

/// Prints the committed records of the topic `t`, and checks their keys and headers.
const READ: &str = r#"
consumer = k.Consumer({**server, "group.id": "test", "isolation.level": "read_committed", "enable.partition.eof": True})
consumer.assign([k.TopicPartition("t", 0, k.OFFSET_BEGINNING)])
while not (record := consumer.poll(20)).error():
    number = str(json.loads(record.value())["n"]).encode()
    assert (record.key(), record.headers()) == (number, [("number", number)])
    print(record.value().decode())
"#;

/// Runs Python with Confluent's client as `k`.
pub(crate) fn python(server: &Server, code: &str) -> String {
    let head = format!(
        "import json, confluent_kafka as k, confluent_kafka.admin\nserver = {{'bootstrap.servers': '{}'}}",
        server.addr
    );
    output_of(
        std::process::Command::new(python_with("confluent-kafka==2.16.2"))
            .args(["-c", &format!("{head}\n{code}")]),
    )
}

pub(crate) fn with_topic() -> Server {
    cluster(1).remove(0)
}

/// Brokers that have the topic `t`, on all of them.
pub(super) fn cluster(count: usize) -> Vec<Server> {
    let brokers = Server::apache_kafka(count);
    create_topic(&brokers[0], &format!("'t', 1, {count}"));
    brokers
}

pub(super) fn create_topic(server: &Server, arguments: &str) {
    let created = format!("admin.create_topics([k.admin.NewTopic({arguments})])");
    python(
        server,
        &format!("admin = k.admin.AdminClient(server)\nfor it in {created}.values(): it.result()"),
    );
}

/// The sink that writes to the topic `t` of a server, and of the other brokers of its cluster.
pub(super) fn sink_of(server: Server, others: &[Server]) -> Subject {
    let brokers: Vec<_> = others.iter().chain([&server]).map(|it| it.addr.to_string()).collect();
    let config = format!(
        "type = 'kafka'\nbrokers = {brokers:?}\ntopic = 't'\nkey = '${{n}}'\nheaders = {{ number = '${{n}}' }}\n\
         timeout = '6s'\noptions = {{ 'compression.type' = 'zstd', partitioner = 'murmur2_random' }}"
    );
    let read = |server: &Server| lines(&python(server, READ));
    Subject::sink(server, config, json!({"n": 0, "text": "x".repeat(1_200_000)}), read)
}

#[test]
fn sink() {
    contract(&Site::new(), sink_of(with_topic(), &[]));
}

#[test]
fn source() {
    let kafka = with_topic();
    let brokers = format!("brokers = ['{}']", kafka.addr);
    let config = format!(
        "type = 'kafka'\n{brokers}\ntopic = 't'\n[[sources]]\nname = 'out'\n{brokers}\ntopics = ['t']\nbridge = 'b'\n\
         options = {{ 'group.instance.id' = 'cloud' }}\n[[bridges]]\nname = 'b'"
    );
    contract(&Site::new(), super::actions::mosquitto(Kind::Source, &config));
}

#[test]
fn a_source_commits_offsets_only_after_a_node_has_the_commands() {
    let (site, server) = (Site::new(), &with_topic());
    let produce = |records: &Value| {
        python(
            server,
            &format!(
                "p = k.Producer(server)\nfor key, value in {records}: p.produce('t', value, key)\nassert p.flush(20) == 0"
            ),
        );
    };
    let mut node = site
        .mesh_node("region", "regional", &[])
        .with(["queue.messages_max=5", "queue.policy=reject"])
        .started();
    let mut car = subscriber(&node, "car", "cmd/car");
    car.disconnect();
    let toml = format!(
        "[[bridges]]\nname = 'mesh'\nurl = 'tcp://{}'\ntopic = 'cmd/${{key}}'\n\
         [[sources]]\nname = 'commands'\nbrokers = ['{}']\ntopics = ['t']\nbridge = 'mesh'\n",
        node.mqtt, server.addr
    );
    let mut cloud = configured(&site, site.cloud("cloud", &[&node]), &toml).started();
    let checked = output_of(&mut site.verge_cloud(["check", "--config", "cloud.toml"]));
    assert_eq!(checked, "commands (source): ok\n");
    produce(&json!([["car", "1"], ["#", "no topic"]]));
    until("both are dealt with", || cloud.metric("verge_source_results_total", "rejected") == 1);
    until("it is a dead letter", || cloud.list("dead-letters").len() == 1);
    let replayed =
        cloud.post("/api/v1/dead-letters/replay", &json!({"destination": "source:commands"}));
    assert_eq!((&replayed["count"], &replayed["left"]), (&json!(0), &json!(1)), "{replayed}");

    // The node takes no custody of this one, and the cloud tier ends meanwhile.
    node.signal("STOP");
    produce(&json!([["car", "2"]]));
    node.kill();
    assert!(cloud.terminate().success());
    node.start();
    cloud.start();
    car.connect(node.mqtt);
    assert_eq!(car.next().text(), "1");
    while car.next().text() != "2" {}

    // More commands for one full queue than the source holds.
    subscriber(&node, "parked", "cmd/parked").disconnect();
    produce(
        &std::iter::repeat_n(json!(["parked", "x"]), 1_500).chain([json!(["car", "3"])]).collect(),
    );
    while car.next().text() != "3" {}
    produce(&json!([["car", "4"]]));
    assert_eq!(car.next().text(), "4");
    // Those beyond what it held then may wait for a further success.
    until("the refused ones are dead letters", || {
        cloud.metric("verge_source_results_total", "rejected") > 1_000
    });
}
