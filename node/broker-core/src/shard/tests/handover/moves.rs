//! A session moves between nodes.

use verge_mqtt_proto::AckKind;

use crate::mail::{HubMail, Mail};
use crate::router::ForwardTargets;
use crate::shard::api::{Answer, Query};
use crate::shard::tests::bed::Bed;
use crate::shard::tests::client::{Client, post, v5, want};
use crate::shard::tests::mesh::Mesh;

#[test]
fn a_session_follows_its_client_with_queue_and_flight() {
    let mut mesh = Mesh::new(&["a", "b"]);
    let sub = mesh.at(0, |a| a.connect(&v5("v").persistent()));
    let publisher = mesh.at(0, |a| a.connect(&v5("p")));
    mesh.at(0, |a| {
        a.send(sub, sub.subscribe(1, want("t", 2)));
        a.got(sub);
        a.send(publisher, publisher.publish(post("t", "one").q1(1)));
        a.send(publisher, publisher.publish(post("t", "two").q2(2)));
        a.send(publisher, publisher.publish(post("t", "three").q2(3)));
        a.send(sub, sub.ack(AckKind::Pubrec, 16_387));
        a.got(sub);
    });
    let new = mesh.at(1, |b| b.connect(&v5("v").persistent()));
    mesh.at(0, |a| a.expect(sub, &["disconnect Session taken over", "closed"]));
    let again = [
        "connack present=1",
        "publish t q1 id=16385 dup \"one\"",
        "publish t q2 id=16386 dup \"two\"",
        "pubrel 16387",
    ];
    mesh.at(1, |b| b.expect(new, &again));
    assert_eq!(mesh.nodes[0].held(), 0);
    assert_eq!(mesh.nodes[0].ledger().handed_over, 3);
    assert_eq!(mesh.nodes[1].ledger().imported, 3, "what one gives the other takes");
    mesh.wait(40_000);
    assert_eq!(mesh.nodes[0].rows(), (0, 0));
    assert!(mesh.frames.last().unwrap().ends_with("b→a Drained"), "{:?}", mesh.frames);
}

#[test]
fn a_second_connection_during_a_claim_waits_for_the_owner_too() {
    let mut mesh = Mesh::new(&["a", "b"]);
    subscribed(&mut mesh, 0);
    mesh.at(0, |a| a.forward(1, "t", "m"));
    mesh.cut(0, 1);
    let first = mesh.at(1, |b| b.connect(&v5("v").persistent()));
    mesh.wait(500);
    let second = mesh.at(1, |b| b.connect(&v5("v").persistent()));
    mesh.at(1, |b| b.expect(first, &["connack Unspecified error", "closed"]));
    mesh.at(1, |b| b.expect(second, &[]));
    mesh.heal(0, 1);
    let again = ["connack present=1", "publish t q2 id=16385 dup \"m\""];
    mesh.at(1, |b| b.expect(second, &again));
}

#[test]
fn a_claim_goes_on_after_a_crash_before_anybody_is_served() {
    let mut mesh = Mesh::new(&["a", "b"]);
    subscribed(&mut mesh, 0);
    mesh.cut(0, 1);
    mesh.at(1, |b| b.connect(&v5("v").persistent()));
    mesh.crash(1);
    let again = mesh.at(1, |b| b.connect(&v5("v").persistent()));
    mesh.at(1, |b| b.expect(again, &[]));
    mesh.heal(0, 1);
    mesh.at(1, |b| b.expect(again, &["connack present=1"]));
    mesh.at(1, |b| b.forward(1, "t", "m"));
    mesh.at(1, |b| b.expect(again, &["publish t q2 id=32769 \"m\""]));
}

#[test]
fn the_owner_is_asked_beside_the_homes_and_both_are_waited_for() {
    let mut mesh = Mesh::new(&["a", "b"]);
    subscribed(&mut mesh, 0);
    mesh.at(0, |a| a.forward(1, "t", "m"));
    mesh.known = Some(mesh.registry.clone());
    let client = mesh.at(1, |b| b.connect(&v5("v").persistent()));
    assert!(mesh.frames.iter().any(|frame| frame == "a→b Sealed"), "{:?}", mesh.frames);
    mesh.at(1, |b| b.expect(client, &[]));
    mesh.answer_lookups();
    let again = ["connack present=1", "publish t q2 id=16385 dup \"m\""];
    mesh.at(1, |b| b.expect(client, &again));
}

