//! Who owns a warning, and when: a grow-only set of claims, of which the earliest holds.
//!
//! A node that does not know the owner can accept the claim of another signer. Such a claim is void
//! wherever both are known, also after the owner's has lapsed.

use serde::{Deserialize, Serialize};
use verge_model::UnixMillis;
use verge_v2x::Signer;

/// Most claims of one warning. Void ones are forgotten first, then those that end first.
const CLAIMS_MAX: usize = 16;

/// On whose word a version rests.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Authority {
    /// The admin API.
    Operator,
    /// A client with one of `warnings.roles`.
    Role,
    Signer(Signer),
    Anyone,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Claim {
    pub since: UnixMillis,
    pub by: Authority,
    pub until: UnixMillis,
}

impl Claim {
    /// A withdrawal precedes every other claim.
    pub(super) const fn withdrawal(until: UnixMillis) -> Self {
        Self { since: UnixMillis(0), by: Authority::Operator, until }
    }

    fn is_withdrawal(&self) -> bool {
        *self == Self::withdrawal(self.until)
    }

    /// A signer stays an owner when the operator or a role updates its warning.
    fn excludes(&self, other: Authority, at: UnixMillis, earlier: &[Self]) -> bool {
        at < self.until
            && match other {
                Authority::Operator => false,
                Authority::Role => self.is_withdrawal(),
                Authority::Signer(_) | Authority::Anyone => {
                    self.by != other
                        && !earlier.iter().any(|it| it.by == other && self.since < it.until)
                }
            }
    }
}

/// In ascending order.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Claims(Vec<Claim>);

impl Claims {
    pub(super) fn of(claim: Option<Claim>) -> Self {
        Self(claim.into_iter().collect())
    }

    pub(super) fn merged(&self, mut other: Self) -> Self {
        other.0.extend(&self.0);
        other.0.sort_by_key(|it| (it.since, it.by, std::cmp::Reverse(it.until)));
        other.0.dedup_by_key(|it| (it.since, it.by));
        if other.0.len() > CLAIMS_MAX {
            let valid = other.valid();
            other.0.sort_by_key(|it| std::cmp::Reverse((valid.contains(it), it.until)));
            other.0.truncate(CLAIMS_MAX);
            other.0.sort();
        }
        other
    }

    /// Whether what `authority` has published at a time does not count. A claim also excludes what
    /// others have published before it.
    pub(crate) fn exclude(&self, authority: Authority, at: UnixMillis) -> bool {
        exclude(&self.valid(), authority, at)
    }

    /// The valid claim of an authority that lasts the longest.
    pub(crate) fn held_by(&self, authority: Authority) -> Option<Claim> {
        self.valid().into_iter().filter(|it| it.by == authority).max_by_key(|it| it.until)
    }

    /// When the latest run of an authority's claims began.
    pub(crate) fn first_of(&self, authority: Authority) -> Option<UnixMillis> {
        let mut own = self.0.iter().filter(|it| it.by == authority);
        let first = *own.next()?;
        let run = own.fold(first, |run, it| match it.since < run.until {
            true => Claim { until: run.until.max(it.until), ..run },
            false => *it,
        });
        Some(run.since)
    }

    /// The claim of a new version. It continues one that its authority holds.
    pub(super) fn next(&self, by: Authority, now: UnixMillis, until: UnixMillis) -> Claim {
        let held = self.held_by(by).filter(|it| now < it.until && !it.is_withdrawal());
        Claim { since: held.map_or(now, |it| it.since), by, until }
    }

    fn valid(&self) -> Vec<Claim> {
        let mut valid = Vec::new();
        for claim in &self.0 {
            if !exclude(&valid, claim.by, claim.since) {
                valid.push(*claim);
            }
        }
        valid
    }
}

fn exclude(valid: &[Claim], authority: Authority, at: UnixMillis) -> bool {
    valid.iter().enumerate().any(|(place, it)| it.excludes(authority, at, &valid[..place]))
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: Authority = Authority::Signer([1; 8]);
    const B: Authority = Authority::Signer([0; 8]);

    fn claims(all: impl IntoIterator<Item = (Authority, u64, u64)>) -> Claims {
        all.into_iter().fold(Claims::default(), |all, (by, since, until)| {
            all.merged(Claims(vec![Claim {
                since: UnixMillis(since),
                by,
                until: UnixMillis(until),
            }]))
        })
    }

    fn allowed(claims: &Claims, at: u64) -> Vec<Authority> {
        let all = [Authority::Role, A, B, Authority::Anyone];
        all.into_iter().filter(|it| !claims.exclude(*it, UnixMillis(at))).collect()
    }

    #[test]
    fn security_void_claims_never_hold_and_displace_no_valid_one() {
        let void = (2..40).map(|since| (B, since, 900));
        let all = claims([(A, 1, 50), (A, 60, 70)].into_iter().chain(void));
        assert_eq!((all.0.len(), allowed(&all, 65)), (CLAIMS_MAX, vec![Authority::Role, A]));
        assert_eq!(allowed(&all, 70).len(), 4);
    }

    #[test]
    fn an_update_by_the_operator_keeps_the_signer_and_a_withdrawal_keeps_nobody() {
        let all = claims([(A, 1, 50), (Authority::Operator, 5, 90)]);
        assert_eq!(allowed(&all, 9), [Authority::Role, A]);
        assert_eq!(allowed(&all.merged(claims([(Authority::Operator, 0, 90)])), 9), []);
    }
}
