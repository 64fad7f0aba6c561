//! Every frame of an established link. New kinds go here, because the released [`Frame`] gains none.

use bytes::Bytes;

use super::frame::{decode, encode};
use super::{Frame, HeldGrant, Listing, Neighbours, Routed, TopologyFrame, WireError};

// These continue the kinds of `frame.rs`. A node that does not know one skips the frame.
const WALL_CLOCK: u8 = 36;
const WARNINGS: u8 = 41;
const GRANT: u8 = 42;
const CHANNEL: u8 = 48;
const NEW_DISK: u8 = 49;
const ABSENT_ROUTES: u8 = 50;
const ROSTER: u8 = 51;
pub(super) const ROUTED: u8 = 52;
pub(super) const LEAF: u8 = 53;
const PERSONAL: u8 = 54;
const NEIGHBOURS: u8 = 55;
const TOPOLOGY: u8 = 56;
const HELD_GRANTS: u8 = 57;
pub(super) const WEBHOOKS: u8 = 58;
// These are [unpacked](crate::packing) before they are decoded, and only sent to nodes that do that.
pub(crate) const PACKED: u8 = 61;
pub(crate) const PACKED_TRANSIENT: u8 = 62;
pub(crate) const TEMPLATE: u8 = 63;

/// A step of the exchange in `core/new_disk.rs`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum NewDiskStep {
    Holding = 0,
    Offered = 1,
    Ready = 2,
}

impl NewDiskStep {
    const ALL: [Self; 3] = [Self::Holding, Self::Offered, Self::Ready];
}

/// A frame, with its body as `B` if another module encodes that.
#[derive(Debug, PartialEq)]
pub(crate) enum LinkFrame<B = Bytes> {
    Released(Frame),
    /// A reading of the sender's clocks.
    WallClock(B),
    /// The repair of V2X warnings.
    Warnings(B),
    /// The sender's grant, as a setting. A leaf is also sent those of other nodes.
    Grant(B),
    /// The grants that a leaf holds.
    HeldGrants(Vec<HeldGrant>),
    NewDisk(NewDiskStep),
    /// The exchange in `core/first_routes.rs`.
    AbsentRoutes(B),
    /// What a server knows of nodes that the receiver does not watch by SWIM.
    Roster(Vec<Listing>),
    Routed(Routed),
    Neighbours(Neighbours),
    Topology(TopologyFrame),
    /// From the hub of a leaf to that of its server, or back.
    Leaf(B),
    /// From the webhooks of one node to those of another.
    Webhooks(B),
    /// The exchange of [personal settings](crate::settings::personal).
    Personal(B),
    /// A frame of the [`Channel`](crate::Channel) with this number.
    Channel {
        number: u8,
        body: B,
    },
}

impl<B: AsRef<[u8]>> LinkFrame<B> {
    pub(crate) fn encode(&self) -> Bytes {
        let (head, body): (&[u8], _) = match self {
            Self::Released(frame) => return frame.encode(),
            Self::NewDisk(step) => return vec![NEW_DISK, *step as u8].into(),
            Self::Roster(listings) => return encode(ROSTER, listings),
            Self::Routed(routed) => return encode(ROUTED, routed),
            Self::Neighbours(neighbours) => return encode(NEIGHBOURS, neighbours),
            Self::Topology(frame) => return encode(TOPOLOGY, frame),
            Self::HeldGrants(held) => return encode(HELD_GRANTS, held),
            Self::WallClock(body) => (&[WALL_CLOCK], body),
            Self::Warnings(body) => (&[WARNINGS], body),
            Self::Leaf(body) => (&[LEAF], body),
            Self::Webhooks(body) => (&[WEBHOOKS], body),
            Self::Personal(body) => (&[PERSONAL], body),
            Self::Grant(body) => (&[GRANT], body),
            Self::AbsentRoutes(body) => (&[ABSENT_ROUTES], body),
            Self::Channel { number, body } => (&[CHANNEL, *number], body),
        };
        [head, body.as_ref()].concat().into()
    }
}

impl LinkFrame {
    /// `None` for a kind that only a later release knows.
    #[inline]
    pub(crate) fn decode(bytes: Bytes) -> Result<Option<Self>, WireError> {
        Ok(match *bytes {
            [WALL_CLOCK, ..] => Some(Self::WallClock(bytes.slice(1..))),
            [WARNINGS, ..] => Some(Self::Warnings(bytes.slice(1..))),
            [NEW_DISK, step, ..] => {
                NewDiskStep::ALL.get(usize::from(step)).copied().map(Self::NewDisk)
            }
            [ABSENT_ROUTES, ..] => Some(Self::AbsentRoutes(bytes.slice(1..))),
            [ROSTER, ..] => Some(Self::Roster(decode(ROSTER, &bytes[1..])?)),
            [ROUTED, ..] => Some(Self::Routed(decode(ROUTED, &bytes[1..])?)),
            [NEIGHBOURS, ..] => Some(Self::Neighbours(decode(NEIGHBOURS, &bytes[1..])?)),
            [TOPOLOGY, ..] => Some(Self::Topology(decode(TOPOLOGY, &bytes[1..])?)),
            [HELD_GRANTS, ..] => Some(Self::HeldGrants(decode(HELD_GRANTS, &bytes[1..])?)),
            [LEAF, ..] => Some(Self::Leaf(bytes.slice(1..))),
            [WEBHOOKS, ..] => Some(Self::Webhooks(bytes.slice(1..))),
            [PERSONAL, ..] => Some(Self::Personal(bytes.slice(1..))),
            [GRANT, ..] => Some(Self::Grant(bytes.slice(1..))),
            [CHANNEL, number, ..] => Some(Self::Channel { number, body: bytes.slice(2..) }),
            _ => Frame::decode(bytes)?.map(Self::Released),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frames_keep_their_released_bytes() {
        let body = || Bytes::from_static(&[7]);
        for (frame, bytes) in [
            (LinkFrame::Released(Frame::Clock(7)), &[32, 7][..]),
            (LinkFrame::WallClock(body()), &[36, 7]),
            (LinkFrame::Warnings(body()), &[41, 7]),
            (LinkFrame::Grant(body()), &[42, 7]),
            (LinkFrame::Channel { number: 2, body: body() }, &[48, 2, 7]),
        ] {
            assert_eq!(frame.encode(), bytes);
            assert_eq!(LinkFrame::decode(bytes.into()), Ok(Some(frame)));
        }
        assert_eq!(LinkFrame::decode(Bytes::from_static(&[CHANNEL])), Ok(None));
    }

    #[test]
    fn no_other_frame_has_a_packed_kind() {
        for kind in [PACKED, PACKED_TRANSIENT, TEMPLATE] {
            assert_eq!(LinkFrame::decode(vec![kind, 0, 0].into()), Ok(None), "{kind}");
        }
    }
}