#[test]
fn homes_that_know_a_later_owner_than_the_one_that_was_asked_are_believed() {
    for drained in [false, true] {
        let mut mesh = Mesh::new(&["a", "b", "c"]);
        subscribed(&mut mesh, 0);
        let known = mesh.registry.clone();
        let there = mesh.at(2, |c| c.connect(&v5("v").persistent()));
        mesh.at(2, |c| c.forward(1, "t", "m"));
        let lines = ["connack present=1", "publish t q2 id=32769 \"m\""];
        mesh.at(2, |c| c.expect(there, &lines));
        if drained {
            mesh.wait(40_000);
        }
        mesh.known = Some(known);
        let client = mesh.at(1, |b| b.connect(&v5("v").persistent()));
        mesh.answer_lookups();
        let again = ["connack present=1", "publish t q2 id=32769 dup \"m\""];
        mesh.at(1, |b| b.expect(client, &again));
        mesh.wait(40_000);
        assert_eq!(mesh.registered("v"), ["t"]);
    }
}

#[test]
fn a_session_that_its_owner_does_not_have_is_new_when_the_homes_know_no_other() {
    let mut mesh = Mesh::new(&["a", "b"]);
    let client = mesh.at(0, |a| a.connect(&v5("v").expiry(5)));
    let known = mesh.registry.clone();
    mesh.at(0, |a| a.lose(client));
    mesh.wait(6_000);
    mesh.known = Some(known);
    let client = mesh.at(1, |b| b.connect(&v5("v").persistent()));
    mesh.at(1, |b| b.expect(client, &[]));
    mesh.answer_lookups();
    mesh.at(1, |b| b.expect(client, &["connack present=0"]));
}

#[test]
fn a_message_that_came_by_two_ways_comes_once_though_the_node_ends_between_them() {
    let mut mesh = Mesh::new(&["a", "b"]);
    subscribed(&mut mesh, 0);
    mesh.at(0, |a| a.forward(1, "t", "m"));
    let client = mesh.at(1, |b| b.connect(&v5("v").persistent()));
    let lines = ["connack present=1", "publish t q2 id=16385 dup \"m\""];
    mesh.at(1, |b| b.expect(client, &lines));
    // It is stored, and its session never hears of it.
    let plain = ForwardTargets { plain: true, ..ForwardTargets::default() };
    mesh.at(1, |b| b.plan_forward(1u64, "t", "m", &plain));
    mesh.crash(1);
    let client = mesh.at(1, |b| b.connect(&v5("v").persistent()));
    mesh.at(1, |b| b.expect(client, &lines));
    assert_eq!(mesh.at(1, |b| b.rows()), (1, 0));
}

#[test]
fn what_is_new_waits_for_a_long_log_while_that_gets_on() {
    // Two of them are a frame.
    let long = "x".repeat(40_000).leak();
    for stalls in [false, true] {
        let mut mesh = Mesh::new(&["a", "b"]);
        subscribed(&mut mesh, 0);
        mesh.at(1, |b| b.shards[0].set_output_bytes_high(1 << 20));
        (1..=4).for_each(|seq| mesh.at(0, |a| a.forward(seq, "t", long)));
        (mesh.lost, mesh.spared) = (vec!["Entries"], 1);
        let client = mesh.at(1, |b| b.connect(&v5("v").persistent()));
        mesh.at(1, |b| b.forward(5, "t", "new"));
        let got = |mesh: &mut Mesh| {
            let lines = mesh.at(1, |b| b.got(client));
            let is_new = |line: &String| line.ends_with("\"new\"");
            let new = lines.iter().position(is_new);
            (lines.iter().filter(|line| line.starts_with("publish")).count(), new)
        };
        assert_eq!(got(&mut mesh), (2, None));
        mesh.wait(2_500);
        assert_eq!(got(&mut mesh), (0, None), "some of it came since the client did");
        if !stalls {
            mesh.lost.clear();
        }
        mesh.wait(2_000);
        let comes = if stalls { (1, Some(0)) } else { (3, Some(2)) };
        assert_eq!(got(&mut mesh), comes);
    }
}

