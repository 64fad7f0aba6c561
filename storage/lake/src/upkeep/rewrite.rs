//! Copies the rows of small files into one new file, a batch at a time.

use std::sync::Arc;

use bytes::Bytes;
use deltalake::arrow::array::{Date32Array, RecordBatch};
use deltalake::arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use deltalake::kernel::{Add, cast_record_batch};
use deltalake::logstore::ObjectStoreRef;
use deltalake::parquet::arrow::arrow_reader::{
    ParquetRecordBatchReader, ParquetRecordBatchReaderBuilder,
};
use deltalake::parquet::errors::ParquetError;
use deltalake::parquet::file::metadata::RowGroupMetaData;
use deltalake::writer::{DeltaWriter, RecordBatchWriter};
use futures::StreamExt;
use object_store::path::Path;
use object_store::{Error as ObjectError, ObjectStoreExt};
use tokio::sync::watch;

use super::plan::Merge;
use crate::delta_log;
use crate::schema::PARTITION_COLUMN;
use crate::table::{TableError, failed};

/// Files that are fetched at once.
const FETCHES_AT_ONCE: usize = 8;

/// Most rows of a decoded batch.
const BATCH_ROWS_MAX: i64 = 1_024;

/// Decoded bytes that a batch aims for, so that large payloads come in short batches.
const BATCH_BYTES: i64 = 8 << 20;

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

async fn fetch(store: ObjectStoreRef, path: String) -> (String, Result<Bytes, ObjectError>) {
    let location = Path::parse(&path).unwrap_or_else(|_| Path::from(path.as_str()));
    let content = match store.get(&location).await {
        Ok(found) => found.bytes().await,
        Err(error) => Err(error),
    };
    (path, content)
}

fn open(content: Bytes) -> Result<ParquetRecordBatchReader, ParquetError> {
    let builder = ParquetRecordBatchReaderBuilder::try_new(content)?;
    let widest = builder.metadata().row_groups().iter().map(row_bytes).max().unwrap_or(1);
    let rows = (BATCH_BYTES / widest.max(1)).clamp(1, BATCH_ROWS_MAX);
    builder.with_batch_size(rows as usize).build()
}

/// The average decoded size of a row.
fn row_bytes(group: &RowGroupMetaData) -> i64 {
    let columns = group.columns().iter().map(|column| {
        column.unencoded_byte_array_data_bytes().unwrap_or(0).max(column.uncompressed_size())
    });
    columns.fold(0, i64::saturating_add) / group.num_rows().max(1)
}

/// Gives a batch the table's schema. A data file lacks the partition column, and columns that were
/// added after it was written.
fn conform(batch: &RecordBatch, day: i32, schema: &SchemaRef) -> Result<RecordBatch, TableError> {
    let mut fields = batch.schema().fields().to_vec();
    let mut columns = batch.columns().to_vec();
    // Columns are found by name, and the first of a name counts.
    fields.insert(0, Arc::new(Field::new(PARTITION_COLUMN, DataType::Date32, false)));
    columns.insert(0, Arc::new(Date32Array::from(vec![day; batch.num_rows()])));
    let batch = RecordBatch::try_new(Arc::new(Schema::new(fields)), columns).map_err(failed)?;
    Ok(cast_record_batch(&batch, Arc::clone(schema), false, true)?)
}
