//! A set of filters that advertises only those that no other filter in the set covers.
//!
//! `a/#` covers `a`, `a/b` and `a/+`: it matches every topic that they match. Filters are
//! reference-counted, because several nodes may want the same one. Each change reports its effect
//! on the advertised set.
//!
//! Filters that begin with `$` are always advertised unchanged: a group is identified by its whole
//! text, circles are evaluated by the node that plans the message, and no wildcard matches a topic
//! that begins with `$` [MQTT-4.7.2-1]. So are the rare filters of more than [`LEVELS_MAX`] levels.

use std::collections::BTreeMap;
use std::ops::Bound;

use super::summary::Filters;

/// Filters with more levels are not compared with others, so that no text is too deep to walk.
const LEVELS_MAX: usize = 32;

/// Filters, each as often as it was added.
#[derive(Debug, Default)]
pub(super) struct Cover {
    verbatim: BTreeMap<Box<str>, u32>,
    root: Level,
    /// How many filters are told.
    told: usize,
}

/// A filter to be told of, or not any more.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Told {
    Add(String),
    Remove(String),
}

/// What follows a beginning that filters have in common.
#[derive(Debug, Default)]
struct Level {
    /// Levels without wildcard, and `+`.
    below: BTreeMap<Box<str>, Level>,
    /// How often the filter that ends here was added.
    here: u32,
    /// How often the one that goes on with `#` was.
    multi: u32,
}

impl Filters for Cover {
    fn add(&mut self, filter: &str, told: &mut Vec<Told>) {
        let Some(levels) = levels_of(filter) else {
            let count = self.verbatim.entry(filter.into()).or_default();
            *count += 1;
            if *count == 1 {
                self.told += 1;
                told.push(Told::Add(filter.into()));
            }
            return;
        };
        let count = self.root.count_mut(&levels);
        *count += 1;
        if *count > 1 || self.root.covers(&levels, true) {
            return;
        }
        self.told += 1;
        told.push(Told::Add(filter.into()));
        // They were told: what covered them would cover this one, or was not there.
        for covered in self.root.covered_by(&levels) {
            if self.is_told_without(&covered, &levels) {
                self.told -= 1;
                told.push(Told::Remove(covered));
            }
        }
    }

    fn remove(&mut self, filter: &str, told: &mut Vec<Told>) {
        let Some(levels) = levels_of(filter) else {
            let Some(count) = self.verbatim.get_mut(filter) else { return };
            *count -= 1;
            if *count == 0 {
                self.verbatim.remove(filter);
                self.told -= 1;
                told.push(Told::Remove(filter.into()));
            }
            return;
        };
        let count = self.root.count_mut(&levels);
        let last = *count == 1;
        *count = count.saturating_sub(1);
        let was_told = last && !self.root.covers(&levels, true);
        if was_told {
            // What it covered is told first, so that nothing is missing in between.
            for covered in self.root.covered_by(&levels) {
                if levels_of(&covered).is_some_and(|levels| !self.root.covers(&levels, true)) {
                    self.told += 1;
                    told.push(Told::Add(covered));
                }
            }
            self.told -= 1;
            told.push(Told::Remove(filter.into()));
        }
        self.root.prune(&levels);
    }
}

impl Cover {
    /// How many filters are told.
    pub(super) fn len(&self) -> usize {
        self.told
    }

    /// Whether `filter` is told if `but` is not looked at.
    fn is_told_without(&mut self, filter: &str, but: &[&str]) -> bool {
        let Some(levels) = levels_of(filter) else { return true };
        let count = std::mem::take(self.root.count_mut(but));
        let told = !self.root.covers(&levels, true);
        *self.root.count_mut(but) = count;
        told
    }
}

impl Level {
    /// How often the filter of these levels was added.
    fn count_mut(&mut self, levels: &[&str]) -> &mut u32 {
        match levels {
            [] => &mut self.here,
            ["#"] => &mut self.multi,
            [level, rest @ ..] => {
                if !self.below.contains_key(*level) {
                    self.below.insert((*level).into(), Self::default());
                }
                let below = self.below.get_mut(*level).expect("it was made if it was not there");
                below.count_mut(rest)
            }
        }
    }

