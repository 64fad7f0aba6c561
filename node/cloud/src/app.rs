//! Assembles the process's components in dependency order.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::{Arc, Weak};
use std::thread::JoinHandle;
use std::time::Duration;

use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use verge_config::Config;
use verge_lake::commit;
use verge_lake::delta::DeltaSink;
use verge_lake::lake::Lake;
use verge_lake::upkeep::Upkeep;
use verge_mesh::pem::expiry;
use verge_mesh::{Links, LinksConfig, MeshIdentity, pki};
use verge_mesh_proto::uplink::DEFAULT_STREAM_NAME;
use verge_mesh_proto::{MeshConfig, MeshCore, Restored};
use verge_model::NodeId;
use verge_runtime::clock::{Clock, wall};
use verge_runtime::descriptors;
use verge_runtime::private::Readers;
use verge_service::admin::remote::Remote;
use verge_service::admin::server::AdminServer;
use verge_service::fleet::Managed;
use verge_service::mesh::leaves;
use verge_service::mesh::links::{advertised, identity_anew, listen_addr};
use verge_service::mesh::names::{NameWatch, resolve_own};
use verge_service::telemetry::otlp::Exporter;
use verge_storage::Store;
use verge_storage::identity::first_life;
use verge_storage_rocksdb::{RocksStore, Writer};

use crate::admin::query::Queries;
use crate::admin::{self, AdminState, Extras, SourceViews};
use crate::fleet::CloudHost;
pub use crate::fleet::problems;
use crate::lake_id;
use crate::leases::{self, Held, Keeper};
use crate::member::Member;
use crate::reload::Reloader;
use crate::replay::Replayers;
use crate::sinks::Sinks;
use crate::status::{NodeView, Status};
use crate::trust::{Trust, crl_file};
use crate::uplinks::{Uplinks, UplinksError, receiver_config};

/// Submissions waiting for the storage writer; the journal has one under way at a time.
const WRITER_QUEUE: usize = 16;

/// Responses to the admin requests of other nodes that wait for the mesh. More are dropped.
const ADMIN_RESPONSES_MAX: usize = 64;

/// How long shutdown waits for a step of upkeep. Cutting one off is as safe as a kill.
const UPKEEP_STOP_WAIT: Duration = Duration::from_secs(2);

/// A process that is ready.
pub struct App {
    node_id: NodeId,
    mesh: SocketAddr,
    admin: SocketAddr,
    config: Config,
    uplinks: Uplinks,
    ready: watch::Sender<bool>,
    writer: JoinHandle<()>,
    reloader: Reloader,
    fleet_thread: crate::fleet::Thread,
    /// Ends the tasks below.
    stop_tasks: watch::Sender<bool>,
    upkeep: tokio::task::JoinHandle<()>,
    keeper: tokio::task::JoinHandle<()>,
    consumers: JoinSet<()>,
    disk_watch: tokio::task::JoinHandle<()>,
}

