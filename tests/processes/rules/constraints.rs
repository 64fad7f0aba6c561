//! Rows of one write that depend on each other, repeat each other, or have different fields.

use std::process::Command;

use serde_json::{Value, json};

use super::{configured, connected, rule, send};
use crate::programs::output_of;
use crate::servers::{PASSWORD, Server};
use crate::site::Site;
use crate::time::until;

const TABLE: &str =
    "CREATE TABLE t (n int PRIMARY KEY, parent int, unit varchar(9) NOT NULL DEFAULT 'kmh',
    CHECK (n >= 0), FOREIGN KEY (parent) REFERENCES t (n))";

fn only_the_bad_rows_are_set_aside(sink: &str, mut count: Command) {
    let (site, action) = (Site::new(), "{ type = 'sink', name = 'out' }");
    let toml = rule("parent", "SELECT 0 AS n, 'mph' AS unit FROM 'up'", action)
        + &rule("children", "FOREACH payload DO item AS n, 0 AS parent FROM 'up'", action);
    let node = configured(&site, site.mesh_node("origin", "rsu", &[]), &toml).started();
    let numbers: Value = [-1].into_iter().chain(1..=200).chain(1..=201).map(|n| json!(n)).collect();
    send(&mut connected(&node, "car"), "up", &numbers);
    let toml = format!("[[sinks]]\nname = 'out'\n{sink}\nsecret_env = 'SECRET'\ntable = 't'");
    let cloud =
        configured(&site, site.cloud("cloud", &[&node]), &toml).env("SECRET", PASSWORD).started();
    until("the good rows are written", || output_of(&mut count).trim() == "201");
    assert_eq!(cloud.metric("verge_sink_rejected_rows_total", "out"), 201);
    assert_eq!(cloud.log().matches("rows went to dead_letters").count(), 1);
}

#[test]
fn postgresql() {
    let server = Server::postgres(TABLE);
    let sink = format!("type = 'postgres'\nurl = 'postgres://verge@{}/postgres'", server.addr);
    only_the_bad_rows_are_set_aside(
        &sink,
        server.psql("SELECT count(*) FROM t WHERE unit = 'kmh'"),
    );
}

#[test]
fn mariadb() {
    let server = Server::mariadb(TABLE);
    let sink = format!("type = 'mysql'\nurl = 'mysql://verge@{}/mqtt'", server.addr);
    let count = server.mariadb_client("SELECT count(*) FROM mqtt.t WHERE unit = 'kmh'");
    only_the_bad_rows_are_set_aside(&sink, count);
}

#[test]
fn postgresql_s_rejections_of_single_rows_are_found_together() {
    let server = Server::postgres("CREATE TABLE t (n int CHECK (n % 300 <> 0), text text)");
    let (site, sql) = (Site::new(), "FOREACH payload DO item AS n, 'a\nb' AS text FROM 'up'");
    let toml = rule("r", sql, "{ type = 'sink', name = 'out' }");
    let node = configured(&site, site.mesh_node("origin", "rsu", &[]), &toml).started();
    let number = |n: u64| if n % 300 == 1 { json!("12 or 13") } else { json!(n) };
    send(&mut connected(&node, "car"), "up", &(1..=900).map(number).collect());
    let toml = format!(
        "[[sinks]]\nname = 'out'\ntype = 'postgres'\nurl = 'postgres://verge@{}/postgres'\n\
         secret_env = 'SECRET'\ntable = 't'",
        server.addr
    );
    let cloud =
        configured(&site, site.cloud("cloud", &[&node]), &toml).env("SECRET", PASSWORD).started();
    let stored = || output_of(&mut server.psql("SELECT count(*), sum(n) FROM t"));
    let sum: u64 = (1..=900).filter(|n| n % 300 > 1).sum();
    until("the good rows are written", || stored().trim() == format!("894|{sum}"));
    assert_eq!(cloud.list("dead-letters").len(), 6);
}

#[test]
fn mariadb_upserts_only_where_no_other_index_can_replace_a_row() {
    let server = Server::mariadb(
        "CREATE TABLE t (id serial, car varchar(9) UNIQUE, n int, o bigint);
         CREATE TABLE u (car varchar(9) PRIMARY KEY, n int UNIQUE, o bigint)",
    );
    let (site, sql) = (Site::new(), "SELECT clientid AS car, payload.n AS n FROM 'up'");
    let sink = |table: &str| {
        format!(
            "[[sinks]]\nname = '{table}'\ntype = 'mysql'\nurl = 'mysql://verge@{}/mqtt'\ntable = '{table}'\n\
             secret_env = 'SECRET'\norder_field = 'o'\nupsert = ['car']\n",
            server.addr
        )
    };
    let toml = rule("r", sql, "{ type = 'sink', name = 't' }");
    let node = configured(&site, site.mesh_node("origin", "rsu", &[]), &toml).started();
    let cloud = configured(&site, site.cloud("cloud", &[&node]), &(sink("t") + &sink("u")));
    let cloud = cloud.env("SECRET", PASSWORD).started();
    let mut car = connected(&node, "car");
    (1..=3).for_each(|n| send(&mut car, "up", &json!({ "n": n })));
    let mut rows = server.mariadb_client("SELECT group_concat(n) FROM mqtt.t");
    until("the last row has replaced the others", || output_of(&mut rows).trim() == "3");
    let error = cloud.list("sinks")[1]["error"].to_string();
    assert!(error.contains("another unique index, on n"), "{error}");
}
