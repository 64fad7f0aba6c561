//! Executes a node's outputs with simulated network and disk delays.

use bytes::Bytes;
use rand::RngExt;
use verge_storage::key::LinkInKey;
use verge_storage::{Batch, LogKey, Store};

use super::{Event, INBOX, Then, World, addr};
use crate::{Lane, LinkKind, Output};

impl World {
    pub(super) fn output(&mut self, index: usize, output: Output) {
        let latency = self.rng.random_range(1..20);
        match output {
            Output::Hello { peer, kind, frame } => {
                let to = self.index(peer);
                if let Some(link) = self.link(index, to, kind) {
                    let event = Event::Hello { from: index, to, kind, link, frame };
                    for lane in Lane::ALL.into_iter().filter(|lane| lane.link() == kind) {
                        let busy = self.busy_until.entry((index, to, lane as u8)).or_default();
                        *busy = (*busy).max(self.now + latency);
                    }
                    self.at(latency, event);
                }
            }
            Output::Send { peer, lane, frame } => {
                let to = self.index(peer);
                if let Some(link) = self.link(index, to, lane.link()) {
                    let frame = self.damaged(frame);
                    self.frame_bytes += frame.len();
                    let event = Event::Frame { from: index, to, lane, link, frame };
                    self.in_order((index, to, lane as u8), latency, event);
                }
            }
            Output::Datagram { peer, bytes } => {
                let to = self.index(peer);
                assert!(bytes.len() <= crate::SWIM_PACKET_BYTES_MAX);
                if !self.rng.random_bool(self.datagram_loss) {
                    self.at(latency, Event::Datagram { from: index, to, bytes });
                }
            }
            Output::Dial { addr: at, kind, .. } => {
                self.nodes[index].dials += u64::from(kind == LinkKind::Fast);
                if let Some(to) = (0..self.nodes.len()).find(|to| addr(*to) == at) {
                    self.at(2 * latency, Event::Connect { from: index, to, kind });
                }
            }
            Output::Persist { batch, ticket } => {
                self.commit(index, batch, Then::Committed(ticket));
            }
            Output::Forwarded { origin, log_id, class, seq, record, .. } => {
                let mut batch = Batch::new();
                let row = [&origin.0.to_be_bytes()[..], &[class as u8], &record].concat();
                batch.append(INBOX, row.into());
                batch.put_link_in(LinkInKey { origin, log_id, class }, seq);
                self.commit(index, batch, Then::Custody { origin, log_id, class, seq });
            }
            Output::ReadForward { peer, class, from_seq, bytes_max } => {
                let log = LogKey::Forward { peer, class };
                let store = &self.nodes[index].store;
                let rows = store.read_log(log, from_seq, 100, bytes_max).unwrap();
                let next = rows.last().map_or(from_seq, |(seq, _)| seq + 1);
                let at_end = next >= store.log_bounds(log).unwrap().next;
                self.with(index, |core, _| core.forward_rows(peer, class, from_seq, rows, at_end));
            }
            Output::RemoteRoutes { origin, added, removed } => {
                let known = self.nodes[index].remote.entry(origin).or_default();
                for filter in removed {
                    assert!(known.remove(&*filter), "{filter} was not there");
                }
                for filter in added {
                    assert!(known.insert(filter.to_string()), "{filter} was there");
                }
            }
            Output::MemberUp(info) => {
                self.nodes[index].up.insert(info.node_id.clone(), info);
            }
            Output::MemberDown(node) => {
                assert!(self.nodes[index].up.remove(&node).is_some(), "{node} was not up");
                self.nodes[index].downs.push(node);
            }
            Output::Service { .. } | Output::Forgotten { .. } => {}
            Output::WillAsked { .. } | Output::PublishWill { .. } | Output::WillsPublished(_) => {}
            Output::Lookup(answer) => self.nodes[index].lookups.push(answer),
            Output::Superseded { client, winner, clean } => {
                let text = format!("superseded {client} by {} clean {clean}", winner.epoch);
                self.nodes[index].told.push(text);
            }
            Output::TakenOver(ended) => {
                self.nodes[index].told.push(format!("taken over {}", ended.client));
            }
            Output::Barrier => self.commit(index, Batch::new(), Then::Barrier),
            Output::Flushed { owner, .. } => {
                let text = format!("flushed {}", self.nodes[self.index(owner)].id);
                self.nodes[index].told.push(text);
            }
            Output::Handover { bytes, .. } => {
                self.nodes[index].told.push(format!("handover {bytes:?}"));
            }
            Output::Transient { .. }
            | Output::Retained { .. }
            | Output::Trail { .. }
            | Output::Relayed { .. }
            | Output::LateRoutes(_)
            | Output::RemoteHead { .. }
            | Output::RegionRoutes { .. }
            | Output::RegionReach { .. }
            | Output::Admin { .. }
            | Output::Diverged { .. }
            | Output::Carry { .. } => {}
            Output::Uplink { bytes, .. } => {
                self.nodes[index].told.push(format!("uplink {bytes:?}"));
            }
            Output::JoinUnanswered { addr, .. } => {
                self.nodes[index].told.push(format!("join {addr} unanswered"));
            }
            Output::DiskBehind { incarnation, .. } => {
                self.nodes[index].told.push(format!("disk behind {incarnation}"));
            }
            Output::Refused { peer, kind, reason } => {
                self.nodes[index].told.push(format!("refused {peer}: {reason}"));
                let other = self.index(peer.key());
                self.drop_link(index, other, kind);
            }
            Output::Close { peer, reason } => {
                let other = self.index(peer);
                let text = format!("closed {}: {reason}", self.nodes[other].id);
                self.nodes[index].told.push(text);
                for kind in LinkKind::ALL {
                    self.drop_link(index, other, kind);
                }
            }
        }
    }

    fn damaged(&mut self, frame: Bytes) -> Bytes {
        if self.damage == 0.0 || !self.rng.random_bool(self.damage) {
            return frame;
        }
        let mut bytes = frame.to_vec();
        let at = self.rng.random_range(0..bytes.len());
        bytes[at] = self.rng.random();
        if self.rng.random_bool(0.2) {
            bytes.truncate(at + 1);
        }
        bytes.into()
    }
}
