//! `/api/v1/config`: the configuration that goes through the mesh.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Query, State};
use axum::http::Method;
use axum::{Extension, Json};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use verge_config::Loader;
use verge_config::fleet::is_local;
use verge_mesh_proto::grants::Grants;
use verge_mesh_proto::settings::VALUE_BYTES_MAX;
use verge_model::Role;
use verge_service::admin::audit::Subject;
use verge_service::admin::guard::Caller;
use verge_service::admin::page::{ApiError, Page, PageQuery};
use verge_service::admin::remote::Call;
use verge_service::fleet::program::{OFFER_PREFIX, Offer};
use verge_service::fleet::revisions::{Edit, FILE_PREFIX, HISTORY_MAX, History, Revision, Target};
use verge_service::fleet::routes::PREVIEW_PATH;
use verge_service::fleet::{Preview, RolloutView, is_in_file_name};

use super::{conflict, risks, secrets};
use crate::admin::ledger::mesh::Unanswered;
use crate::admin::settings::{blocking, invalid};
use crate::admin::{Admin, Body, Paged, Shared};
use crate::mesh::view::MemberView;

/// How long the nodes may take to check a change. It is made without those that take longer.
const PREVIEW_TIMEOUT: Duration = Duration::from_secs(3);
const FILE_NAME_BYTES_MAX: usize = 100;

/// Orders changes, so that each is checked against the one before.
static CHANGING: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());

/// Either `set` and `unset`, or `rollback_to`, or `retry`.
#[derive(Debug, Default, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub(super) struct ConfigChange {
    /// `all` if left out, `role:ROLE`, `region:REGION` or `node:NAME`.
    #[schema(value_type = Option<String>)]
    target: Option<Target>,
    /// Values by key, as `--set` takes them. The key `files/NAME` holds a file that values name as `@files/NAME`.
    set: BTreeMap<String, String>,
    /// Keys that the target no longer sets.
    unset: Vec<String>,
    /// Restores all values as they were after this revision.
    rollback_to: Option<u64>,
    /// Begins a stopped rollout again.
    retry: bool,
    /// Only asks the nodes what would happen.
    dry_run: bool,
    /// Makes the change although a node cannot use it, none is concerned, or it puts trust or access at risk.
    force: bool,
}

#[derive(Debug, Serialize, ToSchema)]
pub(super) struct ConfigOutcome {
    /// The new revision; `null` in a dry run.
    revision: Option<u64>,
    /// What happens at each node that is concerned.
    pub(super) nodes: BTreeMap<String, Preview>,
    /// Nodes that have not checked it.
    pub(super) unanswered: Vec<Unanswered>,
    /// What may not be as intended.
    warnings: Vec<String>,
}

#[derive(Debug, Serialize, ToSchema)]
pub(super) struct MeshConfiguration {
    /// The latest revision; `null` while this node lacks an earlier one.
    revision: Option<u64>,
    values: Vec<Edit>,
    rollout: RolloutView,
}

/// The values that are set through the mesh, without their secrets, and the state of their rollout
#[utoipa::path(get, path = "/api/v1/config", tag = "fleet", responses((status = OK, body = MeshConfiguration)))]
pub(super) async fn show_config(State(admin): Shared) -> Result<Json<MeshConfiguration>, ApiError> {
    let (history, rollout) = (admin.fleet()?.history(), admin.fleet()?.rollout());
    let values = history.values();
    let values = values.iter().map(|edit| secrets::shown(edit, &values)).collect();
    Ok(Json(MeshConfiguration { revision: history.head(), values, rollout }))
}

/// The last hundred revisions, the latest first
#[utoipa::path(get, path = "/api/v1/config/history", tag = "fleet", params(PageQuery),
    responses((status = OK, body = Page<Revision>)))]
pub(super) async fn config_history(
    State(admin): Shared,
    Query(page): Query<PageQuery>,
) -> Paged<Revision> {
    let history = admin.fleet()?.history();
    let edits = history
        .recent()
        .flat_map(|revision| &revision.edits)
        .filter(|edit| !edit.key.starts_with(FILE_PREFIX));
    let others = Vec::from_iter(edits.cloned().chain(history.values()));
    Ok(Json(Page::of(history.recent().collect(), page).map(|revision| {
        let mut shown = revision.clone();
        shown.edits = revision.edits.iter().map(|edit| secrets::shown(edit, &others)).collect();
        shown
    })))
}

