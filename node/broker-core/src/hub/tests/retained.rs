//! Which subscribers are sent a retained value that another node forwards or that repair finds.

use std::sync::Arc;

use bytes::Bytes;
use verge_broker_types::ids::{SessionNo, ShardIndex};
use verge_broker_types::message::message_to_record;
use verge_mesh_proto::Restored;
use verge_model::{Class, Extent, Hlc, MessageId, Millis, NodeKey, Now, UnixMillis};
use verge_mqtt_proto::message::Message;
use verge_mqtt_proto::session::{StreamTag, Subscription};
use verge_mqtt_proto::{KeptProperties, QoS, RetainHandling, TopicFilter, TopicName};
use verge_storage::StoreError;

use crate::hub::deferred::{Deferred, Found, QUIET};
use crate::hub::{Hub, HubOutput};
use crate::mail::Mail;
use crate::places::Place;
use crate::record::ForwardRecord;
use crate::retained::RetainedValue;
use crate::router::{ForwardTargets, Subscriber};

const PEER: NodeKey = NodeKey(5);
const QUIET_MS: u64 = QUIET.as_secs() * 1_000;
const NOBODY: [&str; 0] = [];
const GROUP: &str = "$share/g/t";

/// Whether the sender knew a matching route.
const ADDRESSED: bool = true;
const UNADDRESSED: bool = false;

#[test]
fn an_unaddressed_value_or_removal_goes_to_subscriptions_that_want_retained_messages() {
    let mut rig = Rig::with_both();
    rig.subscribe(3, "t", RetainHandling::SendIfNew);
    assert_eq!(rig.forward(10, "a", ADDRESSED), ["1:a", "2:a", "3:a"]);
    assert_eq!(rig.forward(20, "b", UNADDRESSED), ["1:b", "3:b"]);
    assert_eq!(rig.forward(30, "", UNADDRESSED), ["1:", "3:"]);
    assert_eq!(rig.kept(), None);
}

#[test]
fn older_publications_are_delivered_and_followed_by_the_kept_value_once() {
    for newer in ["new", ""] {
        let mut rig = Rig::with_both();
        assert_eq!(rig.forward(20, newer, ADDRESSED).len(), 2);
        assert_eq!(rig.forward(9, "unasked", UNADDRESSED), NOBODY);
        for (stamp, text) in [(10, "a"), (11, "b")] {
            rig.accept(stamp, text, plain(), false);
        }
        let wanted = [1, 2].map(|session| ["a", "b", newer].map(|it| format!("{session}:{it}")));
        assert_eq!(rig.sent(), wanted.concat());
        assert_eq!(rig.kept().unwrap_or_default(), newer);
        assert_eq!(rig.hub.shared.counters.snapshot().retained_superseded, 2);
    }
}

#[test]
fn a_newer_publication_of_the_same_turn_needs_no_repetition() {
    let mut rig = Rig::new();
    rig.subscribe(1, "t", RetainHandling::Send);
    for (stamp, text) in [(20, "b"), (10, "a"), (30, "c")] {
        rig.accept(stamp, text, plain(), false);
    }
    assert_eq!(rig.sent(), ["1:b", "1:a", "1:c"]);
}

#[test]
fn publications_that_come_both_directly_and_by_a_relay_are_delivered_once() {
    let mut rig = Rig::with_both();
    assert_eq!(rig.forward(10, "a", UNADDRESSED), ["1:a"]);
    assert_eq!(rig.forward(20, "b", UNADDRESSED), ["1:b"]);
    assert_eq!(rig.forward(10, "a", ADDRESSED), ["2:a"]);
    assert_eq!(rig.forward(20, "b", ADDRESSED), ["2:b"]);
}

#[test]
fn a_backlog_behind_a_found_value_is_delivered_in_full() {
    let mut rig = Rig::with_both();
    assert_eq!([rig.find(20, "b"), rig.wait(QUIET_MS)].concat(), ["1:b"]);
    assert_eq!(rig.forward(10, "a", ADDRESSED), ["1:a", "1:b", "2:a"]);
    assert_eq!(rig.forward(20, "b", ADDRESSED), ["2:b"]);
}

#[test]
fn a_group_gets_exactly_the_messages_that_it_was_chosen_for() {
    let mut rig = Rig::new();
    rig.subscribe(1, GROUP, RetainHandling::Send);
    assert_eq!(rig.forward(20, "b", UNADDRESSED), NOBODY);
    assert_eq!(rig.find(30, "c"), NOBODY);
    let targets = ForwardTargets { groups: vec![GROUP.into()], ..ForwardTargets::default() };
    rig.accept(10, "a", targets, false);
    assert_eq!(rig.sent(), ["1:a"]);
    assert_eq!(rig.kept().as_deref(), Some("c"));
}

