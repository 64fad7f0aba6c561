//! The open tables of a lake, shared by ingestion and upkeep.
//!
//! Both commit under a table's lock, so they never conflict with each other. Ingestion holds the
//! lock from writing its files to their commit. Upkeep holds it only to plan and to commit.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use deltalake::checkpoints::create_checkpoint;
use deltalake::kernel::{Add, Metadata, Snapshot};
use deltalake::operations::create::CreateBuilder;
use deltalake::protocol::{DeltaOperation, SaveMode};
use deltalake::{DeltaTable, DeltaTableError, TableProperty};
use futures::FutureExt;
use tokio::sync::{Mutex as AsyncMutex, Notify, OwnedMappedMutexGuard, OwnedMutexGuard};
use verge_model::UnixMillis;
use verge_runtime::clock::wall;
use verge_runtime::private::Readers;

use crate::data_file::DataFiles;
use crate::lake::{Lake, load};
use crate::schema::{PARTITION_COLUMN, RULE_TIME_COLUMN};
use crate::shape::{self, ISOLATION_LEVEL, ISOLATION_PROPERTY, SHAPE_PROPERTY, Shape};
use crate::table::{CHECKPOINT_COMMITS, Table, TableError, failed};
use crate::upkeep::erase::memory::Memory;
use crate::upkeep::erase::subject::Layout;

/// Attempts at one commit while other writers are faster.
pub(crate) const CONFLICTS_MAX: u32 = 8;

/// The same for a change of files, which has to get in between the commits of ingestion.
const REPLACE_CONFLICTS_MAX: u32 = 64;

/// Columns whose least and greatest value are kept for each file; payloads would fill the log.
const STATISTICS_COLUMNS: &str =
    "origin,log_id,seq,published_at,client_id,topic,qos,lat,lon,speed,heading";

/// Tables kept open. Others are closed, and loaded again when needed.
const OPEN_MAX: usize = 64;

/// New files in one table at which upkeep runs before its interval is over.
const WAKE_FILES: usize = 64;

/// A locked table.
pub(crate) type Locked = OwnedMappedMutexGuard<Option<Table>, Table>;

/// A table's lock, and the table while it is open.
type Slot = Arc<AsyncMutex<Option<Table>>>;

/// The tables that this process writes or maintains.
pub struct Tables {
    lake: Lake,
    /// Never held across an await.
    registry: Mutex<Registry>,
    wake: Notify,
    erased: AsyncMutex<Arc<Memory>>,
}

#[derive(Default)]
struct Registry {
    slots: BTreeMap<String, Slot>,
    /// Tables that this process has opened successfully.
    opened: BTreeSet<String>,
    /// Tables with commits since upkeep last asked, and the files that those added.
    written: BTreeMap<String, usize>,
}

impl Tables {
    pub(crate) fn new(lake: Lake) -> Self {
        Self {
            lake,
            registry: Mutex::default(),
            wake: Notify::new(),
            erased: AsyncMutex::default(),
        }
    }

    /// Where the tables are.
    pub fn lake(&self) -> &Lake {
        &self.lake
    }

    /// Has the chosen tables loaded again before their next use, since another process writes them.
    pub fn close(&self, is_chosen: impl Fn(&str) -> bool) {
        self.registry().slots.retain(|name, _| !is_chosen(name));
    }

    /// Closes the open tables that have gone backwards in the store, and returns whether there was one.
    pub(crate) async fn close_rewound(&self) -> bool {
        let (slots, mut has_closed) =
            (Vec::from_iter(self.registry().slots.values().cloned()), false);
        for slot in slots {
            let mut slot = slot.lock().await;
            if let Some(table) = &*slot
                && table.has_gone_back().await
            {
                (*slot, has_closed) = (None, true);
            }
        }
        has_closed
    }

    /// Locks a table. Loads it if it is closed or stale, and creates it if it does not exist.
    pub(crate) async fn lock(&self, name: &str) -> Result<Locked, TableError> {
        self.lock_as(name, Shape::Messages).await
    }

    /// The same, with the shape of a table that is created.
    pub(crate) async fn lock_as(&self, name: &str, shape: Shape) -> Result<Locked, TableError> {
        let slot = Arc::clone(self.registry().slots.entry(name.to_owned()).or_default());
        let mut guard = slot.lock_owned().await;
        let current = guard.take().filter(|table| !table.is_stale());
        let table = match current {
            Some(table) => table,
            None => self.open(name, shape).boxed().await?,
        };
        Ok(OwnedMutexGuard::map(guard, move |slot| slot.insert(table)))
    }

    /// Commits a change of files. Returns false if another writer changed one of `old` first.
    pub(crate) async fn replace(
        &self,
        name: &str,
        (old, new): (&DataFiles, &[Add]),
        operation: DeltaOperation,
        now: UnixMillis,
    ) -> Result<bool, TableError> {
        for _ in 0..REPLACE_CONFLICTS_MAX {
            let mut table = self.lock(name).await?;
            // The grace period starts at the commit, which can be long after the work began.
            let now = UnixMillis(now.0.max(wall().0));
            match table.replace(old, new, operation.clone(), now).await {
                // After a failure the table is stale, and is loaded again.
                Err(TableError::Conflict) => drop(table.catch_up().await),
                done @ (Ok(_) | Err(TableError::Failed(_))) => return done,
            }
        }
        Err(TableError::Conflict)
    }

