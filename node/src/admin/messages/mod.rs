//! Publishing, requests and subscriptions over HTTP.
//!
//! Each call is an MQTT client whose user is the caller, so the node's permissions, limits, rules
//! and acknowledgements apply to it.

pub(super) mod body;
mod link;

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::body::Body as Stream;
use axum::extract::{DefaultBodyLimit, FromRequestParts, Query, State};
use axum::http::request::Parts;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use bytes::BytesMut;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;
use utoipa::{IntoParams, ToSchema};
use utoipa_axum::routes;
use verge_access::mark::Mark;
use verge_access::{Action, Client, Login, Request};
use verge_broker_core::extension::delayed::is_reserved;
use verge_broker_types::spans::{TRACEPARENT, TraceParent};
use verge_model::ClientKey;
use verge_model::wire::API_LISTENER;
use verge_mqtt_proto::{
    QoS, ReasonCode, RetainHandling, SubscriptionOptions, TopicFilter, TopicName,
};
use verge_runtime::clock::instant;
use verge_service::admin::guard::{ANONYMOUS, Caller, is_forwarded};
use verge_service::admin::page::{ApiError, status_of};

use self::body::Message;
use self::link::{Link, packet_id};
use super::{Admin, Api, Body, Shared};

const BODY_BYTES_MAX: usize = 8 << 20;

/// Most messages of one bulk call.
const BULK_MAX: usize = 1_000;

/// How long the node may take to acknowledge the messages of a call.
const PUBLISH_TIMEOUT: Duration = Duration::from_secs(30);

/// The usual and the longest wait for a response, in milliseconds.
const RESPONSE_MILLIS: (u64, u64) = (10_000, 60_000);

/// The pause after which a stream gets an empty line.
const HEARTBEAT: Duration = Duration::from_secs(10);

/// After this time a stream ends, so that credentials are checked again.
const STREAM_MAX: Duration = Duration::from_secs(3_600);

/// What became of one message.
#[derive(Debug, Serialize, ToSchema)]
struct Published {
    /// MQTT's reason code: 0, 16 if nobody subscribes, and 128 or more for a refusal.
    reason_code: u8,
    /// Its name.
    message: &'static str,
}

/// A message that expects a response.
#[derive(Debug, Deserialize, ToSchema)]
struct Exchange {
    #[serde(flatten)]
    message: Message,
    /// How long to wait; 10,000 if left out.
    #[schema(minimum = 1, maximum = 60_000)]
    timeout_ms: Option<u64>,
}

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct SubscribeQuery {
    /// A topic filter.
    filter: String,
    /// The highest QoS.
    #[serde(default)]
    #[param(maximum = 2)]
    qos: u8,
}

/// The MQTT client of a call.
pub(super) struct Sender {
    client: ClientKey,
    peer: SocketAddr,
    login: Login,
    /// The request's `traceparent` header.
    trace: Option<TraceParent>,
}

pub(super) fn routes() -> Api {
    Api::new()
        .routes(routes!(publish))
        .routes(routes!(bulk))
        .routes(routes!(request))
        .routes(routes!(subscribe))
        .layer(DefaultBodyLimit::max(BODY_BYTES_MAX))
}

/// Publish a message
///
/// At QoS 1 and 2 the response is the acknowledgement: the node has stored the message.
#[utoipa::path(post, path = "/api/v1/publish", tag = "messages", request_body = Message, responses(
    (status = OK, body = Published),
    (status = ACCEPTED, description = "Nobody subscribes", body = Published)))]
async fn publish(
    State(admin): Shared,
    sender: Sender,
    Body(message): Body<Message>,
) -> Result<Response, ApiError> {
    let reason = sender.publish_alone(&admin, vec![message]).await?[0];
    if reason.is_error() {
        return Err(reason.into());
    }
    Ok((status_of(reason), Json(Published::from(reason))).into_response())
}

/// Publish up to 1,000 messages, in order
///
/// If one is malformed, none is published.
#[utoipa::path(post, path = "/api/v1/publish/bulk", tag = "messages", request_body = Vec<Message>, responses(
    (status = OK, body = Vec<Published>),
    (status = ACCEPTED, description = "Some were refused, or have no subscriber", body = Vec<Published>)))]
async fn bulk(
    State(admin): Shared,
    sender: Sender,
    Body(messages): Body<Vec<Message>>,
) -> Result<Response, ApiError> {
    if messages.len() > BULK_MAX {
        return Err(ApiError::invalid(format!("at most {BULK_MAX} messages")));
    }
    let reasons = sender.publish_alone(&admin, messages).await?;
    let is_whole = reasons.iter().all(|reason| *reason == ReasonCode::Success);
    let results: Vec<Published> = reasons.into_iter().map(Published::from).collect();
    Ok((if is_whole { StatusCode::OK } else { StatusCode::ACCEPTED }, Json(results))
        .into_response())
}

