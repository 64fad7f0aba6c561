//! The state of every node, seen from one: status, alarms, logs, and targets for Prometheus.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use axum::extract::{Query, State};
use axum::http::{HeaderMap, Method, header};
use axum::{Extension, Json};
use parking_lot::Mutex;
use serde::Serialize;
use serde_json::Value;
use tokio::time::timeout;
use utoipa::ToSchema;
use verge_mesh_proto::MemberState;
use verge_model::{NodeId, Role};
use verge_runtime::clock::{instant, wall};
use verge_service::admin::guard::Caller;
use verge_service::admin::page::{ApiError, Page, PageQuery};
use verge_service::admin::remote::Call;
use verge_service::fleet::Fleet;
use verge_service::fleet::status::{Alarm, Status};
use verge_service::fleet::units::{UnitState, UnitView};
use verge_service::mesh::leaves;
use verge_service::telemetry::recent;

use crate::admin::ledger::mesh::Unanswered;
use crate::admin::mesh_wide::{GATHER_TIMEOUT, NodeQuery};
use crate::admin::settings::blocking;
use crate::admin::{Admin, Paged, Shared};
use crate::mesh::view::MemberView;

const CLOCK_OFFSET_MS_MAX: u64 = 2_000;
/// Messages and rows that may wait at a node for others, without an alarm.
const BACKLOG_MAX: u64 = 100_000;
/// A node whose mesh thread is busy for longer gives the rest of its status.
const TOPOLOGY_WITHIN: Duration = Duration::from_secs(1);

/// For how long later pages of a list show the answers of the first.
const PAGES_WITHIN: Duration = Duration::from_secs(10);

/// The last answers of all nodes, and when they came.
#[derive(Default)]
pub(in crate::admin) struct LastAnswers(Mutex<Option<(Instant, Vec<FleetNode>)>>);

/// A member, or a unit that should be one, with its status.
#[derive(Debug, Clone, Serialize, ToSchema)]
pub(super) struct FleetNode {
    pub(super) node_id: String,
    role: Option<String>,
    region: Option<String>,
    /// `alive`, `suspect`, `down` or `left`.
    state: &'static str,
    /// By how much its clock is ahead of the answering node's.
    clock_offset_ms: Option<i64>,
    /// `null` if it did not answer. Its alarms include `clock`.
    pub(super) status: Option<Status>,
    /// Why it did not.
    error: Option<String>,
    /// Its record; `null` at a leaf.
    unit: Option<UnitView>,
}

/// An alarm of a node. The kinds `clock` and `unreachable` are raised by the answering node.
#[derive(Debug, Serialize, ToSchema)]
pub(super) struct NodeAlarm {
    node_id: String,
    #[serde(flatten)]
    alarm: Alarm,
}

#[derive(Debug, Serialize, ToSchema)]
pub(super) struct ScrapeTarget {
    targets: Vec<String>,
    labels: BTreeMap<String, String>,
}

/// The fields `at`, `caller`, `role`, `peer`, `method`, `path`, `subject` and `status`.
#[derive(Debug, Serialize, ToSchema)]
#[schema(value_type = Object)]
pub(super) struct AuditEntry(Value);