#[test]
fn an_owner_that_knows_nothing_makes_a_new_session() {
    let mut mesh = Mesh::new(&["a", "b"]);
    let client = mesh.at(0, |a| a.connect(&v5("v").expiry(5)));
    mesh.at(0, |a| a.send(client, client.subscribe(1, want("t", 2))));
    mesh.at(0, |a| a.lose(client));
    mesh.cut(0, 1);
    mesh.wait_unheard(6_000);
    let gone = mesh.at(1, |b| b.connect(&v5("v").persistent()));
    mesh.at(1, |b| b.lose(gone));
    mesh.heal(0, 1);
    let client = mesh.at(1, |b| b.connect(&v5("v").persistent()));
    mesh.at(1, |b| b.expect(client, &["connack present=0"]));
}

#[test]
fn a_log_whose_end_was_not_heard_of_is_reminded_of_until_it_is_gone() {
    let mut mesh = Mesh::new(&["a", "b"]);
    subscribed(&mut mesh, 0);
    mesh.lost = vec!["Drained"];
    mesh.at(1, |b| b.connect(&v5("v").persistent()));
    mesh.wait(40_000);
    assert_eq!(sealed(&mut mesh, 0), 1);
    mesh.lost.clear();
    mesh.wait(70_000);
    assert_eq!(sealed(&mut mesh, 0), 0);
}

#[test]
fn a_log_keeps_its_routes_until_all_that_was_planned_without_the_owners_has_arrived() {
    let mut mesh = Mesh::new(&["a", "b"]);
    subscribed(&mut mesh, 0);
    mesh.unflushed = true;
    let client = mesh.at(1, |b| b.connect(&v5("v").persistent()));
    mesh.at(1, |b| b.expect(client, &["connack present=1"]));
    mesh.wait(300_000);
    assert_eq!(sealed(&mut mesh, 0), 1);
    let frames = mesh.frames.len();
    assert!(frames < 60, "five quiet minutes cost {frames} frames");
    // It was accepted by a node that has been cut off since before the client moved.
    mesh.at(0, |a| a.forward(1, "t", "late"));
    mesh.at(1, |b| b.expect(client, &["publish t q2 id=32769 \"late\""]));
    mesh.flush();
    mesh.wait(2_000);
    assert_eq!(sealed(&mut mesh, 0), 0);
    assert_eq!(mesh.nodes[0].rows(), (0, 0));
}

#[test]
fn what_comes_to_a_log_after_a_later_message_was_given_is_given_too() {
    let mut mesh = Mesh::new(&["a", "b"]);
    subscribed(&mut mesh, 0);
    mesh.unflushed = true;
    let client = mesh.at(1, |b| b.connect(&v5("v").persistent()));
    let plain = ForwardTargets { plain: true, ..ForwardTargets::default() };
    // Another thread has stored it, and its mail has not come.
    let late = mesh.at(0, |a| a.plan_forward(1_u32, "t", "first", &plain));
    mesh.at(0, |a| a.forward(2, "t", "second"));
    let second = ["connack present=1", "publish t q2 id=32769 \"second\""];
    mesh.at(1, |b| b.expect(client, &second));
    for (shard, mail) in late {
        mesh.at(0, |a| a.mail(usize::from(shard.0), mail));
    }
    mesh.at(1, |b| b.expect(client, &["publish t q2 id=32770 \"first\""]));
    // And what is not delivered when the node ends is found by its next life.
    mesh.at(0, |a| a.plan_forward(3_u32, "t", "third", &plain));
    mesh.at(0, |a| a.forward(4, "t", "fourth"));
    mesh.at(1, |b| b.expect(client, &["publish t q2 id=32771 \"fourth\""]));
    mesh.crash(0);
    mesh.wait(20_000);
    mesh.at(1, |b| b.expect(client, &["publish t q2 id=32772 \"third\""]));
    mesh.flush();
    mesh.wait(100_000);
    assert_eq!(mesh.nodes[0].rows(), (0, 0));
}

