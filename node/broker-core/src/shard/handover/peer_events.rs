//! Applies a new link or a decommissioned node to each session that is moving.
//!
//! A hundred thousand sessions may wait for one node, and each takes a few microseconds. The shard
//! processes them in chunks, the first immediately, and serves other clients in between.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;

use verge_broker_types::ids::SessionNo;
use verge_mesh_proto::wire::Beginning;
use verge_model::{NodeKey, Now};

use super::publish_barrier;
use crate::mail::HubMail;
use crate::shard::Shard;
use crate::shard::api::Output;

/// Sessions that are looked at when the news comes: all of a roadside unit's, in a millisecond or two.
const FIRST_PIECE: usize = 256;

/// Rows of a queue that are as much work as a session.
const ROWS_A_SESSION: usize = 8;

/// Walks under way: one for a node at most. Their lists together have no more than there are sessions.
#[derive(Debug, Default)]
pub(in crate::shard) struct PeerEvents(BTreeMap<NodeKey, Walk>);

#[derive(Debug)]
struct Walk {
    news: News,
    /// The last of the sessions with segments to pull that was looked at.
    after: Bound<SessionNo>,
    /// Sessions whose segments wait for the node to come for them; they are last.
    to_remind: VecDeque<SessionNo>,
}

/// What happened to a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum News {
    /// `asked`: for how many segments of silent nodes it was asked so far.
    Linked {
        asked: usize,
    },
    Forgotten,
}

impl PeerEvents {
    pub(in crate::shard) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl Shard {
    /// A link leads to a node that may hold segments of our sessions, or be waited for by segments that are here.
    pub(in crate::shard) fn peer_up(&mut self, peer: NodeKey, now: Now) {
        // Logs that it has from now on are not given up.
        if self.peer_events.0.get(&peer).is_some_and(|walk| walk.news == News::Forgotten) {
            self.walk(peer, usize::MAX, now);
        }
        self.peers.insert(peer);
        self.partition.miss_no_more(peer);
        self.pull_window.reset(peer);
        self.waiting.forget(peer);
        let to_remind = self.logs_waiting_for(peer).into();
        self.begin_walk(peer, News::Linked { asked: 0 }, to_remind, now);
        self.ask_all_again(now);
        // A question or its answer may have ended with the last link.
        for (no, hops) in self.barriers.waiting_for(peer) {
            let client = self.sessions.get(&no).map(|session| session.client.clone());
            self.turn.outputs.extend(client.map(|it| publish_barrier::ask(peer, it, hops)));
        }
        if self.shared.leaves.is_leaf() && self.shared.peers().contains(&peer) {
            tell_beginnings(self, peer);
        }
    }

    /// A node is forgotten: sessions that pull segments from it go on without.
    pub(in crate::shard) fn peer_forgotten(&mut self, node: NodeKey, now: Now) {
        self.partition.miss_no_more(node);
        self.begin_walk(node, News::Forgotten, VecDeque::new(), now);
    }

    /// Goes on with a walk, for as long as so many rows of a queue would take.
    pub(in crate::shard) fn walk_in_turn(&mut self, rows_max: usize, now: Now) {
        if let Some(node) = self.peer_events.0.keys().next().copied() {
            self.walk(node, rows_max.div_ceil(ROWS_A_SESSION), now);
        }
    }

    fn begin_walk(&mut self, node: NodeKey, news: News, to_remind: VecDeque<SessionNo>, now: Now) {
        self.peer_events.0.insert(node, Walk { news, after: Bound::Unbounded, to_remind });
        self.walk(node, FIRST_PIECE, now);
    }

    fn walk(&mut self, node: NodeKey, sessions_max: usize, now: Now) {
        let Some(mut walk) = self.peer_events.0.remove(&node) else { return };
        for _ in 0..sessions_max {
            if let Some(&no) = self.importing.range((walk.after, Bound::Unbounded)).next() {
                walk.after = Bound::Excluded(no);
                match &mut walk.news {
                    News::Linked { asked } => {
                        self.ask_linked(no, node, now);
                        self.ask_new_peer(no, node, asked);
                        self.arm(no);
                    }
                    News::Forgotten => self.forget_logs(no, node, now),
                }
            } else if let Some(no) = walk.to_remind.pop_front() {
                self.remind(no, now);
            } else {
                return;
            }
        }
        self.peer_events.0.insert(node, walk);
    }
}

/// A server knows of sessions without a registry entry only in memory, and may have no other replica.
fn tell_beginnings(shard: &mut Shard, server: NodeKey) {
    let (node, all) = (shard.config.node, shard.sessions.values());
    let unlisted = all.filter(|session| session.entry.is_none() && session.conn.is_some());
    let mut sessions = Vec::from_iter(unlisted.map(|session| {
        let (hash, SessionNo(session)) = (session.client.stable_hash(), session.no);
        Beginning { hash, node, session }
    }));
    sessions.sort_unstable_by_key(|beginning| beginning.hash);
    shard.turn.outputs.push_back(Output::Hub(HubMail::Beginnings { server, sessions }));
}
