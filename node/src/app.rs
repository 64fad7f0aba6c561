//! Assembles a node: takes all external inputs and wires the components in dependency order.

mod clients;
mod extensions;
mod going;
mod leaves;
mod public;
mod restored;
mod running;
mod security;
mod settings;
mod signals;
mod store;
mod things;
mod threads;
mod tuner;

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::sync::{Arc, OnceLock};

use arc_swap::ArcSwap;
use tokio::sync::watch;
use verge_broker_core::hub::Hub;
use verge_broker_core::mail::Mail;
use verge_broker_core::realms::Realms;
use verge_broker_core::shard::Shard;
use verge_broker_core::shared::NodeShared;
use verge_broker_core::topic_policy::RuleError;
use verge_broker_types::ids::ShardIndex;
use verge_config::{Config, ConfigError};
use verge_mesh::Links;
use verge_mesh_proto::MeshCore;
use verge_runtime::clock::{self, Clock, rfc3339};
use verge_runtime::descriptors;
use verge_runtime::private::Readers;
use verge_service::access::users_file::UsersFileError;
use verge_service::admin::remote::Remote;
use verge_service::admin::server::{AdminError, AdminServer};
use verge_service::fleet::{Fleet, FleetError, Managed};
use verge_service::mesh::links::{IdentitySetupError, links_config};
use verge_service::mesh::names::resolve_own;
use verge_service::telemetry::otlp::Exporter;
use verge_storage::outbox_runs::Runs;
use verge_storage::{Store, StoreError};
use verge_storage_rocksdb::{RocksStore, Writer};

use self::clients::Clients;
use self::security::Security;
use self::signals::Signals;
use self::threads::Threads;
use crate::access::users::{PasswordThreads, load_salt_secret};
use crate::access::{Access, AccessRuntime};
use crate::admin::dashboard::Dashboard;
pub(crate) use crate::admin::drain::Wanted;
use crate::admin::views::NodeAnswer;
use crate::admin::{self, Admin};
use crate::alarm::Alarms;
use crate::files::FileService;
use crate::files::server::FileServer;
use crate::functions::Functions;
use crate::listener::advertise::{Advertiser, for_handshake};
use crate::listener::guest::Guests;
use crate::listener::inner::InnerListener;
use crate::listener::quic::keys::KeyError;
use crate::listener::{ListenError, Listener, Room};
use crate::mailbox::hub::HubMailbox;
use crate::mailbox::shard::{Mailboxes, ShardMailbox};
use crate::memory;
use crate::mesh::view::MeshView;
use crate::mesh::{MeshError, MeshSetup};
use crate::packet_trace::PacketTraces;
pub(crate) use crate::reload::{Listeners, Source};
use crate::rules::{Outbox, Rules};

/// Batches that wait for the storage writer; each is a turn of a shard, so this is far more than
/// shards produce while one fsync takes.
const WRITER_QUEUE_MAX: usize = 4_096;

