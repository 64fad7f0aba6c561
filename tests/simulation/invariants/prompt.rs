//! Where all is well, order is not kept by waiting for what never comes: a client that is there has a message
//! soon after it was acknowledged, and its publisher the acknowledgement soon after it was sent.

use crate::family::Family;
use crate::world::{MS, World};

/// Some dozen round trips, and less than half of what a handover waits.
const SOON: u64 = 800 * MS;

pub(super) fn judge(world: &mut World, family: Family) {
    if family != Family::Hasty {
        return;
    }
    let oracle = &mut world.oracle;
    let mut late = Vec::new();
    let mut note = |client: &str, what: &str, number: usize, from: u64, to: u64| {
        let came = oracle.receivers[client].moves.iter().rfind(|moved| **moved <= to);
        let took = to.saturating_sub(came.map_or(from, |came| from.max(*came)));
        if took > SOON {
            late.push(format!("{client} {what} {number} after {} ms", took / MS));
        }
    };
    for (number, message) in oracle.messages.iter().enumerate() {
        let acked_at = message.acked_at.unwrap_or_default();
        note(&message.publisher, "was acknowledged", number, message.sent_at, acked_at);
    }
    for (name, receiver) in &oracle.receivers {
        for (number, at) in receiver.deliveries.iter().zip(&receiver.delivered_at) {
            note(name, "got", number.0, oracle.messages[number.0].acked_at.unwrap_or(*at), *at);
        }
    }
    for what in late {
        oracle.fail("prompt", what);
    }
}
