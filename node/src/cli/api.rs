//! The client of a node's admin API, for `verge ctl` and `verge backup`.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use clap::Args;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;
use ureq::http::{Method, Request};
use verge_config::endpoint::Endpoint;
use verge_config::profile::ADMIN_PORT;
use verge_connect::web;
use verge_runtime::command::Failure;
use verge_runtime::files;
use verge_service::admin::credentials::AUTOMATIC_KEY_FILE;

/// Longest wait for an answer.
pub(super) const TIMEOUT: Duration = Duration::from_secs(10);

/// Largest answer that is read.
const ANSWER_BYTES_MAX: u64 = 64 << 20;

/// Where a node keeps its data unless it is told otherwise: without a configuration file, and with the package's.
const DEFAULT_DATA_DIRS: [&str; 2] = ["verge-data", "/var/lib/verge"];

/// The variables that hold secrets, which must not be on a command line.
const KEY_VARIABLE: &str = "VERGE_API_KEY";
const PASSWORD_VARIABLE: &str = "VERGE_ADMIN_PASSWORD";

/// Where the API is, and the caller's credentials.
#[derive(Debug, Args)]
pub(super) struct Api {
    /// Address of the node's admin API, with https:// if it uses TLS
    #[arg(long, global = true, value_name = "HOST:PORT", env = "VERGE_ADMIN",
        default_value_t = Address { endpoint: Endpoint::Addr(SocketAddr::from(([127, 0, 0, 1], ADMIN_PORT))), has_tls: false })]
    admin: Address,
    /// CA certificates of the admin API, in place of the system's; implies https://
    #[arg(long, global = true, value_name = "FILE", env = "VERGE_ADMIN_CA")]
    admin_ca: Option<PathBuf>,
    /// File whose first line is an API key; VERGE_API_KEY may hold the key instead
    #[arg(long, global = true, value_name = "FILE", env = "VERGE_API_KEY_FILE")]
    api_key_file: Option<PathBuf>,
    /// Data directory of a local node, whose admin.secret is the key [default: ./verge-data, /var/lib/verge]
    #[arg(long, global = true, value_name = "DIR", env = "VERGE__NODE__DATA_DIR")]
    data_dir: Option<PathBuf>,
    /// Operator account; its password is in VERGE_ADMIN_PASSWORD, or is asked for
    #[arg(long, global = true, value_name = "NAME", env = "VERGE_OPERATOR")]
    operator: Option<String>,
    #[arg(skip)]
    authorization: std::sync::OnceLock<Option<Authorization>>,
}

#[derive(Debug, Clone)]
struct Address {
    endpoint: Endpoint,
    has_tls: bool,
}

struct Authorization(String);

impl Api {
    /// Sends a request without a body, or with one in JSON.
    pub(super) fn call(
        &self,
        method: Method,
        path: &str,
        body: Option<&Value>,
    ) -> Result<Value, Failure> {
        self.send(method, path, body.map(|body| body.to_string().into_bytes()), Some(TIMEOUT))
    }

    /// Sends a request, and returns the JSON of a successful response.
    pub(super) fn send(
        &self,
        method: Method,
        path: &str,
        body: Option<Vec<u8>>,
        timeout: Option<Duration>,
    ) -> Result<Value, Failure> {
        let body = body.or_else(|| [Method::POST, Method::PUT].contains(&method).then(Vec::new));
        let request = Request::builder().method(method);
        match body {
            Some(body) => {
                self.run(request.header("content-type", "application/json"), path, body, timeout)
            }
            None => self.run(request, path, (), timeout),
        }
    }

    /// Posts a file, unless the node refuses it beforehand.
    pub(super) fn upload(&self, path: &str, file: std::fs::File) -> Result<Value, Failure> {
        let request = Request::builder().method(Method::POST).header("expect", "100-continue");
        self.run(request.header("content-type", "application/octet-stream"), path, file, None)
    }

