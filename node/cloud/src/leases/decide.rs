//! Decides what a process does about a lease, without I/O and without a clock.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::fitness::Fitness;

/// Rounds of this process in which another's beat stays the same, after which that one is dead. Rounds
/// that fail do not count, so an outage of the lake expires nothing.
const SILENT_ROUNDS_MAX: u32 = 6;

/// Changes of a process's beat after which it is given leases.
const BEATS_MIN: u32 = 3;

/// What a process says of itself.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Beat {
    pub(super) number: u64,
    /// Without those for which another process is fitter.
    pub(super) leases: BTreeSet<String>,
    #[serde(default)]
    pub(super) unfit: BTreeMap<String, Fitness>,
}

pub(super) struct Owner {
    pub(super) epoch: u64,
    pub(super) name: String,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// Whether this process does the lease's work.
    Work(bool),
    /// Create the next epoch, for this process or another.
    Assign(String),
}

pub(super) struct Decider {
    name: String,
    others: BTreeMap<String, Other>,
}

#[derive(Default)]
struct Other {
    beat: Beat,
    changes: u32,
    silent_rounds: u32,
}

impl Decider {
    pub(super) fn new(name: String) -> Self {
        Self { name, others: BTreeMap::new() }
    }

    /// Takes the beats of one round, and returns the processes that are now dead.
    pub(super) fn observe(&mut self, mut beats: BTreeMap<String, Beat>) -> Vec<String> {
        beats.remove(&self.name);
        self.others.retain(|name, _| beats.contains_key(name));
        for (name, beat) in beats {
            let other = self.others.entry(name).or_default();
            if other.beat == beat {
                other.silent_rounds += 1;
            } else {
                *other = Other { beat, changes: other.changes.saturating_add(1), silent_rounds: 0 };
            }
        }
        let dead = self.others.extract_if(.., |_, it| it.silent_rounds >= SILENT_ROUNDS_MAX);
        dead.map(|(name, _)| name).collect()
    }

    /// `up` are the members of this process's mesh that it can reach.
    pub(super) fn step(
        &self,
        (lease, works): (&str, bool),
        owner: Option<&Owner>,
        up: &BTreeSet<String>,
    ) -> Step {
        let preferred = self.preferred(lease, up);
        let is_able =
            |name: &str| self.others.get(name).is_some_and(|it| it.beat.leases.contains(lease));
        match owner.map(|owner| owner.name.as_str()) {
            Some(owner) if owner == self.name && preferred == self.name => Step::Work(true),
            // It stops a round before the next holder begins.
            Some(owner) if owner == self.name && works => Step::Work(false),
            Some(owner) if owner == self.name => Step::Assign(preferred.to_owned()),
            // A holder that is cut off, or belongs to another mesh, gets no rows from these nodes.
            Some(owner) if is_able(owner) => {
                let is_new = self.others[owner].changes < BEATS_MIN && up.is_empty();
                Step::Work(!up.contains(owner) && !is_new && preferred == self.name)
            }
            Some(_) | None => Step::Assign(self.name.clone()),
        }
    }

    /// Whether another process would do a lease's work better than one of this fitness.
    pub(super) fn has_fitter(&self, lease: &str, own: Fitness, up: &BTreeSet<String>) -> bool {
        self.live(up).any(|(_, Other { beat, .. })| {
            let fit = beat.leases.contains(lease).then_some(Fitness::Fit);
            beat.unfit.get(lease).copied().or(fit).is_some_and(|theirs| theirs < own)
        })
    }

    fn live<'a>(&'a self, up: &BTreeSet<String>) -> impl Iterator<Item = (&'a String, &'a Other)> {
        self.others.iter().filter(|(name, it)| {
            it.changes >= BEATS_MIN && it.silent_rounds < 2 && up.contains(*name)
        })
    }

    /// The process that should hold a lease. All that see the same processes choose the same.
    fn preferred(&self, lease: &str, up: &BTreeSet<String>) -> &str {
        let able = self.live(up).filter(|(_, it)| it.beat.leases.contains(lease));
        let mut names: Vec<&str> =
            able.map(|(name, _)| name.as_str()).chain([&*self.name]).collect();
        names.sort_unstable();
        names[lease.bytes().map(usize::from).sum::<usize>() % names.len()]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn beat_of_b(number: u64) -> BTreeMap<String, Beat> {
        let (leases, unfit) =
            (["0".into(), "1".into()].into(), [("1".into(), Fitness::Doubtful)].into());
        [("b".to_owned(), Beat { number, leases, unfit })].into()
    }

    fn owner(name: &str) -> Owner {
        Owner { epoch: 1, name: name.to_owned() }
    }

    #[test]
    fn a_lease_is_taken_only_from_a_process_that_stays_silent() {
        let (mut a, up) = (Decider::new("a".into()), ["b".to_owned()].into());
        for _ in 0..SILENT_ROUNDS_MAX {
            assert!(a.observe(beat_of_b(7)).is_empty());
            assert_eq!(a.step(("0", false), Some(&owner("b")), &up), Step::Work(false));
        }
        assert_eq!(a.observe(beat_of_b(7)), ["b"]);
        assert_eq!(a.step(("0", false), Some(&owner("b")), &up), Step::Assign("a".into()));
    }

    #[test]
    fn leases_are_shared_out_within_one_mesh_only() {
        let (mut a, up) = (Decider::new("a".into()), ["b".to_owned()].into());
        (1..=BEATS_MIN).for_each(|number| drop(a.observe(beat_of_b(number.into()))));
        let (own, alone) = (owner("a"), BTreeSet::new());
        assert_eq!(a.step(("0", true), Some(&own), &up), Step::Work(true));
        assert_eq!(a.step(("1", true), Some(&own), &up), Step::Work(false));
        assert_eq!(a.step(("1", false), Some(&own), &up), Step::Assign("b".into()));
        assert_eq!(a.step(("1", true), Some(&own), &alone), Step::Work(true));
        assert_eq!(a.step(("1", false), Some(&owner("b")), &alone), Step::Work(true));
    }

    #[test]
    fn a_process_gives_way_only_to_a_fitter_one_that_it_reaches() {
        let (mut a, up) = (Decider::new("a".into()), ["b".to_owned()].into());
        (1..=BEATS_MIN).for_each(|number| drop(a.observe(beat_of_b(number.into()))));
        assert_eq!(
            ["0", "1", "2"].map(|it| a.has_fitter(it, Fitness::Doubtful, &up)),
            [true, false, false]
        );
        assert!(
            a.has_fitter("1", Fitness::Failing, &up)
                && !a.has_fitter("0", Fitness::Failing, &BTreeSet::new())
        );
    }
}
