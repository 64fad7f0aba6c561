//! Reads certificates, private keys and revocation lists for listeners, mesh links and clients.
//!
//! A file is PEM, in any encoding and layout that an editor produces, or DER. Its content decides
//! what it is: neither the file name nor a PEM label is relied on. Every error is one line that
//! names the file and the cause.
//!
//! | item | reads |
//! |---|---|
//! | [`KeyPair`] | a certificate chain in any order, and its key |
//! | [`Trust`] | certificate authorities and their revocation lists |
//! | [`read_certs`], [`read_key`], [`read_crls`] | one file, unchecked |

mod asn1;
mod decrypt;
pub mod expiry;
mod key;
mod key_pair;
mod sections;
mod trust;
pub mod version1;

use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use rustls_pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer};

use self::asn1::Kind;
pub(crate) use self::key::PrivateKey;
pub use self::key_pair::{KeyPair, KeyPairFiles, completed};
use self::sections::Section;
pub use self::trust::{Trust, read_lists};

/// Largest file that is read: far more than any real chain or revocation list.
pub const PEM_FILE_BYTES_MAX: u64 = 16 << 20;

/// Longest text from a file, such as a subject or a label, that a message repeats.
const QUOTED_CHARS_MAX: usize = 200;

/// Why a file cannot be used. The caller's operation did not start.
#[derive(Debug, thiserror::Error)]
pub enum PemError {
    /// The file cannot be read.
    #[error("{}: cannot be read: {source}", path.display())]
    Read {
        /// The file.
        path: PathBuf,
        /// What the system said.
        source: io::Error,
    },
    /// The file is larger than [`PEM_FILE_BYTES_MAX`].
    #[error("{}: larger than the limit of {PEM_FILE_BYTES_MAX} bytes for certificate and key files", path.display())]
    TooLarge {
        /// The file.
        path: PathBuf,
    },
    /// The PEM section or DER object that is wanted is damaged.
    #[error("{}: is damaged: {detail}", path.display())]
    Malformed {
        /// The file.
        path: PathBuf,
        /// Where and how.
        detail: String,
    },
    /// The file contains nothing that is recognised.
    #[error("{}: holds no {wanted}: it is neither PEM nor DER", path.display())]
    Missing {
        /// The file.
        path: PathBuf,
        /// The PEM section that is missing.
        wanted: &'static str,
    },
    /// The content is recognised, but is the wrong kind, unsupported, or cannot be decrypted.
    #[error("{}: {detail}", path.display())]
    Unusable {
        /// The file.
        path: PathBuf,
        /// The cause, and the remedy if there is one.
        detail: String,
    },
}

impl PemError {
    /// Whether the file does not exist, which another command can mend.
    #[must_use]
    pub(crate) fn is_not_found(&self) -> bool {
        matches!(self, Self::Read { source, .. } if source.kind() == io::ErrorKind::NotFound)
    }
}

/// A file, and the configuration key or flag that names it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Setting<'a> {
    /// The key or flag, such as `tls.cert`.
    pub name: &'static str,
    /// The file.
    pub path: &'a Path,
}

impl Setting<'_> {
    fn error(self, source: PemError) -> SettingError {
        SettingError { setting: self.name, source }
    }

    fn unusable(self, detail: String) -> SettingError {
        self.error(PemError::Unusable { path: self.path.to_owned(), detail })
    }
}

/// Where the passphrase of an encrypted key is. The file is read only if the key is encrypted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Passphrase<'a> {
    /// The key or flag, such as `tls.key_passphrase_file`.
    pub name: &'static str,
    /// A file whose first line is the passphrase, if one is configured.
    pub path: Option<&'a Path>,
}

/// Why the file of a setting cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("{setting}: {source}")]
pub struct SettingError {
    /// The key or flag that names the file.
    pub setting: &'static str,
    /// The file and the cause.
    pub source: PemError,
}

/// All certificates of a file, in its order: at least one.
///
/// # Errors
/// The file cannot be read, is damaged, or holds no certificate.
pub fn read_certs(path: &Path) -> Result<Vec<CertificateDer<'static>>, PemError> {
    let found = select(path, Wanted::Certificates)?;
    Ok(found.into_iter().map(|section| section.der.into()).collect())
}

/// The first private key of a file (PKCS #8, PKCS #1 or SEC 1). [`KeyPair`] also reads encrypted
/// keys.
///
/// # Errors
/// The file cannot be read, is damaged, holds no key, or the key is encrypted.
pub fn read_key(path: &Path) -> Result<PrivateKeyDer<'static>, PemError> {
    let passphrase = Passphrase { name: "key_passphrase_file", path: None };
    key::read(Setting { name: "key", path }, passphrase).map_err(|error| error.source)
}

/// All revocation lists of a file: at least one.
///
/// # Errors
/// The file cannot be read, is damaged, or holds no list.
pub fn read_crls(path: &Path) -> Result<Vec<CertificateRevocationListDer<'static>>, PemError> {
    let found = select(path, Wanted::Crls)?;
    Ok(found.into_iter().map(|section| section.der.into()).collect())
}

