//! The contract that every sink passes, against its server.
//!
//! `VERGE_SINK_KILLS` sets how often the node and the cloud tier are killed.

use std::sync::atomic::{AtomicBool, Ordering};

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::{Value, json};
use verge_mqtt_proto::QoS;

use super::{configured, connected, rule, send};
use crate::background::beside;
use crate::client::Client;
use crate::node::{Node, agent};
use crate::programs::{output_of, run};
use crate::servers::{PASSWORD, Server};
use crate::site::Site;
use crate::time::{SOON, millis, now, pause, until};

/// Text that breaks a sink which does not escape.
pub(super) const HOSTILE: &str = "x'); DROP TABLE t; -- \" \\N \\ \t,= ${n} ü\n2nd line";

/// A sink under test.
pub(super) struct Subject {
    pub(super) server: Server,
    /// Its entry of `[[sinks]]`, without the name. Rows have the fields `n` and `text`.
    pub(super) config: String,
    /// A row that it can never store.
    pub(super) poison: Value,
    /// Its rows, as objects.
    pub(super) read: fn(&Server) -> Vec<Value>,
}

impl Subject {
    /// The numbers of its rows, in ascending order.
    fn numbers(&self) -> Vec<u64> {
        let number = |row: Value| row["n"].as_u64().or_else(|| row["n"].as_str()?.parse().ok());
        let mut numbers: Vec<u64> =
            (self.read)(&self.server).into_iter().filter_map(number).collect();
        numbers.sort_unstable();
        numbers
    }

    pub(super) fn has_all_up_to(&self, last: u64) {
        until("the last row has arrived", || self.numbers().last() == Some(&last));
        let numbers = self.numbers();
        assert!(numbers.iter().copied().eq(1..=last), "{} rows for {last}", numbers.len());
    }
}

