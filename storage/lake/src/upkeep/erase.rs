//! Erases one client from a lake, beside running ingestion. Internal.
//!
//! Every file of a table is read once. Those with rows of the client are replaced by copies
//! without them; then [`traces`] deals with the files and log entries that are no longer in use.
//! [`memory`] keeps out the rows that are still on their way.

pub(crate) mod memory;
pub(crate) mod subject;
#[cfg(test)]
mod tests;
mod traces;

use std::collections::{BTreeMap, BTreeSet};

use deltalake::arrow::array::RecordBatch;
use verge_mesh_proto::uplink::is_stream_name;
use verge_model::UnixMillis;
use verge_runtime::clock::wall;

use self::memory::{Memory, Record};
pub use self::subject::Subject;
use self::subject::{Field, Layout, Publisher, Verdict};
use super::delete::delete_rows;
use super::read;
use crate::data_file::DataFiles;
use crate::lake::{Lake, LakeError};
use crate::table::{TableError, failed};
use crate::tables::Tables;

/// Passes over a table's new files, while compaction or ingestion moves or adds the client's rows.
const PASSES_MAX: usize = 8;

/// The table property that an erasure sets, so that every writer loads the table again.
const FENCE_PROPERTY: &str = "verge.erasedAt";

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
    /// Rows may be the client's, the table's properties keep its log, or its directory has files with the name that never were the table's.
    Never,
}

/// What was found in one table.
#[derive(Debug, Default)]
pub struct Erased {
    /// Rows that were deleted, or would be.
    pub rows: u64,
    /// Rows that stay, and have the name as a value or topic level.
    pub mentions: u64,
    /// Rows that stay although they may be its own, since others have used their ClientId too.
    pub shared: u64,
    /// Rows of rules that stay, and have no user name by which to tell whose they are.
    pub unnamed: u64,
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
    #[error(transparent)]
    Lake(#[from] LakeError),
    /// It may be a table's own directory, or the lake's parent.
    #[error("the directory has no table of verge-cloud; give the lake with --lake")]
    NoTables,
    /// Tenants may have the same name.
    #[error("the name is used in several realms ({}): choose one with --realm, or no realm with --realm ''", listed(.0))]
    SeveralRealms(BTreeSet<String>),
    /// Vehicles may share one login.
    #[error(
        "no user has this name, but it is a ClientId of {}: erase that user, or add --shared-login USER if other vehicles log in as it too",
        listed(.0)
    )]
    OnlyClientId(BTreeSet<String>),
    /// Erasing those rows would take another client's along, and leaving them the vehicle's own.
    #[error(
        "{} has used this name as its ClientId, so rows of rules without a username may be either's: --mentions erases them all, and every other row that names it",
        listed(.0)
    )]
    SharedClientId(BTreeSet<String>),
    /// A short name could be any value.
    #[error(
        "{0} rows have the name as a value, but it is too short to tell whose they are: name the column with --column"
    )]
    NeedsColumn(u64),
    /// Each pass found more.
    #[error("rows of the client keep arriving: ban it, and erase it again")]
    StillArriving,
    /// The store's own words, in one line.
    #[error("{0}")]
    Table(String),
}

