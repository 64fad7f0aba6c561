//! The same scripted clients run against a lone node and against a mesh, and their subscribers must
//! end with the same messages: retained values, shared subscriptions and Wills.

use std::collections::BTreeMap;
use std::thread;

use verge_mqtt_proto::QoS;

use super::country::Country;
use super::relay::Way;
use crate::client::{Client, Testament};
use crate::node::{Node, linked, routed};
use crate::site::Site;
use crate::time::{SOON, millis, now, pause, until};

/// How long a subscriber goes on listening for a message that must not come.
const QUIET_MILLIS: u64 = 500;

/// Retained topics that change around a SUBSCRIBE.
const RACES: usize = 40;

/// Messages of one publisher.
const COUNT: usize = 20;

/// The payloads that a subscriber received, in order, by topic.
type Heard = BTreeMap<String, Vec<String>>;

/// The last payload of each topic that has not been removed.
type Values = BTreeMap<String, String>;

#[test]
fn retained_races_groups_and_takeovers() {
    let site = Site::new();
    let alone = site.node("alone").started();
    let nodes = three(&site, "handover.will=publish");
    let (alone, mesh) = ([&alone; 3], nodes.each_ref());
    assert_eq!(race_with_subscribe(mesh), race_with_subscribe(alone));
    assert_eq!(group_with_offline_members(mesh), group_with_offline_members(alone));
    assert_eq!(takeovers(mesh), takeovers(alone));
    nodes.iter().for_each(Node::balances);
}

#[test]
fn retained_values_behind_a_cut_and_at_a_node_that_joins_late() {
    let site = Site::new();
    let alone = site.node("alone").started();
    let expected = change_behind_a_cut(&alone, &alone, |_| {});

    let mut country = Country::new(&site, 3, []);
    country.relay.around(2, Way::CUT);
    country.nodes[..2].iter_mut().for_each(Node::start);
    country.linked();
    let (source, far) = (&country.nodes[0], &country.nodes[1]);
    let cut = |is_cut: bool| {
        country.relay.between(0, 1, if is_cut { Way::CUT } else { Way::CLEAR });
        // Repair runs when a link comes up, and then races with the backlog.
        until("the links are down", || !is_cut || far.metric("verge_link_up", "") == 0);
    };
    assert_eq!(change_behind_a_cut(source, far, cut), expected);

    country.nodes[2].start();
    let mut late = subscriber(&country.nodes[2], "late", "value/#");
    country.relay.around(2, Way::CLEAR);
    assert_eq!(values(&listen(&mut late, |heard| !heard.is_empty())), expected.1);
    country.balances();
}

#[test]
fn wills_after_all_nodes_are_killed() {
    let site = Site::new();
    let kill: fn(&mut Node) = Node::kill;
    let expected = outage(&mut [site.node("alone").started()], kill, false);
    // A lone node publishes every Will as it starts. A mesh spares a client that is back in time.
    assert_eq!(outage(&mut three(&site, "handover.will=suppress"), kill, true), expected);
}

#[test]
fn wills_after_all_nodes_are_terminated() {
    let site = Site::new();
    let terminate: fn(&mut Node) = |node| assert!(node.terminate().success());
    let expected = outage(&mut [site.node("alone").started()], terminate, false);
    assert_eq!(outage(&mut three(&site, "handover.will=suppress"), terminate, false), expected);
}

/// A device changes its retained status while a reader at another node subscribes to it.
fn race_with_subscribe([a, b, _]: [&Node; 3]) -> Values {
    let topics: Vec<String> = (0..RACES).map(|number| format!("status/{number}")).collect();
    let (mut device, mut reader) = (client(a, "device"), client(b, "reader"));
    for topic in &topics {
        device.publish_with(topic, "offline", QoS::AtLeastOnce, true);
        device.work_until("PUBACK", |device| device.is_settled());
    }
    until("the reader's node has the old values", || retains(b, "status/") == RACES);
    for (number, topic) in topics.iter().enumerate() {
        device.publish_with(topic, "online", QoS::AtLeastOnce, true);
        if number.is_multiple_of(2) {
            device.work_until("PUBACK", |device| device.is_settled());
        }
        reader.subscribe(topic, QoS::AtLeastOnce);
    }
    let online = |heard: &Heard| values(heard).values().filter(|text| *text == "online").count();
    let heard = listen(&mut reader, |heard| online(heard) == RACES);
    // "offline" sorts before "online".
    assert!(heard.values().all(|texts| texts.is_sorted()), "an older value came last: {heard:?}");
    assert_eq!(online(&heard), RACES, "{heard:?}");
    values(&heard)
}