/// Publish a request, and return its response
///
/// Unless they are given, the node chooses the response topic, below `api/responses/`, and the
/// correlation data, and the request expires with the wait. Without a response the status is 504.
#[utoipa::path(post, path = "/api/v1/request", tag = "messages", request_body = Exchange,
    responses((status = OK, body = Message)))]
async fn request(
    State(admin): Shared,
    sender: Sender,
    Body(exchange): Body<Exchange>,
) -> Result<Json<Message>, ApiError> {
    let Exchange { mut message, timeout_ms } = exchange;
    let millis = Some(timeout_ms.unwrap_or(RESPONSE_MILLIS.0))
        .filter(|it| (1..=RESPONSE_MILLIS.1).contains(it));
    let millis = millis
        .ok_or_else(|| ApiError::invalid(format!("timeout_ms: 1 to {}", RESPONSE_MILLIS.1)))?;
    let (id, given) = (&sender.client.client_id, &mut message.properties);
    given.message_expiry_interval.get_or_insert(millis.div_ceil(1_000) as u32);
    let correlation = given.correlation_data.get_or_insert_with(|| id.to_string()).clone();
    let topic = given.response_topic.get_or_insert_with(|| format!("api/responses/{id}")).clone();
    TopicName::parse(&topic)
        .map_err(|error| ApiError::invalid(format!("response_topic: {error}")))?;
    // A mounted client answers below its mountpoint.
    let mountpoints = admin.access.state().realms.mountpoints_in(&message.topic);
    let mounted: Vec<String> = mountpoints.into_iter().map(|it| format!("{it}{topic}")).collect();
    let exchange = async {
        let mut link = sender.connect(&admin).await?;
        let options = SubscriptionOptions::at(QoS::AtLeastOnce);
        let options = SubscriptionOptions {
            no_local: true,
            retain_handling: RetainHandling::DoNotSend,
            ..options
        };
        link.subscribe(&topic, options).await?;
        for topic in &mounted {
            // The caller may have no permission there.
            let _ = link.subscribe(topic, options).await;
        }
        let reason = sender.publish(&admin, &mut link, vec![message]).await?[0];
        if reason.is_error() {
            return Err(reason.into());
        }
        loop {
            // A client of MQTT 3.1.1 cannot return correlation data.
            let response = link.message().await?;
            let is_ours =
                response.properties.correlation_data.as_ref().is_none_or(|it| *it == correlation);
            if is_ours && (response.topic == topic || mounted.contains(&response.topic)) {
                return Ok(Json(response));
            }
        }
    };
    let late =
        || ApiError::new(StatusCode::GATEWAY_TIMEOUT, format!("no response within {millis} ms"));
    timeout(Duration::from_millis(millis), exchange).await.map_err(|_| late())?
}

/// Receive messages as a stream of JSON lines
///
/// Empty lines are heartbeats. The stream ends after an hour.
#[utoipa::path(get, path = "/api/v1/subscribe", tag = "messages", params(SubscribeQuery),
    responses((status = OK, body = Message, content_type = "application/x-ndjson")))]
async fn subscribe(
    State(admin): Shared,
    sender: Sender,
    Query(query): Query<SubscribeQuery>,
) -> Result<Response, ApiError> {
    let qos = QoS::from_bits(query.qos).ok_or_else(|| ApiError::invalid("qos: 0, 1 or 2"))?;
    TopicFilter::parse(&query.filter)
        .map_err(|error| ApiError::invalid(format!("filter: {error}")))?;
    let mut link = sender.connect(&admin).await?;
    link.subscribe(&query.filter, SubscriptionOptions::at(qos)).await?;
    let end = instant() + STREAM_MAX;
    let lines =
        futures_util::stream::unfold((link, instant()), move |(mut link, mut pinged)| async move {
            if instant() >= pinged + HEARTBEAT {
                pinged = Some(instant()).filter(|now| *now < end)?;
                link.ping();
            }
            let line = match timeout(HEARTBEAT, link.message()).await {
                Ok(message) => serde_json::to_string(&message.ok()?).ok()?,
                Err(_) => String::new(),
            };
            Some((Ok::<_, Infallible>(line + "\n"), (link, pinged)))
        });
    Ok(([(header::CONTENT_TYPE, "application/x-ndjson")], Stream::from_stream(lines))
        .into_response())
}

