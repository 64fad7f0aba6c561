//! Decides who may use the admin API.
//!
//! | credentials | who is served |
//! |---|---|
//! | API keys or operators | callers whose [role](super::roles) suffices; anyone, on the probes |
//! | the [automatic key](super::credentials) | the same, and local callers on `/metrics` |
//! | none | local callers; the API does not start on another address than loopback |
//!
//! An API on loopback also checks `Host`, because a web page can point its own name at loopback.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use arc_swap::ArcSwap;
use axum::http::{HeaderMap, StatusCode, header};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use rustls::sign::SingleCertAndKey;
use tokio::sync::{Semaphore, watch};
use verge_access::mark::Stamp;
use verge_access::password::name::prepare;
use verge_access::password::{PasswordCheck, PasswordVerdict};
use verge_config::Config;
use verge_config::sections::AdminSection;
use verge_config::security::AdminRole;
use verge_mesh::pem::{KeyPair, KeyPairFiles, Passphrase, Setting};
use verge_runtime::clock::Clock;

use super::credentials::{Credentials, Operators};
use super::page::ApiError;

/// The name of a caller without credentials.
pub const ANONYMOUS: &str = "anonymous";

/// Headers that show that a proxy sent a request.
pub const FORWARDING_HEADERS: [&str; 6] =
    ["forwarded", "x-forwarded-for", "x-forwarded-host", "x-forwarded-proto", "x-real-ip", "via"];

/// The route of ETSI GS MEC 030 that finds nodes.
pub const SERVERS_PATH: &str = "/vis/v2/provide_v2x_msg_distribution_server_info";

/// Operators' passwords that are hashed at once.
const HASHES_MAX: usize = 2;

/// The access control of one admin API.
pub struct Guard {
    is_on_loopback: bool,
    rules: ArcSwap<Rules>,
    /// Tells of each change of the rules.
    changes: watch::Sender<()>,
    clock: Clock,
    hashing: Semaphore,
}

/// The credentials and certificate of one configuration.
#[derive(Clone)]
pub struct Rules {
    hosts: Vec<String>,
    credentials: Credentials,
    tls: Option<Arc<rustls::ServerConfig>>,
}

/// Why a configuration cannot guard an admin API.
#[derive(Debug, thiserror::Error)]
pub enum GuardError {
    /// A secret, password file or certificate cannot be used. The text names its key and the cause.
    #[error("{0}")]
    File(String),
    /// The secret of this entry is too short.
    #[error("{0}: the secret has under {min} bytes", min = super::credentials::SECRET_BYTES_MIN)]
    ShortSecret(String),
    /// Other machines could call without credentials.
    #[error(
        "admin.listen = {0}: an API that is not on loopback needs admin.api_keys or admin.operators; admin.public_listen serves probes and metrics without them"
    )]
    Exposed(SocketAddr),
}

/// Who made a request.
#[derive(Debug, Clone)]
pub struct Caller {
    /// The name of the key or operator, or `anonymous`.
    pub name: String,
    /// What the caller may do.
    pub role: AdminRole,
    /// The stamp of its key or password, if it gave one.
    pub stamp: Option<Stamp>,
    /// Whether it is another node, over a mesh link.
    pub is_peer: bool,
}

impl Caller {
    /// An error that may quote a payload, as this caller may read it. Another node's caller may be
    /// any viewer.
    #[must_use]
    pub fn shown(&self, error: String) -> String {
        match self.role >= AdminRole::Operator && !self.is_peer {
            true => error,
            false => "it failed; an operator at its node can read the cause".to_owned(),
        }
    }

    /// Refuses a caller who may not reach other nodes through this one.
    pub fn may_ask_peers(&self) -> Result<(), ApiError> {
        match self.is_peer {
            true => Err(forbidden("a request of another node is not passed on")),
            // It has come by a route that is open, which the other node's may not be.
            false if self.stamp.is_none() && self.role == AdminRole::Viewer => {
                Err(ApiError::new(StatusCode::UNAUTHORIZED, "asking another node needs a key"))
            }
            false => Ok(()),
        }
    }

    fn local(name: &str, role: AdminRole, stamp: Option<Stamp>) -> Self {
        Self { name: name.to_owned(), role, stamp, is_peer: false }
    }
}

