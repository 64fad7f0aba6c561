//! Encodes an OCSP request, and verifies the response.

use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use verge_mesh::revocation::Issued;
use x509_cert::der::asn1::{Null, ObjectIdentifier, OctetString};
use x509_cert::der::{Decode, Encode};
use x509_cert::ext::pkix::CrlReason;
use x509_cert::serial_number::SerialNumber;
use x509_cert::spki::AlgorithmIdentifierOwned;
use x509_ocsp::{
    BasicOcspResponse, CertId, CertStatus, OcspGeneralizedTime, OcspRequest, OcspResponse, Request,
    TbsRequest,
};
use x509_parser::der_parser::asn1_rs::BitString;
use x509_parser::prelude::{AlgorithmIdentifier, FromDer, SubjectPublicKeyInfo};

/// Every responder supports SHA-1 for naming a certificate (RFC 5019, section 2.1.1).
const SHA1: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.3.14.3.2.26");

/// Tolerated difference between the clocks of node and responder.
const SKEW_SECS: i64 = 300;

/// Oldest response without a `nextUpdate` that is accepted. It limits replays.
const AGE_SECS_MAX: i64 = 3_600;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Status {
    Good,
    Revoked,
    /// Revoked until the responder says otherwise (RFC 6960, section 2.2).
    Held,
    Unknown,
}

impl Status {
    pub(super) fn is_revoked(self) -> bool {
        matches!(self, Self::Revoked | Self::Held)
    }
}

pub(super) fn request(certificate: &Issued) -> Option<Vec<u8>> {
    let one = Request { req_cert: id_of(certificate)?, single_request_extensions: None };
    let tbs_request = TbsRequest { request_list: vec![one], ..TbsRequest::default() };
    OcspRequest { tbs_request, optional_signature: None }.to_der().ok()
}

/// The status in a response, and its `nextUpdate`.
pub(super) fn status(
    der: &[u8],
    certificate: &Issued,
    now: i64,
) -> Result<(Status, Option<i64>), String> {
    let malformed = |_| "the response is malformed".to_owned();
    let outer = OcspResponse::from_der(der).map_err(malformed)?;
    let bytes =
        outer.response_bytes.ok_or(format!("the responder said {:?}", outer.response_status))?;
    let response = BasicOcspResponse::from_der(bytes.response.as_bytes()).map_err(malformed)?;
    if is_signed(&response, certificate, now) != Some(true) {
        return Err("the response is not signed by the issuer or its responder".to_owned());
    }
    let ours = id_of(certificate).ok_or("the certificate is malformed")?;
    let is_ours = |id: &CertId| {
        (&id.serial_number, &id.issuer_key_hash) == (&ours.serial_number, &ours.issuer_key_hash)
    };
    let single = response.tbs_response_data.responses.iter().find(|it| is_ours(&it.cert_id));
    let single = single.ok_or("the response is about another certificate")?;
    let secs = |time: &OcspGeneralizedTime| time.0.to_unix_duration().as_secs().cast_signed();
    let (from, until) = (secs(&single.this_update), single.next_update.as_ref().map(secs));
    if !(from - SKEW_SECS..=until.unwrap_or(from + AGE_SECS_MAX)).contains(&now) {
        return Err("the response is out of date".to_owned());
    }
    let status = match single.cert_status {
        CertStatus::Good(_) => Status::Good,
        CertStatus::Revoked(info) if info.revocation_reason == Some(CrlReason::CertificateHold) => {
            Status::Held
        }
        CertStatus::Revoked(_) => Status::Revoked,
        CertStatus::Unknown(_) => Status::Unknown,
    };
    Ok((status, until))
}

/// Whether the issuer signed the response, or a responder that it has certified for that purpose.
fn is_signed(response: &BasicOcspResponse, certificate: &Issued, now: i64) -> Option<bool> {
    let (_, issuer) = SubjectPublicKeyInfo::from_der(&certificate.issuer_key).ok()?;
    let signed = response.tbs_response_data.to_der().ok()?;
    let algorithm = response.signature_algorithm.to_der().ok()?;
    let (_, algorithm) = AlgorithmIdentifier::from_der(&algorithm).ok()?;
    let signature = BitString::new(0, response.signature.raw_bytes());
    let has_signed = |key: &SubjectPublicKeyInfo<'_>| {
        x509_parser::verify::verify_signature(key, &algorithm, &signature, &signed).is_ok()
    };
    let is_responder = |der: Vec<u8>| {
        x509_parser::parse_x509_certificate(&der).is_ok_and(|(_, cert)| {
            let validity = cert.validity();
            cert.extended_key_usage().ok().flatten().is_some_and(|usage| usage.value.ocsp_signing)
                && (validity.not_before.timestamp()..=validity.not_after.timestamp()).contains(&now)
                && cert.verify_signature(Some(&issuer)).is_ok()
                && has_signed(cert.public_key())
        })
    };
    let mut delegates = response.certs.iter().flatten().filter_map(|cert| cert.to_der().ok());
    Some(has_signed(&issuer) || delegates.any(is_responder))
}

pub(super) fn id_of(certificate: &Issued) -> Option<CertId> {
    let (_, key) = SubjectPublicKeyInfo::from_der(&certificate.issuer_key).ok()?;
    let hash =
        |bytes: &[u8]| OctetString::new(digest(&SHA1_FOR_LEGACY_USE_ONLY, bytes).as_ref()).ok();
    Some(CertId {
        hash_algorithm: AlgorithmIdentifierOwned { oid: SHA1, parameters: Some(Null.into()) },
        issuer_name_hash: hash(&certificate.issuer_name)?,
        issuer_key_hash: hash(&key.subject_public_key.data)?,
        serial_number: SerialNumber::new(&[&[0], &certificate.serial[..]].concat()).ok()?,
    })
}
