//! Publishes a Will that is due.

use std::sync::Arc;
use std::time::Duration;

use verge_model::{Now, client_id_of};
use verge_mqtt_proto::message::Message;

use super::Source;
use crate::shard::Shard;
use crate::shard::access::resolve_topic::Named;
use crate::shard::session::will::SessionWill;

impl Shard {
    /// Publishes a Will, unless its author is banned.
    pub(in crate::shard) fn publish_will(
        &mut self,
        publisher: Arc<str>,
        will: &SessionWill,
        now: Now,
    ) {
        if !self.is_first(will, now)
            || self.authz.bans(
                (&publisher, &will.origin),
                will.topic.as_str(),
                &self.shared.realms,
                now,
            )
        {
            return;
        }
        if will.topic.as_str().starts_with('$') {
            match self.allowed(will.topic.clone(), now) {
                Named::Topic(_) => {}
                Named::Denied(_) => return,
                Named::Later(later) => {
                    return self.publish_will_later(publisher, will, later, now);
                }
                Named::Refused(reason) => {
                    return tracing::debug!(
                        client_id = &*client_id_of(&publisher),
                        reason = reason.name(),
                        "a Will was not published"
                    );
                }
            }
        }
        let rules = self.shared.rules.for_topic(will.topic.as_str());
        let expiry = will.message_expiry_secs;
        let message = Arc::new(Message {
            id: will.id.unwrap_or_else(|| self.shared.next_message_id()),
            publisher,
            stamp: self.shared.stamp_for(&will.topic, will.retain, now),
            expires_at: expiry.map(|secs| now.wall + Duration::from_secs(u64::from(secs))),
            topic: will.topic.clone(),
            qos: will.qos,
            retain: will.retain,
            class: rules.class,
            properties: will.properties.clone().into(),
            payload: will.payload.clone(),
            row: None,
        });
        let (plan, republished) = self.plan_with_rules(&message, now);
        if plan.stored {
            self.turn.promise(rules.promise.unwrap_or_default());
        }
        self.send_transients(&plan);
        self.accept(plan, Source::Node, false, now);
        self.hand_out_republished(republished, Source::Node, now);
    }
}
