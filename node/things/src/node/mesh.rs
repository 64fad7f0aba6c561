//! Which nodes are replicas: the regional ones, or all in a mesh that has none.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use verge_model::{ClientKey, Millis, NodeKey};

use super::Output;
use crate::frame::{Frame, Hello};
use crate::peer::Peer;
use crate::table::{CURSORS, Table, numbered};

/// Replicas that a unit uses at a time.
const HOMES: usize = 2;
/// How long they may take to confirm a change.
const STORE_WAIT: Duration = Duration::from_secs(1);
/// A peer that has not greeted after this long has no shadows and jobs.
const HELLO_WAIT: Duration = Duration::from_secs(10);

/// What the node knows of the mesh.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Members {
    /// This node is regional.
    pub is_regional: bool,
    /// Another member is, up or down.
    pub has_regional: bool,
    /// One of those is not linked.
    pub misses_regional: bool,
    /// It knows a member, or has no mesh to join.
    pub has_joined: bool,
    /// A member that may be a replica is not linked.
    pub misses_replica: bool,
    /// Jobs may exist that it has not heard of.
    pub may_lack_jobs: bool,
    /// It has not caught up, so the jobs that it knows may have been cancelled.
    pub has_outdated_jobs: bool,
}

#[derive(Debug)]
pub(super) struct Mesh {
    pub(super) node: NodeKey,
    pub(super) members: Members,
    /// A link has ended since, which they do not show yet.
    pub(super) are_members_stale: bool,
    pub(super) peers: BTreeMap<NodeKey, Peer>,
    pub(super) is_replica: bool,
    /// As a replica, it need not ask any other.
    pub(super) is_current: bool,
    /// A replica may be about to appear: the node has just started, or a peer has yet to greet.
    pub(super) is_settling: bool,
    /// The linked replicas that get this node's feed and watches.
    pub(super) homes: Vec<NodeKey>,
    /// The nearest of them, or the last that was.
    pub(super) last_home: Option<NodeKey>,
    /// How far any of them has stored the feed.
    pub(super) stored: u64,
    /// None of them stores its changes: they are cut off, paused or full.
    pub(super) is_unheard: bool,
    /// Since when changes wait without progress.
    waits_since: Option<Millis>,
    started_at: Option<Millis>,
}

impl Mesh {
    pub(super) fn new(node: NodeKey) -> Self {
        let (members, peers, homes) = <_>::default();
        Self {
            node,
            members,
            are_members_stale: false,
            peers,
            is_replica: false,
            is_current: false,
            is_settling: true,
            homes,
            last_home: None,
            stored: 0,
            is_unheard: true,
            waits_since: None,
            started_at: None,
        }
    }

    /// Draws conclusions from the inputs, and tells peers. Returns whether watches are affected.
    pub(super) fn review(
        &mut self,
        table: &mut Table,
        is_writable: bool,
        now: Millis,
        outputs: &mut VecDeque<Output>,
    ) -> bool {
        let before =
            (self.is_current, self.is_settling, self.is_unheard, std::mem::take(&mut self.homes));
        let Members {
            is_regional, has_regional, misses_regional, has_joined, misses_replica, ..
        } = self.members;
        let knows_regional = is_regional || has_regional;
        let is_flat = !knows_regional
            && !self.peers.values().flat_map(|it| &it.hello).any(|it| it.knows_regional);
        self.is_replica = is_regional || is_flat && has_joined;
        self.choose_homes(is_flat);
        let is_new = |it: &Peer| {
            (is_flat || it.is_regional || is_regional && !table.head.is_filled)
                && it.hello.is_none()
                && now < it.linked_at + HELLO_WAIT
        };
        let is_starting = now < *self.started_at.get_or_insert(now) + HELLO_WAIT / 5;
        self.is_settling = self.peers.values().any(is_new)
            || is_starting && (misses_replica || !has_joined) && self.homes.is_empty();
        let replicas = || self.peers.values().filter(|it| it.is_replica);
        let has_caught_up = replicas().all(|it| it.is_caught_up);
        let has_copied = replicas()
            .any(|it| it.is_caught_up && it.hello.as_ref().is_some_and(|it| it.is_filled));
        let is_any_missed =
            self.peers.values().flat_map(|it| &it.hello).any(|it| it.misses_regional);
        // The first regional node finds the documents at the units.
        let is_copying = is_regional
            && !has_regional
            && self.peers.values().any(|it| it.hello.is_some() && !it.is_caught_up);
        let may_miss_unit = is_regional && self.are_members_stale;
        let is_founder = has_joined
            && !is_copying
            && !may_miss_unit
            && !is_any_missed
            && !misses_replica
            && !self.is_settling
            && has_caught_up;
        if is_writable {
            table.head.is_filled =
                self.is_replica && (table.head.is_filled || has_copied || is_founder);
        }
        let is_behind = !is_writable && self.peers.values().any(|it| !it.pages.is_empty());
        self.is_current = self.is_replica
            && table.head.is_filled
            && has_caught_up
            && !self.is_settling
            && !is_behind;
        self.note_progress(table.head.end().seq, now);
        let (is_filled, stopped) = (table.head.is_filled, table.head.stopped.clone());
        self.greet(
            &Hello {
                run: table.run,
                knows_regional,
                misses_regional,
                is_replica: self.is_replica,
                is_filled,
                stopped,
            },
            table,
            outputs,
        );
        before != (self.is_current, self.is_settling, self.is_unheard, self.homes.clone())
    }

