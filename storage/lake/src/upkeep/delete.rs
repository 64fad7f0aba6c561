//! Deletes single rows, by replacing each file that has some with a copy that lacks them.

use deltalake::arrow::array::{BooleanArray, RecordBatch};
use deltalake::arrow::compute::{filter_record_batch, not};
use deltalake::protocol::DeltaOperation;
use deltalake::writer::DeltaWriter;
use verge_runtime::clock::wall;

use super::plan::{COMMIT_FILES_MAX, MERGE_BYTES_MAX};
use super::read;
use crate::data_file::DataFiles;
use crate::table::{TableError, failed};
use crate::tables::Tables;

/// Says of each row of a batch whether it is to be deleted.
pub(super) type Choose<'a> = &'a (dyn Fn(&RecordBatch) -> Result<Vec<bool>, TableError> + Sync);

/// Deletes the chosen rows of these files, in commits that each stay within one day, and returns
/// their number. A file that another writer changes first is skipped.
pub(super) async fn delete_rows(
    tables: &Tables,
    name: &str,
    files: DataFiles,
    choose: Choose<'_>,
) -> Result<u64, TableError> {
    let mut deleted = 0;
    for group in groups(files) {
        let table = tables.lock(name).await?;
        let (store, mut writer) = (table.unloaded().object_store(), table.writer()?);
        drop(table);
        let (schema, mut rows) = (writer.arrow_schema(), 0);
        let mut old = DataFiles::new();
        for (path, file) in group {
            let (Some(day), None) = (file.day, &file.deletion_vector) else {
                return Err(failed(format!(
                    "{path} has a deletion vector or lies outside the table's days; rewrite it \
                     with the tool that wrote it"
                )));
            };
            let Some(content) = read::content(&store, &path).await? else { continue };
            for batch in read::batches(&path, content)? {
                let batch = batch?;
                let chosen = BooleanArray::from(choose(&batch)?);
                rows += chosen.true_count() as u64;
                let rest = not(&chosen).and_then(|kept| filter_record_batch(&batch, &kept));
                let rest = rest.map_err(failed)?;
                if rest.num_rows() > 0 {
                    writer.write(read::conform(&rest, day, &schema)?).await?;
                }
                // Encoding never waits, and ingestion may need this thread.
                tokio::task::yield_now().await;
            }
            old.insert(path, file);
        }
        if old.is_empty() {
            continue;
        }
        let new = writer.flush().await?;
        // No predicate, since the log would then name what was deleted.
        let operation = DeltaOperation::Delete { predicate: None };
        if tables.replace(name, (&old, &new), operation, wall()).await? {
            deleted += rows;
        }
    }
    Ok(deleted)
}

/// Files of one day, within the limits of a commit. The newest come first, since compaction is
/// soonest to take those.
fn groups(files: DataFiles) -> Vec<DataFiles> {
    let mut sorted: Vec<_> = files.into_iter().collect();
    sorted.sort_by_key(|(_, file)| std::cmp::Reverse((file.day, file.written_at)));
    let mut groups: Vec<DataFiles> = Vec::new();
    for (path, file) in sorted {
        let has_room = |group: &&mut DataFiles| {
            let bytes: u64 = group.values().map(|it| it.bytes).sum();
            group.values().all(|it| it.day == file.day && it.is_small() == file.is_small())
                && group.len() < COMMIT_FILES_MAX
                && bytes + file.bytes <= MERGE_BYTES_MAX
        };
        match groups.last_mut().filter(has_room) {
            Some(group) => drop(group.insert(path, file)),
            None => groups.push(DataFiles::from([(path, file)])),
        }
    }
    groups
}
