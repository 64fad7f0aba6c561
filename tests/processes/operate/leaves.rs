//! A fleet of leaves: the grants that each holds, and requests between nodes without a link.

use serde_json::Value;
use verge_mqtt_proto::QoS;

use super::desk::{applied, desk, dialled, status, unit, unit_with};
use crate::client::Client;
use crate::node::{Node, linked, routed};
use crate::site::Site;
use crate::time::{millis, pause, until};

fn is_linked(node: &Node, other: &str) -> bool {
    node.list("members").iter().any(|it| it["node_id"] == other && it["linked"] == true)
}

fn names(list: Vec<Value>) -> Vec<String> {
    list.iter().filter_map(|it| it["node_id"].as_str().map(Into::into)).collect()
}

#[test]
fn security_a_leaf_follows_the_grants_of_its_neighbours_and_hears_of_no_other() {
    let site = Site::new();
    let desk = desk(&site, &[]);
    desk.ctl(["config", "set", "fleet.grants=enforce"]);
    applied(&desk, &[&desk]);
    let alone = unit_with(&site, &desk, "alone", &desk.ctl(["join-token", "alone"]));
    let alone = alone.with(["mesh.neighbours_max=0"]).started();
    linked(&[&desk, &alone]);
    applied(&desk, &[&alone]);
    pause(millis(1_000));
    let frames = alone.metric("verge_mesh_frames_total", "");

    let [mut one, two] = ["one", "two"].map(|name| dialled(&site, &desk, name, ["rsu", "default"]));
    linked(&[&desk, &one, &two]);
    assert_eq!(alone.metric("verge_mesh_frames_total", ""), frames);
    for unit in [&one, &two] {
        assert_eq!(unit.metric("verge_mesh_grant_violations_total", "handshake"), 0);
    }
    assert!(alone.ctl_refuses(["grants"]).contains("ask a regional node"));

    // The change has to reach a leaf that was off, for the grant that it holds.
    one.terminate();
    desk.ctl(["grants", "delete", "two"]);
    one.start();
    linked(&[&desk, &one]);
    until("the neighbour is refused", || two.log().contains("no grant") && !is_linked(&one, "two"));
    pause(millis(1_500));
    assert!(!is_linked(&one, "two"));
}

#[test]
fn the_leaves_of_another_region_answer_the_desk_and_take_part_in_a_rollout() {
    let site = Site::new();
    let desk = desk(&site, &[]);
    let near = unit(&site, &desk, "near");
    let south = dialled(&site, &desk, "south", ["regional", "south"]);
    linked(&[&desk, &south]);
    let token = desk.ctl(["join-token", "far", "--region", "south"]);
    let far = unit_with(&site, &desk, "far", &token).started();
    linked(&[&south, &far]);
    until("only its server has a link to it", || !is_linked(&desk, "far"));

    let mut car = Client::v5("car");
    car.connect(far.mqtt);
    car.subscribe("t", QoS::AtLeastOnce);
    routed(&south, "t", &far);
    until("it gives its status", || status(&desk, &far)["clients"] == 1);
    assert!(desk.ctl(["logs", "--node", "far"]).contains("leaf"));
    assert!(desk.ctl(["find", "car"]).contains("far"));
    // Enrolled nodes answer only the issuer.
    assert!(near.ctl_refuses(["kick", "car"]).contains("no answer from"));
    let unanswered = near.get("/api/v1/ledger?scope=mesh")["unanswered"].to_string();
    assert!(unanswered.contains("add near to admin.peers"), "{unanswered}");
    assert_eq!(far.list("clients").len(), 1);
    desk.ctl(["kick", "car"]);
    until("it is kicked", || far.list("clients").is_empty());

    desk.ctl(["config", "set", "node.shards=2", "--node", "far"]);
    applied(&desk, &[&far]);
    assert_eq!(far.ready_lines().len(), 2);
    desk.ctl(["config", "set", "fleet.grants=enforce"]);
    applied(&desk, &[&desk, &far]);
    desk.ctl(["grants", "set", "far", "--publish", "car/#"]);
    assert!(desk.ctl(["alarms"]).contains("far is draining"));
    until("its draining has ended", || !desk.ctl(["alarms"]).contains("draining"));
}

#[test]
fn a_leaf_shows_the_units_that_it_has_no_link_to() {
    let site = Site::new();
    let node = |name, role, region: &str, join: &[&Node]| {
        let node = site.default_mesh_node(name, role, join);
        node.with([format!("node.region={region}").as_str()]).started()
    };
    let north = node("north", "regional", "north", &[]);
    let south = node("south", "regional", "south", &[&north]);
    let [near, far] = [("near", "north", &north), ("far", "south", &south)]
        .map(|(name, region, server)| node(name, "rsu", region, &[server]));
    until("it lists them all", || names(near.list("fleet")) == ["far", "near", "north", "south"]);
    let mut car = Client::v5("car");
    car.connect(far.mqtt);
    until("the other leaf answers", || {
        near.list("fleet").iter().any(|it| it["node_id"] == "far" && it["status"]["clients"] == 1)
    });
    assert!(!is_linked(&near, "far"));

    north.signal("STOP");
    assert!(
        near.get("/api/v1/ledger?scope=mesh")["unanswered"].to_string().contains("other units")
    );
}
