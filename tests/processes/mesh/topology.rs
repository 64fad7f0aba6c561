//! Which topology a mesh gets, and how it changes under traffic.

use serde_json::{Value, json};
use verge_mqtt_proto::QoS::{AtLeastOnce, AtMostOnce, ExactlyOnce};

use super::custody::{publish, receive, seen_down};
use crate::client::Client;
use crate::node::{Node, linked, routed};
use crate::site::Site;
use crate::time::{millis, until};

fn topology(node: &Node) -> Value {
    node.get("/api/v1/status")["topology"].clone()
}

fn becomes(name: &str, nodes: &[&Node]) {
    until(&format!("the topology is {name}"), || {
        nodes.iter().all(|it| topology(it)["name"] == name)
    });
}

fn choose(site: &Site, name: &str) -> String {
    site.configure("r", &format!("[mesh]\ntopology = '{name}'\n"))
}

fn client(id: &str, at: &Node) -> Client {
    let mut client = Client::v5(id);
    client.connect(at.mqtt);
    client
}

fn unit(site: &Site, name: &str, join: &[&Node]) -> Node {
    let node = site.default_mesh_node(name, "rsu", join);
    node.with(["mesh.neighbours_max=0", "settings.issuers=r"]).started()
}

fn server(site: &Site, topology: &str, join: &[&Node]) -> Node {
    let mut node = site.default_mesh_node("r", "regional", join).with(["settings.issuers=r"]);
    node.args(["--config", &choose(site, topology)]);
    node.started()
}

#[test]
fn units_are_leaves_once_their_region_has_a_regional_node_and_a_new_one_may_join_at_a_leaf() {
    let site = Site::new();
    let a = unit(&site, "a", &[]);
    let b = unit(&site, "b", &[&a]);
    linked(&[&a, &b]);
    assert_eq!(topology(&b), json!({"name": "full", "reason": "the region has no regional node"}));
    let r = server(&site, "auto", &[&a]);
    becomes("leaves", &[&r, &a, &b]);

    let mut reader = client("reader", &a);
    reader.subscribe("t", AtLeastOnce);
    let c = unit(&site, "c", &[&b]);
    let mut writer = client("writer", &c);
    writer.publish("t", "from the start", AtLeastOnce);
    writer.settle();
    assert_eq!(reader.next().text(), "from the start");
    for unit in [&a, &b, &c] {
        until("it knows only its server", || unit.list("members").len() == 2);
    }
    assert!(!c.log().contains("now links to all nodes"));
    let second = site.default_mesh_node("second", "regional", &[&c]).started();
    [&r, &a, &b, &c].into_iter().for_each(|node| linked(&[&second, node]));
}

#[test]
fn a_mesh_changes_in_both_directions_and_every_message_comes_once_and_in_order() {
    let site = Site::new();
    let r = server(&site, "full", &[]);
    let [a, b, mut c] = ["a", "b", "c"].map(|name| unit(&site, name, &[&r]));
    linked(&[&r, &a, &b, &c]);
    assert!(r.ctl(["status"]).contains("topology is full: mesh.topology is \"full\" at r"));
    let [mut reader, mut away] = [("reader", &b), ("away", &c)].map(|(id, at)| client(id, at));
    [&mut reader, &mut away].into_iter().for_each(|it| _ = it.subscribe("t", ExactlyOnce));
    away.disconnect();
    until("the routes are known", || a.list("routes").len() == 2);
    let mut keeper = client("keeper", &c);
    keeper.publish_with("sign", "50", AtLeastOnce, true);
    keeper.settle();

    let (mut writer, mut sent) = (client("writer", &a), 0);
    let mut change = |name: &str, units: &[&Node]| {
        choose(&site, name);
        r.hang_up();
        let mut after = 0;
        until("the units have changed, and messages flow", || {
            for _ in 0..20 {
                writer.publish("t", &sent.to_string(), ExactlyOnce);
                sent += 1;
                writer.work(millis(1));
            }
            after += usize::from(units.iter().all(|it| topology(it)["name"] == name));
            after > 3
        });
        writer.settle();
    };
    change("leaves", &[&a, &b, &c]);
    until("a leaf has dropped its copies", || {
        a.metric("verge_retained_messages", "") == 0 && a.list("routes").is_empty()
    });
    // Only the server can tell the others what this one wants.
    c.kill();
    change("full", &[&a, &b]);
    until("a peer has all values", || a.metric("verge_retained_messages", "") == 1);
    c.start();
    becomes("full", &[&r, &c]);
    change("leaves", &[&a, &b, &c]);

    away.connect(c.mqtt);
    for client in [&mut reader, &mut away] {
        (0..sent).for_each(|number| assert_eq!(client.next().text(), number.to_string()));
        client.work(millis(200));
        assert_eq!(client.take(), None);
    }
}

