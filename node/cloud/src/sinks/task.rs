//! The uplink protocol of one sink: feeds its frames to a receiver, and commits what that holds.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::sync::{mpsc, watch};
use tokio::time::{sleep, sleep_until};
use verge_broker_types::row_marks::micros;
use verge_config::dataflow::SinkSection;
use verge_lake::commit::unpack;
use verge_mesh_proto::uplink::rewind::{Extent, Wish, tail_of, with_tail};
use verge_mesh_proto::uplink::{
    Commit, Frame, Receiver, ReceiverConfig, ReceiverOutput, SINK_PREFIX, STREAMS_MAX, StreamKey,
};
use verge_model::{Millis, NodeKey};
use verge_runtime::clock::Clock;

use super::inbox::Frames;
use super::order::Order;
use super::peer_time::PeerTime;
use super::writer::{Offered, Unstored, Writer};
use super::{Addressed, Gaps, SinkView};
use crate::leases::Gate;
use crate::replay::Request;

/// An order that is so many microseconds in the future is from a wrong clock.
const ORDER_LEAD_MAX: u64 = 120_000_000;

/// How often a sink that has failed is tried, while it has nothing to commit.
const PROBE_EVERY: Duration = Duration::from_secs(5);

/// How often the store is asked whether it still has what it was given.
const VERIFY_EVERY: Duration = Duration::from_secs(10);

/// How long a store that has gone backwards is left alone, in case its restore is still running.
const RESTORE_PAUSE: Duration = Duration::from_secs(2);

/// What a task listens to. It outlives a task that panics.
pub(super) struct Inputs {
    pub(super) frames: Frames,
    pub(super) replays: mpsc::Receiver<Request>,
    pub(super) gate: Gate,
}

pub(super) struct Task {
    receiver: Receiver,
    /// What a new receiver is made of.
    settings: (ReceiverConfig, String),
    writer: Writer,
    answers: mpsc::Sender<Addressed>,
    view: watch::Sender<SinkView>,
    clock: Clock,
    peer_time: PeerTime,
    order: Order,
    gaps: Gaps,
    verify_at: Millis,
    /// The logs that were offered and whose progress is not known.
    offered: BTreeMap<StreamKey, Offered>,
    /// The logs whose progress the store keeps.
    kept: BTreeSet<StreamKey>,
    /// The next commit of a backlog.
    due: Option<Commit>,
}

impl Task {
    pub(super) fn new(
        section: &SinkSection,
        writer: Writer,
        answers: mpsc::Sender<Addressed>,
        (view, gaps): (watch::Sender<SinkView>, Gaps),
        (clock, peer_time): (Clock, PeerTime),
    ) -> Self {
        let config = ReceiverConfig {
            commit_interval: section.linger.0.0,
            commit_rows_max: section.batch_rows_max as u64,
            ..ReceiverConfig::default()
        };
        let settings = (config, format!("{SINK_PREFIX}{}", section.name));
        let receiver = Receiver::of_sink(settings.0, settings.1.clone());
        Self {
            receiver,
            settings,
            writer,
            answers,
            view,
            clock,
            peer_time,
            order: Order::new(section.order_wait.0.0),
            gaps,
            verify_at: Millis(0),
            offered: BTreeMap::new(),
            kept: BTreeSet::new(),
            due: None,
        }
    }

