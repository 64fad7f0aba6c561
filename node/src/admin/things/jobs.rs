//! `/api/v1/jobs`

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use axum::extract::{DefaultBodyLimit, Path, Query, Request, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Response};
use axum::{Extension, Json};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use tokio::sync::Mutex;
use utoipa::{IntoParams, ToSchema};
use utoipa_axum::router::UtoipaMethodRouterExt as _;
use utoipa_axum::routes;
use verge_files::Manifest;
use verge_mesh_proto::settings::VALUE_BYTES_MAX;
use verge_runtime::clock::wall;
use verge_service::admin::audit::Subject;
use verge_service::admin::page::{ApiError, Page, PageQuery};
use verge_service::admin::remote::BODY_BYTES_MAX;
use verge_things::view::{JobState, Overview};
use verge_things::{Amendment, JOBS_MAX, Job, SETTING_PREFIX, Spec, Status};

use super::{ExecutionAnswer, Part, PartQuery, time};
use crate::admin::settings::{Changed, Outcome};
use crate::admin::{Admin, Api, Body, Shared};

/// Keeps two requests from taking one id.
static ADDING: Mutex<()> = Mutex::const_new(());

type Saved = Result<(Extension<Subject>, Json<JobAnswer>), ApiError>;

#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct NewJob {
    id: String,
    /// What the things get as `jobDocument`.
    #[schema(value_type = Option<Object>)]
    document: Option<Map<String, Value>>,
    /// The SHA-256 of a file, which the document then describes as `file`.
    file: Option<String>,
    #[serde(default)]
    things: BTreeSet<String>,
    role: Option<String>,
    /// That of the clients with the role.
    #[serde(default)]
    mountpoint: String,
    /// The share of the things that get it; 100 if left out.
    percent: Option<u8>,
    /// It stops when this share of the started executions has failed.
    stop_percent: Option<u8>,
    /// How many must have finished for that; 1 if left out.
    stop_after: Option<u32>,
    /// How long an execution may be in progress.
    timeout_minutes: Option<u32>,
}

#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct JobChange {
    percent: u8,
}

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct Force {
    /// Also if executions are in progress.
    #[serde(default)]
    pub(super) force: bool,
}

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct StatusQuery {
    /// Such as `FAILED`.
    #[param(value_type = Option<String>)]
    status: Option<Status>,
}

#[derive(Debug, Serialize, ToSchema)]
struct JobAnswer {
    id: String,
    /// `IN_PROGRESS`, `COMPLETED`, `CANCELED` or `STOPPED`.
    status: &'static str,
    created_at: String,
    role: Option<String>,
    mountpoint: String,
    file: Option<String>,
    percent: u8,
    stop_percent: Option<u8>,
    stop_after: u32,
    timeout_minutes: Option<u32>,
    /// The selected things of its list that have not connected since.
    waiting: Option<u64>,
    /// How many have each status.
    executions: BTreeMap<&'static str, u64>,
    /// In the answer for one job.
    #[serde(skip_serializing_if = "Option::is_none")]
    things: Option<BTreeSet<String>>,
}

impl JobAnswer {
    fn of(state: &JobState) -> Self {
        let spec = &state.job.spec;
        Self {
            id: state.job.id().into(),
            status: state.status(),
            created_at: time(spec.created_at / 1_000),
            role: spec.role.clone(),
            mountpoint: spec.mountpoint.clone(),
            file: spec.file.clone(),
            percent: spec.percent,
            stop_percent: spec.stop_percent,
            stop_after: spec.stop_after,
            timeout_minutes: spec.timeout_minutes,
            waiting: state.waiting(),
            executions: Status::ALL.map(|it| (it.label(), state.count(it))).into(),
            things: None,
        }
    }
}

/// Jobs, the newest first
#[utoipa::path(get, path = "/api/v1/jobs", tag = "jobs", params(PageQuery), responses((status = OK, body = Page<JobAnswer>)))]
async fn list(
    State(admin): Shared,
    Query(page): Query<PageQuery>,
    request: Request,
) -> Result<Response, ApiError> {
    let own = async move |mut it: Overview| {
        it.jobs.sort_by_key(|it| std::cmp::Reverse(it.job.spec.created_at));
        Ok(Json(Page::of(it.jobs.iter().map(JobAnswer::of).collect(), page)).into_response())
    };
    admin.at_replica(request, own).await
}

/// One job
#[utoipa::path(get, path = "/api/v1/jobs/{id}", tag = "jobs", params(("id" = String, Path)), responses((status = OK, body = JobAnswer)))]
async fn show(
    State(admin): Shared,
    Path(id): Path<String>,
    request: Request,
) -> Result<Response, ApiError> {
    let own = async move |it| {
        let state = named(it, &id)?;
        Ok(Json(JobAnswer { things: Some(state.job.spec.things.clone()), ..JobAnswer::of(&state) })
            .into_response())
    };
    admin.at_replica(request, own).await
}

