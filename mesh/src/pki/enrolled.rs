//! Certificates for keys that nodes have made themselves.

use std::collections::BTreeSet;

use rcgen::{DnType, SubjectPublicKeyInfo};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use verge_model::NodeId;
use x509_parser::certificate::X509Certificate;
use x509_parser::parse_x509_certificate;

use super::authority::Authority;
use super::{
    BACKDATE, CaFolder, PkiError, Validity, files, hex, index, new_serial, node_params,
    server_params, to_pem, valid_for,
};
use crate::enrol::fingerprint;
use crate::identity::nearest_valid_time;
use crate::signing::chain_of;
use crate::{MeshIdentity, clock, peer};

/// The organisational unit of a certificate that may be renewed.
const UNIT: &str = "enrolled";
/// The subject's `generationQualifier`, which orders the keys of one node.
const GENERATION: [u64; 4] = [2, 5, 4, 44];
const KIND_PREFIX: &str = "enrolled:";
/// Unexpired certificates of one key. A node that renews in time has six.
const PER_KEY_MAX: usize = 64;

/// Why a key is certified.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Occasion {
    /// It takes the node's name, and the certificates of other keys with that name are revoked.
    Enrolment,
    /// It has the name already.
    Renewal,
}

/// Why a key is not certified.
#[derive(Debug, thiserror::Error)]
pub enum CertifyError {
    /// One of its certificates is revoked.
    #[error("this key is revoked")]
    Revoked,
    /// It has asked too often.
    #[error("this key has {PER_KEY_MAX} valid certificates already")]
    TooMany,
    /// The authority's certificate is over.
    #[error("the certificate of the issuer's CA has expired")]
    CaExpired,
    /// Its node could not start with the certificate.
    #[error("the issuer's mesh.ca does not trust what fleet.ca_dir signs: {0}")]
    Untrusted(#[from] rustls::Error),
    /// The authority's folder cannot be used.
    #[error(transparent)]
    Pki(#[from] PkiError),
}

/// When a certificate was issued and when it expires, in seconds since 1970.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Lifetime {
    issued: i64,
    expires: i64,
}

impl Lifetime {
    /// That of the first of concatenated certificates.
    #[must_use]
    pub fn of(certificates: &[u8]) -> Option<Self> {
        let validity = parse_x509_certificate(certificates).ok()?.1.validity().clone();
        let issued = validity.not_before.timestamp() + BACKDATE.as_secs().cast_signed();
        Some(Self { issued, expires: validity.not_after.timestamp() })
    }

    /// When so much of it has passed.
    #[must_use]
    pub fn at_percent(self, percent: i64) -> i64 {
        self.issued + (self.expires - self.issued) * percent / 100
    }
}

impl CaFolder<'_> {
    /// The chains of a node for the mesh and for its listeners, in PEM, provided that `member` trusts them.
    /// `generation` is the time at which the key [replaced](crate::revocation::Revocation::set_successor) another.
    ///
    /// # Errors
    /// The key is refused, or the authority cannot sign.
    pub fn certify(
        self,
        (node, hosts): (&NodeId, &[String]),
        (public_key, generation): (&[u8], Option<i64>),
        validity: Validity,
        occasion: Occasion,
        member: Option<&MeshIdentity>,
    ) -> Result<[String; 2], CertifyError> {
        let authority = Authority::open(self)?;
        let _lock = files::lock(&authority.paths.lock)?;
        let (now, kind) = (clock::now(), format!("{KIND_PREFIX}{}", fingerprint(public_key)));
        let mut entries = index::load(&authority.paths.index)?;
        entries.retain(|it| {
            !it.kind.starts_with(KIND_PREFIX)
                || it.revoked_at.is_some()
                || it.not_after >= now.unix_timestamp()
        });
        let of_key = entries.iter().filter(|it| it.kind == kind);
        if of_key.clone().any(|it| it.revoked_at.is_some()) {
            return Err(CertifyError::Revoked);
        } else if of_key.count() >= PER_KEY_MAX {
            return Err(CertifyError::TooMany);
        }
        let ca_end = parse_x509_certificate(&authority.own)
            .map(|it| it.1.validity().not_after.to_datetime());
        let ca_end = ca_end.ok().filter(|end| *end > now).ok_or(CertifyError::CaExpired)?;
        let key = SubjectPublicKeyInfo::from_der(public_key).map_err(PkiError::from)?;
        let mut intermediates = authority.certs.clone();
        intermediates.retain(|der| {
            parse_x509_certificate(der).is_ok_and(|(_, it)| it.subject() != it.issuer())
        });
        let mut sign = |mut params: rcgen::CertificateParams| {
            let (serial, (start, end)) = (new_serial(), valid_for(validity));
            (params.not_before, params.not_after) = (start, end.min(ca_end));
            params.distinguished_name.push(DnType::OrganizationalUnitName, UNIT);
            if let Some(it) = generation {
                params.distinguished_name.push(DnType::from_oid(&GENERATION), it.to_string());
            }
            entries.push(index::Entry {
                serial: hex(&serial.to_bytes()),
                kind: kind.clone(),
                not_after: params.not_after.unix_timestamp(),
                revoked_at: None,
                name: node.to_string(),
            });
            params.serial_number = Some(serial);
            Ok::<_, PkiError>(
                params.signed_by(&key, &authority.issuer)?.pem() + &to_pem(&intermediates),
            )
        };
        let chains =
            [sign(node_params(node)?)?, sign(server_params(&listener_names(node, hosts))?)?];
        let chain: Vec<_> =
            CertificateDer::pem_slice_iter(chains[0].as_bytes()).flatten().collect();
        member.map_or(Ok(()), |it| it.check_chain(&chain, nearest_valid_time(&chain)))?;
        let mut has_revoked = false;
        for it in entries
            .iter_mut()
            .filter(|it| occasion == Occasion::Enrolment && it.name == node.as_str())
        {
            if it.kind != kind && (it.kind == "node" || it.kind.starts_with(KIND_PREFIX)) {
                it.revoked_at.get_or_insert(now.unix_timestamp());
                has_revoked = true;
            }
        }
        if has_revoked {
            files::replace(&authority.paths.crl, files::PUBLIC_MODE, &authority.crl(&entries)?)?;
        }
        index::store(&authority.paths.index, &entries)?;
        Ok(chains)
    }
}

