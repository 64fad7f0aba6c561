//! The task that keeps tables fast and bounded beside ingestion.
//!
//! | step | effect | when |
//! |---|---|---|
//! | [`clean`] | deletes unused data files and old log entries | every quarter of the grace period |
//! | retention | removes days older than the table's retention | every round |
//! | [`letters`] | the same for dead letters that are settled | with each cleaning |
//! | compaction ([`plan`], [`rewrite`]) | merges small files | every round |
//! | checkpoint | sums up the log, with every watermark | every 100 commits |
//!
//! Retention and compaction change a table in single commits that carry no watermark. A kill before
//! such a commit leaves only a file that nothing names, which a later cleaning deletes.

#[cfg(test)]
mod bench;
mod clean;
mod delete;
pub mod erase;
mod history;
mod letters;
mod plan;
mod read;
mod rewrite;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use deltalake::protocol::DeltaOperation;
use futures::FutureExt;
use tokio::sync::watch;
use verge_config::sections::LakeSection;
use verge_mesh_proto::uplink::is_stream_name;
use verge_model::UnixMillis;
use verge_runtime::clock::wall;
use verge_sinks::sink::{DEAD_LETTERS, SETTLED_LETTERS};

use self::rewrite::Rewritten;
use crate::commit::SinkCounters;
use crate::table::{TableError, UNCOMMITTED_AGE, failed};
use crate::tables::{CONFLICTS_MAX, Tables};

/// The shortest pause between rounds, whatever `lake.upkeep_interval` says.
const INTERVAL_MIN: Duration = Duration::from_millis(10);

/// The longest time between cleanings. Each lists every file of every table.
const CLEAN_INTERVAL_MAX: Duration = Duration::from_secs(900);

/// Merges, and deletions, in one table before the next table has its turn.
const STEPS_PER_ROUND: usize = 8;

/// Removed files at which a checkpoint is written early, so that readers stop loading them.
const CHECKPOINT_REMOVALS: usize = 256;

/// The `[lake]` settings that concern upkeep.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Settings {
    retention: Option<Duration>,
    vacuum_after: Duration,
    log_retention: Duration,
    interval: Duration,
}

/// The task's state.
pub struct Upkeep {
    tables: Arc<Tables>,
    counters: Arc<SinkCounters>,
    stop: watch::Receiver<bool>,
    by_table: Vec<verge_config::dataflow::TableSection>,
    /// Nothing expires by a later time than this gives, or while it gives none.
    trusted_time: Box<dyn Fn() -> Option<UnixMillis> + Send + Sync>,
    /// When the last cleaning began, and with which settings.
    cleaned: Option<(UnixMillis, Settings)>,
    /// Tables with work left from the last round.
    unfinished: BTreeSet<String>,
    /// Data files that could not be read, which compaction skips until the next cleaning.
    unreadable: BTreeSet<String>,
}

impl Upkeep {
    /// Upkeep of these tables, until `stop` is true.
    pub fn new(
        tables: Arc<Tables>,
        counters: Arc<SinkCounters>,
        stop: watch::Receiver<bool>,
    ) -> Self {
        let (unfinished, unreadable) = (BTreeSet::new(), BTreeSet::new());
        let trusted_time = Box::new(|| Some(UnixMillis(u64::MAX)));
        Self {
            tables,
            counters,
            stop,
            by_table: Vec::new(),
            trusted_time,
            cleaned: None,
            unfinished,
            unreadable,
        }
    }

    /// Lets rows expire only up to the time that other clocks confirm.
    #[must_use]
    pub fn expiring_by(
        self,
        time: impl Fn() -> Option<UnixMillis> + Send + Sync + 'static,
    ) -> Self {
        Self { trusted_time: Box::new(time), ..self }
    }

    /// Runs until `stop` is true. The first round starts at once.
    pub async fn run(mut self, mut section: watch::Receiver<LakeSection>) {
        let mut stop = self.stop.clone();
        while !self.is_stopping() {
            let lake = section.borrow_and_update().clone();
            let settings = Settings::of(&lake);
            if lake.tables != self.by_table {
                (self.by_table, self.cleaned) = (lake.tables, None);
            }
            self.round(settings, wall()).await;
            if !self.unfinished.is_empty() {
                continue;
            }
            tokio::select! {
                _ = stop.changed() => return,
                Ok(()) = section.changed() => self.unreadable.clear(),
                () = self.tables.crowded() => {}
                () = tokio::time::sleep(settings.interval) => {}
            }
        }
    }

