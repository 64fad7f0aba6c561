//! Finds that the lake lacks rows which their nodes have trimmed, and asks for the copies that nodes keep.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use bytes::Bytes;
use verge_mesh_proto::uplink::rewind::{Extent, Wish, tail_of, with_tail};
use verge_mesh_proto::uplink::{Frame, STREAMS_MAX, StreamKey};
use verge_model::NodeKey;

#[derive(Debug, Default)]
pub(crate) struct Refill {
    /// The trimmed rows of each offered log whose watermark is not known yet.
    trimmed: BTreeMap<StreamKey, Range<u64>>,
    /// The end of the rows that were counted as lacking.
    counted: BTreeMap<StreamKey, u64>,
    /// The nodes that were asked on their present link.
    asked: BTreeSet<NodeKey>,
}

/// What the lake lacks of one log.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Gap {
    /// Those that were not counted before.
    pub(crate) rows: u64,
    /// To be sent in place of the answer to the offer. The node then offers all logs of which it has copies.
    pub(crate) request: Option<Bytes>,
}

impl Refill {
    pub(crate) fn note_offer(&mut self, bytes: &[u8]) {
        if let (Ok(Frame::Offer { stream, next, .. }), Some(Extent { start, first })) =
            (Frame::decode(bytes), tail_of(bytes))
            && self.trimmed.len() < STREAMS_MAX
        {
            self.trimmed.insert(stream, start..first.min(next));
        }
    }

    /// Compares a log's watermark with its last offer.
    pub(crate) fn gap(&mut self, stream: StreamKey, watermark: u64) -> Option<Gap> {
        let trimmed = self.trimmed.remove(&stream)?;
        let lacking = trimmed.start.max(watermark.saturating_add(1))..trimmed.end;
        if lacking.is_empty() {
            return None;
        }
        let counted = self.counted.insert(stream, lacking.end).unwrap_or(0);
        Some(Gap {
            rows: lacking.end.saturating_sub(counted.max(lacking.start)),
            request: self.asked.insert(stream.origin).then(|| new_offer(stream, watermark)),
        })
    }

    pub(crate) fn handle_link_down(&mut self, node: NodeKey) {
        self.asked.remove(&node);
        self.trimmed.retain(|stream, _| stream.origin != node);
    }
}

/// Asks a node to offer its logs as on a new link.
pub(crate) fn new_offer(stream: StreamKey, watermark: u64) -> Bytes {
    with_tail(&Frame::Resume { stream, last: watermark }.encode(), &Wish::NewOffer)
}

/// The lake skips the rows that it has, so each resume also asks for acknowledged ones.
pub(crate) fn with_wish(frame: Bytes) -> Bytes {
    match Frame::decode(&frame) {
        Ok(Frame::Resume { .. }) => with_tail(&frame, &Wish::AllRows),
        Ok(_) | Err(_) => frame,
    }
}
