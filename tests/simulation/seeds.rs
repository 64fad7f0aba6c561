//! Many seeds.

use std::fmt::Write as _;
use std::ops::Range;

use crate::family::{
    ABSENCES, BLACKOUTS, BORDERS, BROWNOUTS, BUSIER, BUSY, COPIES, COUNTRY, FETCHED, Family,
    GRIDLOCKS, HASTY, JAMS, LEAVERS, NEWS, ORDER, OUTAGES, OVERLAPS, REACH, READERS, RESTARTS,
    RUSH, SENT, SIGNS, SKEWS, SLOW, SPILLS, STORMS, STRANDED, STRICT_BORDERS, TAKEOVERS,
    TWO_SENDERS, WHIMS, WIDE,
};
use crate::plan::Plan;
use crate::scenario::run;
use crate::shrink::{judge, shrink};

/// Seeds in a round.
const SEEDS: u64 = 2_000;

/// Seeds with more than one region in a round.
const SEEDS_ACROSS: u64 = 300;

/// Storms in a round.
const SEEDS_OF_STORMS: u64 = 60;

/// Seeds in which sessions move on purpose in a round.
const SEEDS_SENT: u64 = 200;

/// Vehicles whose messages come by two ways in a round: a third of them are sent as much as in ten other
/// seeds.
const SEEDS_FETCHED: u64 = 60;

/// Seeds of groups and of nodes without a link in a round.
const SEEDS_OF_REACH: u64 = 300;

/// Seeds with second copies of sessions in a round.
const SEEDS_OF_COPIES: u64 = 200;

/// Seeds with slow disks in a round.
const SEEDS_OF_SLOW: u64 = 300;

/// Seeds with retained messages in a round.
const SEEDS_OF_SIGNS: u64 = 200;

/// Seeds in which clients subscribe while there is trouble in a round.
const SEEDS_OF_NEWS: u64 = 300;

/// Seeds in which all comes in order on bad paths in a round.
const SEEDS_OF_ORDER: u64 = 200;

/// Seeds in which nothing may wait long in a round.
const SEEDS_OF_HASTY: u64 = 100;

/// Rush hours in a round.
const SEEDS_OF_RUSH: u64 = 100;

/// Seeds of each kind with busy lanes in a round.
const SEEDS_OF_BUSY: u64 = 30;

/// Seeds with fickle vehicles in a round.
const SEEDS_OF_WHIMS: u64 = 300;

/// Seeds of each kind with power failures in a round.
const SEEDS_OF_OUTAGES: u64 = 140;

/// Seeds that subscribe to retained topics in a round.
const SEEDS_OF_READERS: u64 = 400;

/// Seeds of each kind with offline members or due Wills in a round.
const SEEDS_OF_ABSENCES: u64 = 100;

/// Wide meshes in a round.
const SEEDS_OF_WIDE: u64 = 1;

/// Failing seeds that are shrunk and shown in full.
const SHOWN: usize = 1;

/// Without `VERGE_SIM_ROUND`, one seed in so many is run.
const SAMPLE: u64 = 10;

/// The seeds of a round, of `count` each, from `first` on.
///
/// `make soak` sets `VERGE_SIM_ROUND` to 0, 1, 2 and so on. Without it this is a sample of round 0 with
/// at least one seed of every family.
fn seeds(first: u64, count: u64) -> Range<u64> {
    let round = number("VERGE_SIM_ROUND");
    let sample = (count / SAMPLE).max(Family::around(first).len() as u64);
    let count = number("VERGE_SIM_SEEDS").unwrap_or(if round.is_some() { count } else { sample });
    let first = first + round.unwrap_or(0) * count;
    first..first + count
}

pub(crate) fn number(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|text| text.parse().expect("a number"))
}

#[test]
fn every_invariant_holds_for_every_seed() {
    let from = number("VERGE_SIM_FROM").unwrap_or(0);
    holds_for(match number("VERGE_SIM_SEED") {
        Some(seed) => seed..seed + 1,
        None => seeds(from, SEEDS),
    });
}

#[test]
fn every_invariant_holds_across_regions() {
    holds_unasked(seeds(BORDERS, SEEDS_ACROSS));
}

#[test]
fn every_invariant_holds_in_storms() {
    holds_unasked(seeds(STORMS, SEEDS_OF_STORMS));
}

#[test]
fn every_invariant_holds_where_sessions_move_on_purpose() {
    holds_unasked(seeds(SENT, SEEDS_SENT));
}

