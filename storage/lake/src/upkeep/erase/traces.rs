//! What is left of a client once its rows are deleted: drafts, files that left the table, the change
//! data feed, and the statistics of files in the log.

use std::collections::BTreeSet;
use std::time::{Duration, UNIX_EPOCH};

use deltalake::DeltaTable;
use deltalake::arrow::util::display::{ArrayFormatter, FormatOptions};
use deltalake::checkpoints::create_checkpoint;
use deltalake::logstore::ObjectStoreRef;
use futures::TryStreamExt as _;
use object_store::{ObjectMeta, ObjectStore as _};
use verge_model::UnixMillis;
use verge_runtime::clock::wall;

use super::{Erased, Extent, Gone, Subject};
use crate::delta_log::{self, LOG};
use crate::disk;
use crate::lake::{Lake, load};
use crate::table::{TableError, UNCOMMITTED_AGE, failed};
use crate::tables::Tables;
use crate::upkeep::clean::{self, CHANGE_DATA};
use crate::upkeep::delete::Choose;
use crate::upkeep::history::{self, Kept};
use crate::upkeep::{CLEAN_INTERVAL_MAX, before, read};

/// A draft that has not been written to for so long has lost its writer, or fails it once.
const DRAFT_PATIENCE: Duration = Duration::from_secs(2);

/// The search of one table's directory.
pub(super) struct Search<'a> {
    pub(super) tables: &'a Tables,
    pub(super) name: &'a str,
    pub(super) subject: &'a Subject,
    pub(super) choose: Choose<'a>,
}