impl CaFolder<'_> {
    /// What tells this authority from others: the start of its key's fingerprint.
    ///
    /// # Errors
    /// The folder has none.
    pub fn id(self) -> Result<String, PkiError> {
        let authority = Authority::open(self)?;
        let own = parse_x509_certificate(&authority.own);
        Ok(own.map(|(_, it)| authority_id(it.public_key().raw)).unwrap_or_default())
    }

    /// Puts the listener certificates of exactly these nodes on hold in `crl.pem`, for the vehicles that read it.
    ///
    /// # Errors
    /// The folder cannot be used.
    pub fn hold_listeners(self, nodes: &BTreeSet<String>) -> Result<(), PkiError> {
        let paths = super::Paths::of(self.dir);
        let _lock = files::lock(&paths.lock)?;
        let entries = index::load(&paths.index)?;
        let (mut unpaired, mut held) = (BTreeSet::new(), String::new());
        // A key gets two entries at a time: for the mesh, and then for its listeners.
        for entry in entries
            .iter()
            .rev()
            .filter(|entry| entry.kind.starts_with(KIND_PREFIX) && nodes.contains(&entry.name))
        {
            if !unpaired.remove(&entry.kind) {
                unpaired.insert(&entry.kind);
                held.extend([&entry.serial, "\n"]);
            }
        }
        if held.is_empty() && !paths.held.exists() {
            return Ok(());
        }
        files::replace(&paths.held, files::PUBLIC_MODE, &held)?;
        files::replace(&paths.crl, files::PUBLIC_MODE, &Authority::open(self)?.crl(&entries)?)
    }

    /// Whether it has certified a node of this name, and that certificate is still valid.
    ///
    /// # Errors
    /// Its index is damaged.
    pub fn knows_node(self, node: &NodeId) -> Result<bool, PkiError> {
        let (path, now) = (super::Paths::of(self.dir).index, clock::now().unix_timestamp());
        let is_valid = |it: &index::Entry| {
            (it.kind == "node" || it.kind.starts_with(KIND_PREFIX))
                && it.name == node.as_str()
                && it.revoked_at.is_none()
                && now <= it.not_after
        };
        Ok(path.exists() && index::load(&path)?.iter().any(is_valid))
    }
}

fn authority_id(key: &[u8]) -> String {
    fingerprint(key)[..16].to_owned()
}

impl MeshIdentity {
    /// The [id](CaFolder::id) of the authority that has signed the first of concatenated certificates.
    #[must_use]
    pub fn authority_of(&self, certificates: &[u8]) -> Option<String> {
        let path = self.revocation.path(&chain_of(certificates)).ok()?;
        Some(authority_id(&path.certificates().first()?.issuer_key))
    }

    /// The [ids](CaFolder::id) of the mesh's authorities.
    #[must_use]
    pub fn authority_ids(&self) -> Vec<String> {
        let all = self.revocation.authorities().iter().flat_map(|it| parse_x509_certificate(it));
        all.map(|(_, it)| authority_id(it.public_key().raw)).collect()
    }

    /// The node that this mesh enrolled with this chain and key, unless it is revoked. It may have expired.
    #[must_use]
    pub fn enrolled_node(&self, certificates: &[u8], public_key: &[u8]) -> Option<NodeId> {
        let (chain, (_, leaf)) =
            (chain_of(certificates), parse_x509_certificate(certificates).ok()?);
        self.check_chain(&chain, nearest_valid_time(&chain)).ok()?;
        (generation_of(&leaf).is_some() && leaf.public_key().raw == public_key)
            .then_some(peer::node_of(&chain).ok()?.node)
    }
}

/// The generation of an enrolled key, which is 0 for a node's first; `None` for a hand-made certificate.
pub(crate) fn generation_of(leaf: &X509Certificate<'_>) -> Option<i64> {
    leaf.subject().iter_organizational_unit().find(|it| it.as_str() == Ok(UNIT))?;
    let named = leaf
        .subject()
        .iter_attributes()
        .find(|it| it.attr_type().iter().is_some_and(|arcs| arcs.eq(GENERATION)));
    Some(named.and_then(|it| it.as_str().ok()?.parse().ok()).unwrap_or(0))
}

/// Checks that a listener's certificate can name these hosts.
///
/// # Errors
/// One is neither a DNS name nor an IP address.
pub fn check_hosts(hosts: &[String]) -> Result<(), PkiError> {
    if hosts.is_empty() { Ok(()) } else { server_params(hosts).map(drop) }
}

/// The granted hosts, or else the node's name, and loopback.
fn listener_names(node: &NodeId, hosts: &[String]) -> Vec<String> {
    let own = [node.to_string()];
    let mut names =
        if hosts.is_empty() && check_hosts(&own).is_ok() { own.to_vec() } else { hosts.to_vec() };
    names.extend(
        ["localhost", "127.0.0.1"].map(str::to_owned).into_iter().filter(|it| !hosts.contains(it)),
    );
    names
}