#[test]
fn a_change_loses_no_qos_0_message_and_keeps_their_order() {
    change_under_qos_0("mesh.dials_only=false");
}

#[test]
fn a_change_loses_no_qos_0_message_between_units_whose_link_is_relayed() {
    change_under_qos_0("mesh.dials_only=true");
}

fn change_under_qos_0(unit_setting: &str) {
    let site = Site::new();
    let r = server(&site, "full", &[]);
    let [a, b] = ["a", "b"].map(|name| {
        let node = site.default_mesh_node(name, "rsu", &[&r]);
        node.with(["settings.issuers=r", unit_setting]).started()
    });
    let nodes = [&r, &a, &b];
    linked(&nodes);
    // Each node has a writer, and a reader for each of the other two.
    let mut readers = Vec::new();
    for (from, at) in [(0, 1), (0, 2), (1, 0), (1, 2), (2, 0), (2, 1)] {
        let mut reader = client(&format!("reader-{from}-{at}"), nodes[at]);
        reader.subscribe(&format!("t/{from}/{at}"), AtMostOnce);
        routed(nodes[from], &format!("t/{from}/{at}"), nodes[at]);
        readers.push(reader);
    }
    let mut writers = [0, 1, 2].map(|from| client(&format!("writer-{from}"), nodes[from]));
    let mut sent = 0;
    for name in ["leaves", "full", "leaves"] {
        choose(&site, name);
        r.hang_up();
        let (first, mut after) = (sent, 0);
        until("the units have changed, and messages flow", || {
            for _ in 0..20 {
                for (from, writer) in writers.iter_mut().enumerate() {
                    for at in (0..nodes.len()).filter(|at| *at != from) {
                        writer.publish(&format!("t/{from}/{at}"), &sent.to_string(), AtMostOnce);
                    }
                    writer.work(millis(1));
                }
                sent += 1;
            }
            after += usize::from([&a, &b].iter().all(|it| topology(it)["name"] == name));
            after > 3
        });
        for reader in &mut readers {
            (first..sent).for_each(|number| assert_eq!(reader.next().text(), number.to_string()));
        }
    }
}

#[test]
fn a_unit_that_is_off_holds_up_the_change_to_leaves_and_the_status_names_it() {
    let site = Site::new();
    let r = server(&site, "full", &[]);
    let [a, mut b] = ["a", "b"].map(|name| unit(&site, name, &[&r]));
    linked(&[&r, &a, &b]);
    b.terminate();
    choose(&site, "leaves");
    r.hang_up();
    let waiting = json!({"name": "full", "reason": "waiting for b to link or be decommissioned"});
    until("both say why", || topology(&r) == waiting && topology(&a) == waiting);
    b.start();
    becomes("leaves", &[&r, &a, &b]);
}

#[test]
fn leaves_keep_their_messages_from_the_loss_of_their_last_regional_node_until_a_new_one() {
    let site = Site::new();
    let mut r = server(&site, "auto", &[]);
    let [a, b] = ["a", "b"].map(|name| site.default_mesh_node(name, "rsu", &[&r]).started());
    linked(&[&r, &a, &b]);
    let mut reader = client("reader", &b);
    reader.subscribe("$share/g/t", AtLeastOnce);
    routed(&r, "$share/g/t", &b);
    r.terminate();
    for unit in [&a, &b] {
        seen_down("r", unit);
        assert!(unit.ctl_refuses(["forget-node", "r"]).contains("the last regional node"));
    }
    a.ctl(["forget-node", "r", "--force"]);
    until("the alarm is raised", || a.ctl(["alarms"]).contains("this leaf keeps its messages"));
    publish(&a, 0..5);
    let _new = site.default_mesh_node("new", "regional", &[&a]).started();
    receive(&mut reader, 0..5);
}

#[test]
fn a_worker_at_a_leaf_gets_the_work_of_another_region() {
    let site = Site::new();
    let r = server(&site, "auto", &[]);
    let far = site.default_mesh_node("far", "regional", &[&r]);
    let far = far.with(["node.region=far", "settings.issuers=r"]).started();
    let a = unit(&site, "a", &[&r]);
    [&a, &far].into_iter().for_each(|node| linked(&[&r, node]));
    r.ctl(["queues", "add", "work", "t"]);
    for node in [&a, &far] {
        until("it has the queue", || node.list("queues").len() == 1);
    }
    let mut worker = client("worker", &a);
    worker.subscribe("$queue/work", AtLeastOnce);
    publish(&far, 0..5);
    receive(&mut worker, 0..5);
}
