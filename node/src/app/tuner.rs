//! Gives a reload's log level, limits, topic rules and topology to the node's parts.

use std::sync::Arc;

use verge_access::password::Authn;
use verge_broker_core::mail::{HubMail, Mail, OutputLimits};
use verge_broker_core::shared::NodeShared;
use verge_broker_types::ids::ShardIndex;
use verge_config::{Config, ConfigError};
use verge_service::fleet::Fleet;
use verge_service::mesh::leaves;
use verge_service::telemetry::Level;

use super::{extensions, settings};
use crate::mailbox::shard::Mailboxes;
use crate::reload::Tuner;

#[derive(Clone)]
pub(super) struct Parts {
    pub(super) shared: Arc<NodeShared>,
    pub(super) mailboxes: Mailboxes,
    pub(super) users: Option<Arc<Authn>>,
    pub(super) fleet: Arc<Fleet>,
}

impl Parts {
    pub(super) fn tuner(self) -> Tuner {
        Box::new(move |config, keys| {
            let changes = |start: &str| keys.iter().any(|key| key.starts_with(start));
            let level = changes("log.").then(|| Level::of(&config.log)).transpose()?;
            let rules = changes("topics").then(|| settings::topic_rules(config)).transpose();
            let rules = rules.map_err(|error| ConfigError::Conflict(format!("topics: {error}")))?;
            let has_limits = ["topics", "queue.", "session.", "retained.", "realms", "usage."]
                .into_iter()
                .any(changes);
            let topology = changes("mesh.topology").then(|| leaves::stance(&config.mesh));
            let (parts, config) = (self.clone(), config.clone());
            Ok(Box::new(move || {
                level.into_iter().for_each(Level::apply);
                rules.into_iter().for_each(|it| parts.shared.set_topic_rules(it));
                if has_limits {
                    parts.set_limits(&config);
                }
                if let Some(chosen) = topology {
                    parts.mailboxes.hub.send(HubMail::Topology(chosen));
                }
                parts.fleet.reconfigure(&config);
            }))
        })
    }

    fn set_limits(&self, config: &Config) {
        self.shared.set_realm_quotas(&config.realms);
        self.shared.realms.set_usage_interval(config.usage.interval());
        self.shared.subscribers().configure(extensions::subscribers(config));
        self.shared.retained.set_limits(settings::retained(config));
        let outputs = settings::outputs(config, self.mailboxes.shards.len());
        let outputs = OutputLimits { one: outputs.one, total: outputs.total };
        self.shared.set_queues(extensions::queues(config));
        let count =
            u16::try_from(self.mailboxes.shards.len()).expect("shards are counted in 16 bits");
        for (index, mailbox) in (0..count).map(ShardIndex).zip(self.mailboxes.shards.iter()) {
            let limits = settings::shard(config, index, count, self.users.clone());
            mailbox.put(Mail::Configure(limits.into(), outputs));
        }
    }
}
