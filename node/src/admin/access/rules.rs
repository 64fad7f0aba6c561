//! SQL rules: lists those of this node, and changes the replicated ones.

use axum::Json;
use axum::extract::{Path, Query, State};
use axum::http::StatusCode;
use serde_json::{Value, json};
use verge_model::UnixMillis;
use verge_rules::rule::{Count, RULES_MAX};
use verge_rules::{Rule, RuleSpec};

use super::{Body, Changed, invalid};
use crate::admin::Shared;
use crate::admin::page::{ApiError, Page, PageQuery};
use crate::admin::views::rfc3339;
use crate::rules::{Backlog, Entry, Rules, SETTING_PREFIX};

pub(super) async fn list(State(admin): Shared, Query(page): Query<PageQuery>) -> Json<Page<Value>> {
    Json(Page::of(admin.rules.entries().iter().map(|it| view(&admin.rules, it)).collect(), page))
}

pub(super) async fn show(
    State(admin): Shared,
    Path(id): Path<String>,
) -> Result<Json<Value>, ApiError> {
    let entry = admin.rules.entries().into_iter().find(|entry| entry.id == id);
    let missing = || ApiError::new(StatusCode::NOT_FOUND, format!("there is no rule {id:?}"));
    Ok(Json(view(&admin.rules, &entry.ok_or_else(missing)?)))
}

pub(super) async fn add(admin: Shared, Body(spec): Body<RuleSpec>) -> Changed {
    if admin.rules.entries().iter().any(|entry| entry.id == spec.id) {
        return Err(ApiError::new(StatusCode::CONFLICT, "id: another rule has it"));
    }
    set(admin, Path(spec.id.clone()), Body(spec)).await
}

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
    admin.set(format!("{SETTING_PREFIX}{}", spec.id), &spec, warning.as_deref()).await
}

pub(super) async fn remove(State(admin): Shared, Path(id): Path<String>) -> Changed {
    admin.unset(format!("{SETTING_PREFIX}{id}")).await
}

pub(super) async fn outbox(
    State(admin): Shared,
    Query(page): Query<PageQuery>,
) -> Json<Page<Backlog>> {
    Json(Page::of(admin.rules.backlogs(), page))
}

fn view(rules: &Rules, entry: &Entry) -> Value {
    let (mut view, state, error) = match (&entry.rule, &entry.conflict) {
        (Err(cause), _) => (json!({ "id": entry.id }), "invalid", Some(cause.clone())),
        (Ok(rule), _) if !rules.applies(rule.spec()) => (json!(rule.spec()), "off", None),
        (Ok(rule), Some(cause)) => (json!(rule.spec()), "invalid", Some(cause.clone())),
        (Ok(rule), None) => {
            let (mut view, (at, error)) = (json!(rule.spec()), rule.last_error().unzip());
            for (count, name) in Count::ALL {
                view[name] = rule.count(count).into();
            }
            view["last_error_at"] = at.map(|at| rfc3339(UnixMillis(at))).into();
            (view, "running", error)
        }
    };
    view["source"] = if entry.is_replicated { "replicated" } else { "configuration" }.into();
    (view["state"], view["last_error"]) = (state.into(), error.into());
    view
}
