//! Erases one client from a lake, beside running ingestion. Internal.
//!
//! Every file of a table is read once. Those with rows of the client are replaced by copies
//! without them; then [`traces`] deals with the files and log entries that are no longer in use.

mod subject;
#[cfg(test)]
mod tests;
mod traces;

use std::collections::{BTreeMap, BTreeSet};

use deltalake::arrow::array::RecordBatch;
use verge_mesh_proto::uplink::is_stream_name;
use verge_model::UnixMillis;
use verge_sinks::sink::{DEAD_LETTERS, SETTLED_LETTERS};

pub use self::subject::Subject;
use self::subject::{Layout, Verdict};
use super::delete::delete_rows;
use super::read;
use crate::data_file::DataFiles;
use crate::lake::{Lake, LakeError};
use crate::shape::Shape;
use crate::table::{TableError, failed};
use crate::tables::Tables;

/// Passes over a table's new files, while compaction or ingestion moves or adds the client's rows.
const PASSES_MAX: usize = 8;

/// How far an erasure goes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Extent {
    /// Counts, and changes nothing.
    Count,
    /// Deletes the rows, and leaves old files and log entries to upkeep.
    Rows,
    /// Also deletes the old files and log entries that have something of the client.
    History,
}

/// When nothing of the client is left in a table's directory.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Gone {
    /// It is so.
    #[default]
    Now,
    /// By then, if `verge-cloud run` keeps the lake.
    By(UnixMillis),
    /// The table's properties keep its log, or its directory has files that never were the table's.
    Never,
}

/// What was found in one table.
#[derive(Debug, Default)]
pub struct Erased {
    /// Rows that were deleted, or would be.
    pub rows: u64,
    /// Rows that stay, and have the ClientId as a value or topic level.
    pub mentions: u64,
    /// Files no longer in use that had rows of the client.
    pub old_files: u64,
    /// When its bytes are gone.
    pub gone: Gone,
}

/// The outcome for one table.
#[derive(Debug)]
pub struct Outcome {
    /// The table's name.
    pub table: String,
    /// `None` for a table of another tool, which is left alone.
    pub erased: Result<Option<Erased>, EraseError>,
}

/// Why a client was not erased, or not from all of a table.
#[derive(Debug, thiserror::Error)]
pub enum EraseError {
    /// The lake.
    #[error(transparent)]
    Lake(#[from] LakeError),
    /// It may be a table's own directory, or the lake's parent.
    #[error("the directory has no table of verge-cloud; give the lake with --lake")]
    NoTables,
    /// Tenants may have the same ClientId.
    #[error(
        "the ClientId is used in several realms ({}): choose one with --realm, or no realm with --realm ''",
        .0.iter().map(|it| format!("{it:?}")).collect::<Vec<_>>().join(", ")
    )]
    SeveralRealms(BTreeSet<String>),
    /// A short ClientId could be any value.
    #[error(
        "{0} rows have the ClientId as a value, but it is too short to tell whose they are: name the column with --column"
    )]
    NeedsColumn(u64),
    /// Each pass found more.
    #[error("rows of the client keep arriving: ban it, and erase it again")]
    StillArriving,
    /// The store's own words, in one line.
    #[error("{0}")]
    Table(String),
}

impl From<TableError> for EraseError {
    fn from(error: TableError) -> Self {
        Self::Table(error.to_string())
    }
}

/// Erases a client from every table. One that fails does not keep the others from their turn.
///
/// # Errors
/// Nothing has changed then.
pub async fn erase(
    lake: Lake,
    subject: &Subject,
    extent: Extent,
) -> Result<Vec<Outcome>, EraseError> {
    let names = lake.tables().await?;
    let tables = Tables::new(lake);
    let mut opened = Vec::new();
    let mut realms = BTreeSet::new();
    for name in names {
        let erasure = Erasure::open(&tables, name.clone(), subject).await;
        if let Ok(Some(erasure)) = &erasure {
            realms.extend(erasure.realms.iter().cloned());
        }
        opened.push((name, erasure));
    }
    if opened.iter().all(|(_, erasure)| matches!(erasure, Ok(None))) {
        return Err(EraseError::NoTables);
    } else if subject.realm.is_none() && realms.len() > 1 {
        return Err(EraseError::SeveralRealms(realms));
    }
    let mut outcomes = Vec::new();
    for (table, erasure) in opened {
        let erased = match erasure {
            Ok(Some(erasure)) => erasure.finish(extent).await.map(Some),
            Ok(None) => Ok(None),
            Err(error) => Err(error.into()),
        };
        outcomes.push(Outcome { table, erased });
    }
    Ok(outcomes)
}