impl Rules {
    /// Reads the secrets, passwords and certificate.
    ///
    /// # Errors
    /// One line that names the key, the file and the cause.
    pub fn load(config: &Config) -> Result<Self, GuardError> {
        let (section, mut credentials) = (&config.admin, Credentials::none());
        credentials.read(config)?;
        if !credentials.are_required() && !is_loopback(section.listen.addr) {
            return Err(GuardError::Exposed(section.listen.addr));
        }
        let named = section.listen.name.iter().map(|name| name.host.clone());
        let hosts = section.hosts.iter().cloned().chain(named).collect();
        Ok(Self { hosts, credentials, tls: tls_config(section).map_err(GuardError::File)? })
    }

    /// Whether `Host` is an address, or a name that no stranger's DNS server controls.
    fn knows_host(&self, headers: &HeaderMap) -> bool {
        let Some(host) = headers.get(header::HOST) else { return true };
        let Ok(authority) = axum::http::uri::Authority::try_from(host.as_bytes()) else {
            return false;
        };
        let name = authority.host().trim_end_matches('.').to_ascii_lowercase();
        let is_it = |known: &String| known.trim_end_matches('.').eq_ignore_ascii_case(&name);
        name.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
            || name.rsplit('.').next() == Some("localhost")
            || self.hosts.iter().any(is_it)
    }
}

impl Guard {
    /// The guard of an API at `addr`, without credentials.
    pub(crate) fn new(addr: SocketAddr) -> Arc<Self> {
        let rules = Rules { hosts: Vec::new(), credentials: Credentials::none(), tls: None };
        Arc::new(Self {
            is_on_loopback: is_loopback(addr),
            rules: ArcSwap::from_pointee(rules),
            changes: watch::Sender::new(()),
            clock: Clock::start(),
            hashing: Semaphore::new(HASHES_MAX),
        })
    }

    /// Applies other credentials to the next request and to running streams, and another certificate to the next
    /// connection. It may write the automatic key, so the data directory must be open.
    pub fn replace(&self, mut rules: Rules) {
        rules.credentials.make_automatic_key();
        self.set(rules);
    }

    /// Reads the files of the credentials and of the certificate again.
    ///
    /// # Errors
    /// A file cannot be used. Its key is withdrawn; a certificate stays as it was.
    pub fn reload_files(&self, config: &Config) -> Result<(), GuardError> {
        let mut rules = Rules::clone(&self.rules.load());
        let credentials = rules.credentials.read(config);
        let tls = tls_config(&config.admin).map(|loaded| rules.tls = loaded);
        self.replace(rules);
        credentials.and(tls.map_err(GuardError::File))
    }

    /// The role of the key or operator with a name, if its secret still has this stamp.
    #[must_use]
    pub fn role_of(&self, name: &str, stamp: Stamp) -> Option<AdminRole> {
        self.rules.load().credentials.role_of(name, stamp)
    }

    /// Like [`Self::replace`], and writes nothing.
    pub(super) fn set(&self, rules: Rules) {
        self.rules.store(Arc::new(rules));
        self.changes.send_replace(());
    }

    pub(super) fn make_automatic_key(&self) {
        self.replace(Rules::clone(&self.rules.load()));
    }

    /// Ends when a caller would no longer be admitted with this role.
    pub(super) async fn withdrawal(self: Arc<Self>, caller: Caller, needed: AdminRole) {
        let mut changes = self.changes.subscribe();
        let is_admitted = || match caller.stamp {
            Some(stamp) => self.role_of(&caller.name, stamp) >= Some(needed),
            None => !self.rules.load().credentials.are_required(),
        };
        while is_admitted() && changes.changed().await.is_ok() {}
    }

    /// Whether a request comes from no web page, or from one that this API has served.
    pub(super) fn is_from_own_page(&self, headers: &HeaderMap) -> bool {
        let Some(origin) = headers.get(header::ORIGIN) else { return true };
        let origin = origin.to_str().ok().and_then(|text| text.split_once("://"));
        let origin = origin.map(|(_, host)| host.as_bytes());
        headers.get(header::HOST).is_some_and(|host| Some(host.as_bytes()) == origin)
    }

