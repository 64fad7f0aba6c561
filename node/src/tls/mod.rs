//! TLS for client listeners: certificates from files, and optional client certificates.

mod asking;
pub(crate) mod clients;
pub(crate) mod live;
pub(crate) mod names;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::pki_types::CertificateDer;
use verge_config::sections::{CertificateSection, TlsSection};
use verge_mesh::pem::{KeyPair, KeyPairFiles, Passphrase, PemError, Setting, SettingError};
use verge_mesh::provider;

/// Why the listeners' TLS cannot be set up: one line for the operator.
#[derive(Debug, thiserror::Error)]
pub(crate) enum TlsError {
    /// A key that is needed is not set.
    #[error("{key} is not set: a tls:// or quic:// listener needs it")]
    NotSet { key: &'static str },
    /// A file cannot be used.
    #[error("{key}: {source}")]
    Pem {
        /// The key that names it.
        key: &'static str,
        /// What is wrong with it.
        source: PemError,
    },
    /// The authorities or revocations of clients cannot be used.
    #[error("tls.client_ca = {}: {detail}", ca.display())]
    Clients {
        /// The file.
        ca: PathBuf,
        /// What rustls said.
        detail: String,
    },
    /// The cryptography lacks what TLS needs.
    #[error("TLS cannot be set up: {0}")]
    Crypto(rustls::Error),
}

impl From<SettingError> for TlsError {
    fn from(error: SettingError) -> Self {
        Self::Pem { key: error.setting, source: error.source }
    }
}

/// The chain and key for clients that ask for no configured name.
fn default_key_pair(section: &TlsSection) -> Result<KeyPair, TlsError> {
    let files = KeyPairFiles {
        cert: needed(section.cert.as_deref(), "tls.cert")?,
        key: needed(section.key.as_deref(), "tls.key")?,
        passphrase: default_passphrase(section),
    };
    Ok(KeyPair::load(&files)?)
}

/// The chain and key of an entry. Without a passphrase file of its own it uses the section's.
fn named_key_pair(entry: &CertificateSection, section: &TlsSection) -> Result<KeyPair, TlsError> {
    let path = entry.key_passphrase_file.as_deref();
    let passphrase = if path.is_none() && section.key_passphrase_file.is_some() {
        default_passphrase(section)
    } else {
        Passphrase { name: "tls.certificates.key_passphrase_file", path }
    };
    let files = KeyPairFiles {
        cert: Setting { name: "tls.certificates.cert", path: &entry.cert },
        key: Setting { name: "tls.certificates.key", path: &entry.key },
        passphrase,
    };
    Ok(KeyPair::load(&files)?)
}

fn default_passphrase(section: &TlsSection) -> Passphrase<'_> {
    Passphrase { name: "tls.key_passphrase_file", path: section.key_passphrase_file.as_deref() }
}

fn needed<'a>(path: Option<&'a Path>, key: &'static str) -> Result<Setting<'a>, TlsError> {
    path.map(|path| Setting { name: key, path }).ok_or(TlsError::NotSet { key })
}

/// The subject's common name, if there is exactly one.
pub(crate) fn common_name(cert: &CertificateDer<'_>) -> Option<Arc<str>> {
    let (_, cert) = x509_parser::parse_x509_certificate(cert).ok()?;
    let mut names = cert.subject().iter_common_name();
    let (Some(name), None) = (names.next(), names.next()) else { return None };
    name.as_str().ok().map(Arc::from)
}
