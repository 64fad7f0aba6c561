//! Decides who may use the admin API.
//!
//! | configuration | who is served |
//! |---|---|
//! | no credentials | anyone, on the [`OPEN_PATHS`]; loopback only, on all others |
//! | API keys or operators | callers whose [role](AdminRole) suffices; anyone, on the probes |
//!
//! An API on loopback also checks `Host`, because a web page can point its own name at loopback.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use arc_swap::ArcSwap;
use axum::http::{HeaderMap, Method, StatusCode, header};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use ring::hmac;
use rustls::sign::SingleCertAndKey;
use tokio::sync::Semaphore;
use verge_access::password::name::prepare;
use verge_access::password::{Authn, PasswordCheck, PasswordVerdict};
use verge_config::sections::{AdminAccess, AdminSection};
use verge_config::security::AdminRole;
use verge_mesh::pem::{KeyPair, KeyPairFiles, Passphrase, Setting};
use verge_runtime::clock::Clock;
use verge_runtime::files::Secret;

use super::page::ApiError;
use crate::access::users_file::read_users_of;

/// The paths, with all below them, that answer from any address while there are no credentials.
const OPEN_PATHS: [&str; 22] = [
    self::SERVERS_PATH,
    "/healthz",
    "/readyz",
    "/metrics",
    "/openapi.json",
    "/api/v1/backup",
    "/api/v1/clients",
    "/api/v1/delayed",
    "/api/v1/drain",
    "/api/v1/handovers",
    "/api/v1/ledger",
    "/api/v1/members",
    "/api/v1/nearest",
    "/api/v1/node",
    "/api/v1/reload",
    "/api/v1/retained",
    "/api/v1/routes",
    "/api/v1/sessions",
    "/api/v1/storage",
    "/api/v1/subscriptions",
    "/api/v1/topic-metrics",
    "/api/v1/uplinks",
];

/// The paths under which an operator may change things. Other changes need an administrator.
const OPERATOR_PATHS: [&str; 8] = [
    "/api/v1/retained",
    "/api/v1/sessions",
    "/api/v1/subscriptions",
    "/api/v1/bans",
    "/api/v1/clients",
    "/api/v1/drain",
    "/api/v1/topic-metrics",
    "/api/v1/warnings",
];

/// The paths that send or show payloads. They need an operator, with any method.
const MESSAGE_PATHS: [&str; 8] = [
    "/things",
    "/api/v1/logs",
    FUNCTION_LOGS,
    "/api/v1/dead-letters",
    "/api/v1/publish",
    "/api/v1/request",
    "/api/v1/subscribe",
    "/api/v1/traces",
];

/// The logs of functions, which may quote payloads.
pub(crate) const FUNCTION_LOGS: &str = "/api/v1/function-logs";

/// Routes that only an administrator may read. A configured URL may hold a password.
const ADMINISTRATOR_PATHS: [&str; 3] = ["/api/v1/audit", "/api/v1/config", "/api/v1/join-tokens"];

/// The name of a caller without credentials.
pub const ANONYMOUS: &str = "anonymous";

/// Headers that show that a proxy sent a request.
pub const FORWARDING_HEADERS: [&str; 6] =
    ["forwarded", "x-forwarded-for", "x-forwarded-host", "x-forwarded-proto", "x-real-ip", "via"];

const SECRET_BYTES_MIN: usize = 16;

/// Operators' passwords that are hashed at once.
const HASHES_MAX: usize = 2;

/// The access control of one admin API.
pub struct Guard {
    is_on_loopback: bool,
    rules: ArcSwap<Rules>,
    clock: Clock,
    hashing: Semaphore,
}

/// The credentials and certificate of one configuration.
#[derive(Clone)]
pub struct Rules {
    hosts: Vec<String>,
    /// Keys are compared by their HMAC, which takes the same time wherever they differ.
    blinding: hmac::Key,
    keys: Vec<(Caller, hmac::Tag)>,
    operators: Option<(Arc<Authn>, BTreeMap<String, AdminRole>)>,
    tls: Option<Arc<rustls::ServerConfig>>,
}

/// Who made a request.
#[derive(Debug, Clone)]
pub struct Caller {
    /// The name of the key or operator, or `anonymous`.
    pub name: String,
    /// What the caller may do.
    pub role: AdminRole,
    /// How it was admitted.
    pub standing: Standing,
}

impl Caller {
    /// An error that may quote a payload, as this caller may read it. Another node's caller may be
    /// any viewer.
    #[must_use]
    pub fn shown(&self, error: String) -> String {
        match self.role >= AdminRole::Operator && self.standing == Standing::Trusted {
            true => error,
            false => "it failed; an operator at its node can read the cause".to_owned(),
        }
    }

