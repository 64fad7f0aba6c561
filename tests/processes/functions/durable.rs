//! Durable state against a counter: its outputs must be 1, 2, 3 and so on, whenever the node is killed.

use verge_mqtt_proto::QoS;

use super::{command, deploy, state};
use crate::client::Client;
use crate::programs::output_of;
use crate::rules::{connected, subscriber};
use crate::site::Site;
use crate::time::until;

/// Keeps a text that grows by one byte with each call, and publishes it to `out` at QoS 2.
const COUNTER: &str = r#"(module
    (import "verge_v1" "publish" (func $publish (param i32 i32 i32 i32 i32) (result i32)))
    (import "verge_v1" "kv_get" (func $get (param i32 i32 i32 i32) (result i32)))
    (import "verge_v1" "kv_set_durable" (func $set (param i32 i32 i32 i32 i32) (result i32)))
    (memory (export "memory") 1) (data (i32.const 0) "out")
    (func (export "verge_call") (result i32) (local $n i32)
        (local.set $n (i32.add (call $get (i32.const 0) (i32.const 1) (i32.const 0) (i32.const 0)) (i32.const 1)))
        (drop (call $set (i32.const 0) (i32.const 1) (i32.const 0) (local.get $n) (i32.const 0)))
        (call $publish (i32.const 0) (i32.const 3) (i32.const 0) (i32.add (local.get $n) (i32.const 1)) (i32.const 2))))"#;

#[test]
fn state_and_outputs_are_committed_together_until_the_function_is_removed() {
    let site = Site::new();
    let (mut node, module) = (site.node("node").started(), wat::parse_str(COUNTER).unwrap());
    let options = ["--on", "in", "--publish", "out"];
    deploy(&site, &node, "count", &module, &options);
    let (mut watcher, mut counts) = (Client::v5("watcher"), Vec::new());
    watcher.connect(node.mqtt);
    watcher.subscribe("out", QoS::ExactlyOnce);
    for _ in 0..6 {
        let mut car = connected(&node, "car");
        (0..300).for_each(|_| car.publish("in", "", QoS::AtLeastOnce));
        car.settle();
        counts.extend((0..20).map(|_| watcher.next().text().len()));
        node.kill();
        node.start();
        watcher.vanish();
        watcher.connect(node.mqtt);
        watcher.publish("out", "", QoS::ExactlyOnce);
        counts.extend(
            std::iter::repeat_with(|| watcher.next().text().len()).take_while(|it| *it > 0),
        );
        watcher.settle();
    }
    assert_eq!(counts, Vec::from_iter(1..=counts.len()));

    output_of(&mut command(&site, &node, &["remove", "count"]));
    deploy(&site, &node, "count", &module, &options);
    watcher.publish("in", "", QoS::AtLeastOnce);
    assert_eq!(watcher.next().text().len(), 1);
}

#[test]
fn a_node_that_missed_a_removal_starts_anew_and_one_that_missed_a_deploy_goes_on() {
    let (site, module) = (Site::new(), wat::parse_str(COUNTER).unwrap());
    let head = site.mesh_node("head", "regional", &[]).with(["settings.issuers=head"]).started();
    let mut rsu = site.mesh_node("rsu", "rsu", &[&head]).with(["settings.issuers=head"]).started();
    for (topic, is_removed, count) in
        [("a", false, 1), ("b", false, 2), ("c", true, 1), ("d", false, 2)]
    {
        rsu.kill();
        if is_removed {
            output_of(&mut command(&site, &head, &["remove", "count"]));
        }
        deploy(&site, &head, "count", &module, &["--on", topic, "--publish", "out"]);
        rsu.start();
        until("the version is in force", || {
            state(&rsu, "count")
                .is_some_and(|it| it["spec"]["on"][0] == topic && it["state"] == "idle")
        });
        let mut car = subscriber(&rsu, topic, "out");
        car.publish(topic, "", QoS::AtLeastOnce);
        assert_eq!(car.next().text().len(), count, "{topic}");
    }
}
