//! One open Delta table: a loaded snapshot, and this process's commits on top of it.
//!
//! Every commit is a compare-and-swap on the version. If another writer was first, or the outcome
//! is unknown, the table becomes stale, and catches up or is loaded again. So all commits after the
//! snapshot have been seen here, and the watermarks and live files kept here are exact.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use deltalake::DeltaTable;
use deltalake::arrow::array::RecordBatch;
use deltalake::errors::DeltaTableError;
use deltalake::kernel::transaction::{CommitData, PROTOCOL};
use deltalake::kernel::{
    Action, Add, Metadata, MetadataExt, StructField, StructType, Transaction, cast_record_batch,
};
use deltalake::parquet::basic::{Compression, ZstdLevel};
use deltalake::parquet::file::properties::WriterProperties;
use deltalake::protocol::{DeltaOperation, SaveMode};
use deltalake::writer::{DeltaWriter, RecordBatchWriter};
use futures::TryStreamExt;
use object_store::ObjectStoreExt as _;
use verge_model::UnixMillis;
use verge_runtime::clock::wall;

use crate::data_file::{DataFile, DataFiles};
use crate::delta_log;
use crate::lake::{load, one_line};
use crate::schema::{PARTITION_COLUMN, TableBuilder, delta_columns};
use crate::shape::Shape;
use crate::upkeep::erase::memory::Memory;
use crate::upkeep::erase::subject::Layout;

/// Commits between checkpoints.
pub(crate) const CHECKPOINT_COMMITS: u64 = 100;

/// How long vacuum keeps a file that no commit names, because its writer may still commit it.
pub(crate) const UNCOMMITTED_AGE: Duration = Duration::from_secs(3600);

/// Encoded bytes of a row group, which the Parquet writer holds in memory.
const ROW_GROUP_BYTES_MAX: usize = 16 << 20;

/// Columns that the tables of every release have. A table without them is another tool's.
const KEY_COLUMNS: [&str; 3] = ["origin", "log_id", "seq"];

/// Why an operation on a table failed. It may or may not have been committed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum TableError {
    /// The table has changed since it was loaded.
    #[error("another writer changed the table")]
    Conflict,
    /// Anything else, in one line.
    #[error("{0}")]
    Failed(String),
}

/// An open table.
pub(crate) struct Table {
    /// A snapshot at or below `version`, with the current schema and protocol.
    base: DeltaTable,
    version: u64,
    metadata: Metadata,
    /// Watermarks that were read or moved; all others are as in `base`.
    marks: BTreeMap<String, u64>,
    files: DataFiles,
    checkpoint_version: u64,
    removed_since_checkpoint: usize,
    stale: bool,
    /// The lake's erasures as of `base`, and where this table has the fields that they judge.
    erased: Option<(Arc<Memory>, Layout)>,
}

impl Table {
    /// Opens a loaded table. One that lacks columns of this release gets them, and is then stale.
    /// One that lacks any of [`KEY_COLUMNS`] is refused unchanged.
    pub(crate) async fn open(base: DeltaTable) -> Result<Self, TableError> {
        let (log_store, store) = (base.log_store(), base.object_store());
        let state = base.snapshot()?;
        let has_messages = Shape::of(state.metadata()) == Shape::Messages;
        for column in KEY_COLUMNS.into_iter().filter(|_| has_messages) {
            if !state.schema().fields().any(|has| has.name.eq_ignore_ascii_case(column)) {
                return Err(failed(format!(
                    "not a table of verge-cloud: it has no column '{column}'; rename the uplink \
                     or move the table"
                )));
            }
        }
        let (version, metadata) = (state.version(), state.metadata().clone());
        let mut files = DataFiles::new();
        let mut views = state.snapshot().file_views(&*log_store, None);
        while let Some(view) = views.try_next().await? {
            files.insert(view.path().into_owned(), DataFile::of_view(&view));
        }
        drop(views);
        let mut table = Self {
            base,
            version,
            metadata,
            marks: BTreeMap::new(),
            files,
            checkpoint_version: delta_log::last_checkpoint(&*store).await?.unwrap_or(0),
            removed_since_checkpoint: 0,
            stale: false,
            erased: None,
        };
        if has_messages {
            table.add_columns(delta_columns()).await?;
        }
        Ok(table)
    }

