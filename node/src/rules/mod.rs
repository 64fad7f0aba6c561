//! The SQL rules of a node: where they come from, and where their rows go.
//!
//! Shards run rules ([`verge_broker_core::rules`]), and append rows to one outbox stream per
//! destination. The [uplink](crate::uplink) carries those of sinks; the tasks here do the rest.
//!
//! | file | responsibility |
//! |---|---|
//! | `backlog`, `tally` | bounds each stream, and counts its bytes |
//! | `reader` | reads a stream for its destination |
//! | `dead_letters` | keeps the rows that a webhook or bridge did not take |
//! | `windows` | restores open windows at a start |
//! | `order` | holds a webhook's rows for those that a client has left elsewhere |
//! | `webhook` | sends rows to HTTP services |
//! | `bridge_task` | exchanges messages with other brokers |
//! | `metrics` | Prometheus counters |

mod backlog;
mod bridge_task;
pub(crate) mod dead_letters;
mod metrics;
mod order;
mod reader;
mod tally;
mod webhook;
mod windows;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::watch;
use verge_broker_core::mail::Mail;
use verge_broker_core::rules::Engine;
use verge_broker_core::shared::NodeShared;
use verge_config::Config;
use verge_config::catalog::Catalog;
use verge_connect::web::blocking;
use verge_mesh_proto::settings::Setting;
use verge_mesh_proto::uplink::SINK_PREFIX;
use verge_rules::{Closing, Destination, Rule, RuleSet, RuleSpec};
use verge_runtime::clock::{instant, wall};
use verge_runtime::supervise::supervise;
use verge_service::bridge::Bridge;
use verge_storage::Batch;

pub(crate) use self::backlog::{Backlog, Outbox};
use self::bridge_task::NodeBridge;
use self::dead_letters::DeadLetters;
use self::reader::Reader;
use self::webhook::Webhook;
use crate::mailbox::shard::ShardMailbox;

/// The start of the key of a replicated rule. Its id follows.
pub(crate) const SETTING_PREFIX: &str = "rule/";

/// Windows are looked at so often however long they are, so that their journals stay short.
const JOURNAL_LOOK: Duration = Duration::from_secs(10);

/// The rules that this node knows.
pub(crate) struct Rules {
    catalog: Catalog,
    shared: Arc<NodeShared>,
    /// This node's name, role and region.
    node: (String, &'static str, String),
    entries: Mutex<Entries>,
    running: watch::Sender<RuleSet>,
    webhooks: Vec<Arc<Webhook>>,
    bridges: Vec<Arc<NodeBridge>>,
    backlogs: backlog::Backlogs,
}

/// A rule that this node knows.
#[derive(Debug, Clone)]
pub(crate) struct Entry {
    pub id: String,
    /// Whether it is a replicated setting, and not in the configuration.
    pub is_replicated: bool,
    /// The rule, or why this node cannot compile it.
    pub rule: Result<Arc<Rule>, String>,
    /// Why it does not run here, although it compiles and applies to this node.
    pub conflict: Option<String>,
}

#[derive(Default)]
struct Entries {
    configured: Vec<Entry>,
    replicated: BTreeMap<String, Entry>,
    /// The same as they were written, also those that do not compile here.
    specs: BTreeMap<String, RuleSpec>,
    /// The sinks that functions write to.
    reserved: Vec<Destination>,
}

impl Rules {
    /// Reads schemas and secrets, and puts the configured and the stored rules in force. `mesh` is the
    /// fingerprint of the node's mesh.
    ///
    /// # Errors
    /// One line that names the key and the cause.
    pub(crate) fn open(
        config: &Config,
        shared: Arc<NodeShared>,
        stored: &[Setting],
        mesh: Option<u64>,
    ) -> Result<Self, String> {
        let webhooks = config.webhooks.iter().enumerate().map(|(index, section)| {
            Webhook::new(&format!("webhooks[{index}]"), section).map(Arc::new)
        });
        let bridges = config.bridges.iter().enumerate().map(|(index, section)| {
            let bridge =
                Bridge::new(&format!("bridges[{index}]"), section, config.node.id.as_str())?;
            let bridge = match mesh {
                Some(mesh) => bridge.in_mesh(section, mesh),
                None => bridge,
            };
            Ok::<_, String>(Arc::new(NodeBridge::new(bridge, Arc::clone(&shared))))
        });
        let this = Self {
            catalog: Catalog::load(config)?,
            shared: Arc::clone(&shared),
            node: (
                config.node.id.to_string(),
                config.node.role.as_str(),
                config.node.region.clone(),
            ),
            entries: Mutex::default(),
            running: watch::Sender::default(),
            webhooks: webhooks.collect::<Result<_, _>>()?,
            bridges: bridges.collect::<Result<_, _>>()?,
            backlogs: backlog::Backlogs::new(config.uplink.backlog_bytes_max as u64),
        };
        let letters = this.dead_letters().clone();
        this.shared.sql.keep_letter.0.get_or_init(|| {
            Box::new(move |to, reason, record, batch| letters.add_input(to, reason, record, batch))
        });
        this.apply(stored);
        this.configure(&config.rules);
        Ok(this)
    }

