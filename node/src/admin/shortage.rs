//! Keeps backlogs from filling the disk, by the stages of [`Space`], and work queues from filling memory.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use verge_broker_core::loss_notices::Cut;
use verge_broker_core::mail::HubMail;
use verge_broker_core::rules::full::Full;
use verge_broker_core::shard::api::{Answer, BacklogView, Command, Query};
use verge_broker_types::ids::ShardIndex;
use verge_mesh_proto::CustodySnapshot;
use verge_model::NodeKey;
use verge_runtime::idle::Pace;
use verge_service::admin::page::ApiError;
use verge_storage::space::Space;
use verge_storage::{LogKey, Store};

use super::settings::blocking;
use super::{Admin, answer_of};

const LOOK_EVERY: Duration = Duration::from_millis(500);

/// Looks between two compactions that nothing here has caused, for logs that their destinations have emptied.
const LOOKS_PER_RECLAIM: u32 = 60;

/// While the disk is short, an outbox or work queue is full at this part of the reserve.
const FULL_PART: u64 = 16;

/// While memory is short, a work queue or the dead letters of a destination are full at so many.
const FULL_MESSAGES: u64 = 10_000;

/// Backlogs that are less than this part of the reserve together do not give way: that would gain no room.
const KEPT_PART: u64 = 4;

/// While all backlogs together are within the reserve, none is cut to less than this part of it.
const LEVEL_PART: u64 = 64;

/// Rows that are read to estimate the bytes of a log.
const SAMPLES: u64 = 32;

/// A forward log with its bytes.
type SizedLog = (CustodySnapshot, u64);

pub(crate) async fn watch_disk(admin: Weak<Admin>) {
    let (mut looks, mut short_looks, mut has_level) = (Pace::new(LOOK_EVERY), 0, false);
    loop {
        looks.tick().await;
        let Some(admin) = admin.upgrade() else { return };
        let (gauge, stoppage) = (&admin.shared.storage.space, &admin.shared.sql.stoppage);
        let space = gauge.get();
        if space >= Space::Short || admin.shared.memory.is_short() {
            let of = Arc::clone(&admin);
            _ = blocking(move || of.shared.sql.stoppage.set(full(&of))).await;
        } else {
            stoppage.set(Full::default());
        }
        // A shard that does not answer is asked again.
        if space < Space::Scarce && has_level {
            has_level = set_level(&admin, None).await.is_err();
        } else if space == Space::Scarce && !gauge.is_reclaiming() {
            has_level |= give_way(&admin).await.unwrap_or(true);
        }
        short_looks = if space >= Space::Low { short_looks % LOOKS_PER_RECLAIM + 1 } else { 0 };
        if short_looks == LOOKS_PER_RECLAIM {
            gauge.want_reclaim();
        }
        looks.stay_awake_if(has_level || space >= Space::Short);
    }
}

/// The lines of `/readyz`.
pub(super) fn warnings(admin: &Admin) -> impl Iterator<Item = String> {
    let space = match admin.shared.storage.space.get() {
        Space::Plenty => None,
        Space::Low | Space::Short => Some(
            "disk: little space is left: free some, or the largest backlogs will lose messages",
        ),
        Space::Scarce => Some(
            "disk: it is nearly full: the largest backlogs for absent sessions and nodes lose messages",
        ),
    };
    let Full { streams, work_queues } = admin.shared.sql.stoppage.get();
    let outboxes = (!streams.is_empty()).then_some(
        "queue: an outbox is full, and its publishers are refused; see `verge ctl outbox`",
    );
    let work_queues = work_queues
        .into_iter()
        .map(|name| format!("queue: work queue {name} is full, and its publishers are refused"));
    space.into_iter().chain(outboxes).map(str::to_owned).chain(work_queues)
}

