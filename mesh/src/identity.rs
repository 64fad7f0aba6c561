//! This node's identity in the mesh: its certificate, its key and the authorities it trusts.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::client::danger::ServerCertVerifier;
use rustls::pki_types::{
    CertificateDer, CertificateRevocationListDer, PrivateKeyDer, ServerName, UnixTime,
};
use rustls::{CertificateError, RootCertStore};
use verge_model::NodeId;

use crate::peer::{self, PeerCertError};
use crate::pem::expiry::Expiry;
use crate::pem::{KeyPair, KeyPairFiles, Passphrase, PemError, Setting, SettingError, Trust};
use crate::pki::MESH_NAME;
use crate::revocation::{Lists, Revocation};
use crate::verifier::PeerVerifier;
use crate::{clock, tls};

const CERT: &str = "mesh.cert";
const KEY: &str = "mesh.key";
const PASSPHRASE: &str = "mesh.key_passphrase_file";
const CA: &str = "mesh.ca";
const CRL: &str = "mesh.crl";

/// The files of a node's identity.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IdentityFiles {
    /// The node's certificate, and intermediates if there are any, in any order.
    pub cert: PathBuf,
    /// Its private key.
    pub key: PathBuf,
    /// The mesh authority's certificates.
    pub ca: PathBuf,
    /// Revocation lists, of any of the issuing authorities.
    pub crl: Option<PathBuf>,
}

/// A node's certificate that was checked: it is of the node's own id, of the mesh's authority,
/// and of its key. Outside its validity it gives no links.
pub struct MeshIdentity {
    pub node_id: NodeId,
    pub(crate) chain: Vec<CertificateDer<'static>>,
    pub(crate) key: PrivateKeyDer<'static>,
    pub(crate) roots: Arc<RootCertStore>,
    pub(crate) revocation: Arc<Revocation>,
    pub(crate) expiries: Vec<Expiry>,
    /// End of the certificate's validity, seconds since 1970.
    pub not_after: i64,
}

/// Why a node has no identity. Each message is one line that says what to do.
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    /// The node's certificate or key is not there.
    #[error(
        "mesh certificate of node '{node}': {source}; make one with `verge pki issue node {node}`, \
         or set mesh.dev=true for a mesh on loopback"
    )]
    Absent {
        node: NodeId,
        /// Which file.
        source: PemError,
    },
    /// A file is there and cannot be used.
    #[error("mesh certificate of node '{node}': {source}")]
    Unusable {
        node: NodeId,
        /// Which file and why.
        source: PemError,
    },
    /// The certificate is another node's.
    #[error(
        "mesh certificate is of node '{subject}' but this node is '{node}'; set the node id to \
         '{subject}' or make a certificate with `verge pki issue node {node}`"
    )]
    Subject {
        node: NodeId,
        /// The node that the certificate names.
        subject: NodeId,
    },
    /// The certificate is no node's.
    #[error(
        "mesh certificate of node '{node}': {source}; make one with `verge pki issue node {node}`"
    )]
    NotANode {
        node: NodeId,
        /// What it lacks.
        source: PeerCertError,
    },
    /// The authority, the validity or the revocation list speaks against the certificate.
    #[error("mesh certificate of node '{node}' is refused: {detail}")]
    Refused {
        node: NodeId,
        /// Why, and what to do.
        detail: String,
    },
    /// A file spoken of by one of the other errors.
    #[error("{}: {source}", path.display())]
    In {
        /// The file.
        path: PathBuf,
        /// The error about its content.
        source: Box<IdentityError>,
    },
    /// The configuration key spoken of by one of the other errors.
    #[error("{setting}: {source}")]
    Setting {
        /// The key, such as `mesh.cert`.
        setting: &'static str,
        /// The error about its file.
        source: Box<IdentityError>,
    },
}

impl MeshIdentity {
    /// Reads and checks the identity of a node.
    ///
    /// # Errors
    /// A file is missing or unusable, or the certificate is not one of this node in this mesh.
    pub fn load(node_id: &NodeId, files: &IdentityFiles) -> Result<Self, IdentityError> {
        Self::load_configured(node_id, files, None).map_err(|error| {
            if let IdentityError::Setting { source, .. } = error { *source } else { error }
        })
    }

