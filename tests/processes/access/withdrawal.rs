//! A withdrawn password stops working, and so does what its client has left behind.

use std::fs::File;

use verge_mqtt_proto::QoS::AtLeastOnce;

use super::{farewell_of, log_in, may_subscribe, node_with, topics_before, write};
use crate::client::{Client, Testament};
use crate::node::{Node, agent};
use crate::programs::output_of;
use crate::site::Site;
use crate::time::until;

fn set_in_file(site: &Site, name: &str, password: &str) {
    let input = File::open(write(site, "password", password)).unwrap();
    assert!(site.verge(["passwd", "users", name]).stdin(input).status().unwrap().success());
}

fn a_changed_password_ends_all_but_the_session(node: &Node, set: impl Fn(&str, &str)) {
    let mut office = log_in(node, "office", "old").unwrap();
    assert!(may_subscribe(&mut office, "left/#"));
    let mut car = Client::v5("car").with_user("car", "old");
    car.testament = Some(Testament { topic: "left/will".into(), text: "x".into(), delay_secs: 0 });
    car.connect(node.mqtt);
    assert!(may_subscribe(&mut car, "cmd"));
    car.publish("$delayed/8/left/of-car", "x", AtLeastOnce);
    car.settle();
    office.publish("$delayed/9/left/of-office", "x", AtLeastOnce);
    office.settle();

    set("office", "old");
    set("car", "new");
    assert!(farewell_of(&mut car).is_some());
    office.publish("cmd", "queued", AtLeastOnce);
    assert_eq!(topics_before(&mut office, "left/of-office"), [""; 0]);
    let mut car = Client::v5("car").with_user("car", "new");
    assert!(car.connect(node.mqtt));
    assert_eq!(car.next().text(), "queued");
}

#[test]
fn security_a_changed_built_in_password_ends_all_but_the_session() {
    let site = Site::new();
    let node = node_with(&site, "[[auth.chain]]\ntype = 'builtin'\n").started();
    let set = |name: &str, password: &str| {
        assert_eq!(
            node.send(
                "PUT",
                &format!("/api/v1/users/{name}"),
                &serde_json::json!({ "password": password })
            ),
            200
        );
    };
    set("office", "old");
    set("car", "old");
    a_changed_password_ends_all_but_the_session(&node, set);
}

#[test]
fn security_a_changed_password_of_a_file_ends_all_but_the_session() {
    let site = Site::new();
    set_in_file(&site, "office", "old");
    set_in_file(&site, "car", "old");
    let node = node_with(&site, "[auth]\nusers_file = 'users'\n").started();
    a_changed_password_ends_all_but_the_session(&node, |name, password| {
        set_in_file(&site, name, password)
    });
}

#[test]
fn security_a_deleted_operator_is_out_without_a_reload() {
    let site = Site::new();
    set_in_file(&site, "ann", "right");
    set_in_file(&site, "bob", "right");
    let operators =
        "[admin]\nusers_file = 'users'\noperators = [{ name = 'bob', role = 'administrator' }]\n";
    let node = node_with(&site, operators).started();
    let status = || {
        agent().get(format!("http://bob:right@{}/api/v1/bans", node.admin)).call().unwrap().status()
    };
    assert_eq!(status(), 200);
    output_of(&mut site.verge(["passwd", "-D", "users", "bob"]));
    until("the password is refused", || status() == 401);
}

#[test]
fn security_a_key_whose_file_is_deleted_is_withdrawn_and_the_api_stays_closed() {
    let site = Site::new();
    write(&site, "key", "the-only-key-of-this-node");
    let keys = "admin.api_keys=[{ name = 'only', role = 'administrator', secret_file = 'key' }]";
    let node = site.node("keyed").with([keys]).started();
    let request = || agent().get(format!("http://{}/api/v1/bans", node.admin));
    let status = || {
        request()
            .header("authorization", "Bearer the-only-key-of-this-node")
            .call()
            .unwrap()
            .status()
    };
    assert_eq!(status(), 200);
    std::fs::remove_file(site.path("key")).unwrap();
    until("the key is refused", || status() == 401);
    assert_eq!(request().call().unwrap().status(), 401);
}
