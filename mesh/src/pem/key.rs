//! Reads a private key, and explains why one cannot sign.

use std::ops::RangeInclusive;
use std::path::Path;
use std::sync::Arc;

use rustls::sign::SigningKey;
use rustls_pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};
use x509_parser::asn1_rs::Oid;

use super::asn1::{self, CONTEXT_0, Element, INTEGER, Kind, OCTET_STRING, OID, SEQUENCE};
use super::decrypt::decrypt;
use super::{Passphrase, Setting, SettingError, Wanted, select, shell_word};

/// The sizes of RSA keys that `ring` signs with.
const RSA_BITS: RangeInclusive<usize> = 2_048..=4_096;

/// Longest object identifier that a message repeats.
const OID_BYTES_MAX: usize = 64;

const SUPPORTED: &str = "use RSA with 2048, 3072 or 4096 bits, ECDSA on P-256 or P-384, or Ed25519";

const RSA: &str = "1.2.840.113549.1.1.1";
const EC: &str = "1.2.840.10045.2.1";
const P_256: &str = "1.2.840.10045.3.1.7";
const P_384: &str = "1.3.132.0.34";

/// The names of unsupported algorithms and curves.
const NAMES: [(&str, &str); 13] = [
    ("1.2.840.113549.1.1.10", "RSA-PSS"),
    ("1.2.840.10040.4.1", "DSA"),
    ("1.3.101.110", "X25519"),
    ("1.3.101.111", "X448"),
    ("1.3.101.113", "Ed448"),
    ("1.2.840.10045.3.1.1", "P-192 (prime192v1)"),
    ("1.3.132.0.33", "P-224 (secp224r1)"),
    ("1.3.132.0.35", "P-521 (secp521r1)"),
    ("1.3.132.0.10", "secp256k1"),
    ("1.3.36.3.3.2.8.1.1.7", "brainpoolP256r1"),
    ("1.3.36.3.3.2.8.1.1.11", "brainpoolP384r1"),
    ("1.3.36.3.3.2.8.1.1.13", "brainpoolP512r1"),
    ("1.2.156.10197.1.301", "SM2"),
];

/// A private key that can sign.
pub(crate) struct PrivateKey {
    pub(super) der: PrivateKeyDer<'static>,
    pub(super) signer: Arc<dyn SigningKey>,
    /// The `SubjectPublicKeyInfo` that a certificate for this key contains.
    public: Vec<u8>,
}

impl PrivateKey {
    /// Reads the first key of a file.
    pub(crate) fn load(
        file: Setting<'_>,
        passphrase: Passphrase<'_>,
    ) -> Result<Self, SettingError> {
        let der = read(file, passphrase)?;
        let signer = rustls::crypto::ring::sign::any_supported_type(&der)
            .map_err(|_| file.unusable(why_unusable(&der, file.path)))?;
        let public = signer.public_key().map(|spki| spki.to_vec()).unwrap_or_default();
        Ok(Self { der, signer, public })
    }

    /// Whether a certificate of any X.509 version is for this key.
    pub(crate) fn is_key_of(&self, cert: &CertificateDer<'_>) -> bool {
        x509_parser::parse_x509_certificate(cert)
            .is_ok_and(|(_, cert)| *cert.public_key().raw == *self.public)
    }

    /// The key as PKCS #8, whatever its form in the file.
    pub(crate) fn to_pkcs8(&self) -> PrivatePkcs8KeyDer<'static> {
        let secret = self.der.secret_der();
        if matches!(self.der, PrivateKeyDer::Pkcs8(_)) {
            return secret.to_vec().into();
        }
        let algorithm = asn1::fields(&self.public).first().map(|it| it.raw.to_vec());
        let version = asn1::encode(INTEGER, &[0]);
        let fields = [version, algorithm.unwrap_or_default(), asn1::encode(OCTET_STRING, secret)];
        asn1::encode(SEQUENCE, &fields.concat()).into()
    }
}