#[test]
fn what_is_fetched_comes_once_and_in_order() {
    holds_unasked(seeds(FETCHED, SEEDS_FETCHED));
}

#[test]
fn every_invariant_holds_for_groups_and_nodes_without_a_link() {
    holds_unasked(seeds(REACH, SEEDS_OF_REACH));
}

#[test]
fn nothing_that_two_nodes_have_is_lost_with_one() {
    holds_unasked(seeds(COPIES, SEEDS_OF_COPIES));
}

#[test]
fn every_invariant_holds_while_writes_take_long() {
    holds_unasked(seeds(SLOW, SEEDS_OF_SLOW));
}

#[test]
fn every_node_has_the_last_retained_message() {
    holds_unasked(seeds(SIGNS, SEEDS_OF_SIGNS));
}

#[test]
fn what_is_subscribed_to_behind_a_cut_is_made_up_for() {
    holds_unasked(seeds(NEWS, SEEDS_OF_NEWS));
}

#[test]
fn a_cut_off_node_backfills_after_a_restart() {
    holds_unasked(seeds(RESTARTS, SEEDS_OF_NEWS / 2));
}

#[test]
fn who_moves_on_bad_paths_is_heard_and_hears_in_order() {
    holds_unasked(seeds(ORDER, SEEDS_OF_ORDER));
}

#[test]
fn who_moves_on_good_paths_waits_for_nothing_in_vain() {
    holds_unasked(seeds(HASTY, SEEDS_OF_HASTY));
}

#[test]
fn all_comes_in_order_at_rush_hour() {
    holds_unasked(seeds(RUSH, SEEDS_OF_RUSH));
    // What an owner had imported was taken for how far its own way had come.
    holds_unasked(RUSH + 4_211..RUSH + 4_212);
    // What was made up for went to a log that had begun after it.
    holds_unasked(RUSH + 4_788..RUSH + 4_789);
}

#[test]
fn every_invariant_holds_in_jams() {
    holds_unasked(seeds(JAMS, SEEDS_OF_RUSH));
    // A log was gathered anew for an earlier owner while a later one pulled it.
    holds_unasked(JAMS + 595..JAMS + 596);
}

#[test]
fn every_invariant_holds_in_gridlocks() {
    holds_unasked(seeds(GRIDLOCKS, SEEDS_OF_RUSH));
    let found = [
        // A buddy that started again said of what it had given that the client has had it.
        1_828, 2_687,
        // The release of a spare packet id was taken for the client's PUBREC.
        2_285,
        // A packet id that the buddy did not know was sent on the next connection.
        3_077,
        // An imported message whose place was taken got behind the next of its line.
        3_380,
        // The last owner's log was imported while that of the one before was waited for.
        3_403,
    ];
    found.into_iter().for_each(|seed| holds_unasked(GRIDLOCKS + seed..GRIDLOCKS + seed + 1));
}

#[test]
fn what_a_busy_lane_leaves_out_is_made_good() {
    holds_unasked(seeds(BUSY, SEEDS_OF_BUSY));
    // What was gathered got the name of a session that was parked there.
    holds_unasked(BUSY + 44..BUSY + 45);
    // A session was claimed anew under the name of what was gathered there.
    holds_unasked(BUSY + 468..BUSY + 469);
    // Who asked for what was gathered got an older session under that name.
    holds_unasked(BUSY + 108..BUSY + 109);
    // What came late across a border went to a log that had never wanted anything, and a node took its
    // own earlier claim for a lost segment.
    holds_unasked(BUSY + 2_165..BUSY + 2_166);
}

#[test]
fn busy_lanes_lose_nothing_of_nodes_that_are_slow_lost_or_forgotten() {
    holds_unasked(seeds(BUSIER, SEEDS_OF_BUSY));
    // A question that a buddy had put off gave way to one for another log of the same epoch.
    holds_unasked(BUSIER + 164..BUSIER + 165);
    // The log of the owner that had served last ended while later ones were waited for.
    holds_unasked(BUSIER + 403..BUSIER + 404);
    // A question that was put off was answered for an owner that had long given the session on.
    holds_unasked(BUSIER + 1_211..BUSIER + 1_212);
    // What waited for a buddy's own clients was given to one whose copy it was slow to give.
    holds_unasked(BUSIER + 1_590..BUSIER + 1_591);
    // A session was claimed anew below the owner that its own entry named.
    holds_unasked(BUSIER + 2_753..BUSIER + 2_754);
    // Each of two logs was not waited for since the other's node had its copy.
    holds_unasked(BUSIER + 4_180..BUSIER + 4_181);
    // A session was claimed back from a dead node, and the registry was not asked for a later owner.
    holds_unasked(BUSIER + 209..BUSIER + 210);
}

