//! `?node=NAME` and `?scope=mesh`: asks one other node, or all of them, through [`verge_service::admin::remote`].

use std::cmp::Ordering;
use std::time::Duration;

use axum::body::to_bytes;
use axum::extract::{Query, Request, State};
use axum::http::{Method, StatusCode, Uri};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use futures_util::future::join_all;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};
use verge_mesh_proto::MemberState;
use verge_model::NodeId;
use verge_runtime::clock::instant;
use verge_service::admin::guard::Caller;
use verge_service::admin::page::{ApiError, PAGE_ENTRIES_MAX, Page, PageQuery};
use verge_service::admin::remote::{BODY_BYTES_MAX, Call, Reply, Way, is_for_issuer, is_served};

use super::ledger::mesh::Unanswered;
use super::whole_mesh::WholeMesh;
use super::{Admin, Shared};
use crate::mesh::view::MemberView;

/// How long all nodes may take for a list. One that is slower is named.
pub(super) const GATHER_TIMEOUT: Duration = Duration::from_secs(2);

/// How long one node may take: a little longer than a query.
const FORWARD_TIMEOUT: Duration = Duration::from_secs(35);

/// How often a node is asked whether it knows a new setting.
const KNOWN_PERIOD: Duration = Duration::from_millis(100);

/// Which node answers.
#[derive(Debug, Default, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct NodeQuery {
    /// The node to ask, over the mesh's links; this one if left out.
    pub(super) node: Option<String>,
}

/// Whose entries are wanted.
#[derive(Debug, Clone, Copy, Default, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct ScopeQuery {
    /// This node's, or those of all nodes that answer.
    #[serde(default)]
    #[param(inline)]
    scope: Scope,
}

/// The same for what is spread over the mesh.
#[derive(Debug, Clone, Copy, Default, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct WideQuery {
    /// All nodes that answer (the default), or only this one.
    #[param(inline)]
    scope: Option<Scope>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
enum Scope {
    #[default]
    Node,
    Mesh,
}

/// A page of a list of one node or of all.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(super) struct MeshPage<T> {
    pub(super) items: Vec<T>,
    pub(super) page: usize,
    pub(super) limit: usize,
    pub(super) total: usize,
    /// With `scope=mesh`: the nodes whose entries are missing.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) unanswered: Option<Vec<Unanswered>>,
}

impl ScopeQuery {
    pub(super) fn is_mesh(self) -> bool {
        self.scope == Scope::Mesh
    }
}

impl WideQuery {
    /// Another node always asks for this one's part.
    pub(super) fn is_mesh(self, caller: &Caller) -> bool {
        self.scope != Some(Scope::Node) && !caller.is_peer
    }
}

impl<T> From<Page<T>> for MeshPage<T> {
    fn from(Page { items, page, limit, total }: Page<T>) -> Self {
        Self { items, page, limit, total, unanswered: None }
    }
}

impl Admin {
    /// Makes the same call at every other node that serves clients.
    pub(super) async fn gather<T: DeserializeOwned>(
        &self,
        call: &Call,
    ) -> (Vec<(String, T)>, Vec<Unanswered>) {
        self.gather_from(MemberView::is_broker, call, GATHER_TIMEOUT).await
    }

    /// Makes the same call at some other members.
    pub(super) async fn gather_from<T: DeserializeOwned>(
        &self,
        is_asked: impl Fn(&MemberView) -> bool,
        call: &Call,
        time: Duration,
    ) -> (Vec<(String, T)>, Vec<Unanswered>) {
        self.gather_in(&self.whole_mesh().await, is_asked, call, time).await
    }

    /// The same among members that the caller has too.
    pub(super) async fn gather_in<T: DeserializeOwned>(
        &self,
        mesh: &WholeMesh,
        is_asked: impl Fn(&MemberView) -> bool,
        call: &Call,
        time: Duration,
    ) -> (Vec<(String, T)>, Vec<Unanswered>) {
        let mut others = mesh.members();
        others.retain(|it| !it.is_self && it.state != "left" && is_asked(it));
        let asking = others.into_iter().map(|member| async move {
            let reply = self.ask_member(member, call.clone(), time).await;
            (member.node_id.clone(), reply.and_then(|reply| parsed(&reply)))
        });
        let (mut answers, mut unanswered) = (Vec::new(), Vec::new());
        for (node_id, answer) in join_all(asking).await {
            match answer {
                Ok(answer) => answers.push((node_id, answer)),
                Err(reason) => unanswered.push(Unanswered { node_id, reason }),
            }
        }
        unanswered.extend(mesh.left_out.clone());
        (answers, unanswered)
    }