fn listed(names: &BTreeSet<String>) -> String {
    Vec::from_iter(names.iter().map(|name| format!("{name:?}"))).join(", ")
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
    let tables = Tables::new(lake);
    let (mut opened, mut survey) = (BTreeMap::new(), Survey::default());
    let mut judge = Judge { subject, own_ids: Memory::default(), shared_ids: Memory::default() };
    open_new(&tables, &judge, &mut opened, &mut survey).await?;
    if opened.values().all(|erasure| matches!(erasure, Ok(None))) {
        return Err(EraseError::NoTables);
    } else if subject.realm.is_none() && survey.realms.len() > 1 {
        return Err(EraseError::SeveralRealms(survey.realms));
    } else if survey.name.is_none()
        && !survey.namesakes.is_empty()
        && subject.shared_login.is_none()
    {
        return Err(EraseError::OnlyClientId(survey.namesakes));
    }
    let has_unnamed_rows = opened
        .values()
        .flatten()
        .flatten()
        .any(|erasure| erasure.total(|found| found.own_unnamed) > 0);
    if has_unnamed_rows && !survey.namesakes.is_empty() && !subject.with_mentions {
        return Err(EraseError::SharedClientId(survey.namesakes));
    }
    let in_realm = Subject {
        realm: subject.realm.clone().or(survey.realms.first().cloned()),
        ..subject.clone()
    };
    let client_ids = survey.own_client_ids(&opened).await?;
    let record = || Record::new(&in_realm, client_ids.iter(), wall());
    if extent != Extent::Count {
        record().store(tables.lake()).await?;
    }
    if !survey.client_ids.is_empty() {
        judge.own_ids.add(record());
        judge.shared_ids.add(Record::new(
            &in_realm,
            survey.client_ids.difference(&client_ids),
            wall(),
        ));
        let of_rules = opened
            .values_mut()
            .flatten()
            .flatten()
            .filter(|erasure| erasure.layout != Layout::Messages);
        of_rules.for_each(|erasure| erasure.seen.clear());
    }
    // The writer of a table that is newer than this has the record.
    open_new(&tables, &judge, &mut opened, &mut survey).await?;
    let mut outcomes = Vec::new();
    for (table, erasure) in opened {
        let erased = match erasure {
            Ok(Some(erasure)) => erasure.finish(&judge, extent).await.map(Some),
            Ok(None) => Ok(None),
            Err(error) => Err(error.into()),
        };
        outcomes.push(Outcome { table, erased });
    }
    Ok(outcomes)
}

/// The work on each directory of the lake; `None` for one that is no table of `verge-cloud`.
type Opened<'a> = BTreeMap<String, Result<Option<Erasure<'a>>, TableError>>;

/// Reads the tables that `opened` lacks.
async fn open_new<'a>(
    tables: &'a Tables,
    judge: &Judge<'_>,
    opened: &mut Opened<'a>,
    survey: &mut Survey,
) -> Result<(), LakeError> {
    for name in tables.lake().tables().await? {
        if !matches!(opened.get(&name), Some(Ok(Some(_)) | Err(_))) {
            opened.insert(name.clone(), Erasure::open(tables, name, judge, survey).await);
        }
    }
    for name in tables.lake().other_directories() {
        opened.entry(name).or_insert(Ok(None));
    }
    Ok(())
}

/// Tells whose a row is.
struct Judge<'a> {
    subject: &'a Subject,
    /// The subject's other ClientIds, and those that others have used too.
    own_ids: Memory,
    shared_ids: Memory,
}

impl Judge<'_> {
    fn verdict(&self, fields: &[Field], layout: Layout) -> Verdict {
        let covers = |memory: &Memory| {
            layout != Layout::Messages && memory.covers(fields, layout, UnixMillis(0))
        };
        let verdict = self.subject.judge(fields);
        if matches!(verdict, Verdict::Own { .. }) {
            verdict
        } else if covers(&self.own_ids) {
            Verdict::Own { realm: None }
        } else if covers(&self.shared_ids) {
            Verdict::Shared
        } else {
            verdict
        }
    }
}

/// What the rows say about the subject.
#[derive(Default)]
struct Survey {
    realms: BTreeSet<String>,
    /// Its name, if a row has that as its publisher's.
    name: Option<String>,
    /// The other ClientIds in those rows.
    client_ids: BTreeSet<String>,
    /// The users who have the name as their ClientId.
    namesakes: BTreeSet<String>,
}

impl Survey {
    fn note(&mut self, subject: &Subject, fields: &[Field], verdict: Verdict) {
        match verdict {
            Verdict::Own { realm } => {
                self.realms.extend(realm);
                let Publisher { name, client_id } = Publisher::of(fields);
                if name == Some(subject.name.as_bytes()) {
                    self.name.get_or_insert_with(|| subject.name.clone());
                    let other = client_id.filter(|client_id| Some(*client_id) != name);
                    self.client_ids.extend(
                        other.map(|client_id| String::from_utf8_lossy(client_id).into_owned()),
                    );
                }
            }
            Verdict::Namesake(name) => drop(self.namesakes.insert(name)),
            Verdict::Shared | Verdict::Mention | Verdict::Unsure | Verdict::Unrelated => {}
        }
    }

