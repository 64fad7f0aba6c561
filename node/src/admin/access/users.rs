//! `/api/v1/users`: the built-in users.

use axum::Json;
use axum::extract::{Path, Query, State};
use axum::http::StatusCode;
use serde::{Deserialize, Serialize};
use serde_json::json;
use utoipa::ToSchema;
use verge_access::directory::{USER_PREFIX, User};
use verge_access::hash::PasswordHash;
use verge_access::password::name::NAME_BYTES_MAX;
use verge_config::security::BackendKind;
use verge_service::admin::page::{ApiError, Page, PageQuery};

use super::amend::{Rank, amend};
use crate::admin::settings::{Changed, Outcome, blocking, invalid};
use crate::admin::{Admin, Body, Shared};

#[derive(Serialize, ToSchema)]
pub(super) struct UserAnswer {
    user_id: String,
    has_password: bool,
    is_superuser: bool,
    roles: Vec<String>,
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct UserChange {
    user_id: Option<String>,
    password: Option<String>,
    is_superuser: Option<bool>,
    roles: Option<Vec<String>>,
}

#[derive(Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct UserQuery {
    /// Part of a name, or a role, in any case.
    search: Option<String>,
}

/// Built-in users
#[utoipa::path(get, path = "/api/v1/users", tag = "users",
    params(PageQuery, UserQuery),
    responses((status = OK, body = Page<UserAnswer>)))]
pub(super) async fn list(
    State(admin): Shared,
    Query(page): Query<PageQuery>,
    Query(query): Query<UserQuery>,
) -> Result<Json<Page<UserAnswer>>, ApiError> {
    super::require_all(&admin)?;
    let mut users = admin.access.directory().users();
    if let Some(part) = query.search.map(|it| it.to_lowercase()) {
        users.retain(|(name, user)| {
            name.to_lowercase().contains(&part)
                || user.roles.iter().any(|it| it.to_lowercase() == part)
        });
    }
    Ok(Json(Page::of(users, page).map(|(name, user)| UserAnswer {
        user_id: name.to_string(),
        has_password: user.password.is_some(),
        is_superuser: user.is_superuser,
        roles: user.roles.clone(),
    })))
}

/// Add a user
#[utoipa::path(post, path = "/api/v1/users", tag = "users", request_body = UserChange,
    responses((status = OK, body = Outcome)))]
pub(super) async fn add(State(admin): Shared, Body(change): Body<UserChange>) -> Changed {
    let name = change.user_id.clone().ok_or_else(|| invalid("user_id is missing"))?;
    if admin.access.directory().user(&name).is_some() {
        return Err(ApiError::new(StatusCode::CONFLICT, format!("user {name:?} exists")));
    }
    change_user(&admin, &name, change).await
}

/// Add or change a user; fields that are left out stay
#[utoipa::path(put, path = "/api/v1/users/{*name}", tag = "users",
    params(("name" = String, Path)), request_body = UserChange,
    responses((status = OK, body = Outcome)))]
pub(super) async fn set(
    State(admin): Shared,
    Path(name): Path<String>,
    Body(change): Body<UserChange>,
) -> Changed {
    change_user(&admin, &name, change).await
}

/// Delete a user, and end the connections that logged in with its password
#[utoipa::path(delete, path = "/api/v1/users/{*name}", tag = "users",
    params(("name" = String, Path)),
    responses((status = OK, body = Outcome)))]
pub(super) async fn remove(State(admin): Shared, Path(name): Path<String>) -> Changed {
    let had_password =
        admin.access.directory().user(&name).is_some_and(|user| user.password.is_some());
    let is_only_way = had_password && admin.access.state().has_only(BackendKind::Builtin);
    let (subject, Json(mut outcome)) = admin.unset(format!("{USER_PREFIX}{name}")).await?;
    outcome.warning = (!is_only_way).then(|| format!(
        "a client that logs in as {name:?} without this user's password, as by a certificate, stays connected and can return: ban the username to keep it out"
    ));
    Ok((subject, Json(outcome)))
}

async fn change_user(admin: &Admin, name: &str, change: UserChange) -> Changed {
    let key = key_of(name).map_err(invalid)?;
    let hash = match change.password {
        Some(password) if password.is_empty() => {
            return Err(invalid("password: must not be empty"));
        }
        Some(password) => {
            let before = admin.access.directory().user(name);
            Some(blocking(move || hash(&password, before.as_deref())).await?)
        }
        None => None,
    };
    let warning = hash.as_ref().and_then(|_| unused_passwords(admin));
    let make = || {
        let before = admin.access.directory().user(name);
        let mut user = before.as_deref().cloned().unwrap_or_default();
        user.password = hash.clone().or(user.password);
        user.is_superuser = change.is_superuser.unwrap_or(user.is_superuser);
        user.roles = change.roles.clone().unwrap_or(user.roles);
        Ok(Some(json!(user)).filter(|after| hash.is_some() || *after != json!(before.as_deref())))
    };
    amend(admin, key, if hash.is_some() { Rank::ByTime } else { Rank::Yields }, make, warning).await
}

/// The key of a user with a valid name.
pub(super) fn key_of(name: &str) -> Result<String, String> {
    if name.is_empty() || name.len() > NAME_BYTES_MAX || name.contains(char::is_control) {
        return Err(format!("user_id: 1 to {NAME_BYTES_MAX} bytes, without control characters"));
    }
    Ok(format!("{USER_PREFIX}{name}"))
}

/// The same password keeps its hash, because another hash ends the user's connections and delayed messages.
pub(super) fn hash(password: &str, before: Option<&User>) -> PasswordHash {
    let kept = before.and_then(|user| user.password.clone());
    kept.filter(|hash| hash.verify(password.as_bytes()))
        .unwrap_or_else(|| PasswordHash::new(password.as_bytes(), rand::random()))
}

pub(super) fn unused_passwords(admin: &Admin) -> Option<&'static str> {
    (!admin.access.state().authenticates_by(BackendKind::Builtin))
        .then_some("this node's auth.chain has no builtin link, so it checks no such password")
}
