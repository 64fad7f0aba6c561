//! Servers that authenticate or authorise clients, behind one pool, time-out and cache.
//!
//! A [`Driver`] turns the values of placeholders into one request. A client's text is always data:
//! a parameter of a query, an argument of a command, or an escaped part of a URL or filter.

mod http;
#[cfg(feature = "ldap")]
mod ldap;
#[cfg(feature = "mysql")]
mod mysql;
mod pool;
#[cfg(feature = "postgres")]
mod postgres;
#[cfg(feature = "redis")]
mod redis;
#[cfg(any(feature = "mysql", feature = "postgres"))]
mod sql;

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::error::Error;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use serde_json::{Map, Value};
use verge_broker_types::report::logged;
use verge_config::security::{BackendKind, BackendSection};
use verge_model::feature::MissingFeature;
use verge_runtime::clock::instant;
use verge_runtime::files::Secret;

use self::pool::{Fetch, Pool};
use super::cache::{Cache, Key};

/// For this long after the server was silent, a request that `offline_grace` can serve waits only briefly.
const OUTAGE_REMEMBERED: Duration = Duration::from_secs(5);

/// That wait. The server is still asked, so that it decides as soon as it is back.
const BRIEF_WAIT: Duration = Duration::from_millis(500);

/// What a back end is asked for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    Authentication,
    Authorisation,
}

/// Why a request has no result.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum Failure {
    /// The server cannot be reached, is silent, or says that it is unavailable.
    #[error("{0}")]
    Outage(String),
    /// It is there, and this request failed. `offline_grace` does not apply.
    #[error("{0}")]
    Fault(String),
}

impl Failure {
    fn of(is_outage: bool, cause: String) -> Self {
        if is_outage { Self::Outage(cause) } else { Self::Fault(cause) }
    }
}

/// Whether TLS has failed with a peer that answers, as for a wrong or expired certificate.
/// That is no outage, although the drivers report it as an I/O error.
fn is_tls_fault(error: &(dyn Error + 'static)) -> bool {
    // `source` of these two wrappers skips the error that they hold.
    if let Some(shared) = error.downcast_ref::<Arc<dyn Error + Send + Sync>>() {
        return is_tls_fault(&**shared);
    }
    match error.downcast_ref::<io::Error>() {
        Some(io) => io.get_ref().is_some_and(|inner| is_tls_fault(inner)),
        None => error.is::<rustls::Error>() || error.source().is_some_and(is_tls_fault),
    }
}

/// Named fields of a row or response.
pub(super) type Fields = Map<String, Value>;

/// What a server answered.
#[derive(Debug)]
pub(super) enum Reply {
    /// A decision in the form of EMQX's HTTP contract.
    Decision(Fields),
    /// An HTTP status from 300 to 499 that is a verdict.
    Status(u16),
    /// The rows of a database.
    #[cfg_attr(
        not(any(feature = "mysql", feature = "postgres", feature = "redis")),
        expect(dead_code, reason = "only databases return rows")
    )]
    Rows(Vec<Fields>),
}

/// The values of a request's placeholders. A missing one is empty.
#[derive(Default)]
pub(super) struct Values(BTreeMap<String, String>);

/// The protocol of one kind of server.
trait Driver: Send + Sync + 'static {
    type Connection: Send;

    /// The placeholders that requests use.
    fn placeholders(&self) -> Vec<String>;

    fn connect(&self) -> impl Future<Output = Result<Self::Connection, Failure>> + Send;

    /// Sends one request. After an error the connection is dropped.
    fn fetch(
        &self,
        connection: &mut Self::Connection,
        values: &Values,
    ) -> impl Future<Output = Result<Reply, Failure>> + Send;
}

/// A server, and the results of type `T` that were derived from its replies.
pub(super) struct Backend<T> {
    pub(super) section: BackendSection,
    secret: Option<Secret>,
    placeholders: Vec<String>,
    pool: Box<dyn Fetch>,
    cache: Cache<T>,
    /// The key of the latest login of each client.
    latest: Cache<Key>,
    outage_at: Mutex<Option<Instant>>,
    /// Counts the server's answers.
    answers: AtomicU64,
    pub(super) failures: AtomicU64,
}

#[cfg(any(feature = "ldap", feature = "mysql", feature = "postgres", feature = "redis"))]
impl Purpose {
    /// Parses a template with the placeholders that this purpose offers.
    fn template(self, key: &str, text: &str) -> Result<verge_access::Template, String> {
        let extra: &[&str] = match self {
            Self::Authentication => &["password", "cert_pem", "proto_name"],
            Self::Authorisation => &["proto_name", "mountpoint"],
        };
        verge_access::Template::parse(text, extra).map_err(|cause| format!("{key}: {cause}"))
    }
}

impl Values {
    fn get(&self, name: &str) -> &str {
        self.0.get(name).map_or("", String::as_str)
    }

    /// Fills a template, passing each value through `escape`.
    #[cfg(any(feature = "ldap", feature = "redis"))]
    fn render<'a>(
        &'a self,
        template: &verge_access::Template,
        escape: impl Fn(&'a str) -> Cow<'a, str>,
    ) -> String {
        template.render(|name| Some(escape(self.get(name)))).unwrap_or_default()
    }
}

