//! A full queue does as its policy says, wherever its session is: connected, away, or on disk.

use std::time::Duration;

use verge_broker_types::queue::{QueuePolicy, QueueSettings};
use verge_broker_types::session_rule::{SessionRule, SessionRules};
use verge_mqtt_proto::{AckKind, TopicFilter};

use crate::extension::Extensions;
use crate::ledger::DropReason;
use crate::shard::queue::overflow::STUCK;
use crate::shard::tests::bed::{Bed, LIMIT};
use crate::shard::tests::client::{Client, post, v4, v5, want};
use crate::shared::NodeShared;
use crate::topic_policy::{TopicRule, TopicRules};

const SECOND: Duration = Duration::from_secs(1);
const AGE: Duration = Duration::from_secs(60);

/// Where a session is while its queue fills.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Place {
    Connected,
    Away,
    OnDisk,
    /// Half of it was owed before a restart.
    Restarted,
}

const PLACES: [Place; 4] = [Place::Connected, Place::Away, Place::OnDisk, Place::Restarted];

fn with(shared: NodeShared, policy: QueuePolicy, age_max: Option<Duration>) -> NodeShared {
    let queues = QueueSettings { policy, age_max };
    shared.with_extensions(Extensions { queues, ..Extensions::default() })
}

fn oldest(shared: NodeShared) -> NodeShared {
    with(shared, QueuePolicy::DropOldest, None)
}

fn reject(shared: NodeShared) -> NodeShared {
    with(shared, QueuePolicy::Reject, None)
}

fn aged(shared: NodeShared) -> NodeShared {
    with(shared, QueuePolicy::DropNewest, Some(AGE))
}

/// A subscriber of everything that takes one message at a time, in its place.
fn subscriber(bed: &mut Bed, place: Place) -> Client {
    let sub = bed.connect(&v5("sub").persistent().receive_maximum(1));
    bed.send(sub, sub.subscribe(1, want("#", 2)));
    bed.got(sub);
    match place {
        Place::Connected => {}
        Place::Away => bed.lose(sub),
        Place::OnDisk | Place::Restarted => {
            bed.lose(sub);
            bed.wait(3 * SECOND);
            assert!(bed.shards.iter().all(|shard| shard.sessions.len() == 0));
        }
    }
    sub
}

fn publisher(bed: &mut Bed) -> Client {
    let client = bed.connect(&v5("pub"));
    bed.got(client);
    client
}

const REFUSED: &str = "Quota exceeded";

const WORDS: [&str; 20] = [
    "0", "1", "2", "3", "4", "5", "6", "7", "8", "9", "10", "11", "12", "13", "14", "15", "16",
    "17", "18", "19",
];

/// Publishes these numbers at QoS 1; the reasons of the answers that are not success.
fn publish(
    bed: &mut Bed,
    client: Client,
    topic: &'static str,
    numbers: std::ops::Range<u16>,
) -> Vec<&'static str> {
    for number in numbers {
        let word = WORDS[usize::from(number)];
        bed.send(client, client.publish(post(topic, word).q1(number + 1)));
    }
    let got = bed.got(client).into_iter();
    got.filter(|line| line.ends_with(REFUSED)).map(|_| REFUSED).collect()
}

/// Connects if it must, and acknowledges everything; the payloads.
fn drained(bed: &mut Bed, client: Client, place: Place) -> Vec<String> {
    let (client, mut got) = match place {
        Place::Connected => (client, Vec::new()),
        Place::Away | Place::OnDisk | Place::Restarted => {
            (bed.connect(&v5("sub").persistent().receive_maximum(1)), Vec::new())
        }
    };
    loop {
        let lines = bed.got(client);
        let publishes: Vec<_> = lines.iter().filter(|line| line.starts_with("publish")).collect();
        if publishes.is_empty() {
            return got;
        }
        for line in publishes {
            let id = line.split("id=").nth(1).and_then(|rest| rest.split(' ').next());
            let Some(id) = id else { continue };
            got.push(line.split('"').nth(1).unwrap().to_owned());
            bed.send(client, client.ack(AckKind::Puback, id.parse().unwrap()));
        }
    }
}

fn words(numbers: impl IntoIterator<Item = usize>) -> Vec<&'static str> {
    numbers.into_iter().map(|number| WORDS[number]).collect()
}

