//! A partition between two nodes with many sessions heals: what that takes follows what has changed meanwhile, not
//! what there is.
//!
//! `make mesh-scale` runs it with a million sessions (`VERGE_HEAL_SESSIONS`), of which 10,000 change on each side.

use std::collections::BTreeSet;

use verge_mqtt_proto::{Packet, QoS};

use super::country::Country;
use super::relay::Way;
use crate::abuse::{read_until, subscribe};
use crate::bad_input::{Raw, packet, text};
use crate::client::Client;
use crate::node::Node;
use crate::site::Site;
use crate::time::{Duration, SOON, millis, now, pause, until};

/// Sessions, unless `VERGE_HEAL_SESSIONS` says otherwise. Even numbers begin at the first node, odd at the second.
const SESSIONS: usize = 10_000;

/// Of so many sessions one changes on each side.
const EVERY: usize = 100;

/// What a heal may exchange for a session that changed: 10 MB for 20,000.
const BYTES_A_CHANGE_MAX: u64 = 500;

/// What two handshakes and the digests of all groups take, however little has changed.
const BYTES_ANYWAY: u64 = 64 * 1024;

/// More than idle nodes say at once.
const BUSY_BYTES: u64 = 2_000;

/// For how long nodes must have been idle.
const QUIET_FOR: Duration = Duration::from_secs(2);

/// Clients that connect at once.
const AT_ONCE: usize = 100;

#[test]
#[ignore = "large: make soak"]
fn a_heal_exchanges_what_has_changed_on_each_side() {
    let site = Site::new();
    let (country, sessions) = populated(&site);
    let changed = |side: usize| (side..sessions).step_by(EVERY);
    cut(&country);
    for (side, node) in country.nodes.iter().enumerate() {
        assert_eq!(visit(node, changed(side), "news"), sessions / EVERY);
    }

    let changes = 2 * sessions / EVERY;
    let bytes = heal(&country, is_level);
    assert!(bytes < BYTES_ANYWAY + BYTES_A_CHANGE_MAX * changes as u64, "{bytes}");
    for side in 0..2 {
        assert_eq!(country.nodes[side].get("/api/v1/routes?limit=1")["total"], sessions + changes);
        publish(&country.nodes[1 - side], changed(side), "news");
        expect(&country.nodes[side], changed(side), &["news"]);
    }
    country.balances();
}

#[test]
fn sessions_that_crossed_a_partition_both_ways_get_what_waited_on_the_other_side() {
    let site = Site::new();
    let (country, sessions) = populated(&site);
    let moved = |from: usize| (from..sessions).step_by(EVERY);
    cut(&country);
    for from in 0..2 {
        assert_eq!(visit(&country.nodes[1 - from], moved(from), "news"), sessions / EVERY);
        publish(&country.nodes[from], moved(from), "cmd");
    }

    let imported = |node: &Node| node.metric("verge_handover_imported_seconds_count", "") as usize;
    heal(&country, |node| is_level(node) && imported(node) >= sessions / EVERY);
    for from in 0..2 {
        publish(&country.nodes[from], moved(from), "news");
        expect(&country.nodes[1 - from], moved(from), &["cmd", "news"]);
    }
    country.balances();
}

/// Two nodes, each with half of the sessions and the entries and routes of all.
fn populated(site: &Site) -> (Country<'_>, usize) {
    let sessions = std::env::var("VERGE_HEAL_SESSIONS");
    let sessions = sessions.map_or(SESSIONS, |count| count.parse().expect("a number"));
    let settings = ["handover.unreachable_wait=100ms"];
    let country = Country::new(site, 2, settings).started();
    std::thread::scope(|scope| {
        for (side, node) in country.nodes.iter().enumerate() {
            scope.spawn(move || assert_eq!(visit(node, (side..sessions).step_by(2), "cmd"), 0));
        }
    });
    for node in &country.nodes {
        let entries = || node.metric("verge_mesh_registry_entries", "") as usize;
        until("it knows all", || is_level(node) && entries() == sessions);
    }
    (country, sessions)
}

