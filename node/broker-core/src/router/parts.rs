//! Parses the prefixes of a filter.

use std::sync::Arc;

use verge_broker_types::filter::{
    EXCLUSIVE_PREFIX, GEO_PREFIX, LOCAL_PREFIX, NEAR_PREFIX, Prefixed, REGION_PREFIX, Within,
};
use verge_mqtt_proto::TopicFilter;
use verge_mqtt_proto::topic::share::SHARE_PREFIX;

use super::narrow::Narrow;
use super::presence::MARKER_FILTER;

/// A valid filter, taken apart.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FilterParts<'a> {
    /// The whole text; it names a shared group, since equal ShareNames with different filters are
    /// different groups (MQTT 5.0, 4.8.2).
    pub text: &'a str,
    /// Whether it is a shared subscription.
    pub shared: bool,
    /// From where publications are wanted.
    pub narrow: Narrow,
    /// The prefix that says so, with its last `/`.
    pub prefix: &'a str,
    /// Whether it has one subscriber at a time; for the router, a filter as any other.
    pub exclusive: bool,
    /// What is compared with topics.
    pub filter: &'a str,
}

impl<'a> FilterParts<'a> {
    /// Takes `text` apart. What is no valid prefix belongs to the filter.
    #[must_use]
    #[inline]
    pub fn of(text: &'a str) -> Self {
        if text.starts_with('$') {
            return Self::of_prefixed(text);
        }
        let narrow = Narrow::Anywhere;
        Self { text, shared: false, narrow, prefix: "", exclusive: false, filter: text }
    }

    fn of_prefixed(text: &'a str) -> Self {
        let Prefixed { shared, exclusive, within, prefix, filter } = Prefixed::of(text);
        let narrow = match within {
            Within::Anywhere => Narrow::Anywhere,
            Within::Node => Narrow::Node,
            Within::Region => Narrow::Region,
            Within::Circle(circle) => Narrow::Circle(circle),
            Within::Near(metres) => Narrow::Near(metres),
        };
        Self { text, shared, narrow, prefix, exclusive, filter }
    }

    /// Whether it is for publications at this node only.
    #[must_use]
    pub fn is_local(&self) -> bool {
        self.narrow == Narrow::Node
    }

    /// Whether it is for one's own session, from anywhere.
    #[must_use]
    pub fn is_bare(&self) -> bool {
        !self.shared && self.narrow == Narrow::Anywhere
    }

    /// Whether a client may subscribe to it: prefixes are whole, in their order, and each once.
    #[must_use]
    pub(crate) fn is_well_formed(&self) -> bool {
        let first = self.filter.split_inclusive('/').next().unwrap_or_default();
        let prefixes =
            [LOCAL_PREFIX, REGION_PREFIX, GEO_PREFIX, EXCLUSIVE_PREFIX, SHARE_PREFIX, "$queue/"];
        let nested = self.shared || self.exclusive || self.narrow != Narrow::Anywhere;
        let is_near = matches!(self.narrow, Narrow::Near(_));
        if is_near && (self.shared || self.exclusive) {
            return false;
        }
        if self.shared && self.filter.starts_with(MARKER_FILTER) {
            return false;
        }
        match first {
            // Taken apart, it would be no part of the filter any more.
            LOCAL_PREFIX | REGION_PREFIX | GEO_PREFIX | NEAR_PREFIX => false,
            first => !(nested && prefixes.contains(&first)),
        }
    }

    /// What other nodes are told of `whole`, whose parts these are, if it is not for this node only.
    #[must_use]
    pub fn route(&self, whole: &TopicFilter) -> Option<TopicFilter> {
        if self.is_local() {
            None
        } else if self.exclusive {
            TopicFilter::try_from(Arc::from(&self.text[EXCLUSIVE_PREFIX.len()..])).ok()
        } else {
            Some(whole.clone())
        }
    }
}

