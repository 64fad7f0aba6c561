//! What is made and ended without pause costs the same at the end as at the beginning, and leaves nothing behind.

use std::ops::Range;

use verge_mqtt_proto::{Packet, ProtocolVersion};

use crate::abuse::{read_until, subscribe};
use crate::bad_input::{Raw, packet, text};
use crate::node::{Node, linked, routed};
use crate::site::Site;
use crate::time::until;

const V5: ProtocolVersion = ProtocolVersion::V5;

#[test]
#[ignore = "asserts a duration: make soak"]
fn a_stored_session_costs_the_same_however_many_have_ended_before() {
    const PART: usize = 700;
    let site = Site::new();
    // Each is read from the disk to be ended.
    let node = site.node("busy").with(["session.park_after=1ms"]).started();
    let cost_of = |numbers: Range<usize>| {
        let before = node.ticks();
        for number in numbers {
            let mut vehicle = kept(&node, &format!("obu-{}", number % 100));
            vehicle.send(&subscribe(1, std::iter::once(format!("cmd/{number}")), 1));
            read_until(&mut vehicle, |packet| matches!(packet, Packet::Suback(_)));
        }
        node.ticks() - before
    };
    let costs = [0, 1, 2, 3].map(|part| cost_of(part * PART..(part + 1) * PART));
    println!("ticks for each {PART} sessions: {costs:?}");
    assert!(costs[3] < 2 * costs[0] + 20, "{costs:?}");
}

#[test]
fn security_a_client_that_changes_its_subscriptions_without_pause_ends_no_link() {
    let site = Site::new();
    let a = site.mesh_node("a", "rsu", &[]).started();
    let b = site.mesh_node("b", "rsu", &[&a]).started();
    linked(&[&a, &b]);
    let mut restless = kept(&a, "restless");
    // With each change its homes are told of all of these.
    restless.send(&subscribe(1, (0..20).map(|no| format!("{no}/{}", "x".repeat(200))), 1));
    // It reads nothing meanwhile, as behind a narrow path.
    b.signal("STOP");
    flood(&mut restless, 3_000, |number| {
        let filter = format!("s/{number}");
        let unsubscribe = packet(0xa2, &[&[0, 2, 0], &text(&filter)[..]].concat());
        [subscribe(1, std::iter::once(filter), 1), unsubscribe].concat()
    });
    b.signal("CONT");
    restless.send(&subscribe(1, std::iter::once("last".to_owned()), 1));
    routed(&b, "last", &a);
    // The route leaves before the subscription is stored, and its homes are told after.
    until("its homes know all", || {
        b.get("/api/v1/sessions/restless").to_string().contains("\"last\"")
            && a.metric("verge_mesh_registry_lag_entries", "") == 0
    });
    assert!(!a.log().contains("the stream is full"), "{}", a.log());
}

#[test]
fn security_removals_of_retained_messages_are_forgotten_as_fast_as_they_come() {
    const REMEMBERED: u64 = 100_000;
    let site = Site::new();
    let node = site.node("patient").started();
    let mut raw = Raw::connected_as(&node, V5, 0, "eraser");
    flood(&mut raw, 250_000, |no| packet(0x31, &[&text(&format!("r/{no}"))[..], &[0]].concat()));
    let removals = || node.metric("verge_retained_removals", "");
    assert!(removals() <= REMEMBERED + 65_536);
    until("no more are remembered than may be", || removals() == REMEMBERED);
}

#[test]
fn security_a_client_cannot_fill_the_log() {
    let site = Site::new();
    let node = site.mesh_node("a", "rsu", &[]).started();
    let mut raw = kept(&node, "wordy");
    // More than its homes take of a session, which is a warning with each change.
    raw.send(&subscribe(1, (0..3).map(|no| format!("{no}/{}", "x".repeat(30_000))), 1));
    flood(&mut raw, 2_500, |number| {
        subscribe(1, std::iter::once("s".to_owned()), number as u8 % 2)
    });
    until("it says so", || node.log().contains("a line repeats, and is left out"));
    let lines = node.log().matches("a session's registry entry is skipped").count();
    assert!((1_000..1_020).contains(&lines), "{lines}");
}

/// A client with Clean Start, whose session outlives its connection by an hour.
pub(crate) fn kept(node: &Node, id: &str) -> Raw {
    let mut raw = Raw::open(node);
    let head = [&text("MQTT")[..], &[5, 2, 0, 0], &[5, 0x11], &3_600_u32.to_be_bytes()].concat();
    raw.send(&packet(0x10, &[head, text(id)].concat()));
    read_until(&mut raw, |packet| matches!(packet, Packet::Connack(_)));
    raw
}

/// Sends so many times, in pages of which each is waited for.
pub(crate) fn flood(raw: &mut Raw, count: usize, bytes_of: impl Fn(usize) -> Vec<u8>) {
    for page in Vec::from_iter(0..count).chunks(250) {
        let ping = [0xc0, 0];
        raw.send(&Vec::from_iter(page.iter().flat_map(|no| bytes_of(*no)).chain(ping)));
        read_until(raw, |packet| matches!(packet, Packet::Pingresp));
    }
}
