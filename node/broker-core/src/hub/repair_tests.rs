//! Tests of retained message repair between hubs that are linked and partitioned.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use verge_mesh_proto::{LinkKind, MeshConfig, MeshCore, Restored};
use verge_model::{Class, Extent, Hlc, MessageId, Millis, NodeId, Now, Reach, Role, UnixMillis};
use verge_mqtt_proto::message::Message;
use verge_mqtt_proto::{KeptProperties, QoS, TopicName};
use verge_storage::{Batch, Family, Op, Promise};

use super::*;
use crate::hub::{HubConfig, HubOutput};
use crate::retained::RetainedValue;
use crate::shared::NodeShared;
use crate::topic_policy::TopicRules;

/// A day, after which a removal is forgotten.
const DAY: u64 = 24 * 3_600_000;

#[test]
fn a_node_that_joins_later_learns_what_others_keep() {
    let mut mesh = Mesh::new(&["north", "north", "north"]);
    for number in 0..500 {
        mesh.set(0, &format!("t/{number}"), Some("m"), Reach::Mesh);
    }
    mesh.pass(1);
    mesh.set(0, "t/0", None, Reach::Mesh);
    mesh.link(0, 1);
    assert_eq!((mesh.kept(1).len(), mesh.removed(1)), (499, 1));
    // From one that learnt it itself, when the first is gone.
    mesh.cut(0, 1);
    mesh.link(1, 2);
    assert_eq!(mesh.kept(2), mesh.kept(0));
    let rows = mesh.nodes[2].rows;
    assert_eq!(rows, 500, "each is stored once");
}

#[test]
fn who_lacks_much_learns_it_from_one_of_its_peers() {
    const PEERS: usize = 10;
    let mut mesh = Mesh::new(&["north"; PEERS + 1]);
    let text = "m".repeat(4_000);
    (0..1_000).for_each(|number| mesh.set(0, &format!("t/{number}"), Some(&text), Reach::Mesh));
    (1..PEERS).for_each(|peer| mesh.link(0, peer));
    mesh.pass(10_000);
    mesh.set(1, "only/here", Some("m"), Reach::Mesh);
    mesh.bytes = 0;
    (0..PEERS).for_each(|peer| mesh.begin_link(peer, PEERS));
    mesh.settle();
    assert!(mesh.kept(PEERS).len() >= 1_000 && mesh.bytes < 8_000_000, "{}", mesh.bytes);
    mesh.pass(120_000);
    assert_eq!(mesh.kept(PEERS).len(), 1_001);
}

#[test]
fn who_has_no_room_is_not_sent_the_same_twice_a_minute() {
    let mut mesh = Mesh::new(&["north", "north"]);
    let text = "m".repeat(1_000_000);
    // Each has as much as it may keep.
    for (node, number) in (0..2).flat_map(|node| (0..67).map(move |number| (node, number))) {
        mesh.set(node, &format!("{node}/{number}"), Some(&text), Reach::Mesh);
    }
    mesh.link(0, 1);
    assert!(mesh.bytes > 60_000_000);
    mesh.bytes = 0;
    mesh.pass(600_000);
    assert!(mesh.bytes < 1_000, "{}", mesh.bytes);
    mesh.set(0, "0/0", None, Reach::Mesh);
    mesh.pass(DAY / 2);
    assert_eq!(mesh.removed(1), 1, "a removal is learnt before it is forgotten");
}

#[test]
fn equal_nodes_say_one_frame() {
    let mut mesh = Mesh::new(&["north", "north"]);
    mesh.set(0, "t", Some("m"), Reach::Mesh);
    mesh.link(0, 1);
    mesh.cut(0, 1);
    mesh.frames = 0;
    mesh.link(0, 1);
    assert_eq!(mesh.frames, 1);
    mesh.pass(120_000);
    assert!((2..=8).contains(&mesh.frames), "{} in two minutes", mesh.frames);
}

