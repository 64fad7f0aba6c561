//! A work queue beside the traffic and the faults of other families. Publishers and workers roam, and
//! all workers are away for a while. Every message must reach a worker, and leave no row behind.

use std::collections::BTreeSet;

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use verge_storage::key::KeyRange;
use verge_storage::{Family as Rows, Store as _};

use crate::client::script::SCRIPTED;
use crate::family::Family;
use crate::plan::{Plan, TROUBLE};
use crate::scenario::{self, add_scripted};
use crate::world::{Act, SECOND};

const MESSAGES: usize = 200;
const QUEUE: &str = r#"{"topic_filter": "task/#", "prefetch": 4}"#;

fn check(family: Family, seed: u64) {
    let (mut plan, mut rng) = (Plan::of(family, seed), StdRng::seed_from_u64(seed));
    // Without faults and moves, nothing may come twice either.
    let moves = if family == Family::Alive { 0 } else { 3 };
    for filter in ["$queue/work", "$queue/work/task/#", "$share/work/task/#"] {
        let client = add_scripted(&mut plan, &[filter], moves, &mut rng);
        if moves > 0 {
            plan.acts.push((TROUBLE / 4, Act::Park { client, polite: rng.random() }));
        }
    }
    let publishers = [(); 3].map(|()| add_scripted(&mut plan, &[], moves, &mut rng));
    let all: BTreeSet<_> =
        (0..MESSAGES).map(|it| (format!("task/{it}"), format!("task {it}."))).collect();
    for text in all.iter().cloned() {
        let client = publishers[rng.random_range(0..publishers.len())];
        plan.acts.push((rng.random_range(0..TROUBLE), Act::Say { client, text }));
    }
    plan.acts.sort_by_key(|(at, _)| *at);

    let mut world = scenario::run_with(&plan, |world| {
        for node in 0..world.nodes.len() {
            world.plan(
                world.now,
                Act::Issue { node, key: "queue/work".into(), value: QUEUE.into() },
            );
        }
    });
    world.run_until(world.now + 5 * SECOND);
    let run = format!("{family:?}, seed {seed}");
    assert!(world.oracle.failures.is_empty(), "{run}: {:?}", world.oracle.failures);
    let scripts =
        world.clients.iter().filter(|it| it.name.starts_with(SCRIPTED)).flat_map(|it| &it.script);
    let heard: Vec<_> = scripts.flat_map(|it| it.heard.clone()).collect();
    assert!(moves > 0 || heard.len() == MESSAGES, "{run}: {} deliveries", heard.len());
    let differing = &all ^ &BTreeSet::from_iter(heard);
    assert!(differing.is_empty(), "{run}: {differing:?}");
    for process in world.nodes.iter().flat_map(|it| &it.process) {
        let page = process.store.scan(Rows::Meta, &KeyRange::prefix(b"work/"), 9);
        assert_eq!(page.map(|it| it.rows), Ok(Vec::new()), "{run}");
    }
}

#[test]
fn every_message_of_a_work_queue_reaches_a_worker() {
    scenario::beside_faults(check);
}
