//! The hub's side of the publish barrier (`trail` in the code): tracks which publishers have
//! messages in this node's logs, so that the new owner of a moved session can wait for them.
//!
//! ```text
//!  old owner                       new owner                        cross-region relay
//!     │ Open, then Sealed ──────────▶ │ the client's publishes wait     │
//!     │ reachable peers take custody  │                                 │
//!     │ Passed(carriers) ───────────▶ │ Ask ──────────────────────────▶ │
//!     │                               │ ◀─────────────── Passed(carriers)
//!     │                               │ the publishes proceed
//! ```
//!
//! Nothing is sent for a client that has no message in transit. The new owner's side is
//! `shard/handover/publish_barrier.rs`.

use std::collections::BTreeMap;
use std::hash::BuildHasher as _;
use std::ops::Range;
use std::time::Duration;

use rustc_hash::{FxBuildHasher, FxHashMap};
use verge_mesh_proto::{MeshCore, TrailFrame, TrailWord};
use verge_model::{Class, ClientKey, Millis, NodeKey, Now};

use super::{Hub, HubOutput};
use crate::mail::Mail;
use crate::record::ForwardRecord;

/// Publishers of a log that are remembered whether or not their messages have passed.
const PUBLISHERS_MIN: usize = 16;

/// Most publishers that are told apart in one log, some 50 KB. Beyond, anybody may have a message there.
const PUBLISHERS_MAX: usize = 1_024;

/// For how long a message that crosses regions is thought to be with its carriers.
const CARRIED_FOR: Duration = Duration::from_secs(10);

/// Most askers that wait for one log: two seconds of a thousand handovers. More are answered at once.
const ASKERS_MAX: usize = 2_048;

/// The hops of a question for the Will of a connection that a new session replaces, as far as each
/// names further nodes to ask.
///
/// | hop | asks | which names |
/// |---|---|---|
/// | 128 | the new node itself | the client's registry replicas |
/// | 129 | those | the node whose Will they keep |
/// | 130 | that node, which answers when the Will has left it | its relays |
/// | 131, 132 | relays | the next relay |
///
/// A node that does not know these numbers answers as to any other question.
pub(crate) const WILL_HOPS: Range<u8> = 128..132;

/// Whose log, and of which class.
type LogName = (NodeKey, Class);

/// What a hub knows of trails.
#[derive(Debug, Default)]
pub(super) struct Trails {
    logs: BTreeMap<LogName, Log>,
    /// Who waits for a log, by the sequence that is to pass and the order of their coming.
    askers: BTreeMap<LogName, BTreeMap<(u64, u64), Asker>>,
    asked: u64,
    /// Who waits for the Will of a client of this node: the latest asker for each.
    will_askers: FxHashMap<ClientKey, Asker>,
    /// Who waits for the messages that are kept back during a [change](super::change).
    held: Vec<Asker>,
}

/// The last message of each publisher in one log.
#[derive(Debug, Default)]
struct Log {
    /// By a hash of the publisher.
    last: FxHashMap<u64, Last>,
    /// The last of those that are not told apart.
    others: Last,
    /// At how many publishers those are forgotten whose messages have passed.
    tidy_at: usize,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Last {
    seq: u64,
    /// Until when the log's node may have one to pass on.
    carried_until: Millis,
}

#[derive(Debug)]
struct Asker {
    node: NodeKey,
    client: ClientKey,
    hops: u8,
}

impl Last {
    fn or_later(self, other: Self) -> Self {
        Self {
            seq: self.seq.max(other.seq),
            carried_until: self.carried_until.max(other.carried_until),
        }
    }
}

impl Log {
    /// `passed` says up to where the log has left this node.
    fn note(&mut self, publisher: u64, last: Last, passed: impl FnOnce() -> u64, now: Millis) {
        if self.last.len() >= self.tidy_at {
            let passed = passed();
            self.last.retain(|_, last| last.seq > passed || last.carried_until > now);
            if self.last.len() * 2 > PUBLISHERS_MAX {
                self.others =
                    self.last.drain().map(|(_, last)| last).fold(self.others, Last::or_later);
            }
            self.tidy_at = (self.last.len() * 2).max(PUBLISHERS_MIN);
        }
        let known = self.last.entry(publisher).or_default();
        *known = known.or_later(last);
    }