    /// Appends leave out the rows of these erasures from now on.
    pub(crate) fn keep_out(&mut self, erased: Arc<Memory>, layout: Layout) {
        self.erased = Some((erased, layout));
    }

    /// Leaves out the rows of windows that were open at an erasure, which [`Self::append_batch`] takes for newer.
    pub(crate) fn without_erased(
        &self,
        batch: &RecordBatch,
        reaches: &[u64],
    ) -> Result<RecordBatch, TableError> {
        match self.erased.as_ref().filter(|_| reaches.iter().any(|reach| *reach > 0)) {
            Some((erased, layout)) => erased.admitted(batch, *layout, reaches),
            None => Ok(batch.clone()),
        }
    }

    pub(crate) fn shape(&self) -> Shape {
        Shape::of(&self.metadata)
    }

    pub(crate) fn require(&self, shape: Shape) -> Result<(), TableError> {
        shape.require(&self.metadata)
    }

    /// The watermark of a log; 0 if the table has none.
    pub(crate) async fn mark(&mut self, app_id: &str) -> Result<u64, TableError> {
        if let Some(mark) = self.marks.get(app_id) {
            return Ok(*mark);
        }
        let log_store = self.base.log_store();
        let read = self.base.snapshot()?.transaction_version(&*log_store, app_id).await;
        self.stale |= read.is_err();
        let mark = read?.and_then(|version| u64::try_from(version).ok()).unwrap_or(0);
        self.marks.insert(app_id.to_owned(), mark);
        Ok(mark)
    }

    /// Writes rows and commits them with their watermarks. Returns the number of new files.
    pub(crate) async fn append(
        &mut self,
        rows: TableBuilder,
        marks: &BTreeMap<String, u64>,
    ) -> Result<usize, TableError> {
        self.require(Shape::Messages)?;
        self.append_batch(&rows.finish().map_err(failed)?, marks).await
    }

    /// The same for rows in columns.
    pub(crate) async fn append_batch(
        &mut self,
        batch: &RecordBatch,
        marks: &BTreeMap<String, u64>,
    ) -> Result<usize, TableError> {
        let admitted = self
            .erased
            .as_ref()
            .map(|(erased, layout)| erased.admitted(batch, *layout, &[]))
            .transpose()?;
        let written = self.write_files(admitted.as_ref().unwrap_or(batch)).await;
        self.stale |= written.is_err();
        let written = written?;
        let mut actions: Vec<Action> = written.iter().cloned().map(Action::Add).collect();
        for (app_id, last) in marks {
            // Without `lastUpdated`, no engine expires the watermark when it writes a checkpoint.
            let last = i64::try_from(*last).unwrap_or(i64::MAX);
            actions.push(Action::Txn(Transaction::new(app_id, last)));
        }
        let operation = DeltaOperation::Write {
            mode: SaveMode::Append,
            partition_by: Some(vec![PARTITION_COLUMN.to_owned()]),
            predicate: None,
        };
        let committed = self.commit(actions, operation).await;
        if matches!(committed, Err(TableError::Conflict)) {
            // Vacuum deletes them otherwise.
            drop(self.discard(&written).await);
        }
        committed?;
        self.marks.extend(marks.clone());
        Ok(written.len())
    }

    /// Deletes the files of a commit that has met another. They may have rows that were erased meanwhile.
    async fn discard(&self, files: &[Add]) -> Result<(), TableError> {
        let store = self.base.object_store();
        // A request that was repeated can meet its own commit.
        let added = |action| if let Action::Add(add) = action { Some(add.path) } else { None };
        let committed: Vec<String> =
            if let Some(winner) = delta_log::read(&*store, self.version + 1).await? {
                winner.into_iter().filter_map(added).collect()
            } else {
                // An erasure has trimmed the log.
                let latest = load(self.unloaded()).await?;
                let live = latest.snapshot()?.snapshot().file_views(&*latest.log_store(), None);
                live.map_ok(|view| view.path().into_owned()).try_collect().await?
            };
        for file in files.iter().filter(|file| !committed.contains(&file.path)) {
            store.delete(&file.path.as_str().into()).await?;
        }
        Ok(())
    }

