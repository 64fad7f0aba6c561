//! Compresses the messages on a unit's links.
//!
//! A message's *flow* is its publisher and topic. The first frame of a flow becomes a *template* at both ends of
//! the lane, and the dictionary with which LZ4 packs the later ones. So the topic, the publisher and what the
//! payloads have in common, such as JSON keys, cross once.
//!
//! - A template never changes, so a packed QoS 0 message may be dropped on its way. The frame that sets one may not.
//! - No message is compressed with another publisher's, whose content the size of a packet would then betray.
//! - All templates end with their link.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use lz4_flex::block::{
    compress_into_with_dict, decompress_into_with_dict, get_maximum_output_size,
};
use rustc_hash::FxHashMap;
use verge_model::{Millis, NodeKey};

use crate::output::{Lane, LinkKind};
use crate::wire::{PACKED, PACKED_TRANSIENT, TEMPLATE, is_message, is_transient};

/// Templates of one lane in one direction. The next number stands for none.
const TEMPLATES_MAX: u8 = u8::MAX;

/// How much of a frame its template keeps.
const TEMPLATE_BYTES_MAX: usize = 384;

/// A larger frame is sent as it is.
const FRAME_BYTES_MAX: usize = 256 << 10;

/// So many bytes of a frame's end are packed first. A record ends with fields that seldom change, and LZ4 finds no
/// match in the last bytes of its input.
const TAIL_BYTES: usize = 32;

/// A smaller one does not shrink without a template.
const ALONE_BYTES_MIN: usize = 256;

/// A QoS 0 message that sets a template cannot be dropped from a congested lane. So they are few, and small.
const TRANSIENT_TEMPLATE_EVERY: Duration = Duration::from_millis(250);
const TRANSIENT_TEMPLATE_BYTES_MAX: usize = 2 << 10;

/// Names the flow of a forwarded record. Others must not be able to make a record with the same name.
pub(crate) type FlowOf = fn(&[u8]) -> Option<u64>;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum UnpackError {
    #[error("a packed message is malformed")]
    Malformed,
    #[error("a packed message names a template that this link does not have")]
    UnknownTemplate,
}

#[derive(Debug, Default)]
struct Template {
    /// Counts the templates that its slot has had, so that no fault can unpack a message with the wrong one.
    generation: u8,
    bytes: Box<[u8]>,
}

impl Template {
    fn of(frame: &[u8], generation: u8) -> Self {
        let (body, tail) = split_tail(frame);
        let body = &body[..body.len().min(TEMPLATE_BYTES_MAX - TAIL_BYTES)];
        Self { generation, bytes: [tail, body].concat().into() }
    }
}

#[derive(Debug, Default)]
struct Slot {
    template: Template,
    flow: u64,
    /// Whether it was used since the hand last passed.
    is_used: bool,
}

/// The sending end of a lane.
#[derive(Debug, Default)]
struct Packer {
    slots: Vec<Slot>,
    by_flow: FxHashMap<u64, u8>,
    /// The next slot to give way. It moves one for each new flow, so more flows than slots do not evict them all.
    hand: u8,
    transients_from: Millis,
}

#[derive(Debug, Default)]
pub(crate) struct Packing {
    pub(crate) flow_of: Option<FlowOf>,
    pub(crate) now: Millis,
    /// The lanes whose peers unpack.
    packers: BTreeMap<(NodeKey, Lane), Packer>,
    received: BTreeMap<(NodeKey, Lane), Vec<Template>>,
    codec: Codec,
}

impl Packing {
    pub(crate) fn link_up(&mut self, peer: NodeKey, kind: LinkKind) {
        self.packers.extend(lanes(peer, kind).map(|lane| (lane, Packer::default())));
    }

    pub(crate) fn link_down(&mut self, peer: NodeKey, kind: LinkKind) {
        for lane in lanes(peer, kind) {
            self.packers.remove(&lane);
            self.received.remove(&lane);
        }
    }

    pub(crate) fn is_on(&self, peer: NodeKey, lane: Lane) -> bool {
        self.packers.contains_key(&(peer, lane))
    }

    /// What to send for the frame of a message with this record. It must be sent.
    pub(crate) fn pack(&mut self, peer: NodeKey, lane: Lane, frame: Bytes, record: &[u8]) -> Bytes {
        let packer = self.packers.get_mut(&(peer, lane)).filter(|_| frame.len() <= FRAME_BYTES_MAX);
        let Some((packer, flow_of)) = packer.zip(self.flow_of) else { return frame };
        let Some(flow) = flow_of(record) else { return frame };
        let kind = if is_transient(&frame) { PACKED_TRANSIENT } else { PACKED };
        let packed = if let Some(at) = packer.by_flow.get(&flow).copied() {
            let Slot { template, is_used, .. } = &mut packer.slots[usize::from(at)];
            *is_used = true;
            self.codec.compress([kind, at, template.generation], &frame, &template.bytes)
        } else if let Some(at) = packer.set_template(flow, &frame, self.now) {
            let head = [TEMPLATE, at, packer.slots[usize::from(at)].template.generation];
            return Bytes::copy_from_slice(self.codec.compress(head, &frame, &[]));
        } else if frame.len() >= ALONE_BYTES_MIN {
            self.codec.compress([kind, TEMPLATES_MAX, 0], &frame, &[])
        } else {
            return frame;
        };
        if packed.len() < frame.len() { Bytes::copy_from_slice(packed) } else { frame }
    }