    fn last_of(&self, publisher: u64) -> Last {
        self.last.get(&publisher).map_or(self.others, |last| last.or_later(self.others))
    }
}

impl Hub {
    /// A message stands in a log.
    pub(super) fn note_trail(&mut self, (peer, class): LogName, seq: u64, record: &[u8], now: Now) {
        if class == Class::Safety {
            return;
        }
        let Some((publisher, crosses)) = ForwardRecord::peek(record) else { return };
        let carried_until = if crosses { now.mono + CARRIED_FOR } else { Millis(0) };
        let (publisher, last) = (FxBuildHasher.hash_one(publisher), Last { seq, carried_until });
        let log = self.trails.logs.entry((peer, class)).or_default();
        log.note(publisher, last, || self.core.passed_on(peer, class), now.mono);
    }

    /// A shard has a word for another node; whether a trail is open is known here only.
    pub(super) fn say_of_trail(&mut self, to: NodeKey, frame: TrailFrame, now: Now) {
        if to == self.shared.node {
            return self.hear_of_trail(to, frame, now);
        }
        if frame.word != TrailWord::Open {
            return self.core.send_trail(to, frame);
        }
        let client = frame.client.clone();
        if self.holds_trails()
            || self.first_not_passed(&client, now).is_some()
            || !self.carriers(&client, now).is_empty()
        {
            self.core.send_trail(to, frame);
            self.answer_when_passed(Asker { node: to, client, hops: 0 }, now);
        }
    }

    /// Another node has one for this.
    pub(super) fn hear_of_trail(&mut self, from: NodeKey, frame: TrailFrame, now: Now) {
        if frame.word == TrailWord::Ask {
            let TrailFrame { client, hops, .. } = frame;
            let asker = Asker { node: from, client, hops };
            if WILL_HOPS.contains(&hops)
                && from != self.shared.node
                && self.core.has_will(&asker.client)
            {
                self.trails.will_askers.insert(asker.client.clone(), asker);
                return;
            }
            return self.answer_when_passed(asker, now);
        }
        let (to, frame) = (self.shard_of(&frame.client), Box::new(frame));
        self.outputs.push_back(HubOutput::Mail { to, mail: Mail::Trail { from, frame } });
    }

    /// The Will that a client of this node had is in the logs, or is void.
    pub(super) fn will_ended(&mut self, client: &ClientKey, now: Now) {
        if let Some(asker) = self.trails.will_askers.remove(client) {
            self.answer_when_passed(asker, now);
        }
    }

    /// Goes on with those whose log has come as far, or is out of reach.
    pub(super) fn watch_trails(&mut self, now: Now) {
        let mut due = Vec::new();
        self.trails.askers.retain(|&(peer, class), askers| {
            let passed = match gets_on(&self.core, (peer, class), now) {
                true => self.core.passed_on(peer, class),
                false => u64::MAX,
            };
            while let Some(first) = askers.first_entry().filter(|first| first.key().0 <= passed) {
                due.push(first.remove());
            }
            !askers.is_empty()
        });
        for asker in due {
            self.answer_when_passed(asker, now);
        }
    }

    /// A node will not come back.
    pub(super) fn forget_trails(&mut self, node: NodeKey) {
        self.trails.logs.retain(|(peer, _), _| *peer != node);
    }

    /// The messages that were kept back are in the logs.
    pub(super) fn release_trails(&mut self, now: Now) {
        for asker in std::mem::take(&mut self.trails.held) {
            self.answer_when_passed(asker, now);
        }
    }

