//! Every frame, its number and its body.

use std::net::SocketAddr;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use verge_model::{Class, Incarnation, NodeKey};

use super::departure::Departure;
use super::hello::{Hello, RouteHead};
use super::leaves::{HeldGrant, Listing, Neighbours, Routed, TopologyFrame};
use super::registry::{
    Beginning, BucketDigests, BucketKeys, BucketTags, GroupDigests, LookupAsk, LookupReply,
    RegistryAck, RegistryForget, RegistryPut, RepairEntries, RepairWants, SessionName, Superseded,
};
use super::relayed::Relayed;
use super::service::Service;
use super::sweep::SweepFrame;
use super::trail::TrailFrame;
use super::wills::WillsFrame;
use crate::limits::FRAME_BYTES_MAX;
use crate::settings::SettingsFrame;

/// What travels on a link. The numbers are on the wire: never re-use one.
#[derive(Debug, Clone, PartialEq)]
pub enum Frame {
    /// 1: the greeting.
    Hello(Hello),
    /// 2: consecutive route operations of the sender.
    RouteOps(RouteOps),
    /// 3: part of a snapshot of the sender's routes.
    RouteChunk(RouteChunk),
    /// 4: the receiver's route operations are durable here up to a head.
    RouteAck(RouteAck),
    /// 5: a snapshot chunk arrived.
    RouteChunkAck(RouteChunkAck),
    /// 6: the receiver's operations do not follow what is known here.
    RouteResync(RouteResync),
    /// 7: merge this registry entry.
    RegistryPut(RegistryPut),
    /// 8: a put is merged and durable.
    RegistryAck(RegistryAck),
    /// 9: a session of the receiver has a greater claim.
    Superseded(Superseded),
    /// 10: what do you know of this session?
    LookupAsk(LookupAsk),
    /// 11: this.
    LookupReply(LookupReply),
    /// 12: digests of the registry groups both are homes of.
    GroupDigests(GroupDigests),
    /// 13: digests of a differing group's buckets.
    BucketDigests(BucketDigests),
    /// 14: keys and digests of a differing bucket's entries.
    BucketKeys(BucketKeys),
    /// 35: the same and the next in fewer bytes, for many buckets.
    BucketTags(BucketTags),
    /// 15: which entries the sender of the keys is to send.
    RepairWants(RepairWants),
    /// 16: entries to merge.
    RepairEntries(RepairEntries),
    /// 17: one message.
    Forward(Forward),
    /// 18: custody of messages.
    ForwardAck(ForwardAck),
    /// 19: the handover protocol's.
    Handover(Bytes),
    /// 20: the uplink protocol's.
    Uplink(Bytes),
    /// 21: the sender leaves the mesh.
    Leaving,
    /// 22: a session ended everywhere; its entry may go.
    RegistryForget(RegistryForget),
    /// 23: a message that nobody keeps (QoS 0): it goes now or never.
    Transient(Bytes),
    /// 24: the receiver is suspected, or said, to be dead; an update of SWIM's.
    Suspected(Bytes),
    /// 25: a SWIM packet that must not be lost.
    Swim(Bytes),
    /// 26: say when all you owe me from before you had the routes of these nodes has reached me. An earlier
    /// Verge names none, and speaks of all.
    FlushAsk(Vec<NodeKey>),
    /// 27: it has.
    FlushDone(FlushDone),
    /// 28: a new session begins at the sender.
    Begun(SessionName),
    /// 29: the client of this session of the receiver has begun another elsewhere.
    TakenOver(SessionName),
    /// 31: where clients began sessions, of whom both are homes.
    Beginnings(Vec<Beginning>),
    /// 32: the sender's monotonic clock, in milliseconds, by which it says since when it wants a filter.
    Clock(u64),
    /// 33: how far the messages of a client have come that has moved.
    Trail(TrailFrame),
    /// 34: what is on its way between regions is to arrive, or has.
    Sweep(SweepFrame),
    /// 40: a step of the exchange of retained messages.
    Retained(Bytes),
    /// 30: Wills of connected clients, which others publish when their node is dead.
    Wills(WillsFrame),
    /// 75: a frame of routes (2 to 6) that speaks for a region and not for a node.
    Region(Box<Frame>),
    /// 76: what two other nodes say to each other, or one of them to the receiver.
    Relayed(Relayed),
    /// 60: another node presents the receiver's identity, from this address, and was refused.
    Twin(SocketAddr),
    /// 70: how the sender serves.
    Service(Service),
    /// 71: nodes that will not come back, and those that did.
    Departures(Vec<Departure>),
    /// 80: a step of the replication of settings.
    Settings(SettingsFrame),
    /// 81: a request to the admin API of the receiver, or the response to one.
    Admin(Bytes),
    /// 36: a reading of the sender's clocks.
    WallClock(Bytes),
    /// 41: the repair of V2X warnings.
    Warnings(Bytes),
    /// 42: the sender's grant, as a setting. A leaf is also sent those of other nodes.
    Grant(Bytes),
    /// 48: a frame of the [`Channel`](crate::Channel) with this number.
    Channel(u8, Bytes),
    /// 49: a step of the exchange in `core/new_disk.rs`.
    NewDisk(NewDiskStep),
    /// 50: the exchange in `core/first_routes.rs`.
    AbsentRoutes(Bytes),
    /// 51: what a server knows of nodes that the receiver does not watch by SWIM.
    Roster(Vec<Listing>),
    /// 52: a frame between two nodes without a link.
    Routed(Routed),
    /// 53: from the hub of a leaf to that of its server, or back.
    Leaf(Bytes),
    /// 54: the exchange of personal settings.
    Personal(Bytes),
    /// 55: the choice of a leaf's neighbours.
    Neighbours(Neighbours),
    /// 56: a change between leaf and peer.
    Topology(TopologyFrame),
    /// 57: the grants that a leaf holds.
    HeldGrants(Vec<HeldGrant>),
    /// 58: from the webhooks of one node to those of another.
    Webhooks(Bytes),
}

