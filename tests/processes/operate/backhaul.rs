//! What a unit uses of its backhaul.

use verge_mqtt_proto::QoS;

use crate::client::Client;
use crate::node::{Node, linked, routed};
use crate::noise::noise;
use crate::site::Site;
use crate::time::{millis, now, pause, until};

fn desk_and_unit(site: &Site) -> [Node; 2] {
    let desk = site.mesh_node("desk", "regional", &[]).with(["settings.issuers=desk"]).started();
    let settings = ["settings.issuers=desk", "mesh.dials_only=true"];
    let unit = site.mesh_node("unit", "rsu", &[&desk]).with(settings).started();
    linked(&[&desk, &unit]);
    [desk, unit]
}

#[test]
fn the_traffic_of_a_month_is_shown_at_the_desk_and_outlasts_a_restart() {
    let site = Site::new();
    let [desk, mut unit] = desk_and_unit(&site);
    let (mut app, mut vehicle) = (Client::v5("app"), Client::v5("vehicle"));
    app.connect(desk.mqtt);
    app.subscribe("report", QoS::AtLeastOnce);
    routed(&unit, "report", &desk);
    vehicle.connect(unit.mqtt);
    for number in 0..20 {
        vehicle.publish("report", &noise(number, 100_000), QoS::AtLeastOnce);
        vehicle.settle();
        app.next();
    }
    vehicle.disconnect();
    let bytes = |node: &Node, direction| node.metric("verge_mesh_backhaul_bytes_total", direction);
    assert!(bytes(&unit, "sent").min(bytes(&desk, "received")) > 2_000_000);
    assert!(bytes(&unit, "received") < 1_000_000);
    unit.terminate();
    unit.start();
    assert!(bytes(&unit, "sent") < 1_000_000);
    until("the desk shows the month", || {
        let row = desk.list("fleet").into_iter().find(|it| it["node_id"] == "unit");
        row.and_then(|it| it["status"]["backhaul_month_bytes"].as_u64()) > Some(2_000_000)
    });
    assert!(desk.ctl(["status"]).contains("BACKHAUL"));
}

#[test]
fn reports_are_acknowledged_on_the_link_that_brought_them() {
    let site = Site::new();
    let [desk, unit] = desk_and_unit(&site);
    let (mut app, mut vehicle) = (Client::v5("app"), Client::v5("vehicle"));
    app.connect(desk.mqtt);
    app.subscribe("report", QoS::AtLeastOnce);
    routed(&unit, "report", &desk);
    vehicle.connect(unit.mqtt);
    let answers_on_bulk = || {
        let server = unit.list("members").into_iter().find(|it| it["node_id"] == "desk").unwrap();
        let bulk = server["links"].as_array().unwrap().iter().find(|it| it["kind"] == "bulk");
        bulk.and_then(|it| it["lanes"][0]["received_frames"].as_u64()).unwrap_or(0)
    };
    let before = answers_on_bulk();
    for _ in 0..3 {
        vehicle.publish("report", "x", QoS::AtLeastOnce);
        vehicle.settle();
        app.next();
        until("the desk has custody", || {
            unit.metric("verge_custody_held", "forward_log_messages") == 0
        });
    }
    until("each was acknowledged there", || answers_on_bulk() >= before + 3);
}

#[test]
fn the_ledger_counts_no_message_that_a_peer_has_taken() {
    let site = Site::new();
    let [desk, unit] = desk_and_unit(&site);
    let (mut app, mut vehicle) = (Client::v5("app"), Client::v5("vehicle"));
    app.connect(desk.mqtt);
    app.subscribe("report", QoS::AtLeastOnce);
    routed(&unit, "report", &desk);
    vehicle.connect(unit.mqtt);
    vehicle.publish("report", "x", QoS::AtLeastOnce);
    vehicle.settle();
    app.next();
    until("the desk has custody", || {
        unit.metric("verge_custody_held", "forward_log_messages") == 0
    });
    assert_eq!(unit.get("/api/v1/ledger")["waiting"]["forward_messages"], 0);
}

#[test]
fn a_unit_without_a_grant_pauses_between_its_dials_and_links_when_it_has_one() {
    let site = Site::new();
    let [desk, unit] = desk_and_unit(&site);
    desk.ctl(["grants", "set", "unit", "--publish", "#"]);
    desk.ctl(["config", "set", "fleet.grants=enforce"]);
    let began = now();
    desk.ctl(["grants", "delete", "unit"]);
    let refusals = || desk.log().matches("peer refused").count() as u64;
    until("it is refused", || refusals() > 0);
    pause(millis(3_000));
    // An attempt opens up to two links.
    assert!(refusals() <= 2 * (5 + began.elapsed().as_secs()), "{}", refusals());
    desk.ctl(["grants", "set", "unit", "--publish", "#"]);
    linked(&[&desk, &unit]);
}
