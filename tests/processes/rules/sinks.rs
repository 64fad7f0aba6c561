//! The sinks for databases, and queries of the lake.

use serde_json::{Value, json};

use super::contract::{Subject, contract, lines};
use super::{configured, connected, rule, send};
use crate::node::agent;
use crate::programs::{output_of, run};
use crate::servers::{PASSWORD, Server};
use crate::site::Site;
use crate::time::until;

pub(super) fn postgres(target: &str) -> Subject {
    let server = Server::postgres(
        "CREATE TABLE t (n bigint NOT NULL, text text, arrival bigserial);
         CREATE FUNCTION refuse() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RAISE ''no''; END';
         CREATE TRIGGER r BEFORE INSERT ON t FOR EACH ROW WHEN (NEW.text = 'refused') EXECUTE FUNCTION refuse()",
    );
    let url = format!("postgres://verge@{}/postgres", server.addr);
    let config = format!("type = 'postgres'\nurl = '{url}'\nsecret_env = 'SECRET'\n{target}");
    let read = |server: &Server| {
        lines(&output_of(&mut server.psql("SELECT to_json(t) FROM t ORDER BY arrival")))
    };
    Subject { refuses: true, ..Subject::sink(server, config, json!({"n": "many"}), read) }
}

#[test]
fn check_names_the_permission_that_an_account_lacks() {
    let (site, subject) = (Site::new(), postgres("table = 't'"));
    let config = subject.config.replace("verge@", "app@");
    let file = site.configure("cloud", &format!("[[sinks]]\nname = 'out'\n{config}"));
    for (sql, said) in [
        (&*format!("CREATE USER app PASSWORD '{PASSWORD}'"), "lacks INSERT on \"t\""),
        ("GRANT INSERT ON t TO app", "may not create the table verge_progress"),
        (
            "CREATE TABLE verge_progress (); GRANT SELECT, INSERT ON verge_progress TO app",
            "lacks UPDATE",
        ),
        ("GRANT UPDATE ON verge_progress TO app", ": ok"),
        ("ALTER USER app SET default_transaction_read_only = on", "read-only"),
    ] {
        output_of(&mut subject.server.psql(sql));
        let checked = run(site.verge_cloud(["check", "--config", &file]).env("SECRET", PASSWORD));
        assert!(String::from_utf8_lossy(&checked.stdout).contains(said), "{checked:?}");
        assert_eq!(checked.status.success(), said == ": ok");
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
    let server = Server::mariadb(
        "CREATE TABLE t (n bigint NOT NULL, text text) CHARSET utf8mb4;\nDELIMITER //\n\
         CREATE TRIGGER r BEFORE INSERT ON t FOR EACH ROW IF NEW.text = 'refused' THEN SIGNAL SQLSTATE '45000'; END IF//",
    );
    let config = format!(
        "type = 'mysql'\nurl = 'mysql://verge@{}/mqtt'\nsecret_env = 'SECRET'\ntable = 't'",
        server.addr
    );
    let read = |server: &Server| {
        lines(&output_of(
            &mut server.mariadb_client("SELECT JSON_OBJECT('n', n, 'text', text) FROM mqtt.t"),
        ))
    };
    contract(
        &site,
        Subject { refuses: true, ..Subject::sink(server, config, json!({"n": "many"}), read) },
    );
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
    contract(&site, Subject::sink(server, config, json!({}), read));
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
        "CREATE TABLE t (id String, n UInt32, text String, x UInt8 MATERIALIZED throwIf(text = 'refused')) \
         ENGINE = ReplacingMergeTree ORDER BY id",
    );
    let config = format!(
        "type = 'clickhouse'\nurl = 'http://{}'\nusername = 'default'\nsecret_env = 'SECRET'\ntable = 't'\nid_field = 'id'",
        server.addr
    );
    // Its engine merges the rows that were written twice.
    let read = |server: &Server| {
        lines(&clickhouse_query(
            server,
            "SELECT n, text FROM t FINAL ORDER BY n FORMAT JSONEachRow",
        ))
    };
    contract(
        &site,
        Subject { refuses: true, ..Subject::sink(server, config, json!({"n": "many"}), read) },
    );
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
    contract(&site, Subject::sink(server, config, json!({}), read));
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
    let last = json!({"rows": [{"client_id": "a", "speed": 3.0}, {"client_id": "b", "speed": 2.0}],
        "columns": ["client_id", "speed"], "truncated": false});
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
    assert_eq!(subject.numbers(), [1, 3, 5, 7, 4]);
    for _ in 0..2 {
        cloud.ctl(["dead-letters", "replay", "sink:out", "--all"]);
        assert_eq!(subject.numbers(), [1, 3, 5, 7, 4, 2, 6]);
    }
}
