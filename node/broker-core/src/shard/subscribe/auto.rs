//! Automatic subscriptions, which every client gets when it connects.

use verge_model::Now;
use verge_mqtt_proto::RetainHandling;
use verge_mqtt_proto::session::{StreamTag, Subscription};

use crate::extension::counts::Counted;
use crate::shard::Shard;
use crate::shard::api::{ConnId, SessionNo};

impl Shard {
    /// Gives a session the configured subscriptions it does not have. One that it has, from an
    /// earlier connection or its own SUBSCRIBE, stays as it is.
    #[cold]
    pub(in crate::shard) fn auto_subscribe(&mut self, id: ConnId, no: SessionNo, now: Now) {
        // An API call or a radio would take a share group's messages and discard them.
        if self.conns.get(&id).is_some_and(|it| it.is_of_api() || it.is_radio()) {
            return;
        }
        let Some(facts) = self.facts(id) else { return };
        let extensions = &self.shared.extensions;
        let wanted = extensions.auto_subscribe.iter().filter_map(|auto| {
            let filter = auto.filter_for(&facts).and_then(|it| self.mounted_filter(id, it).ok());
            if filter.is_none() {
                extensions.counts.add(Counted::AutoSubscribeSkipped);
            }
            Some((
                crate::shard::workers::membership::to_subscribe(self, id, filter?),
                auto.subscription,
            ))
        });
        let wanted: Vec<_> = wanted.collect();
        let mut retained = Vec::new();
        let mut changed = false;
        for (filter, asked) in wanted {
            let Some(session) = self.sessions.get(&no) else { return };
            if session.subscriptions.contains_key(&filter) {
                continue;
            }
            let qos = asked.qos.min(self.config.qos_max);
            let subscription = Subscription { qos, ..asked };
            if self.add_subscription(no, StreamTag::CONTROL, &filter, subscription, now).is_err() {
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