    fn run(
        &self,
        request: ureq::http::request::Builder,
        path: &str,
        body: impl ureq::AsSendBody,
        timeout: Option<Duration>,
    ) -> Result<Value, Failure> {
        let (admin, has_tls) =
            (&self.admin.endpoint, self.admin.has_tls || self.admin_ca.is_some());
        let url = format!("{}://{admin}{path}", if has_tls { "https" } else { "http" });
        let mut request = request.uri(url);
        if let Some(Authorization(value)) = self.authorization()? {
            request = request.header("authorization", value);
        }
        let agent = self.agent(has_tls, timeout)?;
        let sent = request.body(body).map(|it| agent.run(it));
        let unreachable = |error: ureq::Error| {
            Failure::failed(format!(
                "no answer from the admin API at {admin} ({error}): is the node running, and is --admin right?"
            ))
        };
        let mut answer = sent.map_err(Failure::setup)?.map_err(unreachable)?;
        let status = answer.status();
        let body = answer.body_mut().with_config().limit(ANSWER_BYTES_MAX).read_json::<Value>();
        if status.is_success() {
            return body.map_err(unreachable);
        }
        let body = body.unwrap_or_default();
        let why = body["error"].as_str().or(status.canonical_reason()).unwrap_or("no reason given");
        let advice =
            if status == 401 { ": give --api-key-file, --operator or --data-dir" } else { "" };
        Err(Failure::failed(format!("node at {admin}: {why}{advice}")))
    }

    /// An HTTP client. It uses the environment's proxy only for another machine: a proxy would take
    /// a loopback address for its own.
    fn agent(&self, has_tls: bool, timeout: Option<Duration>) -> Result<ureq::Agent, Failure> {
        let roots = if has_tls { web::roots(self.admin_ca.as_deref()) } else { Ok(Vec::new()) };
        let config = ureq::Agent::config_builder()
            .proxy(if self.is_local() { None } else { ureq::Proxy::try_from_env() })
            .tls_config(web::tls_config(
                &roots.map_err(|it| Failure::setup(format!("--admin-ca: {it}")))?,
            ))
            .timeout_global(timeout)
            // An error response has a body that gives the reason.
            .http_status_as_error(false)
            .build();
        Ok(config.into())
    }

    fn is_local(&self) -> bool {
        match &self.admin.endpoint {
            Endpoint::Addr(addr) => {
                addr.ip().to_canonical().is_loopback() || addr.ip().is_unspecified()
            }
            Endpoint::Name(name) => {
                name.host.trim_end_matches('.').rsplit('.').next() == Some("localhost")
            }
        }
    }

    /// The key that a node has made for itself. Such a node listens on loopback, so no other machine is sent it.
    fn automatic_key(&self) -> Result<Option<String>, Failure> {
        let read = |dir: &Path| files::read("--data-dir", &dir.join(AUTOMATIC_KEY_FILE));
        match &self.data_dir {
            _ if !self.is_local() => Ok(None),
            // A node that needs no key has none.
            Some(dir) if dir.join(AUTOMATIC_KEY_FILE).try_exists().is_ok_and(|exists| !exists) => {
                Ok(None)
            }
            Some(dir) => read(dir).map(Some).map_err(Failure::setup),
            None => Ok(DEFAULT_DATA_DIRS.iter().find_map(|dir| read(Path::new(dir)).ok())),
        }
    }

    /// The `Authorization` header. A password is asked for once.
    fn authorization(&self) -> Result<Option<&Authorization>, Failure> {
        if let Some(known) = self.authorization.get() {
            return Ok(known.as_ref());
        }
        let bearer =
            |key: String| format!("Bearer {}", key.lines().next().unwrap_or_default().trim());
        let header = match (&self.operator, &self.api_key_file) {
            (Some(name), _) => {
                let asked = |_| rpassword::prompt_password(format!("Password of {name}: "));
                let password = std::env::var(PASSWORD_VARIABLE).or_else(asked);
                let password =
                    password.map_err(|_| Failure::setup(format!("set {PASSWORD_VARIABLE}")))?;
                Some(format!("Basic {}", BASE64.encode(format!("{name}:{password}"))))
            }
            (None, Some(path)) => {
                Some(bearer(files::read("--api-key-file", path).map_err(Failure::setup)?))
            }
            (None, None) => match std::env::var(KEY_VARIABLE) {
                Ok(key) => Some(bearer(key)),
                Err(_) => self.automatic_key()?.map(bearer),
            },
        };
        Ok(self.authorization.get_or_init(|| header.map(Authorization)).as_ref())
    }
}

impl FromStr for Address {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let rest = text.strip_prefix("https://");
        Ok(Self { endpoint: Endpoint::of_http(rest.unwrap_or(text))?, has_tls: rest.is_some() })
    }
}

impl std::fmt::Display for Address {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}{}", if self.has_tls { "https://" } else { "" }, self.endpoint)
    }
}

impl std::fmt::Debug for Authorization {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Authorization(..)")
    }
}

/// A path segment: everything but letters, digits and `-._~` is escaped.
pub(super) fn escaped(text: &str) -> String {
    const RESERVED: &AsciiSet =
        &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
    utf8_percent_encode(text, RESERVED).to_string()
}