/// Why a node did not start. Nothing of it is running.
#[derive(Debug, thiserror::Error)]
pub(crate) enum StartError {
    /// A client listener.
    #[error(transparent)]
    Listen(#[from] ListenError),
    /// The admin API.
    #[error(transparent)]
    Admin(#[from] AdminError),
    /// The secrets of a `quic://` listener.
    #[error(transparent)]
    QuicKeys(#[from] KeyError),
    /// The data directory is a backup, which a node would make useless.
    #[error(
        "data directory {dir} is a backup: `verge restore {dir} --data-dir NEW` makes one of it",
        dir = dir.display()
    )]
    Backup {
        /// The directory.
        dir: PathBuf,
    },
    /// The data directory.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The mesh certificate.
    #[error(transparent)]
    Identity(#[from] IdentitySetupError),
    #[error(transparent)]
    Mesh(#[from] MeshError),
    /// The file of users.
    #[error(transparent)]
    Users(#[from] UsersFileError),
    /// A security file, a secret, or a revocation list.
    #[error("{0}")]
    Access(String),
    /// An extension, or a host name to listen on.
    #[error(transparent)]
    Extensions(#[from] ConfigError),
    /// A topic rule.
    #[error("topics: {0}")]
    Rules(#[from] RuleError),
    #[error("a thread did not start: {0}")]
    Thread(#[from] io::Error),
}

/// A node that serves.
pub(crate) struct Node {
    config: Config,
    listeners: Arc<Listeners>,
    mesh_addr: Option<SocketAddr>,
    admin_addr: SocketAddr,
    ready: Arc<AtomicBool>,
    mailboxes: Mailboxes,
    disk: Arc<RocksStore>,
    shared: Arc<NodeShared>,
    /// True when the admin API is to stop.
    admin_stop: watch::Sender<bool>,
    /// What an operator asked for.
    wanted: watch::Receiver<Wanted>,
    alarms: Alarms,
    /// Watches security files and asks back ends.
    access_runtime: AccessRuntime,
    rules: Arc<Rules>,
    fleet: Arc<Fleet>,
    threads: Threads,
    /// Registered by `announce`, for `wait`.
    signals: OnceLock<io::Result<Signals>>,
}

/// Why a node goes down.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Reason {
    /// It was asked to.
    Asked(&'static str),
    /// One of its threads ended.
    Broken(String),
}

impl Node {
    /// Starts a node; `source` gives its configuration again when that is to be read again. Ports first, since they fail most often and cost nothing; then the data
    /// directory, what it holds, and the threads.
    /// `give_back` makes the program's allocator return freed pages to the system.
    ///
    /// # Errors
    /// What is in the way, in one line.
    pub(crate) fn start(
        managed: Arc<Managed>,
        config: Config,
        source: Source,
        give_back: fn(),
    ) -> Result<Self, StartError> {
        let config = resolve_own(config)?;
        let clock = Clock::start();
        let open_files_max = descriptors::prepare(config.sockets_max());
        let id = &config.node.id;
        let admin_server = AdminServer::bind(config.admin.listen.addr)?;
        let admin_server = admin_server.secured(&config).map_err(StartError::Access)?;
        let (mut listeners, live) = Listener::bind_all(&config)?;
        for (listener, section) in listeners.iter().zip(&config.listeners) {
            listener.set_terminals(section, &config);
        }
        let admin_server = public::secure(admin_server, live.as_ref(), &config)?;
        let urls: Vec<Arc<str>> = listeners.iter().map(|listener| listener.url().clone()).collect();
        let file_server = FileServer::bind(&config, live.as_ref())
            .map_err(|it| StartError::Access(it.to_string()))?;
        let radios =
            crate::radio::Radios::bind(&config).map_err(|it| StartError::Access(it.to_string()))?;
        let links = config.mesh.is_on().then(|| links_config(&config.mesh, id, config.node.role));
        let links = links.transpose()?;

        #[cfg(feature = "signatures")]
        let trust = crate::signatures::load(&config.signatures)
            .map_err(|it| StartError::Access(it.to_string()))?;
        let access_runtime = AccessRuntime::start()?;
        let access = Access::new(&config, &access_runtime, clock).map_err(StartError::Access)?;
        access.witness().set_guard(admin_server.guard());
        access.witness().set_tls(live.as_ref());
        let users = access.users();
        let passwords =
            users.as_ref().map(|users| PasswordThreads::spawn(users, clock)).transpose()?;
        let store = Arc::new(store::open(&config)?);
        Readers::Owner.restrict(&config.node.data_dir);
        let of_fleet = |error: FleetError| StartError::Access(error.to_string());
        managed.seed(&*store).map_err(of_fleet)?;
        if let Some(authn) = &users {
            load_salt_secret(authn, &config.node.data_dir);
        }
        let transports = (live.as_ref(), links.as_ref());
        let (security, stored_settings) =
            Security::open(&config, Arc::clone(&access), transports, &*store)?;
        for listener in &mut listeners {
            listener.open_keys(&config.node)?;
        }
        let identity = store.identity().clone();
        let rules = settings::topic_rules(&config)?;
        let shared = NodeShared::new(id.key(), identity.incarnation, rules)
            .with_shared(extensions::shared(&config, rand::random()))
            .with_extensions(extensions::extensions(&config, settings::shard_count(&config))?)
            .with_storage(Arc::clone(store.health()))
            .with_memory(verge_config::memory::ceiling(config.node.memory_bytes_max))
            .with_retained(settings::retained(&config))
            .with_realms(Realms::open(&config.realms, &*store, identity.incarnation)?)
            .with_store(Arc::clone(&store) as Arc<dyn Store>)
            .with_doubt_max(config.handover.doubt_max.0.0)
            .with_copies(config.session.copying());
        let hub = HubMailbox::default();
        let topology = leaves::Setup::prepare(&config, &shared, (&access, &hub), &*store)
            .map_err(|error| StartError::Access(error.to_string()))?;
        shared.realms.set_usage_interval(config.usage.interval());
        shared.subscribers().configure(extensions::subscribers(&config));
        shared.failed_logins.set_delay_max(config.auth.failure_delay_max.0.0);
        shared.places.set_node_range(config.v2x.node_range_m);
        stored_settings.iter().for_each(|it| shared.apply_queue_setting(it));
        shared.allow_keep_alive_changes(config.session.keep_alive_set_secs_max().unwrap_or(0));
        if !config.redirects_all_at_shutdown() {
            shared.redirect_only_steered();
        }
        let shared = Arc::new(shared);
        let things = things::ThingThread::open(&config, &shared, &stored_settings)?;
        let trusted = (Arc::clone(&security.issuers), Arc::clone(&shared.grants));
        let fleet = Fleet::open(managed, &config, trusted, &stored_settings).map_err(of_fleet)?;
        if let Some(check) = live.as_ref().and_then(|it| it.revocation()) {
            check.keep(&fleet.revocation_lists());
        }
        let exporter =
            Exporter::open(&config, "verge", &shared.spans).map_err(StartError::Access)?;
        let mesh = links.as_ref().map(|links| links.identity.mesh_fingerprint());
        let not_after = links.as_ref().map_or(i64::MAX, |links| links.identity.not_after);
        let rules = Rules::open(&config, Arc::clone(&shared), &stored_settings, mesh);
        let rules = Arc::new(rules.map_err(StartError::Access)?);
        rules.restore_windows(&*store);
        shared.realms.recover_usage(&*store)?;
        if let Err(error) = Runs::begin(&*store, rand::random()) {
            // A full disk takes no rows either, and the node must start to be emptied.
            tracing::warn!(%error, "new outbox rows keep the log id of the last start");
        }
        let functions =
            Functions::open(&config, Arc::clone(&shared), Arc::clone(&rules), &stored_settings);
        let functions = Arc::new(functions);
        let (restored, mesh_restored) =
            restored::load(&store, &shared, settings::shard_count(&config))?;
        let (sessions, damaged) = (restored.sessions.len(), restored.damaged);

        let count = settings::shard_count(&config);
        let seed: u64 = rand::random();
        let mut shards: Vec<Shard> = (0..count)
            .map(|index| {
                let config = settings::shard(&config, ShardIndex(index), count, users.clone());
                Shard::new(config, Arc::clone(&shared), seed.wrapping_add(u64::from(index)))
            })
            .collect();
        let now = clock.now();
        if config.mesh.is_on() && !mesh_restored.members.is_empty() {
            let certificate_ends = not_after.saturating_mul(1_000).cast_unsigned();
            shared.doubt_clock(now, verge_model::UnixMillis(certificate_ends));
        }
        let policy = Arc::new(access.policy());
        for shard in &mut shards {
            // Not by its mailbox, so that no client and no stored Will can come before it.
            shard.handle_mail(Mail::Policy(Arc::clone(&policy)), now);
        }
        for session in restored.sessions {
            shards[usize::from(session.shard(count).0)].restore(session, now);
        }
        for delayed in restored.delayed {
            let shard = usize::from(delayed.shard(count).0);
            if let Err(error) = shards[shard].restore_delayed(delayed, now) {
                tracing::error!(%error, "a delayed message was skipped");
            }
        }
        for shard in &mut shards {
            shard.start(now);
        }

        let mut threads = Threads::default();
        let (alarm, alarms) = Alarms::new();
        let disk = Arc::clone(&store);
        let store: Arc<dyn Store> = store;
        let (writer, writing) = Writer::spawn(Arc::clone(&store), WRITER_QUEUE_MAX);
        threads.writer = Some(writing);
        let mailboxes = Mailboxes {
            shards: (0..count).map(|_| ShardMailbox::new(settings::shard_mail(&config))).collect(),
            hub,
        };
        #[cfg(feature = "signatures")]
        let signatures =
            crate::signatures::serve(&config.signatures, trust, &shared, &mailboxes, &alarm)?;
        access.serve(Arc::clone(&mailboxes.shards));
        let view = Arc::new(ArcSwap::from_pointee(MeshView::default()));

        let files = FileService::open(
            &config,
            (Arc::clone(&shared), mailboxes.hub.clone(), clock),
            &stored_settings,
        );
        let (file_host, dead_letters) = (Arc::clone(&files), rules.dead_letters().clone());
        let starts = store::begin_start(&config, &disk);
        let (names, grant) = (live.as_ref().map(|it| it.names()), shared.grants.get(shared.node));
        shared
            .places
            .set_own_listeners(Advertiser { config: &config, names, grant }.listeners(&urls));
        let mesh = MeshSetup {
            links,
            hub: {
                let (config, shared, urls) = (config.clone(), Arc::clone(&shared), urls.clone());
                let (admin, issuers) = (admin_server.addr(), Arc::clone(&security.issuers));
                Box::new(move |bound| {
                    let mut mesh = settings::mesh(&config, &identity, bound, &urls, admin);
                    mesh.listeners =
                        for_handshake(&config, &shared.places.own_listeners(), mesh.listeners);
                    if let Some(grant) = shared.grants.get(shared.node) {
                        mesh.listeners.iter_mut().for_each(|url| *url = grant.advertised(url));
                    }
                    let mut core = MeshCore::new(mesh, mesh_restored, clock.now(), rand::random());
                    topology.iter().for_each(|it| it.begin(&mut core, &config, clock.now()));
                    core.prove_relayed(issuers.prover());
                    core.obey(Arc::clone(&shared.grants));
                    core.open_settings(stored_settings, issuers);
                    topology.into_iter().for_each(|it| it.open_personal(&mut core));
                    if shared.realms.has_older_sessions() {
                        core.tell_of_older_sessions();
                    }
                    if !config.mesh.join.names.is_empty() {
                        core.expect_seeds();
                    }
                    core.compare_starts(starts);
                    // Without a mesh nobody else is told of them.
                    let told = config.mesh.is_on().then(|| shared.router.routes());
                    let told = told.into_iter().flatten().map(|filter| filter.shared_text());
                    core.add_routes(told, clock.now());
                    let issuers = config.settings.issuers.iter().filter(|_| config.mesh.is_on());
                    Hub::new(settings::hub(&config, count), core, shared)
                        .with_file_host(file_host)
                        .awaiting_routes()
                        .with_issuers(issuers.map(|it| it.key()).collect())
                        .with_reports(Box::new(move || dead_letters.total()))
                })
            },
            shared: Arc::clone(&shared),
            clock,
            writer: writer.clone(),
            store: Arc::clone(&store),
            mailboxes: mailboxes.clone(),
            uplink: config.uplink.clone(),
            view: Arc::clone(&view),
            alarm: alarm.clone(),
        };
        let (thread, links) = crate::mesh::spawn(
            mesh,
            Some(config.mesh.clone()),
            security.sinks(&rules, &functions, (Arc::clone(&fleet), Arc::clone(&files))),
        )?;
        let mesh_addr = links.as_ref().map(Links::local_addr);
        threads.mesh = Some(thread);
        // Not before everything that may be in the way: a refusal is one line.
        let incarnation = store.identity().incarnation;
        tracing::info!(node = %id, incarnation, sessions, damaged, "data directory opened");
        let sockets_max = descriptors::sockets_max(open_files_max, count);
        if let Some(open_files_max) = open_files_max {
            let clients_max = config.sockets_max().min(sockets_max);
            tracing::info!(open_files_max, clients_max, "room for clients over TCP");
        }

        let ready = Arc::new(AtomicBool::new(false));
        let (admin_stop, admin_stopped) = watch::channel(false);
        let spawn = |it: things::ThingThread| {
            it.spawn((mailboxes.clone(), clock), alarm.clone(), admin_stopped.clone())
        };
        threads.things = things.map(spawn).transpose()?;
        let (want, wanted) = watch::channel(Wanted::default());
        let shard_count = shards.len();
        let room = Room::new(sockets_max);
        let traces = Arc::<PacketTraces>::default();
        let clients = Clients {
            config: &config,
            shared: &shared,
            clock,
            writer: writer.clone(),
            mailboxes: &mailboxes,
            room: room.clone(),
            passwords: passwords.clone(),
            access: Arc::clone(&access),
            traces: Arc::clone(&traces),
            alarm: alarm.clone(),
        };
        if fleet.managed().is_revoked() {
            going::take_no_clients(&mailboxes);
        }
        let doors = clients.serve(shards, &mut threads)?;
        let inner = InnerListener::new(doors.doorman.clone(), config.storage.promise.0);
        let of_radios = InnerListener::new(doors.doorman.clone(), config.storage.promise.0);
        let radio_counts = radios.counts();
        threads.radios = radios.spawn(&config, of_radios, alarm.clone(), admin_stopped.clone())?;
        let hub = mailboxes.hub.clone();
        let (remote, inbox) =
            Remote::new(&config, Box::new(move |to, frame| hub.send_admin(to, frame)));
        remote.prove_with(security.issuers.prover());
        mailboxes.hub.pass_admin_to(inbox);
        let admin_server = admin_server.with_remote(Arc::clone(&remote));
        let guard = Arc::clone(admin_server.guard());
        let tuned = tuner::Parts {
            shared: Arc::clone(&shared),
            mailboxes: mailboxes.clone(),
            users,
            fleet: Arc::clone(&fleet),
        };
        let doorman = doors.doorman.clone();
        let listeners = Listeners::start(config.clone(), source, doors, listeners, live);
        #[cfg(feature = "signatures")]
        let listeners = listeners.with_signatures(signatures);
        let listeners = Arc::new(
            listeners
                .with_fleet(Arc::clone(&fleet), tuned.tuner())
                .with_mesh(links.clone())
                .with_hub(mailboxes.hub.clone())
                .with_radios(radio_counts)
                .with_files(Arc::clone(&files))
                .with_admin(Arc::clone(&guard))
                .with_rules(Arc::clone(&rules)),
        );
        if let Some(server) = file_server {
            let all = Arc::downgrade(&listeners);
            let listeners =
                Box::new(move || all.upgrade().map(|it| it.of_files()).unwrap_or_default());
            server.serve(
                &files,
                Guests { doorman, has_tls: config.files.tls, passwords, listeners },
            )?;
        }
        let outbox = Outbox { store: Arc::clone(&store), writer: writer.clone() };
        rules.reach_others_by(mailboxes.hub.clone());
        rules.start(access_runtime.handle(), &outbox, &mailboxes.shards);
        let started = functions.start(mailboxes.shards[0].clone());
        started.map_err(|error| StartError::Access(format!("no thread for functions: {error}")))?;
        if let Some(exporter) = exporter {
            access_runtime.handle().spawn(exporter.run());
        }
        let replicated = Arc::clone(&security.settings);
        security.watch(&config, &access_runtime, &listeners, links.clone());
        let admin = Admin {
            node: NodeAnswer {
                node_id: id.to_string(),
                role: config.node.role.as_str(),
                region: config.node.region.clone(),
                position: config.node.position.map(|position| position.0),
                listeners: listeners.urls(),
                mesh_addr: mesh_addr.map(|addr| addr.to_string()),
                incarnation,
                version: env!("CARGO_PKG_VERSION"),
                shards: shard_count,
                ready: false,
                warnings: Vec::new(),
                started_at: rfc3339(clock::wall()),
                process_id: std::process::id(),
            },
            shared: Arc::clone(&shared),
            mailboxes: mailboxes.clone(),
            mesh: view,
            store,
            disk: Arc::clone(&disk),
            writer: writer.clone(),
            ready: Arc::clone(&ready),
            off_by: AtomicI64::new(0),
            wanted: want,
            listeners: Arc::clone(&listeners),
            access,
            rules: Arc::clone(&rules),
            functions,
            settings: replicated,
            remote,
            inner,
            traces,
            dashboard: Dashboard::new(config.admin.map_tiles.clone()),
            offline: <_>::default(),
        };
        let admin_addr = admin_server.addr();
        let admin = Arc::new(admin);
        admin.alarm_log().open(&config.node.data_dir);
        let every = config.sys.interval.0.0;
        let sys_stopped = admin_stopped.clone();
        let shards = Arc::clone(&mailboxes.shards);
        // What quinn is sent takes memory without a turn of any shard.
        let when_full = move || {
            room.say_memory_is_full();
            shards.iter().for_each(ShardMailbox::wake);
        };
        let (watched, stopped) = (Arc::clone(&shared), admin_stopped.clone());
        threads.memory =
            Some(memory::watch::spawn(watched, when_full, give_back, alarm.clone(), stopped)?);
        threads.disk = Some(crate::disk::spawn(Arc::clone(&disk), alarm, admin_stopped.clone())?);
        threads.sys = Some(crate::sys::spawn(Arc::clone(&admin), every, sys_stopped)?);
        access_runtime.handle().spawn(admin::history::record(Arc::downgrade(&admin)));
        access_runtime.handle().spawn(admin::shortage::watch_disk(Arc::downgrade(&admin)));
        access_runtime.handle().spawn(admin::offline::watch(Arc::downgrade(&admin)));
        access_runtime.handle().spawn(admin::fleet::permits::maintain(Arc::downgrade(&admin)));
        threads.admin = Some(admin_server.serve(admin::routes(Arc::clone(&admin)), admin_stopped)?);
        threads.fleet = Some(fleet.spawn(admin, links)?);

        ready.store(true, Ordering::Release);
        Ok(Self {
            config,
            listeners,
            mesh_addr,
            admin_addr,
            ready,
            mailboxes,
            disk,
            shared,
            admin_stop,
            wanted,
            alarms,
            access_runtime,
            rules,
            fleet,
            threads,
            signals: OnceLock::new(),
        })
    }
}
