//! A unit changes its region, or is replaced outside the issuer's.

use std::ops::Range;

use verge_mqtt_proto::QoS::ExactlyOnce;

use super::desk::{applied, desk, dialled, unit_with};
use crate::client::Client;
use crate::node::{Node, linked, routed};
use crate::site::Site;
use crate::time::{millis, until};

fn client(id: &str, at: &Node) -> Client {
    let mut client = Client::v5(id);
    client.connect(at.mqtt);
    client
}

fn publish(writer: &mut Client, numbers: Range<u32>) {
    numbers.for_each(|number| writer.publish("t", &number.to_string(), ExactlyOnce));
    writer.settle();
}

fn receives_only(car: &mut Client, numbers: Range<u32>) {
    numbers.for_each(|number| assert_eq!(car.next().text(), number.to_string()));
    car.work(millis(1_000));
    assert_eq!(car.take(), None);
}

fn has_in(node: &Node, unit: &str, region: &str) -> bool {
    node.list("members").iter().any(|it| it["node_id"] == unit && it["region"] == region)
}

/// The issuer, the regional node of the region `south`, and an enrolled unit there.
fn two_regions(site: &Site) -> [Node; 3] {
    let desk = desk(site, &[]);
    let south = dialled(site, &desk, "south", ["regional", "south"]);
    linked(&[&desk, &south]);
    let token = desk.ctl(["join-token", "unit", "--region", "south"]);
    let unit = unit_with(site, &desk, "unit", &token).started();
    linked(&[&south, &unit]);
    applied(&desk, &[&south, &unit]);
    [desk, south, unit]
}

#[test]
fn the_sessions_of_an_enrolled_unit_get_each_message_once_when_it_changes_its_region() {
    for is_off in [false, true] {
        let site = Site::new();
        let [desk, south, mut unit] = two_regions(&site);
        let mut car = client("car", &unit);
        car.subscribe("t", ExactlyOnce);
        car.disconnect();
        routed(&south, "t", &unit);
        let (mut writer, mut sent) = (client("writer", &south), 10);
        if is_off {
            unit.kill();
        }
        publish(&mut writer, 0..sent);
        desk.ctl(["grants", "set", "unit", "--region", "default"]);
        if is_off {
            unit.start();
        }
        until("its former regional node knows of the move", || {
            publish(&mut writer, sent..sent + 1);
            sent += 1;
            has_in(&south, "unit", "default")
        });
        linked(&[&desk, &unit]);
        until("it is up there", || {
            south.list("members").iter().any(|it| it["node_id"] == "unit" && it["state"] == "alive")
        });
        assert!(car.connect(unit.mqtt));
        publish(&mut writer, sent..sent + 10);
        receives_only(&mut car, 0..sent + 10);
        until("the move has ended", || !desk.ctl(["alarms"]).contains("draining"));
    }
}

#[test]
fn a_unit_that_comes_back_in_another_region_gets_its_backlog_and_each_later_message_once() {
    let site = Site::new();
    let node = |name, role, region, join: &[&Node]| {
        let mut node = site.default_mesh_node(name, role, join);
        node.args(["--region", region]);
        node.started()
    };
    let north = node("north", "regional", "north", &[]);
    let south = node("south", "regional", "south", &[&north]);
    let mut unit = node("unit", "rsu", "south", &[&south]);
    linked(&[&north, &south]);
    let mut car = client("car", &unit);
    car.subscribe("t", ExactlyOnce);
    routed(&south, "t", &unit);
    unit.kill();
    car.vanish();
    publish(&mut client("writer", &south), 0..100);
    unit.replace_option("--region", "north");
    unit.start();
    linked(&[&north, &unit]);
    assert!(car.connect(unit.mqtt));
    receives_only(&mut car, 0..100);
    // Both regions route for it now.
    until("the new region wants it", || {
        south.list("routes").iter().filter(|route| route["filter"] == "t").count() == 2
    });
    for (at, first) in [(&south, 100), (&north, 110)] {
        publish(&mut client(&format!("writer-{first}"), at), first..first + 10);
        receives_only(&mut car, first..first + 10);
    }
}

#[test]
fn the_successor_of_a_unit_outside_the_issuers_region_dials_again_after_a_refusal() {
    let site = Site::new();
    let [desk, south, mut unit] = two_regions(&site);
    unit.kill();
    let token = desk.ctl(["join-token", "unit", "--region", "south"]);
    let mut successor = unit_with(&site, &desk, "unit", &token);
    successor.replace_option("--data-dir", "successor.data");
    successor.start();
    linked(&[&south, &successor]);
}
