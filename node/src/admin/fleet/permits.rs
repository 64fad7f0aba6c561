//! At an issuer, keeps its [permits](verge_mesh_proto::grants::permits) in step with the permissions, rules and functions.

use std::sync::{Arc, Weak};
use std::time::Duration;

use verge_access::Template;
use verge_access::permit::{CLIENT_ID, Clients, Holder, NAME, Permit};
use verge_access::policy::Source;
use verge_config::{Config, Loader};
use verge_mesh_proto::grants::permits::PERMITS_PREFIX;
use verge_model::{NodeId, Role};
use verge_rules::RuleSpec;
use verge_runtime::clock::{instant, wall};
use verge_service::access::settings::Change;
use verge_service::fleet::Fleet;
use verge_service::fleet::revisions::{Edit, FILE_PREFIX, REVISION_PREFIX, Revision, Target};

use super::risks::names;
use crate::admin::Admin;
use crate::functions::deployment::{Deployment, FUNCTION_PREFIX};

/// The task rests so many times as long as it has worked, since every change of a setting wakes it.
const REST_FACTOR: u32 = 10;

/// How soon a change that could not be stored is tried again.
const RETRY: Duration = Duration::from_secs(1);

/// The keys of the mesh's configuration that tell of units' clients and rules.
const KEYS: [&str; 4] = ["listeners", "rules", "auth.chain", "things.enabled"];

/// Runs until the node stops.
pub(crate) async fn maintain(admin: Weak<Admin>) {
    let Some(mut changes) = admin.upgrade().map(|admin| admin.access.changes()) else { return };
    while let Some(admin) = admin.upgrade() {
        let (started, computing) = (instant(), Arc::clone(&admin));
        let wanted = tokio::task::spawn_blocking(move || computing.changes_of_permits()).await;
        let rest = (instant() - started) * REST_FACTOR;
        let is_stored = match wanted.ok().flatten() {
            Some(changes) => admin.issue(changes).await.is_ok(),
            None => true,
        };
        drop(admin);
        tokio::time::sleep(if is_stored { rest } else { RETRY }).await;
        if is_stored && changes.changed().await.is_err() {
            return;
        }
    }
}

impl Admin {
    /// Whether the permits limit no unit.
    pub(super) fn has_open_permits(&self) -> bool {
        self.shared
            .grants
            .all_permits()
            .values()
            .flat_map(|permits| &permits.current)
            .any(Permit::is_open)
    }

    /// The rules and functions in whose names a unit may publish on every topic.
    pub(super) fn unlimited_senders(&self) -> std::collections::BTreeSet<String> {
        let permits =
            self.shared.grants.all_permits().into_values().flat_map(|permits| permits.current);
        let sender = |permit: Permit| {
            if let Holder::Sender(name) = permit.holder { Some(name) } else { None }
        };
        permits.filter(|permit| permit.filter == "#").filter_map(sender).collect()
    }

    /// This issuer's permits with those for the rules and functions among `changes`, if they lack any. A unit must
    /// have them when it first runs those.
    pub(in crate::admin) fn permits_ahead_of(&self, changes: &[Change]) -> Option<Change> {
        let mut wanted = Vec::from_iter(changes.iter().filter_map(permits_of_setting).flatten());
        let own: NodeId = self.node.node_id.parse().ok().filter(|_| !wanted.is_empty())?;
        let mut permits = self.shared.grants.all_permits().remove(&own)?;
        wanted.retain(|new| !permits.current.iter().any(|permit| permit.includes(new)));
        wanted.first()?;
        wanted.extend(permits.current.iter().cloned());
        permits.replace(wanted, wall().0, 0);
        Some((format!("{PERMITS_PREFIX}{own}"), Some(permits.encode())))
    }

    /// `None` if nothing is to be signed.
    fn changes_of_permits(&self) -> Option<Vec<Change>> {
        let (fleet, grants) = (self.fleet().ok()?, &self.shared.grants);
        let own: NodeId = self.node.node_id.parse().ok()?;
        if !fleet.issuers().contains(&own) || !grants.is_active() {
            return None;
        }
        let mut all = grants.all_permits();
        let before = all.remove(&own);
        let mut permits = before.clone().unwrap_or_default();
        // Units may have a backlog under the permits of an issuer that is gone.
        all.retain(|issuer, _| !fleet.issuers().contains(issuer) || fleet.is_revoked(issuer));
        for gone in all.values() {
            permits.current.extend(gone.current.iter().cloned());
            permits.retired.extend(gone.retired.iter().cloned());
        }
        let drained = grants.drained_stamps();
        let stamp = wall().0.max(grants.retired_at().max(*drained.end()) + 1);
        permits.replace(self.wanted_permits(fleet), stamp, *drained.start());
        let is_change =
            before.is_none_or(|before| before.current != permits.current) || !all.is_empty();
        let removals = all.into_keys().map(|issuer| (format!("{PERMITS_PREFIX}{issuer}"), None));
        let change = (format!("{PERMITS_PREFIX}{own}"), Some(permits.encode()));
        is_change.then(|| [change].into_iter().chain(removals).collect())
    }

