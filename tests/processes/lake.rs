//! The cloud tier over time: upkeep under kills, failing commits, and reloads.

use std::fs;
use std::process::Command;

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use verge_mqtt_proto::QoS;

use crate::client::Client;
use crate::node::Node;
use crate::programs::output_of;
use crate::site::Site;
use crate::time::{millis, pause, until};

/// Settings under which compaction, checkpoints, vacuum and log trimming run all the time.
pub(crate) const BUSY_UPKEEP: [&str; 4] = [
    "lake.commit_interval=5ms",
    "lake.upkeep_interval=10ms",
    "lake.vacuum_after=1s",
    "lake.log_retention=1s",
];

/// Answers `n,n,n` if the rows 1 to `n` are each in the table once.
pub(crate) const COUNTS: &str = "SELECT count(*), count(DISTINCT seq), max(seq) FROM messages";

#[test]
fn rows_stay_exactly_once_when_upkeep_is_killed_or_terminated() {
    let site = Site::new();
    let node = origin(&site).started();
    let mut cloud = site.cloud("cloud", &[&node]).with(BUSY_UPKEEP).started();
    let published = interrupt_upkeep(&node, &mut cloud);
    assert_eq!(counts(&site), format!("{published},{published},{published}"));
    let first_entry = site.lake().join(format!("messages/_delta_log/{:020}.json", 0));
    assert!(!first_entry.exists(), "the log is trimmed");
    assert!(!cloud.log().contains("panicked"), "{}", cloud.log());
}

#[test]
fn failing_commits_show_in_readiness_and_lag_until_they_succeed() {
    let site = Site::new();
    let node = origin(&site).started();
    let cloud = site.cloud("cloud", &[&node]).with(["lake.commit_interval=10ms"]).started();
    let mut vehicle = Vehicle::at(&node);
    vehicle.publish();
    drained(&node);
    let (table, away) = (site.lake().join("messages"), site.path("away"));
    // Stopped, so that it never finds the table missing and creates a new one.
    cloud.signal("STOP");
    fs::rename(&table, &away).expect("a directory can be renamed");
    fs::write(&table, "not a directory").expect("a file can be written");
    cloud.signal("CONT");
    vehicle.publish();
    until("it is not ready", || cloud.status("/readyz") == Some(503));
    let (_, said) = cloud.answer("/readyz");
    assert!(said.starts_with("not ready: commits fail: table 'messages'"), "{said}");
    until("the lag shows", || {
        cloud.metric("uplink_lag_rows", "") == 1 && cloud.metric("lake_commit_lag_seconds", "") > 0
    });

    cloud.signal("STOP");
    fs::remove_file(&table).expect("a file can be removed");
    fs::rename(&away, &table).expect("a directory can be renamed");
    cloud.signal("CONT");
    until("it is ready again", || cloud.status("/readyz") == Some(200));
    assert_eq!(counts(&site), "2,2,2");
}

#[test]
fn sighup_applies_lake_settings_and_survives_a_bad_file() {
    let site = Site::new();
    let node = origin(&site).started();
    let mut cloud = site.cloud("cloud", &[&node]);
    cloud.args(["--config", &site.configure("cloud", "[lake]\ncommit_interval = \"1h\"\n")]);
    cloud.start();
    let mut vehicle = Vehicle::at(&node);
    vehicle.publish();
    until("the row is held", || cloud.metric("uplink_held_bytes", "") > 0);

    site.configure("cloud", "[lake]\ncommit_interval = \"soon\"\n");
    cloud.hang_up();
    until("the file is refused", || cloud.log().contains("reload failed"));
    assert!(cloud.log().contains("lake.commit_interval"), "{}", cloud.log());
    assert_eq!(cloud.status("/readyz"), Some(200));

    site.configure("cloud", "[lake]\ncommit_interval = \"10ms\"\n[node]\nregion = \"north\"\n");
    cloud.hang_up();
    drained(&node);
    assert_eq!(counts(&site), "1,1,1");
    let log = cloud.log();
    let restart = log.lines().find(|line| line.contains("need a restart")).expect("a warning");
    assert!(restart.contains("node.region") && !restart.contains("lake.commit"), "{restart}");
}