    /// Whether another filter covers the one of these levels. `same`: so far they are equal.
    fn covers(&self, levels: &[&str], same: bool) -> bool {
        if self.multi > 0 && !(same && levels == ["#"]) {
            return true;
        }
        match levels {
            [] => self.here > 0 && !same,
            ["#"] => false,
            [level, rest @ ..] => {
                let exact = self.below.get(*level);
                let single = self.below.get("+").filter(|_| *level != "+");
                exact.is_some_and(|below| below.covers(rest, same))
                    || single.is_some_and(|below| below.covers(rest, false))
            }
        }
    }

    /// The filters that the one of these levels covers, without itself.
    fn covered_by(&self, levels: &[&str]) -> Vec<String> {
        let mut found = Vec::new();
        self.collect(levels, true, &mut Vec::new(), &mut found);
        found
    }

    fn collect<'a>(
        &'a self,
        levels: &[&str],
        same: bool,
        path: &mut Vec<&'a str>,
        found: &mut Vec<String>,
    ) {
        match levels {
            [] => {
                if self.here > 0 && !same {
                    found.push(path.join("/"));
                }
            }
            ["#"] => {
                if self.here > 0 {
                    found.push(path.join("/"));
                }
                if self.multi > 0 && !same {
                    path.push("#");
                    found.push(path.join("/"));
                    path.pop();
                }
                for (level, below) in &self.below {
                    path.push(level);
                    below.collect(levels, false, path, found);
                    path.pop();
                }
            }
            [level, rest @ ..] => {
                // Beside a vehicle's level stand those of all others.
                let end = if *level == "+" { Bound::Unbounded } else { Bound::Included(*level) };
                for (name, below) in self.below.range::<str, _>((end, end)) {
                    path.push(name);
                    below.collect(rest, same && **name == **level, path, found);
                    path.pop();
                }
            }
        }
    }

    /// Forgets levels on the way that nobody wants; whether this one is such.
    fn prune(&mut self, levels: &[&str]) -> bool {
        if let [level, rest @ ..] = levels
            && self.below.get_mut(*level).is_some_and(|below| below.prune(rest))
        {
            self.below.remove(*level);
        }
        self.here == 0 && self.multi == 0 && self.below.is_empty()
    }
}

