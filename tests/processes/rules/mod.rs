//! SQL rules at real nodes, and their way to other systems.

mod actions;
mod apache_kafka;
mod bench;
mod bridges;
mod constraints;
mod contract;
mod delta;
mod erase;
pub(crate) mod failover;
pub(crate) mod kafka;
mod kafka_edges;
mod management;
mod mongodb;
mod order;
mod recovery;
mod sinks;
mod statements;

use serde_json::Value;
use verge_mqtt_proto::QoS;

use crate::client::Client;
use crate::node::Node;
use crate::site::Site;

/// The same node, with a configuration file.
pub(crate) fn configured(site: &Site, mut node: Node, toml: &str) -> Node {
    let file = site.configure(&node.name, toml);
    node.args(["--config", &file]);
    node
}

/// One entry of `[[rules]]`.
pub(crate) fn rule(id: &str, sql: &str, actions: &str) -> String {
    format!("[[rules]]\nid = '{id}'\nsql = '''{sql} '''\nactions = [{actions}]\n")
}

/// An action that publishes the row as JSON.
fn republish(topic: &str) -> String {
    format!("{{ type = 'republish', topic = '{topic}', payload = '${{.}}', qos = 1 }}")
}

pub(crate) fn connected(node: &Node, id: &str) -> Client {
    let mut client = Client::v5(id);
    client.connect(node.mqtt);
    client
}

pub(crate) fn subscriber(node: &Node, id: &str, filter: &str) -> Client {
    let mut client = connected(node, id);
    client.subscribe(filter, QoS::AtLeastOnce);
    client
}

/// Publishes at QoS 1, and waits for the acknowledgement.
pub(crate) fn send(client: &mut Client, topic: &str, payload: &Value) {
    client.publish(topic, &payload.to_string(), QoS::AtLeastOnce);
    client.settle();
}

pub(crate) fn next_row(client: &mut Client) -> Value {
    serde_json::from_slice(&client.next().payload).unwrap()
}
