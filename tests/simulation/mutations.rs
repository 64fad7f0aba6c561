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

/// Where the search begins: at the families that can detect it, and for a rare one near a seed that does.
#[expect(clippy::wildcard_enum_match_arm, reason = "the first families detect most")]
fn first_seed(mutation: Mutation) -> u64 {
    use Mutation as M;
    match mutation {
        M::ClaimNotRegistered => 1_060,
        M::NumbersGivenAgain | M::CopiesDiverge | M::PacketIdsNotSynced => BROWNOUTS,
        M::TopicPromiseStaysBehind => BROWNOUTS + 100,
        M::OwnersNotSynced => BROWNOUTS + 160,
        M::UnseenSubscriptionsLost | M::ResumedUnderOldClaim => STRANDED,
        M::UnseenSessionDiscarded => STRANDED + 240,
        M::GroupNotLeft => LEAVERS,
        M::TrailNotAwaited | M::CarriersNotAsked | M::PublishersNotToldApart => ORDER,
        M::EarlierTrailsUntold => ORDER + 2_270,
        M::AheadUntold => ORDER + 4_050,
        M::BordersNotSwept => JAMS + 30,
        M::CopiesCrossLate => JAMS + 715,
        M::UnservedOwnerDecides => RUSH + 990,
        M::LateRoutesNotMadeUp | M::AllLeftToOlderLogs => NEWS,
        M::MadeUpThoughSent => NEWS + 200,
        M::StraightAtOnce | M::LateCopiesTaken => FETCHED,
        M::BegunGivenAgain | M::WaysOutliveLinks => REACH,
        M::ReachNotTold => REACH + 210,
        M::CarriersTurnAtOnce => REACH + 275,
        _ if mutation.is_of_copies() => COPIES,
        _ => 0,
    }
}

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