fn dropped(bed: &Bed) -> Vec<(DropReason, u64)> {
    bed.ledger().dropped.into_iter().filter(|(_, count)| *count > 0).collect()
}

#[test]
fn drop_newest_drops_what_comes() {
    for place in PLACES {
        let mut bed = Bed::new(2);
        let sub = subscriber(&mut bed, place);
        let mut client = publisher(&mut bed);
        assert_eq!(publish(&mut bed, client, "t", 0..4), [""; 0]);
        if place == Place::Restarted {
            bed = bed.crash();
            client = publisher(&mut bed);
        }
        assert_eq!(publish(&mut bed, client, "t", 4..12), [""; 0], "its publisher has its word");
        assert_eq!(dropped(&bed), [(DropReason::QueueFull, 4)], "{place:?}");
        assert_eq!(drained(&mut bed, sub, place), words(0..LIMIT), "{place:?}");
        assert_eq!((bed.held(), bed.rows()), (0, (0, 0)));
    }
}

#[test]
fn drop_oldest_drops_what_waits_longest() {
    for place in PLACES {
        let mut bed = Bed::configured(2, oldest);
        let sub = subscriber(&mut bed, place);
        let mut client = publisher(&mut bed);
        publish(&mut bed, client, "t", 0..4);
        if place == Place::Restarted {
            bed = bed.crash();
            client = publisher(&mut bed);
        }
        publish(&mut bed, client, "t", 4..12);
        assert_eq!(dropped(&bed), [(DropReason::Displaced, 4)], "{place:?}");
        // What is in flight stays.
        let wanted = match place {
            Place::Connected => words([0].into_iter().chain(5..12)),
            Place::Away | Place::OnDisk | Place::Restarted => words(4..12),
        };
        assert_eq!(drained(&mut bed, sub, place), wanted, "{place:?}");
        assert_eq!((bed.held(), bed.rows()), (0, (0, 0)));
        assert!(bed.shards.iter().all(|shard| shard.holds.full.is_empty()));
    }
}

#[test]
fn a_warning_is_never_dropped_for_telemetry() {
    for place in PLACES {
        let mut bed = Bed::configured(1, oldest);
        let sub = subscriber(&mut bed, place);
        let mut client = publisher(&mut bed);
        publish(&mut bed, client, "a/v2x/denm/c", 0..3);
        publish(&mut bed, client, "t", 3..6);
        if place == Place::Restarted {
            bed = bed.crash();
            client = publisher(&mut bed);
        }
        // Telemetry makes room for warnings, the oldest first; then there is none left.
        publish(&mut bed, client, "a/v2x/denm/c", 6..11);
        assert_eq!(dropped(&bed), [(DropReason::Displaced, 3)], "{place:?}");
        publish(&mut bed, client, "t", 11..13);
        assert_eq!(
            dropped(&bed),
            [(DropReason::QueueFull, 2), (DropReason::Displaced, 3)],
            "{place:?}"
        );
        assert_eq!(drained(&mut bed, sub, place), words((0..3).chain(6..11)), "{place:?}");
    }
}

#[test]
fn what_expired_makes_room_before_anything_alive() {
    for (place, setup) in PLACES.iter().flat_map(|place| {
        [(*place, oldest as fn(NodeShared) -> NodeShared), (*place, |shared| shared)]
    }) {
        let mut bed = Bed::configured(1, setup);
        let sub = subscriber(&mut bed, place);
        let mut client = publisher(&mut bed);
        publish(&mut bed, client, "t", 0..5);
        for word in &WORDS[5..LIMIT] {
            let post = post("t", word).q1(1).expiry(10);
            bed.send(client, client.publish(post));
        }
        bed.wait(20 * SECOND);
        let mut expired = 0;
        if place == Place::Restarted {
            expired = bed.ledger().expired;
            bed = bed.crash();
            client = publisher(&mut bed);
        }
        publish(&mut bed, client, "t", 8..11);
        assert_eq!((dropped(&bed), expired + bed.ledger().expired), (vec![], 3), "{place:?}");
        assert_eq!(drained(&mut bed, sub, place), words((0..5).chain(8..11)), "{place:?}");
        assert_eq!((bed.held(), bed.rows()), (0, (0, 0)));
    }
}

