//! Wills of clients whose node dies: another node publishes them, once.

use std::thread;

use verge_mqtt_proto::QoS;

use crate::client::{Client, Testament};
use crate::node::{linked, routed};
use crate::site::Site;
use crate::time::{SOON, millis, now};

/// How long a test listens for a Will that must not come.
const QUIET: u64 = 9_000;

fn mortal(name: &str, delay_secs: u32) -> Client {
    let mut client = Client::v5(name);
    let topic = format!("wills/{name}");
    client.testament = Some(Testament { topic, text: "gone".into(), delay_secs });
    client
}

/// The topics of the Wills that come until `wanted` have, and for a while after it.
fn inherited(heir: &mut Client, wanted: usize) -> Vec<String> {
    let mut topics = Vec::new();
    let deadline = now() + 2 * SOON;
    while topics.len() < wanted && now() < deadline {
        heir.work(millis(100));
        topics.extend(std::iter::from_fn(|| heir.take()).map(|message| message.topic));
    }
    heir.work(millis(QUIET));
    topics.extend(std::iter::from_fn(|| heir.take()).map(|message| message.topic));
    topics.sort();
    topics
}

#[test]
#[ignore = "slow: make soak"]
fn the_will_of_a_killed_node_s_client_comes_once_and_not_if_the_client_is_elsewhere() {
    let site = Site::new();
    let region = site.mesh_node("region", "regional", &[]).started();
    let mut a = site.mesh_node("a", "rsu", &[&region]).started();
    let b = site.mesh_node("b", "rsu", &[&region]).started();
    linked(&[&a, &b, &region]);
    let mut heir = Client::v4("heir");
    heir.connect(b.mqtt);
    heir.subscribe("wills/#", QoS::ExactlyOnce);
    routed(&a, "wills/#", &b);

    let mut lost = mortal("lost", 1);
    let mut clean = mortal("clean", 0).with_clean_start();
    clean.session_expiry_secs = 0;
    let mut moves = mortal("moves", 1);
    let mut brief = mortal("brief", 0).with_clean_start();
    brief.session_expiry_secs = 0;
    for client in [&mut lost, &mut clean, &mut moves, &mut brief] {
        client.connect(a.mqtt);
    }
    let mut polite = mortal("polite", 0);
    polite.connect(a.mqtt);
    polite.disconnect();
    let kept = |node: &crate::node::Node| node.metric("verge_mesh_wills_kept", "");
    crate::time::until("two nodes keep the Wills", || kept(&b) == 4 && kept(&region) == 4);

    a.kill();
    for client in [&mut moves, &mut brief] {
        client.vanish();
        client.testament = None;
        client.connect(region.mqtt);
    }
    assert_eq!(inherited(&mut heir, 2), ["wills/clean", "wills/lost"]);
    let published: u64 =
        [&b, &region].map(|node| node.metric("verge_mesh_wills_published_total", "")).iter().sum();
    assert_eq!(published, 2);

    // The node is back, and finds the Will of `lost` on its disk.
    a.start();
    linked(&[&a, &b, &region]);
    assert!(inherited(&mut heir, 0).is_empty(), "published already");
    for node in [&a, &b, &region] {
        node.balances();
    }
}