    /// Visits the tables that were written, or all of them if a cleaning is due. A table whose
    /// upkeep fails is visited again after its next commit or at the next cleaning.
    async fn round(&mut self, settings: Settings, now: UnixMillis) {
        let is_clean = self.cleaned.is_some_and(|(at, then)| {
            then == settings && Duration::from_millis(now.0.abs_diff(at.0)) < then.clean_interval()
        });
        let mut to_clean = BTreeSet::new();
        if !is_clean {
            self.cleaned = Some((now, settings));
            self.unreadable.clear();
            to_clean = self.our_tables().await;
        }
        let mut names = self.tables.take_written();
        names.append(&mut self.unfinished);
        names.extend(to_clean.clone());
        for name in names {
            if self.is_stopping() {
                return;
            }
            let visit = self.visit(&name, to_clean.contains(&name), settings, now).boxed();
            // A library that panics on one table must not end the upkeep of all.
            let outcome = AssertUnwindSafe(visit).catch_unwind().await;
            self.report(&name, outcome.unwrap_or_else(|_| Err(failed("upkeep panicked"))));
        }
    }

    async fn our_tables(&self) -> BTreeSet<String> {
        let listed = self.tables.lake().tables().await;
        let mut ours = BTreeSet::new();
        for name in self.report("*", listed.map_err(failed)).unwrap_or_default() {
            if is_stream_name(&name) {
                let is_ours = self.tables.is_ours(&name).await;
                if self.report(&name, is_ours) == Some(true) {
                    ours.insert(name);
                }
            }
        }
        ours
    }

    /// One step that fails does not keep the others from running.
    async fn visit(
        &mut self,
        name: &str,
        cleans: bool,
        settings: Settings,
        now: UnixMillis,
    ) -> Result<(), TableError> {
        self.set_properties(name, settings).await?;
        if cleans {
            let cleaned = clean::clean(&self.tables, name, settings, now).await;
            if let Some(cleaned) = self.report(name, cleaned) {
                let counters = &self.counters.upkeep;
                counters.files_vacuumed.fetch_add(cleaned.data_files, Ordering::Relaxed);
                counters.log_files_trimmed.fetch_add(cleaned.log_files, Ordering::Relaxed);
            }
        }
        let mut has_more = false;
        if let Some((retention, trusted)) =
            self.retention(name, settings).zip((self.trusted_time)())
        {
            let retention = retention.saturating_add(now.since(trusted));
            let expired = match name {
                DEAD_LETTERS | SETTLED_LETTERS if !cleans => Ok(false),
                DEAD_LETTERS => self.expire_letters(retention, now).await.map(|()| false),
                _ => self.expire(name, retention, now).await,
            };
            has_more = self.report(name, expired) == Some(true);
        }
        if !has_more {
            let compacted = self.compact(name, now).await;
            has_more = self.report(name, compacted) == Some(true);
        }
        if has_more {
            self.unfinished.insert(name.to_owned());
        }

        let table = self.tables.lock(name).await?;
        self.counters.upkeep.set_files(name, table.files());
        let has_shrunk = !has_more && table.removed_since_checkpoint() >= CHECKPOINT_REMOVALS;
        let is_due = table.is_checkpoint_due() || has_shrunk;
        drop(table);
        if is_due && !self.is_stopping() {
            self.tables.checkpoint(name).await?;
        }
        Ok(())
    }

    fn retention(&self, name: &str, settings: Settings) -> Option<Duration> {
        let own = self.by_table.iter().find(|table| table.name == name);
        own.map_or(settings.retention, |table| table.retention.0.0)
    }

    /// Checkpoints keep a tombstone for as long as the table's property says, 7 days by default.
    /// Other engines also read both properties when they vacuum the table or trim its log.
    async fn set_properties(&self, name: &str, settings: Settings) -> Result<(), TableError> {
        for _ in 0..CONFLICTS_MAX {
            let mut table = self.tables.lock(name).await?;
            let wanted = history::wanted(table.properties(), settings);
            match table.set_properties(&wanted).await {
                Err(TableError::Conflict) => {}
                done @ (Ok(()) | Err(TableError::Failed(_))) => return done,
            }
        }
        Err(TableError::Conflict)
    }

