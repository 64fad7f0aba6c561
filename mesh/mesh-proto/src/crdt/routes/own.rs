//! This node's routes, and each peer's progress through them. The operation log is trimmed once all
//! peers have acknowledged it.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;
use std::sync::Arc;

use verge_model::{Incarnation, Millis, Mutation, NodeKey};

use super::Speaks;
use super::overflow::{Overflow, Place};
use crate::crdt::window::Window;
use crate::effects::Effects;
use crate::limits::{
    ROUTE_BYTES_IN_FLIGHT, ROUTE_FRAME_BYTES, ROUTE_OPS_IN_FLIGHT, ROUTE_OPS_KEPT,
    SNAPSHOT_CHUNKS_IN_FLIGHT,
};
use crate::output::Lane;
use crate::wire::{Frame, RouteChange, RouteChunk, RouteHead, RouteOps};

/// What an operation takes on the wire beside its filter, at most.
const CHANGE_OVERHEAD: usize = 24;

#[derive(Debug)]
pub(crate) struct OwnRoutes {
    speaks: Speaks,
    incarnation: Incarnation,
    /// Filters that others are told.
    filters: BTreeMap<Arc<str>, Wanted>,
    /// Those that are wanted beyond them.
    overflow: Overflow,
    /// The latest operation.
    head: u64,
    /// The operations `head - log.len() + 1 ..= head`.
    log: VecDeque<Operation>,
    peers: BTreeMap<NodeKey, Progress>,
    /// Peers without a link, and the last operation that each has: they go on from there.
    away: BTreeMap<NodeKey, u64>,
    /// Something changed since the last push.
    touched: bool,
}

#[derive(Debug, Clone, Copy)]
struct Wanted {
    /// The last operation that added the filter.
    added: u64,
    /// Since when it is wanted without a break.
    since: Millis,
}

#[derive(Debug, Clone)]
enum Operation {
    Add { filter: Arc<str>, since: Millis },
    Remove { filter: Arc<str>, added: u64 },
}

/// How far a peer is.
#[derive(Debug)]
struct Progress {
    /// The last operation sent.
    sent: u64,
    /// The last operation durable there.
    acked: u64,
    /// The head of the last snapshot: what it covers is not in flight as operations.
    base: u64,
    /// Frames of operations, by their last.
    in_flight: Window,
    snapshot: Option<Snapshot>,
}

/// A snapshot on its way. Operations wait until its last chunk is sent.
#[derive(Debug)]
struct Snapshot {
    head: u64,
    /// The last filter sent.
    after: Option<Arc<str>>,
    /// Chunks sent, and of them arrived.
    chunks: u64,
    arrived: u64,
}

impl OwnRoutes {
    pub(crate) fn new(incarnation: Incarnation, speaks: Speaks) -> Self {
        Self {
            speaks,
            incarnation,
            filters: BTreeMap::new(),
            overflow: Overflow::default(),
            head: 0,
            log: VecDeque::new(),
            peers: BTreeMap::new(),
            away: BTreeMap::new(),
            touched: false,
        }
    }

    /// Sets whether only servers are told. Filters that have a cover by then keep it.
    pub(crate) fn set_for_servers(&mut self, is_for_servers: bool) {
        self.overflow.is_for_servers = is_for_servers;
    }

    /// Wants a filter; `false`: it is wanted already.
    pub(crate) fn add(&mut self, filter: impl Into<Arc<str>>, since: Millis) -> bool {
        let filter = filter.into();
        let is_told = |filter: &str| self.filters.contains_key(filter);
        match self.overflow.add(&filter, self.filters.len(), is_told) {
            Place::Known => return false,
            Place::Tell(filter) => self.want(filter, since),
            Place::Kept => {}
        }
        true
    }

    /// Wants filters, and says each that is new. Those that come in order to none, as at a start, are not looked up.
    pub(crate) fn add_all(
        &mut self,
        filters: impl IntoIterator<Item = Arc<str>>,
        since: Millis,
        mut is_new: impl FnMut(&str),
    ) {
        let mut filters = filters.into_iter().peekable();
        if self.head == 0 {
            let mut told: Vec<(Arc<str>, Wanted)> = Vec::new();
            while told.len() < self.overflow.exact_max()
                && let Some(filter) =
                    filters.next_if(|next| told.last().is_none_or(|(last, _)| last < next))
            {
                is_new(&filter);
                self.record(Operation::Add { filter: Arc::clone(&filter), since });
                told.push((filter, Wanted { added: self.head, since }));
            }
            self.filters = told.into_iter().collect();
        }
        for filter in filters {
            if self.add(Arc::clone(&filter), since) {
                is_new(&filter);
            }
        }
    }

