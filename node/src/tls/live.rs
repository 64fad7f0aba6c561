//! The replaceable handshake state of all TLS listeners: certificates by server name, the client
//! verifier and the session ticket key.
//!
//! A listener keeps one rustls configuration, which reads this state at each handshake. A
//! replacement applies from the next handshake and has open connections checked against its revocation lists. It invalidates
//! earlier tickets, because their holders may have been revoked.

use std::collections::BTreeMap;
use std::sync::Arc;

use arc_swap::ArcSwap;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ClientHello, NoServerSessionStorage, ProducesTickets, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls::{DistinguishedName, ServerConfig};
use verge_config::sections::{ClientCertificate, TlsSection};
use verge_mesh::pem::expiry::Expiry;
use verge_mesh::pem::{completed, read_certs};
use verge_mesh::revocation::Revocation;

use super::asking::{Asking, Mode};
use super::clients::Clients;
use super::names::ServerNames;
use super::{TlsError, default_key_pair, named_key_pair, provider};

/// Tickets given with each handshake: a client opens one connection at a time.
const TICKETS: usize = 1;

/// What was read from the files of a `[tls]` section.
#[derive(Debug)]
pub(crate) struct Material {
    certificates: ByName<Arc<CertifiedKey>>,
    /// Who judges clients' certificates, if they are asked for.
    clients: Option<Clients>,
    /// Seals tickets, with a key that is made anew every few hours.
    tickets: Arc<dyn ProducesTickets>,
    /// The validity of all chains and of the clients' authorities.
    expiries: Vec<Expiry>,
}

impl Material {
    /// Reads the files.
    ///
    /// # Errors
    /// One is missing or wrong.
    pub(crate) fn load(section: &TlsSection) -> Result<Self, TlsError> {
        let mut expiries = Vec::new();
        let mut certificates = ByName::load(section, &mut expiries)?;
        let clients = match section.client_certificate {
            ClientCertificate::None => None,
            ClientCertificate::Optional | ClientCertificate::Required => {
                Some(Clients::load(section, &mut expiries)?)
            }
        };
        // A file that verifies no client has never had to be readable.
        if let Some(Ok(authorities)) = section.client_ca.as_deref().map(read_certs) {
            for pair in certificates.named.values_mut().chain([&mut certificates.default]) {
                *pair = Arc::new(completed(pair, &authorities));
            }
        }
        let tickets = rustls::crypto::ring::Ticketer::new().map_err(TlsError::Crypto)?;
        Ok(Self { certificates, clients, tickets, expiries })
    }

    /// The revocation check of client certificates, if they are asked for.
    #[must_use]
    pub(crate) fn revocation(&self) -> Option<&Arc<Revocation>> {
        self.clients.as_ref().map(|clients| &clients.revocation)
    }

    pub(crate) fn names(&self) -> ServerNames {
        let (ByName { default, named }, mut names) = (&self.certificates, ServerNames::default());
        let named = named.iter().map(|(name, pair)| (Some(name.as_str()), pair));
        for (asked, pair) in [(None, default)].into_iter().chain(named) {
            pair.cert.first().into_iter().for_each(|certificate| names.add(certificate, asked));
        }
        names
    }
}

/// The present [`Material`] of all listeners.
#[derive(Debug)]
pub(crate) struct Live {
    now: ArcSwap<Material>,
    provider: Arc<CryptoProvider>,
}

impl Live {
    /// What serves from the start.
    #[must_use]
    pub(crate) fn new(material: Material) -> Arc<Self> {
        Arc::new(Self { now: ArcSwap::from_pointee(material), provider: provider() })
    }

    /// What serves from the next handshake on.
    pub(crate) fn replace(&self, material: Material) {
        if let Some((new, old)) = material.revocation().zip(self.revocation()) {
            new.inherit(&old);
        }
        self.now.store(Arc::new(material));
    }

    /// The revocation check of client certificates, if they are asked for.
    #[must_use]
    pub(crate) fn revocation(&self) -> Option<Arc<Revocation>> {
        self.now.load().revocation().cloned()
    }

    pub(crate) fn names(&self) -> ServerNames {
        self.now.load().names()
    }

    /// The validity of the certificates that are in use.
    #[must_use]
    pub(crate) fn expiries(&self) -> Vec<Expiry> {
        self.now.load().expiries.clone()
    }

    /// A configuration whose certificates and judge of clients are always the present ones; without
    /// resumption and protocols, which are the listener's affair.
    ///
    /// # Errors
    /// The cryptography lacks what TLS 1.2 and 1.3 need.
    pub(crate) fn server_config(self: &Arc<Self>) -> Result<ServerConfig, TlsError> {
        self.config_with(self.verifier())
    }

