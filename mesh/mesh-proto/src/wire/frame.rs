//! Every frame, its number and its body.

use std::net::SocketAddr;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use verge_model::{Class, Incarnation, NodeKey};

use super::departure::Departure;
use super::hello::{Hello, RouteHead};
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

/// What travels on a link. The numbers are on the wire: never re-use one. 36 is a reading of the
/// sender's clocks, which `wall_clocks` encodes.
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
        /// The filter.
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
    /// The head.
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
    /// The record.
    pub record: Bytes,
}

/// Everything up to `last` of the receiver's log is durable at the sender.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ForwardAck {
    /// The class.
    pub class: Class,
    /// Which log.
    pub log_id: u64,
    /// The last sequence.
    pub last: u64,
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
const REGISTRY_PUT: u8 = 7;
const REGISTRY_ACK: u8 = 8;
const SUPERSEDED: u8 = 9;
pub(super) const LOOKUP_ASK: u8 = 10;
pub(super) const LOOKUP_REPLY: u8 = 11;
const GROUP_DIGESTS: u8 = 12;
const BUCKET_DIGESTS: u8 = 13;
pub(super) const BUCKET_KEYS: u8 = 14;
pub(super) const REPAIR_WANTS: u8 = 15;
pub(super) const REPAIR_ENTRIES: u8 = 16;
const FORWARD: u8 = 17;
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
const TRAIL: u8 = 33;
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
mod tests {
    use verge_model::{Claim, ClientKey};

    use super::super::registry::RegistryItem;
    use super::super::relayed::Word;
    use super::*;
    use crate::output::Lane;

    fn frames() -> Vec<Frame> {
        let head = RouteHead { incarnation: 2, seq: 9 };
        let client = ClientKey::anonymous("obu-1");
        let winner = Claim { epoch: 3, node: "b".parse::<verge_model::NodeId>().unwrap().key() };
        let item = RegistryItem { client: client.clone(), entry: Bytes::from_static(b"e") };
        vec![
            Frame::RouteOps(RouteOps {
                incarnation: 2,
                first: 8,
                since: vec![70_000],
                changes: vec![
                    RouteChange::Add("a/#".into()),
                    RouteChange::Remove { filter: "b".into(), added: 3 },
                ],
            }),
            Frame::RouteChunk(RouteChunk {
                head,
                index: 0,
                last: true,
                routes: vec![("a".into(), 1)],
                since: vec![5],
            }),
            Frame::Clock(70_001),
            Frame::Trail(TrailFrame {
                client: client.clone(),
                hops: 1,
                word: crate::TrailWord::Passed { carriers: vec![NodeKey(4)] },
            }),
            Frame::RouteAck(RouteAck { head }),
            Frame::RouteChunkAck(RouteChunkAck { head, index: 4 }),
            Frame::RouteResync(RouteResync { head: None }),
            Frame::RegistryPut(RegistryPut { id: 1, item: item.clone() }),
            Frame::RegistryAck(RegistryAck { id: 1, client: client.clone(), winner, clean: true }),
            Frame::Superseded(Superseded { client: client.clone(), winner, clean: false }),
            Frame::RegistryForget(RegistryForget { client: client.clone(), digest: [3; 8] }),
            Frame::Begun(SessionName { client: client.clone(), session: 8 }),
            Frame::TakenOver(SessionName { client: client.clone(), session: 8 }),
            Frame::Beginnings(vec![Beginning { hash: 1, node: winner.node, session: 8 }]),
            Frame::LookupAsk(LookupAsk { id: 5, client }),
            Frame::LookupReply(LookupReply { id: 5, entry: None }),
            Frame::GroupDigests(GroupDigests { from: 0, groups: vec![(255, [1; 8])] }),
            Frame::BucketDigests(BucketDigests {
                group: 255,
                buckets: vec![(3, [4; 8])],
                takes_tags: true,
                next: None,
            }),
            Frame::BucketKeys(BucketKeys { from: 0, to: u64::MAX, keys: vec![([0; 8], [2; 8])] }),
            Frame::BucketTags(BucketTags {
                group: 1,
                salt: 2,
                are_wanted: true,
                buckets: [(3, vec![[4; 4]])].into(),
            }),
            Frame::RepairWants(RepairWants { keys: vec![[7; 8]] }),
            Frame::RepairEntries(RepairEntries { items: vec![item] }),
            Frame::Forward(Forward {
                class: Class::Safety,
                seq: 1 << 40,
                record: Bytes::from_static(b"denm"),
            }),
            Frame::ForwardAck(ForwardAck { class: Class::Bulk, log_id: 77, last: 12 }),
            Frame::Handover(Bytes::from_static(b"takeover")),
            Frame::Admin(Bytes::from_static(b"request")),
            Frame::Uplink(Bytes::from_static(b"batch")),
            Frame::Transient(Bytes::from_static(b"message")),
            Frame::Suspected(Bytes::from_static(b"update")),
            Frame::Swim(Bytes::from_static(b"packet")),
            Frame::Leaving,
            Frame::FlushAsk(vec![NodeKey(4)]),
            Frame::Twin("10.0.0.1:7883".parse().unwrap()),
            Frame::FlushDone(FlushDone { heads: vec![(winner.node, head)] }),
            Frame::Retained(Bytes::from_static(b"digests")),
            Frame::Wills(WillsFrame::Kept { serial: 7 }),
            Frame::Region(Box::new(Frame::RouteAck(RouteAck { head }))),
            Frame::Service(Service { draining: true, full: false, clients: 300 }),
            Frame::Departures(vec![Departure { node: "gone".parse().unwrap(), turn: 3 }]),
            Frame::Relayed(Relayed {
                from: winner.node,
                to: NodeKey(2),
                link: 3,
                word: Word::Frame(Lane::Safety),
                bytes: Bytes::from_static(b"frame"),
            }),
        ]
    }

