//! What rows cost on their way from a rule to a sink, each figure beside a reference from the same run.

use std::path::{Path, PathBuf};
use std::time::Duration;

use rdkafka::ClientConfig;
use rdkafka::producer::{BaseProducer, BaseRecord, Producer as _};
use serde_json::{Value, json};
use verge_mqtt_proto::QoS;

use super::contract::publish_during;
use super::failover::{holder, started, writes};
use super::{configured, connected, kafka, rule};
use crate::client::Client;
use crate::node::{Node, linked};
use crate::programs::{self, output_of};
use crate::servers::{PASSWORD, Server};
use crate::site::Site;
use crate::time::{millis, now, pause, until};

const ROWS: u64 = 500_000;

/// So many that the test's client is not the limit.
const ROWS_A_MESSAGE: u64 = 100;

/// The default of `batch_rows_max`.
const ROWS_A_TRANSACTION: usize = 16_384;

const MICROS_A_TICK: f64 = 10_000.0;

fn row(n: u64) -> Value {
    json!({"n": n, "text": format!("VRGAB12C3DE456789 at 48.137154,11.576124 with {n:08}")})
}

/// The rows of one message.
fn rows() -> Value {
    (0..ROWS_A_MESSAGE).map(row).collect()
}

fn origin(site: &Site) -> Node {
    let sql = "FOREACH payload DO item.n AS n, item.text AS text FROM 'up'";
    let toml = rule("r", sql, "{ type = 'sink', name = 'out' }");
    configured(site, site.mesh_node("origin", "rsu", &[]), &toml)
        .with(["uplink.backlog_bytes_max=8GiB"])
}

fn publish(node: &Node, message: &Value, rows: u64) {
    let (mut car, payload) = (connected(node, "car"), message.to_string());
    for _ in 0..rows / message.as_array().unwrap().len() as u64 {
        car.publish("up", &payload, QoS::AtLeastOnce);
        car.work_until("there is room", |car| car.unacknowledged() < 16);
    }
    car.settle();
}

/// A node and the cloud tier, whose link and sink have carried one message.
struct Pipeline {
    node: Node,
    cloud: Node,
    _site: Site,
}

impl Pipeline {
    fn start(programs: &Path, sink: &str) -> Self {
        let site = Site::new();
        let node = origin(&site).built_in(programs).started();
        let cloud = configured(
            &site,
            site.cloud("cloud", &[&node]),
            &format!("[[sinks]]\nname = 'out'\n{sink}"),
        );
        let this = Self {
            cloud: cloud.built_in(programs).env("SECRET", PASSWORD).started(),
            node,
            _site: site,
        };
        publish(&this.node, &rows(), ROWS_A_MESSAGE);
        this.wait_for(ROWS_A_MESSAGE);
        this
    }

    /// Waits until so many rows are written or rejected, and returns their number.
    fn wait_for(&self, rows: u64) -> u64 {
        loop {
            let names = ["verge_sink_rows_total", "verge_sink_rejected_rows_total"];
            match names.iter().map(|name| self.cloud.metric(name, "")).sum() {
                settled if settled >= rows => return settled,
                _ => pause(millis(50)),
            }
        }
    }

    /// Rows a second from the first PUBLISH to the last write, and the microseconds of CPU that a row
    /// takes in the node and in the cloud tier.
    fn carry(self, message: &Value) -> (f64, [f64; 2]) {
        let before = [&self.node, &self.cloud].map(|it| (it, it.ticks()));
        let rate = rate(|| {
            publish(&self.node, message, ROWS);
            self.wait_for(ROWS + ROWS_A_MESSAGE) - ROWS_A_MESSAGE
        });
        (
            rate,
            before.map(|(it, before)| (it.ticks() - before) as f64 * MICROS_A_TICK / ROWS as f64),
        )
    }

    /// Rows a second at which a backlog leaves the node, from the first write on.
    fn drain(mut self, backlog: u64) -> f64 {
        self.cloud.terminate();
        publish(&self.node, &rows(), backlog);
        self.cloud.start();
        let first = self.wait_for(2 * ROWS_A_MESSAGE);
        rate(|| self.wait_for(backlog) - first)
    }
}

