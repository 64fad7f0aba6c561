//! Offline sessions, which no timer ends: names the old ones, deletes them when asked, and moves the oldest away when
//! memory or leases run short.

use std::collections::BinaryHeap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use axum::extract::{Query, State};
use axum::{Extension, Json};
use futures_util::future::join_all;
use serde::Deserialize;
use utoipa::IntoParams;
use verge_broker_core::shard::api::Command;
use verge_config::text::Span;
use verge_model::{ClientKey, NodeId, NodeKey, Role, UnixMillis};
use verge_runtime::clock::{instant, wall};
use verge_runtime::idle::Pace;
use verge_service::admin::guard::Caller;
use verge_service::admin::page::ApiError;
use verge_storage::key::SessionKey;
use verge_storage::record::SessionState;
use verge_storage::{KeyRange, StoreRows as _};

use super::deletions::Deleted;
use super::mesh_wide::{NodeQuery, ScopeQuery};
use super::settings::{blocking, invalid};
use super::{Admin, Shared};
use crate::mesh::view::MemberView;

const LOOK_EVERY: Duration = Duration::from_secs(5);

/// A session that has been offline for so long raises the alarm.
const OLD: Duration = Duration::from_hours(30 * 24);
const COUNT_EVERY: Duration = Duration::from_hours(1);

/// A time before 1980 is from a clock that was not set.
const SET_FROM: UnixMillis = UnixMillis(315_532_800_000);

/// Sessions that are moved or deleted at once, and the time that a regional node gets to claim them.
const AT_ONCE: usize = 32;
const CLAIM_PAUSE: Duration = Duration::from_millis(100);

/// Each round relieves memory of this part of the offline sessions, if they take that part of it.
#[derive(Clone, Copy)]
struct Relief {
    sessions_part: u64,
    memory_part: u64,
}

const MOVING: Relief = Relief { sessions_part: 4, memory_part: 32 };

/// Where something else has taken the memory, they would be lost for nothing.
const DELETING: Relief = Relief { sessions_part: 16, memory_part: 4 };

const ROUND_PAUSE: Duration = Duration::from_secs(10);

/// About the memory of a filter, of each subscription to it, and of a session that is only stored.
const FILTER_BYTES: u64 = 350;
const SUBSCRIPTION_BYTES: u64 = 200;
const SESSION_BYTES: u64 = 100;

/// The causes of the alarm `sessions`.
#[derive(Debug, Default)]
pub(crate) struct Findings {
    old: AtomicU64,
    are_too_many: AtomicBool,
}

impl Findings {
    pub(super) fn warnings(&self) -> impl Iterator<Item = String> {
        let old = Some(self.old.load(Ordering::Relaxed)).filter(|count| *count > 0).map(|count| {
            format!("sessions: {count} have been offline for 30 days: `verge ctl delete sessions --offline-for 30d` removes them")
        });
        let crowded = self.are_too_many.load(Ordering::Relaxed).then(|| {
            "sessions: memory or leases are short: the oldest offline sessions move to a regional node, or else are deleted once memory is full".to_owned()
        });
        old.into_iter().chain(crowded)
    }
}

/// The sessions that have been offline for at least `least`: their number, and the first `count`, oldest first.
async fn oldest(
    admin: &Admin,
    least: Duration,
    count: u64,
) -> Result<(u64, Vec<ClientKey>), ApiError> {
    let (store, now) = (Arc::clone(&admin.store), wall());
    blocking(move || {
        let (mut total, mut first) = (0, BinaryHeap::new());
        let headers = store.rows::<SessionKey>(KeyRange::all()).filter_map(Result::ok);
        for (_, header) in headers.filter(|(_, header)| header.state == SessionState::Open) {
            let Some(since) =
                header.disconnected_at.map(|since| if since < SET_FROM { now } else { since })
            else {
                continue;
            };
            if now.since(since) >= least {
                total += 1;
                first.push((since, header.client));
            }
            if first.len() as u64 > count {
                first.pop();
            }
        }
        (total, first.into_sorted_vec().into_iter().map(|(_, client)| client).collect())
    })
    .await
}

/// Returns for how many clients the command has changed something.
async fn command_each(
    admin: &Admin,
    clients: &[ClientKey],
    command: impl Fn(ClientKey) -> Command,
) -> Result<u64, ApiError> {
    let mut count = 0;
    for some in clients.chunks(AT_ONCE) {
        let running = some
            .iter()
            .map(|client| admin.command(admin.shard_of(client), command(client.clone())));
        for is_changed in join_all(running).await {
            count += u64::from(is_changed?);
        }
    }
    Ok(count)
}

