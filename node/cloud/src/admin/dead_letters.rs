//! Lists, replays and discards the dead letters of sinks and sources, with the routes of a node.

use axum::extract::rejection::JsonRejection;
use axum::extract::{Query, State};
use axum::http::StatusCode;
use axum::routing::{get, post};
use axum::{Json, Router};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::sync::Mutex;
use verge_lake::delta::DeltaSink;
use verge_rules::action::check_name;
use verge_runtime::clock::rfc3339;
use verge_service::admin::page::ApiError;

use super::{LIMIT_MAX, Page};
use crate::dead_letters::{self, Choice, Letter};
use crate::replay::Replayers;
use crate::replay::journal::Journal;

/// Most letters that one request replays or discards.
const TAKEN_MAX: usize = 10_000;

const SOURCE_PREFIX: &str = "source:";

struct Letters {
    lake: DeltaSink,
    replayers: Replayers,
    /// One change at a time, so that no letter is replayed twice.
    changing: Mutex<()>,
}

type Shared = State<std::sync::Arc<Letters>>;

#[derive(Deserialize)]
struct Filter {
    destination: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Chosen {
    destination: String,
    ids: Option<Vec<String>>,
}

pub(crate) fn routes(lake: DeltaSink, replayers: Replayers) -> Router {
    Router::new()
        .route("/api/v1/dead-letters", get(list))
        .route("/api/v1/dead-letters/replay", post(async |it, body| take(it, body, true).await))
        .route("/api/v1/dead-letters/discard", post(async |it, body| take(it, body, false).await))
        .with_state(Letters { lake, replayers, changing: Mutex::new(()) }.into())
}

async fn list(
    State(it): Shared,
    Query(page): Query<Page>,
    Query(filter): Query<Filter>,
) -> Result<Json<Value>, ApiError> {
    let choice = Choice {
        to: filter.destination.as_deref().map(stored_name).transpose()?,
        ..Choice::default()
    };
    let limit = page.limit.clamp(1, LIMIT_MAX);
    let offset = page.page.saturating_sub(1).min(1 << 30) * limit;
    let (letters, total) =
        dead_letters::open(&it.lake, &choice, (offset, limit)).await.map_err(unavailable)?;
    let view = |it: Letter| {
        let kind = if it.to.starts_with(SOURCE_PREFIX) { "" } else { "sink:" };
        json!({
            "destination": format!("{kind}{}", it.to), "id": it.id(), "reason": it.reason,
            "rule": it.rule, "made_at": rfc3339(it.made_at), "row": it.row,
        })
    };
    Ok(Json(json!({"items": Vec::from_iter(letters.into_iter().map(view)), "total": total})))
}

async fn take(
    State(it): Shared,
    chosen: Result<Json<Chosen>, JsonRejection>,
    replays: bool,
) -> Result<Json<Value>, ApiError> {
    let Json(Chosen { destination, ids }) =
        chosen.map_err(|it| ApiError::invalid(it.body_text()))?;
    let is_id =
        |id: &String| id.bytes().all(|it| it.is_ascii_alphanumeric() || b"/._-".contains(&it));
    if ids.as_ref().is_some_and(|ids| ids.len() > LIMIT_MAX || !ids.iter().all(is_id)) {
        return Err(ApiError::invalid(format!(
            "ids: expected up to {LIMIT_MAX} of NODE/LOG/NUMBER"
        )));
    }
    let choice = Choice { to: Some(stored_name(&destination)?), ids, with_settled: false };
    // A caller that leaves must not stop it between the write and its note.
    let change = tokio::spawn(async move {
        let _alone = it.changing.lock().await;
        let (mut letters, total) =
            dead_letters::open(&it.lake, &choice, (0, TAKEN_MAX)).await.map_err(unavailable)?;
        let mut error = None;
        if replays {
            let conflict = |cause: crate::replay::NotHere| {
                ApiError::new(StatusCode::CONFLICT, cause.to_string())
            };
            (letters, error) =
                it.replayers.replay(&destination, letters).await.map_err(conflict)?;
        }
        let how = if replays { "replayed" } else { "discarded" };
        dead_letters::settle(&it.lake, &letters, how).await.map_err(unavailable)?;
        if let Some(sink) = destination.strip_prefix("sink:") {
            let journal = Journal::open(&it.lake, sink).map_err(unavailable)?;
            journal.prune(&letters.iter().map(Letter::id).collect()).await.map_err(unavailable)?;
        }
        let left = total.saturating_sub(letters.len() as u64);
        Ok(Json(json!({"count": letters.len(), "left": left, "error": error})))
    });
    change.await.map_err(unavailable)?
}

/// What the column `topic` has for a destination.
fn stored_name(destination: &str) -> Result<String, ApiError> {
    match destination.split_once(':').filter(|(_, name)| check_name(name).is_ok()) {
        Some(("sink", name)) => Ok(name.to_owned()),
        Some(("source", _)) => Ok(destination.to_owned()),
        Some(_) | None => Err(ApiError::invalid("destination: expected sink:NAME or source:NAME")),
    }
}

fn unavailable(error: impl ToString) -> ApiError {
    ApiError::new(StatusCode::SERVICE_UNAVAILABLE, error.to_string())
}
