//! Topic rules: the class, durability level, scope, uplink and full-queue policy that an operator
//! configures for topics.
//!
//! Rules are tried in the order they are written. Each field is taken from the first matching rule
//! that sets it, so a rule for one topic can precede a catch-all rule and override a single field.

mod well_known;

use std::sync::atomic::{AtomicU32, Ordering};

use parking_lot::RwLock;
use verge_access::readable::filters::overlap;
use verge_broker_types::queue::QueuePolicy;
use verge_broker_types::scope::Scope;
use verge_model::{Class, Mutation};
use verge_mqtt_proto::TopicFilter;
use verge_storage::promise::Promise;

use crate::router::parts::FilterParts;
use crate::router::trie::LevelTrie;

/// Most rules of a node. They are written by hand; the bound is far above what anyone reads.
pub const RULES_MAX: usize = 1024;

/// The stream that uplinked messages of every rule go to.
pub const UPLINK_STREAM: u16 = 0;

/// One rule, as configured. `None` leaves a field to later rules.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TopicRule {
    /// Which topics.
    pub filter: TopicFilter,
    pub class: Option<Class>,
    /// What an acknowledgement of theirs promises.
    pub promise: Option<Promise>,
    /// How far they go.
    pub scope: Option<Scope>,
    /// Whether they go to the cloud tier.
    pub uplink: Option<bool>,
    /// What is done with them when the queue of a session that wants them is full.
    pub queue_policy: Option<QueuePolicy>,
}

impl TopicRule {
    /// A rule that says nothing yet.
    #[must_use]
    pub fn new(filter: TopicFilter) -> Self {
        Self { filter, class: None, promise: None, scope: None, uplink: None, queue_policy: None }
    }
}

/// Rules that cannot be used. The operator has to change them.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RuleError {
    /// More than [`RULES_MAX`].
    #[error("{count} topic rules are given, at most {RULES_MAX} are used")]
    TooMany {
        /// How many there are.
        count: usize,
    },
    /// A rule is about topics, not about subscriptions.
    #[error("the topic rule for '{filter}' has a prefix that only subscriptions have")]
    Prefix {
        /// The rule's filter.
        filter: TopicFilter,
    },
}

/// What the rules say of one topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RuleOutcome {
    /// Its priority.
    pub class: Class,
    /// What its acknowledgement promises, if not what the listener says.
    pub promise: Option<Promise>,
    /// How far it goes.
    pub scope: Scope,
    /// What is done when a queue it is for is full, if not what the session says.
    pub queue_policy: Option<QueuePolicy>,
    /// The uplink streams that take it.
    pub uplinks: &'static [u16],
}

impl RuleOutcome {
    /// Whether something other than a subscription consumes the topic's messages.
    ///
    /// The fast paths skip the planner, so each of them asks this first. Extend it for any new
    /// consumer that the planner feeds.
    #[inline]
    pub(crate) fn needs_planner(&self) -> bool {
        !self.uplinks.is_empty()
    }
}

/// Rules, ready to be asked for every PUBLISH: the cost depends on the topic's levels, not on the
/// number of rules.
#[derive(Debug, Default)]
pub struct TopicRules {
    rules: Vec<TopicRule>,
    /// Places in `rules`, by filter, ascending.
    by_filter: LevelTrie<Vec<u16>>,
    /// The most that any of them promises.
    strictest: Option<Promise>,
    /// The most that a listener or a session rule promises, for any topic.
    publishers: Option<Promise>,
    /// The rules of the latest reload, which apply instead. The lock is taken only if there was one.
    reloaded: RwLock<Option<Box<Self>>>,
    reloads: AtomicU32,
}

impl TopicRules {
    /// Makes rules ready.
    ///
    /// # Errors
    /// Too many, or one that is not about topics.
    pub fn compile(rules: Vec<TopicRule>) -> Result<Self, RuleError> {
        if rules.len() > RULES_MAX {
            return Err(RuleError::TooMany { count: rules.len() });
        }
        let mut by_filter = LevelTrie::default();
        for (place, rule) in (0_u16..).zip(&rules) {
            let parts = FilterParts::of(rule.filter.as_str());
            if !parts.is_bare() {
                return Err(RuleError::Prefix { filter: rule.filter.clone() });
            }
            by_filter.get_or_insert_with(parts.filter, Vec::new).push(place);
        }
        let strictest = rules.iter().filter_map(|rule| rule.promise).max();
        Ok(Self { rules, by_filter, strictest, ..Self::default() })
    }

    /// The same at a node where some publishers are promised this much.
    #[must_use]
    pub fn with_publishers(self, publishers: Option<Promise>) -> Self {
        Self { publishers, ..self }
    }

    pub(crate) fn replace(&self, rules: Self) {
        *self.reloaded.write() = Some(Box::new(rules));
        self.reloads.fetch_add(1, Ordering::Release);
    }

