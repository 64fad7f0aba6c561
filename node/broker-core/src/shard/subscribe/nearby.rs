//! Moves `$near` subscriptions with their clients, and sends
//! [stored warnings](crate::extension::v2x) to clients that subscribe, connect or enter an area.

use verge_model::{Circle, Now, Point};
use verge_mqtt_proto::session::{StreamTag, Subscription};
use verge_mqtt_proto::topic::matching::matches;
use verge_mqtt_proto::{RetainHandling, TopicFilter};

use crate::extension::v2x::Counted;
use crate::extension::v2x::stored::{self, Stored};
use crate::retained::RetainedValue;
use crate::router::narrow::{Narrow, Whence};
use crate::router::parts::{FilterParts, NEAR_PREFIX};
use crate::shard::Shard;
use crate::shard::api::{ConnId, SessionNo};
use crate::shared::NodeShared;

/// Whether a scope admits a retained value of some area, for a subscriber at a position.
pub(super) fn admits(
    narrow: Narrow,
    value: &RetainedValue,
    area: &dyn Fn() -> Option<Circle>,
    subscriber: impl Fn() -> Option<Point>,
    shared: &NodeShared,
) -> bool {
    if let Narrow::Near(metres) = narrow {
        return area().zip(subscriber()).is_some_and(|(area, at)| area.widened(metres).holds(at));
    }
    let in_region = || shared.places.in_region(value.node);
    narrow.admits(&Whence::of_area(&in_region, area, &shared.places), value.node == shared.node)
}

impl Shard {
    /// A connected session has a `$near` subscription.
    pub(super) fn begin_following(&mut self, no: SessionNo) {
        let Some(id) = self.sessions.get(&no).and_then(|session| session.conn) else { return };
        self.positions.followed.insert(id, no);
        if let Some(at) = self.positions.of(id) {
            self.shared.places.follow(no, id, at);
        }
    }

    /// A client has connected, perhaps with the subscriptions of an earlier connection.
    pub(in crate::shard) fn resume_nearby(&mut self, id: ConnId, no: SessionNo, now: Now) {
        let Some(session) = self.sessions.get(&no) else { return };
        if session.subscriptions.len() == 0 && session.streams.is_none() {
            return;
        }
        if session.wanted().any(|filter| filter.as_str().starts_with(NEAR_PREFIX)) {
            self.begin_following(no);
        }
        self.warn(id, no, "", None, now);
    }

    /// A client has reported its position.
    #[inline(never)]
    pub(in crate::shard) fn moved(&mut self, id: ConnId, now: Now) {
        self.steering.moved(id);
        let (Some(&no), Some(at)) = (self.positions.followed.get(&id), self.positions.of(id))
        else {
            return;
        };
        let before = self.shared.places.of_follower(no);
        if self.shared.places.follow(no, id, at) {
            self.warn(id, no, NEAR_PREFIX, before, now);
        }
    }

    /// Sends warnings for those subscriptions of the control stream that begin with `prefix`.
    fn warn(&mut self, id: ConnId, no: SessionNo, prefix: &str, before: Option<Point>, now: Now) {
        let Some(session) = self.sessions.get(&no).filter(|_| self.shared.extensions.v2x.is_on())
        else {
            return;
        };
        let wanted = session.subscriptions.iter().filter(|(filter, options)| {
            filter.as_str().starts_with(prefix)
                && filter.share().is_none()
                && options.retain_handling != RetainHandling::DoNotSend
        });
        let wanted: Vec<_> = wanted.map(|(filter, options)| (filter.clone(), *options)).collect();
        let count = self.send_warnings(no, StreamTag::CONTROL, &wanted, before, now);
        self.replayed(id, count, now);
    }

    /// Sends each valid warning once that some of these subscriptions want, unless they wanted it
    /// already at the position `before`. Returns how many.
    pub(super) fn send_warnings(
        &mut self,
        no: SessionNo,
        tag: StreamTag,
        subscriptions: &[(TopicFilter, Subscription)],
        before: Option<Point>,
        now: Now,
    ) -> usize {
        let shared = &*self.shared;
        if subscriptions.is_empty() {
            return 0;
        }
        let parsed = subscriptions
            .iter()
            .map(|(filter, options)| (FilterParts::of(filter.as_str()), *options));
        let (parsed, at): (Vec<_>, _) = (parsed.collect(), shared.places.of_follower(no));
        let wanting = |warning: &Stored<'_>, at: Option<Point>| {
            let Stored { topic, area, value } = *warning;
            let is_served = || value.node == shared.node || shared.places.serves(shared.node, area);
            let wants = |(parts, _): &&(FilterParts<'_>, Subscription)| {
                admits(parts.narrow, value, &|| Some(area), || at, shared)
                    && matches(parts.filter, topic)
                    && (parts.narrow.is_circle() || is_served())
            };
            parsed
                .iter()
                .filter(wants)
                .map(|(_, options)| *options)
                .max_by_key(|options| options.qos)
        };
        let found = stored::search(&shared.retained, now.wall, |warning| {
            wanting(warning, at).filter(|_| before.is_none() || wanting(warning, before).is_none())
        });
        let count = found.len();
        for (message, subscription) in found {
            self.shared.extensions.v2x.add(Counted::Replayed);
            self.send_retained(no, tag, &subscription, vec![message], now);
        }
        count
    }
}
