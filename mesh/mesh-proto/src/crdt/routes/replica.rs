//! Replicas of other nodes' routes. A gap in an origin's operations triggers a resync.

use std::collections::BTreeMap;
use std::sync::Arc;

use crdts::{CmRDT, Dot, VClock};
use serde::{Deserialize, Serialize};
use verge_model::{Incarnation, Millis, Mutation, NodeKey};
use verge_storage::record::{RouteHeadRecord, RouteRecord};

use super::Speaks;
use super::clocks::Clocks;
use super::packed::Routes;
use super::staged::Staged;
use crate::effects::{Effects, RoutesChanged};
use crate::limits::ROUTES_PER_ORIGIN_MAX;
use crate::output::{Lane, LateRoutes, Output};
use crate::wire::{
    Frame, RouteAck, RouteChange, RouteChunk, RouteChunkAck, RouteHead, RouteOps, RouteResync,
};

/// Longest filter: an MQTT string.
const FILTER_BYTES_MAX: usize = verge_model::limits::MQTT_STRING_BYTES_MAX;

/// Beyond it a sequence is not believed: no node does so much in a life.
const SEQ_MAX: u64 = 1 << 48;

/// A filter with the sequence of its addition, or without one if it is removed.
pub(super) type Change = (Arc<str>, Option<u64>);

/// Where a chunk of a snapshot begins.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Position {
    index: u64,
    after: Option<String>,
}

impl Position {
    /// That of the next chunk, if one follows.
    pub(crate) fn after(chunk: &RouteChunk) -> Option<Self> {
        let after = chunk.routes.last().map(|(filter, _)| filter.clone());
        (!chunk.last).then(|| Self { index: chunk.index.saturating_add(1), after })
    }
}

#[derive(Debug, Default)]
pub(crate) struct Replicas {
    speaks: Speaks,
    /// The last operation known of each origin, in that origin's current life.
    heads: VClock<NodeKey>,
    origins: BTreeMap<NodeKey, Replica>,
    pub(crate) clocks: Clocks,
}

#[derive(Debug, Default)]
struct Replica {
    /// The life the head counts in. Kept beside the clock: as part of the actor, every restart
    /// of every node would stay in every clock.
    incarnation: Incarnation,
    routes: Routes,
    staged: Option<Staged>,
    /// A resync is asked for and not answered yet.
    resyncing: bool,
}

impl Replicas {
    pub(crate) fn new(speaks: Speaks) -> Self {
        Self { speaks, ..Self::default() }
    }

    /// Takes in an origin's routes as they were on disk, and reports them.
    pub(crate) fn restore(
        &mut self,
        origin: NodeKey,
        head: RouteHead,
        routes: Vec<(Arc<str>, u64)>,
        fx: &mut Effects,
    ) {
        let added = routes.iter().map(|(filter, _)| filter.clone()).collect();
        let routes = routes.into_iter().collect();
        let replica = Replica { incarnation: head.incarnation, routes, ..Replica::default() };
        self.origins.insert(origin, replica);
        self.heads.apply(Dot::new(origin, head.seq));
        report(self.speaks, origin, added, Vec::new(), fx);
        report_head(self.speaks, origin, head, fx);
    }

    /// A link to the origin is up: what an earlier link began is void.
    pub(crate) fn peer_up(&mut self, origin: NodeKey) {
        if let Some(replica) = self.origins.get_mut(&origin) {
            replica.staged = None;
            replica.resyncing = false;
        }
    }

    /// What is known of an origin, to tell it.
    pub(crate) fn head(&self, origin: NodeKey) -> Option<RouteHead> {
        let replica = self.origins.get(&origin)?;
        Some(RouteHead { incarnation: replica.incarnation, seq: self.heads.get(&origin) })
    }

    /// Whether a snapshot of the origin has arrived to its end.
    pub(crate) fn is_whole(&self, origin: NodeKey) -> bool {
        self.head(origin).is_some_and(|head| head != RouteHead::default())
    }

