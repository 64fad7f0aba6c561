//! Second copies of sessions: what the buddy has, who asks for it, and what waits for it.

use verge_broker_types::options::Copying;
use verge_model::Class;
use verge_mqtt_proto::AckKind;
use verge_storage::key::{CopiedLog, Key as _, KeyRange, LinkInKey};
use verge_storage::record::{LinkInRecord, SessionRecord};
use verge_storage::{Batch, Family, LogKey, Record as _, Store as _, StoreRows as _};

use super::bed::Bed;
use super::client::{Client, post, v5, want};
use super::mesh::Mesh;
use super::waits::keep;
use crate::copies::{Elsewhere, record};
use crate::mail::{HubMail, Mail};
use crate::router::ForwardTargets;
use crate::shard::api::{Answered, CopyMail, CopySaid};

/// The node that dies, the one its clients go to, the buddy of the first, and one more.
const OLD: usize = 0;
const NEW: usize = 1;
const BUDDY: usize = 2;
const OTHER: usize = 3;

fn mesh() -> Mesh {
    let mesh = Mesh::copying(&["a", "b", "k"]);
    mesh.nodes[OLD].shared.copies.set_buddy(Some(mesh.nodes[BUDDY].id.key()));
    mesh
}

/// The buddy gets what its log holds.
fn mirror(mesh: &Mesh) {
    let (old, buddy) = (&mesh.nodes[OLD], &mesh.nodes[BUDDY]);
    let log = LogKey::Forward { peer: buddy.id.key(), class: Class::Copies };
    let of = CopiedLog { origin: old.id.key(), log_id: old.store.identity().log_id };
    buddy.shared.copies.note_disk(of);
    let mut batch = Batch::new();
    for (_, row) in old.store.read_log(log, 1, usize::MAX, usize::MAX).unwrap() {
        record::apply(of, row, &mut batch).unwrap();
    }
    let bounds = old.store.log_bounds(log).unwrap();
    let mut trim = Batch::new();
    trim.trim(log, bounds.next - 1);
    old.store.commit(&[trim], true).unwrap();
    buddy.store.commit(&[batch], true).unwrap();
}

fn copied(bed: &Bed) -> usize {
    bed.store.scan(Family::Copy, &KeyRange::all(), 1_000).unwrap().rows.len()
}

/// A persistent client `v` at the old node, subscribed to `t`.
fn subscribed(mesh: &mut Mesh) -> Client {
    let client = mesh.at(OLD, |old| old.connect(&v5("v").persistent()));
    mesh.at(OLD, |old| {
        old.send(client, client.subscribe(1, want("t", 2)));
        old.got(client);
    });
    client
}

/// What the dead node may have sent at QoS 2 is in doubt, and comes only at `handover.doubt_max`.
fn expect_at_the_limit(mesh: &mut Mesh, client: Client, at_once: &[&str], late: &[&str]) {
    mesh.wait(200_000);
    mesh.at(NEW, |new| new.expect(client, at_once));
    mesh.wait(101_000);
    mesh.at(NEW, |new| new.expect(client, late));
}

fn die(mesh: &mut Mesh) {
    mesh.cut(OLD, NEW);
    mesh.cut(OLD, BUDDY);
}

#[test]
fn a_session_comes_from_the_buddy_when_its_node_is_dead_and_what_is_left_when_it_is_back() {
    let mut mesh = mesh();
    let client = subscribed(&mut mesh);
    mesh.at(OLD, |old| {
        old.forward(1, "t", "sent");
        old.forward(2, "t", "received");
        old.got(client);
        old.send(client, client.ack(AckKind::Pubrec, 16_386));
        old.lose(client);
        old.forward(3, "t", "queued");
    });
    mirror(&mesh);
    die(&mut mesh);
    // Nobody else has it.
    mesh.at(OLD, |old| old.forward(4, "t", "not copied"));
    let client = mesh.at(NEW, |new| new.connect(&v5("v").persistent()));
    mesh.wait(100);
    mesh.wait(300);
    mesh.at(NEW, |new| new.expect(client, &["connack present=1", "pubrel 16386"]));
    let late = ["publish t q2 id=16385 dup \"sent\"", "publish t q2 id=32769 \"queued\""];
    expect_at_the_limit(&mut mesh, client, &[], &late);
    mesh.wait(60_000);
    mesh.heal(OLD, NEW);
    mesh.at(NEW, |new| new.expect(client, &["publish t q2 id=32770 \"not copied\""]));
    mesh.wait(60_000);
    assert_eq!(mesh.nodes[OLD].rows(), (0, 0));
    assert_eq!(mesh.nodes[BUDDY].rows(), (0, 0));
}

