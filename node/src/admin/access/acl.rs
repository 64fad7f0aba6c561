//! `/api/v1/acl`: the built-in rules of clients, users, roles and everyone.

use std::sync::atomic::{AtomicBool, Ordering};

use axum::Json;
use axum::extract::{Path, Query, State};
use axum::http::StatusCode;
use serde::Serialize;
use serde_json::{Value, json};
use utoipa::ToSchema;
use verge_access::directory::ACL_PREFIX;
use verge_access::policy::Source;
use verge_access::rule::is_odd_name;
use verge_access::{Permission, data};
use verge_broker_core::catch_up::Freshness;
use verge_service::admin::page::{ApiError, Page, PageQuery};

use super::amend::{Rank, amend};
use crate::admin::settings::{Changed, Outcome, invalid};
use crate::admin::{Admin, Body, Shared};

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

/// Replace the rules of a subject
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
    let rules = checked(&subject, rules_in(&body)?)?;
    admin.set(format!("{ACL_PREFIX}{subject}"), &rules, unasked(&admin)).await
}

/// Add rules to those of a subject
///
/// The body is a list of rules, or an object with the list as `rules`. Deny rules at its start go before the subject's
/// rules, and the others after them.
#[utoipa::path(post, path = "/api/v1/acl/{*subject}", tag = "acl",
    params(("subject" = String, Path, description = "`clients/ID`, `users/NAME`, `roles/NAME` or `all`")), request_body = Value,
    responses((status = OK, body = Outcome)))]
pub(super) async fn add(
    State(admin): Shared,
    Path(subject): Path<String>,
    Body(body): Body<Value>,
) -> Changed {
    let added = rules_in(&body)?;
    if admin.shared.catch_up().settings == Freshness::Behind {
        let why = "this node has not caught up with the other issuers, and could undo their changes: wait, or replace the subject's rules";
        return Err(ApiError::new(StatusCode::CONFLICT, why));
    }
    let stored = || {
        admin
            .access
            .directory()
            .acl(&subject)
            .and_then(|rules| rules.as_array().cloned())
            .unwrap_or_default()
    };
    let warning = unasked(&admin).or(warning_of_adding(&admin, added, &stored()));
    let is_first = AtomicBool::new(true);
    let make = || {
        let before = stored();
        let after = checked(&subject, &joined(added, &before))?;
        // Another addition may have put its own deny rules first.
        let is_in_force = match is_first.swap(false, Ordering::Relaxed) {
            true => after == json!(before),
            false => added.iter().all(|rule| before.contains(rule)),
        };
        Ok((!is_in_force).then_some(after))
    };
    amend(&admin, format!("{ACL_PREFIX}{subject}"), Rank::Yields, make, warning).await
}

fn denies(rule: &Value) -> bool {
    data::rule(0, rule).is_ok_and(|rule| rule.permission == Permission::Deny)
}

/// The leading deny rules, and the others.
fn split(added: &[Value]) -> (&[Value], &[Value]) {
    added.split_at(added.iter().take_while(|rule| denies(rule)).count())
}

fn joined(added: &[Value], before: &[Value]) -> Vec<Value> {
    let (first, last) = split(added);
    let kept = before.iter().filter(|rule| !first.contains(rule));
    first
        .iter()
        .chain(kept)
        .chain(last.iter().filter(|rule| !before.contains(rule)))
        .cloned()
        .collect()
}

fn warning_of_adding(admin: &Admin, added: &[Value], before: &[Value]) -> Option<&'static str> {
    let (_, last) = split(added);
    let reads = |rule: &Value| {
        data::rule(0, rule).is_ok_and(|rule| rule.subscribe && rule.permission == Permission::Allow)
    };
    if !before.is_empty() && last.iter().any(denies) {
        Some(
            "a deny rule after an allow rule comes after the subject's earlier rules, which may allow its topics: add it alone",
        )
    } else if !last.is_empty() && before.iter().any(denies) {
        Some("the subject's earlier deny rules come first, and still apply")
    } else {
        (admin.shared.grants.enforces_leases() && added.iter().any(reads))
            .then_some("confined units refuse a client that may read the topics of other clients: check with `verge ctl auth test`")
    }
}

fn rules_in(body: &Value) -> Result<&[Value], ApiError> {
    let rules = body.get("rules").unwrap_or(body);
    let list = rules.as_array().ok_or_else(|| invalid("expected a list of rules"))?;
    data::rules(rules).map_err(invalid)?.slip().map_or(Ok(list), |slip| Err(invalid(slip)))
}

/// The value of a subject's setting.
fn checked(subject: &str, rules: &[Value]) -> Result<Value, ApiError> {
    match subject.split_once('/') {
        Some(("clients" | "users" | "roles", name)) if is_odd_name(name) => {
            return Err(invalid(format!(
                "the subject's name {name:?} is empty or has white space at an end"
            )));
        }
        Some(("clients" | "users" | "roles", _)) => {}
        None if subject == "all" => {}
        _ => return Err(invalid("the subject is clients/ID, users/NAME, roles/NAME or all")),
    }
    if rules.len() > data::RULES_MAX {
        return Err(invalid(format!("more than {} rules", data::RULES_MAX)));
    }
    Ok(json!(rules))
}

fn unasked(admin: &Admin) -> Option<&'static str> {
    let is_asked =
        admin.access.policy().sources.iter().any(|source| matches!(source, Source::Builtin));
    (!is_asked)
        .then_some("this node's authz.sources has no builtin source, so it applies no such rule")
}

/// Delete the rules of a subject
#[utoipa::path(delete, path = "/api/v1/acl/{*subject}", tag = "acl",
    params(("subject" = String, Path, description = "`clients/ID`, `users/NAME`, `roles/NAME` or `all`")),
    responses((status = OK, body = Outcome)))]
pub(super) async fn remove(State(admin): Shared, Path(subject): Path<String>) -> Changed {
    admin.unset(format!("{ACL_PREFIX}{subject}")).await
}
