//! What a node holds for others: for a drain, for metrics, and before another node is decommissioned.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use axum::Json;
use axum::extract::{Path, State};
use axum::http::{Method, StatusCode};
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;
use utoipa::ToSchema;
use verge_broker_core::custody::{Holdings, Part};
use verge_broker_core::hub::reports::Loss;
use verge_broker_core::mail::Mail;
use verge_broker_core::shard::api::{Answer, DrainView, Query};
use verge_model::{NodeId, NodeKey};
use verge_runtime::clock;
use verge_service::admin::metrics::Families;
use verge_service::admin::page::ApiError;
use verge_service::admin::remote::Call;
use verge_storage::StoreError;

use super::mesh_wide::GATHER_TIMEOUT;
use super::{Admin, Shared, answer_of, busy};
use crate::mailbox::shard::Mailboxes;

/// A drain has failed when nothing has left the node for so long.
const STALLED_AFTER: Duration = Duration::from_secs(15);

/// How often a drain's progress is read.
const LOOK: Duration = Duration::from_millis(50);

/// Most nodes that an answer names.
const PEERS_NAMED: usize = 10;

/// What is still at a node.
#[derive(Debug)]
pub(crate) struct Remainder {
    pub(crate) view: DrainView,
    pub(crate) held: Holdings,
}

/// What a node holds for others.
#[derive(Debug, Serialize, ToSchema)]
pub(super) struct HeldAnswer {
    /// The sum of the parts.
    total: u64,
    /// Sessions, their messages, and each other kind of data that only this node has.
    parts: BTreeMap<&'static str, u64>,
    /// The first ten nodes for which the forward logs have messages, or whose absence keeps queues in transfer.
    waits_for: Vec<String>,
}

impl Remainder {
    /// Asks the shards first, so that the hub counts whatever their last clients have published.
    pub(crate) async fn of(mailboxes: &Mailboxes) -> Result<Self, ApiError> {
        let mut views = Vec::new();
        for mailbox in mailboxes.shards.iter() {
            let (answer, answered) = oneshot::channel();
            mailbox.put(Mail::Query(Query::Drain, Box::new(move |it| drop(answer.send(it)))));
            let Answer::Drain(view) = answer_of(answered).await? else { return Err(busy()) };
            views.push(view);
        }
        let view = views.into_iter().reduce(DrainView::with).unwrap_or_default();
        let (held, windows) =
            answer_of(mailboxes.hub.inspect(|hub| (hub.holdings(), hub.rules_with_open_windows())))
                .await?;
        let mut held = held.map_err(unreadable)?;
        // They become rows within a second of the last client's going.
        if view.on && view.connected == 0 {
            held[Part::Outbox] += windows;
        }
        Ok(Self { view, held })
    }

    pub(crate) fn total(&self) -> u64 {
        self.view.sessions + self.view.leaving + self.held.total()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.view.through && self.view.connected + self.total() == 0
    }

    /// Whether nothing of it has anywhere to go.
    pub(crate) fn is_stranded(&self) -> bool {
        self.view.on && self.view.alone && self.held[Part::Forwarded] + self.held[Part::Outbox] == 0
    }

    pub(super) fn answer(&self, admin: &Admin) -> HeldAnswer {
        let mesh = admin.mesh.load();
        let of_nodes = mesh.custody.iter().filter(|log| !mesh.is_region(log.peer));
        let mut peers = BTreeSet::from_iter(of_nodes.map(|log| mesh.name_of(log.peer)));
        if self.view.leaving > 0 {
            // It may hold messages that it has routed to the old place of those sessions.
            let region = mesh.members.iter().find(|it| it.is_self).map(|it| &it.region);
            let absent = mesh.members.iter().filter(|it| !it.is_alive() && it.serves_clients());
            let absent = absent.filter(|member| Some(&member.region) == region);
            peers.extend(absent.map(|member| member.node_id.clone()));
        }
        let sessions =
            [("sessions", self.view.sessions), ("queues_in_transfer", self.view.leaving)];
        HeldAnswer {
            total: self.total(),
            parts: self
                .held
                .parts()
                .map(|(part, count)| (part.name(), count))
                .chain(sessions)
                .collect(),
            waits_for: peers.into_iter().take(PEERS_NAMED).collect(),
        }
    }
}

/// Ends when a draining node is empty, or nothing more leaves it.
pub(crate) async fn emptied(mailboxes: &Mailboxes) {
    let mut progress = Progress::new(clock::instant());
    while let Ok(left) = Remainder::of(mailboxes).await
        && !left.is_empty()
    {
        if left.is_stranded() || progress.has_stalled(left.total(), clock::instant()) {
            if left.total() > 0 {
                tracing::warn!(sessions = left.view.sessions, held = %left.held, "not all was handed over; the rest stays on this disk");
            }
            break;
        }
        tokio::time::sleep(LOOK).await;
    }
}

/// Tells when a drain has stopped making progress.
#[derive(Debug)]
pub(crate) struct Progress {
    least: u64,
    since: Instant,
}

impl Progress {
    pub(crate) fn new(now: Instant) -> Self {
        Self { least: u64::MAX, since: now }
    }

    pub(crate) fn has_stalled(&mut self, total: u64, now: Instant) -> bool {
        if total < self.least {
            *self = Self { least: total, since: now };
        }
        self.since + STALLED_AFTER <= now
    }
}

#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(super) struct Waiting {
    messages: u64,
}

