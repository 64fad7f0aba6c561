//! Takes the bulk form of [Keep Alive changes](crate::keep_alive) to the nodes of its clients.
//!
//! ```text
//! leaf ──▶ its server ──▶ every node that is no leaf ──▶ the leaves that have one of the clients
//! ```
//!
//! A leaf tells its server a hash of each ClientId that connects, so it hears only of its own clients.
//! Answers take the same way back, and the first node counts the entries that none has named.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use rustc_hash::FxHashSet;
use serde::{Deserialize, Serialize};
use verge_broker_types::ids::ShardIndex;
use verge_mesh_proto::Channel;
use verge_model::{Millis, NodeKey, Now};

use super::Hub;
use crate::hub::HubOutput;
use crate::keep_alive::{BULK_ENTRIES_MAX, BULK_TOPIC, Bulk, KeepAliveMail, ReturnPath, hash_of};
use crate::mail::Mail;

/// How long answers are waited for, and to how many bulk forms.
const BULK_ANSWER_WAIT: Duration = Duration::from_secs(5);
const BULKS_OPEN_MAX: usize = 256;

/// A leaf tells all its clients again when its server has so many more that have left than are there.
const STALE_CLIENTS_MIN: usize = 64;

/// Most clients of one leaf that a server remembers, and that one frame names.
const LEAF_CLIENTS_MAX: usize = 1 << 18;
const CLIENTS_PER_FRAME: usize = 4_096;

/// A leaf, its server, and the server of the client's leaf.
const HOPS_MAX: usize = 3;

/// Variants are only added, at the end.
#[derive(Debug, Serialize, Deserialize)]
enum Frame {
    /// From a leaf: forget its clients.
    Reset,
    Connected(Vec<u32>),
    Set(ReturnPath, Arc<Bulk>),
    Changed(ReturnPath, Vec<u16>),
}

#[derive(Debug)]
struct Open {
    ticket: u64,
    until: Millis,
    /// The indexes that no node has named.
    unanswered: BTreeSet<u16>,
}

/// A unit's clients, and what its server knows of them.
#[derive(Debug, Default)]
struct OwnClients {
    /// The number of connections for each hash.
    connected: BTreeMap<u32, usize>,
    untold: Vec<u32>,
    server: Option<NodeKey>,
    told: usize,
}

#[derive(Debug, Default)]
pub(super) struct BulkForms {
    /// Oldest first.
    open: VecDeque<Open>,
    own: OwnClients,
    of_leaves: BTreeMap<NodeKey, FxHashSet<u32>>,
}

impl BulkForms {
    pub(super) fn poll_timeout(&self) -> Option<Millis> {
        self.open.front().map(|open| open.until)
    }

    /// The fast link to a peer has begun or ended.
    pub(super) fn reset_link(&mut self, peer: NodeKey) {
        self.of_leaves.remove(&peer);
        self.own.server.take_if(|server| *server == peer);
    }
}

impl OwnClients {
    /// What to tell, now that `server` is this leaf's.
    fn frames(&mut self, server: Option<NodeKey>) -> Vec<(NodeKey, Frame)> {
        let (mut frames, mut untold) = (Vec::new(), std::mem::take(&mut self.untold));
        let is_stale = self.told > 2 * self.connected.len() + STALE_CLIENTS_MIN;
        if is_stale || self.server != server {
            frames.extend(std::mem::replace(&mut self.server, server).map(|to| (to, Frame::Reset)));
            (untold, self.told) = (self.connected.keys().copied().collect(), 0);
        }
        if let Some(server) = server {
            self.told += untold.len();
            let parts = untold.chunks(CLIENTS_PER_FRAME);
            frames.extend(parts.map(|part| (server, Frame::Connected(part.to_vec()))));
        }
        frames
    }
}

impl Hub {
    pub(super) fn take_keep_alive_mail(&mut self, mail: KeepAliveMail, now: Now) {
        let OwnClients { connected, untold, .. } = &mut self.bulk_forms.own;
        match mail {
            KeepAliveMail::Connected(hash) => {
                *connected.entry(hash).or_default() += 1;
                untold.push(hash);
            }
            KeepAliveMail::Closed(hash) => {
                let count = connected.remove(&hash).filter(|count| *count > 1);
                connected.extend(count.map(|count| (hash, count - 1)));
            }
            KeepAliveMail::Asked(bulk) => {
                let (ticket, until) = (self.next_number, now.mono + BULK_ANSWER_WAIT);
                self.next_number += 1;
                let unanswered = bulk.wishes.values().map(|wish| wish.index).collect();
                self.bulk_forms.open.push_back(Open { ticket, until, unanswered });
                self.close_bulk_forms(now);
                self.spread_bulk(&ReturnPath { ticket, nodes: Vec::new() }, &Arc::new(bulk));
            }
            KeepAliveMail::Changed(path, indexes) => self.return_answer(path, indexes),
        }
    }

