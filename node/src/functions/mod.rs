//! The [WebAssembly functions](verge_functions) of a node: which are deployed, and which run here.
//!
//! | file | responsibility |
//! |---|---|
//! | [`deployment`] | versions and modules as replicated settings |
//! | `worker` | the thread that runs the calls |
//! | `running` | its functions, and the commits of their durable state |
//! | [`trial`] | runs a function without a node |

pub(crate) mod deployment;
mod running;
pub(crate) mod trial;
mod worker;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use verge_broker_core::rules::Engine;
use verge_broker_core::shared::NodeShared;
use verge_config::Config;
use verge_functions::{Activity, Count, FUNCTIONS_MAX, Function};
use verge_mesh_proto::settings::Setting;
use verge_service::admin::metrics::family;

use self::deployment::{Deployment, FUNCTION_PREFIX, MODULE_PREFIX, Version};
use self::running::Running;
use self::worker::{Inbox, Program};
use crate::mailbox::shard::ShardMailbox;
use crate::rules::Rules;

/// The functions that this node knows.
pub(crate) struct Functions {
    shared: Arc<NodeShared>,
    /// They keep the outbox, which functions write to as well.
    rules: Arc<Rules>,
    /// This node's name, role and region.
    node: (Arc<str>, &'static str, String),
    known: Mutex<Known>,
    inbox: Arc<Inbox>,
    /// Held while the admin API reads a deployment and issues the next.
    pub changing: tokio::sync::Mutex<()>,
}

#[derive(Default)]
struct Known {
    entries: BTreeMap<String, Entry>,
    /// The parts of modules, by their keys.
    parts: BTreeMap<String, Bytes>,
}

/// A function that this node knows.
#[derive(Debug, Clone)]
pub(crate) struct Entry {
    /// Its versions.
    pub deployment: Deployment,
    /// What became of the first of them here.
    pub readiness: Readiness,
    /// Its queue, counts and log here.
    pub activity: Arc<Activity>,
    /// `None` if an earlier release has deployed it.
    pub(crate) created_at: Option<u64>,
    /// What runs. It is the previous version until the module of a new one has arrived.
    running: Option<(Version, Program)>,
}

/// Whether a version can run at this node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Readiness {
    /// It is in force.
    Ready,
    /// It is for another role or region.
    Off,
    /// Its module has not arrived.
    Waiting,
    /// It cannot run, for this reason.
    Invalid(String),
}

impl Functions {
    /// Puts the stored functions in force. Their calls queue up until [`Self::start`].
    #[must_use]
    pub(crate) fn open(
        config: &Config,
        shared: Arc<NodeShared>,
        rules: Arc<Rules>,
        stored: &[Setting],
    ) -> Self {
        let node = &config.node;
        let this = Self {
            shared,
            rules,
            node: (node.id.as_str().into(), node.role.as_str(), node.region.clone()),
            known: Mutex::default(),
            inbox: Arc::default(),
            changing: <_>::default(),
        };
        this.apply(stored);
        this
    }

    /// Starts the thread that runs the calls, and gives their outputs to `shard`.
    ///
    /// # Errors
    /// The system gives no thread.
    pub(crate) fn start(&self, shard: ShardMailbox) -> std::io::Result<()> {
        let (inbox, node) = (Arc::clone(&self.inbox), Arc::clone(&self.node.0));
        let thread = std::thread::Builder::new().name("functions".to_owned());
        let running = Running::new(Arc::clone(&inbox), shard, Arc::downgrade(&self.shared), node);
        thread.spawn(move || worker::run(&inbox, running)).map(drop)
    }

