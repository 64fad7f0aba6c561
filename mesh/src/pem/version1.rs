//! Verifies X.509 version 1 leaf certificates; rustls verifies only version 3.
//!
//! `openssl x509 -req` without extensions writes version 1 up to OpenSSL 3.1. A server's has no
//! alternative names, so the host is compared with its common name, as OpenSSL does, and its issuer
//! must itself be trusted. A client's may also come from version 3 intermediates that it presents.
//! Name constraints are not evaluated, so an authority that has any is skipped.

use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key};
use rustls::{CertificateError, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};
use rustls_pki_types::{
    CertificateDer, ServerName, SignatureVerificationAlgorithm, SubjectPublicKeyInfoDer, UnixTime,
};
use x509_parser::oid_registry::OID_X509_EXT_NAME_CONSTRAINTS;
use x509_parser::parse_x509_certificate;
use x509_parser::prelude::{ParsedExtension, X509Certificate, X509Extension};

use super::asn1::{self, BIT_STRING, Element, INTEGER};

/// Most intermediates above a client's certificate.
const INTERMEDIATES_MAX: u32 = 6;

/// A version 1 certificate (RFC 5280, section 4.1).
#[derive(Debug, Clone, Copy)]
pub struct Version1<'a> {
    der: &'a [u8],
    public_key: Element<'a>,
}

impl<'a> Version1<'a> {
    /// `None` if the certificate is of another version, or malformed.
    #[must_use]
    pub fn parse(cert: &'a CertificateDer<'_>) -> Option<Self> {
        let der: &'a [u8] = cert;
        let [signed, algorithm, _] = asn1::fields(der)[..] else { return None };
        let [serial, inner_algorithm, _, _, _, public_key] = signed.fields()[..] else {
            return None;
        };
        let is_version_1 = serial.tag == INTEGER && inner_algorithm.raw == algorithm.raw;
        is_version_1.then_some(Self { der, public_key })
    }

    /// Checks issuer, validity and name.
    ///
    /// # Errors
    /// The first of them that is wrong.
    pub fn verify_server(
        &self,
        name: &ServerName<'_>,
        roots: &RootCertStore,
        algorithms: &WebPkiSupportedAlgorithms,
        now: UnixTime,
    ) -> Result<(), Error> {
        let cert = self.verify(&[], roots, algorithms, now)?;
        let is_named = cert
            .subject()
            .iter_common_name()
            .any(|common| common.as_str().is_ok_and(|common| covers(common, name)));
        if is_named { Ok(()) } else { Err(CertificateError::NotValidForName.into()) }
    }

    /// Checks the issuers and validity of a client's certificate.
    ///
    /// # Errors
    /// The first of them that is wrong.
    pub fn verify_client(
        &self,
        intermediates: &[CertificateDer<'_>],
        roots: &RootCertStore,
        algorithms: &WebPkiSupportedAlgorithms,
        now: UnixTime,
    ) -> Result<(), Error> {
        self.verify(intermediates, roots, algorithms, now).map(drop)
    }

    fn verify(
        &self,
        intermediates: &[CertificateDer<'_>],
        roots: &RootCertStore,
        algorithms: &WebPkiSupportedAlgorithms,
        now: UnixTime,
    ) -> Result<X509Certificate<'a>, Error> {
        let now = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
        let (_, cert) =
            parse_x509_certificate(self.der).map_err(|_| CertificateError::BadEncoding)?;
        if !is_trusted(self.der, intermediates, roots, algorithms, now) {
            return Err(CertificateError::UnknownIssuer.into());
        }
        if now < cert.validity().not_before.timestamp() {
            return Err(CertificateError::NotValidYet.into());
        }
        if now > cert.validity().not_after.timestamp() {
            return Err(CertificateError::Expired.into());
        }
        Ok(cert)
    }

    /// Checks that the peer of a TLS 1.2 handshake holds the certificate's key.
    ///
    /// # Errors
    /// The signature is wrong, or of an unsupported scheme.
    pub fn verify_tls12_signature(
        &self,
        message: &[u8],
        signed: &DigitallySignedStruct,
        algorithms: &WebPkiSupportedAlgorithms,
    ) -> Result<HandshakeSignatureValid, Error> {
        let schemes = algorithms.mapping.iter().filter(|(scheme, _)| *scheme == signed.scheme);
        let usable = schemes.flat_map(|(_, usable)| usable.iter());
        if verifies(usable, self.public_key.content, message, signed.signature()) {
            Ok(HandshakeSignatureValid::assertion())
        } else {
            Err(CertificateError::BadSignature.into())
        }
    }

    /// Checks that the peer of a TLS 1.3 handshake holds the certificate's key.
    ///
    /// # Errors
    /// The signature is wrong, or of an unsupported scheme.
    pub fn verify_tls13_signature(
        &self,
        message: &[u8],
        signed: &DigitallySignedStruct,
        algorithms: &WebPkiSupportedAlgorithms,
    ) -> Result<HandshakeSignatureValid, Error> {
        let key = SubjectPublicKeyInfoDer::from(self.public_key.raw);
        verify_tls13_signature_with_raw_key(message, &key, signed, algorithms)
    }
}

/// Whether a chain of signatures leads from a certificate to a trusted authority.
fn is_trusted<'a>(
    mut der: &'a [u8],
    intermediates: &'a [CertificateDer<'_>],
    roots: &RootCertStore,
    algorithms: &WebPkiSupportedAlgorithms,
    now: i64,
) -> bool {
    for below in 0..=INTERMEDIATES_MAX {
        let [signed, algorithm, signature] = asn1::fields(der)[..] else { return false };
        let (Ok((_, cert)), Some(signature)) = (parse_x509_certificate(der), bits(signature))
        else {
            return false;
        };
        let issuer = content(cert.issuer().as_raw());
        let is_issuer = |name: &[u8], key_info: &[u8]| {
            let usable = algorithms.all.iter();
            let usable = usable.filter(|it| *it.signature_alg_id() == *algorithm.content);
            name == issuer && verifies(usable, key_info, signed.raw, signature)
        };
        let mut anchors = roots.roots.iter().filter(|root| root.name_constraints.is_none());
        if anchors.any(|root| is_issuer(&root.subject, &root.subject_public_key_info)) {
            return true;
        }
        let next = intermediates.iter().take(INTERMEDIATES_MAX as usize).find(|der| {
            parse_x509_certificate(der).is_ok_and(|(_, it)| {
                may_issue(&it, below, now)
                    && is_issuer(content(it.subject().as_raw()), content(it.public_key().raw))
            })
        });
        let Some(next) = next else { return false };
        der = next;
    }
    false
}