#[test]
fn what_was_removed_while_a_node_was_cut_off_stays_removed() {
    let mut mesh = Mesh::new(&["north", "north"]);
    mesh.set(0, "t", Some("old"), Reach::Mesh);
    mesh.link(0, 1);
    assert_eq!(mesh.kept(1), ["t old"]);
    mesh.cut(0, 1);
    mesh.pass(3_600_000);
    mesh.set(0, "t", None, Reach::Mesh);
    mesh.link(0, 1);
    assert_eq!((mesh.kept(0).len(), mesh.kept(1).len()), (0, 0));
    // Forgotten at the same time, it does not come back from one to the other.
    mesh.pass(DAY + 60_000);
    assert_eq!((mesh.removed(0), mesh.removed(1)), (0, 0));
}

#[test]
fn scopes_are_kept() {
    let mut mesh = Mesh::new(&["north", "north", "south"]);
    for (topic, reach) in [
        ("mesh", Reach::Mesh),
        ("region", Reach::Region),
        ("node", Reach::Node),
        ("radius", Reach::Radius(100)),
    ] {
        mesh.set(0, topic, Some("m"), reach);
    }
    for (a, b) in [(0, 1), (0, 2), (1, 2)] {
        mesh.link(a, b);
    }
    mesh.pass(120_000);
    assert_eq!(mesh.kept(1), ["mesh m", "region m"]);
    assert_eq!(mesh.kept(2), ["mesh m"]);
}

#[test]
fn security_a_stamp_of_the_future_is_kept_and_does_not_move_the_clock() {
    let mut mesh = Mesh::new(&["north", "north"]);
    mesh.set_at(0, "t", Some("m"), Reach::Mesh, 60_000);
    mesh.link(0, 1);
    assert_eq!(mesh.kept(1), ["t m"]);
    assert!(mesh.nodes[1].hub.shared.retained.ahead_count() >= 1);
    assert!(
        mesh.nodes[1].hub.shared.stamp(mesh.now().wall).wall()
            < mesh.now().wall + std::time::Duration::from_secs(1)
    );
}

#[test]
fn security_broken_frames_and_values_out_of_place_change_nothing() {
    let mut mesh = Mesh::new(&["north", "south"]);
    mesh.link(0, 1);
    let peer = mesh.nodes[0].id.key();
    let now = mesh.now();
    let hub = &mut mesh.nodes[1].hub;
    for bytes in [&b""[..], &[200], &[5, 1, 1, b't', 1, 9, 0], &[3, 0]] {
        hub.handle_retained(peer, bytes, now);
    }
    for (topic, reach) in [("$SYS/x", Reach::Mesh), ("a", Reach::Node), ("b", Reach::Region)] {
        let (stamp, node) = (Hlc::from_wall(now.wall), peer);
        let extent = Extent { reach, position: None };
        let record = RetainedRecord { stamp, node, message: None, extent }.encode();
        let values = vec![SentValue { topic: topic.into(), record, due: None }];
        hub.handle_retained(peer, &RetainedFrame::Values { values }.encode(), now);
    }
    // A range that is none, and one of all buckets.
    for (from, to) in [(5, 4), (0, u64::MAX)] {
        let frame = RetainedFrame::Keys { from, to, keys: Vec::new() };
        hub.handle_retained(peer, &frame.encode(), now);
    }
    assert_eq!((mesh.kept(1).len(), mesh.removed(1)), (0, 0));
    assert!(mesh.nodes[1].hub.shared.counters.snapshot().bad_frames >= 5);
}