/// A job's document, for an operator
#[utoipa::path(get, path = "/api/v1/jobs/{id}/document", tag = "jobs", params(("id" = String, Path)), responses((status = OK, body = Object)))]
async fn document(State(admin): Shared, Path(id): Path<String>) -> Result<Response, ApiError> {
    Ok(Json(&named(admin.things_overview().await?, &id)?.job.spec.document).into_response())
}

/// A job's executions, by thing
#[utoipa::path(get, path = "/api/v1/jobs/{id}/executions", tag = "jobs", params(("id" = String, Path), StatusQuery, PartQuery),
    responses((status = OK, body = Part<ExecutionAnswer>)))]
async fn executions(
    State(admin): Shared,
    Path(id): Path<String>,
    Query(only): Query<StatusQuery>,
    Query(part): Query<PartQuery>,
    request: Request,
) -> Result<Response, ApiError> {
    let store = Arc::clone(&admin.store);
    let own = async move |it| {
        let state = named(it, &id)?;
        let part: Part<ExecutionAnswer> =
            part.read(move |from| state.executions(&*store, only.status, from)).await?;
        Ok(Json(part).into_response())
    };
    admin.at_replica(request, own).await
}

/// Create a job
#[utoipa::path(post, path = "/api/v1/jobs", tag = "jobs", request_body = NewJob, responses((status = OK, body = JobAnswer)))]
async fn add(State(admin): Shared, Body(new): Body<NewJob>) -> Saved {
    let (_turn, jobs) = (ADDING.lock().await, admin.things_overview().await?.jobs);
    if jobs.iter().any(|it| it.job.id() == new.id) {
        return Err(conflict(format!("the job {} exists", new.id)));
    } else if jobs.len() >= JOBS_MAX {
        return Err(conflict(format!("there are {JOBS_MAX} jobs already: delete one")));
    } else if new.document.is_none() && new.file.is_none() {
        return Err(ApiError::invalid("give a document, a file or both"));
    } else if new.stop_after.is_some() && new.stop_percent.is_none() {
        return Err(ApiError::invalid("stop_after: it needs stop_percent"));
    } else if let Some(thing) =
        new.things.iter().find(|thing| thing.trim() != *thing || thing.contains(", "))
    {
        return Err(ApiError::invalid(format!(
            "things: {thing:.140?} has white space at an end, or is a list: give each name by itself"
        )));
    }
    let mut spec = Spec::default();
    (spec.document, spec.things, spec.role, spec.mountpoint) =
        (new.document.unwrap_or_default(), new.things, new.role, new.mountpoint);
    (spec.percent, spec.timeout_minutes) = (new.percent.unwrap_or(100), new.timeout_minutes);
    (spec.stop_percent, spec.stop_after) = (new.stop_percent, new.stop_after.unwrap_or(1));
    if let Some((id, it)) = new.file.map(|it| admin.manifest(&it)).transpose()? {
        spec.file = Some(id.to_string());
        let name = name_for(&spec, &it)?.or(spec.file.as_deref());
        let file = json!({"sha256": spec.file, "name": name, "bytes": it.bytes, "path": format!("/files/{id}")});
        if spec.document.insert("file".into(), file).is_some() {
            return Err(ApiError::invalid(
                "document: with a file it cannot have the field \"file\"",
            ));
        }
    }
    // Jobs run in this order, whatever the clock does.
    spec.created_at = jobs.iter().map(|it| it.job.spec.created_at + 1).fold(wall().0, u64::max);
    let key = format!("{}/{:012x}{:04x}", new.id, spec.created_at, rand::random::<u16>());
    let job = Job::new(key, spec).map_err(ApiError::invalid)?;
    let bytes = json!(job.spec).to_string().len();
    if bytes > VALUE_BYTES_MAX {
        return Err(ApiError::invalid(format!(
            "things: with the document they take {bytes} bytes, and a job has {VALUE_BYTES_MAX}: \
             use a role, or several jobs"
        )));
    }
    save(&admin, &job, "", &job.spec).await
}