impl Sender {
    async fn connect(&self, admin: &Admin) -> Result<Link, ApiError> {
        Link::open(&admin.inner, &self.client, (self.peer, self.login.clone())).await
    }

    /// Publishes a DENM as a superuser, whom the broker lets change any warning of the realm.
    pub(super) async fn publish_as_operator(
        mut self,
        admin: &Admin,
        realm: Option<&str>,
        topic: &str,
        payload: &[u8],
    ) -> Result<(), ApiError> {
        self.login.superuser = true;
        self.login.change_context(|it| {
            (it.realm, it.is_realm_named) = (realm.map(Into::into), realm.is_some())
        });
        let reason =
            self.publish_alone(admin, vec![Message::at_least_once(topic, payload)]).await?[0];
        if reason.is_error() { Err(reason.into()) } else { Ok(()) }
    }

    async fn publish_alone(
        &self,
        admin: &Admin,
        messages: Vec<Message>,
    ) -> Result<Vec<ReasonCode>, ApiError> {
        let publishing =
            async { self.publish(admin, &mut self.connect(admin).await?, messages).await };
        let late = "no acknowledgement in time; the messages may still be published";
        timeout(PUBLISH_TIMEOUT, publishing)
            .await
            .map_err(|_| ApiError::new(StatusCode::GATEWAY_TIMEOUT, late))?
    }

    /// The reason code of each message.
    async fn publish(
        &self,
        admin: &Admin,
        link: &mut Link,
        mut messages: Vec<Message>,
    ) -> Result<Vec<ReasonCode>, ApiError> {
        let (mut packets, is_bulk) = (Vec::<(BytesMut, bool)>::new(), messages.len() > 1);
        for (place, message) in messages.iter_mut().enumerate() {
            if let Some(trace) = self.trace {
                message
                    .properties
                    .user_properties
                    .entry(TRACEPARENT.to_owned())
                    .or_insert(trace.to_string());
            }
            let named =
                |cause| if is_bulk { format!("message {}: {cause}", place + 1) } else { cause };
            let bytes = message
                .encode(packet_id(place))
                .map_err(|cause| ApiError::invalid(named(cause)))?;
            packets.push((bytes, message.qos > 0));
        }
        let (acknowledged, ended) = link.publish(&packets).await;
        let mut reasons = Vec::with_capacity(messages.len());
        for (place, message) in messages.into_iter().enumerate() {
            reasons.push(match acknowledged.get(&place).copied().or(ended) {
                Some(reason) => reason,
                None if self.may_publish(admin, message).await => ReasonCode::Success,
                None => ReasonCode::NotAuthorized,
            });
        }
        Ok(reasons)
    }

    /// Repeats the shard's decision about a message at QoS 0, which MQTT does not report.
    async fn may_publish(&self, admin: &Admin, message: Message) -> bool {
        let (access, key, peer) = (admin.access.clone(), self.client.clone(), self.peer);
        let login = self.login.clone();
        let deciding = async move {
            let client = Client {
                client_id: &key.client_id,
                username: key.name(),
                peer,
                listener: API_LISTENER,
                login: &login,
            };
            let topic = super::access::without_delay(&message.topic);
            let request =
                Request { action: Action::Publish, topic, qos: 0, retain: message.retain };
            !is_reserved(topic) && access.explain(&client, &request).await.0
        };
        admin.access.run(deciding).await.unwrap_or(false)
    }
}

impl<S: Sync> FromRequestParts<S> for Sender {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, ApiError> {
        let known = parts.extensions.get::<Caller>().zip(parts.extensions.get::<SocketAddr>());
        let (caller, peer) = known.ok_or(ReasonCode::NotAuthorized)?;
        let principal = if caller.name == ANONYMOUS { "" } else { &caller.name };
        let mark = caller.stamp.map(Mark::Admin);
        let client_id = format!("api-{:016x}", rand::random::<u64>());
        let trace =
            parts.headers.get(TRACEPARENT).and_then(|it| TraceParent::parse(it.to_str().ok()?));
        let peer = crate::listener::transport::canonical(*peer);
        Ok(Self {
            client: ClientKey { principal: principal.into(), client_id: client_id.into() },
            peer,
            login: Login {
                behind_proxy: is_forwarded(&parts.headers),
                credentials: Vec::from_iter(mark.map(|mark| Arc::new(mark) as _)),
                ..Login::default()
            },
            trace,
        })
    }
}

impl From<ReasonCode> for Published {
    fn from(reason: ReasonCode) -> Self {
        Self { reason_code: reason.byte(), message: reason.name() }
    }
}
