//! Tests one core with scripted handshakes.

use bytes::Bytes;
use verge_model::{Millis, NodeId, Now, Role, UnixMillis};

use crate::wire::{Features, Frame, Hello, Mode};
use crate::{
    Lane, LinkKind, MeshConfig, MeshCore, NodeInfo, Output, Restored, RouteHead, WIRE_VERSION,
};

const NOW: Now = Now { mono: Millis(1_000), wall: UnixMillis(1_000) };

fn id(name: &str) -> NodeId {
    name.parse().unwrap()
}

fn config(name: &str) -> MeshConfig {
    MeshConfig {
        node_id: id(name),
        role: Role::Rsu,
        region: "north".into(),
        advertise: "10.0.0.1:14600".parse().unwrap(),
        position: None,
        listeners: Vec::new(),
        admin: None,
        incarnation: 3,
        log_id: 7,
        dials_only: false,
        join: Vec::new(),
        lookup_timeout: MeshConfig::LOOKUP_TIMEOUT,
        forget_after: None,
    }
}

fn core() -> MeshCore {
    MeshCore::new(config("own"), Restored::default(), NOW, 1)
}

fn hello(name: &str) -> Hello {
    let info = NodeInfo { mesh_addr: "10.0.0.2:14600".parse().unwrap(), ..config(name).info() };
    Hello {
        version: 1,
        version_max: WIRE_VERSION,
        info,
        routes: None,
        received: Vec::new(),
        known_incarnation: 0,
    }
}

fn greet(core: &mut MeshCore, kind: LinkKind, hello: Hello) -> Vec<String> {
    let peer = hello.info.node_id.clone();
    greet_as(core, &peer, kind, hello)
}

fn greet_as(core: &mut MeshCore, peer: &NodeId, kind: LinkKind, hello: Hello) -> Vec<String> {
    core.handle_link_up(peer, kind, hello.info.mesh_addr, NOW);
    let features = Features::ALWAYS.with_mode(Mode::Peer);
    core.handle_hello(peer, kind, features.after(&Frame::Hello(hello).encode()), NOW);
    transcript(core)
}

/// Refusals, closes and what else an operator would hear; frames by their kind byte.
#[expect(clippy::wildcard_enum_match_arm, reason = "what is not named is not of interest here")]
fn transcript(core: &mut MeshCore) -> Vec<String> {
    std::iter::from_fn(|| core.poll_output())
        .filter_map(|output| match output {
            Output::Refused { peer, kind, reason } => {
                Some(format!("refused {peer} {kind:?}: {reason}"))
            }
            Output::Close { reason, .. } => Some(format!("closed: {reason}")),
            Output::DiskBehind { incarnation, .. } => Some(format!("disk behind {incarnation}")),
            Output::Send { frame, .. } => Some(format!("frame {}", frame[0])),
            _ => None,
        })
        .collect()
}

#[test]
fn who_may_not_be_talked_to_is_told_why() {
    let own_name = greet(&mut core(), LinkKind::Fast, hello("own"));
    assert_eq!(
        own_name,
        ["refused own Fast: the address leads back here, or another node has this node's name"]
    );

    let version = Hello { version: 9, version_max: 10, ..hello("b") };
    assert_eq!(
        greet(&mut core(), LinkKind::Fast, version),
        ["refused b Fast: it needs mesh version 9, and this node speaks 2"]
    );

    assert_eq!(
        greet_as(&mut core(), &id("c"), LinkKind::Bulk, hello("b")),
        ["refused c Bulk: its certificate names 'c', but it calls itself 'b'"]
    );

    let absurd = Hello { known_incarnation: u32::MAX, ..hello("b") };
    assert_eq!(
        greet(&mut core(), LinkKind::Fast, absurd),
        ["refused b Fast: it knows incarnation 4294967295 of this node, which is at incarnation 3"]
    );
}

/// A handshake of `742e8a18`, up to its highest version and its features.
const HELLO: &[u8] = b"\x01\x01\x01b\0\x05north\0\0\x0a\0\0\x02\x88\x72\0\0\x03\x07\0\0\0\0";

#[test]
fn the_handshake_keeps_its_bytes_and_a_later_release_is_let_in() {
    let config = MeshConfig { advertise: "10.0.0.2:14600".parse().unwrap(), ..config("b") };
    let mut sender = MeshCore::new(config, Restored::default(), NOW, 1);
    sender.handle_link_up(&id("own"), LinkKind::Fast, "10.0.0.1:14600".parse().unwrap(), NOW);
    let sent = std::iter::from_fn(|| sender.poll_output()).find_map(|output| {
        let Output::Hello { frame, .. } = output else { return None };
        Some(frame)
    });
    assert_eq!(sent.unwrap()[..HELLO.len() + 2], [HELLO, &[2, 37]].concat());

    let later = Hello { version: 2, version_max: 3, ..hello("b") };
    assert_eq!(
        greet(&mut core(), LinkKind::Fast, later),
        ["frame 36", "frame 36", "frame 70", "frame 12", "frame 32", "frame 3", "frame 30"]
    );
}