    fn wanted_permits(&self, fleet: &Fleet) -> Vec<Permit> {
        if !self.shared.grants.enforces_leases() {
            return vec![Permit::new(Holder::Anyone, "#")];
        }
        let (values, own) = (self.values_for_units(fleet), self.listeners.config());
        let of_mesh = Vec::from_iter(values.iter().filter_map(parsed));
        let configs = || of_mesh.iter().chain([&own]);
        let terms = self.shared.grants.confinement();
        let mountpoints = configs()
            .flat_map(|config| &config.listeners)
            .filter_map(|listener| listener.mountpoint.as_ref());
        let clients = Clients {
            mountpoints: mountpoints.filter_map(|text| Template::parse(text, &[]).ok()).collect(),
            login_roles: configs()
                .flat_map(|config| &config.auth.chain)
                .flat_map(|link| link.roles.clone())
                .collect(),
            other_files: self.other_acl_files(&values),
            back_office: [&terms.back_office[..], &own.things.backends].concat(),
            back_office_roles: [&terms.back_office_roles[..], &own.things.backend_roles].concat(),
        };
        let mut permits = clients.permits(&self.access.policy());
        if configs().any(|config| config.things.enabled) {
            let thing = if own.things.trust_client_id { CLIENT_ID } else { NAME };
            permits.extend(clients.mounted(vec![
                Permit::new(
                    Holder::Sender(verge_broker_core::things::SENDER.to_owned()),
                    "$aws/events/jobExecution/#",
                ),
                Permit::new(Holder::Anyone, format!("$aws/things/{thing}/#")),
                Permit::new(
                    Holder::Sender(verge_broker_core::things::SENDER.to_owned()),
                    "$aws/things/+/#",
                ),
            ]));
        }
        let replicated = self.rules.replicated();
        permits.extend(
            of_mesh
                .iter()
                .flat_map(|config| &config.rules)
                .chain(&replicated)
                .flat_map(permits_of_rule),
        );
        for (name, entry) in self.functions.entries() {
            permits.extend(permits_of_function(&name, &entry.deployment));
        }
        permits
    }

    /// The values of the mesh's configuration that may apply at a unit.
    fn values_for_units(&self, fleet: &Fleet) -> Vec<Edit> {
        let mut values = fleet.history().values();
        values.retain(|edit| match &edit.target {
            Target::All | Target::Region(_) => true,
            Target::Role(role) => *role == Role::Rsu,
            Target::Node(node) => !self.shared.grants.is_for_a_server(node.key()),
        });
        values
    }

    /// The ACL files among them that are not this node's too.
    fn other_acl_files(&self, values: &[Edit]) -> Vec<Source> {
        let is_own = |edit: &Edit| {
            edit.target.includes(&self.node.node_id, self.node.role, &self.node.region)
        };
        let keys = Vec::from_iter(
            values.iter().filter(|edit| edit.key.starts_with("authz.") || edit.key == "listeners"),
        );
        let files = values.iter().filter(|file| file.key.starts_with(FILE_PREFIX));
        let files = files.filter(|file| {
            keys.iter().any(|key| names(key, &file.key) && !(is_own(key) && is_own(file)))
        });
        let source = |file: &Edit| {
            Some(Source::File(
                file.key.clone(),
                verge_access::file::parse(file.value.as_ref()?).ok()?.into(),
            ))
        };
        files.filter_map(source).collect()
    }
}

/// A configuration that has only this value, if it is of one of the [`KEYS`].
fn parsed(edit: &Edit) -> Option<Config> {
    let value = edit.value.as_deref().filter(|_| KEYS.contains(&&*edit.key))?;
    let mut loader = Loader::new();
    loader.replicated(&edit.key, value);
    loader.resolve(Role::Rsu).ok()
}

fn permits_of_rule(spec: &RuleSpec) -> impl Iterator<Item = Permit> {
    let filters = spec.republished_filters().filter(|_| spec.enable && runs_at_units(&spec.roles));
    filters.map(|filter| Permit::new(Holder::Sender(spec.id.clone()), filter))
}

fn permits_of_function(name: &str, deployment: &Deployment) -> Vec<Permit> {
    // A unit runs the previous version until it has the module of a new one.
    let specs = deployment.versions.iter().take(2).map(|version| &version.spec);
    let filters = specs.filter(|spec| runs_at_units(&spec.roles)).flat_map(|spec| &spec.publish);
    filters.map(|filter| Permit::new(Holder::Sender(name.to_owned()), filter)).collect()
}

/// Of a rule, a function or a revision.
fn permits_of_setting(change: &Change) -> Option<Vec<Permit>> {
    let (key, value) = (&change.0, change.1.as_deref()?);
    if key.starts_with(crate::rules::SETTING_PREFIX) {
        Some(permits_of_rule(&serde_json::from_slice(value).ok()?).collect())
    } else if let Some(name) = key.strip_prefix(FUNCTION_PREFIX) {
        Some(permits_of_function(name, &serde_json::from_slice(value).ok()?))
    } else {
        let revision: Revision =
            serde_json::from_slice(key.starts_with(REVISION_PREFIX).then_some(value)?).ok()?;
        let rules = Vec::from_iter(
            revision.edits.iter().filter_map(parsed).flat_map(|config| config.rules),
        );
        Some(rules.iter().flat_map(permits_of_rule).collect())
    }
}

fn runs_at_units(roles: &[String]) -> bool {
    roles.is_empty() || roles.iter().any(|role| role == Role::Rsu.as_str())
}
