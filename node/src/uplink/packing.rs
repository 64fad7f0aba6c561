//! [Packs](verge_service::mesh::uplink_packing) each link's frames in order, on a thread that may block.
//!
//! A stream's next batch is read only when its last has nearly left. On a busy link, batches are then few and
//! large, and every stream has rows to go with the others'.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;

use bytes::Bytes;
use verge_mesh_proto::uplink::credit::CreditQueue;
use verge_model::{Millis, NodeKey};
use verge_service::mesh::uplink_packing::{Packed, Packer};

use super::pace::Pace;

/// How a link leads to the cloud tier.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Route {
    Direct,
    Indirect,
}

/// Rows of a stream that a peer is to get.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Wanted {
    pub(super) peer: NodeKey,
    pub(super) stream: u16,
    pub(super) from: u64,
    /// The rows of the run that they are in.
    pub(super) run: Range<u64>,
    pub(super) rows_max: usize,
    pub(super) bytes_max: usize,
}

#[derive(Default)]
pub(super) struct Packing {
    links: BTreeMap<NodeKey, Link>,
    links_begun: u64,
    ready: VecDeque<(NodeKey, Bytes)>,
    /// For links that are not packed.
    reads: VecDeque<Wanted>,
}

#[derive(Default)]
struct Link {
    number: u64,
    /// `None` while a job has it.
    packer: Option<Packer>,
    waiting: Vec<Bytes>,
    wanted: BTreeMap<u16, Wanted>,
    /// Batches that are being read. The others wait for them, and so share their packets.
    reads: usize,
    pace: Pace,
    /// The packed frames of an indirect link.
    credit: Option<CreditQueue>,
    /// The streams of the last portion, and those that stayed behind.
    unsent: BTreeSet<u16>,
}

impl Link {
    fn has_rows(&self) -> bool {
        self.packer.as_ref().is_some_and(|it| it.held().next().is_some())
    }

    fn lacks_credit(&self) -> Option<&CreditQueue> {
        self.credit.as_ref().filter(|it| !it.is_empty())
    }

    /// A job or a read that is under way wakes the thread anyway.
    fn poll_timeout(&self) -> Option<Millis> {
        if let Some(queue) = self.lacks_credit() {
            return queue.poll_timeout();
        }
        let packer = self.packer.as_ref().filter(|_| self.reads == 0 && self.has_rows())?;
        self.pace.poll_timeout().or_else(|| packer.poll_timeout())
    }

    fn poll_read(&mut self) -> Option<Wanted> {
        // A batch among the waiting frames is not counted yet.
        let packer = self.packer.as_ref().filter(|_| self.waiting.is_empty())?;
        let portion = self.pace.portion_bytes();
        let is_supplied =
            |stream| packer.held().any(|(key, bytes)| key.stream == stream && bytes >= portion);
        let stream = self.wanted.keys().copied().find(|stream| !is_supplied(*stream))?;
        self.reads += 1;
        self.wanted.remove(&stream)
    }

    fn has_work(&self, now: Millis) -> bool {
        let is_due = |packer: &Packer| packer.poll_timeout().is_none_or(|due| due <= now);
        let may_send = self.has_rows() && self.pace.has_room();
        self.reads == 0
            && self
                .packer
                .as_ref()
                .is_some_and(|it| !self.waiting.is_empty() || may_send && is_due(it))
    }
}

/// Frames of one link.
pub(super) struct Job {
    peer: NodeKey,
    link: u64,
    packer: Packer,
    frames: Vec<Bytes>,
    room: usize,
    packed: Packed,
}

impl Job {
    pub(super) fn run(mut self, now: Millis) -> Self {
        self.packed = self.packer.pack(std::mem::take(&mut self.frames), self.room, now);
        self
    }
}

impl Packing {
    /// There is a new link to a peer that unpacks.
    pub(super) fn link_up(&mut self, peer: NodeKey, route: Route) {
        self.links_begun += 1;
        let (number, packer) = (self.links_begun, Some(Packer::default()));
        let credit = (route == Route::Indirect).then(CreditQueue::default);
        self.links.insert(peer, Link { number, packer, credit, ..Link::default() });
    }

