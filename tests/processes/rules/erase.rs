//! `verge-cloud erase`, beside a cloud tier that ingests.

use serde_json::json;

use super::contract::publish_during;
use super::delta::rows;
use super::{configured, connected, rule, send};
use crate::client::Client;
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

    let erase = |id| site.verge_cloud(["erase", "--lake", "lake", "--name", id]);
    let last = publish_during(node.mqtt, 100, || {
        until("others report", || count("t") > Some(6));
        let said = output_of(&mut erase("car-1"));
        for part in [
            "dead_letters: 1 rows erased",
            "messages: 3 rows erased",
            "1 rows of others name it",
            "t: 2 rows erased",
            "other rows of rules have no username",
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

#[test]
fn security_a_vehicle_goes_by_its_name_and_its_backlog_stays_out() {
    let site = Site::new();
    let rules = rule("r", "SELECT clientid, payload FROM 'up'", "{ type = 'sink', name = 'out' }");
    let node = configured(&site, site.mesh_node("origin", "rsu", &[]), &rules)
        .with([
            "uplink.linger=20ms",
            "uplink.select=#",
            "auth.chain=[{ type = 'builtin' }]",
            "settings.issuers=origin",
        ])
        .started();
    let sink = "[[sinks]]\nname = 'out'\ntype = 'delta'\ntable = 't'\nlinger = '200ms'";
    let mut cloud = configured(&site, site.cloud("cloud", &[&node]), sink)
        .with(["lake.commit_interval=200ms"])
        .started();
    let report = |name: &str, client_id: &str| {
        node.send("PUT", &format!("/api/v1/users/{name}"), &json!({"password": "right"}));
        let mut car = Client::v5(client_id).with_user(name, "right");
        car.connect(node.mqtt);
        send(&mut car, "up", &json!({}));
    };
    let counts = || {
        ["messages", "t"].map(|table| {
            rows(&site, &format!("SELECT count(*) AS n FROM {table}"))[0]["n"].as_u64()
        })
    };
    // The vehicle has also used the ClientId of another.
    for (name, client_id) in
        [("car-7", "tcu-0815"), ("car-7", "car-8"), ("car-8", "car-8"), ("fleet", "van-1")]
    {
        report(name, client_id);
    }
    until("all is stored", || counts() == [Some(4); 2]);
    cloud.terminate();
    report("car-7", "tcu-0815");
    report("car-8", "car-8");

    let erase = |name| site.verge_cloud(["erase", "--lake", "lake", "--name", name]);
    assert!(
        crate::programs::refusal_of(&mut erase("car-8"), 2)
            .contains("\"car-7\" has used this name")
    );
    let said = output_of(&mut erase("car-7"));
    assert!(said.contains("2 rows without a username") && !said.contains("are gone"), "{said}");
    assert_eq!(counts(), [Some(2), Some(3)]);
    assert!(crate::programs::refusal_of(&mut erase("van-1"), 2).contains("--shared-login"));
    output_of(erase("van-1").args(["--shared-login", "fleet"]));
    cloud.start();
    until("the other vehicle's backlog is stored", || counts() == [Some(2), Some(3)]);
    assert_eq!(
        rows(&site, "SELECT DISTINCT username FROM messages"),
        json!([{"username": "car-8"}])
    );
    assert_eq!(rows(&site, "SELECT DISTINCT clientid FROM t"), json!([{"clientid": "car-8"}]));
}

#[test]
fn security_an_erased_vehicle_does_not_return_with_a_window() {
    let site = Site::new();
    let sql = "SELECT clientid, count(*) AS n FROM 'up' GROUP BY clientid, sliding('6s', '2s')";
    let rules = rule("r", sql, "{ type = 'sink', name = 'out' }");
    let node = configured(&site, site.mesh_node("origin", "rsu", &[]), &rules)
        .with(["uplink.linger=20ms"])
        .started();
    let sink = "[[sinks]]\nname = 'out'\ntype = 'delta'\ntable = 't'\nlinger = '200ms'";
    let mut cloud = configured(&site, site.cloud("cloud", &[&node]), sink).started();
    let clients =
        || rows(&site, "SELECT clientid, count(*) AS n FROM t GROUP BY clientid ORDER BY clientid");
    send(&mut connected(&node, "car-7"), "up", &json!({}));
    until("the first window is stored", || clients()[0]["clientid"] == "car-7");
    cloud.terminate();
    for name in ["car-7", "car-8"] {
        send(&mut connected(&node, name), "up", &json!({}));
    }
    output_of(&mut site.verge_cloud(["erase", "--lake", "lake", "--name", "car-7"]));
    cloud.start();
    until("only the other's windows are stored", || {
        clients() == json!([{"clientid": "car-8", "n": 3}])
    });
}
