//! Memory that stays with the node when the packets that asked for it are gone.

use verge_mqtt_proto::{Packet, ReasonCode};

use super::transports::recovers;
use super::{V5, ceiling, publish, read_until, subscribe};
use crate::bad_input::{Raw, packet, text};
use crate::churn::{flood, kept};
use crate::client::Client;
use crate::node::Node;
use crate::site::Site;
use crate::time::until;
use crate::traffic::{Traffic, shards};

#[test]
#[ignore = "large: make bench-abuse"]
fn security_removals_of_long_retained_topics_stay_under_the_ceiling_of_memory() {
    beside_traffic("removals of long topics", |node, raw| {
        flood(raw, 20_000, |number| retained(&format!("{number:08000}"), b""));
        until("the latest are remembered", || {
            (1..1_000).contains(&node.metric("verge_retained_removals", ""))
        });
    });
}

#[test]
fn security_retained_topics_of_many_levels_stay_under_the_ceiling_of_memory() {
    beside_traffic("retained topics of 128 levels", |node, raw| {
        // Each two share all levels but the last.
        let topic = |number| format!("{}{}{}", number / 2, "/".repeat(127), number % 2);
        flood(raw, 40_000, |number| retained(&topic(number), b"m"));
        assert!(node.metric("verge_retained_refused_messages_total", "") > 0);
    });
}

#[test]
#[ignore = "large: make bench-abuse"]
fn security_stores_that_are_all_full_stay_under_the_ceiling_of_memory() {
    beside_traffic("retained, delayed and queued messages", |node, raw| {
        for number in 0..20 {
            let mut away = kept(node, &format!("away-{number}"));
            away.send(&subscribe(1, std::iter::once(format!("own/{number}/+")), 1));
            read_until(&mut away, |packet| matches!(packet, Packet::Suback(_)));
        }
        // 100 MB of each.
        for (first, prefix, last) in [
            (0x33, "kept", ReasonCode::QuotaExceeded),
            (0x32, "$delayed/3600/later", ReasonCode::QuotaExceeded),
            (0x32, "own", ReasonCode::Success),
        ] {
            let mut reasons = Vec::new();
            for round in 1..=250 {
                for id in 0..20 {
                    let topic = format!("{prefix}/{id}/{round}");
                    raw.send(&publish(first, &topic, id + 1, &[b'x'; 20_000]));
                }
                read_until(raw, |packet| {
                    let Packet::Ack(ack) = packet else { panic!("{packet:?}") };
                    reasons.push(ack.reason);
                    reasons.len() == round * 20
                });
            }
            assert_eq!(reasons.last(), Some(&last), "{prefix}");
        }
    });
}

#[test]
#[ignore = "large: make bench-abuse"]
fn security_stored_queues_that_are_not_acknowledged_stay_under_the_ceiling_of_memory() {
    beside_traffic("stored queues that are not acknowledged", |node, raw| {
        let subscriber = |number| {
            let mut raw = kept(node, &format!("mute-{number}"));
            raw.send(&subscribe(1, std::iter::once(format!("own/{number}")), 1));
            read_until(&mut raw, |packet| matches!(packet, Packet::Suback(_)));
            raw.0.set_nonblocking(true).expect("it is a socket");
            raw
        };
        let mut mute: Vec<Raw> = (0..100).map(subscriber).collect();
        // 150 MB, all of which their Receive Maximum allows.
        for _ in 0..50 {
            for (number, each) in (0..).zip(&mut mute) {
                raw.send(&publish(0x32, &format!("own/{number}"), number + 1, &[b'x'; 30_000]));
                // Until it would wait.
                let _ = std::io::copy(&mut each.0, &mut std::io::sink());
            }
            read_until(
                raw,
                |packet| matches!(packet, Packet::Ack(it) if it.packet_id.get() == 100),
            );
        }
        until("all are kept", || node.metric("verge_ledger_held_debts", "") >= 5_000);
    });
}

#[test]
#[ignore = "large: make bench-abuse"]
fn security_short_queues_of_a_crowd_end_at_the_ceiling_of_memory() {
    beside_traffic("short queues of a crowd", |node, raw| {
        let mut crowd = connected(node, 800);
        for each in &mut crowd {
            each.send(&subscribe(1, std::iter::once("all".to_owned()), 1));
            read_until(each, |packet| matches!(packet, Packet::Suback(_)));
        }
        let round: Vec<u8> = (1..=50).flat_map(|id| publish(0x32, "all", id, b"m")).collect();
        for _ in 0..40 {
            raw.send(&round);
            read_until(raw, |packet| matches!(packet, Packet::Ack(it) if it.packet_id.get() == 50));
        }
        recovers(node);
    });
}

#[test]
#[ignore = "large: make bench-abuse"]
fn security_aliases_of_long_topics_end_at_the_ceiling_of_memory() {
    beside_traffic("aliases of long topics", |node, first| {
        let alias = |id| packet(0x30, &[&text(&"t".repeat(4_000))[..], &[3, 0x23, 0, id]].concat());
        // 100 MB, and none has too much.
        let aliases: Vec<u8> = (1..=32).flat_map(alias).collect();
        let mut crowd = connected(node, 800);
        // All are ready at once, behind a message that is stored: nothing else ends such a turn.
        node.signal("STOP");
        first.send(&retained("first", b"m"));
        crowd.iter_mut().for_each(|raw| raw.send(&aliases));
        node.signal("CONT");
        recovers(node);
    });
}

#[test]
#[ignore = "large: make bench-abuse"]
fn security_filters_of_many_sessions_end_at_the_ceiling_of_memory() {
    beside_traffic("filters of many sessions", |node, _| {
        let mut crowd = connected(node, 100);
        for (client, raw) in crowd.iter_mut().enumerate() {
            for id in 1..=10 {
                let filter = |number| format!("{client}-{id}-{number}/+/+/+/+/#");
                raw.send(&subscribe(id, (0..500).map(filter), 0));
            }
        }
        until("more are refused", || {
            node.metric("verge_subscriptions_refused_total", "Quota exceeded") > 10_000
        });
    });
}

/// One case at a node with a low ceiling, which takes new clients afterwards.
fn beside_traffic(what: &str, abuse: impl FnOnce(&Node, &mut Raw)) {
    let site = Site::new();
    let mut node = site.node("small").with([ceiling(&site)]).with(shards()).started();
    let traffic = Traffic::at(&node);
    abuse(&node, &mut Raw::connected_as(&node, V5, 0, "hoarder"));
    until("there is room", || Client::v5("late").try_connect(node.mqtt).is_ok());
    traffic.end(&mut node, what);
}

fn connected(node: &Node, count: usize) -> Vec<Raw> {
    (0..count).map(|number| Raw::connected_as(node, V5, 0, &format!("one-{number}"))).collect()
}

/// A retained PUBLISH at QoS 0.
fn retained(topic: &str, payload: &[u8]) -> Vec<u8> {
    packet(0x31, &[&text(topic)[..], &[0], payload].concat())
}
