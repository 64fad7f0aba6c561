//! Admin requests between nodes, over the mesh's links or through a [tunnel](super::tunnel).
//!
//! Any node can thus show the whole mesh, without knowing other nodes' admin addresses or
//! credentials. The asking node has checked its caller's role. The answering node serves only the
//! routes of [`is_served`], and only to the nodes that it trusts.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use axum::Router;
use axum::body::{Body, to_bytes};
use axum::http::{Method, Request, StatusCode, header};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use hyper::service::Service as _;
use hyper_util::service::TowerToHyperService;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::{Semaphore, mpsc, oneshot};
use verge_broker_types::report::logged;
use verge_config::Config;
use verge_config::security::AdminRole;
use verge_mesh_proto::relay_proof::Prover;
use verge_mesh_proto::wire::TUNNELLED_ADMIN;
use verge_model::{NodeId, NodeKey};
use verge_runtime::clock::{rfc3339, wall};

use super::audit::{Audit, Entry, Subject};
use super::guard::Caller;
use super::page::ApiError;
use super::roles::{FUNCTION_LOGS, QUERY_PATH, is_job_document, role_for};
use super::tunnel::{Event, Tunnels};

/// Largest body of a request or response.
pub const BODY_BYTES_MAX: usize = 1 << 20;

/// Frames that wait for the admin thread. More are dropped.
const INBOX_MAX: usize = 1_024;

/// Calls of this node that await their replies, so that those fit into the inbox. More wait.
const ASKING_MAX: usize = 512;

/// How long a tunnel may take to open.
const OPENING_MAX: Duration = Duration::from_secs(2);

/// Requests of other nodes that run at once. More get 429.
const SERVING_MAX: usize = 16;

const ACCESS_TEST_PATH: &str = "/api/v1/auth/test";

/// The lists that other nodes may read, below `/api/v1/`.
const READS: [&str; 28] = [
    "usage",
    "alarm-history",
    "drain",
    "sites",
    "jobs",
    "things",
    "files",
    "queues",
    "audit",
    "history",
    "logs",
    "status",
    "clients",
    "dead-letters",
    "function-logs",
    "functions",
    "handovers",
    "ledger",
    "members",
    "node",
    "outbox",
    "overview",
    "rules",
    "sessions",
    "sinks",
    "subscriptions",
    "traces",
    "warnings",
];

/// The routes that change settings, below `/api/v1/`.
const SETTINGS: [&str; 11] = [
    "jobs",
    "files",
    "queues",
    "acl",
    "bans",
    "functions",
    "revoked-nodes",
    "rules",
    "settings",
    "user-imports",
    "users",
];

/// Those that manage nodes.
const FLEET: [&str; 6] = ["ca", "config", "confinement", "grants", "join-tokens", "units"];

/// Routes whose handlers decide which node may call them.
const BETWEEN_NODES: &str = "/mesh/";

/// Hands a frame to the link to a node.
pub type Transmit = Box<dyn Fn(NodeKey, Bytes) + Send + Sync>;

/// Asks other nodes, and answers them.
pub struct Remote {
    transmit: Transmit,
    peers: Vec<NodeId>,
    /// `settings.issuers`
    issuers: Vec<NodeId>,
    /// All members are one user's, on loopback.
    is_dev: bool,
    audit: std::sync::OnceLock<Arc<Audit>>,
    next_id: AtomicU64,
    waiting: Mutex<BTreeMap<(NodeKey, u64), oneshot::Sender<Reply>>>,
    asking: Semaphore,
    own: NodeKey,
    tunnels: Mutex<Option<Tunnels>>,
    /// The calls that wait for a tunnel to each node.
    opening: Mutex<BTreeMap<NodeKey, Vec<oneshot::Sender<()>>>>,
    frames: Mutex<Option<mpsc::Receiver<(NodeId, Bytes)>>>,
}

