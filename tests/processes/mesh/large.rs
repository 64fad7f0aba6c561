//! Much replicated state between real nodes: more routes than a node may tell, and more entries of sessions than a
//! lane holds.

use verge_mqtt_proto::{Packet, ProtocolVersion, QoS};

use crate::abuse::{read_until, subscribe};
use crate::bad_input::Raw;
use crate::client::Client;
use crate::node::{Node, linked};
use crate::site::Site;
use crate::time::until;

const MIB: u64 = 1024 * 1024;

fn wants(raw: &mut Raw, filters: impl Iterator<Item = String>) {
    raw.send(&subscribe(1, filters, 1));
    read_until(raw, |packet| matches!(packet, Packet::Suback(_)));
}

fn is_level(node: &Node) -> bool {
    node.metric("verge_mesh_route_lag_operations", "") == 0
        && node.metric("verge_mesh_registry_lag_entries", "") == 0
}

#[test]
#[ignore = "large: make soak"]
fn who_subscribes_after_a_million_others_gets_messages_of_other_nodes() {
    const FILTERS: u64 = 1_010_000;
    let site = Site::new();
    let region = site.mesh_node("region", "regional", &[]).started();
    let rsu = site.mesh_node("rsu", "rsu", &[&region]).started();
    linked(&[&region, &rsu]);
    let used = || rsu.metric("verge_memory_used_bytes", "");
    let idle = used();
    let mut others = Vec::new();
    for first in (0..FILTERS).step_by(10_000) {
        let mut raw = Raw::connected_as(&region, ProtocolVersion::V5, 0, &format!("app-{first}"));
        wants(&mut raw, (first..first + 10_000).map(|number| format!("cmd/obu-{number:08}/x")));
        others.push(raw);
    }
    let mut last = Client::v5("last").with_clean_start();
    last.connect(region.mqtt);
    last.subscribe("warnings/last", QoS::AtLeastOnce);
    until("the last is covered", || region.metric("verge_mesh_routes_covered", "") == 60_001);
    until("all are told", || is_level(&region));

    let mut operator = Client::v5("operator").with_clean_start();
    operator.connect(rsu.mqtt);
    operator.publish("warnings/nobody", "ends there", QoS::AtLeastOnce);
    operator.publish("warnings/last", "ice", QoS::AtLeastOnce);
    operator.settle();
    assert_eq!(last.next().text(), "ice");
    let routes = rsu.get("/api/v1/routes?limit=1");
    assert_eq!(
        (&routes["items"][0]["filter"], &routes["total"]),
        (&"cmd/#".into(), &950_002.into())
    );

    let each = || used().saturating_sub(idle) / 950_000;
    until("a route takes little", || each() < 100);
    println!("a route of another node takes {} B", each());
    // Who comes later gets a snapshot, and never holds it twice.
    let late = site.mesh_node("late", "rsu", &[&region]).started();
    linked(&[&region, &rsu, &late]);
    until("it has all", || late.get("/api/v1/routes?limit=1")["total"] == 950_002);
    assert!(late.resident_bytes_peak() < 250 * MIB, "{} MiB", late.resident_bytes_peak() / MIB);
    println!("a node that joins takes {} MiB at most", late.resident_bytes_peak() / MIB);
    // Nothing more happens at that node, and its memory goes back all the same.
    drop(others);
    until("memory is given back", || used() < idle + 100 * MIB);
}

#[test]
#[ignore = "large: make soak"]
fn a_node_joins_a_region_whose_entries_are_more_than_a_lane_holds() {
    const SESSIONS: usize = 1_200;
    let site = Site::new();
    let buffered = ["storage.promise=buffered"];
    let region = site.mesh_node("region", "regional", &[]).with(buffered).started();
    let rsu = |name| site.mesh_node(name, "rsu", &[&region]).with(buffered).started();
    let (first, second) = (rsu("rsu-1"), rsu("rsu-2"));
    linked(&[&region, &first, &second]);
    // 40 KB a session.
    let filter = format!("fleet/{}", "x".repeat(40_000));
    let vehicle = |number: usize| Client::v5(&format!("obu-{number}"));
    for mut vehicle in (0..SESSIONS).map(vehicle) {
        vehicle.connect(region.mqtt);
        vehicle.subscribe(&filter, QoS::AtLeastOnce);
        vehicle.disconnect();
    }
    until("all homes have them", || is_level(&region));

    let third = rsu("rsu-3");
    let all = [&region, &first, &second, &third];
    linked(&all);
    let mut operator = Client::v5("operator").with_clean_start();
    operator.connect(first.mqtt);
    operator.publish(&filter, "slow down", QoS::AtLeastOnce);
    operator.settle();
    let mut moved = vehicle(7);
    assert!(moved.connect(third.mqtt));
    assert_eq!(moved.next().text(), "slow down");
    let held =
        || all.iter().map(|node| node.metric("verge_mesh_registry_entries", "")).sum::<u64>();
    until("each is at its three homes", || held() == 3 * SESSIONS as u64);
    for node in all {
        assert_eq!(node.metric("verge_link_frames_full_total", ""), 0, "{}", node.name);
    }
}
