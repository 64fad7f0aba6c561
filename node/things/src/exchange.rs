//! The questions between this node and one peer. A reply stays in order with the pages before it.

use std::collections::{BTreeMap, VecDeque};

use verge_model::Millis;

use crate::frame::Reply;

/// Replies that wait to be sent. A peer that asks for more gets none.
const OWED_MAX: usize = 65_536;

#[derive(Debug, Default)]
pub(crate) struct Exchange {
    /// False for an earlier release.
    pub(crate) is_understood: bool,
    /// This node's questions, each with the time at which its reply is late.
    open: BTreeMap<u64, Millis>,
    /// The peer's replies, each behind so many of its pages.
    arrived: VecDeque<(u64, Reply)>,
    /// This node's replies, each behind a place in its feed.
    owed: VecDeque<(u64, Reply)>,
    /// The peer's pages that are stored.
    pub(crate) pages_stored: u64,
}

impl Exchange {
    /// A peer that is late is not asked again until it has replied, so it delays others only once.
    pub(crate) fn can_be_asked(&self, now: Millis) -> bool {
        self.is_understood && self.open.first_key_value().is_none_or(|(_, due)| now < *due)
    }

    pub(crate) fn ask(&mut self, id: u64, due: Millis) {
        self.open.insert(id, due);
    }

    pub(crate) fn is_open(&self, id: u64) -> bool {
        self.open.contains_key(&id)
    }

    pub(crate) fn handle_reply(&mut self, reply: Reply, pages_waiting: usize) {
        if self.is_open(reply.id) && self.arrived.len() < self.open.len() {
            self.arrived.push_back((self.pages_stored + pages_waiting as u64, reply));
        }
    }

    /// The next reply whose pages are stored.
    pub(crate) fn take_reply(&mut self) -> Option<Reply> {
        let (_, reply) = self.arrived.pop_front_if(|(pages, _)| *pages <= self.pages_stored)?;
        self.open.remove(&reply.id);
        Some(reply)
    }

    pub(crate) fn owe(&mut self, reply: Reply, feed_end: u64) {
        if self.owed.len() < OWED_MAX {
            self.owed.push_back((feed_end, reply));
        }
    }

    /// The next reply to send, once the feed is sent so far.
    pub(crate) fn take_owed(&mut self, feed_sent: u64) -> Option<Reply> {
        self.owed.pop_front_if(|(end, _)| *end <= feed_sent).map(|(_, reply)| reply)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reply_counts_after_the_pages_before_it_and_a_late_peer_is_not_asked() {
        let mut peer = Exchange { is_understood: true, ..Exchange::default() };
        let reply = Reply { id: 7, is_denied: false };
        peer.ask(7, Millis(100));
        peer.handle_reply(Reply { id: 8, ..reply }, 0);
        peer.handle_reply(reply, 2);
        assert_eq!([99, 100].map(|it| peer.can_be_asked(Millis(it))), [true, false]);
        peer.pages_stored = 1;
        assert_eq!(peer.take_reply(), None);
        peer.pages_stored = 2;
        assert_eq!(peer.take_reply(), Some(reply));
        assert!(peer.can_be_asked(Millis(100)));
    }
}
