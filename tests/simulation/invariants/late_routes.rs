//! A subscription counts from its SUBACK and the way of a link, however long other nodes take to hear of it:
//! what is acknowledged from then on is delivered, and nothing is made up for that is older.

use verge_mqtt_proto::matches;

use crate::oracle::MessageNo;
use crate::plan::SIGN;
use crate::world::{MS, World};

/// The longest way of a link that is well.
const WAY: u64 = 50 * MS;

pub(super) fn judge(world: &mut World) {
    let oracle = &mut world.oracle;
    let mut wrong = Vec::new();
    for (number, message) in oracle.messages.iter().enumerate() {
        let Some(acked_at) = message.acked_at else { continue };
        let all = oracle.receivers.iter().flat_map(|(name, receiver)| {
            let got = receiver.counts.contains_key(&MessageNo(number));
            let later = receiver.later.iter().filter(|(filter, _)| matches(filter, &message.topic));
            later.map(move |(_, asked)| (name, asked, got))
        });
        // What is on its way for one is delivered to all who want it when it arrives.
        // A retained message is also sent to those who subscribe later.
        let is_wanted = message.topic.starts_with(SIGN)
            || all.clone().any(|(_, asked, _)| asked.start <= acked_at + WAY);
        for (name, asked, got) in all {
            if !got && message.sent_at >= asked.end.saturating_add(WAY) {
                wrong.push(format!("{name} never got {number} on {}", message.topic));
            }
            if got && !is_wanted {
                wrong.push(format!("{name} got {number}, which nobody wanted in its time"));
            }
        }
    }
    for what in wrong {
        oracle.fail("late routes", what);
    }
}
