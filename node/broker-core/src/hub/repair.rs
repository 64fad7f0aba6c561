//! Repairs retained messages: a node that joined late, was down or was partitioned learns the
//! values and removals of its peers (`verge_mesh_proto::crdt::retained`).
//!
//! The node with the smaller key starts a repair whenever a link comes up. Each node also starts
//! one every 30 seconds with its next few peers. [`learn`](super::learn) keeps what it finds,
//! and sends it to subscribers.
//!
//! A node that lacks many values fetches them from one peer only. A node that has no room for the
//! values it receives backs off, so that little bandwidth is wasted.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use verge_broker_types::message::message_from_record;
use verge_mesh_proto::crdt::retained::{
    GROUPS_PER_ROUND, KEYS_PER_FRAME, RetainedFrame, SentValue, Version, hashes_of,
};
use verge_mesh_proto::{LinkKind, REPAIR_FRAME_BYTES, REPAIR_PERIOD};
use verge_model::{Millis, NodeKey, Now, Reach};
use verge_mqtt_proto::TopicName;
use verge_storage::record::{Record, RetainedRecord};

use super::Hub;
use super::deferred::Found;
use crate::retained::{RetainedValue, With};

/// Most peers compared with in one period. One frame of some 60 bytes each, if nothing differs:
/// 16 bytes a second, however many nodes there are. What one node learns the next learns from it.
const PEERS_PER_PERIOD: usize = 8;

/// Bytes of values from which on a node takes them from one peer only.
const MUCH_BYTES: usize = 256 * 1024;

/// For how long no value has come when it compares with others again.
const MUCH_ENDS_AFTER: Duration = Duration::from_secs(5);

/// How long a node compares with nobody for each byte of values that it had no room for.
const REST_A_BYTE: Duration = Duration::from_millis(1);

/// The longest such rest: half of the time for which removals are remembered.
const REST_MAX: Duration = Duration::from_secs(12 * 3_600);

/// What is remembered between periods.
#[derive(Debug)]
pub(super) struct Repair {
    due: Millis,
    /// The last peer compared with.
    last: NodeKey,
    /// Bytes of values that came lately, and when the last did.
    lately: (usize, Millis),
    /// Whose they were when they became much.
    teacher: Option<NodeKey>,
    rests_until: Millis,
}

impl Default for Repair {
    fn default() -> Self {
        Self {
            due: Millis(0) + REPAIR_PERIOD,
            last: NodeKey(0),
            lately: (0, Millis(0)),
            teacher: None,
            rests_until: Millis(0),
        }
    }
}

impl Repair {
    pub(super) fn poll_timeout(&self) -> Millis {
        self.due
    }

    /// Whether much is being learnt from another peer.
    fn is_taught_by_another(&self, peer: NodeKey, now: Millis) -> bool {
        self.teacher.is_some_and(|teacher| teacher != peer) && now < self.lately.1 + MUCH_ENDS_AFTER
    }

    fn note_values(&mut self, peer: NodeKey, bytes: usize, now: Millis) {
        if now >= self.lately.1 + MUCH_ENDS_AFTER {
            (self.lately.0, self.teacher) = (0, None);
        }
        self.lately = (self.lately.0 + bytes, now);
        if self.lately.0 >= MUCH_BYTES {
            self.teacher.get_or_insert(peer);
        }
    }

    pub(super) fn note_no_room(&mut self, bytes: usize, now: Millis) {
        let rest = REST_A_BYTE.saturating_mul(u32::try_from(bytes).unwrap_or(u32::MAX));
        self.rests_until = (self.rests_until.max(now) + rest).min(now + REST_MAX);
    }
}

impl Hub {
    /// A link to the peer is up.
    pub(super) fn begin_repair(&mut self, peer: NodeKey, now: Now) {
        let is_free = self.repair.rests_until <= now.mono
            && !self.repair.is_taught_by_another(peer, now.mono);
        if is_free && self.shared.node < peer && self.repairs_with(peer) {
            let digest = self.shared.retained.root(self.with(peer)).to_be_bytes();
            self.send_repair(peer, &RetainedFrame::Root { digest });
        }
    }

    /// Compares with the next peers, if it is time.
    pub(super) fn repair_timeout(&mut self, now: Now) {
        if self.repair.due > now.mono {
            return;
        }
        self.repair.due = now.mono + REPAIR_PERIOD;
        let own = self.shared.node;
        let peers: BTreeSet<NodeKey> = self
            .core
            .peers()
            .iter()
            .map(|peer| peer.node_id.key())
            .filter(|key| own < *key && !self.core.is_leaf(*key))
            .collect();
        let after = peers.range(self.repair.last..).filter(|key| **key != self.repair.last);
        let before = peers.range(..=self.repair.last);
        let next: Vec<NodeKey> = after.chain(before).take(PEERS_PER_PERIOD).copied().collect();
        if let Some(last) = next.last() {
            self.repair.last = *last;
        }
        for peer in next {
            self.begin_repair(peer, now);
        }
    }

