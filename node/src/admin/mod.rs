//! The admin HTTP API.
//!
//! Handlers send a message to the thread that owns the data, or read a snapshot that it publishes.
//! They hold no lock that an MQTT client waits for. Each handler's attribute gives its route and
//! its OpenAPI description.

mod access;
pub(crate) mod alarms;
mod catch_up;
mod cloud;
pub(crate) mod custody;
pub(crate) mod dashboard;
mod dead_letters;
mod deletions;
pub(crate) mod drain;
pub(crate) mod extensions;
mod files;
pub(crate) mod fleet;
pub(crate) mod functions;
mod health;
pub(crate) mod history;
pub(crate) mod ledger;
pub(crate) mod members;
mod mesh_wide;
mod messages;
mod nearest;
pub(crate) mod offline;
pub(crate) mod openapi;
mod overview;
pub(crate) mod packet_trace;
mod queues;
pub(crate) mod rules;
mod scrape;
mod sessions;
mod settings;
pub(crate) mod shortage;
mod sites;
pub(crate) mod storage;
mod terminals;
mod things;
mod topics;
mod usage;
mod v2x;
pub(crate) mod views;
mod warnings;
mod whole_mesh;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use axum::extract::rejection::JsonRejection;
use axum::extract::{FromRequest, Request, State};
use axum::http::StatusCode;
use axum::middleware::from_fn_with_state;
use axum::routing::{get, post};
use axum::{Json, Router};
use tokio::sync::{oneshot, watch};
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;
use verge_broker_core::mail::Mail;
use verge_broker_core::shard::api::{Answer, Command, Query, ShardCounts};
use verge_broker_core::shared::NodeShared;
use verge_broker_types::ids::ShardIndex;
use verge_service::access::settings::Settings;
use verge_service::admin::page::{ApiError, Page, PageQuery};
use verge_service::admin::remote::Remote;
use verge_storage::Store;
use verge_storage_rocksdb::{RocksStore, WriterHandle};

use self::dashboard::Dashboard;
use self::drain::Wanted;
use self::sessions::clients;
pub(crate) use self::sessions::{find, handovers};
use self::views::NodeAnswer;
use crate::access::Access;
use crate::listener::inner::InnerListener;
use crate::mailbox::shard::Mailboxes;
use crate::mesh::view::MeshView;
use crate::packet_trace::PacketTraces;
use crate::reload::Listeners;

/// How long a shard may take to answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// What the API knows, or whom it asks.
pub(crate) struct Admin {
    /// What does not change about the node.
    pub node: NodeAnswer,
    /// What shards and hub share.
    pub shared: Arc<NodeShared>,
    /// Whom to ask.
    pub mailboxes: Mailboxes,
    /// The mesh as its thread saw it last.
    pub mesh: Arc<ArcSwap<MeshView>>,
    /// The store, for reading.
    pub store: Arc<dyn Store>,
    /// The same, as what lies on a disk.
    pub disk: Arc<RocksStore>,
    /// The writer of that store.
    pub writer: WriterHandle,
    /// Whether the node serves.
    pub ready: Arc<AtomicBool>,
    /// By how much the books are off for some time; 0: they balance.
    pub off_by: AtomicI64,
    /// Asks the node to go down, to be emptied, or to serve again.
    pub wanted: watch::Sender<Wanted>,
    /// Its listeners, and its configuration.
    pub listeners: Arc<Listeners>,
    /// Its authentication and authorisation.
    pub access: Arc<Access>,
    /// SQL rules.
    pub rules: Arc<crate::rules::Rules>,
    /// WebAssembly functions.
    pub functions: Arc<crate::functions::Functions>,
    /// Its replicated settings.
    pub settings: Arc<Settings>,
    /// Asks other nodes.
    pub remote: Arc<Remote>,
    /// Connects the API's callers as MQTT clients.
    pub inner: InnerListener,
    /// The packets of traced clients.
    pub traces: Arc<PacketTraces>,
    /// The dashboard's settings and cache.
    pub dashboard: Dashboard,
    /// What is wrong with its offline sessions.
    pub(crate) offline: offline::Findings,
}

