//! Floods of small packets, and storms of clients that all do the same at once.

use std::io::{Read as _, Write as _};

use verge_mqtt_proto::{Packet, QoS};

use super::{V5, crowd, publish, read_until, subscribe};
use crate::bad_input::{Raw, packet, text};
use crate::client::Client;
use crate::faults::shim::Faults;
use crate::site::Site;
use crate::time::{millis, pause, until};
use crate::traffic::{Traffic, shards};

/// A PUBLISH at QoS 0 without properties.
pub(super) fn transient(topic: &str, payload: &[u8]) -> Vec<u8> {
    packet(0x30, &[&text(topic)[..], &[0], payload].concat())
}

#[test]
#[ignore = "large: make bench-abuse"]
fn security_ten_who_send_without_pause_have_their_share() {
    let topics = (0..50_000).flat_map(|number| transient(&format!("nobody/{number}"), b"m"));
    for (what, bytes) in [
        ("PINGREQs", packet(0xc0, &[]).repeat(50_000)),
        ("acknowledgements of nothing", packet(0x40, &[0, 7]).repeat(50_000)),
        ("ever new topics", topics.collect()),
        ("the largest packets", publish(0x32, "big", 1, &vec![b'x'; 1_000_000])),
    ] {
        let site = Site::new();
        let mut node = site.node("patient").with(shards()).started();
        let traffic = Traffic::at(&node);
        let connected = |number| {
            let raw = Raw::connected_as(&node, V5, 0, &format!("hasty-{number}"));
            raw.0.set_nonblocking(true).expect("it is a socket");
            (raw, 0)
        };
        let (mut hasty, mut answers): (Vec<_>, _) =
            ((0..10).map(connected).collect(), vec![0; 1 << 16]);
        traffic.beside(|| {
            let mut is_full = true;
            for (raw, at) in &mut hasty {
                let written = raw.0.write(&bytes[*at..]).unwrap_or(0);
                (*at, is_full) = ((*at + written) % bytes.len(), is_full && written == 0);
                assert!(!matches!(raw.0.read(&mut answers), Ok(0)), "{what}: it may go on");
            }
            if is_full {
                pause(millis(1));
            }
        });
        traffic.end(&mut node, &format!("{what} from ten"));
    }
}

#[test]
#[ignore = "large: make bench-abuse"]
fn security_who_makes_rows_without_pause_waits_for_the_writer_so_that_others_need_not() {
    const FLOOD_BYTES: usize = 8 << 20;
    for size in [100, 50_000, 300_000] {
        let site = Site::new();
        let (mut node, faults) = Faults::node(&site, "patient");
        node.start();
        faults.slow_syncs(50);
        let mut hasty = Raw::connected_as(&node, V5, 0, "hasty");
        let retained = packet(0x31, &[&text("hoard")[..], &[0], &vec![b'x'; size]].concat());
        hasty.send(&retained.repeat(FLOOD_BYTES / retained.len()));
        hasty.send(&publish(0x33, "hoard", 1, b"last"));
        read_until(&mut hasty, |packet| matches!(packet, Packet::Ack(_)));
        let [bytes, groups] = ["verge_storage_written_bytes_total", "verge_storage_groups_total"]
            .map(|name| node.metric(name, ""));
        assert!(bytes > FLOOD_BYTES as u64 / 2, "{size}: {bytes} bytes");
        assert!(
            bytes / groups < 1 << 20,
            "{size}: others would wait for {bytes} bytes in {groups} groups"
        );
    }
}

#[test]
fn security_a_message_passes_a_flood_that_came_before_it() {
    const FLOOD: usize = 5_000;
    let site = Site::new();
    let node = site.node("patient").with(["node.shards=1"]).started();
    let [mut watcher, mut hasty, mut sparse] =
        ["watcher", "hasty", "sparse"].map(|id| Raw::connected_as(&node, V5, 0, id));
    watcher.send(&subscribe(1, std::iter::once("+".to_owned()), 0));
    read_until(&mut watcher, |packet| matches!(packet, Packet::Suback(_)));
    node.signal("STOP");
    hasty.send(&transient("a", b"m").repeat(FLOOD));
    sparse.send(&transient("b", b"m"));
    node.signal("CONT");
    let mut topics = String::new();
    read_until(&mut watcher, |packet| {
        let Packet::Publish(publish) = packet else { return false };
        topics.push_str(publish.topic);
        topics.len() > FLOOD
    });
    let place = topics.find('b');
    assert!(place.is_some_and(|place| place < FLOOD / 2), "{place:?}");
}

#[test]
#[ignore = "large: make bench-abuse"]
fn security_a_crowd_that_vanishes_is_timed_out_and_its_wills_are_published() {
    const COUNT: u64 = 10_000;
    let site = Site::new();
    let mut node = site.node("patient").with(shards()).started();
    let traffic = Traffic::at(&node);
    let mut heir = Client::v5("heir");
    heir.connect(node.mqtt);
    heir.subscribe("wills/+", QoS::AtMostOnce);
    let (served, _) = crowd(&node, COUNT, "vanish", &traffic);
    assert!(served > COUNT / 2, "{served}");
    let wills: std::collections::BTreeSet<_> = (0..served).map(|_| heir.next().topic).collect();
    assert_eq!(wills.len() as u64, served);
    until("each is counted", || node.closed_for("keep_alive_timeout") == served);
    traffic.end(&mut node, "a crowd that vanishes");
}

#[test]
#[ignore = "large: make bench-abuse"]
fn security_a_crowd_that_subscribes_pings_and_leaves_together_is_answered() {
    const COUNT: u64 = 10_000;
    let site = Site::new();
    let mut node = site.node("patient").with(shards()).started();
    let traffic = Traffic::at(&node);
    let (served, _) = crowd(&node, COUNT, "together", &traffic);
    assert!(served > COUNT / 2, "{served}");
    traffic.end(&mut node, "a crowd that acts together");
}
