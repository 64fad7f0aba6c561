//! The node's side of the uplink: sends outbox rows to the cloud tier.
//!
//! [`Outlets`](verge_mesh_proto::uplink::Outlets) holds the protocol logic. This module reads rows, compresses them on a thread that
//! may block, and waits briefly to fill batches when rows arrive slowly.

mod copies;
mod pace;
mod packing;
mod read;
mod stream;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::mpsc;
use verge_broker_core::shared::NodeShared;
use verge_broker_core::topic_policy::UPLINK_STREAM;
use verge_config::sections::UplinkSection;
use verge_mesh_proto::uplink::rewind::{Extent, Wish, tail_of, with_tail};
use verge_mesh_proto::uplink::{
    DEFAULT_STREAM_NAME, EncodedRows, Frame, SINK_PREFIX, SenderOutput, StreamConfig, StreamKey,
};
use verge_model::{Millis, NodeKey, Now};
use verge_storage::outbox_runs::Runs;
use verge_storage::record::{OutboxRecord, Record as _};
use verge_storage::sent_rows::{Limits, SentRows};
use verge_storage::{Batch, LogKey, Store, StoreError};

use self::copies::Copies;
pub(crate) use self::packing::Route;
use self::packing::{Job, Packing, Wanted};
use self::read::Request;
use self::stream::Stream;

/// Bytes of sent rows that are kept for a stream without `uplink.backlog_bytes_max`.
const SENT_BYTES_MAX: u64 = 1 << 30;

/// Finished reads that wait for the mesh thread. Further ones wait on their own threads.
const READS_MAX: usize = 64;

/// What the mesh thread does for the uplink.
pub(crate) enum UplinkOutput {
    /// Send a frame to a cloud peer. If there is no link, say so with
    /// [`Uplink::handle_link_down`].
    Send { peer: NodeKey, frame: Bytes },
    /// Commit the batch: it removes rows that are in the cloud's table, or changes the copies of sent ones.
    Trim(Batch),
}

/// Rows that were read for a peer.
pub(crate) struct RowsRead(Done);

/// What a thread that may block has done.
enum Done {
    Read(Read),
    Packed(Job),
}

struct Read {
    stream: u16,
    peer: NodeKey,
    /// The first row of the run that was read.
    run: u64,
    from: u64,
    rows: Option<EncodedRows>,
}

/// The uplink of a node. Lives on the mesh thread.
pub(crate) struct Uplink {
    /// `None` for a stream that stays at this node, such as a webhook's.
    streams: BTreeMap<u16, Option<Stream>>,
    /// The nodes of the cloud tier, and whether each has a link.
    peers: BTreeMap<NodeKey, bool>,
    /// The streams of which a peer wants [acknowledged rows](Wish::AllRows) too.
    rewinders: BTreeSet<(NodeKey, u16)>,
    copies: Copies,
    /// It knows the corrections of rows.
    shared: Option<Arc<NodeShared>>,
    packing: Packing,
    /// The time of the latest input, for packing.
    now: Millis,
    runs: Runs,
    section: UplinkSection,
    store: Arc<dyn Store>,
    read: mpsc::Sender<RowsRead>,
}

impl Uplink {
    /// The uplink of the store's node, and where what it reads comes back.
    ///
    /// # Errors
    /// The store cannot say where the outbox stands.
    pub(crate) fn new(
        section: UplinkSection,
        store: Arc<dyn Store>,
    ) -> Result<(Self, mpsc::Receiver<RowsRead>), StoreError> {
        let (read, rows) = mpsc::channel(READS_MAX);
        let (streams, peers, rewinders, copies, packing, now) = <_>::default();
        let runs = Runs::load(&*store)?;
        let mut this = Self {
            streams,
            peers,
            rewinders,
            copies,
            shared: None,
            packing,
            now,
            runs,
            section,
            store,
            read,
        };
        this.open(UPLINK_STREAM)?;
        for log in this.store.logs()? {
            if let LogKey::Outbox { stream } = log {
                this.open(stream)?;
            }
        }
        Ok((this, rows))
    }

