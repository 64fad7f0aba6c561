//! The Will of a client whose node dies comes once, if the client does not come back soon; it does
//! not come a second time when the node is back, or when nodes that could not talk can again.

use crate::family::Family;
use crate::world::{SECOND, World};

/// For so long a client was connected: those that keep its Will know it.
const TOLD: u64 = 2 * SECOND;

/// A client that is away for so long is gone: it takes some seconds to find a node dead, then the
/// Will's delay, a grace and an answer.
const GONE: u64 = 30 * SECOND;

pub(super) fn judge(world: &mut World, family: Family) {
    if !family.has_wills() {
        return;
    }
    let mut wrong = Vec::new();
    let oracle = &world.oracle;
    for (heir, got) in &oracle.receivers {
        for (number, count) in got.counts.iter().filter(|(_, count)| **count > 1) {
            let topic = &oracle.messages[number.0].topic;
            if topic.starts_with("wills/") {
                wrong.push(format!("{heir} got the Will {} {count} times", number.0));
            }
        }
    }
    let heirs = ["operator", "app-0"].into_iter().filter(|_| family == Family::Wills);
    for got in heirs.map(|heir| &oracle.receivers[heir].counts) {
        for death in &oracle.deaths {
            let moves = &oracle.receivers[&death.client].moves;
            let back = moves.iter().find(|moved| **moved > death.at).copied().unwrap_or(u64::MAX);
            let gone = back - death.at > GONE && death.at - death.since > TOLD;
            if gone && !got.contains_key(&death.will) {
                wrong.push(format!("the Will {} of {} never came", death.will.0, death.client));
            }
            if back - death.at < 5 * SECOND && got.contains_key(&death.will) {
                wrong
                    .push(format!("{} was back, and its Will {} came", death.client, death.will.0));
            }
        }
    }
    for what in wrong {
        world.oracle.fail("wills", what);
    }
}
