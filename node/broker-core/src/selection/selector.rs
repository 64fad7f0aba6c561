//! Splits what a client subscribes to into a filter, and what selects among that filter's messages.

use std::ops::RangeInclusive;

use verge_broker_types::filter::EXCLUSIVE_PREFIX;
use verge_mqtt_proto::QoS;
use verge_mqtt_proto::topic::share::{QUEUE_PREFIX, SHARE_PREFIX};

use super::expression::{Expression, ExpressionError};
use crate::router::parts::FilterParts;

/// Before a period and a filter, for at most one message of each publisher and topic in that time.
const EVERY_PREFIX: &str = "$every/";

const PERIOD_MILLIS: RangeInclusive<u32> = 50..=3_600_000;

/// What these name is no topic filter, so nothing selects among its messages.
const QUEUES: [&str; 4] = [QUEUE_PREFIX, "$q/", "$stream/", "$s/"];

/// Which of a filter's messages a subscription wants.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Selector {
    /// The period of `$every/`; 0 without that prefix.
    pub(crate) every_millis: u32,
    pub(crate) expression: Option<Expression>,
}

/// The text of a SUBSCRIBE or UNSUBSCRIBE, in its parts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Request<'a> {
    pub(crate) filter: &'a str,
    pub(crate) every_millis: u32,
    expression: Option<&'a str>,
}

/// Why a filter gets 0x8F.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum SelectorError {
    #[error("$every/ needs 50 to 3600000 milliseconds, and stands first")]
    Every,
    #[error("its expression: {0}")]
    Expression(#[from] ExpressionError),
    #[error("a queue or stream takes no expression")]
    Queue,
    /// The group would lose each message that its chosen member does not want.
    #[error("a shared subscription cannot select messages")]
    Shared,
}

impl<'a> Request<'a> {
    /// Without `has_expressions`, a `?` belongs to the filter.
    #[inline]
    pub(crate) fn of(text: &'a str, has_expressions: bool) -> Result<Self, SelectorError> {
        let split = if has_expressions { text.split_once('?') } else { None };
        let (filter, expression) =
            split.map_or((text, None), |(filter, rest)| (filter, Some(rest)));
        let request = Self { filter, every_millis: 0, expression };
        if filter.starts_with('$') { request.without_every() } else { Ok(request) }
    }

    fn without_every(mut self) -> Result<Self, SelectorError> {
        if let Some(rest) = self.filter.strip_prefix(EVERY_PREFIX) {
            let (period, filter) = rest.split_once('/').ok_or(SelectorError::Every)?;
            let period = period.parse().ok().filter(|_| !period.starts_with('+'));
            self.every_millis = period
                .filter(|period| PERIOD_MILLIS.contains(period))
                .ok_or(SelectorError::Every)?;
            self.filter = filter;
            if self.begins_with(&QUEUES) || self.begins_with(&[SHARE_PREFIX, EXCLUSIVE_PREFIX]) {
                return Err(SelectorError::Shared);
            }
        }
        let inner =
            FilterParts::of(self.filter.strip_prefix(QUEUE_PREFIX).unwrap_or(self.filter)).filter;
        if inner.starts_with(EVERY_PREFIX) { Err(SelectorError::Every) } else { Ok(self) }
    }

    /// What a SUBSCRIBE selects. An UNSUBSCRIBE ignores the expression.
    #[inline]
    pub(crate) fn selector(&self) -> Result<Selector, SelectorError> {
        let expression = self.expression.map(|text| self.parse(text)).transpose()?;
        Ok(Selector { every_millis: self.every_millis, expression })
    }

    fn parse(&self, text: &str) -> Result<Expression, SelectorError> {
        let expression = Expression::parse(text)?;
        if self.begins_with(&QUEUES) {
            Err(SelectorError::Queue)
        } else if self.begins_with(&[SHARE_PREFIX]) {
            Err(SelectorError::Shared)
        } else {
            Ok(expression)
        }
    }

    fn begins_with(&self, prefixes: &[&str]) -> bool {
        prefixes.iter().any(|prefix| self.filter.starts_with(prefix))
    }
}

impl Selector {
    /// What is thinned is granted QoS 0.
    #[inline]
    pub(crate) fn qos_max(&self, of_node: QoS) -> QoS {
        if self.every_millis > 0 { QoS::AtMostOnce } else { of_node }
    }

    /// Whether it wants every message.
    #[inline]
    pub(crate) fn is_plain(&self) -> bool {
        self.every_millis == 0 && self.expression.is_none()
    }
}

impl SelectorError {
    /// Whether MQTT 3.1.1 must close the connection for it, as for any malformed filter.
    pub(crate) fn is_malformed(self) -> bool {
        matches!(self, Self::Expression(_) | Self::Queue)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parts(text: &str) -> Result<(&str, u32, bool), SelectorError> {
        let request = Request::of(text, true)?;
        Ok((request.filter, request.every_millis, request.selector()?.expression.is_some()))
    }

    #[test]
    fn the_period_stands_first_and_the_expression_after_the_first_question_mark() {
        assert_eq!(parts("a/#?x=/+?"), Ok(("a/#", 0, true)));
        assert_eq!(parts("$every/50/$near/300/a?x=1"), Ok(("$near/300/a", 50, true)));
        assert_eq!(parts("$everywhere/1"), Ok(("$everywhere/1", 0, false)));
        assert_eq!(Request::of("a?", false).unwrap().filter, "a?");
        for text in [
            "$every/49/a",
            "$every/3600001/a",
            "$every/+/a",
            "$every/100",
            "$every/100/$every/200/a",
            "$every/100/$share/g/a",
            "$share/g/$every/100/a",
            "$queue/$every/100/a",
            "$local/$every/100/a",
            "$share/g/a?x=1",
            "$q/a?x=1",
        ] {
            assert!(parts(text).is_err(), "{text}");
        }
    }
}
