//! A node's bridge beside one of Mosquitto, and what only a node's does.

use std::net::{SocketAddr, TcpStream};

use verge_mqtt_proto::QoS;

use super::{configured, connected, republish, rule, subscriber};
use crate::client::Client;
use crate::node::{Node, linked};
use crate::ports;
use crate::programs::{Running, installed, output_of};
use crate::site::Site;
use crate::time::{millis, until};

fn listener(at: SocketAddr) -> String {
    format!("listener {} 127.0.0.1\nallow_anonymous true\n", at.port())
}

fn mosquitto(site: &Site, at: SocketAddr, more: &str) -> Running {
    let config = format!("{}log_dest none\n{more}", listener(at));
    let config = site.configure(&format!("mosquitto-{}", at.port()), &config);
    let running = Running::spawn(installed("mosquitto").args(["-c", &config]));
    until("Mosquitto listens", || TcpStream::connect(at).is_ok());
    running
}

fn client(at: SocketAddr, id: &str) -> Client {
    let mut client = Client::v5(id);
    client.connect(at);
    client.subscribe("#", QoS::AtLeastOnce);
    client.subscribe("$aws/#", QoS::AtLeastOnce);
    client
}

fn all_of(client: &mut Client) -> Vec<String> {
    client.work(millis(300));
    let all = std::iter::from_fn(|| client.take()).filter(|it| !it.topic.ends_with("sync"));
    let mut all: Vec<_> = all.map(|it| format!("{} {}", it.topic, it.text())).collect();
    all.sort();
    all
}

/// Publishes on both sides of a bridge. Returns what each side gets, and then retains.
fn exchanged(near: SocketAddr, far: SocketAddr) -> [Vec<String>; 4] {
    let mut ends = [client(near, "here"), client(far, "there")];
    let sync = |ends: &mut [Client; 2], from: usize| {
        ends[from].publish("both/sync", "", QoS::AtLeastOnce);
        ends[from].settle();
    };
    until("the bridge has subscribed", || {
        sync(&mut ends, 1);
        ends[0].work(millis(50));
        ends[0].take().is_some()
    });
    let topics =
        ["both/a", "both/b", "up/a", "up/x/a", "site/down/a", "$aws/up", "$aws/down", "no"];
    for (round, from) in [(0, 0), (1, 1), (2, 0), (3, 1)] {
        for topic in topics {
            let payload =
                if round == 3 && topic == "both/b" { String::new() } else { round.to_string() };
            ends[from].publish_with(topic, &payload, QoS::AtLeastOnce, true);
        }
        let last = format!("end {round}");
        ends[from].publish("both/end", &last, QoS::AtLeastOnce);
        ends[from].settle();
        ends[1 - from].work_until("the round has crossed", |it| it.has_received(&last));
    }
    let [here, there] = ends.each_mut().map(all_of);
    [here, there, all_of(&mut client(near, "late")), all_of(&mut client(far, "late"))]
}

#[test]
fn an_imported_bridge_carries_what_mosquitto_carries() {
    for version in ["mqttv311", "mqttv50"] {
        let [ours, theirs] = [true, false].map(|is_verge| {
            let (site, near, far) = (Site::new(), ports::free(), ports::free());
            let _far = mosquitto(&site, far, "");
            let bridge = format!(
                "connection hq\naddress {far}\nbridge_protocol_version {version}\nnotifications false\n\
                 remote_clientid depot\ntopic both/# both 1\ntopic # out 1 up/x/ special/\n\
                 topic # out 1 up/ site/up/\ntopic # in 1 cmd/ site/down/\n\
                 topic $aws/up out 1\ntopic $aws/down in 1\n"
            );
            if !is_verge {
                let _near = mosquitto(&site, near, &bridge);
                let mut got = exchanged(near, far);
                // Mosquitto sends a message once for each topic that matches it, and a node once.
                got[1].dedup_by(|one, other| one == other && one.starts_with("special/"));
                return got;
            }
            std::fs::write(site.path("old.conf"), listener(near) + &bridge).unwrap();
            let toml = output_of(&mut site.verge(["import", "mosquitto", "old.conf"]));
            let _node = site.configured("depot", near, &toml).started();
            exchanged(near, far)
        });
        assert!(theirs[1].contains(&"special/a 0".to_owned()), "{theirs:?}");
        assert_eq!(ours, theirs, "{version}");
    }
}