    /// A step of the exchange.
    pub(super) fn handle_retained(&mut self, peer: NodeKey, bytes: &[u8], now: Now) {
        let frame = match RetainedFrame::decode(bytes) {
            Ok(frame) => frame,
            Err(error) => {
                self.shared.counters.bad_frame(1);
                return tracing::warn!(%peer, %error, "a frame of retained messages was skipped");
            }
        };
        if !self.repairs_with(peer) {
            return;
        }
        let with = self.with(peer);
        let is_taught = self.repair.is_taught_by_another(peer, now.mono);
        match frame {
            RetainedFrame::Root { .. } if now.mono < self.repair.rests_until => {}
            RetainedFrame::Root { .. }
            | RetainedFrame::Groups { .. }
            | RetainedFrame::Buckets { .. }
            | RetainedFrame::Keys { .. }
                if is_taught => {}
            RetainedFrame::Root { digest } => {
                if self.shared.retained.root(with).to_be_bytes() != digest {
                    self.send_groups(peer, 0);
                }
            }
            RetainedFrame::Groups { from, digests } => self.answer_groups(peer, from, digests),
            RetainedFrame::Buckets { group, digests, next } => {
                self.answer_buckets(peer, group, digests);
                if let Some(next) = next.filter(|next| *next > group) {
                    self.send_groups(peer, next);
                }
            }
            RetainedFrame::Keys { from, to, keys } => self.answer_keys(peer, (from, to), keys),
            RetainedFrame::Wants { hashes } => {
                let hashes = hashes.into_iter().take(KEYS_PER_FRAME).map(u64::from_be_bytes);
                let retained = &self.shared.retained;
                let topics = hashes.flat_map(|hash| retained.topics_between(with, hash, hash));
                let topics = topics.map(|(_, topic, _)| topic).collect();
                self.send_values(peer, topics);
            }
            RetainedFrame::Values { values } => {
                self.repair.note_values(peer, bytes.len(), now.mono);
                for value in values {
                    self.learn(peer, &value, now);
                }
            }
        }
    }

    fn answer_groups(&mut self, peer: NodeKey, from: u8, theirs: Vec<(u8, [u8; 8])>) {
        let with = self.with(peer);
        let theirs: BTreeMap<u8, [u8; 8]> = theirs.into_iter().collect();
        let retained = &self.shared.retained;
        let differs = |group: &u8| {
            let known = theirs.get(group).copied().unwrap_or_default();
            retained.group(with, *group).to_be_bytes() != known
        };
        let mut differing: Vec<u8> =
            (from..=u8::MAX).filter(differs).take(GROUPS_PER_ROUND + 1).collect();
        let next = (differing.len() > GROUPS_PER_ROUND).then(|| differing.pop()).flatten();
        for (place, group) in (1..).zip(&differing) {
            let digest = |bucket| (bucket, self.shared.retained.bucket(with, *group, bucket));
            let digests = (0..=u8::MAX).map(digest).filter(|(_, digest)| *digest != 0);
            let digests = digests.map(|(bucket, digest)| (bucket, digest.to_be_bytes())).collect();
            let next = next.filter(|_| place == differing.len());
            self.send_repair(peer, &RetainedFrame::Buckets { group: *group, digests, next });
        }
    }

    fn answer_buckets(&mut self, peer: NodeKey, group: u8, theirs: Vec<(u8, [u8; 8])>) {
        let with = self.with(peer);
        let theirs: BTreeMap<u8, [u8; 8]> = theirs.into_iter().collect();
        for bucket in 0..=u8::MAX {
            let known = theirs.get(&bucket).copied().unwrap_or_default();
            if self.shared.retained.bucket(with, group, bucket).to_be_bytes() != known {
                let (first, last) = hashes_of(group, bucket);
                self.send_keys(peer, first, last);
            }
        }
    }

    fn answer_keys(
        &mut self,
        peer: NodeKey,
        (from, to): (u64, u64),
        theirs: Vec<([u8; 8], Version)>,
    ) {
        // No frame speaks of more than a bucket.
        let [group, bucket, ..] = from.to_be_bytes();
        if from > to || to > hashes_of(group, bucket).1 {
            return;
        }
        let mut wanted: BTreeMap<u64, Version> = theirs
            .into_iter()
            .map(|(hash, version)| (u64::from_be_bytes(hash), version))
            .filter(|(hash, _)| (from..=to).contains(hash))
            .collect();
        let mut later = Vec::new();
        for (hash, topic, version) in self.shared.retained.topics_between(self.with(peer), from, to)
        {
            let known = wanted.get(&hash).copied();
            if known.is_none_or(|known| known <= version) {
                wanted.remove(&hash);
            }
            if known.is_none_or(|known| known < version) {
                later.push(topic);
            }
        }
        self.send_values(peer, later);
        let wanted: Vec<[u8; 8]> = wanted.into_keys().map(u64::to_be_bytes).collect();
        for hashes in wanted.chunks(KEYS_PER_FRAME) {
            self.send_repair(peer, &RetainedFrame::Wants { hashes: hashes.to_vec() });
        }
    }

