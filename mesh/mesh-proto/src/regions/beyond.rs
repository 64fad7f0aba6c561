//! Summarises the filters wanted outside a region, compactly enough for its smallest node.
//!
//! Up to [`BEYOND_FILTERS_MAX`] filters are advertised unchanged. If there are more, they are
//! truncated to a depth at which they fit: `cmd/v1/brake` and `cmd/v2/brake` become `cmd/#`. Some
//! unwanted messages then reach the regional node and are discarded there, but none is missed.

use std::borrow::Cow;
use std::collections::BTreeMap;

use super::cover::{Cover, Told};
use super::summary::Filters;
use crate::limits::BEYOND_FILTERS_MAX;

/// Levels left at first when filters are cut.
const LEVELS_FIRST: usize = 8;

/// Filters of all other regions.
#[derive(Debug, Default)]
pub(super) struct Beyond {
    /// As they are, and in how many regions each is wanted.
    wanted: BTreeMap<Box<str>, u32>,
    /// After how many levels they are cut.
    levels: Option<usize>,
    cover: Cover,
}

impl Filters for Beyond {
    fn add(&mut self, filter: &str, told: &mut Vec<Told>) {
        let count = self.wanted.entry(filter.into()).or_default();
        *count += 1;
        if *count > 1 {
            return;
        }
        self.cover.add(&cut(filter, self.levels), told);
        while self.cover.len() > BEYOND_FILTERS_MAX && self.levels != Some(0) {
            let levels = self.levels.map_or(LEVELS_FIRST, |levels| levels - 1);
            self.cut_to(Some(levels), told);
        }
    }

    fn remove(&mut self, filter: &str, told: &mut Vec<Told>) {
        let Some(count) = self.wanted.get_mut(filter) else { return };
        *count -= 1;
        if *count > 0 {
            return;
        }
        self.wanted.remove(filter);
        self.cover.remove(&cut(filter, self.levels), told);
        // With room to spare, so that one filter more or less does not change all of them.
        if self.levels.is_some() && self.wanted.len() <= BEYOND_FILTERS_MAX / 2 {
            self.cut_to(None, told);
        }
    }
}

impl Beyond {
    fn cut_to(&mut self, levels: Option<usize>, told: &mut Vec<Told>) {
        let before = std::mem::replace(&mut self.levels, levels);
        // The new ones come before the old ones go, so that nothing is missing in between.
        for filter in self.wanted.keys() {
            self.cover.add(&cut(filter, levels), told);
        }
        for filter in self.wanted.keys() {
            self.cover.remove(&cut(filter, before), told);
        }
    }
}

/// A filter that wants all that `filter` wants, of at most so many levels and `#`. Groups are named by
/// their whole text, and are left as they are.
fn cut(filter: &str, levels: Option<usize>) -> Cow<'_, str> {
    let Some(levels) = levels else { return filter.into() };
    let bare = match filter.strip_prefix("$geo/").or_else(|| filter.strip_prefix("$near/")) {
        Some(rest) => rest.split_once('/').map_or(filter, |(_circle, bare)| bare),
        None => filter,
    };
    if bare.starts_with('$') {
        return filter.into();
    }
    match bare.match_indices('/').nth(levels.saturating_sub(1)) {
        _ if levels == 0 => "#".into(),
        Some((end, _)) => format!("{}/#", &bare[..end]).into(),
        None => bare.into(),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn too_many_filters_are_cut_until_they_fit_and_are_whole_again_when_they_do() {
        let (mut beyond, mut heard) = (Beyond::default(), BTreeSet::new());
        let mut change = |filter: &str, add: bool| {
            let mut told = Vec::new();
            match add {
                true => beyond.add(filter, &mut told),
                false => beyond.remove(filter, &mut told),
            }
            for told in told {
                match told {
                    Told::Add(filter) => assert!(heard.insert(filter), "it is told once"),
                    Told::Remove(filter) => assert!(heard.remove(&filter), "it was told"),
                }
            }
            (heard.len(), heard.iter().next_back().cloned())
        };
        change("$share/g/a/b/c", true);
        change("$geo/1,2,3/cam/x", true);
        let filter = |at: usize| format!("cmd/{}/{at}/brake", at % 7);
        for at in 2..BEYOND_FILTERS_MAX {
            change(&filter(at), true);
        }
        assert_eq!(change("z", true), (1 + 1 + 7 + 1, Some("z".into())));
        for at in 2..BEYOND_FILTERS_MAX / 2 + 2 {
            change(&filter(at), false);
        }
        assert_eq!(change("z", false), (BEYOND_FILTERS_MAX / 2, Some(filter(4_094))));
    }

    #[test]
    fn what_is_cut_wants_no_less() {
        for (filter, levels, text) in [
            ("a/b/c", None, "a/b/c"),
            ("a/b/c", Some(3), "a/b/c"),
            ("a/b/c", Some(2), "a/b/#"),
            ("a/b/c", Some(1), "a/#"),
            ("a/b/c", Some(0), "#"),
            ("a", Some(1), "a"),
            ("a/#", Some(1), "a/#"),
            ("$share/g/a/b", Some(0), "$share/g/a/b"),
            ("$geo/1,2,3/a/b", Some(1), "a/#"),
        ] {
            assert_eq!(cut(filter, levels), text, "{filter} {levels:?}");
        }
    }
}