#[test]
fn who_starts_clean_or_changes_its_mind_loses_nothing() {
    holds_unasked(seeds(WHIMS, SEEDS_OF_WHIMS));
    holds_unasked(seeds(LEAVERS, SEEDS_OF_WHIMS / 3));
    holds_unasked(seeds(STRANDED, SEEDS_OF_WHIMS / 3));
    // An answer for a node's last life was taken for that about another client.
    holds_unasked(WHIMS + 1_571..WHIMS + 1_572);
    // A paused node finds a Clean Start whose socket is closed.
    holds_unasked(WHIMS + 1_994..WHIMS + 1_995);
}

#[test]
fn a_power_failure_is_a_kill_to_what_is_synced() {
    holds_unasked(seeds(OUTAGES, SEEDS_OF_OUTAGES));
}

#[test]
fn a_power_failure_takes_only_what_was_buffered() {
    holds_unasked(seeds(BROWNOUTS, SEEDS_OF_OUTAGES));
    let found = [
        // A session that a clean start had replaced was resumed under its old claim.
        775,
        // The claim of a clean start was made again, for a session that was resumed.
        5_119, 5_467, 5_923,
    ];
    found.into_iter().for_each(|seed| holds_unasked(BROWNOUTS + seed..BROWNOUTS + seed + 1));
}

#[test]
fn subscribers_end_with_the_retained_value_of_their_node() {
    holds_unasked(seeds(READERS, SEEDS_OF_READERS));
}

#[test]
fn wrong_clocks_expire_nothing_and_order_no_retained_value() {
    holds_unasked(seeds(SKEWS, SEEDS_OF_SIGNS));
}

#[test]
fn the_only_connected_member_of_a_group_gets_every_message() {
    holds_unasked(seeds(ABSENCES, SEEDS_OF_ABSENCES));
}

#[test]
fn every_invariant_holds_while_faults_overlap() {
    holds_unasked(seeds(OVERLAPS, SEEDS_OF_WHIMS));
    let found = [
        // A restarted source gave a new dot to a subscription beside a tombstone.
        423,
        // A restarted node did not ask the only node that it reached, which had replaced a replica.
        527,
    ];
    found.into_iter().for_each(|seed| holds_unasked(OVERLAPS + seed..OVERLAPS + seed + 1));
}

#[test]
fn queues_that_wait_in_the_store_move_whole_while_faults_overlap() {
    holds_unasked(seeds(SPILLS, SEEDS_OF_WHIMS / 2));
    // Session Present 0 lacked its mark, although an owner had not answered.
    holds_unasked(SPILLS + 95..SPILLS + 96);
    // The newest retained value followed an older one on a dead connection, and was then dropped as a repeat.
    holds_unasked(SPILLS + 211..SPILLS + 212);
}

#[test]
fn strict_replicas_hold_in_two_regions_while_faults_overlap() {
    holds_unasked(seeds(STRICT_BORDERS, SEEDS_OF_WHIMS / 3));
}

#[test]
fn a_message_that_two_owners_have_sent_comes_once() {
    holds_unasked(seeds(TWO_SENDERS, SEEDS_OF_WHIMS));
}

#[test]
fn wills_come_once_after_all_nodes_die_together() {
    holds_unasked(seeds(BLACKOUTS, SEEDS_OF_ABSENCES));
}

#[test]
fn a_takeover_publishes_the_will_before_the_next_message() {
    holds_unasked(seeds(TAKEOVERS, SEEDS_OF_ABSENCES));
}

#[test]
#[ignore = "large: make soak"]
fn every_invariant_holds_among_hundreds_of_nodes() {
    let count = if number("VERGE_SIM_ROUND").is_some() { 10 } else { SEEDS_OF_WIDE };
    holds_unasked(seeds(WIDE, count));
}

#[test]
#[ignore = "large: make soak"]
fn every_invariant_holds_across_the_borders_of_a_country() {
    holds_unasked(seeds(COUNTRY, SEEDS_OF_WIDE));
}

