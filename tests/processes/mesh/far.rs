//! What a move costs where nodes are far from each other.

use verge_mqtt_proto::QoS;

use super::country::Country;
use super::relay::Way;
use crate::client::Client;
use crate::site::Site;
use crate::time::{Duration, millis, now, pause};

/// A packet from node to node: an answer takes 180 ms, as between distant regions of a cloud.
const ONE_WAY: Duration = Duration::from_millis(90);

/// Moves of one client.
const MOVES: usize = 30;

/// EMQX gives 0.89 s for CONNECT and SUBSCRIBE with 160 to 200 ms between the nodes of a cluster.
#[test]
#[ignore = "asserts a duration: make soak"]
fn a_session_follows_its_client_between_nodes_that_are_far_apart_in_one_round_trip() {
    let site = Site::new();
    let country = Country::new(&site, 3, []).started();
    let mut vehicle = Client::v5("vehicle");
    vehicle.connect(country.nodes[1].mqtt);
    vehicle.subscribe("commands/vehicle", QoS::ExactlyOnce);
    country.relay.everywhere(Way { delay: ONE_WAY, ..Way::CLEAR });
    // What the nodes learned of their paths before is over.
    pause(millis(2_000));
    let mut took = Vec::with_capacity(MOVES);
    for number in 0..MOVES {
        vehicle.disconnect();
        // Until the last move is over, which its client does not wait for.
        pause(millis(600));
        let began = now();
        assert!(vehicle.connect(country.nodes[number % 3].mqtt), "move {number}");
        let connected = began.elapsed();
        vehicle.subscribe("denm/#", QoS::AtLeastOnce);
        took.push((connected, began.elapsed()));
    }
    let at = |part: usize, of: fn(&(Duration, Duration)) -> Duration| {
        let mut all: Vec<Duration> = took.iter().map(of).collect();
        all.sort_unstable();
        all[(all.len() * part / 100).min(all.len() - 1)]
    };
    println!(
        "{MOVES} moves, 180 ms between nodes: CONNECT p50 {:?}, p99 {:?}; with SUBSCRIBE p50 {:?}, p99 {:?}",
        at(50, |one| one.0),
        at(99, |one| one.0),
        at(50, |one| one.1),
        at(99, |one| one.1),
    );
    // To the old owner, and to the session's homes meanwhile; what a loaded machine adds is far less than
    // half of it.
    assert!(at(50, |one| one.0) < ONE_WAY * 3, "{took:?}");
    country.balances();
}

#[test]
#[ignore = "asserts a duration: make soak"]
fn a_roaming_token_spares_the_round_trip_to_the_homes() {
    let site = Site::new();
    let country = Country::new(&site, 5, []).started();
    let mut vehicle = Client::v5("vehicle");
    vehicle.connect(country.nodes[0].mqtt);
    let homes = country.nodes[0].get("/api/v1/sessions/vehicle")["homes"].to_string();
    let others: Vec<_> = country.nodes.iter().filter(|node| !homes.contains(&node.name)).collect();
    assert_eq!(others.len(), 2, "{homes}");
    country.relay.everywhere(Way { delay: ONE_WAY, ..Way::CLEAR });
    pause(millis(2_000));
    let [plain, with_token] = [false, true].map(|returns_token| {
        vehicle.returns_token = returns_token;
        let moves = others.iter().cycle().take(6).map(|node| {
            vehicle.disconnect();
            pause(millis(1_000));
            let began = now();
            assert!(vehicle.connect(node.mqtt));
            began.elapsed()
        });
        let mut took: Vec<Duration> = moves.collect();
        took.sort_unstable();
        took[took.len() / 2]
    });
    println!(
        "180 ms between nodes that are no homes: CONNECT p50 {plain:?}, by token {with_token:?}"
    );
    assert!(with_token * 4 < plain * 3);
    country.balances();
}