    pub(super) fn link_down(&mut self, peer: NodeKey) {
        self.links.remove(&peer);
        self.ready.retain(|(to, _)| *to != peer);
    }

    pub(super) fn push(&mut self, peer: NodeKey, frame: Bytes) {
        match self.links.get_mut(&peer) {
            Some(link) => link.waiting.push(frame),
            None => self.ready.push_back((peer, frame)),
        }
    }

    /// Returns false for a frame that gives no credit.
    pub(super) fn take_credit(&mut self, from: NodeKey, frame: &[u8]) -> bool {
        let queue = self.links.get_mut(&from).and_then(|link| link.credit.as_mut());
        queue.is_some_and(|queue| queue.take_credit(frame))
    }

    /// It replaces what the stream has wanted before.
    pub(super) fn want(&mut self, wanted: Wanted) {
        match self.links.get_mut(&wanted.peer) {
            Some(link) => drop(link.wanted.insert(wanted.stream, wanted)),
            None => self.reads.push_back(wanted),
        }
    }

    /// What to read now.
    pub(super) fn poll_read(&mut self) -> Option<Wanted> {
        self.reads.pop_front().or_else(|| self.links.values_mut().find_map(Link::poll_read))
    }

    /// It may have begun on an earlier link.
    pub(super) fn read_ended(&mut self, peer: NodeKey) {
        self.links.entry(peer).and_modify(|link| link.reads = link.reads.saturating_sub(1));
    }

    /// Asks what is queued on each link that was busy, and tells of the streams whose rows are still there or here.
    pub(super) fn watch_links(
        &mut self,
        queued: impl Fn(NodeKey) -> Range<u64>,
        mut is_unsent: impl FnMut(NodeKey, u16),
        now: Millis,
    ) {
        let is_handed = self.ready.is_empty();
        for (peer, link) in self.links.iter_mut().filter(|(_, it)| is_handed && !it.pace.has_room())
        {
            if link.lacks_credit().is_none() {
                link.pace.handle_lane(queued(*peer), now);
            }
            link.unsent.iter().for_each(|stream| is_unsent(*peer, *stream));
        }
    }

    pub(super) fn poll_timeout(&self) -> Option<Millis> {
        self.links.values().filter_map(Link::poll_timeout).min()
    }

    pub(super) fn poll_job(&mut self, now: Millis) -> Option<Job> {
        let (peer, link) = self.links.iter_mut().find(|(_, link)| link.has_work(now))?;
        Some(Job {
            peer: *peer,
            link: link.number,
            packer: link.packer.take()?,
            frames: std::mem::take(&mut link.waiting),
            room: if link.pace.has_room() { link.pace.portion_bytes() } else { 0 },
            packed: Packed::default(),
        })
    }

    pub(super) fn handle_done(&mut self, Job { peer, link, packer, packed, .. }: Job, now: Millis) {
        let Some(link) = self.links.get_mut(&peer).filter(|it| it.number == link) else { return };
        if !packed.streams.is_empty() {
            link.pace.handle_sent(packed.is_full, now);
            link.unsent = packed.streams;
        }
        link.unsent.extend(packer.held().map(|(key, _)| key.stream));
        link.packer = Some(packer);
        match &mut link.credit {
            Some(queue) => packed.frames.into_iter().for_each(|frame| queue.push(frame)),
            None => self.ready.extend(packed.frames.into_iter().map(|frame| (peer, frame))),
        }
    }

    /// The next frame to send.
    pub(super) fn poll_frame(&mut self, now: Millis) -> Option<(NodeKey, Bytes)> {
        self.ready.pop_front().or_else(|| {
            let mut links = self.links.iter_mut();
            links.find_map(|(peer, link)| Some((*peer, link.credit.as_mut()?.poll_frame(now)?)))
        })
    }
}