    /// Waits until a path exists at every other node that serves clients, and names those where it may not.
    pub(super) async fn await_known(&self, path: String) -> Vec<Unanswered> {
        let (mesh, call) = (self.mesh.load_full(), &Call::new(&Method::GET, path));
        let others: Vec<_> = mesh
            .members
            .iter()
            .filter(|it| !it.is_self && it.state != "left" && it.serves_clients())
            .collect();
        let until = instant() + GATHER_TIMEOUT;
        let asking = others.into_iter().map(|member| async move {
            loop {
                tokio::time::sleep(KNOWN_PERIOD).await;
                let reply = self.ask_member(member, call.clone(), GATHER_TIMEOUT).await;
                if instant() > until
                    || !reply.as_ref().is_ok_and(|it| it.status == StatusCode::NOT_FOUND)
                {
                    let reason = reply.and_then(|it| parsed::<serde::de::IgnoredAny>(&it)).err()?;
                    return Some(Unanswered { node_id: member.node_id.clone(), reason });
                }
            }
        });
        join_all(asking).await.into_iter().flatten().collect()
    }

    /// A page of a list of all nodes. `own` gives a page of this node's, in the same `order`.
    pub(super) async fn merged<T: DeserializeOwned>(
        &self,
        (caller, uri, query): (&Caller, &Uri, PageQuery),
        own: impl AsyncFnOnce(PageQuery) -> Result<Page<T>, ApiError>,
        order: fn(&T, &T) -> Ordering,
    ) -> Result<MeshPage<T>, ApiError> {
        caller.may_ask_peers()?;
        let limit = query.end();
        if limit > PAGE_ENTRIES_MAX {
            let why = format!(
                "scope=mesh lists the first {PAGE_ENTRIES_MAX} entries: add a filter, or ask one node"
            );
            return Err(ApiError::invalid(why));
        }
        let call = Call::new(
            &Method::GET,
            format!("{}&limit={limit}", without(uri, &["scope", "page", "limit"])),
        );
        let (own, (others, unanswered)) =
            tokio::join!(own(PageQuery { page: 1, limit }), self.gather::<MeshPage<T>>(&call));
        let Page { mut items, mut total, .. } = own?;
        for (_, page) in others {
            total = total.saturating_add(page.total);
            items.extend(page.items);
        }
        items.sort_by(order);
        Ok(MeshPage { total, unanswered: Some(unanswered), ..Page::of(items, query).into() })
    }

    /// Passes a request to another node, and returns its response.
    pub(super) async fn forward(&self, node: &str, request: Request) -> Result<Response, ApiError> {
        let caller = request.extensions().get::<Caller>();
        caller.ok_or_else(|| ApiError::invalid("node: not at this address"))?.may_ask_peers()?;
        if !is_served(request.method(), request.uri().path()) {
            return Err(ApiError::invalid("node: this route answers only for the node itself"));
        }
        let mesh = self.mesh.load_full();
        let member = mesh.members.iter().find(|member| member.node_id == node);
        // A leaf knows few nodes, and leaves it to its regional node to find any other.
        let stranger = MemberView {
            node_id: node.to_owned(),
            state: MemberState::Alive.as_str(),
            ..<_>::default()
        };
        let may_exist = self.shared.is_leaf() && node.parse::<NodeId>().is_ok();
        let member = member.or(may_exist.then_some(&stranger)).ok_or_else(|| {
            ApiError::new(StatusCode::NOT_FOUND, format!("no node is named {node:?}"))
        })?;
        let is_metrics = request.uri().path() == "/metrics";
        let mut call = Call::new(request.method(), without(request.uri(), &["node"]));
        let body =
            to_bytes(request.into_body(), BODY_BYTES_MAX).await.map_err(ApiError::invalid)?;
        let time = if body.is_empty() { super::ANSWER_TIMEOUT } else { FORWARD_TIMEOUT };
        call.body = body;
        let reply = self.ask_member(member, call, time).await;
        let unreached = |why| ApiError::new(StatusCode::BAD_GATEWAY, format!("node {node}: {why}"));
        Ok(match reply.map_err(unreached)? {
            reply if is_metrics && reply.status == StatusCode::OK => {
                (super::scrape::CONTENT_TYPE, reply.body).into_response()
            }
            reply => reply.into_response(),
        })
    }

