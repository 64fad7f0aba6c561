//! Automatic subscriptions, which every client gets when it connects.

use verge_broker_types::ids::SessionNo;
use verge_model::Now;
use verge_mqtt_proto::session::{StreamTag, Subscription};
use verge_mqtt_proto::{RetainHandling, TopicFilter};

use super::selecting::{self, Slot};
use crate::extension::counts::Counted;
use crate::selection::Request;
use crate::shard::Shard;
use crate::shard::api::ConnId;

impl Shard {
    /// Gives a session the configured subscriptions it does not have. One that it has, from an
    /// earlier connection or its own SUBSCRIBE, stays as it is.
    #[cold]
    pub(in crate::shard) fn auto_subscribe(&mut self, id: ConnId, no: SessionNo, now: Now) {
        // An API call or a radio would take a share group's messages and discard them, and a terminal any for a command.
        if self.conns.get(&id).is_some_and(|it| it.is_of_api() || it.is_radio() || it.is_terminal())
        {
            return;
        }
        let Some(facts) = self.facts(id) else { return };
        let extensions = &self.shared.extensions;
        let has_expressions = self.shared.subscribers.has_expressions();
        let wanted = extensions.auto_subscribe.iter().filter_map(|auto| {
            let filter = auto.text_for(&facts, has_expressions).and_then(|whole| {
                let request = Request::of(&whole, has_expressions && auto.has_expression()).ok()?;
                let filter =
                    self.mounted_filter(id, TopicFilter::parse(request.filter).ok()?).ok()?;
                Some((filter, request.selector().ok()?))
            });
            if filter.is_none() {
                extensions.counts.add(Counted::AutoSubscribeSkipped);
            }
            let (filter, selector) = filter?;
            Some((
                crate::shard::workers::membership::to_subscribe(self, id, filter),
                selector,
                auto.subscription,
            ))
        });
        let wanted: Vec<_> = wanted.collect();
        let mut retained = Vec::new();
        let mut changed = false;
        for (filter, selector, asked) in wanted {
            let Some(session) = self.sessions.get(&no) else { return };
            if session.subscriptions.contains_key(&filter)
                && session.has_period(&filter, selector.every_millis)
            {
                continue;
            }
            let qos = asked.qos.min(selector.qos_max(self.config.qos_max));
            let subscription = Subscription { qos, ..asked };
            let slot = Slot { no, tag: StreamTag::CONTROL, filter: &filter };
            if selecting::subscribe(self, slot, selector, subscription, now).is_err() {
                continue;
            }
            changed = true;
            let sends = asked.retain_handling != RetainHandling::DoNotSend;
            if sends && filter.share().is_none() {
                retained.push((filter, subscription));
            }
        }
        if !changed {
            return;
        }
        self.turn.promise(self.storage_promise());
        self.put_subscriptions(no, now);
        self.replay(no, StreamTag::CONTROL, retained, now);
    }
}
