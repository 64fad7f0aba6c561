//! Makes an UNSUBSCRIBE hold against a subscription that its node has not observed.
//!
//! An add-wins set keeps such a subscription. So the owner adds a tombstone for the filter, and the later
//! of the two stands. The counters of dots are hybrid clocks for that purpose. A tombstone has a QoS that
//! does not exist, so earlier releases replicate it and do not subscribe to it.

use std::collections::BTreeMap;

use crdts::VClock;
use verge_model::{Claim, UnixMillis};

use super::{RegistryEntry, SubscriptionEntry};
use crate::limits::{ENTRY_BYTES_MAX, ENTRY_SUBSCRIPTIONS_MAX};

/// A lesser counter is no time: it is of an earlier release, or of a clock that was not set.
const TIME_MIN: u64 = 1_000_000_000_000;

/// After so many milliseconds, the next change removes a tombstone.
const KEPT: u64 = 24 * 3_600_000;

/// What an UNSUBSCRIBE has found. The number is the tombstone's QoS.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unsubscribed {
    /// A subscription, and every earlier owner has been heard.
    Known = 0x80,
    /// No subscription, or an earlier owner has yet to say what it has subscribed to.
    Unknown = 0x81,
}

impl Unsubscribed {
    fn kept_max(self) -> usize {
        match self {
            Self::Known => 8,
            Self::Unknown => 256,
        }
    }
}

pub(super) fn is_tombstone(entry: &SubscriptionEntry) -> bool {
    entry.qos >= Unsubscribed::Known as u8 && !super::is_selector(entry)
}

fn time_of(dots: &VClock<Claim>) -> u64 {
    dots.dots.values().copied().max().unwrap_or(0)
}

/// The dots of an entry's tombstones, by filter.
pub(super) struct Tombstones<'a>(BTreeMap<&'a str, Vec<VClock<Claim>>>);

impl<'a> Tombstones<'a> {
    pub(super) fn of(entry: &'a RegistryEntry) -> Self {
        let mut all = BTreeMap::<_, Vec<_>>::new();
        for held in entry.subscriptions.iter().filter(|it| is_tombstone(it.val)) {
            all.entry(held.val.filter.as_str()).or_default().push(held.rm_clock);
        }
        Self(all)
    }

    /// Whether a subscription was made before a tombstone of its filter.
    pub(super) fn hide(&self, subscription: &SubscriptionEntry, dots: &VClock<Claim>) -> bool {
        let Self(all) = self;
        let epoch = |it: &VClock<Claim>| it.dots.keys().next_back().map(|claim| claim.epoch);
        all.get(subscription.filter.as_str()).into_iter().flatten().any(|tombstone| {
            match time_of(dots).min(time_of(tombstone)) < TIME_MIN {
                true => epoch(dots) < epoch(tombstone),
                false => time_of(dots) < time_of(tombstone),
            }
        })
    }
}

impl RegistryEntry {
    /// The subscriptions that stand for those of `held` filters that have a tombstone too.
    pub(super) fn standing_beside_tombstones(
        &self,
        held: &BTreeMap<String, Vec<SubscriptionEntry>>,
    ) -> BTreeMap<String, SubscriptionEntry> {
        let is_buried = |entries: &Vec<SubscriptionEntry>| entries.iter().any(is_tombstone);
        if !held.values().any(is_buried) {
            return BTreeMap::new();
        }
        let mut standing = self.subscriptions();
        standing.retain(|filter, _| held.get(filter).is_some_and(is_buried));
        standing
    }

    /// The filters that have a tombstone.
    pub fn buried(&self) -> impl Iterator<Item = &str> {
        let held = self.subscriptions.iter().map(|held| held.val);
        held.filter(|entry| is_tombstone(entry)).map(|entry| entry.filter.as_str())
    }