#[test]
fn an_older_release_is_told_to_upgrade_through_742e8a18() {
    // Version 1, version 2 without features, and 0.2.0.
    for rest in [&[][..], &[2], &[2, 13]] {
        let mut core = core();
        core.handle_link_up(&id("b"), LinkKind::Fast, "10.0.0.2:14600".parse().unwrap(), NOW);
        core.handle_hello(&id("b"), LinkKind::Fast, [HELLO, rest].concat().into(), NOW);
        let heard = transcript(&mut core);
        assert!(heard.len() == 1 && heard[0].contains("upgrade it through 742e8a18"), "{heard:?}");
        assert!(!core.is_linked(id("b").key(), LinkKind::Fast));
    }
}

#[test]
fn both_links_of_a_pair_lead_to_one_life_of_the_peer() {
    let mut core = core();
    let life = |incarnation| {
        let mut hello = hello("b");
        hello.info.incarnation = incarnation;
        hello
    };
    assert_eq!(
        greet(&mut core, LinkKind::Fast, life(2)),
        ["frame 36", "frame 36", "frame 70", "frame 12", "frame 32", "frame 3", "frame 30"],
        "its clocks on each lane, how it serves, digests, its clock, a snapshot of no routes, and no Wills"
    );
    assert_eq!(
        greet(&mut core, LinkKind::Bulk, life(1)),
        ["refused b Bulk: its handshake names an earlier incarnation of a linked node"]
    );
    assert_eq!(
        greet(&mut core, LinkKind::Bulk, life(3)),
        ["refused b Fast: the node restarted", "frame 36", "frame 36"]
    );
    assert!(!core.is_linked(id("b").key(), LinkKind::Fast));
    assert!(core.is_linked(id("b").key(), LinkKind::Bulk));
    // On another disk, in the same minute.
    let mut other_disk = life(3);
    other_disk.info.log_id += 1;
    let heard = greet(&mut core, LinkKind::Fast, other_disk);
    assert!(heard.contains(&"refused b Bulk: the node restarted".into()), "{heard:?}");
}

#[test]
fn security_nothing_is_taken_before_the_greeting_and_nothing_twice() {
    let mut core = core();
    let (peer, key) = (id("b"), id("b").key());
    let handover = Frame::Handover(Bytes::from_static(b"takeover")).encode();
    core.handle_frame(key, Lane::Control, handover.clone(), NOW);
    core.handle_link_up(&peer, LinkKind::Fast, "10.0.0.2:14600".parse().unwrap(), NOW);
    core.handle_frame(key, Lane::Control, handover.clone(), NOW);
    core.handle_datagram(key, b"packet", NOW);
    assert_eq!(transcript(&mut core), [""; 0]);
    assert_eq!(core.counters().frames_stray, 3);

    core.handle_hello(&peer, LinkKind::Fast, handover, NOW);
    assert_eq!(transcript(&mut core), ["closed: its first frame is not a handshake"]);
    assert_eq!(
        greet(&mut core, LinkKind::Fast, hello("b")),
        ["closed: it broke the protocol a short while ago"]
    );
}

#[test]
fn a_later_life_that_peers_know_is_reported() {
    let behind = Hello {
        known_incarnation: 8,
        routes: Some(RouteHead { incarnation: 8, seq: 40 }),
        ..hello("b")
    };
    assert_eq!(
        greet(&mut core(), LinkKind::Fast, behind),
        [
            "frame 36",
            "frame 36",
            "frame 70",
            "disk behind 8",
            "frame 12",
            "frame 32",
            "frame 3",
            "frame 30"
        ]
    );
}

#[test]
fn nodes_of_other_regions_and_the_cloud_get_no_routes_and_may_not_send_any() {
    for (region, role) in [("south", Role::Rsu), ("north", Role::Cloud)] {
        let mut core = core();
        core.add_route("cam/#", Now::default());
        let mut other = hello("b");
        other.info.region = region.into();
        other.info.role = role;
        assert_eq!(
            greet(&mut core, LinkKind::Fast, other),
            ["frame 36", "frame 36", "frame 70"],
            "{region}"
        );
        let chunk = crate::wire::RouteChunk {
            head: RouteHead::default(),
            index: 0,
            since: Vec::new(),
            last: true,
            routes: vec![("#".into(), 1)],
        };
        let frame = Frame::RouteChunk(chunk).encode();
        core.handle_frame(id("b").key(), Lane::Control, frame, NOW);
        assert_eq!(
            transcript(&mut core),
            ["closed: it sent session data, but shares no sessions with this node"]
        );
        assert_eq!(core.remote_routes().count(), 0);
    }
}
