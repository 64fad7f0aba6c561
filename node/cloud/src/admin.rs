//! The admin HTTP API.
//!
//! | path | answer |
//! |---|---|
//! | `/healthz` | 200 while the process runs |
//! | `/readyz` | 200 once tables and links are ready; 503 while commits fail and during shutdown |
//! | `/metrics` | Prometheus text |
//! | `/api/v1/node` | this node |
//! | `/api/v1/status`, `/api/v1/logs`, `/api/v1/audit` | as at a node |
//! | `/api/v1/members?page=1&limit=100` | the mesh |
//! | `/api/v1/uplinks?page=1&limit=100` | every log: watermark and lag |
//! | `/api/v1/sinks` | every sink: health, lag and counts |
//! | `/api/v1/dead-letters`, with `/replay` and `/discard` | rows that sinks and sources gave up |
//! | `POST /api/v1/query` | the rows of a read-only query |

pub(crate) mod dead_letters;
pub(crate) mod query;

use std::net::SocketAddr;
use std::sync::Arc;

use axum::extract::{Query, State};
use axum::http::{StatusCode, header};
use axum::response::IntoResponse;
use axum::routing::{get, post};
use axum::{Extension, Json, Router};
use serde::{Deserialize, Serialize};
use tokio::net::TcpListener;
use tokio::sync::watch;
use verge_mesh::pem::expiry::ExpirySource;
use verge_runtime::clock::instant;
use verge_service::admin::server::AdminServer;
use verge_service::fleet::routes::routes as between_nodes;
use verge_service::fleet::status::{self as fleet, Alarm, ReadyQuery};

use self::query::Queries;
pub use self::query::worker::run_if_asked as run_query_worker_if_asked;
use crate::fleet::CloudHost;
use crate::leases::Held;
use crate::sinks::{SinkView, SinkViews};
use crate::status::{MemberView, NodeView, Status, UplinkView};

/// Entries of a page unless asked otherwise.
const LIMIT_DEFAULT: usize = 100;

/// Most entries of a page.
const LIMIT_MAX: usize = 1_000;

/// What handlers read.
#[derive(Clone)]
pub struct AdminState {
    /// The latest snapshot.
    pub status: watch::Receiver<Status>,
    /// Whether work is taken.
    pub ready: watch::Receiver<bool>,
    /// The validity of the mesh certificates.
    pub expiries: ExpirySource,
}

/// The state of the sources.
pub(crate) trait SourceViews: Send + Sync {
    /// In Prometheus's text format.
    fn metrics(&self) -> String;
    /// A line for each that fails or is stuck.
    fn warnings(&self) -> Vec<String>;
}

/// What handlers read of sinks, sources and the lake.
#[derive(Clone, Default)]
pub(crate) struct Extras {
    pub(crate) sinks: SinkViews,
    pub(crate) sources: Option<Arc<dyn SourceViews>>,
    pub(crate) held: Held,
    pub(crate) host: Option<Arc<CloudHost>>,
    pub(crate) dead_letters: Router,
    pub(crate) queries: Option<Arc<Queries>>,
}

/// Which part of a list is wanted.
#[derive(Debug, Clone, Copy, Deserialize)]
struct Page {
    #[serde(default = "Page::first")]
    page: usize,
    #[serde(default = "Page::limit")]
    limit: usize,
}

/// Part of a list.
#[derive(Debug, Serialize)]
struct Items<T> {
    items: Vec<T>,
    /// Entries of the whole list.
    total: usize,
}

/// Listens; the address tells the port if 0 was asked for.
///
/// # Errors
/// One line that names the address.
pub async fn bind(addr: SocketAddr) -> Result<(TcpListener, SocketAddr), String> {
    let refused = |error: std::io::Error| {
        format!("admin address {addr}: {error}; choose another with --admin")
    };
    let listener = TcpListener::bind(addr).await.map_err(refused)?;
    let addr = listener.local_addr().map_err(refused)?;
    Ok((listener, addr))
}

/// Answers without credentials until the process ends.
pub async fn serve(listener: TcpListener, state: AdminState) {
    match listener.into_std().and_then(AdminServer::of) {
        Ok(server) => run(server, state, Extras::default()).await,
        Err(error) => tracing::error!(%error, "admin API ended"),
    }
}

/// Answers the callers that `server` admits until the process ends.
pub(crate) async fn run(server: AdminServer, state: AdminState, extras: Extras) {
    let mut routes = router(state).merge(extras.dead_letters.clone());
    if let Some(queries) = extras.queries.clone() {
        routes = routes.route("/api/v1/query", post(query::query).layer(Extension(queries)));
    }
    if let Some(host) = &extras.host {
        routes = routes
            .merge(between_nodes(Arc::clone(&host.reloader.fleet), Arc::<CloudHost>::clone(host)));
    }
    server.run(routes.layer(Extension(extras))).await;
}

fn router(state: AdminState) -> Router {
    Router::new()
        .route("/healthz", get(async || "ok\n"))
        .route("/readyz", get(readyz))
        .route("/metrics", get(metrics))
        .route("/api/v1/node", get(node))
        .route("/api/v1/status", get(status))
        .route("/api/v1/logs", get(logs))
        .route("/api/v1/audit", get(audit))
        .route("/api/v1/members", get(members))
        .route("/api/v1/uplinks", get(uplinks))
        .route("/api/v1/sinks", get(sinks))
        .with_state(state)
}