impl App {
    /// Opens the lake, the data directory, the links and the admin API.
    ///
    /// # Errors
    /// The first of them that cannot be had, in one line that says what to do.
    pub async fn start(managed: Arc<Managed>, config: Config) -> Result<Self, String> {
        let started_with = config.clone();
        let config = resolve_own(config).map_err(|error| error.to_string())?;
        let clock = Clock::start();
        // Nodes share a socket; each upload and query has files of its own.
        descriptors::prepare(0);
        let node_id = config.node.id.clone();
        if !config.mesh.is_on() {
            return Err("the cloud tier needs a mesh: give --mesh-listen or --join".to_owned());
        }
        let lake: Lake = config.lake.dir.parse().map_err(|e| format!("lake.dir: {e}"))?;
        lake_id::check(&lake, &config.node.data_dir).await.map_err(|error| error.to_string())?;
        let mut sink = DeltaSink::new(lake.clone());
        sink.ensure(DEFAULT_STREAM_NAME).await.map_err(|e| format!("lake '{lake}': {e}"))?;

        let profile = config.disk_profile();
        let store_config = verge_storage_rocksdb::Config {
            profile,
            wal_bytes_max: profile.wal_bytes_max(),
            reserve_bytes: config.storage.reserve_bytes,
            first_life: first_life(wall()),
            ..verge_storage_rocksdb::Config::new(&config.node.data_dir)
        };
        let store =
            RocksStore::open(&store_config, &node_id, rand::random()).map_err(|e| e.to_string())?;
        Readers::Owner.restrict(&config.node.data_dir);
        lake_id::remember(&lake, &config.node.data_dir).await.map_err(|error| error.to_string())?;
        let restored = Restored::load(&store).map_err(|e| e.to_string())?;

        let links_config = links_config(&config, &node_id)?;
        let trust = Trust::open(&config, &links_config.identity).await?;
        let (links, events) = Links::bind(links_config).map_err(|e| e.to_string())?;
        let mesh = links.local_addr();
        let names = NameWatch::start(&config.mesh, mesh).map_err(|e| format!("resolver: {e}"))?;
        let core_config = mesh_config(&config, mesh, &store);
        let (admin_listener, admin) = admin::bind(config.admin.listen.addr).await?;
        let server = admin_listener.into_std().and_then(AdminServer::of);
        let server = server.map_err(|e| format!("admin address {admin}: {e}"))?.secured(&config)?;
        let server = if config.admin.public_tls { server.with_public_tls(None) } else { server };

        let node = NodeView::of(&core_config.info(), lake.to_string());
        let mut core = MeshCore::new(core_config, restored, clock.now(), rand::random());
        if let Some(stored) = leaves::load(&config, &store).map_err(|e| e.to_string())? {
            leaves::set_up(&mut core, &config.mesh, stored, clock.now());
        }
        let fleet = trust.restore(&mut core, &store, managed, &config)?;
        let store = Arc::new(store);
        let (stop_tasks, tasks_stopped) = watch::channel(false);
        let disk_watch = tokio::spawn(look_after(Arc::downgrade(&store), tasks_stopped.clone()));
        let (lake_settings, settings) = watch::channel(config.lake.clone());
        let (crl, crl_reader) = watch::channel(crl_file(&config));
        let prover = trust.prover();
        trust.watch(&config, &links, crl_reader, tasks_stopped.clone());
        let guard = Arc::clone(server.guard());
        let reloader = Reloader {
            in_effect: watch::Sender::new(started_with.clone()),
            fleet: Arc::clone(&fleet),
            started_with,
            links: links.clone(),
            lake: lake_settings,
            crl,
            guard,
        };
        let (handle, writer) = Writer::spawn(store, WRITER_QUEUE);
        let expiries = links.expiry_source();
        tokio::spawn(expiry::watch(Arc::clone(&expiries)));
        let (give, given) = mpsc::channel(1);
        let member = Member::new(core, links, events, handle, clock)
            .with_names(names)
            .with_fleet(Arc::clone(&fleet), given);
        let (status, _) = watch::channel(Status::default());
        let (ready, ready_reader) = watch::channel(true);
        let tables = sink.share_with_upkeep();
        let spans = Arc::default();
        if let Some(exporter) = Exporter::open(&config, "verge-cloud", &spans)? {
            tokio::spawn(exporter.run());
        }
        let of_sinks = config.sinks.iter().map(|it| leases::of_sink(&it.name));
        let held = Held::new(of_sinks.chain([leases::LAKE.to_owned()]));
        let keeper =
            Keeper::open(node_id.to_string(), (sink.tables(), held.clone()), status.subscribe());
        let keeper = keeper.await.map_err(|e| format!("lake '{lake}': leases: {e}"))?;
        let mut replayers = Replayers::default();
        let sinks = Sinks::start(&config, (&sink, &spans), (&held, &mut replayers), clock)?;
        let (respond, responses) = mpsc::channel(ADMIN_RESPONSES_MAX);
        let (remote, inbox) =
            Remote::new(&config, Box::new(move |to, frame| drop(respond.try_send((to, frame)))));
        remote.prove_with(prover);
        let server = server.with_remote(Arc::clone(&remote));
        let host = Arc::new(CloudHost { reloader: reloader.clone(), remote, settings: give });
        let mut consumers = JoinSet::new();
        let extras = Extras {
            sinks: sinks.views.clone(),
            sources: start_sources(
                &config,
                &sink,
                (&mut replayers, &tasks_stopped),
                &mut consumers,
            )?,
            held: held.clone(),
            host: Some(Arc::clone(&host)),
            dead_letters: admin::dead_letters::routes(sink.clone(), replayers),
            queries: Some(Arc::new(Queries::new(lake, &config.lake.dir))),
        };
        let (followed, data_dir) = (sink.tables(), config.node.data_dir.clone());
        let sink = commit::spawn(lake_id::Checked { sink, data_dir });
        let keeper = tokio::spawn(keeper.run(tasks_stopped.clone()));
        let upkeep = Upkeep::new(tables, Arc::clone(&sink.counters), tasks_stopped);
        let peer_time = sinks.peer_time.clone();
        let upkeep = upkeep.expiring_by(move || peer_time.earliest(clock.now()));
        let upkeep = tokio::spawn(upkeep.run(settings.clone()));
        let receiver = receiver_config(&config.lake);
        let uplinks = Uplinks::new(member, receiver, sink, clock, node, status)
            .following(settings)
            .leased(held.gate(leases::LAKE), followed)
            .with_sinks(sinks)
            .with_admin(inbox, responses);
        let state = AdminState { status: uplinks.status_reader(), ready: ready_reader, expiries };
        tokio::spawn(admin::run(server, state, extras));
        let thread = fleet
            .spawn(host, Some(reloader.links.clone()))
            .map_err(|e| format!("a thread did not start: {e}"))?;
        let fleet_thread = crate::fleet::Thread(fleet, Some(thread));
        Ok(Self {
            node_id,
            mesh,
            admin,
            config,
            uplinks,
            ready,
            writer,
            reloader,
            fleet_thread,
            stop_tasks,
            upkeep,
            keeper,
            consumers,
            disk_watch,
        })
    }

