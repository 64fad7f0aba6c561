//! Publishes a Will that is due.

use std::sync::Arc;

use verge_model::Now;

use super::Source;
use crate::admission::{Draft, Origin, Refusal, admit};
use crate::extension::counts::Counted;
use crate::shard::Shard;
use crate::shard::access::applicant::Absent;
use crate::shard::access::resolve_topic::Named;
use crate::shard::publish::delayed_publish::Deferral;
use crate::shard::session::will::SessionWill;

impl Shard {
    pub(in crate::shard) fn publish_will(
        &mut self,
        publisher: Arc<str>,
        will: &SessionWill,
        now: Now,
    ) {
        if !self.is_first(will, now) {
            return;
        }
        let Some(Named { topic, delay }) = Named::parse(will.topic.clone(), &self.shared, now)
        else {
            return;
        };
        let promise = self.shared.rules.for_topic(topic.as_str()).promise;
        let mut draft = Draft {
            id: will.id.filter(|_| delay.is_none()),
            publisher,
            topic,
            payload: will.payload.clone(),
            qos: will.qos,
            retain: will.retain,
            expiry_secs: will.message_expiry_secs,
            properties: will.properties.clone().into(),
        };
        let Some(delay) = delay else {
            will.origin.writer().into_iter().for_each(|it| draft.properties.set_writer(it));
            let (plan, republished) = self.plan_due(Origin::Will, draft, &will.origin, now);
            if plan.stored {
                self.turn.promise(promise.unwrap_or_default());
            }
            self.send_transients(&plan);
            self.accept(plan, Source::Node, false, now);
            return self.hand_out_republished(republished, Source::Node, now);
        };
        let mut author =
            Absent { shard: self, author: &draft.publisher, provenance: &will.origin, now };
        match admit(&mut draft.publication(Origin::DelayedWill), &mut author) {
            Ok(admitted) => {
                let deferral = Deferral { delay, provenance: will.origin.clone(), usage: None };
                if self.take_later(admitted, draft, deferral, now) == Some(true) {
                    self.turn.promise(self.storage_promise());
                }
            }
            Err(Refusal::Quota) => self.shared.extensions.counts.add(Counted::DelayedFull),
            Err(refusal) => super::refusal::log_dropped(draft.topic.as_str(), &refusal),
        }
    }
}