/// How far a node with a new disk has its sessions back.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NewDiskStep {
    /// The sender holds its routes for the receiver's sessions.
    Holding = 0,
    /// The sender has offered all of those sessions.
    Offered = 1,
    /// The sender has claimed them, and its routes are complete.
    Ready = 2,
}

impl NewDiskStep {
    const ALL: [Self; 3] = [Self::Holding, Self::Offered, Self::Ready];
}

/// Operations `first`, `first + 1`, … of one life.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RouteOps {
    /// The sender's life.
    pub incarnation: Incarnation,
    /// The sequence of the first operation.
    pub first: u64,
    /// The operations.
    pub changes: Vec<RouteChange>,
    /// For each addition, since when the filter is wanted, by the sender's [`Frame::Clock`]. Behind the
    /// others; an earlier Verge does not say it.
    #[serde(skip)]
    pub since: Vec<u64>,
}

/// One route operation. Its dot is (incarnation, sequence).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RouteChange {
    /// The origin wants messages matching the filter.
    Add(String),
    /// The origin does not want them any more.
    Remove {
        filter: String,
        /// The sequence of the addition it takes back.
        added: u64,
    },
}

/// Part of a snapshot: applied as a whole when the last part is there.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RouteChunk {
    /// The head from which operations will follow.
    pub head: RouteHead,
    /// 0 for the first part, and so on.
    pub index: u64,
    /// Whether this is the last part.
    pub last: bool,
    /// Filters and the sequences of their additions.
    pub routes: Vec<(String, u64)>,
    /// As [`RouteOps::since`], for each filter.
    #[serde(skip)]
    pub since: Vec<u64>,
}

/// Durable up to here.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RouteAck {
    pub head: RouteHead,
}

/// A chunk is staged; the sender may go on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RouteChunkAck {
    /// The snapshot.
    pub head: RouteHead,
    /// The chunk.
    pub index: u64,
}

/// Start again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RouteResync {
    /// What is known; `None`: nothing.
    pub head: Option<RouteHead>,
}

