//! [Packs](verge_service::mesh::uplink_packing) each link's frames in order, on a thread that may block.

use std::collections::{BTreeMap, VecDeque};
use std::mem::take;

use bytes::Bytes;
use verge_mesh_proto::uplink::StreamKey;
use verge_model::{Millis, NodeKey};
use verge_service::mesh::uplink_packing::Packer;

#[derive(Default)]
pub(super) struct Packing {
    links: BTreeMap<NodeKey, Link>,
    links_begun: u64,
    ready: VecDeque<(NodeKey, Bytes)>,
}

struct Link {
    number: u64,
    /// `None` while a job has it.
    packer: Option<Packer>,
    waiting: Vec<Bytes>,
    /// Batches that are being read. The others wait for them, and so share their packets.
    reads: usize,
    /// Acknowledgements that the packer has not heard of.
    acked: BTreeMap<StreamKey, u64>,
}

impl Link {
    /// When the packer stops holding rows back. A read that is under way ends with a job anyway.
    fn poll_timeout(&self) -> Option<Millis> {
        self.packer.as_ref().filter(|_| self.reads == 0)?.poll_timeout()
    }

    fn has_work(&self, now: Millis) -> bool {
        let is_due = self.poll_timeout().is_some_and(|due| due <= now || !self.acked.is_empty());
        is_due || (self.reads == 0 && !self.waiting.is_empty())
    }
}

/// Frames of one link.
pub(super) struct Job {
    peer: NodeKey,
    link: u64,
    packer: Packer,
    frames: Vec<Bytes>,
    acked: BTreeMap<StreamKey, u64>,
}

impl Job {
    pub(super) fn run(mut self, now: Millis) -> Self {
        self.frames = self.packer.pack(self.frames, &self.acked, now);
        self
    }
}

impl Packing {
    /// There is a new link to a peer that unpacks.
    pub(super) fn link_up(&mut self, peer: NodeKey) {
        self.links_begun += 1;
        let link = Link {
            number: self.links_begun,
            packer: Some(<_>::default()),
            waiting: Vec::new(),
            reads: 0,
            acked: BTreeMap::new(),
        };
        self.links.insert(peer, link);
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

    pub(super) fn read_begun(&mut self, peer: NodeKey) {
        self.links.entry(peer).and_modify(|link| link.reads += 1);
    }

    /// It may have begun on an earlier link.
    pub(super) fn read_ended(&mut self, peer: NodeKey) {
        self.links.entry(peer).and_modify(|link| link.reads = link.reads.saturating_sub(1));
    }

    pub(super) fn handle_ack(&mut self, peer: NodeKey, stream: StreamKey, last: u64) {
        if let Some(link) = self.links.get_mut(&peer) {
            link.acked.insert(stream, last);
        }
    }

    pub(super) fn poll_timeout(&self) -> Option<Millis> {
        self.links.values().filter_map(Link::poll_timeout).min()
    }

    pub(super) fn poll_job(&mut self, now: Millis) -> Option<Job> {
        self.links.iter_mut().filter(|(_, link)| link.has_work(now)).find_map(|(peer, link)| {
            let packer = link.packer.take()?;
            let (frames, acked) = (take(&mut link.waiting), take(&mut link.acked));
            Some(Job { peer: *peer, link: link.number, packer, frames, acked })
        })
    }

    pub(super) fn handle_done(&mut self, Job { peer, link, packer, frames, .. }: Job) {
        if let Some(link) = self.links.get_mut(&peer).filter(|it| it.number == link) {
            link.packer = Some(packer);
            self.ready.extend(frames.into_iter().map(|frame| (peer, frame)));
        }
    }

    /// The next frame to send.
    pub(super) fn poll_frame(&mut self) -> Option<(NodeKey, Bytes)> {
        self.ready.pop_front()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_has_one_job_at_a_time_and_none_of_an_earlier_link() {
        let (mut packing, peer) = (Packing::default(), NodeKey(1));
        packing.link_up(peer);
        packing.push(peer, "old".into());
        let old = packing.poll_job(Millis(0)).unwrap();
        packing.link_down(peer);
        packing.link_up(peer);
        packing.push(peer, "first".into());
        packing.read_begun(peer);
        assert!(packing.poll_job(Millis(0)).is_none());
        packing.read_ended(peer);
        let first = packing.poll_job(Millis(0)).unwrap();
        packing.push(peer, "second".into());
        packing.handle_done(old);
        assert!(packing.poll_job(Millis(0)).is_none());
        packing.handle_done(first);
        let second = packing.poll_job(Millis(0)).unwrap();
        packing.handle_done(second);
        let frames = Vec::from_iter(std::iter::from_fn(|| packing.poll_frame()));
        assert_eq!(frames, [(peer, "first".into()), (peer, "second".into())]);
    }
}
