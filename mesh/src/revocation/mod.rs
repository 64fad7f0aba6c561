//! The one revocation check of client listeners and mesh links.
//!
//! rustls verifies a chain without revocation lists. [`Revocation::path`] then reduces the chain to
//! the issuers and serial numbers that a list can name, and [`Revocation::check`] compares those
//! with the current lists. A [`Path`] is small and its check is a few look-ups, so an open
//! connection keeps it and is checked again whenever a list changes.
//!
//! - A list may be of any version and of any level of the chain. A level without one is accepted.
//! - Several lists of one issuer add up. Partitioned and delta lists therefore work, but only a
//!   later complete list lifts a hold. Indirect lists are not supported.
//! - The check of clients also keeps the newest lists that it has seen. Those only revoke.
//! - A list that names an issuer but does not bear its signature refuses all of its certificates.
//! - A replicated list is signed as a setting. Its random serial numbers count under any authority,
//!   so that a CA can revoke what its predecessor issued.

mod lists;
mod newest;
mod path;
mod replaced;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};

use parking_lot::{Mutex, RwLock};
use rustls::CertificateError;
use rustls::pki_types::CertificateDer;

pub use self::lists::Lists;
pub use self::path::{Issued, Path};
pub(crate) use self::replaced::Holder;

/// Most certificates that are remembered as revoked by OCSP.
const NOTED_MAX: usize = 100_000;

/// A shorter serial number may be a counter, which other authorities use too.
const RANDOM_SERIAL_BYTES_MIN: usize = 8;

/// The authorities of one trust domain, and what they have revoked.
#[derive(Debug)]
pub struct Revocation {
    authorities: Vec<CertificateDer<'static>>,
    /// Handshakes and shards read it. A write replaces a pointer or adds one entry.
    state: RwLock<State>,
    /// The chains of relayed peers, for as long as their links last.
    relayed: Mutex<Vec<Weak<Vec<CertificateDer<'static>>>>>,
}

#[derive(Debug, Clone, Default)]
struct State {
    from_file: Arc<Lists>,
    downloaded: Arc<Lists>,
    replicated: Arc<Lists>,
    /// `None` unless lists are kept.
    kept: Option<Arc<Lists>>,
    noted: BTreeSet<Issued>,
    successors: replaced::Successors,
    refuses_stale: bool,
    requires_list: bool,
}

impl State {
    fn lists(&self) -> [&Lists; 3] {
        [&self.from_file, &self.downloaded, &self.replicated]
    }

    fn keep(&mut self, lists: &Lists) -> bool {
        let Some(kept) = &mut self.kept else { return false };
        let mut newest = Lists::clone(kept);
        newest.keep_newest(lists).then(|| *kept = Arc::new(newest)).is_some()
    }

    fn revokes(&self, certificate: &Issued) -> bool {
        let kept = self.kept.as_ref().unwrap_or(&self.from_file);
        Lists::revoke([&self.from_file, &self.downloaded, &self.replicated, kept], certificate)
    }
}

/// Why a verified chain is refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{}", self.as_str())]
pub enum Refusal {
    /// A certificate of the chain is revoked.
    Revoked,
    /// A certificate of the chain has expired.
    Expired,
    /// An issuer's newest list is past its `nextUpdate`, and such lists are refused.
    Stale,
    /// An issuer of the chain has signed no list, although one names it or one is required.
    Unsigned,
    /// The chain cannot be parsed, or is too long.
    Unreadable,
}

impl Refusal {
    /// The cause in words.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Revoked => "the certificate is revoked",
            Self::Expired => "the certificate has expired",
            Self::Stale => "the revocation list of the certificate's issuer is out of date",
            Self::Unsigned => "no revocation list is signed by the certificate's issuer",
            Self::Unreadable => "the certificate chain is unreadable or too long",
        }
    }
}

impl From<Refusal> for rustls::Error {
    fn from(refusal: Refusal) -> Self {
        Self::InvalidCertificate(match refusal {
            Refusal::Revoked => CertificateError::Revoked,
            Refusal::Expired => CertificateError::Expired,
            Refusal::Stale | Refusal::Unsigned => CertificateError::UnknownRevocationStatus,
            Refusal::Unreadable => CertificateError::BadEncoding,
        })
    }
}

impl Revocation {
    /// The check for these authorities, with the lists of a configured file.
    #[must_use]
    pub fn new(authorities: Vec<CertificateDer<'static>>, from_file: Lists) -> Self {
        let state = State { from_file: Arc::new(from_file), ..State::default() };
        Self { authorities, state: RwLock::new(state), relayed: Mutex::default() }
    }

    /// The trusted authorities.
    #[must_use]
    pub fn authorities(&self) -> &[CertificateDer<'static>] {
        &self.authorities
    }

    /// Replaces the lists of the configured file.
    pub fn set_file(&self, lists: Lists) {
        let mut state = self.state.write();
        state.keep(&lists);
        state.from_file = Arc::new(lists);
    }

    /// Keeps these lists, and from now on those of the file, until later ones replace them. True if any is new.
    pub fn keep(&self, lists: &Lists) -> bool {
        let mut state = self.state.write();
        let from_file = Arc::clone(&state.from_file);
        state.kept.get_or_insert_default();
        state.keep(lists) | state.keep(&from_file)
    }