    /// Refuses a caller who may not reach other nodes through this one.
    pub fn may_ask_peers(&self) -> Result<(), ApiError> {
        let why = match self.standing {
            Standing::Trusted => return Ok(()),
            Standing::Stranger => "without admin.api_keys other nodes are asked from loopback only",
            Standing::Peer => "a request of another node is not passed on",
        };
        Err(ApiError::new(StatusCode::FORBIDDEN, why))
    }
}

/// How a caller was admitted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Standing {
    /// By credentials, or on loopback.
    Trusted,
    /// From another host, by an API without credentials. It sees no payload, position or other node.
    Stranger,
    /// It is another node, over a mesh link.
    Peer,
}

impl Rules {
    /// Reads the secrets, passwords and certificate.
    ///
    /// # Errors
    /// One line that names the key, the file and the cause.
    pub fn load(section: &AdminSection) -> Result<Self, String> {
        let access = &section.access;
        let mut this = Self::open();
        this.hosts.extend(access.hosts.iter().cloned());
        this.hosts.extend(section.listen_name.iter().map(|name| name.host.clone()));
        for (index, key) in access.api_keys.iter().enumerate() {
            let place = format!("admin.api_keys[{index}]");
            let secret =
                Secret::load(&place, key.secret_file.as_deref(), key.secret_env.as_deref())?;
            let secret = secret
                .as_ref()
                .map(|it| it.expose().trim())
                .filter(|it| it.len() >= SECRET_BYTES_MIN);
            let secret =
                secret.ok_or(format!("{place}: the secret has under {SECRET_BYTES_MIN} bytes"))?;
            let caller =
                Caller { name: key.name.clone(), role: key.role, standing: Standing::Trusted };
            this.keys.push((caller, hmac::sign(&this.blinding, secret.as_bytes())));
        }
        if let Some(path) = &access.users_file {
            let authn = Authn::new(read_users_of("admin.users_file", path)?, &rand::random());
            let roles = access.operators.iter().map(|it| (it.name.clone(), it.role));
            this.operators = Some((Arc::new(authn), roles.collect()));
        }
        this.tls = tls_config(access)?;
        Ok(this)
    }

    fn open() -> Self {
        let blinding = hmac::Key::new(hmac::HMAC_SHA256, &rand::random::<[u8; 32]>());
        Self {
            hosts: vec!["localhost".to_owned()],
            blinding,
            keys: Vec::new(),
            operators: None,
            tls: None,
        }
    }

    fn has_credentials(&self) -> bool {
        !self.keys.is_empty() || self.operators.is_some()
    }

    /// Whether `Host` is an address, or a name that no stranger's DNS server controls.
    fn knows_host(&self, headers: &HeaderMap) -> bool {
        let Some(host) = headers.get(header::HOST) else { return true };
        let Ok(authority) = axum::http::uri::Authority::try_from(host.as_bytes()) else {
            return false;
        };
        let name = authority.host().trim_end_matches('.').to_ascii_lowercase();
        name.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
            || name.ends_with(".localhost")
            || self
                .hosts
                .iter()
                .any(|known| known.trim_end_matches('.').eq_ignore_ascii_case(&name))
    }
}

impl Guard {
    /// The guard of an API at `addr`, without credentials.
    pub(crate) fn new(addr: SocketAddr) -> Arc<Self> {
        Arc::new(Self {
            is_on_loopback: is_loopback(addr),
            rules: ArcSwap::from_pointee(Rules::open()),
            clock: Clock::start(),
            hashing: Semaphore::new(HASHES_MAX),
        })
    }

    /// Applies other credentials to the next request, and another certificate to the next connection.
    pub fn replace(&self, rules: Rules) {
        self.rules.store(Arc::new(rules));
    }

    /// Reads only the certificate and key again.
    ///
    /// # Errors
    /// They cannot be used, and the previous ones stay.
    pub fn reload_certificate(&self, access: &AdminAccess) -> Result<(), crate::fleet::Cause> {
        let tls = tls_config(access)?;
        self.rules.rcu(|rules| Rules { tls: tls.clone(), ..Rules::clone(rules) });
        Ok(())
    }

