//! Shadows and a job beside the traffic and the faults of other families. Vehicles roam and report one new
//! field after another. In the end every node must give the same shadows, with every field but those
//! whose requests were rejected.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::{Value, json};
use verge_broker_core::shared::NodeShared;
use verge_broker_core::things::{ThingDriver, ThingSettings};
use verge_mesh_proto::settings::Setting;
use verge_model::{Now, UnixMillis};
use verge_things::{Operation, Request};

use crate::family::Family;
use crate::plan::{Plan, TROUBLE};
use crate::scenario::{self, add_scripted};
use crate::world::node::{Process, ShardIn};
use crate::world::{Act, SECOND, World};

const FIELDS: usize = 30;

/// A node's shadows and jobs. They take their turns with the hub.
#[derive(Default)]
pub(crate) struct Host {
    driver: Option<ThingDriver>,
    /// The requests that each process has answered with 500.
    rejected: BTreeMap<u64, u64>,
    run: u64,
    pub(crate) has_input: Arc<AtomicBool>,
}

impl Host {
    pub(crate) fn start(&mut self, shared: &Arc<NodeShared>, stored: &[Setting]) {
        let mut settings = ThingSettings::default();
        (settings.trusts_client_id, settings.has_seeds, settings.documents_max) = (true, true, 4);
        self.run = shared.node.0 ^ u64::from(shared.incarnation);
        let has_input = Arc::clone(&self.has_input);
        let wake = move || has_input.store(true, Ordering::Relaxed);
        self.driver = Some(
            ThingDriver::open(shared, (settings, stored), self.run, wake)
                .expect("memory can be read"),
        );
    }

    pub(crate) fn turn(&mut self, process: &mut Process, now: Now) {
        self.has_input.store(false, Ordering::Relaxed);
        while let Some(mail) = self.driver.as_mut().map(|it| it.step(now)) {
            process.shard_in[0].extend(mail.shard.into_iter().map(ShardIn::Own));
            mail.hub.into_iter().for_each(|mail| process.hub.receive(mail, now));
            if mail.due.is_none_or(|it| it > now.mono) {
                break;
            }
        }
        let counts = &process.shared.things.last_overview().counts;
        self.rejected.insert(
            self.run,
            counts.requests.iter().filter(|it| it.0.1 == 500).map(|it| it.1).sum(),
        );
    }
}

/// The answer on which all nodes agree.
fn agreed(world: &mut World, thing: &str, operation: &Operation, run: &str) -> Value {
    let answers = Arc::new(Mutex::new(Vec::new()));
    for process in world.nodes.iter().flat_map(|it| &it.process) {
        let (answers, request) = (
            Arc::clone(&answers),
            Request::new(thing.into(), operation.clone(), <_>::default(), UnixMillis(0)),
        );
        process.shared.things.call(request, move |it| {
            answers.lock().push(serde_json::from_slice::<Value>(&it.payload).expect("JSON"))
        });
    }
    world.run_until(world.now + 4 * SECOND);
    let mut answers = answers.lock().clone();
    assert_eq!(answers.len(), world.nodes.len(), "{run}");
    answers.iter_mut().for_each(|it| it["timestamp"] = Value::Null);
    answers.dedup();
    assert_eq!(answers.len(), 1, "{run}: {answers:?}");
    answers.remove(0)
}

fn check(family: Family, seed: u64) {
    let (mut plan, mut rng) = (Plan::of(family, seed), StdRng::seed_from_u64(seed));
    let vehicles = [(); 3].map(|()| add_scripted(&mut plan, &[], 6, &mut rng));
    let names = vehicles.map(|it| plan.clients[it].name.clone());
    for (client, name) in vehicles.into_iter().zip(&names) {
        let updates = (0..FIELDS)
            .map(|it| ("shadow/update", json!({"state": {"reported": {it.to_string(): it}}})));
        for (topic, body) in updates.chain([("jobs/j/update", json!({"status": "SUCCEEDED"}))]) {
            let text = (format!("$aws/things/{name}/{topic}"), body.to_string());
            plan.acts.push((rng.random_range(0..TROUBLE), Act::Say { client, text }));
        }
    }
    plan.acts.sort_by_key(|(at, _)| *at);
    let mut world = scenario::run_with(&plan, |world| {
        let job = json!({"things": names, "percent": 100, "stop_after": 1}).to_string();
        for node in 0..world.nodes.len() {
            // It takes a restart.
            (world.nodes[node].things, world.nodes[node].process) = (Some(Host::default()), None);
            world.boot(node);
            world.plan(world.now, Act::Issue { node, key: "job/j/1".into(), value: job.clone() });
        }
    });
    world.run_until(world.now + 5 * SECOND);
    let (run, mut missing) = (format!("{family:?}, seed {seed}"), 0);
    for name in &names {
        let (shadow, summary) = (
            agreed(&mut world, name, &Operation::Get(String::new()), &run),
            agreed(&mut world, name, &Operation::Summary, &run),
        );
        missing +=
            (0..FIELDS).filter(|it| shadow["state"]["reported"][it.to_string()] != *it).count();
        missing += usize::from(summary["executions"][0]["status"] != "SUCCEEDED");
    }
    let rejected: u64 =
        world.nodes.iter().flat_map(|it| &it.things).flat_map(|it| it.rejected.values()).sum();
    assert!(
        missing as u64 <= rejected && (rejected == 0 || family != Family::Alive),
        "{run}: {missing} missing, {rejected} rejected"
    );
    assert!(world.oracle.failures.is_empty(), "{run}: {:?}", world.oracle.failures);
}

#[test]
fn shadows_and_executions_converge_and_lose_no_accepted_change() {
    scenario::beside_faults(check);
}