/// `work` returns its rows.
fn rate(work: impl FnOnce() -> u64) -> f64 {
    let began = now();
    work() as f64 / (now() - began).as_secs_f64()
}

fn this_build() -> PathBuf {
    programs::verge().with_file_name("")
}

fn postgres() -> (Server, String) {
    let server = Server::postgres("CREATE TABLE t (n bigint, text text)");
    let url = format!("postgres://verge@{}/postgres", server.addr);
    (server, format!("type = 'postgres'\nurl = '{url}'\nsecret_env = 'SECRET'\ntable = 't'"))
}

fn count(server: &Server) -> u64 {
    output_of(&mut server.psql("SELECT count(*) FROM t")).trim().parse().unwrap()
}

/// `VERGE_BASELINE_DIR` names other programs to compare with.
#[test]
#[ignore = "benchmark: make bench-sinks"]
fn cpu_of_a_row() {
    let cost = |programs: &Path| {
        let (server, sink) = postgres();
        let (rate, [node, cloud]) = Pipeline::start(programs, &sink).carry(&rows());
        assert_eq!(count(&server), ROWS + ROWS_A_MESSAGE);
        println!(
            "{}: {node:.2} µs in the node, {cloud:.2} in the cloud tier, {rate:.0} rows/s",
            programs.display()
        );
        node + cloud
    };
    let baseline = std::env::var_os("VERGE_BASELINE_DIR");
    let rounds =
        [(); 5].map(|()| (cost(&this_build()), baseline.as_ref().map(|it| cost(it.as_ref()))));
    let mut ratios: Vec<f64> =
        rounds.into_iter().filter_map(|(ours, theirs)| Some(theirs? / ours)).collect();
    ratios.sort_by(f64::total_cmp);
    if let Some(median) = ratios.get(ratios.len() / 2) {
        println!("rows per CPU second: median ratio {median:.2}");
    }
}

/// Vehicles that move between two units, and report at each.
struct Road {
    units: [Node; 2],
    cars: Vec<Client>,
    cloud: Node,
    _site: Site,
}

impl Road {
    fn start(programs: &Path) -> Self {
        let site = Site::new();
        let toml = rule("r", "SELECT clientid FROM 'up'", "{ type = 'sink', name = 'out' }");
        let unit = |name, join: &[&Node]| {
            configured(&site, site.mesh_node(name, "rsu", join), &toml).built_in(programs).started()
        };
        let first = unit("a", &[]);
        let units = [unit("b", &[&first]), first];
        let sink = "[[sinks]]\nname = 'out'\ntype = 'delta'\ntable = 't'\nlinger = '1s'";
        let cloud =
            configured(&site, site.cloud("cloud", &[&units[0]]), sink).built_in(programs).started();
        linked(&[&units[0], &units[1]]);
        let cars = (0..500).map(|no| Client::v5(&format!("car-{no}"))).collect();
        Self { units, cars, cloud, _site: site }
    }

    /// The ticks of both units, and the seconds until all reports were acknowledged.
    fn run_round(&mut self, round: usize) -> [f64; 2] {
        let ticks = |units: &[Node]| units.iter().map(Node::ticks).sum::<u64>();
        let (before, began) = (ticks(&self.units), now());
        for car in &mut self.cars {
            car.connect(self.units[round % 2].mqtt);
            car.publish("up", "{}", QoS::AtLeastOnce);
            car.settle();
            car.disconnect();
        }
        let (waited, rows) = (now() - began, ((round + 1) * self.cars.len()) as u64);
        until("the rows are written", || self.cloud.metric("verge_sink_rows_total", "") == rows);
        [(ticks(&self.units) - before) as f64, waited.as_secs_f64()]
    }
}

#[test]
#[ignore = "benchmark: make bench-sinks"]
fn a_handover_with_rows_beside_the_baseline() {
    let Some(baseline) = std::env::var_os("VERGE_BASELINE_DIR") else {
        return println!("a handover with rows: set VERGE_BASELINE_DIR");
    };
    let mut roads = [this_build(), baseline.into()].map(|it| Road::start(&it));
    // The first round makes the sessions.
    let rounds = Vec::from_iter((0..10).map(|it| roads.each_mut().map(|road| road.run_round(it))));
    for (at, what) in ["CPU of both units", "time until the PUBACK"].into_iter().enumerate() {
        let mut ratios =
            Vec::from_iter(rounds[1..].iter().map(|[ours, theirs]| ours[at] / theirs[at]));
        ratios.sort_by(f64::total_cmp);
        println!("a handover with rows, {what}: median ratio {:.2}", ratios[ratios.len() / 2]);
    }
}

