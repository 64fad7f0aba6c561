//! Lists, replays and discards the dead letters of a work queue, at all nodes.

use std::collections::BTreeSet;
use std::sync::Arc;

use axum::extract::{Path, Query, State};
use axum::http::{Method, Uri};
use axum::{Extension, Json};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use utoipa_axum::routes;
use verge_model::client_id_of;
use verge_runtime::clock::rfc3339;
use verge_service::admin::guard::Caller;
use verge_service::admin::page::{ApiError, Page, PageQuery};
use verge_service::admin::remote::Call;

use super::unknown;
use crate::admin::ledger::mesh::Unanswered;
use crate::admin::mesh_wide::{MeshPage, WideQuery};
use crate::admin::settings::blocking;
use crate::admin::views::time_of;
use crate::admin::{Admin, Api, Body, Shared};
use crate::payload::Encoding;

/// How much of a payload or topic is shown.
const SHOWN_BYTES_MAX: usize = 512;

#[derive(Default, Serialize, Deserialize, ToSchema)]
struct QueueDeadLetter {
    /// `NODE:NUMBER`. It changes when the dead letter moves to another node.
    id: String,
    at: String,
    attempts: u16,
    /// How the last attempt failed.
    reason: String,
    topic: String,
    /// The publisher.
    client_id: String,
    /// Its first 512 bytes.
    payload: String,
    payload_encoding: Encoding,
    payload_bytes: usize,
}

#[derive(Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct QueueDeadLetterChoice {
    /// All if left out.
    ids: Option<Vec<String>>,
}

#[derive(Serialize, Deserialize, ToSchema)]
struct QueueDeadLettersTaken {
    count: usize,
    /// Those that were not replayed because the queue is full.
    left: usize,
    unanswered: Vec<Unanswered>,
}

type Taken = Result<Json<QueueDeadLettersTaken>, ApiError>;

/// The dead letters of a work queue, the oldest first
#[utoipa::path(get, path = "/api/v1/dead-letters/queues/{name}", tag = "queues", operation_id = "dead_letters",
    params(("name" = String, Path), PageQuery, WideQuery),
    responses((status = OK, body = MeshPage<QueueDeadLetter>)))]
async fn list(
    State(admin): Shared,
    Extension(caller): Extension<Caller>,
    uri: Uri,
    Path(name): Path<String>,
    Query(page): Query<PageQuery>,
    Query(scope): Query<WideQuery>,
) -> Result<Json<MeshPage<QueueDeadLetter>>, ApiError> {
    let name = Arc::clone(&admin.queue(&name)?.name);
    let own = async |page| own_page(&admin, name, page).await;
    Ok(Json(match scope.is_mesh(&caller) {
        true => {
            admin
                .merged((&caller, &uri, page), own, |a, b| time_of(&a.at).cmp(&time_of(&b.at)))
                .await?
        }
        false => own(page).await?.into(),
    }))
}

/// Put dead letters back into their work queue
#[utoipa::path(post, path = "/api/v1/dead-letters/queues/{name}/replay", tag = "queues",
    params(("name" = String, Path), WideQuery), request_body = QueueDeadLetterChoice,
    responses((status = OK, body = QueueDeadLettersTaken)))]
async fn replay(
    State(admin): Shared,
    Extension(caller): Extension<Caller>,
    Path(name): Path<String>,
    Query(scope): Query<WideQuery>,
    Body(choice): Body<QueueDeadLetterChoice>,
) -> Taken {
    take(&admin, (&name, "replay"), &choice, scope.is_mesh(&caller)).await
}

/// Delete dead letters of a work queue
#[utoipa::path(post, path = "/api/v1/dead-letters/queues/{name}/discard", tag = "queues",
    params(("name" = String, Path), WideQuery), request_body = QueueDeadLetterChoice,
    responses((status = OK, body = QueueDeadLettersTaken)))]
async fn discard(
    State(admin): Shared,
    Extension(caller): Extension<Caller>,
    Path(name): Path<String>,
    Query(scope): Query<WideQuery>,
    Body(choice): Body<QueueDeadLetterChoice>,
) -> Taken {
    take(&admin, (&name, "discard"), &choice, scope.is_mesh(&caller)).await
}

async fn own_page(
    admin: &Admin,
    name: Arc<str>,
    query: PageQuery,
) -> Result<Page<QueueDeadLetter>, ApiError> {
    let of = Arc::clone(&name);
    let page = admin.with_queues(move |queues, io| {
        let all = queues.dead_letters(&of, io)?;
        Some(Page { total: all.len(), ..Page::of(all.take(query.end()).collect(), query) })
    });
    let page = page.await?.ok_or_else(|| unknown(&name))?;
    let (store, node) = (Arc::clone(&admin.store), admin.node.node_id.clone());
    let view = move |letter: verge_queues::DeadLetter| {
        let mut view = QueueDeadLetter {
            id: format!("{node}:{}", letter.id),
            at: rfc3339(letter.at),
            attempts: letter.attempts,
            reason: letter.failure.map_or("", |it| it.as_str()).to_owned(),
            ..<_>::default()
        };
        if let Some(it) = letter.message(&name, &*store) {
            (view.payload, view.payload_encoding) = Encoding::show(&it.payload, SHOWN_BYTES_MAX);
            view.topic = Encoding::show(it.topic.as_bytes(), SHOWN_BYTES_MAX).0;
            view.client_id = client_id_of(&it.publisher).to_string();
            view.payload_bytes = it.payload.len();
        }
        view
    };
    blocking(move || page.map(view)).await
}

async fn take(
    admin: &Admin,
    (name, verb): (&str, &'static str),
    choice: &QueueDeadLetterChoice,
    is_mesh: bool,
) -> Taken {
    let (queue, mut own) = (admin.queue(name)?, BTreeSet::new());
    for id in choice.ids.iter().flatten() {
        let parts =
            id.rsplit_once(':').and_then(|(node, it)| Some((node, it.parse::<u64>().ok()?)));
        let (node, number) = parts.ok_or_else(|| ApiError::invalid("ids: expected NODE:NUMBER"))?;
        own.extend((node == admin.node.node_id).then_some(number));
    }
    let own = choice.ids.is_some().then_some(own);
    let taken = admin.with_queues(move |queues, io| {
        queues.take_dead_letters((&queue.name, own.as_ref()), verb == "replay", io)
    });
    let (mut count, mut left) = taken.await?.ok_or_else(|| unknown(name))?;
    let mut call = Call::new(&Method::POST, format!("/api/v1/dead-letters/queues/{name}/{verb}"));
    call.body = serde_json::to_vec(choice).map_err(ApiError::invalid)?.into();
    let (others, unanswered) = if is_mesh {
        admin.gather_holders::<QueueDeadLettersTaken>(&call).await
    } else {
        <_>::default()
    };
    for (_, it) in others {
        (count, left) = (count.saturating_add(it.count), left.saturating_add(it.left));
    }
    Ok(Json(QueueDeadLettersTaken { count, left, unanswered }))
}

pub(super) fn routes() -> Api {
    Api::new().routes(routes!(list)).routes(routes!(replay)).routes(routes!(discard))
}
