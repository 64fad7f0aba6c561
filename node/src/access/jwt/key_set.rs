//! A JSON Web Key Set (RFC 7517) that follows its issuer's rotations.
//!
//! The set is downloaded periodically, and when a token names an unknown key. While downloads
//! fail, the last set stays in use.

use std::sync::Arc;
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use jsonwebtoken::Header;
use tokio::sync::Mutex;
use verge_config::security::BackendSection;
use verge_connect::web;
use verge_runtime::clock::instant;

use super::keys::Key;

/// Shortest time between two downloads, so that clients cannot flood the issuer.
const DOWNLOAD_PERIOD_MIN: Duration = Duration::from_secs(1);

/// How soon a failed periodic download is repeated.
const RETRY_AFTER: Duration = Duration::from_secs(10);

const SET_BYTES_MAX: u64 = 1 << 20;
const KEYS_MAX: usize = 64;

pub(super) struct KeySet {
    url: String,
    agent: ureq::Agent,
    refresh: Duration,
    keys: ArcSwap<Vec<Key>>,
    /// When the last download began, and its result. It is held during a download.
    last: Arc<Mutex<Option<Download>>>,
}

type Download = (Instant, Result<(), String>);

impl KeySet {
    pub(super) fn new(section: &BackendSection) -> Result<Arc<Self>, String> {
        let roots =
            web::roots(section.ca_file.as_deref()).map_err(|it| format!("ca_file: {it}"))?;
        Ok(Arc::new(Self {
            url: section.jwks_url.clone().unwrap_or_default(),
            agent: web::agent(&roots, section.timeout.0.0, 1),
            refresh: section.jwks_refresh.0.0.max(DOWNLOAD_PERIOD_MIN),
            keys: ArcSwap::default(),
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

    /// Whether a key of the set signed a token.
    ///
    /// # Errors
    /// The token's key is unknown, and the set cannot be downloaded.
    pub(super) async fn has_signed(&self, token: &str, header: &Header) -> Result<bool, String> {
        let is_named =
            |key: &&Key| header.kid.is_none() || key.id.is_none() || key.id == header.kid;
        let check =
            || self.keys.load().iter().filter(is_named).any(|it| it.has_signed(token, header));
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
        let body = web::blocking(move || web::body(agent.get(url).call(), SET_BYTES_MAX)).await;
        let result = body.and_then(|body| parse(&body)).map(|keys| self.keys.store(Arc::new(keys)));
        if let Err(cause) = &result {
            tracing::warn!(
                cause,
                "the JWT key set was not downloaded; the previous keys stay in use"
            );
        }
        (began, result)
    }
}

fn parse(body: &[u8]) -> Result<Vec<Key>, String> {
    #[derive(serde::Deserialize)]
    struct Set {
        keys: Vec<serde_json::Value>,
    }
    let set: Set = serde_json::from_slice(body).map_err(|_| "the response is not a key set")?;
    Ok(set.keys.into_iter().filter_map(Key::of_jwk).take(KEYS_MAX).collect())
}