#[test]
fn a_bridge_passes_what_it_cannot_carry_and_ends_removed_filters() {
    let (site, far) = (Site::new(), ports::free());
    let _far = mosquitto(&site, far, "max_packet_size 1000\n");
    let toml = |filter: &str| {
        format!(
            "[[bridges]]\nname = 'b'\nurl = 'tcp://{far}'\nsubscribe = ['road/#', '{filter}']\n{}{}",
            rule("out", "SELECT * FROM 'up'", "{ type = 'bridge', name = 'b' }"),
            rule("in", "SELECT topic FROM '$bridges/mqtt:b'", &republish("seen"))
        )
    };
    let mut node = configured(&site, site.node("bridging"), &toml("old/#")).started();
    let (mut there, mut car) = (client(far, "there"), connected(&node, "car"));
    car.publish("up", &"x".repeat(2_000), QoS::AtLeastOnce);
    car.publish("up", "small", QoS::AtLeastOnce);
    car.settle();
    assert_eq!(there.next().text(), "small");
    until("it is a dead letter", || node.ctl(["dead-letters"]).contains("bridge:b"));

    assert!(node.terminate().success());
    site.configure("bridging", &toml("new/#"));
    node.start();
    let mut here = subscriber(&node, "here", "seen");
    until("the bridge is connected", || node.metric("verge_bridge_connected", "bridge:b") == 1);
    car.connect(node.mqtt);
    car.publish("up", "behind the UNSUBSCRIBE", QoS::AtLeastOnce);
    car.settle();
    while there.next().text() == "small" {}
    there.unsubscribe(&["#"]);
    for topic in ["old/a", &format!("road{}", "/x".repeat(140)), "new/a"] {
        there.publish(topic, "1", QoS::AtLeastOnce);
    }
    there.settle();
    assert_eq!(here.next().text(), r#"{"topic":"new/a"}"#);
    assert_eq!(node.metric("verge_bridge_messages_total", "skipped"), 1);
}

fn city(far: SocketAddr, filter: &str) -> String {
    let out = rule("out", "SELECT * FROM 'road/up'", "{ type = 'bridge', name = 'b' }");
    format!(
        "[[bridges]]\nname = 'b'\nurl = 'tcp://{far}'\nsubscribe = ['road/#', '{filter}']\n{out}"
    )
}

fn tell(broker: &mut Client, texts: &[&str]) {
    texts.iter().for_each(|text| broker.publish("road/works", text, QoS::AtLeastOnce));
    broker.settle();
}

fn receives(node: &Node) -> bool {
    node.metric("verge_bridge_connected", "bridge:b") == 1
        && node.metric("verge_bridge_standby", "bridge:b") == 0
}

#[test]
fn nodes_that_bridge_one_broker_bring_a_message_once_and_a_cabinet_keeps_its_own() {
    let (site, far, cabinet) = (Site::new(), ports::free(), ports::free());
    let _brokers = [far, cabinet].map(|at| mosquitto(&site, at, ""));
    let [mut there, mut signal] = [far, cabinet].map(|at| client(at, "there"));
    there.publish_with("road/sign", "retained", QoS::AtLeastOnce, true);
    there.settle();
    let unit = configured(&site, site.mesh_node("unit", "rsu", &[]), &city(cabinet, "x")).started();
    let mut car = subscriber(&unit, "car", "road/#");
    until("the unit receives", || receives(&unit));
    let mut nodes = ["a", "b"].map(|name| {
        configured(&site, site.mesh_node(name, "rsu", &[&unit]), &city(far, "x")).started()
    });
    linked(&[&unit, &nodes[0], &nodes[1]]);
    assert_eq!(car.next().text(), "retained");
    nodes.sort_by_key(|node| node.metric("verge_bridge_standby", "bridge:b"));

    // It goes out by the standby's connection, and must not come back by the other's.
    let mut sender = connected(&nodes[1], "sender");
    sender.publish("road/up", "out", QoS::AtLeastOnce);
    sender.settle();
    assert_eq!(car.next().text(), "out");
    there.work_until("it has crossed", |there| there.has_received("out"));
    tell(&mut there, &["1", "2"]);
    assert_eq!([car.next(), car.next()].map(|message| message.text().to_owned()), ["1", "2"]);
    tell(&mut signal, &["green"]);
    assert_eq!(car.next().text(), "green");

    nodes[0].kill();
    tell(&mut there, &["3", "4"]);
    let mut texts =
        std::iter::repeat_with(|| car.next().text().to_owned()).filter(|text| text != "retained");
    assert_eq!([texts.next().unwrap(), texts.next().unwrap()], ["3", "4"]);
}

#[test]
fn a_node_that_was_stalled_publishes_nothing_that_another_has_received() {
    let (site, far) = (Site::new(), ports::free());
    let _far = mosquitto(&site, far, "");
    let mut there = client(far, "there");
    let stalled = configured(&site, site.mesh_node("a", "rsu", &[]), &city(far, "x")).started();
    until("it receives", || receives(&stalled));
    let other =
        configured(&site, site.mesh_node("b", "rsu", &[&stalled]), &city(far, "x")).started();
    linked(&[&stalled, &other]);
    let mut car = subscriber(&other, "car", "road/#");
    stalled.signal("STOP");
    tell(&mut there, &["open"]);
    assert_eq!(car.next().text(), "open");
    stalled.signal("CONT");
    until("it stands by", || stalled.metric("verge_bridge_standby", "bridge:b") == 1);
    assert_eq!(stalled.metric("verge_bridge_messages_total", "received"), 0);
}

#[test]
fn a_node_that_runs_the_rules_of_a_bridge_takes_it_from_one_that_does_not() {
    let (site, far) = (Site::new(), ports::free());
    let _far = mosquitto(&site, far, "");
    let incoming = rule("in", "SELECT topic FROM '$bridges/mqtt:b'", &republish("seen"));
    let toml = format!("{}{incoming}roles = ['regional']\n", city(far, "x"));
    let unit = configured(&site, site.mesh_node("unit", "rsu", &[]), &toml).started();
    let warns = || unit.answer("/readyz").1.contains("rule in misses its messages");
    until("the unit receives, and warns", warns);
    let region = configured(&site, site.mesh_node("region", "regional", &[&unit]), &toml).started();
    until("the regional node receives", || receives(&region) && !warns());
}

#[test]
fn a_bridge_empties_its_old_session_before_it_uses_another() {
    let (site, far) = (Site::new(), ports::free());
    let _far = mosquitto(&site, far, "");
    let mut there = client(far, "there");
    let own = city(far, "x").replace("name = 'b'\nurl", "name = 'b'\nclient_id = 'n-b-in'\nurl");
    let mut node = configured(&site, site.mesh_node("n", "rsu", &[]), &own).started();
    let mut car = subscriber(&node, "car", "road/#");
    for filter in ["x", "y"] {
        there.publish_with("road/sign", filter, QoS::AtLeastOnce, true);
        there.settle();
        while car.next().text() != filter {}
        there.publish_with("road/sign", "", QoS::AtLeastOnce, true);
        there.settle();
        while !car.next().text().is_empty() {}
        assert!(node.terminate().success());
        tell(&mut there, &["waiting"]);
        site.configure("n", &city(far, filter));
        node.start();
        car.connect(node.mqtt);
        while car.next().text() != "waiting" {}
        tell(&mut there, &["later"]);
        assert_eq!(car.next().text(), "later");
    }
}
