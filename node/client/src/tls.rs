//! The TLS configuration of a client: the servers it trusts, and its own certificate.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{ServerCertVerified, ServerCertVerifier};
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::sign::SingleCertAndKey;
use rustls::{ClientConfig, RootCertStore};
use verge_mesh::pem::version1::Version1;
use verge_mesh::pem::{self, KeyPair, KeyPairFiles, Passphrase, Setting};

/// Where Debian, and what is made from it, keeps the authorities it trusts.
const SYSTEM_CA: &str = "/etc/ssl/certs/ca-certificates.crt";

/// What a client's TLS is made from. The files are PEM or DER.
#[derive(Debug, Clone, Default)]
pub struct TlsOptions {
    /// The file of the authorities to trust; the system's if absent.
    pub ca: Option<PathBuf>,
    /// The files of this client's certificate chain and its private key.
    pub identity: Option<(PathBuf, PathBuf)>,
    /// Trust any server. For trials on one's own machine.
    pub insecure: bool,
}

impl TlsOptions {
    /// The configuration for connections.
    ///
    /// # Errors
    /// A file cannot be read or used; the message names it.
    pub fn client_config(&self) -> Result<Arc<ClientConfig>, String> {
        self.client_config_with_passphrase(None)
    }

    /// As [`client_config`](Self::client_config), for a key that may be encrypted.
    ///
    /// # Errors
    /// As there; or the passphrase is missing or wrong.
    pub fn client_config_with_passphrase(
        &self,
        key_passphrase_file: Option<&Path>,
    ) -> Result<Arc<ClientConfig>, String> {
        let provider = verge_mesh::provider();
        let trusted = if self.insecure {
            None
        } else {
            let roots = Arc::new(self.roots()?);
            let version3 = WebPkiServerVerifier::builder_with_provider(
                Arc::clone(&roots),
                Arc::clone(&provider),
            )
            .build()
            .map_err(|error| format!("TLS cannot be used: {error}"))?;
            Some(Trusted { roots, version3 })
        };
        let verifier = Verifier { trusted, algorithms: provider.signature_verification_algorithms };
        let builder = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .map_err(|error| format!("TLS cannot be used: {error}"))?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier));
        let Some((cert, key)) = &self.identity else {
            return Ok(Arc::new(builder.with_no_client_auth()));
        };
        let files = KeyPairFiles {
            cert: Setting { name: "--cert", path: cert },
            key: Setting { name: "--key", path: key },
            passphrase: Passphrase { name: "--key-passphrase-file", path: key_passphrase_file },
        };
        let own = KeyPair::load(&files).map_err(|error| error.to_string())?;
        let own = Arc::new(SingleCertAndKey::from(own.certified));
        Ok(Arc::new(builder.with_client_cert_resolver(own)))
    }

    fn roots(&self) -> Result<RootCertStore, String> {
        let explain = |cause: String| match self.ca {
            Some(_) => format!("--ca: {cause}"),
            None => format!("{cause}; name the authority to trust with --ca FILE"),
        };
        let path = self.ca.as_deref().unwrap_or(Path::new(SYSTEM_CA));
        let certs = pem::read_certs(path).map_err(|error| explain(error.to_string()))?;
        let mut roots = RootCertStore::empty();
        let (added, _) = roots.add_parsable_certificates(certs);
        if added == 0 {
            return Err(explain(format!("{}: holds no usable certificate", path.display())));
        }
        Ok(roots)
    }
}

/// Verifies server certificates of X.509 version 3 with rustls, and of version 1 with [`Version1`].
#[derive(Debug)]
struct Verifier {
    /// `None` accepts every certificate whose key the server can prove to hold.
    trusted: Option<Trusted>,
    algorithms: WebPkiSupportedAlgorithms,
}

#[derive(Debug)]
struct Trusted {
    roots: Arc<RootCertStore>,
    version3: Arc<WebPkiServerVerifier>,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        cert: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let Some(Trusted { roots, version3 }) = &self.trusted else {
            return Ok(ServerCertVerified::assertion());
        };
        match Version1::parse(cert) {
            Some(cert) => cert
                .verify_server(name, roots, &self.algorithms, now)
                .map(|()| ServerCertVerified::assertion()),
            None => version3.verify_server_cert(cert, intermediates, name, ocsp_response, now),
        }
    }

    verge_mesh::handshake_checks!(with algorithms);
}
