//! Widens an origin's filters when it has more than it may advertise.
//!
//! A peer keeps at most [`ROUTES_PER_ORIGIN_MAX`] routes per origin. Near that limit a new filter
//! is advertised as a *cover*, a wider filter that matches everything it matches: `cmd/#` for
//! `cmd/obu-1/brake`, and `#` when there are too many covers as well. Unwanted messages then arrive
//! and are discarded here, but none is missed. A cover is removed with the last filter it stands
//! for.
//!
//! A shared-subscription group is identified by its whole text and has no cover, so the last route
//! slots are reserved for groups.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::limits::{
    FULL_MESH_ROUTES_MAX, ROUTE_COVERS_MAX, ROUTES_EXACT_MAX, ROUTES_PER_ORIGIN_MAX,
};

/// What has to be done for a filter that is wanted.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Place {
    /// Nothing: it was wanted before.
    Known,
    /// This is to be told: the filter, or a new cover.
    Tell(Arc<str>),
    /// Nothing more is told.
    Kept,
}

#[derive(Debug, Default)]
pub(super) struct Overflow {
    /// Each with its cover; without one if there was no room even for that.
    filters: BTreeMap<Arc<str>, Option<Arc<str>>>,
    /// For how many each stands. One that is wanted itself is among `filters`, as its own cover.
    covers: BTreeMap<Arc<str>, usize>,
    untold: usize,
    /// Whether only servers are told, so that the limit is not [`FULL_MESH_ROUTES_MAX`].
    pub(super) is_for_servers: bool,
}

impl Overflow {
    fn told_max(&self) -> usize {
        if self.is_for_servers { ROUTES_PER_ORIGIN_MAX } else { FULL_MESH_ROUTES_MAX }
    }

    /// How many filters are told as they are.
    pub(super) fn exact_max(&self) -> usize {
        self.told_max() - (ROUTES_PER_ORIGIN_MAX - ROUTES_EXACT_MAX)
    }

    /// Finds a place for a filter beside `told` others.
    pub(super) fn add(
        &mut self,
        filter: &Arc<str>,
        told: usize,
        is_told: impl Fn(&str) -> bool,
    ) -> Place {
        if self.filters.contains_key(filter) {
            return Place::Known;
        }
        if self.is_cover(filter) {
            self.cover(filter, filter);
            return Place::Kept;
        }
        if is_told(filter) {
            return Place::Known;
        }
        // The very last place is for what covers most.
        let (told_max, exact_max) = (self.told_max(), self.exact_max());
        let fits = |text: &str| told + usize::from(text != "#") < told_max;
        if told < exact_max || (is_group(filter) && fits(filter)) {
            return Place::Tell(Arc::clone(filter));
        }
        for (cover, is_widest) in covers_of(filter).into_iter().flatten().zip([false, true]) {
            let is_new = !is_told(&cover);
            if is_new && !(fits(&cover) && (is_widest || self.covers.len() < ROUTE_COVERS_MAX)) {
                continue;
            }
            if self.covers.is_empty() {
                tracing::warn!(%cover, "more than {exact_max} filters: other nodes get wider routes, and forward messages that have no subscriber");
            }
            if !is_new && !self.is_cover(&cover) {
                self.cover(&cover, &cover);
            }
            self.cover(filter, &cover);
            return if is_new { Place::Tell(cover) } else { Place::Kept };
        }
        if self.untold == 0 {
            tracing::error!(%filter, "more than {told_max} filters: other nodes get no route for this one and similar ones, and forward nothing for them");
        }
        self.untold += 1;
        self.filters.insert(Arc::clone(filter), None);
        Place::Kept
    }

    /// Forgets a filter if it is one of these, and gives its cover if that stands for no other.
    pub(super) fn remove(&mut self, filter: &str) -> Option<Option<Arc<str>>> {
        let Some(cover) = self.filters.remove(filter)? else {
            self.untold -= 1;
            return Some(None);
        };
        let count = self.covers.get_mut(&cover)?;
        *count -= 1;
        let is_last = *count == 0;
        if is_last {
            self.covers.remove(&cover);
        }
        Some(is_last.then_some(cover))
    }

    /// Whether a filter is told as a cover.
    pub(super) fn is_cover(&self, filter: &str) -> bool {
        self.covers.contains_key(filter)
    }

    pub(super) fn filters(&self) -> impl Iterator<Item = &Arc<str>> {
        self.filters.keys()
    }

    /// How many have a cover, and how many have none.
    pub(super) fn counts(&self) -> (usize, usize) {
        (self.filters.len() - self.untold, self.untold)
    }

    fn cover(&mut self, filter: &Arc<str>, cover: &Arc<str>) {
        let entry = self.covers.entry(Arc::clone(cover));
        self.filters.insert(Arc::clone(filter), Some(Arc::clone(entry.key())));
        *entry.or_default() += 1;
    }
}

