//! The uplink protocol of one sink: feeds its frames to a receiver, and commits what that holds.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::sync::{mpsc, watch};
use tokio::time::sleep_until;
use verge_config::dataflow::SinkSection;
use verge_lake::commit::unpack;
use verge_mesh_proto::uplink::{
    Commit, Frame, Receiver, ReceiverConfig, ReceiverOutput, SINK_PREFIX, STREAMS_MAX, StreamKey,
};
use verge_runtime::clock::Clock;

use super::inbox::Frames;
use super::writer::{Unstored, Writer};
use super::{Addressed, SinkView};
use crate::leases::Gate;
use crate::replay::Request;

/// How often a sink that has failed is tried, while it has nothing to commit.
const PROBE_EVERY: Duration = Duration::from_secs(5);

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
    /// The first and the next row of each log that was offered and whose progress is not known.
    offered: BTreeMap<StreamKey, (u64, u64)>,
    /// The next commit of a backlog.
    due: Option<Commit>,
}

impl Task {
    pub(super) fn new(
        section: &SinkSection,
        writer: Writer,
        answers: mpsc::Sender<Addressed>,
        view: watch::Sender<SinkView>,
        clock: Clock,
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
            offered: BTreeMap::new(),
            due: None,
        }
    }

    /// Without the lease it answers no node, since one acknowledgement is enough for a sink's rows.
    pub(super) async fn run(mut self, Inputs { frames, replays, gate }: &mut Inputs) {
        self.writer.probe().await;
        self.begin(gate);
        loop {
            self.perform(frames, gate).await;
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
                () = sleep_until(wake.into()), if needs_probe => self.writer.probe().await,
            }
            self.take_all(frames, gate);
            self.receiver.handle_timeout(self.clock.now());
        }
    }

    /// Forgets what another process may have changed, and takes up what nodes have offered.
    fn begin(&mut self, gate: &mut Gate) {
        self.receiver = Receiver::of_sink(self.settings.0, self.settings.1.clone());
        self.offered.clear();
        self.due = None;
        self.writer.reset();
        gate.offers().into_iter().for_each(|frame| self.take(frame, gate));
    }

    fn take(&mut self, (from, bytes): Addressed, gate: &mut Gate) {
        let offer = gate.note(from, &bytes);
        if !gate.is_open() {
            return;
        }
        if let Some(Frame::Offer { stream, first, next, .. }) = offer
            && self.offered.len() < STREAMS_MAX
        {
            self.offered.insert(stream, (first, next));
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
                    drop(self.answers.send((peer, frame)).await)
                }
                ReceiverOutput::Load { stream, origin_id, .. } => {
                    let last = if is_down {
                        None
                    } else {
                        self.writer.resume_point(&origin_id, stream).await
                    };
                    is_down = last.is_none();
                    // What the node no longer has was acknowledged earlier, or dropped.
                    let trimmed =
                        self.offered.get(&stream).map_or(0, |(first, _)| first.saturating_sub(1));
                    match last {
                        Some(last) => self.receiver.handle_loaded(stream, last.max(trimmed)),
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
            .fold(lag, |lag, (first, next)| lag.saturating_add(next.saturating_sub(*first)));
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
        let marks: Vec<_> = group.iter().map(|stream| (stream.stream, stream.last)).collect();
        let outcome = self.writer.commit(&group).await;
        // First, so that the next commit has all that came meanwhile.
        self.take_all(frames, gate);
        match outcome {
            Ok(()) => self.receiver.handle_committed(id, &marks, self.clock.now()),
            Err(Unstored::Undecided(marks)) => {
                self.receiver.handle_commit_undecided(id, &marks, self.clock.now())
            }
            Err(Unstored::Outage) => self.receiver.handle_commit_failed(id, self.clock.now()),
        }
    }
}
