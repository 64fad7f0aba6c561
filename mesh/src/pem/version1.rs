//! Verifies X.509 version 1 server certificates for clients; rustls verifies only version 3.
//!
//! `openssl x509 -req` without extensions writes version 1 up to OpenSSL 3.1. Such a certificate
//! has no alternative names, so the host is compared with its common name, as OpenSSL does. Its
//! issuer must itself be trusted: no path through intermediates is built.

use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key};
use rustls::{CertificateError, DigitallySignedStruct, Error, RootCertStore};
use rustls_pki_types::{
    CertificateDer, ServerName, SignatureVerificationAlgorithm, SubjectPublicKeyInfoDer, UnixTime,
};

use super::asn1::{self, BIT_STRING, Element, INTEGER};

/// A version 1 certificate (RFC 5280, section 4.1).
#[derive(Debug, Clone, Copy)]
pub struct Version1<'a> {
    der: &'a [u8],
    signed: Element<'a>,
    algorithm: Element<'a>,
    signature: &'a [u8],
    issuer: Element<'a>,
    public_key: Element<'a>,
}

impl<'a> Version1<'a> {
    /// `None` if the certificate is of another version, or malformed.
    #[must_use]
    pub fn parse(cert: &'a CertificateDer<'_>) -> Option<Self> {
        let der: &'a [u8] = cert;
        let [signed, algorithm, signature] = asn1::fields(der)[..] else { return None };
        let [serial, inner_algorithm, issuer, _, _, public_key] = signed.fields()[..] else {
            return None;
        };
        let signature = bits(signature)?;
        let is_version_1 = serial.tag == INTEGER && inner_algorithm.raw == algorithm.raw;
        is_version_1.then_some(Self { der, signed, algorithm, signature, issuer, public_key })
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
        // Name constraints are not evaluated here, so an authority that has some is skipped.
        let is_trusted = roots.roots.iter().any(|root| {
            let usable = algorithms
                .all
                .iter()
                .filter(|it| *it.signature_alg_id() == *self.algorithm.content);
            root.name_constraints.is_none()
                && *root.subject == *self.issuer.content
                && verifies(usable, &root.subject_public_key_info, self.signed.raw, self.signature)
        });
        if !is_trusted {
            return Err(CertificateError::UnknownIssuer.into());
        }
        let (_, cert) = x509_parser::parse_x509_certificate(self.der)
            .map_err(|_| CertificateError::BadEncoding)?;
        let now = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
        if now < cert.validity().not_before.timestamp() {
            return Err(CertificateError::NotValidYet.into());
        }
        if now > cert.validity().not_after.timestamp() {
            return Err(CertificateError::Expired.into());
        }
        let is_named = cert
            .subject()
            .iter_common_name()
            .any(|common| common.as_str().is_ok_and(|common| covers(common, name)));
        if is_named { Ok(()) } else { Err(CertificateError::NotValidForName.into()) }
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