    /// Commits a table property, between the commits of other writers.
    pub(crate) async fn set_property(
        &self,
        name: &str,
        key: &str,
        value: String,
    ) -> Result<(), TableError> {
        let wanted = [(key.to_owned(), value)];
        for _ in 0..REPLACE_CONFLICTS_MAX {
            let mut table = self.lock(name).await?;
            match table.set_properties(&wanted).await {
                Err(TableError::Conflict) => drop(table.catch_up().await),
                done @ (Ok(()) | Err(TableError::Failed(_))) => return done,
            }
        }
        Err(TableError::Conflict)
    }

    /// Writes a checkpoint of the latest version, without holding the table's lock.
    pub(crate) async fn checkpoint(&self, name: &str) -> Result<(), TableError> {
        let unloaded = self.lock(name).await?.unloaded();
        let latest = load(unloaded).await?;
        create_checkpoint(&latest, None).await?;
        let version = latest.snapshot()?.version();
        self.lock(name).await?.handle_checkpoint(version);
        Ok(())
    }

    /// Whether the lake has a table of this name, and upkeep may change it.
    pub(crate) async fn has(&self, name: &str) -> Result<bool, TableError> {
        let names = self.lake.tables().await.map_err(failed)?;
        Ok(names.iter().any(|it| it == name) && self.is_ours(name).await?)
    }

    /// Whether upkeep may change a table. A lake can also hold tables of other tools, and copies.
    pub(crate) async fn is_ours(&self, name: &str) -> Result<bool, TableError> {
        let is_known = self.registry().opened.contains(name);
        if is_known {
            return Ok(true);
        }
        Ok(shape::is_ours(&self.metadata(name).await?, name))
    }

    /// Checks the shape of an existing table, and changes nothing.
    #[cfg(feature = "delta")]
    pub(crate) async fn check(&self, name: &str, shape: Shape) -> Result<(), TableError> {
        shape.require(&self.metadata(name).await?)
    }

    async fn metadata(&self, name: &str) -> Result<Metadata, TableError> {
        let log_store = self.lake.table(name)?.build_storage()?;
        Ok(Snapshot::try_new(&*log_store, None).await?.metadata().clone())
    }

    /// Ingestion committed `files` new files to a table.
    pub(crate) fn handle_written(&self, name: &str, files: usize) {
        let mut registry = self.registry();
        let count = registry.written.entry(name.to_owned()).or_default();
        *count = count.saturating_add(files);
        if *count >= WAKE_FILES {
            self.wake.notify_one();
        }
    }

    /// The tables that were written since the last call.
    pub(crate) fn take_written(&self) -> BTreeSet<String> {
        std::mem::take(&mut self.registry().written).into_keys().collect()
    }

    /// Completes when a table has so many new files that upkeep should not wait.
    pub(crate) async fn crowded(&self) {
        self.wake.notified().await;
    }

    async fn open(&self, name: &str, shape: Shape) -> Result<Table, TableError> {
        self.close_surplus();
        for _ in 0..CONFLICTS_MAX {
            let base = load_or_create(&self.lake, name, shape).await?;
            match Table::open(base).await {
                Ok(mut table) if !table.is_stale() => {
                    let mut erased = self.erased.lock().await;
                    Memory::refresh(&mut erased, &self.lake).await?;
                    table.keep_out(Arc::clone(&erased), Layout::of(name, table.shape()));
                    if let Lake::Dir(dir) = &self.lake {
                        Readers::Group.restrict(&dir.join(name));
                    }
                    self.registry().opened.insert(name.to_owned());
                    return Ok(table);
                }
                Ok(_) | Err(TableError::Conflict) => {}
                Err(error @ TableError::Failed(_)) => return Err(error),
            }
        }
        Err(TableError::Conflict)
    }

    /// Makes room for one more open table.
    fn close_surplus(&self) {
        let registry = self.registry();
        let idle = registry.slots.values().filter_map(|slot| slot.try_lock().ok());
        for mut table in idle.filter(|table| table.is_some()).skip(OPEN_MAX - 1) {
            *table = None;
        }
    }

    fn registry(&self) -> MutexGuard<'_, Registry> {
        self.registry.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

async fn load_or_create(
    lake: &Lake,
    name: &str,
    shape: Shape,
) -> Result<DeltaTable, DeltaTableError> {
    let table = lake.table(name)?.build()?;
    if !table.verify_deltatable_existence().await? {
        let created = CreateBuilder::new()
            .with_log_store(table.log_store())
            .with_table_name(name)
            .with_comment(shape.description())
            .with_columns(shape.columns())
            .with_partition_columns([PARTITION_COLUMN])
            .with_raise_if_key_not_exists(false)
            .with_configuration([
                (SHAPE_PROPERTY, Some(shape.name())),
                (ISOLATION_PROPERTY, Some(ISOLATION_LEVEL)),
            ])
            .with_configuration_property(
                TableProperty::CheckpointInterval,
                Some(CHECKPOINT_COMMITS.to_string()),
            )
            .with_configuration_property(
                TableProperty::DataSkippingStatsColumns,
                Some(if shape == Shape::Messages { STATISTICS_COLUMNS } else { RULE_TIME_COLUMN }),
            )
            .with_save_mode(SaveMode::ErrorIfExists)
            .await;
        match created {
            Ok(table) => return Ok(table),
            // Another process made it in between, or it cannot be made: loading tells which.
            Err(error) => tracing::debug!(table = name, %error, "table was not created"),
        }
    }
    load(table).await
}