fn full(admin: &Admin) -> Full {
    let is_disk_short = admin.shared.storage.space.get() >= Space::Short;
    let bytes_max = admin.disk.disk_use().reserve_bytes / FULL_PART;
    let is_full = |indexed: u64, bytes: u64| {
        is_disk_short && bytes >= bytes_max
            || admin.shared.memory.is_short() && indexed >= FULL_MESSAGES
    };
    let letters = admin.rules.dead_letters().sizes().into_iter();
    let mut sizes =
        BTreeMap::from_iter(letters.map(|(stream, count, bytes)| (stream, (count, bytes))));
    for log in admin.store.logs().into_iter().flatten().filter(|_| is_disk_short) {
        if let LogKey::Outbox { stream } = log {
            let (_, bytes) = sizes.entry(stream).or_default();
            *bytes += bytes_of(&*admin.store, log);
        }
    }
    sizes.retain(|_, (count, bytes)| is_full(*count, *bytes));
    let work_queues = admin.shared.work_queues().into_iter().filter_map(|queue| {
        let (count, bytes) = queue.size();
        is_full(count, bytes).then(|| Arc::clone(&queue.name))
    });
    Full { streams: sizes.into_keys().collect(), work_queues: work_queues.collect() }
}

/// An estimate, since counting would read gigabytes while the disk fills.
fn bytes_of(store: &dyn Store, log: LogKey) -> u64 {
    let Ok(bounds) = store.log_bounds(log) else { return 0 };
    let samples = SAMPLES.min(bounds.len());
    let sample = |at| {
        let rows = store.read_log(log, bounds.first + bounds.len() * at / samples, 1, 1).ok()?;
        Some(rows.first()?.1.len() as u64)
    };
    ((0..samples).filter_map(sample).sum::<u64>() * bounds.len()).checked_div(samples).unwrap_or(0)
}

/// Cuts every backlog to three quarters of the largest, or less, and has the store reclaim that. False if it would not help.
async fn give_way(admin: &Arc<Admin>) -> Result<bool, ApiError> {
    let (sessions, nodes) = (session_backlogs(admin).await?, node_backlogs(admin).await?);
    let of_nodes = || nodes.iter().map(|logs| logs.iter().map(|(_, bytes)| bytes).sum::<u64>());
    let largest = of_nodes().fold(sessions.largest, u64::max);
    let total = sessions.total + of_nodes().sum::<u64>();
    let Some(level) = level_of(
        largest,
        total,
        admin.disk.room_for_compaction(),
        admin.disk.disk_use().reserve_bytes,
    ) else {
        return Ok(false);
    };
    tracing::warn!(
        bytes = level,
        "the disk is nearly full; backlogs for absent sessions and nodes are cut to this size"
    );
    for log in nodes.iter().flat_map(|logs| excess(logs, level)) {
        let shared = Arc::clone(&admin.shared);
        let cut = blocking(move || Box::new(Cut::of(log, &shared))).await?;
        admin.mailboxes.hub.send(HubMail::DropOldest(cut));
    }
    set_level(admin, Some(usize::try_from(level).unwrap_or(usize::MAX))).await?;
    loop {
        // The last pause is for the commit.
        let is_done = !session_backlogs(admin).await?.is_giving_way;
        tokio::time::sleep(LOOK_EVERY / 5).await;
        if is_done {
            admin.shared.storage.space.want_reclaim();
            return Ok(true);
        }
    }
}

/// The size to which backlogs are cut, if that gains room. A compaction copies what is left before it frees anything.
fn level_of(largest: u64, total: u64, room: Option<u64>, reserve: u64) -> Option<u64> {
    let left = room.unwrap_or(u64::MAX).min(total / 4 * 3);
    let level = (u128::from(largest) * u128::from(left)).checked_div(total.into())? as u64;
    let level = if total <= reserve { level.max(reserve / LEVEL_PART) } else { level };
    (level < largest && total > reserve / KEPT_PART).then_some(level)
}

