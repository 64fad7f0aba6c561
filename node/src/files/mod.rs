//! Drives the node's [files](verge_files): their disk work, timers and HTTP listener.
//!
//! Its threads start with the listener or with the first file.
//!
//! | file | responsibility |
//! |---|---|
//! | `disk` | originals and cached chunks in the data directory |
//! | `server` | accepts HTTP connections |
//! | `download` | answers a request |
//! | `stall` | tells when a connection takes no data |

pub(crate) mod disk;
mod download;
pub(crate) mod server;
mod stall;

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::oneshot;
use verge_broker_core::components::FileHost;
use verge_broker_core::mail::HubMail;
use verge_broker_core::shared::NodeShared;
use verge_config::Config;
use verge_files::{Chunk, Digest, Files, Job, Manifest, Output, SETTING_PREFIX};
use verge_mesh_proto::Channel;
use verge_mesh_proto::settings::Setting;
use verge_model::{Millis, NodeId, Role};
use verge_runtime::clock::Clock;
use verge_runtime::idle::{HEARTBEAT, Pace};

use self::disk::{Directory, Upload, UploadError};
use crate::mailbox::hub::HubMailbox;

/// How often timers and the free disk space are checked.
const TICK: Duration = Duration::from_millis(250);
/// Threads for connections. Most of their time goes into copying chunks.
const SERVING_THREADS: usize = 2;
/// Threads that read, write and verify chunks.
const DISK_THREADS: usize = 4;
/// What the cache leaves free while a file is added, and how long that waits for an eviction.
const UPLOAD_ROOM: i64 = 8 << 20;
const EVICTION_WAIT: Duration = Duration::from_secs(5);

pub(crate) struct FileService {
    /// Held only for calls without I/O.
    core: Mutex<Files>,
    requests: Mutex<BTreeMap<u64, oneshot::Sender<Option<Bytes>>>>,
    next_ticket: AtomicU64,
    pub(crate) directory: Directory,
    /// Each running upload has a clone.
    uploads: Arc<()>,
    pub(crate) served_bytes: AtomicU64,
    /// By HTTP status.
    pub(crate) responses: Mutex<BTreeMap<u16, u64>>,
    pub(crate) url: OnceLock<String>,
    cache_bytes_max: u64,
    is_regional: bool,
    region: String,
    issuers: Vec<NodeId>,
    serves: bool,
    shared: Arc<NodeShared>,
    hub: HubMailbox,
    clock: Clock,
    runtime: Mutex<Threads>,
}

enum Threads {
    Unused,
    Running(Runtime),
    Stopped,
}

impl FileService {
    pub(crate) fn open(
        config: &Config,
        (shared, hub, clock): (Arc<NodeShared>, HubMailbox, Clock),
        stored: &[Setting],
    ) -> Arc<Self> {
        let is_regional = config.node.role == Role::Regional;
        let this = Arc::new(Self {
            core: Files::new(shared.node, is_regional).into(),
            requests: <_>::default(),
            next_ticket: <_>::default(),
            directory: Directory::new(config),
            uploads: <_>::default(),
            served_bytes: <_>::default(),
            responses: <_>::default(),
            url: OnceLock::new(),
            cache_bytes_max: config.files.cache_bytes_max,
            is_regional,
            region: config.node.region.clone(),
            issuers: config.settings.issuers.clone(),
            serves: config.files.listen.is_some(),
            shared,
            hub,
            clock,
            runtime: Threads::Unused.into(),
        });
        this.apply(stored);
        let mut cached = this.directory.scan();
        this.with_core(|core, _| {
            cached.sort_by_cached_key(|it| (core.manifest(it.0).map(|it| it.added_at), *it));
            cached.into_iter().for_each(|it| core.restore(it));
        });
        this.fit_cache();
        this
    }

    /// Follows changed settings.
    pub(crate) fn apply(self: &Arc<Self>, settings: &[Setting]) {
        for setting in settings {
            let id = setting.key.strip_prefix(SETTING_PREFIX).and_then(|it| it.parse().ok());
            let Some(id) = id else { continue };
            if let Err(cause) = self.apply_one(id, setting.value.as_deref()) {
                tracing::error!(file = %id, %cause, "a file's setting was not applied");
            }
        }
    }

    pub(crate) fn view<T>(&self, look: impl FnOnce(&Files) -> T) -> T {
        look(&self.core.lock())
    }

    /// Begins to add a file that has at least so many bytes. The cache gives way to it.
    pub(crate) fn upload(&self, bytes: u64) -> Result<Upload, UploadError> {
        let cached = self.view(|it| it.counts().cache_bytes);
        self.directory.upload((bytes, cached), Arc::clone(&self.uploads))
    }

    /// Waits until the cache has made room for the next part of an upload, if it can.
    pub(crate) async fn make_room(self: &Arc<Self>, bytes: usize) {
        let until = self.clock.now().mono + EVICTION_WAIT;
        while self.directory.room() < bytes as i64 && self.clock.now().mono < until {
            self.fit_cache();
            tokio::time::sleep(TICK / 25).await;
        }
    }

