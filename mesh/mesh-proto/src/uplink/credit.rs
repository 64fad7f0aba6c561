//! Flow control for uplinks on indirect links.
//!
//! Their frames meet in one lane of the relay, which cannot hold them back, and a node does not know how
//! many others use it. The cloud tier does, so it gives each a share as credit, like QUIC's `MAX_DATA`.
//! Both ends count the bytes of the node's uplink frames from the start of the link.

use std::collections::BTreeMap;

use bytes::Bytes;
use verge_model::NodeKey;

use crate::RELAYED_IN_FLIGHT_BYTES;

/// The first byte of a credit frame, where the others have their version.
const CREDIT: u8 = 0x82;

/// The credit of a new link, and the least share.
const SHARE_BYTES_MIN: u64 = 2 << 10;

/// The largest share: 10 Mbit/s at a round trip of 100 ms.
const SHARE_BYTES_MAX: u64 = 256 << 10;

/// One link's count.
#[derive(Debug)]
pub struct Credit {
    used: u64,
    limit: u64,
}

impl Default for Credit {
    fn default() -> Self {
        Self { used: 0, limit: SHARE_BYTES_MIN }
    }
}

impl Credit {
    /// The bytes of rows that may go now. A little credit allows a frame that is worth its header.
    #[must_use]
    pub fn room(&self) -> usize {
        match self.left() {
            0 => 0,
            left => usize::try_from(left.max(SHARE_BYTES_MIN)).unwrap_or(usize::MAX),
        }
    }

    /// A frame of the node uses credit.
    pub fn spend(&mut self, frame: &[u8]) {
        self.used += frame.len() as u64;
    }

    /// Takes a frame of the cloud tier. Returns false if it is no credit frame.
    pub fn take(&mut self, frame: &[u8]) -> bool {
        let Some((&CREDIT, limit)) = frame.split_first() else { return false };
        self.limit = self.limit.max(postcard::from_bytes(limit).unwrap_or(0));
        true
    }

    fn left(&self) -> u64 {
        self.limit.saturating_sub(self.used)
    }
}

/// The cloud tier's end of all indirect links.
#[derive(Debug, Default)]
pub struct Credits(BTreeMap<NodeKey, Credit>);

impl Credits {
    /// A node has a new indirect link.
    pub fn handle_link_up(&mut self, node: NodeKey) {
        self.0.insert(node, Credit::default());
    }

    /// It has ended.
    pub fn handle_link_down(&mut self, node: NodeKey) {
        self.0.remove(&node);
    }

    /// A node has sent a frame. Returns a frame for it, if it has used half of its share.
    pub fn handle_received(&mut self, from: NodeKey, frame: &[u8]) -> Option<Bytes> {
        let share = RELAYED_IN_FLIGHT_BYTES.checked_div(self.0.len())? as u64;
        let share = share.clamp(SHARE_BYTES_MIN, SHARE_BYTES_MAX);
        let credit = self.0.get_mut(&from)?;
        credit.spend(frame);
        if credit.left() > share / 2 {
            return None;
        }
        credit.limit = credit.used + share;
        postcard::to_extend(&credit.limit, vec![CREDIT]).ok().map(Bytes::from)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;

    #[test]
    fn all_nodes_go_on_and_together_keep_the_lane_of_their_relay_short() {
        for (count, bytes_max) in [(1, 300 << 10), (50, 3 << 20), (2_000, 8 << 20)] {
            let (mut cloud, mut lane) = (Credits::default(), VecDeque::new());
            let mut nodes = Vec::from_iter((0..count).map(|_| Credit::default()));
            (0..count).for_each(|node| cloud.handle_link_up(NodeKey(node)));
            for _ in 0..5 {
                for (node, credit) in (0..).zip(&mut nodes) {
                    assert!(credit.room() > 0);
                    while credit.room() > 0 {
                        let frame = vec![1; credit.room().min(30_000) * 9 / 10];
                        credit.spend(&frame);
                        lane.push_back((node, frame));
                    }
                }
                assert!(lane.iter().map(|(_, frame)| frame.len()).sum::<usize>() < bytes_max);
                for (node, frame) in lane.drain(..) {
                    let answer = cloud.handle_received(NodeKey(node), &frame);
                    assert!(answer.is_none_or(|it| nodes[node as usize].take(&it)));
                }
            }
        }
    }

    #[test]
    fn a_direct_link_has_no_credit_and_other_frames_give_none() {
        let mut cloud = Credits::default();
        assert_eq!(cloud.handle_received(NodeKey(1), &[1; 9_000]), None);
        cloud.handle_link_up(NodeKey(2));
        assert_eq!(cloud.handle_received(NodeKey(1), &[1; 9_000]), None);

        let mut credit = Credit::default();
        credit.spend(&[1; 9_000]);
        assert!(!credit.take(&[1, 0x7f]) && !credit.take(&[]) && credit.take(&[CREDIT, 0xff]));
        assert_eq!(credit.room(), 0);
    }
}
