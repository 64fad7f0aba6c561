//! Tells peers of this node's routes.

use std::sync::Arc;

use verge_model::Now;
use verge_mqtt_proto::TopicFilter;
use verge_storage::Promise;

use super::Hub;
use super::SHARE_PREFIX;
use crate::full_routes::{Marker, Refuses};
use crate::router::presence::Presence;

impl Hub {
    /// Tells peers whether this node wants a route now.
    ///
    /// A work queue is announced as its `$share` group, so that a node that does not know it sends
    /// each message once.
    pub(super) fn announce_route(&mut self, filter: &TopicFilter, now: Now) {
        let queue = filter.share().and_then(|_| self.shared.work.of_group(filter.as_str()));
        if queue
            .map_or_else(|| self.shared.router.advertises(filter), |it| it.share_group == *filter)
        {
            self.add_route(filter.shared_text(), now);
        } else {
            self.remove_route(filter.as_str());
        }
        if filter.share().is_some() {
            self.announce_presence(filter.as_str(), now);
        }
    }

    pub(super) fn add_route(&mut self, route: Arc<str>, now: Now) {
        if self.core.add_route(Arc::clone(&route), now) {
            self.part.note_own_route(self.shared.node, &route, true);
        }
    }

    pub(super) fn remove_route(&mut self, route: &str) {
        if self.core.remove_route(route) {
            self.part.note_own_route(self.shared.node, route, false);
        }
    }

    /// Tells shards how far the route operations are, for the marks of [arrivals](crate::arrivals).
    #[inline]
    pub(super) fn share_route_head(&mut self) {
        let head = self.core.route_head();
        if std::mem::replace(&mut self.shared_head, head) != head {
            self.shared.arrivals.note_own_head(head);
        }
    }

    /// Brings a group's [marker](crate::router::presence) up to date.
    pub(super) fn announce_presence(&mut self, group: &str, now: Now) {
        let is_plain = self.shared.work.of_group(group).is_none();
        let presence = self.shared.router.presence(group).filter(|_| is_plain);
        if let Some(marker) = presence.and_then(|presence| presence.marker(group)) {
            self.add_route(marker, now);
        }
        let outdated = Presence::ALL.into_iter().filter(|other| Some(*other) != presence);
        for marker in outdated.filter_map(|other| other.marker(group)) {
            self.remove_route(&marker);
        }
        for refuses in Refuses::ALL {
            self.announce_full(&Marker { filter: group.into(), refuses }, now);
        }
    }

    /// Tells peers whether to refuse publishers. A group with a connected member refuses nobody elsewhere.
    pub(super) fn announce_full(&mut self, marker: &Marker, now: Now) {
        let Some(route) = marker.route() else { return };
        let is_served = || {
            marker.filter.starts_with(SHARE_PREFIX)
                && self.shared.router.presence(&marker.filter) == Some(Presence::Online)
        };
        if self.full.contains(marker) && !is_served() {
            self.add_route(route.shared_text(), now);
        } else {
            self.remove_route(route.as_str());
        }
    }

    /// Stores other nodes' routes like subscriptions. A node that lost one would acknowledge messages
    /// for it without keeping them.
    pub(super) fn promise_routes(&mut self, added: &[Arc<str>]) {
        for route in added {
            if self.promise == Promise::Synced {
                break;
            }
            if let Ok(filter) = TopicFilter::try_from(Arc::clone(route)) {
                self.promise = self.shared.rules.subscription_promise(&filter, self.promise);
            }
        }
    }
}