    /// How often the rules were replaced.
    #[inline]
    pub(crate) fn reloads(&self) -> u32 {
        self.reloads.load(Ordering::Acquire)
    }

    /// Reads the rules that are in effect.
    #[cold]
    pub(crate) fn current<T>(&self, read: impl FnOnce(&Self) -> T) -> T {
        read(self.reloaded.read().as_deref().unwrap_or(self))
    }

    /// What the rules say of `topic`. Without a rule's word, the class is that of well-known V2X
    /// topics or [`Class::default`], the scope is the mesh, and there is no uplink.
    #[must_use]
    pub fn for_topic(&self, topic: &str) -> RuleOutcome {
        if self.reloads() > 0 {
            return self.current(|it| it.for_topic(topic));
        }
        // The first place that decides each field.
        let (mut class, mut promise, mut scope, mut uplink) = (NONE, NONE, NONE, NONE);
        let mut policy = NONE;
        self.by_filter.filters_matching(topic, |places| {
            for place in places {
                let rule = &self.rules[usize::from(*place)];
                class = class.min(if rule.class.is_some() { *place } else { NONE });
                promise = promise.min(if rule.promise.is_some() { *place } else { NONE });
                scope = scope.min(if rule.scope.is_some() { *place } else { NONE });
                uplink = uplink.min(if rule.uplink.is_some() { *place } else { NONE });
                policy = policy.min(if rule.queue_policy.is_some() { *place } else { NONE });
            }
        });
        let rule = |place: u16| self.rules.get(usize::from(place));
        let uplinked = rule(uplink).and_then(|rule| rule.uplink).unwrap_or(false);
        RuleOutcome {
            class: rule(class)
                .and_then(|rule| rule.class)
                .unwrap_or_else(|| well_known::class_of(topic)),
            promise: rule(promise).and_then(|rule| rule.promise),
            scope: rule(scope).and_then(|rule| rule.scope).unwrap_or_default(),
            queue_policy: rule(policy).and_then(|rule| rule.queue_policy),
            uplinks: if uplinked { &[UPLINK_STREAM] } else { &[] },
        }
    }

    /// The promise at which a message is taken over from another node, which then forgets it: that of its topic,
    /// and at `least` that of this node.
    #[must_use]
    pub(crate) fn custody_promise(&self, topic: &str, least: Promise) -> Promise {
        if self.reloads() > 0 {
            return self.current(|it| it.custody_promise(topic, least));
        }
        if self.strictest <= Some(least) || Mutation::TopicPromiseStaysBehind.is_on() {
            return least;
        }
        self.for_topic(topic).promise.map_or(least, |promise| promise.max(least))
    }

    /// The promise at which packet ids of QoS 2 are stored, where a listener promises `least`. They serve all topics
    /// of a session: one that a power failure takes, or brings back, makes a later message pass for a repetition.
    #[must_use]
    pub(crate) fn packet_id_promise(&self, least: Promise) -> Promise {
        if self.reloads() > 0 {
            return self.current(|it| it.packet_id_promise(least));
        }
        let is_durable =
            self.strictest.max(self.publishers).max(Some(least)) > Some(Promise::Memory);
        if is_durable && !Mutation::PacketIdsNotSynced.is_on() { Promise::Synced } else { least }
    }

    /// The promise at which a subscription is stored: the strictest of the topics that it may match, and at `least`
    /// this one. Without it no message would be owed.
    #[must_use]
    pub(crate) fn subscription_promise(&self, filter: &TopicFilter, least: Promise) -> Promise {
        if self.reloads() > 0 {
            return self.current(|it| it.subscription_promise(filter, least));
        }
        let least = self.publishers.map_or(least, |it| it.max(least));
        if self.strictest <= Some(least) {
            return least;
        }
        let filter = FilterParts::of(filter.as_str()).filter;
        let stricter = self.rules.iter().filter(|rule| rule.promise > Some(least));
        let met = stricter.filter(|rule| overlap(rule.filter.as_str(), filter));
        met.filter_map(|rule| rule.promise).fold(least, Promise::max)
    }

    /// The rules, in order.
    #[must_use]
    pub fn rules(&self) -> &[TopicRule] {
        &self.rules
    }
}