#[test]
fn a_session_with_very_many_logs_does_not_wait_for_nodes_that_are_away() {
    let names: Vec<String> = (0..60).map(|number| format!("n{number}")).collect();
    let mut mesh = Mesh::new(&names.iter().map(String::as_str).collect::<Vec<_>>());
    subscribed(&mut mesh, 0);
    mesh.unflushed = true;
    for node in 1..names.len() {
        mesh.at(node, |node| node.connect(&v5("v").persistent()));
        mesh.wait(15_000);
    }
    let open = |mesh: &mut Mesh| (0..names.len()).map(|node| sealed(mesh, node)).sum::<usize>();
    let logs = open(&mut mesh);
    assert!((30..40).contains(&logs), "{logs} logs");
    mesh.flush();
    mesh.wait(100_000);
    assert_eq!(open(&mut mesh), 0);
}

#[test]
fn a_new_owner_is_waited_for_anew() {
    let mut mesh = Mesh::new(&["a", "b", "c"]);
    subscribed(&mut mesh, 0);
    mesh.unflushed = true;
    mesh.at(1, |b| b.connect(&v5("v").persistent()));
    mesh.wait(31_000);
    mesh.lost = vec!["Routed"];
    let client = mesh.at(2, |c| c.connect(&v5("v").persistent()));
    mesh.flush();
    mesh.wait(2_000);
    assert_eq!(sealed(&mut mesh, 0), 1, "what is flushed are not the routes of its owner");
    mesh.at(0, |a| a.forward(1, "t", "late"));
    mesh.at(2, |c| c.expect(client, &["connack present=1", "publish t q2 id=49153 \"late\""]));
    mesh.lost.clear();
    mesh.wait(100_000);
    assert_eq!(sealed(&mut mesh, 0) + sealed(&mut mesh, 1), 0);
}

#[test]
fn a_barrier_is_passed_when_all_that_was_planned_before_is_stored() {
    let mut mesh = Mesh::new(&["a"]);
    subscribed(&mut mesh, 0);
    let a = &mut mesh.nodes[0];
    let publisher = a.connect(&v5("p"));
    a.commits = false;
    a.hub.clear();
    a.send(publisher, publisher.publish(post("t", "planned").q1(1)));
    a.mail(0, Mail::Barrier);
    assert!(a.hub.is_empty());
    a.commit();
    assert!(a.hub.is_empty());
    a.fail_commit();
    assert!(matches!(a.hub.pop_front(), Some((0, HubMail::Barrier))));
}

#[test]
fn a_log_is_wanted_though_who_was_to_come_for_it_forgot_where_its_session_went() {
    let mut mesh = Mesh::new(&["a", "b", "c"]);
    subscribed(&mut mesh, 0);
    mesh.at(1, |b| b.connect(&v5("v").persistent()));
    mesh.cut(0, 1);
    mesh.cut(0, 2);
    mesh.at(0, |a| a.forward(1, "t", "late"));
    let client = mesh.at(2, |c| c.connect(&v5("v").persistent()));
    mesh.at(2, |c| c.expect(client, &["connack present=1"]));
    mesh.wait(60_000);
    assert_eq!((sealed(&mut mesh, 0), sealed(&mut mesh, 1)), (1, 0));
    mesh.crash(1);
    mesh.heal(0, 1);
    mesh.wait(20_000);
    assert_eq!(sealed(&mut mesh, 0), 1);
    mesh.heal(0, 2);
    mesh.at(2, |c| c.expect(client, &["publish t q2 id=49153 \"late\""]));
}

#[test]
fn a_packet_id_that_was_released_elsewhere_is_free_for_the_next_message() {
    let mut mesh = Mesh::new(&["a", "b"]);
    let listener = mesh.at(0, |a| a.connect(&v5("listener")));
    mesh.at(0, |a| a.send(listener, listener.subscribe(1, want("t", 0))));
    mesh.at(0, |a| a.got(listener));
    for reachable in [true, false] {
        let client = mesh.at(0, |a| a.connect(&v5("v").persistent()));
        mesh.at(0, |a| a.send(client, client.publish(post("t", "first").q2(7))));
        mesh.at(0, |a| a.expect(listener, &["publish t \"first\""]));
        // Served there without a word from here, the client releases it.
        mesh.cut(0, 1);
        let there = mesh.at(1, |b| b.connect(&v5("v").persistent()));
        mesh.wait(3_000);
        mesh.at(1, |b| b.send(there, there.ack(AckKind::Pubrel, 7)));
        if reachable {
            mesh.heal(0, 1);
        }
        let back = mesh.at(0, |a| a.connect(&v5("v").persistent()));
        mesh.wait(3_000);
        mesh.at(0, |a| a.send(back, back.publish(post("t", "next").q2(7))));
        mesh.at(0, |a| a.expect(listener, &["publish t \"next\""]));
        mesh.at(0, |a| a.send(back, back.ack(AckKind::Pubrel, 7)));
        mesh.heal(0, 1);
        mesh.wait(100_000);
    }
}

