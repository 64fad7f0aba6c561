//! Reads the rows of a data file, a batch at a time.

use std::sync::Arc;

use bytes::Bytes;
use deltalake::arrow::array::{Date32Array, RecordBatch};
use deltalake::arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use deltalake::kernel::cast_record_batch;
use deltalake::logstore::ObjectStoreRef;
use deltalake::parquet::arrow::arrow_reader::{
    ParquetRecordBatchReader, ParquetRecordBatchReaderBuilder,
};
use deltalake::parquet::errors::ParquetError;
use deltalake::parquet::file::metadata::RowGroupMetaData;
use object_store::path::Path;
use object_store::{Error as ObjectError, ObjectStoreExt};

use crate::schema::PARTITION_COLUMN;
use crate::table::{TableError, failed};

/// Most rows of a decoded batch.
const BATCH_ROWS_MAX: i64 = 1_024;

/// Decoded bytes that a batch aims for, so that large payloads come in short batches.
const BATCH_BYTES: i64 = 8 << 20;

/// The content of a file; `None` if it has been deleted.
pub(super) async fn content(
    store: &ObjectStoreRef,
    path: &str,
) -> Result<Option<Bytes>, TableError> {
    let (_, content) = fetch(Arc::clone(store), path.to_owned()).await;
    match content {
        Ok(content) => Ok(Some(content)),
        Err(ObjectError::NotFound { .. }) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// The rows of a file. Errors name it.
pub(super) fn batches(
    path: &str,
    content: Bytes,
) -> Result<impl Iterator<Item = Result<RecordBatch, TableError>>, TableError> {
    let reader = open(content).map_err(|error| failed(format!("{path}: {error}")))?;
    Ok(reader.map(move |batch| batch.map_err(|error| failed(format!("{path}: {error}")))))
}

pub(super) async fn fetch(
    store: ObjectStoreRef,
    path: String,
) -> (String, Result<Bytes, ObjectError>) {
    let location = Path::parse(&path).unwrap_or_else(|_| Path::from(path.as_str()));
    let content = match store.get(&location).await {
        Ok(found) => found.bytes().await,
        Err(error) => Err(error),
    };
    (path, content)
}

pub(super) fn open(content: Bytes) -> Result<ParquetRecordBatchReader, ParquetError> {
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
pub(super) fn conform(
    batch: &RecordBatch,
    day: i32,
    schema: &SchemaRef,
) -> Result<RecordBatch, TableError> {
    let mut fields = batch.schema().fields().to_vec();
    let mut columns = batch.columns().to_vec();
    // Columns are found by name, and the first of a name counts.
    fields.insert(0, Arc::new(Field::new(PARTITION_COLUMN, DataType::Date32, false)));
    columns.insert(0, Arc::new(Date32Array::from(vec![day; batch.num_rows()])));
    let batch = RecordBatch::try_new(Arc::new(Schema::new(fields)), columns).map_err(failed)?;
    Ok(cast_record_batch(&batch, Arc::clone(schema), false, true)?)
}
