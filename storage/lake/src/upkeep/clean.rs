//! Vacuum and log trimming. Both delete only what the latest version does not need, so a kill at
//! any point leaves the table whole.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, UNIX_EPOCH};

use deltalake::DeltaTable;
use deltalake::kernel::Metadata;
use futures::{StreamExt, TryStreamExt};
use object_store::path::Path;
use object_store::{Error as ObjectError, ObjectMeta, ObjectStore};
use verge_model::UnixMillis;
use verge_runtime::clock::wall;

use super::{Settings, before, history};
use crate::delta_log::{self, LOG};
use crate::disk;
use crate::lake::{Lake, load};
use crate::schema::is_partition;
use crate::table::{TableError, UNCOMMITTED_AGE, failed};
use crate::tables::Tables;

/// How far the store's file times may lag the clock that dated the table's creation.
const CREATION_SLACK_MILLIS: u64 = 3_000;

/// Where other tools write the rows that they change, if a table has the change data feed.
pub(super) const CHANGE_DATA: &str = "_change_data/";

/// How many files were deleted.
pub(super) struct Cleaned {
    pub(super) data_files: u64,
    pub(super) log_files: u64,
}

/// Deletes the data files and log entries of a table whose grace period is over.
pub(super) async fn clean(
    tables: &Tables,
    name: &str,
    settings: Settings,
    now: UnixMillis,
) -> Result<Cleaned, TableError> {
    let unloaded = tables.lock(name).await?.unloaded();
    let store = unloaded.object_store();
    let objects: Vec<ObjectMeta> = store.list(None).try_collect().await?;
    // Taking the lock waits for the commit under way. Every listed file that this process wrote is
    // then in the snapshot loaded below, or abandoned.
    let committed = tables.lock(name).await?.version();
    let last_checkpoint = delta_log::last_checkpoint(&*store).await?;
    let latest = load(unloaded).await?;
    tables.lock(name).await?.rebase(&latest)?;
    if latest.snapshot()?.version() < committed {
        return Err(failed(format!(
            "the log ends before version {committed}, which was committed"
        )));
    }

    let state = latest.snapshot()?;
    let properties = state.metadata().configuration();
    let settings = history::extend(properties, settings);
    let unused = unused_files(&latest, &objects, settings, now).await?;
    let old = if history::may_trim_log(properties, state.protocol()) {
        old_log_files(&objects, last_checkpoint, before(now, settings.log_retention))
    } else {
        Vec::new()
    };
    let mut data_files = delete(&*store, unused).await?;
    let log_files = delete(&*store, old).await?;
    if let Lake::Dir(dir) = tables.lake() {
        let cutoff = UNIX_EPOCH + Duration::from_millis(before(wall(), UNCOMMITTED_AGE));
        data_files += disk::sweep(dir.join(name), cutoff).await.map_err(failed)?.deleted;
    }
    Ok(Cleaned { data_files, log_files })
}

/// Data files that left the table long enough ago, or were never committed.
async fn unused_files(
    latest: &DeltaTable,
    objects: &[ObjectMeta],
    settings: Settings,
    now: UnixMillis,
) -> Result<Vec<Path>, TableError> {
    let (state, log_store) = (latest.snapshot()?, latest.log_store());
    let mut live = BTreeSet::new();
    let mut views = state.snapshot().file_views(&*log_store, None);
    while let Some(view) = views.try_next().await? {
        live.insert(key(&view.path()).to_owned());
    }
    let mut removed: BTreeMap<String, u64> = BTreeMap::new();
    let mut tombstones = state.all_tombstones(&*log_store);
    while let Some(tombstone) = tombstones.try_next().await? {
        if let Some(at) = tombstone.deletion_timestamp().filter(|at| *at > 0) {
            let newest = removed.entry(key(&tombstone.path()).to_owned()).or_default();
            *newest = at.unsigned_abs().max(*newest);
        }
    }
    let abandoned = oldest(state.metadata())..=before(now, settings.tombstone_retention());
    let mut unused = Vec::new();
    for object in objects {
        let path: &str = object.location.as_ref();
        if !is_data_file(path) || live.contains(path) {
            continue;
        }
        let is_due = match removed.get(path) {
            Some(at) => *at <= before(now, settings.vacuum_after),
            // Never committed, or its tombstone has expired.
            None => abandoned.contains(&modified_at(object)),
        };
        if is_due {
            unused.push(object.location.clone());
        }
    }
    Ok(unused)
}

/// Files before this time predate the table. They belong to a log that was lost or moved aside.
pub(super) fn oldest(metadata: &Metadata) -> u64 {
    let created = metadata.created_time().and_then(|at| u64::try_from(at).ok());
    created.unwrap_or(0).saturating_sub(CREATION_SLACK_MILLIS)
}

/// Log files below the newest checkpoint that existed at `cutoff`, oldest first. A reader that
/// loaded the table since then started from that checkpoint or a later one.
fn old_log_files(objects: &[ObjectMeta], last_checkpoint: Option<u64>, cutoff: u64) -> Vec<Path> {
    let mut entries = Vec::new();
    let mut keep_from = 0;
    for object in objects {
        let Some((version, kind)) = log_file(object.location.as_ref()) else { continue };
        let is_published = Some(version) <= last_checkpoint;
        if kind == "checkpoint.parquet" && is_published && modified_at(object) <= cutoff {
            keep_from = keep_from.max(version);
        }
        entries.push((version, &object.location));
    }
    entries.retain(|(version, _)| *version < keep_from);
    entries.sort();
    entries.into_iter().map(|(_, location)| location.clone()).collect()
}

pub(super) async fn delete(
    store: &dyn ObjectStore,
    locations: Vec<Path>,
) -> Result<u64, ObjectError> {
    let locations: Vec<Result<Path, ObjectError>> = locations.into_iter().map(Ok).collect();
    let mut outcomes = store.delete_stream(futures::stream::iter(locations).boxed());
    let (mut deleted, mut failure) = (0, None);
    while let Some(outcome) = outcomes.next().await {
        match outcome {
            Ok(_) => deleted += 1,
            // Another process was faster.
            Err(ObjectError::NotFound { .. }) => {}
            // One file that cannot be deleted must not keep the others.
            Err(error) => failure = Some(error),
        }
    }
    failure.map_or(Ok(deleted), Err)
}

/// The partition and file name. Other tools may name a file of the table by its absolute URL.
pub(super) fn key(path: &str) -> &str {
    path.rmatch_indices('/').nth(1).map_or(path, |(at, _)| &path[at + 1..])
}

/// Whether a path is `day=…/….parquet`, also below [`CHANGE_DATA`]. Vacuum leaves everything else
/// in the directory alone.
pub(super) fn is_data_file(path: &str) -> bool {
    let path = path.strip_prefix(CHANGE_DATA).unwrap_or(path);
    path.split_once('/').is_some_and(|(dir, name)| {
        is_partition(dir) && name.ends_with(".parquet") && !name.contains('/')
    })
}

/// The version of a file in the log, and the rest of its name.
pub(super) fn log_file(path: &str) -> Option<(u64, &str)> {
    let (version, kind) = path.strip_prefix(LOG)?.strip_prefix('/')?.split_once('.')?;
    if version.len() != 20 {
        return None;
    }
    Some((version.parse().ok()?, kind))
}

pub(super) fn modified_at(object: &ObjectMeta) -> u64 {
    u64::try_from(object.last_modified.timestamp_millis()).unwrap_or(0)
}