/// No rule: beyond every place.
const NONE: u16 = u16::MAX;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_rule_that_speaks_of_a_field_decides_it() {
        let rules = rules(vec![
            TopicRule { class: Some(Class::Control), ..rule("fleet/+/command") },
            TopicRule { queue_policy: Some(QueuePolicy::DropOldest), ..rule("fleet/+/map") },
            TopicRule { uplink: Some(false), ..rule("fleet/secret/#") },
            TopicRule {
                class: Some(Class::Bulk),
                uplink: Some(true),
                scope: Some(Scope::Region),
                ..rule("fleet/#")
            },
            TopicRule { promise: Some(Promise::Memory), scope: Some(Scope::Node), ..rule("#") },
        ]);
        for (topic, class, promise, scope, uplinks) in [
            ("fleet/7/command", Class::Control, Promise::Memory, Scope::Region, true),
            ("fleet/7/map", Class::Bulk, Promise::Memory, Scope::Region, true),
            ("fleet/secret/command", Class::Control, Promise::Memory, Scope::Region, false),
            ("fleet/secret/map", Class::Bulk, Promise::Memory, Scope::Region, false),
            ("other", Class::Telemetry, Promise::Memory, Scope::Node, false),
        ] {
            let uplinks: &[u16] = if uplinks { &[UPLINK_STREAM] } else { &[] };
            let queue_policy = topic.ends_with("/map").then_some(QueuePolicy::DropOldest);
            let expected =
                RuleOutcome { class, promise: Some(promise), scope, uplinks, queue_policy };
            assert_eq!(rules.for_topic(topic), expected, "{topic}");
        }
    }

    #[test]
    fn two_rules_for_one_filter_stand_in_their_order() {
        let rules = rules(vec![
            TopicRule { class: Some(Class::Bulk), ..rule("a") },
            TopicRule { class: Some(Class::Safety), uplink: Some(true), ..rule("a") },
        ]);
        let outcome = rules.for_topic("a");
        assert_eq!((outcome.class, outcome.uplinks), (Class::Bulk, &[UPLINK_STREAM][..]));
    }

    #[test]
    fn without_rules_warnings_go_first_and_everything_goes_everywhere() {
        let rules = TopicRules::default();
        let outcome = rules.for_topic("5gcroco/outQueue/v2x/denm/car-1/0/3/1");
        let expected = RuleOutcome {
            class: Class::Safety,
            promise: None,
            scope: Scope::Mesh,
            queue_policy: None,
            uplinks: &[],
        };
        assert_eq!(outcome, expected);
        assert_eq!(rules.for_topic("a/v2x/cam/car-1/0/3/1").class, Class::Telemetry);
    }

    #[test]
    fn a_rule_can_overrule_the_class_of_a_well_known_topic() {
        let rules = rules(vec![TopicRule { class: Some(Class::Bulk), ..rule("test/#") }]);
        assert_eq!(rules.for_topic("test/v2x/denm/car-1").class, Class::Bulk);
        assert_eq!(rules.for_topic("live/v2x/denm/car-1").class, Class::Safety);
    }

    #[test]
    fn what_a_synced_topic_depends_on_is_synced_and_nothing_else() {
        let promising = |text, promise| TopicRule { promise: Some(promise), ..rule(text) };
        let rules = rules(vec![
            promising("+/command/#", Promise::Synced),
            promising("cam/#", Promise::Memory),
        ]);
        let least = Promise::Buffered;
        for text in [
            "7/command",
            "7/command/a/b",
            "#",
            "7/#",
            "+/+/x",
            "$share/g/7/command/+",
            "$local/7/+",
        ] {
            assert_eq!(rules.subscription_promise(&filter(text), least), Promise::Synced, "{text}");
        }
        for text in ["7", "+", "7/map/#", "cam/7", "$share/g/command"] {
            assert_eq!(rules.subscription_promise(&filter(text), least), least, "{text}");
        }
        assert_eq!(rules.custody_promise("7/command/stop", least), Promise::Synced);
        assert_eq!(rules.custody_promise("cam/7", least), least);
        assert_eq!(rules.packet_id_promise(least), Promise::Synced);
        assert_eq!(TopicRules::default().packet_id_promise(least), Promise::Synced);
        assert_eq!(TopicRules::default().packet_id_promise(Promise::Memory), Promise::Memory);
        let listener = TopicRules::default().with_publishers(Some(Promise::Synced));
        assert_eq!(listener.subscription_promise(&filter("7"), least), Promise::Synced);
    }

    #[test]
    fn rules_that_cannot_be_used_are_refused() {
        let error = TopicRules::compile(vec![rule("$share/g/a")]).unwrap_err();
        assert_eq!(error, RuleError::Prefix { filter: filter("$share/g/a") });
        assert!(error.to_string().contains("'$share/g/a'"));
        assert!(TopicRules::compile(vec![rule("$local/a")]).is_err());
        let error = TopicRules::compile(vec![rule("a"); RULES_MAX + 1]).unwrap_err();
        assert_eq!(error, RuleError::TooMany { count: RULES_MAX + 1 });
        assert!(TopicRules::compile(vec![rule("a"); RULES_MAX]).is_ok());
    }

    fn rules(rules: Vec<TopicRule>) -> TopicRules {
        TopicRules::compile(rules).unwrap()
    }

    fn rule(text: &str) -> TopicRule {
        TopicRule::new(filter(text))
    }

    fn filter(text: &str) -> TopicFilter {
        TopicFilter::parse(text).unwrap()
    }
}