    /// The frame that was packed, or this one if it is not packed.
    #[inline]
    pub(crate) fn unpack(
        &mut self,
        peer: NodeKey,
        lane: Lane,
        frame: Bytes,
    ) -> Result<Bytes, UnpackError> {
        let [kind @ (PACKED | PACKED_TRANSIENT | TEMPLATE), rest @ ..] = &frame[..] else {
            return Ok(frame);
        };
        let [slot, generation, body @ ..] = rest else { return Err(UnpackError::Malformed) };
        let (templates, at) = (self.received.entry((peer, lane)).or_default(), usize::from(*slot));
        if *slot == TEMPLATES_MAX {
            return self.codec.decompress(body, &[]);
        }
        if *kind == TEMPLATE {
            let frame = self.codec.decompress(body, &[])?;
            templates.resize_with(templates.len().max(at + 1), Template::default);
            templates[at] = Template::of(&frame, *generation);
            return Ok(frame);
        }
        let template = templates.get(at).filter(|it| it.generation == *generation);
        self.codec.decompress(body, &template.ok_or(UnpackError::UnknownTemplate)?.bytes)
    }
}

impl Packer {
    /// Makes a frame the template of its flow, if it may be one now, and returns its slot.
    fn set_template(&mut self, flow: u64, frame: &[u8], now: Millis) -> Option<u8> {
        if is_transient(frame) {
            if now < self.transients_from || frame.len() > TRANSIENT_TEMPLATE_BYTES_MAX {
                return None;
            }
            self.transients_from = now + TRANSIENT_TEMPLATE_EVERY;
        }
        let at = self.free_slot()?;
        let slot = &mut self.slots[usize::from(at)];
        let template = Template::of(frame, slot.template.generation.wrapping_add(1));
        *slot = Slot { template, flow, is_used: true };
        self.by_flow.insert(flow, at);
        Some(at)
    }

    fn free_slot(&mut self) -> Option<u8> {
        if let Some(at) = u8::try_from(self.slots.len()).ok().filter(|at| *at < TEMPLATES_MAX) {
            self.slots.push(Slot::default());
            return Some(at);
        }
        let at = self.hand;
        self.hand = (at + 1) % TEMPLATES_MAX;
        let slot = &mut self.slots[usize::from(at)];
        (!std::mem::take(&mut slot.is_used)).then(|| self.by_flow.remove(&slot.flow))?
    }
}

fn lanes(peer: NodeKey, kind: LinkKind) -> impl Iterator<Item = (NodeKey, Lane)> {
    Lane::ALL.into_iter().filter(move |lane| lane.link() == kind).map(move |lane| (peer, lane))
}

fn split_tail(frame: &[u8]) -> (&[u8], &[u8]) {
    frame.split_at(frame.len().saturating_sub(TAIL_BYTES))
}

/// The memory that LZ4 works in.
#[derive(Debug, Default)]
struct Codec {
    plain: Vec<u8>,
    packed: Vec<u8>,
    unpacked: Box<[u8]>,
}

impl Codec {
    /// `head` is the kind of the packed frame, and the slot and generation of its template.
    fn compress(&mut self, head: [u8; 3], frame: &[u8], template: &[u8]) -> &[u8] {
        let (body, tail) = split_tail(frame);
        self.plain.clear();
        [tail, body].into_iter().for_each(|part| self.plain.extend_from_slice(part));
        self.packed.clear();
        self.packed.extend(head);
        self.packed.resize(head.len() + get_maximum_output_size(frame.len()), 0);
        let len = compress_into_with_dict(&self.plain, &mut self.packed[head.len()..], template);
        &self.packed[..head.len() + len.expect("there is room for the largest output")]
    }

