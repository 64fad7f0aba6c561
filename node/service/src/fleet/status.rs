//! What a node tells the operator of itself: versions, resources and alarms.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use verge_config::Config;
use verge_mesh::enrol::fingerprint;
use verge_mesh::pem::expiry::Expiry;
use verge_mesh::pki::Lifetime;
use verge_model::{NodeId, Role, UnixMillis};
use verge_runtime::clock::{instant, now_secs, rfc3339, wall};

use super::program::launcher;
use super::rollout::Askers;
use super::state::{LISTENER_CERT, MESH_CERT};
use super::{Fleet, FleetError, Host, certificates};
use crate::admin::metrics::Families;
use crate::version::Build;

/// The kinds of alarm that a node raises about itself.
const KINDS: [&str; 17] = [
    "backlog",
    "certificate",
    "config",
    "decommission",
    "disk",
    "grant",
    "listeners",
    "memory",
    "position",
    "program",
    "queue",
    "radio",
    "region",
    "settings",
    "storage",
    "twin",
    "warning",
];

/// The time over which CPU use is averaged.
const CPU_PERIOD: Duration = Duration::from_secs(10);
/// How long a starting node may be not ready for lack of a link.
const LINKING_MAX: Duration = Duration::from_secs(60);
const DISK_FREE_PERCENT_MIN: u64 = 5;
/// Nodes beyond their grants that are named one by one.
const OFFENDERS_MAX: usize = 10;

/// The start of the alarm about grants that say `#` by default.
pub const UNCONFIRMED_GRANTS: &str = "unconfirmed grants:";

/// Something that is wrong.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
pub struct Alarm {
    /// Its kind.
    pub alarm: String,
    /// What is wrong.
    pub message: String,
}

/// How far a node is with the mesh's configuration.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum ConfigState {
    /// All that it has is in force.
    #[default]
    Applied,
    /// It waits for its turn to restart, or for revisions.
    Waiting,
    /// It has not rejoined with the new configuration yet.
    Restarting,
    /// It keeps an earlier one.
    Failed,
    /// It takes none.
    Local,
}

/// How far a node is with the program that the mesh offers it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum ProgramState {
    /// It runs that, or none is offered.
    #[default]
    Current,
    /// It waits for its turn.
    Waiting,
    /// It fetches the file.
    Fetching,
    /// It has not rejoined with the new program yet.
    Restarting,
    /// It refuses that, or has gone back.
    Failed,
    /// It takes no programs.
    Off,
}

/// The program that a node runs.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct ProgramStatus {
    /// The commit that it was built from.
    pub commit: String,
    /// Its cargo features.
    pub features: Vec<String>,
    /// Its architecture.
    pub architecture: String,
    /// Its hash if it has come through the mesh; `null` for the installed one.
    pub sha256: Option<String>,
    /// How far the node is with a later one.
    pub state: ProgramState,
}

/// One node's state.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct Status {
    /// The program's version.
    pub version: String,
    /// The node's clock, in milliseconds since 1970.
    pub at_ms: u64,
    /// Time since its start.
    pub uptime_secs: u64,
    /// Equal for nodes whose configurations differ only in name, position, addresses and certificates.
    pub config_hash: String,
    /// The latest revision that is wholly in force.
    pub config_revision: u64,
    /// How far it is with later ones.
    pub config_state: ConfigState,
    /// When the first of its certificates expires.
    pub certificate_expires_at: Option<String>,
    /// Of one core, over about ten seconds.
    pub cpu_percent: f64,
    /// Resident memory.
    pub memory_bytes: u64,
    /// Its limit.
    pub memory_max_bytes: u64,
    /// Free space for the data directory, or for a local lake if that has less.
    pub disk_free_bytes: u64,
    /// Free and used space there.
    pub disk_size_bytes: u64,
    /// Connected clients.
    pub clients: u64,
    /// Messages and rows that wait for clients, nodes, the cloud tier and destinations.
    pub backlog: u64,
    /// The ten links with the most messages waiting, if those are at least 100. Earlier releases list none.
    #[serde(default)]
    pub link_backlogs: Vec<LinkBacklog>,
    /// The mesh's IP packets in both directions in this calendar month (UTC). Earlier releases do not count them.
    #[serde(default)]
    pub backhaul_month_bytes: Option<u64>,
    /// Whether units are leaves. `null` without a mesh, and from earlier releases.
    #[serde(default)]
    pub topology: Option<TopologyStatus>,
    /// Whether it has `v2x.topics`; `null` if it serves no clients.
    #[serde(default)]
    pub reads_v2x: Option<bool>,
    /// Earlier releases say only their version.
    #[serde(default)]
    pub program: Option<ProgramStatus>,
    /// The id of the authority that has signed its mesh certificate. Earlier releases name none.
    #[serde(default)]
    pub ca: Option<String>,
    /// What is wrong.
    pub alarms: Vec<Alarm>,
}

