//! Runs many nodes from one: enrolment, configuration through the mesh, and each node's status.
//!
//! Grants, revisions of the configuration and revocation lists are replicated settings. What a node
//! needs before its store is open is in `DATA_DIR/fleet`. One thread runs all tasks.
//!
//! | module | purpose |
//! |---|---|
//! | `managed`, `state`, `inspect` | the configuration that a node starts with, and its files |
//! | `token`, `applicant`, `origin` | enrolment, at the new node |
//! | `issuer`, `admission`, `attempts`, `first_node`, `token_file` | enrolment, at the issuer |
//! | `units` | the record of each unit |
//! | `trust`, `own_ca` | revocation lists and authorities |
//! | `program` | programs that go through the mesh |
//! | `certificates` | the tasks that renew certificates and watch their files |
//! | `draining` | the tasks that finish narrowing a grant |
//! | `revisions`, `layer` | the mesh's configuration, and one node's share of it |
//! | `apply`, `rollout` | the task that applies it, and the issuer's order of restarts |
//! | `status`, `backhaul`, `routes` | what other nodes ask |

mod admission;
mod applicant;
mod apply;
mod attempts;
mod backhaul;
mod certificates;
mod draining;
mod error;
mod first_node;
mod inspect;
mod issuer;
mod layer;
mod managed;
mod origin;
mod own_ca;
pub mod program;
pub mod revisions;
mod rollout;
pub mod routes;
mod state;
pub mod status;
mod token;
mod token_file;
mod trust;
pub mod units;

use std::collections::BTreeMap;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::thread::{Builder, JoinHandle};
use std::time::Instant;

use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use verge_config::Config;
use verge_config::fleet::GrantMode;
use verge_mesh::Links;
use verge_mesh::revocation::Lists;
use verge_mesh_proto::grants::permits::PERMITS_PREFIX;
use verge_mesh_proto::grants::{
    DRAINED_PREFIX, GRANT_PREFIX, Grant, Grants, UNIT_PREFIX, is_about_a_grant, subject_of,
};
use verge_mesh_proto::settings::{REVOKED_NODE_PREFIX, Setting};
use verge_model::NodeId;
use verge_runtime::clock::instant;

pub use self::admission::NAME_DIGITS;
pub use self::apply::{PROGRAM, Preview};
pub use self::draining::Backlog;
pub use self::error::{Cause, FleetError};
pub use self::first_node::found_mesh;
pub use self::inspect::{report_problems, unreadable_files};
pub use self::issuer::Issuer;
pub use self::layer::is_in_file_name;
pub use self::managed::{Local, Managed};
use self::revisions::{History, REVISION_PREFIX};
pub use self::rollout::RolloutView;
pub use self::token::{TokenArgs, TokenView};
use self::trust::{CA_PREFIX, CRL_PREFIX, PHASED_OUT_KEY};
use self::units::Member;
use self::units::record::Records;
use crate::access::settings::{Change, Issuers};
use crate::admin::remote::{Remote, Way};

/// The last deleted grant of the node named after it, under which it may still have a backlog.
pub const DELETED_GRANT_PREFIX: &str = verge_mesh_proto::grants::DELETED_GRANT_PREFIX;

/// The fingerprint of the present key of the node named after it, a space, and its enrolment in seconds since 1970.
const KEY_PREFIX: &str = "node-key/";

