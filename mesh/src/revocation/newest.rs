//! Keeps the newest lists of each authority, so that an older one undoes no revocation.

use std::sync::Arc;

use x509_parser::oid_registry::{
    OID_X509_EXT_DELTA_CRL_INDICATOR, OID_X509_EXT_ISSUER_DISTRIBUTION_POINT,
};
use x509_parser::revocation_list::CertificateRevocationList;

use super::Lists;
use super::path::serial;
use crate::pki::to_pem_of;
use crate::signing::chain_of;

/// Most lists that are kept. Beyond them, the one that came first is forgotten.
const KEPT_LISTS_MAX: usize = 256;

/// Where a list stands among those of its issuer.
#[derive(Debug)]
pub(super) struct Edition {
    /// The extension that names its partition.
    partition: Option<Box<[u8]>>,
    is_delta: bool,
    this_update: i64,
    number: Option<x509_parser::num_bigint::BigUint>,
}

impl Edition {
    pub(super) fn of(list: &CertificateRevocationList<'_>) -> Self {
        let find = |oid| list.extensions().iter().find(|it| it.oid == oid);
        Self {
            partition: find(OID_X509_EXT_ISSUER_DISTRIBUTION_POINT).map(|it| it.value.into()),
            is_delta: find(OID_X509_EXT_DELTA_CRL_INDICATOR).is_some(),
            this_update: list.last_update().timestamp(),
            number: list.crl_number().cloned(),
        }
    }

    /// If time and number disagree, as after a wrong clock or a restore, neither list follows the other.
    pub(super) fn follows(&self, other: &Self) -> bool {
        let by_number = self.number.as_ref().zip(other.number.as_ref()).map(|(a, b)| a.cmp(b));
        let by_time = self.this_update.cmp(&other.this_update);
        let both = [by_time, by_number.unwrap_or(by_time)];
        self.partition == other.partition
            && (other.is_delta || !self.is_delta)
            && both.iter().all(|it| it.is_ge())
            && both.iter().any(|it| it.is_gt())
    }
}

impl Lists {
    /// Adds those of `others` that no list here supersedes, and drops what they supersede. True if any was new.
    pub fn keep_newest(&mut self, others: &Self) -> bool {
        let mut is_changed = false;
        for new in &others.0 {
            if self.0.iter().any(|it| it.der == new.der || it.supersedes(new)) {
                continue;
            }
            self.0.retain(|old| {
                !(new.supersedes(old) && old.shares_signer(std::slice::from_ref(new)))
            });
            self.0.drain(..(self.0.len() + 1).saturating_sub(KEPT_LISTS_MAX));
            self.0.push(Arc::clone(new));
            is_changed = true;
        }
        is_changed
    }

    /// Whether one of these lists is a later edition of one of `others`.
    #[must_use]
    pub fn supersede(&self, others: &Self) -> bool {
        others.0.iter().any(|old| self.0.iter().any(|it| it.supersedes(old)))
    }

    /// How many revocations, other than holds, would end with those of `later` that supersede one of these.
    #[must_use]
    pub fn undone_by(&self, later: &Self) -> usize {
        let pairs = self.0.iter().flat_map(|old| later.0.iter().map(move |new| (old, new)));
        pairs.filter(|(old, new)| new.supersedes(old)).map(|(old, new)| old.omitted_by(new)).sum()
    }

    /// Whether both have a list in common.
    #[must_use]
    pub fn overlap(&self, others: &Self) -> bool {
        others.0.iter().any(|theirs| self.0.iter().any(|it| it.der == theirs.der))
    }

    /// Whether one names the serial number of any of these concatenated certificates, whoever has signed it.
    #[must_use]
    pub fn name_any_of(&self, certificates: &[u8]) -> bool {
        chain_of(certificates).iter().any(|der| {
            x509_parser::parse_x509_certificate(der)
                .is_ok_and(|(_, it)| self.name(&serial(it.raw_serial())))
        })
    }

    /// All in PEM.
    #[must_use]
    pub fn to_pem(&self) -> String {
        self.0.iter().map(|it| to_pem_of("X509 CRL", &it.der)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn edition(this_update: i64, number: Option<u32>) -> Edition {
        Edition { partition: None, is_delta: false, this_update, number: number.map(Into::into) }
    }

    #[test]
    fn a_list_follows_another_only_if_neither_time_nor_number_says_otherwise() {
        let old = edition(5, Some(5));
        let new = [(5, Some(6)), (6, None), (5, Some(5)), (5, None), (6, Some(1)), (4, Some(9))];
        let follows = new.map(|(time, number)| edition(time, number).follows(&old));
        assert_eq!(follows, [true, true, false, false, false, false]);
        assert!(!Edition { is_delta: true, ..edition(6, Some(6)) }.follows(&old));
        assert!(!Edition { partition: Some([1].into()), ..edition(6, Some(6)) }.follows(&old));
    }
}
