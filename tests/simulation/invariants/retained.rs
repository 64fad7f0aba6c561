//! The last retained message that a client published to its topic stands at every node, wherever it was
//! when it did, and whatever came to which node first.
//!
//! A client that lost its connection sends again what nobody acknowledged. Of a QoS 1 message and a QoS 2
//! message after it that had both come, only the first is taken a second time, and so is the last one
//! for any broker. Then it must be so for all nodes.

use std::collections::BTreeMap;

use verge_mqtt_proto::QoS;

use crate::oracle::MessageNo;
use crate::plan::SIGN;
use crate::world::World;
use crate::world::node::Node;

pub(super) fn unsettled(world: &mut World) -> Option<String> {
    // Each topic has one publisher, whose messages are numbered in their order.
    let mut last = BTreeMap::new();
    for (number, message) in world.oracle.messages.iter().enumerate() {
        if message.topic.starts_with(SIGN) && message.acked_at.is_some() {
            last.insert(message.topic.as_str(), MessageNo(number));
        }
    }
    let is_again = |number: MessageNo| {
        let message = &world.oracle.messages[number.0];
        message.resent && message.qos == QoS::AtLeastOnce
    };
    let found = |topic: &str| -> Vec<_> {
        let up = world
            .nodes
            .iter()
            .filter(|node| must_hold(node, topic))
            .filter_map(|node| Some((&node.id, node.process.as_ref()?)));
        up.map(|(id, process)| {
            let message = process.shared.retained.get(topic).and_then(|value| value.message);
            (id, message.map(|message| MessageNo::of_payload(&message.payload)))
        })
        .collect()
    };
    for (topic, due) in last {
        let found = found(topic);
        let again = found.first().and_then(|(_, stands)| *stands);
        let due = world.oracle.value(again.filter(|number| is_again(*number)).unwrap_or(due));
        if let Some((id, stands)) = found.into_iter().find(|(_, stands)| *stands != due) {
            return Some(format!("{id} has {stands:?} retained on {topic}, not {due:?}"));
        }
    }
    None
}

/// A leaf need not hold a copy that it has not asked for. A message that it does hold must be the right one.
fn must_hold(node: &Node, topic: &str) -> bool {
    let Some(process) = node.process.as_ref().filter(|_| node.is_leaf()) else { return true };
    process.hub.core().own_routes().any(|route| verge_mqtt_proto::matches(route, topic))
        || process.shared.retained.get(topic).is_some_and(|value| value.message.is_some())
}
