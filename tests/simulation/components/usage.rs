//! Nodes meter what realms use. Whatever has moved, ended or restarted, each counts the time of its own sessions.

use std::time::Duration;

use verge_broker_core::shard::api::{Answer, Query};
use verge_broker_core::usage::Amount;

use crate::world::{SECOND, World};

pub(super) fn prepare(world: &mut World) {
    world.nodes.iter_mut().for_each(|node| node.usage_interval = Some(Duration::from_secs(5)));
}

/// Each node's sessions, and the seconds that it has counted for them.
fn counted(world: &mut World) -> Vec<Option<[u64; 2]>> {
    let count = world.nodes.len();
    let of_node = |index| {
        let now = world.clock(index);
        let process = world.nodes[index].process.as_mut()?;
        let sessions = process.query(&Query::Counts, now).into_iter().map(|answer| {
            let Answer::Counts(counts) = answer else { panic!("{answer:?}") };
            counts.sessions
        });
        let totals = process.shared.realms.totals(now.mono);
        Some([
            sessions.sum(),
            totals.iter().map(|(_, used)| used.get(Amount::SessionSeconds)).sum(),
        ])
    };
    (0..count).map(of_node).collect()
}

/// Judges the two seconds for which `wait` lets the world run.
pub(super) fn judge(world: &mut World, wait: impl FnOnce(&mut World)) {
    let (before, began) = (counted(world), world.now);
    wait(world);
    assert_eq!(world.now - began, 2 * SECOND);
    for (node, counts) in before.into_iter().zip(counted(world)).enumerate() {
        if let (Some([had, before]), Some([has, after])) = counts {
            let possible = 2 * had.min(has)..=2 * had.max(has);
            assert!(possible.contains(&(after - before)), "node {node}: {counts:?}");
        }
    }
}