    /// A handle that applies a new configuration while this runs.
    #[must_use]
    pub fn reloader(&self) -> Reloader {
        self.reloader.clone()
    }

    /// The line that says so.
    #[must_use]
    pub fn ready_line(&self) -> String {
        let Self { node_id, mesh, admin, .. } = self;
        format!("ready node={node_id} listeners=mesh://{mesh},admin://{admin}")
    }

    /// Runs until `stop` is true, then commits and acknowledges what is held and leaves the mesh.
    ///
    /// # Errors
    /// Something failed that only a restart mends.
    pub async fn run(self, stop: watch::Receiver<bool>) -> Result<(), UplinksError> {
        let Self {
            config,
            uplinks,
            ready,
            writer,
            stop_tasks,
            upkeep,
            keeper,
            consumers,
            disk_watch,
            fleet_thread,
            ..
        } = self;
        let mut stopped = stop.clone();
        tokio::spawn(async move {
            let _ = stopped.wait_for(|stop| *stop).await;
            ready.send_replace(false);
            drop(fleet_thread);
        });
        let outcome = uplinks.run(stop, config.shutdown.deadline.0.0).await;
        stop_tasks.send_replace(true);
        let _ = disk_watch.await;
        let _ = tokio::time::timeout(UPKEEP_STOP_WAIT, async {
            tokio::join!(keeper, consumers.join_all())
        })
        .await;
        if tokio::time::timeout(UPKEEP_STOP_WAIT, upkeep).await.is_err() {
            tracing::info!("upkeep was interrupted; it resumes at the next start");
        }
        // The writer ends when its last handle went with the member: what waits is written.
        let _ = tokio::task::spawn_blocking(move || writer.join()).await;
        outcome
    }
}

