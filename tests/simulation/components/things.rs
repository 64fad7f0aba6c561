//! Vehicles with the same names in two realms roam, and report one new field after another. In the end
//! every node must give the same documents, with each change whose own request was not rejected.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use rand::RngExt as _;
use rand::rngs::StdRng;
use serde_json::{Value, json};
use verge_broker_core::mail::Mail;
use verge_broker_core::shared::NodeShared;
use verge_broker_core::things::{ThingDriver, ThingSettings};
use verge_mesh_proto::settings::Setting;
use verge_model::{Now, Role, UnixMillis};
use verge_storage::meta;
use verge_things::{Operation, Request};

use super::{REALMS, add_scripted, has_text, lost_disk, setting};
use crate::family::Family;
use crate::plan::{Plan, TROUBLE};
use crate::world::node::{Process, ShardIn};
use crate::world::{Act, SECOND, World};

const FIELDS: usize = 30;

/// A node's shadows and jobs. They take their turns with the hub.
#[derive(Default)]
pub(crate) struct Host {
    driver: Option<ThingDriver>,
    /// The client tokens of the requests that it has rejected with an internal error.
    rejected: BTreeSet<String>,
    pub(crate) has_input: Arc<AtomicBool>,
}

impl Host {
    pub(crate) fn start(&mut self, shared: &Arc<NodeShared>, stored: &[Setting]) {
        let mut settings = ThingSettings::default();
        (settings.trusts_client_id, settings.has_seeds, settings.documents_max) = (true, true, 4);
        let run = shared.node.0 ^ u64::from(shared.incarnation);
        let has_input = Arc::clone(&self.has_input);
        let wake = move || has_input.store(true, Ordering::Relaxed);
        self.driver = Some(
            ThingDriver::open(shared, (settings, stored), run, wake).expect("memory can be read"),
        );
    }

    pub(crate) fn turn(&mut self, process: &mut Process, now: Now) {
        self.has_input.store(false, Ordering::Relaxed);
        while let Some(mail) = self.driver.as_mut().map(|it| it.step(now)) {
            for mail in &mail.shard {
                if let Mail::Things(step) = mail {
                    self.note_rejections(step);
                }
            }
            process.shard_in[0].extend(mail.shard.into_iter().map(ShardIn::Mail));
            mail.hub.into_iter().for_each(|mail| process.hub.handle_mail(mail, now));
            if mail.due.is_none_or(|it| it > now.mono) {
                break;
            }
        }
    }

    fn note_rejections(&mut self, step: &verge_things::Commit) {
        let published =
            step.publications.iter().filter(|message| message.topic.ends_with("/rejected"));
        let answers = step.answers.iter().map(|(_, answer)| &answer.payload);
        for payload in published.map(|message| &message.payload).chain(answers) {
            let answer = serde_json::from_slice::<Value>(payload).unwrap_or_default();
            if answer["code"] == 500 || answer["code"] == "InternalError" {
                self.rejected.extend(answer["clientToken"].as_str().map(str::to_owned));
            }
        }
    }
}

/// The answer on which all nodes agree.
fn agreed(world: &mut World, thing: &str, operation: &Operation) -> Value {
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
    world.run_while(world.now + 4 * SECOND, |world| answers.lock().len() < world.living().count());
    let mut answers = answers.lock().clone();
    assert_eq!(answers.len(), world.living().count(), "answers about {thing}");
    answers.iter_mut().for_each(|it| it["timestamp"] = Value::Null);
    answers.dedup();
    assert_eq!(answers.len(), 1, "{thing}: {answers:?}");
    answers.remove(0)
}

/// A request that changes a thing.
pub(super) struct Change {
    client: usize,
    /// Its client token, and the name of the field that it sets.
    token: String,
    is_of_job: bool,
}

fn names() -> Vec<String> {
    vec![
        format!("{}script-car", REALMS[0]),
        format!("{}script-car", REALMS[1]),
        format!("{}script-van", REALMS[1]),
    ]
}

pub(super) fn add_to(plan: &mut Plan, rng: &mut StdRng) -> Vec<Change> {
    let mut changes = Vec::new();
    for name in names() {
        let (client, id) =
            (add_scripted(plan, &name, &[], 6, rng), name.rsplit('/').next().unwrap_or_default());
        for number in 0..=FIELDS {
            let (token, is_of_job) = (format!("f{client}_{number}_"), number == FIELDS);
            let (topic, mut body) = match is_of_job {
                true => (
                    "jobs/j/update",
                    json!({"status": "SUCCEEDED", "statusDetails": {&token: "1"}}),
                ),
                false => ("shadow/update", json!({"state": {"reported": {&token: 1}}})),
            };
            body["clientToken"] = token.as_str().into();
            let text = (format!("$aws/things/{id}/{topic}"), body.to_string());
            plan.acts.push((rng.random_range(0..TROUBLE), Act::Say { client, text }));
            changes.push(Change { client, token, is_of_job });
        }
    }
    changes
}

/// Turns shadows and jobs on for the nodes' next start. Returns the job.
pub(super) fn prepare(world: &mut World) -> Setting {
    world.nodes.iter_mut().for_each(|node| node.things = Some(Host::default()));
    setting("job/j/1", json!({"things": names(), "percent": 100, "stop_after": 1}).to_string())
}

pub(super) fn judge(world: &mut World, changes: &[Change], family: Family) {
    let hosts = world.nodes.iter().flat_map(|node| &node.things);
    let rejected = BTreeSet::from_iter(hosts.flat_map(|host| host.rejected.clone()));
    assert!(rejected.is_empty() || family != Family::Alive, "rejected: {rejected:?}");
    for changes in changes.chunk_by(|one, other| one.client == other.client) {
        let name = world.clients[changes[0].client].name.clone();
        let summary = agreed(world, &name, &Operation::Summary);
        let shadow = agreed(world, &name, &Operation::Get(String::new()));
        let mut fields = shadow["state"]["reported"].as_object().cloned().unwrap_or_default();
        for change @ Change { token, .. } in changes {
            let is_kept = match change.is_of_job {
                true => summary["executions"][0]["status"] == "SUCCEEDED",
                false => fields.remove(token) == Some(1.into()),
            };
            assert!(
                is_kept || rejected.contains(token) || went_with_lost_node(world, change),
                "{name} lacks {token}"
            );
        }
        assert!(fields.is_empty(), "{name} has fields of another thing: {fields:?}");
    }
}

/// Whether a change is on the disk of a lost node that had custody: as its acceptor, or as a regional node.
fn went_with_lost_node(world: &World, Change { client, token, .. }: &Change) -> bool {
    let Some((lost, disk)) = lost_disk(world) else { return false };
    let mut acknowledged =
        world.clients[*client].script.iter().flat_map(|script| &script.acknowledged);
    let had_custody = world.nodes[lost].role == Role::Regional
        || acknowledged.any(|seen| seen.node == lost && seen.payload.contains(token));
    had_custody && has_text(&disk, meta::THINGS.prefix, token)
}
