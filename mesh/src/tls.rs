//! TLS between nodes: TLS 1.3, mutual authentication, and the protocol version in ALPN.

use std::sync::Arc;

use rustls::client::Resumption;
use rustls::crypto::CryptoProvider;
use rustls::crypto::ring::kx_group;
use rustls::server::NoServerSessionStorage;
use rustls::version::TLS13;
use verge_mesh_proto::{LinkKind, WIRE_VERSION};

use crate::identity::MeshIdentity;
use crate::key_exchange::{dialling_provider, server_config_with};
use crate::verifier::PeerVerifier;

/// The cryptography of all links and listeners, whatever the process's default is.
#[must_use]
#[expect(
    deprecated,
    reason = "ring has no post-quantum key exchange, but is small and cross-compiles"
)]
pub fn provider() -> Arc<CryptoProvider> {
    // rustls puts P-384 first, which is the slowest by far.
    let kx_groups = vec![kx_group::X25519, kx_group::SECP256R1, kx_group::SECP384R1];
    Arc::new(CryptoProvider { kx_groups, ..rustls::crypto::ring::default_provider() })
}

/// The ALPNs of a kind of link, by preference. Version 1 only lets an outdated node hear why it is refused.
fn alpns_of(kind: LinkKind) -> impl Iterator<Item = Vec<u8>> {
    let suffix = match kind {
        LinkKind::Fast => "",
        LinkKind::Bulk => "+bulk",
    };
    [WIRE_VERSION, 1].into_iter().map(move |version| format!("verge-mesh/{version}{suffix}").into())
}

/// The kind of link that an ALPN asks for.
pub(crate) fn of_alpn(alpn: &[u8]) -> Option<LinkKind> {
    LinkKind::ALL.into_iter().find(|kind| alpns_of(*kind).any(|known| known == alpn))
}

/// For the side that is dialled.
///
/// No session is ever resumed: a resumed session would not be checked against the revocation list.
pub(crate) fn server_config(
    identity: &MeshIdentity,
    enrols: bool,
) -> Result<rustls::ServerConfig, rustls::Error> {
    let mut verifier = PeerVerifier::of(identity)?;
    Arc::make_mut(&mut verifier).enrols = enrols;
    let mut config = server_config_with(|provider| {
        rustls::ServerConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&TLS13])?
            .with_client_cert_verifier(verifier)
            .with_single_cert(identity.chain.clone(), identity.key.clone_key())
    })?;
    config.alpn_protocols = alpns_of(LinkKind::Fast)
        .chain(alpns_of(LinkKind::Bulk))
        .chain(enrols.then(|| crate::enrol::ALPN.to_vec()))
        .collect();
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    Ok(config)
}

/// For the side that dials.
pub(crate) fn client_config(
    identity: &MeshIdentity,
    kind: LinkKind,
) -> Result<rustls::ClientConfig, rustls::Error> {
    let verifier = PeerVerifier::of(identity)?;
    let mut config = rustls::ClientConfig::builder_with_provider(dialling_provider())
        .with_protocol_versions(&[&TLS13])?
        .dangerous()
        .with_custom_certificate_verifier(verifier)
        .with_client_auth_cert(identity.chain.clone(), identity.key.clone_key())?;
    config.alpn_protocols = alpns_of(kind).collect();
    config.resumption = Resumption::disabled();
    Ok(config)
}
