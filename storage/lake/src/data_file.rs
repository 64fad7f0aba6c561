//! What upkeep needs to know of a table's live data files.

use std::collections::{BTreeMap, HashMap};

use chrono::NaiveDate;
use deltalake::kernel::{Add, DeletionVectorDescriptor, LogicalFileView, Remove};
use serde::Deserialize;
use verge_model::UnixMillis;

use crate::schema::PARTITION_COLUMN;

/// Files below this size are small, and compaction merges them.
const SMALL_BYTES: u64 = 32 << 20;

/// The live files of a table, by path.
pub(crate) type DataFiles = BTreeMap<String, DataFile>;

/// A live data file.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct DataFile {
    /// Its partition, in days since 1970. `None` for a file that another tool partitioned
    /// differently or keeps outside the table's directory; upkeep leaves those alone.
    pub(crate) day: Option<i32>,
    pub(crate) bytes: u64,
    /// At least 1, also for a file without statistics.
    pub(crate) rows: u64,
    /// When it was written, in milliseconds since 1970.
    pub(crate) written_at: u64,
    /// Rows that another tool deleted.
    pub(crate) deletion_vector: Option<Box<DeletionVectorDescriptor>>,
}

/// The part of a file's statistics that is needed here.
#[derive(Deserialize)]
struct Statistics {
    #[serde(rename = "numRecords")]
    rows: u64,
}

impl DataFile {
    /// A file of a loaded snapshot.
    pub(crate) fn of_view(view: &LogicalFileView) -> Self {
        Self {
            day: day_of(&view.path(), &view.partition_values_map()),
            bytes: u64::try_from(view.size()).unwrap_or(0),
            rows: view.num_records().unwrap_or(1).max(1) as u64,
            written_at: u64::try_from(view.modification_time()).unwrap_or(0),
            deletion_vector: view.deletion_vector_descriptor().map(Box::new),
        }
    }

    /// A file that a commit adds.
    pub(crate) fn of_add(add: &Add) -> Self {
        let text = add.stats.as_deref().unwrap_or_default();
        let rows = serde_json::from_str::<Statistics>(text).map_or(1, |stats| stats.rows);
        Self {
            day: day_of(&add.path, &add.partition_values),
            bytes: u64::try_from(add.size).unwrap_or(0),
            rows: rows.max(1),
            written_at: u64::try_from(add.modification_time).unwrap_or(0),
            deletion_vector: add.deletion_vector.clone().map(Box::new),
        }
    }

    pub(crate) fn is_small(&self) -> bool {
        self.bytes < SMALL_BYTES
    }

    /// The action that removes the file from the table.
    pub(crate) fn removal(&self, path: &str, data_change: bool, now: UnixMillis) -> Remove {
        let day = self.day.and_then(NaiveDate::from_epoch_days).map(|day| day.to_string());
        Remove {
            path: path.to_owned(),
            data_change,
            deletion_timestamp: i64::try_from(now.0).ok(),
            extended_file_metadata: Some(true),
            partition_values: Some(HashMap::from([(PARTITION_COLUMN.to_owned(), day)])),
            size: i64::try_from(self.bytes).ok(),
            deletion_vector: self.deletion_vector.as_deref().cloned(),
            ..Remove::default()
        }
    }
}

fn day_of(path: &str, partition: &HashMap<String, Option<String>>) -> Option<i32> {
    if partition.len() != 1 || path.starts_with('/') || path.contains(":/") {
        return None;
    }
    let day: NaiveDate = partition.get(PARTITION_COLUMN)?.as_deref()?.parse().ok()?;
    Some(day.to_epoch_days())
}
