//! Verifies peers' certificates: rustls checks the chain, then [`Revocation`] checks the lists.

use std::sync::Arc;

use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{DistinguishedName, Error};

use crate::identity::MeshIdentity;
use crate::revocation::{Holder, Refusal, Revocation};
use crate::{clock, tls};

/// The verifier of both sides of a link.
#[derive(Debug, Clone)]
pub(crate) struct PeerVerifier {
    servers: Arc<WebPkiServerVerifier>,
    clients: Arc<dyn ClientCertVerifier>,
    revocation: Arc<Revocation>,
    /// Whether a client without a certificate gets through the handshake, to enrol. It gets no link.
    pub(crate) enrols: bool,
}

impl PeerVerifier {
    pub(crate) fn of(identity: &MeshIdentity) -> Result<Arc<Self>, Error> {
        let failed =
            |error: rustls::server::VerifierBuilderError| Error::General(error.to_string());
        let roots = || Arc::clone(&identity.roots);
        let servers = WebPkiServerVerifier::builder_with_provider(roots(), tls::provider()).build();
        let clients = WebPkiClientVerifier::builder_with_provider(roots(), tls::provider()).build();
        Ok(Arc::new(Self {
            servers: servers.map_err(failed)?,
            clients: clients.map_err(failed)?,
            revocation: Arc::clone(&identity.revocation),
            enrols: false,
        }))
    }

    fn check_lists(
        &self,
        leaf: &CertificateDer<'_>,
        rest: &[CertificateDer<'_>],
    ) -> Result<(), Error> {
        if self.revocation.has_successors()
            && Holder::of(leaf).is_some_and(|it| self.revocation.is_replaced(&it))
        {
            return Err(Refusal::Revoked.into());
        }
        Ok(self.revocation.check_chain(leaf, rest, clock::now().unix_timestamp())?)
    }
}

impl ServerCertVerifier for PeerVerifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let verified = self.servers.verify_server_cert(leaf, intermediates, name, ocsp, now)?;
        self.check_lists(leaf, intermediates).map(|()| verified)
    }

    crate::handshake_checks!(by servers);
}

impl ClientCertVerifier for PeerVerifier {
    fn client_auth_mandatory(&self) -> bool {
        !self.enrols
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.clients.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let verified = self.clients.verify_client_cert(leaf, intermediates, now)?;
        self.check_lists(leaf, intermediates).map(|()| verified)
    }

    crate::handshake_checks!(by clients);
}