/// The oldest messages that one node's logs must lose to be within `level`, lowest class first.
fn excess(logs: &[SizedLog], level: u64) -> Vec<CustodySnapshot> {
    let mut logs = logs.to_vec();
    logs.sort_by_key(|(log, _)| std::cmp::Reverse(log.class));
    let mut over = logs.iter().map(|(_, bytes)| bytes).sum::<u64>().saturating_sub(level);
    let cut = logs.into_iter().filter_map(|(log, bytes)| {
        let part = over.min(bytes);
        over -= part;
        let messages =
            || (u128::from(log.messages) * u128::from(part)).div_ceil(bytes.into()) as u64;
        (part > 0).then(|| CustodySnapshot { messages: messages(), ..log })
    });
    cut.collect()
}

async fn set_level(admin: &Admin, level: Option<usize>) -> Result<(), ApiError> {
    for (index, _) in (0..).zip(admin.mailboxes.shards.iter()) {
        admin.command(ShardIndex(index), Command::GiveWay(level)).await?;
    }
    Ok(())
}

async fn session_backlogs(admin: &Admin) -> Result<BacklogView, ApiError> {
    let mut all = BacklogView::default();
    for answer in admin.ask(Query::Backlogs).await? {
        if let Answer::Backlogs(BacklogView { largest, total, is_giving_way }) = answer {
            (all.largest, all.total) = (all.largest.max(largest), all.total + total);
            all.is_giving_way |= is_giving_way;
        }
    }
    Ok(all)
}

/// The logs of each node that is down, and of each region to which no way leads. A leaf has one for its own.
async fn node_backlogs(admin: &Arc<Admin>) -> Result<Vec<Vec<SizedLog>>, ApiError> {
    let mut logs = answer_of(admin.mailboxes.hub.inspect(|hub| {
        let regions = hub.core().region_logs().into_iter();
        let cut_off = regions.filter_map(|(log, via)| via.is_none().then_some(log));
        Vec::from_iter(cut_off.chain(hub.core().held_for_peers()))
    }))
    .await?;
    let (mesh, store) = (admin.mesh.load_full(), Arc::clone(&admin.store));
    blocking(move || {
        let alive = mesh.members.iter().filter(|member| member.is_alive() || member.linked);
        let alive = Vec::from_iter(
            alive
                .filter_map(|member| member.node_id.parse().ok())
                .map(|id: verge_model::NodeId| id.key()),
        );
        logs.retain(|log| !alive.contains(&log.peer));
        let mut nodes = BTreeMap::<NodeKey, Vec<SizedLog>>::new();
        for log in logs {
            let bytes = bytes_of(&*store, LogKey::Forward { peer: log.peer, class: log.class });
            nodes.entry(log.peer).or_default().push((log, bytes));
        }
        nodes.into_values().collect()
    })
    .await
}

#[cfg(test)]
mod tests {
    use verge_model::Class::{Bulk, Control, Telemetry};

    use super::*;

    #[test]
    fn short_backlogs_give_way_only_if_they_are_many_and_long_ones_as_far_as_needed() {
        assert_eq!([4_000, 40_000].map(|total| level_of(80, total, None, 6_400)), [None, Some(60)]);
        assert_eq!(
            [None, Some(5_000)].map(|room| level_of(20_000, 20_000, room, 6_400)),
            [Some(15_000), Some(5_000)]
        );
        assert_eq!(level_of(1_500, 1_500, None, 6_400), None);
    }

    #[test]
    fn a_node_loses_its_lowest_classes_first() {
        let log = |class, messages| CustodySnapshot { peer: NodeKey(2), class, acked: 7, messages };
        let logs = [(log(Control, 10), 1_000), (log(Telemetry, 100), 1_000), (log(Bulk, 2), 500)];
        assert_eq!(excess(&logs, 1_750), [log(Bulk, 2), log(Telemetry, 25)]);
        assert_eq!(excess(&logs, 2_500), []);
    }
}
