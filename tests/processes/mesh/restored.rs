//! A node restored from an old backup, in a mesh that went on without it (docs/operate/backup.md).

use std::fs;

use verge_mqtt_proto::QoS;

use crate::client::Client;
use crate::node::{Node, linked, routed};
use crate::programs::output_of;
use crate::site::Site;
use crate::time::{millis, now, until};

/// A regional node and two roadside units.
fn road<const N: usize>(site: &Site, settings: [&str; N]) -> [Node; 3] {
    let region = site.mesh_node("region", "regional", &[]).with(settings).started();
    let [a, b] =
        ["a", "b"].map(|name| site.mesh_node(name, "rsu", &[&region]).with(settings).started());
    linked(&[&a, &b, &region]);
    [region, a, b]
}

/// Takes the disk of the first unit away.
fn lose_disk(site: &Site) {
    fs::rename(site.path("a.data"), site.path("lost")).expect("a directory can be renamed");
}

/// Numbers for a vehicle, from the operator.
fn command(operator: &mut Client, vehicle: &str, numbers: std::ops::RangeInclusive<u32>) {
    for number in numbers {
        operator.publish(&format!("cmd/{vehicle}"), &number.to_string(), QoS::ExactlyOnce);
    }
    operator.settle();
}

/// All that comes, until nothing has come for a while.
fn all(vehicle: &mut Client) -> Vec<u32> {
    let (mut got, mut last) = (Vec::new(), now());
    while now() < last + millis(1_000) {
        vehicle.work(millis(5));
        while let Some(message) = vehicle.take() {
            got.push(message.text().parse().expect("payloads are numbers"));
            last = now();
        }
    }
    got
}

/// A vehicle that has subscribed to its commands at a node, and left.
fn vehicle(id: &str, at: &Node) -> Client {
    let mut vehicle = Client::v5(id);
    vehicle.connect(at.mqtt);
    vehicle.subscribe(&format!("cmd/{id}"), QoS::ExactlyOnce);
    vehicle.disconnect();
    vehicle
}

#[test]
fn a_node_restored_from_an_old_backup_takes_its_place_again() {
    let site = Site::new();
    let [region, mut a, b] = road(&site, []);
    let [mut stays, mut leaves] = ["stays", "leaves"].map(|id| vehicle(id, &a));
    let mut comes = vehicle("comes", &b);
    for (id, at) in [("stays", &a), ("leaves", &a), ("comes", &b)] {
        routed(&region, &format!("cmd/{id}"), at);
    }
    let mut operator = Client::v5("operator");
    operator.connect(region.mqtt);
    operator.publish_with("sign", "1", QoS::AtLeastOnce, true);
    let ids = ["stays", "leaves", "comes"];
    ids.iter().for_each(|id| command(&mut operator, id, 1..=5));

    let backup = site.path("backup").display().to_string();
    a.ctl(["backup", &backup]);

    // The mesh goes on: a session leaves the node, another one comes, the sign changes.
    operator.publish_with("sign", "2", QoS::AtLeastOnce, true);
    assert!(leaves.connect(b.mqtt) && comes.connect(a.mqtt));
    assert_eq!((all(&mut leaves), all(&mut comes)), ((1..=5).collect(), (1..=5).collect()));
    leaves.disconnect();
    comes.disconnect();
    ids.iter().for_each(|id| command(&mut operator, id, 6..=8));

    // Its disk is lost, and an old backup is all there is.
    a.kill();
    lose_disk(&site);
    let data = site.path("a.data");
    output_of(&mut site.verge(["restore", &backup, "--data-dir", &data.display().to_string()]));
    a.start();
    linked(&[&a, &b, &region]);
    ids.iter().for_each(|id| command(&mut operator, id, 9..=12));

    // What the lost disk alone had is gone; nothing else is, and nothing that is new is taken for old.
    assert!(stays.connect(a.mqtt), "its session is in the backup");
    assert_eq!(all(&mut stays), [1, 2, 3, 4, 5, 9, 10, 11, 12]);
    assert!(leaves.connect(a.mqtt), "it had left for b, and comes back");
    let mut got = all(&mut leaves);
    // The restored node took some for the session that it had, and hands them out first.
    got.sort_unstable();
    assert_eq!(got, (6..=12).collect::<Vec<_>>());
    assert!(comes.connect(b.mqtt), "its session is known to the mesh");
    assert_eq!(all(&mut comes), [9, 10, 11, 12]);

    let mut reader = Client::v5("reader");
    reader.connect(a.mqtt);
    reader.subscribe("sign", QoS::AtLeastOnce);
    assert_eq!(reader.next().text(), "2");
    // Both ways, after all that.
    let mut publisher = Client::v5("publisher");
    publisher.connect(a.mqtt);
    command(&mut publisher, "comes", 13..=20);
    assert_eq!(all(&mut comes), (13..=20).collect::<Vec<_>>());
    [&a, &b, &region].iter().for_each(|node| node.balances());
}

