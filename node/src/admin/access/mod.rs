//! The routes that change replicated settings: who may do what, and SQL rules.

mod acl;
mod bans;
mod explain;
mod import;
mod nodes;
mod rules;
mod users;

use std::sync::Arc;

use axum::extract::rejection::JsonRejection;
use axum::extract::{DefaultBodyLimit, FromRequest, Request};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::routing::{delete, get, post, put};
use axum::{Extension, Json, Router};
use bytes::Bytes;
use serde_json::{Value, json};
use tokio::sync::oneshot;
use verge_broker_core::shard::api::Query;
use verge_mesh_proto::settings::{Setting, VALUE_BYTES_MAX};
use verge_storage::{Batch, Promise};

use super::Admin;
use super::audit::Subject;
use super::page::ApiError;
use crate::access::settings::Change;

/// Largest file of users.
const IMPORT_BYTES_MAX: usize = 64 << 20;

/// Settings that are stored and applied together: a few milliseconds of the mesh thread.
const SETTINGS_AT_ONCE: usize = 512;

type Changed = Result<Response, ApiError>;

/// The routes: method, path and summary, for the OpenAPI description.
pub(super) const ROUTES: &[(&str, &str, &str)] = &[
    ("get", "/api/v1/users", "Built-in users"),
    ("post", "/api/v1/users", "Add a user: user_id, password, is_superuser, roles"),
    ("put", "/api/v1/users/{name}", "Add or change a user; fields that are left out stay"),
    ("delete", "/api/v1/users/{name}", "Delete a user and end its connections"),
    ("post", "/api/v1/user-imports", "Import EMQX's CSV or JSON; the query names the hash"),
    ("get", "/api/v1/acl", "Built-in rules, by subject"),
    ("put", "/api/v1/acl/{subject}", "Set the rules of clients/ID, users/NAME, roles/NAME or all"),
    ("delete", "/api/v1/acl/{subject}", "Delete the rules of a subject"),
    ("get", "/api/v1/bans", "Bans in force"),
    ("post", "/api/v1/bans", "Ban clients: as, who, reason, and until or duration"),
    ("delete", "/api/v1/bans/{as}/{who}", "Lift a ban"),
    ("get", "/api/v1/revoked-nodes", "Revoked nodes"),
    ("put", "/api/v1/revoked-nodes/{node}", "Revoke a node at every other node"),
    ("delete", "/api/v1/revoked-nodes/{node}", "Admit a revoked node again"),
    ("post", "/api/v1/settings/reissue", "Sign all settings anew as this node"),
    ("get", "/api/v1/rules", "SQL rules, with their counts and last errors at this node"),
    ("post", "/api/v1/rules", "Add a rule: id, sql, actions, enable, description, roles, regions"),
    ("get", "/api/v1/rules/{id}", "One rule"),
    ("put", "/api/v1/rules/{id}", "Add or replace a rule"),
    ("delete", "/api/v1/rules/{id}", "Delete a replicated rule"),
    ("get", "/api/v1/outbox", "Rows that wait for sinks, webhooks and bridges"),
    ("post", "/api/v1/auth/test", "Say which link and which rule decide for a client"),
];

pub(super) fn routes() -> Router<Arc<Admin>> {
    let limit = DefaultBodyLimit::max;
    Router::new()
        .route("/api/v1/users", get(users::list).post(users::add))
        .route("/api/v1/users/{*name}", put(users::set).delete(users::remove))
        .route("/api/v1/user-imports", post(import::import).layer(limit(IMPORT_BYTES_MAX)))
        .route("/api/v1/acl", get(acl::list))
        .route(
            "/api/v1/acl/{*subject}",
            put(acl::set).delete(acl::remove).layer(limit(VALUE_BYTES_MAX)),
        )
        .route("/api/v1/bans", get(bans::list).post(bans::add))
        .route("/api/v1/bans/{kind}/{*who}", delete(bans::remove))
        .route("/api/v1/revoked-nodes", get(nodes::list))
        .route("/api/v1/revoked-nodes/{node}", put(nodes::revoke).delete(nodes::admit))
        .route("/api/v1/settings/reissue", post(nodes::reissue))
        .route("/api/v1/rules", get(rules::list).post(rules::add).layer(limit(VALUE_BYTES_MAX)))
        .route(
            "/api/v1/rules/{id}",
            get(rules::show).put(rules::set).delete(rules::remove).layer(limit(VALUE_BYTES_MAX)),
        )
        .route("/api/v1/outbox", get(rules::outbox))
        .route("/api/v1/auth/test", post(explain::test))
}

