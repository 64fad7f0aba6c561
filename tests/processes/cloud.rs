//! What an uplink selects is in the table once, whatever is killed on the way.

use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::{Value, json};
use verge_mqtt_proto::QoS;

use crate::background::beside;
use crate::client::Client;
use crate::node::Node;
use crate::programs::{output_of, refusal_of, run};
use crate::site::Site;
use crate::time::{SOON, eventually, millis, now, pause, until};

/// Kills of either side.
const KILLS: usize = 8;

/// Publications under way at once.
const WINDOW: usize = 32;

#[test]
fn every_selected_record_is_in_the_table_once() {
    let mut rng = StdRng::seed_from_u64(11);
    let site = Site::new();
    let mut node = site.mesh_node("origin", "rsu", &[]).with(["uplink.select=v2x/#"]).started();
    let mut cloud = site.cloud("cloud", &[&node]).with(["lake.commit_interval=200ms"]).started();
    let at = node.mqtt;
    let publisher = |finish: &AtomicBool| {
        let mut client = Client::v5("vehicle");
        let mut last = 0_u64;
        let mut deadline = None;
        loop {
            if !client.is_connected() && client.try_connect(at).is_err() {
                pause(millis(10));
            }
            if finish.load(Ordering::Acquire) {
                if client.unacknowledged() == 0 {
                    return last;
                }
                let deadline = *deadline.get_or_insert_with(|| now() + SOON);
                assert!(now() < deadline, "{} unacknowledged", client.unacknowledged());
            } else if client.unacknowledged() < WINDOW {
                last += 1;
                let text = json!({"n": last, "lat": 48.1, "lon": 11.5, "speed": 13.9});
                // Exactly once to the node, so that records are publications.
                client.publish("v2x/cam/vehicle", &text.to_string(), QoS::ExactlyOnce);
                client.publish("other/x", "not selected", QoS::AtMostOnce);
            }
            client.work(millis(1));
        }
    };
    let published = beside(publisher, || {
        for kill in 0..KILLS {
            pause(Duration::from_millis(rng.random_range(200..1_200)));
            let victim = if kill % 2 == 0 { &mut cloud } else { &mut node };
            victim.kill();
            pause(Duration::from_millis(rng.random_range(0..400)));
            victim.start();
        }
    });
    println!("{published} published");
    assert!(published > 100);
    until("the outbox is empty", || node.get("/api/v1/ledger")["uplink"]["pending"] == 0);
    let uplink = &node.get("/api/v1/ledger")["uplink"];
    assert_eq!(*uplink, json!({"selected": published, "acked": published, "pending": 0}));

    let lake = site.lake().display().to_string();
    let ask = |sql: &str, format: &str| {
        output_of(&mut site.verge_cloud(["query", sql, "--lake", &lake, "--format", format]))
    };
    let sql = "SELECT origin, count(*) AS n, count(DISTINCT seq) AS seqs, min(seq) AS first, \
               max(seq) AS last FROM messages GROUP BY origin";
    let rows: Value = serde_json::from_str(&ask(sql, "json")).expect("JSON");
    let n = published;
    assert_eq!(rows, json!([{"origin": "origin", "n": n, "seqs": n, "first": 1, "last": n}]));
    assert_eq!(ask(sql, "csv"), format!("origin,n,seqs,first,last\norigin,{n},{n},1,{n}\n"));
    let table = ask(sql, "table");
    let row = table.lines().nth(3).expect("the row below the titles");
    let cells: Vec<&str> = row.split('|').map(str::trim).filter(|cell| !cell.is_empty()).collect();
    let n = published.to_string();
    assert_eq!(cells, ["origin", &n, &n, "1", &n], "{table}");

    let sql = "SELECT DISTINCT client_id, topic, qos, lat, lon, speed FROM messages";
    let rows: Value = serde_json::from_str(&ask(sql, "json")).expect("JSON");
    let row = json!([{"client_id": "vehicle", "topic": "v2x/cam/vehicle", "qos": 2,
        "lat": 48.1, "lon": 11.5, "speed": 13.9}]);
    assert_eq!(rows, row);
    let sql = "SELECT count(DISTINCT json) AS texts FROM messages";
    assert_eq!(ask(sql, "csv"), format!("texts\n{n}\n"), "every publication");

    let sql =
        "SELECT a.seq, b.seq FROM messages a JOIN messages b ON b.seq = a.seq + 1 WHERE a.seq = 1";
    assert_eq!(
        serde_json::from_str::<Value>(&ask(sql, "json")).unwrap(),
        json!([{"a.seq": 1, "b.seq": 2}])
    );

    // What cannot be asked is refused in one line.
    let query = |sql: &str, lake: &str| site.verge_cloud(["query", sql, "--lake", lake]);
    for (sql, says) in [
        ("SELEKT 1", "SQL"),
        ("SELECT nothing FROM messages", "nothing"),
        ("SELECT 1 FROM nowhere", "nowhere"),
        ("DROP TABLE messages", "SQL"),
        ("", "SQL"),
    ] {
        let said = refusal_of(&mut query(sql, &lake), 2);
        assert!(said.contains(says), "{sql}: {said}");
    }
    let missing = site.path("no-lake").display().to_string();
    let said = refusal_of(&mut query("SELECT 1", &missing), 2);
    assert!(said.contains("no-lake"), "{said}");
    assert_eq!(cloud.terminate().code(), Some(0));
}

