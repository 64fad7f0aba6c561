//! The HTTP server. It runs on its own thread, so requests do not slow MQTT clients.
//!
//! Shared with `verge-cloud`, which serves its own routes with it.

use std::io;
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::thread::{Builder, JoinHandle};
use std::time::Duration;

use axum::body::{Body, HttpBody as _, to_bytes};
use axum::extract::{DefaultBodyLimit, Request, State};
use axum::http::{HeaderValue, Method, StatusCode, header};
use axum::middleware::{Next, from_fn, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json, Router};
use futures_util::StreamExt as _;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::{Service, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::{Semaphore, watch};
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsAcceptor;
use verge_broker_types::report::logged;
use verge_config::Config;
use verge_config::security::AdminRole;
use verge_runtime::clock::{rfc3339, wall};
use verge_runtime::thread::on_this_thread;

use super::audit::{self, Audit};
use super::guard::{Caller, Guard, Rules};
use super::page::ApiError;
use super::remote::Remote;
use super::roles::{conceal, is_audited, operator_field, role_for};

/// Largest request body, unless a route allows more.
const BODY_BYTES_MAX: usize = 16 * 1024;

/// How long the server rests when the system gives no more sockets.
const REST: Duration = Duration::from_millis(100);

/// Most open connections of one address. Further ones wait to be accepted.
const CONNECTIONS_MAX: usize = 1_024;

/// Time for a TLS handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// What `admin.public_listen` serves.
const PUBLIC_PATHS: [&str; 4] = ["/healthz", "/readyz", "/metrics", "/api/v1/nearest"];

/// The TLS configuration for an address's next connection.
type Tls = Box<dyn Fn() -> Option<Arc<rustls::ServerConfig>> + Send + Sync>;

/// The admin API has its address, and waits to be served.
pub struct AdminServer {
    socket: TcpListener,
    addr: SocketAddr,
    /// The socket of `admin.public_listen`.
    public: Option<TcpListener>,
    public_tls: Option<Tls>,
    guard: Arc<Guard>,
    audit: Arc<Audit>,
    /// Takes the requests of other nodes.
    remote: Option<Arc<Remote>>,
}

impl std::fmt::Debug for AdminServer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("AdminServer").field("addr", &self.addr).finish_non_exhaustive()
    }
}

/// Why the admin API cannot be opened: one line for the operator.
#[derive(Debug, thiserror::Error)]
#[error("{}", self.line())]
pub struct AdminError {
    addr: SocketAddr,
    source: io::Error,
}

impl AdminError {
    fn line(&self) -> String {
        let Self { addr, source } = self;
        if source.kind() == io::ErrorKind::AddrInUse {
            format!(
                "port in use: admin API {addr}: choose another with --admin, one for each node of \
                 this machine"
            )
        } else {
            format!("admin API {addr}: {source}: check --admin")
        }
    }
}

impl AdminServer {
    /// Opens the address.
    ///
    /// # Errors
    /// It cannot be listened on.
    pub fn bind(addr: SocketAddr) -> Result<Self, AdminError> {
        let failed = |source| AdminError { addr, source };
        TcpListener::bind(addr).and_then(Self::of).map_err(failed)
    }

    /// The API on a socket that is open already.
    ///
    /// # Errors
    /// The socket cannot be used.
    pub fn of(socket: TcpListener) -> io::Result<Self> {
        socket.set_nonblocking(true)?;
        let addr = socket.local_addr()?;
        Ok(Self {
            socket,
            addr,
            public: None,
            public_tls: None,
            guard: Guard::new(addr),
            audit: Arc::default(),
            remote: None,
        })
    }

    /// The same, with the credentials, certificate, audit log and public address of `config`.
    ///
    /// # Errors
    /// One line that names the key and the cause.
    pub fn secured(mut self, config: &Config) -> Result<Self, String> {
        let access = &config.admin;
        self.guard.set(Rules::load(config).map_err(|error| error.to_string())?);
        if let Some(addr) = access.public_listen {
            let socket =
                TcpListener::bind(addr).and_then(|it| it.set_nonblocking(true).map(|()| it));
            self.public =
                Some(socket.map_err(|error| format!("admin.public_listen = {addr}: {error}"))?);
        }
        if let Some(path) = &access.audit_file {
            audit::open(path).map_err(|error| format!("admin.audit_file = {path:?}: {error}"))?;
        }
        let default = || config.node.data_dir.join("audit.log");
        *self.audit.0.lock() = Some(access.audit_file.clone().unwrap_or_else(default));
        Ok(self)
    }

    /// The same, with TLS at its public address: by `own`, or else with the admin address's certificate.
    #[must_use]
    pub fn with_public_tls(self, own: Option<Arc<rustls::ServerConfig>>) -> Self {
        let (guard, first) = (Arc::clone(&self.guard), self.guard.tls());
        // A reload that removes `admin.cert` must not turn it into plain HTTP.
        let tls = move || own.clone().or_else(|| guard.tls()).or_else(|| first.clone());
        Self { public_tls: Some(Box::new(tls)), ..self }
    }