    /// Keeps rows for this time after they were sent.
    pub(crate) fn keep_sent(&mut self, age: Duration) {
        let bound = Some(self.section.backlog_bytes_max as u64).filter(|bytes| *bytes > 0);
        self.copies.limits = Limits { age, bytes: bound.unwrap_or(SENT_BYTES_MAX) };
    }

    /// Sends the rows of sinks with the order that the node's clock should have given them.
    pub(crate) fn correct_by(&mut self, shared: Arc<NodeShared>) {
        self.shared = Some(shared);
    }

    /// The disk is short.
    pub(crate) fn drop_sent(&mut self, now: Now) {
        self.copies.clear(now);
    }

    /// A node of the cloud tier exists; it holds the outbox until it has taken it.
    pub(crate) fn add_peer(&mut self, peer: NodeKey) {
        self.peers.entry(peer).or_default();
        self.all().for_each(|stream| stream.add_peer(peer));
    }

    /// Stops holding rows for the nodes of the cloud tier that were decommissioned.
    pub(crate) fn forget_peers(&mut self, forgotten: impl Iterator<Item = NodeKey>) {
        for peer in forgotten {
            if self.peers.remove(&peer).is_some() {
                self.all().for_each(|stream| stream.forget_peer(peer));
            }
        }
    }

    /// There is a new bulk link to a node of the cloud tier.
    pub(crate) fn handle_link_up(&mut self, peer: NodeKey, now: Now) {
        self.peers.insert(peer, true);
        self.rewinders.retain(|(it, _)| *it != peer);
        for number in Vec::from_iter(self.streams.keys().copied()) {
            // A standby answers no offer of a trimmed run, so the lake's holder has to ask for those.
            self.offer_anew(number, peer, number != UPLINK_STREAM, now);
        }
    }

    fn offer_anew(&mut self, number: u16, peer: NodeKey, with_copies: bool, now: Now) {
        if let Some(Some(stream)) = self.streams.get_mut(&number) {
            let copies = self.copies.of(number).filter(|_| with_copies);
            stream.handle_link_up(peer, copies.and_then(SentRows::first), now);
        }
    }

    /// Packs the batches on the link that is about to be up.
    pub(crate) fn pack_for(&mut self, peer: NodeKey, route: Route) {
        self.packing.link_down(peer);
        self.packing.link_up(peer, route);
    }

    /// The bulk link to a node is gone.
    pub(crate) fn handle_link_down(&mut self, peer: NodeKey) {
        self.packing.link_down(peer);
        self.peers.entry(peer).and_modify(|is_linked| *is_linked = false);
        self.all().for_each(|stream| stream.handle_link_down(peer));
    }

    /// An uplink frame arrived.
    pub(crate) fn handle_frame(&mut self, from: NodeKey, bytes: &Bytes, now: Now) {
        if self.packing.take_credit(from, bytes) {
            return;
        }
        let frame = match Frame::decode(bytes) {
            Ok(frame) => frame,
            Err(error) => return tracing::debug!(%from, %error, "uplink frame skipped"),
        };
        let number = frame.stream().stream;
        if matches!(frame, Frame::Resume { .. }) && self.copies.of(number).is_some() {
            match tail_of(bytes) {
                Some(Wish::NewOffer) => return self.offer_anew(number, from, true, now),
                Some(Wish::AllRows) => self.rewinders.insert((from, number)),
                None => self.rewinders.remove(&(from, number)),
            };
        }
        if let Some(Some(stream)) = self.streams.get_mut(&number) {
            stream.handle_frame(
                (from, &frame),
                || self.runs.join(&*self.store, number).is_ok(),
                now,
            );
        }
    }

