//! Queues the hub's mail for the shards, and detects shards that are slow or stuck.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use verge_broker_core::mail::Mail;
use verge_broker_types::ids::ShardIndex;
use verge_model::Millis;

use crate::mailbox::shard::ShardMailbox;

/// Mail that found no room, above which no more is made: only datagrams are taken from links, so that peers wait,
/// and know that this node lives.
const WAITING_MAX: usize = 4_096;

/// For how long a shard may take none of that mail. Then it is not slow but stuck, on a disk that does not answer:
/// the node falls silent, so that others find it dead and do without it.
const STUCK_AFTER: Duration = Duration::from_secs(30);

/// What waits for room in the shards' mailboxes.
pub(super) struct ToShards {
    mailboxes: Arc<[ShardMailbox]>,
    /// By shard.
    waiting: Vec<Waiting>,
    is_stuck: bool,
}

struct Waiting {
    mail: VecDeque<Mail>,
    /// When the shard last took mail, or had none waiting.
    taken: Millis,
}

impl ToShards {
    pub(super) fn new(mailboxes: Arc<[ShardMailbox]>, now: Millis) -> Self {
        let waiting = mailboxes.iter().map(|_| Waiting { mail: VecDeque::new(), taken: now });
        Self { waiting: waiting.collect(), mailboxes, is_stuck: false }
    }

    /// Pieces that wait.
    pub(super) fn waiting(&self) -> usize {
        self.waiting.iter().map(|shard| shard.mail.len()).sum()
    }

    /// Whether frames are to be left in their links.
    pub(super) fn is_full(&self) -> bool {
        self.waiting() > WAITING_MAX
    }

    /// Whether datagrams are, too.
    pub(super) fn is_stuck(&self) -> bool {
        self.is_stuck
    }

    pub(super) fn push(&mut self, to: ShardIndex, mail: Mail) {
        self.waiting[usize::from(to.0)].mail.push_back(mail);
    }

    /// Puts into the mailboxes what they have room for.
    pub(super) fn flush(&mut self, now: Millis) {
        for (mailbox, Waiting { mail, taken }) in self.mailboxes.iter().zip(&mut self.waiting) {
            let before = mail.len();
            mailbox.put_all(mail);
            if mail.len() < before.max(1) {
                *taken = now;
            }
        }
        let stuck = self.waiting.iter().position(|shard| now > shard.taken + STUCK_AFTER);
        let stuck = stuck.filter(|_| self.is_full());
        match (std::mem::replace(&mut self.is_stuck, stuck.is_some()), stuck) {
            (false, Some(shard)) => tracing::error!(
                shard,
                waiting = self.waiting[shard].mail.len(),
                "a shard has been stalled for {} s, as when the disk hangs; this node stops \
                 answering, and other nodes will declare it down",
                STUCK_AFTER.as_secs()
            ),
            (true, None) => tracing::info!("shards work again, and this node answers other nodes"),
            (false, None) | (true, Some(_)) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use std::task::{Context, Waker};

    use super::*;

    const BEHIND: ShardIndex = ShardIndex(1);
    const AT: Millis = Millis(5);
    const LONGER: Duration = Duration::from_secs(31);

    #[test]
    fn a_shard_that_takes_nothing_silences_the_node_until_it_takes_again() {
        let mut out = with_waiting(WAITING_MAX + 10);
        out.flush(AT + STUCK_AFTER);
        assert_eq!((out.is_full(), out.is_stuck()), (true, false));
        out.flush(AT + LONGER);
        assert!(out.is_stuck());
        take(&out);
        out.flush(AT + LONGER);
        assert_eq!((out.is_full(), out.is_stuck()), (true, false));
    }

    #[test]
    fn a_shard_that_is_slow_does_not() {
        let mut out = with_waiting(WAITING_MAX + 10);
        for step in 1..5 {
            take(&out);
            out.flush(AT + LONGER * step);
            assert_eq!((out.is_full(), out.is_stuck()), (true, false));
        }
    }

    #[test]
    fn nor_does_one_for_which_little_waits() {
        let mut out = with_waiting(WAITING_MAX);
        out.flush(AT + LONGER);
        assert_eq!((out.is_full(), out.is_stuck()), (false, false));
    }

    /// Two shards whose mailboxes have room for one piece.
    fn with_waiting(pieces: usize) -> ToShards {
        let mut out = ToShards::new([ShardMailbox::new(1), ShardMailbox::new(1)].into(), AT);
        (0..=pieces).for_each(|_| out.push(BEHIND, Mail::Barrier));
        out.flush(AT);
        assert_eq!(out.waiting(), pieces);
        out
    }

    fn take(out: &ToShards) {
        let mut cx = Context::from_waker(Waker::noop());
        let mailbox = &out.mailboxes[usize::from(BEHIND.0)];
        mailbox.take(&mut cx, &mut VecDeque::new(), &mut VecDeque::new());
    }
}