#[test]
fn a_narrowed_subscription_gets_only_values_from_its_scope() {
    for (region, sent) in [("north", vec!["2:a"]), ("south", vec![])] {
        let mut rig = Rig::new();
        rig.subscribe(1, "$local/t", RetainHandling::Send);
        rig.subscribe(2, "$region/t", RetainHandling::Send);
        let place = |name: &str| Place { region: name.into(), position: None, doors: Vec::new() };
        let own = rig.hub.shared.node;
        let places = [(own, place("north")), (PEER, place(region))];
        rig.hub.shared.places.set(own, places.into_iter().collect());
        assert_eq!(rig.forward(10, "a", UNADDRESSED), sent);
        assert_eq!([rig.find(20, "b"), rig.wait(QUIET_MS)].concat().len(), sent.len());
        assert_eq!(rig.kept().as_deref(), Some("b"));
    }
}

#[test]
fn a_value_whose_batch_failed_reaches_stored_sessions_when_it_comes_again() {
    let mut rig = Rig::new();
    rig.durable = true;
    rig.subscribe(1, "t", RetainHandling::Send);
    rig.accept(10, "a", plain(), false);
    rig.accept(20, "b", plain(), false);
    rig.fails = true;
    assert_eq!(rig.sent(), NOBODY);
    rig.accept(10, "a", plain(), true);
    rig.accept(20, "b", plain(), true);
    assert_eq!(rig.sent(), ["1:a", "1:b"]);
}

#[test]
fn a_found_value_without_subscribers_is_kept_at_once() {
    let mut rig = Rig::new();
    assert_eq!(rig.find(10, "a"), NOBODY);
    assert_eq!(rig.kept().as_deref(), Some("a"));
}

#[test]
fn a_found_value_or_removal_is_sent_once_after_a_quiet_period() {
    let mut rig = Rig::with_both();
    for (stamp, text, sent) in [(10, "a", "1:a"), (20, "", "1:")] {
        // Two peers offer it.
        assert_eq!([rig.find(stamp, text), rig.find(stamp, text)].concat(), NOBODY);
        assert!(rig.hub.poll_timeout() <= Millis(rig.now + QUIET_MS));
        assert_eq!(rig.wait(QUIET_MS - 1), NOBODY);
        assert_eq!(rig.wait(1), [sent]);
        assert_eq!(rig.kept().unwrap_or_default(), text);
    }
}

#[test]
fn a_found_removal_of_a_value_that_was_never_here_is_sent_to_nobody() {
    let mut rig = Rig::with_both();
    assert_eq!([rig.find(10, ""), rig.wait(QUIET_MS)].concat(), NOBODY);
    assert_eq!(rig.hub.shared.retained.tombstone_count(), 1);
    assert_eq!(rig.forward(10, "", ADDRESSED), ["1:", "2:"], "its publication is delivered");
}

#[test]
fn a_found_value_waits_for_a_slow_backlog_which_arrives_in_full() {
    let mut rig = Rig::with_both();
    rig.find(30, "c");
    for (stamp, text) in [(10, "a"), (20, "b"), (30, "c")] {
        assert_eq!(rig.wait(QUIET_MS - 1), NOBODY);
        assert_eq!(rig.forward(stamp, text, ADDRESSED), [format!("1:{text}"), format!("2:{text}")]);
    }
    assert_eq!(rig.wait(QUIET_MS), NOBODY);
    assert_eq!(rig.hub.deferred.poll_timeout(), None);
}

#[test]
fn a_found_value_that_a_newer_one_overtakes_is_dropped() {
    let mut rig = Rig::with_both();
    rig.find(10, "old");
    assert_eq!(rig.forward(20, "new", ADDRESSED), ["1:new", "2:new"]);
    assert_eq!(rig.wait(QUIET_MS), NOBODY);
    assert_eq!(rig.kept().as_deref(), Some("new"));
}

#[test]
fn only_a_backlog_of_its_origin_postpones_a_deferred_value() {
    let mut deferred = Deferred::default();
    deferred.push(found(20, "a"), Millis(0));
    deferred.note_forwarded(PEER, hlc(21), Millis(500));
    deferred.note_forwarded(NodeKey(6), hlc(10), Millis(500));
    assert_eq!(deferred.poll_timeout(), Some(Millis(QUIET_MS)));
    deferred.note_forwarded(PEER, hlc(20), Millis(500));
    assert_eq!(deferred.poll_timeout(), Some(Millis(500 + QUIET_MS)));
}

#[test]
fn deferred_values_beyond_the_byte_limit_are_due_at_once_oldest_first() {
    let mut deferred = Deferred::default();
    let large = "x".repeat(1_000_000);
    (1..=6).for_each(|stamp| deferred.push(found(stamp, &large), Millis(0)));
    let due = std::iter::from_fn(|| deferred.pop_due(Millis(0)));
    assert_eq!(due.map(|it| it.value.stamp).collect::<Vec<_>>(), [hlc(1), hlc(2)]);
}