    fn config_with(
        self: &Arc<Self>,
        verifier: Arc<dyn ClientCertVerifier>,
    ) -> Result<ServerConfig, TlsError> {
        verge_mesh::server_config_with(|provider| {
            Ok(ServerConfig::builder_with_provider(provider)
                .with_safe_default_protocol_versions()
                .map_err(TlsError::Crypto)?
                .with_client_cert_verifier(verifier)
                .with_cert_resolver(Arc::clone(self) as Arc<dyn ResolvesServerCert>))
        })
    }

    /// The configuration of listeners on TCP: sessions are resumed by tickets, so that the node
    /// keeps nothing for absent clients. The listener decides whether it asks for a certificate.
    ///
    /// # Errors
    /// As for [`Live::server_config`].
    pub(crate) fn tcp_config_asking(
        self: &Arc<Self>,
        mode: Mode,
    ) -> Result<ServerConfig, TlsError> {
        self.tcp_config_with(Arc::new(Asking::new(self.verifier(), mode)))
    }

    fn tcp_config_with(
        self: &Arc<Self>,
        verifier: Arc<dyn ClientCertVerifier>,
    ) -> Result<ServerConfig, TlsError> {
        let mut config = self.config_with(verifier)?;
        config.ticketer = Arc::clone(self) as Arc<dyn ProducesTickets>;
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = TICKETS;
        Ok(config)
    }

    /// Who judges clients' certificates, always as configured at the moment.
    #[must_use]
    pub(crate) fn verifier(self: &Arc<Self>) -> Arc<dyn ClientCertVerifier> {
        Arc::clone(self) as Arc<dyn ClientCertVerifier>
    }
}

/// What there is by the name that a client asks for (RFC 6066, section 3).
#[derive(Debug)]
struct ByName<T> {
    /// For clients that name no server, or an unknown one.
    default: T,
    /// By name in small letters; `*.` stands for one label.
    named: BTreeMap<String, T>,
}

impl ByName<Arc<CertifiedKey>> {
    /// Reads all chains and keys, and adds their validity to `expiries`.
    fn load(section: &TlsSection, expiries: &mut Vec<Expiry>) -> Result<Self, TlsError> {
        let default = default_key_pair(section)?;
        expiries.extend(default.expiries);
        let mut named = BTreeMap::new();
        for entry in &section.certificates {
            let pair = named_key_pair(entry, section)?;
            expiries.extend(pair.expiries);
            for name in &entry.names {
                named.insert(name.to_ascii_lowercase(), Arc::clone(&pair.certified));
            }
        }
        Ok(Self { default: default.certified, named })
    }
}

impl<T> ByName<T> {
    fn of(&self, name: Option<&str>) -> &T {
        let Some(name) = name.filter(|_| !self.named.is_empty()) else { return &self.default };
        let name = name.to_ascii_lowercase();
        let wild = || {
            let (_, parent) = name.split_once('.')?;
            self.named.get(&format!("*.{parent}"))
        };
        self.named.get(&name).or_else(wild).unwrap_or(&self.default)
    }
}

impl ResolvesServerCert for Live {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(Arc::clone(self.now.load().certificates.of(hello.server_name())))
    }
}

impl ProducesTickets for Live {
    fn enabled(&self) -> bool {
        true
    }

    fn lifetime(&self) -> u32 {
        self.now.load().tickets.lifetime()
    }

    fn encrypt(&self, plain: &[u8]) -> Option<Vec<u8>> {
        self.now.load().tickets.encrypt(plain)
    }

    fn decrypt(&self, cipher: &[u8]) -> Option<Vec<u8>> {
        self.now.load().tickets.decrypt(cipher)
    }
}

impl ClientCertVerifier for Live {
    fn offer_client_auth(&self) -> bool {
        self.now.load().clients.is_some()
    }

    fn client_auth_mandatory(&self) -> bool {
        self.now.load().clients.as_ref().is_some_and(|clients| clients.is_mandatory)
    }

    /// None are hinted at, since they may change; a client has one certificate and shows it.
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        cert: &CertificateDer<'_>,
        between: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        match &self.now.load().clients {
            Some(clients) => clients.verify(cert, between, now),
            None => Err(rustls::Error::General("no client certificate was asked for".to_owned())),
        }
    }

    verge_mesh::handshake_checks!(with provider.signature_verification_algorithms);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn certificates_are_chosen_by_name_and_the_default_is_for_the_rest() {
        let named = ["edge.example", "*.cars.example"];
        let named = named.into_iter().zip([1, 2]);
        let named = named.map(|(name, mark)| (name.to_owned(), mark)).collect();
        let certificates = ByName { default: 0, named };
        for (asked, mark) in [
            (Some("edge.example"), 1),
            (Some("EDGE.example"), 1),
            (Some("one.cars.example"), 2),
            (Some("two.one.cars.example"), 0),
            (Some("cars.example"), 0),
            (Some("elsewhere"), 0),
            (None, 0),
        ] {
            assert_eq!(*certificates.of(asked), mark, "{asked:?}");
        }
    }
}
