//! Gives a shared subscription's message to another member.

use std::sync::Arc;

use bytes::Bytes;
use verge_broker_types::ids::ShardIndex;
use verge_broker_types::message::message_to_record;
use verge_mesh_proto::regions::BEYOND;
use verge_model::{Class, Extent, NodeKey, Now};
use verge_mqtt_proto::message::Message;
use verge_mqtt_proto::session::Stored;
use verge_mqtt_proto::{QoS, TopicFilter};
use verge_storage::Batch;
use verge_storage::key::LANE_OWN;
use verge_storage::record::MessageRecord;

use super::{Plan, Planner};
use crate::debts::put_delivery;
use crate::leaves::{Onward, Upward};
use crate::record::ForwardRecord;
use crate::router::{ForwardTargets, GroupMember};
use crate::shard::api::Delivery;

/// How often nodes without a member of a group pass a message of it on. Members have moved further
/// every time; two nodes that each think so of the other must come to an end.
const HOPS_MAX: u8 = 4;

/// A message that a group gives to another member.
#[derive(Debug, Clone, Copy)]
pub(crate) struct MovedMessage<'a> {
    pub(crate) message: &'a Arc<Message>,
    pub(crate) group: &'a TopicFilter,
    /// How often nodes have passed it on.
    pub(crate) hops: u8,
    /// Nodes that are not to have it.
    pub(crate) not: &'a [NodeKey],
}

/// Where it went.
#[derive(Debug)]
pub(crate) enum Moved {
    /// To a session of this node: hand it out when the batch is durable.
    Here(ShardIndex, Delivery),
    /// To another node, at QoS 0.
    Transient(NodeKey, Class, Bytes),
    /// To another node, by its log.
    Forwarded,
}

impl Plan {
    pub(super) fn take(&mut self, moved: Moved) {
        match moved {
            Moved::Here(shard, delivery) => {
                self.stored |= delivery.stored.is_stored();
                self.deliveries.push((shard, delivery));
            }
            Moved::Transient(node, class, record) => self.transients.push((node, class, record)),
            Moved::Forwarded => self.stored = true,
        }
    }
}

impl Planner {
    /// Finds other members for groups that have none here any more.
    pub(super) fn pass_on(
        &self,
        message: &Arc<Message>,
        targets: &ForwardTargets,
        now: Now,
        batch: &mut Batch,
        plan: &mut Plan,
    ) {
        let served = |name: &str| {
            let groups = self.matches.locals.iter().filter_map(|found| found.share.as_deref());
            groups.into_iter().any(|group| group.as_str() == name)
        };
        for name in targets.groups.iter().filter(|name| !served(name)) {
            let group = TopicFilter::try_from(Arc::clone(name)).ok();
            let moved = group.filter(|_| targets.hops < HOPS_MAX).and_then(|group| {
                let hops = targets.hops + 1;
                let of = MovedMessage { message, group: &group, hops, not: &[] };
                // A leaf is told of other members only while it has one itself.
                let has_server =
                    self.shared.leaves.is_leaf() || self.shared.leaves.detour().is_some();
                let upward = has_server.then_some(GroupMember::Region(BEYOND));
                self.give_other(of, false, now, batch)
                    .or_else(|| Some(self.give_to(upward?, of, now, batch)))
            });
            match moved {
                Some(moved) => plan.take(moved),
                None => self.shared.counters.share_unserved(1),
            }
        }
    }

    /// Gives a message of a group to another member: puts its rows into `batch`. `None` if there is
    /// no other member, or, with `awake`, none that is connected or of a node in reach.
    pub(crate) fn give_other(
        &self,
        MovedMessage { message, group, hops, not }: MovedMessage<'_>,
        awake: bool,
        now: Now,
        batch: &mut Batch,
    ) -> Option<Moved> {
        let topic = message.topic.as_str();
        let member = self.shared.router.choose(group, topic, &message.publisher, awake, not)?;
        Some(self.give_to(member, MovedMessage { message, group, hops, not }, now, batch))
    }

    /// Gives a message of a group to a member: puts its rows into `batch`.
    pub(crate) fn give_to(
        &self,
        member: GroupMember,
        MovedMessage { message, group, hops, .. }: MovedMessage<'_>,
        now: Now,
        batch: &mut Batch,
    ) -> Moved {
        match member {
            GroupMember::Here(found) => {
                let qos = message.qos.min(found.qos);
                let stored = found.durable && qos != QoS::AtMostOnce;
                let delivery = Delivery {
                    session: found.session,
                    seq: self.shared.next_queue_seq(),
                    message: Arc::clone(message),
                    qos,
                    retain: false,
                    subscription_ids: found.subscription_ids,
                    tag: found.tag,
                    stored: if stored { Stored::Whole } else { Stored::Nowhere },
                    share: found.share,
                };
                put_delivery(&delivery, LANE_OWN, now, batch);
                Moved::Here(found.shard, delivery)
            }
            member @ (GroupMember::Node(node) | GroupMember::Region(node)) => {
                let groups = vec![group.shared_text()];
                let targets = ForwardTargets { plain: false, groups, hops };
                let record = ForwardRecord {
                    targets,
                    // The value has been spread within its scope by the node that accepted it.
                    message: MessageRecord { retain: false, ..message_to_record(message) },
                    extent: Extent::default(),
                    crosses: matches!(member, GroupMember::Region(_)),
                    // Whoever has members there may have it.
                    routes: None,
                };
                let mut record = record.encode();
                let detour = self.shared.leaves.detour();
                let node = detour.unwrap_or(node);
                if self.shared.leaves.is_leaf() || detour.is_some() {
                    record = Onward { upward: Some(Upward::default()), ..Onward::default() }
                        .append_to(record);
                }
                self.shared.counters.forwarded(1);
                if message.qos == QoS::AtMostOnce {
                    return Moved::Transient(node, message.class, record);
                }
                batch.append_forward(node, message.class, record);
                Moved::Forwarded
            }
        }
    }
}