impl Admin {
    /// The status, without what only the shards know.
    pub(crate) fn resources(&self, of: &Fleet) -> Status {
        let alarm = |line: String| match line.split_once(": ") {
            Some((
                kind @ ("disk" | "sessions" | "storage" | "memory" | "queue" | "decommission"
                | "twin" | "position" | "listeners" | "radio"),
                message,
            )) => Alarm::new(kind, message),
            Some(_) | None => Alarm::new("warning", line),
        };
        let mut raised: Vec<Alarm> = self.broker_warnings().into_iter().map(alarm).collect();
        raised
            .extend(self.shared.storage.trouble().map(|it| Alarm::new("storage", it.to_string())));
        let (backlog, uplink) = (self.outbound_backlog(), self.uplink_pending());
        let is_cloud =
            |it: &MemberView| it.linked && it.role.as_deref() == Some(Role::Cloud.as_str());
        if uplink > 0 && !self.mesh.load().members.iter().any(is_cloud) {
            raised.push(Alarm::new(
                "backlog",
                format!("{uplink} messages wait for the cloud tier, which is not linked"),
            ));
        } else if backlog > BACKLOG_MAX {
            raised.push(Alarm::new(
                "backlog",
                format!("{backlog} messages and rows wait for other nodes and destinations"),
            ));
        }
        if self.mesh.load().members.iter().any(is_cloud) {
            raised.extend(self.rules.stuck_sinks().map(|sink| {
                Alarm::new("backlog", format!("the cloud tier is linked, and takes no rows for {sink}: it has no such sink, or that fails"))
            }));
        }
        raised.extend(self.dashboard.backlogs.alarms());
        let region = &self.node.region;
        let is_abroad = |it: &MemberView| it.serves_clients() && it.region.as_ref() != Some(region);
        let is_leaf = self.shared.is_leaf();
        if !self.has_regional(region) && (is_leaf || self.mesh.load().members.iter().any(is_abroad))
        {
            let kept =
                if is_leaf { "; this leaf keeps its messages until there is one" } else { "" };
            raised.push(Alarm::new(
                "region",
                format!("{region:?} has no regional node, so no message enters or leaves it{kept}"),
            ));
        }
        let mut own = of.status(&self.listeners.expiries(), raised);
        (own.backlog, own.memory_max_bytes) = (backlog, self.shared.memory.bytes_max());
        own.reads_v2x = Some(!self.shared.extensions.v2x.decoded_topics().is_empty());
        own
    }

    async fn own_status(&self) -> Result<Status, ApiError> {
        let (counts, mut own) = (self.counts().await?, self.resources(self.fleet()?));
        (own.clients, own.backlog) = (counts.connected, own.backlog + counts.held);
        let topology = self.mailboxes.hub.inspect(|hub| leaves::describe(hub.core()));
        let (topology, backlogs) =
            tokio::join!(timeout(TOPOLOGY_WITHIN, topology), self.link_backlogs());
        (own.topology, own.link_backlogs) =
            (topology.ok().and_then(Result::ok).flatten(), backlogs);
        Ok(own)
    }

    /// The first page asks all nodes, and later ones show the same answers while those are recent.
    async fn fleet_page(
        &self,
        caller: &Caller,
        page: PageQuery,
    ) -> Result<Vec<FleetNode>, ApiError> {
        caller.may_ask_peers()?;
        let last = &self.dashboard.fleet.0;
        let recent =
            last.lock().clone().filter(|(at, _)| page.page > 1 && at.elapsed() < PAGES_WITHIN);
        if let Some((_, nodes)) = recent {
            return Ok(nodes);
        }
        let nodes = self.fleet_nodes().await?;
        *last.lock() = Some((instant(), nodes.clone()));
        Ok(nodes)
    }

