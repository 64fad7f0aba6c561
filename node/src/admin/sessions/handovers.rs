//! `GET /api/v1/handovers`: incoming and outgoing handovers, and the latest arrivals.

use std::cmp::Reverse;
use std::time::Duration;

use axum::extract::{Query as UrlQuery, State};
use axum::http::Uri;
use axum::{Extension, Json};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use verge_broker_core::shard::api::{Answer, ClientFilter, HandoverView, Query};
use verge_service::admin::guard::Caller;
use verge_service::admin::page::{ApiError, Page, PageQuery};

use super::clients::NameQuery;
use crate::admin::mesh_wide::{MeshPage, NodeQuery, ScopeQuery};
use crate::admin::views::time_of;
use crate::admin::{Admin, Shared};
use crate::mesh::view::MeshView;

/// An entry of `GET /api/v1/handovers`
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub(crate) struct HandoverAnswer {
    client: String,
    /// `taking` or `giving`.
    side: String,
    from: String,
    to: String,
    /// How far it is, or how it ended.
    state: String,
    ended: bool,
    /// The epoch of the log that moves.
    log_epoch: u64,
    /// The epoch it moves for.
    epoch: u64,
    /// When it began: for a session that is taken, when its client came.
    began_at: String,
    /// How long it runs, or ran: with the wait for late messages, `handover.linger` at least.
    age_ms: u64,
    /// Until the client was served; `null`: no client waited, or it waits still.
    served_after_ms: Option<u64>,
    /// Until all was here that the session was owed when its old owner let go of it.
    imported_after_ms: Option<u64>,
    /// Entries that were pulled.
    entries: u64,
}

impl HandoverAnswer {
    /// Its place in a list.
    fn rank(&self) -> impl Ord {
        (self.ended, Reverse(time_of(&self.began_at)))
    }

    fn of(view: HandoverView, mesh: &MeshView) -> Self {
        Self {
            client: view.client.to_string(),
            side: view.side.as_str().to_owned(),
            from: mesh.name_of(view.from),
            to: mesh.name_of(view.to),
            state: view.state.to_owned(),
            ended: view.ended,
            log_epoch: view.fragment.epoch,
            epoch: view.claim.epoch,
            began_at: verge_runtime::clock::rfc3339(view.began_at),
            age_ms: millis(view.age),
            served_after_ms: view.served_after.map(millis),
            imported_after_ms: view.imported_after.map(millis),
            entries: view.entries,
        }
    }
}

/// Handovers that run, then those that ended; the latest first
#[utoipa::path(get, path = "/api/v1/handovers", tag = "clients",
    params(PageQuery, NameQuery, ScopeQuery, NodeQuery),
    responses((status = OK, body = MeshPage<HandoverAnswer>)))]
pub(in crate::admin) async fn handovers(
    State(admin): Shared,
    Extension(caller): Extension<Caller>,
    uri: Uri,
    UrlQuery(page): UrlQuery<PageQuery>,
    UrlQuery(names): UrlQuery<NameQuery>,
    UrlQuery(scope): UrlQuery<ScopeQuery>,
) -> Result<Json<MeshPage<HandoverAnswer>>, ApiError> {
    let own = async |page| {
        let (filter, mut list) = (ClientFilter::from(names), admin.handover_views().await?);
        list.retain(|view| filter.matches(&view.client));
        list.sort_by_key(|view| (view.ended, Reverse(view.began_at)));
        let mesh = admin.mesh.load();
        Ok(Page::of(list, page).map(|view| HandoverAnswer::of(view, &mesh)))
    };
    Ok(Json(match scope.is_mesh() {
        true => admin.merged((&caller, &uri, page), own, |a, b| a.rank().cmp(&b.rank())).await?,
        false => own(page).await?.into(),
    }))
}

impl Admin {
    pub(in crate::admin) async fn handover_views(&self) -> Result<Vec<HandoverView>, ApiError> {
        let answers = self.ask(Query::Handovers).await?.into_iter();
        let of = |answer| if let Answer::Handovers(list) = answer { Some(list) } else { None };
        Ok(answers.filter_map(of).flatten().collect())
    }
}

pub(crate) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
