//! Messages that workers may not read.
//!
//! A denial costs no attempt, since a client must not make dead letters of what it may not read.
//! Such messages are offered again, to one node after another, at a pace that does not depend on their
//! number. Each one that is completed releases several more, so a permitted worker soon gets the full rate.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use verge_model::{Millis, NodeKey};

use super::{Backlog, Reserved};
use crate::frame::Failure;
use crate::row::{Head, Id};

/// So many are offered again in each period.
const PROBES: usize = 256;
const PERIOD: Duration = Duration::from_secs(1);
/// And so many for each that is completed. The rate grows if over an eighth find a permitted worker.
const RELEASED: usize = 8;

#[derive(Debug, Default)]
pub(super) struct Denied {
    /// With the node at which each was denied last.
    pub(super) all: BTreeMap<Id, (Head, NodeKey)>,
    /// How many the next step offers, beside the probes.
    released: usize,
    /// The one that was offered last.
    last: Option<Id>,
    due: Millis,
}

impl Denied {
    pub(super) fn poll_timeout(&self) -> Option<Millis> {
        (!self.all.is_empty()).then_some(if self.released > 0 { Millis(0) } else { self.due })
    }

    fn pop(&mut self) -> Option<(Id, (Head, NodeKey))> {
        let after = self.last.map_or(Bound::Unbounded, Bound::Excluded);
        let next = self.all.range((after, Bound::Unbounded)).chain(&self.all).next();
        self.last = Some(*next?.0);
        self.all.remove_entry(&self.last?)
    }
}

impl Backlog {
    /// A worker at the node `from` may not read a leased message. After a first try it goes to
    /// another worker at once.
    pub(super) fn deny(&mut self, id: Id, mut head: Head, from: NodeKey, now: Millis) {
        if !head.is_retry() {
            head.failure = Some(Failure::Denied);
            self.delayed.insert((now, id), (head, from));
            return;
        }
        if !std::mem::replace(&mut head.is_denied, true)
            && self.queue.fill.denied.fetch_add(1, Relaxed) == 0
        {
            tracing::warn!(
                queue = &*self.queue.name,
                "a message waits for a worker that may read it"
            );
        }
        if self.denied.all.is_empty() {
            self.denied.due = now + PERIOD;
        }
        self.denied.all.insert(id, (head, from));
    }

    /// A message leaves the backlog; with whether a worker or another node has taken it.
    pub(super) fn forget_denial(&mut self, head: &Head, is_taken: bool) {
        if head.is_denied {
            self.queue.fill.denied.fetch_sub(1, Relaxed);
            self.denied.released += if is_taken { RELEASED } else { 0 };
        }
    }

    /// Offers those that are due, each to the next of the nodes whose workers take retries.
    pub(super) fn offer_denied(&mut self, nodes: &[NodeKey], now: Millis) {
        let mut count = std::mem::take(&mut self.denied.released);
        if self.denied.due <= now {
            (self.denied.due, count) = (now + PERIOD, count + PROBES);
        }
        for _ in 0..count {
            let Some((id, (head, last))) = self.denied.pop() else { return };
            let next = nodes.iter().min_by_key(|it| (**it <= last, **it));
            self.wait_reserved(
                id,
                head,
                next.filter(|_| nodes.len() > 1).map(|it| Reserved::For(*it)),
                now,
            );
        }
    }
}