    /// What rules can name at this node.
    #[must_use]
    pub(crate) fn catalog(&self) -> &Catalog {
        &self.catalog
    }

    /// Replaces the configured rules. One that has not changed keeps its counts.
    pub(crate) fn configure(&self, specs: &[RuleSpec]) {
        let mut entries = self.entries.lock();
        let of = |spec: &RuleSpec| {
            let earlier = entries.configured.iter().find(|entry| entry.id == spec.id);
            self.entry(spec.id.clone(), Ok(spec.clone()), earlier, false)
        };
        entries.configured = specs.iter().map(of).collect();
        self.put_in_force(&mut entries);
    }

    /// Takes the rules among changed settings.
    pub(crate) fn apply(&self, settings: &[Setting]) {
        let (mut entries, mut has_changed) = (self.entries.lock(), false);
        for setting in settings {
            let Some(id) = setting.key.strip_prefix(SETTING_PREFIX) else { continue };
            let earlier = entries.replicated.remove(id);
            entries.specs.remove(id);
            if let Some(value) = &setting.value {
                let spec =
                    serde_json::from_slice::<RuleSpec>(value).map_err(|error| error.to_string());
                entries.specs.extend(spec.iter().map(|spec| (id.to_owned(), spec.clone())));
                let entry = self.entry(id.to_owned(), spec, earlier.as_ref(), true);
                entries.replicated.insert(id.to_owned(), entry);
            }
            has_changed = true;
        }
        if has_changed {
            self.put_in_force(&mut entries);
        }
    }

    /// Replaces the sinks that functions write to, so that their streams are bounded too.
    pub(crate) fn reserve(&self, sinks: Vec<Destination>) {
        let mut entries = self.entries.lock();
        if entries.reserved != sinks {
            entries.reserved = sinks;
            self.put_in_force(&mut entries);
        }
    }

    /// All rules, in the order in which they run.
    #[must_use]
    pub(crate) fn entries(&self) -> Vec<Entry> {
        let entries = self.entries.lock();
        entries.configured.iter().chain(entries.replicated.values()).cloned().collect()
    }

    /// The rules that are replicated settings.
    pub(crate) fn replicated(&self) -> Vec<RuleSpec> {
        self.entries.lock().specs.values().cloned().collect()
    }

    /// Whether a rule applies to this node.
    #[must_use]
    pub(crate) fn applies(&self, spec: &RuleSpec) -> bool {
        spec.applies_to(self.node.1, &self.node.2)
    }

    /// The streams of the outbox that rules have written to.
    #[must_use]
    pub(crate) fn backlogs(&self) -> Vec<Backlog> {
        self.backlogs.snapshot()
    }

    /// Those that wait for the cloud tier, by stream and destination.
    pub(crate) fn waiting_sinks(&self) -> Vec<(u16, String)> {
        self.backlogs.waiting_sinks()
    }

    /// The destinations of those whose first row has waited for long.
    pub(crate) fn stuck_sinks(&self) -> impl Iterator<Item = String> {
        let is_stuck = |backlog: &Backlog| {
            self.backlogs.stall(backlog).time(instant()) >= verge_runtime::stall::STUCK_AFTER
        };
        let sinks = self
            .backlogs()
            .into_iter()
            .filter(|backlog| backlog.destination.starts_with(SINK_PREFIX));
        sinks.filter(is_stuck).map(|backlog| backlog.destination)
    }

    /// Lets webhooks ask those of other nodes.
    pub(crate) fn reach_others_by(&self, hub: crate::mailbox::hub::HubMailbox) {
        self.webhooks.iter().for_each(|it| _ = it.hub.set(hub.clone()));
    }

