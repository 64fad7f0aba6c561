//! A sink's store goes backwards, or stops serving one of two processes.

use serde_json::json;

use super::contract::{Subject, publish_during};
use super::failover::{holder, writes};
use super::sinks::postgres;
use super::{configured, connected, rule, send};
use crate::node::Node;
use crate::programs::output_of;
use crate::servers::PASSWORD;
use crate::site::Site;
use crate::time::until;

fn origin(site: &Site, keep_sent: &str) -> Node {
    let sql = "SELECT payload.n AS n, payload.text AS text FROM 'up'";
    let toml = rule("r", sql, "{ type = 'sink', name = 'out' }");
    configured(site, site.mesh_node("origin", "rsu", &[]), &toml)
        .with(["uplink.linger=20ms", "uplink.shared_lake=true", keep_sent])
        .started()
}

fn cloud(site: &Site, name: &str, node: &Node, sink: &str) -> Node {
    let toml = format!("[[sinks]]\nname = 'out'\n{sink}");
    configured(site, site.cloud(name, &[node]), &toml).env("SECRET", PASSWORD).started()
}

/// Stores rows 1 to 30, and returns a statement that restores the database as it was after 10.
fn with_backup(subject: &Subject, node: &Node) -> &'static str {
    let mut car = connected(node, "car");
    (1..=10).for_each(|n| send(&mut car, "up", &json!({ "n": n })));
    subject.has_all_up_to(10);
    output_of(&mut subject.server.psql("CREATE TABLE backup AS TABLE verge_progress"));
    (11..=30).for_each(|n| send(&mut car, "up", &json!({ "n": n })));
    subject.has_all_up_to(30);
    until("the node has trimmed its outbox", || node.metric("verge_outbox_rows", "out") == 0);
    "DELETE FROM t WHERE n > 10; DELETE FROM verge_progress; INSERT INTO verge_progress TABLE backup"
}

#[test]
fn a_restored_database_gets_its_gap_again_with_and_without_a_restart() {
    let (site, subject) = (Site::new(), postgres("table = 't'"));
    let mut node = origin(&site, "uplink.keep_sent=1h");
    let mut cloud = cloud(&site, "cloud", &node, &subject.config);
    let restore = with_backup(&subject, &node);

    // No new row makes it look.
    output_of(&mut subject.server.psql(restore));
    subject.has_all_up_to(30);
    assert_eq!(cloud.metric("verge_sink_lost_rows_total", "out"), 20);
    assert!(cloud.answer("/readyz").1.contains("sink out has gone backwards by 20 rows"));

    cloud.kill();
    node.kill();
    output_of(&mut subject.server.psql(restore));
    node.start();
    send(&mut connected(&node, "car"), "up", &json!({"n": 31}));
    cloud.start();
    subject.has_all_up_to(31);
    assert_eq!(cloud.metric("verge_sink_missing_rows_total", "out"), 0);
}

#[test]
fn a_gap_that_the_node_no_longer_has_is_counted() {
    let (site, subject) = (Site::new(), postgres("table = 't'"));
    let node = origin(&site, "uplink.keep_sent=0s");
    let cloud = cloud(&site, "cloud", &node, &subject.config);
    output_of(&mut subject.server.psql(with_backup(&subject, &node)));
    send(&mut connected(&node, "car"), "up", &json!({"n": 31}));
    until("the new row is stored", || subject.numbers().contains(&31));
    assert_eq!(subject.numbers(), Vec::from_iter((1..=10).chain([31])));
    until("the gap is counted", || cloud.metric("verge_sink_missing_rows_total", "out") == 20);
}

#[test]
fn a_holder_whose_account_fails_gives_its_lease_to_one_that_works() {
    let (site, subject) = (Site::new(), postgres("table = 't'"));
    let node = origin(&site, "uplink.keep_sent=1h");
    let clouds = ["a", "b"].map(|user| {
        let create = format!("CREATE USER {user} SUPERUSER PASSWORD '{PASSWORD}'");
        output_of(&mut subject.server.psql(&create));
        let sink = subject.config.replace("verge@", &format!("{user}@"));
        cloud(&site, &format!("cloud-{user}"), &node, &sink)
    });
    let last = publish_during(node.mqtt, 0, || {
        until("the leases are shared out", || {
            holder(&clouds, "lake") != holder(&clouds, "sink-out")
        });
        let first = holder(&clouds, "sink-out");
        writes(&clouds[first]);
        let user = ["a", "b"][first];
        output_of(&mut subject.server.psql(&format!("ALTER USER {user} NOLOGIN")));
        let end = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename";
        output_of(&mut subject.server.psql(&format!("{end} = '{user}'")));
        writes(&clouds[1 - first]);
    });
    subject.has_all_up_to(last);
}

#[test]
fn a_table_with_row_security_gets_the_rows_that_its_policy_allows() {
    let (site, subject) = (Site::new(), postgres("table = 't'"));
    output_of(&mut subject.server.psql(&format!(
        "CREATE USER app PASSWORD '{PASSWORD}'; GRANT ALL ON SCHEMA public TO app;
         GRANT INSERT, SELECT ON t TO app; GRANT ALL ON t_arrival_seq TO app;
         ALTER TABLE t ENABLE ROW LEVEL SECURITY; CREATE POLICY p ON t WITH CHECK (n > 0)"
    )));
    let node = origin(&site, "uplink.keep_sent=1h");
    let cloud = cloud(&site, "cloud", &node, &subject.config.replace("verge@", "app@"));
    let mut car = connected(&node, "car");
    [1, -1, 2].into_iter().for_each(|n| send(&mut car, "up", &json!({ "n": n })));
    subject.has_all_up_to(2);
    until("the other is a dead letter", || cloud.list("dead-letters").len() == 1);
}

#[test]
fn a_restore_takes_no_replayed_letter_away_and_doubles_none() {
    let (site, subject) = (Site::new(), postgres("table = 't'"));
    let psql = |sql: &str| output_of(&mut subject.server.psql(sql));
    psql("ALTER TABLE t ADD CONSTRAINT c CHECK (n NOT IN (5, 15))");
    let node = origin(&site, "uplink.keep_sent=1h");
    let cloud = cloud(&site, "cloud", &node, &subject.config);
    let mut car = connected(&node, "car");
    (1..=10).for_each(|n| send(&mut car, "up", &json!({ "n": n })));
    until("they are settled", || subject.numbers().len() == 9);
    psql("CREATE TABLE backup AS TABLE verge_progress");
    (11..=20).for_each(|n| send(&mut car, "up", &json!({ "n": n })));
    until("they are settled", || subject.numbers().len() == 18);
    psql("ALTER TABLE t DROP CONSTRAINT c");
    cloud.post("/api/v1/dead-letters/replay", &json!({"destination": "sink:out"}));
    assert_eq!(subject.numbers().len(), 20);
    psql(
        "DELETE FROM t WHERE n > 10 OR n = 5; DELETE FROM verge_progress; INSERT INTO verge_progress TABLE backup",
    );
    until("all are back", || subject.numbers().len() >= 20);
    let mut numbers = subject.numbers();
    numbers.sort_unstable();
    assert_eq!(numbers, Vec::from_iter(1..=20));
}
