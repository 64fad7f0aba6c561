//! Makes a TLS server take the key exchange group that its client lists first.
//!
//! rustls takes P-384 whenever both sides support it. That is the slowest group by far, and a client that has
//! sent its share for another one needs a second ClientHello. rustls has no setting for it, but asks for a
//! certificate just before it chooses, on the same thread. P-384 is then withdrawn unless the client prefers it.

use std::cell::Cell;
use std::sync::Arc;

use rustls::crypto::ring::kx_group::{SECP256R1, SECP384R1, X25519};
use rustls::crypto::{ActiveKeyExchange, CryptoProvider, SupportedKxGroup};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls::{NamedGroup, ProtocolVersion, ServerConfig};

thread_local! {
    /// Whether the ClientHello that this thread is answering lists a faster group before P-384.
    static PREFERS_FASTER: Cell<bool> = const { Cell::new(false) };
}

/// The configuration that `build` makes with the given cryptography, with its clients' order of groups.
///
/// # Errors
/// Those of `build`.
pub fn server_config_with<E>(
    build: impl FnOnce(Arc<CryptoProvider>) -> Result<ServerConfig, E>,
) -> Result<ServerConfig, E> {
    let kx_groups = vec![X25519, SECP256R1, &P384IfPreferred];
    let provider = CryptoProvider { kx_groups, ..Arc::unwrap_or_clone(crate::provider()) };
    let mut config = build(Arc::new(provider))?;
    config.cert_resolver = Arc::new(NotesPreference(Arc::clone(&config.cert_resolver)));
    Ok(config)
}

/// The cryptography for dialling a node. With X25519 alone, an earlier release does not ask for P-384.
pub(crate) fn dialling_provider() -> Arc<CryptoProvider> {
    Arc::new(CryptoProvider { kx_groups: vec![X25519], ..Arc::unwrap_or_clone(crate::provider()) })
}

#[derive(Debug)]
struct NotesPreference(Arc<dyn ResolvesServerCert>);

impl ResolvesServerCert for NotesPreference {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let offered = hello.named_groups().unwrap_or_default().iter();
        let mut before = offered.take_while(|group| **group != NamedGroup::secp384r1);
        PREFERS_FASTER.set(before.any(|group| [X25519.name(), SECP256R1.name()].contains(group)));
        let Self(certificates) = self;
        certificates.resolve(hello)
    }

    fn only_raw_public_keys(&self) -> bool {
        let Self(certificates) = self;
        certificates.only_raw_public_keys()
    }
}

#[derive(Debug)]
struct P384IfPreferred;

impl SupportedKxGroup for P384IfPreferred {
    fn start(&self) -> Result<Box<dyn ActiveKeyExchange>, rustls::Error> {
        SECP384R1.start()
    }

    fn name(&self) -> NamedGroup {
        SECP384R1.name()
    }

    fn usable_for_version(&self, _version: ProtocolVersion) -> bool {
        !PREFERS_FASTER.get()
    }
}

#[cfg(test)]
mod tests {
    use rustls::version::{TLS12, TLS13};
    use rustls::{ClientConfig, ClientConnection, Connection, HandshakeKind, ServerConnection};

    use super::*;

    fn pass(from: &mut Connection, to: &mut Connection) {
        let mut bytes = Vec::new();
        from.write_tls(&mut bytes).unwrap();
        to.read_tls(&mut &bytes[..]).unwrap();
        to.process_new_packets().unwrap();
    }

    #[test]
    fn a_client_gets_its_first_group_without_a_second_hello() {
        let made = rcgen::generate_simple_self_signed(["node".to_owned()]).unwrap();
        let mut roots = rustls::RootCertStore::empty();
        roots.add(made.cert.der().clone()).unwrap();
        let server = server_config_with(|provider| {
            ServerConfig::builder_with_provider(provider)
                .with_safe_default_protocol_versions()?
                .with_no_client_auth()
                .with_single_cert(vec![made.cert.der().clone()], made.signing_key.into())
        });
        let server = Arc::new(server.unwrap());
        let lists = [
            vec![X25519, SECP256R1, SECP384R1],
            vec![SECP384R1, X25519, SECP256R1],
            vec![SECP256R1, SECP384R1],
            vec![SECP384R1],
        ];
        for (kx_groups, version) in lists.iter().flat_map(|it| [(it, &TLS13), (it, &TLS12)]) {
            let (first, kx_groups) = (kx_groups[0].name(), kx_groups.clone());
            let provider = CryptoProvider { kx_groups, ..Arc::unwrap_or_clone(crate::provider()) };
            let client = ClientConfig::builder_with_provider(Arc::new(provider))
                .with_protocol_versions(&[version])
                .unwrap()
                .with_root_certificates(roots.clone())
                .with_no_client_auth();
            let client = ClientConnection::new(Arc::new(client), "node".try_into().unwrap());
            let mut client = Connection::from(client.unwrap());
            let mut server = Connection::from(ServerConnection::new(Arc::clone(&server)).unwrap());
            for _ in 0..3 {
                pass(&mut client, &mut server);
                pass(&mut server, &mut client);
            }
            assert_eq!(client.handshake_kind(), Some(HandshakeKind::Full));
            assert_eq!(client.negotiated_key_exchange_group().map(|it| it.name()), Some(first));
        }
    }
}