    /// Removes `old` and adds `new` in one commit. Returns false, and commits nothing, if a file of
    /// `old` has left the table or changed.
    pub(crate) async fn replace(
        &mut self,
        old: &DataFiles,
        new: &[Add],
        operation: DeltaOperation,
        now: UnixMillis,
    ) -> Result<bool, TableError> {
        if old.iter().any(|(path, file)| self.files.get(path) != Some(file)) {
            return Ok(false);
        }
        // Streaming readers skip a commit that changes no data.
        let data_change = !matches!(operation, DeltaOperation::Optimize { .. });
        let mut actions = Vec::new();
        for (path, file) in old {
            actions.push(Action::Remove(file.removal(path, data_change, now)));
        }
        for add in new {
            actions.push(Action::Add(Add { data_change, ..add.clone() }));
        }
        self.commit(actions, operation).await?;
        Ok(true)
    }

    /// Applies the commits of other writers after a [`TableError::Conflict`]. Unlike loading, this
    /// keeps pace with a writer that commits often. The table stays stale if it cannot.
    pub(crate) async fn catch_up(&mut self) -> Result<(), TableError> {
        let store = self.base.object_store();
        // Entries below a checkpoint may have been trimmed.
        if delta_log::last_checkpoint(&*store).await? > Some(self.version) {
            return Ok(());
        }
        let began_at = self.version;
        while let Some(actions) = delta_log::read(&*store, self.version + 1).await? {
            if actions.iter().any(|it| matches!(it, Action::Metadata(_) | Action::Protocol(_))) {
                return Ok(());
            }
            self.apply(&actions);
        }
        self.stale = self.version == began_at;
        Ok(())
    }

    /// Commits the table properties that differ.
    pub(crate) async fn set_properties(
        &mut self,
        wanted: &[(String, String)],
    ) -> Result<(), TableError> {
        let mut metadata = self.metadata.clone();
        let mut properties = HashMap::new();
        for (key, value) in wanted {
            if metadata.configuration().get(key) != Some(value) {
                metadata =
                    metadata.add_config_key(key.to_owned(), value.clone()).map_err(failed)?;
                properties.insert(key.to_owned(), value.clone());
            }
        }
        if properties.is_empty() {
            return Ok(());
        }
        let operation = DeltaOperation::SetTableProperties { properties };
        self.commit(vec![Action::Metadata(metadata.clone())], operation).await?;
        self.metadata = metadata;
        Ok(())
    }

    /// Moves to a newer snapshot, so that the log entries behind the old one can be trimmed.
    pub(crate) fn rebase(&mut self, latest: &DeltaTable) -> Result<(), TableError> {
        let state = latest.snapshot()?;
        if state.version() > self.version || *state.metadata() != self.metadata {
            self.stale = true;
        } else if state.version() >= self.base.snapshot()?.version() {
            self.base = latest.clone();
        }
        Ok(())
    }

    /// A checkpoint was written.
    pub(crate) fn handle_checkpoint(&mut self, version: u64) {
        self.checkpoint_version = version;
        self.removed_since_checkpoint = 0;
    }

    /// Writes rows to files that no commit names yet. Columns added by other tools are null.
    pub(crate) async fn write_files(&self, batch: &RecordBatch) -> Result<Vec<Add>, TableError> {
        if batch.num_rows() == 0 {
            return Ok(Vec::new());
        }
        let mut writer = self.writer()?;
        let batch = cast_record_batch(batch, writer.arrow_schema(), false, true)?;
        writer.write(batch).await?;
        Ok(writer.flush().await?)
    }

    /// A writer of data files with the table's schema.
    pub(crate) fn writer(&self) -> Result<RecordBatchWriter, TableError> {
        let properties = WriterProperties::builder()
            .set_compression(Compression::ZSTD(ZstdLevel::default()))
            .set_max_row_group_bytes(Some(ROW_GROUP_BYTES_MAX))
            .build();
        Ok(RecordBatchWriter::for_table(&self.base)?.with_writer_properties(properties))
    }

    /// The same table, not loaded, for work that must not hold up commits.
    pub(crate) fn unloaded(&self) -> DeltaTable {
        DeltaTable::new(self.base.log_store())
    }

    pub(crate) fn files(&self) -> &DataFiles {
        &self.files
    }

