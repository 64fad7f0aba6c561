//! Drops the second copy of a message at a unit that has just changed its region.
//!
//! If it could not hand its sessions over first, both regions route for them until the former one has removed
//! their routes.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use verge_broker_types::ids::SessionNo;
use verge_model::{MessageId, Millis};

/// The former region takes a minute, once it hears of the unit.
const KEPT_FOR: Duration = Duration::from_secs(600);

/// Most deliveries that are remembered, at about 80 bytes each.
const DELIVERIES_MAX: usize = 65_536;

type Delivered = (MessageId, SessionNo);

#[derive(Debug, Default)]
pub(super) struct SecondCopies {
    /// When the first message came.
    since: Option<Millis>,
    oldest_first: VecDeque<Delivered>,
    known: BTreeSet<Delivered>,
}

impl SecondCopies {
    pub(super) fn is_over(&mut self, now: Millis) -> bool {
        *self.since.get_or_insert(now) + KEPT_FOR <= now
    }

    /// Notes a delivery. Returns whether it is the first of that message to that session.
    pub(super) fn is_first(&mut self, message: MessageId, session: SessionNo) -> bool {
        if !self.known.insert((message, session)) {
            return false;
        }
        self.oldest_first.push_back((message, session));
        if self.oldest_first.len() > DELIVERIES_MAX
            && let Some(oldest) = self.oldest_first.pop_front()
        {
            self.known.remove(&oldest);
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use verge_model::NodeKey;

    use super::*;

    #[test]
    fn each_session_gets_a_message_once_while_it_is_remembered() {
        let id = |seq| MessageId { node: NodeKey(1), incarnation: 1, seq };
        let mut copies = SecondCopies::default();
        let firsts = [1, 2, 1].map(|session| copies.is_first(id(0), SessionNo(session)));
        assert_eq!(firsts, [true, true, false]);
        assert!((1..DELIVERIES_MAX as u64).all(|seq| copies.is_first(id(seq), SessionNo(1))));
        assert!(!copies.is_first(id(0), SessionNo(2)) && copies.is_first(id(0), SessionNo(1)));
        assert!(!copies.is_over(Millis(0)) && copies.is_over(Millis(0) + KEPT_FOR));
    }
}