/// The messages that wait for one link.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct LinkBacklog {
    /// A node's name, or `the cloud tier`.
    pub to: String,
    /// How many they are.
    pub messages: u64,
    /// When none will be left, at the rate of the last 3 to 23 s. `null` unless the backlog shrinks.
    pub through_in_secs: Option<u64>,
    /// Whether it has grown for a minute although the link is up.
    pub growing: bool,
}

impl LinkBacklog {
    /// From its parts.
    #[must_use]
    pub fn new(to: String, messages: u64, through_in_secs: Option<u64>, growing: bool) -> Self {
        Self { to, messages, through_in_secs, growing }
    }
}

/// The topology as one node sees it.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct TopologyStatus {
    /// `leaves` or `full`: of a unit what it is itself, otherwise what the units are, which may be `mixed`.
    pub name: String,
    /// What keeps units from becoming leaves, or a leaf from linking to all nodes.
    pub reason: Option<String>,
}

/// The parameter of `/readyz`.
#[derive(Debug, Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
pub struct ReadyQuery {
    /// Answer 503 until the node's first link, for at most a minute after its start.
    #[serde(default)]
    pub linked: bool,
}

/// What the tasks have found, and what they need of the configuration in effect.
#[derive(Default)]
pub(super) struct Health {
    pub(super) askers: Askers,
    pub(super) restarts_max: usize,
    /// The stamp of the grant under which this node has drained its backlog.
    pub(super) drained: Option<u64>,
    pub(super) certificate_files: [Vec<PathBuf>; 3],
    config_hash: String,
    config: (ConfigState, Option<String>),
    program: ProgramState,
    program_trouble: Option<String>,
    /// What fails about certificates, and why.
    troubles: BTreeMap<&'static str, String>,
    cpu_percent: f64,
    was_linked: bool,
}

impl Alarm {
    /// From its parts.
    pub fn new(alarm: &str, message: impl Into<String>) -> Self {
        Self { alarm: alarm.to_owned(), message: message.into() }
    }
}

impl Health {
    pub(super) fn configure(&mut self, config: &Config) {
        self.restarts_max = config.fleet.restarts_max.into();
        self.certificate_files = certificates::files_of(config);
        self.config_hash = fingerprint(config.comparable().as_bytes())[..12].to_owned();
    }
}

impl Fleet {
    /// The status, without clients and backlog. `alarms` are the program's own.
    pub fn status(&self, expiries: &[Expiry], mut alarms: Vec<Alarm>) -> Status {
        let config = &self.started_with;
        let lake = (config.node.role == Role::Cloud)
            .then(|| Path::new(config.lake.dir.trim_start_matches("file://")));
        let (free, size) = lake
            .into_iter()
            .chain([&*config.node.data_dir])
            .filter_map(space)
            .min()
            .unwrap_or_default();
        if free
            < (size / 100 * DISK_FREE_PERCENT_MIN)
                .max(config.storage.reserve_bytes.saturating_mul(2))
        {
            alarms.push(Alarm::new(
                "disk",
                format!("only {} of {} MiB are free", free >> 20, size >> 20),
            ));
        }
        alarms.extend(self.alarms(expiries));
        let expiry = expiries.iter().map(|it| it.not_after.max(0).cast_unsigned()).min();
        let config_revision = self.managed.state.lock().good.revision;
        let ca = self.authority.identity().and_then(|it| it.authority_of(&it.certificates()));
        let Build { commit, features } = crate::version::build().cloned().unwrap_or_default();
        let takes_programs = self.managed.accepts && !self.managed.release_keys.is_empty();
        let health = self.health.lock();
        let program = ProgramStatus {
            commit,
            features,
            architecture: std::env::consts::ARCH.to_owned(),
            sha256: launcher::running(),
            state: if takes_programs { health.program } else { ProgramState::Off },
        };
        Status {
            program: Some(program),
            ca,
            version: env!("CARGO_PKG_VERSION").to_owned(),
            at_ms: wall().0,
            uptime_secs: self.started_at.elapsed().as_secs(),
            config_hash: health.config_hash.clone(),
            config_revision,
            config_state: health.config.0,
            certificate_expires_at: expiry.map(|secs| rfc3339(UnixMillis(secs * 1_000))),
            cpu_percent: health.cpu_percent,
            memory_bytes: verge_runtime::memory::used().unwrap_or(0),
            memory_max_bytes: verge_runtime::memory::of_machine(),
            disk_free_bytes: free,
            disk_size_bytes: size,
            clients: 0,
            backlog: 0,
            link_backlogs: Vec::new(),
            backhaul_month_bytes: self.backhaul.lock().count(),
            topology: None,
            reads_v2x: None,
            alarms,
        }
    }