/// What an asynchronous method of a [`Host`] returns.
pub type Task<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// What a program does for the fleet's tasks.
pub trait Host: Send + Sync + 'static {
    /// The configuration in effect.
    fn config(&self) -> Config;

    /// Applies what needs no restart of a configuration.
    ///
    /// # Errors
    /// It cannot be used, and nothing has changed.
    fn reconfigure(&self, wanted: Config) -> Result<(), Cause>;

    /// Reads the certificates and keys of one section again: `mesh`, `tls` or `admin`.
    ///
    /// # Errors
    /// They cannot be used, and the previous ones stay.
    fn reload_certificates(&self, section: &str) -> Result<(), Cause>;

    /// Why the program would not start with a configuration, one line each.
    fn problems(&self, config: &Config) -> Vec<String>;

    /// The members to which it has both links.
    fn linked(&self) -> Vec<NodeId>;

    /// The members that are up, and to which it has no link. Regional nodes may carry requests there.
    fn unlinked(&self) -> Vec<NodeId> {
        Vec::new()
    }

    /// Whether it has yet to get the settings that its peers have.
    fn lacks_settings(&self) -> bool {
        false
    }

    /// Whether a new unit becomes a leaf, unless its own key says otherwise.
    fn has_leaves(&self) -> Pin<Box<dyn Future<Output = bool> + '_>> {
        Box::pin(async { false })
    }

    /// The region in which a member runs.
    fn region_of(&self, _node: &NodeId) -> Option<String> {
        None
    }

    /// Drains the node, and ends when it is empty or nothing more leaves it.
    fn drain(&self) -> Pin<Box<dyn Future<Output = ()> + '_>> {
        Box::pin(async {})
    }

    /// Its requests to other nodes.
    fn remote(&self) -> &Remote;

    /// Stores and applies settings that came straight from an issuer.
    fn merge(&self, settings: Vec<Setting>);

    /// Signs, stores and applies changes. False if it could not.
    fn publish(&self, _changes: Vec<Change>) -> Pin<Box<dyn Future<Output = bool> + '_>> {
        Box::pin(async { false })
    }

    /// What waits for other nodes; `None` if that is unknown, or if messages beyond its grant may still join it.
    fn backlog(&self) -> Pin<Box<dyn Future<Output = Option<Backlog>> + '_>> {
        Box::pin(async { Some(Backlog::new()) })
    }

    /// The nodes that its membership knows, with itself.
    fn members(&self) -> BTreeMap<NodeId, Member> {
        BTreeMap::new()
    }

    /// One of those.
    fn member(&self, _node: &NodeId) -> Option<Member> {
        None
    }

    /// What only a member has by its last report, and what waits for it here, by kind.
    fn holdings_of(&self, _node: &NodeId) -> Task<'_, BTreeMap<String, u64>> {
        Box::pin(async { BTreeMap::new() })
    }

    /// A node's grant after changes in the form of the API.
    fn changed_grant(&self, _node: &NodeId, _changes: &serde_json::Value) -> Result<Grant, Cause> {
        Err("this program signs no grants".into())
    }

    /// Like [`Self::publish`], for any thread.
    fn issue_settings(&self, _changes: Vec<Change>) -> Task<'_, Result<(), Cause>> {
        Box::pin(async { Err("this program signs no settings".into()) })
    }

    /// Like [`Self::merge`], and ends when they are in force.
    fn store(&self, settings: Vec<Setting>) -> Task<'_, ()> {
        self.merge(settings);
        Box::pin(async {})
    }

    /// Refuses the clients that these lists revoke, until later lists replace them.
    fn keep_client_lists(&self, _lists: &Lists) {}

    /// Takes no clients while it is revoked.
    fn set_revoked(&self, _is_revoked: bool) {}

    /// A verified chunk of the mesh's file with this hash. Those up to `last` will be wanted too.
    fn file_chunk(&self, _file: &str, _number: u32, _last: u32) -> Task<'_, Option<bytes::Bytes>> {
        Box::pin(async { None })
    }

    /// Whether an operator has drained it, which a restart would undo.
    fn is_drained(&self) -> bool {
        false
    }
}

/// Whether a configuration is that of a process which has enrolled.
pub(crate) fn is_enrolled(config: &Config) -> bool {
    config.mesh.cert == Some(state::Dir::of(&config.node.data_dir).path(state::MESH_CERT))
}

/// How a request gets to a member; `None` if it is down.
fn way_to(host: &dyn Host, node: &NodeId) -> Option<Way> {
    let linked = host.linked().contains(node).then_some(Way::Link);
    linked.or_else(|| host.unlinked().contains(node).then_some(Way::Tunnel))
}