#[test]
fn reject_refuses_the_publisher_and_nobody_gets_the_message() {
    for (shards, place) in PLACES.iter().flat_map(|place| [(1, *place), (3, *place)]) {
        let mut bed = Bed::configured(shards, reject);
        let sub = subscriber(&mut bed, place);
        let mut other = bed.connect(&v5("other"));
        bed.send(other, other.subscribe(1, want("t", 1)));
        bed.got(other);
        let mut client = publisher(&mut bed);
        assert_eq!(publish(&mut bed, client, "t", 0..4), [""; 0]);
        assert_eq!(bed.got(other).len(), 4);
        if place == Place::Restarted {
            bed = bed.crash();
            client = publisher(&mut bed);
            other = bed.connect(&v5("other"));
            bed.send(other, other.subscribe(1, want("t", 1)));
            bed.got(other);
        }
        let refused = publish(&mut bed, client, "t", 4..12);
        assert_eq!(refused, [REFUSED; 4], "{place:?}");
        assert_eq!(bed.got(other).len(), 4);
        bed.send(client, client.publish(post("t", "exactly once").q2(77).retain()));
        bed.expect(client, &["pubrec 77 Quota exceeded"]);
        assert_eq!(bed.shared.retained.count(), 0, "nothing is kept");
        // The packet id is free, and other topics go on.
        bed.send(client, client.publish(post("t", "at most once")));
        assert_eq!(bed.got(other).len(), 1);
        // Its queue may be full too.
        for id in (16_385..).take(LIMIT) {
            bed.send(other, other.ack(AckKind::Puback, id));
        }
        assert_eq!(dropped(&bed), []);
        assert_eq!(drained(&mut bed, sub, place), words(0..LIMIT), "{place:?}");
        assert!(!bed.shared.router.pressure().is_any(), "{place:?}");
        assert_eq!(publish(&mut bed, client, "t", 12..13), [""; 0]);
        assert_eq!(bed.shared.router.pressure().metrics()[3].value, 5);
    }
}

#[test]
fn reject_keeps_what_it_could_not_refuse() {
    let mut bed = Bed::configured(1, reject);
    subscriber(&mut bed, Place::Away);
    let old = bed.connect(&v4("old"));
    bed.got(old);
    let client = publisher(&mut bed);
    publish(&mut bed, client, "t", 0..8);
    for number in 1..=3 {
        bed.send(old, old.publish(post("t", "more").q1(number)));
    }
    bed.expect(old, &["puback 1", "puback 2", "puback 3"]);
    bed.send(old, old.publish(post("t", "more").q1(4)));
    bed.expect(old, &["puback 4"]);
    bed.forward(1, "t", "of another node");
    assert_eq!(dropped(&bed), []);
    assert_eq!(bed.rows().0, LIMIT + 5);
}

#[test]
fn what_was_planned_before_the_queue_was_full_is_kept() {
    let mut bed = Bed::configured(1, reject);
    let sub = subscriber(&mut bed, Place::Away);
    let client = publisher(&mut bed);
    publish(&mut bed, client, "t", 0..7);
    bed.commits = false;
    publish(&mut bed, client, "t", 7..12);
    bed.commit_all();
    assert_eq!(bed.got(client).len(), 5, "all are acknowledged");
    assert_eq!(publish(&mut bed, client, "t", 12..13), [REFUSED]);
    bed.commits = true;
    assert_eq!(drained(&mut bed, sub, Place::Away), words(0..12));
}

#[test]
fn a_full_member_of_a_group_is_passed_over() {
    let mut bed = Bed::configured(1, reject);
    let first = bed.connect(&v5("first").persistent().receive_maximum(1));
    bed.send(first, first.subscribe(1, want("$share/g/t", 1)));
    let client = publisher(&mut bed);
    assert_eq!(publish(&mut bed, client, "t", 0..8), [""; 0]);
    let second = bed.connect(&v5("second").persistent());
    bed.send(second, second.subscribe(1, want("$share/g/t", 1)));
    bed.got(second);
    assert_eq!(publish(&mut bed, client, "t", 8..13), [""; 0], "the second has room");
    assert_eq!(bed.got(second).len(), 5);
    bed.lose(second);
    assert_eq!(publish(&mut bed, client, "t", 0..1), [REFUSED], "the first is the only one");
}