/// One message of the sender's log for the receiver.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Forward {
    /// The class, and so the log.
    pub class: Class,
    /// The place in the log.
    pub seq: u64,
    pub record: Bytes,
}

/// Everything up to `last` of the receiver's log is durable at the sender.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ForwardAck {
    pub class: Class,
    /// Which log.
    pub log_id: u64,
    /// The last sequence.
    pub last: u64,
}

impl ForwardAck {
    /// As a log id on a link with [packing](crate::packing): the one of the link's handshake. It is nine bytes shorter.
    pub const LOG_OF_LINK: u64 = 0;

    /// The acknowledgement that a frame is, if it is one.
    pub(crate) fn of_frame(frame: &[u8]) -> Option<Self> {
        decode(FORWARD_ACK, frame.strip_prefix(&[FORWARD_ACK])?).ok()
    }
}

/// Whatever the sender planned before it had routes up to these heads, durably, is in the
/// receiver's custody, as far as it is the receiver's.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FlushDone {
    /// How far the sender has the routes of each origin that it was asked for.
    pub heads: Vec<(NodeKey, RouteHead)>,
}

/// Why bytes are no frame. The peer is at fault.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum WireError {
    /// No bytes.
    #[error("a frame is empty")]
    Empty,
    /// More than [`FRAME_BYTES_MAX`].
    #[error("a frame has {0} bytes, more than {FRAME_BYTES_MAX}")]
    TooLarge(usize),
    /// The body does not follow its kind.
    #[error("a frame of kind {kind} is malformed: {detail}")]
    Malformed {
        /// The kind byte.
        kind: u8,
        /// What is wrong.
        detail: String,
    },
}

const HELLO: u8 = 1;
const ROUTE_OPS: u8 = 2;
const ROUTE_CHUNK: u8 = 3;
const ROUTE_ACK: u8 = 4;
const ROUTE_CHUNK_ACK: u8 = 5;
const ROUTE_RESYNC: u8 = 6;
pub(super) const REGISTRY_PUT: u8 = 7;
pub(super) const REGISTRY_ACK: u8 = 8;
pub(super) const SUPERSEDED: u8 = 9;
pub(super) const LOOKUP_ASK: u8 = 10;
pub(super) const LOOKUP_REPLY: u8 = 11;
const GROUP_DIGESTS: u8 = 12;
const BUCKET_DIGESTS: u8 = 13;
pub(super) const BUCKET_KEYS: u8 = 14;
pub(super) const REPAIR_WANTS: u8 = 15;
pub(super) const REPAIR_ENTRIES: u8 = 16;
pub(super) const FORWARD: u8 = 17;
const FORWARD_ACK: u8 = 18;
pub(super) const HANDOVER: u8 = 19;
const UPLINK: u8 = 20;
const LEAVING: u8 = 21;
pub(super) const REGISTRY_FORGET: u8 = 22;
pub(super) const TRANSIENT: u8 = 23;
const SUSPECTED: u8 = 24;
const SWIM: u8 = 25;
const FLUSH_ASK: u8 = 26;
const FLUSH_DONE: u8 = 27;
pub(super) const BEGUN: u8 = 28;
pub(super) const TAKEN_OVER: u8 = 29;
const BEGINNINGS: u8 = 31;
const CLOCK: u8 = 32;
pub(super) const TRAIL: u8 = 33;
const SWEEP: u8 = 34;
pub(super) const BUCKET_TAGS: u8 = 35;
pub(super) const RETAINED: u8 = 40;
const WILLS: u8 = 30;
const TWIN: u8 = 60;
const REGION: u8 = 75;
const SERVICE: u8 = 70;
const DEPARTURES: u8 = 71;
const SETTINGS: u8 = 80;
pub(super) const ADMIN: u8 = 81;
pub(super) const RELAYED: u8 = 76;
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
// These are [unpacked](crate::packing) before they are decoded.
pub(crate) const PACKED: u8 = 61;
pub(crate) const PACKED_TRANSIENT: u8 = 62;
pub(crate) const TEMPLATE: u8 = 63;

/// What stands before and after a frame that is passed on, with room to spare.
const RELAYED_HEADER: usize = 64;