/// Two members of a group are offline. Returns what the connected one gets.
fn group_with_offline_members(nodes: [&Node; 3]) -> Heard {
    const GROUP: &str = "$share/crew/jobs/#";
    let member = |place: usize| {
        let mut member = Client::v5(&format!("member-{place}"));
        member.connect(nodes[place].mqtt);
        member.subscribe(GROUP, QoS::AtLeastOnce);
        member
    };
    let (mut offline, mut worker) = ([member(0), member(1)], member(2));
    for (node, member) in nodes.iter().zip(&mut offline) {
        member.disconnect();
        let is_listed = |row: &serde_json::Value| row.to_string().contains(member.id());
        until("the member is offline", || !node.list("clients").iter().any(is_listed));
    }
    let mut senders = Vec::new();
    for (place, node) in nodes.into_iter().enumerate() {
        // A node announces routes in order: who knows this one knows the group's presence.
        let fence = format!("fence/{place}");
        senders.push(subscriber(node, &format!("sender-{place}"), &fence));
        nodes.iter().for_each(|other| knows(other, &fence, node));
    }
    for (place, sender) in senders.iter_mut().enumerate() {
        for number in 0..COUNT {
            sender.publish(&format!("jobs/{place}"), &number.to_string(), QoS::AtLeastOnce);
        }
        sender.settle();
    }
    let heard = listen(&mut worker, |heard| count(heard) >= 3 * COUNT);
    assert_eq!(count(&heard), 3 * COUNT, "{heard:?}");
    for (node, member) in nodes.iter().zip(&mut offline) {
        assert!(member.connect(node.mqtt));
        member.work(millis(100));
        assert_eq!(member.take(), None, "nothing was queued for {}", member.id());
    }
    heard
}

/// Clients with a Will connect again at `b` and publish at once. A watcher listens at `c`.
fn takeovers([a, b, c]: [&Node; 3]) -> Heard {
    let mut watcher = subscriber(c, "watcher", "wills/#");
    knows(a, "wills/#", c);
    knows(b, "wills/#", c);
    let mut cases = Vec::new();
    for is_kept in [false, true] {
        for qos in [QoS::AtMostOnce, QoS::AtLeastOnce] {
            let name = format!("obu-{is_kept}-{}", qos.bits());
            cases.push((mortal(a, &name, is_kept), is_kept, qos));
        }
    }
    wills_are_kept([b, c], cases.len());
    let mut connected = Vec::new();
    for (old, is_kept, qos) in &cases {
        let mut new = session(old.id(), *is_kept);
        assert_eq!(new.connect(b.mqtt), *is_kept);
        new.publish(&format!("wills/{}", old.id()), "back", *qos);
        connected.push(new);
    }
    let heard = listen(&mut watcher, |heard| count(heard) >= 2 * cases.len());
    assert_eq!(heard.len(), cases.len(), "{heard:?}");
    assert!(heard.values().all(|texts| *texts == ["gone", "back"]), "{heard:?}");
    heard
}

/// Retained values change at `source` while `far` is cut off. Returns all that an established
/// subscriber gets, and the values that one which subscribes behind the cut ends with.
fn change_behind_a_cut(source: &Node, far: &Node, cut: impl Fn(bool)) -> (Heard, Values) {
    let mut established = subscriber(far, "established", "log");
    knows(source, "log", far);
    let mut device = client(source, "device");
    for topic in ["value/changed", "value/removed"] {
        device.publish_with(topic, "old", QoS::AtLeastOnce, true);
    }
    device.settle();
    until("the far node has the old values", || retains(far, "value/") == 2);

    cut(true);
    for number in 0..COUNT {
        device.publish_with("log", &number.to_string(), QoS::AtLeastOnce, true);
    }
    device.publish_with("value/changed", "new", QoS::AtLeastOnce, true);
    device.publish_with("value/removed", "", QoS::AtLeastOnce, true);
    device.settle();
    let mut newcomer = subscriber(far, "newcomer", "value/#");
    cut(false);

    let log = listen(&mut established, |heard| count(heard) >= COUNT);
    assert_eq!(log["log"], (0..COUNT).map(|number| number.to_string()).collect::<Vec<_>>());
    let current = Values::from([("value/changed".to_owned(), "new".to_owned())]);
    let ended_with = values(&listen(&mut newcomer, |heard| values(heard) == current));
    assert_eq!(ended_with, current);
    (log, ended_with)
}