pub(crate) async fn watch(admin: Weak<Admin>) {
    let (mut looks, mut count_at) = (Pace::new(LOOK_EVERY), instant());
    loop {
        looks.tick().await;
        let Some(strong) = admin.upgrade() else { return };
        let has_old = strong.offline.old.load(Ordering::Relaxed) > 0;
        if instant() >= count_at
            && let Ok((old, _)) = oldest(&strong, OLD, 0).await
        {
            strong.offline.old.store(old, Ordering::Relaxed);
            // So that the alarm ends soon after their clients have returned.
            count_at = instant() + if old > 0 || has_old { COUNT_EVERY / 12 } else { COUNT_EVERY };
        }
        // After an error the next look tries again.
        let has_acted = relieve(&strong).await.unwrap_or(false);
        looks.stay_awake_if(strong.offline.are_too_many.load(Ordering::Relaxed));
        drop(strong);
        if has_acted {
            tokio::time::sleep(ROUND_PAUSE).await;
        }
    }
}

/// One round. Returns whether sessions are too many.
async fn relieve(admin: &Admin) -> Result<bool, ApiError> {
    let (memory, leases_max) = (&admin.shared.memory, admin.shared.leases_max());
    let counts = match memory.is_short() || leases_max.is_some() {
        true => admin.counts().await?,
        false => <_>::default(),
    };
    let offline = counts.sessions.saturating_sub(counts.connected);
    let (router, server) = (&admin.shared.router, regional_node(admin));
    let subscriptions = router.subscription_count() as u64;
    let filters = subscriptions.min(router.filter_count() as u64);
    let of_all = subscriptions * SUBSCRIPTION_BYTES + filters * FILTER_BYTES;
    let bytes = (of_all.checked_div(counts.sessions).unwrap_or(0) + SESSION_BYTES) * offline;
    let Relief { sessions_part, memory_part } = if server.is_some() { MOVING } else { DELETING };
    let is_theirs = memory.is_short() && bytes >= memory.bytes_full() / memory_part;
    // New clients are refused, and a move loses nothing.
    let sessions_part = if server.is_some() && memory.is_full() { 1 } else { sessions_part };
    let for_memory = if is_theirs { offline.div_ceil(sessions_part) } else { 0 };
    let for_leases = leases_max
        .filter(|max| counts.sessions * 10 >= max * 9)
        .map_or(0, |max| counts.sessions - max * 8 / 10);
    let count = for_memory.max(for_leases).min(offline);
    let was_alarmed = admin.offline.are_too_many.swap(count > 0, Ordering::Relaxed);
    if count == 0 {
        return Ok(false);
    }
    if let Some(server) = server {
        for some in oldest(admin, Duration::ZERO, count).await?.1.chunks(AT_ONCE) {
            command_each(admin, some, |client| Command::OfferOffline(client, server)).await?;
            tokio::time::sleep(CLAIM_PAUSE).await;
        }
    } else if was_alarmed && memory.is_full() {
        let (_, clients) = oldest(admin, Duration::ZERO, for_memory).await?;
        let sessions =
            command_each(admin, &clients, |client| Command::EndOffline(client, Duration::ZERO))
                .await?;
        tracing::warn!(sessions, "memory is full; the oldest offline sessions were deleted");
    }
    Ok(true)
}

/// Where a unit can give sessions: the linked regional node of its region that has the fewest clients.
fn regional_node(admin: &Admin) -> Option<NodeKey> {
    let mesh = admin.mesh.load();
    let is_regional =
        |member: &&MemberView| member.role.as_deref() == Some(Role::Regional.as_str());
    let own = mesh.members.iter().find(|member| member.is_self).filter(|own| !is_regional(own))?;
    let fit = mesh
        .members
        .iter()
        .filter(is_regional)
        .filter(|member| member.linked && !member.draining && member.region == own.region);
    Some(
        fit.min_by_key(|member| (member.full, member.clients))?
            .node_id
            .parse::<NodeId>()
            .ok()?
            .key(),
    )
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct AgeQuery {
    /// The least time since a session's last connection, such as `30d`.
    offline_for: String,
    /// Only counts them.
    #[serde(default)]
    dry_run: bool,
}

/// Delete the sessions that have been offline for some time, with their queues
#[utoipa::path(delete, path = "/api/v1/sessions", tag = "clients", operation_id = "delete_offline_sessions",
    params(AgeQuery, ScopeQuery, NodeQuery), responses((status = OK, body = Deleted)))]
pub(super) async fn delete(
    State(admin): Shared,
    Extension(caller): Extension<Caller>,
    Query(query): Query<AgeQuery>,
    Query(scope): Query<ScopeQuery>,
) -> Result<Json<Deleted>, ApiError> {
    let Span(least) =
        query.offline_for.parse().map_err(|cause| invalid(format!("offline_for: {cause}")))?;
    let uri =
        format!("/api/v1/sessions?offline_for={}ms&dry_run={}", least.as_millis(), query.dry_run);
    let mut answer = Deleted::at_other_nodes(&admin, &caller, scope, uri).await?;
    let (total, clients) = oldest(&admin, least, if query.dry_run { 0 } else { u64::MAX }).await?;
    let deleted =
        command_each(&admin, &clients, |client| Command::EndOffline(client, least)).await?;
    answer.count += if query.dry_run { total } else { deleted };
    if !query.dry_run && least <= OLD {
        admin.offline.old.store(0, Ordering::Relaxed);
    }
    Ok(Json(answer))
}