    /// Those of its ClientIds that are nobody else's ClientId or name. A vehicle could choose any.
    async fn own_client_ids(&self, opened: &Opened<'_>) -> Result<BTreeSet<String>, TableError> {
        let mut own = self.client_ids.clone();
        for erasure in opened.values().flatten().flatten() {
            let store = erasure.tables.lock(&erasure.name).await?.unloaded().object_store();
            for path in erasure.seen.keys().filter(|_| !self.client_ids.is_empty()) {
                let Some(content) = read::content(&store, path).await? else { continue };
                for batch in read::batches(path, content)? {
                    erasure.layout.map(&batch?, |_, fields| {
                        let Publisher { name, client_id } = Publisher::of(fields);
                        if name != self.name.as_deref().map(str::as_bytes)
                            && (name.is_some() || erasure.layout == Layout::Messages)
                        {
                            for taken in name.into_iter().chain(client_id) {
                                own.remove(&*String::from_utf8_lossy(taken));
                            }
                        }
                    })?;
                }
            }
        }
        Ok(own)
    }
}

/// The work on one table.
struct Erasure<'a> {
    tables: &'a Tables,
    name: String,
    layout: Layout,
    /// The live files that were read, with what they have.
    seen: BTreeMap<String, Found>,
}

/// Counts of rows.
#[derive(Debug, Clone, Copy, Default)]
struct Found {
    own: u64,
    mentions: u64,
    /// Rows of rules without a user name: its own, and the others.
    own_unnamed: u64,
    unnamed: u64,
    shared: u64,
    unsure: u64,
}

impl<'a> Erasure<'a> {
    /// Reads the table, unless it is another tool's.
    async fn open(
        tables: &'a Tables,
        name: String,
        judge: &Judge<'_>,
        survey: &mut Survey,
    ) -> Result<Option<Self>, TableError> {
        if !is_stream_name(&name) || !tables.is_ours(&name).await? {
            return Ok(None);
        }
        let layout = Layout::of(&name, tables.lock(&name).await?.shape());
        let mut this = Self { tables, name, layout, seen: BTreeMap::new() };
        this.read_new_files(judge, survey).await?;
        Ok(Some(this))
    }

    /// Returns the live files that have rows of the client.
    async fn read_new_files(
        &mut self,
        judge: &Judge<'_>,
        survey: &mut Survey,
    ) -> Result<DataFiles, TableError> {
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
                    self.layout.map(&batch?, |_, fields| {
                        let verdict = judge.verdict(fields, self.layout);
                        if self.layout != Layout::Messages && Publisher::of(fields).name.is_none() {
                            let is_own = matches!(verdict, Verdict::Own { .. });
                            *if is_own { &mut found.own_unnamed } else { &mut found.unnamed } += 1;
                        }
                        match verdict {
                            Verdict::Own { .. } => found.own += 1,
                            Verdict::Mention | Verdict::Namesake(_) => found.mentions += 1,
                            Verdict::Shared => found.shared += 1,
                            Verdict::Unsure => found.unsure += 1,
                            Verdict::Unrelated => {}
                        }
                        survey.note(judge.subject, fields, verdict);
                    })?;
                }
                self.seen.insert(path.clone(), found);
            }
            files.retain(|path, _| self.seen.get(path).is_some_and(|found| found.own > 0));
            return Ok(files);
        }
        Err(failed(format!("{missing} is in the table's log, but does not exist")))
    }

    fn total(&self, count: impl Fn(&Found) -> u64) -> u64 {
        self.seen.values().map(count).sum()
    }

    async fn finish(mut self, judge: &Judge<'_>, extent: Extent) -> Result<Erased, EraseError> {
        let (subject, layout, survey) = (judge.subject, self.layout, &mut Survey::default());
        let choose = |batch: &RecordBatch| {
            layout.map(batch, |_, fields| {
                matches!(judge.verdict(fields, layout), Verdict::Own { .. })
            })
        };
        let mut rows = 0;
        if extent == Extent::Count {
            self.read_new_files(judge, survey).await?;
            rows = self.total(|found| found.own);
        } else {
            self.tables.set_property(&self.name, FENCE_PROPERTY, wall().0.to_string()).await?;
            for passes_left in (0..=PASSES_MAX).rev() {
                let files = self.read_new_files(judge, survey).await?;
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
        let shared = self.total(|found| found.shared);
        let gone = if shared > 0 { Gone::Never } else { left.gone };
        match self.total(|found| found.unsure) {
            0 => Ok(Erased {
                rows,
                mentions: self.total(|found| found.mentions),
                unnamed: self.total(|found| found.unnamed),
                shared,
                gone,
                ..left
            }),
            unsure => Err(EraseError::NeedsColumn(unsure)),
        }
    }
}