    fn holds_trails(&self) -> bool {
        self.shared.leaves.is_changing() && self.trails.held.len() < ASKERS_MAX
    }

    fn answer_when_passed(&mut self, asker: Asker, now: Now) {
        if self.holds_trails() {
            return self.trails.held.push(asker);
        }
        if let Some((log, seq)) = self.first_not_passed(&asker.client, now) {
            let askers = self.trails.askers.entry(log).or_default();
            if askers.len() < ASKERS_MAX {
                self.trails.asked += 1;
                askers.insert((seq, self.trails.asked), asker);
                return;
            }
            self.shared.counters.order_given_up(1);
        }
        let Asker { node, client, hops } = asker;
        let mut carriers = self.carriers(&client, now);
        if hops == WILL_HOPS.start {
            carriers.extend(self.core.homes_of(&client).iter().filter(|home| **home != node));
        }
        if hops == WILL_HOPS.start || hops == WILL_HOPS.start + 1 {
            carriers.extend(self.core.will_owners(&client).filter(|owner| *owner != node));
        }
        let word = TrailWord::Passed { carriers };
        let frame = TrailFrame { client, hops, word };
        match node == self.shared.node {
            true => self.hear_of_trail(node, frame, now),
            false => self.core.send_trail(node, frame),
        }
    }

    /// A log that gets on and has a message of the client, with the last of these.
    fn first_not_passed(&self, client: &ClientKey, now: Now) -> Option<(LogName, u64)> {
        self.last_of(client).map(|(log, last)| (log, last.seq)).find(|&((peer, class), seq)| {
            seq > self.core.passed_on(peer, class) && gets_on(&self.core, (peer, class), now)
        })
    }

    /// Nodes that were lately given messages of the client to pass on.
    fn carriers(&self, client: &ClientKey, now: Now) -> Vec<NodeKey> {
        let logs = self.last_of(client).filter(|(_, last)| last.carried_until > now.mono);
        let peers = logs.map(|((peer, _), _)| peer);
        let mut nodes: Vec<NodeKey> = peers.filter(|peer| self.core.is_up(*peer)).collect();
        nodes.dedup();
        nodes
    }

    fn last_of(&self, client: &ClientKey) -> impl Iterator<Item = (LogName, Last)> {
        let publisher = FxBuildHasher.hash_one(client.author().as_bytes());
        let logs = self.trails.logs.iter().map(move |(name, log)| (*name, log.last_of(publisher)));
        logs.filter(|(_, last)| last.seq > 0)
    }
}

/// Whether a log is being sent, or will be in a moment, after a [change](super::change).
fn gets_on(core: &MeshCore, (peer, class): LogName, now: Now) -> bool {
    core.is_taken_from(peer, class) || core.is_away_for_change(peer, now.mono)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seq: u64) -> Last {
        Last { seq, carried_until: Millis(0) }
    }

    #[test]
    fn publishers_are_forgotten_when_their_messages_have_passed_and_are_carried_no_more() {
        let mut log = Log::default();
        let carried = Last { seq: 1, carried_until: Millis(9) };
        log.note(1, carried, || 0, Millis(5));
        for seq in 2..10_000 {
            log.note(seq, at(seq), || seq - 2, Millis(5));
            assert!(log.last.len() <= PUBLISHERS_MIN);
        }
        assert_eq!([1, 2, 9_999].map(|of| log.last_of(of)), [carried, at(0), at(9_999)]);
    }

    #[test]
    fn of_more_publishers_than_are_told_apart_none_is_thought_to_have_passed() {
        let mut log = Log::default();
        for seq in 1..10_000 {
            log.note(seq, at(seq), || 0, Millis(5));
            assert!(log.last.len() <= PUBLISHERS_MAX);
        }
        assert!((1..10_000).all(|seq| log.last_of(seq).seq >= seq));
    }
}
