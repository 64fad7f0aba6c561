//! One node's table. The simulation and `tests/v2x` have meshes.

use std::sync::Arc;

use proptest::prelude::*;
use verge_broker_types::message::message_to_record;
use verge_model::{Class, Hlc, LatLon, Millis};
use verge_mqtt_proto::message::Message;
use verge_mqtt_proto::{QoS, TopicFilter, TopicName};
use verge_storage::record::RetainedRecord;
use verge_storage::{Batch, Family, KeyRange, MemoryStore, Store as _};
use verge_warnings::Settings;
use verge_warnings::accept::{Privilege, Publisher, Refusal};
use verge_warnings::record::Record;
use verge_warnings::v2x::V2x;

use super::*;
use crate::extension::Extensions;

const START: u64 = 1_800_000_000_000;

struct Node {
    shared: NodeShared,
    store: Arc<MemoryStore>,
    now: Now,
}

#[derive(Debug, Clone, Copy)]
struct Denm {
    sequence: u16,
    /// Seconds after the start.
    time: u64,
    validity_secs: u32,
    ends: bool,
    author: &'static str,
    signer: Option<u8>,
    privilege: Privilege,
}

/// Another user, since the certificates of one are taken for those of one station.
const STRANGER: &str = "s\0stranger";

const DENM: Denm = Denm {
    sequence: 1,
    time: 0,
    validity_secs: 600,
    ends: false,
    author: "c\0car",
    signer: None,
    privilege: Privilege::None,
};
const END: Denm = Denm { ends: true, validity_secs: 1, ..DENM };

impl Node {
    fn new(key: u64) -> Self {
        Self::on(key, Arc::new(MemoryStore::new(&"n".parse().unwrap(), 1)))
    }

    fn on(key: u64, store: Arc<MemoryStore>) -> Self {
        let mut settings = Settings::default();
        (settings.per_principal_max, settings.stored_max) = (2, 8);
        let v2x =
            V2x::new(vec![TopicFilter::parse("+/v2x/#").unwrap()], 500).with_warnings(settings);
        let shared = NodeShared::new(NodeKey(key), 1, <_>::default())
            .with_extensions(Extensions { v2x, ..<_>::default() });
        assert_eq!(crate::shard::restore::load(&*store, &shared, 1).unwrap().damaged, 0);
        let mut this =
            Self { shared, store, now: Now { mono: Millis(0), wall: UnixMillis(START) } };
        this.wait(0);
        this
    }

    fn message(&self, denm: Denm) -> Message {
        let warning = verge_v2x::Warning {
            originating_station_id: 7,
            sequence_number: denm.sequence,
            detection_time: START + denm.time * 1_000,
            validity_secs: denm.validity_secs,
            relevance_m: None,
            cause: Some(3),
            sub_cause: None,
            termination: None,
        };
        let payload = verge_v2x::denm_json(&warning, LatLon { lat: 48.0, lon: 11.0 }).unwrap();
        Message {
            id: self.shared.next_message_id(),
            publisher: denm.author.into(),
            stamp: Hlc::from_wall(self.now.wall),
            expires_at: None,
            topic: TopicName::parse("road/v2x/denm/a").unwrap(),
            qos: QoS::AtLeastOnce,
            retain: false,
            class: Class::Safety,
            properties: <_>::default(),
            payload: if denm.ends { verge_v2x::negation(&payload).unwrap() } else { payload }
                .into(),
            row: None,
        }
    }

    fn accept(&self, denm: Denm, batch: &mut Batch) -> Result<Record, Refusal> {
        let (message, now) = (self.message(denm), self.now.wall);
        let draft = self.shared.extensions.v2x.draft_of(&message, now).unwrap();
        let publisher = Publisher {
            signer: denm.signer.map(|it| [it; 8]),
            privilege: denm.privilege,
            ..Publisher::of(&message)
        };
        let change = self.shared.warnings().accept(
            (&draft, &message, Reach::Mesh),
            &publisher,
            &self.shared,
            now,
            batch,
        )?;
        Ok((*change.unwrap().after).clone())
    }

    fn commit<T>(&self, work: impl FnOnce(&mut Batch) -> T) -> T {
        let mut batch = Batch::new();
        let result = work(&mut batch);
        self.store.commit(&[batch], false).unwrap();
        result
    }

    fn publish(&self, denm: Denm) -> Result<Record, Refusal> {
        self.commit(|batch| self.accept(denm, batch))
    }

    fn learn(&self, record: Record) -> Arc<Record> {
        self.commit(|batch| self.shared.warnings().learn(record, self.now.wall, batch))
            .unwrap()
            .after
    }