    /// A chunk of a snapshot of an origin, for a node that cannot ask it. It takes from `room`, in bytes.
    pub(crate) fn chunk(
        &self,
        origin: NodeKey,
        from: &Position,
        room: &mut usize,
    ) -> Option<RouteChunk> {
        let replica = self.origins.get(&origin).filter(|_| self.is_whole(origin))?;
        let mut rest = replica.routes.after(from.after.as_deref()).peekable();
        let mut routes = Vec::new();
        while let Some((filter, added)) = rest.next_if(|_| *room > 0) {
            *room = room.saturating_sub(filter.len() + size_of_val(&added));
            routes.push((filter.to_string(), added));
        }
        let (head, last) = (self.head(origin)?, rest.peek().is_none());
        Some(RouteChunk { head, index: from.index, last, routes, since: Vec::new() })
    }

    /// What is known of every origin, by origin.
    pub(crate) fn heads(&self) -> impl Iterator<Item = (NodeKey, RouteHead)> {
        self.origins.iter().map(|(origin, replica)| {
            let seq = self.heads.get(origin);
            (*origin, RouteHead { incarnation: replica.incarnation, seq })
        })
    }

    /// Applies operations that follow what is known; asks again for those that do not.
    ///
    /// # Errors
    /// The peer broke the protocol.
    pub(crate) fn handle_ops(
        &mut self,
        origin: NodeKey,
        ops: RouteOps,
        fx: &mut Effects,
    ) -> Result<(), String> {
        let known = self.head(origin);
        let replica = self.origins.entry(origin).or_default();
        let follows = known.is_some_and(|known| known.incarnation == ops.incarnation)
            && self.heads.validate_op(&Dot::new(origin, ops.first)).is_ok();
        // The origin answers a resync with operations if it still has them.
        replica.resyncing &= !follows;
        if replica.resyncing {
            return Ok(());
        }
        if !follows || replica.staged.is_some() {
            replica.resyncing = true;
            replica.staged = None;
            let resync = Frame::RouteResync(RouteResync { head: known });
            fx.send(origin, Lane::Control, &self.speaks.frame(resync));
            return Ok(());
        }
        let (mut times, mut late) = (ops.since.into_iter(), BTreeMap::new());
        for change in &ops.changes {
            let (filter, since) = match change {
                RouteChange::Add(filter) => (filter, times.next()),
                RouteChange::Remove { filter, .. } => (filter, None),
            };
            check_filter(filter)?;
            match since.and_then(|since| self.clocks.late_since(origin, since)) {
                Some(since) => late.insert(filter.clone(), since),
                None => late.remove(filter),
            };
        }
        if replica.routes.len() + ops.changes.len() > 2 * ROUTES_PER_ORIGIN_MAX {
            return Err(format!("it wants more than {ROUTES_PER_ORIGIN_MAX} filters"));
        }
        let mut changed: BTreeMap<Arc<str>, Option<u64>> = BTreeMap::new();
        let before = self.heads.get(&origin);
        for (seq, change) in (ops.first..).zip(ops.changes).skip_while(|(seq, _)| *seq <= before) {
            let (filter, now) = match change {
                RouteChange::Add(filter) => (filter, Some(seq)),
                RouteChange::Remove { filter, added } => {
                    let held = changed.get(filter.as_str()).copied().flatten();
                    let held = held.or_else(|| replica.routes.get(&filter));
                    if held.is_some_and(|held| held > added) || Mutation::RouteRemovalLost.is_on() {
                        // It takes back an addition that a later one has replaced.
                        self.heads.apply(Dot::new(origin, seq));
                        continue;
                    }
                    (filter, None)
                }
            };
            changed.insert(filter.into(), now);
            self.heads.apply(Dot::new(origin, seq));
        }
        let head = RouteHead { incarnation: ops.incarnation, seq: self.heads.get(&origin) };
        late.retain(|filter, _| {
            let is_wanted = changed.get(filter.as_str()).is_some_and(Option::is_some);
            is_wanted && !replica.routes.contains(filter)
        });
        report_late(origin, known, late.into_iter().collect(), fx);
        apply(self.speaks, origin, head.incarnation, &mut replica.routes, changed, fx);
        acknowledge(self.speaks, origin, head, fx);
        Ok(())
    }

