//! AWS's `/things/THING/shadow`, and the lists of `/api/v1/things`.

use std::sync::Arc;

use axum::Json;
use axum::extract::{DefaultBodyLimit, Path, Query, Request, State};
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tokio::sync::{Semaphore, oneshot};
use utoipa::{IntoParams, ToSchema};
use utoipa_axum::router::UtoipaMethodRouterExt as _;
use utoipa_axum::routes;
use verge_runtime::clock::wall;
use verge_service::admin::page::ApiError;
use verge_things::view::{self, ShadowRow, Summary};
use verge_things::{Answer, Operation, is_thing};

use super::{ExecutionAnswer, Part, PartQuery, time};
use crate::admin::{Admin, Api, Shared};

/// Requests that wait for their answers, also those whose callers have gone.
static WAITING: Semaphore = Semaphore::const_new(1_024);
/// More than any request can have.
const BODY_BYTES_MAX: usize = 64 * 1024;

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
struct ShadowName {
    /// The classic shadow if left out.
    #[serde(default)]
    name: String,
}

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct Prefix {
    /// The start of the things' names.
    #[serde(default)]
    prefix: String,
}

#[derive(Debug, Serialize, ToSchema)]
struct ShadowAnswer {
    thing: String,
    /// Empty for the classic shadow.
    name: String,
    version: u32,
    updated_at: String,
    /// Whether any desired field is not reported.
    has_delta: bool,
}

#[derive(Debug, Serialize, ToSchema)]
struct ThingAnswer {
    thing: String,
    shadows: Vec<ShadowAnswer>,
    executions: Vec<ExecutionAnswer>,
}

impl From<ShadowRow> for ShadowAnswer {
    fn from(ShadowRow { thing, name, version, updated_at, has_delta, .. }: ShadowRow) -> Self {
        Self { thing, name, version, updated_at: time(updated_at), has_delta }
    }
}

/// Read a shadow, as AWS's GetThingShadow does
#[utoipa::path(get, path = "/things/{thing}/shadow", operation_id = "get_shadow", tag = "things", params(("thing" = String, Path), ShadowName),
    responses((status = OK, body = Object)))]
async fn get(
    State(admin): Shared,
    Path(thing): Path<String>,
    Query(it): Query<ShadowName>,
) -> Result<Response, ApiError> {
    call(&admin, thing, Operation::Get(it.name), &[]).await.map(respond)
}

/// Change or create a shadow, as UpdateThingShadow does
#[utoipa::path(post, path = "/things/{thing}/shadow", operation_id = "update_shadow", tag = "things", params(("thing" = String, Path), ShadowName),
    request_body(content = Object, content_type = "application/json"), responses((status = OK, body = Object)))]
async fn update(
    State(admin): Shared,
    Path(thing): Path<String>,
    Query(it): Query<ShadowName>,
    body: Bytes,
) -> Result<Response, ApiError> {
    call(&admin, thing, Operation::Update(it.name), &body).await.map(respond)
}

/// Delete a shadow, as DeleteThingShadow does
#[utoipa::path(delete, path = "/things/{thing}/shadow", operation_id = "delete_shadow", tag = "things", params(("thing" = String, Path), ShadowName),
    responses((status = OK, body = Object)))]
async fn delete(
    State(admin): Shared,
    Path(thing): Path<String>,
    Query(it): Query<ShadowName>,
) -> Result<Response, ApiError> {
    call(&admin, thing, Operation::Delete(it.name), &[]).await.map(respond)
}

/// The shadows of the mesh, by thing and name
#[utoipa::path(get, path = "/api/v1/things", tag = "things", params(Prefix, PartQuery),
    responses((status = OK, body = Part<ShadowAnswer>)))]
async fn list(
    State(admin): Shared,
    Query(it): Query<Prefix>,
    Query(part): Query<PartQuery>,
    request: Request,
) -> Result<Response, ApiError> {
    let store = Arc::clone(&admin.store);
    let own = async move |_| {
        let part: Part<ShadowAnswer> =
            part.read(move |from| view::shadows(&*store, &it.prefix, from)).await?;
        Ok(Json(part).into_response())
    };
    admin.at_replica(request, own).await
}

/// The shadows and job executions of one thing
#[utoipa::path(get, path = "/api/v1/things/{thing}", tag = "things", params(("thing" = String, Path)),
    responses((status = OK, body = ThingAnswer)))]
async fn show(State(admin): Shared, Path(thing): Path<String>) -> Result<Response, ApiError> {
    let answer = call(&admin, thing.clone(), Operation::Summary, &[]).await?;
    let Ok(Summary { shadows, executions, .. }) = serde_json::from_slice(&answer.payload) else {
        return Ok(respond(answer));
    };
    let (shadows, executions) = (
        shadows.into_iter().map(Into::into).collect(),
        executions.into_iter().map(Into::into).collect(),
    );
    Ok(Json(ThingAnswer { thing, shadows, executions }).into_response())
}

pub(super) async fn call(
    admin: &Admin,
    thing: String,
    operation: Operation,
    body: &[u8],
) -> Result<Answer, ApiError> {
    let things = admin.things()?;
    if !is_thing(&thing) {
        return Err(ApiError::invalid(
            "thing: use 1 to 128 bytes, without +, #, $ and control characters",
        ));
    }
    if operation.writes() && !admin.shared.is_granted_thing(&thing) {
        return Err(ApiError::new(
            StatusCode::FORBIDDEN,
            "this node's grant lacks the thing's topics",
        ));
    }
    let place = WAITING
        .try_acquire()
        .map_err(|_| ApiError::new(StatusCode::TOO_MANY_REQUESTS, "too many requests wait"))?;
    let ((done, answer), body) =
        (oneshot::channel(), Bytes::copy_from_slice(&body[..body.len().min(BODY_BYTES_MAX)]));
    things.call(verge_things::Request::new(thing, operation, body, wall()), move |it| {
        drop((done.send(it), place))
    });
    crate::admin::answer_of(answer).await
}

/// An error has AWS's fields and exception, and `error` like all others of this API.
fn respond(Answer { status, payload, .. }: Answer) -> Response {
    let exception = match status {
        200 => return ([(header::CONTENT_TYPE, "application/json")], payload).into_response(),
        400 => "InvalidRequestException",
        404 => "ResourceNotFoundException",
        409 => "ConflictException",
        413 => "RequestEntityTooLargeException",
        415 => "UnsupportedDocumentEncodingException",
        _ => "InternalFailureException",
    };
    let mut body: serde_json::Value = serde_json::from_slice(&payload).unwrap_or_default();
    body["error"] = body["message"].clone();
    let status = StatusCode::from_u16(status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    (status, [("x-amzn-errortype", HeaderValue::from_static(exception))], Json(body))
        .into_response()
}

pub(super) fn routes() -> Api {
    let limit = DefaultBodyLimit::max(2 * BODY_BYTES_MAX);
    Api::new()
        .routes(routes!(get, update, delete).layer(limit))
        .routes(routes!(list))
        .routes(routes!(show))
}
