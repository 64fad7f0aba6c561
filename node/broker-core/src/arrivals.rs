//! Tracks sessions that moved to this node, and the route operation at which each arrived.
//!
//! A node forwards a message once to each interested node, however many subscribers it has there.
//! During a partition the message can be delayed until a session has arrived that was elsewhere
//! when the message was planned. That session had a pending delivery at its old node: it has
//! received the message already, or will get it from the older log segment. Delivering it here
//! would duplicate it.
//!
//! A forwarded message therefore names the last of this node's route operations that its sender had
//! applied ([`ForwardRecord::routes`](crate::record::ForwardRecord)), and an arriving session gets
//! a mark in that sequence. Messages planned before the mark was known belong to the older segment.
//! The segment stays open until every node has confirmed that it knows the mark and that everything
//! it planned earlier has arrived. No clock is involved.
//!
//! The older segment covers only the subscriptions that the session brought along. Messages for
//! subscriptions made here have no other path.
//!
//! If the session left this node and returned, the older segment may be local. It receives late
//! messages only; all new ones go to the session itself.
//!
//! A mark is [stored] while older segments are open, since a message may be later than a restart.
//!
//! A cross-region message is planned again on its way and carries nothing about its first sender's
//! routes. For a session that also changed region, timestamps decide until everything in transit
//! has arrived (`shard/handover/cross_region.rs`).

mod stored;

use std::collections::VecDeque;

use parking_lot::RwLock;
use rustc_hash::{FxHashMap, FxHashSet};
use verge_broker_types::ids::SessionNo;
use verge_mesh_proto::RouteHead;
use verge_model::UnixMillis;
use verge_mqtt_proto::{TopicFilter, matches};
use verge_storage::Batch;

pub(crate) use self::stored::SEGMENTS_PATIENT;
use crate::router::parts::FilterParts;

/// Most sessions that are remembered, about 3 MB; the oldest arrivals are forgotten first.
const ARRIVALS_MAX: usize = 65_536;

/// When sessions came. A lock, since all shards write it when a session moves, and the hub reads it for
/// what other nodes send.
#[derive(Debug, Default)]
pub struct Arrivals(RwLock<Known>);

#[derive(Debug, Default)]
struct Known {
    /// Their marks; `None` while one is asked for, which nobody can know then.
    marks: FxHashMap<SessionNo, Option<RouteHead>>,
    /// The filters that they came with, if they subscribed to others while older logs were open.
    brought: FxHashMap<SessionNo, Vec<TopicFilter>>,
    /// When those came that crossed a border, for as long as their older logs are kept open.
    crossed: FxHashMap<SessionNo, UnixMillis>,
    /// In the order in which they came, those that ended included.
    order: VecDeque<SessionNo>,
    /// The logs that sessions left at this node before, of which each has the last.
    left: FxHashMap<SessionNo, SessionNo>,
    /// Those of the logs that are there still.
    logs: FxHashSet<SessionNo>,
    /// Those whose older segments are open.
    open: FxHashSet<SessionNo>,
    /// The marks that have a row.
    stored: FxHashMap<SessionNo, RouteHead>,
    /// How far this node's route operations had come after the hub's last turn.
    own_head: RouteHead,
}

impl Arrivals {
    /// The owner of a session has said what it is: it is served here from now on.
    pub(crate) fn note(&self, no: SessionNo, is_durable: bool, batch: &mut Batch) {
        let mut known = self.0.write();
        if known.marks.contains_key(&no) {
            return;
        }
        known.add(no, None, batch);
        if is_durable {
            // Its mark will be no earlier. Stored with the session, this needs no commit of its own.
            let earliest = RouteHead { seq: known.own_head.seq + 1, ..known.own_head };
            known.stored.insert(no, earliest);
            known.store(no, batch);
        }
    }

    pub(crate) fn note_own_head(&self, head: RouteHead) {
        self.0.write().own_head = head;
    }

    /// A session is about to subscribe to something beyond `filters`.
    pub(crate) fn wants_more(
        &self,
        no: SessionNo,
        filters: impl FnOnce() -> Vec<TopicFilter>,
        batch: &mut Batch,
    ) {
        let mut known = self.0.write();
        if known.marks.contains_key(&no) && !known.brought.contains_key(&no) {
            known.brought.insert(no, filters());
            known.store(no, batch);
        }
    }

    /// Whether a session that wants a topic did so when it came.
    pub(crate) fn came_wanting(&self, no: SessionNo, topic: &str) -> bool {
        let wants = |filter: &TopicFilter| {
            let parts = FilterParts::of(filter.as_str());
            !parts.shared && !parts.is_local() && matches(parts.filter, topic)
        };
        self.0.read().brought.get(&no).is_none_or(|filters| filters.iter().any(wants))
    }

