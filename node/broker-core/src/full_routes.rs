//! Tells other nodes for which filters a queue is full, so that they apply `reject` too.
//!
//! Like those of [presence](crate::router::presence), the markers are routes that earlier releases ignore.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use verge_broker_types::ids::SessionNo;
use verge_broker_types::queue::QueuePolicy;
use verge_model::NodeKey;
use verge_mqtt_proto::{TopicFilter, matches};

use crate::router::RemoteMatch;
use crate::router::parts::FilterParts;

/// Which messages a full queue refuses.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Refuses {
    /// All whose topic rule has no other policy.
    ByDefault,
    /// Those whose topic rule says `reject`.
    ByTopicRule,
}

impl Refuses {
    pub(crate) const ALL: [Self; 2] = [Self::ByDefault, Self::ByTopicRule];

    fn prefix(self) -> &'static str {
        match self {
            Self::ByDefault => "$share/rejects/$SYS/members/",
            Self::ByTopicRule => "$share/full/$SYS/members/",
        }
    }
}

/// A filter of a session whose queue is full.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Marker {
    pub(crate) filter: Arc<str>,
    pub(crate) refuses: Refuses,
}

impl Marker {
    pub(crate) fn parse(route: &str) -> Option<Self> {
        Refuses::ALL.into_iter().find_map(|refuses| {
            Some(Self { filter: route.strip_prefix(refuses.prefix())?.into(), refuses })
        })
    }

    /// `None` if it would exceed the limits of a filter.
    pub(crate) fn route(&self) -> Option<TopicFilter> {
        TopicFilter::parse(&format!("{}{}", self.refuses.prefix(), self.filter)).ok()
    }
}

/// The markers of this node's sessions.
#[derive(Debug, Default)]
pub(crate) struct OwnMarkers {
    by_session: BTreeMap<SessionNo, Vec<Marker>>,
    by_marker: BTreeSet<(Marker, SessionNo)>,
}

impl OwnMarkers {
    /// Replaces those of a session. Returns the ones that may have changed.
    pub(crate) fn set(&mut self, no: SessionNo, markers: Vec<Marker>) -> Vec<Marker> {
        let mut changed = self.by_session.remove(&no).unwrap_or_default();
        for marker in &changed {
            self.by_marker.remove(&(marker.clone(), no));
        }
        self.by_marker.extend(markers.iter().map(|marker| (marker.clone(), no)));
        changed.extend_from_slice(&markers);
        self.by_session.extend((!markers.is_empty()).then_some((no, markers)));
        changed
    }

    pub(crate) fn contains(&self, marker: &Marker) -> bool {
        let mut from = self.by_marker.range((marker.clone(), SessionNo(0))..);
        from.next().is_some_and(|(first, _)| first == marker)
    }
}

/// The markers of other nodes and regions. They are bounded like all routes.
#[derive(Debug, Default)]
pub(crate) struct RemoteMarkers(BTreeMap<(NodeKey, Refuses), Filters>);

#[derive(Debug, Default)]
struct Filters {
    /// Groups, and filters that match one topic.
    names: BTreeSet<Arc<str>>,
    patterns: BTreeSet<Arc<str>>,
}

impl RemoteMarkers {
    /// The set to which a marker's filter belongs.
    pub(crate) fn set_of(&mut self, node: NodeKey, marker: &Marker) -> &mut BTreeSet<Arc<str>> {
        let filters = self.0.entry((node, marker.refuses)).or_default();
        let parts = FilterParts::of(&marker.filter);
        let is_name =
            parts.shared || *parts.filter == *marker.filter && !parts.filter.contains(['+', '#']);
        if is_name { &mut filters.names } else { &mut filters.patterns }
    }

    /// Whether a message for this node is refused, given the policy of its topic rule.
    pub(crate) fn rejects(&self, to: &RemoteMatch, topic: &str, rule: Option<QueuePolicy>) -> bool {
        let applies = |refuses: &Refuses| {
            rule.map_or(*refuses == Refuses::ByDefault, |it| it == QueuePolicy::Reject)
        };
        let mut all =
            Refuses::ALL.into_iter().filter(applies).filter_map(|it| self.0.get(&(to.node, it)));
        all.any(|Filters { names, patterns }| {
            let is_matched =
                || patterns.iter().any(|it| matches(FilterParts::of(it).filter, topic));
            to.targets.groups.iter().any(|group| names.contains(group))
                || to.targets.plain && (names.contains(topic) || is_matched())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::router::ForwardTargets;

    fn marker(filter: &str, refuses: Refuses) -> Marker {
        Marker::parse(Marker { filter: filter.into(), refuses }.route().unwrap().as_str()).unwrap()
    }

    #[test]
    fn a_marker_lasts_while_any_session_has_it() {
        let (mut own, one) = (OwnMarkers::default(), marker("a/#", Refuses::ByDefault));
        own.set(SessionNo(1), vec![one.clone()]);
        own.set(SessionNo(2), vec![one.clone()]);
        assert_eq!(own.set(SessionNo(1), Vec::new()), std::slice::from_ref(&one));
        assert!(own.contains(&one));
        own.set(SessionNo(2), Vec::new());
        assert!(!own.contains(&one));
    }

    #[test]
    fn a_topic_rule_goes_before_the_policy_of_the_session() {
        let (mut all, node) = (RemoteMarkers::default(), NodeKey(2));
        for one in [
            marker("$region/a/#", Refuses::ByDefault),
            marker("b", Refuses::ByTopicRule),
            marker("$share/g/c", Refuses::ByDefault),
        ] {
            all.set_of(node, &one).insert(one.filter);
        }
        let mut to = RemoteMatch {
            node,
            is_region: false,
            targets: ForwardTargets { plain: true, ..<_>::default() },
        };
        let rules = [None, Some(QueuePolicy::Reject), Some(QueuePolicy::DropOldest)];
        let refused =
            ["a/1", "b", "c"].map(|topic| rules.map(|rule| all.rejects(&to, topic, rule)));
        assert_eq!(refused, [[true, true, false], [false, true, false], [false; 3]]);
        to.targets.groups.push("$share/g/c".into());
        assert!(all.rejects(&to, "c", None));
    }
}
