//! What one node shows of, and does to, the others.

use std::fs;

use verge_mqtt_proto::QoS;

use super::desk::{desk, status, unit};
use crate::client::Client;
use crate::node::linked;
use crate::programs::{output_of, refusal_of, run};
use crate::site::Site;
use crate::time::until;

#[test]
fn a_client_behind_nat_is_found_kicked_and_deleted_from_the_desk() {
    let site = Site::new();
    let desk = desk(&site, &[]);
    let mut unit = unit(&site, &desk, "rsu-1");
    let mut car = Client::v5("car/7");
    car.connect(unit.mqtt);
    ["a/#", "b"].into_iter().for_each(|filter| _ = car.subscribe(filter, QoS::AtLeastOnce));
    car.publish_with("state", "kept", QoS::AtLeastOnce, true);
    car.settle();
    let seen = status(&desk, &unit);
    assert!(seen["clients"] == 1 && seen["memory_bytes"].as_u64() > Some(1 << 20), "{seen}");
    assert!(desk.answer("/metrics?node=rsu-1").1.contains("verge_clients_connected 1"));
    assert!(desk.ctl(["find", "car/7"]).contains("rsu-1"));
    desk.ctl(["kick", "car/7"]);
    until("it is kicked", || unit.list("clients").is_empty());

    until("the value has come", || desk.list("retained").len() == 1);
    desk.ctl(["delete", "retained", "state"]);
    until("it has gone", || unit.list("retained").is_empty());
    desk.ctl(["delete", "subscription", "car/7", "a/#"]);
    assert!(desk.ctl_refuses(["delete", "subscription", "car/7", "a/#"]).contains("there is no"));
    until("its route has gone", || desk.list("routes").len() == 1);
    unit.kill();
    until("the desk says so", || desk.ctl(["alarms"]).contains("unreachable"));
    unit.start();
    until("it answers", || !status(&desk, &unit).is_null());
    desk.ctl(["delete", "session", "car/7"]);
    until("no route is left", || desk.list("routes").is_empty());
    assert!(!Client::v5("car/7").connect_patiently(desk.mqtt));
    unit.balances();
}

#[test]
fn a_node_that_refuses_settings_raises_an_alarm_and_rules_count_across_the_mesh() {
    let site = Site::new();
    let issuer = site.mesh_node("a", "regional", &[]).with(["settings.issuers=a"]).started();
    let rule = r#"rules=[{ id = "r", sql = "SELECT * FROM 't'", actions = [{ type = "log" }] }]"#;
    let others = ["b", "c"].map(|it| site.mesh_node(it, "rsu", &[&issuer]).with([rule]).started());
    linked(&[&issuer, &others[0], &others[1]]);
    issuer.ctl(["ban", "clientid", "stolen"]);
    until("both say so", || issuer.ctl(["alarms"]).matches("not in settings.issuers").count() == 2);
    for node in &others {
        output_of(&mut site.verge([
            "pub",
            "--url",
            &format!("tcp://{}", node.mqtt),
            "-q",
            "1",
            "-t",
            "t",
            "-m",
            "x",
        ]));
    }
    assert_eq!(issuer.get("/api/v1/rules/r?scope=mesh")["matched"], 2);
}

#[test]
fn certificate_files_are_checked_and_then_watched() {
    let site = Site::new();
    let mqtt = crate::ports::free();
    let toml = format!(
        "listeners = 'tls://{mqtt}'\ntls.cert = 'now/localhost.pem'\ntls.key = 'now/localhost.key'"
    );
    let node = site.configured("n", mqtt, &toml);
    assert!(refusal_of(&mut site.verge(["check", "--strict", "n.toml"]), 2).contains("tls.cert"));
    assert!(run(&mut site.verge(["check", "n.toml"])).stderr.starts_with(b"warning: "));
    output_of(&mut site.verge(["pki", "init"]));
    // As Kubernetes replaces a Secret.
    let install = |days: &str| {
        output_of(&mut site.verge([
            "pki",
            "issue",
            "server",
            "localhost",
            "--days",
            days,
            "--out",
            days,
        ]));
        std::os::unix::fs::symlink(days, site.path("next")).unwrap();
        fs::rename(site.path("next"), site.path("now")).unwrap();
    };
    install("1");
    let node = node.started();
    assert!(node.answer("/readyz").1.contains("expires soon"));
    site.configure("n", "half an edit");
    install("100");
    until("the new one is in use", || node.answer("/readyz").1 == "ready\n");
}

#[test]
fn only_an_unused_data_directory_takes_another_id() {
    let site = Site::new();
    let checked = output_of(&mut site.verge(["check", &site.configure("empty", "")]));
    let host =
        checked.split('"').skip_while(|it| !it.ends_with("\nid = ")).nth(1).unwrap().to_owned();
    let mut node = site.node(&host).started();
    node.terminate();
    node.replace_option("--node-id", "rsu-1");
    node.start();
    Client::v5("car").connect(node.mqtt);
    node.terminate();
    node.replace_option("--node-id", &host);
    assert!(node.refuses_to_start().contains("rsu-1"));
}