    pub(super) async fn fleet_nodes(&self) -> Result<Vec<FleetNode>, ApiError> {
        let mesh = self.whole_mesh().await;
        let (call, asked) = (Call::new(&Method::GET, "/api/v1/status"), wall().0);
        let (answers, unanswered) = self.gather_in(&mesh, |_| true, &call, GATHER_TIMEOUT).await;
        let mut answers: BTreeMap<String, Status> = answers.into_iter().collect();
        let mut own = self.own_status().await?;
        if let Some(Unanswered { node_id, reason }) = &mesh.left_out {
            own.alarms.push(Alarm::new("unreachable", format!("{node_id} are missing: {reason}")));
        }
        answers.insert(self.node.node_id.clone(), own);
        note_unread_v2x(&mesh.members(), &mut answers);
        let mut errors: BTreeMap<_, _> =
            unanswered.into_iter().map(|it| (it.node_id, it.reason)).collect();
        let mut units = BTreeMap::from_iter(
            self.owned_units().into_iter().map(|it| (it.node_id.to_string(), it)),
        );
        let node = |member: &MemberView| {
            let unit = units.remove(&member.node_id);
            let id = member.node_id.parse::<NodeId>().ok().filter(|_| member.is_alive());
            let offset = if member.is_self {
                Some(0)
            } else {
                id.and_then(|it| self.shared.clock_offset(it.key()))
            };
            let mut answer = answers.remove(&member.node_id);
            let offset = answer
                .as_ref()
                .map(|it| clock_offset(offset, it.at_ms, (asked, wall().0)))
                .or(offset);
            if let Some((it, ms)) =
                answer.as_mut().zip(offset.filter(|it| it.unsigned_abs() > CLOCK_OFFSET_MS_MAX))
            {
                it.alarms.push(Alarm::new(
                    "clock",
                    format!("its clock is {:+} s from that of {}", ms / 1_000, self.node.node_id),
                ));
            }
            FleetNode {
                node_id: member.node_id.clone(),
                role: member.role.clone(),
                region: member.region.clone(),
                state: member.state,
                clock_offset_ms: offset,
                error: answer.is_none().then(|| match errors.remove(&member.node_id) {
                    _ if unit.as_ref().is_some_and(|it| it.state == UnitState::Revoked) => {
                        "it is revoked; `verge ctl retire` takes it out of the mesh".to_owned()
                    }
                    other => other.unwrap_or_else(|| "it has stopped".to_owned()),
                }),
                status: answer,
                unit,
            }
        };
        let mut nodes = Vec::from_iter(mesh.members().into_iter().map(node));
        nodes.extend(units.into_values().filter_map(|unit| {
            Some(FleetNode {
                error: Some(absence(&unit)?),
                node_id: unit.node_id.to_string(),
                role: unit.role.clone(),
                region: unit.region.clone(),
                state: MemberState::Down.as_str(),
                clock_offset_ms: None,
                status: None,
                unit: Some(unit),
            })
        }));
        Ok(nodes)
    }

    /// A leaf has no records of others.
    pub(in crate::admin) fn owned_units(&self) -> Vec<UnitView> {
        let fleet = self.fleet().ok().filter(|_| !self.access.directory().holds_only_copies());
        fleet.map(|it| it.units(self)).unwrap_or_default()
    }
}

/// Why a unit that has a grant and is no member needs attention, if it does.
fn absence(unit: &UnitView) -> Option<String> {
    let since = unit.last_contact.as_ref().map(|at| format!(" since {at}")).unwrap_or_default();
    unit.role.as_ref()?;
    if unit.state == UnitState::Down {
        return Some(format!(
            "it has been away{since}; `verge ctl retire` takes it out of the mesh"
        ));
    }
    (unit.state == UnitState::Enrolled).then(|| "it has a grant, and has no link".to_owned())
}

/// Raises an alarm at each node that reads no V2X messages, in a region where others do.
fn note_unread_v2x(members: &[&MemberView], answers: &mut BTreeMap<String, Status>) {
    let reads =
        |it: &&&MemberView| answers.get(&it.node_id).is_some_and(|it| it.reads_v2x == Some(true));
    let regions = BTreeSet::from_iter(members.iter().filter(reads).map(|it| &it.region));
    for member in members.iter().filter(|it| regions.contains(&it.region)) {
        if let Some(it) = answers.get_mut(&member.node_id).filter(|it| it.reads_v2x == Some(false))
        {
            it.alarms.push(Alarm::new(
                "position",
                "it has no v2x.topics, unlike others of its region, so the warnings that it accepts or passes on reach no $near subscriber",
            ));
        }
    }
}

/// A link's estimate, which is too low after congestion, within the bounds that an answer gives: the node's
/// clock showed `theirs` at some time between the two readings of ours.
fn clock_offset(estimate: Option<i64>, theirs: u64, (asked, now): (u64, u64)) -> i64 {
    let ahead_of = |ours: u64| theirs.cast_signed().saturating_sub(ours.cast_signed());
    estimate.unwrap_or(0).max(ahead_of(now)).min(ahead_of(asked))
}