impl<T: Clone> Backend<T> {
    /// Prepares a back end. It connects on first use, so a node starts while its server is down.
    pub(super) fn new(
        section: &BackendSection,
        secret: Option<Secret>,
        purpose: Purpose,
    ) -> Result<Self, String> {
        verge_connect::web::install_provider();
        let password = secret.as_ref().map(Secret::expose);
        let pool: Box<dyn Fetch> = match section.kind {
            BackendKind::Http => Pool::boxed(http::Http::new(section, password, purpose)?, section),
            #[cfg(feature = "postgres")]
            BackendKind::Postgres => {
                Pool::boxed(postgres::Postgres::new(section, password, purpose)?, section)
            }
            #[cfg(feature = "mysql")]
            BackendKind::Mysql => {
                Pool::boxed(mysql::Mysql::new(section, password, purpose)?, section)
            }
            #[cfg(feature = "redis")]
            BackendKind::Redis => {
                Pool::boxed(redis::Redis::new(section, password, purpose)?, section)
            }
            #[cfg(feature = "ldap")]
            BackendKind::Ldap => Pool::boxed(ldap::Ldap::new(section, password)?, section),
            other => {
                return Err(format!("type: {}", MissingFeature::new(other.as_str())));
            }
        };
        Ok(Self {
            section: section.clone(),
            secret,
            placeholders: pool.placeholders(),
            pool,
            cache: Cache::new(section.cache_entries_max),
            latest: Cache::new(section.cache_entries_max),
            outage_at: Mutex::default(),
            answers: AtomicU64::new(0),
            failures: AtomicU64::new(0),
        })
    }

    /// Whether a reload can keep this back end, with its connections and its cache.
    pub(super) fn is_as(&self, section: &BackendSection, secret: Option<&Secret>) -> bool {
        self.section == *section && self.secret.as_ref() == secret
    }

    pub(super) fn uses(&self, placeholder: &str) -> bool {
        self.placeholders.iter().any(|name| name == placeholder)
    }

    /// The placeholder that holds the name which the server verifies.
    pub(super) fn verified_name(&self) -> Option<&'static str> {
        verified_name(&self.placeholders)
    }

    /// The values that a request needs, and the key of its result, which also covers `extra`.
    pub(super) fn request<'a>(
        &self,
        value: impl Fn(&str) -> Option<Cow<'a, str>>,
        extra: &[&[u8]],
    ) -> (Values, Key) {
        let named = |name: &String| (name.clone(), value(name).unwrap_or_default().into_owned());
        let values = Values(self.placeholders.iter().map(named).collect());
        let key =
            self.cache.key(values.0.values().map(String::as_bytes).chain(extra.iter().copied()));
        (values, key)
    }

    /// A result younger than `cache_ttl`.
    pub(super) fn cached(&self, key: &Key) -> Option<T> {
        self.cache.get(key, self.section.cache_ttl.0.0)
    }

    /// A result younger than `offline_grace`.
    pub(super) fn within_grace(&self, key: &Key) -> Option<T> {
        self.cache.get(key, self.section.offline_grace.0.0)
    }

    /// Remembers a result, or forgets the previous one.
    pub(super) fn remember(&self, key: Key, result: Option<T>) {
        self.cache.set(key, result);
    }

    /// A login has succeeded, so the password of the last one with these values may have been replaced.
    pub(super) fn forget_other_password(&self, values: &Values, key: Key) {
        let others = values.0.iter().filter(|(name, _)| *name != "password");
        let client = self.latest.key(others.map(|(_, value)| value.as_bytes()));
        if let Some(earlier) = self.latest.get(&client, Duration::MAX).filter(|it| *it != key) {
            self.cache.set(earlier, None);
        }
        self.latest.set(client, Some(key));
    }

    /// Asks the server. `has_fallback` says that `offline_grace` can serve the request.
    pub(super) async fn fetch(
        &self,
        values: &Values,
        has_fallback: bool,
    ) -> Result<Reply, Failure> {
        let outage_at = *self.outage_at.lock();
        let is_brief = has_fallback
            && outage_at.is_some_and(|at| instant().duration_since(at) < OUTAGE_REMEMBERED);
        let (timeout, answers) = (self.section.timeout.0.0, self.answers.load(Ordering::Relaxed));
        let timeout = if is_brief { timeout.min(BRIEF_WAIT) } else { timeout };
        let Ok(reply) = tokio::time::timeout(timeout, self.pool.fetch(values)).await else {
            if self.answers.load(Ordering::Relaxed) != answers {
                return Err(Failure::Fault(format!(
                    "no answer within {timeout:?}, while others got one"
                )));
            }
            if !is_brief {
                *self.outage_at.lock() = Some(instant());
            }
            return Err(Failure::Outage(format!("no answer within {timeout:?}")));
        };
        if reply.is_ok() {
            self.answers.fetch_add(1, Ordering::Relaxed);
            *self.outage_at.lock() = None;
        }
        reply
    }

    /// Counts and logs a failure.
    pub(super) fn note_failure(&self, cause: &Failure) {
        self.failures.fetch_add(1, Ordering::Relaxed);
        let cause = cause.to_string();
        tracing::warn!(backend = self.section.name(), cause = logged(&cause), "a back end failed");
    }
}

/// A back end verifies only a name that its requests contain: the first of these.
fn verified_name(placeholders: &[String]) -> Option<&'static str> {
    let is_used = |name: &&str| placeholders.iter().any(|used| used == name);
    ["username", "clientid", "cert_common_name"].into_iter().find(is_used)
}

fn ca_certificates(
    section: &BackendSection,
) -> Result<Vec<rustls::pki_types::CertificateDer<'static>>, String> {
    verge_connect::web::roots(section.ca_file.as_deref())
        .map_err(|cause| format!("ca_file: {cause}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refused_certificate_is_told_from_a_lost_connection() {
        let expired = io::Error::other(rustls::Error::from(rustls::CertificateError::Expired));
        assert!(is_tls_fault(&expired));
        assert!(is_tls_fault(&(Arc::new(expired) as Arc<dyn Error + Send + Sync>)));
        assert!(!is_tls_fault(&io::Error::new(io::ErrorKind::UnexpectedEof, "tls handshake eof")));
    }
}
