//! A verified chain, reduced to what revocation needs.

use rustls::pki_types::CertificateDer;
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::{ParsedExtension, X509Extension};

/// Most certificates that a peer may present.
const CHAIN_MAX: usize = 10;

/// The certificates between a peer and the authorities.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Path {
    certificates: Box<[Issued]>,
    not_after: i64,
}

/// One certificate, as its issuer identifies it.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Issued {
    /// The serial number, without leading zeros.
    pub serial: Box<[u8]>,
    /// The issuer's name, in DER.
    pub issuer_name: Box<[u8]>,
    /// The issuer's `SubjectPublicKeyInfo`, in DER.
    pub issuer_key: Box<[u8]>,
    /// The identifier of that key, which tells apart two issuers of one name.
    pub(super) issuer_key_id: Option<Box<[u8]>>,
}

impl Path {
    /// Follows every issuer that the peer presented or that is trusted, so that a peer cannot hide
    /// a revoked intermediate behind another certificate of the same name.
    pub(super) fn of(chain: &[CertificateDer<'_>], trusted: &[CertificateDer<'_>]) -> Option<Self> {
        if chain.len() > CHAIN_MAX {
            return None;
        }
        let parse = |der| x509_parser::parse_x509_certificate(der).ok().map(|(_, cert)| cert);
        let mut pool: Vec<X509Certificate<'_>> = vec![parse(chain.first()?)?];
        pool.extend(chain[1..].iter().filter_map(|der| parse(der)));
        let presented = pool.len();
        pool.extend(trusted.iter().filter_map(|der| parse(der)));
        let mut not_after = pool[0].validity().not_after.timestamp();
        let (mut reached, mut certificates) = (vec![0], Vec::new());
        let mut next = 0;
        while let Some(cert) = reached.get(next).map(|at| &pool[*at]) {
            next += 1;
            let is_named = |at: &usize| pool[*at].subject().as_raw() == cert.issuer().as_raw();
            let mut issuers: Vec<usize> = (1..pool.len()).filter(is_named).collect();
            // rustls has verified the chain, so a sole candidate is the issuer.
            if issuers.len() > 1 {
                issuers.retain(|at| cert.verify_signature(Some(pool[*at].public_key())).is_ok());
            }
            // The dates of a trusted authority do not count, as in rustls.
            if issuers.iter().all(|at| *at < presented) {
                let ends = issuers.iter().map(|at| pool[*at].validity().not_after.timestamp());
                not_after = not_after.min(ends.max().unwrap_or(not_after));
            }
            let is_root = cert.subject().as_raw() == cert.issuer().as_raw() && next > 1;
            for at in issuers {
                let issued = Issued {
                    serial: serial(cert.raw_serial()),
                    issuer_name: cert.issuer().as_raw().into(),
                    issuer_key: pool[at].public_key().raw.into(),
                    issuer_key_id: authority_key_id(cert.extensions()),
                };
                let is_self_signed = is_root && pool[at].public_key() == cert.public_key();
                if !is_self_signed && !certificates.contains(&issued) {
                    certificates.push(issued);
                }
                if !reached.contains(&at) {
                    reached.push(at);
                }
            }
        }
        Some(Self { certificates: certificates.into(), not_after })
    }

    /// The certificates, leaf first.
    #[must_use]
    pub fn certificates(&self) -> &[Issued] {
        &self.certificates
    }

    /// When the first of the peer's certificates expires, in seconds since 1970.
    #[must_use]
    pub fn not_after(&self) -> i64 {
        self.not_after
    }
}

/// A serial number without leading zeros, which encoders differ on.
pub(super) fn serial(raw: &[u8]) -> Box<[u8]> {
    raw.iter().copied().skip_while(|byte| *byte == 0).collect()
}

pub(super) fn authority_key_id(extensions: &[X509Extension<'_>]) -> Option<Box<[u8]>> {
    extensions.iter().find_map(|extension| {
        let ParsedExtension::AuthorityKeyIdentifier(id) = extension.parsed_extension() else {
            return None;
        };
        Some(id.key_identifier.as_ref()?.0.into())
    })
}
