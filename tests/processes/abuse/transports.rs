//! Memory that TLS, WebSocket and QUIC keep beside the node's own queues.

use quinn::{Connection, ConnectionError};
use verge_mqtt_proto::Packet;

use super::floods::transient;
use super::quic_crowd::{Crowd, subscribe_on};
use super::{V5, publish, read_until};
use crate::bad_input::Raw;
use crate::client::Client;
use crate::node::Node;
use crate::ports;
use crate::programs::{installed, output_of};
use crate::quic::{Road, Talk};
use crate::time::{millis, pause, until};
use crate::traffic::{Traffic, shards};

const CEILING: [&str; 2] = [super::CEILING, "session.connect_timeout=5m"];

/// Bytes of a map.
const MAP_BYTES: usize = 1_000_000;

/// Vehicles that are sent one: a copy for each would be twice of what a node may have.
const VEHICLES: usize = 256;

/// What a stream may bring before it is read, in bytes: little, and more than the node ever sends at once.
const WINDOWS: [u32; 2] = [8 * 1024, 1024 * 1024];

/// A node with a listener of this scheme too, the well-behaved, and a crowd of `wrapped_crowd.py` that has said how
/// many it is.
fn wrapped(road: &mut Road, scheme: &str, count: usize, how: &str) -> (Traffic, Talk, usize) {
    let addr = ports::free();
    road.node.args(["--listen", &format!("{scheme}://{addr}")]);
    road.node.start();
    let traffic = Traffic::at(&road.node);
    let mut python = installed("python3");
    python.arg(concat!(env!("CARGO_MANIFEST_DIR"), "/processes/wrapped_crowd.py"));
    python.args([scheme, &addr.port().to_string(), &road.ca, &count.to_string(), how]);
    let mut crowd = Talk::with(python);
    let count = crowd.line().parse().expect("a number");
    (traffic, crowd, count)
}

fn road<const N: usize>(settings: [&str; N]) -> Road {
    let mut road = Road::new();
    road.node = road.node.with(shards()).with(settings);
    road
}

/// Publishes to `all` so many times, and waits until the node has taken each time.
fn publish_to_all(node: &Node, packets: &[u8], times: usize) {
    let mut raw = Raw::connected_as(node, V5, 0, "source");
    let bytes = [packets, &publish(0x32, "nobody", 1, b"")].concat();
    for _ in 0..times {
        raw.send(&bytes);
        read_until(&mut raw, |packet| matches!(packet, Packet::Ack(_)));
        pause(millis(5));
    }
}

fn map() -> Vec<u8> {
    (0..=250).cycle().take(MAP_BYTES).collect()
}

/// Some were ended for the memory they took, and it is free again.
pub(super) fn recovers(node: &Node) {
    until("some are ended and counted", || node.closed_for("memory_full") > 0);
    until("there is room again", || Client::v5("late").try_connect(node.mqtt).is_ok());
}

/// Whether the node has closed a connection as overloaded.
fn is_given_up(connection: &Connection) -> bool {
    let why = connection.close_reason();
    matches!(why, Some(ConnectionError::ApplicationClosed(it)) if it.error_code == 2_u8.into())
}

#[test]
#[ignore = "large: make bench-abuse"]
fn security_a_map_for_hundreds_is_one_copy_over_tls_and_websocket() {
    for scheme in ["tls", "ws", "wss"] {
        let mut road = road([]);
        let (traffic, mut crowd, count) = wrapped(&mut road, scheme, VEHICLES, "subscribe");
        assert_eq!(count, VEHICLES);
        publish_to_all(&road.node, &transient("all", &map()), 1);
        crowd.say(&MAP_BYTES.to_string());
        assert_eq!(crowd.line(), "ok", "{scheme}");
        traffic.end(&mut road.node, &format!("a map over {scheme}"));
    }
}

#[test]
#[ignore = "large: make bench-abuse"]
fn security_a_map_for_hundreds_is_one_copy_over_quic() {
    let mut road = road([]);
    road.node.start();
    let (traffic, crowd) = (Traffic::at(&road.node), Crowd::at(&road, WINDOWS[0] * 8));
    let mut vehicles = Vec::new();
    for number in 0..VEHICLES {
        vehicles.push(crowd.run(async {
            let (connection, mut control) = crowd.connected(number).await;
            let mut data = connection.open_bi().await.expect("a stream may be opened");
            subscribe_on(if number % 2 == 0 { &mut control } else { &mut data }).await;
            (connection, control, data)
        }));
    }
    let packet = transient("all", &map());
    publish_to_all(&road.node, &packet, 1);
    let mut got = vec![0; packet.len()];
    for (number, (_, control, data)) in vehicles.iter_mut().enumerate() {
        let (_, stream) = if number % 2 == 0 { control } else { data };
        crowd.run(stream.read_exact(&mut got)).expect("all of it comes");
        assert!(got == packet, "{number}");
    }
    traffic.end(&mut road.node, "a map over QUIC");
}

#[test]
#[ignore = "large: make bench-abuse"]
fn security_tls_records_that_nobody_reads_end_at_the_ceiling_of_memory() {
    let mut road = road(CEILING);
    // 64 KiB for each are 128 MiB.
    let (traffic, _crowd, _) = wrapped(&mut road, "tls", 2_000, "subscribe");
    publish_to_all(&road.node, &transient("all", &vec![b'x'; 30_000]), 40);
    recovers(&road.node);
    traffic.end(&mut road.node, "TLS records that nobody reads");
}

