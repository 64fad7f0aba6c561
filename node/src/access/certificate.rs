//! A client's certificate after the handshake: its revocation check, and the names in it.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use rustls::pki_types::{CertificateDer, UnixTime};
use verge_access::mark::{Mark, Stamp};
use verge_access::{Certificate, Credential, Login};
use verge_config::security::CertificateField;
use verge_mesh::revocation::{Issued, Path, Refusal};
use verge_runtime::clock::now_secs;
use verge_service::access::ocsp::Watched;
use x509_parser::der_parser::oid;
use x509_parser::extensions::GeneralName;
use x509_parser::oid_registry::{
    OID_X509_ORGANIZATION_NAME, OID_X509_ORGANIZATIONAL_UNIT, OID_X509_SERIALNUMBER, Oid,
};

use super::Access;
use crate::tls::clients::Clients;
use crate::tls::common_name;
use crate::tls::live::Live;

/// The `UID` attribute (RFC 4519, section 2.39).
const OID_UID: Oid<'static> = oid!(0.9.2342.19200300.100.1.1);

/// A certificate that was verified here, or by a trusted proxy.
#[derive(Debug, Clone)]
pub(crate) struct PeerCertificate {
    facts: Certificate,
    proof: Proof,
}

#[derive(Debug, Clone)]
enum Proof {
    /// The chain that the client presented, leaf first.
    Handshake(Arc<[CertificateDer<'static>]>, Arc<Standing>),
    /// A proxy passes on the common name only.
    Proxy,
    /// An operator asks what would happen to it.
    Presumed,
}

/// What an open connection keeps of its certificate, to be checked again after each change.
#[derive(Debug)]
struct Standing {
    path: Path,
    live: Arc<Live>,
    /// Its OCSP status is renewed for as long as this is held.
    _ocsp: Option<Arc<Watched>>,
}

impl Access {
    /// Checks the chain of a completed handshake. A resumed session has skipped the verifier, so
    /// this is the check that every transport shares.
    ///
    /// # Errors
    /// Why the client is refused.
    pub(crate) async fn check_certificate(
        &self,
        live: &Arc<Live>,
        chain: &[CertificateDer<'static>],
    ) -> Result<Option<PeerCertificate>, String> {
        let Some(leaf) = chain.first() else { return Ok(None) };
        let revocation = live.revocation().ok_or("client certificates are no longer accepted")?;
        let path = revocation.path(chain).map_err(|refusal| refusal.to_string())?;
        if now_secs() > path.not_after() {
            return Err(Refusal::Expired.to_string());
        }
        revocation.check(&path, now_secs()).map_err(|refusal| refusal.to_string())?;
        let mut watched = None;
        if let Some(ocsp) = self.ocsp().cloned() {
            let (leaf, path) = (leaf.clone(), path.clone());
            let checked = self.run(async move { ocsp.admit(&leaf, &path).await }).await;
            watched = checked.ok_or("the node is shutting down")??;
        }
        let (_, parsed) = x509_parser::parse_x509_certificate(leaf).map_err(|it| it.to_string())?;
        let facts = Certificate {
            common_name: common_name(leaf),
            subject: Some(parsed.subject().to_string()),
            issuer: Some(parsed.issuer().to_string()),
            fingerprint: ring::digest::digest(&ring::digest::SHA256, leaf).as_ref().try_into().ok(),
        };
        let standing = Arc::new(Standing { path, live: Arc::clone(live), _ocsp: watched });
        Ok(Some(PeerCertificate { facts, proof: Proof::Handshake(chain.into(), standing) }))
    }
}

impl PeerCertificate {
    /// A certificate of which only the common name is known.
    #[must_use]
    pub(crate) fn named(common_name: Arc<str>) -> Self {
        Self {
            facts: Certificate { common_name: Some(common_name), ..Certificate::default() },
            proof: Proof::Proxy,
        }
    }

    /// The same, of whichever authority a link asks for.
    pub(crate) fn presumed(common_name: &str) -> Self {
        Self { proof: Proof::Presumed, ..Self::named(common_name.into()) }
    }

    /// Whether its chain leads to one of these authorities.
    pub(super) fn is_issued_by(&self, authorities: &Clients) -> bool {
        match &self.proof {
            Proof::Handshake(chain, standing) => {
                // An intermediate may be in `tls.client_ca`, and not in the chain.
                let trusted = standing.live.revocation();
                let is_above = |der: &&CertificateDer<'_>| {
                    let key = x509_parser::parse_x509_certificate(der)
                        .ok()
                        .map(|(_, ca)| ca.tbs_certificate.subject_pki.raw);
                    standing
                        .path
                        .certificates()
                        .iter()
                        .any(|issued| Some(&*issued.issuer_key) == key)
                };
                let above = trusted.iter().flat_map(|check| check.authorities()).filter(is_above);
                let intermediates = Vec::from_iter(chain[1..].iter().chain(above).cloned());
                authorities.verify(&chain[0], &intermediates, UnixTime::now()).is_ok()
            }
            Proof::Proxy => false,
            Proof::Presumed => true,
        }
    }

    fn leaf(&self) -> Option<&CertificateDer<'static>> {
        if let Proof::Handshake(chain, _) = &self.proof { chain.first() } else { None }
    }

    /// The subject's common name, if it has exactly one.
    #[must_use]
    pub(crate) fn common_name(&self) -> Option<&Arc<str>> {
        self.facts.common_name.as_ref()
    }

    pub(super) fn add_to(&self, login: &mut Login) {
        login.certificate = Some(self.facts.clone());
        if let Proof::Handshake(_, standing) = &self.proof {
            // A certificate is valid throughout the second of its `notAfter`.
            let end = u64::try_from(standing.path.not_after()).unwrap_or(0).saturating_add(1);
            login.expire_by(end.saturating_mul(1_000));
            login.credentials.push(Arc::clone(standing) as Arc<dyn Credential>);
        }
    }

    /// The certificate in base64, as EMQX fills `${cert_pem}`.
    pub(super) fn base64(&self) -> Option<String> {
        self.leaf().map(|der| BASE64.encode(der))
    }

    /// A name in the certificate. An attribute of the subject must occur exactly once.
    pub(super) fn field(&self, field: CertificateField) -> Option<String> {
        let parsed = self.leaf().and_then(|der| x509_parser::parse_x509_certificate(der).ok());
        let parsed = parsed.map(|(_, cert)| cert);
        let attribute = |oid: &Oid<'_>| {
            let mut all = parsed.as_ref()?.subject().iter_by_oid(oid);
            let (Some(only), None) = (all.next(), all.next()) else { return None };
            only.as_str().ok().map(str::to_owned)
        };
        let alternative = || {
            let names = &parsed.as_ref()?.subject_alternative_name().ok()??.value.general_names;
            names.iter().find_map(|name| match (field, name) {
                (CertificateField::SanDns, GeneralName::DNSName(text))
                | (CertificateField::SanUri, GeneralName::URI(text))
                | (CertificateField::SanEmail, GeneralName::RFC822Name(text)) => {
                    Some((*text).to_owned())
                }
                _ => None,
            })
        };
        let name = match field {
            _ if matches!(self.proof, Proof::Presumed) => {
                self.facts.common_name.as_deref().map(str::to_owned)
            }
            CertificateField::Cn => self.facts.common_name.as_deref().map(str::to_owned),
            CertificateField::Subject => self.facts.subject.clone(),
            CertificateField::O => attribute(&OID_X509_ORGANIZATION_NAME),
            CertificateField::Ou => attribute(&OID_X509_ORGANIZATIONAL_UNIT),
            CertificateField::SerialNumber => attribute(&OID_X509_SERIALNUMBER),
            CertificateField::Uid => attribute(&OID_UID),
            CertificateField::SanDns | CertificateField::SanUri | CertificateField::SanEmail => {
                alternative()
            }
        };
        name.filter(|name| !name.is_empty())
    }
}

impl Credential for Standing {
    fn withdrawn(&self) -> Option<&'static str> {
        self.live.revocation()?.check(&self.path, now_secs()).err().map(Refusal::as_str)
    }

    fn marks(&self) -> Vec<Mark> {
        let mark = |issued: &Issued| Mark::Certificate {
            issuer: Stamp::of(&[&issued.issuer_name]),
            serial: issued.serial.clone(),
        };
        self.path.certificates().iter().map(mark).collect()
    }
}