#[test]
fn a_node_whose_disk_was_replaced_takes_its_place_again() {
    let site = Site::new();
    let [region, mut a, b] = road(&site, []);
    let [mut stays, mut leaves] = ["stays", "leaves"].map(|id| vehicle(id, &a));
    let mut listens = Client::v5("listens");
    listens.connect(b.mqtt);
    listens.subscribe("from/a", QoS::ExactlyOnce);
    ["stays", "leaves"].iter().for_each(|id| routed(&region, &format!("cmd/{id}"), &a));
    routed(&a, "from/a", &b);
    let mut operator = Client::v5("operator");
    operator.connect(region.mqtt);
    operator.publish_with("sign", "1", QoS::AtLeastOnce, true);
    command(&mut operator, "stays", 1..=5);
    let mut publisher = Client::v5("publisher");
    publisher.connect(a.mqtt);
    (1..=20).for_each(|n: u32| publisher.publish("from/a", &n.to_string(), QoS::ExactlyOnce));
    publisher.settle();
    assert_eq!(all(&mut listens), (1..=20).collect::<Vec<_>>());

    a.kill();
    lose_disk(&site);
    a.start();
    linked(&[&a, &b, &region]);
    // What it says is new.
    publisher.connect(a.mqtt);
    (21..=40).for_each(|n: u32| publisher.publish("from/a", &n.to_string(), QoS::ExactlyOnce));
    publisher.settle();
    assert_eq!(all(&mut listens), (21..=40).collect::<Vec<_>>());
    // Their queues went with the disk. The node is told which sessions it had and what they want, and is
    // sent what is published before their clients are back, wherever that is.
    for id in ["stays", "leaves"] {
        routed(&region, &format!("cmd/{id}"), &a);
        command(&mut operator, id, 6..=9);
    }
    for (vehicle, at) in [(&mut stays, &a), (&mut leaves, &b)] {
        assert!(vehicle.connect(at.mqtt), "the session is known to the mesh");
        assert_eq!(all(vehicle), (6..=9).collect::<Vec<_>>());
    }
    let mut reader = Client::v5("reader");
    reader.connect(a.mqtt);
    reader.subscribe("sign", QoS::AtLeastOnce);
    assert_eq!(reader.next().text(), "1");
    [&a, &b, &region].iter().for_each(|node| node.balances());
}

#[test]
fn with_second_copies_a_new_disk_costs_no_message() {
    let site = Site::new();
    let [region, mut a, b] = road(&site, ["session.copies=2"]);
    let mut stays = vehicle("stays", &a);
    routed(&region, "cmd/stays", &a);
    let mut operator = Client::v5("operator");
    operator.connect(region.mqtt);
    command(&mut operator, "stays", 1..=5);
    let copied = |a: &Node| {
        until("the second copy is whole", || {
            let metric = |name| a.metric(name, "");
            metric("verge_mesh_copies_whole") == 1 && metric("verge_mesh_copies_behind") == 0
        });
    };
    copied(&a);

    a.kill();
    lose_disk(&site);
    a.start();
    linked(&[&a, &b, &region]);
    copied(&a);
    routed(&region, "cmd/stays", &a);
    command(&mut operator, "stays", 6..=9);
    assert!(stays.connect(a.mqtt), "the session is known to the mesh");
    assert_eq!(all(&mut stays), (1..=9).collect::<Vec<_>>());
    command(&mut operator, "stays", 10..=12);
    assert_eq!(all(&mut stays), (10..=12).collect::<Vec<_>>());
    [&a, &b, &region].iter().for_each(|node| node.balances());
}
