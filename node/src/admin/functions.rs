//! WebAssembly functions: deploys, lists and tests them, and shows their logs.

use axum::extract::{DefaultBodyLimit, Path, Query, State};
use axum::http::{StatusCode, Uri};
use axum::{Extension, Json};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use utoipa::ToSchema;
use utoipa_axum::router::UtoipaMethodRouterExt as _;
use utoipa_axum::routes;
use verge_functions::{Call, Count, FUNCTIONS_MAX, FunctionSpec, MODULE_BYTES_MAX, Trigger};
use verge_model::UnixMillis;
use verge_runtime::clock::{rfc3339, wall};
use verge_service::admin::guard::Caller;
use verge_service::admin::page::{ApiError, Page, PageQuery};

use super::settings::{Changed, Outcome, blocking, changed, invalid, removed};
use super::{Api, Body};
use crate::admin::mesh_wide::{MeshPage, NodeQuery, ScopeQuery};
use crate::admin::views::time_of;
use crate::admin::{Admin, Shared};
use crate::functions::deployment::{Deployment, FUNCTION_PREFIX, with_created_at};
use crate::functions::trial::{Trial, TrialReport};
use crate::functions::{Entry, Readiness};

/// Largest request: room for a module in base64 that is too large, so that the error says so.
pub(super) const BODY_BYTES_MAX: usize = 4 * MODULE_BYTES_MAX;

/// The schema of a [`FunctionSpec`], whose crate does not depend on `utoipa`.
#[derive(Default, Serialize, ToSchema)]
#[serde(default)]
struct FunctionSettings {
    /// The topic filters and `$events/…` topics that call it.
    on: Vec<String>,
    /// The period of its timer.
    every_ms: Option<u64>,
    /// The topic filters within which it may publish.
    publish: Vec<String>,
    /// The sinks that it may write to.
    sinks: Vec<String>,
    /// The roles of the nodes that run it; all if empty.
    roles: Vec<String>,
    /// Their regions; all if empty.
    regions: Vec<String>,
    /// Text that it can read.
    config: String,
}

/// A module with its settings.
#[derive(Deserialize, ToSchema)]
pub(super) struct FunctionBody {
    /// The module, in base64.
    module: String,
    #[serde(flatten)]
    #[schema(value_type = FunctionSettings)]
    settings: Map<String, Value>,
}

/// A module with its settings, and the input of one call.
#[derive(Deserialize, ToSchema)]
pub(super) struct FunctionTest {
    #[serde(default)]
    topic: String,
    #[serde(default)]
    client_id: String,
    /// The verified user name of the publisher.
    #[serde(default)]
    principal: String,
    realm: Option<String>,
    #[serde(default)]
    payload: String,
    /// The payload in hexadecimal, in place of `payload`.
    payload_hex: Option<String>,
    /// Whether the timer makes the call, and not a message.
    #[serde(default)]
    timer: bool,
    #[serde(flatten)]
    function: FunctionBody,
}

/// A function at one node. Counts are since that node started.
#[derive(Serialize, Deserialize, ToSchema)]
pub(super) struct FunctionAnswer {
    name: String,
    node: String,
    version: Option<u64>,
    /// The SHA-256 of its module.
    hash: Option<String>,
    bytes: Option<usize>,
    deployed_at: Option<String>,
    /// Versions that are kept, with this one.
    versions: usize,
    #[schema(value_type = FunctionSettings)]
    spec: Value,
    /// `idle`, `running`, `off`, `waiting`, `suspended` or `invalid`.
    state: String,
    calls: u64,
    failed: u64,
    dropped: u64,
    denied: u64,
    outputs: u64,
    queued: usize,
    state_bytes: usize,
    last_error: Option<String>,
}

/// One line of a function's log.
#[derive(Serialize, Deserialize, ToSchema)]
pub(super) struct FunctionLine {
    at: String,
    node: String,
    /// `info` or `error`.
    level: String,
    text: String,
}

impl FunctionBody {
    fn parse(self) -> Result<(Bytes, FunctionSpec), String> {
        let text: String = self.module.split_ascii_whitespace().collect();
        let module = BASE64.decode(text).map_err(|cause| format!("module: not base64: {cause}"))?;
        let spec =
            serde_json::from_value(self.settings.into()).map_err(|cause| cause.to_string())?;
        Ok((module.into(), spec))
    }
}

