//! A certificate chain with its private key, ordered as TLS sends it.

use std::collections::BTreeSet;
use std::sync::Arc;

use rustls::sign::CertifiedKey;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use x509_parser::certificate::X509Certificate;

use super::expiry::Expiry;
use super::{Passphrase, PemError, PrivateKey, Setting, SettingError, printable, read_certs};
use crate::clock;

/// Most distinct certificates of a chain. Peers refuse a handshake message long before that.
const CHAIN_CERTS_MAX: usize = 64;

/// The files of a [`KeyPair`]. Chain and key may be in the same file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KeyPairFiles<'a> {
    /// The certificate and its issuers, in any order.
    pub cert: Setting<'a>,
    /// The private key.
    pub key: Setting<'a>,
    /// The key's passphrase.
    pub passphrase: Passphrase<'a>,
}

/// A chain that begins with the certificate of its key, and has no duplicates.
#[derive(Debug)]
pub struct KeyPair {
    /// Chain and key as rustls presents them.
    pub certified: Arc<CertifiedKey>,
    /// The validity of the chain's certificates.
    pub expiries: Vec<Expiry>,
    pub(crate) key: PrivateKeyDer<'static>,
}

impl KeyPair {
    /// Reads and checks the files. The certificate may be of any X.509 version, and expired.
    ///
    /// # Errors
    /// A file cannot be used, or the key is not the certificate's.
    pub fn load(files: &KeyPairFiles<'_>) -> Result<Self, SettingError> {
        let mut certs = read_certs(files.cert.path).map_err(|error| files.cert.error(error))?;
        let mut seen = BTreeSet::new();
        certs.retain(|cert| seen.insert(cert.to_vec()));
        if certs.len() > CHAIN_CERTS_MAX {
            return Err(files.cert.unusable(format!(
                "holds {} certificates, and a chain has at most {CHAIN_CERTS_MAX}",
                certs.len()
            )));
        }
        let key = PrivateKey::load(files.key, files.passphrase)?;
        let chain: Vec<_> =
            chain_order(&certs, &key, files)?.into_iter().map(|at| certs[at].clone()).collect();
        let expiries = Expiry::of(files.cert, &chain);
        let certified = Arc::new(CertifiedKey::new(chain, key.signer));
        Ok(Self { certified, expiries, key: key.der })
    }
}

/// A chain with the issuers that it lacks and `authorities` has, without a root.
#[must_use]
pub fn completed(pair: &CertifiedKey, authorities: &[CertificateDer<'static>]) -> CertifiedKey {
    let parse = |der| x509_parser::parse_x509_certificate(der).ok().map(|(_, cert)| cert);
    let mut chain: Vec<&CertificateDer<'static>> = pair.cert.iter().collect();
    let mut next = 0;
    while let Some(child) = chain.get(next).filter(|_| chain.len() < CHAIN_CERTS_MAX) {
        let child = parse(*child);
        let issuer = authorities.iter().find(|der| {
            parse(*der).zip(child.as_ref()).is_some_and(|(cert, child)| {
                !issued(&cert, &cert) && issued(&cert, child) && !chain.contains(der)
            })
        });
        chain.extend(issuer);
        next += 1;
    }
    CertifiedKey::new(chain.into_iter().cloned().collect(), Arc::clone(&pair.key))
}

/// The indices of the certificates to send: the key's own, then its issuers, then any others.
fn chain_order(
    certs: &[CertificateDer<'static>],
    key: &PrivateKey,
    files: &KeyPairFiles<'_>,
) -> Result<Vec<usize>, SettingError> {
    let mut parsed = Vec::new();
    for (at, cert) in certs.iter().enumerate() {
        let (_, cert) = x509_parser::parse_x509_certificate(cert).map_err(|_| {
            let detail = format!("certificate {} is not valid X.509", at + 1);
            files.cert.error(PemError::Malformed { path: files.cert.path.to_owned(), detail })
        })?;
        parsed.push(cert);
    }
    let (own, mut others): (Vec<usize>, Vec<usize>) =
        (0..certs.len()).partition(|at| key.is_key_of(&certs[*at]));
    let mismatch = |cause: String| {
        files.key.unusable(format!(
            "this private key is not the certificate's: it {cause} in {} = {}",
            files.cert.name,
            files.cert.path.display()
        ))
    };

    // A renewed certificate may have been appended to the expired one of the same key.
    let now = clock::now().unix_timestamp();
    let valid = own.iter().find(|at| {
        let validity = parsed[**at].validity();
        (validity.not_before.timestamp()..=validity.not_after.timestamp()).contains(&now)
    });
    let Some(&leaf) = valid.or(own.first()) else {
        let meant = parsed.iter().find(|cert| !cert.is_ca()).unwrap_or(&parsed[0]);
        return Err(mismatch(format!("does not match '{}'", subject(meant))));
    };
    let is_child = |cert: &X509Certificate<'_>| {
        let is_root = cert.is_ca() && issued(cert, cert);
        !is_root && issued(&parsed[leaf], cert)
    };
    if parsed[leaf].is_ca() && others.iter().any(|at| is_child(&parsed[*at])) {
        return Err(mismatch(format!("belongs to the authority '{}'", subject(&parsed[leaf]))));
    }

    let mut order = vec![leaf];
    let mut next = 0;
    while let Some(&child) = order.get(next) {
        // A cross-signed authority has several certificates.
        order.extend(others.extract_if(.., |at| issued(&parsed[*at], &parsed[child])));
        next += 1;
    }
    // A peer may match names that differ in their encoding, so the rest is still sent.
    order.extend(others);
    Ok(order)
}

/// Whether `cert` names `issuer` as its issuer.
fn issued(issuer: &X509Certificate<'_>, cert: &X509Certificate<'_>) -> bool {
    issuer.subject().as_raw() == cert.issuer().as_raw()
}

fn subject(cert: &X509Certificate<'_>) -> String {
    printable(&cert.subject().to_string())
}