/// The first key of a file, decrypted if need be.
pub(super) fn read(
    file: Setting<'_>,
    passphrase: Passphrase<'_>,
) -> Result<PrivateKeyDer<'static>, SettingError> {
    let mut section = select(file.path, Wanted::Key).map_err(|error| file.error(error))?.remove(0);
    if matches!(section.kind, Kind::EncryptedPkcs8 | Kind::EncryptedLegacy(_)) {
        section = decrypt(&section, file, passphrase)?;
    }
    Ok(if section.kind == Kind::Pkcs1 {
        PrivateKeyDer::Pkcs1(section.der.into())
    } else if section.kind == Kind::Sec1 {
        PrivateKeyDer::Sec1(section.der.into())
    } else {
        PrivateKeyDer::Pkcs8(section.der.into())
    })
}

/// The cause for which rustls refused a key; its own error is the same for all causes.
fn why_unusable(key: &PrivateKeyDer<'_>, path: &Path) -> String {
    let fields = asn1::fields(key.secret_der());
    let cause = if matches!(key, PrivateKeyDer::Pkcs1(_)) {
        why_not_rsa(&fields)
    } else if matches!(key, PrivateKeyDer::Sec1(_)) {
        let parameters = fields.iter().find(|field| field.tag == CONTEXT_0);
        Some(why_not_ec(parameters.and_then(|it| it.fields().first().copied()), path))
    } else {
        why_not_pkcs8(&fields, path)
    };
    cause.unwrap_or_else(|| "the private key is damaged".to_owned())
}

fn why_not_pkcs8(fields: &[Element<'_>], path: &Path) -> Option<String> {
    let algorithm = fields.get(1)?.fields();
    let oid = dotted(*algorithm.first()?)?;
    match oid.as_str() {
        RSA => why_not_rsa(&asn1::fields(fields.get(2)?.content)),
        EC => Some(why_not_ec(algorithm.get(1).copied(), path)),
        // Ed25519 is supported.
        "1.3.101.112" => None,
        other => Some(format!("the key type {} is not supported: {SUPPORTED}", name_of(other))),
    }
}

fn why_not_rsa(fields: &[Element<'_>]) -> Option<String> {
    let modulus = fields.get(1)?.content;
    let modulus = modulus.strip_prefix(&[0]).unwrap_or(modulus);
    let bits = modulus.len() * 8 - modulus.first()?.leading_zeros() as usize;
    let cause = if !RSA_BITS.contains(&bits) || !bits.is_multiple_of(1_024) {
        format!("an RSA key of {bits} bits is not supported")
    } else if fields.get(2)?.content.len() < 3 {
        "an RSA key with a public exponent below 65537 is not supported".to_owned()
    } else if *fields.first()?.content != [0] {
        "an RSA key with more than two primes is not supported".to_owned()
    } else {
        return None;
    };
    Some(format!("{cause}: {SUPPORTED}"))
}

fn why_not_ec(parameters: Option<Element<'_>>, path: &Path) -> String {
    let cause = match parameters.and_then(dotted).as_deref() {
        Some(P_256 | P_384) => "the EC key lacks a valid uncompressed public key",
        Some(curve) => {
            return format!("the curve {} is not supported: {SUPPORTED}", name_of(curve));
        }
        None => "the EC key does not name its curve",
    };
    format!(
        "{cause}; convert it with `openssl ec -in {} -param_enc named_curve -conv_form \
         uncompressed -out key.pem`",
        shell_word(path)
    )
}

/// An object identifier as dotted numbers.
fn dotted(element: Element<'_>) -> Option<String> {
    let is_oid = element.tag == OID && element.content.len() <= OID_BYTES_MAX;
    is_oid.then(|| Oid::new(element.content.into()).to_id_string())
}

fn name_of(oid: &str) -> &str {
    NAMES.into_iter().find(|(known, _)| *known == oid).map_or(oid, |(_, name)| name)
}
