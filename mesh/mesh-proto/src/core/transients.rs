//! Sends QoS 0 messages, and holds them while a link ends for a [change](super::change).
//!
//! ```text
//! unit                                   peer
//!   |--Pause, on each lane--------------->| holds what it has for that lane
//!   |<--Paused----------------------------|
//!   | closes its links, and links again   | sends what it has held
//! ```
//!
//! Each of the two frames follows the last message of its lane, so none is on its way when the links close.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use verge_model::{Class, Millis, NodeKey};

use super::MeshCore;
use crate::limits::{CHANGE_ANNOUNCED_FOR, FRAME_BYTES_MAX, TRANSIENTS_HELD_BYTES_MAX};
use crate::output::{Lane, LinkKind};
use crate::wire::{Frame, TopologyFrame};

/// How long a unit waits for the answers. A lane that is slower drops QoS 0 anyway.
const PAUSED_WITHIN: Duration = Duration::from_secs(2);

/// How often held messages are looked at, if no input does it.
const REVIEW_EVERY: Duration = Duration::from_millis(250);

/// A lane to a node or region.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Route {
    to: NodeKey,
    lane: Lane,
}

#[derive(Debug)]
struct Queue {
    /// Counts the queues as they begin.
    number: u64,
    records: VecDeque<Bytes>,
}

/// This unit's request to its peers.
#[derive(Debug)]
struct Request {
    round: u64,
    unanswered: BTreeSet<Route>,
    until: Millis,
}

#[derive(Debug, Default)]
pub(super) struct Transients {
    /// The lanes whose peers are about to close them, and until when that counts.
    paused: BTreeMap<Route, Millis>,
    held: BTreeMap<Route, Queue>,
    held_bytes: usize,
    queues_begun: u64,
    reviewed: Millis,
    request: Option<Request>,
    /// The held messages that were given up, by lane.
    dropped: Option<[usize; Lane::ALL.len()]>,
}

impl Transients {
    pub(super) fn link_down(&mut self, peer: NodeKey, kind: LinkKind) {
        for lane in Lane::ALL.into_iter().filter(|lane| lane.link() == kind) {
            let route = Route { to: peer, lane };
            self.paused.remove(&route);
            self.request.iter_mut().for_each(|request| _ = request.unanswered.remove(&route));
        }
    }

    pub(super) fn poll_timeout(&self) -> Option<Millis> {
        (!self.held.is_empty()).then(|| self.reviewed + REVIEW_EVERY)
    }

    /// Whether a change need not wait for held messages. Those that come after its request outlast it.
    pub(super) fn is_emptied(&self) -> bool {
        self.held.is_empty() || self.request.is_some()
    }

    pub(super) fn end_request(&mut self) {
        self.request = None;
    }

    /// A mark behind all messages that are held now.
    pub(super) fn mark(&self) -> u64 {
        self.queues_begun
    }

    /// Whether those have gone, but for the messages to `unit`.
    pub(super) fn has_passed(&self, mark: u64, unit: NodeKey) -> bool {
        self.held.iter().all(|(route, queue)| queue.number > mark || route.to == unit)
    }

    pub(super) fn note_paused(&mut self, peer: NodeKey, lane: Lane, round: u64) {
        if let Some(request) = self.request.as_mut().filter(|request| request.round == round) {
            request.unanswered.remove(&Route { to: peer, lane });
        }
    }

    fn pause(&mut self, route: Route, now: Millis) {
        self.paused.retain(|_, until| now < *until);
        self.paused.insert(route, now + CHANGE_ANNOUNCED_FOR);
    }

    fn is_paused(&self, route: Route, now: Millis) -> bool {
        self.paused.get(&route).is_some_and(|until| now < *until)
    }

    fn hold(&mut self, route: Route, record: Bytes, now: Millis) -> bool {
        if self.held_bytes + record.len() > TRANSIENTS_HELD_BYTES_MAX {
            return false;
        }
        if self.held.is_empty() {
            self.reviewed = now;
        }
        self.held_bytes += record.len();
        let queue = self.held.entry(route).or_insert_with(|| {
            self.queues_begun += 1;
            Queue { number: self.queues_begun, records: VecDeque::new() }
        });
        queue.records.push_back(record);
        true
    }

    fn take(&mut self, route: Route) -> VecDeque<Bytes> {
        let records = self.held.remove(&route).map(|queue| queue.records).unwrap_or_default();
        self.held_bytes -= records.iter().map(Bytes::len).sum::<usize>();
        records
    }
}

/// What can be done with a message now.
enum Step {
    SendTo(NodeKey),
    Hold,
    Drop,
}

impl MeshCore {
    /// Sends a message that no log holds, on the lane of its class; false if no link leads there.
    pub fn send_transient(&mut self, to: NodeKey, class: Class, record: Bytes) -> bool {
        if record.len() >= FRAME_BYTES_MAX {
            return false;
        }
        if self.withholds_transient(to, &record) {
            return true;
        }
        let route = Route { to, lane: Lane::of(class) };
        let is_behind = self.leaves.iter().any(|it| it.transients.held.contains_key(&route));
        match if is_behind { Step::Hold } else { self.step_on(route) } {
            Step::SendTo(next) => self.fx.send(next, route.lane, &Frame::Transient(record)),
            Step::Hold => (self.leaves.as_mut())
                .is_some_and(|leaves| leaves.transients.hold(route, record, leaves.now.mono)),
            Step::Drop => false,
        }
    }

    /// How many held messages of each of [`Lane::ALL`] were given up since the last call.
    #[inline]
    pub fn take_dropped_transients(&mut self) -> Option<[usize; Lane::ALL.len()]> {
        self.leaves.as_mut()?.transients.dropped.take()
    }

