//! `/api/v1/acl`: the built-in rules of clients, users, roles and everyone.

use axum::Json;
use axum::extract::{Path, Query, State};
use serde::Serialize;
use serde_json::{Value, json};
use utoipa::ToSchema;
use verge_access::data;
use verge_access::directory::ACL_PREFIX;
use verge_access::policy::Source;
use verge_service::admin::page::{ApiError, Page, PageQuery};

use crate::admin::settings::{Changed, Outcome, invalid};
use crate::admin::{Body, Shared};

#[derive(Debug, Serialize, ToSchema)]
pub(super) struct Acl {
    subject: String,
    /// The rules, as they were given.
    #[schema(value_type = Vec<Value>)]
    rules: Value,
}

/// Built-in permissions, by subject
#[utoipa::path(get, path = "/api/v1/acl", tag = "acl",
    params(PageQuery),
    responses((status = OK, body = Page<Acl>)))]
pub(super) async fn list(
    State(admin): Shared,
    Query(page): Query<PageQuery>,
) -> Result<Json<Page<Acl>>, ApiError> {
    super::require_all(&admin)?;
    let all = admin.access.directory().acls().into_iter();
    let all = all.map(|(subject, rules)| Acl { subject: subject.to_string(), rules: json!(rules) });
    Ok(Json(Page::of(all.collect(), page)))
}

/// Set the rules of a subject
///
/// The body is a list of rules, or an object with the list as `rules`.
#[utoipa::path(put, path = "/api/v1/acl/{*subject}", tag = "acl",
    params(("subject" = String, Path, description = "`clients/ID`, `users/NAME`, `roles/NAME` or `all`")), request_body = Value,
    responses((status = OK, body = Outcome)))]
pub(super) async fn set(
    State(admin): Shared,
    Path(subject): Path<String>,
    Body(body): Body<Value>,
) -> Changed {
    let is_named = subject.split_once('/').is_some_and(|(kind, name)| {
        matches!(kind, "clients" | "users" | "roles") && !name.is_empty()
    });
    if !is_named && subject != "all" {
        return Err(invalid("the subject is clients/ID, users/NAME, roles/NAME or all"));
    }
    let rules = Some(body.get("rules").unwrap_or(&body)).filter(|rules| rules.is_array());
    let rules = rules.ok_or_else(|| invalid("expected a list of rules"))?;
    data::rules(rules).map_err(invalid)?;
    let is_asked = admin.access.policy().sources.iter().any(|it| matches!(it, Source::Builtin));
    let warning = "this node's authz.sources has no builtin source, so it applies no such rule";
    admin.set(format!("{ACL_PREFIX}{subject}"), rules, (!is_asked).then_some(warning)).await
}

/// Delete the rules of a subject
#[utoipa::path(delete, path = "/api/v1/acl/{*subject}", tag = "acl",
    params(("subject" = String, Path, description = "`clients/ID`, `users/NAME`, `roles/NAME` or `all`")),
    responses((status = OK, body = Outcome)))]
pub(super) async fn remove(State(admin): Shared, Path(subject): Path<String>) -> Changed {
    admin.unset(format!("{ACL_PREFIX}{subject}")).await
}
