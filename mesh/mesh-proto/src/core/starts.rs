//! Recognises a data directory that is a copy: a cloned image, or a snapshot that was rolled back.
//!
//! A copy numbers its forward logs like its original, so peers would take its messages for repetitions.
//! Each start therefore draws a random number, which peers store and return in their handshakes. A node
//! that is told of a start that it has not had is a copy, and links to nobody before it has a new log id.
//! A directory that was only moved is none.
//!
//! A snapshot of a running node has that node's last start. It loses what a power failure would, unless
//! a backup node has synced changes that it lacks: then it is a copy too.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use verge_model::{Class, Incarnation, Millis, NodeId, NodeKey};
use verge_storage::key::{KeyBuf, KeyRange};
use verge_storage::meta::STARTS;
use verge_storage::{Batch, Family, Op, Store, StoreError};

use super::MeshCore;
use crate::limits::{LOGS_PER_ORIGIN_MAX, MEMBERS_MAX};
use crate::wire::Hello;

/// How many of its own starts a directory remembers.
const HISTORY_MAX: usize = 256;

/// For how long two processes of one name are reported after they last took turns.
const TWINS_REPORTED: Duration = Duration::from_secs(600);

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct Start {
    log_id: u64,
    incarnation: Incarnation,
    random: u64,
}

/// What follows the features in the handshake of a direct link.
#[derive(Debug, Serialize, Deserialize)]
struct Greeting {
    own: Start,
    /// The receiver's last start with each of its log ids.
    yours: Vec<Start>,
}

#[derive(Debug, Default)]
struct Peer {
    /// Those that have sent a frame, which a copy does not.
    stored: Vec<Start>,
    greeted: Option<Start>,
    greeted_before: Option<Start>,
}

/// What a handshake shows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Verdict {
    SameProcess,
    OtherProcess,
    /// This node's directory is a copy.
    Copy,
}

/// The starts of this node and of its peers. The default takes no part.
#[derive(Debug, Default)]
pub struct Starts {
    /// Oldest first. The last is this one.
    own: Vec<Start>,
    peers: BTreeMap<NodeKey, Peer>,
    /// Peers whose last handshake named a start that is not stored.
    unconfirmed: BTreeMap<NodeKey, Start>,
    original: Option<Incarnation>,
    /// The backup node of the last incarnation, if all that it was sent was synced.
    replica: Option<NodeKey>,
    twins: BTreeMap<NodeId, Millis>,
}

/// What handshakes have shown of copied data directories.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DiskCopies {
    /// Set if this node's directory is a copy: how far its original has come.
    pub original: Option<Incarnation>,
    /// Names under which two processes run.
    pub twins: Vec<NodeId>,
}

fn key_of(node: NodeKey) -> KeyBuf {
    STARTS.prefix.iter().copied().chain(node.0.to_be_bytes()).collect()
}

/// Adds a start to a list of at most `max`, and stores that.
fn push(node: NodeKey, starts: &mut Vec<Start>, start: Start, max: usize, batch: &mut Batch) {
    starts.push(start);
    starts.drain(..starts.len().saturating_sub(max));
    let value = postcard::to_stdvec(starts).expect("numbers can be encoded").into();
    batch.push(Op::Put { family: Family::Meta, key: key_of(node), value });
}

impl Starts {
    /// Reads the stored starts, and adds this one durably.
    pub fn begin(store: &dyn Store, random: u64) -> Result<Self, StoreError> {
        let (mut this, mut rest) = (Self::default(), Some(KeyRange::prefix(STARTS.prefix)));
        while let Some(range) = rest {
            let page = store.scan(Family::Meta, &range, MEMBERS_MAX)?;
            this.peers.extend(page.rows.iter().filter_map(|(key, value)| {
                let peer = Peer { stored: postcard::from_bytes(value).ok()?, ..Peer::default() };
                Some((NodeKey(u64::from_be_bytes(*key.last_chunk()?)), peer))
            }));
            rest = page.rest;
        }
        let (identity, mut batch) = (store.identity(), Batch::new());
        let (node, start) = (
            identity.node_id.key(),
            Start { log_id: identity.log_id, incarnation: identity.incarnation, random },
        );
        this.own = this.peers.remove(&node).unwrap_or_default().stored;
        push(node, &mut this.own, start, HISTORY_MAX, &mut batch);
        store.commit(&[batch], true).map(|_| this)
    }

    pub(super) fn after(&self, hello: Bytes, peer: NodeKey) -> Bytes {
        let Some(&own) = self.own.last() else { return hello };
        let yours = self.peers.get(&peer).map(|it| it.stored.clone()).unwrap_or_default();
        postcard::to_extend(&Greeting { own, yours }, hello.to_vec())
            .expect("numbers can be encoded")
            .into()
    }

