//! `POST /api/v1/query`: read-only SQL, within limits of time, memory and rows.
//!
//! The SQL engine bounds neither its stack nor most of its allocations, and cannot be interrupted while it
//! plans. So the program runs each query in a process of its own ([`worker`]).

pub(crate) mod worker;

use std::sync::Arc;
use std::time::Duration;

use axum::extract::rejection::JsonRejection;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json};
use deltalake::arrow::json::writer::{JsonArray, WriterBuilder};
use deltalake::datafusion::execution::disk_manager::{DiskManagerBuilder, DiskManagerMode};
use deltalake::datafusion::execution::runtime_env::RuntimeEnvBuilder;
use futures::StreamExt as _;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::sync::Semaphore;
use verge_lake::lake::Lake;
use verge_lake::query::{QueryError, plan, with_distinct_names};

const TIME_MAX: Duration = Duration::from_secs(30);
/// Most memory of one query's sorts, joins and aggregates.
const MEMORY_BYTES_MAX: usize = 512 << 20;
const ROWS_MAX: usize = 10_000;
const ANSWER_BYTES_MAX: usize = 32 << 20;
/// Queries that run at once. Others get 429.
const AT_ONCE: usize = 2;

/// The lake, for queries.
pub(crate) struct Queries {
    lake: Lake,
    /// How a worker finds the lake. Without it, queries run in this process.
    for_workers: Option<String>,
    places: Semaphore,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Question {
    sql: String,
    /// Most rows, if fewer than [`ROWS_MAX`] are wanted.
    limit: Option<usize>,
}

impl Queries {
    /// `named` is the lake as it is configured.
    pub(crate) fn new(lake: Lake, named: &str) -> Self {
        let for_workers = worker::is_available().then(|| named.to_owned());
        Self { lake, for_workers, places: Semaphore::new(AT_ONCE) }
    }

    async fn respond(&self, question: Question) -> Result<Vec<u8>, (StatusCode, String)> {
        if let Some(lake) = &self.for_workers {
            return worker::ask(lake, &question).await;
        }
        self.answer(question).await.map_err(|error| {
            let is_sql = matches!(error, QueryError::Sql(_));
            (
                if is_sql { StatusCode::BAD_REQUEST } else { StatusCode::SERVICE_UNAVAILABLE },
                error.to_string(),
            )
        })
    }

    /// `{"rows": […], "columns": […], "truncated": …}`
    async fn answer(&self, Question { sql, limit }: Question) -> Result<Vec<u8>, QueryError> {
        let no_disk = DiskManagerBuilder::default().with_mode(DiskManagerMode::Disabled);
        let limits = RuntimeEnvBuilder::new().with_memory_limit(MEMORY_BYTES_MAX, 1.0);
        let frame =
            plan(&self.lake, &sql, limits.with_disk_manager_builder(no_disk).build_arc()?).await?;
        let mut batches = with_distinct_names(frame)?.execute_stream().await?;
        let columns =
            json!(Vec::from_iter(batches.schema().fields().iter().map(|field| field.name())));
        let builder = WriterBuilder::new().with_explicit_nulls(true);
        let mut writer = builder.build::<_, JsonArray>(b"{\"rows\":".to_vec());
        let (mut left, mut is_truncated) = (limit.unwrap_or(ROWS_MAX).min(ROWS_MAX), false);
        while !is_truncated && let Some(batch) = batches.next().await.transpose()? {
            for row in 0..batch.num_rows() {
                is_truncated = left == 0 || writer.get_ref().len() > ANSWER_BYTES_MAX;
                if is_truncated {
                    break;
                }
                writer.write(&batch.slice(row, 1))?;
                left -= 1;
            }
        }
        writer.finish()?;
        let end = format!(",\"columns\":{columns},\"truncated\":{is_truncated}}}");
        Ok([writer.into_inner(), end.into()].concat())
    }
}

pub(crate) async fn query(
    Extension(queries): Extension<Arc<Queries>>,
    question: Result<Json<Question>, JsonRejection>,
) -> Response {
    let refusal = |status, cause: String| (status, Json(json!({ "error": cause }))).into_response();
    let question = match question {
        Ok(Json(question)) => question,
        Err(error) => return refusal(StatusCode::BAD_REQUEST, error.body_text()),
    };
    let Ok(_place) = queries.places.try_acquire() else {
        return refusal(StatusCode::TOO_MANY_REQUESTS, format!("{AT_ONCE} queries are running"));
    };
    match tokio::time::timeout(TIME_MAX, queries.respond(question)).await {
        Ok(Ok(body)) => ([(header::CONTENT_TYPE, "application/json")], body).into_response(),
        Ok(Err((status, cause))) => refusal(status, cause),
        Err(_) => refusal(StatusCode::GATEWAY_TIMEOUT, format!("no answer within {TIME_MAX:?}")),
    }
}
