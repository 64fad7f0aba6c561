//! Publishers and workers roam, and all workers are away for a while. Every message must reach a worker,
//! unless it is on the disk of a lost node, and leave no row behind.

use std::collections::BTreeSet;

use rand::RngExt as _;
use rand::rngs::StdRng;
use verge_mesh_proto::settings::Setting;
use verge_storage::meta::WORK_QUEUES;

use super::grants::FORBIDDEN;
use super::{REALMS, add_scripted, has_text, lost_disk, rows};
use crate::client::script::Text;
use crate::family::Family;
use crate::plan::{Plan, TROUBLE};
use crate::world::{Act, World};

const MESSAGES: usize = 200;

pub(super) fn setting() -> Setting {
    super::setting("queue/work", r#"{"topic_filter": "+/task/#", "prefetch": 4}"#)
}

/// Returns the messages as workers get them.
pub(super) fn add_to(plan: &mut Plan, rng: &mut StdRng) -> BTreeSet<Text> {
    let moves = if plan.family == Family::Alive { 0 } else { 3 };
    for (number, filter) in
        ["$queue/work", "$queue/work/+/task/#", "$share/work/+/task/#"].into_iter().enumerate()
    {
        let client = add_scripted(plan, &format!("script-worker-{number}"), &[filter], moves, rng);
        if moves > 0 {
            plan.acts.push((TROUBLE / 4, Act::Park { client, polite: rng.random() }));
        }
    }
    let publishers = REALMS.map(|realm| {
        (realm, add_scripted(plan, &format!("{realm}script-publisher"), &[], moves, rng))
    });
    let messages = (0..MESSAGES).map(|number| {
        let (realm, client) = publishers[rng.random_range(0..publishers.len())];
        let (topic, payload) = (format!("task/{number}"), format!("task {number}."));
        plan.acts.push((
            rng.random_range(0..TROUBLE),
            Act::Say { client, text: (topic.clone(), payload.clone()) },
        ));
        (format!("{realm}{topic}"), payload)
    });
    messages.collect()
}

pub(super) fn judge(world: &World, all: &BTreeSet<Text>, family: Family) {
    let heard =
        world.clients.iter().flat_map(|client| &client.script).flat_map(|script| &script.heard);
    let tasks =
        heard.filter(|seen| seen.topic.contains("task/") && !seen.topic.starts_with(FORBIDDEN));
    let tasks = Vec::from_iter(tasks.map(|seen| (seen.topic.clone(), seen.payload.clone())));
    // Without faults and moves, nothing may come twice either.
    assert!(family != Family::Alive || tasks.len() == MESSAGES, "{} deliveries", tasks.len());
    let mut differing = all ^ &BTreeSet::from_iter(tasks);
    if let Some((_, disk)) = lost_disk(world) {
        differing.retain(|task @ (_, payload)| {
            !(all.contains(task) && has_text(&disk, WORK_QUEUES.prefix, payload))
        });
    }
    assert!(differing.is_empty(), "tasks differ: {differing:?}");
    for process in world.nodes.iter().flat_map(|node| &node.process) {
        assert_eq!(rows(&process.store, WORK_QUEUES.prefix).len(), 0, "rows of the work queue");
    }
}