#[cfg(test)]
mod tests {
    use verge_mesh_proto::uplink::credit::Credits;
    use verge_mesh_proto::uplink::{Batch, Frame, StreamKey};

    use super::*;

    const PEER: NodeKey = NodeKey(1);
    const NOW: Millis = Millis(0);

    fn wanted(stream: u16) -> Wanted {
        Wanted { peer: PEER, stream, from: 1, run: 1..9, rows_max: 1, bytes_max: 1 }
    }

    fn batch(stream: u16) -> Bytes {
        let stream = StreamKey { origin: NodeKey(2), log_id: 3, stream };
        let (origin_id, name, bytes) = ("u".parse().unwrap(), "messages".into(), Bytes::new());
        let raw_len = 3 << 20;
        let batch =
            Batch { stream, origin_id, name, first: 1, last: 1, encoding: 1, raw_len, bytes };
        Frame::Batch(batch).encode()
    }

    fn sent(packing: &mut Packing) -> Vec<Bytes> {
        while let Some(job) = packing.poll_job(NOW) {
            packing.handle_done(job.run(NOW), NOW);
        }
        std::iter::from_fn(|| packing.poll_frame(NOW)).map(|(_, frame)| frame).collect()
    }

    #[test]
    fn a_link_has_one_job_at_a_time_and_none_of_an_earlier_link() {
        let mut packing = Packing::default();
        packing.link_up(PEER, Route::Direct);
        packing.push(PEER, "old".into());
        let old = packing.poll_job(NOW).unwrap();
        packing.link_down(PEER);
        packing.link_up(PEER, Route::Direct);
        packing.want(wanted(0));
        assert_eq!(packing.poll_read(), Some(wanted(0)));
        packing.push(PEER, "first".into());
        assert!(packing.poll_job(NOW).is_none());
        packing.read_ended(PEER);
        let first = packing.poll_job(NOW).unwrap();
        packing.push(PEER, "second".into());
        packing.handle_done(old.run(NOW), NOW);
        assert!(packing.poll_job(NOW).is_none());
        packing.handle_done(first.run(NOW), NOW);
        assert_eq!(sent(&mut packing), ["first", "second"]);
    }

    #[test]
    fn an_indirect_link_is_busy_while_it_lacks_credit() {
        let (mut packing, mut cloud) = (Packing::default(), Credits::default());
        packing.link_up(PEER, Route::Indirect);
        cloud.handle_link_up(PEER);
        packing.push(PEER, vec![0; 3_000].into());
        [0, 1].into_iter().for_each(|stream| packing.push(PEER, batch(stream)));
        let first = sent(&mut packing).remove(0);
        packing.watch_links(|_| 0..0, |_, _| (), NOW);
        assert_eq!((sent(&mut packing), packing.poll_timeout()), (vec![], Some(Millis(5_000))));
        assert!(packing.take_credit(PEER, &cloud.handle_frame(PEER, first).credit.unwrap()));
        assert_eq!(sent(&mut packing)[1..], [batch(0)]);
        packing.watch_links(|_| 0..0, |_, _| (), NOW);
        assert_eq!(sent(&mut packing), [batch(1)]);
    }

    #[test]
    fn while_a_link_is_busy_rows_stay_here_and_no_more_of_their_stream_are_read() {
        let mut packing = Packing::default();
        packing.link_up(PEER, Route::Direct);
        [0, 1].into_iter().for_each(|stream| packing.push(PEER, batch(stream)));
        assert_eq!(sent(&mut packing), [batch(0)]);
        packing.want(wanted(1));
        let mut unsent = Vec::new();
        packing.watch_links(|_| 0..50, |_, stream| unsent.push(stream), NOW);
        assert_eq!((unsent, sent(&mut packing), packing.poll_read()), (vec![0, 1], vec![], None));
        assert!(packing.poll_timeout() > Some(NOW));
        packing.watch_links(|_| 50..50, |_, _| (), NOW);
        assert_eq!((sent(&mut packing), packing.poll_read()), (vec![batch(1)], Some(wanted(1))));
    }
}
