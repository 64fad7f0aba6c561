//! Replicated settings beside the traffic and the faults of other families: every node ends with
//! each key's newest change, and none stores a change of a node that is no issuer.

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use verge_mesh_proto::settings::{Authority, Setting};
use verge_model::NodeId;

use crate::family::Family;
use crate::plan::{Plan, TROUBLE};
use crate::scenario;
use crate::world::{Act, SECOND, World};

/// The node that issues settings although it may not. All others may.
const STOLEN: usize = 2;

const KEYS: u8 = 6;
const CHANGES: usize = 40;

/// Signatures are not simulated: a setting's issuer is taken as proven.
pub(crate) struct Issuers;

impl Authority for Issuers {
    fn verify(&self, setting: &Setting) -> Result<(), String> {
        let is_stolen = setting.issuer.as_str().ends_with(&format!("-{STOLEN}"));
        if is_stolen { Err("it is no issuer".to_owned()) } else { Ok(()) }
    }
}

/// A change whose stamp is also its value.
pub(crate) fn change(issuer: &NodeId, key: u8, stamp: u64, removes: bool) -> Setting {
    Setting {
        key: format!("user/{key}"),
        stamp,
        issuer: issuer.clone(),
        value: (!removes).then(|| stamp.to_string().into()),
        certificates: bytes::Bytes::new(),
        signature: bytes::Bytes::new(),
    }
}

fn stored(world: &World, node: usize) -> Vec<Setting> {
    let process = world.nodes[node].process.as_ref().expect("all nodes run at the end");
    Setting::load_all(&*process.store).expect("memory can be read")
}

fn check(family: Family, seed: u64) {
    let (mut plan, mut rng) = (Plan::of(family, seed), StdRng::seed_from_u64(seed));
    let crashes = |node: usize, plan: &Plan| {
        plan.acts.iter().any(|(_, act)| matches!(act, Act::Crash { node: it, .. } if *it == node))
    };
    // A node that crashes may lose a change that it has not stored yet.
    let mut lasting = Vec::new();
    for _ in 0..CHANGES {
        let (node, key) = (rng.random_range(0..plan.nodes), rng.random_range(0..KEYS));
        let stamp = rng.random_range(0..TROUBLE);
        lasting.extend((node != STOLEN && !crashes(node, &plan)).then_some((key, stamp)));
        plan.acts.push((stamp, Act::Set { node, key, stamp, removes: rng.random() }));
    }
    plan.acts.sort_by_key(|(at, _)| *at);
    let mut world = scenario::run(&plan);
    world.run_until(world.now + 20 * SECOND);

    let run = format!("{family:?}, seed {seed}");
    assert!(world.oracle.failures.is_empty(), "{run}: {:?}", world.oracle.failures);
    let settings = stored(&world, 0);
    for node in (1..plan.nodes).filter(|node| *node != STOLEN) {
        assert_eq!(stored(&world, node), settings, "{run}, node {node}");
    }
    assert!(settings.iter().all(|setting| setting.issuer != world.nodes[STOLEN].id), "{run}");
    for (key, stamp) in lasting {
        let kept = settings.iter().find(|setting| setting.key == format!("user/{key}"));
        assert!(kept.is_some_and(|kept| kept.stamp >= stamp), "{run}: {kept:?} before {stamp}");
    }
}

#[test]
fn settings_converge_through_crashes_and_cuts() {
    use Family::{Alive, Crash, Cut, Flapping, Mixed, OneWay, Regions, RegionsCrash, RegionsCut};
    for family in [Alive, Crash, Cut, Flapping, Mixed, OneWay, Regions, RegionsCrash, RegionsCut] {
        (0..3).for_each(|seed| check(family, seed));
    }
}