/// How a frame gets to another node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Way {
    Link,
    /// Through regional nodes.
    Tunnel,
}

/// Where the mesh's thread puts the frames of other nodes.
#[derive(Debug, Clone)]
pub struct Inbox(mpsc::Sender<(NodeId, Bytes)>);

/// A request to another node.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Call {
    /// The HTTP method.
    pub method: String,
    /// The path and query.
    pub uri: String,
    pub body: Bytes,
}

/// Its status and JSON body.
#[derive(Debug, Serialize, Deserialize)]
pub struct Reply {
    /// The HTTP status.
    pub status: u16,
    pub body: Bytes,
}

/// The body of an admin frame, in postcard. Add variants only at the end.
#[derive(Serialize, Deserialize)]
enum Frame {
    Call(u64, Call),
    Reply(u64, Reply),
}

impl Inbox {
    /// Takes a frame, unless too many wait.
    pub fn put(&self, from: NodeId, frame: Bytes) {
        if frame.len() <= 2 * BODY_BYTES_MAX {
            let _ = self.0.try_send((from, frame));
        }
    }
}

impl Remote {
    /// The two ends: for the admin API, and for the mesh's thread.
    #[must_use]
    pub fn new(config: &Config, transmit: Transmit) -> (Arc<Self>, Inbox) {
        let (inbox, frames) = mpsc::channel(INBOX_MAX);
        let this = Self {
            transmit,
            peers: config.admin.peers.clone(),
            issuers: config.settings.issuers.clone(),
            is_dev: config.mesh.dev,
            audit: <_>::default(),
            // A reply to a call from before a restart must match none.
            next_id: AtomicU64::new(rand::random()),
            waiting: Mutex::default(),
            asking: Semaphore::new(ASKING_MAX),
            own: config.node.id.key(),
            tunnels: Mutex::default(),
            opening: Mutex::default(),
            frames: Mutex::new(Some(frames)),
        };
        (Arc::new(this), Inbox(inbox))
    }

    /// Another node's reply; `None` if there was none within `time`.
    pub async fn ask(&self, node: NodeKey, call: Call, time: Duration) -> Option<Reply> {
        self.ask_by(Way::Link, node, call, time).await
    }

    /// Lets this node open and accept tunnels.
    pub fn prove_with(&self, prover: Arc<dyn Prover>) {
        *self.tunnels.lock() = Some(Tunnels::new(self.own, prover));
    }

    /// Like [`Self::ask`]. `time` begins when the call is sent.
    pub async fn ask_by(
        &self,
        way: Way,
        node: NodeKey,
        call: Call,
        time: Duration,
    ) -> Option<Reply> {
        let _place = self.asking.acquire().await.ok()?;
        if way == Way::Tunnel {
            self.open_tunnel(node).await?;
        }
        let (id, (reply, replied)) =
            (self.next_id.fetch_add(1, Ordering::Relaxed), oneshot::channel());
        self.waiting.lock().insert((node, id), reply);
        let _waiting = Waiting(self, (node, id));
        self.send(way, node, &Frame::Call(id, call));
        tokio::time::timeout(time, replied).await.ok()?.ok()
    }

    /// The latest entries of the audit log, the latest first. It blocks.
    #[must_use]
    pub fn audit_entries(&self) -> Vec<serde_json::Value> {
        self.audit.get().map(|it| it.latest()).unwrap_or_default()
    }

    pub(crate) fn audit_to(&self, audit: &Arc<Audit>) {
        self.audit.get_or_init(|| Arc::clone(audit));
    }

    /// Records what another node has asked for. It blocks.
    pub(crate) fn audit(&self, entry: &Entry) {
        self.audit.get().inspect(|it| it.record(entry));
    }