/// Whether a valid filter has a wildcard: `+` and `#` stand nowhere else in it [MQTT-4.7.1-1].
#[must_use]
pub(crate) fn has_wildcard(filter: &str) -> bool {
    filter.bytes().any(|byte| matches!(byte, b'+' | b'#'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefixes_are_taken_off_in_their_order() {
        let circle = || Narrow::Circle("48.1,11.5,300".parse().unwrap());
        let (anywhere, node, region) = (Narrow::Anywhere, Narrow::Node, Narrow::Region);
        for (text, shared, narrow, prefix, filter) in [
            ("a/b", false, anywhere, "", "a/b"),
            ("$local/a/+", false, node, "$local/", "a/+"),
            ("$region/a/+", false, region, "$region/", "a/+"),
            ("$geo/48.1,11.5,300/a/#", false, circle(), "$geo/48.1,11.5,300/", "a/#"),
            ("$share/g/a/#", true, anywhere, "", "a/#"),
            ("$share/g//a", true, anywhere, "", "/a"),
            ("$share/g/$local/a", true, node, "$local/", "a"),
            ("$share/g/$region/a", true, region, "$region/", "a"),
            ("$share/g/$geo/48.1,11.5,300/a", true, circle(), "$geo/48.1,11.5,300/", "a"),
            ("$local/$share/g/a", false, node, "$local/", "$share/g/a"),
            ("$SYS/#", false, anywhere, "", "$SYS/#"),
            ("$local/", false, anywhere, "", "$local/"),
            ("$region/", false, anywhere, "", "$region/"),
            ("$geo/48.1,11.5/a", false, anywhere, "", "$geo/48.1,11.5/a"),
            ("$geo/+/a", false, anywhere, "", "$geo/+/a"),
            ("$share/g", false, anywhere, "", "$share/g"),
            ("$share//a", false, anywhere, "", "$share//a"),
        ] {
            assert_eq!(
                FilterParts::of(text),
                FilterParts { text, shared, narrow, prefix, exclusive: false, filter },
                "{text}"
            );
        }
    }

    #[test]
    fn an_exclusive_filter_is_the_one_behind_its_prefix() {
        for (text, prefix, filter, route) in [
            ("$exclusive/a/+", "", "a/+", Some("a/+")),
            ("$exclusive/$local/a", "$local/", "a", None),
            ("$exclusive/$region/a", "$region/", "a", Some("$region/a")),
        ] {
            let parts = FilterParts::of(text);
            assert!(parts.exclusive && !parts.shared);
            assert_eq!((parts.text, parts.prefix, parts.filter), (text, prefix, filter));
            let given = parts.route(&TopicFilter::parse(text).unwrap());
            assert_eq!(given.as_ref().map(|route| route.as_str()), route);
        }
        assert!(!FilterParts::of("$share/g/$exclusive/a").exclusive);
        assert!(!FilterParts::of("$exclusive/").exclusive);
        let shared = TopicFilter::parse("$share/g/a").unwrap();
        assert_eq!(FilterParts::of("$share/g/a").route(&shared), Some(shared));
    }

    #[test]
    fn broken_or_repeated_prefixes_are_told_from_filters() {
        for text in [
            "a",
            "$local/a",
            "$region/#",
            "$geo/1,2,3/+",
            "$share/g/$geo/1,2,3/a",
            "$SYS/#",
            "$exclusive/$region/a",
            "$geography/a",
            "$local",
            "local/$geo",
        ] {
            assert!(FilterParts::of(text).is_well_formed(), "{text}");
        }
        for text in [
            "$local/",
            "$region/",
            "$geo/",
            "$geo/a",
            "$geo/1,2/a",
            "$geo/1,2,3/",
            "$geo/1,2,3",
            "$geo/1,2,0/a",
            "$geo/91,0,5/a",
            "$geo/+/a",
            "$share/g/$geo/x/a",
            "$local/$region/a",
            "$region/$geo/1,2,3/a",
            "$local/$share/g/a",
            "$region/$exclusive/a",
            "$geo/#",
            "$near/a",
            "$near/-1/a",
            "$near/5/$local/a",
            "$share/g/$near/5/a",
        ] {
            assert!(!FilterParts::of(text).is_well_formed(), "{text}");
        }
    }

    #[test]
    fn only_plus_and_hash_are_wildcards() {
        assert!(has_wildcard("a/+/b") && has_wildcard("#"));
        assert!(!has_wildcard("a/b") && !has_wildcard("$SYS/*"));
    }
}
