//! A subscriber with a filter and a delivery rate roams. It never gets what its filter refuses, and still has the
//! filter in the end.

use std::collections::BTreeSet;
use std::sync::Arc;

use rand::RngExt as _;
use rand::rngs::StdRng;
use verge_broker_core::subscribers::SubscriberSettings;
use verge_broker_types::session_rule::{DeliveryRates, RateRule};

use super::{REALMS, add_scripted};
use crate::family::Family;
use crate::plan::{Plan, TROUBLE};
use crate::world::{Act, SECOND, World};

/// A scripted client gives a message below this the user property `level`, which is the rest of its topic.
pub(crate) const READINGS: &str = "reading/";
const MESSAGES: usize = 60;

#[derive(Debug, Clone, Copy)]
pub(super) struct Parts {
    subscriber: usize,
    publisher: usize,
}

pub(super) fn add_to(plan: &mut Plan, rng: &mut StdRng) -> Parts {
    let mut add = |name, filters: &[&str]| {
        add_scripted(plan, &format!("{}script-{name}", REALMS[0]), filters, 4, rng)
    };
    let parts =
        Parts { subscriber: add("choosy", &["reading/#?level>=5"]), publisher: add("sensor", &[]) };
    for number in 0..MESSAGES {
        plan.acts.push((rng.random_range(0..TROUBLE), reading(parts, number)));
    }
    parts
}

fn reading(parts: Parts, number: usize) -> Act {
    let text = (format!("{READINGS}{}", number % 10), format!("reading {number}."));
    Act::Say { client: parts.publisher, text }
}

pub(super) fn prepare(world: &mut World) {
    let rule =
        RateRule { clients: Some("*choosy".into()), users: None, messages: Some(20), bytes: None };
    let rates = Arc::new(DeliveryRates { rules: vec![rule], ..<_>::default() });
    let settings = SubscriberSettings { has_expressions: true, refuses_unsupported: true, rates };
    world.nodes.iter_mut().for_each(|node| node.subscribers = settings.clone());
}

pub(super) fn judge(world: &mut World, parts: Parts, family: Family) {
    let all = MESSAGES + 10;
    (MESSAGES..all).for_each(|number| world.act(reading(parts, number)));
    world.run_until(world.now + 5 * SECOND);
    let script = world.clients[parts.subscriber].script.as_ref().expect("it is scripted");
    let heard = script.heard.iter().map(|seen| {
        seen.payload.trim_matches(|it: char| !it.is_numeric()).parse().expect("it has a number")
    });
    let heard = BTreeSet::<usize>::from_iter(heard);
    let wanted = |from| BTreeSet::from_iter((from..all).filter(|number| number % 10 >= 5));
    assert!(heard.is_subset(&wanted(0)), "too much: {heard:?}");
    // With faults, an earlier reading may have been published before a node knew of the subscription.
    let from = if family == Family::Alive { 0 } else { MESSAGES };
    assert!(heard.is_superset(&wanted(from)), "too little: {heard:?}");
}
