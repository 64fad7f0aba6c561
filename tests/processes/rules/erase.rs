//! `verge-cloud erase`, beside a cloud tier that ingests.

use serde_json::json;

use super::contract::publish_during;
use super::delta::rows;
use super::{configured, connected, rule, send};
use crate::programs::{output_of, run};
use crate::site::Site;
use crate::time::until;

#[test]
fn a_vehicle_leaves_every_table_and_the_dead_letters_while_others_report() {
    let site = Site::new();
    let sql = "SELECT clientid AS vin, payload.n AS n FROM 'up'";
    let toml = rule("r", sql, "{ type = 'sink', name = 'out' }");
    let node = configured(&site, site.mesh_node("origin", "rsu", &[]), &toml)
        .with(["uplink.linger=20ms", "uplink.select=#"])
        .started();
    let toml = "[[sinks]]\nname = 'out'\ntype = 'delta'\ntable = 't'\ntypes = { n = 'long' }\nlinger = '200ms'";
    let cloud = configured(&site, site.cloud("cloud", &[&node]), toml)
        .with(["lake.commit_interval=200ms", "lake.upkeep_interval=200ms"])
        .started();
    for car in ["car-1", "car-10", "7"] {
        let mut car = connected(&node, car);
        for n in [json!(1), json!("bad"), json!(7)] {
            send(&mut car, "up", &json!({ "n": n }));
        }
    }
    send(&mut connected(&node, "office"), "cmd/car-1", &json!({}));
    let count = |of: &str| rows(&site, &format!("SELECT count(*) AS n FROM {of}"))[0]["n"].as_u64();
    until("all is stored", || {
        [count("messages"), count("t"), count("dead_letters")] == [Some(10), Some(6), Some(3)]
    });

    let erase = |id| site.verge_cloud(["erase", "--lake", "lake", "--client-id", id]);
    let last = publish_during(node.mqtt, 100, || {
        until("others report", || count("t") > Some(6));
        let said = output_of(&mut erase("car-1"));
        for part in [
            "dead_letters: 1 rows erased",
            "messages: 3 rows erased",
            "1 rows of others name it",
            "t: 2 rows erased",
            "Its bytes are gone from the lake ",
        ] {
            assert!(said.contains(part), "{said}");
        }
    });
    let reports = Some(last - 100);
    until("no other row is lost or doubled", || {
        count("t WHERE vin = 'vehicle'") == reports
            && count("messages WHERE client_id = 'vehicle'") == reports
    });
    assert_eq!(count("messages WHERE client_id <> 'vehicle'"), Some(7));
    assert_eq!(count("t WHERE vin <> 'vehicle'"), Some(4));
    assert_eq!(cloud.list("dead-letters").len(), 2);
    assert_eq!(cloud.metric("verge_sink_failures_total", "out"), 0);

    let astray = run(&mut site.verge_cloud(["erase", "--lake", ".", "--client-id", "car-10"]));
    assert!(!astray.status.success() && astray.stdout.is_empty(), "{astray:?}");

    // Each vehicle has a report with this number.
    let unsure = run(&mut erase("7"));
    assert_eq!(unsure.status.code(), Some(1));
    assert!(String::from_utf8_lossy(&unsure.stdout).contains("--column"), "{unsure:?}");
    output_of(erase("7").args(["--column", "vin"]));
    assert_eq!(count("t WHERE vin <> 'vehicle'"), Some(2));
    assert_eq!(cloud.list("dead-letters")[0]["row"], json!({"vin": "car-10", "n": "bad"}));
}