    fn decompress(&mut self, packed: &[u8], template: &[u8]) -> Result<Bytes, UnpackError> {
        if self.unpacked.is_empty() {
            self.unpacked = vec![0; FRAME_BYTES_MAX].into();
        }
        let len = decompress_into_with_dict(packed, &mut self.unpacked, template);
        let plain = &self.unpacked[..len.map_err(|_| UnpackError::Malformed)?];
        let (tail, body) = plain.split_at(plain.len().min(TAIL_BYTES));
        let frame = Bytes::from([body, tail].concat());
        is_message(&frame).then_some(frame).ok_or(UnpackError::Malformed)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::wire::{Forward, Frame};

    const PEER: NodeKey = NodeKey(1);
    const LANE: Lane = Lane::Telemetry;

    /// Both ends of a lane. The first two bytes of a record are its flow.
    #[derive(Default)]
    struct Ends {
        sender: Packing,
        receiver: Packing,
    }

    impl Ends {
        fn new() -> Self {
            let mut this = Self::default();
            this.sender.flow_of = Some(|it| Some(u16::from_le_bytes(*it.first_chunk()?).into()));
            this.sender.link_up(PEER, LANE.link());
            this
        }

        fn pack(&mut self, flow: u16, body: &[u8], is_transient: bool) -> (Bytes, Bytes) {
            let record = Bytes::from([&flow.to_le_bytes(), body].concat());
            let frame = match is_transient {
                true => Frame::Transient(record.clone()),
                false => {
                    Frame::Forward(Forward { class: LANE.class(), seq: 7, record: record.clone() })
                }
            };
            (self.sender.pack(PEER, LANE, frame.encode(), &record), frame.encode())
        }

        /// The bytes that a stored message takes on the link.
        fn carry(&mut self, flow: u16, body: &[u8]) -> usize {
            let (packed, frame) = self.pack(flow, body, false);
            assert_eq!(self.receiver.unpack(PEER, LANE, packed.clone()), Ok(frame));
            packed.len()
        }
    }

    fn report(speed: u32) -> Vec<u8> {
        format!(r#"reports/WVWZZZ1KZ00000001 {{"speed":{speed},"heading":270,"doors":"locked"}}"#)
            .into()
    }

    #[test]
    fn only_the_messages_of_one_flow_and_one_link_share_a_template() {
        let mut ends = Ends::new();
        assert!(ends.carry(1, &report(10)) > 70);
        assert!(ends.carry(1, &report(20)) < 40);
        assert!(ends.carry(2, &report(20)) > 70);
        let (packed, _) = ends.pack(1, &report(30), false);
        ends.receiver.link_down(PEER, LANE.link());
        assert_eq!(ends.receiver.unpack(PEER, LANE, packed), Err(UnpackError::UnknownTemplate));
        ends.sender.link_down(PEER, LANE.link());
        let (packed, frame) = ends.pack(1, &report(30), false);
        assert_eq!(packed, frame);
    }

    #[test]
    fn more_flows_than_slots_keep_most_templates_and_new_ones_replace_old_ones() {
        let mut ends = Ends::new();
        let mut hits = |flows: std::ops::Range<u16>| {
            flows.filter(|flow| ends.carry(*flow, &report(1)) < 40).count()
        };
        let rounds = [0..400, 0..400, 0..400, 500..600, 500..600, 500..600, 500..600, 500..600];
        let hits = rounds.map(&mut hits);
        assert!(hits[2] > 200 && hits[7] == 100, "{hits:?}");
    }

    #[test]
    fn few_qos_0_messages_must_arrive() {
        let mut ends = Ends::new();
        let must_arrive = (0..1_000).filter(|flow| {
            ends.sender.now = Millis(u64::from(*flow));
            !is_transient(&ends.pack(*flow, &report(1), true).0)
        });
        assert_eq!(must_arrive.count(), 4);
    }

    #[test]
    fn security_only_a_message_of_a_bounded_size_is_unpacked() {
        let large = Frame::Transient(vec![0; FRAME_BYTES_MAX].into()).encode();
        for frame in [large, Frame::Leaving.encode(), Bytes::from_static(&[PACKED]), Bytes::new()] {
            let packed = Codec::default().compress([TEMPLATE, 0, 1], &frame, &[]).to_vec();
            let unpacked = Packing::default().unpack(PEER, LANE, packed.into());
            assert_eq!(unpacked, Err(UnpackError::Malformed));
        }
    }

    proptest! {
        #[test]
        fn every_message_is_unpacked_whatever_qos_0_is_dropped(
            messages in prop::collection::vec(
                (0..300u16, prop::collection::vec(0..4u8, 0..600), any::<bool>(), any::<bool>()),
                0..700,
            ),
        ) {
            let mut ends = Ends::new();
            for (flow, body, is_qos_0, is_dropped) in messages {
                ends.sender.now = ends.sender.now + TRANSIENT_TEMPLATE_EVERY / 2;
                let (packed, frame) = ends.pack(flow, &body, is_qos_0);
                prop_assert!(is_qos_0 || !is_transient(&packed));
                if !(is_dropped && is_transient(&packed)) {
                    prop_assert_eq!(ends.receiver.unpack(PEER, LANE, packed), Ok(frame));
                }
            }
        }

        #[test]
        fn security_no_bytes_panic(kind in PACKED..=TEMPLATE, rest in any::<Vec<u8>>()) {
            let mut ends = Ends::new();
            ends.carry(0, &report(1));
            let frame = [&[kind, 0, 1], &rest[..]].concat();
            let unpacked = ends.receiver.unpack(PEER, LANE, frame.into());
            prop_assert!(unpacked.iter().all(|frame| is_message(frame)));
        }
    }
}