/// What a job's things are told that its file is called. `None` if tenants differ in that, so that
/// none learns another's name for it.
fn name_for<'a>(spec: &Spec, file: &'a Manifest) -> Result<Option<&'a str>, ApiError> {
    let of_things = spec.things.iter().map(|it| &it[..it.rfind('/').map_or(0, |at| at + 1)]);
    let mountpoints: BTreeSet<&str> =
        of_things.chain(spec.role.as_ref().map(|_| &*spec.mountpoint)).collect();
    let mut names = BTreeSet::<&str>::new();
    for mountpoint in mountpoints {
        names.insert(file.names().find(|it| it.starts_with(mountpoint)).ok_or_else(|| {
            ApiError::invalid(format!(
                "file: the things under {mountpoint:?} could not download it: add it again, with a \
                 name that begins so"
            ))
        })?);
    }
    if names.len() > 1 {
        names = names.into_iter().filter_map(|it| it.rsplit('/').next()).collect();
    }
    Ok(names.first().copied().filter(|_| names.len() == 1))
}

/// Let a job go on that has stopped; its results so far no longer count for its failure rate
#[utoipa::path(post, path = "/api/v1/jobs/{id}/resume", tag = "jobs", params(("id" = String, Path)),
    responses((status = OK, body = JobAnswer)))]
async fn resume(State(admin): Shared, Path(id): Path<String>) -> Saved {
    let state = named(admin.things_overview().await?, &id)?;
    if state.status() != "STOPPED" {
        return Err(conflict(format!("the job is {}", state.status())));
    }
    amend(&admin, &state.job, state.resumption()).await
}

/// Change the share of the things that get a job
#[utoipa::path(put, path = "/api/v1/jobs/{id}", tag = "jobs", params(("id" = String, Path)), request_body = JobChange,
    responses((status = OK, body = JobAnswer)))]
async fn change(
    State(admin): Shared,
    Path(id): Path<String>,
    Body(change): Body<JobChange>,
) -> Saved {
    let state = named(admin.things_overview().await?, &id)?;
    if !matches!(state.status(), "IN_PROGRESS" | "STOPPED") {
        return Err(conflict(format!("the job is {}: create another", state.status())));
    }
    amend(&admin, &state.job, Amendment::Percent(change.percent, state.job.spec.widest_percent()))
        .await
}

/// Offer a job no more, and cancel its queued executions
#[utoipa::path(post, path = "/api/v1/jobs/{id}/cancel", tag = "jobs", params(("id" = String, Path), Force),
    responses((status = OK, body = JobAnswer)))]
async fn cancel(State(admin): Shared, Path(id): Path<String>, Query(it): Query<Force>) -> Saved {
    let state = named(admin.things_overview().await?, &id)?;
    if state.status() == "COMPLETED" {
        return Err(conflict("the job is COMPLETED".into()));
    }
    amend(&admin, &state.job, if it.force { Amendment::Force } else { Amendment::Cancel }).await
}

/// Delete a job with its executions
#[utoipa::path(delete, path = "/api/v1/jobs/{id}", tag = "jobs", params(("id" = String, Path), Force),
    responses((status = OK, body = Outcome)))]
async fn delete(State(admin): Shared, Path(id): Path<String>, Query(it): Query<Force>) -> Changed {
    let state = named(admin.things_overview().await?, &id)?;
    match state.count(Status::InProgress) {
        count @ 1.. if !it.force => {
            Err(conflict(format!("{count} executions are in progress: wait, or use force")))
        }
        _ if !it.force && !admin.shared.things.last_overview().is_complete => Err(conflict(
            "this node does not have all executions: check them, and use force".into(),
        )),
        _ => admin.unset(format!("{SETTING_PREFIX}{}", state.job.key)).await,
    }
}

async fn amend(admin: &Admin, job: &Job, amendment: Amendment) -> Saved {
    let mut spec = job.spec.clone();
    amendment.apply(&mut spec);
    let job = Job::new(job.key.clone(), spec).map_err(ApiError::invalid)?;
    save(admin, &job, &format!("/{}", amendment.name()), &amendment).await
}

async fn save(admin: &Admin, job: &Job, suffix: &str, value: &impl Serialize) -> Saved {
    let (subject, _) =
        admin.set(format!("{SETTING_PREFIX}{}{suffix}", job.key), value, None).await?;
    Ok((subject, Json(JobAnswer::of(&named(admin.things_overview().await?, job.id())?))))
}

pub(super) fn named(overview: Overview, id: &str) -> Result<JobState, ApiError> {
    let found = overview.jobs.into_iter().find(|it| it.job.id() == id);
    found.ok_or_else(|| ApiError::new(StatusCode::NOT_FOUND, format!("no job has the id {id:?}")))
}

fn conflict(cause: String) -> ApiError {
    ApiError::new(StatusCode::CONFLICT, cause)
}

pub(super) fn routes() -> Api {
    Api::new()
        .routes(routes!(list, add).layer(DefaultBodyLimit::max(BODY_BYTES_MAX)))
        .routes(routes!(show, change, delete))
        .routes(routes!(document))
        .routes(routes!(executions))
        .routes(routes!(cancel))
        .routes(routes!(resume))
}