    /// Takes a chunk of a snapshot ([`Staged`]). The head moves with the last one.
    ///
    /// # Errors
    /// The peer broke the protocol.
    pub(crate) fn handle_chunk(
        &mut self,
        origin: NodeKey,
        chunk: RouteChunk,
        fx: &mut Effects,
    ) -> Result<(), String> {
        if chunk.head.seq > SEQ_MAX {
            return Err("a snapshot's head is out of range".into());
        }
        let known = self.head(origin).filter(|known| *known != RouteHead::default());
        let replica = self.origins.entry(origin).or_default();
        replica.resyncing = false;
        if chunk.index == 0 {
            replica.staged = Some(Staged::at(chunk.head));
        }
        let Some(staged) = &mut replica.staged else {
            return Err("a snapshot chunk belongs to no snapshot".into());
        };
        chunk.routes.iter().try_for_each(|(filter, _)| check_filter(filter))?;
        let (head, index, is_last) = (chunk.head, chunk.index, chunk.last);
        let is_same_life = replica.incarnation == head.incarnation;
        let mut changed = staged.take(chunk, &replica.routes, is_same_life)?;
        let ack = self.speaks.frame(Frame::RouteChunkAck(RouteChunkAck { head, index }));
        let Some(staged) = replica.staged.take_if(|_| is_last) else {
            apply(self.speaks, origin, head.incarnation, &mut replica.routes, changed, fx);
            // So a snapshot comes no faster than the disk takes it.
            fx.send_committed(origin, Lane::Control, &ack);
            return Ok(());
        };
        fx.send(origin, Lane::Control, &ack);
        replica.incarnation = head.incarnation;
        self.heads.dots.remove(&origin);
        self.heads.apply(Dot::new(origin, head.seq));
        let late = staged.timed().filter_map(|(filter, since)| {
            Some((filter.to_owned(), self.clocks.late_since(origin, since)?))
        });
        report_late(origin, known, late.collect(), fx);
        changed.extend(staged.into_rest());
        apply(self.speaks, origin, head.incarnation, &mut replica.routes, changed, fx);
        acknowledge(self.speaks, origin, head, fx);
        Ok(())
    }

    /// Removes everything of an origin.
    pub(crate) fn forget(&mut self, origin: NodeKey, fx: &mut Effects) {
        self.heads.dots.remove(&origin);
        self.clocks.forget(origin);
        let Some(replica) = self.origins.remove(&origin) else { return };
        let stored = self.speaks.stored_as(origin);
        fx.batch.delete_routes_of(stored);
        fx.batch.delete_route_head(stored);
        let removed = replica.routes.filters().collect();
        report(self.speaks, origin, Vec::new(), removed, fx);
    }

    /// Removes the routes of an origin, and keeps its head.
    pub(crate) fn clear(&mut self, origin: NodeKey, fx: &mut Effects) {
        let Some(replica) = self.origins.get_mut(&origin) else { return };
        fx.batch.delete_routes_of(self.speaks.stored_as(origin));
        let removed = std::mem::take(&mut replica.routes).filters().collect();
        report(self.speaks, origin, Vec::new(), removed, fx);
    }

    /// Every known route, by origin and filter.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (NodeKey, Arc<str>)> {
        self.origins
            .iter()
            .flat_map(|(origin, replica)| replica.routes.filters().map(|filter| (*origin, filter)))
    }

    /// Whether an origin wants this very filter.
    pub(crate) fn wants(&self, origin: NodeKey, filter: &str) -> bool {
        self.origins.get(&origin).is_some_and(|replica| replica.routes.contains(filter))
    }

    /// How many routes an origin has.
    pub(crate) fn count(&self, origin: NodeKey) -> usize {
        self.origins.get(&origin).map_or(0, |replica| replica.routes.len())
    }

    pub(crate) fn filters_of(&self, origin: NodeKey) -> impl Iterator<Item = Arc<str>> {
        self.origins.get(&origin).into_iter().flat_map(|replica| replica.routes.filters())
    }
}

