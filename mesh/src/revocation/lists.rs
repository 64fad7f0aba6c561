//! Parsed certificate revocation lists (RFC 5280, section 5).

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

use parking_lot::Mutex;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer};
use x509_parser::prelude::{FromDer, ReasonCode, SubjectPublicKeyInfo};

use super::Refusal;
use super::newest::Edition;
use super::path::{Issued, authority_key_id, serial};

/// Most issuer keys for which a list remembers whether they signed it.
const SIGNERS_MAX: usize = 64;

/// Revocation lists.
#[derive(Debug, Clone, Default)]
pub struct Lists(pub(super) Vec<Arc<List>>);

#[derive(Debug)]
pub(super) struct List {
    pub(super) der: CertificateRevocationListDer<'static>,
    edition: Edition,
    issuer_name: Box<[u8]>,
    issuer_key_id: Option<Box<[u8]>>,
    this_update: i64,
    next_update: i64,
    revoked: HashSet<Box<[u8]>>,
    /// Those of `revoked` that are only on hold.
    held: HashSet<Box<[u8]>>,
    /// An intermediate's key is known only from a peer's chain, so signatures are checked on use.
    signers: Mutex<BTreeMap<Box<[u8]>, bool>>,
}

impl Lists {
    /// Parses lists, and checks the signatures of those whose issuer is among `authorities`.
    ///
    /// # Errors
    /// The position of the list that cannot be used, and why.
    pub fn parse(
        ders: &[CertificateRevocationListDer<'static>],
        authorities: &[CertificateDer<'_>],
    ) -> Result<Self, String> {
        let parsed =
            authorities.iter().filter_map(|der| x509_parser::parse_x509_certificate(der).ok());
        let authorities: Vec<_> = parsed.map(|(_, cert)| cert).collect();
        let lists = (1..).zip(ders).map(|(number, der)| {
            let list =
                List::parse(der).ok_or(format!("revocation list {number} is not valid X.509"))?;
            let named = authorities.iter().filter(|it| it.subject().as_raw() == &*list.issuer_name);
            let signed: Vec<bool> =
                named.map(|it| list.is_signed_by(it.public_key().raw)).collect();
            if !signed.is_empty() && !signed.contains(&true) {
                return Err(format!(
                    "revocation list {number} is not signed by the authority it names"
                ));
            }
            Ok(Arc::new(list))
        });
        lists.collect::<Result<_, _>>().map(Self)
    }

    /// Whether there is no list.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// When the oldest list was issued, in seconds since 1970.
    #[must_use]
    pub fn issued_at(&self) -> Option<i64> {
        self.0.iter().map(|list| list.this_update).min()
    }

    /// Whether these lists bear the signatures that `previous` is known to bear. Lists travel over
    /// plain HTTP, where anyone on the path could replace a good one.
    #[must_use]
    pub fn may_replace(&self, previous: &Self) -> bool {
        previous.0.iter().all(|old| old.shares_signer(&self.0))
    }

    /// Adds the lists of `other`.
    pub fn extend(&mut self, other: &Self) {
        self.0.extend(other.0.iter().cloned());
    }

    /// Whether a list that is not out of date at `now` names a serial number that `newer` lacks.
    #[must_use]
    pub fn add_to(&self, newer: &Self, now: i64) -> bool {
        let fresh = self.0.iter().filter(|list| now <= list.next_update);
        fresh.flat_map(|list| &list.revoked).any(|serial| !newer.name(serial))
    }

    /// Whether any list has this serial number, whoever has signed it.
    pub(super) fn name(&self, serial: &[u8]) -> bool {
        self.0.iter().any(|list| list.revoked.contains(serial))
    }

    /// The certificates with a serial number that these lists name, as each known signer of the list has issued them.
    pub(super) fn named(&self, serial: &[u8]) -> Vec<Issued> {
        let mut named = Vec::new();
        for list in self.0.iter().filter(|list| list.revoked.contains(serial)) {
            named.extend(list.signers.lock().keys().map(|key| Issued {
                serial: serial.into(),
                issuer_name: list.issuer_name.clone(),
                issuer_key: key.clone(),
                issuer_key_id: list.issuer_key_id.clone(),
            }));
        }
        named
    }

    pub(super) fn has_list_for(&self, certificate: &Issued) -> bool {
        self.0.iter().any(|list| list.is_for(certificate))
    }

    /// Whether a list of its issuer names a certificate. A hold ends with the next list that lacks it.
    pub(super) fn revoke(all: [&Self; 4], certificate: &Issued) -> bool {
        let all = all.iter().flat_map(|lists| &lists.0);
        let is_signed =
            |it: &List| it.is_for(certificate) && it.is_signed_by(&certificate.issuer_key);
        let is_lifted = |list: &List| {
            list.held.contains(&certificate.serial)
                && all.clone().any(|it| it.supersedes(list) && is_signed(it))
        };
        all.clone()
            .any(|it| it.revoked.contains(&certificate.serial) && is_signed(it) && !is_lifted(it))
    }

    /// Checks the lists of a certificate's issuer. False if it has some and all are out of date.
    pub(super) fn check(all: [&Self; 3], certificate: &Issued, now: i64) -> Result<bool, Refusal> {
        let (mut has_any, mut has_signed, mut has_fresh) = (false, false, false);
        for list in all.iter().flat_map(|lists| &lists.0).filter(|list| list.is_for(certificate)) {
            has_any = true;
            if list.is_signed_by(&certificate.issuer_key) {
                (has_signed, has_fresh) = (true, has_fresh || now <= list.next_update);
            }
        }
        if has_any && !has_signed { Err(Refusal::Unsigned) } else { Ok(!has_any || has_fresh) }
    }

    pub(super) fn stale_issuers(all: [&Self; 3], now: i64) -> usize {
        let mut fresh = BTreeMap::new();
        for list in all.iter().flat_map(|lists| &lists.0) {
            *fresh.entry(&list.issuer_name).or_insert(false) |= now <= list.next_update;
        }
        fresh.values().filter(|is_fresh| !**is_fresh).count()
    }
}

impl List {
    fn parse(der: &CertificateRevocationListDer<'static>) -> Option<Self> {
        let (_, list) = x509_parser::parse_x509_crl(der).ok()?;
        let revoked = list.iter_revoked_certificates().filter(|entry| {
            entry.reason_code().is_none_or(|(_, reason)| reason != ReasonCode::RemoveFromCRL)
        });
        let held = list.iter_revoked_certificates().filter(|entry| {
            entry.reason_code().is_some_and(|(_, reason)| reason == ReasonCode::CertificateHold)
        });
        Some(Self {
            der: der.clone(),
            edition: Edition::of(&list),
            held: held.map(|entry| serial(entry.raw_serial())).collect(),
            issuer_name: list.issuer().as_raw().into(),
            issuer_key_id: authority_key_id(list.extensions()),
            this_update: list.last_update().timestamp(),
            next_update: list.next_update().map_or(i64::MAX, |time| time.timestamp()),
            revoked: revoked.map(|entry| serial(entry.raw_serial())).collect(),
            signers: Mutex::default(),
        })
    }

    /// How many certificates it revokes for good that `later` does not name.
    pub(super) fn omitted_by(&self, later: &Self) -> usize {
        self.revoked.difference(&later.revoked).filter(|it| !self.held.contains(*it)).count()
    }

    /// Whether it is a later edition of `other`.
    pub(super) fn supersedes(&self, other: &Self) -> bool {
        (&self.issuer_name, &self.issuer_key_id) == (&other.issuer_name, &other.issuer_key_id)
            && self.edition.follows(&other.edition)
    }

    /// Whether one of `others` bears a signature that this list is known to bear, if any is known.
    pub(super) fn shares_signer(&self, others: &[Arc<Self>]) -> bool {
        let signers = self.signers.lock().clone();
        let mut keys = signers.iter().filter(|(_, has_signed)| **has_signed).peekable();
        keys.peek().is_none() || keys.any(|(key, _)| others.iter().any(|it| it.is_signed_by(key)))
    }

    fn is_for(&self, certificate: &Issued) -> bool {
        let ids = self.issuer_key_id.as_ref().zip(certificate.issuer_key_id.as_ref());
        self.issuer_name == certificate.issuer_name
            && (ids.is_none_or(|(ours, theirs)| ours == theirs)
                || self.is_signed_by(&certificate.issuer_key))
    }

    fn is_signed_by(&self, key: &[u8]) -> bool {
        let mut signers = self.signers.lock();
        if let Some(known) = signers.get(key) {
            return *known;
        }
        let parts = x509_parser::parse_x509_crl(&self.der).ok();
        let parts = parts.zip(SubjectPublicKeyInfo::from_der(key).ok());
        let is_signed =
            parts.is_some_and(|((_, list), (_, key))| list.verify_signature(&key).is_ok());
        if is_signed || signers.len() < SIGNERS_MAX {
            signers.insert(key.into(), is_signed);
        }
        is_signed
    }
}
