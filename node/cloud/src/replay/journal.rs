//! The writes of replays whose letters are not settled yet, as files `_replays/SINK/HASH` of the lake.
//!
//! Each write has a progress of its own in the sink, named by the hash of its letters' ids. After a crash
//! or a timeout, the next replay finds those names here, however it groups the letters itself.
//!
//! A write that has succeeded is also kept below `_replays/.written`, for a store that loses it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::TryStreamExt as _;
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt as _};
use verge_lake::delta::DeltaSink;
use verge_lake::lake::LakeError;
use verge_lake::replays::{REPLAYS, WRITTEN};
use verge_model::hash::fnv1a;
use verge_runtime::clock::wall;

/// For how long the writes that have succeeded are kept, and how many for each sink.
const WRITTEN_AGE_MAX: Duration = Duration::from_secs(30 * 86_400);
const WRITTEN_MAX: usize = 1_024;

pub(crate) struct Journal {
    store: Arc<dyn ObjectStore>,
    sink: String,
}

/// The ids of the letters of one write, a line each.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Entry(String);

#[derive(Debug, thiserror::Error)]
pub(crate) enum JournalError {
    #[error("{REPLAYS}: {0}")]
    Lake(#[from] LakeError),
    #[error("{REPLAYS}: {0}")]
    Store(#[from] object_store::Error),
}

impl Entry {
    pub(crate) fn of(ids: impl Iterator<Item = String>) -> Self {
        Self(ids.map(|id| id + "\n").collect())
    }

    pub(crate) fn ids(&self) -> impl Iterator<Item = &str> {
        self.0.lines()
    }

    /// FNV-1a, which is the same in every build.
    pub(crate) fn hash(&self) -> String {
        format!("{:016x}", fnv1a(self.ids().flat_map(str::bytes)))
    }
}

impl Journal {
    pub(crate) fn open(lake: &DeltaSink, sink: &str) -> Result<Self, JournalError> {
        Ok(Self { store: lake.tables().lake().files(REPLAYS)?, sink: sink.to_owned() })
    }

    pub(crate) async fn entries(&self) -> Result<Vec<Entry>, JournalError> {
        let files: Vec<_> = self.store.list(Some(&self.sink.as_str().into())).try_collect().await?;
        let mut entries = Vec::new();
        for file in files {
            let bytes = self.store.get(&file.location).await?.bytes().await?;
            let entry = Entry(String::from_utf8_lossy(&bytes).into());
            // A kill can leave a temporary file.
            entries.extend((self.path(&entry) == file.location).then_some(entry));
        }
        Ok(entries)
    }

    pub(crate) async fn add(&self, entry: &Entry) -> Result<(), JournalError> {
        Ok(self.store.put(&self.path(entry), entry.0.clone().into()).await.map(drop)?)
    }

    pub(crate) async fn remove(&self, entry: &Entry) -> Result<(), JournalError> {
        Ok(self.store.delete(&self.path(entry)).await?)
    }

    pub(crate) async fn note_written(&self, entry: &Entry) -> Result<(), JournalError> {
        Ok(self.store.put(&self.written_path(entry), entry.0.clone().into()).await.map(drop)?)
    }

    /// The writes that have succeeded, the oldest first. Deletes those beyond the limits.
    pub(crate) async fn written(&self) -> Result<Vec<Entry>, JournalError> {
        let directory = Path::from_iter([WRITTEN, self.sink.as_str()]);
        let mut files: Vec<_> = self.store.list(Some(&directory)).try_collect().await?;
        files.sort_by_key(|file| file.last_modified);
        let oldest = u128::from(wall().0).saturating_sub(WRITTEN_AGE_MAX.as_millis());
        let (surplus, mut entries) = (files.len().saturating_sub(WRITTEN_MAX), Vec::new());
        for (place, file) in files.into_iter().enumerate() {
            let written_at = u128::try_from(file.last_modified.timestamp_millis()).unwrap_or(0);
            if place < surplus || written_at < oldest {
                self.store.delete(&file.location).await?;
                continue;
            }
            let bytes = self.store.get(&file.location).await?.bytes().await?;
            let entry = Entry(String::from_utf8_lossy(&bytes).into());
            entries.extend((self.written_path(&entry) == file.location).then_some(entry));
        }
        Ok(entries)
    }

    /// Removes the entries whose letters are all settled.
    pub(crate) async fn prune(&self, settled: &BTreeSet<String>) -> Result<(), JournalError> {
        for entry in self.entries().await? {
            if entry.ids().all(|id| settled.contains(id)) {
                self.remove(&entry).await?;
            }
        }
        Ok(())
    }

    fn written_path(&self, entry: &Entry) -> Path {
        Path::from_iter([WRITTEN, self.sink.as_str(), &entry.hash()])
    }

    fn path(&self, entry: &Entry) -> Path {
        Path::from_iter([self.sink.as_str(), &entry.hash()])
    }
}

#[cfg(test)]
mod tests {
    use verge_lake::lake::Lake;

    use super::*;

    #[tokio::test]
    async fn an_entry_stays_until_all_its_letters_are_settled() {
        let dir = tempfile::tempdir().unwrap();
        let journal =
            Journal::open(&DeltaSink::new(Lake::Dir(dir.path().to_owned())), "out").unwrap();
        assert_eq!(journal.entries().await.unwrap(), []);
        let [one, two] = ["a", "a b"].map(|ids| Entry::of(ids.split(' ').map(str::to_owned)));
        journal.add(&one).await.unwrap();
        journal.add(&two).await.unwrap();
        journal.prune(&["a".to_owned()].into()).await.unwrap();
        assert_eq!(journal.entries().await.unwrap(), [two]);
    }
}
