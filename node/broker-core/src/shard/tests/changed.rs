//! Sessions whose subscriptions change while their older logs are open, or that would expire meanwhile.

use super::client::{post, v5, want};
use super::handover::moves::subscribed;
use super::mesh::Mesh;
use crate::shard::tests::registry::clean_start::{NEW, RESUMED, comes, kept, linked};

#[test]
fn a_log_that_is_being_pulled_does_not_expire_as_its_session_would_have() {
    let mut mesh = linked();
    let client = comes(&mut mesh, 0, &kept().expiry(1), NEW);
    mesh.at(0, |a| a.send(client, client.subscribe(1, want("t", 1))));
    mesh.at(0, |a| a.forward(1, "t", "m"));
    mesh.lost = vec!["Entries"];
    let client = comes(&mut mesh, 1, &kept().expiry(1), RESUMED);
    mesh.wait(3_000);
    mesh.lost.clear();
    mesh.wait(10_000);
    let got = mesh.at(1, |b| b.got(client));
    assert!(got.len() == 1 && got[0].starts_with("publish t"), "{got:?}");
}

#[test]
fn what_comes_to_an_older_log_for_a_group_that_was_left_goes_to_another_member() {
    let mut mesh = linked();
    let group = "$share/g/t";
    let client = comes(&mut mesh, 0, &kept(), NEW);
    mesh.at(0, |a| a.send(client, client.subscribe(1, want(group, 1))));
    let client = comes(&mut mesh, 1, &kept(), RESUMED);
    let worker = comes(&mut mesh, 1, &v5("worker"), NEW);
    mesh.at(1, |b| b.send(worker, worker.subscribe(1, want(group, 1))));
    let office = comes(&mut mesh, 0, &v5("office"), NEW);
    mesh.lost = vec!["Nudge"];
    mesh.at(0, |a| a.send(office, office.publish(post("t", "job").q1(1))));
    mesh.lost.clear();
    mesh.at(1, |b| b.send(client, client.unsubscribe(2, group)));
    let [left, other] = [client, worker].map(|who| mesh.at(1, |b| b.got(who)));
    assert!(left.len() == 1 && other[1].starts_with("publish t"), "{left:?} {other:?}");
}

#[test]
fn a_new_subscription_does_not_wait_for_an_old_log_whose_node_wants_the_same_for_another() {
    let mut mesh = linked();
    subscribed(&mut mesh, 0);
    let client = comes(&mut mesh, 1, &kept(), RESUMED);
    let old = mesh.nodes[0].id.key();
    mesh.nodes[1].shared.router.set_remote(old, &["t", "tile"], &[]);
    mesh.at(1, |b| b.send(client, client.subscribe(1, want("tile", 1))));
    mesh.at(1, |b| b.forward(1, "tile", "m"));
    let got = mesh.at(1, |b| b.got(client));
    assert!(got.len() == 2 && got[1].starts_with("publish tile"), "{got:?}");
}

#[test]
fn a_message_waits_for_the_older_logs_that_are_subscribed_to_it_and_for_no_other() {
    let mut mesh = Mesh::new(&["a", "b", "c"]);
    subscribed(&mut mesh, 0);
    let client = comes(&mut mesh, 1, &kept(), RESUMED);
    mesh.at(1, |b| b.send(client, client.subscribe(1, want("tile", 2))));
    let client = comes(&mut mesh, 2, &kept(), RESUMED);
    let [a, b] = [0, 1].map(|node| mesh.nodes[node].id.key());
    // Another vehicle is in that tile, at the first node.
    for (node, of) in [(2, a), (2, b), (1, a)] {
        mesh.nodes[node].shared.router.set_remote(of, &["t", "tile"], &[]);
    }
    let topics = |mesh: &mut Mesh| {
        let got = mesh.at(2, |c| c.got(client));
        got.iter().filter_map(|line| line.split(' ').nth(1).map(str::to_owned)).collect::<Vec<_>>()
    };
    mesh.at(2, |c| c.forward(1, "tile", "m"));
    assert_eq!(topics(&mut mesh), [""; 0]);
    mesh.at(1, |b| b.forward(1, "tile", "m"));
    assert_eq!(topics(&mut mesh), ["tile"]);
    mesh.at(2, |c| c.forward(2, "t", "m"));
    assert_eq!(topics(&mut mesh), [""; 0], "an earlier one may be on its way to the first log");
    mesh.at(0, |a| a.forward(2, "t", "m"));
    assert_eq!(topics(&mut mesh), ["t"]);
}