    /// How far the feed is with every node that needs it from this one.
    pub(super) fn passed_on(&self) -> u64 {
        let replicas = self.peers.values().filter(|it| it.is_replica);
        let Members { is_regional, misses_regional, misses_replica, .. } = self.members;
        match self.is_replica {
            false => self.stored,
            true if self.is_settling || misses_regional || misses_replica && !is_regional => 0,
            true => replicas.map(|it| it.stored).min().unwrap_or(u64::MAX),
        }
    }

    /// Whether this node tells a thing of a change that every replica makes. A unit that watches the
    /// thing does so itself. Otherwise it is one of the linked replicas, the nearest by hash.
    pub(super) fn notifies(&self, thing: &str) -> bool {
        let hash = hash_of(thing);
        self.is_replica
            && self.homes.iter().all(|it| it.0 ^ hash > self.node.0 ^ hash)
            && !self.is_watched(thing)
    }

    pub(super) fn is_watched(&self, thing: &str) -> bool {
        self.peers.values().any(|it| it.watches(thing))
    }

    fn note_progress(&mut self, end: u64, now: Millis) {
        let stored = self
            .peers
            .values()
            .filter(|it| it.is_replica)
            .map(|it| it.stored)
            .max()
            .unwrap_or(self.stored);
        self.waits_since = (stored < end)
            .then(|| self.waits_since.filter(|_| stored == self.stored).unwrap_or(now));
        self.is_unheard =
            self.homes.is_empty() || self.waits_since.is_some_and(|it| it + STORE_WAIT <= now);
        self.stored = stored;
    }

    fn choose_homes(&mut self, is_flat: bool) {
        for peer in self.peers.values_mut() {
            peer.is_replica = (is_flat || peer.is_regional)
                && peer.hello.as_ref().is_some_and(|it| it.is_replica);
        }
        self.homes = self.peers.iter().filter(|it| it.1.is_replica).map(|it| *it.0).collect();
        self.homes.sort_by_key(|it| (!self.peers[it].is_near, it.0 ^ self.node.0));
        self.last_home = self.homes.first().copied().or(self.last_home);
        if !self.is_replica {
            self.homes.truncate(HOMES);
        }
    }

    fn greet(&mut self, hello: &Hello, table: &Table, outputs: &mut VecDeque<Output>) {
        for (key, peer) in &mut self.peers {
            if peer.told.as_ref() != Some(hello) {
                peer.told = Some(hello.clone());
                outputs.push_back(Output::Send(*key, Frame::Hello(hello.clone()).encode()));
            }
            if self.is_replica && !std::mem::replace(&mut peer.is_followed, true) {
                let cursor =
                    table.get(&numbered(CURSORS, key.0)).ok().flatten().unwrap_or_default();
                outputs.push_back(Output::Send(*key, Frame::Follow(cursor).encode()));
            }
        }
    }
}

/// It is the same at every node and in every version.
pub(super) fn hash_of(thing: &str) -> u64 {
    ClientKey { principal: "".into(), client_id: thing.into() }.stable_hash()
}
