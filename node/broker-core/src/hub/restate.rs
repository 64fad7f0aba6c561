//! Sends a topic's kept value again to sessions that were sent an older one after it, so that they
//! end with the kept value.
//!
//! The hub does so once per topic at the end of its turn, in the batch that holds the older values.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};

use verge_broker_types::ids::SessionNo;
use verge_mesh_proto::RouteHead;
use verge_model::Now;
use verge_mqtt_proto::message::Message;
use verge_mqtt_proto::{QoS, TopicName};

use super::Hub;
use crate::planner::Plan;
use crate::retained::Retained;

/// The topics of this turn on which some session was last sent an older value.
#[derive(Debug, Default)]
pub(super) struct Overtaken(BTreeMap<TopicName, Stale>);

#[derive(Debug)]
struct Stale {
    sessions: BTreeSet<SessionNo>,
    /// The highest QoS of the older values.
    qos: QoS,
    /// The routes of this node that the sender of the last one knew.
    routes: Option<RouteHead>,
}

impl Overtaken {
    /// Notes who is sent a retained message from another node.
    pub(super) fn note(
        &mut self,
        (message, routes): (&Message, Option<RouteHead>),
        plan: &Plan,
        retained: &Retained,
    ) {
        // A group's member is sent single messages, not a topic's state.
        let own = plan.deliveries.iter().filter(|(_, delivery)| delivery.share.is_none());
        let mut sessions = own.map(|(_, delivery)| delivery.session).peekable();
        if sessions.peek().is_none() {
            return;
        }
        let version = (message.stamp, message.id.node);
        if retained.compare(message.topic.as_str(), version) == Ordering::Less {
            let none = || Stale { sessions: BTreeSet::new(), qos: message.qos, routes };
            let stale = self.0.entry(message.topic.clone()).or_insert_with(none);
            stale.sessions.extend(sessions);
            (stale.qos, stale.routes) = (stale.qos.max(message.qos), routes);
        } else if let Some(stale) =
            self.0.get_mut(&message.topic).filter(|it| it.qos <= message.qos)
        {
            for session in sessions {
                stale.sessions.remove(&session);
            }
        }
    }
}

impl Hub {
    pub(super) fn restate(&mut self, now: Now) {
        while let Some((topic, Stale { sessions, qos, routes })) = self.overtaken.0.pop_first() {
            let Some(kept) = self.shared.retained.get(topic.as_str()) else { continue };
            let message = kept.restatement(&topic, qos, &self.shared, now.wall);
            let is_due = |session| sessions.contains(&session);
            let mut plan =
                self.planner.plan_restated(&message, &kept, is_due, now, &mut self.batch);
            self.leave_to_older_logs(&mut plan, routes, now);
            self.deliver_from_afar(plan.deliveries, false);
        }
    }
}
