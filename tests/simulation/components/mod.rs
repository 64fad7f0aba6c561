//! Warnings, a work queue, a file, shadows, a job and a subscription filter, together beside the traffic and the faults of every
//! family. Their clients are in two realms, whose usage is metered, and grants are enforced. The family's own invariants hold too.

pub(crate) mod files;
mod grants;
pub(crate) mod receiving_less;
pub(crate) mod things;
mod usage;
pub(crate) mod warnings;
mod work_queues;

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use verge_mesh_proto::settings::Setting;
use verge_mqtt_proto::{ProtocolVersion, QoS};
use verge_storage::{Batch, KeyRange, MemoryStore, Store as _, meta};

use crate::client::Terms;
use crate::family::{BLACKOUTS, BORDERS, Family, OVERLAPS};
use crate::plan::{Part, Plan, TROUBLE};
use crate::scenario;
use crate::seeds::number;
use crate::topology::Topology;
use crate::world::{Act, SECOND, World};

/// The mountpoints of two tenants.
const REALMS: [&str; 2] = ["east/", "west/"];

/// Each test takes a share of the seeds, so that they run in parallel and within the time limit.
macro_rules! shares {
    ($($name:ident)*) => {
        const SHARES: &[&str] = &[$(stringify!($name)),*];
        $(#[test]
        fn $name() {
            let dealt = seeds().filter(|seed| !Family::of(*seed).is_wide()).zip(SHARES.iter().cycle());
            hold_for(dealt.filter(|(_, share)| **share == stringify!($name)).map(|(seed, _)| seed));
        })*
    };
}

shares!(share_a share_b share_c share_d share_e share_f share_g share_h share_i share_j share_k);

#[test]
#[ignore = "large: make soak"]
fn components_hold_in_the_families_of_a_hundred_nodes() {
    hold_for(seeds().filter(|seed| Family::of(*seed).is_wide()));
}

#[test]
fn components_hold_with_leaves() {
    let sample = if number("VERGE_SIM_ROUND").is_some() { 1 } else { 20 };
    let applies =
        |family: Family| !family.is_wide() && !Family::around(BLACKOUTS).contains(&family);
    let seeds =
        seeds().filter(|seed| Topology::of(*seed) == Topology::Full && applies(Family::of(*seed)));
    let topologies = [Topology::TwoServers, Topology::NeighboursAndTwoServers].into_iter().cycle();
    hold_for(seeds.step_by(sample).zip(topologies).map(|(seed, topology)| topology.seed(seed)));
}

/// One seed of each family in each range, or those that the environment names.
fn seeds() -> impl Iterator<Item = u64> {
    let ranges = match (number("VERGE_SIM_SEED"), number("VERGE_SIM_FROM")) {
        (Some(seed), _) => vec![(seed, 1)],
        (None, Some(first)) => vec![(first, number("VERGE_SIM_SEEDS").unwrap_or(1))],
        (None, None) => {
            let round = number("VERGE_SIM_ROUND").unwrap_or(0);
            let sizes = (0..=OVERLAPS)
                .step_by(BORDERS as usize)
                .map(|first| (first, Family::around(first).len() as u64));
            sizes.map(|(first, count)| (first + round * count, count)).collect()
        }
    };
    ranges.into_iter().flat_map(|(first, count)| first..first + count)
}

fn hold_for(seeds: impl Iterator<Item = u64>) {
    let failed = seeds.filter(|seed| {
        let fails = std::panic::catch_unwind(|| check(*seed)).is_err();
        if fails {
            eprintln!("that was {:?}, seed {seed}", Family::of(*seed));
        }
        fails
    });
    assert_eq!(Vec::from_iter(failed), [0; 0]);
}

