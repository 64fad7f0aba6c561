//! The connection on which a node without a valid certificate asks an issuer for one.
//!
//! It uses the mesh's port with its own ALPN, and one stream for each message:
//!
//! ```text
//! applicant                                          issuer
//!           ◀─ the mesh's authorities
//!              checks them against its pin, and the issuer's chain against them
//!           ─▶ public key, signature of the TLS exporter, request
//!           ◀─ answer
//! ```

mod client;
pub(crate) mod server;

use rcgen::PublicKeyData as _;
use ring::digest::{SHA256, digest};

pub use self::client::{Session, SessionError};
pub use self::server::Applicant;
use crate::MeshIdentity;
use crate::pki::{self, PkiError};
use crate::quic::Connection;

pub(crate) const ALPN: &[u8] = b"verge-enrol/1";

/// A node's own key, on P-256.
pub struct OwnKey(rcgen::KeyPair);

impl OwnKey {
    /// Reads a key in PEM, or makes a new one.
    ///
    /// # Errors
    /// The text is no key.
    pub fn new(pem: Option<&str>) -> Result<Self, PkiError> {
        Ok(Self(pem.map_or_else(pki::new_key, rcgen::KeyPair::from_pem)?))
    }

    /// The private key in PEM.
    #[must_use]
    pub fn to_pem(&self) -> String {
        self.0.serialize_pem()
    }

    /// Its `SubjectPublicKeyInfo`.
    #[must_use]
    pub fn public_key(&self) -> Vec<u8> {
        self.0.subject_public_key_info()
    }
}

impl MeshIdentity {
    /// What a join token pins: the fingerprint of the mesh's authorities.
    #[must_use]
    pub fn pin(&self) -> String {
        fingerprint(&self.authorities())
    }

    /// Whether a token with this pin still finds this node genuine.
    #[must_use]
    pub fn satisfies_pin(&self, pin: &str) -> bool {
        let verdict = client::check_pinned(&self.authorities(), &self.chain, pin);
        !matches!(verdict, Err(SessionError::OtherMesh))
    }

    /// The mesh's authorities in PEM.
    #[must_use]
    pub fn authorities_pem(&self) -> String {
        pki::to_pem(self.revocation.authorities())
    }

    pub(crate) fn authorities(&self) -> Vec<u8> {
        self.revocation.authorities().iter().flat_map(|it| it.iter().copied()).collect()
    }
}

/// SHA-256 in hexadecimal.
#[must_use]
pub fn fingerprint(bytes: &[u8]) -> String {
    hex::encode(digest(&SHA256, bytes))
}

/// What an applicant signs, which binds its key to this connection.
fn challenge(conn: &Connection) -> Option<Vec<u8>> {
    Some([ALPN, b"\0", &conn.export_secret(b"EXPORTER-verge-enrol")?].concat())
}

async fn send(conn: &Connection, message: &[u8]) -> Option<()> {
    conn.open_uni().await.ok()?.write_all(message).await.ok()
}

async fn receive(conn: &Connection, bytes_max: usize) -> Option<Vec<u8>> {
    let message = conn.accept_uni().await.ok()?.read_up_to(bytes_max + 1).await.ok();
    message.filter(|message| message.len() <= bytes_max)
}
