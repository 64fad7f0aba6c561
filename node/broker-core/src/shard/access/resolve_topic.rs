//! Resolves the topics and filters that a client names: parses prefixes and applies rewrites.

use std::borrow::Cow;
use std::time::Duration;

use verge_broker_types::filter::EXCLUSIVE_PREFIX;
use verge_broker_types::rewrite::Rewritten;
use verge_broker_types::template::Facts;
use verge_model::Now;
use verge_mqtt_proto::topic::TopicError;
use verge_mqtt_proto::topic::share::{QUEUE_PREFIX, SHARE_PREFIX};
use verge_mqtt_proto::{TopicFilter, TopicName};

use crate::extension::counts::Counted;
use crate::extension::delayed::{DELAYED_PREFIX, DelayedTopic};
use crate::router::parts::FilterParts;
use crate::selection::{Request, Selector};
use crate::shard::Shard;
use crate::shard::api::ConnId;
use crate::shared::NodeShared;

/// The topic that a PUBLISH or Will names, and its delay.
#[derive(Debug)]
pub(in crate::shard) struct Named {
    pub(in crate::shard) topic: TopicName,
    pub(in crate::shard) delay: Option<Duration>,
}

impl Named {
    /// `None` for a malformed `$delayed/` topic, which is counted.
    pub(in crate::shard) fn parse(topic: TopicName, shared: &NodeShared, now: Now) -> Option<Self> {
        let Some(rest) = topic.as_str().strip_prefix(DELAYED_PREFIX) else {
            return Some(Self { topic, delay: None });
        };
        let Some(DelayedTopic { topic, delay }) = DelayedTopic::parse(rest, now.wall) else {
            shared.extensions.counts.add(Counted::DelayedMalformed);
            return None;
        };
        Some(Self { topic, delay: Some(delay) })
    }
}

impl Shard {
    /// The filter of a SUBSCRIBE, and which of its messages are wanted. `None` if it gets 0x8F.
    pub(in crate::shard) fn asked(
        &self,
        id: ConnId,
        text: &str,
    ) -> Option<(TopicFilter, Selector)> {
        let subscribers = &self.shared.subscribers;
        let request = Request::of(text, subscribers.has_expressions()).ok()?;
        if subscribers.refuses(request.filter) {
            return None;
        }
        let (filter, selector) =
            (self.resolved(id, request.filter).ok()?, request.selector().ok()?);
        // A rewrite may have made a group of it, or put a period where it has no effect.
        let is_void = self.shared.extensions.rewrites.of_subscribe()
            && (filter.share().is_some() && !selector.is_plain()
                || Request::of(filter.as_str(), false).is_ok_and(|again| again.every_millis > 0));
        (!is_void).then_some((filter, selector))
    }

    /// Whether MQTT 3.1.1 must close the connection for a filter of a SUBSCRIBE or UNSUBSCRIBE.
    #[inline(always)]
    pub(in crate::shard) fn is_malformed(&self, text: &str, subscribes: bool) -> bool {
        let has_expressions = self.shared.subscribers.has_expressions();
        let Some((filter, _)) = has_expressions.then(|| text.split_once('?')).flatten() else {
            return TopicFilter::is_malformed(text);
        };
        let error = Request::of(text, true).and_then(|request| request.selector()).err();
        TopicFilter::is_malformed(filter)
            || subscribes && error.is_some_and(|error| error.is_malformed())
    }

    /// A filter without its selector, rewritten and mounted. `$queue/<filter>` is the shared subscription
    /// `$share/$queue/<filter>`, so that both names are the same group.
    pub(in crate::shard) fn resolved(
        &self,
        id: ConnId,
        text: &str,
    ) -> Result<TopicFilter, TopicError> {
        let text = match text.strip_prefix(QUEUE_PREFIX) {
            Some(filter) => Cow::Owned(format!("{SHARE_PREFIX}$queue/{filter}")),
            None => Cow::Borrowed(text),
        };
        let filter = TopicFilter::parse(&text)?;
        if text.starts_with('$') && !FilterParts::of(&text).is_well_formed() {
            return Err(TopicError::Prefix);
        }
        if let Some(inner) = text.strip_prefix(EXCLUSIVE_PREFIX) {
            // One subscriber, and one of many, are not to be had at once.
            let nested = inner.starts_with(SHARE_PREFIX) || inner.starts_with(EXCLUSIVE_PREFIX);
            if nested {
                return Err(TopicError::ShareFilter);
            }
            TopicFilter::parse(inner)?;
        }
        let filter = match self.shared.extensions.rewrites.of_subscribe() {
            true => self.rewritten_filter(id, &filter).unwrap_or(filter),
            false => filter,
        };
        self.mounted_filter(id, filter)
    }

    /// The filter under its client's mountpoint, which follows `$share/…` and other prefixes.
    pub(in crate::shard) fn mounted_filter(
        &self,
        id: ConnId,
        filter: TopicFilter,
    ) -> Result<TopicFilter, TopicError> {
        let Some(mountpoint) = self.mountpoint(id) else { return Ok(filter) };
        let (text, inner) = (filter.as_str(), FilterParts::of(filter.as_str()).filter);
        TopicFilter::parse(&format!("{}{mountpoint}{inner}", &text[..text.len() - inner.len()]))
    }

    /// The prefix of a client's topics.
    #[inline]
    pub(in crate::shard) fn mountpoint(&self, id: ConnId) -> Option<&str> {
        if self.authz.has_mountpoints() { self.conns.get(&id)?.mountpoint() } else { None }
    }

    fn rewritten_filter(&self, id: ConnId, filter: &TopicFilter) -> Option<TopicFilter> {
        let text = filter.as_str();
        let inner = FilterParts::of(text).filter;
        let prefix = &text[..text.len() - inner.len()];
        let extensions = &self.shared.extensions;
        let new = match extensions.rewrites.subscribe(inner, &self.facts(id)?) {
            Rewritten::Kept => return None,
            Rewritten::To(new) => TopicFilter::parse(&format!("{prefix}{new}")).ok(),
            Rewritten::Failed => None,
        };
        if new.is_none() {
            extensions.counts.add(Counted::RewriteFailed);
        }
        new
    }

    /// What a topic becomes by the rules.
    pub(in crate::shard) fn rewritten_topic(&self, id: ConnId, topic: TopicName) -> TopicName {
        let Some(facts) = &self.facts(id) else { return topic };
        let extensions = &self.shared.extensions;
        let new = match extensions.rewrites.publish(topic.as_str(), facts) {
            Rewritten::Kept => return topic,
            Rewritten::To(new) => TopicName::parse(&new).ok(),
            Rewritten::Failed => None,
        };
        new.unwrap_or_else(|| {
            extensions.counts.add(Counted::RewriteFailed);
            topic
        })
    }

    /// What is known of a connection's client.
    pub(in crate::shard) fn facts(&self, id: ConnId) -> Option<Facts<'_>> {
        let conn = self.conns.get(&id)?;
        let client = conn.client.as_ref()?;
        // What a client says of itself counts only where nobody has to prove anything.
        let claimed = || conn.guard.as_ref()?.claimed_user.as_deref();
        Some(Facts {
            client_id: &client.client_id,
            username: client.name().or_else(claimed),
            peer: Some(conn.peer),
        })
    }
}
