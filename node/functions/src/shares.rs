//! Who has stored how much of a function's state.
//!
//! The first [`COMMON_BYTES_MAX`] go to whoever comes first. Beyond them is a reserve, of which each
//! realm and principal can have only a part of what others have left. So senders that fill the state
//! leave room for the next.

use std::collections::BTreeMap;

use crate::sender::Levels;

const COMMON_BYTES_MAX: usize = 1 << 20;
const RESERVE_BYTES_MAX: usize = 1 << 20;

/// A realm has at most this part of the reserve that other realms leave.
const REALM_DIVISOR: usize = 2;

/// A principal has at most this part of what others leave of its realm's, or [`SENDER_BYTES_MAX`].
const PRINCIPAL_DIVISOR: usize = 4;

/// A client that has more than this in all gets nothing of the reserve, unless it is one entry.
const SENDER_BYTES_MAX: usize = 4 << 10;

/// What an entry counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Charge {
    /// `None` after a restart.
    owner: Option<Levels>,
    bytes: usize,
    is_reserve: bool,
}

#[derive(Debug, Default)]
pub(crate) struct Shares {
    common: usize,
    reserve: usize,
    /// All bytes of each client, and those that each principal and realm has in the reserve.
    used: BTreeMap<u64, usize>,
}

impl Shares {
    pub(crate) fn bytes(&self) -> usize {
        self.common + self.reserve
    }

    /// The charge of an entry that was stored before a restart.
    pub(crate) fn restored(&self, bytes: usize) -> Charge {
        Charge { owner: None, bytes, is_reserve: self.common + bytes > COMMON_BYTES_MAX }
    }

    /// The charge of an entry that takes the place of `old`, if there is room for it.
    pub(crate) fn admit(
        &mut self,
        by: Levels,
        bytes: usize,
        old: Option<Charge>,
    ) -> Option<Charge> {
        if let Some(old) = old.filter(|it| bytes <= it.bytes) {
            return Some(Charge { bytes, ..old });
        }
        old.inspect(|it| self.remove(*it));
        let used = |level: u64| self.used.get(&level).copied().unwrap_or(0);
        let is_reserve = self.common + bytes > COMMON_BYTES_MAX;
        let (free, own) = (RESERVE_BYTES_MAX.saturating_sub(self.reserve), used(by.principal));
        let of_realm = (free + used(by.realm)) / REALM_DIVISOR;
        let of_principal = (of_realm + own).saturating_sub(used(by.realm)) / PRINCIPAL_DIVISOR;
        let fits = !is_reserve
            || (used(by.client) == 0 || used(by.client) + bytes <= SENDER_BYTES_MAX)
                && own + bytes <= of_principal.max(SENDER_BYTES_MAX)
                && used(by.realm) + bytes <= of_realm
                && bytes <= free;
        old.inspect(|it| self.add(*it));
        fits.then_some(Charge { owner: Some(by), bytes, is_reserve })
    }

    pub(crate) fn add(&mut self, charge: Charge) {
        self.change(charge, |sum| *sum += charge.bytes);
    }

    pub(crate) fn remove(&mut self, charge: Charge) {
        self.change(charge, |sum| *sum -= charge.bytes);
    }

    fn change(&mut self, charge: Charge, change: impl Fn(&mut usize)) {
        change(if charge.is_reserve { &mut self.reserve } else { &mut self.common });
        let Some(Levels { client, principal, realm }) = charge.owner else { return };
        let shared = [principal, realm].into_iter().filter(|_| charge.is_reserve);
        for level in shared.chain([client]) {
            let sum = self.used.entry(level).or_default();
            change(sum);
            if *sum == 0 {
                self.used.remove(&level);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sender::Sender;

    fn store(shares: &mut Shares, author: &str) -> Option<Charge> {
        shares.admit(Sender::new(author).levels(), 1_024, None).inspect(|it| shares.add(*it))
    }

    #[test]
    fn security_no_client_principal_or_realm_takes_the_room_of_another() {
        let (mut shares, mut all) = (Shares::default(), Vec::new());
        let mut flood = |author: &dyn Fn(usize) -> String| {
            let before = all.len();
            all.extend((0..2_000).filter_map(|it| store(&mut shares, &author(it))));
            all.len() - before
        };
        let stored = [
            flood(&|_| "a\0car\u{1f}north".into()),
            flood(&|_| "b\0car\u{1f}north".into()),
            flood(&|it| format!("{it}\0car\u{1f}north")),
            flood(&|it| format!("a\0car-{it}\u{1f}north")),
            flood(&|_| "a\0car\u{1f}south".into()),
        ];
        assert_eq!(stored, [1_024, 4, 124, 384, 4]);
        all.into_iter().for_each(|it| shares.remove(it));
        assert_eq!((shares.bytes(), shares.used.len()), (0, 0));
    }

    #[test]
    fn security_many_users_and_restarts_leave_room_for_a_newcomer_within_the_limit() {
        let (mut entries, mut shares) = (0, Shares::default());
        for round in 0..20 {
            if round < 10 {
                shares = Shares::default();
                (0..entries).for_each(|_| shares.add(shares.restored(1_024)));
            }
            entries += (0..2_000)
                .filter_map(|it| store(&mut shares, &format!("{it}\0user-{round}")))
                .count();
            assert!(shares.admit(Sender::new("a\0new").levels(), 200, None).is_some(), "{round}");
        }
        assert!(entries * 1_024 <= COMMON_BYTES_MAX + RESERVE_BYTES_MAX);
    }
}
