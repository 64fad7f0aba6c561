//! While only one member of a group is connected, it gets every message, wherever that is published.
//! This is judged before the other members return.

use super::NOT_EXERCISED;
use crate::client::Client;
use crate::family::Family;
use crate::oracle::{GROUP, MessageNo};
use crate::world::{MS, World};

pub(super) fn judge_before_heal(world: &mut World, family: Family) {
    if family != Family::GroupsOffline {
        return;
    }
    let is_member = |it: &&Client| it.wants.iter().any(|(filter, _)| filter.starts_with(GROUP));
    let (connected, offline): (Vec<&Client>, Vec<&Client>) =
        world.clients.iter().filter(is_member).partition(|client| client.up);
    let offline: Vec<usize> = offline.iter().map(|client| client.node).collect();
    let [member] = connected[..] else {
        let what = format!("{} members are connected, not one", connected.len());
        return world.oracle.fail(NOT_EXERCISED, what);
    };
    let (name, node) = (&member.name, member.node);
    let oracle = &world.oracle;
    let mut wrong = Vec::new();
    for (number, message) in oracle.messages.iter().enumerate() {
        if !oracle.receivers[name].counts.contains_key(&MessageNo(number)) {
            wrong.push(format!(
                "{name} at node {node} never got {number}, sent at {} ms and acknowledged by node \
                 {:?}; members are offline at nodes {offline:?}",
                message.sent_at / MS,
                message.acked_by,
            ));
        }
    }
    let mut publishers = oracle.messages.iter().filter_map(|message| message.acked_by);
    let is_exercised = publishers.any(|at| at != node && offline.contains(&at));
    for what in wrong {
        world.oracle.fail("offline members", what);
    }
    if !is_exercised {
        let what = "nothing was published at a node whose members are all offline";
        world.oracle.fail(NOT_EXERCISED, what.into());
    }
}
