//! The applicant's end.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use crate::quic::{Connection, Endpoint};
use quinn::crypto::rustls::QuicClientConfig;
use quinn::{ConnectionError, EndpointConfig, TransportErrorCode};
use rcgen::SigningKey as _;
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{AlertDescription, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};
use tokio::time::timeout;
use verge_model::NodeId;

use super::server::ANSWER_TIMEOUT;
use super::{ALPN, OwnKey, challenge, fingerprint, receive, send};
use crate::key_exchange::dialling_provider;
use crate::pki::MESH_NAME;
use crate::signing::{chain_of, valid_from};
use crate::{MeshIdentity, close, peer, provider};

const OPEN_TIMEOUT: Duration = Duration::from_secs(10);
const CLOSE_TIMEOUT: Duration = Duration::from_millis(100);
const AUTHORITIES_BYTES_MAX: usize = 1 << 20;
/// Most certificates that were put before or after those of a pin.
const ADDED_AUTHORITIES_MAX: usize = 8;
const ANSWER_BYTES_MAX: usize = 64 << 20;

/// Why there is no answer from an issuer.
#[derive(Debug, thiserror::Error)]
pub enum SessionError {
    /// Nothing came in time.
    #[error("no answer: is the issuer running, and its UDP port open?")]
    Timeout,
    /// The node there does not enrol.
    #[error("the node there is no issuer with fleet.ca_dir")]
    NoIssuer,
    /// The pin does not match.
    #[error(
        "the join token is of another mesh: the CA there is not the one that it pins, or has changed since"
    )]
    OtherMesh,
    /// The node's chain is not valid.
    #[error("the certificate there is refused: {0}")]
    Untrusted(#[from] Error),
    /// The socket or the connection failed.
    #[error("{0}")]
    Transport(String),
}

/// A connection to a node that is not authenticated yet.
pub struct Session {
    endpoint: Endpoint,
    pub(crate) conn: Connection,
    chain: Vec<CertificateDer<'static>>,
    authorities: Vec<u8>,
}

impl Session {
    /// Connects.
    ///
    /// # Errors
    /// No issuer answers there.
    pub async fn open(addr: SocketAddr) -> Result<Self, SessionError> {
        let mut tls = rustls::ClientConfig::builder_with_provider(dialling_provider())
            .with_protocol_versions(&[&rustls::version::TLS13])?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(Deferred))
            .with_no_client_auth();
        tls.alpn_protocols = vec![ALPN.to_vec()];
        let config =
            quinn::ClientConfig::new(Arc::new(QuicClientConfig::try_from(tls).map_err(failed)?));
        let any: IpAddr = if addr.is_ipv6() {
            Ipv6Addr::UNSPECIFIED.into()
        } else {
            Ipv4Addr::UNSPECIFIED.into()
        };
        let socket = std::net::UdpSocket::bind((any, 0)).map_err(failed)?;
        let (endpoint, mut driver) =
            Endpoint::new(socket, EndpointConfig::default(), None).map_err(failed)?;
        tokio::spawn(async move { driver.run().await });
        let opening = async {
            let connecting = endpoint.connect(config, addr, MESH_NAME).map_err(failed)?;
            let conn = connecting.established().await.map_err(|error| ended(Some(error)))?;
            let authorities = receive(&conn, AUTHORITIES_BYTES_MAX).await;
            let authorities = authorities.ok_or_else(|| ended(conn.close_reason()))?;
            let chain = conn.peer_identity().and_then(|it| it.downcast().ok());
            Ok(Self { endpoint, conn, chain: *chain.unwrap_or_default(), authorities })
        };
        timeout(OPEN_TIMEOUT, opening).await.map_err(|_| SessionError::Timeout)?
    }

    /// The node's name, under the authorities of a token's pin. A clock that is not set yet is no obstacle.
    ///
    /// # Errors
    /// It is no node of that mesh.
    pub fn peer_by_pin(&self, pin: &str) -> Result<NodeId, SessionError> {
        check_pinned(&self.authorities, &self.chain, pin)?;
        Ok(peer::node_of(&self.chain).map_err(failed)?.node)
    }

    /// The node's name, under the authorities and revocation lists of a member.
    ///
    /// # Errors
    /// It is no node of that mesh.
    pub fn peer_of(&self, member: &MeshIdentity) -> Result<NodeId, SessionError> {
        member.check_chain(&self.chain, UnixTime::now())?;
        Ok(peer::node_of(&self.chain).map_err(failed)?.node)
    }

    /// The node's name, if its CA is unknown but it holds the key of an `earlier` chain that `member` trusts.
    #[must_use]
    pub fn peer_by_key(&self, member: &MeshIdentity, earlier: &[u8]) -> Option<NodeId> {
        use rustls::CertificateError::{Expired, ExpiredContext, Revoked};

        let verdict = member.check_chain(&self.chain, UnixTime::now());
        if let Err(Error::InvalidCertificate(Expired | ExpiredContext { .. } | Revoked)) = verdict {
            return None;
        }
        let (_, leaf) = x509_parser::parse_x509_certificate(self.chain.first()?).ok()?;
        member.enrolled_node(earlier, leaf.public_key().raw)
    }

    /// Sends a request, and returns the answer. Authenticate the peer first.
    ///
    /// # Errors
    /// The connection ends early.
    pub async fn ask(self, key: &OwnKey, request: &[u8]) -> Result<Vec<u8>, SessionError> {
        let asking = async {
            let mut message = Vec::new();
            for field in [key.public_key(), key.0.sign(&challenge(&self.conn)?).ok()?] {
                message.push(u8::try_from(field.len()).ok()?);
                message.extend(field);
            }
            send(&self.conn, &[&message, request].concat()).await?;
            receive(&self.conn, ANSWER_BYTES_MAX).await
        };
        let answer = timeout(ANSWER_TIMEOUT, asking).await.map_err(|_| SessionError::Timeout)?;
        let answer = answer.ok_or_else(|| ended(self.conn.close_reason()));
        drop(self.conn);
        let _ = timeout(CLOSE_TIMEOUT, self.endpoint.wait_idle()).await;
        answer
    }
}