#[test]
fn any_history_ends_with_equal_tables_and_the_dead_stay_dead() {
    for seed in 0..60 {
        let mut dice = Dice(seed);
        let nodes = 3 + dice.below(3) as usize;
        let mut mesh = Mesh::new(&vec!["north"; nodes]);
        let mut latest: BTreeMap<String, Option<String>> = BTreeMap::new();
        for step in 0..300 {
            let (a, b) = (dice.below(nodes as u64) as usize, dice.below(nodes as u64) as usize);
            match dice.below(10) {
                0 if a != b => mesh.link(a, b),
                1 | 2 if a != b => mesh.cut(a, b),
                3 => mesh.pass(dice.below(40_000)),
                _ => {
                    let topic = format!("t/{}", dice.below(40));
                    let text = (dice.below(3) > 0).then(|| format!("{step}"));
                    // Each later than all before: whoever was last wins everywhere.
                    mesh.pass(1);
                    mesh.set(a, &topic, text.as_deref(), Reach::Mesh);
                    latest.insert(topic, text);
                }
            }
        }
        // A path is enough.
        for node in 1..nodes {
            mesh.cut(node - 1, node);
            mesh.link(node - 1, node);
        }
        mesh.pass(300_000);
        let kept =
            latest.into_iter().filter_map(|(topic, text)| Some(format!("{topic} {}", text?)));
        let mut kept: Vec<String> = kept.collect();
        kept.sort();
        for node in 0..nodes {
            assert_eq!(mesh.kept(node), kept, "seed {seed}, node {node}");
        }
    }
}

/// Hubs, and frames under way between them.
struct Mesh {
    nodes: Vec<Node>,
    now: u64,
    /// Steps of the exchange that were sent.
    frames: usize,
    bytes: usize,
}

struct Node {
    id: NodeId,
    hub: Hub,
    /// Rows of retained messages that were stored.
    rows: usize,
}

impl Mesh {
    fn new(regions: &[&str]) -> Self {
        let start = 1_000_000_000_000;
        let nodes = (0..regions.len()).map(|number| Node::new(number, regions[number], start));
        Self { nodes: nodes.collect(), now: start, frames: 0, bytes: 0 }
    }

    fn now(&self) -> Now {
        Now { mono: Millis(self.now), wall: UnixMillis(self.now) }
    }

    fn set(&mut self, node: usize, topic: &str, text: Option<&str>, reach: Reach) {
        self.set_at(node, topic, text, reach, 0);
    }

    /// Sets or removes the message of a topic, `ahead` milliseconds in the future.
    fn set_at(&mut self, node: usize, topic: &str, text: Option<&str>, reach: Reach, ahead: u64) {
        let shared = &self.nodes[node].hub.shared;
        let stamp = Hlc::from_wall(UnixMillis(self.now + ahead));
        let topic = TopicName::parse(topic).unwrap();
        let message = text.map(|text| {
            Arc::new(Message {
                id: MessageId { node: shared.node, incarnation: 1, seq: 1 },
                publisher: "p".into(),
                stamp,
                expires_at: None,
                topic: topic.clone(),
                qos: QoS::AtLeastOnce,
                retain: true,
                class: Class::Control,
                properties: KeptProperties::default(),
                payload: Bytes::from(text.to_owned()),
                row: None,
            })
        });
        let extent = Extent { reach, position: None };
        let value = RetainedValue { stamp, node: shared.node, message, extent };
        assert!(shared.retained.apply(&topic, value));
    }

    fn link(&mut self, a: usize, b: usize) {
        self.begin_link(a, b);
        self.settle();
    }

    fn begin_link(&mut self, a: usize, b: usize) {
        let now = self.now();
        for (node, peer) in [(a, b), (b, a)] {
            let id = self.nodes[peer].id.clone();
            for kind in LinkKind::ALL {
                let addr = ([127, 0, 0, 1], 10).into();
                self.nodes[node].hub.handle_link_up(&id, kind, addr, now);
            }
        }
    }

    fn cut(&mut self, a: usize, b: usize) {
        let now = self.now();
        for (node, peer) in [(a, b), (b, a)] {
            let key = self.nodes[peer].id.key();
            for kind in LinkKind::ALL {
                self.nodes[node].hub.handle_link_down(key, kind, now);
            }
        }
        self.settle();
    }

    /// Lets time pass.
    fn pass(&mut self, millis: u64) {
        let end = self.now + millis;
        while self.now < end {
            self.now = (self.now + 10_000).min(end);
            let now = self.now();
            for node in &mut self.nodes {
                node.hub.handle_timeout(now);
                node.hub.shared.retained.handle_timeout(now, usize::MAX);
            }
            self.settle();
        }
    }