fn sets_permissions_of_units(edit: &Edit, grants: &Grants) -> bool {
    let is_for_units = edit.target == Target::Role(Role::Rsu)
        || matches!(&edit.target, Target::Node(node) if grants.confines(node.key()));
    is_for_units && edit.value.is_some() && edit.key.starts_with("authz.")
}

/// Check a change at the nodes that it concerns, and make it
#[utoipa::path(post, path = "/api/v1/config", tag = "fleet", request_body = ConfigChange,
    responses((status = OK, body = ConfigOutcome)))]
pub(super) async fn change_config(
    State(admin): Shared,
    Extension(caller): Extension<Caller>,
    Body(change): Body<ConfigChange>,
) -> Result<(Extension<Subject>, Json<ConfigOutcome>), ApiError> {
    admin.settings.may_issue().map_err(conflict)?;
    let (_turn, history) = (CHANGING.lock().await, admin.fleet()?.history());
    let own = admin.node.node_id.parse().map_err(conflict)?;
    let revision = history.next(own, caller.name.clone(), change.edits(&history)?);
    let revision =
        revision.ok_or_else(|| conflict("this node has not received all revisions yet"))?;
    secrets::check(&revision.edits, &history.values(), change.force).map_err(ApiError::invalid)?;
    let mut outcome = preview(&admin, &revision).await?;
    let (fleet, rollback_to) = (admin.fleet()?, change.rollback_to);
    for edit in revision.edits.iter().filter(|it| it.key.starts_with(OFFER_PREFIX)) {
        let offer = edit.value.as_ref().map(|it| Offer::parse(&edit.key, it));
        let checked =
            offer.map(|it| it.and_then(|(offer, _)| fleet.check_release_key(&offer.release)));
        checked.transpose().map_err(|error| invalid(format!("the program is refused: {error}")))?;
    }
    let judged = risks::Change {
        fleet,
        revision: &revision,
        outcome: &outcome,
        caller: &caller,
        rollback_to,
    };
    if let Some(risk) = judged.risk().filter(|_| !change.force) {
        return Err(conflict(format!("{risk}; force overrides this")));
    }
    let outdated = revision.edits.iter().filter(|it| history.has_later_list(it));
    outcome
        .warnings
        .extend(outdated.map(|it| format!("{} is older than a list that stays in force", it.key)));
    let confined = revision.edits.iter().filter(|_| fleet.grants().enforces_leases());
    outcome.warnings.extend(confined.filter(|it| sets_permissions_of_units(it, fleet.grants())).map(
        |it| format!("{} is not set for regional nodes, whose permissions limit what clients at a unit may subscribe to", it.key),
    ));
    if change.dry_run {
        return Ok((Extension("dry run".to_owned().into()), Json(outcome)));
    }
    if !change.force {
        let mut errors =
            outcome.nodes.iter().filter_map(|(node, it)| Some((node, it.error.as_ref()?)));
        if let Some((node, error)) = errors.next() {
            let others = match errors.count() {
                0 => String::new(),
                count => format!(" and {count} more"),
            };
            return Err(conflict(format!(
                "nothing was changed, since {node}{others} cannot use it: {error}"
            )));
        }
        let is_named = matches!(change.target, Some(Target::Node(_) | Target::Region(_)))
            && !change.set.is_empty();
        if is_named && outcome.nodes.is_empty() && outcome.unanswered.is_empty() {
            return Err(conflict(
                "no member or grant has that name or region: use force to set it in advance",
            ));
        }
    }
    admin.issue(history.settings_for(&revision)).await?;
    outcome.revision = Some(revision.revision);
    let keys: Vec<&str> =
        revision.edits.iter().map(|it| &*it.key).chain(change.retry.then_some("retry")).collect();
    Ok((
        Extension(format!("revision {}: {}", revision.revision, keys.join(", ")).into()),
        Json(outcome),
    ))
}

