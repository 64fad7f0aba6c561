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
