//! The filter summary that a regional node advertises, and each peer's progress through it.
//!
//! A summary starts from all filters wanted at the time of the first request. A million filters
//! take seconds, and the same thread also answers SWIM and forwards messages, so they are added in
//! chunks. Nothing is advertised until all are added, because a summary replaces what the peer knew
//! before.

use std::collections::VecDeque;
use std::sync::Arc;

use verge_model::{Incarnation, Millis};

use super::cover::Told;
use crate::crdt::routes::{OwnRoutes, Speaks};
use crate::limits::FILTERS_SUMMED_AT_ONCE;

/// Filters of which fewer are told. What changes of those is said.
pub(super) trait Filters {
    /// Adds a filter once.
    fn add(&mut self, filter: &str, told: &mut Vec<Told>);
    /// Takes a filter back once.
    fn remove(&mut self, filter: &str, told: &mut Vec<Told>);
}

#[derive(Debug)]
pub(super) struct Summary<F> {
    filters: F,
    pub(super) routes: OwnRoutes,
    /// Filters that are not in yet, in order, and whether each comes or goes. Never more than it began with.
    waiting: VecDeque<(Arc<str>, bool)>,
}

impl<F: Filters + Default> Summary<F> {
    pub(super) fn new(incarnation: Incarnation, filters: Vec<Arc<str>>) -> Self {
        let routes = OwnRoutes::new(incarnation, Speaks::Region);
        let waiting = filters.into_iter().map(|filter| (filter, true)).collect();
        let mut this = Self { filters: F::default(), routes, waiting };
        this.go_on();
        this
    }

    /// Whether all that is wanted is in.
    pub(super) fn is_whole(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Takes in some of what waits.
    pub(super) fn go_on(&mut self) {
        self.take(FILTERS_SUMMED_AT_ONCE);
    }

    /// Filters that come are told before others go.
    pub(super) fn change(&mut self, added: &[Arc<str>], removed: &[Arc<str>]) {
        let (added, removed) =
            (added.iter().map(|f| (f, true)), removed.iter().map(|f| (f, false)));
        for (filter, is_wanted) in added.chain(removed) {
            if self.is_whole() {
                self.apply(filter, is_wanted);
            } else {
                self.waiting.push_back((Arc::clone(filter), is_wanted));
                self.take(1);
            }
        }
    }

    fn take(&mut self, count: usize) {
        for _ in 0..count {
            let Some((filter, is_wanted)) = self.waiting.pop_front() else { break };
            self.apply(&filter, is_wanted);
        }
        if self.is_whole() {
            self.waiting.shrink_to_fit();
        }
    }

    fn apply(&mut self, filter: &Arc<str>, is_wanted: bool) {
        if stays_within(filter) {
            return;
        }
        let mut told = Vec::new();
        match is_wanted {
            true => self.filters.add(filter, &mut told),
            false => self.filters.remove(filter, &mut told),
        }
        for told in told {
            // Nothing is made up for across a border, so nobody asks since when.
            match told {
                Told::Add(text) if *text == **filter => {
                    self.routes.add(Arc::clone(filter), Millis(0))
                }
                Told::Add(text) => self.routes.add(text, Millis(0)),
                Told::Remove(text) => self.routes.remove(&text),
            };
        }
    }
}

/// Whether a filter is for what is published in one's own region.
fn stays_within(filter: &str) -> bool {
    const REGION: &str = "$region/";
    let group = filter.strip_prefix("$share/").and_then(|rest| rest.split_once('/'));
    filter.starts_with(REGION) || group.is_some_and(|(_, filter)| filter.starts_with(REGION))
}

#[cfg(test)]
mod tests {
    use super::super::cover::Cover;
    use super::*;

    #[test]
    fn many_filters_are_taken_in_steps_and_what_changes_meanwhile_in_its_turn() {
        let filter = |number: usize| Arc::<str>::from(format!("cmd/{number}"));
        let count = 3 * FILTERS_SUMMED_AT_ONCE;
        let mut summary = Summary::<Cover>::new(1, (0..count).map(filter).collect());
        summary.change(&["news".into()], &[filter(0), filter(count - 1)]);
        summary.go_on();
        assert!(!summary.is_whole());
        summary.go_on();
        assert!(summary.is_whole());
        let mut wanted: Vec<Arc<str>> = (1..count - 1).map(filter).chain(["news".into()]).collect();
        wanted.sort();
        assert!(summary.routes.filters().eq(&wanted));
    }
}
