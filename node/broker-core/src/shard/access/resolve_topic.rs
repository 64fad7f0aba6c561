//! Resolves the topics and filters that a client names: parses prefixes and applies rewrites.

use std::borrow::Cow;

use verge_model::Now;
use verge_mqtt_proto::topic::TopicError;
use verge_mqtt_proto::topic::share::{QUEUE_PREFIX, SHARE_PREFIX};
use verge_mqtt_proto::{InboundPublish, ReasonCode, TopicFilter, TopicName};

use crate::extension::counts::Counted;
use crate::extension::delayed::{DELAYED_PREFIX, DelayedTopic, is_reserved};
use crate::extension::rewrite::Rewritten;
use crate::extension::template::Facts;
use crate::router::parts::{EXCLUSIVE_PREFIX, FilterParts};
use crate::shard::Shard;
use crate::shard::access::authorize::Check;
use crate::shard::api::ConnId;

/// What a PUBLISH names.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::shard) enum Named {
    /// A topic.
    Topic(TopicName),
    /// A topic, later.
    Later(DelayedTopic),
    /// Nothing that a client may publish to.
    Refused(ReasonCode),
    /// A topic that the policy does not allow this client.
    Denied(Check),
}

impl Shard {
    /// The filter of a SUBSCRIBE or UNSUBSCRIBE. `$queue/<filter>` is the shared subscription
    /// `$share/$queue/<filter>`, so that both names are the same group.
    pub(in crate::shard) fn asked(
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

    /// Where a client's PUBLISH goes: rewrites, authorises and mounts its topic, in this order.
    pub(in crate::shard) fn named(
        &mut self,
        id: ConnId,
        publish: &InboundPublish<'_>,
        now: Now,
    ) -> Named {
        let topic = match self.facts(id) {
            Some(facts) => self.rewritten_topic(publish.topic.to_name(), &facts),
            None => publish.topic.to_name(),
        };
        let mut named = self.allowed(topic, now);
        if let Named::Topic(topic) | Named::Later(DelayedTopic { topic, .. }) = &mut named
            && self.authz.is_active()
        {
            let check = self.may_publish(id, topic.as_str(), publish);
            if check != Check::Allow {
                return Named::Denied(check);
            }
            match self.mountpoint(id).map(|prefix| TopicName::parse(&format!("{prefix}{topic}"))) {
                Some(Ok(mounted)) => *topic = mounted,
                Some(Err(_)) => return Named::Refused(ReasonCode::TopicNameInvalid),
                None => {}
            }
        }
        named
    }

    /// What a topic becomes by the rules.
    pub(in crate::shard) fn rewritten_topic(
        &self,
        topic: TopicName,
        facts: &Facts<'_>,
    ) -> TopicName {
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

    /// Whether, and when, a client may publish to a topic.
    pub(in crate::shard) fn allowed(&self, topic: TopicName, now: Now) -> Named {
        let counts = &self.shared.extensions.counts;
        let v2x = &self.shared.extensions.v2x;
        if is_reserved(topic.as_str()) || v2x.reserves(topic.as_str()) {
            // "Server implementations MAY use Topic Names that start with a leading $ character for
            // other purposes." (4.7.2)
            counts.add(Counted::SysRefused);
            return Named::Refused(ReasonCode::NotAuthorized);
        }
        let Some(rest) = topic.as_str().strip_prefix(DELAYED_PREFIX) else {
            return Named::Topic(topic);
        };
        match DelayedTopic::parse(rest, now.wall) {
            Some(later) if v2x.reserves(later.topic.as_str()) => {
                Named::Refused(ReasonCode::NotAuthorized)
            }
            Some(later) => Named::Later(later),
            None => {
                counts.add(Counted::DelayedMalformed);
                Named::Refused(ReasonCode::TopicNameInvalid)
            }
        }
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
