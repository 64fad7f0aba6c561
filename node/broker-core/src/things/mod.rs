//! Connects [shadows and jobs](verge_things) with shards, hub and admin API.
//!
//! A request is an ordinary message, which the planner also stores for the [`ThingDriver`]. That runs on
//! a thread of its own. The first shard commits its rows in one batch with its messages and their rules.
//!
//! | file | responsibility |
//! |---|---|
//! | `access` | which things a client may use |
//! | `driver` | turns inputs into steps, and outputs into mail |
//! | `unattended` | bounds the requests that no client waits for |

pub(crate) mod access;
pub mod driver;
mod unattended;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use parking_lot::Mutex;
use verge_mesh_proto::settings::Setting;
use verge_model::principal::RULE_PRINCIPAL;
use verge_model::{NodeKey, Principal};
use verge_things::view::Overview;
use verge_things::{Answer, Members, Request, Reserved, SETTING_PREFIX, grant_topic};

pub use self::access::without_sdk_metrics;
pub(crate) use self::driver::Requester;
pub use self::driver::ThingDriver;
pub(crate) use self::unattended::Unattended;
use crate::components::{Inbound, Peer};
use crate::shared::NodeShared;

/// The `clientid` of the node's messages in rules.
pub const SENDER: &str = "$things";

/// What the unanswered requests of a client, and those of all clients, may cost. The same holds once more
/// for those of a thing, and of all things, that no client waits for.
pub(crate) const CLIENT_BYTES_MAX: usize = 512 * 1024;
pub(crate) const NODE_BYTES_MAX: usize = 32 * 1024 * 1024;
/// What a request costs beside its payload.
pub(crate) const REQUEST_BYTES: usize = 4 * 1024;

/// The node's settings for shadows and jobs.
#[derive(Debug, Clone, Default)]
pub struct ThingSettings {
    /// Users that may use any thing.
    pub backends: Vec<String>,
    /// Roles that may.
    pub backend_roles: Vec<String>,
    /// A client's thing is its ClientId, although it chooses that.
    pub trusts_client_id: bool,
    /// The size of a unit's cache.
    pub documents_max: u64,
    /// The node is configured to join others.
    pub has_seeds: bool,
}

/// The inputs of the driver, and who waits for its answers.
#[derive(Default)]
pub struct ThingService {
    on: OnceLock<Running>,
    /// The driver takes them also while it waits for the disk.
    inputs: Mutex<Vec<Input>>,
    waiters: Mutex<BTreeMap<u64, Waiter>>,
    /// The cost of clients' unanswered requests.
    pub(crate) owed_bytes: AtomicUsize,
    pub(crate) unattended: Unattended,
    overview: Mutex<Arc<Overview>>,
}

struct Running {
    settings: ThingSettings,
    wake: Box<dyn Fn() + Send + Sync>,
}

pub(crate) enum Input {
    Request(Box<Request>, Option<Waiter>),
    /// A thing, the number of a session, and its roles unless it has gone.
    Client(String, u64, Option<Vec<String>>),
    Setting(String, Option<Bytes>),
    Members(Members),
    LinkUp(Peer),
    LinkDown(NodeKey),
    /// A leaf may read more than before.
    Widened(NodeKey),
    Frame(Inbound),
    Committed(bool),
    Overview(Box<dyn FnOnce(Overview) + Send>),
}

pub(crate) enum Waiter {
    Client(Requester),
    Call(Box<dyn FnOnce(Answer) + Send>),
}

impl ThingService {
    /// Whether the node has shadows and jobs.
    #[inline]
    pub fn is_on(&self) -> bool {
        self.on.get().is_some()
    }

    /// Makes a request. The caller bounds how many wait.
    pub fn call(&self, request: Request, answer: impl FnOnce(Answer) + Send + 'static) {
        self.push(Input::Request(request.into(), Some(Waiter::Call(Box::new(answer)))));
    }

    /// The state after all earlier inputs.
    pub fn overview(&self, answer: impl FnOnce(Overview) + Send + 'static) {
        self.push(Input::Overview(Box::new(answer)));
    }

    /// The state after the driver's last turn.
    pub fn last_overview(&self) -> Arc<Overview> {
        Arc::clone(&self.overview.lock())
    }

    pub(crate) fn settings(&self) -> Option<&ThingSettings> {
        self.on.get().map(|it| &it.settings)
    }

    /// The thing for which a message on this topic is a request.
    pub(crate) fn requested_by(&self, topic: &str) -> Option<String> {
        Some(self.settings().and_then(|_| Reserved::of(topic)?.request())?.0)
    }

    pub(crate) fn push(&self, input: Input) {
        if let Some(running) = self.on.get() {
            self.inputs.lock().push(input);
            (running.wake)();
        }
    }

    pub(crate) fn requester(&self, ticket: u64) -> Option<Requester> {
        if let Waiter::Client(it) = self.waiters.lock().get(&ticket)? { Some(*it) } else { None }
    }

    pub(crate) fn take_waiter(&self, ticket: u64) -> Option<Waiter> {
        self.waiters.lock().remove(&ticket)
    }

    /// Whether a drain waits for changes that are only here. A shutdown does not if nobody takes them.
    pub(crate) fn delays_drain(&self, ends: bool) -> bool {
        let overview = self.last_overview();
        let has_changes = overview.unsent > 0
            || self.owed_bytes.load(Ordering::Relaxed) > 0
            || !self.unattended.is_empty();
        has_changes && !(ends && (overview.replicas.is_empty() || overview.is_replica))
    }

    pub(crate) fn apply_setting(&self, setting: &Setting) {
        if let Some(key) = setting.key.strip_prefix(SETTING_PREFIX) {
            self.push(Input::Setting(key.into(), setting.value.clone()));
        }
    }
}

impl NodeShared {
    /// Whether this node's grant has a topic; for a request, all topics of its thing.
    pub(crate) fn is_granted_topic(&self, author: Option<&str>, topic: &str) -> bool {
        // A rule runs for a moment after its permit is retired, and nobody can be told of a refusal.
        let is_of_rule = || {
            author.is_some_and(|author| Principal::of_author(author).1.name == Some(RULE_PRINCIPAL))
        };
        let is_in_retired_permit = || {
            is_of_rule()
                && self.grants.accepts(self.node, author, topic)
                && self.grants.was_permitted(author, topic)
        };
        (self.grants.may_publish(self.node, author, topic) || is_in_retired_permit())
            && self.things.requested_by(topic).is_none_or(|it| self.is_granted_thing(&it))
    }

    /// Whether other nodes take this one's changes of a thing.
    #[must_use]
    pub fn is_granted_thing(&self, thing: &str) -> bool {
        !self.grants.is_enforced() || self.grants.may_publish(self.node, None, &grant_topic(thing))
    }
}

impl fmt::Debug for ThingService {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ThingService")
    }
}
