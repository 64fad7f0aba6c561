//! Vehicles that start clean, let their sessions end and change their subscriptions as they move.

use rand::RngExt as _;
use verge_mesh_proto::LinkKind;
use verge_mqtt_proto::QoS;

use crate::client::Terms;
use crate::family::{Family, LEAVERS, STRANDED};
use crate::oracle::GROUP;
use crate::plan::{Maker, TROUBLE};
use crate::troubles::SHORT;
use crate::world::{Act, MS, SECOND};

/// What the names of such vehicles begin with.
pub(crate) const FICKLE: &str = "fickle-";

/// The member of the group that stays.
pub(crate) const WORKER: &str = "worker-0";

/// What is published to, and subscribed to; the last by a group, which has a member that stays.
pub(crate) const TOPICS: [&str; 5] = ["lane/0", "lane/1", "lane/2", "lane/3", "job/0"];

/// The node that is cut off from all others, where one is. Vehicles come there often.
const ALONE: usize = 1;

impl Maker {
    /// A publisher and a worker that stay, such vehicles, and the trouble of the family.
    pub(crate) fn fickle(&mut self) {
        if (LEAVERS..STRANDED).contains(&self.plan.seed) {
            return self.leaver();
        }
        let node = self.node();
        let client = self.add("app-0".into(), Vec::new(), node);
        for _ in 0..120 {
            let (at, topic) = (self.at(), TOPICS[self.rng.random_range(0..TOPICS.len())].into());
            self.put(at, Act::Publish { client, topic, qos: QoS::ExactlyOnce });
        }
        let node = self.node();
        self.add(WORKER.into(), vec![(filter_of(4), QoS::ExactlyOnce)], node);
        for number in 0..3 {
            let node = self.node();
            let client = self.add(format!("{FICKLE}{number}"), Vec::new(), node);
            self.whims(client);
        }
        let family = self.plan.family;
        let both = [Family::FickleCopies, Family::FickleAbroadHard].contains(&family);
        if both || family == Family::FickleCrash {
            self.crashes_under_vehicles(1..=4);
        }
        if both || family == Family::FickleCut {
            self.cuts(4..=16, SHORT);
        }
        if family == Family::FickleMachines {
            self.bad_machines();
        }
        if family == Family::FickleDrained {
            self.drains();
        }
        if family == Family::FickleAlone {
            self.backhaul_fails();
        }
    }

    /// A member moves and then unsubscribes. A slow link to a third node keeps its old segment open, and
    /// that gets messages of the group while the other member is offline. That one is back before they are pulled.
    fn leaver(&mut self) {
        let from = self.node();
        let [to, third] = [1, 2].map(|step| (from + step) % self.plan.nodes);
        let publisher = self.add("app-0".into(), Vec::new(), from);

        let worker = self.add(WORKER.into(), vec![(filter_of(4), QoS::ExactlyOnce)], to);
        let (client, polite) =
            (self.add(format!("{FICKLE}0"), Vec::new(), from), self.rng.random());
        self.put(SECOND, Act::Toggle { client, filter: filter_of(4) });
        self.put(2_700 * MS, Act::Deaf { from: third, to: from, down: 1_500 * MS });
        self.put(2_700 * MS, Act::Roam { client, to, polite });
        self.put(3_400 * MS, Act::Toggle { client, filter: filter_of(4) });
        self.put(3_400 * MS, Act::Park { client: worker, polite });
        self.put(3_450 * MS, Act::Deaf { from, to, down: 900 * MS });
        self.put(3_700 * MS, Act::Roam { client: worker, to, polite });
        for _ in 0..12 {
            let (at, topic) = (self.rng.random_range(3_550..3_650) * MS, TOPICS[4].into());
            self.put(at, Act::Publish { client: publisher, topic, qos: QoS::ExactlyOnce });
        }
    }

    fn whims(&mut self, client: usize) {
        for _ in 0..self.rng.random_range(6..20) {
            let (at, filter) = (self.at(), filter_of(self.rng.random_range(0..TOPICS.len())));
            self.put(at, Act::Toggle { client, filter });
        }
        // Its last session is owed everything, so that one should often be long.
        let steady = self.rng.random_range(TROUBLE / 4..TROUBLE);
        let mut at = self.rng.random_range(100..2_000) * MS;
        while at < TROUBLE {
            if at < steady {
                let terms = self.terms(self.plan.clients[client].version.is_v5());
                self.put(at, Act::Resolve { client, terms });
            }
            let is_there = self.plan.family == Family::FickleAlone && self.rng.random_bool(0.4);
            let (to, polite) = (if is_there { ALONE } else { self.node() }, self.rng.random());
            if self.rng.random_bool(0.3) {
                self.put(at, Act::Park { client, polite });
                at += self.rng.random_range(100..4_000) * MS;
            }
            self.put(at.min(TROUBLE), Act::Roam { client, to, polite });
            at += self.rng.random_range(700..4_000) * MS;
        }
    }

    fn terms(&mut self, is_v5: bool) -> Terms {
        let clean = self.rng.random_bool(0.4);
        let expiry_secs = match is_v5 {
            true => [0, 2, u32::MAX, u32::MAX][self.rng.random_range(0..4)],
            false if clean => 0,
            false => u32::MAX,
        };
        Terms { clean, expiry_secs, quits: is_v5 && self.rng.random_bool(0.2) }
    }

    /// A roadside unit is cut off from all others, and serves who comes.
    fn backhaul_fails(&mut self) {
        let (at, down) = (self.at() / 2, self.rng.random_range(3 * SECOND..15 * SECOND));
        for b in (0..self.plan.nodes).filter(|b| *b != ALONE) {
            self.put(at, Act::Cut { a: ALONE, b, kinds: LinkKind::ALL.to_vec(), down });
        }
    }
}

fn filter_of(topic: usize) -> String {
    let group = if topic == TOPICS.len() - 1 { GROUP } else { "" };
    format!("{group}{}", TOPICS[topic])
}
