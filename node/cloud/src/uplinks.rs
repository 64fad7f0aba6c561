//! The task between the mesh and the sink: feeds uplink frames to the receiver and executes its
//! outputs.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::OptionFuture;
use tokio::sync::{mpsc, watch};
use tokio::time::{MissedTickBehavior, interval, sleep_until, timeout};
use verge_config::sections::LakeSection;
use verge_lake::commit::{Answer, Request, SinkHandle};
use verge_lake::tables::Tables;
use verge_mesh_proto::uplink::credit::{Credits, Received};
use verge_mesh_proto::uplink::{
    DEFAULT_STREAM_NAME, Frame, OFFER_RETRY, Receiver, ReceiverConfig, ReceiverOutput, StreamKey,
    StreamStatus, is_stream_name,
};
use verge_mesh_proto::{LinkKind, Output};
use verge_model::{Incarnation, Millis, NodeKey};
use verge_runtime::clock::{Clock, instant};
use verge_service::admin::remote::Inbox;
use verge_service::mesh::uplink_packing::Unpacker;

use crate::acks::Acks;
use crate::leases::{self, Gate, Held};
use crate::member::{Member, MemberError, MemberEvent};
use crate::refill::{self, Gap, Refill};
use crate::sinks::Sinks;
use crate::status::{NodeView, Status};

/// How often the snapshot for the admin API is renewed.
const STATUS_PERIOD: Duration = Duration::from_millis(250);

/// Why the task ended before it was told to.
#[derive(Debug, thiserror::Error)]
pub enum UplinksError {
    /// The mesh.
    #[error(transparent)]
    Member(#[from] MemberError),
    /// The sink's task is gone, by a panic.
    #[error("the sink's task ended")]
    SinkEnded,
    /// The data directory is older than what peers know of this node.
    #[error(
        "peers know incarnation {0} of this node and its data directory does not: give it another \
         node.id, or bring the directory back"
    )]
    DiskBehind(Incarnation),
}

/// What the task owns.
pub struct Uplinks {
    member: Member,
    receiver: Receiver,
    unpackers: BTreeMap<NodeKey, Unpacker>,
    acks: Acks,
    credits: Credits,
    refill: Refill,
    sink: SinkHandle,
    clock: Clock,
    node: NodeView,
    status: watch::Sender<Status>,
    /// Whether frames are taken.
    open: bool,
    /// The settings after the last reload.
    settings: Option<watch::Receiver<LakeSection>>,
    /// Logs whose watermark could not be read, by node and stream. The receiver forgets them until
    /// they are offered again, but their lag must stay visible.
    unloaded: BTreeMap<(NodeKey, u16), StreamStatus>,
    /// They take the frames of rules' streams.
    sinks: Option<Sinks>,
    /// The lease of the lake.
    gate: Gate,
    /// The tables, and when a standby loads `messages` again.
    followed: Option<(Arc<Tables>, Millis)>,
    /// Takes the admin requests of other nodes, and gives the responses.
    admin: Option<(Inbox, mpsc::Receiver<(NodeKey, Bytes)>)>,
}

impl Uplinks {
    /// The task's parts; `status` is renewed while it runs.
    #[must_use]
    pub fn new(
        member: Member,
        config: ReceiverConfig,
        sink: SinkHandle,
        clock: Clock,
        node: NodeView,
        status: watch::Sender<Status>,
    ) -> Self {
        let receiver = Receiver::new(config);
        let this = Self {
            member,
            receiver,
            unpackers: BTreeMap::new(),
            acks: Acks::default(),
            credits: Credits::default(),
            refill: Refill::default(),
            sink,
            clock,
            node,
            status,
            open: true,
            settings: None,
            unloaded: BTreeMap::new(),
            sinks: None,
            gate: Held::default().gate(leases::LAKE),
            followed: None,
            admin: None,
        };
        this.publish();
        this
    }

    /// Takes the commit interval and size from `settings` whenever they change.
    pub(crate) fn following(self, settings: watch::Receiver<LakeSection>) -> Self {
        Self { settings: Some(settings), ..self }
    }

    pub(crate) fn leased(self, gate: Gate, tables: Arc<Tables>) -> Self {
        Self { gate, followed: Some((tables, Millis(0))), ..self }
    }

    pub(crate) fn with_sinks(self, sinks: Sinks) -> Self {
        Self { sinks: Some(sinks), ..self }
    }