/// All nodes stop together and start again, and the clients of the first stay away. With
/// `one_returns`, one more client of it connects at another node. Returns the Wills.
fn outage(nodes: &mut [Node], stop: fn(&mut Node), one_returns: bool) -> Heard {
    let last = nodes.len() - 1;
    let mut heir = Client::v5("heir");
    heir.connect(nodes[last].mqtt);
    heir.subscribe("wills/#", QoS::ExactlyOnce);
    heir.disconnect();
    nodes.iter().for_each(|node| knows(node, "wills/#", &nodes[last]));
    mortal(&nodes[0], "polite", false).disconnect();
    let mut mortals = vec![mortal(&nodes[0], "clean", false), mortal(&nodes[0], "kept", true)];
    mortals.extend(one_returns.then(|| mortal(&nodes[0], "returns", false)));
    wills_are_kept(&nodes[1..], mortals.len());
    // No acknowledgement tells a client that its Will, or a peer's route, is stored.
    pause(millis(QUIET_MILLIS));

    thread::scope(|scope| {
        for node in nodes.iter_mut() {
            scope.spawn(move || stop(node));
        }
    });
    drop(mortals);
    nodes[1..].iter_mut().for_each(Node::start);
    let _returned = one_returns.then(|| client(&nodes[last], "returns"));
    nodes[0].start();
    assert!(heir.connect(nodes[last].mqtt));
    let heard = listen(&mut heir, |heard| heard.len() >= 2);
    assert_eq!(heard.keys().collect::<Vec<_>>(), ["wills/clean", "wills/kept"]);
    assert_eq!(count(&heard), 2, "{heard:?}");
    heard
}

/// Two roadside units and their regional node, linked.
fn three(site: &Site, setting: &str) -> [Node; 3] {
    let region = site.mesh_node("region", "regional", &[]).with([setting]).started();
    let [a, b] = ["a", "b"].map(|name| site.mesh_node(name, "rsu", &[&region]).with([setting]));
    let nodes = [a.started(), b.started(), region];
    linked(&nodes.each_ref());
    nodes
}

fn session(name: &str, is_kept: bool) -> Client {
    if is_kept { Client::v5(name) } else { Client::v5(name).with_clean_start() }
}

fn client(node: &Node, name: &str) -> Client {
    let mut client = session(name, false);
    client.connect(node.mqtt);
    client
}

fn subscriber(node: &Node, name: &str, filter: &str) -> Client {
    let mut subscriber = client(node, name);
    subscriber.subscribe(filter, QoS::AtLeastOnce);
    subscriber
}

/// A connected client whose Will is "gone" on `wills/<name>`.
fn mortal(node: &Node, name: &str, is_kept: bool) -> Client {
    let mut mortal = session(name, is_kept);
    let topic = format!("wills/{name}");
    mortal.testament = Some(Testament { topic, text: "gone".into(), delay_secs: 0 });
    mortal.connect(node.mqtt);
    mortal
}

/// Waits until `node` has the route of `other`, if that is another node.
fn knows(node: &Node, filter: &str, other: &Node) {
    if node.name != other.name {
        routed(node, filter, other);
    }
}

/// How many retained topics of a node begin with `prefix`.
fn retains(node: &Node, prefix: &str) -> usize {
    let rows = node.list("retained");
    rows.iter().filter(|row| row["topic"].as_str().is_some_and(|it| it.starts_with(prefix))).count()
}

/// Waits until each of these nodes that is in a mesh keeps so many Wills for others.
fn wills_are_kept<'a>(keepers: impl IntoIterator<Item = &'a Node>, wills: usize) {
    for node in keepers.into_iter().filter(|node| node.mesh.is_some()) {
        until("the Wills are kept", || node.metric("verge_mesh_wills_kept", "") == wills as u64);
    }
}

/// What arrives until it is complete or [`SOON`] has passed, and for a moment after that.
fn listen(client: &mut Client, is_complete: impl Fn(&Heard) -> bool) -> Heard {
    let (mut heard, deadline) = (Heard::new(), now() + SOON);
    loop {
        let is_last = is_complete(&heard) || now() >= deadline;
        client.work(millis(if is_last { QUIET_MILLIS } else { 20 }));
        assert!(client.is_connected(), "{} was disconnected: {:?}", client.id(), client.farewell);
        while let Some(message) = client.take() {
            heard.entry(message.topic.clone()).or_default().push(message.text().to_owned());
        }
        if is_last {
            return heard;
        }
    }
}

fn count(heard: &Heard) -> usize {
    heard.values().map(Vec::len).sum()
}

fn values(heard: &Heard) -> Values {
    let last =
        heard.iter().filter_map(|(topic, texts)| Some((topic.clone(), texts.last()?.clone())));
    last.filter(|(_, text)| !text.is_empty()).collect()
}
