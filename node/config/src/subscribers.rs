//! The added keys of `[[sessions]]`, and what those of `[session]` say about subscribers.

use serde::{Deserialize, Serialize};
use verge_broker_types::session_rule::{DeliveryRate, DeliveryRates, RateRule};

use crate::check::wrong;
use crate::configuration::Configuration;
use crate::{Config, ConfigError};

/// The added keys of `[[sessions]]`.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct AddedSessionRule {
    deliver_rate_max: Option<u32>,
    deliver_bytes_rate_max: Option<u64>,
}

/// `session.unsupported_filters`
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum UnsupportedFilters {
    /// They are granted, and the first of each kind is logged.
    Warn,
    /// They get 0x8F.
    #[default]
    Refuse,
}

pub(crate) fn check(added: &[AddedSessionRule], config: &Config) -> Result<(), ConfigError> {
    for (index, rule) in config.sessions.iter().enumerate() {
        let has_rate = added.get(index).is_some_and(|added| *added != AddedSessionRule::default());
        if rule.promise.is_none() && rule.queue_policy.is_none() && !has_rate {
            return wrong("sessions: a rule must set promise, queue_policy or a delivery rate");
        }
    }
    Ok(())
}

impl Configuration {
    /// The delivery rates of `[session]` and `[[sessions]]`.
    #[must_use]
    pub fn delivery_rates(&self) -> DeliveryRates {
        let all = self.config.sessions.iter().zip(&self.added.sessions);
        let rules =
            all.filter(|(_, added)| **added != AddedSessionRule::default()).map(|(rule, added)| {
                RateRule {
                    clients: rule.clients.clone(),
                    users: rule.users.clone(),
                    messages: added.deliver_rate_max,
                    bytes: added.deliver_bytes_rate_max,
                }
            });
        let session = &self.added.session;
        let otherwise = DeliveryRate {
            messages: session.deliver_rate_max,
            bytes: session.deliver_bytes_rate_max,
        };
        DeliveryRates { otherwise, rules: rules.collect() }
    }
}

#[cfg(test)]
mod tests {
    use verge_model::Role;

    use super::*;
    use crate::Loader;

    fn load(rules: &str) -> Result<Configuration, ConfigError> {
        let mut loader = Loader::new();
        loader.set(&format!("sessions=[{rules}]"))?;
        let loaded = loader.resolve(Role::Rsu)?.with_added_checked()?;
        crate::check(&loaded.config).map(|()| loaded)
    }

    #[test]
    fn a_rule_may_set_only_a_rate_but_must_set_something_for_somebody() {
        let rates =
            load("{clients='car-*', deliver_bytes_rate_max='2KiB'}").unwrap().delivery_rates();
        assert_eq!(rates.of("car-1", None), DeliveryRate { messages: 0, bytes: 2_048 });
        let complaint = |rules| load(rules).unwrap_err().to_string();
        assert!(
            complaint("{clients='car-*'}").contains("a rule must set promise, queue_policy or")
        );
        assert!(complaint("{deliver_rate_max=1}").contains("the rule must set clients or users"));
    }
}
