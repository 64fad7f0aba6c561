//! Asks OCSP responders about leaf certificates (RFC 6960), and caches their answers.
//!
//! An answer is renewed after `revocation.refresh` for as long as a connection uses the
//! certificate, or it is on hold. While the responder fails, the last answer holds until its `nextUpdate`.

mod message;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use rustls::pki_types::CertificateDer;
use tokio::sync::Semaphore;
use verge_config::security::{OcspMode, RevocationSection};
use verge_connect::web;
use verge_mesh::Links;
use verge_mesh::revocation::{Issued, Path, Refusal};
use verge_runtime::clock::now_secs;
use verge_runtime::idle::Pace;
use x509_parser::extensions::{GeneralName, ParsedExtension};
use x509_parser::oid_registry::OID_PKIX_ACCESS_DESCRIPTOR_OCSP;

use self::message::Status;
use super::crl::Subscriber;

/// Time for one request, including its wait: a part of `session.connect_timeout`.
const TIMEOUT: Duration = Duration::from_secs(4);

/// Seconds after which a failed request is repeated.
const RETRY_SECS: i64 = 10;

/// Concurrent requests.
const AT_ONCE: usize = 8;

/// Most certificates that are cached without a connection that uses them.
const UNUSED_MAX: usize = 10_000;

const RESPONSE_BYTES_MAX: u64 = 64 * 1024;

/// How often cached answers are looked at.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// An OCSP client.
pub struct Ocsp {
    /// The responder for all certificates, if one is configured.
    url: Option<String>,
    is_hard: bool,
    refresh_secs: i64,
    agent: ureq::Agent,
    turns: Semaphore,
    cache: Mutex<BTreeMap<Issued, Arc<Watched>>>,
}

/// The cached status of one certificate.
#[derive(Debug)]
pub struct Watched {
    certificate: Issued,
    url: String,
    /// Handshakes refuse it for a hold, so no connection will ask about it again.
    is_held: AtomicBool,
    /// Held during a request, so that connections with one certificate share it.
    answer: Arc<tokio::sync::Mutex<Answer>>,
}

#[derive(Debug, Default)]
struct Answer {
    /// The status, and until when it holds.
    status: Option<(Status, i64)>,
    /// When to ask again.
    due: i64,
}

impl Ocsp {
    /// The client for client certificates, if OCSP is enabled.
    pub fn for_clients(section: &RevocationSection) -> Option<Arc<Self>> {
        let is_hard = section.ocsp == OcspMode::Hard;
        (section.ocsp != OcspMode::Off)
            .then(|| Self::new(section.ocsp_url.clone(), is_hard, section))
    }

    fn new(url: Option<String>, is_hard: bool, section: &RevocationSection) -> Arc<Self> {
        Arc::new(Self {
            url,
            is_hard,
            refresh_secs: i64::try_from(section.refresh.0.0.as_secs()).unwrap_or(i64::MAX),
            agent: web::agent(&web::roots(None).unwrap_or_default(), TIMEOUT, AT_ONCE),
            turns: Semaphore::new(AT_ONCE),
            cache: Mutex::default(),
        })
    }

    /// Checks a new connection's certificate. The status is renewed while the result is held.
    pub async fn admit(
        &self,
        leaf: &CertificateDer<'_>,
        path: &Path,
    ) -> Result<Option<Arc<Watched>>, String> {
        let watched = self.watch(leaf, path);
        let status = match &watched {
            Some(watched) => self.status(watched, &mut *watched.answer.lock().await).await,
            None => Status::Unknown,
        };
        match status {
            Status::Revoked | Status::Held => Err(Refusal::Revoked.to_string()),
            Status::Unknown if self.is_hard => {
                Err("the certificate's OCSP status is unknown".to_owned())
            }
            Status::Good | Status::Unknown => Ok(watched),
        }
    }

    /// Renews the answers that connections depend on, and reports revocations. It never returns.
    pub async fn run(self: Arc<Self>, subscriber: Arc<dyn Subscriber>) {
        let mut looks = Pace::new(LOOK_EVERY);
        loop {
            looks.tick().await;
            self.renew(&subscriber).await;
        }
    }