    /// As [`load`](Self::load), for the files of the `[mesh]` section: the key may be encrypted,
    /// and every error is an [`IdentityError::Setting`].
    ///
    /// # Errors
    /// As [`load`](Self::load); or the passphrase is missing or wrong.
    pub fn load_configured(
        node_id: &NodeId,
        files: &IdentityFiles,
        key_passphrase_file: Option<&Path>,
    ) -> Result<Self, IdentityError> {
        let named = |SettingError { setting, source }: SettingError| {
            let node = node_id.clone();
            let error = if source.is_not_found() && [CERT, KEY, CA].contains(&setting) {
                IdentityError::Absent { node, source }
            } else {
                IdentityError::Unusable { node, source }
            };
            in_setting(setting, error)
        };
        let own = KeyPairFiles {
            cert: Setting { name: CERT, path: &files.cert },
            key: Setting { name: KEY, path: &files.key },
            passphrase: Passphrase { name: PASSPHRASE, path: key_passphrase_file },
        };
        let own = KeyPair::load(&own).map_err(named)?;
        let crl = files.crl.as_deref().map(|path| Setting { name: CRL, path });
        let trust = Trust::load(Setting { name: CA, path: &files.ca }, crl).map_err(named)?;
        let chain = own.certified.cert.clone();
        let mut identity = Self::new(node_id.clone(), chain, own.key, trust.certs, trust.crls)
            .map_err(|source| in_setting(CERT, in_file(&files.cert, source)))?;
        identity.expiries = [own.expiries, trust.expiries].concat();
        Ok(identity)
    }

    /// Checks parts that are in memory already.
    ///
    /// # Errors
    /// The certificate is not one of this node in this mesh.
    pub fn new(
        node_id: NodeId,
        chain: Vec<CertificateDer<'static>>,
        key: PrivateKeyDer<'static>,
        roots: Vec<CertificateDer<'static>>,
        crls: Vec<CertificateRevocationListDer<'static>>,
    ) -> Result<Self, IdentityError> {
        let refused = |detail: String| IdentityError::Refused { node: node_id.clone(), detail };
        let subject = peer::node_of(&chain)
            .map_err(|source| IdentityError::NotANode { node: node_id.clone(), source })?;
        if subject.node != node_id {
            return Err(IdentityError::Subject { node: node_id, subject: subject.node });
        }
        let mut expiries = Expiry::of(unnamed(CERT), &chain);
        expiries.extend(Expiry::of(unnamed(CA), &roots));
        let lists = Lists::parse(&crls, &roots).map_err(&refused)?;
        let revocation = Arc::new(Revocation::new(roots.clone(), lists));
        let mut store = RootCertStore::empty();
        for root in roots {
            let failed = |error| refused(format!("the authority's certificate: {error}"));
            store.add(root).map_err(failed)?;
        }
        let roots = Arc::new(store);
        let not_after = subject.not_after;
        let identity = Self { node_id, chain, key, roots, revocation, expiries, not_after };
        // Building a configuration compares certificate and key.
        let checked = identity.check_chain(&identity.chain, nearest_valid_time(&identity.chain));
        match checked.and_then(|()| tls::server_config(&identity, false)) {
            Ok(_) => Ok(identity),
            Err(error) => Err(IdentityError::Refused {
                detail: explain(&error, &identity.chain, &identity.node_id),
                node: identity.node_id,
            }),
        }
    }

