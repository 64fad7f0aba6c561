//! `$local/`, `$region/`, `$geo/` and how far publications go.

use std::collections::BTreeMap;

use verge_broker_types::scope::Scope;
use verge_model::{Class, Extent, NodeKey, Reach};
use verge_mqtt_proto::TopicFilter;
use verge_storage::{LogKey, Store as _};

use super::bed::Bed;
use super::client::{post, v4, v5, want};
use super::mesh::Mesh;
use crate::places::Place;
use crate::record::ForwardRecord;
use crate::topic_policy::{TopicRule, TopicRules};

const HERE: &[(&str, &str)] = &[("verge-position", "48.0001,11.5")];
const THERE: &[(&str, &str)] = &[("verge-position", "48.1,11.5")];

#[test]
fn a_scope_that_is_none_is_refused_and_a_scope_keeps_its_topic() {
    let mut bed = Bed::new(2);
    let client = bed.connect(&v5("c").persistent());
    bed.got(client);
    for filter in [
        "$local/",
        "$region/",
        "$geo/48,11/t",
        "$geo/48,11,0/t",
        "$geo/99,11,5/t",
        "$geo/a/t",
        "$geo/48,11,5/",
        "$share/g/$geo/x/t",
        "$local/$region/t",
        "$geo/48,11,5/t#",
    ] {
        bed.send(client, client.subscribe(1, want(filter, 1)));
        bed.expect(client, &["suback 1 [143]"]);
    }
    for (filter, topic) in [("$local/l/+", "l/1"), ("$region/r/+", "r/1")] {
        bed.send(client, client.subscribe(2, want(filter, 0)));
        bed.send(client, client.publish(post(topic, "m")));
        bed.expect(client, &["suback 2 [0]", &format!("publish {topic} \"m\"")]);
    }
}

#[test]
fn a_circle_asks_the_publish_then_the_client_then_the_node() {
    let mut bed = Bed::new(1);
    let sub = bed.connect(&v5("sub"));
    bed.send(sub, sub.subscribe(1, want("$geo/48,11.5,100/t", 0)));
    bed.got(sub);
    let silent = bed.connect(&v4("old"));
    let told = bed.connect(&v5("told").saying(HERE));
    bed.send(silent, silent.publish(post("t", "nowhere")));
    bed.send(told, told.publish(post("t", "by connect")));
    bed.send(told, told.publish(post("t", "elsewhere").saying(THERE)));
    bed.send(told, told.publish(post("t", "still elsewhere")));
    bed.send(told, told.publish(post("other", "back").saying(HERE)));
    bed.send(told, told.publish(post("t", "again").q1(1)));
    bed.expect(sub, &["publish t \"by connect\"", "publish t \"again\""]);
    stand(&bed, "48,11.5");
    bed.send(silent, silent.publish(post("t", "at the node")));
    bed.send(silent, silent.publish(post("t", "at the node, durably").q1(1)));
    bed.expect(sub, &["publish t \"at the node\"", "publish t \"at the node, durably\""]);
}

#[test]
fn retained_messages_are_sent_by_the_same_scope() {
    let mut bed = Bed::in_mesh("a");
    let publisher = bed.connect(&v5("p").saying(HERE));
    bed.send(publisher, publisher.publish(post("t/near", "m").retain()));
    bed.send(publisher, publisher.publish(post("t/far", "m").retain().saying(THERE)));
    let mut bed = bed.crash();
    let sub = bed.connect(&v5("sub"));
    bed.got(sub);
    bed.send(sub, sub.subscribe(1, want("$geo/48,11.5,100/t/#", 0)));
    bed.expect(sub, &["suback 1 [0]", "publish t/near retain \"m\""]);
    bed.send(sub, sub.subscribe(2, want("$region/+/far", 0)));
    bed.expect(sub, &["suback 2 [0]", "publish t/far retain \"m\""]);
}

#[test]
fn scoped_subscriptions_outlive_a_crash() {
    let mut bed = Bed::new(1);
    let who = v5("sub").persistent();
    let sub = bed.connect(&who);
    for filter in ["$local/l", "$region/r", "$geo/48,11.5,100/g"] {
        bed.send(sub, sub.subscribe(1, want(filter, 1)));
    }
    bed.lose(sub);
    let mut bed = bed.crash();
    let publisher = bed.connect(&v5("p"));
    for (packet, topic) in [(1, "l"), (2, "r"), (3, "g")] {
        bed.send(publisher, publisher.publish(post(topic, "m").q1(packet).saying(HERE)));
    }
    bed.send(publisher, publisher.publish(post("g", "far").q1(4).saying(THERE)));
    let sub = bed.connect(&who);
    let mut got = bed.got(sub);
    assert_eq!(got.remove(0), "connack present=1");
    got.sort();
    assert_eq!(
        got,
        [
            "publish g q1 id=16387 \"m\"",
            "publish l q1 id=16385 \"m\"",
            "publish r q1 id=16386 \"m\"",
        ]
    );
}

