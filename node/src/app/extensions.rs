//! Converts the configuration to the cores' extension settings.

use verge_broker_core::extension::{DelayedBounds, Extensions};
use verge_broker_core::subscribers::SubscriberSettings;
use verge_broker_types::events::EventSettings;
use verge_broker_types::queue::QueueSettings;
use verge_broker_types::strategy::{GroupStrategy, SharedSettings};
use verge_broker_types::topic_metrics::TopicMetrics;
use verge_config::extensions::{
    EventScope, auto_subscriptions, counted_topics, events, rewrites, session_rules,
};
use verge_config::subscribers::UnsupportedFilters;
use verge_config::{Config, ConfigError};
use verge_model::feature::MissingFeature;
use verge_runtime::clock;
use verge_warnings::v2x::Radio;

pub(super) fn queues(config: &Config) -> QueueSettings {
    QueueSettings { policy: config.queue.policy.0, age_max: config.queue.age_max.0.0 }
}

/// How shared subscriptions choose.
pub(super) fn shared(config: &Config, seed: u64) -> SharedSettings {
    let groups = config.share_groups.iter().map(|section| GroupStrategy {
        name: section.group.as_str().into(),
        filter: section.filter.as_deref().map(Into::into),
        strategy: section.strategy.0,
    });
    SharedSettings {
        seed,
        strategy: config.shared.strategy.0,
        groups: groups.collect(),
        redeliver: config.shared.redeliver,
        ..SharedSettings::default()
    }
}

/// What goes beyond the standard, on a node with so many shards.
pub(super) fn extensions(
    config: &verge_config::Config,
    shards: u16,
) -> Result<Extensions, ConfigError> {
    let topic_metrics = TopicMetrics::default();
    for topic in counted_topics(config)? {
        // One that is written twice is counted once.
        let _ = topic_metrics.register(&topic, clock::wall());
    }
    if !config.v2x.topics.is_empty() && !verge_v2x::READS_UPER {
        tracing::warn!("v2x.topics: only JSON is read: {}", MissingFeature::new("etsi"));
    }
    if config.signatures.is_on() && !cfg!(feature = "signatures") {
        return Err(ConfigError::Conflict(format!(
            "signatures.roots: {}",
            MissingFeature::new("signatures")
        )));
    }
    crate::listener::terminal::check_feature(config)?;
    let radios = config.radios.iter();
    let radios = radios.map(|it| Radio::new(it.client_id().into(), it.trust_warnings));
    Ok(Extensions {
        rewrites: rewrites(config)?,
        auto_subscribe: auto_subscriptions(config)?,
        sessions: session_rules(config)?,
        queues: queues(config),
        delayed: DelayedBounds::new(config.delayed.messages_max, config.delayed.bytes_max),
        events: EventSettings {
            node: config.node.id.as_str().into(),
            on: events(config)?,
            reach_mesh: config.events.scope == EventScope::Mesh,
            shard_rate_max: config.events.rate_max.div_ceil(u32::from(shards)),
        },
        topic_metrics,
        v2x: verge_config::v2x::compile(config)?
            .with_gateway_roles(config.warnings.gateway_roles.clone())
            .with_tiles(config.tiles())
            .with_radios(radios.collect()),
        ..Extensions::default()
    })
}

pub(super) fn subscribers(config: &Config) -> SubscriberSettings {
    SubscriberSettings {
        has_expressions: config.session.subscription_filters,
        refuses_unsupported: config.session.unsupported_filters == UnsupportedFilters::Refuse,
        rates: config.delivery_rates().into(),
    }
}
