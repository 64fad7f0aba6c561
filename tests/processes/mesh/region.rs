//! A region of many real nodes on loopback: its idle traffic, and that only a stalled node is marked down.
//!
//! It needs the machine to itself. `VERGE_REGION_NODES` sets the size: 6 in `make test`, 40 in
//! `make soak`, 200 in `make mesh-scale`.

use verge_mqtt_proto::QoS;

use crate::client::Client;
use crate::node::Node;
use crate::site::Site;
use crate::time::{Duration, millis, now, pause, until};

/// What a node may send in a second while nothing happens, with the headers of UDP and IP, in a region of any
/// size. With a keep-alive every three seconds on each link that would be 1,900 at 40 nodes, and 9,000 at 200.
const IDLE_BYTES_MAX: u64 = 1_400;

/// Longer than a node waits for an answer, and for a suspect.
const STANDSTILL: Duration = Duration::from_secs(15);

#[test]
#[ignore = "needs the machine to itself: make soak"]
fn many_nodes_say_little_and_give_up_only_who_is_gone() {
    let count: u64 =
        std::env::var("VERGE_REGION_NODES").map_or(40, |n| n.parse().expect("a number"));
    let site = Site::new();
    let nodes = region(&site, count);
    // Until the news of the last to come is told.
    pause(millis(5_000 + count * 50));

    let sent = || nodes.iter().map(|node| (node.metric("verge_link_sent_bytes_total", ""), now()));
    let before: Vec<_> = sent().collect();
    // Each link is kept alive within a fifth of a second for each node.
    pause(millis(count * 300));
    let rates = sent().zip(before).map(|((sent, at), (before, then))| {
        sent.saturating_sub(before) as f64 / (at - then).as_secs_f64()
    });
    let idle = (rates.sum::<f64>() / count as f64) as u64;
    let resident = nodes[nodes.len() - 1].resident_bytes_peak() >> 20;
    println!("{count} nodes: {idle} B/s a node while idle, {resident} MiB at most at the last");
    assert!((200..IDLE_BYTES_MAX).contains(&idle), "{idle}");

    let (last, others) = nodes.split_last().expect("there are nodes");
    let mut vehicle = Client::v5("vehicle");
    vehicle.connect(last.mqtt);
    vehicle.subscribe("commands", QoS::ExactlyOnce);
    last.signal("STOP");
    let stopped = now();
    for node in others {
        until("it is found down", || node.metric("verge_mesh_member_up", &last.name) == 0);
    }
    println!("one that stands still is down for all within {:.1?}", stopped.elapsed());
    let mut operator = Client::v5("operator");
    operator.connect(others[1].mqtt);
    operator.publish("commands", "slow down", QoS::ExactlyOnce);
    operator.settle();
    pause(STANDSTILL.saturating_sub(stopped.elapsed()));
    last.signal("CONT");
    let woken = now();
    assert_eq!(vehicle.next().text(), "slow down");
    until("it is linked again", || last.metric("verge_link_up", "") == 2 * (count - 1));
    println!("it has all its links again after {:.1?}", woken.elapsed());
    for node in others {
        let log = node.log();
        let downs = log.lines().filter(|line| line.contains("member down"));
        let wrongly: Vec<_> = downs.filter(|line| !line.contains(&last.name)).collect();
        assert!(wrongly.is_empty(), "{}: {wrongly:?}", node.name);
    }
}

/// One node after the other: they share the processors that each would have for itself.
fn region(site: &Site, count: u64) -> Vec<Node> {
    let mut nodes = vec![site.mesh_node("region", "regional", &[]).started()];
    for number in 1..count {
        let node = site.mesh_node(&format!("rsu-{number:03}"), "rsu", &[&nodes[0]]);
        let node = node.with(["node.shards=1"]).started();
        until("it is linked", || {
            pause(millis(number * 2));
            node.metric("verge_link_ups_total", "") >= 2 * number
        });
        nodes.push(node);
    }
    for node in &nodes {
        until("all are linked", || node.metric("verge_link_up", "") == 2 * (count - 1));
    }
    nodes
}