    /// Whether a session came, and wanted a topic then.
    pub(crate) fn brought_along(&self, no: SessionNo, topic: &str) -> bool {
        let came = self.0.read().marks.contains_key(&no);
        came && self.came_wanting(no, topic)
    }

    /// Whether a session came wanting a topic, and its older segments are still open.
    pub(crate) fn is_bringing(&self, no: SessionNo, topic: &str) -> bool {
        let is_open = self.0.read().open.contains(&no);
        is_open && self.came_wanting(no, topic)
    }

    /// A session that came left a log at this node before, which gets what is late.
    pub(crate) fn leave_to(&self, no: SessionNo, log: SessionNo) {
        let mut known = self.0.write();
        if known.marks.contains_key(&no) && known.left.len() < ARRIVALS_MAX {
            known.left.insert(no, log);
            known.logs.insert(log);
        }
    }

    /// The log of this node that gets what is late for a session.
    pub(crate) fn log_of(&self, no: SessionNo) -> Option<SessionNo> {
        let known = self.0.read();
        known.left.get(&no).copied().filter(|log| known.logs.contains(log))
    }

    /// A session that came has its mark; of several the first counts.
    pub(crate) fn mark(&self, no: SessionNo, head: RouteHead) {
        if let Some(mark) = self.0.write().marks.get_mut(&no) {
            mark.get_or_insert(head);
        }
    }

    /// The session ended, or not all of its older logs are waited for: it takes what comes.
    pub(crate) fn forget(&self, no: SessionNo, batch: &mut Batch) {
        self.0.write().forget(no, batch);
    }

    /// All older segments of a session have closed, so nothing that was routed before it came is left.
    pub(crate) fn settle(&self, no: SessionNo, batch: &mut Batch) {
        self.0.write().delete(no, batch);
    }

    /// Whether a session was elsewhere for who knew this node's routes up to here.
    pub(crate) fn came_after(&self, no: SessionNo, known: RouteHead) -> bool {
        let marks = &self.0.read().marks;
        marks.get(&no).is_some_and(|mark| mark.is_none_or(|mark| known < mark))
    }

    /// A session that came has logs in other regions.
    pub(crate) fn note_crossing(&self, no: SessionNo, now: UnixMillis) {
        let mut known = self.0.write();
        if known.marks.contains_key(&no) {
            known.crossed.insert(no, now);
        }
    }

    /// When it came, until [`end_crossing`](Self::end_crossing).
    pub(crate) fn crossed_at(&self, no: SessionNo) -> Option<UnixMillis> {
        self.0.read().crossed.get(&no).copied()
    }

    /// It takes all that comes from other regions.
    pub(crate) fn end_crossing(&self, no: SessionNo) {
        self.0.write().crossed.remove(&no);
    }

    /// Whether there is none.
    pub(crate) fn is_empty(&self) -> bool {
        self.0.read().marks.is_empty()
    }
}

impl Known {
    fn add(&mut self, no: SessionNo, mark: Option<RouteHead>, batch: &mut Batch) {
        self.marks.insert(no, mark);
        self.open.insert(no);
        self.order.push_back(no);
        if self.order.len() > ARRIVALS_MAX
            && let Some(oldest) = self.order.pop_front()
        {
            self.forget(oldest, batch);
        }
    }

    fn forget(&mut self, no: SessionNo, batch: &mut Batch) {
        self.delete(no, batch);
        self.marks.remove(&no);
        self.crossed.remove(&no);
        self.brought.remove(&no);
        self.left.remove(&no);
        self.logs.remove(&no);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_session_was_elsewhere_for_who_does_not_know_its_mark() {
        let (arrivals, batch) = (Arrivals::default(), &mut Batch::new());
        let head = |incarnation, seq| RouteHead { incarnation, seq };
        let (first, other) = (SessionNo(1), SessionNo(2));
        arrivals.mark(first, head(1, 1));
        assert!(!arrivals.came_after(first, head(1, 0)), "it was never elsewhere");
        arrivals.note(first, false, batch);
        assert!(arrivals.came_after(first, head(9, 9)), "its mark is nobody's yet");
        arrivals.mark(first, head(1, 5));
        arrivals.mark(first, head(1, 7));
        arrivals.note(first, false, batch);
        assert!(arrivals.came_after(first, head(1, 4)));
        assert!(!arrivals.came_after(first, head(1, 5)));
        assert!(!arrivals.came_after(first, head(2, 0)), "of a later life");
        assert!(!arrivals.came_after(other, head(1, 0)));
        for no in 2..2 + ARRIVALS_MAX as u64 {
            arrivals.note(SessionNo(no), false, batch);
        }
        assert!(!arrivals.came_after(first, head(1, 0)), "the oldest are forgotten");
        arrivals.forget(other, batch);
        assert!(!arrivals.came_after(other, head(1, 0)));
    }
}