    /// Without the lease it answers no node, since one acknowledgement is enough for a sink's rows.
    pub(super) async fn run(mut self, Inputs { frames, replays, gate }: &mut Inputs) {
        self.writer.probe().await;
        self.begin(gate);
        loop {
            self.perform(frames, gate).await;
            if self.verify_at <= self.clock.now().mono {
                self.verify_at = self.clock.now().mono + VERIFY_EVERY;
                self.writer.verify().await;
                // A store that has just gone backwards is left alone at first.
                if gate.is_open() && !self.writer.has_gone_back() {
                    self.writer.verify_replays().await;
                }
            }
            if self.writer.take_gone_back() {
                self.start_over(gate).await;
                continue;
            }
            gate.note_health(self.view.borrow().error.is_none());
            let due = self.receiver.poll_timeout();
            let needs_probe = due.is_none() && self.view.borrow().error.is_some();
            let wake = self.clock.instant_of(due.unwrap_or(self.clock.now().mono + PROBE_EVERY));
            tokio::select! {
                biased;
                () = gate.changed() => self.begin(gate),
                Some((letters, answer)) = replays.recv() => if gate.is_open() {
                    drop(answer.send(self.writer.replay(&letters).await));
                },
                () = std::future::ready(()), if self.due.is_some() => {}
                frame = frames.recv() => match frame {
                    Some(frame) => self.take(frame, gate),
                    None => return,
                },
                () = sleep_until(wake.into()), if due.is_some() => {}
                () = sleep_until(self.clock.instant_of(self.verify_at).into()), if !needs_probe => {}
                () = sleep_until(wake.into()), if needs_probe => self.writer.probe().await,
            }
            self.take_all(frames, gate);
            self.receiver.handle_timeout(self.clock.now());
        }
    }

    /// Forgets what another process may have changed, and takes up what nodes have offered.
    fn begin(&mut self, gate: &mut Gate) {
        self.forget();
        gate.offers().into_iter().for_each(|frame| self.take(frame, gate));
    }

    /// The store has gone backwards. Nodes that keep rows offer all their logs again.
    async fn start_over(&mut self, gate: &mut Gate) {
        sleep(RESTORE_PAUSE).await;
        self.forget();
        self.writer.probe().await;
        for (node, offer) in gate.offers() {
            match (Frame::decode(&offer), tail_of::<Extent>(&offer)) {
                (Ok(Frame::Offer { stream, .. }), Some(_)) => {
                    let frame =
                        with_tail(&Frame::Resume { stream, last: 0 }.encode(), &Wish::NewOffer);
                    drop(self.answers.send((node, frame)).await);
                }
                (Ok(_) | Err(_), _) => self.take((node, offer), gate),
            }
        }
    }

    fn forget(&mut self) {
        self.receiver = Receiver::of_sink(self.settings.0, self.settings.1.clone());
        (self.offered, self.kept, self.due) = <_>::default();
        self.order.restart_waits();
        self.writer.begin();
    }

    fn take(&mut self, (from, bytes): Addressed, gate: &mut Gate) {
        let offer = gate.note(from, &bytes);
        if !gate.is_open() {
            return;
        }
        if let Some(Frame::Offer { stream, first, next, .. }) = offer
            && self.offered.len() < STREAMS_MAX
        {
            self.offered.insert(stream, Offered { first, next, extent: tail_of(&bytes) });
        }
        self.receiver.handle_frame(from, &bytes, self.clock.now());
    }

    fn take_all(&mut self, frames: &mut Frames, gate: &mut Gate) {
        frames.drain().for_each(|frame| self.take(frame, gate));
    }

