//! What each principal, each realm and all together, have stored.

use std::collections::BTreeMap;

use verge_model::Principal;
use verge_model::principal::RULE_PRINCIPAL;
use verge_v2x::Signer;

use super::record::{Account, Record, Subject, Version, hash};

/// A message counts once for each started unit of its size.
const UNIT_BYTES: usize = 2_048;

/// An account's hash begins with the tag of its realm, which the message of a rule or function does not name.
const TAG_SHIFT: u32 = u64::BITS - u16::BITS;

fn realm_tag(realm: Option<&str>) -> u16 {
    (hash(&realm) as u16).max(1)
}

/// The hashes of [overheard](Account::overheard) accounts are below this.
const OVERHEARD_HASHES: u64 = 1 << 32;

impl Account {
    /// Stands for an account that has only relayed a station's warning. It wins every merge.
    pub(super) const RELAY: Self = Self { hash: 0, is_anonymous: false };

    /// That of a principal. An anonymous client, a bridge or a function has one of its own.
    pub(super) fn of(author: &str) -> Self {
        let (client_id, Principal { name, realm, .. }) = Principal::of_author(author);
        let client_id = name.is_none_or(|name| name == RULE_PRINCIPAL).then_some(client_id);
        let tag = u64::from(realm_tag(realm)) << TAG_SHIFT;
        Self { hash: tag, is_anonymous: name.is_none() }.derived(hash(&(name, realm, client_id)))
    }

    /// Another account of its realm.
    fn derived(self, hash: u64) -> Self {
        Self { hash: self.hash >> TAG_SHIFT << TAG_SHIFT | hash >> u16::BITS, ..self }
    }

    /// That of what its holder relays for a signer.
    pub(super) fn on_behalf_of(self, signer: Signer) -> Self {
        self.derived(hash(&(self.hash, signer)))
    }

    /// That of its holder's negations.
    pub(super) fn negating(self) -> Self {
        self.derived(hash(&self))
    }

    /// That of what a radio has received from anybody with a transmitter.
    pub(super) fn overheard(self) -> Self {
        Self { hash: self.hash % OVERHEARD_HASHES, is_anonymous: true }
    }

    pub(super) fn is_overheard(self) -> bool {
        self == self.overheard()
    }
}

impl Version {
    pub(super) fn units(&self) -> usize {
        let it = &self.message;
        1 + (it.payload.len() + it.properties.len() + it.topic.len() + it.publisher.len())
            / UNIT_BYTES
    }
}

/// What is stored for one realm, of warnings or of sites. Anonymous clients are apart.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Holder {
    realm: u16,
    is_site: bool,
    is_anonymous: bool,
}

impl Holder {
    fn of(subject: Subject, version: &Version) -> Self {
        let (_, Principal { name, realm, .. }) = Principal::of_author(&version.message.publisher);
        Self {
            realm: match name {
                Some(RULE_PRINCIPAL) => (version.account.hash >> TAG_SHIFT) as u16,
                Some(_) | None => realm_tag(realm),
            },
            is_site: subject != Subject::Warning,
            is_anonymous: version.account.is_anonymous,
        }
    }
}

/// In units.
#[derive(Debug, Clone, Copy)]
pub(super) struct Limits {
    /// For one account, in force.
    pub(super) each: usize,
    /// For all. Beyond it, a holder has only its share.
    pub(super) total: usize,
    /// Half of it is divided into the shares, and nothing exceeds three times as much.
    pub(super) stored_max: usize,
}

#[derive(Debug, Default, Clone, Copy)]
struct OfAccount {
    in_force: usize,
    /// With ends.
    all: usize,
}

/// Units in records that have not expired.
#[derive(Debug, Default)]
pub(super) struct Usage {
    accounts: BTreeMap<Account, OfAccount>,
    holders: BTreeMap<Holder, usize>,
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
            let OfAccount { in_force, all } = self.accounts.entry(version.account).or_default();
            change(in_force, place == 0 && !version.rank.is_end);
            change(all, true);
            change(&mut self.anonymous, version.account.is_anonymous);
            change(&mut self.total, true);
            if *all == 0 {
                self.accounts.remove(&version.account);
            }
            let holder = Holder::of(record.key.subject, version);
            let held = self.holders.entry(holder).or_default();
            change(held, true);
            if *held == 0 {
                self.holders.remove(&holder);
            }
        }
    }

    /// Whether there is room for a version beside, or in place of, one that is in force.
    pub(super) fn admits(
        &self,
        (subject, version): (Subject, &Version),
        replaced: Option<&Version>,
        limits: Limits,
    ) -> bool {
        let used = self.accounts.get(&version.account).copied().unwrap_or_default();
        // Its publisher can always update a warning, and anybody can end it.
        let freed = replaced.filter(|it| it.account == version.account || version.rank.is_end);
        let more = version.units().saturating_sub(freed.map_or(0, Version::units));
        let fits_anonymous =
            !version.account.is_anonymous || self.anonymous + more <= limits.total.div_ceil(2);
        more == 0
            || (version.rank.is_end || used.in_force + more <= limits.each)
                && used.all + more <= limits.each.saturating_mul(2)
                && (fits_anonymous && self.total + more <= limits.total
                    || self.is_within_share(Holder::of(subject, version), more, limits))
    }

    /// Whether `more` units of a version's holder fit, whatever its account has.
    pub(super) fn has_room(
        &self,
        subject: Subject,
        version: &Version,
        more: usize,
        limits: Limits,
    ) -> bool {
        self.total + more <= limits.total
            || self.is_within_share(Holder::of(subject, version), more, limits)
    }

    /// Nothing that was acknowledged is removed for room, so the shares lie beyond the limit.
    fn is_within_share(&self, holder: Holder, more: usize, limits: Limits) -> bool {
        let held = self.holders.get(&holder).copied();
        let holders = self.holders.len() + usize::from(held.is_none());
        held.unwrap_or(0) + more <= (limits.stored_max / (2 * holders)).max(1)
            && self.total + more <= limits.stored_max.saturating_mul(3)
    }
}
