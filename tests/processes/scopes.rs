//! Subscriptions that ask where something was published, and publications that go no further than a
//! rule says.

use verge_mqtt_proto::{QoS, ReasonCode};

use crate::client::Client;
use crate::node::{Node, linked, routed};
use crate::site::Site;
use crate::time::millis;

/// Some 100 m from node a, and 20 km from it.
const NEAR: &[(&str, &str)] = &[("verge-position", "48.1009,11.5")];
const FAR: &[(&str, &str)] = &[("verge-position", "48.3,11.5")];

#[test]
fn subscriptions_narrow_themselves_to_node_region_and_circle() {
    let site = Site::new();
    let a = at(&site, "a", "south", "48.1,11.5", &[]).started();
    let mut b = at(&site, "b", "south", "48.2,11.5", &[&a]).started();
    linked(&[&a, &b]);
    let mut sub = Client::v5("sub");
    sub.connect(b.mqtt);
    for filter in ["$geo/48.1,11.5/g", "$geo/48.1,11.5,0/g", "$region/", "$local/$region/x"] {
        assert_eq!(sub.subscribe(filter, QoS::AtLeastOnce), ReasonCode::TopicFilterInvalid);
    }
    let mut early = Client::v5("early");
    early.connect(a.mqtt);
    for (topic, properties) in [("g/kept/near", NEAR), ("g/kept/far", FAR)] {
        early.properties = properties;
        early.publish_with(topic, topic, QoS::AtLeastOnce, true);
    }
    early.settle();
    kept_at(&b, "g/kept/far");
    let circle = "$geo/48.1,11.5,1000/g/#";
    for filter in [circle, "$region/r/+", "$local/l"] {
        assert_eq!(sub.subscribe(filter, QoS::AtLeastOnce), ReasonCode::GrantedQos1);
    }
    assert_eq!(sub.next().topic, "g/kept/near", "a retained message in the circle");
    routed(&a, circle, &b);
    routed(&a, "$region/r/+", &b);
    assert!(!a.list("routes").iter().any(|route| route["filter"] == "$local/l"));
    let subscriptions = b.ctl(["subscriptions"]);
    for filter in [circle, "$region/r/+", "$local/l"] {
        assert!(subscriptions.contains(filter), "{subscriptions}");
    }

    let publish = |node: &Node, said: &'static [(&'static str, &'static str)], topics: &[&str]| {
        let mut publisher = Client::v5("pub").with_clean_start();
        publisher.connect(node.mqtt);
        publisher.properties = said;
        for topic in topics {
            publisher.publish(topic, &node.name, QoS::AtLeastOnce);
        }
        publisher.settle();
        publisher.disconnect();
    };
    // Without a word of its own, a message was published where its node stands.
    for restarted in [false, true] {
        if restarted {
            // The node stores acknowledgements with its next commit, which this SUBACK waits for.
            sub.subscribe("commit", QoS::AtLeastOnce);
            b.kill();
            b.start();
            linked(&[&a, &b]);
            assert!(sub.connect(b.mqtt), "the session and its scopes are there");
        }
        publish(&a, FAR, &["g/far"]);
        publish(&a, NEAR, &["g/near"]);
        publish(&a, &[], &["l", "g/node", "r/1"]);
        publish(&b, &[], &["g/node", "r/2", "l"]);
        publish(&b, NEAR, &["g/near"]);
        let mut got: Vec<_> =
            (0..6).map(|_| sub.next()).map(|it| (it.topic.clone(), it.text().to_owned())).collect();
        got.sort();
        let wanted = [
            ("g/near", "a"),
            ("g/near", "b"),
            ("g/node", "a"),
            ("l", "b"),
            ("r/1", "a"),
            ("r/2", "b"),
        ];
        assert_eq!(got, wanted.map(|(topic, node)| (topic.to_owned(), node.to_owned())));
    }
    sub.work(millis(300));
    assert_eq!(sub.take(), None);

    // At another node, `$local` is what is published there.
    sub.disconnect();
    assert!(sub.connect(a.mqtt));
    publish(&a, &[], &["l"]);
    assert_eq!(sub.next().text(), "a");
    publish(&b, &[], &["l"]);
    sub.work(millis(300));
    assert_eq!(sub.take(), None);
    for node in [&a, &b] {
        node.balances();
    }
}

#[test]
fn publications_go_as_far_as_a_rule_says() {
    let site = Site::new();
    let rules = "[[topics]]\nfilter = \"node/#\"\nscope = \"node\"\n\
                 [[topics]]\nfilter = \"radius/#\"\nscope = \"radius:5000\"\n";
    let mut a = at(&site, "a", "south", "48.1,11.5", &[]);
    a.args(["--config", &site.configure("rules", rules)]);
    let a = a.started();
    let b = at(&site, "b", "south", "48.12,11.5", &[&a]).started();
    let c = at(&site, "c", "south", "48.3,11.5", &[&a, &b]).started();
    linked(&[&a, &b, &c]);
    let mut subscribers = [&a, &b, &c].map(|node| {
        let mut sub = Client::v5(&format!("sub-{}", node.name));
        sub.connect(node.mqtt);
        for filter in ["node/#", "radius/#", "mesh/#"] {
            sub.subscribe(filter, QoS::AtLeastOnce);
        }
        sub
    });
    for node in [&b, &c] {
        routed(&a, "mesh/#", node);
        routed(&a, "radius/#", node);
    }
    let mut publisher = Client::v5("pub");
    publisher.connect(a.mqtt);
    for topic in ["node/1", "radius/1", "mesh/1"] {
        publisher.publish_with(topic, "m", QoS::AtLeastOnce, true);
    }
    publisher.settle();
    let wanted = [&["node/1", "radius/1", "mesh/1"][..], &["radius/1", "mesh/1"], &["mesh/1"]];
    for (sub, wanted) in subscribers.iter_mut().zip(wanted) {
        let mut got: Vec<_> = wanted.iter().map(|_| sub.next().topic).collect();
        got.sort();
        let mut wanted = wanted.to_vec();
        wanted.sort_unstable();
        assert_eq!(got, wanted, "{}", sub.id());
        sub.work(millis(200));
        assert_eq!(sub.take(), None, "{}", sub.id());
    }
    for (node, kept) in [(&a, 3), (&b, 2), (&c, 1)] {
        let retained = node.list("retained");
        let topics = retained.iter().filter_map(|row| row["topic"].as_str());
        assert_eq!(topics.filter(|topic| !topic.starts_with('$')).count(), kept, "{}", node.name);
    }
}

fn at(site: &Site, name: &str, region: &str, position: &str, join: &[&Node]) -> Node {
    let mut node = site.mesh_node(name, "rsu", join);
    node.args(["--region", region, "--position", position]);
    node
}

fn kept_at(node: &Node, topic: &str) {
    crate::time::until(&format!("{} keeps {topic}", node.name), || {
        node.list("retained").iter().any(|row| row["topic"] == topic)
    });
}