    /// The warnings for `/readyz`. Anybody may read those, so they quote no configuration and no topic.
    pub fn warnings(&self, expiries: &[Expiry]) -> Vec<String> {
        let line = |Alarm { alarm, message }| match &*alarm {
            "config" | "grant" | "program" => format!("{alarm}: see `verge ctl alarms`"),
            _ => format!("{alarm}: {message}"),
        };
        let mut lines: Vec<String> = self.alarms(expiries).into_iter().map(line).collect();
        lines.dedup();
        lines
    }

    /// The metrics of a status, and of grants.
    pub fn metrics(&self, status: &Status) -> Families {
        let mut families = Families::default();
        for kind in KINDS {
            let count = status.alarms.iter().filter(|it| it.alarm == kind).count();
            families.add(
                ("alarms", "Present alarms of this node"),
                &[("alarm", kind)],
                count as f64,
            );
        }
        for (kind, count) in self.grants.counts() {
            let metric =
                ("mesh_grant_violations_total", "What other nodes did beyond their grants");
            families.add(metric, &[("kind", kind)], count as f64);
        }
        for (kind, count) in self.grants.unleased() {
            let metric = ("mesh_unleased_total", "What units read or claimed beyond their leases");
            families.add(metric, &[("kind", kind)], count as f64);
        }
        let metric = ("config_revision", "Latest revision of the mesh's configuration in force");
        families.add(metric, &[], status.config_revision as f64);
        let metric =
            ("storage_size_bytes", "Free and used bytes on the file system of the data directory");
        families.add(metric, &[], status.disk_size_bytes as f64);
        let traffic = self.backhaul.lock().counted;
        for (direction, bytes) in
            [("sent", traffic.sent_bytes), ("received", traffic.received_bytes)]
        {
            let metric = ("mesh_backhaul_bytes_total", "Bytes of the mesh's IP packets");
            families.add(metric, &[("direction", direction)], bytes as f64);
        }
        let metric =
            ("mesh_backhaul_month_bytes", "Bytes of the mesh's IP packets in this calendar month");
        families.add(metric, &[], status.backhaul_month_bytes.unwrap_or(0) as f64);
        families
    }

    /// Whether a starting node still waits for its first link.
    pub fn is_linking(&self, host: &dyn Host) -> bool {
        let (mesh, is_linked) = (&self.started_with.mesh, !host.linked().is_empty());
        let mut health = self.health.lock();
        health.was_linked |= is_linked || mesh.seeds() == 0;
        !health.was_linked && self.started_at.elapsed() < LINKING_MAX
    }

    pub(super) fn set_state(&self, state: ConfigState, cause: Option<String>) {
        let before = std::mem::replace(&mut self.health.lock().config, (state, cause.clone()));
        if cause.is_some() && cause != before.1 {
            tracing::error!(cause, "the mesh's configuration is not applied");
        }
    }

    pub(super) fn config_state(&self) -> ConfigState {
        self.health.lock().config.0
    }

    pub(super) fn set_program(&self, state: ProgramState, cause: Option<String>) {
        let mut health = self.health.lock();
        if cause.is_some() && cause != health.program_trouble {
            tracing::error!(cause, "the mesh's program is not run");
        }
        (health.program, health.program_trouble) = (state, cause);
    }

