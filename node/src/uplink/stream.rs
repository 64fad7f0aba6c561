//! One stream of the outbox on its way to the cloud tier, run by run ([`verge_storage::outbox_runs`]).
//!
//! To the protocol each run is a log of its own. A peer is offered one only when it has all of the
//! one before, so rows keep their order.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use verge_mesh_proto::uplink::{
    EncodedRows, Frame, Outlets, SenderOutput, StreamConfig, StreamKey,
};
use verge_model::{Millis, NodeKey, Now};
use verge_storage::LogBounds;
use verge_storage::outbox_runs::Run;

/// How long after its first row a provisional run may still join the one before. A copy of the disk that is
/// made meanwhile would send those rows again, under the id that it has for them.
const JOIN_WITHIN: Duration = Duration::from_secs(10);

/// The messages of `uplink.select`, or the rows of one sink.
pub(super) struct Stream {
    /// Oldest first, and never empty.
    parts: Vec<Part>,
    /// Set while the last run may join the one before: until when, once it has a row.
    joins_until: Option<Option<Millis>>,
    /// Whether every peer takes the rows, and not only the one that has their sink.
    is_for_all: bool,
    /// The nodes of the cloud tier, and whether each has a link.
    peers: BTreeMap<NodeKey, bool>,
    /// The first row that is not trimmed.
    pub(super) first: u64,
    /// The first row of which there is a copy, for the peers that may have lost rows.
    kept_first: BTreeMap<NodeKey, u64>,
    /// The end of the log as the outlets know it, and as it is.
    pub(super) told: u64,
    pub(super) next: u64,
    /// When the outlets hear of rows that came meanwhile.
    pub(super) tell_at: Option<Millis>,
}

struct Part {
    run: Run,
    outlets: Outlets,
    /// The linked peers that it was offered to.
    offered: BTreeSet<NodeKey>,
}

impl Stream {
    /// `config` names the stream under any log id.
    pub(super) fn new(
        config: &StreamConfig,
        (runs, is_last_provisional): (&[Run], bool),
        LogBounds { first, next }: LogBounds,
        is_for_all: bool,
    ) -> Self {
        let ends = runs.iter().skip(1).map(|run| run.first).chain([next]);
        let parts = runs.iter().zip(ends).map(|(run, end)| {
            let stream = StreamKey { log_id: run.log_id, ..config.stream };
            let config = StreamConfig { stream, ..config.clone() };
            let outlets = Outlets::new(config, run.first.max(first).min(end), end);
            let outlets = if is_for_all { outlets } else { outlets.for_one_peer() };
            Part { run: *run, outlets, offered: BTreeSet::new() }
        });
        Self {
            parts: parts.collect(),
            joins_until: (is_last_provisional && runs.len() > 1).then_some(None),
            is_for_all,
            peers: BTreeMap::new(),
            first,
            kept_first: BTreeMap::new(),
            told: next,
            next,
            tell_at: None,
        }
    }

    pub(super) fn add_peer(&mut self, peer: NodeKey) {
        self.peers.entry(peer).or_default();
        self.outlets().for_each(|outlets| outlets.add_peer(peer));
    }

    pub(super) fn forget_peer(&mut self, peer: NodeKey) {
        self.peers.remove(&peer);
        self.outlets().for_each(|outlets| outlets.forget_peer(peer));
    }

    /// With `kept_first`, the peer is also offered the runs that it has acknowledged, from that row on.
    pub(super) fn handle_link_up(&mut self, peer: NodeKey, kept_first: Option<u64>, now: Now) {
        self.kept_first.remove(&peer);
        if let Some(first) = kept_first {
            self.kept_first.insert(peer, first);
            self.outlets().for_each(|outlets| outlets.restart_peer(peer));
        }
        self.add_peer(peer);
        self.handle_link_down(peer);
        self.peers.insert(peer, true);
        self.offer(now);
    }

    pub(super) fn handle_link_down(&mut self, peer: NodeKey) {
        self.peers.entry(peer).and_modify(|is_linked| *is_linked = false);
        for part in &mut self.parts {
            part.offered.remove(&peer);
            part.outlets.handle_link_down(peer);
        }
    }

    /// A row was appended.
    pub(super) fn handle_appended(&mut self, seq: u64, now: Now) {
        self.next = self.next.max(seq + 1);
        if let Some(until) = &mut self.joins_until {
            until.get_or_insert(now.mono + JOIN_WITHIN);
        }
    }

