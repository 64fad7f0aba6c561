//! Opens an authority's folder to issue and revoke certificates.

use std::path::{Path, PathBuf};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use rcgen::{
    CertificateRevocationListParams, ExtendedKeyUsagePurpose, Issuer, KeyIdMethod, KeyPair,
    RevokedCertParams, SerialNumber,
};
use rustls_pki_types::CertificateDer;
use time::OffsetDateTime;
use verge_model::NodeId;
use x509_parser::extensions::ParsedExtension;

use super::{
    BACKDATE, CRL_VALIDITY, Issued, PkiError, Validity, files, hex, index, issue, named,
    node_params, server_params, unhex,
};
use crate::clock;
use crate::pem::{self, Passphrase, PemError, PrivateKey, Setting};

/// Bytes that one line of PEM encodes (RFC 7468, section 2).
const PEM_LINE_BYTES: usize = 48;

/// An authority's folder, whose key may be encrypted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CaFolder<'a> {
    /// The folder.
    pub dir: &'a Path,
    /// A file whose first line is the passphrase of `ca.key`.
    pub key_passphrase_file: Option<&'a Path>,
}

impl<'a> CaFolder<'a> {
    /// A folder whose key is not encrypted.
    #[must_use]
    pub fn new(dir: &'a Path) -> Self {
        Self { dir, key_passphrase_file: None }
    }

    /// See [`issue_node`](super::issue_node).
    ///
    /// # Errors
    /// As there; or the passphrase is missing or wrong.
    pub fn issue_node(
        self,
        node: &NodeId,
        validity: Validity,
        out_dir: &Path,
    ) -> Result<Issued, PkiError> {
        issue(self, "node", node_params(node)?, validity, out_dir)
    }

    /// See [`issue_server`](super::issue_server).
    ///
    /// # Errors
    /// As there; or the passphrase is missing or wrong.
    pub fn issue_server(
        self,
        names: &[String],
        validity: Validity,
        out_dir: &Path,
    ) -> Result<Issued, PkiError> {
        issue(self, "server", server_params(names)?, validity, out_dir)
    }

    /// See [`issue_client`](super::issue_client).
    ///
    /// # Errors
    /// As there; or the passphrase is missing or wrong.
    pub fn issue_client(
        self,
        common_name: &str,
        validity: Validity,
        out_dir: &Path,
    ) -> Result<Issued, PkiError> {
        let params = named(common_name, &[ExtendedKeyUsagePurpose::ClientAuth])?;
        issue(self, "client", params, validity, out_dir)
    }

    /// See [`revoke`](super::revoke).
    ///
    /// # Errors
    /// As there; or the passphrase is missing or wrong.
    pub fn revoke(self, cert: &Path) -> Result<PathBuf, PkiError> {
        let authority = Authority::open(self)?;
        let _lock = files::lock(&authority.paths.lock)?;
        let chain = pem::read_certs(cert)?;
        let mut entries = index::load(&authority.paths.index)?;
        // The index lists only leaves, so it finds the leaf of a chain in any order.
        let found = chain.iter().find_map(|der| {
            let (_, parsed) = x509_parser::parse_x509_certificate(der).ok()?;
            let serial = hex(parsed.raw_serial());
            entries.iter().position(|entry| entry.serial == serial)
        });
        let Some(at) = found else {
            return Err(PkiError::NotIssued { cert: cert.to_owned(), ca: self.dir.to_owned() });
        };
        entries[at].revoked_at.get_or_insert(clock::now().unix_timestamp());
        // The list first: a crash between the two leaves the certificate refused, not forgotten.
        files::replace(&authority.paths.crl, files::PUBLIC_MODE, &authority.crl(&entries)?)?;
        index::store(&authority.paths.index, &entries)?;
        Ok(authority.paths.crl)
    }

    /// Checks that the folder has a certificate and its key.
    ///
    /// # Errors
    /// One is missing or unusable.
    pub fn check(self) -> Result<(), PkiError> {
        Authority::open(self).map(drop)
    }

    /// Signs `crl.pem` again, and returns its path. A CA of another PKI gets its first list and index.
    ///
    /// # Errors
    /// The CA may not sign lists, or a file cannot be read or written.
    pub fn renew_crl(self) -> Result<PathBuf, PkiError> {
        let authority = Authority::open(self)?;
        let _lock = files::lock(&authority.paths.lock)?;
        if !authority.paths.index.exists() && !authority.paths.crl.exists() {
            index::store(&authority.paths.index, &[])?;
        }
        let list = authority.crl(&index::load(&authority.paths.index)?)?;
        files::replace(&authority.paths.crl, files::PUBLIC_MODE, &list)?;
        Ok(authority.paths.crl)
    }
}

/// The files of an authority's folder.
pub(super) struct Paths {
    pub(super) cert: PathBuf,
    pub(super) key: PathBuf,
    pub(super) index: PathBuf,
    pub(super) crl: PathBuf,
    /// The serial numbers that are on hold, one a line.
    pub(super) held: PathBuf,
    pub(super) lock: PathBuf,
}

