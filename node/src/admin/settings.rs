//! Signs, stores and replicates the settings that routes change.

use std::sync::Arc;

use axum::http::StatusCode;
use axum::{Extension, Json};
use bytes::Bytes;
use serde::Serialize;
use tokio::sync::oneshot;
use utoipa::ToSchema;
use verge_broker_core::shard::api::Query;
use verge_mesh_proto::settings::{FULL_MESH_SETTINGS_MAX, Setting};
use verge_service::access::settings::Change;
use verge_service::admin::audit::Subject;
use verge_service::admin::page::ApiError;
use verge_storage::{Batch, Promise};

use super::Admin;

/// Settings that are stored and applied together: a few milliseconds of the mesh thread.
const SETTINGS_AT_ONCE: usize = 512;

pub(crate) type Changed = Result<(Extension<Subject>, Json<Outcome>), ApiError>;

/// What a request changed.
#[derive(Debug, Default, Serialize, ToSchema)]
pub(crate) struct Outcome {
    /// The key of the setting that was set.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) set: Option<String>,
    /// The key of the setting that was removed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) removed: Option<String>,
    /// Users that were imported.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) imported: Option<usize>,
    /// Settings that were signed again.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) reissued: Option<usize>,
    /// Why the change has no effect at this node.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) warning: Option<String>,
}

pub(crate) fn changed(subject: String, outcome: Outcome) -> Changed {
    Ok((Extension(Subject::from(subject)), Json(outcome)))
}

pub(crate) fn removed(key: String) -> Changed {
    changed(key.clone(), Outcome { removed: Some(key), ..<_>::default() })
}

pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, ApiError> {
    tokio::task::spawn_blocking(work).await.map_err(|error| unavailable(&error.to_string()))
}

pub(crate) fn invalid(cause: impl Into<String>) -> ApiError {
    ApiError::new(StatusCode::BAD_REQUEST, cause)
}

pub(crate) fn unavailable(cause: &str) -> ApiError {
    ApiError::new(StatusCode::SERVICE_UNAVAILABLE, format!("the change was not completed: {cause}"))
}

impl Admin {
    /// Signs changes and stores them. It returns when they are durable and in force here.
    pub(super) async fn issue(&self, mut changes: Vec<Change>) -> Result<(), ApiError> {
        if let Some(permits) = self.permits_ahead_of(&changes) {
            changes.insert(0, permits);
        }
        let settings = Arc::clone(&self.settings);
        let max = match settings.count() + changes.len() > FULL_MESH_SETTINGS_MAX {
            true => self.mailboxes.hub.inspect(|hub| hub.core().settings_max()).await,
            false => Ok(FULL_MESH_SETTINGS_MAX),
        };
        let max = max.map_err(|_| unavailable("the node is shutting down"))?;
        self.publish_signed(blocking(move || settings.sign_within(changes, max)).await?).await
    }

    /// The same for a change that is made of the value with the stamp `base`. It is left out if that is replaced.
    pub(super) async fn issue_amendment(&self, change: Change, base: u64) -> Result<(), ApiError> {
        if let Some(permits) = self.permits_ahead_of(std::slice::from_ref(&change)) {
            self.issue(vec![permits]).await?;
        }
        let (settings, key) = (Arc::clone(&self.settings), change.0.clone());
        let signed = blocking(move || settings.sign_amendment(change, base)).await?;
        match self.settings.stamp(&key) == Some(base) {
            true => self.publish_signed(signed).await,
            false => Ok(()),
        }
    }

    /// Stores settings that this node has signed, and puts them into force.
    pub(super) async fn publish_signed(
        &self,
        signed: Result<Vec<Setting>, String>,
    ) -> Result<(), ApiError> {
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
    pub(super) async fn set(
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
    pub(super) async fn unset(&self, key: String) -> Changed {
        self.settings.may_issue().map_err(|cause| ApiError::new(StatusCode::CONFLICT, cause))?;
        if !self.settings.has(&key) {
            return Err(ApiError::new(StatusCode::NOT_FOUND, format!("there is no {key:?}")));
        }
        self.issue(vec![(key.clone(), None)]).await?;
        removed(key)
    }
}
