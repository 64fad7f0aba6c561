//! A subscriber of a retained topic ends with the value that its node keeps. One that stays at its node
//! gets an older value after a newer one only as a publication that it has not had, and gets a value again
//! only after that, or in a race with its SUBSCRIBE. `late_routes` checks that it misses none.
//!
//! Each topic has one publisher, so the numbers of its messages are in the order of their age.

use std::collections::BTreeSet;

use verge_mqtt_proto::matches;

use super::NOT_EXERCISED;
use crate::family::Family;
use crate::oracle::{Message, MessageNo, Oracle, Reading};
use crate::plan::SIGN;
use crate::world::{MS, World};

/// A change that is sent so close to a SUBSCRIBE races with it.
const RACE: u64 = 30 * MS;

pub(super) fn unsettled(world: &World) -> Option<String> {
    let oracle = &world.oracle;
    let topics = oracle.messages.iter().map(|message| message.topic.as_str());
    let topics: BTreeSet<&str> = topics.filter(|topic| topic.starts_with(SIGN)).collect();
    for client in &world.clients {
        let (name, node) = (&client.name, &world.nodes[client.node]);
        let Some(process) = &node.process else { continue };
        for topic in topics.iter().copied() {
            if !client.wants.iter().any(|(filter, _)| matches(filter, topic)) {
                continue;
            }
            let kept = process.shared.retained.get(topic).and_then(|value| value.message);
            let kept = kept.map(|message| MessageNo::of_payload(&message.payload));
            let got = oracle.receivers[name].readings.get(topic).map_or(&[][..], Vec::as_slice);
            let last = got.last().and_then(|reading| reading.value);
            if last != kept {
                let (id, seen) = (&node.id, history(oracle, name, topic, got));
                return Some(format!(
                    "{name} has {last:?} on {topic}, {id} keeps {kept:?}; {seen}"
                ));
            }
        }
    }
    None
}

pub(super) fn judge(world: &mut World, family: Family) {
    if !Family::OF_READERS.contains(&family) {
        return;
    }
    let oracle = &world.oracle;
    let mut wrong = Vec::new();
    for (name, receiver) in oracle.receivers.iter().filter(|(_, receiver)| !receiver.roams) {
        for (topic, got) in &receiver.readings {
            if let Some(Reading { value, at }) = first_needless(oracle, topic, got) {
                let (at, seen) = (at / MS, history(oracle, name, topic, got));
                wrong.push(format!(
                    "{name} got {value:?} on {topic} at {at} ms, without cause; {seen}"
                ));
            }
        }
    }
    for what in wrong {
        world.oracle.fail("retained order", what);
    }
    if let Some(what) = missing(world, family) {
        world.oracle.fail(NOT_EXERCISED, what.into());
    }
}

/// The first repetition that is not of the newest value, or that no older value made necessary. Removals
/// all look alike, so each is taken for the earliest one that it can be.
fn first_needless(oracle: &Oracle, topic: &str, got: &[Reading]) -> Option<Reading> {
    let (mut newest, mut had) = (0, BTreeSet::new());
    // The SUBSCRIBE and a publication may both send one value.
    let mut repeats_left = 1_u32;
    for reading in got {
        let can_be = |number: &usize| {
            let message = &oracle.messages[*number];
            let was_sent = message.topic == topic && message.sent && message.sent_at <= reading.at;
            was_sent && oracle.value(MessageNo(*number)) == reading.value
        };
        let mut candidates = (0..oracle.messages.len()).filter(can_be);
        let not_older = candidates.clone().find(|number| *number >= newest);
        let Some(number) = not_older.or_else(|| candidates.find(|it| !had.contains(it))) else {
            return Some(*reading);
        };
        let is_repeat = !had.insert(number) && reading.value.is_some();
        if is_repeat && repeats_left == 0 {
            return Some(*reading);
        }
        repeats_left += u32::from(number < newest || reading.value.is_none());
        repeats_left -= u32::from(is_repeat);
        newest = newest.max(number);
    }
    None
}

/// What the run should have had in it, and did not.
fn missing(world: &World, family: Family) -> Option<&'static str> {
    let oracle = &world.oracle;
    let receivers = || oracle.receivers.values();
    let raced = receivers().flat_map(|it| &it.later).any(|(filter, asked)| {
        let races = |it: &Message| it.topic == *filter && it.sent_at.abs_diff(asked.start) <= RACE;
        oracle.messages.iter().any(races)
    });
    let mut readings = receivers().flat_map(|it| it.readings.values()).flatten();
    let needs = [
        (raced, "no change raced with a SUBSCRIBE"),
        (readings.any(|reading| reading.value.is_none()), "nobody got a removal"),
        (
            family != Family::ReadersCut || oracle.subscribed_behind_cut,
            "nobody subscribed behind a cut",
        ),
        (family != Family::ReadersCrash || world.killed_at.is_some(), "no node was killed"),
        (family != Family::ReadersRoaming || receivers().any(|it| it.roams), "no reader roamed"),
    ];
    needs.into_iter().find_map(|(occurred, what)| (!occurred).then_some(what))
}

/// What a client asked for and got of a topic, and what was published to it, with times in milliseconds.
fn history(oracle: &Oracle, name: &str, topic: &str, got: &[Reading]) -> String {
    let show = |value: Option<MessageNo>, at: u64| {
        format!("{} at {}", value.map_or_else(|| "removal".to_owned(), MessageNo::payload), at / MS)
    };
    let asked: Vec<_> =
        oracle.receivers[name].later.values().map(|it| it.start / MS..it.end / MS).collect();
    let got: Vec<_> = got.iter().map(|reading| show(reading.value, reading.at)).collect();
    let sent = oracle.messages.iter().enumerate().filter(|(_, it)| it.topic == topic);
    let sent: Vec<_> =
        sent.map(|(number, it)| show(oracle.value(MessageNo(number)), it.sent_at)).collect();
    format!("SUBSCRIBE to SUBACK {asked:?}, got {got:?}, published {sent:?}")
}
