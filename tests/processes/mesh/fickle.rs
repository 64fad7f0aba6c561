//! Clients that do one thing after the other without a pause, each time at another node, are answered as one broker
//! would answer them.
//!
//! Messages are published where the session is, so that nothing depends on how fast routes spread. The only pause is
//! after a clean start and after the end of a session, which wait for no other node, until the registry replicas know.
//! A new session repeats a subscription of the old one only when nothing is being forwarded, since it may get that.

use std::collections::BTreeSet;

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use verge_mqtt_proto::QoS;

use super::reach::two_regions;
use crate::client::Client;
use crate::node::{Node, linked};
use crate::site::Site;
use crate::time::{millis, now, pause, until};

const VEHICLES: u64 = 120;
const TOPICS: [&str; 3] = ["a", "b", "c"];

#[test]
fn in_a_region_of_more_nodes_than_a_session_has_homes() {
    let site = Site::new();
    let first = site.mesh_node("rsu-0", "rsu", &[]).started();
    let others = (1..6).map(|no| site.mesh_node(&format!("rsu-{no}"), "rsu", &[&first]).started());
    let others: Vec<Node> = others.collect();
    let nodes: Vec<&Node> = others.iter().chain([&first]).collect();
    linked(&nodes);
    drive(&nodes);
}

#[test]
fn across_a_border() {
    let site = Site::new();
    let nodes = two_regions(&site);
    linked(&nodes.each_ref());
    drive(&nodes.each_ref());
}

#[test]
fn a_new_client_does_not_wait_for_a_home_that_is_dead() {
    let site = Site::new();
    let patient = ["handover.unreachable_wait=1m"];
    let region = site.mesh_node("region", "regional", &[]).with(patient).started();
    let started = now();
    let mut rsu = site.mesh_node("rsu", "rsu", &[&region]).started();
    linked(&[&region, &rsu]);
    rsu.terminate();
    until("its links are down", || region.metric("verge_link_up", "") == 0);
    // A node that has just started waits for the others.
    pause((started + millis(10_000)).saturating_duration_since(now()));
    assert!(!Client::v5("new").connect(region.mqtt));
}

fn drive(nodes: &[&Node]) {
    let office = |node: &&Node| {
        let mut office = Client::v5(&format!("office-{}", node.name)).with_clean_start();
        office.connect(node.mqtt);
        office
    };
    let mut offices: Vec<Client> = nodes.iter().map(office).collect();
    for seed in 0..VEHICLES {
        Vehicle::new(seed).drive(nodes, &mut offices);
    }
    nodes.iter().for_each(|node| node.balances());
}

/// Waits until the forward logs are empty, once for each hop of the longest way.
fn forwarded(nodes: &[&Node]) {
    for node in nodes.repeat(3) {
        until("it has forwarded all", || {
            node.get("/api/v1/ledger")["waiting"]["forward_messages"] == 0
        });
    }
}

/// A client, and what one broker would have of it.
struct Vehicle {
    rng: StdRng,
    client: Client,
    /// Its subscriptions, if it has a session.
    session: Option<BTreeSet<&'static str>>,
    given_up: BTreeSet<&'static str>,
    /// Subscriptions of sessions that have ended.
    ended: BTreeSet<&'static str>,
    owed: Vec<String>,
    history: Vec<String>,
}

impl Vehicle {
    fn new(seed: u64) -> Self {
        let (rng, mut client) = (StdRng::seed_from_u64(seed), Client::v5(&format!("obu-{seed}")));
        client.returns_token = seed.is_multiple_of(2);
        Self {
            rng,
            client,
            session: None,
            given_up: BTreeSet::new(),
            ended: BTreeSet::new(),
            owed: Vec::new(),
            history: Vec::new(),
        }
    }