/// Functions, with their state and counts
#[utoipa::path(get, path = "/api/v1/functions", tag = "functions",
    params(PageQuery, ScopeQuery, NodeQuery),
    responses((status = OK, body = MeshPage<FunctionAnswer>)))]
pub(super) async fn list(
    State(admin): Shared,
    Extension(caller): Extension<Caller>,
    uri: Uri,
    Query(page): Query<PageQuery>,
    Query(scope): Query<ScopeQuery>,
) -> Result<Json<MeshPage<FunctionAnswer>>, ApiError> {
    let entries = admin.functions.entries().into_iter();
    let own =
        entries.map(|(name, entry)| view(name, &entry, &admin.node.node_id, &caller)).collect();
    let order =
        |a: &FunctionAnswer, b: &FunctionAnswer| (&a.name, &a.node).cmp(&(&b.name, &b.node));
    Ok(Json(match scope.is_mesh() {
        true => {
            admin.merged((&caller, &uri, page), async |page| Ok(Page::of(own, page)), order).await?
        }
        false => Page::of(own, page).into(),
    }))
}

/// The log of a function, newest line first
#[utoipa::path(get, path = "/api/v1/function-logs/{name}", tag = "functions",
    params(("name" = String, Path), PageQuery, ScopeQuery, NodeQuery),
    responses((status = OK, body = MeshPage<FunctionLine>)))]
pub(super) async fn logs(
    State(admin): Shared,
    Extension(caller): Extension<Caller>,
    Path(name): Path<String>,
    uri: Uri,
    Query(page): Query<PageQuery>,
    Query(scope): Query<ScopeQuery>,
) -> Result<Json<MeshPage<FunctionLine>>, ApiError> {
    let lines = entry(&admin, &name)?.activity.log().into_iter().rev().map(|line| FunctionLine {
        at: rfc3339(UnixMillis(line.at)),
        node: admin.node.node_id.clone(),
        level: if line.is_error { "error" } else { "info" }.to_owned(),
        text: line.text,
    });
    let own: Vec<_> = lines.collect();
    Ok(Json(match scope.is_mesh() {
        true => {
            admin
                .merged((&caller, &uri, page), async |page| Ok(Page::of(own, page)), newest_first)
                .await?
        }
        false => Page::of(own, page).into(),
    }))
}

/// Deploy a function, or a new version of it, to every node
#[utoipa::path(put, path = "/api/v1/functions/{name}", tag = "functions",
    params(("name" = String, Path)), request_body = FunctionBody,
    responses((status = OK, body = Outcome)))]
pub(super) async fn deploy(
    State(admin): Shared,
    Path(name): Path<String>,
    Body(body): Body<FunctionBody>,
) -> Changed {
    let (module, spec) = body.parse().map_err(invalid)?;
    let checked = (name.clone(), spec.clone(), module.clone());
    blocking(move || Trial::new(&checked.0, checked.1, checked.2).map(drop))
        .await?
        .map_err(invalid)?;
    let has_trigger = !spec.on.is_empty() || spec.every_ms.is_some();
    let _alone = admin.functions.changing.lock().await;
    let mut others = admin.functions.entries();
    let (current, created_at) = match others.remove(&name) {
        Some(entry) => (entry.deployment, entry.created_at),
        None => (Deployment::default(), Some(wall().0)),
    };
    if others.len() >= FUNCTIONS_MAX {
        return Err(invalid(format!("there would be more than {FUNCTIONS_MAX} functions")));
    }
    admin
        .issue(with_created_at(current.deploy(&name, &module, spec, wall().0), created_at))
        .await?;
    set(&name, (!has_trigger).then_some("it has no topic and no timer, so only rules call it"))
}

/// Put the previous version of a function in force, and discard the present one
#[utoipa::path(post, path = "/api/v1/functions/{name}/rollback", tag = "functions",
    params(("name" = String, Path)),
    responses((status = OK, body = Outcome)))]
pub(super) async fn rollback(State(admin): Shared, Path(name): Path<String>) -> Changed {
    let _alone = admin.functions.changing.lock().await;
    let entry = entry(&admin, &name)?;
    let changes = entry.deployment.roll_back(&name).map(|it| with_created_at(it, entry.created_at));
    let none = || ApiError::new(StatusCode::CONFLICT, format!("{name} has no earlier version"));
    admin.issue(changes.ok_or_else(none)?).await?;
    set(&name, None)
}

