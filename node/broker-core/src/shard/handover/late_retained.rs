//! Repeats a topic's retained value after an older one that a log segment brought late.

use std::collections::BTreeMap;

use smallvec::SmallVec;
use verge_mesh_proto::handover::TransferEntry;
use verge_model::Now;
use verge_mqtt_proto::session::{Stored, StreamTag};
use verge_mqtt_proto::{QoS, TopicName};

use crate::shard::api::{Delivery, SessionNo};
use crate::shard::session::Session;
use crate::shared::NodeShared;

/// An imported retained message that is older than a value which its session has had.
#[derive(Debug)]
pub(super) struct Late {
    topic: TopicName,
    qos: QoS,
    retain: bool,
    subscription_ids: SmallVec<[u32; 2]>,
}

impl Late {
    /// `None` unless the session was sent a newer value at this node. A removal leaves no trace in a
    /// session, so it counts as sent.
    pub(super) fn of(
        entry: &TransferEntry,
        session: &Session,
        shared: &NodeShared,
    ) -> Option<Self> {
        let message = &entry.message;
        if !message.retain || entry.share.is_some() || session.moving.hold_until.is_some() {
            return None;
        }
        let newer =
            shared.retained.get(&message.topic).filter(|kept| kept.stamp > message.stamp)?;
        if newer.message.is_some_and(|newer| !session.moving.has_seen(newer.id)) {
            return None;
        }
        Some(Self {
            topic: TopicName::parse(&message.topic).ok()?,
            qos: QoS::from_bits(entry.qos)?,
            retain: entry.retain,
            subscription_ids: entry.subscription_ids.iter().copied().collect(),
        })
    }
}

/// One delivery of the kept value for each topic of `late`, to be queued behind them.
pub(super) fn restatements(
    late: Vec<Late>,
    session: SessionNo,
    shared: &NodeShared,
    now: Now,
) -> Vec<Delivery> {
    let mut last = BTreeMap::<TopicName, Late>::new();
    for mut one in late {
        one.qos = last.get(&one.topic).map_or(one.qos, |earlier| earlier.qos.max(one.qos));
        last.insert(one.topic.clone(), one);
    }
    let delivery = |Late { topic, qos, retain, subscription_ids }| {
        let kept = shared.retained.get(topic.as_str())?;
        Some(Delivery {
            session,
            seq: shared.next_queue_seq(),
            message: kept.restatement(&topic, qos, shared, now.wall),
            qos,
            retain,
            subscription_ids,
            tag: StreamTag::CONTROL,
            stored: Stored::Whole,
            share: None,
        })
    };
    last.into_values().filter_map(delivery).collect()
}
