//! `GET /api/v1/history`: the last hour of the overview's figures. Each node keeps its own, in memory.

use std::collections::VecDeque;
use std::sync::Weak;
use std::time::Duration;

use axum::extract::{Query, State};
use axum::http::Method;
use axum::{Extension, Json};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use verge_runtime::clock::wall;
use verge_service::admin::guard::Caller;
use verge_service::admin::page::ApiError;
use verge_service::admin::remote::Call;

use super::ledger::mesh::Unanswered;
use super::mesh_wide::{NodeQuery, ScopeQuery};
use super::{Admin, Shared};

const STEP_MS: u64 = 20_000;
const STEPS: usize = 180;

#[derive(Default)]
pub(super) struct Recorded(Mutex<Series>);

/// One value for each step, the latest last.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
struct Series {
    /// Connected clients at the step's end.
    #[schema(value_type = Vec<u64>)]
    clients: VecDeque<u64>,
    /// Waiting messages and rows at its end.
    #[schema(value_type = Vec<u64>)]
    backlog: VecDeque<u64>,
    /// Messages received during it.
    #[schema(value_type = Vec<u64>)]
    received: VecDeque<u64>,
    /// Messages sent during it.
    #[schema(value_type = Vec<u64>)]
    sent: VecDeque<u64>,
    /// Messages dropped during it.
    #[schema(value_type = Vec<u64>)]
    dropped: VecDeque<u64>,
}

#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(super) struct HistoryAnswer {
    /// When the last step ended, in milliseconds since 1970.
    end_ms: u64,
    /// The length of a step.
    step_ms: u64,
    #[serde(flatten)]
    series: Series,
    /// The nodes whose figures are missing.
    unanswered: Vec<Unanswered>,
}

impl Series {
    fn columns(&mut self) -> [&mut VecDeque<u64>; 5] {
        [
            &mut self.clients,
            &mut self.backlog,
            &mut self.received,
            &mut self.sent,
            &mut self.dropped,
        ]
    }

    fn push(&mut self, values: [u64; 5]) {
        for (column, value) in self.columns().into_iter().zip(values) {
            column.drain(..(column.len() + 1).saturating_sub(STEPS));
            column.push_back(value);
        }
    }

    /// Adds by age, so that a node's wrong clock does not matter.
    fn add(&mut self, mut other: Self) {
        for (ours, theirs) in self.columns().into_iter().zip(other.columns()) {
            (ours.len()..theirs.len().min(STEPS)).for_each(|_| ours.push_front(0));
            ours.iter_mut()
                .rev()
                .zip(theirs.iter().rev())
                .for_each(|(sum, more)| *sum = sum.saturating_add(*more));
        }
    }
}

/// Takes a sample at each whole step of the wall clock.
pub(crate) async fn record(admin: Weak<Admin>) {
    let (mut totals, mut gauges) = ([0; 3], (0, 0));
    loop {
        let left = STEP_MS - wall().0 % STEP_MS;
        tokio::time::sleep(Duration::from_millis(if left < STEP_MS / 20 {
            left + STEP_MS
        } else {
            left
        }))
        .await;
        let Some(admin) = admin.upgrade() else { return };
        admin.sample_link_backlogs().await;
        gauges = admin
            .counts()
            .await
            .map_or(gauges, |it| (it.connected, it.held + admin.outbound_backlog()));
        let before = std::mem::replace(&mut totals, admin.message_totals());
        let [received, sent, dropped] = [0, 1, 2].map(|at| totals[at].saturating_sub(before[at]));
        admin.dashboard.history.0.lock().push([gauges.0, gauges.1, received, sent, dropped]);
    }
}

/// Clients, backlog and messages of the last hour, or since the node's start
#[utoipa::path(get, path = "/api/v1/history", tag = "mesh", params(ScopeQuery, NodeQuery),
    responses((status = OK, body = HistoryAnswer)))]
pub(super) async fn history(
    State(admin): Shared,
    Extension(caller): Extension<Caller>,
    Query(scope): Query<ScopeQuery>,
) -> Result<Json<HistoryAnswer>, ApiError> {
    let (series, end_ms) = (admin.dashboard.history.0.lock().clone(), wall().0 / STEP_MS * STEP_MS);
    let mut answer = HistoryAnswer { end_ms, step_ms: STEP_MS, series, unanswered: Vec::new() };
    if scope.is_mesh() {
        caller.may_ask_peers()?;
        let (others, unanswered) =
            admin.gather::<HistoryAnswer>(&Call::new(&Method::GET, "/api/v1/history")).await;
        others.into_iter().for_each(|(_, it)| answer.series.add(it.series));
        answer.unanswered = unanswered;
    }
    Ok(Json(answer))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_hour_is_kept_and_a_younger_node_adds_to_its_end() {
        let (mut old, mut young) = <(Series, Series)>::default();
        (0..200).for_each(|step| old.push([step; 5]));
        young.push([1_000; 5]);
        young.add(old);
        assert!(young.sent.into_iter().eq((20..199).chain([1_199])));
    }
}
