//! One vehicle whose messages come by two ways of very different length.

use rand::RngExt as _;
use verge_mqtt_proto::QoS;

use crate::plan::{Maker, OPERATOR};
use crate::world::{Act, MS, SECOND};

impl Maker {
    /// An operator at the regional node sends commands without a pause, while the vehicle is away, its
    /// node is killed and comes back, and the vehicle comes to the next node.
    pub(crate) fn a_queue_is_fetched(&mut self) {
        self.add("operator".into(), Vec::new(), 0);
        let vehicle = self.add("v0".into(), vec![("cmd/v0".into(), QoS::ExactlyOnce)], 1);
        self.put(0, Act::Park { client: vehicle, polite: true });
        let killed = self.rng.random_range(500..1_500) * MS;
        let down = self.rng.random_range(50..400) * MS;
        self.put(killed, Act::Crash { node: 1, down });
        let back = killed + down + self.rng.random_range(0..500) * MS;
        self.put(back, Act::Roam { client: vehicle, to: 2, polite: false });
        let mut at = 0;
        while at < back + SECOND {
            let (topic, qos) = ("cmd/v0".into(), QoS::ExactlyOnce);
            self.put(at, Act::Publish { client: OPERATOR, topic, qos });
            at += self.rng.random_range(1..5) * MS;
        }
    }

    /// The same vehicle goes to the next node, and for a moment the way to its old one takes long: what
    /// comes straight is there before what was sent earlier.
    pub(crate) fn the_old_way_is_slow(&mut self) {
        self.add("operator".into(), Vec::new(), 0);
        let vehicle = self.add("v0".into(), vec![("cmd/v0".into(), QoS::ExactlyOnce)], 1);
        let moved = self.rng.random_range(500..1_500) * MS;
        self.put(moved, Act::Roam { client: vehicle, to: 2, polite: false });
        let down = self.rng.random_range(500..1_500) * MS;
        self.put(moved, Act::Deaf { from: 0, to: 1, down });
        let mut at = 0;
        while at < moved + SECOND {
            let (topic, qos) = ("cmd/v0".into(), QoS::ExactlyOnce);
            self.put(at, Act::Publish { client: OPERATOR, topic, qos });
            at += self.rng.random_range(5..30) * MS;
        }
    }

    /// What an application sends reaches the vehicle's node, and not the next one, where a tower wants it,
    /// too: the way there is slow, and then the application's node is down. When it is back the vehicle
    /// is at that next node, and all that it had is forgotten where it was.
    pub(crate) fn copies_come_late(&mut self) {
        let wants = || vec![("denm/#".into(), QoS::ExactlyOnce)];
        let app = self.add("app-0".into(), Vec::new(), 0);
        let vehicle = self.add("v0".into(), wants(), 1);
        self.add("tower".into(), wants(), 2);
        let killed = self.rng.random_range(1_000..3_000) * MS;
        self.put(killed - 500 * MS, Act::Deaf { from: 0, to: 2, down: SECOND });
        for _ in 0..10 {
            let at = killed - self.rng.random_range(1..450) * MS;
            let (topic, qos) = ("denm/0".into(), QoS::ExactlyOnce);
            self.put(at, Act::Publish { client: app, topic, qos });
        }
        let moved = self.rng.random_range(10_000..13_000) * MS;
        self.put(killed + moved, Act::Roam { client: vehicle, to: 2, polite: false });
        let down = moved + self.rng.random_range(0..3_000) * MS;
        self.put(killed, Act::Crash { node: 0, down });
    }
}