pub(super) fn lines(text: &str) -> Vec<Value> {
    text.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

/// Runs the whole contract. A second sink, which never answers, must hold up nothing.
pub(super) fn contract(site: &Site, mut subject: Subject) {
    let actions = "{ type = 'sink', name = 'out' }, { type = 'sink', name = 'down' }";
    let toml = rule("r", "SELECT payload.n AS n, payload.text AS text FROM 'up'", actions);
    let settings = ["session.packet_bytes_max=2MiB", "uplink.linger=20ms"];
    let mut node =
        configured(site, site.mesh_node("origin", "rsu", &[]), &toml).with(settings).started();
    let toml = format!(
        "[[sinks]]\nname = 'out'\n{}\n[[sinks]]\nname = 'down'\ntype = 'redis'\nurl = 'redis://{}'\ntopic = 't'\n",
        subject.config,
        crate::ports::free()
    );
    let mut cloud =
        configured(site, site.cloud("cloud", &[&node]), &toml).env("SECRET", PASSWORD).started();
    let checked =
        run(site.verge_cloud(["check", "--config", "cloud.toml"]).env("SECRET", PASSWORD));
    let said = String::from_utf8_lossy(&checked.stdout);
    assert!(
        checked.status.code() == Some(1) && said.contains("): ok\ndown (redis): "),
        "{checked:?}"
    );

    let mut car = connected(&node, "car");
    for row in
        [&json!({"n": 1, "text": HOSTILE}), &subject.poison, &json!({"n": 2, "text": "after"})]
    {
        send(&mut car, "up", row);
    }
    subject.has_all_up_to(2);
    assert!((subject.read)(&subject.server).iter().any(|row| row["text"] == HOSTILE));

    subject.server.stop();
    send(&mut car, "up", &json!({"n": 3, "text": "during the outage"}));
    let is_failing = |sink: &Value| sink["error"].is_string() && sink["lag"].as_u64() > Some(0);
    until("health and lag show the outage", || cloud.list("sinks").iter().all(is_failing));
    subject.server.start_again();
    until("the sink is up again", || cloud.metric("verge_sink_up", "\"out\"") == 1);
    subject.has_all_up_to(3);

    subject.has_all_up_to(publish_through_kills([&mut node, &mut cloud], 3));
    until("the node has trimmed its outbox", || node.metric("verge_outbox_rows", "sink:out") == 0);
    let sql =
        json!({"sql": "SELECT topic, json LIKE '{\"reason\":%' AS has_reason FROM dead_letters"});
    let mut answer =
        agent().post(format!("http://{}/api/v1/query", cloud.admin)).send_json(sql).unwrap();
    let letters = answer.body_mut().read_json::<Value>().unwrap()["rows"].take();
    assert_eq!(letters, json!([{"topic": "out", "has_reason": true}]));
    let replayed = cloud.post("/api/v1/dead-letters/replay", &json!({"destination": "sink:out"}));
    assert_eq!((&replayed["count"], &replayed["left"]), (&json!(0), &json!(1)), "{replayed}");
    let id = cloud.list("dead-letters")[0]["id"].take();
    cloud.post("/api/v1/dead-letters/discard", &json!({"destination": "sink:out", "ids": [id]}));
    assert_eq!(cloud.list("dead-letters").len(), 0);
    assert!(!cloud.log().contains(PASSWORD));
}

pub(super) fn kills() -> usize {
    std::env::var("VERGE_SINK_KILLS").map_or(4, |count| count.parse().unwrap())
}

/// Publishes the numbers after `last` exactly once each, and returns the last of them.
pub(super) fn publish_during(at: std::net::SocketAddr, mut last: u64, work: impl FnOnce()) -> u64 {
    let publisher = |is_over: &AtomicBool| {
        let mut client = Client::v5("vehicle");
        let mut deadline = None;
        while !is_over.load(Ordering::Acquire) || client.unacknowledged() > 0 {
            if is_over.load(Ordering::Acquire) {
                let deadline = *deadline.get_or_insert_with(|| now() + SOON);
                assert!(now() < deadline, "{} unacknowledged", client.unacknowledged());
            }
            if !client.is_connected() && client.try_connect(at).is_err() {
                pause(millis(10));
            } else if !is_over.load(Ordering::Acquire) && client.unacknowledged() < 8 {
                last += 1;
                client.publish(
                    "up",
                    &json!({"n": last, "text": "x"}).to_string(),
                    QoS::ExactlyOnce,
                );
            }
            client.work(millis(2));
        }
        last
    };
    beside(publisher, work)
}

/// The same while a node and the cloud tier are killed in turn.
pub(super) fn publish_through_kills(mut processes: [&mut Node; 2], last: u64) -> u64 {
    publish_during(processes[0].mqtt, last, || {
        let mut rng = StdRng::seed_from_u64(49);
        for kill in 0..kills() {
            let written = |cloud: &Node| cloud.metric("verge_sink_rows_total", "\"out\"");
            let before = written(processes[1]);
            until("rows flow", || written(processes[1]) > before);
            pause(millis(rng.random_range(0..300)));
            processes[kill % 2].kill();
            processes[kill % 2].start();
        }
    })
}

pub(super) fn postgres(target: &str) -> Subject {
    let server = Server::postgres("CREATE TABLE t (n bigint NOT NULL, text text)");
    let url = format!("postgres://verge@{}/postgres", server.addr);
    Subject {
        server,
        config: format!("type = 'postgres'\nurl = '{url}'\nsecret_env = 'SECRET'\n{target}"),
        poison: json!({"n": "many"}),
        read: |server| lines(&output_of(&mut server.psql("SELECT to_json(t) FROM t"))),
    }
}

#[test]
fn postgresql_table() {
    contract(&Site::new(), postgres("table = 'public.t'"));
}

#[test]
fn postgresql_statement() {
    contract(&Site::new(), postgres("sql = 'INSERT INTO t VALUES (${n}, ${text})'"));
}

#[test]
fn mariadb() {
    let site = Site::new();
    let server = Server::mariadb("CREATE TABLE t (n bigint NOT NULL, text text) CHARSET utf8mb4");
    let config = format!(
        "type = 'mysql'\nurl = 'mysql://verge@{}/mqtt'\nsecret_env = 'SECRET'\ntable = 't'",
        server.addr
    );
    let read = |server: &Server| {
        lines(&output_of(
            &mut server.mariadb_client("SELECT JSON_OBJECT('n', n, 'text', text) FROM mqtt.t"),
        ))
    };
    contract(&site, Subject { server, config, poison: json!({"n": "many"}), read });
}

#[test]
fn redis() {
    let site = Site::new();
    let server = Server::redis(&[]);
    let config = format!(
        "type = 'redis'\nurl = 'redis://{}'\nsecret_env = 'SECRET'\ntopic = 't'",
        server.addr
    );
    let read = |server: &Server| {
        let entries =
            lines(&output_of(&mut server.redis_cli(&["XRANGE", "t", "-", "+"]))).remove(0);
        entries
            .as_array()
            .unwrap()
            .iter()
            .map(|it| json!({"n": it[1][1], "text": it[1][3]}))
            .collect()
    };
    contract(&site, Subject { server, config, poison: json!({}), read });
}

fn clickhouse_query(server: &Server, sql: &str) -> String {
    let request = agent().post(format!("http://{}/", server.addr)).query("password", PASSWORD);
    let mut answer = request.send(sql).unwrap();
    let text = answer.body_mut().read_to_string().unwrap();
    assert_eq!(answer.status(), 200, "{text}");
    text
}

#[test]
fn clickhouse() {
    let site = Site::new();
    let server = Server::clickhouse();
    clickhouse_query(
        &server,
        "CREATE TABLE t (id String, n UInt32, text String) ENGINE = ReplacingMergeTree ORDER BY id",
    );
    let config = format!(
        "type = 'clickhouse'\nurl = 'http://{}'\nusername = 'default'\nsecret_env = 'SECRET'\ntable = 't'\nid_field = 'id'",
        server.addr
    );
    // Its engine merges the rows that were written twice.
    let read = |server: &Server| {
        lines(&clickhouse_query(server, "SELECT n, text FROM t FINAL FORMAT JSONEachRow"))
    };
    contract(&site, Subject { server, config, poison: json!({"n": "many"}), read });
}

fn influx_query(server: &Server, query: &str) -> Value {
    let request = agent().post(format!("http://{}/query?db=fleet", server.addr));
    request.send_form([("q", query)]).unwrap().body_mut().read_json().unwrap()
}

#[test]
fn influxdb() {
    let site = Site::new();
    let server = Server::influxdb();
    influx_query(&server, "CREATE DATABASE fleet");
    let config =
        format!("type = 'influxdb'\nurl = 'http://{}/write?db=fleet'\ntable = 't'", server.addr);
    let read = |server: &Server| {
        let points =
            influx_query(server, "SELECT n, text FROM t")["results"][0]["series"][0]["values"]
                .clone();
        points
            .as_array()
            .into_iter()
            .flatten()
            .map(|it| json!({"n": it[1], "text": it[2]}))
            .collect()
    };
    contract(&site, Subject { server, config, poison: json!({}), read });
}

#[test]
fn the_cloud_tier_answers_queries_within_limits() {
    let site = Site::new();
    let node = site.mesh_node("origin", "rsu", &[]).with(["uplink.select=cam"]).started();
    let cloud = site.cloud("cloud", &[&node]).with(["lake.commit_interval=100ms"]).started();
    for (car, speed) in [("a", 1), ("b", 2), ("a", 3)] {
        send(&mut connected(&node, car), "cam", &json!({ "speed": speed }));
    }
    let ask = |question: Value| {
        let mut answer = agent()
            .post(format!("http://{}/api/v1/query", cloud.admin))
            .send_json(question)
            .unwrap();
        (answer.status().as_u16(), answer.body_mut().read_json::<Value>().unwrap())
    };
    let last = json!({"rows": [{"client_id": "a", "speed": 3.0}, {"client_id": "b", "speed": 2.0}], "truncated": false});
    until("the rows are there", || {
        ask(json!({"sql": "SELECT client_id, speed FROM last_state ORDER BY 1"})).1 == last
    });
    let sql = "SELECT sum(json_get_int(json, 'speed')) AS total FROM messages WHERE json_contains(json, 'speed')";
    assert_eq!(ask(json!({ "sql": sql })).1["rows"], json!([{"total": 6}]));
    let sql =
        format!("SELECT count(*) AS n FROM last_state WHERE {} > 1", ["speed"; 150].join("+"));
    assert_eq!(ask(json!({ "sql": sql })).1["rows"], json!([{"n": 2}]));
    let (_, many) = ask(json!({"sql": "SELECT * FROM range(1000000000)"}));
    assert_eq!(
        (many["rows"].as_array().unwrap().len(), &many["truncated"]),
        (10_000, &json!(true))
    );
    for sql in [
        "DROP TABLE messages",
        "COPY messages TO 'copy.csv'",
        "DELETE FROM messages",
        "SELEC",
        "SELECT * FROM '/etc/passwd'",
    ] {
        assert_eq!(ask(json!({ "sql": sql })).0, 400, "{sql}");
    }
}

#[test]
fn dead_letters_are_replayed_once_when_their_cause_is_mended() {
    let (site, subject) = (Site::new(), postgres("table = 't'"));
    output_of(&mut subject.server.psql("ALTER TABLE t ADD CONSTRAINT odd CHECK (n % 2 = 1)"));
    let toml = rule("r", "SELECT payload.n AS n FROM 'up'", "{ type = 'sink', name = 'out' }");
    let node = configured(&site, site.mesh_node("origin", "rsu", &[]), &toml).started();
    let toml = format!("[[sinks]]\nname = 'out'\n{}", subject.config);
    let cloud =
        configured(&site, site.cloud("cloud", &[&node]), &toml).env("SECRET", PASSWORD).started();
    let mut car = connected(&node, "car");
    (1..=7).for_each(|n| send(&mut car, "up", &json!({"n": n})));
    until("the odd rows are stored", || subject.numbers() == [1, 3, 5, 7]);
    let letters = node.get("/api/v1/dead-letters?node=cloud")["items"].take();
    let letters = letters.as_array().unwrap();
    assert_eq!(Vec::from_iter(letters.iter().map(|it| &it["row"]["n"])), [2, 4, 6]);

    output_of(&mut subject.server.psql("ALTER TABLE t DROP CONSTRAINT odd"));
    cloud.ctl(["dead-letters", "replay", "sink:out", letters[1]["id"].as_str().unwrap()]);
    assert_eq!(subject.numbers(), [1, 3, 4, 5, 7]);
    for _ in 0..2 {
        cloud.ctl(["dead-letters", "replay", "sink:out", "--all"]);
        subject.has_all_up_to(7);
    }
}