#[test]
fn a_client_that_nobody_keeps_a_session_for_is_at_one_node_only_and_its_will_is_not_due() {
    let site = Site::new();
    let mut region = site.mesh_node("region", "regional", &[]).started();
    let a = site.mesh_node("a", "rsu", &[&region]).started();
    let b = site.mesh_node("b", "rsu", &[&region]).started();
    linked(&[&a, &b, &region]);
    let mut heir = Client::v4("heir");
    heir.connect(b.mqtt);
    heir.subscribe("wills/#", QoS::ExactlyOnce);
    routed(&a, "wills/#", &b);

    let brief = || {
        let mut client = mortal("vehicle", 0).with_clean_start();
        client.session_expiry_secs = 0;
        client
    };
    let mut here = brief();
    here.connect(a.mqtt);
    for number in 0..4 {
        if number == 3 {
            // The first home of all clients remembers nothing, and is told by the others.
            region.kill();
            region.start();
            linked(&[&a, &b, &region]);
        }
        let node = [&b, &region, &a, &b][number];
        // What it had elsewhere is half open: it never said that it goes.
        let mut there = brief();
        there.connect(node.mqtt);
        let deadline = now() + SOON;
        while here.is_connected() {
            assert!(now() < deadline, "the client is served twice");
            here.work(millis(20));
            there.work(millis(1));
            if !there.is_connected() {
                // It was quicker than what its last node told the homes
                // (docs/internals/sessions.md).
                there.connect(node.mqtt);
            }
        }
        there.publish("vehicles", "here", QoS::AtLeastOnce);
        there.settle();
        here = there;
    }
    assert_eq!(inherited(&mut heir, 0), Vec::<String>::new(), "the vehicle is there");
    here.vanish();
    assert_eq!(inherited(&mut heir, 1), ["wills/vehicle"]);
}

#[test]
fn a_node_that_is_drained_leaves_no_will_of_a_client_that_found_another() {
    let site = Site::new();
    let region = site.mesh_node("region", "regional", &[]).started();
    let mut a = site.mesh_node("a", "rsu", &[&region]).started();
    let b = site.mesh_node("b", "rsu", &[&region]).started();
    linked(&[&a, &b, &region]);
    let mut heir = Client::v4("heir");
    heir.connect(region.mqtt);
    heir.subscribe("wills/#", QoS::ExactlyOnce);
    routed(&a, "wills/#", &region);

    let mut vehicle = mortal("vehicle", 2);
    vehicle.connect(a.mqtt);
    let kept = |node: &crate::node::Node| node.metric("verge_mesh_wills_kept", "");
    crate::time::until("two nodes keep the Will", || kept(&b) == 1 && kept(&region) == 1);
    thread::scope(|scope| {
        scope.spawn(|| a.terminate());
        let deadline = now() + SOON;
        while vehicle.is_connected() {
            assert!(now() < deadline, "the node does not send its client away");
            vehicle.work(millis(50));
        }
        vehicle.connect(b.mqtt);
    });
    assert_eq!(inherited(&mut heir, 0), Vec::<String>::new());
}

#[test]
fn security_a_ban_of_an_unverified_name_stops_a_will_that_another_node_publishes_or_that_is_delayed()
 {
    let site = Site::new();
    let settings = ["settings.issuers=region"];
    let region = site.mesh_node("region", "regional", &[]).with(settings).started();
    let mut a = site.mesh_node("a", "rsu", &[&region]).with(settings).started();
    let b = site.mesh_node("b", "regional", &[&region]).with(settings).started();
    linked(&[&a, &b, &region]);
    let mut heir = Client::v5("heir");
    heir.connect(region.mqtt);
    heir.subscribe("wills/#", QoS::AtLeastOnce);
    // The banned client's Wills are due first.
    let _connected = [("car", 0), ("van", 3)].map(|(name, secs)| {
        let mut here = mortal(&format!("here-{secs}"), 0).with_user(name, "any");
        here.testament.as_mut().unwrap().topic = format!("$delayed/{}/wills/{name}", 5 + secs);
        here.connect(region.mqtt);
        here.vanish();
        let mut there = mortal(&format!("there-{secs}"), secs).with_user(name, "any");
        there.connect(a.mqtt);
        there
    });
    crate::time::until("the Wills wait", || {
        region.metric("verge_mesh_wills_kept", "") == 2 && region.list("delayed").len() == 2
    });
    a.kill();
    region.ctl(["ban", "username", "car"]);
    let mut topics = [heir.next().topic, heir.next().topic];
    topics.sort();
    assert_eq!(topics, ["wills/there-3", "wills/van"]);
}
