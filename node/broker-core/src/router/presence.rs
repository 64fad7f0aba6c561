//! Tells other nodes whether a shared subscription has a connected member at this node.
//!
//! Beside the group's own route a node announces one *marker* route:
//!
//! ```text
//! $share/online/$SYS/members/<the group's whole filter>     a member is connected
//! $share/offline/$SYS/members/<the group's whole filter>    all members are offline
//! ```
//!
//! Markers are routes so that they are replicated, stored and united by region like any other. They
//! have the form of a group, which is never widened, on topics that nobody can publish to, so a node
//! that does not know markers ignores them. A node or region is passed over only if it announces
//! `offline` and not `online`: one that announces neither is assumed to have a connected member.

use std::sync::Arc;

use verge_mqtt_proto::TopicFilter;

/// The filter of every marker begins with this. Clients cannot subscribe to such a group.
pub(crate) const MARKER_FILTER: &str = "$SYS/members/";

/// Whether a group has a connected member at a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Presence {
    /// At least one member is connected.
    Online,
    /// It has members, and none is connected.
    Offline,
}

impl Presence {
    /// Both values.
    pub const ALL: [Self; 2] = [Self::Online, Self::Offline];

    /// What a route says and of which group, if it is a marker.
    #[must_use]
    pub fn parse(route: &str) -> Option<(Self, &str)> {
        Self::ALL.into_iter().find_map(|presence| {
            Some((presence, route.strip_prefix(presence.prefix())?.strip_prefix(MARKER_FILTER)?))
        })
    }

    /// The route that says this of a group. `None` if it would exceed the limits of a filter.
    #[must_use]
    pub fn marker(self, group: &str) -> Option<Arc<str>> {
        let text = format!("{}{MARKER_FILTER}{group}", self.prefix());
        TopicFilter::parse(&text).ok().map(|filter| filter.shared_text())
    }

    fn prefix(self) -> &'static str {
        match self {
            Self::Online => "$share/online/",
            Self::Offline => "$share/offline/",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::router::parts::FilterParts;

    #[test]
    fn a_marker_names_its_group_and_is_refused_to_clients() {
        for presence in Presence::ALL {
            let marker = presence.marker("$share/g/a/#").unwrap();
            assert_eq!(Presence::parse(&marker), Some((presence, "$share/g/a/#")));
            assert!(!FilterParts::of(&marker).is_well_formed());
        }
        assert_eq!(Presence::parse("$share/online/a"), None);
    }
}