    /// Takes frames, and answers calls with `routes`. It never returns.
    pub(crate) async fn run(self: Arc<Self>, routes: Router) {
        let (mut frames, places) =
            (self.frames.lock().take(), Arc::new(Semaphore::new(SERVING_MAX)));
        while let Some(frames) = &mut frames
            && let Some((from, bytes)) = frames.recv().await
        {
            let (way, bytes) = match *bytes {
                [TUNNELLED_ADMIN, ..] => (Way::Tunnel, self.take_tunnelled(&from, &bytes[1..])),
                _ => (Way::Link, Some(bytes)),
            };
            let Some(bytes) = bytes else { continue };
            match postcard::from_bytes(&bytes) {
                Ok(Frame::Reply(id, reply)) => {
                    if let Some(waiting) = self.waiting.lock().remove(&(from.key(), id)) {
                        let _ = waiting.send(reply);
                    }
                }
                Ok(Frame::Call(id, call)) => {
                    let (this, routes) = (Arc::clone(&self), routes.clone());
                    let place = Arc::clone(&places).try_acquire_owned();
                    tokio::spawn(async move {
                        let response = match &place {
                            Ok(_) => this.answer(&from, call, routes).await.into_response(),
                            Err(_) => {
                                ApiError::new(StatusCode::TOO_MANY_REQUESTS, "the node is busy")
                                    .into_response()
                            }
                        };
                        this.send(way, from.key(), &Frame::Reply(id, Reply::of(response).await));
                    });
                }
                Err(error) => tracing::debug!(%from, %error, "an admin frame is not understood"),
            }
        }
        std::future::pending().await
    }

    async fn answer(
        &self,
        from: &NodeId,
        call: Call,
        routes: Router,
    ) -> Result<Response, ApiError> {
        let role = if self.trusts(from) { AdminRole::Operator } else { AdminRole::Viewer };
        let caller = Caller { name: format!("node {from}"), role, stamp: None, is_peer: true };
        let request = Request::builder().method(call.method.as_str()).uri(call.uri);
        let request = request
            .header(header::CONTENT_TYPE, "application/json")
            .extension(caller)
            .extension(from.clone());
        let request = request.body(Body::from(call.body)).map_err(ApiError::invalid)?;
        let (method, path) = (request.method(), request.uri().path());
        if !self.admits(from, method, path) {
            let why = format!("add {from} to admin.peers of the node that was asked");
            return Err(ApiError::new(StatusCode::FORBIDDEN, why));
        }
        if !is_served(method, path)
            && !is_for_issuer(method, path)
            && !path.starts_with(BETWEEN_NODES)
        {
            return Err(ApiError::new(
                StatusCode::FORBIDDEN,
                "this route is not served to other nodes",
            ));
        }
        let is_change = method != Method::GET && !path.starts_with(BETWEEN_NODES);
        let (role, method, path) =
            (role_for(method, path), method.to_string(), logged(path).to_owned());
        if is_change {
            tracing::info!(%from, %method, path, "admin request of another node");
        }
        let audit = self.audit.get().filter(|_| is_change && role > AdminRole::Viewer).cloned();
        if let Some(audit) = &audit {
            audit.require_room().await?;
        }
        let Ok(response) = TowerToHyperService::new(routes).call(request).await;
        if let Some(audit) = audit {
            let (caller, peer, status) =
                (format!("node {from}"), from.to_string(), response.status().as_u16());
            let subject = response.extensions().get::<Subject>().map(|it| it.0.clone());
            let entry =
                Entry { at: rfc3339(wall()), caller, role, peer, method, path, subject, status };
            // A failure to write is in the node's log.
            let _ = tokio::task::spawn_blocking(move || audit.record(&entry)).await;
        }
        Ok(response)
    }

    /// Whether a node may read what only an operator may.
    fn trusts(&self, node: &NodeId) -> bool {
        match self.peers.is_empty() {
            true => self.is_dev || self.issuers.contains(node),
            false => self.peers.contains(node),
        }
    }