#[test]
fn a_cloud_tier_that_comes_late_gets_everything() {
    let site = Site::new();
    let mut node = site.mesh_node("origin", "rsu", &[]).with(["uplink.select=v2x/#"]).started();
    let mut client = Client::v4("vehicle");
    client.connect(node.mqtt);
    for number in 0..200 {
        client.publish("v2x/x", &number.to_string(), QoS::AtLeastOnce);
        if client.unacknowledged() > WINDOW {
            client.settle();
        }
    }
    client.settle();
    node.kill();
    node.start();
    assert_eq!(node.get("/api/v1/ledger")["uplink"]["pending"], 200);
    let cloud = site.cloud("cloud", &[&node]).started();
    until("the outbox is empty", || node.get("/api/v1/ledger")["uplink"]["pending"] == 0);
    let lake = site.lake().display().to_string();
    let sql = "SELECT count(*), count(DISTINCT seq), max(seq) FROM messages";
    let mut query: Command = site.verge_cloud(["query", sql, "--lake", &lake, "--format", "csv"]);
    let said = output_of(&mut query);
    assert_eq!(said.lines().nth(1), Some("200,200,200"), "{said}");
    let lag = eventually("the cloud tier knows the node", || {
        cloud.list("uplinks").into_iter().find(|uplink| uplink["origin"] == "origin")
    });
    println!("{lag}");
}

#[test]
fn another_lake_is_refused_and_a_moved_one_is_the_same() {
    let site = Site::new();
    let mut cloud = site.cloud("cloud", &[]).started();
    cloud.terminate();
    let moved = site.path("moved");
    std::fs::rename(site.lake(), &moved).unwrap();
    assert!(cloud.refuses_to_start().contains("is not the lake that this process has written to"));
    assert!(!site.lake().exists());
    cloud.replace_option("--lake", &moved.display().to_string());
    cloud.start();
}

#[test]
fn a_restored_lake_raises_an_alarm_and_is_filled_again() {
    let site = Site::new();
    let mut node = site.mesh_node("origin", "rsu", &[]).with(["uplink.select=up"]).started();
    let mut cloud = site.cloud("cloud", &[&node]).with(["lake.commit_interval=200ms"]).started();
    let send = |node: &Node, count| {
        let mut car = crate::rules::connected(node, "car");
        (0..count).for_each(|_| car.publish("up", "x", QoS::AtLeastOnce));
        car.settle();
    };
    let has_rows = |node: &Node, count: u64| {
        let sql = "SELECT count(*) AS n, count(DISTINCT seq) AS seqs FROM messages";
        until("the lake has all rows once, and the outbox none", || {
            let query = ["query", sql, "--lake", "lake", "--format", "csv"];
            run(&mut site.verge_cloud(query)).stdout
                == format!("n,seqs\n{count},{count}\n").as_bytes()
                && node.get("/api/v1/ledger")["uplink"]["pending"] == 0
        });
    };
    send(&node, 10);
    has_rows(&node, 10);
    cloud.terminate();
    let copy = site.path("copy");
    output_of(Command::new("cp").arg("-a").arg(site.lake()).arg(&copy));
    cloud.start();
    send(&node, 20);
    has_rows(&node, 30);
    assert!(!cloud.answer("/readyz").1.contains("the lake lacked"));

    cloud.terminate();
    node.terminate();
    std::fs::remove_dir_all(site.lake()).unwrap();
    std::fs::rename(&copy, site.lake()).unwrap();
    node.start();
    send(&node, 5);
    cloud.start();
    has_rows(&node, 35);
    assert!(cloud.answer("/readyz").1.contains("the lake lacked 20 rows"));

    // Under the running process, its mount goes, and an older state returns.
    output_of(Command::new("cp").arg("-a").arg(site.lake()).arg(&copy));
    send(&node, 7);
    has_rows(&node, 42);
    std::fs::rename(site.lake(), site.path("gone")).unwrap();
    send(&node, 1);
    until("the commit is refused", || cloud.log().contains("is not the lake that this process"));
    cloud.signal("STOP");
    // Its leases have made the directory again.
    let _ = std::fs::remove_dir_all(site.lake());
    std::fs::rename(&copy, site.lake()).unwrap();
    cloud.signal("CONT");
    has_rows(&node, 43);
    assert!(cloud.answer("/readyz").1.contains("the lake lacked 27 rows"));

    // The same while no rows come.
    output_of(Command::new("cp").arg("-a").arg(site.lake()).arg(&copy));
    send(&node, 2);
    has_rows(&node, 45);
    cloud.signal("STOP");
    std::fs::remove_dir_all(site.lake()).unwrap();
    std::fs::rename(&copy, site.lake()).unwrap();
    cloud.signal("CONT");
    has_rows(&node, 45);
}