/// The client's PUBREC for packet id 7 was lost, it has come to the new node, and the old one is slow to answer.
fn with_a_slow_owner(mesh: &mut Mesh) -> (Client, Client) {
    let watcher = mesh.at(NEW, |new| new.connect(&v5("watcher")));
    mesh.at(NEW, |new| new.send(watcher, watcher.subscribe(1, want("up", 0))));
    let first = subscribed(mesh);
    mesh.at(OLD, |old| old.send(first, first.publish(post("up", "once").q2(7))));
    mesh.at(NEW, |new| new.got(watcher));
    mirror(mesh);
    mesh.lost = vec!["Takeover"];
    (mesh.at(NEW, |new| new.connect(&v5("v").persistent())), watcher)
}

/// Sends a PUBLISH again under that id; says whether it was taken as new.
fn is_taken(mesh: &mut Mesh, (client, watcher): (Client, Client)) -> bool {
    for header in ["a→b Sealed", "k→b Sealed"] {
        assert!(mesh.frames.iter().any(|frame| frame == header), "{:?}", mesh.frames);
    }
    mesh.at(NEW, |new| new.send(client, client.publish(post("up", "once").q2(7).dup())));
    // It waits for its trail, of which nobody tells here.
    mesh.wait(10_000);
    mesh.at(NEW, |new| new.expect(client, &["pubrec 7"]));
    !mesh.at(NEW, |new| new.got(watcher)).is_empty()
}

#[test]
fn the_packet_ids_of_a_slow_owner_count_whether_its_copy_comes_before_or_after() {
    for (is_copy_first, is_served_first) in [(false, false), (true, false), (true, true)] {
        let mut mesh = mesh();
        let (client, watcher) = with_a_slow_owner(&mut mesh);
        (mesh.nodes[NEW].commits, mesh.nodes[BUDDY].commits) = (is_served_first, is_copy_first);
        mesh.wait(300);
        mesh.lost.clear();
        mesh.wait(500);
        for node in [BUDDY, NEW] {
            mesh.at(node, |bed| {
                bed.commit_all();
                bed.commits = true;
            });
        }
        mesh.at(NEW, |new| new.expect(client, &["connack present=1"]));
        assert!(!is_taken(&mut mesh, (client, watcher)), "{is_copy_first} {is_served_first}");
    }
}

#[test]
fn a_packet_id_that_the_client_has_released_since_is_not_taken_from_a_slow_owner() {
    let mut mesh = mesh();
    let (client, watcher) = with_a_slow_owner(&mut mesh);
    mesh.wait(300);
    mesh.at(NEW, |new| {
        new.send(client, client.ack(AckKind::Pubrel, 7));
        new.expect(client, &["connack present=1"]);
    });
    mesh.lost.clear();
    mesh.wait(500);
    // Only now may the client use the id again.
    mesh.at(NEW, |new| new.expect(client, &["pubcomp 7"]));
    assert!(is_taken(&mut mesh, (client, watcher)));
}

#[test]
fn a_copy_that_gives_more_takes_nothing_back() {
    let mut mesh = mesh();
    let first = mesh.at(NEW, |new| new.connect(&v5("v").persistent()));
    mesh.at(NEW, |new| {
        new.send(first, first.subscribe(1, want("t", 1)));
        new.got(first);
    });
    // What it gets after it has moved is marked as seen: an older log may hold it, too.
    let moved = mesh.at(OLD, |old| old.connect(&v5("v").persistent()));
    mesh.at(OLD, |old| {
        old.got(moved);
        old.lose(moved);
        old.forward(1, "t", "one");
    });
    // This one is stored, and its shard has yet to mark it.
    let plain = ForwardTargets { plain: true, ..ForwardTargets::default() };
    let late = mesh.at(OLD, |old| old.plan_forward(2_u32, "t", "two", &plain));
    mirror(&mesh);
    mesh.cut(OLD, NEW);
    let slow = v5("v").persistent().receive_maximum(1);
    let client = mesh.at(NEW, |new| new.connect(&slow));
    mesh.wait(400);
    let one = ["connack present=1", "publish t q1 id=49153 \"one\""];
    mesh.at(NEW, |new| new.expect(client, &one));
    for (shard, mail) in late {
        mesh.at(OLD, |old| old.mail(usize::from(shard.0), mail));
    }
    mesh.at(OLD, |old| old.forward(3, "t", "three"));
    mirror(&mesh);
    mesh.wait(15_000);
    mesh.at(NEW, |new| {
        new.send(client, client.ack(AckKind::Puback, 49_153));
        new.expect(client, &["publish t q1 id=49154 \"two\""]);
        new.send(client, client.ack(AckKind::Puback, 49_154));
        new.expect(client, &["publish t q1 id=49155 \"three\""]);
    });
}