    /// Without `admin.peers`, any member may read lists. Kicks, traces, logs and SQL are then for
    /// the issuers, since a roadside unit may be stolen. Without issuers, SQL, dead letters, logs, reloads, drains and deletions are refused.
    fn admits(&self, from: &NodeId, method: &Method, path: &str) -> bool {
        if path.starts_with(BETWEEN_NODES) {
            return true;
        }
        if !self.peers.is_empty() {
            return self.peers.contains(from);
        }
        let list = list_of(path).unwrap_or_default();
        if is_for_issuer(method, path) {
            return self.issuers.contains(from) || (self.is_dev && FLEET.contains(&list));
        }
        let deletes = method == Method::DELETE && list != "traces";
        let drains = list == "drain" && method != Method::GET;
        if deletes || drains || ["audit", "auth", "dead-letters", "logs", "reload"].contains(&list)
        {
            return self.trusts(from);
        }
        let shows_payloads =
            ["/api/v1/traces", FUNCTION_LOGS].iter().any(|root| path.starts_with(root))
                || is_job_document(path);
        let reads_list = method == Method::GET && !shows_payloads;
        self.is_dev
            || reads_list
            || self.issuers.contains(from)
            || (self.issuers.is_empty() && path != QUERY_PATH)
    }

    fn send(&self, way: Way, node: NodeKey, frame: &Frame) {
        let Ok(bytes) = postcard::to_stdvec(frame).map(Bytes::from) else { return };
        // Under the lock, so that a tunnel's frames leave in the order of their numbers.
        let mut tunnels = self.tunnels.lock();
        let bytes = match (way, frame) {
            (Way::Link, _) => Some(bytes),
            (Way::Tunnel, Frame::Call(..)) => {
                tunnels.as_mut().and_then(|it| it.seal_call(node, bytes))
            }
            (Way::Tunnel, Frame::Reply(..)) => {
                tunnels.as_mut().and_then(|it| it.seal_reply(node, bytes))
            }
        };
        bytes.into_iter().for_each(|bytes| (self.transmit)(node, bytes));
    }

    async fn open_tunnel(&self, node: NodeKey) -> Option<()> {
        let (ready, is_ready) = oneshot::channel();
        {
            let (mut tunnels, mut opening) = (self.tunnels.lock(), self.opening.lock());
            let check = tunnels.as_mut()?.check(node).ok()?;
            opening.retain(|_, calls| {
                calls.retain(|call| !call.is_closed());
                !calls.is_empty()
            });
            opening.entry(node).or_default().push(ready);
            (self.transmit)(node, check);
        }
        tokio::time::timeout(OPENING_MAX, is_ready).await.ok()?.ok()
    }

    /// The call or reply that a tunnel's frame carries.
    fn take_tunnelled(&self, from: &NodeId, frame: &[u8]) -> Option<Bytes> {
        let mut tunnels = self.tunnels.lock();
        match tunnels.as_mut()?.handle(from, frame) {
            Ok(Event::Frame(bytes)) => return Some(bytes),
            Ok(Event::Send(bytes)) => (self.transmit)(from.key(), bytes),
            Ok(Event::Ready) => {
                let calls = self.opening.lock().remove(&from.key());
                calls.into_iter().flatten().for_each(|call| _ = call.send(()));
            }
            Ok(Event::Ignored) => {}
            Err(cause) => tracing::warn!(%from, %cause, "a node without a link is not authentic"),
        }
        None
    }
}

/// Whether other nodes may make this request.
pub fn is_served(method: &Method, path: &str) -> bool {
    let list = list_of(path);
    match *method {
        Method::GET => path == "/metrics" || list.is_some_and(|list| READS.contains(&list)),
        Method::POST => {
            matches!(path, QUERY_PATH | ACCESS_TEST_PATH)
                || matches!(list, Some("dead-letters" | "drain" | "reload"))
                || (list == Some("clients") && path.ends_with("/kick"))
        }
        Method::PUT => {
            list == Some("traces") || (list == Some("clients") && path.ends_with("/keepalive"))
        }
        Method::DELETE => {
            matches!(list, Some("drain" | "traces" | "subscriptions" | "sessions"))
                || path.starts_with("/api/v1/outbox/")
        }
        _ => false,
    }
}

