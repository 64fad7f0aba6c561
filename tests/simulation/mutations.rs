//! Deliberate bugs, one at a time: each must be noticed. For builds with `--cfg mutation`.

use std::collections::BTreeMap;

use verge_model::Mutation;
use verge_model::mutation::choose;

use crate::family::{
    BROWNOUTS, COPIES, FETCHED, Family, JAMS, LEAVERS, NEWS, ORDER, REACH, RUSH, STRANDED,
};
use crate::plan::Plan;
use crate::shrink::judge;

/// Seeds within which each must be noticed.
const SEEDS: u64 = 1_500;

fn seeds() -> u64 {
    let chosen = std::env::var("VERGE_SIM_SEEDS").ok();
    chosen.map_or(SEEDS, |text| text.parse().expect("a number"))
}

/// The first seed that can notice it.
fn first_seed(mutation: Mutation) -> u64 {
    let reach = [
        Mutation::ReachNotTold,
        Mutation::BegunGivenAgain,
        Mutation::WaysOutliveLinks,
        Mutation::CarriersTurnAtOnce,
    ];
    let ways = [Mutation::StraightAtOnce, Mutation::LateCopiesTaken];
    let news =
        [Mutation::LateRoutesNotMadeUp, Mutation::MadeUpThoughSent, Mutation::AllLeftToOlderLogs];
    let order =
        [Mutation::TrailNotAwaited, Mutation::CarriersNotAsked, Mutation::PublishersNotToldApart];
    let stranded = [
        Mutation::UnseenSubscriptionsLost,
        Mutation::UnseenSessionDiscarded,
        Mutation::ResumedUnderOldClaim,
    ];
    let power = [
        Mutation::NumbersGivenAgain,
        Mutation::TopicPromiseStaysBehind,
        Mutation::CopiesDiverge,
        Mutation::OwnersNotSynced,
        Mutation::PacketIdsNotSynced,
    ];
    if power.contains(&mutation) {
        BROWNOUTS
    } else if stranded.contains(&mutation) {
        STRANDED
    } else if mutation == Mutation::GroupNotLeft {
        LEAVERS
    } else if order.contains(&mutation) {
        ORDER
    } else if mutation == Mutation::AheadUntold {
        // One seed in four thousand meets it.
        ORDER + 4_050
    } else if mutation == Mutation::EarlierTrailsUntold {
        TWICE_AT_ONCE
    } else if [Mutation::BordersNotSwept, Mutation::CopiesCrossLate].contains(&mutation) {
        JAMS
    } else if mutation == Mutation::UnservedOwnerDecides {
        // One in a thousand meets it.
        RUSH + 950
    } else if news.contains(&mutation) {
        NEWS
    } else if ways.contains(&mutation) {
        FETCHED
    } else if reach.contains(&mutation) {
        REACH
    } else if mutation.is_of_copies() {
        COPIES
    } else {
        0
    }
}

/// Before the first seed in which a publisher moves twice while one way stands still.
const TWICE_AT_ONCE: u64 = ORDER + 1_300;

/// What noticed it, and after how many seeds. That seed must pass without it.
fn noticed(mutation: Mutation) -> Option<(u64, String)> {
    choose(Some(mutation));
    let first = crate::seeds::number("VERGE_SIM_FROM").unwrap_or(first_seed(mutation));
    (first..first + seeds()).find_map(|seed| {
        let plan = Plan::of(Family::of(seed), seed);
        let invariant = judge(&plan).invariant()?.to_owned();
        choose(None);
        if let Some(invariant) = judge(&plan).invariant() {
            println!("seed {seed} fails without any mutation: {invariant}");
            panic!("a real bug");
        }
        Some((seed - first + 1, format!("{invariant} ({:?})", Family::of(seed))))
    })
}

#[test]
fn every_mutation_is_noticed() {
    // What a mutation breaks is shown by the table.
    std::panic::set_hook(Box::new(|_| {}));
    let only = std::env::var("VERGE_MUTATION").ok();
    let all = Mutation::ALL.into_iter();
    let chosen = all.filter(|it| only.as_ref().is_none_or(|only| *only == format!("{it:?}")));
    let mut missed = BTreeMap::new();
    println!("| mutation | seeds | noticed by |\n|---|---|---|");
    for mutation in chosen {
        match noticed(mutation) {
            Some((seeds, by)) => println!("| `{mutation:?}` | {seeds} | {by} |"),
            None => {
                println!("| `{mutation:?}` | more than {} | |", seeds());
                missed.insert(format!("{mutation:?}"), seeds());
            }
        }
    }
    assert!(missed.is_empty(), "not noticed: {missed:?}");
}
