//! Lists, replays and discards the rows that this node's webhooks and bridges did not take.

use std::sync::Arc;

use axum::Json;
use axum::extract::{Query, State};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::{IntoParams, ToSchema};
use utoipa_axum::routes;
use verge_broker_types::rules::RowSource;
use verge_rules::{Destination, codec};
use verge_runtime::clock::rfc3339;
use verge_service::admin::page::{ApiError, Page, PageQuery};
use verge_storage::record::{OutboxRecord, Record as _};

use super::settings::{blocking, invalid, unavailable};
use super::{Admin, Api, Body, Shared};
use crate::rules::Outbox;
use crate::rules::dead_letters::{DeadLetters, Letter};

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct Filter {
    /// Only those of `webhook:NAME`, `bridge:NAME` or `rule:ID`.
    destination: Option<String>,
}

/// A row that was given up.
#[derive(Default, Serialize, ToSchema)]
struct DeadLetter {
    destination: String,
    /// Its number at this destination.
    id: u64,
    reason: String,
    /// The rule that made the row, and when.
    rule: Option<String>,
    made_at: Option<String>,
    /// Null if it cannot be decoded.
    #[schema(value_type = Option<Object>)]
    row: Option<Value>,
}

/// Dead letters of one destination.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct DeadLetterChoice {
    #[schema(example = "webhook:dispatch")]
    destination: String,
    /// All if left out.
    ids: Option<Vec<i64>>,
}

#[derive(Serialize, ToSchema)]
struct DeadLettersTaken {
    /// How many of them there were.
    count: usize,
}

/// Rows that webhooks and bridges did not take, and inputs for which rules have failed
#[utoipa::path(get, path = "/api/v1/dead-letters", tag = "rules", operation_id = "dead_letters",
    params(PageQuery, Filter),
    responses((status = OK, body = Page<DeadLetter>)))]
async fn list(
    State(admin): Shared,
    Query(page): Query<PageQuery>,
    Query(filter): Query<Filter>,
) -> Result<Json<Page<DeadLetter>>, ApiError> {
    let only = filter.destination.as_deref().map(destination).transpose()?;
    let (page, store) =
        (Page::of(admin.rules.dead_letters().list(only.as_ref()), page), Arc::clone(&admin.store));
    let view = move |(to, id): (Destination, u64)| {
        let letter = DeadLetters::read(&*store, (&to, id)).ok().flatten();
        DeadLetter { destination: to.to_string(), id, ..letter.map(contents).unwrap_or_default() }
    };
    blocking(move || page.map(view)).await.map(Json)
}

/// Put dead letters at the end of their outbox stream
#[utoipa::path(post, path = "/api/v1/dead-letters/replay", tag = "rules", operation_id = "replay_dead_letters",
    request_body = DeadLetterChoice,
    responses((status = OK, body = DeadLettersTaken)))]
async fn replay(
    State(admin): Shared,
    Body(choice): Body<DeadLetterChoice>,
) -> Result<Json<DeadLettersTaken>, ApiError> {
    take(&admin, choice, true).await
}

/// Delete dead letters
#[utoipa::path(post, path = "/api/v1/dead-letters/discard", tag = "rules", operation_id = "discard_dead_letters",
    request_body = DeadLetterChoice,
    responses((status = OK, body = DeadLettersTaken)))]
async fn discard(
    State(admin): Shared,
    Body(choice): Body<DeadLetterChoice>,
) -> Result<Json<DeadLettersTaken>, ApiError> {
    take(&admin, choice, false).await
}

async fn take(
    admin: &Admin,
    choice: DeadLetterChoice,
    replays: bool,
) -> Result<Json<DeadLettersTaken>, ApiError> {
    let outbox = Outbox { store: Arc::clone(&admin.store), writer: admin.writer.clone() };
    let ids = choice.ids.map(|ids| ids.into_iter().filter_map(|id| id.try_into().ok()).collect());
    let to = destination(&choice.destination)?;
    if replays && to.rule().is_some() {
        return Err(invalid(
            "destination: the input of a rule cannot be replayed: publish it again, and discard its letter",
        ));
    }
    let taking = admin.rules.take_dead_letters(&outbox, (to, ids, replays));
    taking.await.map(|count| Json(DeadLettersTaken { count })).map_err(|cause| unavailable(&cause))
}

fn destination(text: &str) -> Result<Destination, ApiError> {
    let expected = "destination: expected webhook:NAME, bridge:NAME or rule:ID; ask verge-cloud for those of sinks";
    Destination::parse(text).filter(|to| !to.is_sink()).ok_or_else(|| invalid(expected))
}

fn contents(Letter { reason, row }: Letter) -> DeadLetter {
    let Ok(record) = OutboxRecord::decode(&row) else {
        return DeadLetter { reason, ..<_>::default() };
    };
    DeadLetter {
        reason,
        rule: Some(RowSource::parse(&record.client_id).rule.to_owned()),
        made_at: Some(rfc3339(record.published_at)),
        row: codec::from_msgpack(&record.payload)
            .ok()
            .and_then(|row| serde_json::to_value(row).ok()),
        ..<_>::default()
    }
}

pub(super) fn routes() -> Api {
    Api::new().routes(routes!(list)).routes(routes!(replay)).routes(routes!(discard))
}