    /// Checks the certificates of linked nodes, if `revocation.mesh_ocsp_url` is set.
    pub async fn run_for_mesh(
        section: RevocationSection,
        links: Links,
        subscriber: Arc<dyn Subscriber>,
    ) {
        let Some(url) = section.mesh_ocsp_url.clone() else { return };
        let this = Self::new(Some(url), false, &section);
        let mut looks = Pace::new(LOOK_EVERY);
        loop {
            looks.tick().await;
            let (check, chains) = (links.revocation(), links.peer_chains());
            let watch = |chain: &Vec<CertificateDer<'_>>| {
                this.watch(chain.first()?, &check.path(chain).ok()?)
            };
            let _in_use: Vec<Arc<Watched>> = chains.iter().filter_map(watch).collect();
            this.renew(&subscriber).await;
        }
    }

    async fn renew(self: &Arc<Self>, subscriber: &Arc<dyn Subscriber>) {
        let (mut unused, mut in_use) = (0, Vec::new());
        self.cache.lock().retain(|_, watched| {
            if Arc::strong_count(watched) > 1 || watched.is_held.load(Ordering::Relaxed) {
                in_use.push(Arc::clone(watched));
                return true;
            }
            unused += 1;
            let holds = |it: &Answer| {
                it.status.is_some_and(|(status, until)| status.is_revoked() || now_secs() <= until)
            };
            unused <= UNUSED_MAX && watched.answer.try_lock().is_ok_and(|answer| holds(&answer))
        });
        let mut running = tokio::task::JoinSet::new();
        for watched in in_use {
            let Ok(mut answer) = Arc::clone(&watched.answer).try_lock_owned() else { continue };
            // A new connection may have learnt of the revocation before the open ones did.
            let is_news = answer.status.is_some_and(|(status, _)| status.is_revoked())
                && !watched.is_held.load(Ordering::Relaxed);
            if answer.due > now_secs() && !is_news {
                continue;
            }
            // Half of the requests are left to new connections.
            if running.len() >= AT_ONCE / 2 {
                running.join_next().await;
            }
            let (this, subscriber) = (Arc::clone(self), Arc::clone(subscriber));
            running.spawn(async move {
                let status = this.status(&watched, &mut answer).await;
                let Some((check, _)) = subscriber.current().filter(|_| status != Status::Unknown)
                else {
                    return;
                };
                let was_held = watched.is_held.swap(status == Status::Held, Ordering::Relaxed);
                if status.is_revoked() && check.note_revoked(&watched.certificate) {
                    subscriber.changed();
                } else if was_held && status == Status::Good {
                    check.note_good(&watched.certificate);
                }
            });
        }
        running.join_all().await;
    }

    fn watch(&self, leaf: &CertificateDer<'_>, path: &Path) -> Option<Arc<Watched>> {
        let certificate = path.certificates().first()?;
        let url = self.url.clone().or_else(|| responder_of(leaf))?;
        let new = || {
            Arc::new(Watched {
                certificate: certificate.clone(),
                url,
                is_held: false.into(),
                answer: Arc::default(),
            })
        };
        Some(Arc::clone(self.cache.lock().entry(certificate.clone()).or_insert_with(new)))
    }

    /// The cached status, after a request if one is due.
    async fn status(&self, watched: &Watched, answer: &mut Answer) -> Status {
        if answer.due <= now_secs() {
            let asked = tokio::time::timeout(TIMEOUT, self.ask(watched)).await;
            match asked.unwrap_or_else(|_| Err("no answer in time".to_owned())) {
                Ok((status, until)) => {
                    let renewal = now_secs().saturating_add(self.refresh_secs);
                    let until = until.unwrap_or(renewal);
                    *answer = Answer { status: Some((status, until)), due: renewal.min(until) };
                }
                Err(cause) => {
                    tracing::warn!(
                        url = verge_config::secrets::shown_url(&watched.url),
                        cause,
                        "an OCSP request failed"
                    );
                    answer.due = now_secs() + RETRY_SECS.min(self.refresh_secs);
                }
            }
        }
        let holds = |(status, until): &(Status, i64)| status.is_revoked() || now_secs() <= *until;
        answer.status.filter(holds).map_or(Status::Unknown, |(status, _)| status)
    }

    async fn ask(&self, watched: &Watched) -> Result<(Status, Option<i64>), String> {
        let _turn = self.turns.acquire().await.map_err(|error| error.to_string())?;
        let (agent, url, certificate) =
            (self.agent.clone(), watched.url.clone(), watched.certificate.clone());
        web::blocking(move || {
            let request = message::request(&certificate).ok_or("the certificate is malformed")?;
            let sent = agent.post(url).content_type("application/ocsp-request").send(&request[..]);
            message::status(&web::body(sent, RESPONSE_BYTES_MAX)?, &certificate, now_secs())
        })
        .await
    }
}

/// The responder that a certificate names.
fn responder_of(leaf: &CertificateDer<'_>) -> Option<String> {
    let (_, cert) = x509_parser::parse_x509_certificate(leaf).ok()?;
    cert.extensions().iter().find_map(|extension| {
        let ParsedExtension::AuthorityInfoAccess(info) = extension.parsed_extension() else {
            return None;
        };
        let named = info
            .accessdescs
            .iter()
            .find(|it| it.access_method == OID_PKIX_ACCESS_DESCRIPTOR_OCSP)?;
        if let GeneralName::URI(url) = named.access_location { Some(url.to_owned()) } else { None }
    })
}
