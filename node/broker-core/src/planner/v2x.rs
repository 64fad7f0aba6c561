//! Plans [V2X messages](crate::extension::v2x), and the stored copies of warnings.

use std::sync::Arc;

use verge_model::{Circle, Extent, Now};
use verge_mqtt_proto::message::Message;
use verge_storage::Batch;

use super::retained::PLAIN;
use super::{Plan, Planner};
use crate::extension::v2x::{Reading, stored};
use crate::places::warning_area;
use crate::record::{ForwardRecord, message_to_record};
use crate::router::{Audience, ForwardTargets, Origin};
use crate::topics::Topic;

impl Planner {
    /// The area of a warning, beyond which it is not forwarded. On other topics than V2X's, the
    /// same user properties withhold nothing.
    #[inline]
    pub(super) fn warning_in(&self, message: &Message) -> Option<Circle> {
        warning_area(message).filter(|_| self.shared.extensions.v2x.reads(message.topic.as_str()))
    }

    /// Plans a message that a rule, bridge or function publishes.
    pub(crate) fn plan_republished(
        &mut self,
        mut message: Message,
        now: Now,
        batch: &mut Batch,
    ) -> (Arc<Message>, Plan) {
        let shared = Arc::clone(&self.shared);
        let reading =
            shared.extensions.v2x.read(message.topic.as_str(), &message.payload, &shared, now);
        let v2x = reading.as_deref().map(|reading| (reading, reading.apply_to(&mut message)));
        let message = Arc::new(message);
        let plan = self.plan_at(&message, v2x, now, batch);
        (message, plan)
    }

    /// Sends a stored warning that has just arrived to the subscriptions here. Its origin did not
    /// know of them and sent no DENM, and they were made too early to find it stored.
    #[cold]
    pub(super) fn announce_warning(
        &mut self,
        copy: &Message,
        now: Now,
        batch: &mut Batch,
        plan: &mut Plan,
    ) {
        let is_warning =
            self.shared.extensions.v2x.reserves(copy.topic.as_str()) && !copy.is_expired(now.wall);
        let Some(warning) = is_warning.then(|| stored::valid_denm(copy)).flatten() else { return };
        let origin = Origin::Forwarded(&PLAIN);
        self.find(&warning, copy.id.node, origin, Extent::default(), Audience::WithRetained);
        self.deliver(self.matches.locals.iter(), &warning, now, batch, plan);
    }

    /// Retains a copy of a new warning here, and at the nodes in its scope that serve its area.
    pub(crate) fn store_warning(
        &self,
        (reading, topic): (&Reading, &Topic),
        message: &Message,
        now: Now,
        batch: &mut Batch,
        plan: &mut Plan,
    ) {
        let shared = &self.shared;
        let Some((copy, extent)) = reading.stored_copy(message, shared, now) else { return };
        plan.stored |= self.retain(&copy, extent, now, batch);
        let reach = topic.rules.scope.into();
        let within = self.within(message, Extent { reach, position: None });
        let mut record = ForwardRecord {
            targets: ForwardTargets::default(),
            message: message_to_record(&copy),
            extent,
            crosses: false,
            routes: None,
        };
        for &node in shared.peers().iter() {
            if within.holds(node, false) && shared.places.serves(node, reading.area) {
                // It says whether the node is sent the DENM itself too.
                record.targets.plain =
                    topic.matches.remotes.iter().any(|it| it.node == node && it.targets.plain);
                self.send(node, &copy, &record, batch, plan);
            }
        }
    }
}