#[test]
#[ignore = "large: make bench-abuse"]
fn security_halves_of_tls_records_end_at_the_ceiling_of_memory() {
    let mut road = road(CEILING);
    let (traffic, _crowd, _) = wrapped(&mut road, "wss", 2_500, "half-record");
    recovers(&road.node);
    traffic.end(&mut road.node, "halves of TLS records");
}

#[test]
#[ignore = "large: make bench-abuse"]
fn security_halves_of_packets_on_quic_streams_end_at_the_ceiling_of_memory() {
    let mut road = road(CEILING);
    road.node.start();
    let (traffic, crowd) = (Traffic::at(&road.node), Crowd::at(&road, WINDOWS[1]));
    let mut clients: Vec<_> = (0..50).map(|number| crowd.run(crowd.connected(number))).collect();
    // 180 MB, and none has too much.
    let half = &transient("big", &map())[..900_000];
    let mut streams = Vec::new();
    for (connection, _) in clients.iter().flat_map(|client| [client; 4]) {
        crowd.run(async {
            let Ok(mut stream) = connection.open_uni().await else { return };
            // It may be ended meanwhile.
            let _ = stream.write_all(half).await;
            streams.push(stream);
        });
    }
    recovers(&road.node);
    let mut words = [0; 3];
    crowd.run(clients[0].1.1.read_exact(&mut words)).expect("it is told");
    assert_eq!([words[0], words[2]], [0xe0, 0x97], "DISCONNECT, Quota exceeded");
    traffic.end(&mut road.node, "halves on QUIC streams");
}

#[test]
#[ignore = "large: make bench-abuse"]
fn security_quic_streams_before_a_connect_end_at_the_ceiling_of_memory() {
    let mut road = road(CEILING);
    road.node.start();
    let (traffic, crowd) = (Traffic::at(&road.node), Crowd::at(&road, WINDOWS[1]));
    let clients: Vec<_> = (0..300).map(|_| crowd.run(crowd.silent())).collect();
    // 160 MB, which nobody reads before a CONNECT.
    let mut streams = Vec::new();
    for (connection, _) in &clients {
        for _ in 0..9 {
            crowd.run(async {
                let Ok(mut stream) = connection.open_bi().await else { return };
                let _ = stream.0.write_all(&[0; 60_000]).await;
                streams.push(stream);
            });
        }
        crowd.run_for(millis(5));
    }
    until("the first is told", || {
        crowd.run_for(millis(50));
        is_given_up(&clients[0].0)
    });
    recovers(&road.node);
    traffic.end(&mut road.node, "QUIC streams before CONNECT");
}

#[test]
#[ignore = "large: make bench-abuse"]
fn security_quic_clients_out_of_coverage_end_at_the_ceiling_of_memory() {
    let mut road = road(CEILING);
    road.node.start();
    let (traffic, crowd) = (Traffic::at(&road.node), Crowd::at(&road, WINDOWS[1]));
    let subscriber = async |number| {
        let (connection, mut control) = crowd.connected(number).await;
        subscribe_on(&mut control).await;
        (connection, control)
    };
    let _clients: Vec<_> = (0..600).map(|number| crowd.run(subscriber(number))).collect();
    // 256 KiB for each that are not acknowledged are 150 MiB.
    publish_to_all(&road.node, &transient("all", &[b'x'; 3_000]), 100);
    recovers(&road.node);
    traffic.end(&mut road.node, "QUIC clients out of coverage");
}

#[test]
#[ignore = "large: make bench-abuse"]
fn security_quic_streams_that_nobody_reads_share_what_they_may_cost() {
    let mut road = road(["queue.output_bytes_total=33554432"]);
    road.node.start();
    let (traffic, crowd) = (Traffic::at(&road.node), Crowd::at(&road, WINDOWS[0]));
    let (mut clients, mut streams) = (Vec::new(), Vec::new());
    for number in 0..10 {
        let (connection, control) = crowd.run(crowd.connected(number));
        for _ in 0..30 {
            let mut stream = crowd.run(connection.open_bi()).expect("a stream may be opened");
            crowd.run(subscribe_on(&mut stream));
            streams.push(stream);
        }
        clients.push((connection, control));
    }
    // 1 MB for each stream is 300.
    publish_to_all(&road.node, &transient("all", &[b'x'; 3_000]).repeat(2), 170);
    assert!(road.node.metric("verge_messages_dropped_qos0_total", "output_full") > 10_000);
    traffic.end(&mut road.node, "QUIC streams that nobody reads");
}

#[test]
#[ignore = "large: make bench-abuse"]
fn security_bytes_behind_gaps_in_quic_streams_end_at_the_ceiling_of_memory() {
    let mut road = road(["node.memory_bytes_max=83886080"]);
    let mut gaps = road.script("quic_streams", &["gaps"]);
    road.node.start();
    let traffic = Traffic::at(&road.node);
    assert!(output_of(&mut gaps).ends_with("ok\n"));
    recovers(&road.node);
    traffic.end(&mut road.node, "gaps in QUIC streams");
}
