//! Sessions that move on purpose.

use rand::RngExt as _;

use crate::plan::{Maker, TROUBLE};
use crate::world::{Act, MS};

impl Maker {
    /// Every vehicle drives from node to node, saying where it is some times a second; now and then
    /// its radio has another idea.
    pub(crate) fn drives(&mut self) {
        for client in self.vehicles.clone() {
            let (mut at, mut near) = (0, self.plan.clients[client].node);
            while at < TROUBLE {
                let there = at + self.rng.random_range(500..5_000) * MS;
                while at < there {
                    self.put(at, Act::Drive { client, near });
                    at += self.rng.random_range(50..400) * MS;
                }
                near = self.node();
                if self.rng.random_bool(0.2) {
                    let polite = self.rng.random_bool(0.3);
                    self.put(at, Act::Roam { client, to: near, polite });
                }
            }
        }
    }

    /// Nodes are emptied, for as long as an upgrade takes or for longer.
    pub(crate) fn drains(&mut self) {
        for _ in 0..self.rng.random_range(1..=4) {
            let (at, node) = (self.at(), self.node());
            let down = self.rng.random_range(200..8_000) * MS;
            self.put(at, Act::Drain { node, down });
        }
    }
}
