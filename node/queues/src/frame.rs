//! Frames between nodes: a queue's name and a [`Frame`], in postcard. Add variants only at the end.
//!
//! Frames arrive in order, or the link ends. Then both sides forget what the other has said, and
//! leases end.

use serde::{Deserialize, Serialize};
use verge_storage::record::MessageRecord;

use crate::row::{Head, Id};

/// Most messages of a page.
pub(crate) const PAGE_MESSAGES_MAX: usize = 256;
/// A page ends with the message that reaches this size.
pub(crate) const PAGE_BYTES: u64 = 256 << 10;

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Frame {
    /// The sender's workers.
    Watch(Staff),
    /// Whether the sender has messages for them.
    Ready(bool),
    /// Asks for a [`Self::Page`], which comes at once and may be empty.
    Pull(Demand),
    /// Leased messages. Each gets an outcome.
    Page(Page),
    Settled(Vec<(Id, Outcome)>),
    /// Asks the receiver to take these over.
    Store(Page),
    /// The answer, once they are durable.
    Stored(Vec<(Id, Outcome)>),
    /// Whether leaves of the sender have workers, to which no link of the receiver leads.
    Behind(bool),
}

/// The best that a node has of workers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Staff {
    None,
    /// Each has failed several messages in a row.
    Failing,
    Sound,
}

/// What the workers of a node can take.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Demand {
    /// Workers without a message.
    pub(crate) idle: usize,
    pub(crate) room: usize,
    /// How much of the room is for retries, and how many of those can be made [alone](Head::is_suspect).
    pub(crate) retries: usize,
    pub(crate) alone: usize,
}

impl Demand {
    pub(crate) fn of_any(room: usize) -> Self {
        Self { idle: room, room, retries: room, alone: room }
    }

    pub(crate) fn less(self, other: Self) -> Self {
        Self {
            idle: self.idle.saturating_sub(other.idle),
            room: self.room.saturating_sub(other.room),
            retries: self.retries.saturating_sub(other.retries),
            alone: self.alone.saturating_sub(other.alone),
        }
    }

    pub(crate) fn within(self, room: usize) -> Self {
        self.less(self.less(Self::of_any(room)))
    }
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Page {
    /// The sender's clock, to which the ids refer.
    pub(crate) time: i64,
    pub(crate) items: Vec<Item>,
    /// The oldest message that stays behind needs an idle worker.
    pub(crate) needs_idle: bool,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Item {
    pub(crate) id: Id,
    pub(crate) head: Head,
    pub(crate) message: MessageRecord,
}

/// How a lease ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    /// A worker has acknowledged the message.
    Done,
    /// It was sent to no worker, which costs no attempt.
    Returned,
    /// An attempt has failed.
    Failed(Failure),
    /// The same, and there must be no other attempt.
    Dead(Failure),
    /// Another node has stored it.
    Moved,
    /// The grant of the node that holds it does not cover it.
    Forbidden,
}

/// Why an attempt failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Failure {
    /// The worker answered with an error.
    Refused,
    /// Its connection ended.
    WorkerLost,
    /// It did not answer in time.
    Timeout,
    /// It may not read the topic. This costs no attempt.
    Denied,
    /// The message exceeds its Maximum Packet Size.
    TooLarge,
    /// The message is malformed, or does not match the filter.
    Invalid,
    /// It was collected for an earlier queue of this name.
    Outdated,
}

impl Failure {
    /// Its name in the API.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Refused => "refused",
            Self::WorkerLost => "worker_lost",
            Self::Timeout => "timeout",
            Self::Denied => "not_authorized",
            Self::TooLarge => "too_large",
            Self::Invalid => "invalid",
            Self::Outdated => "earlier_queue",
        }
    }
}
