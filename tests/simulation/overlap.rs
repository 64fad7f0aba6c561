//! Long faults of every kind at once, while all clients publish, subscribe and roam.
//!
//! Other families cut single pairs for seconds, and their clients close their sockets, so a session seldom
//! passes several owners that cannot hear each other with a QoS 2 exchange still open.

use rand::RngExt as _;
use rand::seq::SliceRandom as _;
use verge_mesh_proto::LinkKind;
use verge_mqtt_proto::{ProtocolVersion, QoS};

use crate::family::TWO_SENDERS;
use crate::fickle::{FICKLE, TOPICS};
use crate::plan::{Maker, SIGN};
use crate::world::{Act, Fading, MS};

pub(crate) const TOKENLESS: &str = "legacy";

impl Maker {
    pub(crate) fn overlap(&mut self) {
        use QoS::{AtLeastOnce, ExactlyOnce};
        if self.plan.seed >= TWO_SENDERS {
            return self.two_senders();
        }
        let signs =
            [(format!("{SIGN}road/1"), AtLeastOnce), (format!("{SIGN}road/2"), ExactlyOnce)];
        let wants = [("tel/#", ExactlyOnce), ("sign/car/#", ExactlyOnce), ("log", AtLeastOnce)];
        let office = self.roamer("app-0", wants.map(|(it, qos)| (it.into(), qos)).into(), 9_000);
        signs.iter().for_each(|(topic, qos)| self.chatter(office, topic, *qos, 6_000));
        for (number, qos) in [AtLeastOnce, ExactlyOnce].into_iter().enumerate() {
            let command = format!("cmd/v{number}");
            let wants = [(command.clone(), ExactlyOnce)].into_iter().chain(signs.clone()).collect();
            let car = self.roamer(&format!("v{number}"), wants, 3_000);
            self.vehicles.push(car);
            self.chatter(office, &command, ExactlyOnce, 1_500);
            self.chatter(car, &format!("tel/{number}"), ExactlyOnce, 1_000);
            self.chatter(car, &format!("{SIGN}car/{number}"), qos, 5_000);
        }
        // It has no token, so across a split nothing can keep its messages from repeating. None may be lost.
        let old = self.roamer(TOKENLESS, Vec::new(), 3_000);
        self.chatter(old, "log", ExactlyOnce, 1_000);
        let client = self.roamer(&format!("{FICKLE}0"), Vec::new(), 3_000);
        for at in self.times(2_000) {
            let filter = TOPICS[self.rng.random_range(0..4)].into();
            self.put(at, Act::Toggle { client, filter });
        }
        let apart = self.rng.random_range(2_000..5_000);
        self.times(apart).into_iter().for_each(|at| self.any_fault(at));
    }

    /// A vehicle leaves its first node unnoticed, which goes on sending into the dead connection. The second
    /// node sends the same messages under its own packet ids, and the third hears of the first ids first.
    fn two_senders(&mut self) {
        let mut nodes = Vec::from_iter(0..self.plan.nodes);
        nodes.shuffle(&mut self.rng);
        let [first, second, third] = [0, 1, 2].map(|at| nodes[at]);
        let office = self.add("app-0".into(), Vec::new(), third);
        let client = self.add("v0".into(), vec![("cmd/v0".into(), QoS::ExactlyOnce)], first);
        self.plan.clients[client].version = ProtocolVersion::V5;
        self.vehicles.push(client);
        // The bulk link still brings it messages.
        for &b in &nodes[1..] {
            self.put(0, Act::Cut { a: first, b, kinds: vec![LinkKind::Fast], down: 6_000 * MS });
        }
        let down = self.rng_ms(4_000..12_000);
        for (at, act) in [
            (500, Act::Fade { client, how: Fading::Mute }),
            (600, Act::Roam { client, to: second, polite: false }),
            (4_000, Act::Fade { client, how: Fading::Mute }),
            (4_100, Act::Publish { client: office, topic: "cmd/v0".into(), qos: QoS::ExactlyOnce }),
            (4_500, Act::Cut { a: second, b: third, kinds: LinkKind::ALL.to_vec(), down }),
            (4_600, Act::Roam { client, to: third, polite: false }),
        ] {
            let jitter = self.rng_ms(0..150);
            self.put(at * MS + jitter, act);
        }
    }

    fn rng_ms(&mut self, range: std::ops::Range<u64>) -> u64 {
        self.rng.random_range(range.start * MS..range.end * MS)
    }

    fn roamer(&mut self, name: &str, wants: Vec<(String, QoS)>, stay: u64) -> usize {
        let node = self.node();
        let client = self.add(name.into(), wants, node);
        self.plan.clients[client].version = ProtocolVersion::V5;
        for at in self.times(stay) {
            if let Some(&how) = [Fading::Mute, Fading::Deaf].get(self.rng.random_range(0..4)) {
                self.put(at.saturating_sub(700 * MS), Act::Fade { client, how });
            }
            let (to, polite) = (self.node(), self.rng.random());
            self.put(at, Act::Roam { client, to, polite });
        }
        client
    }

    fn chatter(&mut self, client: usize, topic: &str, qos: QoS, apart: u64) {
        for at in self.times(apart) {
            self.put(at, Act::Publish { client, topic: topic.into(), qos });
        }
    }

    fn any_fault(&mut self, at: u64) {
        let mut nodes = Vec::from_iter(0..self.plan.nodes);
        nodes.shuffle(&mut self.rng);
        let (node, left) = (nodes[0], self.plan.family.trouble() - at);
        let down = left.min(self.rng.random_range(1_000..15_000) * MS);
        let cut = |near: &[usize], far: &[usize]| {
            let pairs = near.iter().flat_map(|a| far.iter().map(move |b| (*a, *b)));
            pairs.map(|(a, b)| Act::Cut { a, b, kinds: LinkKind::ALL.to_vec(), down }).collect()
        };
        let acts = match self.rng.random_range(0..9) {
            0 | 1 => vec![Act::Crash { node, down }],
            2 => vec![Act::Pause { node, down }],
            3 => vec![Act::Drain { node, down }],
            4 => vec![Act::Slow { node, commit: down / 30, down }],
            5 => cut(&nodes[..1], &nodes[1..]),
            6 => cut(&nodes[..2], &nodes[2..]),
            7 => cut(&nodes[..1], &nodes[1..2]),
            _ => nodes[1..].iter().map(|&to| Act::Deaf { from: node, to, down }).collect(),
        };
        acts.into_iter().for_each(|act| self.put(at, act));
    }

    /// Moments that are so many milliseconds apart on average.
    fn times(&mut self, apart: u64) -> Vec<u64> {
        let end = self.plan.family.trouble();
        (0..end / (apart * MS)).map(|_| self.rng.random_range(0..end)).collect()
    }
}