    /// Whether no QoS 0 message is on its way between this unit and a peer that answers. The first call asks them.
    pub fn are_peers_paused(&mut self, now: Millis) -> bool {
        if self.leaves.iter().any(|leaves| leaves.transients.request.is_none()) {
            self.ask_to_pause(now);
        }
        let request = self.leaves.as_ref().and_then(|leaves| leaves.transients.request.as_ref());
        request.is_none_or(|request| {
            request.until <= now || !request.unanswered.iter().any(|route| self.answers(route.to))
        })
    }

    fn ask_to_pause(&mut self, now: Millis) {
        let Some(round) = self.leaves.as_ref().map(|leaves| leaves.change.round()) else { return };
        let routes = |lane: Lane| self.fx.peers(lane.link()).map(move |to| Route { to, lane });
        let unanswered = BTreeSet::from_iter(Lane::ALL.into_iter().flat_map(routes));
        for route in &unanswered {
            self.fx.send(route.to, route.lane, &Frame::Topology(TopologyFrame::Pause(round)));
        }
        if let Some(leaves) = &mut self.leaves {
            unanswered.iter().for_each(|route| leaves.transients.pause(*route, now));
            let until = now + PAUSED_WITHIN;
            leaves.transients.request = Some(Request { round, unanswered, until });
        }
    }

    pub(super) fn take_pause(&mut self, unit: NodeKey, lane: Lane, round: u64, now: Millis) {
        if let Some(leaves) = &mut self.leaves {
            leaves.change.note_announced(unit, now);
            leaves.transients.pause(Route { to: unit, lane }, now);
        }
        self.fx.send(unit, lane, &Frame::Topology(TopologyFrame::Paused(round)));
    }

    /// Sends the held messages whose links are back, and gives up those whose links are overdue.
    #[inline]
    pub(super) fn release_transients(&mut self) {
        let Some(leaves) = self.leaves.as_mut().filter(|it| !it.transients.held.is_empty()) else {
            return;
        };
        leaves.transients.reviewed = leaves.now.mono;
        for route in Vec::from_iter(leaves.transients.held.keys().copied()) {
            let step = self.step_on(route);
            let Some(transients) = self.leaves.as_mut().map(|it| &mut it.transients) else {
                return;
            };
            match step {
                Step::SendTo(next) => {
                    for record in transients.take(route) {
                        self.fx.send(next, route.lane, &Frame::Transient(record));
                    }
                }
                Step::Hold => {}
                Step::Drop => {
                    let count = transients.take(route).len();
                    transients.dropped.get_or_insert_default()[route.lane as usize] += count;
                }
            }
        }
    }

    fn step_on(&self, Route { to, lane }: Route) -> Step {
        let is_region = self.regions.is_region(to);
        let next = if is_region { self.regions.ways().at_once(to) } else { Some(to) };
        let linked = next.filter(|next| self.fx.established(*next, lane.link()));
        let Some(leaves) = &self.leaves else { return linked.map_or(Step::Drop, Step::SendTo) };
        let now = leaves.now.mono;
        match linked {
            Some(to) if leaves.transients.is_paused(Route { to, lane }, now) => Step::Hold,
            Some(next) if self.awaits_direct_link(next, lane.link(), now) => Step::Hold,
            Some(next) => Step::SendTo(next),
            None if self.is_away_for_change(next.unwrap_or(to), now) => Step::Hold,
            None => Step::Drop,
        }
    }

    /// After a change a relayed link may come up first. The direct one would replace it, with all that is on its way.
    fn awaits_direct_link(&self, peer: NodeKey, kind: LinkKind, now: Millis) -> bool {
        self.fx.is_relayed(peer, kind)
            && self.is_away_for_change(peer, now)
            && !self.wants_change()
            && !(self.own.dials_only && self.info(peer).is_some_and(|info| info.dials_only))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: Route = Route { to: NodeKey(1), lane: Lane::Safety };
    const B: Route = Route { to: NodeKey(2), lane: Lane::Telemetry };

    #[test]
    fn a_pause_ends_with_its_link_or_its_time() {
        let mut transients = Transients::default();
        [A, B].into_iter().for_each(|route| transients.pause(route, Millis(0)));
        transients.link_down(A.to, LinkKind::Fast);
        transients.link_down(B.to, LinkKind::Fast);
        assert!(!transients.is_paused(A, Millis(1)) && transients.is_paused(B, Millis(1)));
        assert!(!transients.is_paused(B, Millis(0) + CHANGE_ANNOUNCED_FOR));
    }

    #[test]
    fn held_messages_are_bounded_and_keep_their_order() {
        let mut transients = Transients::default();
        let half = Bytes::from(vec![0; TRANSIENTS_HELD_BYTES_MAX / 2]);
        assert!(
            transients.hold(A, half.clone(), Millis(0))
                && transients.hold(A, "x".into(), Millis(0))
        );
        assert!(!transients.hold(B, half.clone(), Millis(0)));
        assert_eq!(transients.take(A), [half.clone(), "x".into()]);
        assert_eq!(transients.poll_timeout(), None);
        assert!(transients.hold(B, half, Millis(0)));
    }

    #[test]
    fn a_mark_waits_only_for_earlier_messages_to_other_nodes() {
        let mut transients = Transients::default();
        transients.hold(A, "x".into(), Millis(0));
        let mark = transients.mark();
        transients.hold(B, "y".into(), Millis(0));
        assert!(transients.has_passed(mark, A.to) && !transients.has_passed(mark, B.to));
        transients.take(A);
        assert!(transients.has_passed(mark, NodeKey(3)));
    }
}