    /// A row was appended to a stream of the outbox.
    pub(crate) fn handle_appended(&mut self, number: u16, seq: u64, now: Now) {
        let is_new = !self.streams.contains_key(&number);
        if let Err(error) = self.open(number) {
            tracing::warn!(%error, "outbox cannot be read, will be tried again");
        }
        let Some(Some(stream)) = self.streams.get_mut(&number) else { return };
        for (peer, is_linked) in self.peers.iter().filter(|_| is_new) {
            stream.add_peer(*peer);
            if *is_linked {
                stream.handle_link_up(*peer, None, now);
            }
        }
        stream.handle_appended(seq, now);
        if stream.next - stream.told >= self.section.batch_rows_max as u64 {
            stream.tell();
        } else {
            stream.tell_at.get_or_insert(now.mono + self.section.linger.0.0);
        }
    }

    /// Rows that were asked for were read.
    pub(crate) fn handle_rows(&mut self, read: RowsRead, now: Now) {
        self.now = now.mono;
        let read = match read {
            RowsRead(Done::Read(read)) => read,
            RowsRead(Done::Packed(job)) => return self.packing.handle_done(job, now.mono),
        };
        self.packing.read_ended(read.peer);
        if let Some(rows) = &read.rows {
            let covered = read.from.max(read.run)..=rows.last;
            self.copies.add(read.stream, covered, rows.bytes.clone(), now);
        }
        if let Some(Some(stream)) = self.streams.get_mut(&read.stream) {
            stream.handle_rows((read.peer, read.run, read.from), read.rows, now);
        }
    }

    /// Looks how far the bulk links have come, once they have been given all frames so far.
    pub(crate) fn watch_links(&mut self, queued: impl Fn(NodeKey) -> Range<u64>, now: Now) {
        self.now = now.mono;
        let is_unsent = |peer, number| {
            if let Some(Some(stream)) = self.streams.get_mut(&number) {
                stream.note_unsent(peer, now);
            }
        };
        self.packing.watch_links(queued, is_unsent, now.mono);
    }

    /// Does what is due.
    pub(crate) fn handle_timeout(&mut self, now: Now) {
        self.now = now.mono;
        self.copies.handle_timeout(now);
        self.all().for_each(|stream| stream.handle_timeout(now));
    }

    /// When [`Uplink::handle_timeout`] wants to be called.
    #[must_use]
    pub(crate) fn poll_timeout(&self) -> Option<Millis> {
        let streams = self.streams.values().flatten().filter_map(Stream::poll_timeout);
        streams.chain(self.packing.poll_timeout()).chain(self.copies.poll_timeout()).min()
    }

    /// The streams that wait for their batch to fill, and will look at new rows when that is over.
    pub(crate) fn lingering(&self) -> impl Iterator<Item = u16> {
        let is_lingering =
            |stream: &Option<Stream>| stream.as_ref().is_some_and(|it| it.tell_at.is_some());
        self.streams
            .iter()
            .filter(move |(_, stream)| is_lingering(stream))
            .map(|(number, _)| *number)
    }

    /// What to do next. Reading begins by itself; its result comes through the receiver.
    pub(crate) fn poll_output(&mut self) -> Option<UplinkOutput> {
        if let Some(batch) = self.copies.poll_writes() {
            return Some(UplinkOutput::Trim(batch));
        }
        loop {
            if let Some((peer, frame)) = self.packing.poll_frame(self.now) {
                return Some(UplinkOutput::Send { peer, frame });
            }
            let mut streams = self.streams.iter_mut();
            let next =
                streams.find_map(|(number, it)| Some((*number, it.as_mut()?.poll_output()?)));
            let Some((stream, (output, run))) = next else {
                self.begin_jobs();
                return None;
            };
            match output {
                SenderOutput::Send { peer, frame } => {
                    let frame = self.with_extent(stream, run.start, frame);
                    self.packing.push(peer, frame);
                }
                SenderOutput::Read { peer, from, rows_max, bytes_max } => {
                    let rows_max = rows_max.min(self.section.batch_rows_max);
                    let bytes_max = bytes_max.min(self.section.batch_bytes_max);
                    self.packing.want(Wanted { peer, stream, from, run, rows_max, bytes_max });
                }
                SenderOutput::Trim { upto } => {
                    let mut batch = Batch::new();
                    batch.trim(LogKey::Outbox { stream }, upto);
                    return Some(UplinkOutput::Trim(batch));
                }
                SenderOutput::LogBehind { peer, last } => {
                    tracing::error!(
                        %peer, last,
                        "the cloud tier has rows of this outbox that this disk lacks: the data \
                         directory was restored from a copy; move it away to start again"
                    );
                }
            }
        }
    }