    /// Takes a frame of another node's webhook.
    pub(crate) fn take_frame(&self, from: verge_model::NodeKey, frame: &[u8]) {
        let Ok(frame) = postcard::from_bytes::<order::Frame>(frame) else { return };
        let webhook = self.webhooks.iter().find(|it| it.destination.stream() == frame.stream);
        // Its node asks again.
        webhook.into_iter().for_each(|it| _ = it.inbox.try_send((from, frame)));
    }

    /// Starts the tasks that close windows, bound the outbox, and serve webhooks and bridges.
    pub(crate) fn start(
        self: &Arc<Self>,
        runtime: &Handle,
        outbox: &Outbox,
        shards: &[ShardMailbox],
    ) {
        let parts =
            (self.running.subscribe(), shards[0].clone(), self.backlogs.clone(), outbox.clone());
        let start = move || {
            let (rules, shard, backlogs, outbox) = parts.clone();
            async move {
                tokio::join!(close_windows(rules.clone(), shard), backlogs.keep(outbox, rules));
                Ok(())
            }
        };
        runtime.spawn(supervise(start, |cause| {
            tracing::error!(cause, "the upkeep of windows and outboxes restarts")
        }));
        if let Err(error) = self.dead_letters().load(&*outbox.store) {
            tracing::error!(%error, "dead letters cannot be read");
        }
        for webhook in self.webhooks.iter().cloned() {
            let to = webhook.destination.clone();
            self.serve((runtime, outbox), to, move |stream| Arc::clone(&webhook).run(stream));
        }
        for (bridge, shard) in self.bridges.iter().cloned().zip(shards.iter().cloned().cycle()) {
            let (to, parts) = (bridge.bridge.destination().clone(), (shard, outbox.clone()));
            self.serve((runtime, outbox), to, move |it| Arc::clone(&bridge).run(parts.clone(), it));
        }
    }

    /// Runs a task of a destination, and again if it fails.
    fn serve<F: Future<Output = ()> + Send + 'static>(
        &self,
        (runtime, outbox): (&Handle, &Outbox),
        to: Destination,
        task: impl Fn(Reader) -> F + Send + 'static,
    ) {
        self.backlogs.name(&to);
        let (backlogs, outbox, reported) =
            (self.backlogs.clone(), outbox.clone(), (self.backlogs.clone(), to.clone()));
        let start = move || {
            let task = Reader::new(backlogs.clone(), outbox.clone(), to.clone()).map(&task);
            async move {
                task?.await;
                Ok(())
            }
        };
        runtime.spawn(supervise(start, move |cause| reported.0.note_failure(&reported.1, cause)));
    }

    pub(crate) fn dead_letters(&self) -> &DeadLetters {
        &self.backlogs.dead_letters
    }

    /// Discards some dead letters of a destination, or all; with `replays` it sends their rows again. Returns
    /// how many there were.
    pub(crate) async fn take_dead_letters(
        &self,
        outbox: &Outbox,
        (to, numbers, replays): (Destination, Option<Vec<u64>>, bool),
    ) -> Result<usize, String> {
        let letters = self.dead_letters().clone();
        let numbers =
            numbers.unwrap_or_else(|| letters.list(Some(&to)).into_iter().map(|it| it.1).collect());
        let store = Arc::clone(&outbox.store);
        let taking = blocking(move || {
            let mut batch = Batch::new();
            let count = letters.take(&*store, (&to, &numbers, replays), &mut batch);
            count.map(|count| (count, batch)).map_err(|error| error.to_string())
        });
        let outcome = match taking.await {
            Ok((count, batch)) => outbox.commit(batch).await.map(|()| count),
            Err(cause) => Err(cause),
        };
        outcome.inspect_err(|_| drop(self.dead_letters().load(&*outbox.store)))
    }

    /// A line for each rule that has failed or cannot work as meant, and for each webhook and bridge that fails or is stuck.
    pub(crate) fn warnings(&self) -> impl Iterator<Item = String> {
        let failed = self.dead_letters().of_rules().into_iter().map(|(id, count)| {
            format!("rule {id} has failed for {count} inputs: `verge ctl dead-letters --node {}` has them and the causes", self.node.0)
        });
        let doubt = |rule: &Arc<Rule>| {
            Some(format!("rule {}: {}", rule.spec().id, rule.query().doubts().first()?))
        };
        let doubts = Vec::from_iter(self.running.borrow().rules().iter().filter_map(doubt));
        let bridges = self.bridges.iter().filter_map(|bridge| bridge.warning());
        failed.chain(self.invalid()).chain(doubts).chain(bridges).chain(self.destination_warnings())
    }