/// Starts the Kafka sources. Their tasks join `consumers`.
#[allow(unused_variables, reason = "only Kafka sources need most of them")]
fn start_sources(
    config: &Config,
    lake: &DeltaSink,
    inputs: (&mut Replayers, &watch::Receiver<bool>),
    consumers: &mut JoinSet<()>,
) -> Result<Option<Arc<dyn SourceViews>>, String> {
    #[cfg(feature = "kafka")]
    let views = crate::sources::Sources::start(config, lake, inputs, consumers)
        .map(|it| Some(Arc::new(it) as Arc<dyn SourceViews>));
    #[cfg(not(feature = "kafka"))]
    let views = config.sources.first().map_or(Ok(None), |_| {
        Err(format!("sources: {}", verge_model::feature::MissingFeature::new("kafka")))
    });
    views
}

/// Looks after the disk for as long as the store is open.
async fn look_after(store: Weak<RocksStore>, mut stop: watch::Receiver<bool>) {
    let mut looks = tokio::time::interval(verge_service::disk::LOOK_EVERY);
    loop {
        tokio::select! {
            _ = looks.tick() => {}
            _ = stop.changed() => return,
        }
        let Some(store) = store.upgrade() else { return };
        // A panic is in the log, and the next look is another.
        let _ = tokio::task::spawn_blocking(move || store.look_after()).await;
    }
}

fn links_config(config: &Config, node_id: &NodeId) -> Result<LinksConfig, String> {
    let mesh = &config.mesh;
    let anywhere: SocketAddr = match (mesh.dev, mesh.join.addrs.iter().all(SocketAddr::is_ipv4)) {
        (true, true) => SocketAddr::from(([127, 0, 0, 1], 0)),
        (false, true) => SocketAddr::from(([0, 0, 0, 0], 0)),
        (true, false) => SocketAddr::from((std::net::Ipv6Addr::LOCALHOST, 0)),
        (false, false) => SocketAddr::from((std::net::Ipv6Addr::UNSPECIFIED, 0)),
    };
    let anywhere = if mesh.join.names.is_empty() { anywhere } else { listen_addr(mesh) };
    let mut links =
        LinksConfig::new(mesh.listen.addr.unwrap_or(anywhere), identity(config, node_id)?);
    links.dev = mesh.dev;
    if advertised(mesh, links.listen).1 {
        links.timing.keep_alive_max = verge_mesh::KEEP_ALIVE_MAX_BEHIND_NAT;
    }
    Ok(links)
}

fn identity(config: &Config, node_id: &NodeId) -> Result<MeshIdentity, String> {
    let mesh = &config.mesh;
    if let Some(identity) = identity_anew(mesh, node_id).map_err(|e| e.to_string())? {
        return Ok(identity);
    }
    let home = std::env::var_os("HOME").map(PathBuf::from);
    let home = home.ok_or("mesh.dev=true keeps its authority in the home directory: set HOME")?;
    pki::dev_identity(&home, node_id).map_err(|e| e.to_string())
}

fn mesh_config(config: &Config, listening: SocketAddr, store: &RocksStore) -> MeshConfig {
    let identity = store.identity();
    let (advertise, dials_only) = advertised(&config.mesh, listening);
    MeshConfig {
        node_id: identity.node_id.clone(),
        role: verge_model::Role::Cloud,
        region: config.node.region.clone(),
        advertise,
        position: None,
        listeners: Vec::new(),
        admin: Some(config.admin.listen.addr),
        incarnation: identity.incarnation,
        log_id: identity.log_id,
        dials_only,
        join: config.mesh.join.addrs.clone(),
        lookup_timeout: MeshConfig::LOOKUP_TIMEOUT,
        forget_after: None,
    }
}

#[cfg(test)]
mod tests;
