//! What one publisher sends to one topic at one QoS comes in order: between clients that stay where
//! they are whatever happens, and between all, however they move, as long as no node or link fails and no
//! way stands still for longer than a handover waits.

use std::collections::BTreeMap;

use crate::family::Family;
use crate::world::World;

pub(super) fn judge(world: &mut World, family: Family) {
    if Family::FICKLE.contains(&family) {
        // `sessions` judges its vehicles, and its worker gets late what they leave.
        return;
    }
    let is_in_order = family.is_in_order();
    let oracle = &mut world.oracle;
    let mut swapped = Vec::new();
    for (name, receiver) in &oracle.receivers {
        let mut last: BTreeMap<_, usize> = BTreeMap::new();
        for number in &receiver.deliveries {
            let message = &oracle.messages[number.0];
            let both_stay = !receiver.roams && !oracle.receivers[&message.publisher].roams;
            if !both_stay && !is_in_order {
                continue;
            }
            let line = (&message.publisher, &message.topic, message.qos);
            if let Some(before) = last.insert(line, number.0)
                && before > number.0
            {
                swapped.push(format!("{name} got {} after {before}", number.0));
            }
        }
    }
    for what in swapped {
        oracle.fail("order", what);
    }
}