#[test]
fn a_session_that_moved_wants_what_is_published_at_its_new_node() {
    let mut mesh = Mesh::new(&["a", "b"]);
    // What is under way to the old node is waited for.
    mesh.unflushed = true;
    let who = v5("sub").persistent();
    let sub = mesh.at(0, |a| a.connect(&who));
    mesh.at(0, |a| {
        a.send(sub, sub.subscribe(1, want("$local/l", 1)));
        a.lose(sub);
        let publisher = a.connect(&v5("p"));
        a.send(publisher, publisher.publish(post("l", "before").q1(1)));
    });
    let sub = mesh.at(1, |b| b.connect(&who));
    mesh.at(0, |a| {
        let publisher = a.connect(&v5("p"));
        a.send(publisher, publisher.publish(post("l", "at the old node").q1(1)));
    });
    mesh.at(1, |b| {
        let publisher = b.connect(&v5("p2"));
        b.send(publisher, publisher.publish(post("l", "at the new node").q1(1)));
    });
    mesh.flush();
    let got = mesh.at(1, |b| b.got(sub));
    let texts: Vec<_> = got.iter().filter(|line| line.contains("publish l")).collect();
    assert_eq!(texts.len(), 2, "{got:?}");
    assert!(texts[0].contains("before") && texts[1].contains("at the new node"), "{got:?}");
}

#[test]
fn another_node_is_told_where_a_message_was_published_if_it_asks() {
    let mut bed = Bed::in_mesh("a");
    bed.shared.router.set_remote(NodeKey(9), &["$geo/48,11.5,100/t", "plain"], &[]);
    let publisher = bed.connect(&v5("p").saying(HERE));
    bed.send(publisher, publisher.publish(post("t", "near").q1(1)));
    bed.send(publisher, publisher.publish(post("t", "far").q1(2).saying(THERE)));
    bed.send(publisher, publisher.publish(post("plain", "anywhere").q1(3)));
    let rows = forwarded(&bed, 9);
    let texts: Vec<_> = rows.iter().map(|row| row.message.payload.clone()).collect();
    assert_eq!(texts, ["near", "anywhere"]);
    let position = Some("48.0001,11.5".parse().unwrap());
    assert_eq!(rows[0].extent, Extent { position, reach: Reach::Mesh });
    assert_eq!(rows[1].extent, Extent::default());
}

#[test]
fn rules_say_how_far_publications_go_retained_ones_too() {
    let mut bed = Bed::configured(1, |mut shared| {
        let rule = |filter: &str, scope| TopicRule {
            scope: Some(scope),
            ..TopicRule::new(TopicFilter::parse(filter).unwrap())
        };
        let rules = vec![
            rule("node", Scope::Node),
            rule("region", Scope::Region),
            rule("radius", Scope::Radius(1_000)),
        ];
        shared.rules = TopicRules::compile(rules).unwrap();
        shared
    });
    stand(&bed, "48,11.5");
    let all = [2, 3, 4].map(NodeKey);
    bed.shared.set_peers(all.to_vec());
    for node in all {
        bed.shared.router.set_remote(node, &["node", "region", "radius", "mesh"], &[]);
    }
    let publisher = bed.connect(&v5("p"));
    for retain in [false, true] {
        for topic in ["node", "region", "radius", "mesh"] {
            let post = post(topic, topic).q1(1).saying(HERE);
            bed.send(publisher, publisher.publish(if retain { post.retain() } else { post }));
        }
    }
    for (node, texts) in [
        // Of this region, far away.
        (2, &["region", "mesh"][..]),
        // Of another, near.
        (3, &["radius", "mesh"]),
        (4, &["mesh"]),
    ] {
        let rows = forwarded(&bed, node);
        let got: Vec<_> = rows.iter().map(|row| row.message.topic.to_string()).collect();
        assert_eq!(got, [texts, texts].concat(), "{node}");
        for row in rows.iter().filter(|row| row.message.retain) {
            let reach = match &*row.message.topic {
                "region" => Reach::Region,
                "radius" => Reach::Radius(1_000),
                _ => Reach::Mesh,
            };
            assert_eq!(row.extent.reach, reach, "who keeps it knows how far it may go");
        }
    }
}

/// The bed's node stands there, in region "a"; node 2 is far off in the same region, 3 is near and
/// 4 far off in another.
fn stand(bed: &Bed, position: &str) {
    let place = |region: &str, position: &str| Place {
        region: region.into(),
        position: Some(position.parse().unwrap()),
        doors: Vec::new(),
    };
    let own = bed.shared.node;
    let nodes = BTreeMap::from([
        (own, place("a", position)),
        (NodeKey(2), place("a", "50,11.5")),
        (NodeKey(3), place("b", "48.001,11.5")),
        (NodeKey(4), place("b", "50,11.5")),
    ]);
    bed.shared.places.set(own, nodes);
}

fn forwarded(bed: &Bed, node: u64) -> Vec<ForwardRecord> {
    let log = LogKey::Forward { peer: NodeKey(node), class: Class::default() };
    let rows = bed.store.read_log(log, 1, 100, 1 << 20).unwrap();
    rows.into_iter().map(|(_, bytes)| ForwardRecord::decode(&bytes).unwrap()).collect()
}