/// Remove a function with its versions and its state
#[utoipa::path(delete, path = "/api/v1/functions/{name}", tag = "functions",
    params(("name" = String, Path)),
    responses((status = OK, body = Outcome)))]
pub(super) async fn remove(State(admin): Shared, Path(name): Path<String>) -> Changed {
    let _alone = admin.functions.changing.lock().await;
    admin.issue(entry(&admin, &name)?.deployment.remove(&name)).await?;
    removed(format!("{FUNCTION_PREFIX}{name}"))
}

/// Call a module once, without deploying it and without its effects
#[utoipa::path(post, path = "/api/v1/function-test", tag = "functions", request_body = FunctionTest,
    responses((status = OK, body = TrialReport)))]
pub(super) async fn test(Body(test): Body<FunctionTest>) -> Result<Json<TrialReport>, ApiError> {
    let FunctionTest { topic, client_id, principal, realm, payload, payload_hex, timer, function } =
        test;
    let payload = match payload_hex {
        Some(text) => {
            hex::decode(text.trim()).map_err(|cause| invalid(format!("payload_hex: {cause}")))?
        }
        None => payload.into_bytes(),
    };
    let message = Call {
        trigger: Trigger::Message,
        topic,
        client_id,
        payload: payload.into(),
        callers: Vec::new(),
    };
    let call = if timer { Call::default() } else { message };
    let (module, spec) = function.parse().map_err(invalid)?;
    let report = blocking(move || {
        Trial::new("test", spec, module).map(|mut it| it.call(&principal, realm.as_deref(), call))
    })
    .await?;
    report.map(Json).map_err(invalid)
}

fn entry(admin: &Admin, name: &str) -> Result<Entry, ApiError> {
    let missing = || ApiError::new(StatusCode::NOT_FOUND, format!("there is no function {name:?}"));
    admin.functions.entries().remove(name).ok_or_else(missing)
}

fn set(name: &str, warning: Option<&str>) -> Changed {
    let key = format!("{FUNCTION_PREFIX}{name}");
    changed(
        key.clone(),
        Outcome { set: Some(key), warning: warning.map(Into::into), ..<_>::default() },
    )
}

fn newest_first(a: &FunctionLine, b: &FunctionLine) -> std::cmp::Ordering {
    time_of(&b.at).cmp(&time_of(&a.at))
}

fn view(
    name: String,
    Entry { deployment, readiness, activity, .. }: &Entry,
    node: &str,
    caller: &Caller,
) -> FunctionAnswer {
    let (version, status) = (deployment.versions.first(), activity.status());
    let failure = status.last_error.map(|error| caller.shown(error));
    let (state, last_error) = match readiness {
        Readiness::Invalid(cause) => ("invalid", Some(cause.clone())),
        Readiness::Off => ("off", None),
        Readiness::Waiting => ("waiting", failure),
        Readiness::Ready if status.is_suspended => ("suspended", failure),
        Readiness::Ready if status.is_instantiated => ("running", failure),
        Readiness::Ready => ("idle", failure),
    };
    FunctionAnswer {
        name,
        node: node.to_owned(),
        version: version.map(|it| it.number),
        hash: version.map(|it| it.hash.clone()),
        bytes: version.map(|it| it.bytes),
        deployed_at: version.map(|it| rfc3339(UnixMillis(it.deployed_at))),
        versions: deployment.versions.len(),
        spec: json!(version.map(|it| it.spec.clone()).unwrap_or_default()),
        state: state.to_owned(),
        calls: activity.count(Count::Calls),
        failed: activity.count(Count::Failed),
        dropped: activity.count(Count::Dropped),
        denied: activity.count(Count::Denied),
        outputs: activity.count(Count::Outputs),
        queued: activity.queued(),
        state_bytes: status.state_bytes,
        last_error,
    }
}

pub(super) fn routes() -> Api {
    let limit = DefaultBodyLimit::max;
    Api::new()
        .routes(routes!(list))
        .routes(routes!(deploy, remove).layer(limit(BODY_BYTES_MAX)))
        .routes(routes!(rollback))
        .routes(routes!(logs))
        .routes(routes!(test).layer(limit(BODY_BYTES_MAX)))
}