    /// Takes the functions and modules among changed settings.
    pub(crate) fn apply(&self, settings: &[Setting]) {
        let (mut known, mut has_changed, mut removed) = (self.known.lock(), false, Vec::new());
        for Setting { key, value, .. } in settings {
            match (key.strip_prefix(FUNCTION_PREFIX), value) {
                (Some(name), Some(json)) => {
                    let entry =
                        known.entries.entry(name.to_owned()).or_insert_with(|| self.new_entry());
                    let created_at = deployment::created_at(json).or(entry.created_at);
                    if created_at != entry.created_at {
                        *entry = Entry { created_at, ..self.new_entry() };
                    }
                    entry.deployment = serde_json::from_slice(json).unwrap_or_default();
                }
                (Some(name), None) => {
                    known.entries.remove(name);
                    removed.push(name.to_owned());
                }
                (None, _) if !key.starts_with(MODULE_PREFIX) => continue,
                (None, Some(part)) => drop(known.parts.insert(key.clone(), part.clone())),
                (None, None) => drop(known.parts.remove(key)),
            }
            has_changed = true;
        }
        if has_changed {
            self.put_in_force(&mut known, removed);
        }
    }

    /// All functions, by name.
    #[must_use]
    pub(crate) fn entries(&self) -> BTreeMap<String, Entry> {
        self.known.lock().entries.clone()
    }

    /// The metrics in Prometheus's text format.
    #[must_use]
    pub(crate) fn metrics(&self) -> String {
        let entries = self.entries();
        let counts = entries.iter().flat_map(|(name, entry)| {
            Count::ALL.map(|(count, result)| {
                (vec![("function", name.as_str()), ("result", result)], entry.activity.count(count))
            })
        });
        let suspended = entries.iter().map(|(name, entry)| {
            (vec![("function", name.as_str())], entry.activity.status().is_suspended.into())
        });
        family("function_results_total", "Calls and outputs of each function, by result", counts)
            + &family(
                "function_suspended",
                "1 while a function is suspended for a sender, and has served no other since",
                suspended,
            )
    }

    fn new_entry(&self) -> Entry {
        let inbox = Arc::downgrade(&self.inbox);
        let activity =
            Arc::new(Activity::new(move || inbox.upgrade().iter().for_each(|it| it.wake())));
        Entry {
            deployment: Deployment::default(),
            readiness: Readiness::Waiting,
            activity,
            created_at: None,
            running: None,
        }
    }

    fn put_in_force(&self, Known { entries, parts }: &mut Known, removed: Vec<String>) {
        for (place, (name, entry)) in entries.iter_mut().enumerate() {
            let prepared = match place {
                ..FUNCTIONS_MAX => self.prepare(name, entry, parts),
                _ => Err(format!("there are more than {FUNCTIONS_MAX} functions")),
            };
            entry.readiness = prepared.unwrap_or_else(|cause| {
                tracing::error!(function = name, cause, "a function does not run at this node");
                Readiness::Invalid(cause)
            });
            if !matches!(entry.readiness, Readiness::Ready | Readiness::Waiting) {
                entry.running = None;
            }
        }
        let running = entries.values().filter_map(|entry| entry.running.as_ref());
        let programs: Vec<Program> = running.map(|(_, program)| program.clone()).collect();
        let functions: Vec<_> =
            programs.iter().map(|(function, ..)| Arc::clone(function)).collect();
        self.rules.reserve(functions.iter().flat_map(|it| it.sinks()).cloned().collect());
        self.inbox.replace(programs, removed);
        Engine::replace_functions(&self.shared, functions);
    }

    /// Makes the first version of an entry the one that runs, if it can.
    fn prepare(
        &self,
        name: &str,
        entry: &mut Entry,
        parts: &BTreeMap<String, Bytes>,
    ) -> Result<Readiness, String> {
        let version = entry.deployment.versions.first().ok_or("its setting is not understood")?;
        if !version.spec.applies_to(self.node.1, &self.node.2) {
            return Ok(Readiness::Off);
        }
        if entry.running.as_ref().is_none_or(|(running, _)| running != version) {
            let Some(module) = version.module(name, parts)? else { return Ok(Readiness::Waiting) };
            let function = Function::new(name, version.spec.clone(), Arc::clone(&entry.activity))?;
            entry.running = Some((version.clone(), (Arc::new(function), module, entry.created_at)));
        }
        Ok(Readiness::Ready)
    }
}

impl Drop for Functions {
    fn drop(&mut self) {
        self.inbox.close();
    }
}