fn check(seed: u64) {
    let (mut plan, rng) = (Plan::of(Family::of(seed), seed), &mut StdRng::seed_from_u64(seed));
    let road = warnings::add_to(&mut plan, rng);
    let tasks = work_queues::add_to(&mut plan, rng);
    let vehicles = things::add_to(&mut plan, rng);
    let stolen = grants::add_to(&mut plan, rng);
    let choosy = receiving_less::add_to(&mut plan, rng);
    plan.acts.sort_by_key(|(at, _)| *at);
    let world = &mut scenario::run_with(&plan, |world| {
        let mut settings = grants::prepare(world, &plan, stolen);
        settings.extend([work_queues::setting(), things::prepare(world)]);
        files::prepare(world, &plan);
        usage::prepare(world);
        receiving_less::prepare(world);
        restart_with(world, &settings);
    });
    if number("VERGE_SIM_SEED").is_some() {
        println!("{plan}{}", world.oracle.tail());
    }
    assert!(world.oracle.failures.is_empty(), "{:?}", world.oracle.failures);
    files::judge(world);
    work_queues::judge(world, &tasks, plan.family);
    things::judge(world, &vehicles, plan.family);
    warnings::judge(world, &road);
    grants::judge(world, stolen);
    receiving_less::judge(world, choosy, plan.family);
    usage::judge(world, |world| judge_reports(world, stolen));
    assert!(world.oracle.failures.is_empty(), "{:?}", world.oracle.failures);
}

fn restart_with(world: &mut World, settings: &[Setting]) {
    let mut batch = Batch::new();
    settings.iter().for_each(|setting| setting.store(&mut batch));
    for index in 0..world.nodes.len() {
        let node = &mut world.nodes[index];
        let store = &node.process.as_ref().expect("nodes begin running").store;
        store.commit(std::slice::from_ref(&batch), true).expect("memory can be written");
        node.kill();
        world.boot(index);
    }
}

/// In the end every component has caught up, and holds only what has nowhere else to go.
fn judge_reports(world: &mut World, stolen: usize) {
    world.run_until(world.now + 2 * SECOND);
    for (index, node) in world.nodes.iter().enumerate().filter(|(index, _)| *index != stolen) {
        let Some(process) = &node.process else { continue };
        let things = process.shared.things.last_overview();
        for report in process.hub.component_reports() {
            let held = match report.name {
                "files" => node.files.iter().filter(|host| host.is_origin()).count() as u64,
                "shadows and jobs" if things.replicas.is_empty() => things.documents,
                _ => 0,
            };
            assert_eq!(
                (report.status.is_caught_up, report.status.held),
                (true, held),
                "{} at node {index}",
                report.name
            );
        }
        for key in rows(&process.store, b"").into_iter().map(|(key, _)| key) {
            assert!(meta::is_registered(&key), "the row {} is not registered", key.escape_ascii());
        }
    }
}

fn setting(key: &str, value: impl Into<bytes::Bytes>) -> Setting {
    let change = crate::settings::change(&"desk".parse().expect("it is a name"), 0, 1, false);
    Setting { key: key.to_owned(), value: Some(value.into()), ..change }
}

/// The keys and values under a prefix of the family `meta`.
fn rows(store: &MemoryStore, prefix: &[u8]) -> Vec<(Vec<u8>, Vec<u8>)> {
    let page = store.scan(verge_storage::Family::Meta, &KeyRange::prefix(prefix), 100_000);
    page.expect("memory can be read")
        .rows
        .iter()
        .map(|(key, value)| (key.to_vec(), value.to_vec()))
        .collect()
}

fn has_text(store: &MemoryStore, prefix: &[u8], text: &str) -> bool {
    let has = |bytes: &[u8]| bytes.windows(text.len()).any(|part| part == text.as_bytes());
    rows(store, prefix).iter().any(|(key, value)| has(key) || has(value))
}

/// The node that is lost for good, if one is, with its disk.
fn lost_disk(world: &World) -> Option<(usize, MemoryStore)> {
    let (index, node) = world.nodes.iter().enumerate().find(|(_, node)| node.is_lost)?;
    Some((
        index,
        MemoryStore::open(node.disk.clone(), &node.id, node.log_id).expect("the disk is its own"),
    ))
}

/// Adds a scripted client that roams so many times. Returns its number.
fn add_scripted(
    plan: &mut Plan,
    name: &str,
    filters: &[&str],
    moves: usize,
    rng: &mut StdRng,
) -> usize {
    let client = plan.clients.len();
    plan.clients.push(Part {
        name: name.to_owned(),
        version: ProtocolVersion::V5,
        wants: filters.iter().map(|it| ((*it).to_owned(), QoS::AtLeastOnce)).collect(),
        node: rng.random_range(0..plan.nodes),
        terms: Terms::LASTING,
    });
    for _ in 0..moves {
        let (to, polite) = (rng.random_range(0..plan.nodes), rng.random());
        plan.acts.push((rng.random_range(0..TROUBLE), Act::Roam { client, to, polite }));
    }
    client
}