    #[test]
    fn frames_decode_to_what_was_encoded() {
        for frame in frames() {
            assert_eq!(Frame::decode(frame.encode()), Ok(Some(frame)));
        }
    }

    #[test]
    fn unknown_kinds_are_skipped_and_later_fields_ignored() {
        assert_eq!(Frame::decode(Bytes::from_static(&[250, 1, 2])), Ok(None));
        let ack = Frame::ForwardAck(ForwardAck { class: Class::Bulk, log_id: 7, last: 1 });
        let longer = [&ack.encode()[..], b"field of version 2"].concat();
        assert_eq!(Frame::decode(longer.into()), Ok(Some(ack)));
    }

    #[test]
    fn routes_are_understood_with_and_without_their_times() {
        let changes = vec![RouteChange::Add("a".into())];
        let bare = RouteOps { incarnation: 2, first: 8, changes, since: Vec::new() };
        let earlier = Bytes::from_static(&[ROUTE_OPS, 2, 8, 1, 0, 1, b'a']);
        assert_eq!(Frame::decode(earlier.clone()), Ok(Some(Frame::RouteOps(bare.clone()))));
        let timed = Frame::RouteOps(RouteOps { since: vec![9], ..bare }).encode();
        assert_eq!(timed, [&earlier[..], &[1, 9]].concat());
    }

    #[test]
    fn broken_bytes_are_refused_without_panic() {
        assert_eq!(Frame::decode(Bytes::new()), Err(WireError::Empty));
        for frame in frames() {
            let bytes = frame.encode();
            for len in 1..bytes.len() {
                let _ = Frame::decode(bytes.slice(..len));
            }
        }
        let forward = Bytes::from_static(&[FORWARD, 9, 0, 0, 0, 0, 0, 0, 0, 1]);
        assert!(matches!(Frame::decode(forward), Err(WireError::Malformed { kind: FORWARD, .. })));
    }
}