impl Paths {
    pub(super) fn of(dir: &Path) -> Self {
        Self {
            cert: dir.join("ca.pem"),
            key: dir.join("ca.key"),
            index: dir.join("index.tsv"),
            crl: dir.join("crl.pem"),
            held: dir.join("held.txt"),
            lock: dir.join("lock"),
        }
    }

    pub(super) fn held_serials(&self) -> Result<String, PkiError> {
        if self.held.exists() { files::read(&self.held) } else { Ok(String::new()) }
    }
}

/// An authority that can sign.
pub(super) struct Authority {
    pub(super) paths: Paths,
    /// The certificates of `ca.pem`.
    pub(super) certs: Vec<CertificateDer<'static>>,
    /// The one of them that signs.
    pub(super) own: CertificateDer<'static>,
    pub(super) issuer: Issuer<'static, KeyPair>,
}

impl Authority {
    pub(super) fn open(folder: CaFolder<'_>) -> Result<Self, PkiError> {
        let paths = Paths::of(folder.dir);
        let failed = |error: PemError| {
            if error.is_not_found() {
                PkiError::NoAuthority { path: folder.dir.to_owned(), detail: error.to_string() }
            } else {
                PkiError::Pem(error)
            }
        };
        let certs = pem::read_certs(&paths.cert).map_err(failed)?;
        let file = Setting { name: "--ca", path: &paths.key };
        let passphrase =
            Passphrase { name: "--key-passphrase-file", path: folder.key_passphrase_file };
        let key = PrivateKey::load(file, passphrase).map_err(|error| {
            if error.setting == file.name { failed(error.source) } else { error.source.into() }
        })?;
        let Some(cert) = certs.iter().find(|cert| key.is_key_of(cert)) else {
            let detail =
                format!("this private key matches no certificate in {}", paths.cert.display());
            return Err(PemError::Unusable { path: paths.key, detail }.into());
        };
        let issuer = Issuer::from_ca_cert_der(cert, KeyPair::try_from(&key.to_pkcs8())?)?;
        Ok(Self { paths, own: cert.clone(), certs, issuer })
    }

    /// The certificates as plain PEM, without a key or anything else that `ca.pem` may hold.
    pub(super) fn certs_pem(&self) -> String {
        to_pem(&self.certs)
    }

    fn key_id(&self) -> Option<Vec<u8>> {
        let (_, cert) = x509_parser::parse_x509_certificate(&self.own).ok()?;
        cert.extensions().iter().find_map(|extension| {
            let ParsedExtension::SubjectKeyIdentifier(id) = extension.parsed_extension() else {
                return None;
            };
            Some(id.0.to_vec())
        })
    }

    /// A revocation list that lasts two years, and as long as every certificate.
    pub(super) fn crl(&self, entries: &[index::Entry]) -> Result<String, PkiError> {
        let now = clock::now();
        let held = self.paths.held_serials()?;
        let is_held = |entry: &index::Entry| held.lines().any(|serial| serial == entry.serial);
        let revoked = entries.iter().filter_map(|entry| {
            Some((entry, entry.revoked_at.or(is_held(entry).then_some(now.unix_timestamp()))?))
        });
        let revoked_certs: Vec<_> = revoked
            .map(|(entry, at)| RevokedCertParams {
                serial_number: SerialNumber::from(unhex(&entry.serial)),
                revocation_time: OffsetDateTime::from_unix_timestamp(at).unwrap_or(now),
                reason_code: entry
                    .revoked_at
                    .is_none()
                    .then_some(rcgen::RevocationReason::CertificateHold),
                invalidity_date: None,
            })
            .collect();
        let last_end =
            entries.iter().filter_map(|it| OffsetDateTime::from_unix_timestamp(it.not_after).ok());
        let params = CertificateRevocationListParams {
            this_update: now - BACKDATE,
            next_update: last_end.fold(now + CRL_VALIDITY, OffsetDateTime::max),
            crl_number: SerialNumber::from((now.unix_timestamp_nanos() / 1_000_000) as u64),
            issuing_distribution_point: None,
            revoked_certs,
            key_identifier_method: self
                .key_id()
                .map_or(KeyIdMethod::Sha256, KeyIdMethod::PreSpecified),
        };
        Ok(params.signed_by(&self.issuer)?.pem()?)
    }
}

/// Certificates in PEM.
pub(crate) fn to_pem(certs: &[CertificateDer<'_>]) -> String {
    certs.iter().map(|cert| to_pem_of("CERTIFICATE", cert)).collect()
}

/// One section of PEM.
#[must_use]
pub fn to_pem_of(label: &str, der: &[u8]) -> String {
    let lines: String = der.chunks(PEM_LINE_BYTES).map(|it| STANDARD.encode(it) + "\n").collect();
    format!("-----BEGIN {label}-----\n{lines}-----END {label}-----\n")
}