    fn drive(mut self, nodes: &[&Node], offices: &mut [Client]) {
        for _ in 0..4 {
            let at = self.rng.random_range(0..nodes.len());
            self.connect(nodes[at]);
            (0..self.rng.random_range(0..3)).for_each(|_| self.change_a_subscription(nodes));
            if self.rng.random() {
                self.be_sent_to(&mut offices[at]);
            }
            self.take_all();
            self.client.disconnect();
            if self.client.session_expiry_secs == 0 {
                self.ended.extend(self.session.take().unwrap_or_default());
            } else if self.rng.random() {
                self.be_sent_to(&mut offices[at]);
            }
            if self.client.clean_start || self.session.is_none() {
                self.is_known_at(nodes[at]);
            }
        }
    }

    fn connect(&mut self, node: &Node) {
        let (is_clean, is_kept) = (self.rng.random_bool(0.2), self.rng.random_bool(0.8));
        (self.client.clean_start, self.client.session_expiry_secs) =
            (is_clean, u32::from(is_kept) * 600);
        self.history.push(format!("at {}, clean: {is_clean}, kept: {is_kept}", node.name));
        if is_clean {
            self.ended.extend(self.session.take().unwrap_or_default());
            self.owed.clear();
        }
        // It came too late to be looked at.
        while self.client.take().is_some() {}
        let present = self.client.try_connect(node.mqtt);
        assert_eq!(present, Ok(self.session.is_some()), "{} {:#?}", self.client.id(), self.history);
        self.session.get_or_insert_default();
    }

    /// The homes know that the session is a new one of this node, or has ended.
    fn is_known_at(&self, node: &Node) {
        let path = format!("/api/v1/sessions/{}", self.client.id());
        until("the homes know of it", || {
            let (_, answer) = node.answer(&path);
            let answer: serde_json::Value = serde_json::from_str(&answer).unwrap_or_default();
            let has_logs = answer["fragments"].as_array().is_some_and(|logs| !logs.is_empty());
            let is_here = answer["owner"]["node"] == node.name && answer["owner"]["clean"] == true;
            let is_known = if self.session.is_some() { is_here } else { !has_logs };
            is_known && node.metric("verge_mesh_registry_lag_entries", "") == 0
        });
    }

    fn change_a_subscription(&mut self, nodes: &[&Node]) {
        let topic = TOPICS[self.rng.random_range(0..TOPICS.len())];
        let filter = format!("{}/{topic}", self.client.id());
        let session = self.session.get_or_insert_default();
        if session.remove(topic) {
            self.history.push(format!("-{topic}"));
            // What is owed may or may not come after that (MQTT 5.0, 3.10.4).
            self.take_all();
            self.client.unsubscribe(&[&filter]);
            self.given_up.insert(topic);
        } else {
            session.insert(topic);
            self.history.push(format!("+{topic}"));
            if self.ended.remove(topic) {
                forwarded(nodes);
            }
            self.client.subscribe(&filter, QoS::ExactlyOnce);
        }
    }

    fn be_sent_to(&mut self, office: &mut Client) {
        for topic in TOPICS {
            let text = format!("{topic}{}", self.history.len());
            office.publish(&format!("{}/{topic}", self.client.id()), &text, QoS::ExactlyOnce);
            if self.session.as_ref().is_some_and(|session| session.contains(topic)) {
                self.owed.push(text);
            }
        }
        office.work_until("acknowledgement", |office| office.is_settled());
        self.history.push("sent to".into());
    }

    /// What is owed comes, and nothing else before it. Offices at different nodes are in no order.
    fn take_all(&mut self) {
        let mut owed = std::mem::take(&mut self.owed);
        let mut got = Vec::new();
        while got.len() < owed.len() {
            let text = self.client.next().text().to_owned();
            // What an old log got for such a filter a moment before the next move may still come.
            if owed.contains(&text) || !self.given_up.contains(&text[..1]) {
                got.push(text);
            }
        }
        self.client.work_until("release", |client| client.is_settled());
        got.sort();
        owed.sort();
        assert_eq!(got, owed, "{} {:#?}", self.client.id(), self.history);
    }
}
