//! A mesh of real processes on a [`Land`], whose links go through a [`Relay`], and what can happen
//! to it.

use std::collections::BTreeSet;
use std::path::PathBuf;

use super::land::Land;
use super::relay::Relay;
use crate::node::{Node, linked};
use crate::programs::{self, output_of};
use crate::site::Site;
use crate::time::{Duration, millis, now, pause};

/// A mesh.
pub(crate) struct Country<'a> {
    pub(crate) nodes: Vec<Node>,
    pub(crate) relay: Relay,
    pub(crate) land: Land,
    site: &'a Site,
}

impl<'a> Country<'a> {
    /// A mesh of nodes that are not started: the first is the region's, which all join by, the
    /// others stand at the road. Each has the settings that are given, and a certificate.
    pub(crate) fn new<const N: usize>(site: &'a Site, count: usize, settings: [&str; N]) -> Self {
        let land = Land::of(count);
        let hosts: Vec<_> = land.places.iter().map(|place| place.host).collect();
        let listen = land.places.iter().map(|place| place.mesh).collect();
        let relay = Relay::new(listen, &hosts, 1);
        let mut this = Self { nodes: Vec::with_capacity(count), relay, land, site };
        if !this.authority().exists() {
            let ca = this.authority().display().to_string();
            output_of(&mut site.verge(["pki", "init", "--ca", &ca]));
        }
        for index in 0..count {
            let node = this.node(index).with(settings);
            this.nodes.push(node);
        }
        this
    }

    /// Started, and all linked.
    pub(crate) fn started(mut self) -> Self {
        for node in &mut self.nodes {
            node.start();
        }
        self.linked();
        self
    }

    pub(crate) fn authority(&self) -> PathBuf {
        self.site.path("mesh-ca")
    }

    /// The folder of a node's certificate, key and authority.
    pub(crate) fn certificates(&self, name: &str) -> PathBuf {
        self.site.path(&format!("{name}.certs"))
    }

    pub(crate) fn name(index: usize) -> String {
        if index == 0 { "region".to_owned() } else { format!("rsu-{index}") }
    }

    /// A node that is not started, with its certificate.
    pub(crate) fn node(&self, index: usize) -> Node {
        self.node_named(index, &Self::name(index), "")
    }

    /// A node of any name at a place; `suffix` tells its directory from another's of that name.
    pub(crate) fn node_named(&self, index: usize, name: &str, suffix: &str) -> Node {
        let place = &self.land.places[index];
        let files = format!("{name}{suffix}");
        let mut words = place.within();
        words.push(programs::verge().display().to_string());
        let program = PathBuf::from(words.remove(0));
        let mut node = Node::new(program, &files, &self.site.path(""), place.admin, place.mqtt);
        node.mesh = Some(place.mesh);
        node.more_args(&words);
        let (data, certs) = (self.site.path(&format!("{files}.data")), self.certificates(name));
        if !certs.exists() {
            let (ca, out) = (self.authority(), certs.display().to_string());
            let ca = ca.display().to_string();
            let args = ["pki", "issue", "node", name, "--ca", &ca, "--out", &out];
            output_of(&mut self.site.verge(args));
        }
        let role = if index == 0 { "regional" } else { "rsu" };
        node.args(["run", "--node-id", name, "--role", role]);
        node.args(["--data-dir", &data.display().to_string()]);
        node.args(["--listen", &format!("tcp://{}", place.mqtt)]);
        node.args(["--admin", &place.admin.to_string()]);
        node.args(["--mesh-listen", &place.mesh.to_string()]);
        if index > 0 {
            node.args(["--join", &self.relay.front(0).to_string()]);
        }
        if let Ok(level) = std::env::var("VERGE_TEST_LOG_LEVEL") {
            node = node.with([format!("log.level={level}").as_str()]);
        }
        let key = self.site.path("admin.secret");
        if !key.exists() {
            std::fs::write(&key, "the-key-of-this-country").expect("a file can be written");
        }
        node.args(["--set", &format!("admin.api_keys=[{{ name = 'test', role = 'administrator', secret_file = {key:?} }}]")]);
        node.key_file = Some(key);
        let file = |name: String| certs.join(name).display().to_string();
        node.with([
            &format!("mesh.advertise={}", self.relay.front(index)),
            &format!("mesh.cert={}", file(format!("{name}.pem"))),
            &format!("mesh.key={}", file(format!("{name}.key"))),
            &format!("mesh.ca={}", file("ca.pem".to_owned())),
            "mesh.topology=full",
            "auth.allow_anonymous=always",
            "storage.promise=buffered",
            "node.shards=2",
            // An old owner lets go soon, so that the end of a handover is seen.
            "handover.linger=1s",
            "queue.messages_max=1000000",
            "queue.bytes_max=1073741824",
        ])
    }

    /// Waits until every node that runs has its links.
    pub(crate) fn linked(&mut self) {
        let mut running = Vec::new();
        for node in &mut self.nodes {
            if node.is_running() {
                running.push(&*node);
            }
        }
        linked(&running);
    }

    /// Waits until every session has had nothing left at a node it was at before. Some go on moving.
    pub(crate) fn has_let_go(&self, within: Duration) {
        let deadline = now() + within;
        let open = || self.nodes.iter().flat_map(open_fragments).collect::<BTreeSet<String>>();
        let mut waiting = open();
        while !waiting.is_empty() {
            assert!(now() < deadline, "sessions with logs that are not imported: {waiting:?}");
            pause(millis(50));
            let open = open();
            waiting.retain(|client| open.contains(client));
        }
    }

    /// Waits until the books of all balance.
    pub(crate) fn balances(&self) {
        for node in &self.nodes {
            node.balances();
        }
    }
}

/// Clients whose sessions have logs elsewhere than at this node, which has them.
fn open_fragments(node: &Node) -> Vec<String> {
    let sessions = node.list("sessions");
    let open = sessions.iter().filter(|session| session["open_fragments"] != 0);
    open.map(|session| session["client"].to_string()).collect()
}
