//! What an operator sees of a link that does not keep up.

use std::net::Ipv4Addr;

use verge_mqtt_proto::QoS;

use super::relay::{Relay, Way};
use crate::client::Client;
use crate::node::{Node, linked};
use crate::site::Site;
use crate::time::{Duration, millis, now, pause, until};

#[test]
fn a_backlog_that_keeps_growing_raises_an_alarm_and_one_that_shrinks_has_an_end() {
    let site = Site::new();
    // A leaf moves only a few hundred messages at a time to the log of its server.
    let leaves = |(name, role)| site.default_mesh_node(name, role, &[]);
    let mut nodes = [("desk", "regional"), ("unit", "rsu")].map(leaves);
    let addresses = nodes.iter().map(Node::mesh_addr).collect();
    let relay = Relay::new(addresses, &[Ipv4Addr::LOCALHOST.into(); 2], 1);
    nodes[1].args(["--join", &relay.front(0).to_string()]);
    for (index, node) in nodes.iter_mut().enumerate() {
        node.args(["--set", &format!("mesh.advertise={}", relay.front(index))]);
        node.start();
    }
    let [far, near] = &nodes;
    let mut all = Client::v5("all");
    all.connect(far.mqtt);
    all.subscribe("log/#", QoS::AtLeastOnce);
    linked(&[far, near]);
    relay.between(0, 1, Way { bits_per_second: 200_000, ..Way::CLEAR });
    let mut reporter = Client::v5("reporter");
    reporter.connect(near.mqtt);
    let (began, mut sent) = (now(), 0);
    let alarms = || near.get("/api/v1/status")["alarms"].to_string();
    while !alarms().contains("keeps growing") {
        assert!(began.elapsed() < Duration::from_secs(150), "{}", alarms());
        // Random text, which no compression shortens much.
        for _ in 0..100 {
            let payload = String::from_iter((0..1_000).map(|_| rand::random_range('!'..='~')));
            reporter.publish("log/1", &payload, QoS::AtLeastOnce);
        }
        reporter.settle();
        sent += 100;
        pause(millis(500));
    }
    let status = far.ctl(["status"]);
    assert!(status.contains("messages for desk: growing"), "{status}");

    relay.between(0, 1, Way { bits_per_second: 2_000_000, ..Way::CLEAR });
    until("its end is in sight", || near.ctl(["status"]).contains("through in about"));
    let backlog = near.get("/api/v1/status")["link_backlogs"][0].clone();
    assert!((100..sent).contains(&backlog["messages"].as_u64().unwrap()), "{backlog}");
    relay.between(0, 1, Way::CLEAR);
    until("it is through", || !near.ctl(["status"]).contains("messages for"));
    until("the alarm ends", || !alarms().contains("keeps growing"));
}
