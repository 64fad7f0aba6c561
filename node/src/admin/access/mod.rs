//! The routes that change replicated settings: who may do what, SQL rules and functions.

mod acl;
mod bans;
mod explain;
mod functions;
mod import;
mod nodes;
mod rules;
mod users;

use std::sync::Arc;

use axum::extract::DefaultBodyLimit;
use axum::http::StatusCode;
use axum::{Extension, Json};
use bytes::Bytes;
use serde::Serialize;
use tokio::sync::oneshot;
use utoipa::ToSchema;
use utoipa_axum::router::UtoipaMethodRouterExt as _;
use utoipa_axum::routes;
use verge_broker_core::shard::api::Query;
use verge_mesh_proto::settings::{Setting, VALUE_BYTES_MAX};
use verge_service::access::settings::Change;
use verge_service::admin::audit::Subject;
use verge_service::admin::page::ApiError;
use verge_storage::{Batch, Promise};

pub(super) use self::explain::without_delay;
use super::{Admin, Api, Body};

/// Largest file of users.
const IMPORT_BYTES_MAX: usize = 64 << 20;

/// Settings that are stored and applied together: a few milliseconds of the mesh thread.
const SETTINGS_AT_ONCE: usize = 512;

type Changed = Result<(Extension<Subject>, Json<Outcome>), ApiError>;

/// What a request changed.
#[derive(Debug, Default, Serialize, ToSchema)]
struct Outcome {
    /// The key of the setting that was set.
    #[serde(skip_serializing_if = "Option::is_none")]
    set: Option<String>,
    /// The key of the setting that was removed.
    #[serde(skip_serializing_if = "Option::is_none")]
    removed: Option<String>,
    /// Users that were imported.
    #[serde(skip_serializing_if = "Option::is_none")]
    imported: Option<usize>,
    /// Settings that were signed again.
    #[serde(skip_serializing_if = "Option::is_none")]
    reissued: Option<usize>,
    /// Why the change has no effect at this node.
    #[serde(skip_serializing_if = "Option::is_none")]
    warning: Option<String>,
}

pub(super) fn routes() -> Api {
    let limit = DefaultBodyLimit::max;
    Api::new()
        .routes(routes!(users::list, users::add))
        .routes(routes!(users::set, users::remove))
        .routes(routes!(import::import).layer(limit(IMPORT_BYTES_MAX)))
        .routes(routes!(acl::list))
        .routes(routes!(acl::set, acl::remove).layer(limit(VALUE_BYTES_MAX)))
        .routes(routes!(bans::list, bans::add))
        .routes(routes!(bans::remove))
        .routes(routes!(nodes::list))
        .routes(routes!(nodes::revoke, nodes::admit))
        .routes(routes!(nodes::reissue))
        .routes(routes!(rules::list, rules::add).layer(limit(VALUE_BYTES_MAX)))
        .routes(routes!(rules::show, rules::set, rules::remove).layer(limit(VALUE_BYTES_MAX)))
        .routes(routes!(rules::test).layer(limit(VALUE_BYTES_MAX)))
        .routes(routes!(rules::outbox))
        .routes(routes!(functions::list))
        .routes(
            routes!(functions::deploy, functions::remove).layer(limit(functions::BODY_BYTES_MAX)),
        )
        .routes(routes!(functions::rollback))
        .routes(routes!(functions::logs))
        .routes(routes!(functions::test).layer(limit(functions::BODY_BYTES_MAX)))
        .routes(routes!(explain::test))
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
        let warning = warning.map(str::to_owned);
        changed(key.clone(), Outcome { set: Some(key), warning, ..<_>::default() })
    }

    /// Removes one key.
    async fn unset(&self, key: String) -> Changed {
        self.settings.may_issue().map_err(|cause| ApiError::new(StatusCode::CONFLICT, cause))?;
        if !self.settings.has(&key) {
            return Err(ApiError::new(StatusCode::NOT_FOUND, format!("there is no {key:?}")));
        }
        self.issue(vec![(key.clone(), None)]).await?;
        removed(key)
    }
}

fn changed(subject: String, outcome: Outcome) -> Changed {
    Ok((Extension(Subject::from(subject)), Json(outcome)))
}

fn removed(key: String) -> Changed {
    changed(key.clone(), Outcome { removed: Some(key), ..<_>::default() })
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
