//! Flow control for uplinks on indirect links.
//!
//! Their frames meet in one lane of the relay, which cannot hold them back, and a node does not know how
//! many others use it. The cloud tier does, so it gives each a share as credit, like QUIC's `MAX_DATA`.
//! Both ends count the bytes of the node's uplink frames from the start of the link. A frame that is longer
//! than the credit crosses in parts.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use verge_model::{Millis, NodeKey};

use crate::{FRAME_BYTES_MAX, RELAYED_IN_FLIGHT_BYTES};

/// The first bytes of these frames, where the others have their version: the cloud tier's new limit, a
/// part of a frame, and its last part.
const CREDIT: u8 = 0x82;
const PART: u8 = 0x83;
const LAST_PART: u8 = 0x84;

/// The credit of a new link, and the least share.
const SHARE_BYTES_MIN: u64 = 2 << 10;

/// The largest share: 10 Mbit/s at a round trip of 100 ms.
const SHARE_BYTES_MAX: u64 = 256 << 10;

/// How often a node without credit sends an empty part. A relay tells that the link has ended only in answer
/// to a frame.
const PROBE_PERIOD: Duration = Duration::from_secs(5);

#[derive(Debug)]
struct Credit {
    used: u64,
    limit: u64,
}

impl Default for Credit {
    fn default() -> Self {
        Self { used: 0, limit: SHARE_BYTES_MIN }
    }
}

impl Credit {
    fn left(&self) -> u64 {
        self.limit.saturating_sub(self.used)
    }
}

/// A node's end of one link.
#[derive(Debug, Default)]
pub struct CreditQueue {
    credit: Credit,
    frames: VecDeque<Bytes>,
    /// Whether parts of the first have left.
    is_split: bool,
    probe_at: Option<Millis>,
}

impl CreditQueue {
    /// The next uplink frame.
    pub fn push(&mut self, frame: Bytes) {
        self.frames.push_back(frame);
    }

    /// Whether all have left.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.frames.is_empty()
    }

    /// Takes a frame of the cloud tier. Returns false if it is no credit frame.
    pub fn take_credit(&mut self, frame: &[u8]) -> bool {
        let Some((&CREDIT, limit)) = frame.split_first() else { return false };
        self.credit.limit = self.credit.limit.max(postcard::from_bytes(limit).unwrap_or(0));
        true
    }

    /// What to send now.
    pub fn poll_frame(&mut self, now: Millis) -> Option<Bytes> {
        let first = self.frames.front_mut()?;
        let left = usize::try_from(self.credit.left()).unwrap_or(usize::MAX);
        if left == 0 && now < *self.probe_at.get_or_insert(now + PROBE_PERIOD) {
            return None;
        }
        let part = first.split_to(first.len().min(left));
        let (is_last, has_parts) = (first.is_empty(), self.is_split);
        self.frames.pop_front_if(|_| is_last);
        self.credit.used += part.len() as u64;
        (self.is_split, self.probe_at) = (!is_last, None);
        let kind = if is_last { LAST_PART } else { PART };
        Some(if is_last && !has_parts { part } else { [&[kind], &part[..]].concat().into() })
    }

    /// When to call [`Self::poll_frame`] again, if no credit comes.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Millis> {
        self.probe_at
    }
}

/// The cloud tier's end of all indirect links.
#[derive(Debug, Default)]
pub struct Credits(BTreeMap<NodeKey, Link>);

#[derive(Debug, Default)]
struct Link {
    credit: Credit,
    parts: Vec<u8>,
}

/// What follows from a node's frame.
#[derive(Debug, PartialEq, Eq)]
pub struct Received {
    /// The uplink frame, if it is complete.
    pub frame: Option<Bytes>,
    /// A frame for the node, if that has used half of its share.
    pub credit: Option<Bytes>,
}

impl Credits {
    /// A node has a new indirect link.
    pub fn handle_link_up(&mut self, node: NodeKey) {
        self.0.insert(node, Link::default());
    }

    /// It has ended.
    pub fn handle_link_down(&mut self, node: NodeKey) {
        self.0.remove(&node);
    }