/// Seeds of a family, unless some are asked for: those are run by the first test.
pub(crate) fn holds_unasked(seeds: Range<u64>) {
    if number("VERGE_SIM_SEED").is_none() && number("VERGE_SIM_FROM").is_none() {
        holds_for(seeds);
    }
}

fn holds_for(seeds: Range<u64>) {
    let count = seeds.end - seeds.start;
    let mut failed = Vec::new();
    let (mut messages, mut steps, mut unheard) = (0, 0, 0);
    for seed in seeds {
        let plan = Plan::of(Family::of(seed), seed);
        let verdict = judge(&plan);
        unheard += u32::from(verdict.unheard);
        messages += verdict.messages;
        steps += verdict.steps;
        if !verdict.failures.is_empty() {
            if count == 1 {
                // Before the long search for a shorter one.
                println!("{}\n\nthe whole plan:\n{plan}", verdict.tail);
            }
            println!("VERGE_SIM_SEED={seed} {:?} {}", plan.family, verdict.failures[0]);
            failed.push((plan, verdict));
        }
    }
    println!(
        "{count} seeds, {messages} messages, {steps} events; in {unheard} a session was served \
         without its owner's word"
    );
    let mut text = String::new();
    for (plan, verdict) in
        failed.iter().take(number("VERGE_SIM_SHOWN").map_or(SHOWN, |it| it as usize))
    {
        if count > 1 {
            let _ = writeln!(text, "{}\n\nthe whole plan:\n{plan}", verdict.tail);
        }
        for failure in verdict.failures.iter().take(10) {
            let _ = writeln!(text, "  {failure}");
        }
        let (plan, verdict) = shrink(plan, verdict);
        let _ = writeln!(text, "\nas short as it gets:\n{}\n\n{plan}", verdict.tail);
        for failure in verdict.failures.iter().take(10) {
            let _ = writeln!(text, "  {failure}");
        }
    }
    for (plan, verdict) in &failed {
        let first = verdict.failures.first().map(String::as_str).unwrap_or_default();
        let _ = writeln!(
            text,
            "VERGE_SIM_SEED={} {:?} {first}",
            plan.topology.seed(plan.seed),
            plan.family
        );
    }
    assert!(failed.is_empty(), "{} of {count} seeds failed\n{text}", failed.len());
}

#[test]
fn the_same_seed_gives_the_same_log() {
    let across = BORDERS..BORDERS + Family::ACROSS.len() as u64;
    let sent = SENT..SENT + Family::SENT.len() as u64;
    let reach = REACH..REACH + Family::REACH.len() as u64;
    let copies = COPIES..COPIES + Family::OF_COPIES.len() as u64;
    let first = (0..Family::ALL.len() as u64).chain(across).chain(sent);
    for seed in first.chain(reach).chain(copies) {
        let plan = Plan::of(Family::of(seed), seed);
        let twice = [0, 1].map(|_| {
            let world = run(&plan);
            (world.oracle.hash(), world.oracle.lines, world.steps)
        });
        assert_eq!(twice[0], twice[1], "seed {seed}");
    }
}

#[test]
fn seeds_that_broke_a_guarantee_around_a_silent_node() {
    for seed in [
        // A message came late to the last segment of a node that the session had returned to.
        48,
        // A slow registry answer let a new QoS 2 message overtake a queued one.
        385,
        // A gathered segment stayed open, so that its node gathered no more.
        6_000_000_089,
        // A held publication replaced a newer retained value.
        8_000_000_086,
        // The only replica in reach was the node itself, which still kept a segment of the session.
        14_000_000_024,
        // A later owner kept a gathered segment open, so that no more was gathered.
        6_000_000_731,
        // A silent replica let a new QoS 2 message overtake, although waiting was preferred.
        14_000_000_614,
        // Packet ids were awaited from the wrong owner.
        17_000_000_024,
        // The owner that a segment was sealed for first was unknown to the next.
        17_000_000_025,
        // The segment that was to decide had become part of a later one.
        17_000_000_063,
        // The next owner was told of only one of the segments whose packet ids were awaited.
        17_000_000_294,
        // A node that had just started took another region for dead.
        17_000_000_557,
        // A node took its own answer for the confirmation that no other had served the client.
        17_000_000_590,
        // The one replica that another region asks had not been repaired yet.
        17_000_000_629,
        // A replica had a message whose completion its owner forgot in a restart.
        18_000_000_011,
    ] {
        holds_unasked(seed..seed + 1);
    }
}
