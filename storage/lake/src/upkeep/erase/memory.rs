//! The erasures of a lake, kept as hashes, so that older rows which arrive later stay out.
//!
//! Each is one JSON file in [`ERASED`] that never changes. A table reads them after it is loaded, and an erasure
//! commits to each table after it has written its file. So no commit of a writer follows an erasure that it lacks.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use deltalake::arrow::array::{AsArray as _, BooleanArray, RecordBatch};
use deltalake::arrow::compute::filter_record_batch;
use deltalake::arrow::datatypes::TimestampMicrosecondType;
use futures::TryStreamExt as _;
use object_store::{ObjectStoreExt as _, path::Path};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use verge_model::UnixMillis;

use super::subject::{Field, Layout, Publisher, Subject, Verdict, has_token};
use crate::lake::Lake;
use crate::schema::RULE_TIME_COLUMN;
use crate::table::{TableError, failed};
use crate::upkeep::read;

/// The directory of the files.
const ERASED: &str = "_erased";

/// One erasure. Names are SHA-256 hashes in hexadecimal.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Record {
    /// When it was made, in milliseconds since 1970. Later rows are new.
    until: u64,
    name: String,
    /// The ClientIds that only this name has used.
    client_ids: BTreeSet<String>,
    shared_login: Option<String>,
    realm: Option<String>,
    columns: Vec<String>,
    with_mentions: bool,
}

/// Erasures, by the hashes in them.
#[derive(Debug, Clone, Default)]
pub(crate) struct Memory {
    files: BTreeSet<Path>,
    by_hash: HashMap<String, Vec<Arc<Record>>>,
    /// The time of the latest.
    until: Option<u64>,
}

fn hash(name: &str) -> String {
    hex::encode(Sha256::digest(name))
}

impl Record {
    pub(super) fn new<'a>(
        subject: &Subject,
        client_ids: impl Iterator<Item = &'a String>,
        until: UnixMillis,
    ) -> Self {
        let Subject { name, shared_login, realm, columns, with_mentions } = subject.clone();
        let client_ids = client_ids.map(|client_id| hash(client_id)).collect();
        Self {
            until: until.0,
            name: hash(&name),
            client_ids,
            shared_login,
            realm,
            columns,
            with_mentions,
        }
    }

    pub(super) async fn store(&self, lake: &Lake) -> Result<(), TableError> {
        let file = Path::from(format!("{}-{}.json", self.name, self.until));
        let content = serde_json::to_vec(self).map_err(failed)?;
        lake.files(ERASED).map_err(failed)?.put(&file, content.into()).await?;
        Ok(())
    }

    /// Whether a row is its client's. `token` is a value of the row whose hash is in the record.
    fn covers(&self, token: &str, fields: &[Field], layout: Layout) -> bool {
        let is_name = hash(token) == self.name;
        let subject = Subject {
            name: token.to_owned(),
            shared_login: self.shared_login.clone(),
            realm: self.realm.clone(),
            columns: self.columns.clone(),
            with_mentions: self.with_mentions && is_name,
        };
        // A ClientId stands for the name only in a rule's row that lacks one.
        let applies = is_name || layout != Layout::Messages && Publisher::of(fields).name.is_none();
        applies && matches!(subject.judge(fields), Verdict::Own { .. })
    }
}

impl Memory {
    /// Reads the erasures that are new to it.
    pub(crate) async fn refresh(this: &mut Arc<Self>, lake: &Lake) -> Result<(), TableError> {
        if matches!(lake, Lake::Dir(dir) if matches!(dir.join(ERASED).try_exists(), Ok(false))) {
            return Ok(());
        }
        let store = lake.files(ERASED).map_err(failed)?;
        let mut files: Vec<Path> =
            store.list(None).map_ok(|file| file.location).try_collect().await?;
        files.retain(|file| file.extension() == Some("json") && !this.files.contains(file));
        for file in files {
            let Some(content) = read::content(&store, file.as_ref()).await? else { continue };
            let record = serde_json::from_slice(&content)
                .map_err(|error| failed(format!("{ERASED}/{file}: {error}")))?;
            let memory = Arc::make_mut(this);
            memory.add(record);
            memory.files.insert(file);
        }
        Ok(())
    }

    pub(super) fn add(&mut self, record: Record) {
        let record = Arc::new(record);
        for hash in record.client_ids.iter().chain([&record.name]) {
            self.by_hash.entry(hash.clone()).or_default().push(Arc::clone(&record));
        }
        self.until = self.until.max(Some(record.until));
    }

    /// Whether a row that was made `at` a time is of a client that has been erased since.
    pub(super) fn covers(&self, fields: &[Field], layout: Layout, at: UnixMillis) -> bool {
        let mut is_erased = |token: &str| {
            let mut records = self.by_hash.get(&hash(token)).into_iter().flatten();
            records.any(|record| at.0 <= record.until && record.covers(token, fields, layout))
        };
        Some(at.0) <= self.until && fields.iter().any(|(_, value)| has_token(value, &mut is_erased))
    }

    /// The rows of a batch that may be stored. `reaches` has [`Row::reach_ms`](verge_sinks::sink::Row) for each, or is empty.
    pub(crate) fn admitted(
        &self,
        batch: &RecordBatch,
        layout: Layout,
        reaches: &[u64],
    ) -> Result<RecordBatch, TableError> {
        let column = if layout == Layout::Rows { RULE_TIME_COLUMN } else { "published_at" };
        let times = batch
            .column_by_name(column)
            .and_then(|times| times.as_primitive_opt::<TimestampMicrosecondType>());
        let times = times.ok_or_else(|| failed(format!("the rows have no {column}")))?;
        let at = |row: usize| {
            UnixMillis(
                (times.value(row).unsigned_abs() / 1_000)
                    .saturating_sub(reaches.get(row).copied().unwrap_or(0)),
            )
        };
        if (0..batch.num_rows()).all(|row| Some(at(row).0) > self.until) {
            return Ok(batch.clone());
        }
        let kept = layout.map(batch, |row, fields| !self.covers(fields, layout, at(row)))?;
        filter_record_batch(batch, &BooleanArray::from(kept)).map_err(failed)
    }
}
