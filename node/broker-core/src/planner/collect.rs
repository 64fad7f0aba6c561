//! Stores messages in [work queues](crate::work_queues), and requests for [shadows and jobs](crate::things).

use std::sync::Arc;

use verge_broker_types::message::message_to_record;
use verge_model::{MessageId, Now};
use verge_mqtt_proto::QoS;
use verge_mqtt_proto::message::Message;
use verge_queues::{Collected, Declared};
use verge_storage::Batch;
use verge_things::Request;

use super::Plan;
use crate::ledger::{DropReason, Opened, Settled};
use crate::shared::NodeShared;
use crate::things::Requester;

#[derive(Debug, Default)]
pub(crate) struct Collector {
    /// Those of the open batch.
    pub(crate) collected: Vec<Collected>,
    pub(crate) requests: Vec<(MessageId, Request, Option<Requester>)>,
}

impl Collector {
    #[inline(never)]
    pub(crate) fn collect_request(
        &mut self,
        message: &Message,
        (shared, now): (&NodeShared, Now),
        batch: &mut Batch,
        plan: &mut Plan,
    ) {
        let Some(mut request) =
            Request::of_message(message.topic.as_str(), message.payload.clone(), now.wall)
        else {
            return;
        };
        plan.recipients += 1;
        plan.stored |=
            message.qos != QoS::AtMostOnce && request.store(shared.next_queue_seq(), batch);
        self.requests.push((message.id, request, None));
    }

    #[inline(never)]
    pub(crate) fn collect(
        &mut self,
        (message, queues): (&Message, &[Arc<Declared>]),
        (shared, now): (&NodeShared, Now),
        batch: &mut Batch,
        plan: &mut Plan,
    ) {
        if message.qos == QoS::AtMostOnce && shared.storage.is_refusing() {
            return shared.counters.refused_storage(queues.len());
        }
        for queue in queues {
            if message.qos == QoS::AtMostOnce && shared.sql.stoppage.has_work_queue(&queue.name) {
                shared.counters.refused_storage(1);
                continue;
            }
            let record = (&message_to_record(message), message.queue_bytes());
            // It was not refused, so a queue that rejects must keep it.
            let place = (shared.next_queue_seq(), message.qos != QoS::AtMostOnce);
            plan.recipients += 1;
            if let Some(collected) = queue.collect(record, place, now, batch) {
                self.collected.push(collected);
                plan.stored = true;
            } else {
                shared.ledger.open(Opened::Accepted, message.class, 1);
                shared.ledger.settle(Settled::Dropped(DropReason::QueueFull), message.class, 1);
            }
        }
    }
}