    pub(super) async fn ask_member(
        &self,
        member: &MemberView,
        call: Call,
        time: Duration,
    ) -> Result<Reply, String> {
        if !member.is_alive() {
            return Err("it is down".to_owned());
        }
        let key = member.node_id.parse::<NodeId>().map_err(|error| error.to_string())?.key();
        let (way, silent) = match member.linked {
            true => (Way::Link, "it did not answer in time"),
            false => (Way::Tunnel, "no link leads there"),
        };
        self.remote.ask_by(way, key, call, time).await.ok_or(silent.to_owned())
    }
}

/// Passes a request with `?node=NAME` to that node.
pub(super) async fn route_by_node(State(admin): Shared, request: Request, next: Next) -> Response {
    let node = Query::<NodeQuery>::try_from_uri(request.uri()).ok().and_then(|query| query.0.node);
    let (method, path) = (request.method(), request.uri().path());
    // Other methods of a path that is served are unknown, or change the whole mesh anyway.
    let is_other_method = !is_served(method, path)
        && [Method::GET, Method::POST].iter().any(|it| is_served(it, path));
    match node.filter(|node| *node != admin.node.node_id && !is_other_method) {
        Some(node) => admin.forward(&node, request).await.into_response(),
        None => next.run(request).await,
    }
}

/// Passes a request that needs an issuer on to the first that is in reach.
pub(super) async fn route_to_issuer(
    State(admin): Shared,
    request: Request,
    next: Next,
) -> Result<Response, ApiError> {
    let may_ask = request.extensions().get::<Caller>().is_some_and(|it| it.may_ask_peers().is_ok());
    let is_passed = may_ask && is_for_issuer(request.method(), request.uri().path());
    let (mesh, refusal) =
        (admin.mesh.load_full(), admin.settings.may_issue().err().filter(|_| is_passed));
    let issuers = admin.listeners.fleet().map_or(&[][..], |it| it.issuers());
    let in_reach = issuers.iter().filter_map(|name| {
        let member = mesh.members.iter().find(|it| it.node_id == name.as_str())?;
        ((member.linked || admin.shared.is_leaf()) && member.is_alive() && member.is_broker())
            .then_some(member)
    });
    let issuer = in_reach.min_by_key(|member| !member.linked);
    let Some((refusal, issuer)) = refusal.zip(issuer) else { return Ok(next.run(request).await) };
    let (parts, body) = request.into_parts();
    let conflict = |why: &str| ApiError::new(StatusCode::CONFLICT, format!("{refusal}, {why}"));
    let mut call = Call::new(&parts.method, without(&parts.uri, &["node"]));
    call.body = to_bytes(body, BODY_BYTES_MAX)
        .await
        .map_err(|_| conflict("since over 1 MiB is not passed on"))?;
    match admin.ask_member(issuer, call, FORWARD_TIMEOUT).await {
        Ok(reply) if reply.status != StatusCode::FORBIDDEN => Ok(reply.into_response()),
        _ if parts.method == Method::GET => {
            Ok(next.run(Request::from_parts(parts, <_>::default())).await)
        }
        Ok(_) => Err(conflict("or add this node to admin.peers there")),
        Err(_) => {
            let why = format!(
                "the issuer {} did not answer, and may have made the change",
                issuer.node_id
            );
            Err(ApiError::new(StatusCode::BAD_GATEWAY, why))
        }
    }
}

pub(super) fn parsed<T: DeserializeOwned>(reply: &Reply) -> Result<T, String> {
    if reply.status == StatusCode::OK {
        return serde_json::from_slice(&reply.body).map_err(|error| format!("its answer: {error}"));
    }
    let body: serde_json::Value = serde_json::from_slice(&reply.body).unwrap_or_default();
    Err(body["error"].as_str().map_or_else(|| format!("status {}", reply.status), str::to_owned))
}

/// A path with its query, less some parameters.
pub(super) fn without(uri: &Uri, names: &[&str]) -> String {
    let pairs = url::form_urlencoded::parse(uri.query().unwrap_or_default().as_bytes());
    let kept = pairs.filter(|(name, _)| !names.contains(&&**name));
    format!(
        "{}?{}",
        uri.path(),
        url::form_urlencoded::Serializer::new(String::new()).extend_pairs(kept).finish()
    )
}