#[test]
fn what_others_accepted_for_a_dead_node_goes_to_the_new_owner() {
    let mut mesh = mesh();
    let client = subscribed(&mut mesh);
    mesh.at(OLD, |old| old.lose(client));
    mirror(&mesh);
    die(&mut mesh);
    let old = mesh.nodes[OLD].id.key();
    keep(&*mesh.nodes[BUDDY].store, old, &[("t", "waits"), ("other", "not wanted")]);
    let client = mesh.at(NEW, |new| new.connect(&v5("v").persistent()));
    mesh.wait(400);
    mesh.at(NEW, |new| new.expect(client, &["connack present=1"]));
    expect_at_the_limit(&mut mesh, client, &[], &["publish t q2 id=32769 \"waits\""]);
    mesh.wait(60_000);
    mesh.at(NEW, |new| new.expect(client, &[]));
}

#[test]
fn what_is_accepted_for_a_dead_node_while_its_buddy_is_slow_to_give_comes_too() {
    let mut mesh = mesh();
    let client = subscribed(&mut mesh);
    mesh.at(OLD, |old| old.lose(client));
    mirror(&mesh);
    die(&mut mesh);
    let old = mesh.nodes[OLD].id.key();
    keep(&*mesh.nodes[BUDDY].store, old, &[("t", "first")]);
    mesh.nodes[BUDDY].commits = false;
    let client = mesh.at(NEW, |new| new.connect(&v5("v").persistent()));
    mesh.wait(30_000);
    keep(&*mesh.nodes[BUDDY].store, old, &[("t", "second")]);
    mesh.at(BUDDY, |buddy| {
        buddy.commits = true;
        buddy.commit_all();
    });
    let late = ["publish t q2 id=45481 \"first\"", "publish t q2 id=45482 \"second\""];
    expect_at_the_limit(&mut mesh, client, &["connack present=1"], &late);
}

#[test]
fn what_the_dead_node_had_taken_from_others_is_known_to_its_buddy() {
    let mut mesh = Mesh::copying(&["a", "b", "k", "n"]);
    let [old, buddy] = [OLD, BUDDY].map(|node| mesh.nodes[node].id.key());
    mesh.nodes[OLD].shared.copies.set_buddy(Some(buddy));
    let client = subscribed(&mut mesh);
    mesh.at(OLD, |old| old.lose(client));
    mirror(&mesh);
    let other = &mesh.nodes[OTHER];
    keep(&*other.store, old, &[("t", "taken"), ("t", "waits")]);
    let (origin, log_id) = (other.id.key(), other.store.identity().log_id);
    let key = LinkInKey { origin, log_id, class: Class::Control };
    let mut writer = record::CopyWriter::default();
    let last = verge_storage::Numbering::new(other.store.identity().incarnation).number(1);
    writer.taken(&key.encode(), &LinkInRecord { last }.encode());
    let log_id = mesh.nodes[OLD].store.identity().log_id;
    let mut batch = Batch::new();
    for row in writer.finish() {
        record::apply(CopiedLog { origin: old, log_id }, row, &mut batch).unwrap();
    }
    mesh.nodes[BUDDY].store.commit(&[batch], true).unwrap();
    for node in [NEW, BUDDY, OTHER] {
        mesh.cut(OLD, node);
    }
    let client = mesh.at(NEW, |new| new.connect(&v5("v").persistent()));
    mesh.wait(100);
    mesh.at(NEW, |new| new.expect(client, &["connack present=1"]));
    expect_at_the_limit(&mut mesh, client, &[], &["publish t q2 id=32769 \"waits\""]);
    mesh.wait(60_000);
    mesh.at(NEW, |new| new.expect(client, &[]));
}