#[test]
#[ignore = "benchmark: make bench-sinks"]
fn one_bad_row_in_a_hundred_beside_none() {
    let (server, sink) = postgres();
    let rate_of = |rows| Pipeline::start(&this_build(), &sink).carry(&rows).0;
    let clean = rate_of(rows());
    for (value, judge) in [("many", "sink"), ("12 or 13", "server")] {
        let mut spoilt = rows();
        spoilt[37]["n"] = value.into();
        let bad = rate_of(spoilt);
        println!(
            "PostgreSQL: {bad:.0} rows/s with 1 % that the {judge} rejects, {clean:.0} without, ratio {:.2}",
            bad / clean
        );
    }
    assert_eq!(count(&server), 3 * (ROWS + ROWS_A_MESSAGE) - 2 * ROWS / 100);
}

#[test]
#[ignore = "benchmark: make bench-sinks"]
fn a_backlog_into_kafka_beside_a_bare_producer() {
    let (server, timeout, backlog) = (kafka::with_topic(), Duration::from_secs(60), 4 * ROWS);
    let mut config = ClientConfig::new();
    config.set("bootstrap.servers", server.addr.to_string()).set("transactional.id", "bare");
    let producer: BaseProducer = config.create().unwrap();
    producer.init_transactions(timeout).unwrap();
    let values: Vec<String> = (0..backlog).map(|n| row(n).to_string()).collect();
    let produce = || {
        for batch in values.chunks(ROWS_A_TRANSACTION) {
            producer.begin_transaction().unwrap();
            batch
                .iter()
                .for_each(|it| producer.send(BaseRecord::<(), _>::to("t").payload(it)).unwrap());
            // A commit would wait in whole steps of 100 ms.
            while producer.flush(millis(2)).is_err() {}
            producer.commit_transaction(timeout).unwrap();
        }
        backlog
    };
    // The first run warms the broker up.
    produce();
    let bare = rate(produce);
    let sink = format!("type = 'kafka'\nbrokers = ['{}']\ntopic = 't'", server.addr);
    let verge = Pipeline::start(&this_build(), &sink).drain(backlog);
    println!(
        "Apache Kafka: {verge:.0} rows/s from a backlog, {bare:.0} bare, ratio {:.2}",
        verge / bare
    );
}

#[test]
#[ignore = "benchmark: make bench-sinks"]
fn takeover_by_a_standby() {
    let (site, subject) = (Site::new(), kafka::sink_of(kafka::with_topic(), &[]));
    let (node, mut clouds) = started(&site, &subject.config, true);
    let last = publish_during(node.mqtt, 0, || {
        for _ in 0..3 {
            // The leases are shared out first.
            pause(Duration::from_secs(10));
            let first = holder(&clouds, "sink-out");
            writes(&clouds[first]);
            let began = now();
            clouds[first].kill();
            writes(&clouds[1 - first]);
            println!("the standby writes to Kafka {:.1?} after the kill", now() - began);
            clouds[first].start();
        }
    });
    subject.has_all_up_to(last);
}

#[test]
#[ignore = "benchmark: make bench-sinks"]
fn memory_while_a_sink_is_down() {
    let site = Site::new();
    let node = origin(&site).started();
    let toml = format!(
        "[[sinks]]\nname = 'out'\ntype = 'redis'\nurl = 'redis://{}'\ntopic = 't'",
        crate::ports::free()
    );
    let _cloud = configured(&site, site.cloud("cloud", &[&node]), &toml).started();
    for (more, all) in [(1_000_000, 1_000_000), (9_000_000, 10_000_000)] {
        publish(&node, &rows(), more);
        pause(Duration::from_secs(20));
        assert_eq!(node.metric("verge_outbox_rows", ""), all);
        println!(
            "{all} rows wait: {} MiB resident",
            node.metric("process_resident_memory_bytes", "") >> 20
        );
    }
}
