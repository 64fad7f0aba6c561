//! The sections for MQTT extensions and for behaviour that the standard leaves to the server.

use serde::{Deserialize, Serialize};
use verge_broker_types::auto_subscribe::{AUTO_SUBSCRIPTIONS_MAX, AutoSubscription};
use verge_broker_types::events::EventKind;
use verge_broker_types::queue::QueuePolicy;
use verge_broker_types::rewrite::{RewriteAction, RewriteRule, Rewrites};
use verge_broker_types::session_rule::{SESSION_RULES_MAX, SessionRule, SessionRules};
use verge_broker_types::strategy::{GROUP_STRATEGIES_MAX, Redeliver, ShareStrategy};
use verge_broker_types::template::Facts;
use verge_broker_types::topic_metrics::TOPIC_METRICS_MAX;
use verge_mqtt_proto::session::Subscription;
use verge_mqtt_proto::{QoS, RetainHandling, TopicFilter, TopicName};
use verge_storage::Promise;

use super::check::wrong;
use super::error::ConfigError;
use super::sections::Config;
use super::text::{Span, Text};
use crate::keys::{Kind, section};
use crate::profile::MIB;
use crate::text::secs;

/// Checks what no single value shows.
pub(crate) fn check(config: &Config) -> Result<(), ConfigError> {
    let groups = &config.share_groups;
    if groups.len() > GROUP_STRATEGIES_MAX {
        return wrong(format!("share_groups: {}, at most {GROUP_STRATEGIES_MAX}", groups.len()));
    }
    for ShareGroupSection { group, filter, .. } in groups {
        let filter = filter.as_deref().unwrap_or("#");
        if group.contains('/') {
            return wrong(format!(
                "share_groups: group \"{group}\": a ShareName must not contain '/'"
            ));
        }
        if let Err(error) = TopicFilter::parse(&format!("$share/{group}/{filter}")) {
            return wrong(format!("share_groups: group \"{group}\", filter \"{filter}\": {error}"));
        }
    }
    rewrites(config)?;
    session_rules(config)?;
    auto_subscriptions(config)?;
    events(config)?;
    counted_topics(config)?;
    super::v2x::compile(config)?;
    Ok(())
}

/// The rules for topics and filters.
pub fn rewrites(config: &Config) -> Result<Rewrites, ConfigError> {
    let mut rules = Vec::with_capacity(config.rewrite.len());
    for section in &config.rewrite {
        let filter = TopicFilter::parse(&section.filter).map_err(|error| {
            let filter = &section.filter;
            ConfigError::Conflict(format!(
                "rewrite.filter = \"{filter}\": not a topic filter: {error}"
            ))
        })?;
        rules.push(RewriteRule {
            action: section.action,
            filter,
            regex: section.regex.clone(),
            destination: section.destination.clone(),
        });
    }
    Rewrites::compile(&rules).map_err(|error| ConfigError::Conflict(format!("rewrite: {error}")))
}

/// Which events of clients are published.
pub fn events(config: &Config) -> Result<Vec<EventKind>, ConfigError> {
    let kind = |text: &String| {
        let named = EventKind::ALL.into_iter().find(|(_, name)| name == text);
        named.map(|(kind, _)| kind).ok_or_else(|| {
            let names = EventKind::ALL.map(|(_, name)| name).join(", ");
            ConfigError::Conflict(format!("events.on = \"{text}\": one of {names}"))
        })
    };
    config.events.on.iter().map(kind).collect()
}

/// Topics that are counted from the start.
pub fn counted_topics(config: &Config) -> Result<Vec<TopicName>, ConfigError> {
    let topics = &config.topic_metrics.topics;
    if topics.len() > TOPIC_METRICS_MAX {
        let count = topics.len();
        let text = format!("topic_metrics.topics: {count}, at most {TOPIC_METRICS_MAX}");
        return Err(ConfigError::Conflict(text));
    }
    let topic = |text: &String| {
        TopicName::parse(text).map_err(|error| {
            ConfigError::Conflict(format!("topic_metrics.topics = \"{text}\": {error}"))
        })
    };
    topics.iter().map(topic).collect()
}