    /// Returns with the second commit that is due, so that a backlog delays no replay and no change of the lease.
    async fn perform(&mut self, frames: &mut Frames, gate: &mut Gate) {
        let mut has_committed = false;
        let mut is_down = false;
        while let Some(output) =
            self.receiver.poll_output().or_else(|| self.due.take().map(ReceiverOutput::Commit))
        {
            match output {
                // The receiver is gone only when the process ends.
                ReceiverOutput::Send { peer, frame } => {
                    let frame = match Frame::decode(&frame) {
                        Ok(Frame::Resume { stream, .. }) if self.kept.contains(&stream) => {
                            with_tail(&frame, &Wish::AllRows)
                        }
                        Ok(_) | Err(_) => frame,
                    };
                    drop(self.answers.send((peer, frame)).await)
                }
                ReceiverOutput::Load { stream, origin_id, .. } => {
                    // A batch that was on its way does not say what its node has. The node offers the log again.
                    let offered = self.offered.get(&stream).copied().filter(|_| !is_down);
                    let last = match offered {
                        Some(offered) => {
                            self.writer.resume_point(&origin_id, stream, offered).await
                        }
                        None => None,
                    };
                    is_down |= offered.is_some() && last.is_none();
                    if self.kept.len() < STREAMS_MAX
                        && self.writer.keeps_progress(&origin_id, stream)
                    {
                        self.kept.insert(stream);
                    }
                    match last {
                        Some(last) => self.receiver.handle_loaded(stream, last),
                        None => self.receiver.handle_load_failed(stream),
                    }
                }
                ReceiverOutput::Commit(commit) if has_committed => {
                    self.due = Some(commit);
                    break;
                }
                ReceiverOutput::Commit(commit) => {
                    has_committed = true;
                    self.commit(commit, frames, gate).await;
                }
                ReceiverOutput::Refused { from, reason } => {
                    tracing::warn!(node = %from, reason, "uplink frame refused");
                }
            }
        }
        let mut lag = 0;
        for stream in self.receiver.streams() {
            self.offered.remove(&stream.stream);
            lag += stream.lag();
        }
        lag = self
            .offered
            .values()
            .fold(lag, |lag, it| lag.saturating_add(it.next.saturating_sub(it.first)));
        self.view.send_modify(|view| view.lag = lag);
    }

    async fn commit(&mut self, Commit { id, parts }: Commit, frames: &mut Frames, gate: &mut Gate) {
        let readable = parts.iter().filter_map(|part| {
            let origin = &part.origin_id;
            unpack(part)
                .inspect_err(
                    |error| tracing::error!(%origin, %error, "uplink batch cannot be read"),
                )
                .ok()
        });
        let group: Vec<_> = readable.collect();
        let mut stored = BTreeMap::<_, u64>::new();
        for it in self.receiver.streams() {
            let last = stored.entry(it.stream.origin).or_default();
            *last = it.watermark.unwrap_or(0).max(*last);
        }
        let mut merged = self.order.merge(&group, stored, self.clock.now().mono);
        // An upsert would not replace such a row until its time has come.
        let now = micros(self.peer_time.latest(self.clock.now()));
        let are_ahead = merged.rows.iter_mut().filter(|it| it.order > now + ORDER_LEAD_MAX);
        are_ahead.for_each(|it| it.order = now);
        let marks =
            Vec::from_iter(group.iter().map(|it| it.stream).zip(merged.ends.iter().copied()));
        let is_whole = group.iter().zip(&merged.ends).all(|(it, end)| it.last == *end);
        let has_work = group.iter().zip(&merged.ends).any(|(it, end)| it.after < *end);
        let outcome = if has_work { self.writer.commit(&group, &merged).await } else { Ok(()) };
        match (&outcome, merged.given_up.first()) {
            (Err(_), _) => self.order.restart_waits(),
            (Ok(()), Some(after)) => self.note_order_given_up(after.node, merged.given_up.len()),
            (Ok(()), None) => {}
        }
        // First, so that the next commit has all that came meanwhile.
        self.take_all(frames, gate);
        match outcome {
            Ok(()) if is_whole => self.receiver.handle_committed(id, &marks, self.clock.now()),
            Ok(()) => self.receiver.handle_commit_waiting(id, &marks, self.clock.now()),
            Err(Unstored::Undecided(marks)) => {
                self.receiver.handle_commit_undecided(id, &marks, self.clock.now())
            }
            Err(Unstored::Outage) => self.receiver.handle_commit_failed(id, self.clock.now()),
        }
    }

    /// It logs ever fewer of them.
    fn note_order_given_up(&self, node: NodeKey, moves: usize) {
        let before = self.gaps.counts().order_given_up;
        self.gaps.note_order_given_up(moves);
        if before.leading_zeros() != (before + moves as u64).leading_zeros() {
            let sink = &self.view.borrow().name;
            tracing::warn!(sink, %node, "rows are written before earlier ones of a node that is behind");
        }
    }
}
