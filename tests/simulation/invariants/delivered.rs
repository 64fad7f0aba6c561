//! No acknowledged message of QoS 1 or 2 is lost to a session that was subscribed, as far as every
//! node knew, before it was given to its publisher. What was given up with a node that an operator said
//! would not come back is counted, and no more is lost than that; nor is what that node took from its
//! publisher counted, which it may have told nobody (docs/operate/nodes.md).
//!
//! Where the power fails, this holds for what was promised `synced`, and for all that is sent afterwards.

use std::collections::BTreeSet;

use verge_mqtt_proto::matches;

use crate::family::Family;
use crate::oracle::{GROUP, MessageNo};
use crate::world::{ROUTES_HEARD, World};

pub(super) fn judge(world: &mut World, family: Family) {
    // Where sessions have second copies, their clients were served before a node was given up.
    let forgotten = if family.loses_a_node() { 0 } else { world.forgotten() };
    let (power, started_at) = (world.power(), world.started_at);
    let oracle = &mut world.oracle;
    let (mut lost, mut distinct) = (Vec::new(), BTreeSet::new());
    for (name, receiver) in &oracle.receivers {
        if receiver.since.is_none() {
            continue;
        }
        for (number, message) in oracle.messages.iter().enumerate() {
            // One member of a group has each message: `groups` sees to that.
            let mut own = receiver.wants.iter().filter(|(filter, _)| !filter.starts_with(GROUP));
            // And `late_routes` to what was subscribed to later.
            let wanted = own.any(|(filter, _)| {
                matches(filter, &message.topic) && !receiver.later.contains_key(filter)
            });
            let given_up = |node| !family.loses_a_node() && world.given_up.contains_key(&node);
            let acked = message.acked_at.is_some() && !message.acked_by.is_some_and(given_up);
            let acked = acked
                && (power.keeps(&message.topic) || message.sent_at > started_at + ROUTES_HEARD);
            // Nobody knew any more what the clients of a node want that was given up.
            let unknown = receiver.given_up.and_then(|node| world.given_up.get(&node));
            let unknown = unknown.zip(message.acked_at).is_some_and(|(when, at)| {
                let known = receiver.taken_up_at.map(|taken_up| taken_up + ROUTES_HEARD);
                when.contains(&at) && known.is_none_or(|known| at < known)
            });
            if wanted && acked && !unknown && !receiver.counts.contains_key(&MessageNo(number)) {
                distinct.insert(number);
                lost.push(format!("{name} never got {number} on {}", message.topic));
            }
        }
    }
    if distinct.len() as u64 <= forgotten {
        return;
    }
    for what in lost {
        oracle.fail("delivered", what);
    }
}
