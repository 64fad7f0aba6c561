//! `/api/v1/routes` and `/api/v1/retained`.

use std::sync::Arc;

use axum::extract::{Query as UrlQuery, State};
use axum::{Extension, Json};
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};
use verge_config::security::AdminRole;
use verge_mqtt_proto::TopicFilter;
use verge_mqtt_proto::message::Message;
use verge_runtime::clock::rfc3339;
use verge_service::admin::guard::Caller;
use verge_service::admin::page::{ApiError, First, Page, PageQuery};

use super::views::{RetainedAnswer, RouteAnswer};
use super::{Paged, Shared};
use crate::payload::Encoding;

/// Retained messages looked at for one answer.
const RETAINED_MAX: usize = 100_000;

/// Most bytes that are shown of a payload.
const PAYLOAD_BYTES_MAX: usize = 1_024;

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct FilterQuery {
    /// A topic filter; `#` if left out.
    filter: Option<String>,
}

/// A retained message.
#[derive(Debug, Serialize, ToSchema)]
pub(super) struct Retained {
    #[serde(flatten)]
    message: RetainedAnswer,
    /// Its first 1,024 bytes; `null` for a viewer.
    payload: Option<String>,
    payload_encoding: Option<Encoding>,
}

/// Filters that nodes want
#[utoipa::path(get, path = "/api/v1/routes", tag = "topics", params(PageQuery),
    responses((status = OK, body = Page<RouteAnswer>)))]
pub(super) async fn mesh_routes(
    State(admin): Shared,
    UrlQuery(page): UrlQuery<PageQuery>,
) -> Json<Page<RouteAnswer>> {
    let mesh = admin.mesh.load();
    let mut first = First::for_page(page);
    let mut offer = |filter: &str, node: &dyn Fn() -> String| {
        let may_be = |last: &RouteAnswer| filter <= last.filter.as_str();
        first.offer(may_be, || RouteAnswer { filter: filter.to_owned(), node: node() });
    };
    for filter in admin.shared.router.routes() {
        offer(filter.as_str(), &|| admin.node.node_id.clone());
    }
    admin.shared.router.remote_routes(|node, filter| offer(filter, &|| mesh.name_of(node)));
    Json(first.page())
}

/// Retained messages
#[utoipa::path(get, path = "/api/v1/retained", tag = "topics", params(PageQuery, FilterQuery),
    responses((status = OK, body = Page<Retained>)))]
pub(super) async fn retained(
    State(admin): Shared,
    Extension(caller): Extension<Caller>,
    UrlQuery(page): UrlQuery<PageQuery>,
    UrlQuery(query): UrlQuery<FilterQuery>,
) -> Paged<Retained> {
    // '#' leaves out topics that begin with '$' [MQTT-4.7.2-1].
    let filter = TopicFilter::parse(query.filter.as_deref().unwrap_or("#"));
    let filter = filter.map_err(|error| ApiError::invalid(format!("filter: {error}")))?;
    let now = verge_runtime::clock::wall();
    let mut messages = admin.shared.retained.matches(filter.as_str(), now, RETAINED_MAX);
    messages.extend(admin.shared.extensions.v2x.warnings.as_retained(filter.as_str(), now));
    let mesh = admin.mesh.load();
    let shows_payload = caller.role >= AdminRole::Operator && !caller.is_peer;
    let answer = |message: Arc<Message>| {
        let shown = shows_payload.then(|| Encoding::show(&message.payload, PAYLOAD_BYTES_MAX));
        let (payload, payload_encoding) = shown.unzip();
        let message = RetainedAnswer {
            topic: message.topic.as_str().to_owned(),
            qos: message.qos.bits(),
            payload_bytes: message.payload.len(),
            published_at: rfc3339(message.stamp.wall()),
            node: mesh.name_of(message.id.node),
        };
        Retained { message, payload, payload_encoding }
    };
    Ok(Json(Page::of(messages, page).map(answer)))
}