    pub(crate) fn with_admin(
        self,
        inbox: Inbox,
        responses: mpsc::Receiver<(NodeKey, Bytes)>,
    ) -> Self {
        Self { admin: Some((inbox, responses)), ..self }
    }

    /// The snapshots.
    #[must_use]
    pub(crate) fn status_reader(&self) -> watch::Receiver<Status> {
        self.status.subscribe()
    }

    /// Runs until `stop` is true; then takes no more batches, commits and acknowledges what is held,
    /// within `drain`, and leaves the mesh.
    ///
    /// # Errors
    /// Something failed that only a restart mends.
    pub async fn run(
        mut self,
        mut stop: watch::Receiver<bool>,
        drain: Duration,
    ) -> Result<(), UplinksError> {
        let mut ticks = interval(STATUS_PERIOD);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                // The sender is gone only when the process ends.
                _ = stop.wait_for(|stop| *stop) => break,
                _ = ticks.tick() => self.on_tick(),
                turn = self.turn() => turn?,
            }
        }
        self.open = false;
        self.receiver.flush(self.clock.now());
        self.perform();
        let drained = timeout(drain, async {
            while !self.receiver.is_idle() {
                self.turn().await?;
            }
            Ok::<(), UplinksError>(())
        });
        match drained.await {
            Ok(drained) => drained?,
            Err(_) => tracing::warn!("held batches were not committed in time; nodes keep them"),
        }
        self.acks.handle_timeout(Millis(u64::MAX));
        self.perform();
        self.member.leave().await;
        Ok(())
    }

    /// One event and all it causes. Cancelling it between events loses nothing.
    async fn turn(&mut self) -> Result<(), UplinksError> {
        let due = self.receiver.poll_timeout().into_iter().chain(self.acks.poll_timeout()).min();
        let deadline = due.map(|due| self.clock.instant_of(due));
        let timer = async {
            match deadline {
                Some(deadline) => sleep_until(deadline.into()).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            event = self.member.recv() => self.on_event(event?)?,
            answer = self.sink.answers.recv() => {
                self.on_answer(answer.ok_or(UplinksError::SinkEnded)?);
            }
            Some((peer, frame)) = OptionFuture::from(self.sinks.as_mut().map(Sinks::answer)) => {
                self.acks.handle_answer(peer, frame, self.clock.now().mono);
            }
            Some(Some((peer, frame))) = OptionFuture::from(self.admin.as_mut().map(|it| it.1.recv())) => {
                self.member.core_mut().send_admin(peer, frame);
            }
            () = self.gate.changed() => self.begin(),
            () = timer => {
                self.receiver.handle_timeout(self.clock.now());
                self.acks.handle_timeout(self.clock.now().mono);
            }
        }
        self.perform();
        Ok(())
    }

    /// The lease has changed: forgets all watermarks, and takes up what nodes have offered.
    fn begin(&mut self) {
        self.forget_watermarks();
        if !self.gate.is_open() {
            // It stays doubtful for a time, if it has failed as the holder.
            self.gate.note_health(true);
        }
        for (from, offer) in self.gate.offers() {
            self.refill.note_offer(&offer);
            self.receiver.handle_frame(from, &offer, self.clock.now());
        }
    }

    fn forget_watermarks(&mut self) {
        let config = self.settings.as_ref().map(|settings| receiver_config(&settings.borrow()));
        self.receiver = Receiver::new(config.unwrap_or_default());
        (self.unloaded, self.refill) = <_>::default();
    }

    /// The lake was restored under this process. New offers show what it lacks, as after a start.
    fn start_over(&mut self) {
        self.forget_watermarks();
        for (node, offer) in self.gate.offers() {
            if let Ok(Frame::Offer { stream, .. }) = Frame::decode(&offer) {
                self.acks.handle_answer(node, refill::new_offer(stream, 0), self.clock.now().mono);
            }
        }
    }

    fn on_uplink(&mut self, from: NodeKey, bytes: Bytes) {
        let Received { frame, credit } = self.credits.handle_frame(from, bytes);
        if let Some(credit) = credit {
            // Credit ends with its link.
            let _ = self.member.core_mut().send_uplink(from, credit);
        }
        let Some(frame) = frame else { return };
        match self.unpackers.entry(from).or_default().unpack(frame) {
            Ok(frames) => frames.into_iter().for_each(|it| self.on_unpacked(from, it)),
            Err(error) => tracing::warn!(node = %from, %error, "uplink frame skipped"),
        }
    }

    fn on_unpacked(&mut self, from: NodeKey, bytes: Bytes) {
        self.acks.handle_received(from, &bytes);
        if self.open && !self.sinks.as_ref().is_some_and(|sinks| sinks.take(from, &bytes)) {
            let screened = crate::origin_check::screened(self.member.core().grants(), from, bytes);
            self.on_frame(from, &screened);
        }
    }

    /// A standby asks for no rows. It acknowledges those that the table has, so that nodes which wait
    /// for every process can delete them.
    fn on_frame(&mut self, from: NodeKey, bytes: &Bytes) {
        let (offer, now) = (self.gate.note(from, bytes), self.clock.now());
        if self.gate.is_open() {
            if offer.is_some() {
                self.refill.note_offer(bytes);
            }
            self.receiver.handle_frame(from, bytes, now);
        } else if let Some(Frame::Offer { stream, origin_id, name, first, next }) = offer
            && first < next
            && is_stream_name(&name)
        {
            if let Some((tables, due)) = self.followed.as_mut().filter(|(_, due)| *due <= now.mono)
            {
                tables.close(|table| table == DEFAULT_STREAM_NAME);
                *due = now.mono + OFFER_RETRY / 2;
            }
            // The node repeats its offer.
            let _ = self.sink.requests.try_send(Request::Load { stream, origin_id, table: name });
        }
    }

    fn on_tick(&mut self) {
        if let Some(settings) = &self.settings {
            self.receiver.set_config(receiver_config(&settings.borrow()));
        }
        self.publish();
    }

    fn on_event(&mut self, event: MemberEvent) -> Result<(), UplinksError> {
        match event {
            MemberEvent::Core(output) => self.on_output(*output),
            MemberEvent::Unlinked { peer, kind: LinkKind::Bulk } => {
                self.on_link_down(peer.key());
                Ok(())
            }
            // A node that has a new link offers its logs.
            MemberEvent::Linked { .. } | MemberEvent::Unlinked { .. } => Ok(()),
        }
    }

    fn on_link_down(&mut self, node: NodeKey) {
        self.unpackers.remove(&node);
        self.refill.handle_link_down(node);
        self.acks.handle_link_down(node);
        self.credits.handle_link_down(node);
    }

    fn on_output(&mut self, output: Output) -> Result<(), UplinksError> {
        match output {
            Output::Relayed { peer, kind: LinkKind::Bulk, up } => match up {
                true => self.credits.handle_link_up(peer),
                false => self.on_link_down(peer),
            },
            Output::Uplink { from, bytes } => self.on_uplink(from, bytes),
            Output::Admin { from, bytes } => {
                if let Some(((inbox, _), info)) =
                    self.admin.as_ref().zip(self.member.core().info(from))
                {
                    inbox.put(info.node_id.clone(), bytes);
                }
            }
            Output::MemberUp(info) => {
                tracing::info!(node = %info.node_id, role = %info.role, "member up");
            }
            Output::MemberDown(node) => {
                tracing::info!(%node, "member down");
                self.sinks.iter().for_each(|it| it.peer_time.set(node.key(), None));
            }
            Output::DiskBehind { incarnation, .. } => {
                return Err(UplinksError::DiskBehind(incarnation));
            }
            // A node of the cloud tier has no routes, sessions or logs, and is sent none.
            Output::LateRoutes(_)
            | Output::RemoteRoutes { .. }
            | Output::RemoteHead { .. }
            | Output::Relayed { kind: LinkKind::Fast, .. }
            | Output::RegionRoutes { .. }
            | Output::RegionReach { .. }
            | Output::Carry { .. }
            | Output::Service { .. }
            | Output::Forgotten { .. }
            | Output::Barrier
            | Output::Flushed { .. }
            | Output::Forwarded { .. }
            | Output::ReadForward { .. }
            | Output::Transient { .. }
            | Output::Handover { .. }
            | Output::Retained { .. }
            | Output::Trail { .. }
            | Output::WillAsked { .. }
            | Output::PublishWill { .. }
            | Output::WillsPublished(_)
            | Output::Lookup(_)
            | Output::Superseded { .. }
            | Output::TakenOver(_) => {
                tracing::debug!("ignored a mesh output for brokers")
            }
            // Done by the member itself.
            Output::Hello { .. }
            | Output::Send { .. }
            | Output::Datagram { .. }
            | Output::Dial { .. }
            | Output::Close { .. }
            | Output::Refused { .. }
            | Output::JoinUnanswered { .. }
            | Output::Diverged { .. }
            | Output::Persist { .. } => {}
        }
        Ok(())
    }

    fn on_answer(&mut self, answer: Answer) {
        let now = self.clock.now();
        match &answer {
            Answer::Committed { marks, .. } => self.gate.note_health(marks.is_some()),
            Answer::Loaded { last: None, .. } => self.gate.note_health(false),
            // A table that can be read may still refuse writes.
            Answer::Loaded { .. } if self.gate.is_open() => {}
            Answer::WentBack => {}
            Answer::Loaded { .. } => self.gate.note_health(true),
        }
        match answer {
            Answer::Loaded { stream, last: Some(last) } if !self.gate.is_open() => {
                let ack = Frame::Ack { stream, last }.encode();
                let _ = self.member.core_mut().send_uplink(stream.origin, ack);
            }
            Answer::Loaded { stream, last: Some(last) } => self.on_loaded(stream, last),
            Answer::WentBack => self.start_over(),
            Answer::Loaded { stream, last: None } => self.on_load_failed(stream),
            Answer::Committed { id, marks: Some(marks) } => {
                self.receiver.handle_committed(id, &marks, now);
            }
            Answer::Committed { id, marks: None } => self.receiver.handle_commit_failed(id, now),
        }
    }

    fn on_loaded(&mut self, stream: StreamKey, watermark: u64) {
        self.unloaded.remove(&(stream.origin, stream.stream));
        if let Some(Gap { rows, request }) = self.refill.gap(stream, watermark) {
            if rows > 0 {
                tracing::error!(%stream, watermark, rows, "the lake lacks rows that their node has trimmed");
                self.sink.counters.health.handle_gap(rows, instant());
            }
            if let Some(request) = request {
                self.receiver.handle_load_failed(stream);
                return self.acks.handle_answer(stream.origin, request, self.clock.now().mono);
            }
        }
        self.receiver.handle_loaded(stream, watermark);
    }

    fn on_load_failed(&mut self, key: StreamKey) {
        if let Some(status) = self.receiver.streams().find(|status| status.stream == key) {
            self.unloaded.insert((key.origin, key.stream), status);
        }
        self.receiver.handle_load_failed(key);
    }

    /// Does what the receiver decided.
    fn perform(&mut self) {
        while let Some((node, base)) = self.member.core_mut().poll_peer_clock() {
            self.sinks.iter().for_each(|it| it.peer_time.set(node, Some(base)));
        }
        while let Some(output) = self.receiver.poll_output() {
            match output {
                ReceiverOutput::Send { peer, frame } => {
                    self.acks.handle_answer(peer, refill::with_wish(frame), self.clock.now().mono);
                }
                ReceiverOutput::Load { stream, origin_id, name } => {
                    let request = Request::Load { stream, origin_id, table: name };
                    if self.sink.requests.try_send(request).is_err() {
                        self.receiver.handle_load_failed(stream);
                    }
                }
                ReceiverOutput::Commit(commit) => {
                    let id = commit.id;
                    if self.sink.requests.try_send(Request::Commit(commit)).is_err() {
                        self.receiver.handle_commit_failed(id, self.clock.now());
                    }
                }
                ReceiverOutput::Refused { from, reason } => {
                    tracing::warn!(node = %from, reason, "uplink frame refused");
                }
            }
        }
        while let Some((peer, frame)) = self.acks.poll_frame() {
            // Without a link the node offers its log again when there is one.
            let _ = self.member.core_mut().send_uplink(peer, frame);
        }
    }

    fn publish(&self) {
        let mut members: Vec<_> =
            self.member.core().members().into_iter().map(Into::into).collect();
        members.sort_by(|a: &crate::status::MemberView, b| a.node_id.cmp(&b.node_id));
        let streams = self.unloaded.values().cloned().chain(self.receiver.streams());
        let streams: BTreeMap<StreamKey, StreamStatus> =
            streams.map(|status| (status.stream, status)).collect();
        self.status.send_replace(Status {
            node: self.node.clone(),
            members,
            uplinks: streams.into_values().map(Into::into).collect(),
            held_bytes: self.receiver.held_bytes(),
            counters: self.sink.counters.clone(),
        });
    }
}

/// When to commit, according to the `[lake]` settings.
pub(crate) fn receiver_config(section: &LakeSection) -> ReceiverConfig {
    ReceiverConfig {
        commit_interval: section.commit_interval.0.0,
        commit_rows_max: section.commit_rows_max.max(1) as u64,
        ..ReceiverConfig::default()
    }
}