    /// What `/readyz` says about an API that anyone on the network may use.
    #[must_use]
    pub fn warning(&self) -> Option<&'static str> {
        (!self.is_on_loopback && !self.rules.load().has_credentials())
            .then_some("the admin API has no authentication and is not on loopback")
    }

    /// Whether a request comes from no web page, or from one that this API has served.
    pub(crate) fn is_from_own_page(&self, headers: &HeaderMap) -> bool {
        let Some(origin) = headers.get(header::ORIGIN) else { return true };
        let origin =
            origin.to_str().ok().and_then(|it| it.split_once("://")).map(|it| it.1.as_bytes());
        let rules = self.rules.load();
        // Any page can point its own name at this address, but it cannot know the credentials.
        headers.get(header::HOST).is_some_and(|host| Some(host.as_bytes()) == origin)
            && (rules.has_credentials() || rules.knows_host(headers))
    }

    pub(crate) fn tls(&self) -> Option<Arc<rustls::ServerConfig>> {
        self.rules.load().tls.clone()
    }

    /// The caller of a request. Its role has not been compared with [`role_for`] yet.
    pub(crate) async fn identify(
        &self,
        peer: SocketAddr,
        path: &str,
        headers: &HeaderMap,
    ) -> Result<Caller, ApiError> {
        let rules = self.rules.load_full();
        let anonymous = |role, standing| Ok(Caller { name: ANONYMOUS.to_owned(), role, standing });
        let forbidden = |why: &str| Err(ApiError::new(StatusCode::FORBIDDEN, why));
        if self.is_on_loopback && !rules.knows_host(headers) {
            return forbidden("unknown Host: add the name to admin.hosts");
        }
        if self::is_file(path) {
            return anonymous(AdminRole::Viewer, Standing::Stranger);
        }
        if !rules.has_credentials() {
            let is_local = is_loopback(peer) && rules.knows_host(headers) && !is_forwarded(headers);
            return match is_local || is_under(path, &OPEN_PATHS) {
                true if is_local => anonymous(AdminRole::Administrator, Standing::Trusted),
                true => anonymous(AdminRole::Administrator, Standing::Stranger),
                false => forbidden("without admin.api_keys this route answers on loopback only"),
            };
        }
        if matches!(path, "/healthz" | "/readyz") {
            return anonymous(AdminRole::Viewer, Standing::Stranger);
        }
        let given =
            headers.get(header::AUTHORIZATION).and_then(|it| credentials(it.to_str().ok()?));
        let caller = match given {
            Some((name, secret)) => self.verify(&rules, name, secret).await,
            None => None,
        };
        caller.ok_or_else(|| {
            tracing::info!(%peer, "admin API: a request has no valid credentials");
            ApiError::new(
                StatusCode::UNAUTHORIZED,
                "an API key or an operator's password is needed",
            )
        })
    }

    async fn verify(&self, rules: &Rules, name: Option<String>, secret: String) -> Option<Caller> {
        let is_key = |(key, tag): &&(Caller, hmac::Tag)| {
            name.as_ref().is_none_or(|name| *name == key.name)
                && hmac::verify(&rules.blinding, secret.as_bytes(), tag.as_ref()).is_ok()
        };
        if let Some((caller, _)) = rules.keys.iter().find(is_key) {
            return Some(caller.clone());
        }
        let (name, (authn, roles)) = name.zip(rules.operators.as_ref())?;
        let check = PasswordCheck { name: prepare(&name)?, password: secret.as_bytes().into() };
        let (authn, now) = (Arc::clone(authn), self.clock.now().mono);
        if !authn.was_right(&check, now) {
            let _turn = self.hashing.acquire().await.ok()?;
            let verdict =
                tokio::task::spawn_blocking(move || authn.check_password(&check, now)).await;
            verdict.ok().filter(|verdict| *verdict == PasswordVerdict::Right)?;
        }
        Some(Caller { role: *roles.get(&name)?, name, standing: Standing::Trusted })
    }
}

/// The administrators that a change would lock out. [`ANONYMOUS`] is one if no other takes its place. It blocks.
pub(crate) fn lost_administrators(before: &AdminAccess, after: &AdminAccess) -> Vec<String> {
    // Each with its secret, or with the file of its password.
    let administrators = |access: &AdminAccess| {
        let keys = access
            .api_keys
            .iter()
            .filter(|it| it.role == AdminRole::Administrator)
            .filter_map(|it| {
                let secret = Secret::load("", it.secret_file.as_deref(), it.secret_env.as_deref());
                Some((it.name.clone(), secret.ok()??.expose().trim().to_owned()))
            });
        let operators = access.operators.iter().filter(|it| it.role == AdminRole::Administrator);
        let operators = operators.filter_map(|it| {
            Some((it.name.clone(), access.users_file.as_ref()?.display().to_string()))
        });
        Vec::from_iter(keys.chain(operators))
    };
    let is_open = |access: &AdminAccess| access.api_keys.is_empty() && access.users_file.is_none();
    let (had, has) = (administrators(before), administrators(after));
    match (is_open(before), is_open(after)) {
        (true, false) if has.is_empty() => vec![ANONYMOUS.to_owned()],
        _ => had.into_iter().filter(|it| !has.contains(it)).map(|(name, _)| name).collect(),
    }
}