#[test]
fn a_new_buddy_is_told_what_there_was_and_what_ends_ends_there() {
    let mut mesh = Mesh::copying(&["a", "b", "k"]);
    subscribed(&mut mesh);
    // It leaves memory.
    let away = mesh.at(OLD, |old| old.connect(&v5("w").persistent()));
    mesh.at(OLD, |old| {
        old.forward(1, "t", "sent");
        old.send(away, away.subscribe(1, want("t", 1)));
        old.lose(away);
        old.forward(2, "t", "both");
    });
    mesh.wait(3_000);
    let buddy = mesh.nodes[BUDDY].id.key();
    mesh.nodes[OLD].shared.copies.set_buddy(Some(buddy));
    mesh.nodes[OLD].hub.clear();
    let now = &mut mesh.nodes[OLD];
    now.mail(0, Mail::Copy(CopyMail::Fill(buddy)));
    now.wait(std::time::Duration::from_millis(100));
    assert!(
        now.hub.iter().any(
            |(_, mail)| matches!(mail, HubMail::Copy(CopySaid::Filled(node)) if *node == buddy)
        )
    );
    mirror(&mesh);
    let rows = mesh.nodes[BUDDY].store.scan(Family::Copy, &KeyRange::all(), 1_000).unwrap().rows;
    let headers = rows.iter().filter(|(_, value)| SessionRecord::decode(value).is_ok()).count();
    assert!(headers >= 2, "{headers} headers among {} rows", rows.len());
    mesh.at(OLD, |old| {
        for name in ["v", "w"] {
            let ends = old.connect(&v5(name));
            old.lose(ends);
        }
    });
    mirror(&mesh);
    assert_eq!(copied(&mesh.nodes[BUDDY]), 0);
    let named = mesh.nodes[BUDDY].store.scan(Family::Copied, &KeyRange::all(), 9).unwrap().rows;
    assert_eq!(named.len(), 0);
}

#[test]
fn an_acknowledgement_waits_for_the_buddy_if_it_is_to() {
    let mut bed = Bed::copying("a", Copying::Strict);
    let buddy = verge_model::NodeKey(77);
    bed.shared.copies.set_buddy(Some(buddy));
    let sub = bed.connect(&v5("v").persistent());
    answer_lookups(&mut bed);
    bed.send(sub, sub.subscribe(1, want("t", 1)));
    bed.got(sub);
    bed.hub.clear();
    let publisher = bed.connect(&v5("p"));
    bed.got(publisher);
    bed.send(publisher, publisher.publish(post("t", "m").q1(1)));
    bed.expect(publisher, &[]);
    bed.expect(sub, &["publish t q1 id=16385 \"m\""]);
    // Later ones do not pass it, even if nobody keeps them.
    bed.send(publisher, publisher.publish(post("nobody", "m").q1(2)));
    bed.expect(publisher, &[]);
    let awaited: Vec<_> = std::iter::from_fn(|| bed.hub.pop_front())
        .filter_map(|(_, mail)| {
            let HubMail::Copy(CopySaid::Await { ticket, elsewhere, .. }) = mail else {
                return None;
            };
            Some((ticket, elsewhere))
        })
        .collect();
    let [(first, what), (second, _)] = &awaited[..] else { panic!("{awaited:?}") };
    assert_eq!(*what, Elsewhere { sessions: true, logs: vec![] });
    bed.mail(0, Mail::Copy(CopyMail::Copied(*first)));
    bed.expect(publisher, &["puback 1"]);
    bed.mail(0, Mail::Copy(CopyMail::Copied(*second)));
    assert_eq!(bed.got(publisher).len(), 1);
}

/// Nobody knows the session.
fn answer_lookups(bed: &mut Bed) {
    while let Some((shard, mail)) = bed.hub.pop_front() {
        if let HubMail::Lookup { ticket, .. } = mail {
            bed.mail(shard, Mail::LookupAnswer { ticket, entry: None, answered: Answered::All });
        }
    }
}

#[test]
fn what_a_buddy_gathers_does_not_close_the_log_that_the_session_had_left_there() {
    let mut mesh = mesh();
    mesh.unflushed = true;
    let who = v5("v").persistent();
    let first = mesh.at(BUDDY, |buddy| buddy.connect(&who));
    mesh.at(BUDDY, |buddy| buddy.send(first, first.subscribe(1, want("t", 2))));
    mesh.at(OLD, |old| old.connect(&who));
    mirror(&mesh);
    die(&mut mesh);
    mesh.at(BUDDY, |buddy| buddy.connect(&who));
    mesh.wait(10_000);
    let entry = mesh.registry.values().next().unwrap();
    assert!(entry.open_fragments().any(|log| log.epoch == 1), "what is late comes by it");
}

