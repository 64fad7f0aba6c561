//! Copies the rows of small files into one new file, a batch at a time.

use std::sync::Arc;

use deltalake::kernel::Add;
use deltalake::logstore::ObjectStoreRef;
use deltalake::writer::{DeltaWriter, RecordBatchWriter};
use futures::StreamExt;
use tokio::sync::watch;

use super::plan::Merge;
use super::read::{conform, fetch, open};
use crate::delta_log;
use crate::table::{TableError, failed};

/// Files that are fetched at once.
const FETCHES_AT_ONCE: usize = 8;

/// How a rewrite ended.
pub(super) enum Rewritten {
    /// These files hold all the rows. No commit names them yet.
    Files(Vec<Add>),
    /// An input file cannot be fetched or is damaged.
    Unreadable { path: String, error: TableError },
    /// The process is shutting down.
    Stopped,
}

/// Writes the rows of a merge in the order in which its files were written.
pub(super) async fn rewrite(
    store: ObjectStoreRef,
    mut writer: RecordBatchWriter,
    merge: &Merge,
    stop: &watch::Receiver<bool>,
) -> Result<Rewritten, TableError> {
    let mut order: Vec<(u64, String)> =
        merge.files.iter().map(|(path, file)| (file.written_at, path.clone())).collect();
    order.sort();
    let mut fetches = Vec::with_capacity(order.len());
    for (_, path) in order {
        fetches.push(fetch(Arc::clone(&store), path));
    }
    let mut fetched = futures::stream::iter(fetches).buffered(FETCHES_AT_ONCE).boxed();
    let schema = writer.arrow_schema();
    while let Some((path, content)) = fetched.next().await {
        let opened = match content {
            Ok(content) => open(content).map_err(failed),
            Err(error) => {
                // If the log cannot be read either, the store is down and the file is not at fault.
                delta_log::last_checkpoint(&*store).await?;
                Err(failed(error))
            }
        };
        let batches = match opened {
            Ok(batches) => batches,
            Err(error) => return Ok(Rewritten::Unreadable { path, error }),
        };
        for batch in batches {
            if *stop.borrow() {
                return Ok(Rewritten::Stopped);
            }
            let batch = match batch.map_err(failed).and_then(|b| conform(&b, merge.day, &schema)) {
                Ok(batch) => batch,
                Err(error) => return Ok(Rewritten::Unreadable { path, error }),
            };
            writer.write(batch).await?;
            // Encoding never waits, and ingestion may need this thread.
            tokio::task::yield_now().await;
        }
    }
    Ok(Rewritten::Files(writer.flush().await?))
}