    /// Removes expired days. Returns whether there may be more.
    async fn expire(
        &self,
        name: &str,
        retention: Duration,
        now: UnixMillis,
    ) -> Result<bool, TableError> {
        for _ in 0..STEPS_PER_ROUND {
            let mut files = plan::expired(self.tables.lock(name).await?.files(), retention, now);
            if name == SETTLED_LETTERS {
                letters::keep_needed(&self.tables, &mut files).await?;
            }
            if files.is_empty() || self.is_stopping() {
                return Ok(false);
            }
            let operation = DeltaOperation::Delete { predicate: None };
            if self.tables.replace(name, (&files, &[]), operation, now).await? {
                self.count_expired(name, files.values().map(|file| file.rows).sum());
            }
        }
        Ok(true)
    }

    async fn expire_letters(&self, retention: Duration, now: UnixMillis) -> Result<(), TableError> {
        let rows = letters::expire(&self.tables, retention, now).await?;
        if rows > 0 {
            self.count_expired(DEAD_LETTERS, rows);
        }
        Ok(())
    }

    fn count_expired(&self, table: &str, rows: u64) {
        self.counters.upkeep.rows_expired.fetch_add(rows, Ordering::Relaxed);
        tracing::info!(table, rows, "deleted rows older than lake.retention");
    }

    /// Merges small files for one turn, which ends at [`plan::MERGE_BYTES_MAX`] in total so that
    /// other tables do not wait long. Returns whether there may be more.
    async fn compact(&mut self, name: &str, now: UnixMillis) -> Result<bool, TableError> {
        let mut turn_bytes = 0;
        for _ in 0..STEPS_PER_ROUND {
            let table = self.tables.lock(name).await?;
            let Some(merge) = plan::merge(table.files(), &self.unreadable, now) else {
                return Ok(false);
            };
            let (store, writer) = (table.unloaded().object_store(), table.writer()?);
            drop(table);
            let rewritten = rewrite::rewrite(store, writer, &merge, &self.stop).await?;
            let new = match rewritten {
                Rewritten::Files(new) => new,
                Rewritten::Stopped => return Ok(false),
                Rewritten::Unreadable { path, error } => {
                    self.counters.upkeep.failures.fetch_add(1, Ordering::Relaxed);
                    tracing::error!(table = name, %path, %error, "compaction skips a data file");
                    self.unreadable.insert(path);
                    continue;
                }
            };
            let target_size = plan::MERGE_BYTES_MAX as i64;
            let operation = DeltaOperation::Optimize { predicate: None, target_size };
            let bytes: u64 = merge.files.values().map(|file| file.bytes).sum();
            if self.tables.replace(name, (&merge.files, &new), operation, now).await? {
                self.counters.upkeep.compactions.fetch_add(1, Ordering::Relaxed);
                self.counters.upkeep.bytes_compacted.fetch_add(bytes, Ordering::Relaxed);
                tracing::debug!(table = name, files = merge.files.len(), bytes, "compacted");
            }
            turn_bytes += bytes;
            if turn_bytes >= plan::MERGE_BYTES_MAX {
                break;
            }
        }
        Ok(true)
    }

    /// Logs and counts a failure.
    fn report<T>(&self, table: &str, outcome: Result<T, TableError>) -> Option<T> {
        if let Err(error) = &outcome {
            self.counters.upkeep.failures.fetch_add(1, Ordering::Relaxed);
            tracing::warn!(table, %error, "upkeep failed and will be retried");
        }
        outcome.ok()
    }

    fn is_stopping(&self) -> bool {
        *self.stop.borrow()
    }
}

impl Settings {
    fn of(section: &LakeSection) -> Self {
        Self {
            retention: section.retention.0.0,
            vacuum_after: section.vacuum_after.0.0,
            log_retention: section.log_retention.0.0,
            interval: section.upkeep_interval.0.0.max(INTERVAL_MIN),
        }
    }

    /// How long a removed file's tombstone stays in checkpoints. Once it is gone, the file is old
    /// enough to be deleted as uncommitted.
    fn tombstone_retention(self) -> Duration {
        self.vacuum_after.max(UNCOMMITTED_AGE)
    }

    fn clean_interval(self) -> Duration {
        (self.vacuum_after.min(self.log_retention) / 4).max(self.interval).min(CLEAN_INTERVAL_MAX)
    }
}

/// The time `span` before `now`, in milliseconds since 1970.
fn before(now: UnixMillis, span: Duration) -> u64 {
    now.0.saturating_sub(u64::try_from(span.as_millis()).unwrap_or(u64::MAX))
}