    fn settle(&mut self) {
        let mut wire = VecDeque::new();
        loop {
            for node in &mut self.nodes {
                wire.extend(node.outputs(self.now));
            }
            let Some((from, to, step)) = wire.pop_front() else { return };
            let now = self.now();
            let from_id = self.nodes.iter().find(|node| node.id.key() == from).unwrap().id.clone();
            let node = self.nodes.iter_mut().find(|node| node.id.key() == to).unwrap();
            match step {
                Step::Hello(kind, frame) => node.hub.handle_hello(&from_id, kind, frame, now),
                Step::Frame(lane, frame) => {
                    self.frames += usize::from(frame[0] == 40);
                    self.bytes += if frame[0] == 40 { frame.len() } else { 0 };
                    node.hub.handle_frame(from, lane, frame, now);
                }
            }
        }
    }

    /// Topics with their messages, sorted.
    fn kept(&self, node: usize) -> Vec<String> {
        let retained = &self.nodes[node].hub.shared.retained;
        let found = retained.matches("#", UnixMillis(self.now), usize::MAX);
        let text = |message: &Arc<Message>| {
            format!("{} {}", message.topic, String::from_utf8_lossy(&message.payload))
        };
        let mut texts: Vec<String> = found.iter().map(text).collect();
        texts.sort();
        texts
    }

    fn removed(&self, node: usize) -> usize {
        self.nodes[node].hub.shared.retained.tombstone_count()
    }
}

/// What passes between two hubs.
enum Step {
    Hello(LinkKind, Bytes),
    Frame(verge_mesh_proto::Lane, Bytes),
}

impl Node {
    fn new(number: usize, region: &str, start: u64) -> Self {
        let id: NodeId = format!("n{number}").parse().unwrap();
        let config = MeshConfig {
            node_id: id.clone(),
            role: Role::Rsu,
            region: region.into(),
            advertise: ([127, 0, 0, 1], 14_600 + number as u16).into(),
            position: None,
            listeners: vec![],
            admin: None,
            incarnation: 1,
            log_id: 7 + number as u64,
            dials_only: false,
            join: vec![],
            lookup_timeout: MeshConfig::LOOKUP_TIMEOUT,
            forget_after: None,
        };
        let now = Now { mono: Millis(start), wall: UnixMillis(start) };
        let core = MeshCore::new(config, Restored::default(), now, number as u64);
        let shared = Arc::new(NodeShared::new(id.key(), 1, TopicRules::default()));
        let hub = Hub::new(HubConfig { shards: 1, promise: Promise::Buffered }, core, shared);
        Self { id, hub, rows: 0 }
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "the bed drives what the exchange needs")]
    fn outputs(&mut self, now: u64) -> Vec<(NodeKey, NodeKey, Step)> {
        let own = self.id.key();
        let now = Now { mono: Millis(now), wall: UnixMillis(now) };
        let mut steps = Vec::new();
        self.hub.end_turn(now);
        while let Some(output) = self.hub.poll_output() {
            match output {
                HubOutput::Commit { ticket, batch, .. } => {
                    self.rows += retained_rows(&batch);
                    self.hub.handle_commit(ticket, Ok(()), now);
                }
                HubOutput::Hello { peer, kind, frame } => {
                    steps.push((own, peer, Step::Hello(kind, frame)));
                }
                HubOutput::Send { peer, lane, frame } => {
                    steps.push((own, peer, Step::Frame(lane, frame)));
                }
                _ => {}
            }
        }
        steps
    }
}

fn retained_rows(batch: &Batch) -> usize {
    let is_retained =
        |op: &&Op| matches!(op, Op::Put { family, .. } if *family == Family::Retained);
    batch.ops().iter().filter(is_retained).count()
}

/// SplitMix64.
struct Dice(u64);

impl Dice {
    fn below(&mut self, bound: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (mixed ^ (mixed >> 31)) % bound
    }
}