/// How many messages wait at this node for a member's subscribers
#[utoipa::path(get, path = "/api/v1/members/{node}/waiting", tag = "mesh",
    params(("node" = String, Path)),
    responses((status = OK, body = Waiting)))]
pub(super) async fn waiting(
    State(admin): Shared,
    Path(name): Path<String>,
) -> Result<Json<Waiting>, ApiError> {
    let node = name.parse::<NodeId>().map_err(ApiError::invalid)?.key();
    let loss = answer_of(admin.mailboxes.hub.inspect(move |hub| hub.loss_with(node))).await?;
    Ok(Json(Waiting { messages: loss.map_err(unreadable)?.waiting }))
}

/// Why decommissioning a node needs force, if it does.
pub(super) async fn objection(
    admin: &Admin,
    node: NodeKey,
    name: &str,
) -> Result<Option<String>, ApiError> {
    let loss = answer_of(admin.mailboxes.hub.inspect(move |hub| hub.loss_with(node))).await?;
    if answer_of(admin.mailboxes.hub.inspect(move |hub| hub.core().is_last_server(node))).await? {
        return Ok(Some(
            "is the last regional node of its region, and only it has the routes of the leaves: add \
             another first, or change mesh.topology to \"full\", or use --force"
                .to_owned(),
        ));
    }
    let Loss { held, waiting } = loss.map_err(unreadable)?;
    let Some(held) = held else {
        return Ok(Some(
            "has not reported here what it holds: ask a regional node that has had a link to it; \
             if it ran 0.2.0 or earlier, which report nothing, drain it first and use --force"
                .to_owned(),
        ));
    };
    let there = (held.total() > 0).then(|| format!("last reported that it holds {held}"));
    let here = (waiting > 0).then(|| format!("has {waiting} messages waiting for it here"));
    let call = Call::new(&Method::GET, format!("/api/v1/members/{name}/waiting"));
    let (answers, unanswered) = admin
        .gather_from::<Waiting>(|it| it.is_alive() && it.serves_clients(), &call, GATHER_TIMEOUT)
        .await;
    let elsewhere = answers
        .iter()
        .filter(|(_, it)| it.messages > 0)
        .take(PEERS_NAMED)
        .map(|(at, it)| format!("has {} messages waiting for it at {at}", it.messages));
    let silent = Vec::from_iter(unanswered.iter().take(PEERS_NAMED).map(|it| it.node_id.as_str()));
    let silent = (!silent.is_empty()).then(|| {
        format!("may have messages waiting for it at {}, which did not answer", silent.join(", "))
    });
    let causes = there.into_iter().chain(here).chain(elsewhere).chain(silent);
    let causes = Vec::from_iter(causes).join(", and ");
    Ok((!causes.is_empty())
        .then(|| format!("{causes}: start and drain it, or give them up with --force")))
}

pub(super) async fn metrics(admin: &Admin) -> Result<String, ApiError> {
    let (held, given_up) =
        answer_of(admin.mailboxes.hub.inspect(|hub| (hub.holdings(), hub.given_up()))).await?;
    let mut families = Families::default();
    for (metric, counts) in [
        (("custody_held", "What only this node holds for others"), held.map_err(unreadable)?),
        (
            ("custody_given_up_total", "What decommissioned nodes held by their last reports"),
            given_up,
        ),
    ] {
        counts
            .parts()
            .for_each(|(part, count)| families.add(metric, &[("part", part.name())], count as f64));
    }
    Ok(families.text())
}

/// The lines of `/readyz` about data that is at risk.
pub(super) fn warnings(admin: &Admin) -> impl Iterator<Item = String> {
    let count = admin.shared.router.pressure().half_full_queues();
    let queues = (count > 0).then(|| {
        format!(
            "queue: {count} session queues have reached half their bound; see `verge ctl ledger`"
        )
    });
    let away = admin.shared.soon_forgotten().into_iter().take(PEERS_NAMED).map(|node| {
        format!("decommission: {node} has been away for long, and messages wait for it: `verge ctl forget-node` gives them up, as mesh.forget_after does if it is set")
    });
    let damage = admin.disk.damaged_logs().map(|_| {
        "storage: the write-ahead log was damaged; check the disk, then remove the folder `damaged` from the data directory".to_owned()
    });
    let twins = admin.shared.disk_copies().twins.into_iter().take(PEERS_NAMED).map(|node| {
        format!(
            "twin: two nodes run as {node}, as from copies of one disk; stop one, drain the other \
             and give it a name of its own"
        )
    });
    let realms =
        admin.shared.realms.half_full().into_iter().take(PEERS_NAMED).map(|realm| {
            format!("queue: the queues of realm {realm:?} have reached half their quota")
        });
    let copies = &admin.shared.copies;
    let replicas = (copies.is_strict() && copies.buddy().is_none())
        .then(|| "storage: strict session replicas have no backup node".to_owned());
    queues.into_iter().chain(realms).chain(replicas).chain(away).chain(damage).chain(twins)
}

#[expect(clippy::needless_pass_by_value, reason = "for map_err")]
fn unreadable(error: StoreError) -> ApiError {
    ApiError::new(StatusCode::SERVICE_UNAVAILABLE, error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_new_low_is_progress() {
        let start = clock::instant();
        let mut progress = Progress::new(start);
        let looks = [(0, 9), (10, 8), (20, 12), (24, 9), (25, 8)];
        let stalled = looks
            .map(|(secs, total)| progress.has_stalled(total, start + Duration::from_secs(secs)));
        assert_eq!(stalled, [false, false, false, false, true]);
    }
}
