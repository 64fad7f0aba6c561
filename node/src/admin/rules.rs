//! SQL rules: lists those of this node, and changes the replicated ones.

use std::collections::BTreeMap;

use axum::extract::{DefaultBodyLimit, Path, Query, State};
use axum::http::StatusCode;
use axum::{Extension, Json};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use utoipa::ToSchema;
use utoipa_axum::router::UtoipaMethodRouterExt as _;
use utoipa_axum::routes;
use verge_config::security::AdminRole;
use verge_mesh_proto::settings::VALUE_BYTES_MAX;
use verge_model::UnixMillis;
use verge_rules::query::try_out;
use verge_rules::rule::{Count, RULES_MAX};
use verge_rules::{Rule, RuleSpec, codec};
use verge_runtime::clock::{rfc3339, wall};
use verge_service::admin::guard::Caller;
use verge_service::admin::page::{ApiError, Page, PageQuery};

use super::settings::{Changed, Outcome, blocking, invalid};
use super::{Api, Body};
use crate::admin::Shared;
use crate::admin::mesh_wide::{MeshPage, NodeQuery, ScopeQuery};
use crate::rules::{Backlog, Entry, Rules, SETTING_PREFIX};

/// The schema of a [`RuleSpec`], whose crate does not depend on `utoipa`.
#[derive(Serialize, ToSchema)]
struct RuleBody {
    #[schema(required = false)]
    id: String,
    #[schema(example = "SELECT clientid FROM 'car/#'")]
    sql: String,
    /// Each has a `type`: `republish`, `log`, `sink`, `webhook`, `bridge` or `function`.
    #[schema(required = false, value_type = Vec<Object>)]
    actions: Vec<Value>,
    #[schema(required = false)]
    enable: bool,
    #[schema(required = false)]
    description: String,
    /// The roles of the nodes that run it; all if empty.
    #[schema(required = false)]
    roles: Vec<String>,
    /// Their regions; all if empty.
    #[schema(required = false)]
    regions: Vec<String>,
}

/// A rule at one node. Unless it is invalid, it also has the fields that it was given.
#[derive(Serialize, Deserialize, ToSchema)]
pub(super) struct RuleAnswer {
    /// Its `id`, its other fields, and while it runs its counts and `last_error_at`.
    #[serde(flatten)]
    fields: BTreeMap<String, Value>,
    /// `configuration` or `replicated`.
    source: String,
    /// `running`, `off` or `invalid`.
    state: String,
    last_error: Option<String>,
}

/// A statement, and the fields of one message or event.
#[derive(Deserialize, ToSchema)]
pub(super) struct RuleTest {
    sql: String,
    #[serde(default)]
    #[schema(example = json!({"topic": "car/7", "payload": "{\"speed\": 40}"}))]
    context: BTreeMap<String, Value>,
}

#[derive(Serialize, ToSchema)]
pub(super) struct RuleRows {
    #[schema(value_type = Vec<Object>)]
    rows: verge_rules::Value,
}

/// Run a statement on one message or event, without its actions
#[utoipa::path(post, path = "/api/v1/rule-test", tag = "rules", request_body = RuleTest,
    responses((status = OK, body = RuleRows)))]
pub(super) async fn test(
    State(admin): Shared,
    Extension(caller): Extension<Caller>,
    Body(test): Body<RuleTest>,
) -> Result<Json<RuleRows>, ApiError> {
    // One operation of jq can take any amount of memory before it is charged.
    if caller.role < AdminRole::Administrator && test.sql.to_ascii_lowercase().contains("jq") {
        return Err(ApiError::new(
            StatusCode::FORBIDDEN,
            "a statement with jq needs the role administrator",
        ));
    }
    let run = move || {
        let context = codec::from_json(json!(test.context).to_string().as_bytes())?;
        try_out(&test.sql, &context, admin.rules.catalog().schemas(), wall().0)
    };
    let rows: verge_rules::Value = blocking(run).await?.map_err(invalid)?.into_iter().collect();
    Ok(Json(RuleRows { rows }))
}