impl Search<'_> {
    /// Returns the number of old files, and when all is gone.
    pub(super) async fn run(&self, extent: Extent) -> Result<Erased, TableError> {
        if extent != Extent::Count {
            self.delete_drafts().await?;
        }
        let mut erased = Erased::default();
        let unloaded = self.tables.lock(self.name).await?.unloaded();
        let store = unloaded.object_store();
        // Listed first, so that a file which the snapshot lacks is not simply newer than that.
        let objects: Vec<ObjectMeta> = store.list(None).try_collect().await?;
        let latest = load(unloaded).await?;
        let state = latest.snapshot()?;
        let properties = state.metadata().configuration();
        let kept = Kept::of(properties);

        let (live, removed) = named_files(&latest).await?;
        let mut due = Vec::new();
        for object in &objects {
            let path: &str = object.location.as_ref();
            let is_live = live.contains(clean::key(path)) && !path.starts_with(CHANGE_DATA);
            let is_old = path.ends_with(".parquet") && !path.starts_with(LOG) && !is_live;
            let is_known = is_live
                || is_old
                || clean::log_file(path).is_some()
                || object.location.filename().is_some_and(disk::is_draft);
            if !is_known && self.is_in_log_file(&store, path).await? {
                erased.gone = Gone::Never;
            }
            if !is_old || !self.has_rows(&store, path).await? {
                continue;
            }
            erased.old_files += 1;
            let may_be_committed = !removed.contains(path)
                && !path.starts_with(CHANGE_DATA)
                && clean::modified_at(object) > before(wall(), UNCOMMITTED_AGE);
            if !clean::is_data_file(path)
                || clean::modified_at(object) < clean::oldest(state.metadata())
            {
                // It never was the table's, so it may be the only copy of other rows.
                erased.gone = Gone::Never;
            } else if extent == Extent::History && !may_be_committed {
                due.push(object.location.clone());
            } else {
                erased.gone = erased.gone.max(after(kept.data_files));
            }
        }
        clean::delete(&*store, due).await?;

        let version = state.version();
        let log = objects.iter().filter_map(|it| {
            clean::log_file(it.location.as_ref()).map(|(of, _)| (of, it.location.clone()))
        });
        let mut log: Vec<_> = log.filter(|(of, _)| *of < version).collect();
        log.sort();
        // The statistics of a file have least and greatest values, also where they lack the name.
        let mut is_in_log = erased.old_files > 0 && !log.is_empty();
        for (_, location) in log.iter().rev() {
            is_in_log = is_in_log || self.is_in_log_file(&store, location.as_ref()).await?;
        }
        if !is_in_log || extent == Extent::Count {
            return Ok(erased);
        }
        if !history::may_trim_log(properties, state.protocol()) {
            return Ok(Erased { gone: Gone::Never, ..erased });
        }
        // Entries are trimmed only below a checkpoint. This one has no statistics of removed files.
        if delta_log::last_checkpoint(&*store).await? < Some(version) {
            create_checkpoint(&latest, None).await?;
        }
        if extent == Extent::History {
            clean::delete(&*store, log.into_iter().map(|(_, location)| location).collect()).await?;
        } else {
            erased.gone = erased.gone.max(after(kept.log));
        }
        Ok(erased)
    }

    /// A draft may be cut off anywhere, so none is read.
    async fn delete_drafts(&self) -> Result<(), TableError> {
        let Lake::Dir(dir) = self.tables.lake() else { return Ok(()) };
        let now = UNIX_EPOCH + Duration::from_millis(wall().0);
        if disk::sweep(dir.join(self.name), now - DRAFT_PATIENCE).await.map_err(failed)?.left > 0 {
            tokio::time::sleep(DRAFT_PATIENCE).await;
            // A writer deletes a later one with erased rows itself.
            disk::sweep(dir.join(self.name), now).await.map_err(failed)?;
        }
        Ok(())
    }

    async fn has_rows(&self, store: &ObjectStoreRef, path: &str) -> Result<bool, TableError> {
        let Some(content) = read::content(store, path).await? else { return Ok(false) };
        // A file that cannot be read may have anything.
        let Ok(batches) = read::batches(path, content) else { return Ok(true) };
        for batch in batches {
            let Ok(batch) = batch else { return Ok(true) };
            if (self.choose)(&batch)?.contains(&true) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    async fn is_in_log_file(&self, store: &ObjectStoreRef, path: &str) -> Result<bool, TableError> {
        let Some(content) = read::content(store, path).await? else { return Ok(false) };
        if !path.ends_with(".parquet") {
            return Ok(self.subject.is_quoted_in(&content));
        }
        for batch in read::batches(path, content)? {
            let batch = batch?;
            let Some(adds) = batch.column_by_name("add") else { continue };
            let options = FormatOptions::new().with_display_error(true);
            let Ok(adds) = ArrayFormatter::try_new(adds, &options) else { return Ok(true) };
            for row in 0..batch.num_rows() {
                let add = adds.value(row).try_to_string().map_err(failed)?;
                if self.subject.is_quoted_in(add.as_bytes()) {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }
}

/// The files that are live, and those that have a tombstone.
async fn named_files(
    table: &DeltaTable,
) -> Result<(BTreeSet<String>, BTreeSet<String>), TableError> {
    let (state, log_store) = (table.snapshot()?, table.log_store());
    let live = state.snapshot().file_views(&*log_store, None);
    let live = live.map_ok(|view| clean::key(&view.path()).to_owned()).try_collect().await?;
    let removed = state.all_tombstones(&*log_store);
    let removed = removed.map_ok(|view| clean::key(&view.path()).to_owned()).try_collect().await?;
    Ok((live, removed))
}

/// When upkeep has deleted what it keeps for this long. It sets both properties of a table that
/// has none, and the defaults of its settings are then the best guess.
fn after(kept: Option<Duration>) -> Gone {
    let span = kept.unwrap_or(UNCOMMITTED_AGE).saturating_add(CLEAN_INTERVAL_MAX);
    let time = u64::try_from(span.as_millis()).ok().and_then(|it| wall().0.checked_add(it));
    time.map_or(Gone::Never, |time| Gone::By(UnixMillis(time)))
}
