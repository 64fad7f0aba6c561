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
        Frame::WallClock(Bytes::from_static(b"clocks")),
        Frame::Warnings(Bytes::from_static(b"repair")),
        Frame::Grant(Bytes::from_static(b"grant")),
        Frame::Channel(2, Bytes::from_static(b"body")),
        Frame::NewDisk(NewDiskStep::Ready),
        Frame::AbsentRoutes(Bytes::from_static(b"routes")),
        Frame::Leaf(Bytes::from_static(b"lease")),
        Frame::Personal(Bytes::from_static(b"user")),
        Frame::Webhooks(Bytes::from_static(b"order")),
        Frame::Neighbours(Neighbours::Wanted(6)),
        Frame::Topology(TopologyFrame::Drain(4)),
        Frame::HeldGrants(vec![HeldGrant { node: "b".parse().unwrap(), hash: 5 }]),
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

/// The file has the bytes of `742e8a18`. Only add lines to it.
#[test]
fn frames_keep_their_bytes() {
    let line = |frame: &Frame| format!("{:x}\n", frame.encode());
    let recorded =
        std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/src/wire/frame/frames.hex"));
    assert_eq!(String::from_iter(frames().iter().map(line)), recorded.unwrap());
    assert_eq!(Frame::decode(Bytes::from_static(&[CHANNEL])), Ok(None));
}

#[test]
fn no_other_frame_has_a_packed_kind() {
    for kind in [PACKED, PACKED_TRANSIENT, TEMPLATE] {
        assert_eq!(Frame::decode(vec![kind, 0, 0].into()), Ok(None), "{kind}");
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
fn an_acknowledgement_of_custody_is_told_from_other_frames() {
    let ack = ForwardAck { class: Class::Bulk, log_id: 7, last: 1 };
    assert_eq!(ForwardAck::of_frame(&Frame::ForwardAck(ack).encode()), Some(ack));
    assert_eq!(ForwardAck::of_frame(&Frame::Leaving.encode()), None);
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