    /// Refuses to replace `current`, which is valid now, with an identity that is not.
    pub(crate) fn check_successor_of(&self, current: &Self) -> Result<(), IdentityError> {
        match invalid_now(&self.chain) {
            Some(detail) if invalid_now(&current.chain).is_none() => {
                Err(IdentityError::Refused { node: self.node_id.clone(), detail })
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Tells this mesh from others. It changes only with the key of its CA.
    #[must_use]
    pub fn mesh_fingerprint(&self) -> u64 {
        let keys = self.roots.roots.iter().map(|root| root.subject_public_key_info.iter().copied());
        keys.map(verge_model::hash::fnv1a).min().unwrap_or_default()
    }

    /// The revocation check of the mesh. Changes to it apply to new links at once.
    #[must_use]
    pub fn revocation(&self) -> &Arc<Revocation> {
        &self.revocation
    }

    /// Checks that a chain is a node's, was valid `at` that time, and is not revoked now.
    pub(crate) fn check_chain(
        &self,
        chain: &[CertificateDer<'_>],
        at: UnixTime,
    ) -> Result<(), rustls::Error> {
        let name = ServerName::try_from(MESH_NAME).expect("the mesh name is a DNS name");
        let Some((leaf, intermediates)) = chain.split_first() else {
            return Err(rustls::Error::NoCertificatesPresented);
        };
        PeerVerifier::of(self)?.verify_server_cert(leaf, intermediates, &name, &[], at).map(drop)
    }
}

impl Clone for MeshIdentity {
    fn clone(&self) -> Self {
        Self {
            node_id: self.node_id.clone(),
            chain: self.chain.clone(),
            key: self.key.clone_key(),
            roots: Arc::clone(&self.roots),
            revocation: Arc::clone(&self.revocation),
            expiries: self.expiries.clone(),
            not_after: self.not_after,
        }
    }
}

impl fmt::Debug for MeshIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Never the key.
        f.debug_struct("MeshIdentity")
            .field("node_id", &self.node_id)
            .field("not_after", &self.not_after)
            .finish_non_exhaustive()
    }
}

#[expect(
    clippy::wildcard_enum_match_arm,
    reason = "rustls may add errors; its text serves for them"
)]
fn explain(error: &rustls::Error, chain: &[CertificateDer<'_>], node: &NodeId) -> String {
    use CertificateError::{
        BadSignature, Expired, ExpiredContext, InvalidPurpose, InvalidPurposeContext, NotValidYet,
        NotValidYetContext, Revoked, UnknownIssuer, UnknownRevocationStatus,
    };
    let again = format!("make one with `verge pki issue node {node}`");
    match error {
        rustls::Error::InvalidCertificate(Expired | ExpiredContext { .. }) => {
            let cause = invalid_now(chain).unwrap_or_else(|| "it has expired".to_owned());
            format!("{cause}; {again}")
        }
        rustls::Error::InvalidCertificate(NotValidYet | NotValidYetContext { .. }) => {
            invalid_now(chain).unwrap_or_else(|| "it is not yet valid".to_owned())
        }
        rustls::Error::InvalidCertificate(InvalidPurpose | InvalidPurposeContext { .. }) => {
            format!("its extended key usage must allow serverAuth and clientAuth; {again}")
        }
        rustls::Error::InvalidCertificate(UnknownRevocationStatus) => {
            format!("{CRL} has a list that names one of its issuers, but is not signed by it")
        }
        rustls::Error::InvalidCertificate(Revoked) => format!("it is revoked; {again}"),
        rustls::Error::InvalidCertificate(UnknownIssuer | BadSignature) => {
            "it was not issued by the configured mesh authority; configure the authority that \
             issued it, or add the missing intermediate certificate"
                .to_owned()
        }
        rustls::Error::InconsistentKeys(_) => {
            "the configured private key is not the certificate's; configure the key issued with it"
                .to_owned()
        }
        other => other.to_string(),
    }
}

/// The time nearest to now at which all of a chain is valid. A node that does not know the time yet, or
/// whose certificate has expired, starts and serves its clients without links.
pub(crate) fn nearest_valid_time(chain: &[CertificateDer<'_>]) -> UnixTime {
    let periods = Expiry::of(unnamed(CERT), chain).into_iter();
    let secs = periods
        .fold(clock::now().unix_timestamp(), |at, it| at.min(it.not_after).max(it.not_before));
    UnixTime::since_unix_epoch(std::time::Duration::from_secs(secs.try_into().unwrap_or(0)))
}

/// The first certificate of a chain that is not valid now, and why.
fn invalid_now(chain: &[CertificateDer<'_>]) -> Option<String> {
    let now = clock::now().unix_timestamp();
    chain.iter().enumerate().find_map(|(at, cert)| {
        let expiry = Expiry::of(unnamed(CERT), std::slice::from_ref(cert)).pop()?;
        let problem = expiry.problem(now).filter(|_| !expiry.is_valid_at(now))?;
        Some(match at {
            0 => format!("it {problem}"),
            _ => format!("its issuer '{}' {problem}", expiry.subject),
        })
    })
}

/// A setting whose certificates are not from a file.
fn unnamed(name: &'static str) -> Setting<'static> {
    Setting { name, path: Path::new("") }
}

fn in_setting(setting: &'static str, source: IdentityError) -> IdentityError {
    IdentityError::Setting { setting, source: Box::new(source) }
}

fn in_file(path: &Path, source: IdentityError) -> IdentityError {
    IdentityError::In { path: path.to_owned(), source: Box::new(source) }
}

#[cfg(test)]
mod tests;