fn is_group(filter: &str) -> bool {
    filter.starts_with("$share/")
}

/// A cover by the filter's first level, and the widest there is. Both keep what it says of where messages are from.
fn covers_of(filter: &str) -> Option<[Arc<str>; 2]> {
    if is_group(filter) {
        return None;
    }
    let circled = filter.strip_prefix("$geo/").or_else(|| filter.strip_prefix("$near/"));
    let circle = || Some(circled?.split_once('/')?.1);
    let bare = filter.strip_prefix("$region/").or_else(circle).unwrap_or(filter);
    let scope = &filter[..filter.len() - bare.len()];
    let all: Arc<str> = format!("{scope}#").into();
    let first = bare.split('/').next().unwrap_or_default();
    let narrow = if first == "#" { Arc::clone(&all) } else { format!("{scope}{first}/#").into() };
    // No wildcard matches a first level that begins with `$` [MQTT-4.7.2-1].
    let widest = if first.starts_with('$') { Arc::clone(&narrow) } else { all };
    Some([narrow, widest])
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// An origin that has told so many other filters.
    struct Origin {
        others: usize,
        told: BTreeSet<Arc<str>>,
        overflow: Overflow,
    }

    impl Origin {
        fn with(others: usize) -> Self {
            let overflow = Overflow { is_for_servers: true, ..Overflow::default() };
            Self { others, told: BTreeSet::new(), overflow }
        }

        /// What is told for it.
        fn add(&mut self, filter: &str) -> Option<String> {
            let count = self.others + self.told.len();
            let place = self.overflow.add(&filter.into(), count, |text| self.told.contains(text));
            let Place::Tell(text) = place else { return None };
            assert!(self.told.insert(Arc::clone(&text)) && count < ROUTES_PER_ORIGIN_MAX);
            Some(text.to_string())
        }
    }

    #[test]
    fn a_cover_wants_all_that_its_filter_wants_from_where_that_does() {
        for (filter, narrow, widest) in [
            ("cmd/v1/brake", "cmd/#", "#"),
            ("cmd", "cmd/#", "#"),
            ("/a", "/#", "#"),
            ("+/a", "+/#", "#"),
            ("#", "#", "#"),
            ("$SYS/a", "$SYS/#", "$SYS/#"),
            ("$region/a/b", "$region/a/#", "$region/#"),
            ("$geo/1,2,3/a/+", "$geo/1,2,3/a/#", "$geo/1,2,3/#"),
        ] {
            assert_eq!(covers_of(filter), Some([narrow.into(), widest.into()]));
        }
    }

    #[test]
    fn a_cover_stays_while_it_stands_for_a_filter_or_is_wanted_itself() {
        let mut origin = Origin::with(ROUTES_EXACT_MAX - 1);
        assert_eq!(origin.add("a/#").as_deref(), Some("a/#"));
        assert_eq!(origin.add("a/1"), None);
        assert_eq!(origin.add("b/1").as_deref(), Some("b/#"));
        assert_eq!((origin.add("b/2"), origin.add("b/2"), origin.add("b/#")), (None, None, None));
        assert_eq!(origin.overflow.counts(), (5, 0));
        for (filter, withdrawn) in [
            ("a/#", None),
            ("a/1", Some("a/#")),
            ("b/1", None),
            ("b/2", None),
            ("b/#", Some("b/#")),
        ] {
            assert_eq!(origin.overflow.remove(filter), Some(withdrawn.map(Arc::from)), "{filter}");
        }
        assert_eq!(origin.overflow.remove("b/2"), None);
    }

    #[test]
    fn units_are_told_no_more_than_earlier_releases_take() {
        let mut origin = Origin::with(950_000);
        assert_eq!(origin.add("a/1").as_deref(), Some("a/1"));
        origin.overflow.is_for_servers = false;
        assert_eq!(origin.add("b/1").as_deref(), Some("b/#"));
        let groups = (0..).map_while(|group| origin.add(&format!("$share/{group}/x"))).count();
        assert!(950_002 + groups <= 1_000_000);
    }

    #[test]
    fn covers_are_bounded_too_and_what_has_no_place_is_counted() {
        let mut origin = Origin::with(ROUTES_EXACT_MAX);
        for first in 0..ROUTE_COVERS_MAX {
            assert_eq!(origin.add(&format!("{first}/x")), Some(format!("{first}/#")));
        }
        let groups = (0..).map_while(|group| origin.add(&format!("$share/{group}/x"))).count();
        assert_eq!(groups, ROUTES_PER_ORIGIN_MAX - ROUTES_EXACT_MAX - ROUTE_COVERS_MAX - 1);
        assert_eq!(origin.add("one/more").as_deref(), Some("#"));
        assert_eq!(origin.add("and/more"), None);
        assert_eq!(origin.overflow.counts(), (ROUTE_COVERS_MAX + 2, 1));
    }
}
