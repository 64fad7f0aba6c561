//! Verifies client certificates: rustls checks the chain, then the revocation lists are asked.

use std::sync::Arc;

use rustls::RootCertStore;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use verge_config::sections::{ClientCertificate, TlsSection};
use verge_mesh::pem::expiry::Expiry;
use verge_mesh::pem::version1::Version1;
use verge_mesh::pem::{Setting, Trust};
use verge_mesh::revocation::Revocation;

use super::{TlsError, needed, provider};

/// The authorities of client certificates.
#[derive(Debug)]
pub(crate) struct Clients {
    version3: Arc<dyn ClientCertVerifier>,
    roots: Arc<RootCertStore>,
    pub(crate) revocation: Arc<Revocation>,
    pub(super) is_mandatory: bool,
}

impl Clients {
    /// Reads the files, and adds the validity of the authorities to `expiries`.
    pub(super) fn load(section: &TlsSection, expiries: &mut Vec<Expiry>) -> Result<Self, TlsError> {
        let ca = needed(section.client_ca.as_deref(), "tls.client_ca")?;
        let crl =
            section.client_crl.as_deref().map(|path| Setting { name: "tls.client_crl", path });
        let is_mandatory = section.client_certificate == ClientCertificate::Required;
        Ok(Self { is_mandatory, ..Self::of(ca, crl, expiries)? })
    }

    /// The same for any files.
    pub(crate) fn of(
        ca: Setting<'_>,
        crl: Option<Setting<'_>>,
        expiries: &mut Vec<Expiry>,
    ) -> Result<Self, TlsError> {
        let trust = Trust::load(ca, crl)?;
        let version3 =
            WebPkiClientVerifier::builder_with_provider(Arc::clone(&trust.roots), provider())
                .build()
                .map_err(|error| TlsError::Clients {
                    ca: ca.path.to_owned(),
                    detail: error.to_string(),
                })?;
        let revocation = Arc::new(trust.revocation());
        expiries.extend(trust.expiries);
        Ok(Self { version3, roots: trust.roots, revocation, is_mandatory: false })
    }

    pub(crate) fn verify(
        &self,
        cert: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        match Version1::parse(cert) {
            Some(cert) => {
                let algorithms = provider().signature_verification_algorithms;
                cert.verify_client(intermediates, &self.roots, &algorithms, now)?;
            }
            None => _ = self.version3.verify_client_cert(cert, intermediates, now)?,
        }
        self.revocation.check_chain(cert, intermediates, now.as_secs().cast_signed())?;
        Ok(ClientCertVerified::assertion())
    }
}