#[test]
fn who_subscribes_again_after_a_move_gets_the_retained_message_again_mqtt_3_8_4_4() {
    let mut mesh = linked();
    subscribed(&mut mesh, 0);
    let client = comes(&mut mesh, 1, &kept(), RESUMED);
    let office = mesh.at(1, |b| b.connect(&v5("office")));
    mesh.at(1, |b| b.send(office, office.publish(post("sign", "80").q1(1).retain())));
    for id in [1, 2] {
        mesh.at(1, |b| b.send(client, client.subscribe(id, want("sign", 1))));
        let got = mesh.at(1, |b| b.got(client));
        assert!(got.len() == 2 && got[1].starts_with("publish sign"), "{got:?}");
    }
}

#[test]
fn what_the_old_node_gets_for_a_filter_that_was_given_up_does_not_come_mqtt_3_10_4_2() {
    for moves_on in [false, true] {
        let mut mesh = linked();
        let client = subscribed(&mut mesh, 0);
        mesh.at(0, |a| a.send(client, client.subscribe(2, want("$region/kept/#", 1))));
        mesh.at(0, |a| a.send(client, client.subscribe(3, want("also/+", 1))));
        let (mut at, mut client) = (1, comes(&mut mesh, 1, &kept(), RESUMED));
        mesh.at(1, |b| b.send(client, client.unsubscribe(1, "t")));
        if moves_on {
            (at, client) = (2, comes(&mut mesh, 2, &kept(), RESUMED));
        }
        mesh.at(at, |bed| bed.got(client));
        let office = mesh.at(0, |a| a.connect(&v5("office")));
        for (id, topic) in [(1, "t"), (2, "kept/1"), (3, "also/1")] {
            mesh.at(0, |a| a.send(office, office.publish(post(topic, "m").q1(id))));
        }
        let got = mesh.at(at, |bed| bed.got(client));
        let topics: Vec<_> = got.iter().filter_map(|line| line.split(' ').nth(1)).collect();
        assert_eq!(topics, ["kept/1", "also/1"], "{got:?}");
    }
}

#[test]
fn an_unsubscribe_holds_against_a_silent_owner_however_many_follow_it() {
    const TILES: [&str; 12] = ["a", "b", "c", "d", "e", "f", "g", "h", "i", "j", "k", "l"];
    let mut mesh = linked();
    let first = comes(&mut mesh, 0, &kept(), NEW);
    let before = mesh.registry.clone();
    mesh.at(0, |a| a.send(first, first.subscribe(1, want(TILES[0], 1))));
    mesh.registry = before;
    mesh.cut(0, 1);
    let client = mesh.at(1, |b| b.connect(&kept()));
    mesh.wait(3_000);
    for tile in TILES {
        mesh.at(1, |b| b.send(client, client.subscribe(1, want(tile, 1))));
        mesh.at(1, |b| b.send(client, client.unsubscribe(2, tile)));
        mesh.wait(10);
    }
    mesh.heal(0, 1);
    mesh.wait(10_000);
    mesh.at(1, |b| b.got(client));
    mesh.at(1, |b| b.forward(1, TILES[0], "m"));
    assert_eq!(mesh.at(1, |b| b.got(client)), [""; 0]);
}