    pub(super) fn tls(&self) -> Option<Arc<rustls::ServerConfig>> {
        self.rules.load().tls.clone()
    }

    /// The caller of a request. Its role has not been compared with the route's yet.
    pub(super) async fn identify(
        &self,
        peer: SocketAddr,
        path: &str,
        headers: &HeaderMap,
    ) -> Result<Caller, ApiError> {
        let rules = self.rules.load_full();
        let (credentials, knows_host) = (&rules.credentials, rules.knows_host(headers));
        if self.is_on_loopback && !knows_host {
            return Err(forbidden("unknown Host: add the name to admin.hosts"));
        }
        let is_local = is_loopback(peer) && knows_host && !is_forwarded(headers);
        if is_local && !credentials.are_required() {
            return Ok(Caller::local(ANONYMOUS, AdminRole::Administrator, None));
        }
        let is_open = is_file(path)
            || matches!(path, "/healthz" | "/readyz")
            || path == "/metrics"
                && is_local
                && credentials.automatic.is_some()
                && !headers.contains_key(header::AUTHORIZATION);
        if is_open {
            return Ok(Caller::local(ANONYMOUS, AdminRole::Viewer, None));
        } else if !credentials.are_required() {
            return Err(forbidden("without admin.api_keys this route answers on loopback only"));
        }
        let header = headers.get(header::AUTHORIZATION).and_then(|value| value.to_str().ok());
        let caller = match header.and_then(parse_authorization) {
            Some((name, secret)) => self.verify(credentials, name, secret).await,
            None => None,
        };
        caller.ok_or_else(|| {
            tracing::info!(%peer, "admin API: a request has no valid credentials");
            let needed = match credentials.automatic {
                Some(_) => "the key in admin.secret of the node's data directory is needed",
                None => "an API key or an operator's password is needed",
            };
            ApiError::new(StatusCode::UNAUTHORIZED, needed)
        })
    }

    async fn verify(
        &self,
        credentials: &Credentials,
        name: Option<String>,
        secret: String,
    ) -> Option<Caller> {
        if let Some(key) = credentials.key(name.as_deref(), &secret) {
            return Some(Caller::local(&key.name, key.role, Some(key.stamp)));
        }
        let (name, Operators { passwords, roles }) = name.zip(credentials.operators.as_ref())?;
        let check = PasswordCheck { name: prepare(&name)?, password: secret.as_bytes().into() };
        let stamp = passwords.stamp_of(check.name.as_str());
        let (passwords, now) = (Arc::clone(passwords), self.clock.now().mono);
        if !passwords.was_right(&check, now) {
            let _turn = self.hashing.acquire().await.ok()?;
            let verdict =
                tokio::task::spawn_blocking(move || passwords.check_password(&check, now)).await;
            verdict.ok().filter(|verdict| *verdict == PasswordVerdict::Right)?;
        }
        Some(Caller::local(&name, *roles.get(&name)?, stamp))
    }
}

impl std::fmt::Debug for Guard {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Guard").finish_non_exhaustive()
    }
}

/// Whether a proxy sent a request.
#[must_use]
pub fn is_forwarded(headers: &HeaderMap) -> bool {
    FORWARDING_HEADERS.iter().any(|name| headers.contains_key(*name))
}

/// Whether a path is one of the dashboard's files. They hold no data, and need no credentials.
pub fn is_file(path: &str) -> bool {
    path == "/" || path.starts_with("/assets/")
}

fn forbidden(why: &str) -> ApiError {
    ApiError::new(StatusCode::FORBIDDEN, why)
}

fn is_loopback(addr: SocketAddr) -> bool {
    addr.ip().to_canonical().is_loopback()
}

/// The name, if there is one, and the secret of `Bearer SECRET` or `Basic …`.
fn parse_authorization(header: &str) -> Option<(Option<String>, String)> {
    let (scheme, rest) = header.split_once(' ')?;
    if scheme.eq_ignore_ascii_case("bearer") {
        return Some((None, rest.trim().to_owned()));
    }
    let decoded =
        BASE64.decode(rest.trim()).ok().filter(|_| scheme.eq_ignore_ascii_case("basic"))?;
    let (name, secret) = str::from_utf8(&decoded).ok()?.split_once(':')?;
    Some((Some(name.to_owned()), secret.to_owned()))
}

