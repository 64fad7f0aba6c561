//! The routes that cancel and retry single executions of a job.

use std::sync::Arc;

use axum::extract::{Path, Query, Request, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Response};
use axum::{Extension, Json};
use futures_util::{StreamExt as _, stream};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::{IntoParams, ToSchema};
use utoipa_axum::routes;
use verge_service::admin::audit::Subject;
use verge_service::admin::page::ApiError;
use verge_things::view::JobState;
use verge_things::{Operation, Status};

use super::jobs::{Force, named};
use super::shadows::call;
use crate::admin::settings::{blocking, unavailable};
use crate::admin::{Admin, Api, Shared};

/// Retries that are under way at once, and so share a commit.
const RETRIES_AT_ONCE: usize = 256;

type Changed = Result<(Extension<Subject>, Json<ExecutionChange>), ApiError>;

#[derive(Debug, Serialize, ToSchema)]
struct ExecutionChange {
    job: String,
    thing: String,
    /// `CANCELED` or `QUEUED`.
    #[schema(value_type = String)]
    status: Status,
}

#[derive(Debug, Serialize, ToSchema)]
struct Retried {
    /// The executions that are queued again.
    retried: u64,
}

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct Ended {
    /// Only those with this status; `FAILED` and `TIMED_OUT` if left out.
    #[param(value_type = Option<String>)]
    status: Option<Status>,
}

/// Take one thing out of a job, also before the job has reached it
#[utoipa::path(post, path = "/api/v1/jobs/{id}/executions/{thing}/cancel", operation_id = "cancel_execution", tag = "jobs",
    params(("id" = String, Path), ("thing" = String, Path), Force), responses((status = OK, body = ExecutionChange)))]
async fn cancel(
    State(admin): Shared,
    Path((job, thing)): Path<(String, String)>,
    Query(it): Query<Force>,
) -> Changed {
    carry_out(&admin, &thing, Operation::Cancel { job: job.clone(), is_forced: it.force }).await?;
    changed(ExecutionChange { job, thing, status: Status::Canceled })
}

/// Queue one execution again that has ended without success
#[utoipa::path(post, path = "/api/v1/jobs/{id}/executions/{thing}/retry", operation_id = "retry_execution", tag = "jobs",
    params(("id" = String, Path), ("thing" = String, Path)), responses((status = OK, body = ExecutionChange)))]
async fn retry(
    State(admin): Shared,
    Path((job, thing)): Path<(String, String)>,
    request: Request,
) -> Result<Response, ApiError> {
    // Only a replica can keep the job stopped although its failure rate falls.
    let own = async |overview| {
        named(overview, &job)?;
        carry_out(&admin, &thing, Operation::Retry(job.clone())).await?;
        Ok(changed(ExecutionChange { job, thing, status: Status::Queued }).into_response())
    };
    admin.at_replica(request, own).await
}

/// Queue the failed executions of a job again
#[utoipa::path(post, path = "/api/v1/jobs/{id}/retry", operation_id = "retry_job", tag = "jobs",
    params(("id" = String, Path), Ended), responses((status = OK, body = Retried)))]
async fn retry_all(
    State(admin): Shared,
    Path(id): Path<String>,
    Query(only): Query<Ended>,
    request: Request,
) -> Result<Response, ApiError> {
    let statuses = match only.status {
        None => vec![Status::Failed, Status::TimedOut],
        Some(Status::Queued | Status::InProgress | Status::Succeeded) => {
            return Err(ApiError::invalid(
                "status: expected FAILED, TIMED_OUT, REJECTED or CANCELED",
            ));
        }
        Some(status) => vec![status],
    };
    let own = async |overview| {
        let state = named(overview, &id)?;
        if state.job.spec.is_canceled {
            return Err(ApiError::new(StatusCode::CONFLICT, "the job is CANCELED: create another"));
        }
        let mut retried = 0;
        for status in statuses {
            retried += retry_with(&admin, &state, status).await?;
        }
        Ok((Extension(Subject::from(format!("job/{id}"))), Json(Retried { retried }))
            .into_response())
    };
    admin.at_replica(request, own).await
}

async fn retry_with(admin: &Admin, state: &JobState, status: Status) -> Result<u64, ApiError> {
    let (mut retried, mut next) = (0, Some(String::new()));
    while let Some(after) = next {
        let (listed, store) = (state.clone(), Arc::clone(&admin.store));
        let list = move || listed.executions(&*store, Some(status), (&after, RETRIES_AT_ONCE));
        let (rows, rest) = blocking(list).await?.map_err(|it| unavailable(&it.to_string()))?;
        let calls = Vec::from_iter(
            rows.into_iter().map(|row| call(admin, row.thing, Operation::Retry(row.job), &[])),
        );
        let answers: Vec<_> = stream::iter(calls).buffer_unordered(RETRIES_AT_ONCE).collect().await;
        for answer in answers {
            match answer?.status {
                200 => retried += 1,
                500 => return Err(unavailable(&format!("{retried} executions were retried"))),
                // It has changed since it was listed.
                _ => {}
            }
        }
        next = rest;
    }
    Ok(retried)
}

async fn carry_out(admin: &Admin, thing: &str, operation: Operation) -> Result<(), ApiError> {
    let answer = call(admin, thing.into(), operation, &[]).await?;
    let body: Value = serde_json::from_slice(&answer.payload).unwrap_or_default();
    let said = body["message"].as_str().unwrap_or_default();
    match (answer.status, body["executionState"]["status"].as_str()) {
        (200, _) => Ok(()),
        (404, _) => Err(ApiError::new(StatusCode::NOT_FOUND, "no job with this id has the thing")),
        (409, Some(status)) => {
            Err(ApiError::new(StatusCode::CONFLICT, format!("the execution is {status}")))
        }
        (409, None) => Err(ApiError::new(StatusCode::CONFLICT, said)),
        _ => Err(unavailable(said)),
    }
}

fn changed(change: ExecutionChange) -> Changed {
    let subject = Subject::from(format!("job/{}/{}", change.job, change.thing));
    Ok((Extension(subject), Json(change)))
}

pub(super) fn routes() -> Api {
    Api::new().routes(routes!(cancel)).routes(routes!(retry)).routes(routes!(retry_all))
}