/// Kind, class and sequence.
const FORWARD_HEADER: usize = 1 + 1 + 8;

impl Frame {
    /// The bytes of the frame.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        match self {
            Self::Hello(body) => body.encode(vec![HELLO]).into(),
            Self::RouteOps(body) => encode(ROUTE_OPS, &(body, &body.since)),
            Self::RouteChunk(body) => encode(ROUTE_CHUNK, &(body, &body.since)),
            Self::RouteAck(body) => encode(ROUTE_ACK, body),
            Self::RouteChunkAck(body) => encode(ROUTE_CHUNK_ACK, body),
            Self::RouteResync(body) => encode(ROUTE_RESYNC, body),
            Self::RegistryPut(body) => encode(REGISTRY_PUT, body),
            Self::RegistryAck(body) => encode(REGISTRY_ACK, body),
            Self::Superseded(body) => encode(SUPERSEDED, body),
            Self::LookupAsk(body) => encode(LOOKUP_ASK, body),
            Self::LookupReply(body) => encode(LOOKUP_REPLY, body),
            Self::GroupDigests(body) => encode(GROUP_DIGESTS, body),
            Self::BucketDigests(body) => encode(BUCKET_DIGESTS, &(body, body.takes_tags)),
            Self::BucketTags(body) => encode(BUCKET_TAGS, body),
            Self::BucketKeys(body) => encode(BUCKET_KEYS, body),
            Self::RepairWants(body) => encode(REPAIR_WANTS, body),
            Self::RepairEntries(body) => encode(REPAIR_ENTRIES, body),
            Self::Forward(Forward { class, seq, record }) => {
                let mut out = BytesMut::with_capacity(FORWARD_HEADER + record.len());
                out.put_u8(FORWARD);
                out.put_u8(*class as u8);
                out.put_u64(*seq);
                out.put_slice(record);
                out.freeze()
            }
            Self::ForwardAck(body) => encode(FORWARD_ACK, body),
            Self::Handover(body) => raw(HANDOVER, body),
            Self::Admin(body) => raw(ADMIN, body),
            Self::Uplink(body) => raw(UPLINK, body),
            Self::Transient(body) => raw(TRANSIENT, body),
            Self::Suspected(body) => raw(SUSPECTED, body),
            Self::Swim(body) => raw(SWIM, body),
            Self::Leaving => Bytes::from_static(&[LEAVING]),
            Self::FlushAsk(body) => encode(FLUSH_ASK, body),
            Self::FlushDone(body) => encode(FLUSH_DONE, body),
            Self::Begun(body) => encode(BEGUN, body),
            Self::TakenOver(body) => encode(TAKEN_OVER, body),
            Self::Beginnings(body) => encode(BEGINNINGS, body),
            Self::Clock(body) => encode(CLOCK, body),
            Self::Trail(body) => encode(TRAIL, body),
            Self::Sweep(body) => encode(SWEEP, body),
            Self::Retained(body) => raw(RETAINED, body),
            Self::Wills(body) => encode(WILLS, body),
            Self::Twin(body) => encode(TWIN, body),
            Self::Relayed(relayed) => relayed.encode(RELAYED),
            Self::Region(routes) => raw(REGION, &routes.encode()),
            Self::Service(body) => encode(SERVICE, body),
            Self::Settings(body) => encode(SETTINGS, body),
            Self::Departures(body) => encode(DEPARTURES, body),
            Self::RegistryForget(body) => encode(REGISTRY_FORGET, body),
            Self::WallClock(body) => raw(WALL_CLOCK, body),
            Self::Warnings(body) => raw(WARNINGS, body),
            Self::Grant(body) => raw(GRANT, body),
            Self::AbsentRoutes(body) => raw(ABSENT_ROUTES, body),
            Self::Leaf(body) => raw(LEAF, body),
            Self::Personal(body) => raw(PERSONAL, body),
            Self::Webhooks(body) => raw(WEBHOOKS, body),
            Self::Roster(body) => encode(ROSTER, body),
            Self::Routed(body) => encode(ROUTED, body),
            Self::Neighbours(body) => encode(NEIGHBOURS, body),
            Self::Topology(body) => encode(TOPOLOGY, body),
            Self::HeldGrants(body) => encode(HELD_GRANTS, body),
            Self::Channel(number, body) => [&[CHANNEL, *number], &body[..]].concat().into(),
            Self::NewDisk(step) => raw(NEW_DISK, &[*step as u8]),
        }
    }

    /// The inverse of [`Frame::encode`]; `None` if this version does not know the kind.
    ///
    /// # Errors
    /// The bytes are no frame.
    pub fn decode(mut bytes: Bytes) -> Result<Option<Self>, WireError> {
        if bytes.is_empty() {
            return Err(WireError::Empty);
        }
        if bytes.len() > FRAME_BYTES_MAX {
            return Err(WireError::TooLarge(bytes.len()));
        }
        let kind = bytes.get_u8();
        let frame = match kind {
            HELLO => {
                let malformed = |error: postcard::Error| error.to_string();
                let hello = Hello::decode(&bytes).map_err(malformed);
                Self::Hello(hello.map_err(|detail| WireError::Malformed { kind, detail })?)
            }
            ROUTE_OPS => {
                let (ops, since) = decode_with_later(kind, &bytes)?;
                Self::RouteOps(RouteOps { since, ..ops })
            }
            ROUTE_CHUNK => {
                let (chunk, since) = decode_with_later(kind, &bytes)?;
                Self::RouteChunk(RouteChunk { since, ..chunk })
            }
            ROUTE_ACK => Self::RouteAck(decode(kind, &bytes)?),
            ROUTE_CHUNK_ACK => Self::RouteChunkAck(decode(kind, &bytes)?),
            ROUTE_RESYNC => Self::RouteResync(decode(kind, &bytes)?),
            REGISTRY_PUT => Self::RegistryPut(decode(kind, &bytes)?),
            REGISTRY_ACK => Self::RegistryAck(decode(kind, &bytes)?),
            SUPERSEDED => Self::Superseded(decode(kind, &bytes)?),
            LOOKUP_ASK => Self::LookupAsk(decode(kind, &bytes)?),
            LOOKUP_REPLY => Self::LookupReply(decode(kind, &bytes)?),
            GROUP_DIGESTS => Self::GroupDigests(decode(kind, &bytes)?),
            BUCKET_DIGESTS => {
                let (digests, takes_tags) = decode_with_later(kind, &bytes)?;
                Self::BucketDigests(BucketDigests { takes_tags, ..digests })
            }
            BUCKET_TAGS => Self::BucketTags(decode(kind, &bytes)?),
            BUCKET_KEYS => Self::BucketKeys(decode(kind, &bytes)?),
            REPAIR_WANTS => Self::RepairWants(decode(kind, &bytes)?),
            REPAIR_ENTRIES => Self::RepairEntries(decode(kind, &bytes)?),
            FORWARD => {
                let malformed = |detail: &str| WireError::Malformed { kind, detail: detail.into() };
                if bytes.len() < FORWARD_HEADER - 1 {
                    return Err(malformed("it ends within its header"));
                }
                let class =
                    Class::log_from_u8(bytes.get_u8()).ok_or_else(|| malformed("unknown class"))?;
                let seq = bytes.get_u64();
                Self::Forward(Forward { class, seq, record: bytes })
            }
            FORWARD_ACK => Self::ForwardAck(decode(kind, &bytes)?),
            HANDOVER => Self::Handover(bytes),
            ADMIN => Self::Admin(bytes),
            UPLINK => Self::Uplink(bytes),
            TRANSIENT => Self::Transient(bytes),
            SUSPECTED => Self::Suspected(bytes),
            SWIM => Self::Swim(bytes),
            LEAVING => Self::Leaving,
            FLUSH_ASK if bytes.is_empty() => Self::FlushAsk(Vec::new()),
            FLUSH_ASK => Self::FlushAsk(decode(kind, &bytes)?),
            FLUSH_DONE => Self::FlushDone(decode(kind, &bytes)?),
            BEGUN => Self::Begun(decode(kind, &bytes)?),
            TAKEN_OVER => Self::TakenOver(decode(kind, &bytes)?),
            BEGINNINGS => Self::Beginnings(decode(kind, &bytes)?),
            CLOCK => Self::Clock(decode(kind, &bytes)?),
            TRAIL => Self::Trail(decode(kind, &bytes)?),
            SWEEP => Self::Sweep(decode(kind, &bytes)?),
            RETAINED => Self::Retained(bytes),
            WILLS => Self::Wills(decode(kind, &bytes)?),
            TWIN => Self::Twin(decode(kind, &bytes)?),
            SERVICE => Self::Service(decode(kind, &bytes)?),
            SETTINGS => Self::Settings(decode(kind, &bytes)?),
            DEPARTURES => Self::Departures(decode(kind, &bytes)?),
            REGISTRY_FORGET => Self::RegistryForget(decode(kind, &bytes)?),
            WALL_CLOCK => Self::WallClock(bytes),
            WARNINGS => Self::Warnings(bytes),
            GRANT => Self::Grant(bytes),
            ABSENT_ROUTES => Self::AbsentRoutes(bytes),
            LEAF => Self::Leaf(bytes),
            PERSONAL => Self::Personal(bytes),
            WEBHOOKS => Self::Webhooks(bytes),
            ROSTER => Self::Roster(decode(kind, &bytes)?),
            ROUTED => Self::Routed(decode(kind, &bytes)?),
            NEIGHBOURS => Self::Neighbours(decode(kind, &bytes)?),
            TOPOLOGY => Self::Topology(decode(kind, &bytes)?),
            HELD_GRANTS => Self::HeldGrants(decode(kind, &bytes)?),
            CHANNEL if !bytes.is_empty() => Self::Channel(bytes.get_u8(), bytes),
            NEW_DISK if !bytes.is_empty() => {
                return Ok(NewDiskStep::ALL.get(usize::from(bytes[0])).copied().map(Self::NewDisk));
            }
            RELAYED => {
                let malformed = |detail: &str| WireError::Malformed { kind, detail: detail.into() };
                Self::Relayed(Relayed::decode(bytes).map_err(malformed)?)
            }
            // Nothing else: frames within frames have an end.
            REGION if matches!(bytes.first(), Some(ROUTE_OPS..=ROUTE_RESYNC)) => {
                return Ok(Self::decode(bytes)?.map(|routes| Self::Region(Box::new(routes))));
            }
            _ => return Ok(None),
        };
        Ok(Some(frame))
    }

    /// Whether a record of `len` bytes fits a [`Frame::Forward`].
    #[must_use]
    pub fn carries(len: usize) -> bool {
        len <= FRAME_BYTES_MAX - FORWARD_HEADER - RELAYED_HEADER
    }
}

fn encode(kind: u8, body: &impl Serialize) -> Bytes {
    postcard::to_extend(body, vec![kind])
        .expect("frames hold only what postcard can write, into memory that grows")
        .into()
}

fn raw(kind: u8, body: &[u8]) -> Bytes {
    let mut out = BytesMut::with_capacity(1 + body.len());
    out.put_u8(kind);
    out.put_slice(body);
    out.freeze()
}

/// A body, and what a later version has put behind it if that is there.
fn decode_with_later<T, L>(kind: u8, bytes: &[u8]) -> Result<(T, L), WireError>
where
    T: DeserializeOwned,
    L: DeserializeOwned + Default,
{
    let (body, rest) = postcard::take_from_bytes(bytes)
        .map_err(|error| WireError::Malformed { kind, detail: error.to_string() })?;
    Ok((body, if rest.is_empty() { L::default() } else { decode(kind, rest)? }))
}

fn decode<T: DeserializeOwned>(kind: u8, bytes: &[u8]) -> Result<T, WireError> {
    match postcard::take_from_bytes(bytes) {
        Ok((body, _later_fields)) => Ok(body),
        Err(error) => Err(WireError::Malformed { kind, detail: error.to_string() }),
    }
}

#[cfg(test)]
mod tests;