    /// The same, which also answers other nodes over the mesh's links.
    #[must_use]
    pub fn with_remote(self, remote: Arc<Remote>) -> Self {
        remote.audit_to(&self.audit);
        Self { remote: Some(remote), ..self }
    }

    /// Who may use the API.
    #[must_use]
    pub fn guard(&self) -> &Arc<Guard> {
        &self.guard
    }

    /// The address, with the port it really has.
    #[must_use]
    pub fn addr(&self) -> SocketAddr {
        self.addr
    }

    /// Serves `routes` until `stop` is true.
    ///
    /// # Errors
    /// The system gives no thread.
    pub fn serve(
        self,
        routes: Router,
        mut stop: watch::Receiver<bool>,
    ) -> io::Result<JoinHandle<()>> {
        // Before the node says that it is ready.
        self.guard.make_automatic_key();
        Builder::new().name("admin".into()).spawn(move || {
            on_this_thread(async move {
                tokio::select! {
                    () = self.run(routes) => {}
                    // An error says that the sender is gone, and with it the node.
                    _ = stop.wait_for(|stop| *stop) => {}
                }
            });
        })
    }

    /// Serves `routes` on the current runtime. It returns only if a socket cannot be used.
    pub async fn run(self, routes: Router) {
        let Self { socket, addr: _, public, public_tls, guard, audit, remote } = self;
        guard.make_automatic_key();
        if let Err(error) = audit.make_room() {
            tracing::error!(%error, "the audit log cannot be written, so changes are refused");
        }
        let routes = routes
            .fallback(async || {
                ApiError::new(StatusCode::NOT_FOUND, "no such path; see /openapi.json")
            })
            .layer(DefaultBodyLimit::max(BODY_BYTES_MAX))
            .layer(from_fn(errors_as_json))
            .layer(from_fn(conceal_from_viewers));
        if let Some(remote) = remote {
            tokio::spawn(remote.run(routes.clone()));
        }
        let state = (Arc::clone(&guard), audit);
        let guarded = routes
            .clone()
            .layer(from_fn_with_state(state, admit))
            .layer(from_fn_with_state(Arc::clone(&guard), refuse_web_pages));
        let public = async {
            let Some(socket) = public else { return Ok(()) };
            accept(socket, routes.layer(from_fn(public_only)), public_tls).await
        };
        let tls: Tls = Box::new(move || guard.tls());
        if let Err(error) = tokio::try_join!(accept(socket, guarded, Some(tls)), public) {
            tracing::error!(%error, "admin API ended");
        }
    }
}

/// Accepts connections, with TLS while `tls` gives a certificate.
async fn accept(socket: TcpListener, routes: Router, tls: Option<Tls>) -> io::Result<()> {
    let socket = tokio::net::TcpListener::from_std(socket)?;
    let places = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    loop {
        let place = Arc::clone(&places).acquire_owned().await.map_err(io::Error::other)?;
        let (stream, peer) = match socket.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::debug!(%error, "admin API: no connection");
                sleep(REST).await;
                continue;
            }
        };
        let (routes, tls) = (routes.clone(), tls.as_ref().and_then(|tls| tls()));
        tokio::spawn(async move {
            let _place = place;
            let Some(tls) = tls else { return answer(Box::new(stream), peer, routes).await };
            match timeout(HANDSHAKE_TIMEOUT, TlsAcceptor::from(tls).accept(stream)).await {
                Ok(Ok(stream)) => answer(Box::new(stream), peer, routes).await,
                Ok(Err(error)) => tracing::info!(%peer, %error, "admin API: TLS handshake failed"),
                Err(_) => tracing::debug!(%peer, "admin API: no TLS handshake in time"),
            }
        });
    }
}

trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for S {}

/// Serves a connection by HTTP/1.1, which every client speaks. `axum::serve` would bring HTTP/2 along,
/// more than half a megabyte of program that nobody asked for.
async fn answer(stream: Box<dyn Stream>, peer: SocketAddr, routes: Router) {
    let routes = TowerToHyperService::new(routes);
    let with_peer = service_fn(move |mut request: Request<Incoming>| {
        verge_runtime::idle::note_input();
        request.extensions_mut().insert(peer);
        routes.call(request)
    });
    // With a timer, who does not finish what it asks is left after half a minute.
    let served = http1::Builder::new()
        .timer(TokioTimer::new())
        .serve_connection(TokioIo::new(stream), with_peer);
    if let Err(error) = served.await {
        tracing::debug!(%error, "admin API: a connection ended early");
    }
}

