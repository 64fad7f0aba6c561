//! What each principal, and all together, have stored.

use std::collections::BTreeMap;

use verge_model::Principal;
use verge_model::internal::RULE_PRINCIPAL;

use super::record::{Account, Record, Version, hash};

/// A message counts once for each started unit of its size.
const UNIT_BYTES: usize = 2_048;

impl Account {
    /// That of a principal. An anonymous client, a bridge or a function has one of its own.
    pub(super) fn of(author: &str) -> Self {
        let (client_id, Principal { name, realm, .. }) = Principal::of_author(author);
        let client_id = Some(client_id).filter(|_| name.is_none_or(|it| it == RULE_PRINCIPAL));
        Self { hash: hash(&(name, realm, client_id)), is_anonymous: name.is_none() }
    }
}

impl Version {
    pub(super) fn units(&self) -> usize {
        let it = &self.message;
        1 + (it.payload.len() + it.properties.len() + it.topic.len() + it.publisher.len())
            / UNIT_BYTES
    }
}

/// Units in records that have not expired.
#[derive(Debug, Default)]
pub(super) struct Usage {
    /// In force, and all including ends.
    accounts: BTreeMap<Account, (usize, usize)>,
    anonymous: usize,
    pub(super) total: usize,
}

impl Usage {
    /// Adds a record's units with `sign` 1, and takes them away with -1.
    pub(super) fn change(&mut self, record: &Record, sign: isize) {
        for (place, version) in record.versions().enumerate() {
            let change = |sum: &mut usize, applies: bool| {
                *sum = sum.wrapping_add_signed(
                    sign * (version.units() * usize::from(applies)).cast_signed(),
                );
            };
            let (in_force, all) = self.accounts.entry(version.account).or_default();
            change(in_force, place == 0 && !version.rank.is_end);
            change(all, true);
            change(&mut self.anonymous, version.account.is_anonymous);
            change(&mut self.total, true);
            if *all == 0 {
                self.accounts.remove(&version.account);
            }
        }
    }

    /// Whether there is room for a version beside, or in place of, one that is in force.
    pub(super) fn admits(
        &self,
        version: &Version,
        replaced: Option<&Version>,
        (each_max, total_max): (usize, usize),
    ) -> bool {
        let (in_force, all) = self.accounts.get(&version.account).copied().unwrap_or_default();
        // Its publisher can always update a warning, and anybody can end it.
        let freed = replaced.filter(|it| it.account == version.account || version.rank.is_end);
        let more = version.units().saturating_sub(freed.map_or(0, Version::units));
        more == 0
            || (version.rank.is_end || in_force + more <= each_max)
                && all + more <= each_max.saturating_mul(2)
                && self.total + more <= total_max
                && (!version.account.is_anonymous || self.anonymous + more <= total_max.div_ceil(2))
    }
}
