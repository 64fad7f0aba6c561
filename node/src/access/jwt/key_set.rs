//! A JSON Web Key Set (RFC 7517) that follows its issuer's rotations.
//!
//! The set is downloaded periodically, and when a token names an unknown key. While downloads
//! fail, the last set stays in use. A copy in the data directory serves after a restart.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use jsonwebtoken::Header;
use tokio::sync::Mutex;
use verge_config::security::BackendSection;
use verge_connect::web;
use verge_runtime::clock::instant;
use verge_service::access::copy;

use super::keys::Key;

/// Shortest time between two downloads, so that clients cannot flood the issuer.
const DOWNLOAD_PERIOD_MIN: Duration = Duration::from_secs(1);

/// How soon a failed periodic download is repeated.
const RETRY_AFTER: Duration = Duration::from_secs(10);

const SET_BYTES_MAX: u64 = 1 << 20;
const KEYS_MAX: usize = 256;

pub(super) struct KeySet {
    url: String,
    copy: PathBuf,
    has_failed: AtomicBool,
    agent: ureq::Agent,
    refresh: Duration,
    keys: ArcSwap<Vec<Key>>,
    /// When the last download began, and its result. It is held during a download.
    last: Arc<Mutex<Option<Download>>>,
}

type Download = (Instant, Result<(), String>);

impl KeySet {
    pub(super) fn new(section: &BackendSection, data_dir: &Path) -> Result<Arc<Self>, String> {
        let roots =
            web::roots(section.ca_file.as_deref()).map_err(|it| format!("ca_file: {it}"))?;
        let url = section.jwks_url.clone().unwrap_or_default();
        let copy = copy::path_of(data_dir, "jwks", &url);
        let kept = std::fs::read(&copy).ok().and_then(|body| parse(&body).ok());
        Ok(Arc::new(Self {
            url,
            copy,
            has_failed: AtomicBool::new(false),
            agent: web::agent(&roots, section.timeout.0.0, 1),
            refresh: section.jwks_refresh.0.0.max(DOWNLOAD_PERIOD_MIN),
            keys: ArcSwap::from_pointee(kept.unwrap_or_default()),
            last: Arc::default(),
        }))
    }

    /// Starts a download in the background if the set is old.
    pub(super) fn refresh_if_due(self: &Arc<Self>) {
        let Ok(mut last) = Arc::clone(&self.last).try_lock_owned() else { return };
        let period = |result: &Result<(), String>| match result {
            Ok(()) => self.refresh,
            Err(_) => self.refresh.min(RETRY_AFTER),
        };
        if last.as_ref().is_none_or(|(at, result)| instant().duration_since(*at) >= period(result))
        {
            let this = Arc::clone(self);
            tokio::spawn(async move { *last = Some(this.download().await) });
        }
    }

    /// What the operator should know, if the last download failed.
    pub(super) fn trouble(&self) -> Option<&'static str> {
        self.has_failed.load(Ordering::Relaxed).then(|| match self.keys.load().is_empty() {
            true => "the key set cannot be downloaded, so every token is refused",
            false => "the key set cannot be downloaded; the last one stays in use",
        })
    }

    /// Whether a key that is known now signed a token.
    pub(super) fn has_key_of(&self, token: &str, header: &Header) -> bool {
        let is_named =
            |key: &&Key| header.kid.is_none() || key.id.is_none() || key.id == header.kid;
        self.keys.load().iter().filter(is_named).any(|key| key.has_signed(token, header))
    }

    /// Whether a key of the set signed a token. An unknown key causes a download.
    ///
    /// # Errors
    /// The token's key is unknown, and the set cannot be downloaded.
    pub(super) async fn has_signed(&self, token: &str, header: &Header) -> Result<bool, String> {
        let check = || self.has_key_of(token, header);
        if check() {
            return Ok(true);
        }
        let arrived = instant();
        let mut last = self.last.lock().await;
        let began = last.as_ref().map(|(at, _)| *at);
        // A download that began after this token arrived serves it too.
        if began.is_none_or(|began| began < arrived) && !check() {
            if let Some(began) = began {
                tokio::time::sleep_until((began + DOWNLOAD_PERIOD_MIN).into()).await;
            }
            *last = Some(self.download().await);
        }
        if check() { Ok(true) } else { last.clone().map_or(Ok(()), |it| it.1).map(|()| false) }
    }

    async fn download(&self) -> Download {
        let (began, agent, url) = (instant(), self.agent.clone(), self.url.clone());
        let path = self.copy.clone();
        let keys = web::blocking(move || {
            let body = web::body(agent.get(url).call(), SET_BYTES_MAX)?;
            let keys = parse(&body)?;
            if let Err(error) = copy::keep(&path, &body) {
                tracing::warn!(path = %path.display(), %error, "a JWT key set was not stored");
            }
            Ok(keys)
        });
        let result = keys.await.map(|keys| self.keys.store(Arc::new(keys)));
        self.has_failed.store(result.is_err(), Ordering::Relaxed);
        if let Err(cause) = &result {
            tracing::warn!(
                cause,
                "the JWT key set was not downloaded; the previous keys stay in use"
            );
        }
        (began, result)
    }
}

pub(super) fn parse(body: &[u8]) -> Result<Vec<Key>, String> {
    #[derive(serde::Deserialize)]
    struct Set {
        keys: Vec<serde_json::Value>,
    }
    let set: Set = serde_json::from_slice(body).map_err(|_| "the response is not a key set")?;
    let keys: Vec<Key> = set.keys.into_iter().filter_map(Key::of_jwk).collect();
    match keys.len() {
        0 => Err("the set has no public key for a supported signature".to_owned()),
        1..=KEYS_MAX => Ok(keys),
        _ => Err(format!("the set has more than {KEYS_MAX} keys")),
    }
}