/// A node's version, configuration, resources and alarms
#[utoipa::path(get, path = "/api/v1/status", tag = "fleet", params(NodeQuery), responses((status = OK, body = Status)))]
pub(super) async fn status(State(admin): Shared) -> Result<Json<Status>, ApiError> {
    admin.own_status().await.map(Json)
}

/// Every member with its status
#[utoipa::path(get, path = "/api/v1/fleet", tag = "fleet", params(PageQuery), responses((status = OK, body = Page<FleetNode>)))]
pub(super) async fn fleet(
    State(admin): Shared,
    Extension(caller): Extension<Caller>,
    Query(page): Query<PageQuery>,
) -> Paged<FleetNode> {
    Ok(Json(Page::of(admin.fleet_page(&caller, page).await?, page)))
}

/// What is wrong anywhere in the mesh
#[utoipa::path(get, path = "/api/v1/alarms", tag = "fleet", params(PageQuery), responses((status = OK, body = Page<NodeAlarm>)))]
pub(super) async fn alarms(
    State(admin): Shared,
    Extension(caller): Extension<Caller>,
    Query(page): Query<PageQuery>,
) -> Paged<NodeAlarm> {
    let all = admin.fleet_page(&caller, page).await?.into_iter().flat_map(|node| {
        let silence = node.error.map(|it| Alarm::new("unreachable", it));
        let raised = node.status.into_iter().flat_map(|it| it.alarms).chain(silence);
        raised.map(move |alarm| NodeAlarm { node_id: node.node_id.clone(), alarm })
    });
    Ok(Json(Page::of(all.collect(), page)))
}

/// A node's last 500 log lines, the latest first
#[utoipa::path(get, path = "/api/v1/logs", tag = "fleet", params(PageQuery, NodeQuery), responses((status = OK, body = Page<String>)))]
pub(super) async fn recent_logs(Query(page): Query<PageQuery>) -> Json<Page<String>> {
    Json(Page::of(recent::lines(), page))
}

/// The last 512 KiB of a node's audit log, the latest entry first
#[utoipa::path(get, path = "/api/v1/audit", tag = "fleet", params(PageQuery, NodeQuery), responses((status = OK, body = Page<AuditEntry>)))]
pub(super) async fn audit(
    State(admin): Shared,
    Query(page): Query<PageQuery>,
) -> Paged<AuditEntry> {
    blocking(move || Json(Page::of(admin.remote.audit_entries(), page).map(AuditEntry))).await
}

/// Prometheus's HTTP service discovery: every member, scraped through this node
#[utoipa::path(get, path = "/api/v1/prometheus-targets", tag = "fleet", responses((status = OK, body = Vec<ScrapeTarget>)))]
pub(super) async fn prometheus_targets(
    State(admin): Shared,
    headers: HeaderMap,
) -> Json<Vec<ScrapeTarget>> {
    let host = headers.get(header::HOST).and_then(|it| it.to_str().ok());
    let target = |member: &MemberView| {
        let (node, role) = (member.node_id.as_str(), member.role.as_deref().unwrap_or_default());
        let labels = [
            ("__param_node", node),
            (
                "__param_peers",
                if role == Role::Rsu.as_str() && !member.is_self { "false" } else { "true" },
            ),
            ("instance", node),
            ("role", role),
            ("region", member.region.as_deref().unwrap_or_default()),
        ];
        let labels = labels.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
        ScrapeTarget { targets: host.map(str::to_owned).into_iter().collect(), labels }
    };
    Json(admin.mesh.load().members.iter().map(target).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_answer_is_no_clock_offset_and_corrects_a_wrong_estimate() {
        for (estimate, theirs, expected) in [
            (None, 10_010, 0),
            (None, 4_000, -6_000),
            (None, 20_000, 7_000),
            (Some(-40), 10_010, -40),
            (Some(-9_000), 12_900, -100),
        ] {
            assert_eq!(clock_offset(estimate, theirs, (10_000, 13_000)), expected);
        }
    }
}