    pub(crate) fn properties(&self) -> &HashMap<String, String> {
        self.metadata.configuration()
    }

    pub(crate) fn version(&self) -> u64 {
        self.version
    }

    pub(crate) fn is_checkpoint_due(&self) -> bool {
        self.version.saturating_sub(self.checkpoint_version) >= CHECKPOINT_COMMITS
    }

    pub(crate) fn removed_since_checkpoint(&self) -> usize {
        self.removed_since_checkpoint
    }

    /// Whether the store has an earlier version than this.
    pub(crate) async fn has_gone_back(&self) -> bool {
        delta_log::lacks(&*self.base.object_store(), self.version).await.unwrap_or(false)
    }

    /// Whether the table must be loaded again before its next use.
    pub(crate) fn is_stale(&self) -> bool {
        self.stale
    }

    /// Adds those of `fields` that the table lacks. If there are any, it is then stale.
    pub(crate) async fn add_columns(
        &mut self,
        mut fields: Vec<StructField>,
    ) -> Result<(), TableError> {
        let schema = self.base.snapshot()?.schema();
        fields.retain(|ours| !schema.fields().any(|has| has.name.eq_ignore_ascii_case(&ours.name)));
        if fields.is_empty() {
            return Ok(());
        }
        // Refuses a table with column mapping, whose new columns would need physical names.
        self.writer()?;
        for field in &mut fields {
            // Existing rows have no value.
            field.nullable = true;
        }
        let all: Vec<StructField> = schema.fields().chain(&fields).cloned().collect();
        let widened = StructType::try_new(all).map_err(failed)?;
        let metadata = self.metadata.clone().with_schema(&widened).map_err(failed)?;
        self.commit(vec![Action::Metadata(metadata)], DeltaOperation::AddColumn { fields }).await?;
        self.stale = true;
        Ok(())
    }

    async fn commit(
        &mut self,
        actions: Vec<Action>,
        operation: DeltaOperation,
    ) -> Result<(), TableError> {
        // Stays set on every early return, and if the future is dropped.
        self.stale = true;
        PROTOCOL.can_commit(self.base.snapshot()?, &actions, &operation).map_err(failed)?;
        if actions.iter().any(adds_overdue_file) {
            return Err(failed("a data file waited too long for its commit and may be vacuumed"));
        }
        // Tells other engines that the commit depends on no row, so their deletes need not fail.
        let is_append = matches!(operation, DeltaOperation::Write { .. });
        let info = HashMap::from([("isBlindAppend".to_owned(), is_append.into())]);
        let data = CommitData::new(actions, operation, info, Vec::new());
        let (store, entry) = (self.base.object_store(), data.get_bytes().map_err(failed)?);
        delta_log::append(&*store, self.version, entry).await?;
        self.apply(&data.actions);
        self.stale = false;
        Ok(())
    }

    /// Moves to the next version. A commit can remove a file and add it with a deletion vector.
    fn apply(&mut self, actions: &[Action]) {
        self.version += 1;
        for action in actions {
            if let Action::Remove(remove) = action {
                self.files.remove(&remove.path);
                self.removed_since_checkpoint += 1;
            }
        }
        for action in actions {
            if let Action::Add(add) = action {
                self.files.insert(add.path.clone(), DataFile::of_add(add));
            } else if let Action::Txn(txn) = action {
                self.marks.insert(txn.app_id.clone(), u64::try_from(txn.version).unwrap_or(0));
            }
        }
    }
}

impl From<DeltaTableError> for TableError {
    fn from(error: DeltaTableError) -> Self {
        failed(error)
    }
}

impl From<object_store::Error> for TableError {
    fn from(error: object_store::Error) -> Self {
        failed(error)
    }
}

/// A library's error, in one line.
pub(crate) fn failed(error: impl ToString) -> TableError {
    TableError::Failed(one_line(&error.to_string()))
}

/// Whether the action adds a file that the vacuum of another process may soon take for abandoned,
/// as happens when this process was suspended after writing it.
fn adds_overdue_file(action: &Action) -> bool {
    let Action::Add(add) = action else { return false };
    let written_at = u64::try_from(add.modification_time).unwrap_or(0);
    Duration::from_millis(wall().0.saturating_sub(written_at)) > UNCOMMITTED_AGE / 2
}