/// What is promised, and what a full queue does, by whose session it is.
pub fn session_rules(config: &Config) -> Result<SessionRules, ConfigError> {
    let list = &config.sessions;
    if list.len() > SESSION_RULES_MAX {
        let count = list.len();
        let text = format!("sessions: {count}, at most {SESSION_RULES_MAX}");
        return Err(ConfigError::Conflict(text));
    }
    let rule = |section: &SessionRuleSection| {
        let promise = section.promise.map(|promise| promise.0);
        let queue_policy = section.queue_policy.map(|policy| policy.0);
        let said = match (promise, queue_policy) {
            // `subscribers::check` has made sure of that.
            (None, None) => "a delivery rate".to_owned(),
            (Some(promise), _) => format!("promise \"{promise}\""),
            (None, Some(policy)) => format!("queue_policy \"{policy}\""),
        };
        if section.clients.is_none() && section.users.is_none() {
            let text = format!("sessions: {said}: the rule must set clients or users");
            return Err(ConfigError::Conflict(text));
        }
        if let (Some(users), Some(policy)) = (&section.users, queue_policy) {
            // A queue mostly fills while its session is offline, and has no User Name.
            let text = format!(
                "sessions: queue_policy \"{policy}\" of users \"{users}\": match by clients instead"
            );
            return Err(ConfigError::Conflict(text));
        }
        let pattern = |text: &Option<String>| text.as_deref().map(Into::into);
        Ok(SessionRule {
            clients: pattern(&section.clients),
            users: pattern(&section.users),
            promise,
            queue_policy,
        })
    };
    list.iter().map(rule).collect::<Result<_, _>>().map(SessionRules)
}

/// What every client is subscribed to.
pub fn auto_subscriptions(config: &Config) -> Result<Vec<AutoSubscription>, ConfigError> {
    let list = &config.auto_subscribe;
    let wrong = |text: String| ConfigError::Conflict(text);
    if list.len() > AUTO_SUBSCRIPTIONS_MAX {
        let count = list.len();
        return Err(wrong(format!("auto_subscribe: {count}, at most {AUTO_SUBSCRIPTIONS_MAX}")));
    }
    let mut out = Vec::with_capacity(list.len());
    for section in list {
        let filter = &section.filter;
        let at = |what: String| wrong(format!("auto_subscribe: filter \"{filter}\": {what}"));
        // What clients bring has no wildcard; with plain text in the places it must be a filter.
        let (Some(qos), Some(retain_handling)) =
            (QoS::from_bits(section.qos), RetainHandling::from_bits(section.retain_handling))
        else {
            return Err(at("qos and retain_handling are 0, 1 or 2".to_owned()));
        };
        let subscription = Subscription {
            qos,
            no_local: section.no_local,
            retain_as_published: section.retain_as_published,
            retain_handling,
            id: None,
        };
        let auto = AutoSubscription::new(filter, subscription).map_err(|e| at(e.to_string()))?;
        let facts =
            Facts { client_id: "c", username: Some("u"), peer: Some(([127, 0, 0, 1], 1).into()) };
        let before_expression =
            || TopicFilter::parse(auto.text_for(&facts, true)?.split_once('?')?.0).ok();
        let Some(parsed) = auto.filter_for(&facts).or_else(before_expression) else {
            return Err(at("not a topic filter".to_owned()));
        };
        if section.no_local && parsed.share().is_some() {
            return Err(at(
                "no_local is not allowed on shared subscriptions [MQTT-3.8.3-4]".to_owned()
            ));
        }
        out.push(auto);
    }
    Ok(out)
}

section! {
    /// `[retained]`
    RetainedSection(profile) {
        /// maximum retained topics; more get 0x97
        messages_max: usize = profile.pick(100_000, 1_000_000) => reloaded,
        /// maximum bytes of retained messages; more get 0x97
        bytes_max: usize = profile.pick(64 * MIB, 512 * MIB) => reloaded,
        /// filters whose retained values a leaf keeps for use behind a cut
        pinned_filters: Vec<String>,
    }
}

section! {
    /// `[shared]`
    SharedSection {
        /// how a shared subscription selects a member
        strategy: Text<ShareStrategy> = Text(ShareStrategy::LocalFirst),
        /// when a member's unacknowledged messages go to another member
        redeliver: Redeliver = Redeliver::SessionEnd,
    }
}

section! {
    /// `[delayed]`
    DelayedSection(profile) {
        /// maximum pending $delayed/SECONDS/TOPIC messages; 0 disables them
        messages_max: u64 = profile.pick(10_000, 100_000),
        /// maximum bytes of pending delayed messages
        bytes_max: u64 = profile.pick(16 * MIB, 128 * MIB) as u64,
    }
}

section! {
    /// `[sys]`
    SysSection {
        /// interval between $SYS updates; 0s disables them
        interval: Text<Span> = secs(60),
    }
}

section! {
    /// `[events]`
    EventsSection {
        /// client events to publish
        on: Vec<String> => like(Kind::List(&Kind::Choice(&["connected", "disconnected", "subscribed", "unsubscribed", "dropped"]))),
        /// where subscribers get this node's client events
        scope: EventScope = EventScope::Node,
        /// maximum events per second; more are dropped
        rate_max: u32 = 1_000,
    }
}