    /// Raises or clears a certificate alarm.
    pub(super) fn note(&self, what: &'static str, outcome: Result<(), FleetError>) {
        let troubles = &mut self.health.lock().troubles;
        let before = troubles.remove(what);
        if let Err(cause) = outcome.map_err(|it| it.to_string()) {
            if before.as_ref() != Some(&cause) {
                tracing::warn!(cause, "{what}");
            }
            troubles.insert(what, cause);
        }
    }

    fn alarms(&self, expiries: &[Expiry]) -> Vec<Alarm> {
        // A short-lived certificate always expires soon.
        let life = self.authority.identity().and_then(|it| Lifetime::of(&it.certificates()));
        let is_fresh = life.is_some_and(|it| now_secs() < it.at_percent(66));
        let renewed = [MESH_CERT, LISTENER_CERT].map(|name| self.managed.dir.path(name));
        let is_renewed = |it: &Expiry| {
            is_fresh
                && renewed.contains(&it.file)
                && it.not_before <= now_secs()
                && it.subject.contains("OU=enrolled")
        };
        let expiring = expiries.iter().filter(|it| !is_renewed(it));
        let expiring = expiring.filter_map(|it| {
            Some(format!("{} '{}' {}", it.setting, it.subject, it.problem(now_secs())?))
        });
        let stopped = self.rollout().stopped.map(|it| format!("the rollout has stopped at {it}"));
        let health = self.health.lock();
        let troubles = health.troubles.iter().map(|(what, cause)| format!("{what}: {cause}"));
        let mut alarms: Vec<_> =
            expiring.chain(troubles).map(|it| Alarm::new("certificate", it)).collect();
        alarms.extend(
            health.config.1.iter().cloned().chain(stopped).map(|it| Alarm::new("config", it)),
        );
        alarms.extend(health.program_trouble.iter().map(|it| Alarm::new("program", it)));
        alarms.extend(self.authority.refusal().map(|it| Alarm::new("settings", it)));
        alarms.extend(
            self.grants
                .offenders()
                .into_iter()
                .take(OFFENDERS_MAX)
                .map(|it| Alarm::new("grant", format!("exceeded by {it}"))),
        );
        let draining = self
            .grants
            .draining()
            .into_keys()
            .filter(|node| self.issuers().contains(self.node()) && !self.is_revoked(node))
            .filter(|node| self.grants.get(node.key()).is_some_and(|grant| grant.is_draining()));
        alarms.extend(draining.take(OFFENDERS_MAX).map(|node| {
            Alarm::new(
                "grant",
                format!(
                    "{node} is draining: its earlier topics, area and region are accepted until its backlog has left"
                ),
            )
        }));
        alarms.extend(self.unconfirmed_grants());
        alarms
    }

    /// At an issuer, names the units that may publish everything although nobody has chosen that.
    fn unconfirmed_grants(&self) -> Option<Alarm> {
        let mut all = self.issuers().contains(self.node()).then(|| self.grants.all())?;
        all.retain(|node, grant| {
            grant.is_unconfirmed() && !self.is_revoked(node) && !self.issuers().contains(node)
        });
        let names = Vec::from_iter(all.keys().take(OFFENDERS_MAX).map(NodeId::as_str)).join(", ");
        let message = format!(
            "{UNCONFIRMED_GRANTS} {} units may publish on all topics, among them {names}: narrow each with `verge ctl grants set NODE --publish ''`, or confirm it with --publish '#'",
            all.len()
        );
        (!all.is_empty()).then(|| Alarm::new("grant", message))
    }
}

/// Measures the CPU use.
pub(super) async fn sample(fleet: &Fleet) {
    let used = || {
        let time = clock_gettime(ClockId::ProcessCPUTime);
        time.tv_sec as f64 + time.tv_nsec as f64 / 1e9
    };
    loop {
        let (since, before) = (instant(), used());
        tokio::time::sleep(fleet.started_at.elapsed().clamp(CPU_PERIOD / 10, CPU_PERIOD)).await;
        fleet.health.lock().cpu_percent =
            ((used() - before) / since.elapsed().as_secs_f64() * 1e3).round() / 10.0;
    }
}

/// The free bytes of a file system, and those with the used ones, as `df` counts them.
fn space(dir: &Path) -> Option<(u64, u64)> {
    let it = rustix::fs::statvfs(dir).ok()?;
    let blocks = [it.f_bavail, it.f_blocks.saturating_sub(it.f_bfree) + it.f_bavail];
    Some(blocks.map(|count| count.saturating_mul(it.f_frsize)).into())
}