    /// A node has sent a frame, on any link.
    pub fn handle_frame(&mut self, from: NodeKey, frame: Bytes) -> Received {
        let share = (RELAYED_IN_FLIGHT_BYTES / self.0.len().max(1)) as u64;
        let share = share.clamp(SHARE_BYTES_MIN, SHARE_BYTES_MAX);
        let Some(Link { credit, parts }) = self.0.get_mut(&from) else {
            return Received { frame: Some(frame), credit: None };
        };
        let frame = match frame.split_first() {
            Some((&kind @ (PART | LAST_PART), part)) => {
                credit.used += part.len() as u64;
                // What is left of a longer one cannot be read, and is refused as any such frame.
                parts.extend_from_slice(&part[..part.len().min(FRAME_BYTES_MAX - parts.len())]);
                (kind == LAST_PART).then(|| std::mem::take(parts).into())
            }
            _ => {
                credit.used += frame.len() as u64;
                Some(frame)
            }
        };
        if credit.left() > share / 2 {
            return Received { frame, credit: None };
        }
        credit.limit = credit.used + share;
        let credit = postcard::to_extend(&credit.limit, vec![CREDIT]).ok().map(Bytes::from);
        Received { frame, credit }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Millis = Millis(0);

    #[test]
    fn frames_of_any_size_arrive_whole_and_keep_the_lane_of_their_relay_short() {
        for (count, large, bytes_max) in
            [(1, 900_000, 257 << 10), (30, 900_000, 2_100 << 10), (2_000, 9_000, 4_100 << 10)]
        {
            let frames = [700, large, 5, 3_000].map(|len| Bytes::from(vec![1; len]));
            let (mut cloud, mut arrived) = (Credits::default(), vec![Vec::new(); count]);
            let mut nodes = Vec::from_iter((0..count).map(|_| CreditQueue::default()));
            for (key, node) in (0..).zip(&mut nodes) {
                cloud.handle_link_up(NodeKey(key));
                frames.iter().for_each(|frame| node.push(frame.clone()));
            }
            while !nodes.iter().all(CreditQueue::is_empty) {
                let mut lane = Vec::new();
                for (at, node) in nodes.iter_mut().enumerate() {
                    lane.extend(std::iter::from_fn(|| Some((at, node.poll_frame(NOW)?))));
                }
                let bytes: usize = lane.iter().map(|(_, frame)| frame.len()).sum();
                assert!((1..bytes_max).contains(&bytes), "{bytes} of {count}");
                for (at, frame) in lane {
                    let Received { frame, credit } = cloud.handle_frame(NodeKey(at as u64), frame);
                    arrived[at].extend(frame);
                    assert!(credit.is_none_or(|it| nodes[at].take_credit(&it)));
                }
            }
            assert!(arrived.iter().all(|it| *it == frames));
        }
    }

    #[test]
    fn a_node_without_credit_probes_its_link() {
        let mut node = CreditQueue::default();
        node.push(vec![1; 3_000].into());
        assert_eq!(node.poll_frame(NOW).unwrap().len(), 2_049);
        assert!(!node.take_credit(&[1, 0x7f]) && node.take_credit(&[CREDIT, 0xff]));
        for at in [0, 5_000] {
            assert_eq!(node.poll_frame(Millis(at)), None);
            assert_eq!(node.poll_timeout(), Some(Millis(at + 5_000)));
            assert_eq!(node.poll_frame(Millis(at + 5_000)).unwrap(), [PART][..]);
        }
    }

    #[test]
    fn security_parts_are_bounded_and_only_for_indirect_links() {
        let (mut cloud, part) = (Credits::default(), Bytes::from(vec![PART; 6 << 20]));
        let passed = Received { frame: Some(part.clone()), credit: None };
        assert_eq!(cloud.handle_frame(NodeKey(1), part.clone()), passed);
        cloud.handle_link_up(NodeKey(1));
        (0..4).for_each(|_| assert!(cloud.handle_frame(NodeKey(1), part.clone()).frame.is_none()));
        let whole = cloud.handle_frame(NodeKey(1), vec![LAST_PART].into()).frame;
        assert_eq!(whole.unwrap().len(), FRAME_BYTES_MAX);
    }
}
