//! Sessions that move on purpose: nodes that are emptied while traffic flows, and vehicles that are sent
//! to the node they are nearest to.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use verge_mqtt_proto::{QoS, ReasonCode};

use crate::background::beside;
use crate::book::{Received, Sent};
use crate::client::{Client, NoConnection};
use crate::node::{Node, linked, routed};
use crate::site::Site;
use crate::time::{SOON, eventually, millis, now, pause, until};

/// Messages that the operator has under way at once.
const WINDOW: usize = 16;

/// Publishes numbers until it is told to finish, then waits until all are acknowledged.
fn operate(at: SocketAddr, topic: &str, finish: &AtomicBool) -> Sent {
    let mut operator = Client::v5("operator");
    operator.connect(at);
    let mut last = 0;
    while !finish.load(Ordering::Acquire) {
        if operator.unacknowledged() < WINDOW {
            last += 1;
            operator.publish(topic, &last.to_string(), QoS::ExactlyOnce);
        }
        operator.work(millis(5));
    }
    operator.settle();
    Sent::from([(topic.to_owned(), last)])
}

/// A vehicle of a fleet, and what it got.
struct Vehicle {
    client: Client,
    got: Received,
}

impl Vehicle {
    fn new(client: Client, at: &Node) -> Self {
        let mut client = client;
        client.connect(at.mqtt);
        client.subscribe("fleet", QoS::ExactlyOnce);
        Self { client, got: Received::default() }
    }

    /// Receives, and goes where its node sends it; `else_to` if it was not told where.
    fn drive(&mut self, else_to: SocketAddr) {
        self.client.work(millis(2));
        while let Some(message) = self.client.take() {
            self.got.add(&message);
        }
        if !self.client.is_connected() {
            let to = self.client.sent_to.take().unwrap_or(else_to);
            // It may be sent on, or have to come again: then it does.
            let _ = self.client.try_connect(to);
        }
    }
}

#[test]
#[ignore = "slow: make soak"]
fn a_node_that_is_emptied_while_traffic_flows_loses_nothing_and_serves_again() {
    let site = Site::new();
    let region = site.mesh_node("region", "regional", &[]).started();
    let a = site.mesh_node("a", "rsu", &[&region]).started();
    let b = site.mesh_node("b", "rsu", &[&region]).started();
    linked(&[&region, &a, &b]);
    let mut fleet: Vec<Vehicle> = (0..6)
        .map(|number| {
            let name = format!("v{number}");
            let client = if number < 4 { Client::v5(&name) } else { Client::v4(&name) };
            Vehicle::new(client, &a)
        })
        .collect();
    let mut parked = Vehicle::new(Client::v5("parked"), &a);
    parked.client.disconnect();
    routed(&region, "fleet", &a);

    let operator = |finish: &AtomicBool| operate(region.mqtt, "fleet", finish);
    let sent = beside(operator, || {
        thread::scope(|scope| {
            let end = now() + millis(300);
            while now() < end {
                fleet.iter_mut().for_each(|vehicle| vehicle.drive(a.mqtt));
            }
            let drain = scope.spawn(|| a.ctl(["drain", "--stay"]));
            while !drain.is_finished() {
                fleet.iter_mut().for_each(|vehicle| vehicle.drive(b.mqtt));
            }
            let said = drain.join().expect("it ends when the node is empty");
            assert!(said.ends_with("the node is empty\n"), "{said}");
        });
    });
    assert!(a.list("sessions").is_empty() && a.list("clients").is_empty());
    assert!(
        b.ctl(["nodes"]).lines().any(|line| line.starts_with('a') && line.contains("draining"))
    );
    assert!(parked.client.connect(b.mqtt), "its session went without it");
    let deadline = now() + SOON;
    for vehicle in fleet.iter_mut().chain([&mut parked]) {
        while !vehicle.got.has_all(&sent) && now() < deadline {
            vehicle.drive(b.mqtt);
        }
        vehicle.got.against(&sent).without_order().is_none(vehicle.client.id());
    }

    // Who comes now is sent on, until that is taken back.
    let mut late = Client::v5("late");
    let refused = late.try_connect(a.mqtt);
    assert_eq!(refused, Err(NoConnection::Refused(ReasonCode::UseAnotherServer)));
    assert!([region.mqtt, b.mqtt].map(Some).contains(&late.sent_to));
    assert_eq!(a.ctl(["drain", "--undo"]), "the node takes clients\n");
    until("it does", || late.try_connect(a.mqtt).is_ok());
    for node in [&region, &a, &b] {
        node.balances();
    }
}

#[test]
fn a_node_that_is_told_to_end_gives_its_sessions_away_first() {
    let site = Site::new();
    let mut a = site.mesh_node("a", "rsu", &[]).started();
    let b = site.mesh_node("b", "rsu", &[&a]).started();
    linked(&[&a, &b]);
    let mut steered = Client::v5("v");
    steered.asks = &[("verge-steer", "1")];
    let mut vehicle = Vehicle::new(steered, &a);
    let mut operator = Client::v5("operator");
    operator.connect(b.mqtt);
    routed(&b, "fleet", &a);
    assert!(a.terminate().success());
    until("the vehicle is told where to go", || {
        vehicle.client.work(millis(20));
        !vehicle.client.is_connected()
    });
    assert_eq!(vehicle.client.farewell, Some(ReasonCode::UseAnotherServer));
    assert_eq!(vehicle.client.sent_to, Some(b.mqtt));
    operator.publish("fleet", "1", QoS::ExactlyOnce);
    operator.settle();
    assert!(vehicle.client.connect(b.mqtt), "its session is there, and its old node is not");
    assert_eq!(vehicle.client.next().text(), "1");
}

