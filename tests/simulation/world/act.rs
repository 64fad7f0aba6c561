//! What a plan makes happen.

use bytes::BytesMut;
use verge_broker_core::mail::HubMail;
use verge_mesh_proto::{LinkKind, Stance};
use verge_model::Role;
use verge_mqtt_proto::QoS;

use super::node::HubIn;
use super::{Event, MS, World};
use crate::client::{Client, Terms};
use crate::invariants;
use crate::oracle::MessageNo;

/// What a scenario does to the world.
#[derive(Debug, Clone)]
pub(crate) enum Act {
    /// A client goes to a node: politely, or as a radio link ends.
    Roam { client: usize, to: usize, polite: bool },
    /// A connection loses one direction until its client leaves.
    Fade { client: usize, how: Fading },
    /// A client goes away and stays away until it roams.
    Park { client: usize, polite: bool },
    /// A client with a Will connects to another node, leaves its connection open, and publishes at once.
    TakeOver { client: usize, to: usize },
    /// A client is given a message.
    Publish { client: usize, topic: String, qos: QoS },
    /// A client is given an empty message, which removes a retained one.
    Remove { client: usize, topic: String },
    /// A client subscribes to one more filter, if it is connected.
    Subscribe { client: usize, filter: String },
    /// A client gives a filter up if it has it and subscribes to it if not, if it is connected.
    Toggle { client: usize, filter: String },
    /// A client decides what its next CONNECT asks for.
    Resolve { client: usize, terms: Terms },
    /// A node's process is killed, and starts again after a while.
    Crash { node: usize, down: u64 },
    /// A node is lost for good, with its disk.
    Die { node: usize },
    /// A pair cannot talk on these links for a while.
    Cut { a: usize, b: usize, kinds: Vec<LinkKind>, down: u64 },
    /// A pair's links break and may come again at once.
    Break { a: usize, b: usize, kind: LinkKind },
    /// A pair can talk again.
    Heal { a: usize, b: usize },
    /// A node's disk takes as long as this for a commit, for a while.
    Slow { node: usize, commit: u64, down: u64 },
    /// A node's wall clock leaps by so many milliseconds.
    Leap { node: usize, by: i64 },
    /// What one node says does not reach another for a while.
    Deaf { from: usize, to: usize, down: u64 },
    /// A node's process stands still for a while.
    Pause { node: usize, down: u64 },
    /// A node is emptied, and takes clients again after a while.
    Drain { node: usize, down: u64 },
    /// A node takes clients again.
    Undrain { node: usize },
    /// An operator says to one node of another that it will not come back.
    Forget { node: usize, to: usize },
    /// An operator sets `mesh.topology` at all regional nodes.
    Choose { has_leaves: bool },
    /// A vehicle says that it is near a node.
    Drive { client: usize, near: usize },
    /// A station publishes a DENM.
    Warn { client: usize, denm: crate::components::warnings::Denm },
    /// A station moves to so far north of its node.
    Move { client: usize, metres: i32 },
    /// A scripted client publishes.
    Say { client: usize, text: crate::client::script::Text },
    /// A node issues a replicated setting.
    Set { node: usize, key: u8, stamp: u64, removes: bool },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fading {
    /// The node hears nothing, and sees the end of the socket much later.
    Mute,
    /// The client hears nothing.
    Deaf,
}

impl Act {
    /// The client that acts.
    pub(crate) fn client_mut(&mut self) -> Option<&mut usize> {
        match self {
            Self::Roam { client, .. }
            | Self::Park { client, .. }
            | Self::Fade { client, .. }
            | Self::TakeOver { client, .. }
            | Self::Publish { client, .. }
            | Self::Remove { client, .. }
            | Self::Subscribe { client, .. }
            | Self::Toggle { client, .. }
            | Self::Resolve { client, .. }
            | Self::Warn { client, .. }
            | Self::Say { client, .. }
            | Self::Move { client, .. }
            | Self::Drive { client, .. } => Some(client),
            Self::Crash { .. }
            | Self::Die { .. }
            | Self::Cut { .. }
            | Self::Break { .. }
            | Self::Heal { .. }
            | Self::Slow { .. }
            | Self::Leap { .. }
            | Self::Deaf { .. }
            | Self::Pause { .. }
            | Self::Drain { .. }
            | Self::Undrain { .. }
            | Self::Choose { .. }
            | Self::Set { .. }
            | Self::Forget { .. } => None,
        }
    }
}

impl World {
    pub(crate) fn act(&mut self, act: Act) {
        self.note(format_args!("{act:?}"));
        match act {
            Act::Roam { client, to, polite } => {
                self.oracle.roams(&self.clients[client].name);
                self.leave(client, polite);
                self.clients[client].online = true;
                self.clients[client].node = to;
                let delay = self.chance(MS..self.gap);
                self.at(delay, Event::Try { client });
            }
            Act::Park { client, polite } => {
                self.oracle.roams(&self.clients[client].name);
                self.leave(client, polite);
                self.clients[client].online = false;
            }
            Act::Fade { client, how } => {
                let wire = self.clients[client].conn.and_then(|conn| self.wires.get_mut(&conn));
                wire.into_iter().for_each(|wire| wire.fading = wire.fading.or(Some(how)));
            }
            Act::TakeOver { client, to } => self.take_over(client, to),
            Act::Publish { client, topic, qos } => {
                invariants::note_known(self);
                let name = self.clients[client].name.clone();
                let message = self.oracle.make(&name, &topic, qos);
                self.give(client, message);
            }
            Act::Remove { client, topic } => {
                let message =
                    self.oracle.make(&self.clients[client].name, &topic, QoS::ExactlyOnce);
                self.oracle.messages[message.0].is_removal = true;
                self.give(client, message);
            }
            Act::Subscribe { client, filter } => {
                let out = self.clients[client].want(filter, self.now, &mut self.oracle);
                let node = self.clients[client].node;
                let is_cut = (0..self.nodes.len())
                    .any(|peer| self.network.is_cut(node, peer, LinkKind::Fast));
                self.oracle.subscribed_behind_cut |= is_cut && !out.is_empty();
                self.send_up(client, out.freeze());
            }
            Act::Toggle { client, filter } => {
                let out = self.clients[client].toggle(filter, self.now, &mut self.oracle);
                self.send_up(client, out.freeze());
            }
            Act::Resolve { client, terms } => self.clients[client].next_terms = terms,
            Act::Crash { node, down } => {
                self.crash(node);
                self.at(down, Event::Boot { node });
            }
            Act::Die { node } => {
                self.crash(node);
                self.nodes[node].is_lost = true;
            }
            Act::Cut { a, b, kinds, down } => {
                for kind in kinds {
                    self.network.cut(a, b, kind);
                    self.part(a, b, kind);
                }
                self.at(down, Event::Act(Act::Heal { a, b }));
            }
            Act::Break { a, b, kind } => self.part(a, b, kind),
            Act::Heal { a, b } => self.network.heal(a, b),
            Act::Drain { node, down } => {
                self.drain(node, true);
                self.at(down, Event::Act(Act::Undrain { node }));
            }
            Act::Undrain { node } => self.drain(node, false),
            Act::Forget { node, to } => {
                let key = self.nodes[node].id.key();
                self.given_up.entry(node).or_insert(self.now..u64::MAX);
                let is_there = |client: &&Client| match client.up {
                    true => client.node == node,
                    // It may be on its way to another.
                    false => client.served_by == Some(node),
                };
                for client in self.clients.iter().filter(is_there) {
                    self.oracle.given_up(&client.name, node);
                }
                // A leaf has no other leaf among its members.
                let is_server = |other: &usize| *other != node && !self.nodes[*other].is_leaf();
                let to = [to].into_iter().chain(0..self.nodes.len()).find(is_server).unwrap_or(to);
                self.tell_hub(to, HubIn::Forget(key));
            }
            Act::Choose { has_leaves } => {
                let stance = if has_leaves { Stance::Leaves } else { Stance::Full };
                self.note(format_args!("the topology is to be {stance:?}"));
                for node in 0..self.nodes.len() {
                    self.nodes[node].has_leaves = has_leaves;
                    if self.nodes[node].role == Role::Regional {
                        self.nodes[node].stance = stance;
                        self.tell_hub(node, HubIn::Mail(HubMail::Topology(stance)));
                    }
                }
            }
            Act::Drive { client, near } => {
                self.oracle.roams(&self.clients[client].name);
                self.drive(client, near);
            }
            Act::Warn { client, denm } => {
                self.clients[client].warn(denm);
                let out = self.clients[client].broadcast();
                self.send_up(client, out.freeze());
            }
            Act::Move { client, metres } => {
                self.clients[client].station.iter_mut().for_each(|it| it.metres = metres);
                let out = self.clients[client].broadcast();
                self.send_up(client, out.freeze());
            }
            Act::Say { client, text } => {
                let out = self.clients[client].say(text);
                self.send_up(client, out.freeze());
            }
            Act::Set { node, key, stamp, removes } => {
                let setting = crate::settings::change(&self.nodes[node].id, key, stamp, removes);
                self.tell_hub(node, HubIn::Issue(setting));
            }
            Act::Slow { .. } | Act::Leap { .. } | Act::Deaf { .. } | Act::Pause { .. } => {
                self.fault(act);
            }
        }
    }

    /// Gives a client a message, which it publishes as soon as it can.
    fn give(&mut self, client: usize, message: MessageNo) {
        self.clients[client].to_send.push_back(message);
        let mut out = BytesMut::new();
        self.clients[client].publish(self.now, &mut self.oracle, &mut out);
        self.send_up(client, out.freeze());
    }
}