/// Where subscribers get a node's client events.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum EventScope {
    /// At that node.
    Node,
    /// At any node.
    Mesh,
}

section! {
    /// `[topic_metrics]`
    TopicMetricsSection {
        /// topics with their own counters from startup
        topics: Vec<String>,
    }
}

section! {
    /// `[[rewrite]]`
    RewriteSection {
        /// packets that the rule applies to
        action: RewriteAction = RewriteAction::All => required,
        /// topics that the rule applies to
        filter: String => required,
        /// pattern whose groups the destination can use
        regex: String => required,
        /// replacement topic
        destination: String => required,
    }
}

section! {
    /// `[[auto_subscribe]]`
    AutoSubscribeSection {
        /// topic filter, with placeholders such as ${clientid}
        filter: String => required,
        /// maximum QoS
        qos: u8,
        /// No Local option
        no_local: bool,
        /// Retain As Published option
        retain_as_published: bool,
        /// Retain Handling option: 0, 1 or 2
        retain_handling: u8,
    }
}

section! {
    /// `[[sessions]]`
    SessionRuleSection {
        /// ClientId pattern; * matches any text
        clients: Option<String>,
        /// user name pattern; * matches any text
        users: Option<String>,
        /// durability level of these clients' publishes
        promise: Option<Text<Promise>>,
        /// overrides queue.policy for these clients
        queue_policy: Option<Text<QueuePolicy>>,
        /// overrides session.deliver_rate_max for these clients
        deliver_rate_max: Option<u32>,
        /// overrides session.deliver_bytes_rate_max for these clients
        deliver_bytes_rate_max: Option<u64>,
    }
}

