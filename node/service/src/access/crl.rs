//! Keeps the revocation lists of clients or of the mesh current: watches their file, and downloads
//! their URLs.
//!
//! The last download of each URL is kept in the data directory, so a node that restarts without
//! its backhaul still has it. A list is never replaced by an older or an unusable one. The newest
//! lists for clients are kept there too, wherever they came from.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use verge_access::Permission;
use verge_config::Config;
use verge_config::secrets::shown_url;
use verge_connect::web;
use verge_mesh::Links;
use verge_mesh::pem::{self, Setting};
use verge_mesh::revocation::{Lists, Revocation};
use verge_runtime::clock::now_secs;
use verge_runtime::files::{FileWatch, Looks};

/// Time for one download.
const DOWNLOAD_TIMEOUT: Duration = Duration::from_secs(30);

/// How soon a failed download is repeated.
const RETRY_AFTER: Duration = Duration::from_secs(30);

/// The file with the newest lists for clients.
const KEPT_FILE: &str = "client-crls.pem";

/// The owner of a [`Revocation`]: the TLS listeners, or the mesh's links.
pub trait Subscriber: Send + Sync + 'static {
    /// The check in effect and its configured file; `None` while certificates are not asked for.
    fn current(&self) -> Option<(Arc<Revocation>, Option<PathBuf>)>;

    /// Ends the connections that the check now refuses.
    fn changed(&self);
}

/// The mesh's links as a [`Subscriber`].
pub struct MeshLinks {
    pub links: Links,
    /// Gives `mesh.crl`, which a reload may change.
    pub file: Box<dyn Fn() -> Option<PathBuf> + Send + Sync>,
}

/// The lists of one trust domain.
pub struct CrlWatch {
    file_key: &'static str,
    urls_key: &'static str,
    downloads: Vec<Download>,
    refresh: Duration,
    refuses_stale: bool,
    requires_list: bool,
    /// Whether the lists came from the data directory, and may be old.
    is_due: bool,
    /// Where the newest lists are kept, for clients.
    kept_in: Option<PathBuf>,
}

#[derive(Clone)]
struct Download {
    url: String,
    /// The copy in the data directory.
    path: PathBuf,
    lists: Lists,
}

impl CrlWatch {
    /// The lists for client certificates. The data directory must exist.
    ///
    /// # Errors
    /// A URL has never been downloaded, and cannot be now.
    pub fn for_clients(config: &Config, check: Option<&Revocation>) -> Result<Self, String> {
        let keys = ("tls.client_crl", "revocation.client_crl_urls");
        let mut this = Self::open(keys, &config.revocation.client_crl_urls, config, check)?;
        this.requires_list = config.revocation.missing_crl == Permission::Deny;
        let path = this.kept_in.insert(config.node.data_dir.join(KEPT_FILE)).clone();
        if let Some(check) = check {
            this.give_to(check);
            let read = || pem::read_lists(Setting { name: "node.data_dir", path: &path }, &[]);
            let kept = path.exists().then(read).transpose().map_err(|it| it.to_string())?;
            check.keep(&kept.unwrap_or_default());
        }
        Ok(this)
    }

    /// The lists for mesh certificates. The data directory must exist.
    ///
    /// # Errors
    /// As [`CrlWatch::for_clients`].
    pub fn for_mesh(config: &Config, check: &Revocation) -> Result<Self, String> {
        let keys = ("mesh.crl", "revocation.mesh_crl_urls");
        Self::open(keys, &config.revocation.mesh_crl_urls, config, Some(check))
    }

    fn open(
        (file_key, urls_key): (&'static str, &'static str),
        urls: &[String],
        config: &Config,
        check: Option<&Revocation>,
    ) -> Result<Self, String> {
        let mut this = Self {
            file_key,
            urls_key,
            downloads: Vec::new(),
            refresh: config.revocation.refresh.0.0,
            refuses_stale: config.revocation.stale_crl == Permission::Deny,
            requires_list: false,
            is_due: false,
            kept_in: None,
        };
        let unused = Revocation::new(Vec::new(), Lists::default());
        let check = check.unwrap_or(&unused);
        for url in urls {
            let path = super::copy::path_of(&config.node.data_dir, "crl", url);
            let kept =
                pem::read_lists(Setting { name: urls_key, path: &path }, check.authorities());
            this.is_due |= kept.is_ok();
            let mut download = Download { url: url.clone(), path, lists: kept.unwrap_or_default() };
            if download.lists.is_empty() {
                download.lists = download
                    .fetch(check)
                    .map_err(|cause| format!("{urls_key}: {}: {cause}", shown_url(url)))?;
            }
            this.downloads.push(download);
        }
        this.give_to(check);
        Ok(this)
    }

    /// Keeps the subscriber's lists current. It never returns.
    pub async fn run(self, subscriber: Arc<dyn Subscriber>) {
        let file = watch_file(self.file_key, self.kept_in.clone(), Arc::clone(&subscriber));
        tokio::join!(file, self.download(subscriber));
    }