/// One node's part.
pub struct Fleet {
    managed: Arc<Managed>,
    /// The configuration at the start, for the keys that need a restart.
    started_with: Config,
    started_at: Instant,
    authority: Arc<Issuers>,
    grants: Arc<Grants>,
    issuer: Option<Issuer>,
    /// The settings that a new node needs before its first link.
    settings: Mutex<BTreeMap<String, Setting>>,
    history: Mutex<History>,
    revised: Notify,
    /// Whether the listeners may lack a revocation list of the history.
    lists_changed: Notify,
    records: Mutex<Records>,
    /// Orders this issuer's changes of those.
    recording: tokio::sync::Mutex<()>,
    health: Mutex<status::Health>,
    backhaul: Mutex<backhaul::Backhaul>,
    revoked: Notify,
    stop: watch::Sender<bool>,
}

impl Fleet {
    /// Starts from the stored settings.
    ///
    /// # Errors
    /// This issuer's CA or tokens cannot be read.
    pub fn open(
        managed: Arc<Managed>,
        config: &Config,
        (authority, grants): (Arc<Issuers>, Arc<Grants>),
        stored: &[Setting],
    ) -> Result<Arc<Self>, FleetError> {
        let this = Self {
            issuer: Issuer::open(config, managed.dir.clone())?,
            managed,
            started_with: config.clone(),
            started_at: instant(),
            authority,
            grants,
            settings: Mutex::default(),
            history: Mutex::default(),
            revised: Notify::new(),
            lists_changed: Notify::new(),
            records: Mutex::default(),
            recording: <_>::default(),
            health: Mutex::default(),
            backhaul: Mutex::default(),
            revoked: Notify::new(),
            stop: watch::Sender::new(false),
        };
        program::update::note_trial(&this);
        this.reconfigure(config);
        stored.iter().for_each(|setting| this.grants.apply(setting));
        this.apply(stored);
        let this = Arc::new(this);
        this.issuer.iter().for_each(|it| _ = it.fleet.set(Arc::downgrade(&this)));
        Ok(this)
    }

    /// Starts the thread of the tasks.
    ///
    /// # Errors
    /// The system gives no thread.
    pub fn spawn(
        self: &Arc<Self>,
        host: Arc<dyn Host>,
        links: Option<Links>,
    ) -> io::Result<JoinHandle<()>> {
        let applicants =
            links.as_ref().filter(|_| self.issuer.is_some()).map(Links::serve_enrolment);
        let (this, mut stop) = (Arc::clone(self), self.stop.subscribe());
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        self.managed.has_started();
        backhaul::open(self, links.clone());
        Builder::new().name("fleet".into()).spawn(move || {
            let (fleet, host) = (&*this, &*host);
            let tasks = async {
                tokio::join!(
                    apply::run(fleet, host),
                    certificates::renew(fleet, host, links.clone()),
                    certificates::watch(fleet, host),
                    certificates::close_revoked(fleet, links),
                    issuer::run(fleet, host, applicants),
                    applicant::enrol_later(fleet),
                    draining::follow(fleet, host),
                    draining::confirm(fleet, host),
                    trust::revoke_clients(fleet, host),
                    units::contact::run(fleet, host),
                    status::sample(fleet),
                    backhaul::run(fleet),
                )
            };
            runtime.block_on(async {
                tokio::select! {
                    _ = tasks => {}
                    _ = stop.wait_for(|stop| *stop) => {}
                }
            });
            backhaul::close(fleet);
            // A hanging name look-up must not hold up the node's end.
            runtime.shutdown_background();
        })
    }

    /// Ends that thread.
    pub fn stop(&self) {
        self.stop.send_replace(true);
    }

    /// Follows a reload.
    pub fn reconfigure(&self, config: &Config) {
        self.grants.configure(self.issuers(), config.fleet.grants == GrantMode::Enforce);
        self.health.lock().configure(config);
        self.lists_changed.notify_one();
    }