#[test]
fn a_packet_id_is_remembered_by_a_node_whose_client_was_served_nowhere_else() {
    let mut mesh = Mesh::new(&["a", "b"]);
    let client = mesh.at(0, |a| a.connect(&v5("v").persistent()));
    mesh.at(0, |a| a.send(client, client.publish(post("t", "once").q2(7))));
    // It is claimed there, and its client does not wait.
    mesh.lost = vec!["Takeover"];
    let there = mesh.at(1, |b| b.connect(&v5("v").persistent()));
    mesh.at(1, |b| b.lose(there));
    mesh.lost.clear();
    mesh.crash(0);
    let listener = mesh.at(0, |a| a.connect(&v5("listener")));
    mesh.at(0, |a| a.send(listener, listener.subscribe(1, want("t", 0))));
    mesh.at(0, |a| a.got(listener));
    let back = mesh.at(0, |a| a.connect(&v5("v").persistent()));
    mesh.wait(500);
    mesh.at(0, |a| a.expect(back, &["connack present=1"]));
    mesh.at(0, |a| a.send(back, back.publish(post("t", "once").q2(7).dup())));
    mesh.at(0, |a| a.expect(listener, &[]));
}

#[test]
fn a_copy_that_waits_gives_way_when_the_owner_says_that_it_was_delivered() {
    // The message went to the old owner and to its sealed log; its client comes back to that node
    // while the owner cannot be asked.
    let mut mesh = Mesh::new(&["a", "b"]);
    subscribed(&mut mesh, 0);
    let client = mesh.at(1, |b| b.connect(&v5("v").persistent()));
    mesh.cut(0, 1);
    for node in [0, 1] {
        mesh.at(node, |node| node.forward(1, "t", "once"));
    }
    mesh.at(1, |b| {
        b.expect(client, &["connack present=1", "publish t q2 id=32769 \"once\""]);
        b.send(client, client.ack(AckKind::Pubrec, 32_769));
        b.send(client, client.ack(AckKind::Pubcomp, 32_769));
    });
    mesh.crash(1);
    let client = mesh.at(0, |a| a.connect(&v5("v").persistent()));
    mesh.wait(500);
    mesh.heal(0, 1);
    mesh.wait(5_000);
    mesh.at(0, |a| a.expect(client, &["connack present=1"]));
    assert_eq!(mesh.nodes[0].held(), 0);
}

#[test]
fn an_id_under_which_a_message_was_sent_is_released_though_it_came_by_another_way() {
    // Without the owner's word the client gets the copy; what the owner had begun is then ended,
    // or the next message under that id would be taken for a repetition.
    let mut mesh = Mesh::new(&["a", "b"]);
    subscribed(&mut mesh, 0);
    let client = mesh.at(1, |b| b.connect(&v5("v").persistent()));
    mesh.cut(0, 1);
    for node in [0, 1] {
        mesh.at(node, |node| node.forward(1, "t", "m"));
    }
    mesh.at(1, |b| b.expect(client, &["connack present=1", "publish t q2 id=32769 \"m\""]));
    let client = mesh.at(0, |a| a.connect(&v5("v").persistent()));
    mesh.wait(2_500);
    mesh.at(0, |a| a.expect(client, &["connack present=1"]));
    // Until `handover.doubt_max`.
    mesh.wait(300_000);
    mesh.at(0, |a| a.expect(client, &["publish t q2 id=60560 \"m\""]));
    // The old id waits for the row that says so, whatever else is sent meanwhile.
    mesh.lost.push("Entries");
    mesh.heal(0, 1);
    mesh.wait(500);
    mesh.at(0, |a| a.send(client, client.ack(AckKind::Pubrec, 60_560)));
    mesh.at(0, |a| a.expect(client, &["pubrel 60560"]));
    mesh.lost.clear();
    mesh.nodes[0].commits = false;
    mesh.wait(2_000);
    mesh.at(0, |a| a.send(client, client.ack(AckKind::Pubcomp, 60_560)));
    mesh.at(0, |a| a.expect(client, &[]));
    mesh.at(0, Bed::commit_all);
    mesh.at(0, |a| a.expect(client, &["pubrel 32769"]));
}