/// SQL rules, with their counts and last errors at this node
#[utoipa::path(get, path = "/api/v1/rules", tag = "rules",
    params(PageQuery, NodeQuery, ScopeQuery),
    responses((status = OK, body = MeshPage<RuleAnswer>)))]
pub(super) async fn list(
    State(admin): Shared,
    Extension(caller): Extension<Caller>,
    Query(page): Query<PageQuery>,
    Query(scope): Query<ScopeQuery>,
) -> Result<Json<MeshPage<RuleAnswer>>, ApiError> {
    let (all, unanswered) = views(&admin, &caller, scope).await?;
    Ok(Json(MeshPage { unanswered, ..Page::of(all, page).into() }))
}

/// This node's rules; with `scope=mesh` those of all nodes that answer, with the sums of their counts.
async fn views(
    admin: &super::Admin,
    caller: &Caller,
    scope: ScopeQuery,
) -> Result<(Vec<RuleAnswer>, Option<Vec<super::ledger::mesh::Unanswered>>), ApiError> {
    let mut all: Vec<_> =
        admin.rules.entries().iter().map(|it| view(&admin.rules, it, caller)).collect();
    if !scope.is_mesh() {
        return Ok((all, None));
    }
    caller.may_ask_peers()?;
    let call = verge_service::admin::remote::Call::new(
        &axum::http::Method::GET,
        format!("/api/v1/rules?limit={RULES_MAX}"),
    );
    let (pages, unanswered) = admin.gather::<MeshPage<RuleAnswer>>(&call).await;
    for (node, page) in pages {
        for mut theirs in page.items {
            theirs.last_error = theirs.last_error.map(|it| format!("{node}: {it}"));
            match all.iter_mut().find(|it| {
                it.fields.get("id") == theirs.fields.get("id") && it.source == theirs.source
            }) {
                Some(ours) => ours.add(theirs),
                None => all.push(theirs),
            }
        }
    }
    Ok((all, Some(unanswered)))
}

impl RuleAnswer {
    fn add(&mut self, other: Self) {
        for (_, name) in Count::ALL {
            let counts = [&*self, &other].map(|it| it.fields.get(name).and_then(Value::as_u64));
            self.fields.extend(
                counts
                    .into_iter()
                    .flatten()
                    .reduce(u64::saturating_add)
                    .map(|sum| (name.to_owned(), sum.into())),
            );
        }
        if other.state == "invalid" && self.state != "invalid" || self.state == "off" {
            (self.state, self.last_error) = (other.state, other.last_error);
        } else {
            self.last_error = self.last_error.take().or(other.last_error);
        }
    }
}

/// One rule
#[utoipa::path(get, path = "/api/v1/rules/{id}", tag = "rules",
    params(("id" = String, Path), NodeQuery, ScopeQuery),
    responses((status = OK, body = RuleAnswer)))]
pub(super) async fn show(
    State(admin): Shared,
    Extension(caller): Extension<Caller>,
    Path(id): Path<String>,
    Query(scope): Query<ScopeQuery>,
) -> Result<Json<RuleAnswer>, ApiError> {
    let found = views(&admin, &caller, scope)
        .await?
        .0
        .into_iter()
        .find(|it| it.fields.get("id").is_some_and(|it| *it == id));
    let missing = || ApiError::new(StatusCode::NOT_FOUND, format!("there is no rule {id:?}"));
    found.map(Json).ok_or_else(missing)
}

/// Add a rule at every node
#[utoipa::path(post, path = "/api/v1/rules", tag = "rules", request_body = RuleBody,
    responses((status = OK, body = Outcome)))]
pub(super) async fn add(admin: Shared, Body(spec): Body<RuleSpec>) -> Changed {
    if admin.rules.entries().iter().any(|entry| entry.id == spec.id) {
        return Err(ApiError::new(StatusCode::CONFLICT, "id: another rule has it"));
    }
    set(admin, Path(spec.id.clone()), Body(spec)).await
}

/// Add or replace a rule at every node
#[utoipa::path(put, path = "/api/v1/rules/{id}", tag = "rules",
    params(("id" = String, Path)), request_body = RuleBody,
    responses((status = OK, body = Outcome)))]