    /// Takes verified settings.
    pub fn apply(&self, changed: &[Setting]) {
        let prefixes = [
            GRANT_PREFIX,
            DELETED_GRANT_PREFIX,
            DRAINED_PREFIX,
            PERMITS_PREFIX,
            REVISION_PREFIX,
            CA_PREFIX,
            CRL_PREFIX,
            KEY_PREFIX,
            REVOKED_NODE_PREFIX,
            UNIT_PREFIX,
            PHASED_OUT_KEY,
        ];
        for setting in
            changed.iter().filter(|it| prefixes.iter().any(|prefix| it.key.starts_with(prefix)))
        {
            trust::apply_successor(self, setting);
            self.authority.accepted(&setting.key);
            self.settings.lock().insert(setting.key.clone(), setting.clone());
            if setting.key.starts_with(REVISION_PREFIX) {
                self.history.lock().apply(&setting.key, setting.value.as_deref());
                self.revised.notify_one();
                self.lists_changed.notify_one();
            }
            self.records.lock().apply(&setting.key, setting.value.as_deref());
        }
        let revokes =
            |key: &str| key.starts_with(CRL_PREFIX) || key.starts_with(REVOKED_NODE_PREFIX);
        if changed.iter().any(|it| revokes(&it.key)) {
            trust::apply_lists(self);
        }
    }

    /// The node's configuration sources.
    pub fn managed(&self) -> &Arc<Managed> {
        &self.managed
    }

    /// `settings.issuers`
    pub fn issuers(&self) -> &[NodeId] {
        &self.started_with.settings.issuers
    }

    /// The grants that this node knows.
    pub fn grants(&self) -> &Arc<Grants> {
        &self.grants
    }

    /// A node's last deleted grant.
    pub fn deleted_grant(&self, node: &NodeId) -> Option<Grant> {
        Grant::decode(&self.value(DELETED_GRANT_PREFIX, node)?)
    }

    /// Its CA and tokens, if it enrols nodes.
    pub fn issuer(&self) -> Option<&Issuer> {
        self.issuer.as_ref()
    }

    /// The revisions of the mesh's configuration.
    pub fn history(&self) -> History {
        self.history.lock().clone()
    }

    /// The keys in which a configuration differs from that of the start.
    pub fn changes_in(&self, config: &Config) -> Vec<String> {
        self.started_with.differences(config)
    }

    /// Whether the store lacks revisions that are in force here, as after a restore.
    pub fn lacks_revisions(&self) -> bool {
        let in_force = self.managed.state.lock().good.revision;
        self.history.lock().head() < Some(in_force)
    }

    fn node(&self) -> &NodeId {
        &self.started_with.node.id
    }

    fn value(&self, prefix: &str, node: &NodeId) -> Option<bytes::Bytes> {
        self.settings.lock().get(&format!("{prefix}{node}"))?.value.clone()
    }

    /// The settings that a node needs before its first link, and its own record. A leaf gets no grants of other units.
    fn first_settings(&self, node: &NodeId, is_leaf: bool) -> Vec<Setting> {
        let own = units::contact::own_keys(node);
        let is_needed = |setting: &&Setting| match &setting.key {
            key if own.contains(key) => true,
            key if key.starts_with(UNIT_PREFIX) => false,
            key if is_leaf && is_about_a_grant(key) => subject_of(key).is_some_and(|other| {
                other == *node
                    || setting.value.is_none()
                    || self.grants.is_for_a_server(other.key())
            }),
            _ => true,
        };
        self.settings.lock().values().filter(is_needed).cloned().collect()
    }

    /// This node's record and latest grant, as their issuers have signed them.
    fn own_record(&self) -> Vec<u8> {
        let stored = self.managed.dir.read(state::RECORD).ok().flatten().unwrap_or_default();
        let mut own: Vec<Setting> = postcard::from_bytes(&stored).unwrap_or_default();
        for setting in &mut own {
            let later = self
                .settings
                .lock()
                .get(&setting.key)
                .filter(|it| it.stamp > setting.stamp)
                .cloned();
            later.into_iter().for_each(|it| *setting = it);
        }
        postcard::to_stdvec(&own).unwrap_or_default()
    }

    /// Whether a node is revoked by name.
    pub fn is_revoked(&self, node: &NodeId) -> bool {
        self.value(REVOKED_NODE_PREFIX, node).is_some()
    }

    fn revoked_nodes(&self) -> std::collections::BTreeSet<String> {
        let settings = self.settings.lock();
        let set = settings
            .range(REVOKED_NODE_PREFIX.to_owned()..)
            .filter(|(_, setting)| setting.value.is_some());
        set.map_while(|(key, _)| key.strip_prefix(REVOKED_NODE_PREFIX).map(str::to_owned)).collect()
    }
}