/// Whether an intermediate may issue client certificates through `below` further intermediates.
fn may_issue(cert: &X509Certificate<'_>, below: u32, now: i64) -> bool {
    let validity = cert.validity();
    let is_authority = cert.basic_constraints().ok().flatten().is_some_and(|it| {
        it.value.ca && it.value.path_len_constraint.is_none_or(|max| below <= max)
    });
    let permits = |extension: &X509Extension<'_>| {
        let parsed = extension.parsed_extension();
        if let ParsedExtension::KeyUsage(usage) = parsed {
            usage.key_cert_sign()
        } else if let ParsedExtension::ExtendedKeyUsage(usage) = parsed {
            usage.client_auth
        } else {
            let is_understood = matches!(parsed, ParsedExtension::BasicConstraints(_));
            let restricts_names = extension.oid == OID_X509_EXT_NAME_CONSTRAINTS;
            is_understood || !(extension.critical || restricts_names)
        }
    };
    (validity.not_before.timestamp()..=validity.not_after.timestamp()).contains(&now)
        && is_authority
        && cert.extensions().iter().all(permits)
}

/// Whether the holder of a key signed a message. `key_info` is a whole `SubjectPublicKeyInfo`.
pub(crate) fn is_signed(
    key_info: &[u8],
    scheme: SignatureScheme,
    message: &[u8],
    signature: &[u8],
) -> bool {
    let mapping = crate::tls::provider().signature_verification_algorithms.mapping;
    let usable = mapping.iter().filter(|(known, _)| *known == scheme).flat_map(|(_, it)| it.iter());
    verifies(usable, content(key_info), message, signature)
}

/// The value of a DER element; empty if it is malformed.
fn content(der: &[u8]) -> &[u8] {
    Element::split(der).map_or(&[], |(element, _)| element.content)
}

/// Whether one of the algorithms verifies a signature. `key_info` is the content of a
/// `SubjectPublicKeyInfo`.
fn verifies(
    mut algorithms: impl Iterator<Item = &'static &'static dyn SignatureVerificationAlgorithm>,
    key_info: &[u8],
    message: &[u8],
    signature: &[u8],
) -> bool {
    let Some((key_type, rest)) = Element::split(key_info) else { return false };
    let Some(key) = Element::split(rest).and_then(|(key, _)| bits(key)) else { return false };
    algorithms.any(|algorithm| {
        *algorithm.public_key_alg_id() == *key_type.content
            && algorithm.verify_signature(key, message, signature).is_ok()
    })
}

/// The bytes of a bit string without unused bits.
fn bits(element: Element<'_>) -> Option<&[u8]> {
    element.content.strip_prefix(&[0]).filter(|_| element.tag == BIT_STRING)
}

/// Whether a common name stands for a host. `*.` stands for one label above at least two.
fn covers(common_name: &str, name: &ServerName<'_>) -> bool {
    let host = name.to_str();
    match common_name.strip_prefix("*.") {
        Some(parent) => {
            matches!(name, ServerName::DnsName(_))
                && parent.contains('.')
                && host.split_once('.').is_some_and(|(_, rest)| rest.eq_ignore_ascii_case(parent))
        }
        None => host.eq_ignore_ascii_case(common_name),
    }
}
