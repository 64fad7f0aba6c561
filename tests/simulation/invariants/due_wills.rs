//! Every watcher gets a Will once if all nodes die together and its client does not return, whether or
//! not the session outlives its connection.
//!
//! Where nodes publish the Will at a takeover [MQTT-3.1.2-8], every watcher gets it once, after the
//! takeover and before the client's next message.
//!
//! Both are judged before the run heals, which brings clients back. `wills` then sees that none comes again.

use super::NOT_EXERCISED;
use crate::family::Family;
use crate::one_broker::WILLS;
use crate::oracle::{Death, MessageNo, Oracle, Receiver, Takeover};
use crate::world::{MS, World};

pub(super) fn judge_before_heal(world: &mut World, family: Family) {
    if family == Family::WillsOutage {
        judge_outage(world);
    }
    if family == Family::WillsTakenOver {
        judge_takeovers(world);
    }
}

fn judge_outage(world: &mut World) {
    let lives: Vec<u64> = world.nodes.iter().map(|node| node.life).collect();
    let vehicles = || world.clients.iter().filter(|client| client.has_wills);
    let (count, back) = (vehicles().count(), vehicles().filter(|client| client.online).count());
    let oracle = &world.oracle;
    let deaths = oracle.deaths.len();
    if lives.contains(&0) || deaths == 0 || deaths != count || back > 0 {
        let what = format!(
            "nodes died {lives:?} times; {deaths} of {count} vehicles were connected, {back} returned"
        );
        return world.oracle.fail(NOT_EXERCISED, what);
    }
    let mut wrong = Vec::new();
    for (name, watcher) in watchers(oracle) {
        for Death { client, will, at, .. } in &oracle.deaths {
            let times = times(watcher, *will);
            if times != 1 {
                wrong.push(format!(
                    "{name} got the Will {} of {client} {times} times by {} ms; all nodes died at {} ms",
                    will.0,
                    world.now / MS,
                    at / MS,
                ));
            }
        }
    }
    for what in wrong {
        world.oracle.fail("wills after an outage", what);
    }
}

fn judge_takeovers(world: &mut World) {
    let oracle = &world.oracle;
    let mut wrong = Vec::new();
    for &Takeover { will, next, from, to, at } in &oracle.takeovers {
        for (name, watcher) in watchers(oracle) {
            let (first, second) = (place(watcher, will), place(watcher, next));
            let in_order = first
                .zip(second)
                .is_some_and(|(first, second)| at <= watcher.delivered_at[first] && first < second);
            let times = times(watcher, will);
            if times != 1 || !in_order {
                let when =
                    |place: Option<usize>| place.map(|it| (it, watcher.delivered_at[it] / MS));
                wrong.push(format!(
                    "{} went from node {from} to {to} at {} ms; {name} got its Will {} {times} times, \
                     as (place, ms) {:?}, and its next message {} as {:?}",
                    oracle.messages[will.0].publisher,
                    at / MS,
                    will.0,
                    when(first),
                    next.0,
                    when(second),
                ));
            }
        }
    }
    let is_taken_over =
        |name: &str| oracle.takeovers.iter().any(|it| oracle.messages[it.will.0].publisher == name);
    let idle = world.clients.iter().find(|it| it.has_wills && !is_taken_over(&it.name));
    let idle = idle.map(|client| format!("{} took no open connection over", client.name));
    for what in wrong {
        world.oracle.fail("wills at a takeover", what);
    }
    if let Some(what) = idle {
        world.oracle.fail(NOT_EXERCISED, what);
    }
}

fn watchers(oracle: &Oracle) -> impl Iterator<Item = (&String, &Receiver)> {
    oracle.receivers.iter().filter(|(_, it)| it.wants.iter().any(|(filter, _)| filter == WILLS))
}

/// How often a watcher got a message.
fn times(watcher: &Receiver, message: MessageNo) -> u32 {
    watcher.counts.get(&message).copied().unwrap_or(0)
}

/// Where a message is among all that a watcher got.
fn place(watcher: &Receiver, message: MessageNo) -> Option<usize> {
    watcher.deliveries.iter().position(|got| *got == message)
}
