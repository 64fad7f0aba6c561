//! `GET /api/v1/handovers`: incoming and outgoing handovers, and the latest arrivals.

use std::cmp::Reverse;
use std::time::Duration;

use axum::Json;
use axum::extract::{Query as UrlQuery, State};
use serde::Serialize;
use verge_broker_core::shard::api::{Answer, HandoverView, Query};

use super::page::{Page, PageQuery};
use super::{Paged, Shared, views};
use crate::mesh::view::MeshView;

/// An entry of `GET /api/v1/handovers`
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct HandoverAnswer {
    client: String,
    /// `taking` or `giving`.
    side: &'static str,
    from: String,
    to: String,
    /// How far it is, or how it ended.
    state: &'static str,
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
    fn of(view: HandoverView, mesh: &MeshView) -> Self {
        Self {
            client: view.client.to_string(),
            side: view.side.as_str(),
            from: mesh.name_of(view.from),
            to: mesh.name_of(view.to),
            state: view.state,
            ended: view.ended,
            log_epoch: view.fragment.epoch,
            epoch: view.claim.epoch,
            began_at: views::rfc3339(view.began_at),
            age_ms: millis(view.age),
            served_after_ms: view.served_after.map(millis),
            imported_after_ms: view.imported_after.map(millis),
            entries: view.entries,
        }
    }
}

/// `GET /api/v1/handovers`: those that run, then those that ended; the last ones first.
pub(super) async fn handovers(
    State(admin): Shared,
    UrlQuery(query): UrlQuery<PageQuery>,
) -> Paged<HandoverAnswer> {
    let answers = admin.ask(Query::Handovers).await?.into_iter();
    let of = |answer| if let Answer::Handovers(list) = answer { Some(list) } else { None };
    let mut list: Vec<HandoverView> = answers.filter_map(of).flatten().collect();
    list.sort_by_key(|view| (view.ended, Reverse(view.began_at)));
    let mesh = admin.mesh.load();
    let Page { items, page, limit, total } = Page::of(list, query);
    let items = items.into_iter().map(|view| HandoverAnswer::of(view, &mesh)).collect();
    Ok(Json(Page { items, page, limit, total }))
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