async fn preview(admin: &Arc<Admin>, revision: &Revision) -> Result<ConfigOutcome, ApiError> {
    let concerns = |node: &str, role: &str, region: &str| {
        revision.edits.iter().any(|it| it.target.includes(node, role, region))
    };
    let is_asked = |it: &MemberView| {
        concerns(&it.node_id, it.role.as_deref().unwrap_or(""), it.region.as_deref().unwrap_or(""))
    };
    let mut call = Call::new(&Method::POST, PREVIEW_PATH);
    call.body = serde_json::to_vec(revision).map_err(ApiError::invalid)?.into();
    if call.body.len() > VALUE_BYTES_MAX {
        return Err(invalid(format!(
            "a revision has at most {} KiB, with its files",
            VALUE_BYTES_MAX >> 10
        )));
    }
    let (others, mut unanswered) = admin.gather_from(is_asked, &call, PREVIEW_TIMEOUT).await;
    let mut nodes: BTreeMap<String, Preview> = others.into_iter().collect();
    if concerns(&admin.node.node_id, admin.node.role, &admin.node.region) {
        let (fleet, host, revision) =
            (Arc::clone(admin.fleet()?), Arc::clone(admin), revision.clone());
        nodes.insert(
            admin.node.node_id.clone(),
            blocking(move || fleet.preview(&*host, &revision)).await?,
        );
    }
    let granted = admin
        .shared
        .grants
        .all()
        .into_iter()
        .filter(|(node, it)| concerns(node.as_str(), it.role.as_str(), &it.region));
    let mesh = admin.mesh.load();
    let known = mesh.members.iter().filter(|it| is_asked(it)).map(|it| it.node_id.clone());
    for node_id in known.chain(granted.map(|(node, _)| node.to_string())) {
        if !nodes.contains_key(&node_id) && !unanswered.iter().any(|it| it.node_id == node_id) {
            unanswered.push(Unanswered { node_id, reason: "it is not running".to_owned() });
        }
    }
    Ok(ConfigOutcome { revision: None, nodes, unanswered, warnings: Vec::new() })
}

impl ConfigChange {
    fn edits(&self, history: &History) -> Result<Vec<Edit>, ApiError> {
        let has_keys = !self.set.is_empty() || !self.unset.is_empty();
        match (has_keys, self.rollback_to, self.retry) {
            (true, None, false) => self.edits_of_keys(history),
            _ if self.target.is_some() => Err(invalid("a target goes only with set or unset")),
            (false, None, true) => Ok(Vec::new()),
            (false, Some(number), false) => match history.back_to(number) {
                Some(edits) if edits.is_empty() => Err(conflict(format!(
                    "the values are those of revision {number} already, apart from any programs and later revocation lists, which no rollback undoes"
                ))),
                edits => edits.ok_or_else(|| {
                    invalid(format!("revision {number} is not among the last {HISTORY_MAX}"))
                }),
            },
            _ => Err(invalid("give set and unset, or rollback_to, or retry")),
        }
    }

    fn edits_of_keys(&self, history: &History) -> Result<Vec<Edit>, ApiError> {
        let (target, values) = (self.target.clone().unwrap_or(Target::All), history.values());
        let unset = self.unset.iter().map(|key| {
            match values.iter().any(|it| it.target == target && it.key == *key) {
                true => Ok(Edit::new(target.clone(), key, None)),
                false => {
                    Err(invalid(format!("{key} is not set for {}", String::from(target.clone()))))
                }
            }
        });
        let set = self.set.iter().map(|(key, value)| {
            check(key, value).map(|()| Edit::new(target.clone(), key, Some(value)))
        });
        unset.chain(set).collect()
    }
}

/// What can be said of a value without its node.
fn check(key: &str, value: &str) -> Result<(), ApiError> {
    match key.strip_prefix(FILE_PREFIX) {
        _ if is_local(key) => {
            Err(invalid(format!("{key} is set at the node or by its grant, not through the mesh")))
        }
        _ if value.contains(verge_config::secrets::HIDDEN) => Err(invalid(format!(
            "{key} has the text that answers show in place of a secret: give the value itself"
        ))),
        Some(name)
            if (1..=FILE_NAME_BYTES_MAX).contains(&name.len())
                && name.chars().all(is_in_file_name) =>
        {
            Ok(())
        }
        Some(name) => Err(invalid(format!(
            "{name:?}: a file's name has 1 to {FILE_NAME_BYTES_MAX} letters, digits, dots, dashes and underscores"
        ))),
        None => {
            let mut loader = Loader::new();
            loader.replicated(key, value);
            loader.resolve(Role::Rsu).map(drop).map_err(ApiError::invalid)
        }
    }
}