    /// A line for each rule that is meant for this node, and misses its inputs.
    fn invalid(&self) -> Vec<String> {
        let entries = self.entries.lock();
        let line = |entry: &Entry| {
            let cause = match &entry.rule {
                Ok(rule) => {
                    let query = rule.query();
                    let is_here = |name| self.bridges.iter().any(|bridge| bridge.name() == name);
                    let has_inputs = !query.takes_only_bridges() || query.bridges().any(is_here);
                    entry.conflict.as_ref().filter(|_| has_inputs)?
                }
                Err(cause) => entries
                    .specs
                    .get(&entry.id)
                    .is_none_or(|spec| self.applies(spec))
                    .then_some(cause)?,
            };
            Some(format!("rule {} does not run at this node: {cause}", entry.id))
        };
        entries.configured.iter().chain(entries.replicated.values()).filter_map(line).collect()
    }

    /// The cloud tier reports on sinks.
    fn destination_warnings(&self) -> impl Iterator<Item = String> {
        let own = self.backlogs().into_iter().filter(|it| !it.destination.starts_with(SINK_PREFIX));
        own.filter_map(|it| {
            self.backlogs.stall(&it).warning(
                &it.destination.replace(':', " "),
                it.error.is_some(),
                instant(),
            )
        })
    }

    fn entry(
        &self,
        id: String,
        spec: Result<RuleSpec, String>,
        earlier: Option<&Entry>,
        is_replicated: bool,
    ) -> Entry {
        let kept = earlier.and_then(|entry| entry.rule.as_ref().ok());
        let rule = spec.and_then(|spec| match kept.filter(|rule| *rule.spec() == spec) {
            Some(rule) => Ok(Arc::clone(rule)),
            None => Rule::compile(spec, self.catalog.schemas())
                .map(|rule| Arc::new(rule.following(&self.running.borrow()))),
        });
        if let Err(cause) = &rule {
            tracing::error!(rule = id, cause, "a rule does not run at this node");
        }
        Entry { id, is_replicated, rule, conflict: None }
    }

    fn put_in_force(&self, Entries { configured, replicated, reserved, .. }: &mut Entries) {
        let mut set = RuleSet::default();
        for entry in configured.iter_mut().chain(replicated.values_mut()) {
            let Some(rule) = entry.rule.as_ref().ok().filter(|it| self.applies(it.spec())) else {
                continue;
            };
            let added =
                self.catalog.has_destinations(rule).and_then(|()| set.push(Arc::clone(rule)));
            entry.conflict = added.err();
            if let Some(cause) = &entry.conflict {
                tracing::error!(rule = entry.id, cause, "a rule does not run at this node");
            }
        }
        for sink in reserved.iter() {
            if let Err(cause) = set.reserve([sink]) {
                tracing::error!(%sink, cause, "a function's sink has no outbox stream of its own");
            }
        }
        set.end(&self.running.borrow(), wall().0);
        let known = configured.iter().chain(replicated.values());
        let elsewhere = known.filter_map(|entry| entry.rule.as_deref().ok());
        let elsewhere = elsewhere.filter(|rule| rule.spec().enable && !self.applies(rule.spec()));
        self.bridges.iter().for_each(|bridge| bridge.note_missing(elsewhere.clone(), self.node.1));
        Engine::replace(&self.shared, &self.node.0, set.clone(), self.catalog.validations());
        self.running.send_replace(set);
    }
}

/// Tells a shard whenever a window ends.
async fn close_windows(mut rules: watch::Receiver<RuleSet>, shard: ShardMailbox) {
    loop {
        let now = wall().0;
        let end = rules.borrow_and_update().next_window_end(now);
        // One more millisecond, because the shard reads the clock by itself.
        let left = Duration::from_millis(end.map_or(0, |end| end - now + 1)).min(JOURNAL_LOOK);
        tokio::select! {
            () = tokio::time::sleep(left), if end.is_some() => {}
            changed = rules.changed() => if changed.is_err() { return },
        }
        shard.put(Mail::CloseWindows(Closing::Due));
    }
}
