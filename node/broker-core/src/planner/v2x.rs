//! Plans [V2X messages](verge_warnings::v2x), and forwards the [records](crate::warnings) that they change.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use verge_broker_types::message::message_to_record;
use verge_mesh_proto::regions::BEYOND;
use verge_model::{Circle, Extent, NodeKey, Now};
use verge_mqtt_proto::message::Message;
use verge_storage::Batch;
use verge_warnings::accept::{Draft, Publisher, Refusal};
use verge_warnings::record::{Record, encode};

use super::{Plan, Planner};
use crate::admission::Admitted;
use crate::places::warning_area;
use crate::record::ForwardRecord;
use crate::router::ForwardTargets;
use crate::topics::Topic;

/// The new version that each forwarded copy of a message carries.
#[derive(Debug)]
pub(super) struct Attachment {
    record: Vec<u8>,
    /// The nodes that must store it, and have been sent no copy yet.
    owed: Mutex<BTreeSet<NodeKey>>,
}

impl Attachment {
    /// The copy for a node, and whether it must arrive.
    #[cold]
    pub(super) fn encode(&self, node: NodeKey, copy: &ForwardRecord) -> (Bytes, bool) {
        (copy.encode_with_warning(&self.record), self.owed.lock().remove(&node))
    }
}

impl Planner {
    /// The area of a warning, beyond which it is not forwarded. On other topics than V2X's, the
    /// same user properties withhold nothing.
    #[inline]
    pub(super) fn warning_in(&self, message: &Message) -> Option<Circle> {
        warning_area(message).filter(|_| self.shared.extensions.v2x.reads(message.topic.as_str()))
    }

    /// Plans a message without a PUBLISH: that of a rule, bridge or function, a Will or a delayed one.
    pub(crate) fn plan_republished(
        &mut self,
        _: Admitted,
        mut message: Arc<Message>,
        publisher: Option<&Publisher>,
        now: Now,
        batch: &mut Batch,
    ) -> Result<(Arc<Message>, Plan), Refusal> {
        let shared = Arc::clone(&self.shared);
        let (v2x, name) = (&shared.extensions.v2x, message.topic.as_str());
        let mut reading = v2x
            .reads(name)
            .then(|| v2x.read(name, &message.payload, &message.publisher, now.wall))
            .flatten();
        if let Some((reading, publisher)) = reading.as_mut().zip(publisher) {
            reading.assign(&v2x.warnings, publisher, now.wall);
        }
        let position = reading.as_ref().and_then(|it| it.apply_to(Arc::make_mut(&mut message)));
        let client = || {
            reading
                .as_ref()
                .filter(|it| it.draft.is_some())
                .and_then(|it| it.area)
                .or_else(|| shared.places.area_of_message(&message, position))
        };
        let topic = self.topic(message.topic.as_str(), &message.publisher, client);
        let extent = Extent { reach: topic.rules.scope.into(), position };
        let plan = match reading.and_then(|it| it.draft) {
            Some(draft) => {
                let publisher = publisher.cloned().unwrap_or_else(|| Publisher::of(&message));
                self.plan_version((&draft, &publisher), &topic, &message, extent, now, batch)
            }
            None => Ok(self.plan_accepted(&topic, &message, extent, None, now, batch)),
        };
        self.keep(topic);
        Ok((message, plan?))
    }

    /// Plans a message that this node accepts, and that is a version of a record.
    #[inline(never)]
    pub(crate) fn plan_version(
        &mut self,
        (draft, publisher): (&Draft, &Publisher),
        topic: &Topic,
        message: &Arc<Message>,
        extent: Extent,
        now: Now,
        batch: &mut Batch,
    ) -> Result<Plan, Refusal> {
        let (shared, mut rows) = (Arc::clone(&self.shared), Batch::new());
        let accepted = shared.warnings().accept(
            (draft, message, extent.reach),
            publisher,
            &*shared,
            now.wall,
            &mut rows,
        );
        let Some(mut change) = accepted? else {
            return Ok(self.plan_accepted(topic, message, extent, None, now, batch));
        };
        // On a full disk the record stays in memory, and repair spreads it.
        let is_stored = !rows.is_empty() && !shared.storage.is_refusing();
        if is_stored {
            batch.extend(rows);
        }
        self.attachment = change.delta.take().map(|delta| self.attachment_of(delta, is_stored));
        let mut plan = self.plan_accepted(topic, message, extent, None, now, batch);
        self.send_owed(message, extent, batch, &mut plan);
        plan.stored |= is_stored;
        self.reconcile(&change, message, now, batch, &mut plan);
        Ok(plan)
    }

    /// Sends the attached version to the nodes that must store it and have had no copy, and detaches it.
    pub(super) fn send_owed(
        &mut self,
        message: &Message,
        extent: Extent,
        batch: &mut Batch,
        plan: &mut Plan,
    ) {
        let owed = self.attachment.as_ref().map(|it| it.owed.lock().clone());
        for node in owed.into_iter().flatten().filter(|node| *node != message.id.node) {
            let (targets, record) = (ForwardTargets::default(), message_to_record(message));
            let copy =
                ForwardRecord { targets, message: record, extent, crosses: false, routes: None };
            self.send(node, message, &copy, batch, plan);
        }
        self.attachment = None;
    }

    pub(super) fn attachment_of(&self, mut delta: Record, is_stored: bool) -> Box<Attachment> {
        let (shared, peers) = (&*self.shared, self.shared.peers());
        let is_owed = |node: &NodeKey| {
            is_stored
                && (delta.is_cut_short() || delta.concerns(*node, shared))
                && delta.may_reach(*node, shared)
        };
        let next_hop = |node| if shared.leaves.is_leaf() { BEYOND } else { node };
        let mut owed = BTreeSet::from_iter(peers.iter().copied().filter(is_owed).map(next_hop));
        owed.extend(shared.leaves.neighbours.read().iter().copied().filter(is_owed));
        // The receiver takes them from the message.
        let message = &mut delta.current.message;
        (message.payload, message.properties) = <_>::default();
        Box::new(Attachment { record: encode(&delta), owed: owed.into() })
    }
}
