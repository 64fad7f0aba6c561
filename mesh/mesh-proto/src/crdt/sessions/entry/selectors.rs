//! The members of a registry entry that say which of a filter's messages its session wants.
//!
//! The entry's encoding is canonical and has no room for a field. So, as for a tombstone, such a member has a QoS
//! that does not exist: earlier releases replicate it, and deliver all messages of the subscription beside it.

use verge_model::Claim;

use super::{RegistryEntry, SubscriptionEntry};

/// Added to the QoS of such a member.
const SELECTOR: u8 = 0x90;

/// Separates the filter, the period and the expression. No MQTT text has it.
const SEPARATOR: char = '\0';

/// One subscription as its client has made it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SelectorEntry {
    /// Its filter and options.
    pub subscription: SubscriptionEntry,
    /// The period of `$every/`, or 0.
    pub every_millis: u32,
    /// What follows its `?`, or nothing.
    pub expression: String,
}

impl SelectorEntry {
    /// The member for [`RegistryEntry::change`], whose `filter` names it.
    #[must_use]
    pub fn into_member(self) -> SubscriptionEntry {
        let Self { subscription, every_millis, expression } = self;
        let filter =
            format!("{}{SEPARATOR}{every_millis}{SEPARATOR}{expression}", subscription.filter);
        SubscriptionEntry { filter, qos: subscription.qos + SELECTOR, ..subscription }
    }

    fn of_member(member: &SubscriptionEntry) -> Option<Self> {
        let qos = member.qos.checked_sub(SELECTOR)?;
        let (filter, rest) = member.filter.split_once(SEPARATOR)?;
        let (every_millis, expression) = rest.split_once(SEPARATOR)?;
        Some(Self {
            subscription: SubscriptionEntry { filter: filter.to_owned(), qos, ..member.clone() },
            every_millis: every_millis.parse().ok()?,
            expression: expression.to_owned(),
        })
    }
}

pub(super) fn is_selector(member: &SubscriptionEntry) -> bool {
    member.qos >= SELECTOR
}

impl RegistryEntry {
    /// Whether an owner after that of `log` has recorded a selector.
    #[must_use]
    pub fn has_selector_after(&self, log: Claim) -> bool {
        let mut all = self.subscriptions.iter().filter(|held| is_selector(held.val));
        all.any(|held| held.rm_clock.dots.keys().any(|claim| claim.epoch > log.epoch))
    }

    /// All selectors. Of two that owners of a split have made for one subscription, the later claim's is first.
    #[must_use]
    pub fn selectors(&self) -> Vec<SelectorEntry> {
        let mut all =
            Vec::from_iter(self.subscriptions.iter().filter(|held| is_selector(held.val)));
        all.sort_by_key(|held| {
            std::cmp::Reverse((held.rm_clock.dots.keys().next_back().copied(), held.val))
        });
        all.into_iter().filter_map(|held| SelectorEntry::of_member(held.val)).collect()
    }
}

#[cfg(test)]
mod tests {
    use verge_model::NodeKey;

    use super::*;

    #[test]
    fn a_selector_is_no_subscription_and_lasts_through_many_owners() {
        let claim = |epoch| Claim { epoch, node: NodeKey(1) };
        let plain = |filter: String| SubscriptionEntry {
            filter,
            qos: 1,
            no_local: false,
            retain_as_published: false,
            retain_handling: 1,
            id: Some(7),
        };
        let selector = SelectorEntry {
            subscription: plain("a".into()),
            every_millis: 50,
            expression: "x=1".into(),
        };
        let mut entry = RegistryEntry::new(claim(1), false);
        entry.subscribe(claim(1), selector.clone().into_member());
        assert!(!entry.has_subscriptions() && entry.buried().next().is_none());
        assert!(entry.has_selector_after(claim(0)) && !entry.has_selector_after(claim(1)));
        for epoch in 2..50 {
            entry.claim(claim(epoch), false);
            entry.mark_drained(claim(epoch - 1));
            entry.subscribe(claim(epoch), plain(epoch.to_string()));
        }
        assert_ne!(entry.generation, Claim::default());
        assert_eq!(
            RegistryEntry::decode(&entry.encode().unwrap()).unwrap().selectors(),
            [selector]
        );
    }
}