/// Whether a proxy sent a request.
#[must_use]
pub fn is_forwarded(headers: &HeaderMap) -> bool {
    FORWARDING_HEADERS.iter().any(|name| headers.contains_key(*name))
}

/// The least role that may make a request.
pub(crate) fn role_for(method: &Method, path: &str) -> AdminRole {
    if is_under(path, &ADMINISTRATOR_PATHS) {
        AdminRole::Administrator
    } else if is_under(path, &MESSAGE_PATHS) || is_job_document(path) {
        AdminRole::Operator
    } else if matches!(*method, Method::GET | Method::HEAD)
        || matches!(path, "/api/v1/query" | "/api/v1/rule-test" | self::SERVERS_PATH)
    {
        AdminRole::Viewer
    } else if is_under(path, &OPERATOR_PATHS) {
        AdminRole::Operator
    } else {
        AdminRole::Administrator
    }
}

/// Whether a request that needs more than a viewer is recorded when it is allowed. Publishing is
/// traffic, and reading a trace follows its recorded start.
pub(crate) fn is_audited(method: &Method, path: &str) -> bool {
    let reads_trace = method == Method::GET
        && (is_under(path, &["/api/v1/traces", "/api/v1/logs", FUNCTION_LOGS, "/things"])
            || is_job_document(path)
            || is_under(path, &ADMINISTRATOR_PATHS));
    !reads_trace && !is_under(path, &["/api/v1/publish", "/api/v1/request"])
}

fn is_job_document(path: &str) -> bool {
    path.strip_prefix("/api/v1/jobs/").is_some_and(|it| it.ends_with("/document"))
}

fn is_under(path: &str, roots: &[&str]) -> bool {
    roots
        .iter()
        .filter_map(|root| path.strip_prefix(root))
        .any(|it| it.is_empty() || it.starts_with('/'))
}

fn is_loopback(addr: SocketAddr) -> bool {
    addr.ip().to_canonical().is_loopback()
}

/// The name, if there is one, and the secret of `Bearer SECRET` or `Basic …`.
fn credentials(header: &str) -> Option<(Option<String>, String)> {
    let (scheme, rest) = header.split_once(' ')?;
    if scheme.eq_ignore_ascii_case("bearer") {
        return Some((None, rest.trim().to_owned()));
    }
    let decoded =
        BASE64.decode(rest.trim()).ok().filter(|_| scheme.eq_ignore_ascii_case("basic"))?;
    let (name, secret) = str::from_utf8(&decoded).ok()?.split_once(':')?;
    Some((Some(name.to_owned()), secret.to_owned()))
}

fn tls_config(access: &AdminAccess) -> Result<Option<Arc<rustls::ServerConfig>>, String> {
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

/// Whether a path is one of the dashboard's files. They hold no data, and need no credentials.
pub fn is_file(path: &str) -> bool {
    path == "/" || path.starts_with("/assets/")
}

/// The route of ETSI GS MEC 030 that finds nodes.
pub const SERVERS_PATH: &str = "/vis/v2/provide_v2x_msg_distribution_server_info";

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn security_without_credentials_only_released_routes_answer_other_hosts() {
        let guard = Guard::new(([0, 0, 0, 0], 1).into());
        let (far, near) = (([192, 0, 2, 1], 1).into(), ([127, 0, 0, 1], 1).into());
        let with = |name: &'static str| {
            HeaderMap::from_iter([(name.parse().unwrap(), "evil.example".parse().unwrap())])
        };
        for (peer, path, headers, is_served) in [
            (far, "/api/v1/clients/a/kick", with("host"), true),
            (far, "/api/v1/users", HeaderMap::new(), false),
            (far, "/api/v1/nodes", HeaderMap::new(), false),
            (near, "/api/v1/users", HeaderMap::new(), true),
            (near, "/api/v1/users", with("host"), false),
            (near, "/api/v1/users", with("x-forwarded-for"), false),
        ] {
            assert_eq!(
                guard.identify(peer, path, &headers).await.is_ok(),
                is_served,
                "{path} {headers:?}"
            );
        }
        assert!(guard.warning().is_some());
    }
}