    /// Takes a value another node has, if it is later than what is known here.
    pub(super) fn learn(&mut self, peer: NodeKey, sent: &SentValue, now: Now) {
        let decoded = RetainedRecord::decode(&sent.record).map_err(|error| error.to_string());
        let parts = decoded.and_then(|mut record| {
            if let Some(message) = &mut record.message {
                self.shared.peer_clocks.translate(&mut message.expires_at, peer, now);
            }
            let topic = TopicName::parse(&sent.topic).map_err(|error| error.to_string())?;
            let message = record.message.clone().map(message_from_record).transpose();
            Ok((topic, message.map_err(|error| error.to_string())?, record))
        });
        let (topic, message, record) = match parts {
            Ok(parts) => parts,
            Err(error) => {
                self.shared.counters.bad_frame(1);
                return tracing::warn!(%peer, %error, "a retained message was skipped");
            }
        };
        let may = match record.extent.reach {
            Reach::Mesh => true,
            Reach::Region => self.shared.places.in_region(peer),
            Reach::Node | Reach::Radius(_) => false,
        };
        let same = message.as_ref().is_none_or(|message| message.topic == topic);
        if !may || !same || topic.as_str().starts_with('$') {
            self.shared.counters.bad_frame(1);
            return;
        }
        let author = message.as_ref().map(|message| &*message.publisher);
        if !crate::origin_check::accepts_retained(
            &self.shared,
            peer,
            record.node,
            author,
            topic.as_str(),
        ) {
            return;
        }
        let (stamp, node, extent) = (record.stamp, record.node, record.extent);
        let value = RetainedValue { stamp, node, message: message.map(Into::into), extent };
        let mut due = sent.due;
        self.shared.peer_clocks.translate(&mut due, peer, now);
        self.take_found(Found { topic, value, due, from: peer }, now);
    }

    fn send_groups(&mut self, peer: NodeKey, from: u8) {
        let (with, retained) = (self.with(peer), &self.shared.retained);
        let digests = (from..=u8::MAX).map(|group| (group, retained.group(with, group)));
        let digests = digests.filter(|(_, digest)| *digest != 0);
        let digests = digests.map(|(group, digest)| (group, digest.to_be_bytes())).collect();
        self.send_repair(peer, &RetainedFrame::Groups { from, digests });
    }

    fn send_keys(&mut self, peer: NodeKey, first: u64, last: u64) {
        let keys = self.shared.retained.topics_between(self.with(peer), first, last);
        let keys: Vec<_> =
            keys.into_iter().map(|(hash, _, version)| (hash.to_be_bytes(), version)).collect();
        let mut from = first;
        let mut chunks = keys.chunks(KEYS_PER_FRAME).peekable();
        loop {
            let keys = chunks.next().map(<[_]>::to_vec).unwrap_or_default();
            let to = match (chunks.peek(), keys.last()) {
                (Some(_), Some((hash, _))) => u64::from_be_bytes(*hash),
                (Some(_) | None, _) => last,
            };
            self.send_repair(peer, &RetainedFrame::Keys { from, to, keys });
            if to >= last {
                break;
            }
            from = to + 1;
        }
    }

    fn send_values(&mut self, peer: NodeKey, topics: Vec<Box<str>>) {
        let (mut values, mut bytes) = (Vec::new(), 0);
        for topic in topics {
            let Some(value) = self.shared.retained.sent_value(topic) else { continue };
            let len = value.record.len() + value.topic.len() + 16;
            if bytes + len > REPAIR_FRAME_BYTES && bytes > 0 {
                let values = std::mem::take(&mut values);
                self.send_repair(peer, &RetainedFrame::Values { values });
                bytes = 0;
            }
            bytes += len;
            values.push(value);
        }
        if !values.is_empty() {
            self.send_repair(peer, &RetainedFrame::Values { values });
        }
    }

    fn send_repair(&mut self, peer: NodeKey, frame: &RetainedFrame) {
        // A frame that finds no link is lost; the next link begins anew.
        self.core.send_retained(peer, frame.encode());
    }

    /// Whether both nodes keep all retained messages.
    fn repairs_with(&self, peer: NodeKey) -> bool {
        let keeps = |key| self.core.info(key).is_some_and(|info| info.serves_clients());
        let has_leaf = self.shared.leaves.is_leaf() || self.core.is_leaf(peer);
        self.core.own().serves_clients()
            && !has_leaf
            && keeps(peer)
            && self.core.is_linked(peer, LinkKind::Fast)
    }

    fn with(&self, peer: NodeKey) -> With {
        if self.shared.places.in_region(peer) { With::Neighbour } else { With::Stranger }
    }
}

#[cfg(test)]
#[path = "repair_tests.rs"]
mod tests;