/// A JSON body whose errors are those of the API.
struct Body<T>(T);

impl<S: Send + Sync, T> FromRequest<S> for Body<T>
where
    Json<T>: FromRequest<S, Rejection = JsonRejection>,
{
    type Rejection = ApiError;

    async fn from_request(request: Request, state: &S) -> Result<Self, ApiError> {
        match Json::from_request(request, state).await {
            Ok(Json(value)) => Ok(Self(value)),
            Err(refusal) if refusal.status() == StatusCode::UNPROCESSABLE_ENTITY => {
                Err(invalid(refusal.body_text()))
            }
            Err(refusal) => Err(ApiError::new(refusal.status(), refusal.body_text())),
        }
    }
}

impl Admin {
    /// Signs changes and stores them. It returns when they are durable and in force here.
    async fn issue(&self, changes: Vec<Change>) -> Result<(), ApiError> {
        let settings = Arc::clone(&self.settings);
        let signed = blocking(move || settings.sign(changes)).await?;
        let signed = signed.map_err(|cause| ApiError::new(StatusCode::CONFLICT, cause))?;
        for chunk in signed.chunks(SETTINGS_AT_ONCE) {
            self.store_settings(chunk).await.map_err(|cause| unavailable(&cause))?;
            let (done, applied) = oneshot::channel();
            self.mailboxes.hub.issue(chunk.to_vec(), done);
            applied.await.map_err(|_| unavailable("the node is shutting down"))?;
        }
        // A shard reads its mail in order, so it has the new policy when it answers.
        self.ask(Query::Drain).await.map(drop)
    }

    async fn store_settings(&self, settings: &[Setting]) -> Result<(), String> {
        let mut batch = Batch::new();
        settings.iter().for_each(|setting| setting.store(&mut batch));
        let (done, stored) = oneshot::channel();
        let completion = Box::new(move |result| drop(done.send(result)));
        self.writer
            .submit(batch, Promise::Synced, completion)
            .map_err(|it| it.reason.to_string())?;
        stored
            .await
            .map_err(|error| error.to_string())?
            .map(drop)
            .map_err(|error| error.to_string())
    }

    /// Sets one key. `warning` tells the caller why the change has no effect at this node.
    async fn set(
        &self,
        key: String,
        value: &impl serde::Serialize,
        warning: Option<&str>,
    ) -> Changed {
        let value = serde_json::to_vec(value).map_err(|error| invalid(error.to_string()))?;
        self.issue(vec![(key.clone(), Some(Bytes::from(value)))]).await?;
        let mut answer = json!({ "set": key });
        if let Some(warning) = warning {
            answer["warning"] = warning.into();
        }
        Ok(changed(key, answer))
    }

    /// Removes one key.
    async fn unset(&self, key: String) -> Changed {
        self.settings.may_issue().map_err(|cause| ApiError::new(StatusCode::CONFLICT, cause))?;
        if !self.settings.has(&key) {
            return Err(ApiError::new(StatusCode::NOT_FOUND, format!("there is no {key:?}")));
        }
        self.issue(vec![(key.clone(), None)]).await?;
        Ok(changed(key.clone(), json!({ "removed": key })))
    }
}

fn changed(subject: String, answer: Value) -> Response {
    (Extension(Subject(subject)), Json(answer)).into_response()
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, ApiError> {
    tokio::task::spawn_blocking(work).await.map_err(|error| unavailable(&error.to_string()))
}

fn invalid(cause: impl Into<String>) -> ApiError {
    ApiError::new(StatusCode::BAD_REQUEST, cause)
}

fn unavailable(cause: &str) -> ApiError {
    ApiError::new(StatusCode::SERVICE_UNAVAILABLE, format!("the change was not completed: {cause}"))
}
