//! Features outside the MQTT standard that users of other brokers expect.
//!
//! | file | feature |
//! |---|---|
//! | [`rewrite`] | rewriting of topics and filters |
//! | [`auto_subscribe`] | subscriptions every client gets |
//! | [`exclusive`] | `$exclusive/<filter>`: one subscriber at a time |
//! | [`delayed`] | `$delayed/<seconds>/<topic>`: delayed publishing |
//! | [`events`] | client events as messages |
//! | [`topic_metrics`] | per-topic counters |
//! | [`session_rule`] | per-session durability level |
//! | [`v2x`] | routing of ETSI messages by their own positions |
//!
//! An unused extension costs one branch.

pub mod counts;
pub mod delayed;
pub mod exclusive;

use verge_broker_types::auto_subscribe::AutoSubscription;
use verge_broker_types::events::EventSettings;
use verge_broker_types::queue::QueueSettings;
use verge_broker_types::rewrite::Rewrites;
use verge_broker_types::session_rule::SessionRules;
use verge_broker_types::topic_metrics::TopicMetrics;
use verge_warnings::v2x::V2x;

pub use self::counts::ExtensionCounts;
pub use self::delayed::DelayedBounds;
pub use self::exclusive::ExclusiveFilters;

/// The extensions of a node, shared by its threads.
#[derive(Debug, Default)]
pub struct Extensions {
    /// Rules for topics and filters.
    pub rewrites: Rewrites,
    /// What every client is subscribed to at CONNECT.
    pub auto_subscribe: Vec<AutoSubscription>,
    /// Filters with one subscriber at a time.
    pub exclusive: ExclusiveFilters,
    /// How much may wait to be published.
    pub delayed: DelayedBounds,
    /// Which events of clients are published.
    pub events: EventSettings,
    /// Counts of single topics.
    pub topic_metrics: TopicMetrics,
    /// What is promised, and what a full queue does, by whose session it is.
    pub sessions: SessionRules,
    /// Policies of queues.
    pub queues: QueueSettings,
    /// The topics whose payloads are ETSI messages.
    pub v2x: V2x,
    /// What happened.
    pub counts: ExtensionCounts,
}

impl Extensions {
    /// Whether a client's User Name is needed after CONNECT.
    #[must_use]
    pub(crate) fn keep_user(&self) -> bool {
        let rewrites = self.rewrites.of_publish() || self.rewrites.of_subscribe();
        let rules = rewrites || self.sessions.of_users();
        rules || !self.auto_subscribe.is_empty() || !self.events.on.is_empty()
    }
}