fn cut(country: &Country<'_>) {
    country.relay.around(1, Way::CUT);
    for node in &country.nodes {
        until("its links have ended", || node.metric("verge_link_up", "") == 0);
    }
}

/// Ends the cut, and gives the bytes that pass until each node `has_all` and they are quiet again.
fn heal(country: &Country<'_>, has_all: impl Fn(&Node) -> bool) -> u64 {
    let carried = || country.relay.carried_in_all().bytes;
    let before = carried();
    country.relay.around(1, Way::CLEAR);
    until("a dial passes", || carried() - before > BUSY_BYTES);
    // What nodes say of their lag is up to a second old, so the time is taken from the path.
    let (began, mut busy_at, mut seen) = (now(), now(), carried());
    while busy_at.elapsed() < QUIET_FOR || !country.nodes.iter().all(&has_all) {
        assert!(began.elapsed() < 4 * SOON, "they do not converge");
        pause(millis(25));
        if carried() - std::mem::replace(&mut seen, carried()) > BUSY_BYTES {
            busy_at = now();
        }
    }
    let bytes = carried() - before;
    println!("healed in {:.2?}, with {:.2} MB", busy_at - began, bytes as f64 / 1e6);
    for node in &country.nodes {
        assert_eq!(node.metric("verge_link_frames_full_total", ""), 0, "{}", node.name);
    }
    bytes
}

fn is_level(node: &Node) -> bool {
    node.metric("verge_mesh_route_lag_operations", "") == 0
        && node.metric("verge_mesh_registry_lag_entries", "") == 0
}

fn topic(kind: &str, number: usize) -> String {
    format!("{kind}/obu-{number:07}")
}

/// A vehicle without Clean Start, whose session outlives its connection by a day.
fn vehicle(node: &Node, number: usize) -> Raw {
    let head = [&text("MQTT")[..], &[5, 0, 0, 0], &[5, 0x11], &86_400_u32.to_be_bytes()].concat();
    let mut raw = Raw::open(node);
    raw.send(&packet(0x10, &[head, text(&format!("obu-{number:07}"))].concat()));
    raw
}

/// Each connects, subscribes to its topic of this kind and leaves. Gives how many found their session.
fn visit(node: &Node, numbers: impl Iterator<Item = usize>, kind: &str) -> usize {
    let mut present = 0;
    for page in Vec::from_iter(numbers).chunks(AT_ONCE) {
        let mut vehicles = Vec::from_iter(page.iter().map(|number| vehicle(node, *number)));
        for (raw, number) in vehicles.iter_mut().zip(page) {
            raw.send(&subscribe(1, std::iter::once(topic(kind, *number)), 1));
        }
        for raw in &mut vehicles {
            read_until(raw, |packet| {
                present += usize::from(matches!(packet, Packet::Connack(it) if it.session_present));
                matches!(packet, Packet::Suback(_))
            });
            raw.send(&[0xe0, 0]);
        }
        // The node closes first, so that the ports of this side are free at once.
        vehicles.iter_mut().for_each(|raw| drop(raw.last_words()));
    }
    present
}

fn publish(node: &Node, numbers: impl Iterator<Item = usize>, kind: &str) {
    let mut operator = Client::v5(&format!("operator-{}", node.name)).with_clean_start();
    operator.connect(node.mqtt);
    for page in Vec::from_iter(numbers).chunks(AT_ONCE) {
        for number in page {
            operator.publish(&topic(kind, *number), kind, QoS::AtLeastOnce);
        }
        operator.settle();
    }
}

/// Each connects, and gets a message of each kind.
fn expect(node: &Node, numbers: impl Iterator<Item = usize>, kinds: &[&str]) {
    for number in numbers {
        let mut owed = BTreeSet::from_iter(kinds.iter().map(|kind| topic(kind, number)));
        let mut raw = vehicle(node, number);
        read_until(&mut raw, |packet| {
            if let Packet::Publish(publish) = packet {
                assert!(owed.remove(publish.topic), "{publish:?}");
            }
            owed.is_empty()
        });
        raw.send(&[0xe0, 0]);
        raw.last_words();
    }
}