pub(super) async fn set(
    State(admin): Shared,
    Path(id): Path<String>,
    Body(spec): Body<RuleSpec>,
) -> Changed {
    let mut others = admin.rules.entries();
    others.retain(|entry| !(entry.is_replicated && entry.id == id));
    if others.iter().any(|entry| entry.id == id) {
        return Err(ApiError::new(
            StatusCode::CONFLICT,
            "this rule is in the node's configuration",
        ));
    }
    if others.len() >= RULES_MAX {
        return Err(invalid(format!("there would be more than {RULES_MAX} rules")));
    }
    let (spec, catalog) = (RuleSpec { id, ..spec }, admin.rules.catalog());
    let rule = Rule::compile(spec.clone(), catalog.schemas()).map_err(invalid)?;
    let warning = catalog.has_destinations(&rule).err().filter(|_| admin.rules.applies(&spec));
    let warning = warning.or(rule.query().doubts().first().cloned());
    let mesh = admin.mesh.load_full();
    let is_known = |region: &&String| {
        mesh.members.iter().any(|member| member.region.as_ref() == Some(*region))
    };
    let unknown =
        spec.regions.iter().find(|region| !(is_known(region) || admin.rules.applies(&spec)));
    let warning =
        warning.or(unknown.map(|region| format!("regions: no known node is in {region:?}")));
    admin.set(format!("{SETTING_PREFIX}{}", spec.id), &spec, warning.as_deref()).await
}

/// Delete a replicated rule
#[utoipa::path(delete, path = "/api/v1/rules/{id}", tag = "rules",
    params(("id" = String, Path)),
    responses((status = OK, body = Outcome)))]
pub(super) async fn remove(State(admin): Shared, Path(id): Path<String>) -> Changed {
    admin.unset(format!("{SETTING_PREFIX}{id}")).await
}

/// Rows that wait for sinks, webhooks and bridges
#[utoipa::path(get, path = "/api/v1/outbox", tag = "rules",
    params(PageQuery, NodeQuery),
    responses((status = OK, body = Page<Backlog>)))]
pub(super) async fn outbox(
    State(admin): Shared,
    Extension(caller): Extension<Caller>,
    Query(page): Query<PageQuery>,
) -> Json<Page<Backlog>> {
    let mut all = admin.rules.backlogs();
    for backlog in &mut all {
        backlog.error = backlog.error.take().map(|error| caller.shown(error));
    }
    Json(Page::of(all, page))
}

fn view(rules: &Rules, entry: &Entry, caller: &Caller) -> RuleAnswer {
    let (view, state, last_error) = match (&entry.rule, &entry.conflict) {
        (Err(cause), _) => (json!({ "id": entry.id }), "invalid", Some(cause.clone())),
        (Ok(rule), _) if !rules.applies(rule.spec()) => (json!(rule.spec()), "off", None),
        (Ok(rule), Some(cause)) => (json!(rule.spec()), "invalid", Some(cause.clone())),
        (Ok(rule), None) => {
            let (mut view, (at, error)) = (json!(rule.spec()), rule.last_error().unzip());
            for (count, name) in Count::ALL {
                view[name] = rule.count(count).into();
            }
            view["last_error_at"] = at.map(|at| rfc3339(UnixMillis(at))).into();
            (view, "running", error.map(|error| caller.shown(error)))
        }
    };
    let source = if entry.is_replicated { "replicated" } else { "configuration" };
    RuleAnswer {
        fields: serde_json::from_value(view).unwrap_or_default(),
        source: source.to_owned(),
        state: state.to_owned(),
        last_error,
    }
}

pub(super) fn routes() -> Api {
    let limit = DefaultBodyLimit::max;
    Api::new()
        .routes(routes!(list, add).layer(limit(VALUE_BYTES_MAX)))
        .routes(routes!(show, set, remove).layer(limit(VALUE_BYTES_MAX)))
        .routes(routes!(test).layer(limit(VALUE_BYTES_MAX)))
        .routes(routes!(outbox))
}
