//! The certificate authorities that peers are verified against, and their revocation lists.

use std::sync::Arc;

use rustls::RootCertStore;
use rustls_pki_types::{CertificateDer, CertificateRevocationListDer};

use super::expiry::Expiry;
use super::{PemError, Setting, SettingError, read_certs, read_crls};
use crate::revocation::{Lists, Revocation};

/// Authorities and revocation lists that were checked.
#[derive(Debug)]
pub struct Trust {
    /// The authorities: at least one.
    pub roots: Arc<RootCertStore>,
    /// The revocation lists, if a file of them is configured.
    pub crls: Vec<CertificateRevocationListDer<'static>>,
    /// The validity of the authorities' certificates.
    pub expiries: Vec<Expiry>,
    pub(crate) certs: Vec<CertificateDer<'static>>,
    lists: Lists,
}

impl Trust {
    /// Reads and checks the files.
    ///
    /// # Errors
    /// One of them cannot be used.
    pub fn load(ca: Setting<'_>, crl: Option<Setting<'_>>) -> Result<Self, SettingError> {
        let certs = read_certs(ca.path).map_err(|error| ca.error(error))?;
        let mut roots = RootCertStore::empty();
        for (at, cert) in certs.iter().enumerate() {
            roots.add(cert.clone()).map_err(|_| {
                let detail = format!("certificate {} is not valid X.509", at + 1);
                ca.error(PemError::Malformed { path: ca.path.to_owned(), detail })
            })?;
        }
        let roots = Arc::new(roots);
        let (crls, lists) =
            crl.map(|crl| checked_crls(crl, &certs)).transpose()?.unwrap_or_default();
        Ok(Self { roots, crls, expiries: Expiry::of(ca, &certs), certs, lists })
    }

    /// The revocation check for these authorities and lists.
    #[must_use]
    pub fn revocation(&self) -> Revocation {
        Revocation::new(self.certs.clone(), self.lists.clone())
    }
}

/// Reads the revocation lists of a file, and checks them against the authorities.
///
/// # Errors
/// The file or one of its lists cannot be used.
pub fn read_lists(
    file: Setting<'_>,
    authorities: &[CertificateDer<'_>],
) -> Result<Lists, SettingError> {
    checked_crls(file, authorities).map(|(_, lists)| lists)
}

fn checked_crls(
    file: Setting<'_>,
    authorities: &[CertificateDer<'_>],
) -> Result<(Vec<CertificateRevocationListDer<'static>>, Lists), SettingError> {
    let crls = read_crls(file.path).map_err(|error| file.error(error))?;
    let lists = Lists::parse(&crls, authorities).map_err(|cause| file.unusable(cause))?;
    Ok((crls, lists))
}