fn check_filter(filter: &str) -> Result<(), String> {
    if filter.is_empty() || filter.len() > FILTER_BYTES_MAX {
        return Err("a route's filter is empty or longer than an MQTT string".into());
    }
    Ok(())
}

/// Makes changes real: in memory, on disk, and for the router.
fn apply(
    speaks: Speaks,
    origin: NodeKey,
    incarnation: Incarnation,
    routes: &mut Routes,
    changed: impl IntoIterator<Item = Change>,
    fx: &mut Effects,
) {
    let (mut added, mut removed) = (Vec::new(), Vec::new());
    let stored = speaks.stored_as(origin);
    for (filter, now) in changed {
        match now {
            Some(seq) => {
                fx.batch.put_route(stored, &filter, RouteRecord { incarnation, seq });
                if routes.insert(&filter, seq) {
                    added.push(filter);
                }
            }
            None => {
                if routes.remove(&filter) {
                    fx.batch.delete_route(stored, &filter);
                    removed.push(filter);
                }
            }
        }
    }
    report(speaks, origin, added, removed, fx);
}

/// Stores how far an origin's routes are known, and tells it when that is durable.
fn acknowledge(speaks: Speaks, origin: NodeKey, head: RouteHead, fx: &mut Effects) {
    let record = RouteHeadRecord { incarnation: head.incarnation, seq: head.seq };
    fx.batch.put_route_head(speaks.stored_as(origin), record);
    let ack = speaks.frame(Frame::RouteAck(RouteAck { head }));
    fx.send_committed(origin, Lane::Control, &ack);
    report_head(speaks, origin, head, fx);
}

fn report_late(
    origin: NodeKey,
    known: Option<RouteHead>,
    routes: Vec<(String, Millis)>,
    fx: &mut Effects,
) {
    if !routes.is_empty() {
        fx.push(Output::LateRoutes(LateRoutes { origin, known, routes }));
    }
}

fn report_head(speaks: Speaks, origin: NodeKey, head: RouteHead, fx: &mut Effects) {
    if speaks == Speaks::Node {
        fx.push(Output::RemoteHead { origin, head });
    }
}

