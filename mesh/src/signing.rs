//! Signs data with a node's mesh key, and verifies other nodes' signatures.

use rustls::SignatureScheme;
use rustls::pki_types::{CertificateDer, UnixTime};
use verge_model::NodeId;

use crate::identity::MeshIdentity;
use crate::pem::version1::is_signed;
use crate::{peer, tls};

/// The schemes that a node signs with: one for each kind of key.
const SCHEMES: [SignatureScheme; 4] = [
    SignatureScheme::ECDSA_NISTP256_SHA256,
    SignatureScheme::ECDSA_NISTP384_SHA384,
    SignatureScheme::ED25519,
    SignatureScheme::RSA_PSS_SHA256,
];

/// Signs with a node's mesh key.
#[derive(Debug)]
pub struct Signer(Box<dyn rustls::sign::Signer>);

impl Signer {
    /// The scheme's number in TLS, followed by the signature.
    ///
    /// # Errors
    /// The system gives no randomness.
    pub fn sign(&self, message: &[u8]) -> Result<Vec<u8>, rustls::Error> {
        Ok([&self.0.scheme().to_array()[..], &self.0.sign(message)?].concat())
    }
}

impl MeshIdentity {
    /// This node's chain, as the concatenation of its certificates.
    #[must_use]
    pub fn certificates(&self) -> Vec<u8> {
        self.chain.iter().flat_map(|cert| cert.iter().copied()).collect()
    }

    /// A signer with this node's key.
    ///
    /// # Errors
    /// The key supports none of the schemes.
    pub fn signer(&self) -> Result<Signer, rustls::Error> {
        let key = tls::provider().key_provider.load_private_key(self.key.clone_key())?;
        let unsupported = || rustls::Error::General("the mesh key cannot sign".to_owned());
        key.choose_scheme(&SCHEMES).map(Signer).ok_or_else(unsupported)
    }

    /// The node that signed `message`. Its chain must have been valid at `signed_at`, and must not
    /// be revoked now.
    ///
    /// # Errors
    /// Why the signature does not count.
    pub fn signer_of(
        &self,
        message: &[u8],
        (certificates, signature): (&[u8], &[u8]),
        signed_at: UnixTime,
    ) -> Result<NodeId, String> {
        let chain = chain_of(certificates);
        let leaf = chain.first().and_then(|der| x509_parser::parse_x509_certificate(der).ok());
        let key = leaf.map(|(_, cert)| cert.tbs_certificate.subject_pki.raw);
        let (Some(key), Some((scheme, signature))) = (key, signature.split_first_chunk()) else {
            return Err("it is not signed".to_owned());
        };
        self.check_chain(&chain, signed_at).map_err(|error| error.to_string())?;
        let scheme = SignatureScheme::from(u16::from_be_bytes(*scheme));
        if !SCHEMES.contains(&scheme) || !is_signed(key, scheme, message, signature) {
            return Err("its signature is wrong".to_owned());
        }
        peer::node_of(&chain).map(|named| named.node).map_err(|error| error.to_string())
    }
}

/// From when all certificates of a [concatenated chain](MeshIdentity::certificates) are valid.
#[must_use]
pub fn valid_from(certificates: &[u8]) -> UnixTime {
    let start = |der: CertificateDer<'_>| {
        let (_, cert) = x509_parser::parse_x509_certificate(&der).ok()?;
        u64::try_from(cert.validity().not_before.timestamp()).ok()
    };
    let secs = chain_of(certificates).into_iter().filter_map(start).max().unwrap_or(0);
    UnixTime::since_unix_epoch(std::time::Duration::from_secs(secs))
}

/// The certificates of a concatenated chain.
pub(crate) fn chain_of(mut certificates: &[u8]) -> Vec<CertificateDer<'_>> {
    let mut chain = Vec::new();
    while let Ok((rest, _)) = x509_parser::parse_x509_certificate(certificates) {
        chain.push(CertificateDer::from(&certificates[..certificates.len() - rest.len()]));
        certificates = rest;
    }
    chain
}
