//! Retention of dead letters. One that is open stays, whatever its age.
//!
//! A letter is settled by a row in a second table, with the same key and day. That row stays for
//! as long as the day has letters, since its letter would be open again without it.

use std::collections::BTreeSet;
use std::time::Duration;

use deltalake::arrow::array::RecordBatch;
use deltalake::arrow::util::display::{ArrayFormatter, FormatOptions};
use futures::TryStreamExt as _;
use verge_model::UnixMillis;
use verge_sinks::sink::{DEAD_LETTERS, SETTLED_LETTERS};

use super::delete::delete_rows;
use super::{plan, read};
use crate::data_file::DataFiles;
use crate::replays::{REPLAYS, WRITTEN};
use crate::table::{TableError, failed};
use crate::tables::Tables;

/// The columns that identify a letter; `topic` is its destination.
const KEY_COLUMNS: [&str; 4] = ["topic", "origin", "log_id", "seq"];

/// Deletes the settled letters of expired days, and returns their number.
pub(super) async fn expire(
    tables: &Tables,
    retention: Duration,
    now: UnixMillis,
) -> Result<u64, TableError> {
    let table = tables.lock(DEAD_LETTERS).await?;
    let (expired, store) =
        (plan::expired(table.files(), retention, now), table.unloaded().object_store());
    drop(table);
    if expired.is_empty() || !tables.has(SETTLED_LETTERS).await? {
        return Ok(0);
    }
    let (mut rows, replayed) = (0, replayed_within(tables, retention, now).await?);
    for day in days(&expired) {
        let mut settled = settled_on(tables, day).await?;
        settled.retain(|key| !replayed.contains(key));
        let choose = |batch: &RecordBatch| -> Result<Vec<bool>, TableError> {
            Ok(keys(batch)?.iter().map(|key| settled.contains(key)).collect())
        };
        let mut files = DataFiles::new();
        for (path, file) in expired.iter().filter(|(_, it)| it.day == day && !settled.is_empty()) {
            let Some(content) = read::content(&store, path).await? else { continue };
            for batch in read::batches(path, content)? {
                if choose(&batch?)?.contains(&true) {
                    files.insert(path.clone(), file.clone());
                    break;
                }
            }
        }
        rows += delete_rows(tables, DEAD_LETTERS, files, &choose).await?;
    }
    Ok(rows)
}

/// Takes those out of the expired files of the second table whose day still has letters.
pub(super) async fn keep_needed(
    tables: &Tables,
    expired: &mut DataFiles,
) -> Result<(), TableError> {
    if !expired.is_empty() && tables.has(DEAD_LETTERS).await? {
        // Another process may have stored letters.
        tables.close(|name| name == DEAD_LETTERS);
        let needed = days(tables.lock(DEAD_LETTERS).await?.files());
        expired.retain(|_, file| !needed.contains(&file.day));
    }
    Ok(())
}

/// The keys of the letters that were replayed so lately. A store that is restored needs them again.
async fn replayed_within(
    tables: &Tables,
    retention: Duration,
    now: UnixMillis,
) -> Result<BTreeSet<String>, TableError> {
    let store = tables.lake().files(REPLAYS).map_err(failed)?;
    let files: Vec<_> = store.list(Some(&WRITTEN.into())).try_collect().await.map_err(failed)?;
    let mut keys = BTreeSet::new();
    for file in files {
        let written_at =
            UnixMillis(u64::try_from(file.last_modified.timestamp_millis()).unwrap_or(0));
        let below =
            file.location.as_ref().strip_prefix(WRITTEN).and_then(|it| it.strip_prefix('/'));
        let place = below.and_then(|it| it.rsplit_once('/'));
        let Some((sink, _)) = place.filter(|_| now.since(written_at) < retention) else { continue };
        let ids = read::content(&store, file.location.as_ref()).await?.unwrap_or_default();
        keys.extend(String::from_utf8_lossy(&ids).lines().map(|id| format!("{sink}/{id}/")));
    }
    Ok(keys)
}

fn days(files: &DataFiles) -> BTreeSet<Option<i32>> {
    files.values().map(|file| file.day).collect()
}

async fn settled_on(tables: &Tables, day: Option<i32>) -> Result<BTreeSet<String>, TableError> {
    let table = tables.lock(SETTLED_LETTERS).await?;
    let of_day = table.files().iter().filter(|(_, file)| file.day == day);
    let paths: Vec<String> = of_day.map(|(path, _)| path.clone()).collect();
    let store = table.unloaded().object_store();
    drop(table);
    let mut settled = BTreeSet::new();
    for path in &paths {
        let Some(content) = read::content(&store, path).await? else { continue };
        for batch in read::batches(path, content)? {
            settled.extend(keys(&batch?)?);
        }
    }
    Ok(settled)
}

fn keys(batch: &RecordBatch) -> Result<Vec<String>, TableError> {
    let mut keys = vec![String::new(); batch.num_rows()];
    for name in KEY_COLUMNS {
        let column =
            batch.column_by_name(name).ok_or_else(|| failed(format!("no column {name}")))?;
        let values = ArrayFormatter::try_new(column, &FormatOptions::new()).map_err(failed)?;
        for (row, key) in keys.iter_mut().enumerate() {
            values.value(row).write(key).map_err(failed)?;
            key.push('/');
        }
    }
    Ok(keys)
}