    /// Makes an operation that changes nothing: a filter is wanted anew. Without filters there is
    /// nothing to be told.
    pub(crate) fn mark(&mut self) {
        if let Some((filter, wanted)) = self.filters.first_key_value() {
            self.want(Arc::clone(filter), wanted.since);
        }
    }

    /// Does not want a filter any more; `false`: it was not wanted.
    pub(crate) fn remove(&mut self, filter: &str) -> bool {
        let told = match self.overflow.remove(filter) {
            Some(None) => return true,
            Some(Some(cover)) => self.filters.remove_entry(&cover),
            None if self.overflow.is_cover(filter) => None,
            None => self.filters.remove_entry(filter),
        };
        let Some((filter, Wanted { added, .. })) = told else { return false };
        self.record(Operation::Remove { filter, added });
        true
    }

    /// A peer greeted and said what it knows.
    pub(crate) fn peer_up(&mut self, peer: NodeKey, known: Option<RouteHead>) {
        let progress = self.resume(known);
        self.touched = true;
        self.away.remove(&peer);
        self.peers.insert(peer, progress);
    }

    pub(crate) fn peer_down(&mut self, peer: NodeKey) {
        if let Some(progress) = self.peers.remove(&peer) {
            self.away.insert(peer, progress.acked);
        }
    }

    /// A peer will not come back.
    pub(crate) fn forget(&mut self, peer: NodeKey) {
        self.away.remove(&peer);
    }

    /// Drops the operations that all peers have. One that was never linked in this life, or missed more than
    /// the log holds, needs none: it gets a snapshot.
    pub(crate) fn truncate(&mut self) {
        let oldest = self.oldest();
        self.away.retain(|_, has| *has + 1 >= oldest);
        let linked = self.peers.values().map(|progress| match &progress.snapshot {
            Some(snapshot) => snapshot.head,
            None => progress.acked.max(progress.base),
        });
        let all_have = linked.chain(self.away.values().copied()).min().unwrap_or(self.head);
        let needed = usize::try_from(self.head - all_have).unwrap_or(usize::MAX);
        self.log.drain(..self.log.len().saturating_sub(needed));
        self.log.shrink_to_fit();
    }

    /// How many operations the log holds.
    pub(crate) fn kept(&self) -> usize {
        self.log.len()
    }

    /// What the peer has does not go together with what was sent.
    pub(crate) fn handle_resync(&mut self, peer: NodeKey, known: Option<RouteHead>) {
        if self.peers.contains_key(&peer) {
            self.peer_up(peer, known);
        }
    }

    pub(crate) fn handle_ack(&mut self, peer: NodeKey, head: RouteHead) {
        let Some(progress) = self.peers.get_mut(&peer) else { return };
        if head.incarnation != self.incarnation || head.seq > progress.sent {
            return;
        }
        progress.acked = progress.acked.max(head.seq);
        progress.in_flight.acknowledged(head.seq);
        self.touched = true;
    }

    pub(crate) fn handle_chunk_ack(&mut self, peer: NodeKey, head: RouteHead, index: u64) {
        let Some(progress) = self.peers.get_mut(&peer) else { return };
        let Some(snapshot) = &mut progress.snapshot else { return };
        if head.incarnation == self.incarnation && head.seq == snapshot.head {
            self.touched = true;
            snapshot.arrived = snapshot.arrived.max(index.saturating_add(1).min(snapshot.chunks));
        }
    }

