//! A function is deployed while a roadside unit is cut off.

use std::net::Ipv4Addr;

use serde_json::json;
use verge_mqtt_proto::QoS;

use super::relay::{Relay, Way};
use crate::client::Client;
use crate::functions::{deploy, state, tagging};
use crate::node::Node;
use crate::rules::send;
use crate::site::Site;
use crate::time::until;

fn answer(node: &Node, client: &str) -> String {
    let mut client = Client::v5(client).with_clean_start();
    client.connect(node.mqtt);
    client.subscribe("$local/out", QoS::AtLeastOnce);
    send(&mut client, "in", &json!(1));
    client.next().text().to_owned()
}

#[test]
fn a_function_runs_behind_a_cut_and_a_new_version_follows_when_it_heals() {
    let site = Site::new();
    let mut nodes = [("head", "regional"), ("rsu", "rsu")].map(|(name, role)| {
        site.mesh_node(name, role, &[])
            .with(["settings.issuers=head", "handover.unreachable_wait=100ms"])
    });
    let relay = Relay::new(
        nodes.iter().map(Node::mesh_addr).collect(),
        &[Ipv4Addr::LOCALHOST.into(); 2],
        1,
    );
    nodes[1].args(["--join", &relay.front(0).to_string()]);
    for (index, node) in nodes.iter_mut().enumerate() {
        node.args(["--set", &format!("mesh.advertise={}", relay.front(index))]);
        node.start();
    }
    let has = |node: &Node, version: u64| {
        state(node, "f").is_some_and(|it| it["version"] == version && it["state"] != "waiting")
    };
    let options = ["--on", "in", "--publish", "out"];
    deploy(&site, &nodes[0], "f", &tagging("first", 0), &options);
    until("the function has arrived", || has(&nodes[1], 1));

    relay.around(1, Way::CUT);
    // This module takes three settings.
    deploy(&site, &nodes[0], "f", &tagging("second", 600_000), &options);
    assert_eq!(answer(&nodes[0], "a"), "second");
    assert_eq!(answer(&nodes[1], "b"), "first");
    nodes[1].kill();
    nodes[1].start();
    assert_eq!(answer(&nodes[1], "c"), "first", "it is stored");

    relay.around(1, Way::CLEAR);
    until("the new version has arrived", || has(&nodes[1], 2));
    assert_eq!(answer(&nodes[1], "d"), "second");
}