#[test]
fn a_vehicle_is_sent_to_the_nearest_node_and_its_session_is_there() {
    let site = Site::new();
    let node = |name: &str, position: &str, others: &[&Node]| {
        let mut node = site.mesh_node(name, "rsu", others);
        node.args(["--position", position]);
        node.with(["steering.enabled=true", "steering.dwell=200ms"]).started()
    };
    let a = node("a", "48.0,11.0", &[]);
    let b = node("b", "48.0,11.1", &[&a]);
    linked(&[&a, &b]);
    let mut vehicle = Client::v5("v");
    vehicle.asks = &[("verge-steer", "1")];
    vehicle.connect(a.mqtt);
    vehicle.subscribe("road", QoS::AtLeastOnce);
    let nearest = a.get("/api/v1/nearest?lat=48&lon=11.09");
    assert_eq!(nearest[0]["node_id"], "b", "{nearest}");
    assert_eq!(nearest[0]["listeners"][0], format!("tcp://{}", b.mqtt), "{nearest}");

    vehicle.properties = &[("verge-position", "48.0,11.09")];
    until("it is sent on", || {
        vehicle.publish("here", "", QoS::AtMostOnce);
        vehicle.work(millis(50));
        !vehicle.is_connected()
    });
    assert_eq!(vehicle.sent_to, Some(b.mqtt));
    assert_eq!(vehicle.farewell, Some(ReasonCode::UseAnotherServer));
    pause(millis(100));
    assert!(vehicle.connect(b.mqtt));
    assert_eq!(a.metric("verge_steering_sent_clients_total", ""), 1);
    assert_eq!(a.metric("verge_handover_offers_total", "state=\"taken\""), 1);
    let mut operator = Client::v5("operator");
    operator.connect(a.mqtt);
    routed(&a, "road", &b);
    operator.publish("road", "closed", QoS::AtLeastOnce);
    assert_eq!(vehicle.next().text(), "closed");
}

#[test]
fn a_node_that_is_forgotten_is_so_everywhere_and_what_it_held_comes_if_it_comes_back() {
    let site = Site::new();
    let a = site.mesh_node("a", "rsu", &[]).started();
    let b = site.mesh_node("b", "rsu", &[&a]).started();
    let mut c = site.mesh_node("c", "rsu", &[&a]).started();
    linked(&[&a, &b, &c]);
    let mut vehicle = Vehicle::new(Client::v5("v"), &c);
    vehicle.client.disconnect();
    let mut operator = Client::v5("operator");
    operator.connect(c.mqtt);
    operator.publish("fleet", "1", QoS::ExactlyOnce);
    operator.settle();
    let names = |node: &Node| -> Vec<String> {
        let members = node.list("members");
        members.iter().map(|member| member["node_id"].as_str().unwrap_or("").to_owned()).collect()
    };
    let refused = a.ctl_refuses(["forget-node", "c"]);
    assert!(refused.contains("node 'c' is alive"), "{refused}");
    c.kill();
    let state =
        || a.list("members").iter().any(|one| one["node_id"] == "c" && one["state"] == "down");
    until("it is seen down", state);
    a.ctl(["forget-node", "c", "--force"]);
    for node in [&a, &b] {
        until("it is forgotten", || !names(node).contains(&"c".to_owned()));
    }
    assert!(vehicle.client.connect(b.mqtt), "it is served from what its homes know, at once");
    assert!(b.metric("verge_handover_forgotten_logs_total", "") >= 1);

    c.start();
    linked(&[&a, &b, &c]);
    let late = eventually("what it held comes late", || {
        vehicle.client.work(millis(50));
        vehicle.client.take()
    });
    assert_eq!(late.text(), "1");
}

#[test]
#[ignore = "slow: make soak"]
fn a_node_that_stays_away_is_forgotten_without_an_operator_and_what_waited_for_it_is_counted() {
    let site = Site::new();
    let a = site.mesh_node("a", "rsu", &[]).with(["mesh.forget_after=1s"]).started();
    let b = site.mesh_node("b", "rsu", &[&a]).started();
    let mut c = site.mesh_node("c", "rsu", &[&a]).started();
    linked(&[&a, &b, &c]);
    let _vehicle = Vehicle::new(Client::v5("v"), &c);
    routed(&b, "fleet", &c);
    c.kill();
    let mut operator = Client::v5("operator");
    operator.connect(b.mqtt);
    operator.publish("fleet", "1", QoS::AtLeastOnce);
    operator.settle();
    // Nodes look every half minute; the first look begins their time.
    pause(millis(55_000));
    until("it is given up", || b.metric("verge_forward_forgotten_messages_total", "") == 1);
    assert!(a.log().contains("longer than mesh.forget_after"));
    for node in [&a, &b] {
        until("it is forgotten", || node.list("members").iter().all(|one| one["node_id"] != "c"));
        node.balances();
    }
}
