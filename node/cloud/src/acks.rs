//! Holds back a node's uplink acknowledgements until its next frame, so that those of the lake and all
//! sinks share the packet that answers that frame. On a sparse uplink, their packets cost more than the rows.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use verge_mesh_proto::uplink::{Frame, StreamKey, WINDOW_BATCHES_MAX};
use verge_model::{Millis, NodeKey};

/// The longest that an acknowledgement is held.
const HOLD_MAX: Duration = Duration::from_millis(1_250);

/// A batch of more bytes may be one of a backlog, which waits for every acknowledgement.
const SPARSE_BYTES_MAX: u32 = 16 << 10;

/// What the cloud tier says to nodes about their streams.
#[derive(Debug, Default)]
pub(crate) struct Acks {
    nodes: BTreeMap<NodeKey, Node>,
    /// Oldest first. An entry counts only if the node still has that deadline.
    deadlines: VecDeque<(Millis, NodeKey)>,
    ready: VecDeque<(NodeKey, Bytes)>,
}

#[derive(Debug, Default)]
struct Node {
    /// The ends of each sparse stream's last batches that the node knows no acknowledgement of.
    unanswered: BTreeMap<u16, VecDeque<u64>>,
    held: BTreeMap<StreamKey, u64>,
    deadline: Option<Millis>,
}

impl Acks {
    /// A node has sent an uplink frame.
    pub(crate) fn handle_received(&mut self, from: NodeKey, frame: &[u8]) {
        self.release(from);
        let Ok(Frame::Batch(batch)) = Frame::decode(frame) else { return };
        let unanswered = &mut self.nodes.entry(from).or_default().unanswered;
        let ends = unanswered.entry(batch.stream.stream).or_default();
        let copies = if batch.raw_len > SPARSE_BYTES_MAX { WINDOW_BATCHES_MAX } else { 1 };
        ends.extend(std::iter::repeat_n(batch.last, copies));
        ends.drain(..ends.len().saturating_sub(WINDOW_BATCHES_MAX));
    }

    /// A receiver has a frame for a node.
    pub(crate) fn handle_answer(&mut self, to: NodeKey, frame: Bytes, now: Millis) {
        let (Some(node), Ok(Frame::Ack { stream, last })) =
            (self.nodes.get_mut(&to), Frame::decode(&frame))
        else {
            self.release(to);
            return self.ready.push_back((to, frame));
        };
        node.held.entry(stream).and_modify(|held| *held = last.max(*held)).or_insert(last);
        let unanswered = node.unanswered.get(&stream.stream).map_or(0, VecDeque::len);
        // With a full window, no next frame comes.
        if !(1..WINDOW_BATCHES_MAX).contains(&unanswered) {
            self.release(to);
        } else if node.deadline.is_none() {
            node.deadline = Some(now + HOLD_MAX);
            self.deadlines.push_back((now + HOLD_MAX, to));
        }
    }

    /// A node without a link offers its streams again when it has one.
    pub(crate) fn handle_link_down(&mut self, node: NodeKey) {
        self.nodes.remove(&node);
    }

    /// Releases what is due by `now`.
    pub(crate) fn handle_timeout(&mut self, now: Millis) {
        while let Some((due, node)) = self.deadlines.pop_front_if(|(due, _)| *due <= now) {
            if self.nodes.get(&node).is_some_and(|it| it.deadline == Some(due)) {
                self.release(node);
            }
        }
    }

    pub(crate) fn poll_timeout(&self) -> Option<Millis> {
        self.deadlines.front().map(|(due, _)| *due)
    }

    /// The next frame to send.
    pub(crate) fn poll_frame(&mut self) -> Option<(NodeKey, Bytes)> {
        self.ready.pop_front()
    }

    fn release(&mut self, to: NodeKey) {
        let Some(node) = self.nodes.get_mut(&to) else { return };
        node.deadline = None;
        for (stream, last) in std::mem::take(&mut node.held) {
            node.unanswered.entry(stream.stream).or_default().retain(|end| *end > last);
            self.ready.push_back((to, Frame::Ack { stream, last }.encode()));
        }
        node.unanswered.retain(|_, ends| !ends.is_empty());
    }
}

#[cfg(test)]
mod tests {
    use verge_mesh_proto::uplink::Batch;

    use super::*;

    const NODE: NodeKey = NodeKey(1);

    fn key(stream: u16) -> StreamKey {
        StreamKey { origin: NODE, log_id: 2, stream }
    }

    fn receive(acks: &mut Acks, stream: u16, last: u64, raw_len: u32) {
        let (origin_id, name, bytes) = ("u".parse().unwrap(), "messages".into(), Bytes::new());
        let (stream, first) = (key(stream), last);
        let batch = Batch { stream, origin_id, name, first, last, encoding: 1, raw_len, bytes };
        acks.handle_received(NODE, &Frame::Batch(batch).encode());
    }

    fn ack(stream: u16, last: u64) -> Frame {
        Frame::Ack { stream: key(stream), last }
    }

    fn sent(acks: &mut Acks) -> Vec<Frame> {
        let frames = std::iter::from_fn(|| acks.poll_frame());
        frames.map(|(_, frame)| Frame::decode(&frame).unwrap()).collect()
    }

    #[test]
    fn acknowledgements_leave_with_the_next_frame_or_at_their_deadline() {
        let mut acks = Acks::default();
        (0..2).for_each(|stream| receive(&mut acks, stream, 1, 100));
        (0..2).for_each(|stream| acks.handle_answer(NODE, ack(stream, 1).encode(), Millis(0)));
        assert_eq!(sent(&mut acks), []);
        receive(&mut acks, 0, 2, 100);
        assert_eq!(sent(&mut acks), [ack(0, 1), ack(1, 1)]);

        acks.handle_answer(NODE, ack(0, 2).encode(), Millis(1_000));
        acks.handle_timeout(Millis(0) + HOLD_MAX);
        assert_eq!(sent(&mut acks), []);
        acks.handle_timeout(acks.poll_timeout().unwrap());
        assert_eq!(sent(&mut acks), [ack(0, 2)]);
    }

    #[test]
    fn a_full_window_a_large_batch_and_an_offer_are_answered_at_once() {
        let mut acks = Acks::default();
        (1..=4).for_each(|last| receive(&mut acks, 0, last, 100));
        receive(&mut acks, 1, 9, 1 << 20);
        let resume = Frame::Resume { stream: key(2), last: 0 };
        for frame in [ack(0, 1), ack(1, 9), ack(2, 0), resume] {
            acks.handle_answer(NODE, frame.encode(), Millis(0));
            assert_eq!(sent(&mut acks), [frame]);
        }
    }
}