    /// Adds tombstones for filters that were just removed, and keeps the number of all within its limits.
    pub fn bury(&mut self, claim: Claim, ended: BTreeMap<String, Unsubscribed>, at: UnixMillis) {
        for (filter, kind) in ended {
            let tombstone = SubscriptionEntry {
                filter,
                qos: kind as u8,
                no_local: false,
                retain_as_published: false,
                retain_handling: 0,
                id: None,
            };
            self.add(claim, tombstone, at);
        }
        let tombstones = Tombstones::of(self);
        let mut all = Vec::from_iter(self.subscriptions.iter());
        all.sort_by_key(|it| std::cmp::Reverse((time_of(&it.rm_clock), it.val)));
        let mut gone =
            Vec::from_iter(all.iter().filter(|it| tombstones.hide(it.val, &it.rm_clock)));
        // They never take the room of subscriptions.
        let bytes: usize = all.iter().map(|it| it.val.filter.len() + 32).sum();
        let is_crowded = all.len() > ENTRY_SUBSCRIPTIONS_MAX / 2 || bytes > ENTRY_BYTES_MAX / 2;
        for kind in [Unsubscribed::Known, Unsubscribed::Unknown] {
            for (place, held) in all.iter().filter(|it| it.val.qos == kind as u8).enumerate() {
                if is_crowded || place >= kind.kept_max() || time_of(&held.rm_clock) + KEPT < at.0 {
                    gone.push(held);
                }
            }
        }
        for entry in Vec::from_iter(gone.into_iter().map(|it| it.val.clone())) {
            self.remove(entry);
        }
    }
}

#[cfg(test)]
mod tests {
    use verge_model::NodeKey;

    use super::*;

    const NOW: u64 = 2 * TIME_MIN;

    fn owned(epoch: u64) -> (RegistryEntry, Claim) {
        let claim = Claim { epoch, node: NodeKey(epoch) };
        (RegistryEntry::new(claim, false), claim)
    }

    #[test]
    fn the_later_of_a_subscription_and_an_unrelated_tombstone_stands() {
        for (epoch, at, stands) in
            [(9, NOW - 1, false), (1, NOW + 1, true), (1, 0, false), (9, 0, true)]
        {
            let ((mut ours, claim), (mut theirs, other)) = (owned(5), owned(epoch));
            ours.bury(claim, [("a".into(), Unsubscribed::Unknown)].into(), UnixMillis(NOW));
            let wanted = SubscriptionEntry {
                qos: 1,
                ..ours.subscriptions.iter().next().unwrap().val.clone()
            };
            theirs.change_at(other, [("a".into(), Some(wanted))].into(), UnixMillis(at));
            theirs.merge(RegistryEntry::decode(&ours.encode().unwrap()).unwrap()).unwrap();
            assert_eq!(theirs.has_subscriptions(), stands);
            theirs.bury(other, BTreeMap::new(), UnixMillis(NOW + 2 * KEPT));
            assert_eq!(theirs.subscriptions.iter().count(), usize::from(stands));
        }
    }

    #[test]
    fn restating_a_subscription_beside_an_older_tombstone_undoes_no_removal() {
        let ((mut first, old), (mut second, claim)) = (owned(1), owned(2));
        first.bury(old, [("a".into(), Unsubscribed::Known)].into(), UnixMillis(NOW));
        let tombstone = first.subscriptions.iter().next().unwrap().val.clone();
        let wanted = || [("a".into(), Some(SubscriptionEntry { qos: 1, ..tombstone.clone() }))];
        second.change_at(claim, wanted().into(), UnixMillis(NOW + 1));
        second.merge(first).unwrap();
        let mut third = second.clone();
        third.unsubscribe("a");
        second.change(claim, wanted().into());
        third.merge(second).unwrap();
        assert!(!third.has_subscriptions());
    }

    #[test]
    fn tombstones_are_bounded() {
        let (mut entry, claim) = owned(1);
        entry.bury(
            claim,
            (0..50).map(|it| (it.to_string(), Unsubscribed::Known)).collect(),
            UnixMillis(NOW),
        );
        assert_eq!(entry.subscriptions.iter().count(), Unsubscribed::Known.kept_max());
    }
}
