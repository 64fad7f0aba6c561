//! QoS 2 messages come exactly once, however long nodes and links are silent.
//!
//! Only a fault that the run has injected excuses a repetition, and only of a message that it concerns:
//!
//! | the message | may repeat because |
//! |---|---|
//! | was promised less than `synced`, and the power fails | its node forgets having sent it |
//! | was sent to a node that died and was decommissioned, and then to another | nobody knows whether the first took it |
//! | is older than the death of a decommissioned node that had served its receiver | nobody knows whether that node delivered it |
//! | was exchanged with a node that nobody heard (`world/hidden.rs`) | the client's next node cannot know of that one |
//! | was under way when its publisher or receiver got Session Present 0 | the client has discarded its state |
//!
//! The world judges each Session Present 0 as it happens (`world/presence.rs`).

use verge_mqtt_proto::QoS;

use crate::family::Family;
use crate::oracle::{MessageNo, Receiver};
use crate::world::World;

pub(super) fn judge(world: &mut World, family: Family) {
    let mut wrong = Vec::new();
    for (name, receiver) in &world.oracle.receivers {
        for (number, count) in receiver.counts.iter().filter(|(_, count)| **count > 1) {
            let message = &world.oracle.messages[number.0];
            let qos = receiver
                .wants
                .iter()
                .filter(|(filter, _)| verge_mqtt_proto::matches(filter, &message.topic))
                .map(|(_, qos)| message.qos.min(*qos))
                .max();
            if qos == Some(QoS::ExactlyOnce) && !may_repeat(world, *number, name, receiver) {
                let how = if message.resent_from.is_some() { "resent" } else { "sent once" };
                wrong.push(format!("{name} got {} {count} times, {how}", number.0));
            }
        }
        if receiver.lost_sessions > 0 && !family.is_long_out_of_reach() {
            wrong.push(format!("{name} was told that its session is gone"));
        }
    }
    if family.is_fault_free() && world.served_without_owner() > 0 {
        wrong.push("a session was served without its owner, who was well".into());
    }
    for what in wrong {
        world.oracle.fail("exactly once", what);
    }
}

/// Whether an injected fault excuses that a receiver got a message twice.
pub(super) fn may_repeat(
    world: &World,
    number: MessageNo,
    name: &str,
    receiver: &Receiver,
) -> bool {
    let message = &world.oracle.messages[number.0];
    let went_with = |node: &usize| {
        world.given_up.contains_key(node) && message.sent_at <= world.nodes[*node].killed_at
    };
    let was_hidden = world.hidden_visits.iter().any(|visit| {
        let was_resent =
            visit.client == message.publisher && message.resent_from == Some(visit.node);
        was_resent && visit.time.contains(&message.sent_at)
            || visit.client == name && visit.received.contains(&number)
    });
    !world.power().keeps(&message.topic)
        || was_hidden
        || message.resent_from.iter().chain(&receiver.nodes).any(went_with)
        || message.resent_to_new_session
        || receiver.lost_session_at.is_some_and(|at| message.sent_at <= at)
}
