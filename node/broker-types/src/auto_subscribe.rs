//! Subscriptions that every client gets at CONNECT.

use verge_mqtt_proto::TopicFilter;
use verge_mqtt_proto::session::Subscription;
use verge_mqtt_proto::topic::share::{QUEUE_PREFIX, SHARE_PREFIX};

use super::template::{Facts, Template, TemplateError};

/// Most such subscriptions: every client has each of them.
pub const AUTO_SUBSCRIPTIONS_MAX: usize = 20;

/// One of them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AutoSubscription {
    filter: Template,
    is_queue: bool,
    /// How many characters with a meaning in an expression its own text has; `None` without a `?`.
    operators: Option<usize>,
    /// Its options.
    pub subscription: Subscription,
}

impl AutoSubscription {
    /// A subscription to a filter with places for what is known of the client.
    ///
    /// # Errors
    /// A place that nothing can be put into.
    pub fn new(filter: &str, subscription: Subscription) -> Result<Self, TemplateError> {
        Ok(Self {
            filter: Template::parse(filter, None)?,
            is_queue: filter.starts_with(QUEUE_PREFIX),
            operators: filter.contains('?').then(|| operators(filter)),
            subscription,
        })
    }

    /// The filter for a client; `None` if something is not known of it, or what comes out is no
    /// filter.
    #[must_use]
    pub fn filter_for(&self, facts: &Facts<'_>) -> Option<TopicFilter> {
        let text = self.filter.fill(facts, |_| None)?;
        TopicFilter::parse(&[if self.is_queue { SHARE_PREFIX } else { "" }, &text].concat()).ok()
    }

    /// Whether its text, and not a client's name, has a `?`.
    #[must_use]
    pub fn has_expression(&self) -> bool {
        self.operators.is_some()
    }

    /// The filter with its expression, which a client's name must not be able to change.
    #[must_use]
    pub fn text_for(&self, facts: &Facts<'_>, has_expressions: bool) -> Option<String> {
        let Some(own) = self.operators.filter(|_| has_expressions) else {
            return self.filter_for(facts).map(|filter| filter.as_str().to_owned());
        };
        self.filter.fill(facts, |_| None).filter(|text| operators(text) == own)
    }
}

fn operators(text: &str) -> usize {
    text.matches(['?', '&', '=', '<', '>']).count()
}
