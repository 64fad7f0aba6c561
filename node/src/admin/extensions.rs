//! The admin API's view of extensions.

use axum::Json;
use axum::extract::{Path, Query as UrlQuery, State};
use axum::http::StatusCode;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use verge_broker_core::shard::api::{Answer, DelayedView, Query};
use verge_broker_types::topic_metrics::{RegisterError, TopicView};
use verge_mqtt_proto::TopicName;
use verge_runtime::clock::rfc3339;
use verge_service::admin::page::{ApiError, Page, PageQuery};

use super::Shared;
use crate::admin::views::time_of;

/// An entry of `GET /api/v1/delayed`
#[derive(Debug, Clone, PartialEq, Eq, Serialize, ToSchema)]
pub(crate) struct DelayedAnswer {
    /// When it is published.
    due_at: String,
    /// Its name.
    id: String,
    /// Where it is published.
    topic: String,
    /// Whose it is.
    client_id: String,
    qos: u8,
    retain: bool,
    payload_bytes: usize,
    accepted_at: String,
}

impl Ord for DelayedAnswer {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        (time_of(&self.due_at), &self.id).cmp(&(time_of(&other.due_at), &other.id))
    }
}

impl PartialOrd for DelayedAnswer {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

/// The counts of a registered topic. Arrays are by QoS, and rates per second.
#[derive(Debug, Serialize, ToSchema)]
pub(super) struct TopicCounts {
    topic: String,
    /// Since when it is counted, in Unix milliseconds.
    since: u64,
    messages_in: [u64; 3],
    bytes_in: u64,
    messages_out: [u64; 3],
    bytes_out: u64,
    messages_dropped: u64,
    rate_in: f64,
    rate_out: f64,
    rate_dropped: f64,
}

#[derive(Debug, Serialize, ToSchema)]
pub(super) struct Deregistered {
    /// The topic.
    deregistered: String,
}

impl From<TopicView> for TopicCounts {
    fn from(view: TopicView) -> Self {
        Self {
            topic: view.topic,
            since: view.since,
            messages_in: view.messages_in,
            bytes_in: view.bytes_in,
            messages_out: view.messages_out,
            bytes_out: view.bytes_out,
            messages_dropped: view.messages_dropped,
            rate_in: view.rate_in,
            rate_out: view.rate_out,
            rate_dropped: view.rate_dropped,
        }
    }
}

impl From<DelayedView> for DelayedAnswer {
    fn from(view: DelayedView) -> Self {
        Self {
            due_at: rfc3339(view.due_at),
            id: view.id.to_string(),
            topic: view.topic,
            client_id: view.publisher.as_ref().to_owned(),
            qos: view.qos,
            retain: view.retain,
            payload_bytes: view.payload_bytes,
            accepted_at: rfc3339(view.accepted_at),
        }
    }
}

/// Delayed messages, the next first
#[utoipa::path(get, path = "/api/v1/delayed", tag = "topics",
    params(PageQuery),
    responses((status = OK, body = Page<DelayedAnswer>)))]
pub(super) async fn delayed(
    State(admin): Shared,
    UrlQuery(page): UrlQuery<PageQuery>,
) -> Result<Json<Page<DelayedAnswer>>, ApiError> {
    let of = |answer| if let Answer::Delayed(list) = answer { Some(list) } else { None };
    admin.list(Query::Delayed, page, of, |_| true).await
}

/// The counts of all registered topics
#[utoipa::path(get, path = "/api/v1/topic-metrics", tag = "topics",
    params(PageQuery),
    responses((status = OK, body = Page<TopicCounts>)))]
pub(super) async fn topics(
    State(admin): Shared,
    UrlQuery(page): UrlQuery<PageQuery>,
) -> Json<Page<TopicCounts>> {
    Json(Page::of(admin.shared.extensions.topic_metrics.views(), page).map(TopicCounts::from))
}

/// The counts of one topic
#[utoipa::path(get, path = "/api/v1/topic-metrics/{topic}", tag = "topics",
    params(("topic" = String, Path)),
    responses((status = OK, body = TopicCounts)))]
pub(super) async fn topic(
    State(admin): Shared,
    Path(topic): Path<String>,
) -> Result<Json<TopicCounts>, ApiError> {
    let view = admin.shared.extensions.topic_metrics.view(&topic);
    view.map(|view| Json(view.into())).ok_or_else(|| not_counted(&topic))
}

/// Body of `POST /api/v1/topic-metrics`
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct RegisterQuestion {
    topic: String,
}

/// Count a topic from now on
#[utoipa::path(post, path = "/api/v1/topic-metrics", tag = "topics", request_body = RegisterQuestion,
    responses((status = CREATED, body = RegisterQuestion)))]
pub(super) async fn register(
    State(admin): Shared,
    Json(question): Json<RegisterQuestion>,
) -> Result<(StatusCode, Json<RegisterQuestion>), ApiError> {
    let refused = |status, why: String| ApiError::new(status, why);
    let topic = TopicName::parse(&question.topic)
        .map_err(|error| refused(StatusCode::BAD_REQUEST, error.to_string()))?;
    let metrics = &admin.shared.extensions.topic_metrics;
    metrics.register(&topic, verge_runtime::clock::wall()).map_err(|error| {
        let status = match error {
            RegisterError::Exists => StatusCode::CONFLICT,
            RegisterError::Full => StatusCode::BAD_REQUEST,
        };
        refused(status, error.to_string())
    })?;
    Ok((StatusCode::CREATED, Json(question)))
}

/// Stop counting a topic
#[utoipa::path(delete, path = "/api/v1/topic-metrics/{topic}", tag = "topics",
    params(("topic" = String, Path)),
    responses((status = OK, body = Deregistered)))]
pub(super) async fn deregister(
    State(admin): Shared,
    Path(topic): Path<String>,
) -> Result<Json<Deregistered>, ApiError> {
    if !admin.shared.extensions.topic_metrics.deregister(&topic) {
        return Err(not_counted(&topic));
    }
    Ok(Json(Deregistered { deregistered: topic }))
}

fn not_counted(topic: &str) -> ApiError {
    ApiError::new(StatusCode::NOT_FOUND, format!("topic '{topic}' is not registered"))
}