section! {
    /// `[[share_groups]]`
    ShareGroupSection {
        /// ShareName
        group: String => required,
        /// topic filter of the group; any filter if not set
        filter: Option<String>,
        /// overrides shared.strategy
        strategy: Text<ShareStrategy> = Text(ShareStrategy::LocalFirst) => required,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use verge_model::Role;

    use crate::Loader;

    /// What is said of a configuration with these settings, and these lists.
    fn complaint(settings: &[&str], lists: &[(&str, serde_json::Value)]) -> String {
        let mut loader = Loader::new();
        for setting in settings {
            loader.set(setting).unwrap();
        }
        for (key, list) in lists {
            loader.flag("test", key, list.clone());
        }
        let loaded = loader.resolve(Role::Rsu);
        let checked = loaded.and_then(crate::Config::checked).map(drop);
        checked.map_or_else(|error| error.to_string(), |()| String::new())
    }

    #[test]
    fn shared_subscriptions_are_configured_and_errors_name_their_key() {
        let said = complaint(&["shared.strategy=fair"], &[]);
        assert!(
            said.contains("shared.strategy") && said.contains("expected one of local-first"),
            "{said}"
        );
        let said = complaint(&["shared.redeliver=never"], &[]);
        assert!(said.contains("shared.redeliver") && said.contains("session-end"), "{said}");
        let groups = json!([{"group": "g/h", "strategy": "sticky"}]);
        let said = complaint(&[], &[("share_groups", groups)]);
        assert!(said.starts_with("share_groups: group \"g/h\": a ShareName must not"), "{said}");
        let groups = json!([{"group": "g+", "strategy": "sticky"}]);
        let said = complaint(&[], &[("share_groups", groups)]);
        assert!(said.starts_with("share_groups: group \"g+\""), "{said}");
        let groups = json!([{"group": "g", "strateg": "sticky"}]);
        let said = complaint(&[], &[("share_groups", groups)]);
        assert!(said.contains("share_groups.strategy"), "{said}");
    }

    #[test]
    fn rewrites_and_configured_subscriptions_are_checked() {
        let rewrite = |filter: &str, regex: &str, to: &str| {
            let rule =
                json!({"action": "all", "filter": filter, "regex": regex, "destination": to});
            complaint(&[], &[("rewrite", json!([rule]))])
        };
        assert_eq!(rewrite("a/#", "^a/(.+)$", "b/$1/%c"), "");
        let said = rewrite("a/#/b", "x", "y");
        assert!(said.starts_with("rewrite.filter = \"a/#/b\": not a topic filter"), "{said}");
        assert!(rewrite("a/#", "(", "y").starts_with("rewrite: regex '(': "));
        assert!(rewrite("a/#", "a", "$1").starts_with("rewrite: destination '$1': "));
        let auto = |filter: &str, qos: u8| {
            complaint(&[], &[("auto_subscribe", json!([{"filter": filter, "qos": qos}]))])
        };
        assert_eq!(auto("in/${clientid}/#", 1), "");
        assert!(auto("in/${clientid", 3).contains("qos and retain_handling are 0, 1 or 2"));
        assert!(auto("in/${client}", 1).contains("'${client}' is not a placeholder"));
        assert!(auto("in/#/x", 1).contains("filter \"in/#/x\": not a topic filter"));
        let many = vec![json!({"filter": "a"}); 21];
        let said = complaint(&[], &[("auto_subscribe", many.into())]);
        assert!(said.starts_with("auto_subscribe: 21, at most 20"), "{said}");
        let said = complaint(&["delayed.messages_max=x"], &[]);
        assert!(said.contains("delayed.messages_max"), "{said}");
    }

    #[test]
    fn events_and_counted_topics_are_checked() {
        let said = complaint(&["events.on=connected,gone"], &[]);
        assert!(said.starts_with("events.on = \"gone\": one of connected, "), "{said}");
        let said = complaint(&["topic_metrics.topics=a/#"], &[]);
        assert!(said.starts_with("topic_metrics.topics = \"a/#\": "), "{said}");
        let said = complaint(&["sys.interval=often"], &[]);
        assert!(said.contains("sys.interval") && said.contains("not a duration"), "{said}");
        let good = ["events.on=connected", "topic_metrics.topics=a/b", "sys.interval=0s"];
        assert_eq!(complaint(&good, &[]), "");
    }

    #[test]
    fn promises_of_sessions_are_checked_and_explained() {
        let with = |rules: serde_json::Value| complaint(&[], &[("sessions", rules)]);
        assert_eq!(with(json!([{"clients": "car-*", "promise": "synced"}])), "");
        let said = with(json!([{"promise": "synced"}]));
        assert_eq!(said, "sessions: promise \"synced\": the rule must set clients or users");
        assert_eq!(with(json!([{"clients": "car-*", "queue_policy": "drop-oldest"}])), "");
        let said = with(json!([{"queue_policy": "reject"}]));
        assert_eq!(said, "sessions: queue_policy \"reject\": the rule must set clients or users");
        let said = with(json!([{"users": "u", "queue_policy": "reject"}]));
        assert!(said.ends_with("of users \"u\": match by clients instead"), "{said}");
        let said = with(json!([{"clients": "c", "queue_policy": "drop"}]));
        assert!(said.contains("expected one of drop-newest"), "{said}");
        let said = with(json!([{"users": "u", "promise": "soon"}]));
        assert!(said.contains("sessions") && said.contains("soon"), "{said}");
        let said = with(vec![json!({"users": "u", "promise": "memory"}); 65].into());
        assert_eq!(said, "sessions: 65, at most 64");
        let mut loader = Loader::new();
        loader.flag("test", "sessions", json!([{"users": "city", "promise": "buffered"}]));
        let text = loader.resolve(Role::Rsu).unwrap().explain();
        assert!(text.contains("[[sessions]]") && text.contains("users = \"city\""), "{text}");
    }

    #[test]
    fn policies_of_queues_are_checked_and_explained() {
        let said = complaint(&["queue.policy=oldest"], &[]);
        assert!(said.contains("queue.policy") && said.contains("one of drop-newest"), "{said}");
        let said = complaint(&["queue.age_max=soon"], &[]);
        assert!(said.contains("queue.age_max") && said.contains("or never"), "{said}");
        let said = complaint(&[], &[("topics", json!([{"filter": "#", "queue_policy": "all"}]))]);
        assert!(said.contains("topics") && said.contains("one of drop-newest"), "{said}");
        let mut loader = Loader::new();
        loader.set("queue.policy=reject").unwrap();
        loader.set("queue.age_max=2h").unwrap();
        let rule = json!([{"filter": "a/#", "queue_policy": "drop-oldest"}]);
        loader.flag("test", "topics", rule);
        let text = loader.resolve(Role::Rsu).unwrap().explain();
        for line in ["policy = \"reject\"", "age_max = \"2h\"", "queue_policy = \"drop-oldest\""] {
            assert!(text.contains(line), "{text}");
        }
    }

    #[test]
    fn extensions_are_explained() {
        let mut loader = Loader::new();
        loader.set("shared.strategy=hash-topic").unwrap();
        let groups = json!([{"group": "g", "filter": "a/#", "strategy": "sticky"}]);
        loader.flag("test", "share_groups", groups);
        let text = loader.resolve(Role::Rsu).unwrap().explain();
        assert!(text.contains("strategy = \"hash-topic\""), "{text}");
        assert!(text.contains("[[share_groups]]"), "{text}");
    }
}
