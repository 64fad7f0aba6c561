//! The routes, metrics and alarms of shadows and jobs.

mod executions;
mod jobs;
mod shadows;

use std::collections::BTreeMap;

use axum::extract::Request;
use axum::http::StatusCode;
use axum::response::Response;
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;
use utoipa::{IntoParams, ToSchema};
use verge_broker_core::things::ThingService;
use verge_model::{NodeId, NodeKey, UnixMillis};
use verge_runtime::clock::rfc3339;
use verge_service::admin::guard::Caller;
use verge_service::admin::metrics::Families;
use verge_service::admin::page::{ApiError, PAGE_ENTRIES_MAX};
use verge_things::Status;
use verge_things::view::{ExecutionRow, Listed, Overview};

use super::{Admin, Api};

/// A part of a list that is too long to count.
#[derive(Debug, Serialize, ToSchema)]
struct Part<T> {
    items: Vec<T>,
    /// The `after` of the next part, if there may be one.
    next: Option<String>,
}

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct PartQuery {
    /// The `next` of the previous part.
    after: Option<String>,
    /// Most entries; 100 if left out.
    limit: Option<usize>,
}

#[derive(Debug, Serialize, ToSchema)]
struct ExecutionAnswer {
    job: String,
    thing: String,
    #[schema(value_type = String)]
    status: Status,
    /// From 1; each retry raises it.
    attempt: u32,
    /// The thing's `statusDetails`.
    details: BTreeMap<String, String>,
    started_at: Option<String>,
    updated_at: String,
}

impl PartQuery {
    async fn read<R: Send + 'static, T: From<R>>(
        self,
        list: impl FnOnce((&str, usize)) -> Listed<R> + Send + 'static,
    ) -> Result<Part<T>, ApiError> {
        let (after, limit) =
            (self.after.unwrap_or_default(), self.limit.unwrap_or(100).clamp(1, PAGE_ENTRIES_MAX));
        let listed = super::settings::blocking(move || list((&after, limit))).await?;
        let (rows, next) =
            listed.map_err(|it| ApiError::new(StatusCode::SERVICE_UNAVAILABLE, it.to_string()))?;
        Ok(Part { items: rows.into_iter().map(T::from).collect(), next })
    }
}

impl From<ExecutionRow> for ExecutionAnswer {
    fn from(
        ExecutionRow { job, thing, status, attempt, details, started_at, updated_at, .. }: ExecutionRow,
    ) -> Self {
        Self {
            job,
            thing,
            status,
            // An earlier release has no retries, and does not say so.
            attempt: attempt.max(1),
            details,
            started_at: started_at.map(time),
            updated_at: time(updated_at),
        }
    }
}

impl Admin {
    fn things(&self) -> Result<&ThingService, ApiError> {
        let off = || {
            ApiError::new(
                StatusCode::CONFLICT,
                "shadows and jobs are off at this node: set things.enabled",
            )
        };
        Some(&self.shared.things).filter(|it| it.is_on()).ok_or_else(off)
    }

    async fn things_overview(&self) -> Result<Overview, ApiError> {
        let (done, answer) = oneshot::channel();
        self.things()?.overview(|it| _ = done.send(it));
        crate::admin::answer_of(answer).await
    }

    fn member_name(&self, key: NodeKey) -> Option<String> {
        let mesh = self.mesh.load();
        let mut names = mesh.members.iter().map(|it| &it.node_id);
        names.find(|it| it.parse().is_ok_and(|it: NodeId| it.key() == key)).cloned()
    }

    /// Answers with `own` if this node has all documents, and else asks a replica.
    async fn at_replica(
        &self,
        request: Request,
        own: impl AsyncFnOnce(Overview) -> Result<Response, ApiError>,
    ) -> Result<Response, ApiError> {
        let overview = self.things_overview().await?;
        if overview.is_complete {
            return own(overview).await;
        }
        let is_peer = request.extensions().get::<Caller>().is_some_and(|caller| caller.is_peer);
        match overview.replicas.first().filter(|_| !is_peer).and_then(|it| self.member_name(*it)) {
            Some(replica) => self.forward(&replica, request).await,
            None => Err(ApiError::new(
                StatusCode::SERVICE_UNAVAILABLE,
                "no node with all shadows and jobs is in reach",
            )),
        }
    }
}

/// The job in progress or stopped that names a file, if any.
pub(super) fn job_with_file(things: &ThingService, hash: &str) -> Option<String> {
    let overview = things.last_overview();
    let found = overview.jobs.iter().find(|it| {
        (matches!(it.status(), "IN_PROGRESS" | "STOPPED") || it.count(Status::InProgress) > 0)
            && it.job.spec.file.as_deref() == Some(hash)
    });
    found.map(|it| it.job.id().to_owned())
}

pub(super) fn metrics(things: &ThingService) -> String {
    if !things.is_on() {
        return String::new();
    }
    let (mut families, it) = (Families::prefixed("verge_things_"), things.last_overview());
    for (name, help, value) in [
        ("shadows", "Shadows at this node", it.shadows),
        ("documents", "Shadows, deleted shadows and job executions", it.documents),
        ("watched", "Things with a client or a request", it.watched as u64),
        ("replicas", "Other replicas that this node uses", it.replicas.len() as u64),
        ("unsent_changes", "Changes that no other replica has confirmed", it.unsent),
        ("merges_total", "Shadow versions that came of concurrent updates", it.counts.merges),
    ] {
        families.add((name, help), &[], value as f64);
    }
    for ((service, status), count) in &it.counts.requests {
        families.add(
            ("requests_total", "Answered requests"),
            &[("service", service), ("status", &status.to_string())],
            *count as f64,
        );
    }
    for state in it.jobs.iter().filter(|_| it.is_complete) {
        let job = ("job_id", state.job.id());
        families.add(
            ("job_stopped", "Whether a job has stopped at its failure rate"),
            &[job],
            f64::from(state.is_stopped),
        );
        for status in Status::ALL {
            families.add(
                ("job_executions", "Executions in the whole mesh"),
                &[job, ("status", status.label())],
                state.count(status) as f64,
            );
        }
    }
    families.text()
}

/// They name no job, since `/readyz` is public.
pub(super) fn warnings(things: &ThingService) -> impl Iterator<Item = String> + use<> {
    let it = things.last_overview();
    let lack = match it.is_replica {
        _ if !things.is_on() || it.is_complete || it.is_settling => None,
        true => Some(
            "shadows and jobs wait for their first copy from the other regional nodes, or for a link to all of them",
        ),
        false => it
            .replicas
            .is_empty()
            .then_some("shadows and jobs reach no regional node that has things.enabled"),
    };
    let stopped = it.jobs.iter().filter(|job| it.is_replica && job.status() == "STOPPED").count();
    lack.map(str::to_owned).into_iter().chain(
        (stopped > 0).then(|| format!("jobs that have stopped at their failure rate: {stopped}")),
    )
}

pub(super) fn routes() -> Api {
    shadows::routes().merge(jobs::routes()).merge(executions::routes())
}

fn time(secs: u64) -> String {
    rfc3339(UnixMillis(secs.saturating_mul(1_000)))
}
