//! Rush hour: what the storm of real processes on bad paths does, from a seed.

use rand::RngExt as _;
use verge_mqtt_proto::QoS;

use crate::family::Family;
use crate::plan::{Maker, TROUBLE};
use crate::troubles::SHORT;
use crate::world::{Act, MS};

const PUBLISHERS: usize = 3;

impl Maker {
    /// Publishers, the last of which moves; vehicles that want all they send; and ways that stand still.
    pub(crate) fn rush(&mut self) {
        let family = self.plan.family;
        let (kind, filter) =
            if family.has_group() { ("job", "$share/g/job/#") } else { ("road", "road/#") };
        for number in 0..PUBLISHERS {
            let node = self.node();
            let client = self.add(format!("app-{number}"), Vec::new(), node);
            let qos = if self.rng.random() { QoS::ExactlyOnce } else { QoS::AtLeastOnce };
            for at in self.moments(400) {
                self.put(at, Act::Publish { client, topic: format!("{kind}/{number}"), qos });
            }
        }
        self.hurry(PUBLISHERS - 1);
        for number in 0..self.rng.random_range(2..=5) {
            let node = self.node();
            let client =
                self.add(format!("v{number}"), vec![(filter.into(), QoS::ExactlyOnce)], node);
            self.vehicles.push(client);
            self.hurry(client);
        }
        let mut stood = Vec::new();
        for at in self.moments(5_000 / self.plan.nodes as u64) {
            let ((a, b), down) = (self.pair(), self.rng.random_range(100..3_000) * MS);
            // Twice in a row might be longer than a link bears.
            if !stood.contains(&(a, b)) {
                stood.extend([(a, b), (b, a)]);
                self.put(at, Act::Deaf { from: a, to: b, down });
                if self.rng.random() {
                    self.put(at, Act::Deaf { from: b, to: a, down });
                }
            }
        }
        let both = [Family::RushHard, Family::RushCopies, Family::RushAbroadHard].contains(&family)
            || [
                Family::RushSentHard,
                Family::RushSentCopies,
                Family::RushGroupsHard,
                Family::RushStrict,
            ]
            .contains(&family);
        if both
            || [Family::RushCrash, Family::RushRelayed, Family::RushAbroadCopies].contains(&family)
        {
            self.crashes_under_vehicles(1..=5);
        }
        if both || family == Family::RushCut {
            self.cuts(4..=16, SHORT);
        }
        if family.is_steered() {
            self.drives();
            self.drains();
        }
        if family.loses_a_node() {
            self.a_node_is_lost();
        }
        if family == Family::RushMachines {
            self.bad_machines();
        }
    }

    pub(crate) fn bad_machines(&mut self) {
        self.slow_disks();
        self.clocks();
        self.pauses(1..=3);
        self.restarts();
    }

    fn hurry(&mut self, client: usize) {
        for at in self.moments(2_000) {
            let (to, polite) = (self.node(), self.rng.random());
            self.put(at, Act::Roam { client, to, polite });
        }
    }

    /// Moments that are so many milliseconds apart on average, and often much less.
    fn moments(&mut self, apart: u64) -> Vec<u64> {
        (0..TROUBLE / (apart * MS)).map(|_| self.at()).collect()
    }
}
