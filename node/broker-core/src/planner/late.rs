//! Plans the backfill for routes that arrive after their messages ([`late`](crate::late)).

use std::sync::Arc;

use verge_model::{Extent, Mutation, Now, Reach};
use verge_mqtt_proto::QoS;
use verge_mqtt_proto::message::Message;
use verge_storage::Batch;

use super::Planner;
use crate::late::recent::{Kept, Recent};
use crate::late::{LateWindow, Notice};
use crate::record::{ForwardRecord, message_to_record};
use crate::router::ForwardTargets;
use crate::router::narrow::Whence;
use crate::shard::api::ShardConfig;
use crate::shared::NodeShared;
use crate::topic_policy::Scope;
use crate::topics::Topic;
use crate::unrouted::UnroutedLog;

impl Planner {
    /// The planner of a shard: in a mesh it keeps what it lately accepted.
    pub(crate) fn of_shard(config: &ShardConfig, shared: &Arc<NodeShared>) -> Self {
        let LateWindow { age_max, bytes_max } = config.terms.late_window;
        let window = LateWindow { age_max, bytes_max: bytes_max / usize::from(config.count) };
        let keeps = config.mesh && !age_max.is_zero() && bytes_max > 0;
        let recent = keeps.then(|| Box::new(Recent::new(window, shared)));
        let unrouted = config.mesh.then(|| {
            let (shard, shards) = (config.index.0, config.count);
            Box::new(UnroutedLog::restore(shard, shards, shared.store(), &shared.unrouted))
        });
        Self { recent, unrouted, ..Self::new(Arc::clone(shared)) }
    }

    /// Whether such a message is kept for routes that come late.
    #[inline]
    pub(crate) fn keeps(&self, topic: &Topic, qos: QoS) -> bool {
        self.recent.is_some() && qos != QoS::AtMostOnce && topic.rules.scope != Scope::Node
    }

    /// Keeps a message that is about to be forwarded. Routes that its topic was matched with may have come
    /// late: what is older goes first then. Returns whether that put rows into `batch`.
    pub(crate) fn keep_recent(
        &mut self,
        topic: &Topic,
        message: &Arc<Message>,
        extent: Extent,
        now: Now,
        batch: &mut Batch,
    ) -> bool {
        let Some(recent) = &mut self.recent else { return false };
        let whole = topic.matches.remotes.iter().filter(|remote| remote.targets.plain);
        let whole = whole.filter(|_| !Mutation::MadeUpThoughSent.is_on());
        let sent = whole.map(|remote| remote.node).collect();
        recent.keep(Kept { message: Arc::clone(message), extent, at: now.mono, sent });
        recent.take_notices(&self.shared) && self.make_up(now, batch)
    }

    /// Forwards the next of what late routes want; whether that put rows into `batch`.
    pub(crate) fn make_up(&mut self, now: Now, batch: &mut Batch) -> bool {
        let Some(mut recent) = self.recent.take() else { return false };
        recent.take_notices(&self.shared);
        let counters = &self.shared.counters;
        let sent = recent.step(counters, |notice, kept| self.send_late(notice, kept, now, batch));
        counters.forwarded(sent);
        counters.late_routes_made_up(sent);
        self.recent = Some(recent);
        sent > 0
    }

    /// Appends a message to the log of a node, if its late routes want it.
    fn send_late(&self, notice: &Notice, kept: &Kept, now: Now, batch: &mut Batch) -> bool {
        let Kept { message, extent, at, .. } = kept;
        let places = &self.shared.places;
        let area = || places.area_of_message(message, extent.position);
        if !notice.wants(message.topic.as_str(), *at, &Whence::of_area(&|| true, &area, places))
            || self.warning_in(message).is_some_and(|area| !places.serves(notice.node, area))
            || self.shared.own_clock.is_expired(message, now)
            || !self.within(message, *extent).holds(notice.node, false)
        {
            return false;
        }
        let reach = if message.retain { extent.reach } else { Reach::Mesh };
        let record = ForwardRecord {
            targets: ForwardTargets { plain: true, ..ForwardTargets::default() },
            message: message_to_record(message),
            extent: Extent { reach, ..*extent },
            crosses: false,
            routes: Some(notice.known.unwrap_or_default()),
        };
        batch.append_forward(notice.node, message.class, record.encode());
        true
    }
}
