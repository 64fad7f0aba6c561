//! The rate from a rule to a sink beside that of the server's own client, and the memory of a
//! backlog. A message gives 100 rows, so that the test's client is not the limit.

use std::io::Write as _;
use std::time::Duration;

use rdkafka::ClientConfig;
use rdkafka::producer::{BaseRecord, DefaultProducerContext, Producer as _, ThreadedProducer};
use serde_json::{Value, json};
use verge_mqtt_proto::QoS;

use super::{configured, connected, kafka, rule};
use crate::node::Node;
use crate::programs::output_of;
use crate::servers::{PASSWORD, Server};
use crate::site::Site;
use crate::time::{millis, now, pause};

const ROWS: u64 = 500_000;
const ROWS_A_MESSAGE: u64 = 100;

/// The default of `batch_rows_max`.
const ROWS_A_TRANSACTION: u64 = 16_384;

fn row(n: u64) -> Value {
    json!({"n": n, "text": format!("VRGAB12C3DE456789 at 48.137154,11.576124 with {n:08}")})
}

fn origin(site: &Site) -> Node {
    let toml = rule(
        "r",
        "FOREACH payload DO item.n AS n, item.text AS text FROM 'up'",
        "{ type = 'sink', name = 'out' }",
    );
    configured(site, site.mesh_node("origin", "rsu", &[]), &toml)
        .with(["uplink.backlog_bytes_max=8GiB"])
        .started()
}

fn publish(node: &Node, rows: u64) {
    let (mut car, payload) =
        (connected(node, "car"), (0..ROWS_A_MESSAGE).map(row).collect::<Value>().to_string());
    for _ in 0..rows / ROWS_A_MESSAGE {
        car.publish("up", &payload, QoS::AtLeastOnce);
        car.work_until("there is room", |car| car.unacknowledged() < 16);
    }
    car.settle();
}

/// Rows a second, from the first PUBLISH until the sink has written the last row.
fn through_verge(site: &Site, sink: &str) -> f64 {
    let node = origin(site);
    let cloud = configured(
        site,
        site.cloud("cloud", &[&node]),
        &format!("[[sinks]]\nname = 'out'\n{sink}"),
    );
    let cloud = cloud.env("SECRET", PASSWORD).started();
    let mut sent = 0;
    let mut send = |rows| {
        publish(&node, rows);
        sent += rows;
        while cloud.metric("verge_sink_rows_total", "") < sent {
            pause(millis(20));
        }
    };
    // The first rows wait for the link and the sink's connection.
    send(ROWS_A_MESSAGE);
    rate(|| send(ROWS))
}

fn rate(work: impl FnOnce()) -> f64 {
    let began = now();
    work();
    ROWS as f64 / (now() - began).as_secs_f64()
}

fn report(what: &str, verge: f64, bare: f64) {
    println!("{what}: {verge:.0} rows/s from a rule, {bare:.0} bare, ratio {:.2}", verge / bare);
}

#[test]
#[ignore = "benchmark: make bench-sinks"]
fn postgresql_beside_copy() {
    let (site, server) = (Site::new(), Server::postgres("CREATE TABLE t (n bigint, text text)"));
    let mut file = std::io::BufWriter::new(std::fs::File::create(site.path("rows")).unwrap());
    (0..ROWS).for_each(|n| writeln!(file, "{n}\t{}", row(n)["text"].as_str().unwrap()).unwrap());
    drop(file);
    let bare = rate(|| {
        drop(output_of(
            &mut server.psql(&format!("\\copy t FROM '{}'", site.path("rows").display())),
        ))
    });
    let sink = format!(
        "type = 'postgres'\nurl = 'postgres://verge@{}/postgres'\nsecret_env = 'SECRET'\ntable = 't'",
        server.addr
    );
    report("PostgreSQL", through_verge(&site, &sink), bare);
    let count = output_of(&mut server.psql("SELECT count(*) FROM t"));
    assert_eq!(count.trim(), (2 * ROWS + ROWS_A_MESSAGE).to_string());
}

#[test]
#[ignore = "benchmark: make bench-sinks"]
fn kafka_imitation_beside_rdkafka() {
    let (site, server, timeout) = (Site::new(), kafka::with_topic(), Duration::from_secs(60));
    let mut config = ClientConfig::new();
    config.set("bootstrap.servers", server.addr.to_string()).set("transactional.id", "bare");
    let producer: ThreadedProducer<DefaultProducerContext> = config.create().unwrap();
    producer.init_transactions(timeout).unwrap();
    let values: Vec<String> = (0..ROWS).map(|n| row(n).to_string()).collect();
    let bare = rate(|| {
        for batch in values.chunks(ROWS_A_TRANSACTION as usize) {
            producer.begin_transaction().unwrap();
            batch
                .iter()
                .for_each(|it| producer.send(BaseRecord::<(), _>::to("t").payload(it)).unwrap());
            producer.commit_transaction(timeout).unwrap();
        }
    });
    let sink = format!("type = 'kafka'\nbrokers = ['{}']\ntopic = 't'", server.addr);
    report("noida-db", through_verge(&site, &sink), bare);
}

#[test]
#[ignore = "benchmark: make bench-sinks"]
fn memory_while_a_sink_is_down() {
    let site = Site::new();
    let node = origin(&site);
    let toml = format!(
        "[[sinks]]\nname = 'out'\ntype = 'redis'\nurl = 'redis://{}'\ntopic = 't'",
        crate::ports::free()
    );
    let _cloud = configured(&site, site.cloud("cloud", &[&node]), &toml).started();
    for (more, all) in [(1_000_000, 1_000_000), (9_000_000, 10_000_000)] {
        publish(&node, more);
        pause(Duration::from_secs(20));
        assert_eq!(node.metric("verge_outbox_rows", ""), all);
        println!(
            "{all} rows wait: {} MiB resident",
            node.metric("process_resident_memory_bytes", "") >> 20
        );
    }
}
