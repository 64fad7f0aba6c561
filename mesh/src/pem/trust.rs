//! The certificate authorities that peers are verified against, and their revocation lists.

use std::sync::Arc;

use rustls::RootCertStore;
use rustls::server::WebPkiClientVerifier;
use rustls_pki_types::{CertificateDer, CertificateRevocationListDer};

use super::expiry::Expiry;
use super::{PemError, Setting, SettingError, read_certs, read_crls};
use crate::tls;

/// Authorities and revocation lists that rustls accepts.
#[derive(Debug)]
pub struct Trust {
    /// The authorities: at least one.
    pub roots: Arc<RootCertStore>,
    /// The revocation lists, if a file of them is configured.
    pub crls: Vec<CertificateRevocationListDer<'static>>,
    /// The validity of the authorities' certificates.
    pub expiries: Vec<Expiry>,
    pub(crate) certs: Vec<CertificateDer<'static>>,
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
        let crls = crl.map(|crl| checked_crls(crl, &roots)).transpose()?.unwrap_or_default();
        Ok(Self { roots, crls, expiries: Expiry::of(ca, &certs), certs })
    }
}

fn checked_crls(
    file: Setting<'_>,
    roots: &Arc<RootCertStore>,
) -> Result<Vec<CertificateRevocationListDer<'static>>, SettingError> {
    let crls = read_crls(file.path).map_err(|error| file.error(error))?;
    // rustls parses revocation lists only when it builds a verifier.
    let built = WebPkiClientVerifier::builder_with_provider(Arc::clone(roots), tls::provider())
        .with_crls(crls.iter().cloned())
        .build();
    let Err(error) = built else { return Ok(crls) };
    let has_version_1 = crls
        .iter()
        .any(|crl| x509_parser::parse_x509_crl(crl).is_ok_and(|(_, crl)| crl.version().is_none()));
    Err(file.unusable(if has_version_1 {
        "version 1 revocation lists are not supported; set `crlnumber` in the authority's \
         openssl.cnf and run `openssl ca -gencrl` again"
            .to_owned()
    } else {
        format!("the revocation list cannot be used: {error}")
    }))
}
