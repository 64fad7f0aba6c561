//! Connections of clients: how they begin, carry bytes, and end.

use bytes::Bytes;
use verge_broker_core::shard::api::ConnId;
use verge_broker_types::ids::ShardIndex;
use verge_mqtt_proto::QoS;

use super::{CONNACK_WAIT, Event, Fading, MS, SECOND, Wire, World};
use crate::client::Terms;
use crate::oracle::Takeover;

impl World {
    /// A client's connection ends from its side.
    pub(super) fn leave(&mut self, client: usize, polite: bool) {
        let Some(conn) = self.clients[client].conn else { return };
        self.oracle.moves(&self.clients[client].name, self.now);
        let (polite, now) = (polite && self.clients[client].up, self.now);
        self.oracle.in_diary(&self.clients[client].name, |diary| diary.leaves(polite, now));
        if polite {
            let farewell = self.clients[client].farewell().freeze();
            self.send_up(client, farewell);
        }
        self.clients[client].closed();
        let delay = self.chance(MS..50 * MS);
        let Some(wire) = self.wires.get_mut(&conn) else { return };
        wire.client_open = false;
        let delay = if wire.fading == Some(Fading::Mute) { 20 * SECOND } else { delay };
        wire.up_until = wire.up_until.max(self.now + delay);
        let delay = wire.up_until - self.now;
        self.at(delay, Event::UpClosed { conn });
    }

    /// A connected client goes to another node, and publishes to the topic of its Will there. Its old
    /// node is told nothing, so that connection stays open until the mesh ends it.
    pub(super) fn take_over(&mut self, client: usize, to: usize) {
        let state = &mut self.clients[client];
        let from = state.node;
        let conn = state.conn.filter(|_| state.up && from != to);
        let Some((conn, will)) = conn.zip(state.will) else { return };
        let Some(wire) = self.wires.get_mut(&conn).filter(|wire| wire.node_open) else { return };
        wire.client_open = false;
        state.closed();
        state.node = to;
        let next = self.oracle.make(&state.name, &state.will_topic(), QoS::ExactlyOnce);
        state.to_send.push_back(next);
        self.oracle.roams(&state.name);
        self.oracle.takeovers.push(Takeover { will, next, from, to, at: self.now });
        self.try_connect(client);
    }

    /// A client tries to connect to the node it would be at.
    pub(super) fn try_connect(&mut self, client: usize) {
        let state = &self.clients[client];
        if !state.online {
            return;
        }
        if state.conn.is_some() {
            let waited = self.now.saturating_sub(state.connecting_since);
            if state.up || waited < CONNACK_WAIT {
                return;
            }
            // No CONNACK: it gives up and begins again.
            self.leave(client, false);
        }
        let node = self.clients[client].node;
        let retry = self.chance(100 * MS..500 * MS);
        if self.nodes[node].is_lost {
            // It finds another one, wherever it was to be.
            self.oracle.roams(&self.clients[client].name);
            self.clients[client].node = (node + 1) % self.nodes.len();
        }
        if self.nodes[node].process.is_none() {
            return self.at(retry, Event::Try { client });
        }
        self.next_conn += 1;
        let conn = self.next_conn;
        let key = self.clients[client].key();
        let wire = Wire {
            client,
            node,
            life: self.nodes[node].life,
            shard: usize::from(ShardIndex::of(&key, self.nodes[node].shards).0),
            up_until: self.now,
            down_until: self.now,
            client_open: true,
            node_open: true,
            fading: None,
        };
        self.wires.insert(conn, wire);
        self.make_will(client);
        let hello = self.clients[client].opened(conn, self.now).freeze();
        self.oracle.moves(&self.clients[client].name, self.now);
        let (terms, now) = (self.clients[client].terms, self.now);
        self.oracle.in_diary(&self.clients[client].name, |diary| diary.connects(terms, now));
        let delay = self.chance(MS..5 * MS);
        self.wires.get_mut(&conn).expect("it was made above").up_until = self.now + delay;
        self.at(delay, Event::Accept { conn });
        self.send_up(client, hello);
        self.at(CONNACK_WAIT + MS, Event::Try { client });
    }

    /// A client whose session would end with its connection comes again, for one that lasts.
    pub(super) fn make_lasting(&mut self, client: usize) {
        let state = &mut self.clients[client];
        let clean = state.next_terms.clean && state.version.is_v5();
        state.next_terms = Terms { clean, ..Terms::LASTING };
        if state.terms.expiry_secs == 0 {
            self.leave(client, false);
        }
    }

    /// A client that has Wills has another for each connection.
    fn make_will(&mut self, client: usize) {
        let state = &self.clients[client];
        if state.has_wills {
            let (name, topic) = (state.name.clone(), state.will_topic());
            let will = self.oracle.make(&name, &topic, QoS::ExactlyOnce);
            self.oracle.sent(will, self.now);
            self.clients[client].will = Some(will);
        }
    }

    /// Sends bytes of a client.
    pub(super) fn send_up(&mut self, client: usize, bytes: Bytes) {
        let Some(conn) = self.clients[client].conn else { return };
        if bytes.is_empty() {
            return;
        }
        let delay = self.chance(MS..8 * MS);
        let wire = self.wires.get_mut(&conn).filter(|it| it.fading != Some(Fading::Mute));
        let Some(wire) = wire else { return };
        wire.up_until = wire.up_until.max(self.now + delay);
        let delay = wire.up_until - self.now;
        self.at(delay, Event::Up { conn, bytes });
    }

    /// Sends bytes of a node to a client.
    pub(super) fn send_down(&mut self, conn: ConnId, bytes: Bytes) {
        if bytes.is_empty() {
            return;
        }
        let (latency, think) = (self.chance(MS..8 * MS), self.chance(0..self.think + 1));
        let wire = self.wires.get_mut(&conn.0).filter(|it| it.fading != Some(Fading::Deaf));
        let Some(wire) = wire else { return };
        wire.down_until = wire.down_until.max(self.now + latency + think);
        let delay = wire.down_until - self.now;
        self.at(delay, Event::Down { conn: conn.0, bytes });
    }
}
