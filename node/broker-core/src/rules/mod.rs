//! Runs [SQL rules](verge_rules) for the messages and events of this node.
//!
//! A rule runs on the shard that accepts a message. Its outbox rows and republished messages go
//! into the batch of that message, so one acknowledgement covers them all. The same inputs are
//! queued as calls of [functions](verge_functions), whose outputs come back as mail.
//!
//! | file | responsibility |
//! |---|---|
//! | `input` | the fields of messages and events |
//! | `marking` | gives rows their marks |
//! | `order` | keeps a client's rows in order when it moves |
//! | `row_clock` | the number that orders them |
//! | `run` | evaluates rules and plans their effects |

pub mod full;
pub(crate) mod input;
mod marking;
pub(crate) mod order;
mod row_clock;
pub(crate) mod run;
pub mod stored;

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use parking_lot::RwLock;
use verge_broker_types::rules::Validation;
use verge_functions::Function;
use verge_rules::action::Publication;
use verge_rules::{Destination, Effect, Event, RuleSet};

use crate::admission::Refusal;
use crate::shared::NodeShared;

/// The events for which every message must take the planner's path.
const MESSAGE_EVENTS: u32 = Event::Delivered.bit()
    | Event::Acked.bit()
    | Event::Dropped.bit()
    | Event::DeliveryDropped.bit();

/// The rules and validations in force.
#[derive(Debug, Default)]
pub struct Engine {
    active: RwLock<Arc<Active>>,
    /// The bits of the selected events, and [`Self::ANY`].
    bits: AtomicU32,
    pub(crate) clock: row_clock::RowClock,
    /// Without it, the input of a rule that fails is only counted.
    pub keep_letter: Keeper,
    /// The outboxes and work queues that are full.
    pub stoppage: full::Stoppage,
}

/// Where the dead letters of rules go, once the node has said so.
#[derive(Default)]
pub struct Keeper(pub std::sync::OnceLock<stored::KeepLetter>);

impl std::fmt::Debug for Keeper {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Keeper")
    }
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Active {
    /// The name of this node.
    pub(crate) node: String,
    pub(crate) rules: RuleSet,
    pub(crate) validations: Arc<[Validation]>,
    pub(crate) functions: Vec<Arc<Function>>,
}

impl Active {
    /// The bits of the events that rules and functions select.
    fn event_bits(&self) -> u32 {
        self.functions.iter().fold(self.rules.event_bits(), |bits, it| bits | it.event_bits())
    }
}

/// A message that another system delivers into this node.
pub struct Ingress {
    /// The bridge that it came over. Rules do not send it back there.
    pub source: Destination,
    /// The message.
    pub publication: Publication,
    /// Its properties, but for those that `publication` has.
    pub properties: verge_mqtt_proto::OwnedPublishProperties,
    /// Told whether it is in this node's custody.
    pub custody: Custody,
}

/// What one call of a function has published and written.
pub struct Outputs {
    pub function: Arc<Function>,
    /// Its messages and rows.
    pub effects: Vec<Effect>,
    /// The functions whose outputs led to the call.
    pub callers: Vec<Arc<str>>,
    /// Told whether they are in this node's custody.
    pub custody: Custody,
}

/// The answer to an [`Ingress`] or to [`Outputs`].
pub struct Custody(pub Box<dyn FnOnce(bool) + Send>);

impl fmt::Debug for Custody {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Custody")
    }
}

/// What rules need of a topic's messages.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Interest {
    #[default]
    None,
    /// They must see them, so no fast path applies.
    Reads,
    /// They may append rows to the outbox, or a work queue collects them.
    Stores,
}

impl Engine {
    /// Set while there is any rule, validation or function.
    const ANY: u32 = 1 << 31;

    /// Set while spans are recorded, which the fast paths would not do.
    const TRACED: u32 = 1 << 30;

    /// Set while there is any validation.
    const VALIDATES: u32 = 1 << 29;

    /// Puts rules and validations in force at all shards of the node with this name.
    pub fn replace(
        shared: &NodeShared,
        node: &str,
        rules: RuleSet,
        validations: Arc<[Validation]>,
    ) {
        Self::change(shared, |active| {
            (active.node, active.rules, active.validations) = (node.to_owned(), rules, validations);
        });
    }

    /// Puts functions in force at all shards.
    pub fn replace_functions(shared: &NodeShared, functions: Vec<Arc<Function>>) {
        Self::change(shared, |active| active.functions = functions);
    }

    fn change(shared: &NodeShared, change: impl FnOnce(&mut Active)) {
        let mut guard = shared.sql.active.write();
        let active = Arc::make_mut(&mut guard);
        change(active);
        let is_empty = active.rules.rules().is_empty()
            && active.validations.is_empty()
            && active.functions.is_empty();
        let bits = active.event_bits() | if is_empty { 0 } else { Self::ANY };
        let bits = bits | if shared.spans.is_on() { Self::TRACED } else { 0 };
        let bits = bits | if active.validations.is_empty() { 0 } else { Self::VALIDATES };
        shared.sql.bits.store(bits, Ordering::Relaxed);
        drop(guard);
        if bits & Event::Usage.bit() != 0 {
            shared.realms.start_metering();
        }
        // Shards cache each topic's interest with its recipients.
        shared.router.changed();
    }

    #[inline]
    pub(crate) fn is_active(&self) -> bool {
        self.bits.load(Ordering::Relaxed) != 0
    }

    #[inline]
    pub(crate) fn has_validations(&self) -> bool {
        self.bits.load(Ordering::Relaxed) & Self::VALIDATES != 0
    }

    /// Checks a payload against every validation of its topic. A failure is counted.
    #[inline(never)]
    pub(crate) fn validate(
        &self,
        topic: &str,
        payload: &[u8],
        retain: bool,
    ) -> Result<(), Refusal> {
        // An empty retained message removes one, and has no content to validate.
        let (active, has_content) = (self.active(), !(retain && payload.is_empty()));
        let fails = |validation: &&Validation| {
            has_content
                && validation.filter.matches(topic)
                && validation.message_type.validate(payload).is_err()
        };
        let Some(failed) = active.validations.iter().find(fails) else { return Ok(()) };
        failed.refused.fetch_add(1, Ordering::Relaxed);
        Err(Refusal::Invalid { validation: failed.name.as_str().into() })
    }

    /// Whether a rule selects an event.
    #[inline]
    pub(crate) fn wants(&self, event: Event) -> bool {
        self.bits.load(Ordering::Relaxed) & event.bit() != 0
    }

    pub(crate) fn active(&self) -> Arc<Active> {
        Arc::clone(&self.active.read())
    }

    pub(crate) fn interest_in(&self, topic: &str) -> Interest {
        if !self.is_active() {
            return Interest::None;
        }
        let active = self.active.read();
        let reads = self.bits.load(Ordering::Relaxed) & (MESSAGE_EVENTS | Self::TRACED) != 0
            || active.validations.iter().any(|it| it.filter.matches(topic))
            || active.functions.iter().any(|it| it.takes_topic(topic));
        let of_rules = active.rules.for_topic(topic).map(|rule| match rule.destinations().next() {
            Some(_) => Interest::Stores,
            None => Interest::Reads,
        });
        of_rules.max().unwrap_or(if reads { Interest::Reads } else { Interest::None })
    }
}
