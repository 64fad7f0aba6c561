//! The policy `reject`: a session with a full queue is *listed*, and a PUBLISH for it is refused.
//!
//! The shards of this node read the list, and other nodes get [markers](crate::full_routes). What they have
//! acknowledged before, and what has no publisher to refuse, is queued beyond the bound.

use std::time::Duration;

use verge_access::readable::filters::overlap;
use verge_broker_types::ids::SessionNo;
use verge_broker_types::queue::QueuePolicy;
use verge_model::{Millis, Now};
use verge_mqtt_proto::{InboundPublish, QoS, TopicFilter};

use crate::full_routes::{Marker, Refuses};
use crate::mail::HubMail;
use crate::router::RemoteMatch;
use crate::router::parts::FilterParts;
use crate::shard::api::{ConnId, Output};
use crate::shard::queue::overflow::LOOK_AGAIN;
use crate::shard::{Session, Shard, Timer};
use crate::shared::NodeShared;
use crate::topic_policy::TopicRule;
use crate::topics::Topic;

/// The longest time between two checks of a listed session.
const LOOK_AGAIN_MAX: Duration = Duration::from_secs(60);

/// The next check of a listed session. The wait doubles while it stays full.
#[derive(Debug, Clone, Copy)]
pub(super) struct Listed {
    due: Millis,
    wait: Duration,
}

/// Whether `reject` is among what is configured.
pub(super) fn may_reject(shared: &NodeShared) -> bool {
    let extensions = &shared.extensions;
    let topics: Vec<_> =
        shared.rules.current(|it| it.rules().iter().filter_map(|rule| rule.queue_policy).collect());
    let sessions = extensions.sessions.0.iter().filter_map(|rule| rule.queue_policy);
    let mut all = topics.into_iter().chain(sessions).chain([shared.queues().policy]);
    all.any(|policy| policy == QueuePolicy::Reject)
}

/// The markers that make other nodes refuse what a full session would reject.
fn markers(session: &Session, policy: QueuePolicy, shared: &NodeShared) -> Vec<Marker> {
    let queues = |filter: &&TopicFilter| {
        session.subscriptions.get(filter.as_str()).is_none_or(|it| it.qos != QoS::AtMostOnce)
    };
    let marker = |filter: &TopicFilter| {
        let parts = FilterParts::of(filter.as_str());
        let rejects = |rule: &TopicRule| {
            rule.queue_policy == Some(QueuePolicy::Reject)
                && overlap(rule.filter.as_str(), parts.filter)
        };
        let refuses = match policy == QueuePolicy::Reject {
            true => Refuses::ByDefault,
            false => shared
                .rules
                .current(|it| it.rules().iter().any(rejects))
                .then_some(Refuses::ByTopicRule)?,
        };
        Some(Marker { filter: parts.route(filter)?.shared_text(), refuses })
    };
    session.wanted().filter(queues).filter_map(marker).collect()
}

impl Shard {
    /// A session was owed more: if its queue is full now, publishers may have to know.
    pub(in crate::shard) fn note_full(&mut self, no: SessionNo, now: Now) {
        if self.holds.rejects && self.queue_size(no).reaches(self.queue_bound()) {
            self.list(no, now);
        }
    }

    pub(super) fn list(&mut self, no: SessionNo, now: Now) {
        if self.holds.full.get(&no).is_none_or(|full| full.listed.is_none()) {
            self.list_for(no, LOOK_AGAIN, now);
        }
    }

    fn list_for(&mut self, no: SessionNo, wait: Duration, now: Now) {
        let due = now.mono + wait;
        self.holds.full.entry(no).or_default().listed = Some(Listed { due, wait });
        self.timers.set(due, Timer::Full(no));
        let Some(session) = self.sessions.get(&no) else { return };
        let policy = self.session_policy(no);
        self.shared.router.pressure().set_full(no, policy);
        let mail = HubMail::QueueFull(no, markers(session, policy, &self.shared));
        self.turn.outputs.push_back(Output::Hub(mail));
    }

    pub(super) fn unlist(&mut self, no: SessionNo, listed: Listed) {
        self.timers.cancel(listed.due, Timer::Full(no));
        self.shared.router.pressure().clear_full(no);
        self.turn.outputs.push_back(Output::Hub(HubMail::QueueFull(no, Vec::new())));
    }

    /// Whether a PUBLISH is refused, since a queue that it is for is full, here or at another node.
    pub(in crate::shard) fn is_rejected(
        &self,
        id: ConnId,
        name: &str,
        topic: &Topic,
        publish: &InboundPublish<'_>,
    ) -> bool {
        let pressure = self.shared.router.pressure();
        // MQTT 3.1.1 knows no such answer, and a client that is disconnected sends the same again.
        let told = || self.conns.get(&id).is_some_and(|conn| conn.version().is_v5());
        if publish.qos == QoS::AtMostOnce || !pressure.is_any_full() || !told() {
            return false;
        }
        let (rule, grants) = (topic.rules.queue_policy, &self.shared.grants);
        let owed = topic.matches.locals.iter().filter(|found| found.qos != QoS::AtMostOnce);
        // A stolen unit must not be able to stop the publishers of a mesh that does not use the policy.
        let is_trusted = |it: &&RemoteMatch| {
            self.holds.rejects
                || !grants.is_enforced()
                || !it.is_region && grants.is_regional(it.node)
        };
        let mut remotes = topic.matches.remotes.iter().filter(is_trusted);
        let is_rejected = pressure.rejects(rule, owed.map(|found| found.session))
            || remotes.any(|remote| pressure.rejects_for(remote, name, rule));
        if is_rejected {
            pressure.count_rejected();
        }
        is_rejected
    }

    /// A listed session is looked at again: what expires makes room, and its policy and filters may change.
    pub(in crate::shard) fn full_timeout(&mut self, no: SessionNo, now: Now) {
        if self.wakes_for(no, now) {
            self.drop_dead(no, now);
        }
        self.note_room(no);
        if let Some(Listed { wait, .. }) = self.holds.full.get(&no).and_then(|full| full.listed) {
            self.list_for(no, (wait * 2).min(LOOK_AGAIN_MAX), now);
        }
    }
}
