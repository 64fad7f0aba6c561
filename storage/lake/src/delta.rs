//! The default sink: Delta Lake tables in one directory.
//!
//! Each stream name is a table, and each table a subdirectory. A log's watermark is a `txn` action
//! of its table, with app id `verge/<origin>/<log id>/<stream>`, in the same commit as the rows it
//! covers.
//!
//! Delta does not reject a version that it has seen before. The sink therefore reads the watermarks
//! from the snapshot it commits on, skips the rows they cover, and commits by compare-and-swap on
//! that snapshot. If anything else was committed since, the commit fails and the sink retries from
//! the new snapshot. This makes a second writer harmless, and likewise an earlier commit that
//! succeeded but was reported as failed.
//!
//! The files of a failed commit stay unreferenced in the directory until the table is vacuumed.

use std::collections::BTreeMap;
use std::sync::Arc;

use verge_mesh_proto::uplink::StreamKey;
use verge_model::NodeId;

use crate::bucket;
use crate::ingest::{Mark, SinkError, StreamRows, TableWriter};
use crate::lake::Lake;
use crate::schema::TableBuilder;
use crate::table::TableError;
use crate::tables::{CONFLICTS_MAX, Tables};

/// Delta tables in one directory.
#[derive(Clone)]
pub struct DeltaSink {
    tables: Arc<Tables>,
    /// Whether upkeep writes the checkpoints. Otherwise commits do.
    has_upkeep: bool,
}

/// What a commit makes of the watermarks that the table has.
#[derive(Clone, Copy, PartialEq)]
enum Watermarks {
    /// It leaves out the rows that they cover.
    Skip,
    Ignore,
    /// It is a conflict if one is not the `after` of its log.
    Expect,
}

impl DeltaSink {
    /// A sink for the tables of a lake. It writes checkpoints, but does not compact or vacuum:
    /// [`App`](verge_cloud::app::App) adds that.
    #[must_use]
    pub fn new(lake: Lake) -> Self {
        Self { tables: Arc::new(Tables::new(lake)), has_upkeep: false }
    }

    /// Makes sure the table exists, so that it can be queried before its first row.
    ///
    /// # Errors
    /// The directory cannot be written or holds something else, or the object store does not
    /// enforce conditional puts.
    pub async fn ensure(&mut self, name: &str) -> Result<(), SinkError> {
        if let Lake::Bucket(url) = self.tables.lake() {
            let checked = bucket::check_conditional_put(url).await;
            checked.map_err(|detail| SinkError::Store { table: name.to_owned(), detail })?;
        }
        self.tables.lock(name).await.map(drop).map_err(|error| sink_error(name, error))
    }

    /// Returns the tables for upkeep, which writes their checkpoints from now on.
    pub fn share_with_upkeep(&mut self) -> Arc<Tables> {
        self.has_upkeep = true;
        self.tables()
    }

    /// The tables, for other writers in this process.
    pub fn tables(&self) -> Arc<Tables> {
        Arc::clone(&self.tables)
    }

    /// Commits rows whether or not the watermarks of their logs cover them, and raises those.
    ///
    /// # Errors
    /// The store's. The rows may or may not be stored.
    pub async fn append(&self, name: &str, group: &[StreamRows]) -> Result<(), SinkError> {
        self.commit_rows(name, (group, Watermarks::Ignore)).await.map(drop)
    }

    /// The same, if the watermark of each log is its `after`, and no other process commits first.
    ///
    /// # Errors
    /// Otherwise [`SinkError::Contended`], and the rows are not stored.
    pub async fn try_append(&self, name: &str, group: &[StreamRows]) -> Result<(), SinkError> {
        let committed = self.try_commit(name, (group, Watermarks::Expect)).await;
        committed.map(drop).map_err(|error| sink_error(name, error))
    }

