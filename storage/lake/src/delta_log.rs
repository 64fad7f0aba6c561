//! Appends and reads entries of a table's Delta log.
//!
//! The commit builder of `deltalake` lists the log and rebuilds the file list for every commit, so
//! its cost grows with the table. A commit here takes three requests, whatever the table's age.

use bytes::Bytes;
use deltalake::kernel::Action;
use deltalake::logstore::commit_uri_from_version;
use object_store::path::Path;
use object_store::{Error, ObjectStore, ObjectStoreExt, PutMode};
use serde::Deserialize;

use crate::table::{TableError, failed};

/// The log's directory in a table.
pub(crate) const LOG: &str = "_delta_log";

/// The part of `_last_checkpoint` that is needed here.
#[derive(Deserialize)]
struct LastCheckpoint {
    version: u64,
}

/// Writes the entry that follows version `after`, unless another writer has.
///
/// A conditional put is not enough: it also succeeds for a version that was trimmed from the log,
/// and in a table that was deleted. Readers would never see such an entry.
///
/// # Errors
/// After any error, the entry may or may not be part of the table.
pub(crate) async fn append(
    store: &dyn ObjectStore,
    after: u64,
    entry: Bytes,
) -> Result<(), TableError> {
    if !exists(store, after).await? && last_checkpoint(store).await? != Some(after) {
        return Err(TableError::Conflict);
    }
    let version = after + 1;
    let location = commit_uri_from_version(Some(version));
    match store.put_opts(&location, entry.into(), PutMode::Create.into()).await {
        Ok(_) => {}
        Err(Error::AlreadyExists { .. }) => return Err(TableError::Conflict),
        Err(error) => return Err(error.into()),
    }
    // Only entries below the last checkpoint are trimmed.
    if last_checkpoint(store).await? > Some(version) {
        return Err(TableError::Conflict);
    }
    Ok(())
}

/// Whether the log no longer reaches a version: it was restored, or deleted.
pub(crate) async fn lacks(store: &dyn ObjectStore, version: u64) -> Result<bool, Error> {
    Ok(!exists(store, version).await? && last_checkpoint(store).await? < Some(version))
}

/// The actions of an entry, if it exists.
pub(crate) async fn read(
    store: &dyn ObjectStore,
    version: u64,
) -> Result<Option<Vec<Action>>, TableError> {
    let text = match store.get(&commit_uri_from_version(Some(version))).await {
        Ok(found) => found.bytes().await?,
        Err(Error::NotFound { .. }) => return Ok(None),
        Err(error) => return Err(error.into()),
    };
    let actions = serde_json::Deserializer::from_slice(&text).into_iter();
    actions.collect::<Result<_, _>>().map(Some).map_err(failed)
}

/// The version that `_last_checkpoint` names. Like readers, this ignores a malformed file.
pub(crate) async fn last_checkpoint(store: &dyn ObjectStore) -> Result<Option<u64>, Error> {
    let location = Path::from(LOG).join("_last_checkpoint");
    let text = match store.get(&location).await {
        Ok(found) => found.bytes().await?,
        Err(Error::NotFound { .. }) => return Ok(None),
        Err(error) => return Err(error),
    };
    Ok(serde_json::from_slice::<LastCheckpoint>(&text).ok().map(|last| last.version))
}

async fn exists(store: &dyn ObjectStore, version: u64) -> Result<bool, Error> {
    let location = commit_uri_from_version(Some(version));
    match store.head(&location).await {
        Ok(_) => Ok(true),
        Err(Error::NotFound { .. }) => Ok(false),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use object_store::memory::InMemory;

    use super::*;

    #[tokio::test]
    async fn an_entry_counts_only_at_the_end_of_the_log() {
        let store = InMemory::new();
        let conflicts = async |after: u64| match append(&store, after, Bytes::new()).await {
            Ok(()) => false,
            Err(TableError::Conflict) => true,
            Err(TableError::Failed(detail)) => panic!("{detail}"),
        };
        assert!(conflicts(3).await, "the table is gone");
        store.put(&commit_uri_from_version(Some(3)), "".into()).await.unwrap();
        assert!(!conflicts(3).await);
        assert!(conflicts(3).await, "version 4 is taken");
        let hint = Path::from(LOG).join("_last_checkpoint");
        store.put(&hint, r#"{"version":9,"size":1}"#.into()).await.unwrap();
        assert!(conflicts(4).await, "version 5 was trimmed");
        assert!(!conflicts(9).await);
    }
}