    /// The downloaded lists and the rule for stale ones apply to `check` from now on.
    pub fn give_to(&self, check: &Revocation) {
        let mut all = Lists::default();
        self.downloads.iter().for_each(|download| all.extend(&download.lists));
        check.set_downloaded(Arc::new(all));
        check.set_refuses_stale(self.refuses_stale);
        check.set_requires_list(self.requires_list);
    }

    async fn download(mut self, subscriber: Arc<dyn Subscriber>) {
        let mut pause = if self.is_due { Duration::ZERO } else { self.refresh };
        while !self.downloads.is_empty() {
            tokio::time::sleep(std::mem::replace(&mut pause, self.refresh)).await;
            for at in 0..self.downloads.len() {
                let Some((check, _)) = subscriber.current() else { break };
                let download = self.downloads[at].clone();
                match web::blocking(move || download.fetch(&check)).await {
                    Ok(lists) => self.downloads[at].lists = lists,
                    Err(cause) => {
                        let (key, url) = (self.urls_key, shown_url(&self.downloads[at].url));
                        tracing::warn!(
                            key,
                            url,
                            cause,
                            "revocation list not downloaded; the previous one stays in effect"
                        );
                        pause = self.refresh.min(RETRY_AFTER);
                        continue;
                    }
                }
                // A reload may have replaced the check meanwhile.
                if let Some((check, _)) = subscriber.current() {
                    self.give_to(&check);
                    subscriber.changed();
                }
            }
        }
    }
}

impl Download {
    /// Downloads the list, checks it, and keeps a copy.
    fn fetch(&self, check: &Revocation) -> Result<Lists, String> {
        let agent = web::agent(&web::roots(None)?, DOWNLOAD_TIMEOUT, 1);
        let request = agent.get(&self.url).config().max_redirects(5).build();
        let bytes = web::body(request.call(), pem::PEM_FILE_BYTES_MAX)?;
        let ders = pem::parse_crls(&bytes).ok_or("the response is not a revocation list")?;
        let lists = Lists::parse(&ders, check.authorities())?;
        if lists.issued_at() < self.lists.issued_at() {
            return Err("the list is older than the one in effect".to_owned());
        }
        if !lists.may_replace(&self.lists) {
            return Err("the list is not signed by the issuer of the one in effect".to_owned());
        }
        if let Err(error) = super::copy::keep(&self.path, &bytes) {
            tracing::warn!(path = %self.path.display(), %error, "a revocation list was not stored");
        }
        Ok(lists)
    }
}

/// Reads the configured file when it changes, and reports lists that become stale.
async fn watch_file(key: &'static str, kept_in: Option<PathBuf>, subscriber: Arc<dyn Subscriber>) {
    let (mut watch, mut stale, mut stored) = (None::<FileWatch>, 0, Arc::default());
    let mut looks = Looks::default();
    loop {
        looks.next().await;
        let (check, file) = subscriber.current().unzip();
        let file = file.flatten();
        // The file may have changed between its first reading and the start of the watch.
        let is_new = watch.as_ref().map(FileWatch::path) != file.as_deref();
        if is_new {
            watch = file.as_deref().map(FileWatch::new);
        }
        if let Some((check, path)) = check.clone().zip(file)
            && (is_new || watch.as_ref().is_some_and(FileWatch::has_changed))
        {
            let read = web::blocking(move || {
                let lists =
                    pem::read_lists(Setting { name: key, path: &path }, check.authorities());
                lists.map(|lists| check.set_file(lists)).map_err(|error| error.to_string())
            });
            match read.await {
                Ok(()) => subscriber.changed(),
                Err(error) => {
                    tracing::error!(%error, "revocation list not reloaded; the previous one stays in effect");
                }
            }
        }
        let kept = check.as_ref().and_then(|check| check.kept());
        let kept = kept.filter(|it| !it.is_empty() && !Arc::ptr_eq(it, &stored));
        if let Some((lists, path)) = kept.zip(kept_in.clone()) {
            let text = lists.to_pem();
            let store =
                move || super::copy::keep(&path, text.as_bytes()).map_err(|it| it.to_string());
            match web::blocking(store).await {
                Ok(()) => stored = lists,
                Err(error) => tracing::warn!(%error, "a revocation list was not stored"),
            }
        }
        let now_stale = check.map_or(0, |check| check.stale_issuers(now_secs()));
        if std::mem::replace(&mut stale, now_stale) < now_stale {
            tracing::warn!(key, issuers = stale, "a revocation list is past its nextUpdate");
            subscriber.changed();
        }
    }
}

impl Subscriber for MeshLinks {
    fn current(&self) -> Option<(Arc<Revocation>, Option<PathBuf>)> {
        Some((self.links.revocation(), (self.file)()))
    }

    fn changed(&self) {
        self.links.close_untrusted();
    }
}