/// The work on one table.
struct Erasure<'a> {
    tables: &'a Tables,
    name: String,
    subject: &'a Subject,
    layout: Layout,
    /// The live files that were read, with what they have.
    seen: BTreeMap<String, Found>,
    /// The realms of the client's rows.
    realms: BTreeSet<String>,
}

/// Counts of rows.
#[derive(Debug, Clone, Copy, Default)]
struct Found {
    own: u64,
    mentions: u64,
    unsure: u64,
}

impl<'a> Erasure<'a> {
    /// Reads the table, unless it is another tool's.
    async fn open(
        tables: &'a Tables,
        name: String,
        subject: &'a Subject,
    ) -> Result<Option<Self>, TableError> {
        if !is_stream_name(&name) || !tables.is_ours(&name).await? {
            return Ok(None);
        }
        let layout = match (name.as_str(), tables.lock(&name).await?.shape()) {
            (DEAD_LETTERS | SETTLED_LETTERS, _) => Layout::Letters,
            (_, Shape::Messages) => Layout::Messages,
            (_, Shape::Rows) => Layout::Rows,
        };
        let (seen, realms) = Default::default();
        let mut this = Self { tables, name, subject, layout, seen, realms };
        this.read_new_files().await?;
        Ok(Some(this))
    }

    /// Returns the live files that have rows of the client.
    async fn read_new_files(&mut self) -> Result<DataFiles, TableError> {
        let mut missing = String::new();
        'listed: for _ in 0..PASSES_MAX {
            self.tables.close(|name| name == self.name);
            let table = self.tables.lock(&self.name).await?;
            let (mut files, store) = (table.files().clone(), table.unloaded().object_store());
            drop(table);
            self.seen.retain(|path, _| files.contains_key(path));
            for path in files.keys() {
                if self.seen.contains_key(path) {
                    continue;
                }
                let Some(content) = read::content(&store, path).await? else {
                    // Compacted and vacuumed since the table was loaded.
                    missing.clone_from(path);
                    continue 'listed;
                };
                let mut found = Found::default();
                for batch in read::batches(path, content)? {
                    self.count(&batch?, &mut found)?;
                }
                self.seen.insert(path.clone(), found);
            }
            files.retain(|path, _| self.seen.get(path).is_some_and(|found| found.own > 0));
            return Ok(files);
        }
        Err(failed(format!("{missing} is in the table's log, but does not exist")))
    }

    fn count(&mut self, batch: &RecordBatch, found: &mut Found) -> Result<(), TableError> {
        for verdict in self.subject.judge(batch, self.layout)? {
            match verdict {
                Verdict::Own { realm } => {
                    found.own += 1;
                    self.realms.extend(realm);
                }
                Verdict::Mention => found.mentions += 1,
                Verdict::Unsure => found.unsure += 1,
                Verdict::Unrelated => {}
            }
        }
        Ok(())
    }

    fn total(&self, count: impl Fn(&Found) -> u64) -> u64 {
        self.seen.values().map(count).sum()
    }

    async fn finish(mut self, extent: Extent) -> Result<Erased, EraseError> {
        let (subject, layout) = (self.subject, self.layout);
        let choose = |batch: &RecordBatch| -> Result<Vec<bool>, TableError> {
            let verdicts = subject.judge(batch, layout)?;
            Ok(verdicts.iter().map(|it| matches!(it, Verdict::Own { .. })).collect())
        };
        let mut rows = self.total(|found| found.own);
        if extent != Extent::Count {
            rows = 0;
            for passes_left in (0..=PASSES_MAX).rev() {
                let files = self.read_new_files().await?;
                if files.is_empty() {
                    break;
                } else if passes_left == 0 {
                    return Err(EraseError::StillArriving);
                }
                rows += delete_rows(self.tables, &self.name, files, &choose).await?;
            }
        }
        let left =
            traces::Search { tables: self.tables, name: &self.name, subject, choose: &choose };
        let left = left.run(extent).await?;
        match self.total(|found| found.unsure) {
            0 => Ok(Erased { rows, mentions: self.total(|found| found.mentions), ..left }),
            unsure => Err(EraseError::NeedsColumn(unsure)),
        }
    }
}