    /// Sends what peers may have now.
    pub(crate) fn push(&mut self, fx: &mut Effects) {
        if !std::mem::take(&mut self.touched) {
            return;
        }
        let oldest = self.oldest();
        for (peer, progress) in &mut self.peers {
            loop {
                let frame = if let Some(snapshot) = &mut progress.snapshot {
                    if snapshot.head + 1 < oldest {
                        // The operations that must follow are gone: begin again.
                        *snapshot = Snapshot::at(self.head);
                    }
                    if snapshot.chunks - snapshot.arrived >= SNAPSHOT_CHUNKS_IN_FLIGHT {
                        break;
                    }
                    let chunk = next_chunk(snapshot, &self.filters, self.incarnation);
                    if chunk.last {
                        progress.sent = snapshot.head;
                        progress.base = snapshot.head;
                        progress.snapshot = None;
                    }
                    Frame::RouteChunk(chunk)
                } else if progress.sent + 1 < oldest {
                    progress.snapshot = Some(Snapshot::at(self.head));
                    continue;
                } else if progress.sent < self.head
                    && progress.sent - progress.acked.max(progress.base) < ROUTE_OPS_IN_FLIGHT
                    && progress.in_flight.bytes() < ROUTE_BYTES_IN_FLIGHT
                {
                    let (ops, bytes) =
                        next_ops(progress.sent + 1, oldest, &self.log, self.incarnation);
                    progress.sent += ops.changes.len() as u64;
                    progress.in_flight.sent(progress.sent, bytes);
                    Frame::RouteOps(ops)
                } else {
                    break;
                };
                if !fx.send(*peer, Lane::Control, &self.speaks.frame(frame)) {
                    break;
                }
            }
        }
    }

    /// The filters that are wanted, however others are told of them.
    pub(crate) fn filters(&self) -> impl Iterator<Item = &Arc<str>> {
        let told = self.filters.keys();
        told.filter(|filter| !self.overflow.is_cover(filter)).chain(self.overflow.filters())
    }

    /// How many of them are told by a wider one, and how many not at all.
    pub(crate) fn overflown(&self) -> (usize, usize) {
        self.overflow.counts()
    }

    pub(crate) fn head(&self) -> RouteHead {
        RouteHead { incarnation: self.incarnation, seq: self.head }
    }

    /// How many operations a peer has not acknowledged; `None` if it gets none.
    pub(crate) fn lag(&self, peer: NodeKey) -> Option<u64> {
        self.peers.get(&peer).map(|progress| self.head - progress.acked)
    }

    /// Whether a peer has acknowledged the operations up to `seq`.
    pub(crate) fn has_reached(&self, peer: NodeKey, seq: u64) -> bool {
        self.peers.get(&peer).is_some_and(|progress| progress.acked >= seq)
    }

    fn want(&mut self, filter: Arc<str>, since: Millis) {
        self.record(Operation::Add { filter: Arc::clone(&filter), since });
        self.filters.insert(filter, Wanted { added: self.head, since });
    }

    fn record(&mut self, operation: Operation) {
        self.head += 1;
        self.touched = true;
        self.log.push_back(operation);
        if self.log.len() > ROUTE_OPS_KEPT {
            self.log.pop_front();
        }
    }

    /// The first operation the log holds.
    fn oldest(&self) -> u64 {
        self.head + 1 - self.log.len() as u64
    }

    fn resume(&self, known: Option<RouteHead>) -> Progress {
        let start = |sent, snapshot| Progress {
            sent,
            acked: sent,
            base: 0,
            in_flight: Window::default(),
            snapshot,
        };
        match known {
            Some(_) if Mutation::RoutesNotResumed.is_on() => start(self.head, None),
            Some(known)
                if known.incarnation == self.incarnation
                    && known.seq <= self.head
                    && known.seq + 1 >= self.oldest() =>
            {
                start(known.seq, None)
            }
            Some(_) | None => start(0, Some(Snapshot::at(self.head))),
        }
    }
}

impl Snapshot {
    fn at(head: u64) -> Self {
        Self { head, after: None, chunks: 0, arrived: 0 }
    }
}

fn next_chunk(
    snapshot: &mut Snapshot,
    filters: &BTreeMap<Arc<str>, Wanted>,
    incarnation: Incarnation,
) -> RouteChunk {
    let start = match &snapshot.after {
        Some(after) => Bound::Excluded(after.clone()),
        None => Bound::Unbounded,
    };
    let mut rest = filters.range::<Arc<str>, _>((start, Bound::Unbounded)).peekable();
    let (mut routes, mut since) = (Vec::new(), Vec::new());
    let mut bytes = 0;
    while bytes < ROUTE_FRAME_BYTES {
        let Some((filter, wanted)) = rest.next() else { break };
        bytes += filter.len() + CHANGE_OVERHEAD;
        routes.push((filter.to_string(), wanted.added));
        since.push(wanted.since.0);
        snapshot.after = Some(filter.clone());
    }
    let index = snapshot.chunks;
    snapshot.chunks += 1;
    let head = RouteHead { incarnation, seq: snapshot.head };
    RouteChunk { head, index, last: rest.peek().is_none(), routes, since }
}