/// The levels of a filter, unless it stands for itself.
fn levels_of(filter: &str) -> Option<Vec<&str>> {
    if filter.starts_with('$') {
        return None;
    }
    let levels: Vec<&str> = filter.split('/').take(LEVELS_MAX + 1).collect();
    (levels.len() <= LEVELS_MAX).then_some(levels)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    /// What is told after each step.
    #[derive(Default)]
    struct Heard(Cover, BTreeSet<String>);

    impl Heard {
        fn change(&mut self, change: impl FnOnce(&mut Cover, &mut Vec<Told>)) -> Vec<&str> {
            let mut told = Vec::new();
            change(&mut self.0, &mut told);
            for told in told {
                match told {
                    Told::Add(filter) => assert!(self.1.insert(filter), "it is told once"),
                    Told::Remove(filter) => assert!(self.1.remove(&filter), "it was told"),
                }
            }
            assert_eq!(self.0.len(), self.1.len());
            self.1.iter().map(String::as_str).collect()
        }

        fn add(&mut self, filter: &str) -> Vec<&str> {
            self.change(|cover, told| cover.add(filter, told))
        }

        fn remove(&mut self, filter: &str) -> Vec<&str> {
            self.change(|cover, told| cover.remove(filter, told))
        }
    }

    #[test]
    fn what_another_filter_covers_is_left_out_until_that_one_goes() {
        let mut heard = Heard::default();
        assert_eq!(heard.add("cmd/v1"), ["cmd/v1"]);
        assert_eq!(heard.add("cmd/v2"), ["cmd/v1", "cmd/v2"]);
        assert_eq!(heard.add("cmd/v2"), ["cmd/v1", "cmd/v2"]);
        assert_eq!(heard.add("cmd/+"), ["cmd/+"]);
        assert_eq!(heard.add("cmd/v3"), ["cmd/+"]);
        assert_eq!(heard.add("cmd/v3/ack"), ["cmd/+", "cmd/v3/ack"]);
        assert_eq!(heard.add("cmd/#"), ["cmd/#"]);
        assert_eq!(heard.add("cmd"), ["cmd/#"]);
        assert_eq!(heard.remove("cmd/+"), ["cmd/#"]);
        assert_eq!(heard.remove("cmd/#"), ["cmd", "cmd/v1", "cmd/v2", "cmd/v3", "cmd/v3/ack"]);
        assert_eq!(heard.remove("cmd/v2"), ["cmd", "cmd/v1", "cmd/v2", "cmd/v3", "cmd/v3/ack"]);
        assert_eq!(heard.remove("cmd/v2"), ["cmd", "cmd/v1", "cmd/v3", "cmd/v3/ack"]);
    }

    #[test]
    fn groups_and_circles_stand_for_themselves() {
        let mut heard = Heard::default();
        heard.add("$share/g/a");
        heard.add("$geo/1,2,3/a");
        assert_eq!(heard.add("#"), ["#", "$geo/1,2,3/a", "$share/g/a"]);
        assert_eq!(heard.add("$share/g/#"), ["#", "$geo/1,2,3/a", "$share/g/#", "$share/g/a"]);
        heard.remove("$share/g/a");
        assert_eq!(heard.remove("#"), ["$geo/1,2,3/a", "$share/g/#"]);
        let deep = "x/".repeat(40_000);
        assert_eq!(heard.add(&deep).len(), 3);
        assert_eq!(heard.remove(&deep).len(), 2);
    }

    /// In quadratic time this takes most of an hour.
    #[test]
    fn a_filter_of_each_vehicle_comes_and_goes_without_a_look_at_the_others() {
        let (mut cover, mut told) = (Cover::default(), Vec::new());
        let filters = || (0..500_000).map(|number| format!("cmd/obu-{number}/#"));
        filters().for_each(|filter| cover.add(&filter, &mut told));
        assert_eq!(cover.len(), 500_000);
        filters().for_each(|filter| cover.remove(&filter, &mut told));
        assert_eq!((cover.len(), told.len()), (0, 1_000_000));
    }

    fn covers(one: &str, other: &str) -> bool {
        let (mut one, mut other) = (one.split('/'), other.split('/'));
        loop {
            match (one.next(), other.next()) {
                (Some("#"), _) | (None, None) => return true,
                (Some("+"), Some(level)) if level != "#" => {}
                (Some(level), Some(same)) if level == same => {}
                _ => return false,
            }
        }
    }

    #[test]
    fn for_any_changes_what_is_told_wants_the_same_topics_and_covers_nothing_twice() {
        let topics: Vec<String> = ["a", "b"]
            .iter()
            .flat_map(|one| ["", "/a", "/b"].map(|two| format!("{one}{two}")))
            .flat_map(|topic| ["", "/a"].map(|three| format!("{topic}{three}")))
            .collect();
        let filters: Vec<String> = ["a", "b", "+"]
            .iter()
            .flat_map(|one| ["", "/a", "/+", "/#", "/b/+", "/a/a"].map(|two| format!("{one}{two}")))
            .chain(["#".to_owned()])
            .collect();
        let wants = |filters: &[&str], topic: &str| {
            filters.iter().any(|filter| verge_mqtt_proto::matches(filter, topic))
        };
        for seed in 0..50 {
            let mut rng = StdRng::seed_from_u64(seed);
            let (mut heard, mut held) = (Heard::default(), Vec::new());
            for _ in 0..60 {
                let told = if held.is_empty() || rng.random_bool(0.6) {
                    let filter = &filters[rng.random_range(0..filters.len())];
                    held.push(filter.as_str());
                    heard.add(filter)
                } else {
                    let filter = held.swap_remove(rng.random_range(0..held.len()));
                    heard.remove(filter)
                };
                for topic in &topics {
                    assert_eq!(wants(&told, topic), wants(&held, topic), "{topic} {told:?}");
                }
                let pairs = told.iter().flat_map(|one| told.iter().map(move |other| (one, other)));
                let twice = pairs.filter(|(one, other)| one != other && covers(one, other));
                assert_eq!(twice.count(), 0, "{told:?}");
            }
            while let Some(filter) = held.pop() {
                heard.remove(filter);
            }
            assert!(heard.0.root.below.is_empty() && heard.0.len() == 0);
        }
    }
}