    fn wait(&mut self, secs: u64) {
        self.now = Now {
            mono: Millis(self.now.mono.0 + secs * 1_000),
            wall: UnixMillis(self.now.wall.0 + secs * 1_000),
        };
        self.shared.own_clock.observe(self.now);
        self.commit(|batch| self.shared.warnings().expire(&self.shared, self.now, batch));
    }

    /// The times of the warnings in force.
    fn in_force(&self) -> Vec<u64> {
        self.shared
            .warnings()
            .list(self.now.wall)
            .iter()
            .map(|it| (it.time.0 - START) / 1_000)
            .collect()
    }

    fn rows(&self) -> usize {
        self.store.scan(Family::Meta, &KeyRange::prefix(b"warning/"), 100).unwrap().rows.len()
    }
}

proptest! {
    #[test]
    fn records_merge_to_the_same_in_any_order_and_grouping(
        versions in prop::collection::vec((0..4_u64, any::<bool>(), prop::option::of(0..3_u8), 0..6_usize), 3..8),
    ) {
        let records = Vec::from_iter(versions.into_iter().zip(1..).map(|((time, ends, signer, who), key)| {
            let privilege = [Privilege::Role, Privilege::Api].get(who).copied().unwrap_or_default();
            let mut node = Node::new(key);
            node.wait(key % 3);
            node.publish(Denm { time, ends, signer, privilege, validity_secs: 1 + who as u32, ..DENM }).unwrap()
        }));
        let merged = |all: Vec<Record>| all.into_iter().reduce(|a, b| a.merged(b)).unwrap();
        let grouped = records.windows(2).rev().map(|pair| merged(pair.to_vec())).collect();
        let (one, other) = (merged(records), merged(grouped));
        prop_assert_eq!((one.digest(), one.until, one.current), (other.digest(), other.until, other.current));
    }
}

#[test]
fn security_a_signed_warning_outlasts_what_an_unknowing_node_accepts() {
    let mut node = Node::new(1);
    node.publish(Denm { signer: Some(1), ..DENM }).unwrap();
    for (key, (signer, ends)) in
        (2..).zip([(None, true), (None, false), (Some(0), true), (Some(0), false)])
    {
        let forged = Denm { time: 1, signer, ends, author: STRANGER, ..DENM };
        let mut far = Node::new(key);
        assert_eq!(node.publish(forged), Err(Refusal::NotOwner));
        far.wait(1);
        node.learn(far.publish(forged).unwrap());
        assert_eq!(node.in_force(), [0]);
    }
    node.publish(Denm { privilege: Privilege::Role, ..END }).unwrap();
    assert!(node.in_force().is_empty());
    node.wait(602);
    node.publish(Denm { time: 602, ..DENM }).unwrap();
    assert_eq!(node.in_force(), [602], "its action id is free again");
}

#[test]
fn security_a_lapsed_claim_gives_no_seniority() {
    let (mut node, mut far, stranger) =
        (Node::new(1), Node::new(2), Denm { signer: Some(0), author: STRANGER, ..DENM });
    node.publish(Denm { validity_secs: 1, ..stranger }).unwrap();
    node.wait(5);
    node.publish(Denm { time: 5, signer: Some(1), ..DENM }).unwrap();
    far.wait(6);
    node.learn(far.publish(Denm { time: 6, ..stranger }).unwrap());
    assert_eq!(node.in_force(), [5]);
}

#[test]
fn an_excluded_version_counts_when_it_is_repeated_after_the_claim() {
    let (mut node, unsigned) = (Node::new(1), Denm { time: 1, ..DENM });
    node.publish(unsigned).unwrap();
    node.publish(Denm { validity_secs: 2, signer: Some(1), ..DENM }).unwrap();
    node.wait(3);
    node.publish(unsigned).unwrap();
    assert_eq!(node.in_force(), [1]);
}

#[test]
fn a_withdrawal_holds_against_updates_at_any_node() {
    let (node, update) = (Node::new(1), Denm { time: 5, signer: Some(1), ..DENM });
    node.publish(Denm { time: 0, ..update }).unwrap();
    node.publish(Denm { privilege: Privilege::Api, ..END }).unwrap();
    assert_eq!(node.publish(update), Err(Refusal::NotOwner));
    let end = node.learn(Node::new(2).publish(update).unwrap());
    assert!(node.in_force().is_empty());
    assert_eq!(end.current.message.payload, node.message(Denm { ends: true, ..update }).payload);
}

