//! The TLS and HTTP clients with which the node reaches back ends and authorities.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use rustls::pki_types::CertificateDer;
use ureq::http::Response;
use ureq::http::header::RETRY_AFTER;
use ureq::tls::{Certificate, TlsConfig};
use ureq::{Agent, Body};
use verge_runtime::clock::wall;

/// The certificates of `ca_file`, or else the system's.
///
/// # Errors
/// The file cannot be used.
pub fn roots(ca_file: Option<&Path>) -> Result<Vec<CertificateDer<'static>>, String> {
    match ca_file {
        Some(path) => verge_mesh::pem::read_certs(path).map_err(|error| error.to_string()),
        None => Ok(rustls_native_certs::load_native_certs().certs),
    }
}

/// Chooses the cryptography of the MySQL and Redis clients, which take the process's default.
pub fn install_provider() {
    let _ = Arc::unwrap_or_clone(verge_mesh::provider()).install_default();
}

/// The TLS settings of a database client that trusts `ca_file`, or else the system's authorities.
///
/// # Errors
/// The file cannot be used.
pub fn client_config(ca_file: Option<&Path>) -> Result<rustls::ClientConfig, String> {
    let mut store = rustls::RootCertStore::empty();
    store.add_parsable_certificates(roots(ca_file).map_err(|cause| format!("ca_file: {cause}"))?);
    let provider = verge_mesh::provider();
    let builder =
        rustls::ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    Ok(builder.map_err(|it| it.to_string())?.with_root_certificates(store).with_no_client_auth())
}

/// An HTTP client that follows no redirect and uses no proxy, since requests carry credentials.
#[must_use]
pub fn agent(roots: &[CertificateDer<'_>], timeout: Duration, pool_size: usize) -> Agent {
    Agent::config_builder()
        .tls_config(tls_config(roots))
        .timeout_global(Some(timeout))
        .max_idle_connections(pool_size)
        .max_idle_connections_per_host(pool_size)
        .http_status_as_error(false)
        .max_redirects(0)
        .proxy(None)
        .build()
        .into()
}

/// The TLS settings of an HTTP client that trusts `roots`.
pub fn tls_config(roots: &[CertificateDer<'_>]) -> TlsConfig {
    let roots = roots.iter().map(|der| Certificate::from_der(der).to_owned());
    let provider = verge_mesh::provider();
    TlsConfig::builder()
        .root_certs(roots.into())
        .unversioned_rustls_crypto_provider(provider)
        .build()
}

/// The body of a response with status 200.
///
/// # Errors
/// The request failed, the status is another, or the body is larger than `bytes_max`.
pub fn body(
    response: Result<Response<Body>, ureq::Error>,
    bytes_max: u64,
) -> Result<Vec<u8>, String> {
    let mut response = response.map_err(|error| error.to_string())?;
    if response.status() != 200 {
        return Err(format!("HTTP status {}", response.status().as_u16()));
    }
    response.body_mut().with_config().limit(bytes_max).read_to_vec().map_err(|it| it.to_string())
}

/// Runs a blocking request on the runtime's blocking threads.
///
/// # Errors
/// The request failed.
pub async fn blocking<T: Send + 'static>(
    request: impl FnOnce() -> Result<T, String> + Send + 'static,
) -> Result<T, String> {
    tokio::task::spawn_blocking(request).await.map_err(|error| error.to_string())?
}

/// A value for any part of a URL. Dots are encoded too, so that a name cannot be `..`.
pub fn percent_encoded(bytes: &[u8]) -> String {
    let encoded =
        url::form_urlencoded::byte_serialize(bytes).collect::<String>().replace('+', "%20");
    if bytes.iter().all(|byte| *byte == b'.') { encoded.replace('.', "%2E") } else { encoded }
}

/// Whether a request has failed before the server could see it.
#[must_use]
pub fn is_unreachable(error: &ureq::Error) -> bool {
    use std::io::ErrorKind::{ConnectionRefused, HostUnreachable, NetworkUnreachable};

    use ureq::Error::{ConnectionFailed, HostNotFound, Io, Timeout};
    use ureq::Timeout::{Connect, Resolve};
    matches!(error, Timeout(Resolve | Connect) | HostNotFound | ConnectionFailed)
        || matches!(error, Io(it) if matches!(it.kind(), ConnectionRefused | HostUnreachable | NetworkUnreachable))
}

/// The pause that a response asks for.
#[must_use]
pub fn retry_after(response: &Response<Body>) -> Option<Duration> {
    wait_of(response.headers().get(RETRY_AFTER)?.to_str().ok()?, wall().0)
}

/// The value of `Retry-After`: seconds, or a date (RFC 9110, 10.2.3).
fn wait_of(text: &str, now_millis: u64) -> Option<Duration> {
    text.trim().parse().ok().map(Duration::from_secs).or_else(|| {
        let at = httpdate::parse_http_date(text).ok()?.duration_since(UNIX_EPOCH).ok()?;
        Some(at.saturating_sub(Duration::from_millis(now_millis)))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retry_after_is_seconds_or_a_date() {
        let waits =
            [" 6", "Thu, 01 Jan 1970 00:01:00 GMT", "soon", "-1"].map(|it| wait_of(it, 15_000));
        assert_eq!(waits, [Some(6), Some(45), None, None].map(|it| it.map(Duration::from_secs)));
    }
}