#[test]
fn nodes_that_serve_a_client_and_know_nothing_of_each_other_give_ids_of_their_own() {
    let mut mesh = Mesh::new(&["a", "b", "c"]);
    subscribed(&mut mesh, 0);
    for (one, other) in [(0, 1), (0, 2), (1, 2)] {
        mesh.cut(one, other);
    }
    // The client does not hear that the first of them releases its id, and would take another message
    // under it for a repetition.
    let known = mesh.registry.clone();
    for (node, publish) in [(1, "publish t q2 id=45481 \"m\""), (2, "publish t q2 id=45046 \"m\"")]
    {
        mesh.registry.clone_from(&known);
        let client = mesh.at(node, |node| node.connect(&v5("v").persistent()));
        mesh.wait(3_000);
        mesh.at(node, |node| node.forward(1, "t", "m"));
        mesh.at(node, |node| node.expect(client, &["connack present=1", publish]));
    }
}

#[test]
fn who_claims_a_log_that_another_has_claimed_unheard_claims_beyond_that() {
    // Both would give their first message one id, and the client takes the second for a repetition.
    for (first, second) in [(1, 2), (2, 1)] {
        let mut mesh = Mesh::new(&["a", "b", "c"]);
        subscribed(&mut mesh, 0);
        let known = mesh.registry.clone();
        let client = mesh.at(first, |node| node.connect(&v5("v").persistent()));
        mesh.at(first, |node| node.forward(1, "t", "1"));
        mesh.at(first, |node| {
            node.expect(client, &["connack present=1", "publish t q2 id=32769 \"1\""]);
        });
        mesh.cut(0, first);
        mesh.cut(1, 2);
        mesh.registry.clone_from(&known);
        let client = mesh.at(second, |node| node.connect(&v5("v").persistent()));
        mesh.wait(3_000);
        mesh.at(second, |node| node.forward(2, "t", "2"));
        let got = mesh.at(second, |node| node.got(client));
        assert!(got[0] == "connack present=1" && got.len() == 2, "{got:?}");
        assert!(!got[1].contains("id=32769"), "{got:?}");
    }
}

#[test]
fn a_message_that_comes_late_by_the_old_owner_keeps_its_place() {
    let mut mesh = Mesh::new(&["a", "b"]);
    subscribed(&mut mesh, 0);
    let client = mesh.at(1, |b| b.connect(&v5("v").persistent()));
    mesh.at(1, |b| b.expect(client, &["connack present=1"]));
    // Both are planned here, in order; before they are delivered, the first comes from the old owner.
    let targets = ForwardTargets { plain: true, ..ForwardTargets::default() };
    let mut planned = mesh.nodes[1].plan_forward(1_u64, "t", "1", &targets);
    planned.extend(mesh.nodes[1].plan_forward(2_u64, "t", "2", &targets));
    mesh.nodes[1].commits = false;
    mesh.at(0, |a| a.forward(1, "t", "1"));
    for (shard, mail) in planned {
        mesh.at(1, |b| b.mail(usize::from(shard.0), mail));
    }
    mesh.at(1, Bed::commit_all);
    let both = ["publish t q2 id=32769 \"1\"", "publish t q2 id=32770 \"2\""];
    mesh.at(1, |b| b.expect(client, &both));
    assert_eq!(mesh.nodes[1].held(), 2);
}

#[test]
fn copies_of_one_message_for_two_sessions_do_not_share_their_row() {
    let mut mesh = Mesh::new(&["a", "b"]);
    subscribed(&mut mesh, 0);
    let other = mesh.at(1, |b| b.connect(&v5("other").persistent()));
    mesh.at(1, |b| b.send(other, other.subscribe(1, want("t", 2))));
    mesh.at(1, |b| b.lose(other));
    for node in [0, 1] {
        mesh.at(node, |node| node.forward(1, "t", "m"));
    }
    let client = mesh.at(1, |b| b.connect(&v5("v").persistent()));
    mesh.at(1, |b| {
        b.send(client, client.ack(AckKind::Pubrec, 32_769));
        b.send(client, client.ack(AckKind::Pubcomp, 32_769));
    });
    mesh.crash(1);
    mesh.heal(0, 1);
    let other = mesh.at(1, |b| b.connect(&v5("other").persistent()));
    mesh.at(1, |b| b.expect(other, &["connack present=1", "publish t q2 id=16385 \"m\""]));
}

