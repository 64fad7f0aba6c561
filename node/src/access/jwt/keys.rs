//! The keys that verify tokens. `jsonwebtoken` parses them, and ring checks the signatures.

use std::path::Path;

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use jsonwebtoken::jwk::{Jwk, KeyOperations, PublicKeyUse};
use jsonwebtoken::{Algorithm, AlgorithmFamily, DecodingKey, DecodingKeyKind, Header};
use ring::{hmac, signature};
use rustls::pki_types::SubjectPublicKeyInfoDer;
use rustls::pki_types::pem::PemObject;
use verge_runtime::files::{self, Secret};
use x509_parser::oid_registry::{
    OID_KEY_TYPE_EC_PUBLIC_KEY, OID_PKCS1_RSAENCRYPTION, OID_SIG_ED25519,
};
use x509_parser::prelude::{FromDer, SubjectPublicKeyInfo};

pub(super) struct Key {
    pub(super) id: Option<String>,
    key: DecodingKey,
    /// The one algorithm that its issuer uses it with.
    algorithm: Option<Algorithm>,
}

impl Key {
    pub(super) fn of_secret(secret: &Secret, is_base64: bool) -> Result<Self, String> {
        let text = secret.expose();
        let bytes = match is_base64 {
            true => STANDARD
                .decode(text.trim())
                .map_err(|_| "secret_base64: the secret is not base64")?,
            false => text.into(),
        };
        let key =
            DecodingKey::from_secret(&bytes).map_err(|error| format!("secret_file: {error}"))?;
        Ok(Self { id: None, key, algorithm: None })
    }

    /// The key of a PEM file with a public key or a certificate.
    pub(super) fn of_file(path: &Path) -> Result<Self, String> {
        let text = files::read("public_key_file", path)?;
        let of_certificate = || {
            let der = verge_mesh::pem::read_certs(path).ok()?.into_iter().next()?;
            Some(x509_parser::parse_x509_certificate(&der).ok()?.1.public_key().raw.to_vec())
        };
        let der = SubjectPublicKeyInfoDer::from_pem_slice(text.as_bytes()).ok();
        let der = der.map(|der| der.to_vec()).or_else(of_certificate).unwrap_or_default();
        let key = SubjectPublicKeyInfo::from_der(&der).ok().and_then(|(_, info)| {
            let (kind, bytes) = (&info.algorithm.algorithm, &*info.subject_public_key.data);
            (*kind == OID_PKCS1_RSAENCRYPTION)
                .then(|| DecodingKey::from_rsa_der(bytes))
                .or_else(|| {
                    (*kind == OID_KEY_TYPE_EC_PUBLIC_KEY).then(|| DecodingKey::from_ec_der(bytes))
                })
                .or_else(|| (*kind == OID_SIG_ED25519).then(|| DecodingKey::from_ed_der(bytes)))
        });
        let unusable = || {
            format!(
                "public_key_file = {path:?}: no RSA, ECDSA or Ed25519 PUBLIC KEY or CERTIFICATE"
            )
        };
        key.map(|key| Self { id: None, key, algorithm: None }).ok_or_else(unusable)
    }

    /// A public signing key of a key set; `None` for any other entry.
    pub(super) fn of_jwk(entry: serde_json::Value) -> Option<Self> {
        // RFC 7517, sections 4.2 to 4.4. RFC 9864 gives EdDSA a second name.
        let named = entry["alg"].as_str().map(|name| name.replace("Ed25519", "EdDSA").parse());
        let algorithm = named.transpose().ok()?;
        let jwk: Jwk = serde_json::from_value(entry).ok()?;
        let key =
            DecodingKey::from_jwk(&jwk).ok().filter(|key| key.family() != AlgorithmFamily::Hmac)?;
        let signs = jwk.common.public_key_use != Some(PublicKeyUse::Encryption)
            && jwk.common.key_operations.is_none_or(|all| all.contains(&KeyOperations::Verify));
        signs.then_some(Self { id: jwk.common.key_id, key, algorithm })
    }

    /// Whether this key signed a token. The key, not the token, selects the family of algorithms.
    pub(super) fn has_signed(&self, token: &str, header: &Header) -> bool {
        let Some((message, signed)) = token.rsplit_once('.') else { return false };
        let Ok(signed) = URL_SAFE_NO_PAD.decode(signed) else { return false };
        let message = message.as_bytes();
        let with = |algorithm: &'static dyn signature::VerificationAlgorithm| {
            self.key.try_get_as_bytes().is_ok_and(|key| {
                signature::UnparsedPublicKey::new(algorithm, key).verify(message, &signed).is_ok()
            })
        };
        let mac = |algorithm| {
            self.key.try_get_as_bytes().is_ok_and(|key| {
                hmac::verify(&hmac::Key::new(algorithm, key), message, &signed).is_ok()
            })
        };
        let rsa = |parameters: &'static signature::RsaParameters| match self.key.kind() {
            DecodingKeyKind::RsaModulusExponent { n, e } => {
                // Some issuers pad the modulus with a zero byte, which ring refuses.
                let (n, e) = (n.strip_prefix(&[0]).unwrap_or(n), &e[..]);
                signature::RsaPublicKeyComponents { n, e }
                    .verify(parameters, message, &signed)
                    .is_ok()
            }
            DecodingKeyKind::SecretOrDer(_) => with(parameters),
        };
        match (self.key.family(), header.alg) {
            _ if self.algorithm.is_some_and(|algorithm| algorithm != header.alg) => false,
            (AlgorithmFamily::Hmac, Algorithm::HS256) => mac(hmac::HMAC_SHA256),
            (AlgorithmFamily::Hmac, Algorithm::HS384) => mac(hmac::HMAC_SHA384),
            (AlgorithmFamily::Hmac, Algorithm::HS512) => mac(hmac::HMAC_SHA512),
            (AlgorithmFamily::Rsa, Algorithm::RS256) => rsa(&signature::RSA_PKCS1_2048_8192_SHA256),
            (AlgorithmFamily::Rsa, Algorithm::RS384) => rsa(&signature::RSA_PKCS1_2048_8192_SHA384),
            (AlgorithmFamily::Rsa, Algorithm::RS512) => rsa(&signature::RSA_PKCS1_2048_8192_SHA512),
            (AlgorithmFamily::Rsa, Algorithm::PS256) => rsa(&signature::RSA_PSS_2048_8192_SHA256),
            (AlgorithmFamily::Rsa, Algorithm::PS384) => rsa(&signature::RSA_PSS_2048_8192_SHA384),
            (AlgorithmFamily::Rsa, Algorithm::PS512) => rsa(&signature::RSA_PSS_2048_8192_SHA512),
            (AlgorithmFamily::Ec, Algorithm::ES256) => with(&signature::ECDSA_P256_SHA256_FIXED),
            (AlgorithmFamily::Ec, Algorithm::ES384) => with(&signature::ECDSA_P384_SHA384_FIXED),
            (AlgorithmFamily::Ed, Algorithm::EdDSA) => with(&signature::ED25519),
            _ => false,
        }
    }
}
