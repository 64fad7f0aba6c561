//! One node shows the whole mesh, over its links.

use serde_json::{Value, json};
use verge_mqtt_proto::QoS;

use super::{call, call_with, column};
use crate::client::Client;
use crate::node::{linked, routed};
use crate::rules::{configured, connected, subscriber};
use crate::site::Site;
use crate::time::until;

#[test]
fn a_roadside_unit_lists_and_kicks_the_clients_of_another_region() {
    let site = Site::new();
    let north = site.mesh_node("north", "regional", &[]).with(["node.region=n"]).started();
    let south = site.mesh_node("south", "regional", &[&north]).with(["node.region=s"]).started();
    let here = site.mesh_node("here", "rsu", &[&north]).with(["node.region=n"]).started();
    let mut there = site.mesh_node("there", "rsu", &[&south]).with(["node.region=s"]).started();
    let mut car = Client::v5("car-2");
    car.asks = &[("verge-position", "48.1,11.5")];
    car.connect(there.mqtt);
    car.subscribe("cmd/+", QoS::AtLeastOnce);
    let _others =
        [subscriber(&here, "car-1", "other"), connected(&south, "car-3"), connected(&here, "app")];

    let list = |query: &str| here.get(&format!("/api/v1/{query}&scope=mesh"));
    until("all nodes answer", || list("clients?")["total"] == 4);
    assert_eq!(column(&list("clients?search=car"), "node"), json!(["here", "there", "south"]));
    assert_eq!(column(&list("clients?limit=2&page=2"), "client"), json!(["car-2", "car-3"]));
    assert_eq!(
        column(&list("clients?client=car-2"), "position"),
        json!([{"lat": 48.1, "lon": 11.5}])
    );
    assert_eq!(column(&list("subscriptions?topic=cmd/x"), "client"), json!(["car-2"]));
    assert_eq!(list("ledger?")["nodes"].as_array().unwrap().len(), 4);
    let status = &list("overview?")["nodes"][3]["status"];
    assert_eq!(status["vehicles"], json!([{"client": "car-2", "lat": 48.1, "lon": 11.5}]));

    assert_eq!(
        call(&here, "POST", "clients/car-2/kick?node=there", &json!({})),
        (200, json!({"kicked": 1}))
    );
    car.work_until("it is kicked", |car| !car.is_connected());
    assert_eq!(call(&here, "GET", "clients?node=nowhere", &Value::Null).0, 404);
    assert_eq!(call(&here, "GET", "clients?scope=mesh&page=11", &Value::Null).0, 400);
    assert_eq!(call(&here, "POST", "backup?node=there", &json!({})).0, 400);
    there.kill();
    assert_eq!(list("clients?")["unanswered"][0]["node_id"], "there");
}

#[test]
fn security_a_node_answers_only_its_peers_and_a_stranger_sees_no_other_node() {
    let site = Site::new();
    let office = site.mesh_node("office", "regional", &[]).with(["admin.peers=office"]).started();
    let road = site.mesh_node("road", "rsu", &[&office]).with(["admin.peers=office"]).started();
    linked(&[&office, &road]);
    assert_eq!(office.get("/api/v1/node?node=road")["node_id"], "road");
    let (status, refusal) = call(&road, "GET", "clients?node=office", &Value::Null);
    assert!(
        status == 403 && refusal["error"].as_str().unwrap().contains("admin.peers"),
        "{refusal}"
    );
    for path in ["clients?node=road", "clients?scope=mesh", "overview", "subscribe?filter=a"] {
        let proxied =
            call_with(&office, ("GET", path), &[("x-forwarded-for", "192.0.2.1")], &Value::Null);
        assert_eq!(proxied.0, 403, "{path}");
    }
    let own = format!("http://{}", office.admin);
    for (origin, status) in [(own.as_str(), 200), ("http://localhost:1", 403), ("null", 403)] {
        assert_eq!(
            call_with(&office, ("POST", "publish"), &[("origin", origin)], &json!({"topic": "t"}))
                .0,
            status
        );
    }
}

#[test]
fn a_node_passes_sql_to_the_cloud_tier() {
    let site = Site::new();
    let node = site.mesh_node("road", "rsu", &[]).started();
    assert_eq!(call(&node, "GET", "sinks", &Value::Null).0, 404);
    let toml = "[[sinks]]\nname = 'out'\ntype = 'delta'\ntable = 't'";
    let _cloud = configured(&site, site.cloud("cloud", &[&node]), toml).started();
    let ask = |sql: &str| call(&node, "POST", "query", &json!({ "sql": sql }));
    until("the cloud tier is linked", || call(&node, "GET", "sinks", &Value::Null).0 == 200);
    assert_eq!(column(&node.get("/api/v1/sinks"), "name"), json!(["out"]));
    assert_eq!(ask("SELECT count(*) AS n FROM messages").1["rows"], json!([{"n": 0}]));
    assert_eq!(ask("SELECT repeat('x', 2000) FROM range(1000)").0, 400);
}

#[test]
fn client_events_reach_the_mesh_only_if_that_is_configured() {
    let site = Site::new();
    let on = "events.on=connected,disconnected";
    let office = site.mesh_node("office", "regional", &[]).started();
    let quiet = site.mesh_node("quiet", "rsu", &[&office]).with([on]).started();
    let road = site.mesh_node("road", "rsu", &[&office]).with([on, "events.scope=mesh"]).started();
    let filter = "$SYS/brokers/+/clients/+/+";
    let mut events = subscriber(&office, "events", filter);
    routed(&quiet, filter, &office);
    routed(&road, filter, &office);
    let _unseen = connected(&quiet, "unseen");
    assert_eq!(call(&road, "POST", "publish", &json!({"topic": "t"})).0, 200);
    connected(&road, "car").disconnect();
    for event in ["connected", "disconnected"] {
        assert_eq!(events.next().topic, format!("$SYS/brokers/road/clients/car/{event}"));
    }
}