    /// The lists that it keeps. They are another allocation after each change.
    pub fn kept(&self) -> Option<Arc<Lists>> {
        self.state.read().kept.clone()
    }

    /// Replaces the lists that were downloaded.
    pub fn set_downloaded(&self, lists: Arc<Lists>) {
        self.state.write().downloaded = lists;
    }

    /// Replaces the lists that came through the mesh.
    pub fn set_replicated(&self, lists: Lists) {
        self.state.write().replicated = Arc::new(lists);
    }

    /// Sets whether an issuer's certificates are refused while its lists are out of date.
    pub fn set_refuses_stale(&self, refuses: bool) {
        self.state.write().refuses_stale = refuses;
    }

    /// Sets whether a peer is refused while the issuer of its own certificate has no list.
    pub fn set_requires_list(&self, requires: bool) {
        self.state.write().requires_list = requires;
    }

    /// Remembers that an OCSP responder called a certificate revoked. True if that is new.
    pub fn note_revoked(&self, certificate: &Issued) -> bool {
        let noted = &mut self.state.write().noted;
        noted.len() < NOTED_MAX && noted.insert(certificate.clone())
    }

    /// Forgets that a responder called a certificate revoked, because its hold was lifted.
    pub fn note_good(&self, certificate: &Issued) {
        self.state.write().noted.remove(certificate);
    }

    /// Whether any list comes from a file.
    pub(crate) fn has_file(&self) -> bool {
        !self.state.read().from_file.is_empty()
    }

    pub(crate) fn note_relayed(&self, chain: &Arc<Vec<CertificateDer<'static>>>) {
        let mut all = self.relayed.lock();
        all.retain(|chain| chain.strong_count() > 0);
        all.push(Arc::downgrade(chain));
    }

    /// The chains of relayed peers.
    pub(crate) fn relayed(&self) -> Vec<Vec<CertificateDer<'static>>> {
        self.relayed.lock().iter().filter_map(|chain| Some(chain.upgrade()?.to_vec())).collect()
    }

    /// Takes over all that `previous` has learnt from other places than the file.
    pub fn inherit(&self, previous: &Self) {
        let previous = previous.state.read().clone();
        let state = &mut *self.state.write();
        let from_file = Arc::clone(&state.from_file);
        *state = State { from_file: Arc::clone(&from_file), ..previous };
        state.keep(&from_file);
    }

    /// The number of issuers whose lists are all out of date at `now`, in seconds since 1970.
    #[must_use]
    pub fn stale_issuers(&self, now: i64) -> usize {
        let state = self.state.read();
        Lists::stale_issuers(state.lists(), now)
    }

    /// Reduces a verified chain, leaf first, to its path.
    ///
    /// # Errors
    /// The chain is unreadable.
    pub fn path(&self, chain: &[CertificateDer<'_>]) -> Result<Path, Refusal> {
        Path::of(chain, &self.authorities).ok_or(Refusal::Unreadable)
    }

    /// Checks a path against the lists at `now`, in seconds since 1970.
    ///
    /// # Errors
    /// Any refusal but [`Refusal::Expired`], which callers handle with [`Path::not_after`].
    pub fn check(&self, path: &Path, now: i64) -> Result<(), Refusal> {
        let state = self.state.read();
        let has_list = |it| state.lists().iter().any(|lists| lists.has_list_for(it));
        if state.requires_list && !path.certificates().first().is_some_and(has_list) {
            return Err(Refusal::Unsigned);
        }
        for certificate in path.certificates() {
            if state.revokes(certificate) {
                return Err(Refusal::Revoked);
            }
            let is_fresh = Lists::check(state.lists(), certificate, now)?;
            let serial = &certificate.serial;
            let is_named = serial.len() >= RANDOM_SERIAL_BYTES_MIN && state.replicated.name(serial);
            if is_named || state.noted.contains(certificate) {
                return Err(Refusal::Revoked);
            }
            if !is_fresh && state.refuses_stale {
                return Err(Refusal::Stale);
            }
        }
        Ok(())
    }

    /// Whether the certificate with a serial number is revoked, where only a test of its issuer's name is left.
    pub fn revokes_serial(&self, serial: &[u8], is_issuer: impl Fn(&[u8]) -> bool) -> bool {
        let state = self.state.read();
        let lists = state.lists().into_iter().chain(state.kept.as_deref());
        let is_it = |certificate: &Issued| is_issuer(&certificate.issuer_name);
        let mut named = lists.flat_map(|lists| lists.named(serial)).filter(is_it);
        named.any(|certificate| state.revokes(&certificate))
            || state.noted.iter().any(|noted| *noted.serial == *serial && is_it(noted))
    }

    /// Checks a verified chain during a handshake.
    ///
    /// # Errors
    /// As [`check`](Self::check).
    pub fn check_chain(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: i64,
    ) -> Result<(), Refusal> {
        let state = self.state.read();
        let has_none = state.lists().into_iter().chain(state.kept.as_deref()).all(Lists::is_empty);
        if has_none && state.noted.is_empty() && !state.requires_list {
            return Ok(());
        }
        drop(state);
        let chain = std::iter::once(leaf).chain(intermediates);
        let chain: Vec<_> = chain.map(|cert| CertificateDer::from(&cert[..])).collect();
        self.check(&self.path(&chain)?, now)
    }
}
