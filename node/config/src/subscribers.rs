//! What `[session]` and `[[sessions]]` say about subscribers.

use serde::{Deserialize, Serialize};
use verge_broker_types::session_rule::{DeliveryRate, DeliveryRates, RateRule};

use crate::check::wrong;
use crate::sections::SessionRuleSection;
use crate::{Config, ConfigError};

/// `session.unsupported_filters`
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum UnsupportedFilters {
    /// They are granted, and the first of each kind is logged.
    Warn,
    /// They get 0x8F.
    #[default]
    Refuse,
}

impl SessionRuleSection {
    fn has_rate(&self) -> bool {
        self.deliver_rate_max.is_some() || self.deliver_bytes_rate_max.is_some()
    }
}

pub(crate) fn check(config: &Config) -> Result<(), ConfigError> {
    for rule in &config.sessions {
        if rule.promise.is_none() && rule.queue_policy.is_none() && !rule.has_rate() {
            return wrong("sessions: a rule must set promise, queue_policy or a delivery rate");
        }
    }
    Ok(())
}

impl Config {
    /// The delivery rates of `[session]` and `[[sessions]]`.
    #[must_use]
    pub fn delivery_rates(&self) -> DeliveryRates {
        let rules = self.sessions.iter().filter(|rule| rule.has_rate()).map(|rule| RateRule {
            clients: rule.clients.clone(),
            users: rule.users.clone(),
            messages: rule.deliver_rate_max,
            bytes: rule.deliver_bytes_rate_max,
        });
        let session = &self.session;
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

    fn load(rules: &str) -> Result<Config, ConfigError> {
        let mut loader = Loader::new();
        loader.set(&format!("sessions=[{rules}]"))?;
        loader.resolve(Role::Rsu)?.checked()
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
