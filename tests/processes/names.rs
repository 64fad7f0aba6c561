//! Nodes are found by host name, and find each other after their addresses change.

use verge_mqtt_proto::QoS;

use crate::client::Client;
use crate::node::{Node, linked};
use crate::ports;
use crate::programs::output_of;
use crate::site::Site;
use crate::time::until;

/// Moves a node's mesh socket, and gives all its mesh and admin addresses by name.
fn by_name(node: &mut Node, seed: &Node) {
    let (mesh, admin) = (ports::free(), node.admin.port());
    node.mesh = Some(mesh);
    node.args(["--join", &format!("localhost:{}", seed.mesh_addr().port())]);
    node.args(["--set", &format!("mesh.advertise=localhost:{}", mesh.port())]);
    node.replace_option("--mesh-listen", &format!("localhost:{}", mesh.port()));
    node.replace_option("--admin", &format!("localhost:{admin}"));
}

#[test]
fn a_node_and_the_cloud_tier_take_host_names_for_every_address() {
    let site = Site::new();
    let seed = site.mesh_node("seed", "regional", &[]).started();
    let (mut node, mut cloud) = (site.mesh_node("rsu", "rsu", &[]), site.cloud("cloud", &[]));
    for named in [&mut node, &mut cloud] {
        by_name(named, &seed);
        named.start();
    }
    linked(&[&seed, &node]);
    until("the cloud tier is linked", || {
        let members = seed.list("members");
        members.iter().any(|member| member["node_id"] == "cloud" && member["linked"] == true)
    });
    let admin = format!("localhost:{}", node.admin.port());
    let listed = output_of(&mut site.verge(["ctl", "--admin", &admin, "nodes"]));
    assert!(listed.contains("seed"), "{listed}");
}

#[test]
fn a_node_without_a_mesh_address_joins_a_seed_that_starts_later() {
    let site = Site::new();
    let mut seed = site.mesh_node("seed", "regional", &[]);
    let join = format!("mesh.join=localhost:{}", seed.mesh_addr().port());
    let node = site.node("rsu").with(["mesh.dev=true", &join]).started();
    seed.start();
    linked(&[&seed, &node]);
}

#[test]
fn nodes_that_restart_at_each_others_addresses_link_again() {
    let site = Site::new();
    let a = site.mesh_node("a", "rsu", &[]).started();
    let [b, c] = ["b", "c"].map(|name| site.mesh_node(name, "rsu", &[&a]).started());
    linked(&[&a, &b, &c]);
    let mut nodes = [a, b, c];
    let mut addrs = nodes.each_ref().map(Node::mesh_addr);
    addrs.rotate_left(1);
    for (node, addr) in nodes.iter_mut().zip(addrs) {
        node.terminate();
        node.mesh = Some(addr);
        node.replace_option("--mesh-listen", &addr.to_string());
    }
    nodes.iter_mut().for_each(Node::start);
    linked(&nodes.each_ref());
}

#[test]
fn a_file_from_a_windows_editor_with_typed_values_starts_a_node() {
    let site = Site::new();
    let mqtt = ports::free();
    let mut node = site.configured("typed", mqtt, "");
    let text = format!(
        "\u{feff}listeners = \"MQTT://{mqtt}\"\r\n[auth]\r\nallow_anonymous = true\r\n\
         [session]\r\npacket_bytes_max = \"64 KiB\"\r\nexpiry_max = \"1 day\"\r\nqos_max = \"1\"\r\n"
    );
    let utf16: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
    std::fs::write(site.path("typed.toml"), utf16).expect("a file can be written");
    let checked = output_of(&mut site.verge(["check", "typed.toml"]));
    assert!(checked.contains("packet_bytes_max = 65536 "), "{checked}");
    node.start();
    let mut client = Client::v5("typed");
    client.connect(mqtt);
    let granted = client.subscribe("a", QoS::ExactlyOnce);
    assert_eq!(granted, verge_mqtt_proto::ReasonCode::GrantedQos1);
}