#[test]
fn security_a_principal_at_its_quota_only_updates_and_ends() {
    let mut node = Node::new(1);
    let raise =
        |node: &Node, sequence, author| node.publish(Denm { sequence, author, ..DENM }).is_ok();
    assert_eq!(
        [(1, "a\0car"), (2, "b\0car"), (3, "c\0car"), (4, "a\0app")]
            .map(|(it, by)| raise(&node, it, by)),
        [true, true, false, true]
    );
    node.publish(Denm { time: 1, ..DENM }).unwrap();
    node.publish(Denm { sequence: 2, ..END }).unwrap();
    assert!(raise(&node, 3, "c\0car"));
    node.wait(601);
    assert_eq!(node.shared.warnings().units(), 0);
    let node = Node::new(2);
    let anonymous = (1..).zip(["a", "b", "c", "d", "e"]).filter(|(it, by)| raise(&node, *it, by));
    assert_eq!((anonymous.count(), raise(&node, 9, "a\0app")), (4, true));
}

#[test]
fn an_end_waits_a_day_for_a_version_that_lasts_longer() {
    let mut node = Node::new(1);
    node.publish(END).unwrap();
    node.wait(3_600);
    node.learn(Node::new(2).publish(Denm { validity_secs: 7_200, ..DENM }).unwrap());
    assert_eq!((node.in_force(), node.shared.warnings().units(), node.rows()), (vec![], 1, 1));
    node.wait(3_600 + 86_400);
    assert_eq!(node.rows(), 0);
}

#[test]
fn a_step_of_the_clock_expires_nothing() {
    let mut node = Node::new(1);
    node.publish(DENM).unwrap();
    node.now.wall.0 += 3_600_000;
    node.wait(599);
    assert_eq!(node.in_force(), [0]);
    node.wait(1);
    assert!(node.in_force().is_empty());
}

#[test]
fn batches_that_pass_each_other_restore_the_later_version() {
    let (node, mut first) = (Node::new(1), Batch::new());
    node.accept(DENM, &mut first).unwrap();
    node.publish(Denm { time: 1, ..DENM }).unwrap();
    node.store.commit(&[first], false).unwrap();
    let node = Node::on(1, node.store);
    assert_eq!((node.in_force(), node.rows()), (vec![1], 1));
}

#[test]
fn the_retained_warnings_of_8e8271c_carry_over_with_their_ends() {
    let node = Node::new(1);
    for (denm, state) in [(DENM, "valid"), (Denm { sequence: 2, ..END }, "ended")] {
        let (mut copy, topic) =
            (node.message(denm), format!("$warnings/road/v2x/7/{}", denm.sequence));
        let user_properties =
            vec![("verge-warning".into(), format!("{state} {START} {}", copy.topic).into())];
        copy.properties =
            verge_mqtt_proto::OwnedPublishProperties { user_properties, ..<_>::default() }.into();
        (copy.topic, copy.retain, copy.expires_at) =
            (TopicName::parse(&topic).unwrap(), true, Some(UnixMillis(START + 600_000)));
        let extent =
            verge_model::Extent { reach: Reach::Radius(500), position: "48,11".parse().ok() };
        let row = RetainedRecord {
            stamp: copy.stamp,
            node: NodeKey(1),
            message: Some(message_to_record(&copy)),
            extent,
        };
        node.commit(|batch| batch.put_retained(&topic, &row));
    }
    let node = Node::on(1, Node::on(1, node.store).store);
    node.publish(Denm { sequence: 2, ..DENM }).unwrap();
    assert_eq!((node.in_force(), node.rows(), node.shared.retained.count()), (vec![0], 2, 0));
    let listed = node.shared.warnings().as_retained("$warnings/#", node.now.wall);
    assert_eq!(
        Vec::from_iter(listed.iter().map(|it| it.topic.as_str())),
        ["$warnings/road/v2x/7/1", "$warnings/road/v2x/7/2"]
    );
}

#[test]
fn a_node_whose_clock_is_ahead_keeps_a_warning_for_its_validity() {
    let mut node = Node::new(1);
    node.wait(86_400 + 100);
    node.shared.warnings().set_clock_lead(std::time::Duration::from_secs(86_400));
    node.publish(DENM).unwrap();
    node.wait(499);
    assert_eq!(node.in_force(), [0]);
    node.wait(2);
    assert!(node.in_force().is_empty());
}

#[test]
fn security_a_realm_that_fills_the_table_leaves_another_its_share() {
    const NORTH: [&str; 5] =
        ["a\0a\u{1f}n", "a\0b\u{1f}n", "a\0c\u{1f}n", "a\0d\u{1f}n", "a\0e\u{1f}n"];
    let node = Node::new(1);
    let raise = |sequence, author| node.publish(Denm { sequence, author, ..DENM }).is_ok();
    assert_eq!((0..10).filter(|it| raise(*it, NORTH[usize::from(it / 2)])).count(), 8);
    let south = [(1, "a\0a\u{1f}s"), (2, "a\0b\u{1f}s"), (3, "a\0c\u{1f}s")];
    assert_eq!(south.map(|(it, by)| raise(it, by)), [true, true, false]);
}