/// Checks a request's credentials and role, and records every change in the audit log.
async fn admit(
    State((guard, audit)): State<(Arc<Guard>, Arc<Audit>)>,
    Extension(peer): Extension<SocketAddr>,
    mut request: Request,
    next: Next,
) -> Response {
    let (method, path) = (request.method().clone(), request.uri().path().to_owned());
    let headers = request.headers().clone();
    let caller = match guard.identify(peer, &path, &headers).await {
        Ok(caller) => caller,
        Err(refusal) => return with_challenge(refusal.into_response()),
    };
    let needed = role_for(&method, &path);
    request.extensions_mut().insert(caller.clone());
    if needed == AdminRole::Viewer {
        return next.run(request).await;
    }
    let withdrawal = guard.withdrawal(caller.clone(), needed);
    let run = async move || ending_at(withdrawal, next.run(request).await);
    if caller.role >= needed && !is_audited(&method, &path) {
        return run().await;
    } else if let Err(refusal) = audit.require_room().await {
        return refusal.into_response();
    }
    // A task of its own, so that a change is completed and recorded even if its caller hangs up.
    let changing = tokio::spawn(async move {
        let response = if caller.role < needed {
            let why = format!("this needs the role {needed:?}").to_lowercase();
            ApiError::new(StatusCode::FORBIDDEN, why).into_response()
        } else {
            run().await
        };
        let entry = audit::Entry {
            at: rfc3339(wall()),
            caller: caller.name,
            role: caller.role,
            peer: peer.to_string(),
            method: method.to_string(),
            path: logged(&path).to_owned(),
            subject: response.extensions().get::<audit::Subject>().map(|it| it.0.clone()),
            status: response.status().as_u16(),
        };
        // A failure to write is in the node's log.
        let _ = tokio::task::spawn_blocking(move || audit.record(&entry)).await;
        response
    });
    changing.await.unwrap_or_else(|error| {
        ApiError::new(StatusCode::INTERNAL_SERVER_ERROR, error.to_string()).into_response()
    })
}

/// Ends a response that is a stream when its caller's credentials are withdrawn.
fn ending_at(
    withdrawal: impl Future<Output = ()> + Send + 'static,
    response: Response,
) -> Response {
    response.map(|body| match body.size_hint().exact() {
        Some(_) => body,
        None => Body::from_stream(body.into_data_stream().take_until(withdrawal)),
    })
}

/// Only this node knows its caller's role, so this also covers what it has asked other nodes.
async fn conceal_from_viewers(request: Request, next: Next) -> Response {
    let role = request.extensions().get::<Caller>().map(|caller| caller.role);
    let field = operator_field(request.uri().path()).filter(|_| role < Some(AdminRole::Operator));
    let response = next.run(request).await;
    let Some(field) = field.filter(|_| response.status().is_success()) else { return response };
    let body = to_bytes(response.into_body(), usize::MAX).await.unwrap_or_default();
    let mut answer = serde_json::from_slice(&body).unwrap_or_default();
    conceal(&mut answer, field);
    Json(answer).into_response()
}

/// Gives the API's error body to the refusals of the router and the extractors, which are text.
async fn errors_as_json(request: Request, next: Next) -> Response {
    let is_probe = request.uri().path() == "/readyz";
    let response = next.run(request).await;
    let status = response.status();
    let is_json =
        response.headers().get(header::CONTENT_TYPE).is_some_and(|it| it == "application/json");
    if status.as_u16() < 400 || is_json || (is_probe && status.is_server_error()) {
        return response;
    }
    let text = to_bytes(response.into_body(), BODY_BYTES_MAX).await.unwrap_or_default();
    let line = Some(String::from_utf8_lossy(&text)).filter(|line| !line.is_empty());
    ApiError::new(status, line.unwrap_or(status.canonical_reason().unwrap_or_default().into()))
        .into_response()
}

fn with_challenge(mut response: Response) -> Response {
    if response.status() == StatusCode::UNAUTHORIZED {
        let challenge = HeaderValue::from_static("Basic realm=\"verge\", Bearer");
        response.headers_mut().insert(header::WWW_AUTHENTICATE, challenge);
    }
    response
}

async fn public_only(request: Request, next: Next) -> Response {
    let reads = matches!(*request.method(), Method::GET | Method::HEAD);
    if reads && PUBLIC_PATHS.contains(&request.uri().path()) {
        return next.run(request).await;
    }
    ApiError::new(StatusCode::NOT_FOUND, "this address serves only probes and metrics")
        .into_response()
}

/// A web page in a browser on this machine reaches loopback, too, but must not command a node.
async fn refuse_web_pages(
    State(guard): State<Arc<Guard>>,
    request: Request,
    next: Next,
) -> Response {
    let reads = matches!(*request.method(), Method::GET | Method::HEAD);
    if !reads && !guard.is_from_own_page(request.headers()) {
        let why = "commands from web pages are refused";
        return ApiError::new(StatusCode::FORBIDDEN, why).into_response();
    }
    next.run(request).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_in_use_is_named() {
        let held = AdminServer::bind(([127, 0, 0, 1], 0).into()).unwrap();
        let said = AdminServer::bind(held.addr()).unwrap_err().to_string();
        assert!(said.starts_with(&format!("port in use: admin API {}: ", held.addr())), "{said}");
    }
}