fn report(
    speaks: Speaks,
    origin: NodeKey,
    added: Vec<Arc<str>>,
    removed: Vec<Arc<str>>,
    fx: &mut Effects,
) {
    fx.routes_changed(RoutesChanged { speaks, origin, added, removed });
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use super::*;
    use crate::effects::LinkState;
    use crate::limits::LATE_ROUTES_MAX;
    use crate::output::LinkKind;

    const ORIGIN: NodeKey = NodeKey(5);

    fn linked() -> (Replicas, Effects) {
        let mut fx = Effects::default();
        fx.set_link(ORIGIN, LinkKind::Fast, LinkState::Established);
        (Replicas::default(), fx)
    }

    fn add(filter: &str) -> RouteChange {
        RouteChange::Add(filter.into())
    }

    fn remove(filter: &str, added: u64) -> RouteChange {
        RouteChange::Remove { filter: filter.into(), added }
    }

    fn ops(incarnation: Incarnation, first: u64, changes: Vec<RouteChange>) -> RouteOps {
        RouteOps { incarnation, first, changes, since: Vec::new() }
    }

    fn chunk(head: RouteHead, index: u64, last: bool, routes: &[(&str, u64)]) -> RouteChunk {
        let routes = routes.iter().map(|(filter, seq)| ((*filter).to_owned(), *seq)).collect();
        RouteChunk { head, index, last, routes, since: Vec::new() }
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "a transcript shows whatever comes")]
    fn transcript(fx: &mut Effects) -> Vec<String> {
        fx.flush();
        let mut lines = Vec::new();
        while let Some(output) = fx.poll() {
            lines.push(match output {
                Output::Persist { batch, ticket } => {
                    fx.committed(ticket);
                    format!("persist {}", batch.len())
                }
                Output::Send { frame, .. } => match Frame::decode(frame).unwrap().unwrap() {
                    Frame::RouteAck(ack) => {
                        format!("ack {}.{}", ack.head.incarnation, ack.head.seq)
                    }
                    Frame::RouteResync(resync) => {
                        format!("resync {:?}", resync.head.map(|h| h.seq))
                    }
                    Frame::RouteChunkAck(ack) => format!("chunk ack {}", ack.index),
                    other => format!("{other:?}"),
                },
                Output::RemoteRoutes { added, removed, .. } => format!("+{added:?} -{removed:?}"),
                Output::LateRoutes(late) => format!("late {:?}", late.routes),
                Output::RemoteHead { head, .. } => format!("{}.{}", head.incarnation, head.seq),
                other => format!("{other:?}"),
            });
        }
        lines
    }

    fn head(incarnation: Incarnation, seq: u64) -> RouteHead {
        RouteHead { incarnation, seq }
    }

    #[test]
    fn routes_are_late_that_are_new_here_and_old_at_their_origin() {
        let (mut replicas, mut fx) = linked();
        replicas.clocks.tell_time(Millis(9_000));
        replicas.clocks.handle_clock(ORIGIN, (1, 1), 5_000);
        let snapshot = chunk(head(1, 2), 0, true, &[("a", 1), ("now", 2)]);
        let since = vec![1_000, 5_000];
        replicas.handle_chunk(ORIGIN, RouteChunk { since, ..snapshot }, &mut fx).unwrap();
        assert_eq!(
            transcript(&mut fx)[1..3],
            [r#"late [("a", Millis(4990))]"#, r#"+["a", "now"] -[]"#]
        );
        let changes = vec![add("a"), add("gone"), remove("gone", 4), add("b")];
        let since = vec![1_000, 2_000, 3_000];
        replicas.handle_ops(ORIGIN, RouteOps { since, ..ops(1, 3, changes) }, &mut fx).unwrap();
        assert_eq!(transcript(&mut fx)[..2], [r#"late [("b", Millis(6990))]"#, r#"+["b"] -[]"#]);
    }

    #[test]
    fn operations_that_follow_are_applied_and_acknowledged_when_durable() {
        let (mut replicas, mut fx) = linked();
        replicas.restore(ORIGIN, head(1, 2), vec![("a".into(), 1), ("b".into(), 2)], &mut fx);
        assert_eq!(transcript(&mut fx), [r#"+["a", "b"] -[]"#, "1.2"]);
        let changes = vec![add("b"), remove("a", 1), add("c"), remove("c", 4), add("d")];
        replicas.handle_ops(ORIGIN, ops(1, 2, changes), &mut fx).unwrap();
        assert_eq!(transcript(&mut fx), [r#"+["d"] -["a"]"#, "1.6", "persist 3", "ack 1.6"]);
        replicas.handle_ops(ORIGIN, ops(1, 6, vec![add("d")]), &mut fx).unwrap();
        assert_eq!(
            transcript(&mut fx),
            ["1.6", "persist 1", "ack 1.6"],
            "what is known changes nothing"
        );
    }

    #[test]
    fn a_gap_is_asked_for_once_and_closed_by_a_snapshot() {
        let (mut replicas, mut fx) = linked();
        replicas.restore(ORIGIN, head(1, 2), vec![("a".into(), 1)], &mut fx);
        transcript(&mut fx);
        for first in [4, 5] {
            replicas.handle_ops(ORIGIN, ops(1, first, vec![add("x")]), &mut fx).unwrap();
        }
        assert_eq!(transcript(&mut fx), ["resync Some(2)"]);
        replicas.handle_chunk(ORIGIN, chunk(head(2, 9), 0, false, &[("b", 3)]), &mut fx).unwrap();
        assert_eq!(transcript(&mut fx), ["chunk ack 0"], "few new routes wait for the last part");
        replicas.handle_chunk(ORIGIN, chunk(head(2, 9), 1, true, &[("c", 11)]), &mut fx).unwrap();
        assert_eq!(
            transcript(&mut fx),
            ["chunk ack 1", r#"+["b", "c"] -["a"]"#, "2.9", "persist 4", "ack 2.9"]
        );
        // Made while the origin changed: c was removed and added again after the snapshot's head.
        let changes = vec![remove("c", 4), add("c")];
        replicas.handle_ops(ORIGIN, ops(2, 10, changes), &mut fx).unwrap();
        assert_eq!(transcript(&mut fx), ["2.11", "persist 2", "ack 2.11"]);
        assert_eq!(replicas.count(ORIGIN), 2);
    }

    /// Gives a chunk of a snapshot of life 2, of filters that are numbers; how many routes there are then.
    fn give(to: &mut (Replicas, Effects), index: u64, last: bool, numbers: Range<usize>) -> usize {
        let routes = numbers.map(|number| (format!("{number:07}"), 1)).collect();
        let part = RouteChunk { routes, ..chunk(head(2, 9), index, last, &[]) };
        to.0.handle_chunk(ORIGIN, part, &mut to.1).unwrap();
        to.0.count(ORIGIN)
    }

    #[test]
    fn a_large_snapshot_is_applied_as_it_comes_and_takes_nothing_away_before_its_end() {
        const HELD: usize = LATE_ROUTES_MAX;
        let mut node = linked();
        let known = ["0", "0000001", "z"].map(|filter| (filter.into(), 1));
        node.0.restore(ORIGIN, head(1, 3), known.into(), &mut node.1);
        assert_eq!(give(&mut node, 0, false, 0..HELD + 1), 3);
        transcript(&mut node.1);
        assert_eq!(give(&mut node, 1, false, HELD + 1..HELD + 2), 4);
        assert_eq!(transcript(&mut node.1), [r#"+["0065537"] -[]"#, "persist 1", "chunk ack 1"]);
        assert_eq!(node.0.head(ORIGIN), Some(head(1, 3)), "so its origin would begin again");
        assert_eq!(give(&mut node, 2, true, 0..0), HELD + 2);
        assert!(!node.0.wants(ORIGIN, "0") && !node.0.wants(ORIGIN, "z"));
        assert_eq!(node.0.head(ORIGIN), Some(head(2, 9)));
    }

    #[test]
    fn what_a_broken_snapshot_left_goes_with_the_next() {
        let mut node = linked();
        assert_eq!(give(&mut node, 0, false, 0..LATE_ROUTES_MAX + 5), 5);
        node.0.peer_up(ORIGIN);
        assert_eq!(give(&mut node, 0, true, LATE_ROUTES_MAX - 1..LATE_ROUTES_MAX + 1), 2);
    }

    #[test]
    fn security_what_breaks_the_protocol_changes_nothing() {
        let (mut replicas, mut fx) = linked();
        replicas.restore(ORIGIN, head(1, 0), Vec::new(), &mut fx);
        transcript(&mut fx);
        let long = "x".repeat(FILTER_BYTES_MAX + 1);
        let changes = vec![add("fine"), add(&long)];
        assert!(replicas.handle_ops(ORIGIN, ops(1, 1, changes), &mut fx).is_err());
        let stray = chunk(head(1, 1), 3, true, &[]);
        assert!(replicas.handle_chunk(ORIGIN, stray, &mut fx).is_err());
        let absurd = chunk(head(1, u64::MAX), 0, true, &[]);
        assert!(replicas.handle_chunk(ORIGIN, absurd, &mut fx).is_err());
        let unsorted = chunk(head(1, 1), 0, true, &[("b", 1), ("a", 1)]);
        assert!(replicas.handle_chunk(ORIGIN, unsorted, &mut fx).is_err());
        let last = ops(1, u64::MAX, vec![add("a"), add("b")]);
        assert!(replicas.handle_ops(ORIGIN, last, &mut fx).is_ok());
        assert_eq!(transcript(&mut fx), ["resync Some(0)"]);
        assert_eq!(replicas.head(ORIGIN), Some(head(1, 0)));
        assert_eq!(replicas.count(ORIGIN), 0);
    }
}
