//! QoS 2 messages come exactly once, through crashes of nodes that come back with their disks and
//! through cuts that end before a CONNECT has waited for too long.
//!
//! Where a session was served without the word of its owner, they come at least once: what the
//! owner delivered a moment before may be in an older log too, whose copies of late messages nobody
//! in reach knows to be over. A node that was said not to come back, and does, sends again what was
//! taken from it just before it died (docs/operations.md). Who stays at its node is touched by neither. A
//! message may also come twice whose publisher sent it again to a node that could not ask the one it
//! sent it to at first, or to a session that was said to be new. And so may one that was promised
//! less than `synced`, where the power fails.

use verge_broker_core::copies::Copying;
use verge_mqtt_proto::QoS;

use crate::family::Family;
use crate::oracle::Receiver;
use crate::world::World;

pub(super) fn judge(world: &mut World, family: Family) {
    let unheard = world.served_without_owner() > 0;
    let forgotten = [Family::Forgotten, Family::SlowForgotten].contains(&family);
    let is_borne = (unheard || forgotten) && !family.is_fault_free();
    let (power, oracle) = (world.power(), &mut world.oracle);
    let mut doubled = Vec::new();
    // What fickle members leave to a group has been in their logs.
    let stays = |it: &Receiver| !it.roams && !Family::FICKLE.contains(&family);
    for (name, receiver) in oracle.receivers.iter().filter(|(_, it)| !is_borne || stays(it)) {
        for (number, count) in &receiver.counts {
            let message = &oracle.messages[number.0];
            let qos = receiver
                .wants
                .iter()
                .filter(|(filter, _)| verge_mqtt_proto::matches(filter, &message.topic))
                .map(|(_, qos)| message.qos.min(*qos))
                .max();
            let unsure = message.resent_to_new_session
                || (message.resent_elsewhere && (is_borne || family.copying() != Copying::Alone));
            // Beyond a border that is cut it was told that its session is new.
            let unsure = unsure || family == Family::RushAbroadHard && receiver.lost_sessions > 0;
            if *count > 1 && qos == Some(QoS::ExactlyOnce) && !unsure && power.keeps(&message.topic)
            {
                doubled.push(format!("{name} got {} {count} times", number.0));
            }
        }
        if unheard && family.is_fault_free() {
            doubled.push("a session was served without its owner, who was well".into());
        }
        // A node may be cut off from all who know of a session for longer than its client waits.
        if receiver.lost_sessions > 0 && !family.is_long_out_of_reach() {
            doubled.push(format!("{name} was told that its session is gone"));
        }
    }
    for what in doubled {
        oracle.fail("exactly once", what);
    }
}