type Shared = State<Arc<Admin>>;
type Paged<T> = Result<Json<Page<T>>, ApiError>;
type Api = OpenApiRouter<Arc<Admin>>;

/// The routes of a node.
pub(crate) fn routes(admin: Arc<Admin>) -> Router {
    let between_nodes = admin.listeners.fleet().map(|it| {
        verge_service::fleet::routes::routes(Arc::clone(it), Arc::<Admin>::clone(&admin))
    });
    Router::from(api())
        .layer(from_fn_with_state(Arc::clone(&admin), catch_up::retry_if_behind))
        .layer(from_fn_with_state(Arc::clone(&admin), mesh_wide::route_to_issuer))
        .layer(from_fn_with_state(Arc::clone(&admin), mesh_wide::route_by_node))
        .route(access::amend::STAMP_PATH, post(access::amend::stamp))
        .route("/openapi.json", get(async || Json(openapi::document())))
        .route("/", get(dashboard::file))
        .route("/assets/{*path}", get(dashboard::file))
        .with_state(admin)
        .merge(between_nodes.unwrap_or_default())
}

/// The routes that have a description. One call of `routes!` takes the handlers of one path.
fn api() -> Api {
    Api::new()
        .routes(routes!(health::healthz))
        .routes(routes!(health::readyz))
        .routes(routes!(health::node))
        .routes(routes!(health::reload))
        .routes(routes!(scrape::metrics))
        .routes(routes!(dashboard::whoami))
        .routes(routes!(drain::begin, drain::progress, drain::undo))
        .routes(routes!(storage::storage))
        .routes(routes!(storage::backup))
        .routes(routes!(members::members))
        .routes(routes!(members::forget))
        .routes(routes!(custody::waiting))
        .routes(routes!(nearest::nearest))
        .routes(routes!(v2x::servers))
        .routes(routes!(overview::overview))
        .routes(routes!(ledger::ledger))
        .routes(routes!(clients::clients))
        .routes(routes!(clients::kick))
        .routes(routes!(clients::keep_alive))
        .routes(routes!(sessions::sessions, offline::delete))
        .routes(routes!(sessions::subscriptions, deletions::subscription))
        .routes(routes!(find::session, deletions::session))
        .routes(routes!(handovers::handovers))
        .routes(routes!(packet_trace::start, packet_trace::packets, packet_trace::stop))
        .routes(routes!(topics::mesh_routes))
        .routes(routes!(topics::retained, deletions::retained))
        .routes(routes!(deletions::outbox))
        .routes(routes!(extensions::delayed))
        .routes(routes!(extensions::topics, extensions::register))
        .routes(routes!(extensions::topic, extensions::deregister))
        .routes(routes!(cloud::sinks))
        .routes(routes!(cloud::query))
        .routes(routes!(history::history))
        .routes(routes!(usage::usage))
        .merge(fleet::routes())
        .merge(messages::routes())
        .merge(functions::routes())
        .merge(rules::routes())
        .merge(dead_letters::routes())
        .merge(queues::routes())
        .merge(files::routes())
        .merge(things::routes())
        .merge(sites::routes())
        .merge(warnings::routes())
        .merge(access::routes())
}

impl Admin {
    /// Asks every shard, all at once.
    pub(crate) async fn ask(&self, query: Query) -> Result<Vec<Answer>, ApiError> {
        let waiting: Vec<_> = self
            .mailboxes
            .shards
            .iter()
            .map(|mailbox| {
                let (answer, waiting) = oneshot::channel();
                // Who asked may have gone; then nobody wants the answer.
                let reply = Box::new(move |given| drop(answer.send(given)));
                mailbox.put(Mail::Query(query.clone(), reply));
                waiting
            })
            .collect();
        let all = async {
            let mut answers = Vec::with_capacity(waiting.len());
            for answer in waiting {
                answers.push(answer.await.ok()?);
            }
            Some(answers)
        };

        tokio::time::timeout(ANSWER_TIMEOUT, all).await.ok().flatten().ok_or_else(busy)
    }