#[test]
fn a_listed_session_is_looked_at_though_nothing_comes_for_it() {
    for place in [Place::Connected, Place::Away, Place::OnDisk] {
        let mut bed = Bed::configured(1, reject);
        let sub = subscriber(&mut bed, place);
        let client = publisher(&mut bed);
        for word in &WORDS[..LIMIT] {
            let post = post("t", word).q1(1).expiry(10);
            bed.send(client, client.publish(post));
        }
        bed.got(client);
        assert_eq!(publish(&mut bed, client, "t", 0..1), [REFUSED]);
        bed.wait(40 * SECOND);
        assert_eq!(publish(&mut bed, client, "t", 9..10), [""; 0], "{place:?}");
        let wanted = if place == Place::Connected { vec!["0", "9"] } else { vec!["9"] };
        assert_eq!(drained(&mut bed, sub, place), wanted, "{place:?}");
    }
}

#[test]
fn the_end_of_a_full_session_takes_it_off_the_list() {
    for place in [Place::Connected, Place::Away, Place::OnDisk] {
        let mut bed = Bed::configured(2, reject);
        subscriber(&mut bed, place);
        let client = publisher(&mut bed);
        publish(&mut bed, client, "t", 0..8);
        bed.wait(10 * SECOND);
        assert!(bed.shared.router.pressure().is_any_full());
        bed.connect(&v5("sub").clean());
        assert!(!bed.shared.router.pressure().is_any(), "{place:?}");
        assert!(bed.shards.iter().all(|shard| shard.holds.full.is_empty()));
    }
}

#[test]
fn a_rule_for_the_topic_goes_before_one_for_the_session() {
    fn setup(mut shared: NodeShared) -> NodeShared {
        let topic = |filter: &str, policy| TopicRule {
            queue_policy: Some(policy),
            ..TopicRule::new(TopicFilter::parse(filter).unwrap())
        };
        let rules =
            vec![topic("new/#", QueuePolicy::DropNewest), topic("strict/#", QueuePolicy::Reject)];
        shared.rules = TopicRules::compile(rules).unwrap();
        let rule = SessionRule {
            clients: Some("s*".into()),
            users: None,
            promise: None,
            queue_policy: Some(QueuePolicy::DropOldest),
        };
        let sessions = SessionRules(vec![rule]);
        shared.with_extensions(Extensions { sessions, ..Extensions::default() })
    }
    let mut bed = Bed::configured(1, setup);
    let sub = subscriber(&mut bed, Place::Away);
    let client = publisher(&mut bed);
    publish(&mut bed, client, "t", 0..8);
    assert_eq!(publish(&mut bed, client, "new/t", 8..9), [""; 0]);
    assert_eq!(publish(&mut bed, client, "strict/t", 9..10), [REFUSED]);
    assert_eq!(publish(&mut bed, client, "t", 10..11), [""; 0]);
    let expected = [(DropReason::QueueFull, 1), (DropReason::Displaced, 1)];
    assert_eq!(dropped(&bed), expected);
    assert_eq!(drained(&mut bed, sub, Place::Away), words((1..8).chain([10])));
}

#[test]
fn what_waited_too_long_is_dropped_wherever_its_session_is() {
    for place in PLACES {
        let mut bed = Bed::configured(2, aged);
        let sub = subscriber(&mut bed, place);
        let mut client = publisher(&mut bed);
        publish(&mut bed, client, "t", 0..3);
        bed.wait(AGE / 2);
        if place == Place::Restarted {
            bed = bed.crash();
            client = publisher(&mut bed);
        }
        publish(&mut bed, client, "t", 3..6);
        assert_eq!(bed.held(), 6, "{place:?}");
        bed.wait(AGE / 2 + AGE / 8);
        if place != Place::Connected {
            assert_eq!((bed.held(), bed.rows().0), (3, 3), "{place:?}");
            assert_eq!(dropped(&bed), [(DropReason::TooOld, 3)], "{place:?}");
        }
        // What is in flight is the client's.
        let wanted = match place {
            Place::Connected => words([0].into_iter().chain(3..6)),
            Place::Away | Place::OnDisk | Place::Restarted => words(3..6),
        };
        assert_eq!(drained(&mut bed, sub, place), wanted, "{place:?}");
        assert_eq!((bed.held(), bed.rows()), (0, (0, 0)));
    }
}

#[test]
fn what_is_retained_does_not_age() {
    let mut bed = Bed::configured(1, aged);
    let client = publisher(&mut bed);
    bed.send(client, client.publish(post("t", "state").q1(1).retain()));
    bed.wait(10 * AGE);
    let sub = bed.connect(&v5("sub").persistent());
    bed.send(sub, sub.subscribe(1, want("t", 1)));
    assert!(bed.got(sub).iter().any(|line| line.contains("state")));
}