async fn readyz(
    State(state): State<AdminState>,
    Extension(extras): Extension<Extras>,
    Query(query): Query<ReadyQuery>,
) -> impl IntoResponse {
    let host = extras.host.as_deref();
    if !*state.ready.borrow()
        || query.linked && host.is_some_and(|it| it.reloader.fleet.is_linking(it))
    {
        return (StatusCode::SERVICE_UNAVAILABLE, "not ready\n".to_owned());
    }
    let problem = state.status.borrow().counters.health.problem(instant());
    match problem {
        Some(problem) => (StatusCode::SERVICE_UNAVAILABLE, format!("not ready: {problem}\n")),
        None => {
            let warnings = data_warnings(&state, &extras).chain(
                host.into_iter().flat_map(|it| it.reloader.fleet.warnings(&(state.expiries)())),
            );
            let warnings: String =
                warnings.map(|warning| format!("warning: {warning}\n")).collect();
            (StatusCode::OK, format!("ready\n{warnings}"))
        }
    }
}

async fn metrics(
    State(state): State<AdminState>,
    Extension(extras): Extension<Extras>,
) -> impl IntoResponse {
    let mut certificates = verge_service::admin::metrics::certificates(&(state.expiries)());
    if let Some((host, status)) = extras.host.as_ref().zip(own_status(&state, &extras)) {
        let mut families = host.reloader.fleet.metrics(&status);
        families.add(
            ("storage_free_bytes", "Bytes free for the data directory or the local lake"),
            &[],
            status.disk_free_bytes as f64,
        );
        certificates += &families.text();
    }
    let sources =
        extras.sources.map(|it| it.metrics()).unwrap_or_default() + &extras.held.metrics();
    let text = state.status.borrow().metrics() + &certificates + &extras.sinks.metrics() + &sources;
    ([(header::CONTENT_TYPE, "text/plain; version=0.0.4")], text)
}

/// Those of the lake, the sinks and the sources.
fn data_warnings(state: &AdminState, extras: &Extras) -> impl Iterator<Item = String> {
    let lake = state.status.borrow().counters.health.warning(instant());
    let sources = extras.sources.iter().flat_map(|sources| sources.warnings());
    lake.into_iter().chain(extras.sinks.warnings()).chain(sources)
}

fn own_status(state: &AdminState, extras: &Extras) -> Option<fleet::Status> {
    let reloader = &extras.host.as_ref()?.reloader;
    let lake = state
        .status
        .borrow()
        .counters
        .health
        .problem(instant())
        .map(|it| Alarm::new("storage", it.to_string()));
    let warnings = data_warnings(state, extras).map(|message| Alarm::new("warning", message));
    Some(reloader.fleet.status(&(state.expiries)(), warnings.chain(lake).collect()))
}

async fn status(
    State(state): State<AdminState>,
    Extension(extras): Extension<Extras>,
) -> Json<Option<fleet::Status>> {
    Json(own_status(&state, &extras))
}

async fn logs(Query(page): Query<Page>) -> Json<Items<String>> {
    Json(page.of(&verge_service::telemetry::recent::lines()))
}

async fn audit(
    Extension(extras): Extension<Extras>,
    Query(page): Query<Page>,
) -> Json<Items<serde_json::Value>> {
    let read = tokio::task::spawn_blocking(move || extras.host.map(|it| it.remote.audit_entries()));
    Json(page.of(&read.await.ok().flatten().unwrap_or_default()))
}

async fn node(State(state): State<AdminState>) -> Json<NodeView> {
    Json(state.status.borrow().node.clone())
}

async fn members(
    State(state): State<AdminState>,
    Query(page): Query<Page>,
) -> Json<Items<MemberView>> {
    Json(page.of(&state.status.borrow().members))
}

async fn uplinks(
    State(state): State<AdminState>,
    Query(page): Query<Page>,
) -> Json<Items<UplinkView>> {
    Json(page.of(&state.status.borrow().uplinks))
}

async fn sinks(
    Extension(extras): Extension<Extras>,
    Query(page): Query<Page>,
) -> Json<Items<SinkView>> {
    Json(page.of(&extras.sinks.snapshot()))
}

impl Page {
    fn first() -> usize {
        1
    }

    fn limit() -> usize {
        LIMIT_DEFAULT
    }

    fn of<T: Clone>(self, list: &[T]) -> Items<T> {
        let limit = self.limit.clamp(1, LIMIT_MAX);
        let skipped = self.page.saturating_sub(1).saturating_mul(limit);
        let items = list.iter().skip(skipped).take(limit).cloned().collect();
        Items { items, total: list.len() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_never_leave_the_list_or_their_bounds() {
        let list: Vec<usize> = (0..2_500).collect();
        let of = |page, limit| {
            let items = Page { page, limit }.of(&list);
            assert_eq!(items.total, 2_500);
            (items.items.first().copied(), items.items.len())
        };
        assert_eq!(of(1, 100), (Some(0), 100));
        assert_eq!(of(3, 1_000), (Some(2_000), 500));
        assert_eq!(of(0, 0), (Some(0), 1));
        assert_eq!(of(1, usize::MAX), (Some(0), 1_000));
        assert_eq!(of(usize::MAX, usize::MAX), (None, 0));
    }
}
