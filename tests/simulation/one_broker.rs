//! Plans in which retained values, groups and Wills must behave as they do at one broker.

use rand::RngExt as _;
use verge_mesh_proto::LinkKind;
use verge_mqtt_proto::{ProtocolVersion, QoS};

use crate::client::Terms;
use crate::family::Family;
use crate::fickle::WORKER;
use crate::oracle::GROUP;
use crate::plan::{Maker, SIGN, TROUBLE};
use crate::world::{Act, MS, SECOND};

/// The filter of the clients that watch Wills.
pub(crate) const WILLS: &str = "wills/#";

/// Retained topics of a run. Each has one race: a later change would hide a stale value.
const SIGNS: u64 = 8;

/// The time from one race to the next, and to the first.
const RACES_APART: u64 = 2 * SECOND;

/// Retained values.
impl Maker {
    /// A writer at each node, a reader for each topic, and two readers of all topics.
    pub(crate) fn readers(&mut self) {
        // A writer has the number of its node.
        for node in 0..self.plan.nodes {
            self.add(format!("writer-{node}"), Vec::new(), node);
        }
        for (name, at) in [("reader-early", 0), ("reader-late", self.at())] {
            let node = self.node();
            let client = self.add(name.into(), Vec::new(), node);
            self.put(at, Act::Subscribe { client, filter: format!("{SIGN}#") });
        }
        for number in 0..SIGNS {
            self.race(number);
        }
    }

    /// A reader subscribes to a topic while a writer at another node changes it.
    ///
    /// The first race precedes all faults and roaming of its clients, and ends with a removal.
    fn race(&mut self, number: u64) {
        let (node, writer) = self.pair();
        let (topic, at) = (format!("{SIGN}{number}"), (number + 1) * RACES_APART);
        let client = self.add(format!("reader-{number}"), Vec::new(), node);
        if number % 2 == 1 {
            self.vehicles.push(client);
        }
        self.change(200 * MS, writer, &topic, false);
        self.put(at, Act::Subscribe { client, filter: topic.clone() });

        let mut changed = at - self.rng.random_range(1..30 * MS);
        for left in (0..self.rng.random_range(1..=4_u32)).rev() {
            let removes = (number == 0 && left == 0) || self.rng.random_bool(0.3);
            self.change(changed, writer, &topic, removes);
            let pause_max = if self.rng.random_bool(0.7) { 30 * MS } else { SECOND };
            changed += self.rng.random_range(1..pause_max);
        }

        let fails = number == 0 || self.rng.random_bool(0.5);
        if fails && self.plan.family == Family::ReadersCut {
            let from = at - self.rng.random_range(MS..500 * MS);
            let (kinds, down) =
                (LinkKind::ALL.to_vec(), self.rng.random_range(SECOND..15 * SECOND));
            self.put(from, Act::Cut { a: node, b: writer, kinds, down });
        }
        if fails && self.plan.family == Family::ReadersCrash {
            let killed = at + self.rng.random_range(1..60 * MS);
            let node = if self.rng.random() { node } else { writer };
            let down = self.rng.random_range(50 * MS..4 * SECOND);
            self.put(killed, Act::Crash { node, down });
        }
    }

    fn change(&mut self, at: u64, client: usize, topic: &str, removes: bool) {
        let topic = topic.to_owned();
        let act = match removes {
            true => Act::Remove { client, topic },
            false => Act::Publish { client, topic, qos: QoS::ExactlyOnce },
        };
        self.put(at, act);
    }
}

/// Groups.
impl Maker {
    /// One member stays connected. Each node has a member that leaves in the first second, and a
    /// publisher that begins when every node knows that.
    pub(crate) fn offline_members(&mut self) {
        let wants = vec![(format!("{GROUP}job/#"), QoS::ExactlyOnce)];
        let node = self.node();
        self.add(WORKER.into(), wants.clone(), node);
        for node in 0..self.plan.nodes {
            let client = self.add(format!("absent-{node}"), wants.clone(), node);
            let (at, polite) = (self.rng.random_range(0..SECOND), self.rng.random());
            self.put(at, Act::Park { client, polite });
            let client = self.add(format!("app-{node}"), Vec::new(), node);
            for _ in 0..10 {
                let at = self.rng.random_range(2 * SECOND..TROUBLE - 2 * SECOND);
                let qos = if self.rng.random() { QoS::ExactlyOnce } else { QoS::AtLeastOnce };
                self.put(at, Act::Publish { client, topic: format!("job/{node}"), qos });
            }
        }
    }
}

/// Wills.
impl Maker {
    /// All nodes are killed at once and restart within seconds. The vehicles stay away.
    pub(crate) fn all_nodes_die(&mut self) {
        self.vehicles_and_watchers();
        let at = self.rng.random_range(2 * SECOND..6 * SECOND);
        for node in 0..self.plan.nodes {
            let down = self.rng.random_range(50 * MS..3 * SECOND);
            self.put(at, Act::Crash { node, down });
        }
        for client in self.vehicles.clone() {
            self.put(at, Act::Park { client, polite: false });
        }
    }

    /// Each vehicle takes its connection over from another node every few seconds.
    pub(crate) fn takeovers(&mut self) {
        self.vehicles_and_watchers();
        let nodes = self.plan.nodes;
        for client in self.vehicles.clone() {
            let (mut at, mut to) =
                (self.rng.random_range(2 * SECOND..5 * SECOND), self.plan.clients[client].node);
            while at < TROUBLE {
                to = (to + self.rng.random_range(1..nodes)) % nodes;
                self.put(at, Act::TakeOver { client, to });
                at += self.rng.random_range(3 * SECOND..8 * SECOND);
            }
        }
    }

    /// A vehicle for each kind of session, and a watcher of their Wills at each node.
    fn vehicles_and_watchers(&mut self) {
        let brief = Terms { clean: true, expiry_secs: 0, quits: false };
        let kinds = [
            ("v3-clean", ProtocolVersion::V4, brief),
            ("v3-resuming", ProtocolVersion::V4, Terms::LASTING),
            ("v5-clean", ProtocolVersion::V5, brief),
            ("v5-clean-lasting", ProtocolVersion::V5, Terms { clean: true, ..Terms::LASTING }),
            ("v5-resuming", ProtocolVersion::V5, Terms::LASTING),
        ];
        for (name, version, terms) in kinds {
            let node = self.node();
            let client = self.add(name.into(), Vec::new(), node);
            let part = &mut self.plan.clients[client];
            (part.version, part.terms) = (version, terms);
            self.vehicles.push(client);
        }
        for node in 0..self.plan.nodes {
            self.add(format!("watcher-{node}"), vec![(WILLS.into(), QoS::ExactlyOnce)], node);
        }
    }
}