    /// Adds the extent to an offer of a stream, whose run begins at `start`.
    fn with_extent(&self, number: u16, start: u64, frame: Bytes) -> Bytes {
        match self.streams.get(&number) {
            Some(Some(stream)) if Frame::is_offer(&frame) => {
                with_tail(&frame, &Extent { start, first: stream.first })
            }
            Some(_) | None => frame,
        }
    }

    fn all(&mut self) -> impl Iterator<Item = &mut Stream> {
        self.streams.values_mut().flatten()
    }

    /// Takes up a stream. The rows of a rule name their destination, so an empty stream waits.
    fn open(&mut self, number: u16) -> Result<(), StoreError> {
        if self.streams.contains_key(&number) {
            return Ok(());
        }
        let (log, identity) = (LogKey::Outbox { stream: number }, self.store.identity());
        let bounds = self.store.log_bounds(log)?;
        let sent = self.copies.load(&*self.store, number)?;
        let name = if number == UPLINK_STREAM {
            Some(DEFAULT_STREAM_NAME.into())
        } else {
            let mut rows = self.store.read_log(log, bounds.next.saturating_sub(1), 1, 1)?;
            if rows.is_empty() {
                rows = copies::read((sent, &*self.store), 1..u64::MAX, 1, 1)?.0;
            }
            let Some(Ok(row)) = rows.first().map(|(_, row)| OutboxRecord::decode(row)) else {
                return Ok(());
            };
            row.topic.starts_with(SINK_PREFIX).then(|| row.topic.to_string())
        };
        let (origin_id, runs) = (identity.node_id.clone(), self.runs.of(number));
        let stream = StreamKey { origin: origin_id.key(), log_id: 0, stream: number };
        let runs = (runs, runs.last().is_some_and(|run| self.runs.is_provisional(*run)));
        let stream = name.map(|name| {
            Stream::new(
                &StreamConfig { stream, origin_id, name },
                runs,
                bounds,
                number == UPLINK_STREAM && !self.section.shared_lake,
            )
        });
        self.streams.insert(number, stream);
        Ok(())
    }

    fn begin_jobs(&mut self) {
        while let Some(wanted) = self.packing.poll_read() {
            self.begin_read(wanted);
        }
        while let Some(job) = self.packing.poll_job(self.now) {
            let (done, now) = (self.read.clone(), self.now);
            tokio::task::spawn_blocking(move || {
                // The receiver is gone only when the node goes down.
                let _ = done.blocking_send(RowsRead(Done::Packed(job.run(now))));
            });
        }
    }

    fn begin_read(&self, Wanted { peer, stream, from, run, rows_max, bytes_max }: Wanted) {
        let sent = self.copies.of(stream).filter(|_| self.rewinders.contains(&(peer, stream)));
        // A peer that has no row of a run asks from 1 on, where the rows of earlier runs are.
        let (range, run, log) =
            (from.max(run.start)..run.end, run.start, LogKey::Outbox { stream });
        let shared = self.shared.as_ref().filter(|_| stream != UPLINK_STREAM);
        let (corrections, sent) =
            (shared.map(|it| it.row_corrections()).unwrap_or_default(), sent.cloned());
        let request = Request { log, range, rows_max, bytes_max, corrections, sent };
        let (store, done) = (Arc::clone(&self.store), self.read.clone());
        tokio::task::spawn_blocking(move || {
            let rows = request.run(&*store).unwrap_or_else(|error| {
                tracing::warn!(from, %error, "outbox cannot be read, will be tried again");
                None
            });
            // The receiver is gone only when the node goes down.
            let _ =
                done.blocking_send(RowsRead(Done::Read(Read { stream, peer, run, from, rows })));
        });
    }
}