    pub(super) fn judge(&mut self, name: &NodeId, trailer: &[u8], now: Millis) -> Verdict {
        let mut verdict = Verdict::SameProcess;
        if let Ok(Greeting { own: start, yours }) = postcard::from_bytes(trailer)
            && let Some((first, last)) = self.own.first().zip(self.own.last())
        {
            let may_be_forgotten =
                |it: &Start| self.own.len() == HISTORY_MAX && it.incarnation < first.incarnation;
            let is_foreign = |it: &&Start| {
                it.log_id == last.log_id && !self.own.contains(it) && !may_be_forgotten(it)
            };
            self.original =
                self.original.max(yours.iter().find(is_foreign).map(|it| it.incarnation));
            let peer = self.peers.entry(name.key()).or_default();
            if peer.greeted != Some(start) {
                if peer.greeted_before == Some(start) {
                    self.twins.insert(name.clone(), now);
                }
                peer.greeted_before = peer.greeted.replace(start);
                verdict =
                    if peer.greeted_before.is_some() { Verdict::OtherProcess } else { verdict };
            }
            match peer.stored.contains(&start) {
                true => self.unconfirmed.remove(&name.key()),
                false => self.unconfirmed.insert(name.key(), start),
            };
        }
        if self.original.is_some() { Verdict::Copy } else { verdict }
    }

    /// A peer has sent a frame. Its start is stored no later than anything that it forwards.
    #[inline]
    pub(super) fn confirm(&mut self, peer: NodeKey, batch: &mut Batch) {
        if let Some(start) = self.unconfirmed.remove(&peer) {
            let stored = &mut self.peers.entry(peer).or_default().stored;
            stored.retain(|it| it.log_id != start.log_id);
            push(peer, stored, start, 2 * LOGS_PER_ORIGIN_MAX, batch);
        }
    }

    pub(super) fn forget(&mut self, peer: NodeKey, batch: &mut Batch) {
        self.twins.retain(|name, _| name.key() != peer);
        self.unconfirmed.remove(&peer);
        if self.peers.remove(&peer).is_some() {
            batch.push(Op::Delete { family: Family::Meta, key: key_of(peer) });
        }
    }
}

impl MeshCore {
    /// Call it before the first link is up.
    pub fn compare_starts(&mut self, starts: Starts) {
        self.starts = starts;
    }

    /// Names the backup node whose replica cannot be ahead of this node's disk, or says that there is none.
    pub fn compare_with_replica(&mut self, backup: Option<NodeKey>) {
        self.starts.replica = backup;
    }

    /// Whether this directory is known to be a copy, now that a peer has greeted.
    pub(super) fn is_copy(&mut self, peer: NodeKey, hello: &Hello) -> bool {
        if self.starts.replica == Some(peer)
            && self.senders.has_lost(peer, Class::Copies, &hello.received)
        {
            self.starts.original = self.starts.original.max(Some(hello.known_incarnation));
        }
        self.starts.original.is_some()
    }

    #[must_use]
    pub fn disk_copies(&self, now: Millis) -> DiskCopies {
        let twins = self.starts.twins.iter().filter(|(_, at)| now < **at + TWINS_REPORTED);
        DiskCopies {
            original: self.starts.original,
            twins: twins.map(|(name, _)| name.clone()).collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn started(randoms: &[u64]) -> Starts {
        let own = (1..).zip(randoms).map(|(incarnation, &random)| Start {
            log_id: 7,
            incarnation,
            random,
        });
        Starts { own: own.collect(), ..Starts::default() }
    }

    #[test]
    fn a_node_is_a_copy_if_its_peer_knows_a_start_that_it_has_not_had() {
        let [unit, centre] = ["unit", "centre"].map(|it| it.parse::<NodeId>().unwrap());
        let mut peer = started(&[9]);
        let mut is_copy = |randoms| {
            let mut node = started(randoms);
            let is_copy = node.judge(&centre, &peer.after(Bytes::new(), unit.key()), Millis(0))
                == Verdict::Copy;
            peer.judge(&unit, &node.after(Bytes::new(), centre.key()), Millis(0));
            if !is_copy {
                peer.confirm(unit.key(), &mut Batch::new());
            }
            (is_copy, peer.twins.len())
        };
        assert_eq!(is_copy(&[1]), (false, 0));
        assert_eq!(is_copy(&[1, 2, 3]), (false, 0));
        assert_eq!(is_copy(&[1, 4]), (true, 0));
        assert_eq!(is_copy(&[1, 2, 3]), (false, 1));
        assert_eq!(is_copy(&[1, 4, 5, 6]), (true, 1));
    }
}