    #[inline(never)]
    pub(super) fn take_keep_alive_frame(&mut self, peer: NodeKey, body: &[u8]) {
        let (of_leaves, grants) = (&mut self.bulk_forms.of_leaves, &self.shared.grants);
        match postcard::from_bytes(body) {
            Ok(Frame::Reset) => _ = of_leaves.remove(&peer),
            Ok(Frame::Connected(hashes)) => {
                let known = of_leaves.entry(peer).or_default();
                let room = LEAF_CLIENTS_MAX.saturating_sub(known.len());
                known.extend(hashes.into_iter().take(room));
            }
            Ok(Frame::Set(mut path, bulk))
                if path.nodes.len() < HOPS_MAX
                    && bulk.wishes.len() <= BULK_ENTRIES_MAX
                    && (!grants.is_enforced() || grants.may_publish(peer, None, BULK_TOPIC)) =>
            {
                path.nodes.push(peer);
                self.spread_bulk(&path, &bulk);
            }
            Ok(Frame::Changed(path, indexes)) if path.nodes.len() < HOPS_MAX => {
                self.return_answer(path, indexes);
            }
            Ok(Frame::Set(..) | Frame::Changed(..)) | Err(_) => self.shared.counters.bad_frame(1),
        }
    }

    /// Tells this leaf's server of its clients.
    pub(super) fn tell_clients(&mut self) {
        let server = self.core.uplink().filter(|it| self.directory.is_reader(*it));
        for (to, frame) in self.bulk_forms.own.frames(server) {
            self.send_keep_alive_frame(to, &frame);
        }
    }

    /// Counts what is still unanswered of the bulk forms that are not waited for any more.
    pub(super) fn close_bulk_forms(&mut self, now: Now) {
        let open = &mut self.bulk_forms.open;
        while open.len() > BULKS_OPEN_MAX || open.front().is_some_and(|it| it.until <= now.mono) {
            let skipped = open.pop_front().map_or(0, |it| it.unanswered.len());
            self.shared.keep_alives.skipped.fetch_add(skipped as u64, Ordering::Relaxed);
        }
    }

    fn spread_bulk(&mut self, path: &ReturnPath, bulk: &Arc<Bulk>) {
        for shard in (0..self.config.shards).filter(|_| self.shared.keep_alives.is_on()) {
            let mail = Mail::KeepAlives(path.clone(), Arc::clone(bulk));
            self.outputs.push_back(HubOutput::Mail { to: ShardIndex(shard), mail });
        }
        let readers = Vec::from_iter(self.directory.readers()).into_iter();
        let peers: Vec<NodeKey> = match (self.shared.leaves.is_leaf(), &path.nodes[..]) {
            (true, []) => readers.filter(|it| Some(*it) == self.core.uplink()).collect(),
            (false, passed) if passed.iter().all(|it| self.core.is_leaf(*it)) => {
                readers.filter(|it| !self.core.is_leaf(*it)).collect()
            }
            (true | false, _) => Vec::new(),
        };
        let mut parts = Vec::from_iter(peers.into_iter().map(|peer| (peer, Arc::clone(bulk))));
        let named = FxHashSet::from_iter(bulk.wishes.keys().map(|id| hash_of(id)));
        for (leaf, clients) in &self.bulk_forms.of_leaves {
            if !path.nodes.contains(leaf) && !clients.is_disjoint(&named) {
                parts.push((*leaf, bulk.narrowed(|id| clients.contains(&hash_of(id)))));
            }
        }
        for (to, part) in parts {
            self.send_keep_alive_frame(to, &Frame::Set(path.clone(), part));
        }
    }

    fn return_answer(&mut self, mut path: ReturnPath, indexes: Vec<u16>) {
        if let Some(previous) = path.nodes.pop() {
            return self.send_keep_alive_frame(previous, &Frame::Changed(path, indexes));
        }
        if let Some(open) = self.bulk_forms.open.iter_mut().find(|it| it.ticket == path.ticket) {
            indexes.iter().for_each(|index| _ = open.unanswered.remove(index));
        }
    }

    fn send_keep_alive_frame(&mut self, to: NodeKey, frame: &Frame) {
        let body = postcard::to_stdvec(frame).expect("a vector can grow");
        self.core.send_on(to, Channel::KeepAlive, &body);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn told(own: &mut OwnClients, server: u64) -> Vec<String> {
        let frames = own.frames(Some(NodeKey(server))).into_iter();
        frames.map(|(NodeKey(to), frame)| format!("{to} {frame:?}")).collect()
    }

    #[test]
    fn a_leaf_tells_new_clients_and_all_again_to_another_server_or_when_many_have_left() {
        let mut own = OwnClients { connected: [(7, 1)].into(), ..OwnClients::default() };
        assert_eq!(told(&mut own, 1), ["1 Connected([7])"]);
        assert_eq!(told(&mut own, 1), [""; 0]);
        assert_eq!(told(&mut own, 2), ["1 Reset", "2 Connected([7])"]);
        own.untold.extend(100..166);
        assert_eq!(told(&mut own, 2).len(), 1);
        assert_eq!(told(&mut own, 2), ["2 Reset", "2 Connected([7])"]);
    }
}