    /// Ends downloads and threads.
    pub(crate) fn stop(&self) {
        let threads = std::mem::replace(&mut *self.runtime.lock(), Threads::Stopped);
        if let Threads::Running(runtime) = threads {
            runtime.shutdown_background();
        }
    }

    fn apply_one(
        self: &Arc<Self>,
        id: Digest,
        json: Option<&[u8]>,
    ) -> Result<(), Box<dyn std::error::Error>> {
        let Some(json) = json else {
            self.with_core(|core, now| core.delete(id, now));
            // Closing the last handle frees the blocks, which can take seconds.
            if let Some(last) = self.directory.unlink_original(id)? {
                self.handle()?.spawn_blocking(move || drop(last));
            }
            return Ok(());
        };
        let manifest: Manifest = serde_json::from_slice(json)?;
        manifest.check()?;
        self.handle()?;
        let is_listed = manifest.prefetch.iter().any(|it| it == "*" || *it == self.region);
        let prefetches = self.is_regional || self.serves && is_listed;
        let has_original = self.directory.has_original(id)?;
        self.with_core(|core, _| core.declare(id, manifest, has_original, prefetches));
        Ok(())
    }

    /// A verified chunk; `None` if it is out of reach. Those up to `last` will be wanted too.
    pub(crate) async fn chunk(self: &Arc<Self>, chunk: Chunk, last: u32) -> Option<Bytes> {
        let (ticket, (answer, waiting)) =
            (self.next_ticket.fetch_add(1, Ordering::Relaxed), oneshot::channel());
        self.requests.lock().insert(ticket, answer);
        for output in self.outputs_of(|core, now| core.request(ticket, chunk, last, now)) {
            // A read that does not wait is cheaper here than a change of threads.
            match output {
                Output::Run(job)
                    if job.as_read().is_some_and(|it| self.directory.is_in_memory(it)) =>
                {
                    self.run(job)
                }
                Output::Run(_) | Output::Send(..) | Output::Answer(..) => self.act(output),
            }
        }
        waiting.await.ok().flatten()
    }

    fn with_core(self: &Arc<Self>, call: impl FnOnce(&mut Files, Millis)) {
        self.outputs_of(call).into_iter().for_each(|it| self.act(it));
    }

    fn run(self: &Arc<Self>, job: Job) {
        if let Some(done) = job.run(&mut &self.directory) {
            self.with_core(|core, now| core.handle_done(done, now));
        }
    }

    fn outputs_of(&self, call: impl FnOnce(&mut Files, Millis)) -> Vec<Output> {
        let mut core = self.core.lock();
        call(&mut core, self.clock.now().mono);
        std::iter::from_fn(|| core.poll_output()).collect()
    }

    fn act(self: &Arc<Self>, output: Output) {
        match output {
            Output::Send(peer, frame) => self.hub.send(HubMail::Send(peer, Channel::Files, frame)),
            Output::Answer(ticket, bytes) => {
                // Its client may have gone.
                let _ = self.requests.lock().remove(&ticket).map(|it| it.send(bytes));
            }
            Output::Run(job) => {
                let (this, Ok(runtime)) = (Arc::clone(self), self.handle()) else { return };
                runtime.spawn_blocking(move || this.run(job));
            }
        }
    }

    fn fit_cache(self: &Arc<Self>) {
        let used = self.view(|it| it.counts().cache_bytes);
        let kept = if Arc::strong_count(&self.uploads) > 1 { UPLOAD_ROOM } else { 0 };
        let room = self.directory.room().saturating_sub(kept);
        let limit = used.saturating_add_signed(room).min(self.cache_bytes_max);
        self.with_core(|core, _| core.set_limit(limit));
    }

    fn handle(self: &Arc<Self>) -> io::Result<Handle> {
        let mut threads = self.runtime.lock();
        if matches!(*threads, Threads::Unused) {
            let mut builder = Builder::new_multi_thread();
            builder.worker_threads(SERVING_THREADS).thread_name("files");
            let runtime = builder.max_blocking_threads(DISK_THREADS).enable_all().build()?;
            runtime.spawn(tick(Arc::downgrade(self)));
            *threads = Threads::Running(runtime);
        }
        match &*threads {
            Threads::Running(runtime) => Ok(runtime.handle().clone()),
            Threads::Unused | Threads::Stopped => {
                Err(io::Error::other("the node is shutting down"))
            }
        }
    }
}

impl FileHost for FileService {
    fn call(self: Arc<Self>, call: &mut dyn FnMut(&mut Files)) {
        self.with_core(|core, _| call(core));
    }
}

impl Drop for FileService {
    fn drop(&mut self) {
        self.stop();
    }
}

async fn tick(service: Weak<FileService>) {
    let mut ticks = Pace::new(TICK);
    loop {
        ticks.tick().await;
        let Some(service) = service.upgrade() else { return };
        service.fit_cache();
        service.with_core(Files::handle_timeout);
        let soon = service.clock.now().mono + HEARTBEAT;
        ticks.stay_awake_if(service.view(Files::poll_timeout).is_some_and(|due| due <= soon));
    }
}