    /// Takes a peer's frame. `join` stores that the last run has joined the one before, or fails.
    pub(super) fn handle_frame(
        &mut self,
        (from, frame): (NodeKey, &Frame),
        join: impl FnOnce() -> bool,
        now: Now,
    ) {
        let (Frame::Resume { stream, last } | Frame::Ack { stream, last }) = *frame else { return };
        let Some(at) = self.parts.iter().position(|part| part.run.log_id == stream.log_id) else {
            return;
        };
        let is_resume = matches!(frame, Frame::Resume { .. });
        if is_resume
            && at + 2 == self.parts.len()
            && let Some(until) = self.joins_until.take()
        {
            // A second cloud tier may have rows that this one lacks.
            let is_sole = !self.is_for_all || self.peers.len() == 1;
            if last >= self.parts[at + 1].run.first {
                tracing::warn!(
                    "the data directory is an older copy; new outbox rows get a new log id"
                );
            } else if is_sole && until.is_none_or(|until| now.mono <= until) && join() {
                self.parts.pop();
                self.parts[at].outlets.handle_bounds(1, self.told);
            }
        }
        // Beyond its end, the numbers of a run are those that the original of this disk gave.
        let last = self.end_of(at).map_or(last, |end| last.min(end - 1));
        let frame =
            if is_resume { Frame::Resume { stream, last } } else { Frame::Ack { stream, last } };
        self.parts[at].outlets.handle_frame(from, &frame, now);
        self.offer(now);
    }

    /// `run` is the first row of the run that was read.
    pub(super) fn handle_rows(
        &mut self,
        (peer, run, from): (NodeKey, u64, u64),
        rows: Option<EncodedRows>,
        now: Now,
    ) {
        if let Some(part) = self.parts.iter_mut().rfind(|part| part.run.first == run) {
            part.outlets.handle_rows(peer, from, rows, now);
        }
    }

    /// Rows for a peer have not left this node yet.
    pub(super) fn note_unsent(&mut self, peer: NodeKey, now: Now) {
        self.outlets().for_each(|outlets| outlets.note_unsent(peer, now));
    }

    /// Tells the outlets of the rows that have come.
    pub(super) fn tell(&mut self) {
        self.tell_at = None;
        if let Some(part) = self.parts.last_mut().filter(|_| self.told < self.next) {
            self.told = self.next;
            // The outlets know how far they trimmed.
            part.outlets.handle_bounds(1, self.next);
        }
    }

    pub(super) fn handle_timeout(&mut self, now: Now) {
        if self.tell_at.is_some_and(|due| due <= now.mono) {
            self.tell();
        }
        let due = self.outlets().filter(|it| it.poll_timeout().is_some_and(|due| due <= now.mono));
        due.for_each(|outlets| outlets.handle_timeout(now));
    }

    pub(super) fn poll_timeout(&self) -> Option<Millis> {
        self.parts.iter().filter_map(|part| part.outlets.poll_timeout()).chain(self.tell_at).min()
    }

    /// The next output, and the rows of its run.
    pub(super) fn poll_output(&mut self) -> Option<(SenderOutput, Range<u64>)> {
        let mut parts = self.parts.iter_mut().enumerate();
        let (at, output) = parts.find_map(|(at, part)| Some((at, part.outlets.poll_output()?)))?;
        if let SenderOutput::Trim { upto } = output {
            self.first = self.first.max(upto + 1);
        }
        Some((output, self.parts[at].run.first..self.end_of(at).unwrap_or(u64::MAX)))
    }

    /// Offers each linked peer the first run that it lacks, and stops offering it those before.
    fn offer(&mut self, now: Now) {
        let last = self.parts.len() - 1 - usize::from(self.joins_until.is_some());
        for peer in self.peers.iter().filter(|(_, is_linked)| **is_linked).map(|(peer, _)| *peer) {
            let first = self.kept_first.get(&peer).map_or(self.first, |kept| self.first.min(*kept));
            let lacks = |at: &usize| {
                let (part, end) = (&self.parts[*at], self.parts[at + 1].run.first);
                let acked = part
                    .outlets
                    .senders()
                    .find(|(it, _)| *it == peer)
                    .map_or(0, |(_, it)| it.acked());
                (acked + 1).max(first).max(part.run.first) < end
            };
            let due = (0..last).find(lacks).unwrap_or(last);
            if self.parts[due].offered.insert(peer) {
                self.parts[..due].iter_mut().for_each(|part| part.outlets.handle_link_down(peer));
                self.parts[due].outlets.handle_link_up(peer, now);
            }
        }
    }

    fn end_of(&self, at: usize) -> Option<u64> {
        self.parts.get(at + 1).map(|part| part.run.first)
    }

    fn outlets(&mut self) -> impl Iterator<Item = &mut Outlets> {
        self.parts.iter_mut().map(|part| &mut part.outlets)
    }
}
