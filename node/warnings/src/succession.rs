//! Which account may continue a signer's warning under other certificates.
//!
//! It is the one that has first published under the signer's certificate. Anybody can repeat a signed
//! message, so that account may only have relayed it. This shows when the station goes on signing
//! with the certificate that it is said to have left.

use verge_model::UnixMillis;

use super::record::{Account, Record, Subject, Version};

/// The account that a version is stored under, if its signer holds a claim.
///
/// A version that disproves a change of certificate is ranked so that it is stored.
pub(crate) fn holder(
    record: &Record,
    version: &mut Version,
    signed_at: Option<u64>,
    now: UnixMillis,
) -> Option<Account> {
    let signed_at = signed_at.filter(|_| record.key.subject == Subject::Warning)?;
    record.claims.held_by(version.authority).filter(|it| now < it.until)?;
    let held = record.versions().find(|it| it.authority == version.authority && it.is_signed())?;
    let successors = record
        .versions()
        .filter(|it| it.authority != held.authority && held.precedes(it.authority, it.account));
    let changed_at = successors.map(|it| it.rank.renewed).min();
    if held.account == version.account || changed_at.is_none_or(|at| signed_at <= at) {
        return Some(held.account);
    }
    version.rank.renewed = signed_at;
    Some(Account::RELAY)
}