/// With their bytes.
fn next_ops(
    first: u64,
    oldest: u64,
    log: &VecDeque<Operation>,
    incarnation: Incarnation,
) -> (RouteOps, usize) {
    let at = usize::try_from(first - oldest).expect("the log is in memory");
    let (mut changes, mut times) = (Vec::new(), Vec::new());
    let mut bytes = 0;
    for operation in log.iter().skip(at) {
        if bytes >= ROUTE_FRAME_BYTES {
            break;
        }
        let (filter, change) = match operation {
            Operation::Add { filter, since } => {
                times.push(since.0);
                (filter, RouteChange::Add(filter.to_string()))
            }
            Operation::Remove { filter, added } => {
                (filter, RouteChange::Remove { filter: filter.to_string(), added: *added })
            }
        };
        bytes += filter.len() + CHANGE_OVERHEAD;
        changes.push(change);
    }
    (RouteOps { incarnation, first, changes, since: times }, bytes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::effects::LinkState;
    use crate::output::{LinkKind, Output};

    const PEER: NodeKey = NodeKey(3);

    fn linked() -> (OwnRoutes, Effects) {
        let mut fx = Effects::default();
        fx.set_link(PEER, LinkKind::Fast, LinkState::Established);
        (OwnRoutes::new(2, Speaks::Node), fx)
    }

    fn head(seq: u64) -> RouteHead {
        RouteHead { incarnation: 2, seq }
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "a transcript shows whatever comes")]
    fn transcript(routes: &mut OwnRoutes, fx: &mut Effects) -> Vec<String> {
        routes.push(fx);
        std::iter::from_fn(|| fx.poll())
            .map(|output| match output {
                Output::Send { frame, .. } => match Frame::decode(frame).unwrap().unwrap() {
                    Frame::RouteOps(ops) => {
                        format!("ops {} to {}", ops.first, ops.first + ops.changes.len() as u64 - 1)
                    }
                    Frame::RouteChunk(chunk) => format!(
                        "chunk {} of {}: {} routes{}",
                        chunk.index,
                        chunk.head.seq,
                        chunk.routes.len(),
                        if chunk.last { ", last" } else { "" }
                    ),
                    other => format!("{other:?}"),
                },
                other => format!("{other:?}"),
            })
            .collect()
    }

    #[test]
    fn many_at_once_are_wanted_as_one_after_the_other_in_whatever_order() {
        for filters in [["a", "b", "c", "d"], ["b", "d", "a", "d"], ["a", "a", "c", "b"]] {
            let ((mut single, _), (mut all, _)) = (linked(), linked());
            let new = filters.into_iter().filter(|filter| single.add(*filter, Millis(7)));
            let (new, mut said) = (new.collect::<Vec<_>>(), Vec::new());
            for _ in 0..2 {
                all.add_all(filters.map(Arc::from), Millis(7), |it| said.push(it.to_owned()));
            }
            assert_eq!(said, new);
            assert_eq!(format!("{all:?}"), format!("{single:?}"));
        }
    }

    #[test]
    fn a_peer_gets_what_it_misses_and_no_more() {
        let (mut routes, mut fx) = linked();
        for filter in ["a", "b", "c"] {
            assert!(routes.add(filter, Millis(0)));
        }
        assert!(!routes.add("a", Millis(0)));
        assert!(routes.remove("b") && !routes.remove("b"));
        let table = [
            (None, "chunk 0 of 4: 2 routes, last"),
            (Some(RouteHead { incarnation: 1, seq: 4 }), "chunk 0 of 4: 2 routes, last"),
            (Some(head(9)), "chunk 0 of 4: 2 routes, last"),
            (Some(head(0)), "ops 1 to 4"),
            (Some(head(3)), "ops 4 to 4"),
        ];
        for (known, answer) in table {
            routes.peer_up(PEER, known);
            assert_eq!(transcript(&mut routes, &mut fx), [answer], "{known:?}");
        }
        routes.peer_up(PEER, Some(head(4)));
        assert_eq!(transcript(&mut routes, &mut fx), [""; 0]);
        routes.add("d", Millis(0));
        assert_eq!(transcript(&mut routes, &mut fx), ["ops 5 to 5"]);
    }

    #[test]
    fn the_log_is_cut_behind_the_peer_that_has_least_though_it_is_away() {
        let (mut routes, mut fx) = linked();
        let kept = |routes: &mut OwnRoutes| {
            routes.truncate();
            routes.kept()
        };
        routes.peer_up(PEER, Some(head(0)));
        for filter in ["a", "b", "c"] {
            routes.add(filter, Millis(0));
        }
        transcript(&mut routes, &mut fx);
        assert_eq!(kept(&mut routes), 3, "sent is not durable");
        routes.handle_ack(PEER, head(2));
        routes.peer_down(PEER);
        assert_eq!(kept(&mut routes), 1);
        routes.peer_up(PEER, Some(head(2)));
        assert_eq!(transcript(&mut routes, &mut fx), ["ops 3 to 3"]);
        routes.handle_ack(PEER, head(3));
        assert_eq!(kept(&mut routes), 0);
        // It comes back with an older disk.
        routes.peer_up(PEER, Some(head(1)));
        routes.add("d", Millis(0));
        assert_eq!(kept(&mut routes), 1, "what follows its snapshot");
        assert_eq!(
            transcript(&mut routes, &mut fx),
            ["chunk 0 of 3: 4 routes, last", "ops 4 to 4"]
        );
    }

    #[test]
    fn long_filters_wait_for_acknowledgements() {
        let (mut routes, mut fx) = linked();
        routes.peer_up(PEER, Some(head(0)));
        for number in 0..200 {
            routes.add(format!("{number:03}/{}", "x".repeat(60_000)), Millis(0));
        }
        assert_eq!(transcript(&mut routes, &mut fx).last().unwrap(), "ops 18 to 18");
        routes.handle_ack(PEER, head(2));
        assert_eq!(transcript(&mut routes, &mut fx), ["ops 19 to 19", "ops 20 to 20"]);
    }

    #[test]
    fn an_acknowledgement_of_another_life_is_none() {
        let (mut routes, mut fx) = linked();
        routes.peer_up(PEER, Some(head(0)));
        routes.add("a", Millis(0));
        routes.add("b", Millis(0));
        assert_eq!(transcript(&mut routes, &mut fx), ["ops 1 to 2"]);
        routes.handle_ack(PEER, head(1));
        routes.handle_ack(PEER, RouteHead { incarnation: 1, seq: 9 });
        assert_eq!(routes.lag(PEER), Some(1));
        routes.peer_down(PEER);
        assert_eq!(routes.lag(PEER), None);
    }

    #[test]
    fn a_peer_that_missed_more_than_the_log_holds_gets_a_snapshot_in_chunks() {
        let (mut routes, mut fx) = linked();
        let long = "x".repeat(1_000);
        for number in 0..400 {
            routes.add(format!("{number:03}/{long}"), Millis(0));
        }
        for number in 0..ROUTE_OPS_KEPT {
            let filter = format!("{}", number % 2);
            if !routes.add(filter.as_str(), Millis(0)) {
                routes.remove(&filter);
            }
        }
        routes.peer_up(PEER, Some(head(10)));
        let sent = transcript(&mut routes, &mut fx);
        assert_eq!(sent.len() as u64, SNAPSHOT_CHUNKS_IN_FLIGHT, "{sent:?}");
        let at = routes.head;
        routes.add("meanwhile", Millis(0));
        assert_eq!(transcript(&mut routes, &mut fx), [""; 0], "it waits for the snapshot");
        routes.handle_chunk_ack(PEER, head(at), 7);
        let sent = transcript(&mut routes, &mut fx);
        assert!(sent[sent.len() - 2].ends_with("last"), "{sent:?}");
        assert_eq!(sent[sent.len() - 1], format!("ops {} to {}", at + 1, at + 1));
    }
}
