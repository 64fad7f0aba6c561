//! The declared [work queues](verge_queues), as shards, hub and admin API share them.
//!
//! The planner collects messages, `hub/queues.rs` runs the queues, and `shard/workers` serves workers.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::{Mutex, RwLock};
use verge_mesh_proto::settings::Setting;
use verge_mqtt_proto::TopicFilter;
use verge_mqtt_proto::session::Held;
use verge_queues::{Collected, Declared, Io, Lease, Outcome, Queues, SETTING_PREFIX, WorkerId};

use crate::shared::NodeShared;

type Call = Box<dyn FnOnce(&mut Queues, &mut Io<'_>) + Send>;

/// An input of the hub's queues.
pub enum QueueMail {
    /// Messages that a shard has collected, and whether their batch was stored.
    Collected(Vec<Collected>, bool),
    /// The window of a queue's worker; `None` if it has left.
    Worker(Arc<str>, WorkerId, Option<usize>),
    /// What a queue's worker has done with a message.
    Outcome(Arc<str>, WorkerId, Lease, Outcome),
    /// Whether the node is drained, and if so whether it stops afterwards.
    Drain(Option<bool>),
    /// A request of the admin API.
    Call(Call),
}

/// A queue before and after a change of its setting.
#[derive(Debug)]
pub(crate) struct Declaration {
    pub(crate) name: Arc<str>,
    pub(crate) before: Option<Arc<Declared>>,
    pub(crate) after: Option<Arc<Declared>>,
}

#[derive(Debug, Default)]
pub(crate) struct WorkQueues {
    all: RwLock<BTreeMap<Arc<str>, Arc<Declared>>>,
    is_on: AtomicBool,
    /// Those that the hub has yet to apply. The stored ones come before it exists.
    pub(crate) declarations: Mutex<Vec<Declaration>>,
    /// What the hub's backlogs hold, for the ledger.
    pub(crate) held: Mutex<Held>,
    /// Whether they hold anything, and whether no other node would take it in a drain.
    pub(crate) is_holding: AtomicBool,
    pub(crate) is_stranded: AtomicBool,
}

impl WorkQueues {
    #[inline]
    pub(crate) fn is_on(&self) -> bool {
        self.is_on.load(Ordering::Relaxed)
    }

    pub(crate) fn named(&self, name: &str) -> Option<Arc<Declared>> {
        self.all.read().get(name).cloned()
    }

    /// The queue that a shared subscription joins.
    pub(crate) fn of_group(&self, group: &str) -> Option<Arc<Declared>> {
        let name = group.split('/').nth(1).filter(|_| self.is_on())?;
        let queue = self.named(name.rsplit(':').next()?)?;
        groups_of(&queue).iter().any(|it| it.as_str() == group).then_some(queue)
    }

    /// The queues that collect a topic. As `#` leaves out `$aws/`, so does a filter for a mountpoint.
    pub(crate) fn of_topic(&self, topic: &str) -> Vec<Arc<Declared>> {
        let collects = |it: &&Arc<Declared>| {
            it.filter.matches(topic)
                && (!topic.contains("/$aws/") || it.spec.topic_filter.contains("$aws/"))
        };
        self.all.read().values().filter(collects).cloned().collect()
    }

    /// Whether a drain waits for messages that are still here. A shutdown does not if nobody takes them.
    pub(crate) fn delays_drain(&self, ends: bool) -> bool {
        self.is_holding.load(Ordering::Relaxed)
            && !(ends && self.is_stranded.load(Ordering::Relaxed))
    }
}

/// The subscriptions that join a queue: by `$queue`, then by `$share`.
pub(crate) fn groups_of(queue: &Declared) -> [&TopicFilter; 2] {
    [&queue.queue_group, &queue.share_group]
}

impl NodeShared {
    /// Puts a setting into force if it is a work queue's. Call it with the stored settings before any
    /// session is restored; the hub does so for later ones.
    pub fn apply_queue_setting(&self, setting: &Setting) {
        let Some(name) = setting.key.strip_prefix(SETTING_PREFIX) else { return };
        let before = self.work.named(name);
        let parse = |json: &[u8]| -> Result<_, Box<dyn std::error::Error>> {
            Ok(Arc::new(Declared::new(name, serde_json::from_slice(json)?, before.as_deref())?))
        };
        let after = match setting.value.as_deref().map(parse).transpose() {
            Ok(after) => after,
            Err(cause) => return tracing::error!(name, %cause, "a work queue is not understood"),
        };
        // In this order a message that is published meanwhile may reach a worker twice, but is not lost.
        let is_kept = |old: &Declared| after.as_ref().is_some_and(|it| it.filter == old.filter);
        for group in before.iter().filter(|it| !is_kept(it)).flat_map(|it| groups_of(it)) {
            self.router.set_collected(group, false);
        }
        let mut all = self.work.all.write();
        // Added under the lock, so that the hub finds it before the first message.
        self.work.declarations.lock().push(Declaration {
            name: name.into(),
            before,
            after: after.clone(),
        });
        all.remove(name);
        all.extend(after.iter().map(|it| (Arc::clone(&it.name), Arc::clone(it))));
        self.work.is_on.store(!all.is_empty(), Ordering::Relaxed);
        drop(all);
        after
            .iter()
            .flat_map(|it| groups_of(it))
            .for_each(|it| self.router.set_collected(it, true));
        self.router.changed();
    }

    /// The declared work queues, by name.
    #[must_use]
    pub fn work_queues(&self) -> Vec<Arc<Declared>> {
        self.work.all.read().values().cloned().collect()
    }
}