/// A hub that hears of topic `t` from [`PEER`]. Deliveries read `session:payload`.
struct Rig {
    hub: Hub,
    now: u64,
    /// The place in the peer's log.
    seq: u64,
    /// Whether sessions that subscribe are stored.
    durable: bool,
    /// Whether the next batch fails.
    fails: bool,
}

impl Rig {
    fn new() -> Self {
        let (hub, _) = super::hub(Restored::default());
        Self { hub, now: 1_000, seq: 0, durable: false, fails: false }
    }

    /// Session 1 wants retained messages, and session 2 has Retain Handling 2.
    fn with_both() -> Self {
        let rig = Self::new();
        rig.subscribe(1, "t", RetainHandling::Send);
        rig.subscribe(2, "t", RetainHandling::DoNotSend);
        rig
    }

    fn forward(&mut self, stamp: u64, text: &str, plain: bool) -> Vec<String> {
        self.accept(stamp, text, ForwardTargets { plain, ..ForwardTargets::default() }, false);
        self.sent()
    }

    fn accept(&mut self, stamp: u64, text: &str, targets: ForwardTargets, again: bool) {
        let (message, extent) = (message_to_record(&message(stamp, text)), Extent::default());
        let record = ForwardRecord { targets, message, extent, crosses: false, routes: None };
        self.seq += 1;
        let now = self.clock();
        self.hub.accept((PEER, 3, Class::Control, self.seq), &record.encode(), again, now);
    }

    /// Repair finds a value, or a removal if `text` is empty.
    fn find(&mut self, stamp: u64, text: &str) -> Vec<String> {
        let now = self.clock();
        self.hub.take_found(found(stamp, text), now);
        self.sent()
    }

    fn wait(&mut self, millis: u64) -> Vec<String> {
        self.now += millis;
        let now = self.clock();
        self.hub.handle_timeout(now);
        self.sent()
    }

    /// Turns until the hub is quiet. Returns its deliveries, each session's in order.
    fn sent(&mut self) -> Vec<String> {
        let now = self.clock();
        let mut sent = Vec::new();
        self.hub.end_turn(now);
        while let Some(output) = self.hub.poll_output() {
            if let HubOutput::Commit { ticket, .. } = output {
                let error = StoreError::Full { detail: "as asked".into() };
                let result = if std::mem::take(&mut self.fails) { Err(error) } else { Ok(()) };
                self.hub.handle_commit(ticket, result, now);
                self.hub.end_turn(now);
            } else if let HubOutput::Mail { mail: Mail::Deliver(deliveries), .. } = output {
                sent.extend(deliveries.iter().map(|it| (it.session.0, text_of(&it.message))));
            }
        }
        sent.sort_by_key(|(session, _)| *session);
        sent.into_iter().map(|(session, text)| format!("{session}:{text}")).collect()
    }

    fn subscribe(&self, session: u64, filter: &str, retain_handling: RetainHandling) {
        let subscriber = Subscriber {
            shard: ShardIndex(0),
            session: SessionNo(session),
            tag: StreamTag::CONTROL,
            client: Some(Box::new(format!("c{session}").into())),
            options: Subscription { retain_handling, ..Subscription::with_qos(QoS::AtLeastOnce) },
            durable: self.durable,
            online: true,
        };
        let filter = TopicFilter::parse(filter).expect("a valid filter");
        self.hub.shared.router.subscribe(&filter, subscriber);
    }

    fn kept(&self) -> Option<String> {
        self.hub.shared.retained.get("t")?.message.as_deref().map(text_of)
    }

    fn clock(&self) -> Now {
        Now { mono: Millis(self.now), wall: UnixMillis(self.now) }
    }
}

fn plain() -> ForwardTargets {
    ForwardTargets { plain: true, ..ForwardTargets::default() }
}

fn hlc(millis: u64) -> Hlc {
    Hlc::from_wall(UnixMillis(millis))
}

fn text_of(message: &Message) -> String {
    String::from_utf8_lossy(&message.payload).into_owned()
}

fn message(stamp: u64, text: &str) -> Message {
    Message {
        id: MessageId { node: PEER, incarnation: 1, seq: stamp },
        publisher: "p".into(),
        stamp: hlc(stamp),
        expires_at: None,
        topic: TopicName::parse("t").expect("a valid name"),
        qos: QoS::AtLeastOnce,
        retain: true,
        class: Class::Control,
        properties: KeptProperties::default(),
        payload: Bytes::from(text.to_owned()),
        row: None,
    }
}

fn found(stamp: u64, text: &str) -> Found {
    let message = message(stamp, text);
    let topic = message.topic.clone();
    let message = (!text.is_empty()).then(|| Arc::new(message));
    let value = RetainedValue { stamp: hlc(stamp), node: PEER, message, extent: Extent::default() };
    Found { from: value.node, topic, value, due: None }
}