/// Verifies a chain under those of the `authorities` that a pin is of. Others may have been added since.
pub(super) fn check_pinned(
    authorities: &[u8],
    chain: &[CertificateDer<'_>],
    pin: &str,
) -> Result<(), SessionError> {
    let all = chain_of(authorities);
    let bytes =
        |run: &[CertificateDer<'_>]| Vec::from_iter(run.iter().flat_map(|it| it.iter().copied()));
    let ends = (1..all.len().min(ADDED_AUTHORITIES_MAX + 1))
        .flat_map(|added| [&all[added..], &all[..all.len() - added]]);
    let pinned = [&all[..]].into_iter().chain(ends).find(|run| fingerprint(&bytes(run)) == pin);
    let pinned = pinned.ok_or(SessionError::OtherMesh)?;
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(pinned.iter().cloned());
    let verifier = WebPkiServerVerifier::builder_with_provider(roots.into(), provider()).build();
    let (leaf, rest) = chain.split_first().ok_or(Error::NoCertificatesPresented)?;
    let at = chain.iter().map(|it| valid_from(it)).fold(UnixTime::now(), UnixTime::max);
    let name = ServerName::try_from(MESH_NAME).map_err(failed)?;
    match verifier.map_err(failed)?.verify_server_cert(leaf, rest, &name, &[], at) {
        Err(Error::InvalidCertificate(rustls::CertificateError::UnknownIssuer))
            if pinned.len() < all.len() =>
        {
            Err(SessionError::OtherMesh)
        }
        verdict => Ok(verdict.map(drop)?),
    }
}

fn failed(error: impl ToString) -> SessionError {
    SessionError::Transport(error.to_string())
}

fn ended(error: Option<ConnectionError>) -> SessionError {
    let unknown_alpn = TransportErrorCode::crypto(AlertDescription::NoApplicationProtocol.into());
    match error {
        Some(ConnectionError::ConnectionClosed(it)) if it.error_code == unknown_alpn => {
            SessionError::NoIssuer
        }
        Some(error) => failed(close::explain(&error)),
        None => failed("the answer is too large"),
    }
}

/// Checks only that the server has its certificate's key. [`Session`] checks the chain.
#[derive(Debug)]
struct Deferred;

impl ServerCertVerifier for Deferred {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(rustls::PeerIncompatible::Tls13RequiredForQuic.into())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = provider().signature_verification_algorithms;
        rustls::crypto::verify_tls13_signature(message, cert, signed, &algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        provider().signature_verification_algorithms.supported_schemes()
    }
}