/// The revocation lists of a download, in PEM or DER; `None` if it has none, or is damaged.
#[must_use]
pub fn parse_crls(bytes: &[u8]) -> Option<Vec<CertificateRevocationListDer<'static>>> {
    let lists = sections::parse(bytes).into_iter();
    let lists = lists.map(|section| (section.kind == Kind::Crl).then(|| section.der.into()));
    lists.collect::<Option<Vec<_>>>().filter(|lists| !lists.is_empty())
}

/// What a caller expects of a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Wanted {
    Certificates,
    Key,
    Crls,
}

impl Wanted {
    fn label(self) -> &'static str {
        match self {
            Self::Certificates => "CERTIFICATE",
            Self::Key => "PRIVATE KEY",
            Self::Crls => "X509 CRL",
        }
    }

    fn noun(self) -> &'static str {
        match self {
            Self::Certificates => "a certificate",
            Self::Key => "a private key",
            Self::Crls => "a revocation list",
        }
    }

    fn accepts(self, kind: &Kind) -> bool {
        match self {
            Self::Certificates => *kind == Kind::Certificate,
            Self::Key => kind.is_private_key(),
            Self::Crls => *kind == Kind::Crl,
        }
    }
}

/// The wanted sections of a file: at least one. Damage to other sections is ignored, as is
/// everything after the first key.
fn select(path: &Path, wanted: Wanted) -> Result<Vec<Section>, PemError> {
    let bytes = read_up_to(path, PEM_FILE_BYTES_MAX)?;
    let unusable = |detail| PemError::Unusable { path: path.to_owned(), detail };
    if bytes.len() as u64 > PEM_FILE_BYTES_MAX {
        return Err(PemError::TooLarge { path: path.to_owned() });
    }
    if sections::is_blank(&bytes) {
        return Err(unusable(format!("is empty: {} is needed", wanted.noun())));
    }
    let (mut found, mut others) = (Vec::new(), Vec::new());
    for section in sections::parse(&bytes) {
        if let Kind::Damaged { label, detail } = &section.kind
            && (label.is_empty() || label.ends_with(wanted.label()))
        {
            return Err(PemError::Malformed { path: path.to_owned(), detail: detail.clone() });
        }
        if !wanted.accepts(&section.kind) {
            others.push(section.kind);
            continue;
        }
        found.push(section);
        if wanted == Wanted::Key {
            break;
        }
    }
    if !found.is_empty() {
        return Ok(found);
    }
    // `EC PARAMETERS` and the like precede the section that says what the file is.
    let telling = others.iter().find(|kind| !matches!(kind, Kind::Other(_)));
    Err(match telling.or(others.first()) {
        Some(kind) => unusable(wrong_kind(kind, wanted, path)),
        None => PemError::Missing { path: path.to_owned(), wanted: wanted.label() },
    })
}

/// Says what a file holds instead of what is wanted, and how to get that.
fn wrong_kind(kind: &Kind, wanted: Wanted, path: &Path) -> String {
    let file = shell_word(path);
    let remedy = match (kind, wanted) {
        (Kind::Pkcs12, Wanted::Certificates) => {
            format!("; convert it with `openssl pkcs12 -in {file} -nokeys -out cert.pem`")
        }
        (Kind::Pkcs12, Wanted::Key) => {
            format!("; convert it with `openssl pkcs12 -in {file} -nocerts -nodes -out key.pem`")
        }
        (Kind::Pkcs7, Wanted::Certificates) => format!(
            "; convert it with `openssl pkcs7 -print_certs -in {file} -out cert.pem` (add \
             `-inform DER` for a binary file)"
        ),
        (Kind::Request, Wanted::Certificates) => {
            "; use the certificate that the authority issued for it".to_owned()
        }
        (Kind::Certificate, Wanted::Key) => "; are certificate and key swapped?".to_owned(),
        (_, Wanted::Certificates) if kind.is_private_key() => {
            "; are certificate and key swapped?".to_owned()
        }
        _ => String::new(),
    };
    format!("holds {kind}, not {}{remedy}", wanted.noun())
}

/// Reads at most one byte more than `bytes_max`: a device or a pipe has no size to check.
fn read_up_to(path: &Path, bytes_max: u64) -> Result<Vec<u8>, PemError> {
    let mut bytes = Vec::new();
    File::open(path)
        .and_then(|file| file.take(bytes_max + 1).read_to_end(&mut bytes))
        .map_err(|source| PemError::Read { path: path.to_owned(), source })?;
    Ok(bytes)
}

/// Text from a file, shortened and without control characters, for messages and labels.
fn printable(text: &str) -> String {
    text.chars().take(QUOTED_CHARS_MAX).map(|c| if c.is_control() { '?' } else { c }).collect()
}

/// A path as one word of a command that a message suggests.
fn shell_word(path: &Path) -> String {
    let text = path.display().to_string();
    if text.chars().all(|c| c.is_ascii_alphanumeric() || "/._-".contains(c)) {
        text
    } else {
        format!("'{}'", text.replace('\'', r"'\''"))
    }
}

#[cfg(test)]
mod tests;