/// Whether only an issuer can answer this request, so that other nodes pass it on.
#[must_use]
pub fn is_for_issuer(method: &Method, path: &str) -> bool {
    let list = list_of(path).unwrap_or_default();
    match *method {
        Method::GET => matches!(list, "ca" | "join-tokens") || path == "/api/v1/config",
        // An upload is too large to pass on.
        Method::POST if list == "files" => false,
        Method::POST | Method::PUT | Method::DELETE => {
            SETTINGS.contains(&list) || FLEET.contains(&list)
        }
        _ => false,
    }
}

fn list_of(path: &str) -> Option<&str> {
    path.strip_prefix("/api/v1/")?.split('/').next()
}

/// Forgets a call when its caller stops waiting.
struct Waiting<'a>(&'a Remote, (NodeKey, u64));

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.waiting.lock().remove(&self.1);
    }
}

impl Call {
    /// A request without a body.
    pub fn new(method: &Method, uri: impl Into<String>) -> Self {
        Self { method: method.to_string(), uri: uri.into(), body: Bytes::new() }
    }
}

impl Reply {
    async fn of(response: Response) -> Self {
        let status = response.status().as_u16();
        match to_bytes(response.into_body(), BODY_BYTES_MAX).await {
            Ok(body) => Self { status, body },
            Err(_) => Self {
                status: StatusCode::BAD_REQUEST.as_u16(),
                body: r#"{"error":"the answer is too large for a mesh link: ask for fewer rows"}"#
                    .into(),
            },
        }
    }
}

impl IntoResponse for Reply {
    fn into_response(self) -> Response {
        let status = StatusCode::from_u16(self.status).unwrap_or(StatusCode::BAD_GATEWAY);
        (status, [(header::CONTENT_TYPE, "application/json")], self.body).into_response()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn security_without_peers_only_issuers_kick_trace_and_query() {
        let mut config = verge_config::Loader::new().resolve(verge_model::Role::Rsu).unwrap();
        let (office, road): (NodeId, NodeId) = ("office".parse().unwrap(), "road".parse().unwrap());
        let requests = [
            (Method::GET, "/api/v1/clients"),
            (Method::POST, "/api/v1/clients/car/kick"),
            (Method::GET, "/api/v1/traces/car"),
            (Method::POST, QUERY_PATH),
            (Method::POST, "/api/v1/drain"),
        ];
        let admitted = |config: &Config, from| {
            let (remote, _) = Remote::new(config, Box::new(|_, _| ()));
            requests.each_ref().map(|(method, path)| remote.admits(from, method, path))
        };
        assert_eq!(admitted(&config, &road), [true, true, true, false, false]);
        config.settings.issuers = vec![office.clone()];
        assert_eq!(admitted(&config, &road), [true, false, false, false, false]);
        assert_eq!(admitted(&config, &office), [true; 5]);
    }

    #[test]
    fn security_other_nodes_cannot_publish_or_change_settings() {
        for (method, path, is_allowed) in [
            (Method::GET, "/api/v1/sessions/car", true),
            (Method::POST, "/api/v1/clients/car/kick", true),
            (Method::GET, "/api/v1/users", false),
            (Method::GET, "/api/v1/subscribe", false),
            (Method::POST, "/api/v1/rules", false),
            (Method::POST, "/api/v1/publish", false),
            (Method::POST, "/api/v1/backup", false),
            (Method::DELETE, "/api/v1/members/a", false),
        ] {
            assert_eq!(is_served(&method, path), is_allowed, "{method} {path}");
        }
    }
}
