//! Lets each listener decide whether it asks for a client certificate.

use std::fmt;
use std::sync::Arc;

use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{DistinguishedName, Error};
use verge_config::sections::ClientCertificate;

/// Gives a listener's present setting.
pub(crate) type Mode = Box<dyn Fn() -> ClientCertificate + Send + Sync>;

/// The node's verifier, as one listener uses it.
pub(super) struct Asking {
    verifier: Arc<dyn ClientCertVerifier>,
    mode: Mode,
}

impl Asking {
    pub(super) fn new(verifier: Arc<dyn ClientCertVerifier>, mode: Mode) -> Self {
        Self { verifier, mode }
    }
}

impl ClientCertVerifier for Asking {
    fn offer_client_auth(&self) -> bool {
        (self.mode)() != ClientCertificate::None
    }

    fn client_auth_mandatory(&self) -> bool {
        (self.mode)() == ClientCertificate::Required
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.verifier.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        cert: &CertificateDer<'_>,
        between: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.verifier.verify_client_cert(cert, between, now)
    }

    verge_mesh::handshake_checks!(by verifier);
}

impl fmt::Debug for Asking {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Asking").field(&(self.mode)()).finish()
    }
}