#[test]
fn what_a_buddy_gathers_does_not_take_the_name_of_a_session_that_is_parked_there() {
    let mut mesh = mesh();
    let who = v5("v").persistent();
    let first = mesh.at(BUDDY, |buddy| buddy.connect(&who));
    mesh.at(BUDDY, |buddy| {
        buddy.send(first, first.subscribe(1, want("t", 1)));
        buddy.lose(first);
    });
    mesh.wait(60_000);
    // Neither has heard of the other's claim.
    mesh.forget_registry();
    let second = subscribed(&mut mesh);
    mesh.at(OLD, |old| {
        old.lose(second);
        old.forward(1, "t", "copied");
    });
    mirror(&mesh);
    die(&mut mesh);
    mesh.cut(NEW, BUDDY);
    mesh.at(NEW, |new| new.connect(&who));
    mesh.wait(400);
    mesh.heal(NEW, BUDDY);
    let claims = mesh.nodes[BUDDY].store.sessions().map(|row| row.unwrap().1.claim.epoch);
    assert_eq!(claims.collect::<Vec<_>>(), [1]);
}

#[test]
fn who_has_answered_is_waited_for_until_its_copy_has_come() {
    let mut mesh = Mesh::copying(&["a", "b", "k", "n"]);
    mesh.nodes[OLD].shared.copies.set_buddy(Some(mesh.nodes[BUDDY].id.key()));
    mesh.unflushed = true;
    let who = v5("v").persistent();
    let first = mesh.at(OTHER, |other| other.connect(&who));
    mesh.at(OTHER, |other| other.send(first, first.subscribe(1, want("t", 2))));
    let second = mesh.at(OLD, |old| old.connect(&who));
    mesh.at(OLD, |old| old.forward(1, "t", "sent"));
    mesh.wait(5_000);
    mesh.at(OLD, |old| old.lose(second));
    mirror(&mesh);
    // The header comes, the log does not; the buddy says that it has a copy, and is slow to store it.
    mesh.lost = vec!["Entries"];
    mesh.nodes[BUDDY].commits = false;
    mesh.cut(NEW, OTHER);
    let client = mesh.at(NEW, |new| new.connect(&who));
    mesh.wait(300);
    assert!(mesh.frames.contains(&"k→b Copied".to_owned()), "{:?}", mesh.frames);
    // What is in flight comes by the oldest log too.
    mesh.at(OTHER, |other| other.forward(1, "t", "sent"));
    mesh.cut(NEW, OLD);
    mesh.lost.clear();
    mesh.heal(NEW, OTHER);
    mesh.at(NEW, |new| new.expect(client, &["connack present=1"]));
    mesh.heal(NEW, OLD);
    mesh.at(NEW, |new| new.expect(client, &["publish t q2 id=32769 dup \"sent\""]));
}

#[test]
fn a_node_that_is_linked_late_is_asked_alone() {
    let mut mesh = Mesh::copying(&["a", "b", "k", "n"]);
    mesh.nodes[OLD].shared.copies.set_buddy(Some(mesh.nodes[BUDDY].id.key()));
    let client = subscribed(&mut mesh);
    mesh.at(OLD, |old| old.lose(client));
    mirror(&mesh);
    die(&mut mesh);
    mesh.cut(NEW, OTHER);
    keep(&*mesh.nodes[OTHER].store, mesh.nodes[OLD].id.key(), &[("t", "waits")]);
    let client = mesh.at(NEW, |new| new.connect(&v5("v").persistent()));
    mesh.wait(60_000);
    mesh.frames.clear();
    mesh.heal(NEW, OTHER);
    mesh.wait(120_000);
    let asked = mesh.frames.iter().filter(|frame| frame.ends_with(" Copy"));
    assert_eq!(asked.collect::<Vec<_>>(), ["b→n Copy"; 6]);
    mesh.at(NEW, |new| new.expect(client, &["connack present=1"]));
    mesh.wait(121_000);
    mesh.at(NEW, |new| new.expect(client, &["publish t q2 id=32769 \"waits\""]));
}
