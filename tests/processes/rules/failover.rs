//! Rows reach the lake and a sink once, whichever process of the cloud tier or copy of a disk has them.

use serde_json::json;

use super::contract::{Subject, publish_during};
use super::sinks::postgres;
use super::{configured, connected, rule, send};
use crate::node::{Node, agent};
use crate::programs::{installed, output_of};
use crate::servers::PASSWORD;
use crate::site::Site;
use crate::time::{millis, pause, until};

/// A node whose topic `up` goes to the lake and to the sink `out`, and two processes that have that sink.
pub(super) fn started(site: &Site, sink: &str, shared_lake: bool) -> (Node, [Node; 2]) {
    started_with(site, (sink, shared_lake), |name, node| site.cloud(name, &[node]))
}

fn started_with(
    site: &Site,
    (sink, shared_lake): (&str, bool),
    cloud: impl Fn(&str, &Node) -> Node,
) -> (Node, [Node; 2]) {
    let sql = "SELECT payload.n AS n, payload.text AS text FROM 'up'";
    let toml = format!(
        "[uplink]\nselect = ['up']\nlinger = '20ms'\nshared_lake = {shared_lake}\n{}",
        rule("r", sql, "{ type = 'sink', name = 'out' }")
    );
    let node = configured(site, site.mesh_node("origin", "rsu", &[]), &toml).started();
    let toml = format!("[[sinks]]\nname = 'out'\n{sink}");
    let cloud = |name| configured(site, cloud(name, &node), &toml).env("SECRET", PASSWORD);
    let clouds = ["cloud-a", "cloud-b"].map(|name| cloud(name).started());
    (node, clouds)
}

/// Waits until exactly one process holds a lease, and returns its place.
pub(super) fn holder(clouds: &[Node; 2], lease: &str) -> usize {
    let mut held = [0; 2];
    until("one process holds the lease", || {
        held = clouds.each_ref().map(|it| it.metric("verge_cloud_lease_held", lease));
        held[0] != held[1]
    });
    usize::from(held[1] == 1)
}

pub(super) fn writes(cloud: &Node) {
    let before = cloud.metric("verge_sink_rows_total", "out");
    until("it writes rows", || cloud.metric("verge_sink_rows_total", "out") > before);
}

fn waiting(node: &Node) -> u64 {
    node.metric("verge_outbox_rows", "") + node.metric("verge_uplink_rows", "")
}

fn has_all(subject: &Subject, cloud: &Node, last: u64) {
    subject.has_all_up_to(last);
    let sql =
        json!({"sql": "SELECT count(*) AS n, count(DISTINCT json) AS different FROM messages"});
    until("the lake has each message once", || {
        let url = format!("http://{}/api/v1/query", cloud.admin);
        let answer: serde_json::Value =
            agent().post(url).send_json(&sql).unwrap().body_mut().read_json().unwrap();
        pause(millis(200));
        answer["rows"] == json!([{"n": last, "different": last}])
    });
}

#[test]
fn a_standby_takes_over_from_a_process_that_is_killed_or_paused() {
    let site = Site::new();
    a_standby_takes_over(&site, |name, node| site.cloud(name, &[node]));
}

/// `cloud` prepares a process that joins a node.
pub(crate) fn a_standby_takes_over(site: &Site, cloud: impl Fn(&str, &Node) -> Node) {
    let subject = postgres("table = 't'");
    let (node, mut clouds) = started_with(site, (&subject.config, true), cloud);
    let last = publish_during(node.mqtt, 0, || {
        let first = holder(&clouds, "sink-out");
        writes(&clouds[first]);
        clouds[first].signal("STOP");
        writes(&clouds[1 - first]);
        // It wakes with rows in hand, and believes that it holds the lease.
        clouds[first].signal("CONT");
        pause(millis(1_000));
        clouds[1 - first].kill();
        writes(&clouds[first]);
        clouds.swap(0, first);
    });
    has_all(&subject, &clouds[0], last);
    until("no row waits for the dead process", || waiting(&node) == 0);
}

#[test]
fn a_process_that_freezes_within_a_transaction_does_not_block_its_standby() {
    let site = Site::new();
    let subject = postgres("timeout = '5m'\nsql = 'INSERT INTO t SELECT ${n} FROM pg_sleep(1)'");
    let (node, clouds) = started(&site, &subject.config, true);
    until("the leases are shared out", || holder(&clouds, "lake") != holder(&clouds, "sink-out"));
    let first = holder(&clouds, "sink-out");
    send(&mut connected(&node, "car"), "up", &json!({"n": 1}));
    let sleeping = "SELECT 1 FROM pg_stat_activity WHERE wait_event = 'PgSleep'";
    until("it writes", || output_of(&mut subject.server.psql(sleeping)).contains('1'));
    clouds[first].signal("STOP");
    subject.has_all_up_to(1);
}

#[test]
fn a_standby_acknowledges_what_the_holder_has_stored() {
    let (site, subject) = (Site::new(), postgres("table = 't'"));
    let (node, clouds) = started(&site, &subject.config, false);
    let last = publish_during(node.mqtt, 0, || {
        until("the leases are shared out", || {
            holder(&clouds, "lake") != holder(&clouds, "sink-out")
        });
        writes(&clouds[holder(&clouds, "sink-out")]);
    });
    has_all(&subject, &clouds[0], last);
    until("the node deletes its rows", || waiting(&node) == 0);
}

#[test]
fn a_node_that_starts_from_a_snapshot_of_its_disk_loses_and_doubles_no_row() {
    let (site, subject) = (Site::new(), postgres("table = 't'"));
    let (mut node, mut clouds) = started(&site, &subject.config, true);
    let publish = |node: &Node, numbers: std::ops::RangeInclusive<u64>| {
        let mut car = connected(node, "car");
        numbers.for_each(|n| send(&mut car, "up", &json!({"n": n})));
    };
    clouds.iter_mut().for_each(|cloud| assert!(cloud.terminate().success()));
    publish(&node, 1..=5);
    node.kill();
    let (data, snapshot) = (site.path("origin.data"), site.path("snapshot"));
    output_of(installed("cp").arg("-a").args([&data, &snapshot]));
    node.start();
    publish(&node, 6..=10);
    clouds[0].start();
    has_all(&subject, &clouds[0], 10);

    node.kill();
    std::fs::remove_dir_all(&data).and_then(|()| std::fs::rename(&snapshot, &data)).unwrap();
    assert!(clouds[0].terminate().success());
    node.start();
    publish(&node, 11..=20);
    clouds[0].start();
    has_all(&subject, &clouds[0], 20);
    assert_eq!(clouds[0].metric("lake_rows_missing_total", ""), 0);
}
