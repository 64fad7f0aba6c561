//! `sslmode` and `sslrootcert`, as libpq defines them.

use std::path::PathBuf;
use std::sync::Arc;

use rustls::client::danger::{ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{ClientConfig, RootCertStore};
use tokio_postgres::config::SslMode;
use url::form_urlencoded;

use crate::{Server, SetupError, web};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Mode {
    Disable,
    Allow,
    Prefer,
    Require,
    VerifyCa,
    VerifyFull,
}

/// How a connection uses TLS.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Options {
    mode: Mode,
    /// `None` for the system's authorities.
    ca_file: Option<PathBuf>,
}

impl Options {
    /// The options of a server, and its URL without them.
    pub(super) fn take_from(server: Server<'_>) -> Result<(String, Self), SetupError> {
        let (base, query) = server.url.split_once('?').unwrap_or((server.url, ""));
        let (mut mode, mut root, mut others) = (None, None, Vec::new());
        for pair in query.split('&').filter(|pair| !pair.is_empty()) {
            // In this URL a plus is no space.
            match form_urlencoded::parse(pair.replace('+', "%2B").as_bytes()).next() {
                Some((name, value)) if name == "sslmode" => mode = Some(Mode::parse(&value)?),
                Some((name, value)) if name == "sslrootcert" => root = Some(value.into_owned()),
                Some(_) | None => others.push(pair),
            }
        }
        let has_roots = server.ca_file.is_some() || root.is_some();
        let mode = match mode {
            Some(Mode::Require) if has_roots && root.as_deref() != Some("system") => Mode::VerifyCa,
            Some(mode @ Mode::VerifyCa) if root.as_deref() != Some("system") => mode,
            Some(Mode::Disable) if server.ca_file.is_none() => Mode::Disable,
            _ if has_roots => Mode::VerifyFull,
            mode => mode.unwrap_or(Mode::Prefer),
        };
        let ca_file = server.ca_file.map(PathBuf::from);
        let ca_file = ca_file.or(root.filter(|root| root != "system").map(PathBuf::from));
        if mode == Mode::VerifyCa && ca_file.is_none() {
            // Anybody can get a certificate from one of the system's authorities.
            return Err(SetupError::Url("sslmode=verify-ca needs ca_file".to_owned()));
        }
        let url = if others.is_empty() {
            base.to_owned()
        } else {
            format!("{base}?{}", others.join("&"))
        };
        Ok((url, Self { mode, ca_file }))
    }

    /// The first attempt, and the one that follows its failure.
    pub(super) fn attempts(&self) -> (SslMode, Option<SslMode>) {
        match self.mode {
            Mode::Disable => (SslMode::Disable, None),
            Mode::Allow => (SslMode::Disable, Some(SslMode::Require)),
            Mode::Prefer => (SslMode::Prefer, Some(SslMode::Disable)),
            Mode::Require | Mode::VerifyCa | Mode::VerifyFull => (SslMode::Require, None),
        }
    }

    pub(super) fn client_config(&self) -> Result<ClientConfig, SetupError> {
        let trusted = match self.mode >= Mode::VerifyCa {
            true => web::roots(self.ca_file.as_deref())
                .map_err(|it| SetupError::CaFile(format!("ca_file: {it}")))?,
            false => Vec::new(),
        };
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(trusted.iter().cloned());
        let provider = verge_mesh::provider();
        let algorithms = provider.signature_verification_algorithms;
        let verifier = Arc::new(Verifier { mode: self.mode, trusted, roots, algorithms });
        let builder =
            ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
        let builder = builder.map_err(|error| SetupError::CaFile(error.to_string()))?;
        Ok(builder.dangerous().with_custom_certificate_verifier(verifier).with_no_client_auth())
    }
}

impl Mode {
    fn parse(text: &str) -> Result<Self, SetupError> {
        Ok(match text {
            "disable" => Self::Disable,
            "allow" => Self::Allow,
            "prefer" => Self::Prefer,
            "require" => Self::Require,
            "verify-ca" => Self::VerifyCa,
            "verify-full" => Self::VerifyFull,
            _ => {
                let modes = "disable, allow, prefer, require, verify-ca or verify-full";
                return Err(SetupError::Url(format!("sslmode: expected {modes}")));
            }
        })
    }
}

#[derive(Debug)]
struct Verifier {
    mode: Mode,
    trusted: Vec<CertificateDer<'static>>,
    roots: RootCertStore,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        // PostgreSQL's manual makes a self-signed certificate, and names that one as the root.
        if self.mode >= Mode::VerifyCa && !self.trusted.contains(leaf) {
            let (leaf, all) = (ParsedCertificate::try_from(leaf)?, self.algorithms.all);
            verify_server_cert_signed_by_trust_anchor(&leaf, &self.roots, intermediates, now, all)?;
        }
        if self.mode == Mode::VerifyFull {
            verify_server_name(&ParsedCertificate::try_from(leaf)?, name)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    verge_mesh::handshake_checks!(with algorithms);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn authorities_always_require_tls_and_are_always_checked() {
        for (query, has_ca_file, wanted) in [
            ("", false, Some(Mode::Prefer)),
            ("", true, Some(Mode::VerifyFull)),
            ("sslmode=disable", false, Some(Mode::Disable)),
            ("sslmode=prefer", true, Some(Mode::VerifyFull)),
            ("sslmode=require", false, Some(Mode::Require)),
            ("sslmode=require", true, Some(Mode::VerifyCa)),
            ("sslmode=require&sslrootcert=system", false, Some(Mode::VerifyFull)),
            ("sslmode=verify-ca&sslrootcert=/ca.pem", false, Some(Mode::VerifyCa)),
            ("sslmode=verify-ca", false, None),
            ("sslmode=verify-full", false, Some(Mode::VerifyFull)),
            ("sslmode=on", false, None),
        ] {
            let url = format!("postgres://h/d?{query}&application_name=a+b");
            let taken =
                Options::take_from(Server::new(&url, None, has_ca_file.then_some("ca".as_ref())))
                    .ok();
            assert_eq!(taken.as_ref().map(|(_, options)| options.mode), wanted, "{query}");
            assert!(taken.is_none_or(|(url, _)| url == "postgres://h/d?application_name=a+b"));
        }
    }
}
