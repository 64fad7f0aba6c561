//! An issuer made by `verge init`, and units that enrol at it from empty folders.

use std::fs;

use serde_json::Value;

use crate::node::{Node, linked};
use crate::ports;
use crate::programs::{self, installed, output_of};
use crate::site::Site;
use crate::time::until;

/// The issuer `desk`, whose mesh serves anonymous clients. `init` are further options of `verge init`.
pub(super) fn desk(site: &Site, init: &[&str]) -> Node {
    let (mut node, mesh) = (blank(site, "desk"), ports::free());
    output_of(
        site.verge(["init", "first", "--node-id", "desk", "--advertise", &mesh.to_string()])
            .args(init),
    );
    node.mesh = Some(mesh);
    node.args(["--config", "first/verge.toml", "--set", "admin.api_keys="]);
    node.start();
    node.ctl([
        "config",
        "unset",
        "auth.chain",
        "auth.allow_anonymous",
        "authz.sources",
        "authz.no_match",
    ]);
    node
}

/// A unit that only dials out, not started yet, with the token in `NAME.token`.
pub(super) fn unit_with(site: &Site, desk: &Node, name: &str, token: &str) -> Node {
    let (mut node, file) = (blank(site, name), format!("{name}.token"));
    fs::write(site.path(&file), token).expect("a file can be written");
    node.args(["--join", &desk.mesh_addr().to_string(), "--join-token-file", &file]);
    node.args(["--data-dir", &format!("{name}.data"), "--set", "mesh.dials_only=true"]);
    node
}

/// A running unit with the default grant.
pub(super) fn unit(site: &Site, desk: &Node, name: &str) -> Node {
    let node = unit_with(site, desk, name, &desk.ctl(["join-token", name])).started();
    linked(&[desk, &node]);
    node
}

/// A running node that others can dial.
pub(super) fn dialled(site: &Site, desk: &Node, name: &str, [role, region]: [&str; 2]) -> Node {
    let token = desk.ctl(["join-token", name, "--role", role, "--region", region]);
    let (mut node, mesh) = (unit_with(site, desk, name, &token), ports::free());
    node.mesh = Some(mesh);
    node.args(["--mesh-listen", &mesh.to_string(), "--set", "mesh.dials_only=false"]);
    node.started()
}

/// Waits until all these nodes have the latest revision in force.
pub(super) fn applied(desk: &Node, nodes: &[&Node]) {
    let revision = desk.get("/api/v1/config")["revision"].clone();
    for node in nodes {
        until(&format!("{} has revision {revision}", node.name), || {
            let status = status(desk, node);
            status["config_revision"] == revision && status["config_state"] == "applied"
        });
    }
}

/// A node's status as the desk sees it; null while it does not answer.
pub(super) fn status(desk: &Node, node: &Node) -> Value {
    let found = desk.list("fleet").into_iter().find(|it| it["node_id"] == node.name.as_str());
    found.unwrap_or_default()["status"].clone()
}

/// Runs a script in the site's folder.
pub(super) fn shell(site: &Site, script: &str) {
    output_of(installed("sh").args(["-ec", script]).current_dir(site.path("")));
}

/// A node with an MQTT listener and the admin API, and no other options yet.
pub(super) fn blank(site: &Site, name: &str) -> Node {
    let (admin, mqtt) = (ports::free(), ports::free());
    let mut node = Node::new(programs::verge(), name, &site.path(""), admin, mqtt);
    node.args(["run", "--listen", &format!("tcp://{mqtt}"), "--admin", &admin.to_string()]);
    node
}