#[test]
fn security_sighup_cuts_off_a_revoked_node() {
    let site = Site::new();
    let text = |name: &str| site.path(name).display().to_string();
    output_of(&mut site.verge(["pki", "init", "--ca", &text("ca")]));
    let certified = |node: Node| {
        let name = node.name.clone();
        let (ca, out) = (text("ca"), text(&format!("{name}.certs")));
        output_of(&mut site.verge(["pki", "issue", "node", &name, "--ca", &ca, "--out", &out]));
        node.with([
            "mesh.dev=false",
            &format!("mesh.cert={out}/{name}.pem"),
            &format!("mesh.key={out}/{name}.key"),
            &format!("mesh.ca={out}/ca.pem"),
        ])
    };
    let node = certified(origin(&site)).started();
    let crl = format!("mesh.crl={}", text("ca/crl.pem"));
    let cloud = certified(site.cloud("cloud", &[&node]));
    let cloud = cloud.with([&crl, "lake.commit_interval=10ms"]).started();
    let mut vehicle = Vehicle::at(&node);
    vehicle.publish();
    drained(&node);

    let cert = text("origin.certs/origin.pem");
    output_of(&mut site.verge(["pki", "revoke", &cert, "--ca", &text("ca")]));
    cloud.hang_up();
    until("it has reloaded", || cloud.log().contains("configuration reloaded"));
    assert!(!cloud.log().contains("links_closed=0"), "{}", cloud.log());
    vehicle.publish();
    // Time for the node to dial again.
    pause(millis(2_000));
    assert_eq!(node.get("/api/v1/ledger")["uplink"]["pending"], 1);
    assert_eq!(counts(&site), "1,1,1");
}

/// A node that is not started, whose uplink sends each publication at once.
pub(crate) fn origin(site: &Site) -> Node {
    site.mesh_node("origin", "rsu", &[]).with(["uplink.select=v2x/#", "uplink.linger=1ms"])
}

/// Publishes a trickle of rows, and kills or terminates the cloud tier while its upkeep runs.
/// Returns the number of rows once they are committed and every step of upkeep has run.
pub(crate) fn interrupt_upkeep(node: &Node, cloud: &mut Node) -> u64 {
    let mut rng = StdRng::seed_from_u64(47);
    let mut vehicle = Vehicle::at(node);
    for life in 0..6 {
        vehicle.publish_until(cloud, "lake_compactions_total");
        for _ in 0..rng.random_range(0..40) {
            vehicle.publish();
        }
        if life % 3 == 2 {
            assert_eq!(cloud.terminate().code(), Some(0));
        } else {
            cloud.kill();
        }
        cloud.start();
    }
    vehicle.publish_until(cloud, "lake_files_vacuumed_total");
    vehicle.publish_until(cloud, "lake_log_files_trimmed_total");
    // The next life has only the checkpoint to read the watermark from.
    cloud.kill();
    cloud.start();
    vehicle.publish();
    drained(node);
    until("few files are live", || (1..40).contains(&cloud.metric("lake_files", "messages")));
    // Stopped, because the grace period of these settings is shorter than a slow query.
    assert_eq!(cloud.terminate().code(), Some(0));
    vehicle.published
}

/// The only row of a query's answer in CSV.
pub(crate) fn row_of(query: &mut Command) -> String {
    output_of(query).lines().nth(1).expect("a row below the header").to_owned()
}

struct Vehicle {
    client: Client,
    published: u64,
}

impl Vehicle {
    fn at(node: &Node) -> Self {
        let mut client = Client::v5("vehicle");
        client.connect(node.mqtt);
        Self { client, published: 0 }
    }

    fn publish(&mut self) {
        self.published += 1;
        self.client.publish("v2x/cam", &self.published.to_string(), QoS::AtLeastOnce);
        self.client.settle();
        pause(millis(5));
    }

    /// Publishes until a counter of the cloud tier's present life has moved.
    fn publish_until(&mut self, cloud: &Node, counter: &str) {
        until(counter, || {
            for _ in 0..5 {
                self.publish();
            }
            cloud.metric(counter, "") > 0
        });
    }
}

fn drained(node: &Node) {
    until("the outbox is empty", || node.get("/api/v1/ledger")["uplink"]["pending"] == 0);
}

fn counts(site: &Site) -> String {
    let lake = site.lake().display().to_string();
    row_of(&mut site.verge_cloud(["query", COUNTS, "--lake", &lake, "--format", "csv"]))
}