    /// The shard that has a client.
    fn shard_of(&self, client: &verge_model::ClientKey) -> ShardIndex {
        ShardIndex::of(
            client,
            u16::try_from(self.mailboxes.shards.len()).expect("shards are counted in 16 bits"),
        )
    }

    /// Runs a command at a shard. False if there was nothing to change.
    async fn command(&self, shard: ShardIndex, command: Command) -> Result<bool, ApiError> {
        let (answer, is_found) = oneshot::channel();
        let mail = Mail::Command(command.into(), Box::new(|is_found| _ = answer.send(is_found)));
        self.mailboxes.shards[usize::from(shard.0)].put(mail);
        answer_of(is_found).await
    }

    /// Every shard's list of one kind, sorted, as a page.
    async fn list<V, T: From<V> + Ord>(
        &self,
        query: Query,
        page: PageQuery,
        list_of: fn(Answer) -> Option<Vec<V>>,
        wanted: fn(&T) -> bool,
    ) -> Paged<T> {
        let answers = self.ask(query).await?;
        let views = answers.into_iter().filter_map(list_of).flatten();
        let mut list: Vec<T> = views.map(T::from).filter(wanted).collect();
        list.sort();
        Ok(Json(Page::of(list, page)))
    }

    /// By how much the books are off for some time; 0: they balance.
    #[must_use]
    pub(crate) fn off_by(&self) -> i64 {
        self.off_by.load(Ordering::Relaxed)
    }

    /// The counts of all shards together.
    /// Those of this node's sessions. For a while the router also has those of sessions that have moved on.
    pub(crate) async fn subscription_count(&self) -> Result<usize, ApiError> {
        let mut moved = 0;
        for shard in self.mailboxes.shards.iter() {
            let (reply, count) = oneshot::channel();
            shard.put(Mail::CountMovedSubscriptions(Box::new(move |it| _ = reply.send(it))));
            moved += answer_of(count).await?;
        }
        Ok(self.shared.router.subscription_count().saturating_sub(moved))
    }

    async fn counts(&self) -> Result<ShardCounts, ApiError> {
        let mut sum = ShardCounts::default();
        for answer in self.ask(Query::Counts).await? {
            if let Answer::Counts(ShardCounts { connected, sessions, parked, held }) = answer {
                sum.connected += connected;
                sum.sessions += sessions;
                sum.parked += parked;
                sum.held += held;
            }
        }
        Ok(sum)
    }
}

fn busy() -> ApiError {
    ApiError::new(StatusCode::SERVICE_UNAVAILABLE, "the node did not answer in time")
}

/// A JSON body whose errors are those of the API.
pub(crate) struct Body<T>(T);

impl<S: Send + Sync, T> FromRequest<S> for Body<T>
where
    Json<T>: FromRequest<S, Rejection = JsonRejection>,
{
    type Rejection = ApiError;

    async fn from_request(request: Request, state: &S) -> Result<Self, ApiError> {
        match Json::from_request(request, state).await {
            Ok(Json(value)) => Ok(Self(value)),
            Err(refusal) if refusal.status() == StatusCode::UNPROCESSABLE_ENTITY => {
                Err(ApiError::invalid(refusal.body_text()))
            }
            Err(refusal) => Err(ApiError::new(refusal.status(), refusal.body_text())),
        }
    }
}

/// Waits for the answer of a shard or the hub.
async fn answer_of<T>(answer: oneshot::Receiver<T>) -> Result<T, ApiError> {
    tokio::time::timeout(ANSWER_TIMEOUT, answer).await.ok().and_then(Result::ok).ok_or_else(busy)
}
