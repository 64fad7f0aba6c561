//! Appends a message to the logs of the nodes and regions that want it, within its scope.

use std::sync::Arc;

use verge_broker_types::message::message_to_record;
use verge_model::{Circle, Extent, NodeKey, Reach};
use verge_mqtt_proto::QoS;
use verge_mqtt_proto::message::Message;
use verge_storage::Batch;

use super::{Plan, Planner};
use crate::places::Places;
use crate::record::ForwardRecord;
use crate::router::{Matches, RemoteMatch};

impl Planner {
    /// Sends the message to nodes and regions that want it.
    pub(super) fn forward(
        &self,
        matches: &Matches,
        message: &Arc<Message>,
        extent: Extent,
        batch: &mut Batch,
        plan: &mut Plan,
    ) {
        if matches.remotes.is_empty() {
            return;
        }
        let record = message_to_record(message);
        let within = self.within(message, extent);
        let warning = self.warning_in(message);
        let heads = self.shared.router.heads(matches.remotes.iter().map(|remote| remote.node));
        for (RemoteMatch { node, is_region, targets }, routes) in matches.remotes.iter().zip(heads)
        {
            // A group has chosen its member, so the message must not be withheld from that node.
            let is_concerned = |area| {
                within.places.serves(*node, area)
                    || matches.encircled.contains(node)
                    || !targets.groups.is_empty()
            };
            if !within.holds(*node, *is_region) || !warning.is_none_or(is_concerned) {
                continue;
            }
            // Whoever plans it for another region must know all that is known here.
            let asked = message.retain || matches.positioned || *is_region;
            let told = Extent {
                reach: if message.retain || *is_region { extent.reach } else { Reach::Mesh },
                position: extent.position.filter(|_| asked),
            };
            let (targets, message_record) = (targets.clone(), record.clone());
            let record = ForwardRecord {
                targets,
                message: message_record,
                extent: told,
                crosses: *is_region,
                routes,
            };
            self.send(*node, message, &record, batch, plan);
        }
    }

    pub(super) fn send(
        &self,
        node: NodeKey,
        message: &Message,
        record: &ForwardRecord,
        batch: &mut Batch,
        plan: &mut Plan,
    ) {
        self.shared.counters.forwarded(1);
        let (bytes, is_owed) = match &self.attachment {
            Some(attachment) => attachment.encode(node, record),
            None => (record.encode(), false),
        };
        let bytes = match &self.onward {
            Some(onward) => onward.append_to(bytes),
            None => bytes,
        };
        if message.qos == QoS::AtMostOnce && !message.retain && !is_owed {
            plan.transients.push((node, message.class, bytes));
        } else {
            let is_upward = self.onward.as_ref().is_some_and(|onward| onward.upward.is_some());
            let detour = is_upward.then(|| self.shared.leaves.detour()).flatten();
            batch.append_forward(detour.unwrap_or(node), message.class, bytes);
            plan.stored = true;
        }
    }

    /// The nodes a message may go to.
    pub(super) fn within(&self, message: &Message, extent: Extent) -> Within<'_> {
        let places = &self.shared.places;
        let area = match extent.reach {
            Reach::Mesh => Area::Mesh,
            Reach::Node => Area::Nowhere,
            Reach::Region => Area::Region,
            // A message without a position is near nobody.
            Reach::Radius(metres) => match places.position_of_message(message, extent.position) {
                Some(centre) => Area::Circle(Circle::around(centre, metres)),
                None => Area::Nowhere,
            },
        };
        Within { places, area }
    }
}

/// The nodes that a message may go to.
pub(super) struct Within<'a> {
    places: &'a Places,
    area: Area,
}

enum Area {
    Mesh,
    Region,
    Circle(Circle),
    Nowhere,
}

impl Within<'_> {
    pub(super) fn holds(&self, node: NodeKey, is_region: bool) -> bool {
        match &self.area {
            Area::Mesh => true,
            Area::Region if is_region => false,
            // Which of its nodes are near is seen to there.
            Area::Circle(circle) if is_region => self.places.is_any_beyond(circle),
            Area::Region => self.places.in_region(node),
            Area::Circle(circle) => {
                self.places.position_of(node).is_some_and(|place| circle.holds(place))
            }
            Area::Nowhere => false,
        }
    }
}
