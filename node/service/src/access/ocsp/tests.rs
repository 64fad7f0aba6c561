use std::time::Duration;

use rcgen::{CertificateParams, DnType, ExtendedKeyUsagePurpose, Issuer, KeyPair, SigningKey as _};
use rustls::pki_types::CertificateDer;
use verge_mesh::revocation::{Issued, Lists, Revocation};
use x509_cert::der::asn1::{BitString, ObjectIdentifier, OctetString};
use x509_cert::der::{DateTime, Decode, Encode};
use x509_cert::ext::pkix::CrlReason;
use x509_cert::spki::AlgorithmIdentifierOwned;
use x509_ocsp::{
    BasicOcspResponse, CertStatus, OcspGeneralizedTime, OcspResponse, ResponderId, ResponseData,
    RevokedInfo, SingleResponse,
};

use super::message::{self, Status};

const NOW: i64 = 1_900_000_000;
const ECDSA_SHA256: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.2.840.10045.4.3.2");

struct Holder {
    cert: CertificateDer<'static>,
    issuer: Issuer<'static, KeyPair>,
}

impl Holder {
    fn new(name: &str, parent: Option<&Self>, is_responder: bool) -> Self {
        let mut params = CertificateParams::default();
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        params.distinguished_name.push(DnType::CommonName, name);
        params
            .extended_key_usages
            .extend(is_responder.then_some(ExtendedKeyUsagePurpose::OcspSigning));
        let cert = parent
            .map_or_else(|| params.self_signed(&key), |it| params.signed_by(&key, &it.issuer));
        Self { cert: cert.unwrap().into(), issuer: Issuer::new(params, key) }
    }

    fn issue(&self, name: &str) -> Issued {
        let check = Revocation::new(vec![self.cert.clone()], Lists::default());
        check.path(&[Self::new(name, Some(self), false).cert]).unwrap().certificates()[0].clone()
    }

    /// A response that it signs, valid from and until these seconds after [`NOW`].
    fn respond(
        &self,
        about: &Issued,
        cert_status: CertStatus,
        (from, until): (i64, Option<i64>),
    ) -> Vec<u8> {
        let single = SingleResponse {
            cert_id: message::id_of(about).unwrap(),
            cert_status,
            this_update: time(from),
            next_update: until.map(time),
            single_extensions: None,
        };
        let data = ResponseData {
            version: <_>::default(),
            responder_id: ResponderId::ByKey(OctetString::new([0; 20]).unwrap()),
            produced_at: time(from),
            responses: vec![single],
            response_extensions: None,
        };
        let signature = self.issuer.key().sign(&data.to_der().unwrap()).unwrap();
        let basic = BasicOcspResponse {
            tbs_response_data: data,
            signature_algorithm: AlgorithmIdentifierOwned { oid: ECDSA_SHA256, parameters: None },
            signature: BitString::from_bytes(&signature).unwrap(),
            certs: Some(vec![x509_cert::Certificate::from_der(&self.cert).unwrap()]),
        };
        OcspResponse::successful(basic).unwrap().to_der().unwrap()
    }
}

fn time(after_now: i64) -> OcspGeneralizedTime {
    DateTime::from_unix_duration(Duration::from_secs((NOW + after_now).cast_unsigned()))
        .unwrap()
        .into()
}

fn status(response: &[u8], about: &Issued) -> Option<Status> {
    message::status(response, about, NOW).ok().map(|(status, _)| status)
}

#[test]
fn security_only_the_issuer_and_its_responders_are_believed() {
    let (root, stranger) = (Holder::new("root", None, false), Holder::new("root", None, true));
    let car = root.issue("car");
    for (signer, is_believed) in [
        (&root, true),
        (&Holder::new("responder", Some(&root), true), true),
        (&Holder::new("van", Some(&root), false), false),
        (&Holder::new("responder", Some(&stranger), true), false),
        (&stranger, false),
    ] {
        let response = signer.respond(&car, CertStatus::good(), (0, None));
        assert_eq!(status(&response, &car), is_believed.then_some(Status::Good));
    }
}

#[test]
fn security_a_response_counts_for_its_certificate_and_its_time() {
    let root = Holder::new("root", None, false);
    let (car, van) = (root.issue("car"), root.issue("van"));
    assert_eq!(status(&root.respond(&van, CertStatus::good(), (0, None)), &car), None);
    for (validity, counts) in [
        ((-9_000, Some(1)), true),
        ((-9, Some(-1)), false),
        ((-9_000, None), false),
        ((60, None), true),
        ((900, None), false),
    ] {
        assert_eq!(
            status(&root.respond(&car, CertStatus::good(), validity), &car).is_some(),
            counts,
            "{validity:?}"
        );
    }
    let whole = root.respond(&car, CertStatus::good(), (0, None));
    assert!((0..whole.len()).all(|end| status(&whole[..end], &car).is_none()));
}

#[test]
fn a_hold_is_told_from_a_revocation() {
    let root = Holder::new("root", None, false);
    let car = root.issue("car");
    for (revocation_reason, wanted) in [
        (Some(CrlReason::CertificateHold), Status::Held),
        (Some(CrlReason::KeyCompromise), Status::Revoked),
        (None, Status::Revoked),
    ] {
        let revoked =
            CertStatus::revoked(RevokedInfo { revocation_time: time(-1), revocation_reason });
        assert_eq!(status(&root.respond(&car, revoked, (0, None)), &car), Some(wanted));
    }
}