fn tls_config(access: &AdminSection) -> Result<Option<Arc<rustls::ServerConfig>>, String> {
    let Some((cert, key)) = access.cert.as_deref().zip(access.key.as_deref()) else {
        return Ok(None);
    };
    let files = KeyPairFiles {
        cert: Setting { name: "admin.cert", path: cert },
        key: Setting { name: "admin.key", path: key },
        passphrase: Passphrase { name: "admin.key to a key without a passphrase", path: None },
    };
    let pair = KeyPair::load(&files).map_err(|error| error.to_string())?;
    let config = verge_mesh::server_config_with(|provider| {
        let builder = rustls::ServerConfig::builder_with_provider(provider);
        let builder = builder.with_safe_default_protocol_versions()?.with_no_client_auth();
        Ok(builder.with_cert_resolver(Arc::new(SingleCertAndKey::from(pair.certified))))
    });
    Ok(Some(Arc::new(config.map_err(|error: rustls::Error| format!("admin.cert: {error}"))?)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admin::credentials::AUTOMATIC_KEY_FILE;

    fn config(settings: &[&str]) -> Config {
        let mut loader = verge_config::Loader::new();
        settings.iter().for_each(|setting| loader.set(setting).unwrap());
        loader.resolve(verge_model::Role::Rsu).unwrap()
    }

    async fn admits(guard: &Guard, peer: [u8; 4], path: &str, header: &[&str]) -> bool {
        let pairs =
            header.chunks(2).map(|pair| (pair[0].parse().unwrap(), pair[1].parse().unwrap()));
        guard.identify((peer, 1).into(), path, &pairs.collect()).await.is_ok()
    }

    const NEAR: [u8; 4] = [127, 0, 0, 1];
    const FAR: [u8; 4] = [192, 0, 2, 1];

    #[tokio::test]
    async fn security_without_credentials_only_local_callers_are_served() {
        let guard = Guard::new(([0, 0, 0, 0], 1).into());
        assert!(admits(&guard, NEAR, "/api/v1/users", &[]).await);
        assert!(admits(&guard, FAR, "/readyz", &[]).await);
        assert!(!admits(&guard, FAR, "/api/v1/clients", &[]).await);
        assert!(!admits(&guard, NEAR, "/api/v1/clients", &["host", "evil.example"]).await);
        assert!(!admits(&guard, NEAR, "/api/v1/clients", &["x-forwarded-for", "192.0.2.1"]).await);
        for settings in [
            &["admin.listen=0.0.0.0:1"][..],
            &["admin.listen=0.0.0.0:1", "admin.trust_loopback=true"],
        ] {
            assert!(
                Rules::load(&config(settings))
                    .is_err_and(|error| matches!(error, GuardError::Exposed(_)))
            );
        }
    }

    #[tokio::test]
    async fn security_a_node_that_restricts_clients_makes_a_key() {
        for setting in
            ["auth.allow_anonymous=never", "authz.no_match=deny", "auth.chain=[{type='builtin'}]"]
        {
            let (dir, guard) = (tempfile::tempdir().unwrap(), Guard::new((NEAR, 1).into()));
            let data_dir = format!("node.data_dir={}", dir.path().display());
            guard.replace(Rules::load(&config(&[setting, &data_dir])).unwrap());
            let key = std::fs::read_to_string(dir.path().join(AUTOMATIC_KEY_FILE)).unwrap();
            let bearer = format!("Bearer {}", key.trim());
            assert!(!admits(&guard, NEAR, "/api/v1/clients", &[]).await, "{setting}");
            assert!(admits(&guard, NEAR, "/api/v1/clients", &["authorization", &bearer]).await);
            assert!(admits(&guard, NEAR, "/metrics", &[]).await);
            assert!(!admits(&guard, FAR, "/metrics", &[]).await);

            let trusting = config(&[setting, &data_dir, "admin.trust_loopback=true"]);
            guard.replace(Rules::load(&trusting).unwrap());
            assert!(admits(&guard, NEAR, "/api/v1/clients", &[]).await);
        }
    }
}
