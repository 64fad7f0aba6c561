//! Nodes that are emptied, vehicles that leave, and clients that are sent on.

use std::time::Duration;

use rand::RngExt as _;
use verge_broker_core::mail::Mail;
use verge_broker_core::shard::api::DrainPlan;
use verge_mesh_proto::Service;

use super::node::{HubIn, ShardIn, addr, position};
use super::{Event, MS, World};

/// How long a node takes to tell its clients.
const OVER: Duration = Duration::from_millis(300);

impl World {
    /// An operator empties a node, or takes that back.
    pub(super) fn drain(&mut self, node: usize, draining: bool) {
        self.nodes[node].faults.draining = draining;
        let plan = draining.then_some(DrainPlan { over: OVER, ends: false });
        for shard in 0..usize::from(self.nodes[node].shards) {
            self.tell_shard(node, shard, ShardIn::Mail(Mail::Drain(plan)));
        }
        self.tell_hub(node, HubIn::Service(Service { draining, ..Service::default() }));
    }

    /// A vehicle says where it is, if it has somebody to say it to.
    pub(super) fn drive(&mut self, client: usize, near: usize) {
        let state = &self.clients[client];
        if state.up && state.version.is_v5() {
            let said = state.say_position(&position(near)).freeze();
            self.send_up(client, said);
        }
    }

    /// A client goes where its node sent it; one that was not told where tries another node. One that is
    /// steered has a mind of its own now and then, or stays away for a while.
    pub(super) fn goes_on(&mut self, client: usize, reference: &str) {
        let nodes = self.nodes.len();
        if reference.is_empty() && !self.nodes[self.clients[client].node].faults.draining {
            return;
        }
        let known = (0..nodes).find(|node| addr(*node).to_string() == reference);
        let next = (self.clients[client].node + 1) % nodes;
        self.clients[client].node = known.unwrap_or(next);
        if self.clients[client].steered && self.rng.random_bool(0.3) {
            self.clients[client].node = self.rng.random_range(0..nodes);
            let delay = self.chance(0..4_000 * MS);
            return self.at(delay, Event::Try { client });
        }
        if self.clients[client].conn.is_none() {
            let delay = self.chance(MS..50 * MS);
            self.at(delay, Event::Try { client });
        }
    }
}