#[test]
fn a_client_that_was_elsewhere_while_its_node_was_down_gets_nothing_twice() {
    let mut mesh = Mesh::new(&["a", "b"]);
    let sub = subscribed(&mut mesh, 0);
    mesh.at(0, |a| a.forward(1, "t", "before"));
    mesh.at(0, |a| a.expect(sub, &["publish t q2 id=16385 \"before\""]));
    mesh.cut(0, 1);
    let there = mesh.at(1, |b| b.connect(&v5("v").persistent()));
    mesh.wait(3_000);
    mesh.at(1, |b| b.expect(there, &["connack present=1"]));
    mesh.at(1, |b| b.forward(2, "t", "meanwhile"));
    mesh.at(1, |b| b.expect(there, &["publish t q2 id=45481 \"meanwhile\""]));
    mesh.at(1, |b| b.send(there, there.ack(AckKind::Pubrec, 45_481)));
    mesh.at(1, |b| b.expect(there, &["pubrel 45481"]));
    mesh.at(1, |b| b.send(there, there.ack(AckKind::Pubcomp, 45_481)));
    mesh.crash(0);
    // What came while it was down was kept for it by its sender.
    mesh.at(0, |a| a.forward(2, "t", "meanwhile"));
    let back = mesh.at(0, |a| a.connect(&v5("v").persistent()));
    mesh.at(0, |a| a.expect(back, &[]));
    mesh.heal(0, 1);
    let expected = ["connack present=1", "publish t q2 id=16385 dup \"before\""];
    mesh.at(0, |a| a.expect(back, &expected));
}

#[test]
fn homes_are_told_only_what_is_stored() {
    let mut mesh = Mesh::new(&["a"]);
    let client = subscribed(&mut mesh, 0);
    let a = &mut mesh.nodes[0];
    a.commits = false;
    a.send(client, client.subscribe(2, want("more", 1)));
    assert!(a.hub.iter().all(|(_, mail)| !matches!(mail, HubMail::PutRegistry { .. })));
    a.commit_all();
    assert!(a.hub.iter().any(|(_, mail)| matches!(mail, HubMail::PutRegistry { .. })));
}

#[test]
fn logs_of_several_nodes_are_brought_into_one_order() {
    let mut mesh = Mesh::new(&["a", "b", "c"]);
    subscribed(&mut mesh, 0);
    let client = mesh.at(1, |b| b.connect(&v5("v").persistent()));
    mesh.at(1, |b| b.lose(client));
    mesh.cut(0, 1);
    // Two went only to the node that had been left already, between those of the new one.
    for (at, seq, node, text) in [(10, 1, 1, "1"), (20, 2, 0, "2"), (30, 3, 1, "3")] {
        mesh.wait(at);
        mesh.at(node, |node| node.forward(seq, "t", text));
    }
    let client = mesh.at(2, |c| c.connect(&v5("v").persistent()));
    let all = [
        "connack present=1",
        "publish t q2 id=49153 \"1\"",
        "publish t q2 id=49154 \"2\"",
        "publish t q2 id=49155 \"3\"",
    ];
    mesh.at(2, |c| c.expect(client, &all));
}

/// A persistent client `v` at a node, subscribed to `t`.
pub(in crate::shard::tests) fn subscribed(mesh: &mut Mesh, node: usize) -> Client {
    let client = mesh.at(node, |node| node.connect(&v5("v").persistent()));
    mesh.at(node, |node| {
        node.send(client, client.subscribe(1, want("t", 2)));
        node.got(client);
    });
    client
}

/// Logs of a node that are on their way out.
fn sealed(mesh: &mut Mesh, node: usize) -> usize {
    let Answer::Sessions(sessions) = mesh.nodes[node].query(Query::Sessions).remove(0) else {
        panic!("Sessions answers Sessions")
    };
    sessions.iter().filter(|session| session.sealed).count()
}