#[test]
fn what_expires_for_a_client_that_is_away_goes_in_time() {
    let mut bed = Bed::new(1);
    let away = bed.connect(&v5("away").persistent());
    bed.send(away, away.subscribe(1, want("t", 1)));
    bed.lose(away);
    let publisher = bed.connect(&v5("p"));
    for id in 1..=4 {
        bed.send(publisher, publisher.publish(post("t", "stays").q1(id)));
    }
    for id in 5..=6 {
        bed.send(publisher, publisher.publish(post("t", "expires").q1(id).expiry(20)));
    }
    assert_eq!(bed.held(), 6);
    bed.wait(Duration::from_secs(30));
    assert_eq!((bed.held(), bed.ledger().expired), (4, 2));
    // In the next life too.
    for id in 7..=8 {
        bed.send(publisher, publisher.publish(post("t", "expires").q1(id).expiry(20)));
    }
    let mut bed = bed.crash();
    bed.wait(Duration::from_secs(60));
    assert_eq!(bed.held(), 4);
}

/// A subscriber that has acknowledged one message, and is then sent twice its bound.
fn behind(bed: &mut Bed, is_durable: bool) -> (Client, Client) {
    let hello = v5("sub").receive_maximum(1);
    let sub = bed.connect(&if is_durable { hello.persistent() } else { hello });
    bed.send(sub, sub.subscribe(1, want("t", 1)));
    let client = publisher(bed);
    publish(bed, client, "t", 0..1);
    assert_eq!(drained(bed, sub, Place::Connected), ["0"]);
    bed.wait(10 * STUCK);
    publish(bed, client, "t", 0..16);
    (sub, client)
}

#[test]
fn a_subscriber_that_makes_progress_loses_nothing_and_its_excess_waits_in_the_store() {
    for (is_durable, rows) in [(true, 17), (false, 17 - LIMIT)] {
        let mut bed = Bed::new(2);
        let (sub, _) = behind(&mut bed, is_durable);
        bed.wait(STUCK / 2);
        bed.forward(1, "t", "16");
        bed.wait(SECOND);
        assert_eq!((bed.rows().0, bed.shared.router.pressure().half_full_queues()), (rows, 1));
        assert_eq!(
            drained(&mut bed, sub, Place::Connected),
            words([0, 16].into_iter().chain(1..16)),
            "the forwarded one is of a higher class"
        );
        bed.wait(SECOND);
        assert_eq!((dropped(&bed), bed.rows()), (vec![], (0, 0)));
        assert_eq!(bed.shared.router.pressure().half_full_queues(), 0);
    }
}

#[test]
fn a_stuck_subscriber_beyond_its_bound_loses_one_message_for_each_new_one() {
    let mut bed = Bed::configured(1, oldest);
    let (sub, client) = behind(&mut bed, true);
    bed.wait(STUCK);
    publish(&mut bed, client, "t", 16..18);
    assert_eq!(dropped(&bed), [(DropReason::Displaced, 2)]);
    assert_eq!(drained(&mut bed, sub, Place::Connected), words([0].into_iter().chain(3..18)));
}

#[test]
fn progress_outlasts_a_short_absence_and_a_restart() {
    for restarts in [false, true] {
        let mut bed = Bed::new(1);
        let (sub, _) = behind(&mut bed, true);
        bed.lose(sub);
        let mut bed = if restarts { bed.crash() } else { bed };
        let client = publisher(&mut bed);
        for numbers in [16..18, 18..20] {
            bed.wait(STUCK * 2 / 3);
            publish(&mut bed, client, "t", numbers);
        }
        assert_eq!(drained(&mut bed, sub, Place::Away), words(0..18), "{restarts}");
    }
}

#[test]
fn the_rows_of_a_session_that_ends_with_its_connection_go_with_it() {
    for count in [1, 2_000] {
        let mut bed = Bed::new(1);
        let (sub, _) = behind(&mut bed, false);
        (1..=count).for_each(|seq| bed.forward(seq, "t", "m"));
        bed.wait(SECOND);
        bed.lose(sub);
        bed.wait(SECOND);
        assert_eq!((bed.held(), bed.rows()), (0, (0, 0)));
    }
}