    async fn commit_rows(
        &self,
        name: &str,
        rows: (&[StreamRows], Watermarks),
    ) -> Result<Vec<Mark>, SinkError> {
        for _ in 0..CONFLICTS_MAX {
            match self.try_commit(name, rows).await {
                Ok(marks) => return Ok(marks),
                Err(TableError::Conflict) => {
                    tracing::debug!(table = name, "commit met another writer's");
                }
                Err(error @ TableError::Failed(_)) => return Err(sink_error(name, error)),
            }
        }
        Err(sink_error(name, TableError::Conflict))
    }

    /// Under [`Watermarks::Skip`], a table that has gone backwards gets no rows, and gives no marks.
    async fn try_commit(
        &self,
        name: &str,
        (group, watermarks): (&[StreamRows], Watermarks),
    ) -> Result<Vec<Mark>, TableError> {
        let mut table = self.tables.lock(name).await?;
        let skips = watermarks == Watermarks::Skip;
        let rows: usize = group.iter().map(|stream| stream.rows.len()).sum();
        let mut builder = TableBuilder::with_capacity(rows);
        let mut moved: BTreeMap<String, u64> = BTreeMap::new();
        let mut marks = Vec::with_capacity(group.len());
        for stream in group {
            let app_id = app_id(&stream.origin, stream.stream);
            let before = match moved.get(&app_id) {
                Some(mark) => *mark,
                None => table.mark(&app_id).await?,
            };
            if watermarks == Watermarks::Expect && before != stream.after {
                return Err(TableError::Conflict);
            } else if before < stream.after && skips {
                return Ok(Vec::new());
            } else if before < stream.after {
                tracing::warn!(
                    table = name, origin = %stream.origin, before, after = stream.after,
                    "the table has lost rows that were acknowledged"
                );
            }
            builder.append(stream, if skips { before } else { 0 });
            let last = stream.last.max(before);
            if last > before || !skips {
                moved.insert(app_id, last);
            }
            marks.push(Mark { stream: stream.stream, last });
        }
        if !moved.is_empty() {
            let files = table.append(builder, &moved).await?;
            self.tables.handle_written(name, files);
        }
        let checkpoint = !self.has_upkeep && table.is_checkpoint_due();
        drop(table);
        if checkpoint && let Err(error) = self.tables.checkpoint(name).await {
            tracing::warn!(table = name, %error, "checkpoint failed");
        }
        Ok(marks)
    }
}

impl TableWriter for DeltaSink {
    async fn resume_point(
        &mut self,
        name: &str,
        origin: &NodeId,
        stream: StreamKey,
    ) -> Result<u64, SinkError> {
        let app_id = app_id(origin, stream);
        let mut table = self.tables.lock(name).await.map_err(|error| sink_error(name, error))?;
        table.mark(&app_id).await.map_err(|error| sink_error(name, error))
    }

    async fn has_gone_back(&mut self) -> bool {
        self.tables.close_rewound().await
    }

    async fn commit(&mut self, name: &str, group: &[StreamRows]) -> Result<Vec<Mark>, SinkError> {
        // The first time, the table may only be outdated here, by the commits of another process.
        for _ in 0..2 {
            let marks = self.commit_rows(name, (group, Watermarks::Skip)).await?;
            if marks.len() == group.len() {
                return Ok(marks);
            }
            self.tables.close(|table| table == name);
        }
        Err(SinkError::WentBack { table: name.to_owned() })
    }
}

/// The name of a log's watermark in its table.
fn app_id(origin: &NodeId, stream: StreamKey) -> String {
    format!("verge/{origin}/{:016x}/{}", stream.log_id, stream.stream)
}

fn sink_error(table: &str, error: TableError) -> SinkError {
    let table = table.to_owned();
    match error {
        TableError::Conflict => SinkError::Contended { table, attempts: CONFLICTS_MAX },
        TableError::Failed(detail) => SinkError::Store { table, detail },
    }
}

#[cfg(test)]
mod tests;
