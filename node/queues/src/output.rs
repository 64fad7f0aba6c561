//! What the driver lends the queues for a call, and what it does for them afterwards.

use verge_model::{Class, NodeKey, Now, UnixMillis};
use verge_storage::{Batch, Store};

use crate::dispatcher::Offer;
use crate::frame::Frame;
use crate::node::Received;
use crate::row::Head;

/// The surroundings of one call.
pub struct Io<'a> {
    pub(crate) store: &'a dyn Store,
    pub(crate) batch: &'a mut Batch,
    pub(crate) next_seq: &'a dyn Fn() -> u64,
    pub(crate) now: Now,
    pub(crate) times: &'a dyn StoredTimes,
    pub(crate) outputs: Vec<Output>,
}

/// What the node knows of its clock when it reads the times that it has stored.
pub trait StoredTimes {
    /// A stored time by the clock as it is now.
    fn correct(&self, time: UnixMillis) -> UnixMillis;

    /// Whether a message that can expire stays unread until peers have confirmed the clock.
    fn must_wait(&self, looks_overdue: bool, now: Now) -> bool;
}

/// What the driver does, in order.
#[derive(Debug)]
pub enum Output {
    /// Send a frame.
    Send(NodeKey, Vec<u8>),
    /// Send a message to a worker, and [report the outcome](crate::Queues::handle_outcome).
    Offer(Offer),
    /// Sync the batch, then call [`Queues::handle_stored`](crate::Queues::handle_stored).
    Store(Received),
    /// Enter a message of this class and size in the ledger.
    Ledger(Entry, Class, u32),
}

/// How a message enters or leaves a backlog.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Entry {
    /// It was published or replayed.
    Accepted,
    /// It was stored before the start.
    Recovered,
    /// It came from another node.
    Imported,
    /// A worker has acknowledged it.
    Delivered,
    /// Another node has stored it.
    Moved,
    /// Its Message Expiry Interval has passed.
    Expired,
    /// The queue's retention has.
    TooOld,
    /// It made room.
    Displaced,
    /// It is a dead letter.
    Dead,
    /// Another node refused it for this node's grant.
    Forbidden,
    /// Its row cannot be read.
    Damaged,
    /// The queue was deleted.
    Discarded,
}

impl<'a> Io<'a> {
    /// `next_seq` gives numbers that are unique at the node and rise, also across restarts.
    pub fn new(
        store: &'a dyn Store,
        batch: &'a mut Batch,
        next_seq: &'a dyn Fn() -> u64,
        times: &'a dyn StoredTimes,
        now: Now,
    ) -> Self {
        Self { store, batch, next_seq, times, now, outputs: Vec::new() }
    }

    /// What the calls have caused.
    #[must_use]
    pub fn into_outputs(self) -> Vec<Output> {
        self.outputs
    }

    pub(crate) fn send(&mut self, to: NodeKey, queue: &str, frame: &Frame) {
        let bytes = postcard::to_stdvec(&(queue, frame)).expect("a vector can grow");
        self.outputs.push(Output::Send(to, bytes));
    }

    pub(crate) fn enter(&mut self, entry: Entry, head: &Head) {
        self.outputs.push(Output::Ledger(entry, head.class, head.bytes));
    }
}
