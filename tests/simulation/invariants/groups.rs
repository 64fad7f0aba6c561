//! A message for a group comes to one of its members, at whatever node it was published and the member
//! is: never to none, and at QoS 2 never to two. It does not wait for a node that is dead while another
//! member is connected.
//!
//! Where its publisher had to send it again to a session or node that did not know it, nodes take it
//! for two.

use verge_mqtt_proto::QoS;

use crate::family::Family;
use crate::oracle::{GROUP, MessageNo, Oracle};
use crate::world::{MS, SECOND, World};

/// How long a message may be under way to a member, once it is known to be for that one.
const UNDER_WAY: u64 = 3 * SECOND;

/// Until when links with a node that was killed are known to be gone, whoever is asked.
const NOTICED: u64 = SECOND;

/// Within which the mesh says of a node that it is dead, and what it had not got is taken back.
const BURIED: u64 = 20 * SECOND;

pub(super) fn judge(world: &mut World, family: Family) {
    if !family.has_group() {
        return;
    }
    let oracle = &world.oracle;
    let mut wrong = Vec::new();
    for (number, message) in oracle.messages.iter().enumerate() {
        if !message.topic.starts_with("job/") || message.acked_at.is_none() {
            continue;
        }
        let Some(count) = deliveries(oracle, number) else { return };
        let mut members =
            oracle.receivers.iter().filter(|(_, it)| it.counts.contains_key(&MessageNo(number)));
        let once = message.qos == QoS::ExactlyOnce
            && !members.any(|(name, it)| {
                super::exactly_once::may_repeat(world, MessageNo(number), name, it)
            });
        if count == 0 || (count > 1 && once) {
            wrong.push(format!("{number} came to the group {count} times"));
        }
    }
    for what in wrong {
        world.oracle.fail("groups", what);
    }
}

/// While a node is dead, other members have what was published since.
pub(super) fn judge_before_heal(world: &mut World, family: Family) {
    let is_member = |client: &&crate::client::Client| {
        client.up && client.wants.iter().any(|(filter, _)| filter.starts_with(GROUP))
    };
    let Some(died) = world.killed_at.filter(|_| family == Family::GroupsDead) else { return };
    if !world.clients.iter().any(|client| is_member(&client)) {
        return;
    }
    let mut waiting = Vec::new();
    for (number, message) in world.oracle.messages.iter().enumerate() {
        let Some(acked) = message.acked_at.filter(|_| message.topic.starts_with("job/")) else {
            continue;
        };
        // What had left for the node before it died may be there, or on its way to a member.
        let since = if message.qos == QoS::ExactlyOnce { died + NOTICED } else { died + 100 * MS };
        let until = if acked < died + NOTICED { died + BURIED } else { acked + UNDER_WAY };
        if acked > since && until < world.now && deliveries(&world.oracle, number) == Some(0) {
            waiting.push(format!("{number} waits for a dead node"));
        }
    }
    for what in waiting {
        world.oracle.fail("groups", what);
    }
}

/// How often a message came to members of the group; `None`: there are none.
fn deliveries(oracle: &Oracle, number: usize) -> Option<u32> {
    let members = oracle
        .receivers
        .values()
        .filter(|receiver| receiver.wants.iter().any(|(filter, _)| filter.starts_with(GROUP)));
    let counts = members.map(|member| member.counts.get(&MessageNo(number)).copied().unwrap_or(0));
    counts.reduce(|all, count| all + count)
}
