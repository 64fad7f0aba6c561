//! The location of the tables: a directory or a bucket.

use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::sync::Arc;
use std::{fmt, io};

use deltalake::{DeltaResult, DeltaTable, DeltaTableBuilder, DeltaTableError, ensure_table_uri};
use futures::StreamExt;
use object_store::{ObjectStore, path::Path as Key};
use url::Url;

use crate::bucket;
use crate::delta_log::LOG;
use crate::disk::Disk;

/// Attempts to load a table. A listing of a directory that gains two log entries meanwhile can show
/// the second without the first.
const LOAD_ATTEMPTS: u32 = 3;

/// A directory of tables, each a subdirectory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Lake {
    /// A directory of this machine.
    Dir(PathBuf),
    /// A place in a bucket, `s3://bucket/prefix`.
    Bucket(Url),
}

/// Why a text is no lake.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LakeError {
    /// It is neither a directory nor a bucket.
    #[error("lake '{0}': a lake is a directory or s3://bucket/prefix")]
    Unknown(String),
    /// Its URL has a key, which logs would show.
    #[error("the lake's URL has a password: give the bucket's key in AWS_SECRET_ACCESS_KEY")]
    KeyInUrl,
    /// The directory is not there.
    #[error(
        "lake directory {} does not exist; name the one `verge-cloud run` writes with --lake",
        .0.display()
    )]
    Missing(PathBuf),
    /// The directory cannot be read.
    #[error("lake directory {}: {}", .0.display(), .1)]
    Unreadable(PathBuf, String),
    /// The object store did not answer, or refused.
    #[error("lake '{0}': {1}")]
    Store(String, String),
}

impl Lake {
    /// The tables' names, in order: subdirectories, of a directory those with a Delta log.
    ///
    /// # Errors
    /// The lake is missing or unreadable.
    pub async fn tables(&self) -> Result<Vec<String>, LakeError> {
        let mut names = match self {
            Self::Dir(dir) => tables_of_dir(dir)?,
            Self::Bucket(url) => tables_of_bucket(url)
                .await
                .map_err(|error| LakeError::Store(url.to_string(), one_line(&error.to_string())))?,
        };
        names.sort();
        Ok(names)
    }

    /// The directories of a local lake that are neither tables nor its own bookkeeping.
    pub(crate) fn other_directories(&self) -> Vec<String> {
        let Self::Dir(dir) = self else { return Vec::new() };
        let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
        let others =
            entries.filter(|entry| entry.path().is_dir() && !entry.path().join(LOG).is_dir());
        others
            .map(|entry| entry.file_name().to_string_lossy().into_owned())
            .filter(|name| !name.starts_with('_'))
            .collect()
    }

    /// The files of a directory of the lake that is no table. It is made if it is not there.
    ///
    /// # Errors
    /// The directory cannot be made.
    pub fn files(&self, name: &str) -> Result<Arc<dyn object_store::ObjectStore>, LakeError> {
        let store = self.table(name).and_then(|it| it.build_storage());
        if let Self::Dir(dir) = self {
            verge_runtime::private::Readers::Group.restrict(&dir.join(name));
        }
        let store =
            store.map_err(|it| LakeError::Store(self.to_string(), one_line(&it.to_string())));
        Ok(store?.object_store(None))
    }

    /// What opens a table. Its directory is made if it is not there.
    pub(crate) fn table(&self, name: &str) -> DeltaResult<DeltaTableBuilder> {
        let address = match self {
            Self::Dir(dir) => {
                let dir = dir.join(name);
                dir.to_str().map(str::to_owned).ok_or_else(|| {
                    DeltaTableError::InvalidTableLocation(format!("{} is not UTF-8", dir.display()))
                })?
            }
            Self::Bucket(url) => format!("{}/{name}", url.as_str().trim_end_matches('/')),
        };
        let url = ensure_table_uri(address)?;
        let table = DeltaTableBuilder::from_url(url.clone())?;
        Ok(match self {
            Self::Dir(_) => table.with_storage_backend(Arc::new(Disk::default()), url),
            Self::Bucket(_) => table,
        })
    }
}

impl FromStr for Lake {
    type Err = LakeError;

    fn from_str(text: &str) -> Result<Self, LakeError> {
        match text.split_once("://") {
            None => Ok(Self::Dir(PathBuf::from(text))),
            Some((_, place))
                if place.split_once('@').is_some_and(|(account, _)| account.contains(':')) =>
            {
                Err(LakeError::KeyInUrl)
            }
            Some((bucket::SCHEME, _)) => match Url::parse(text) {
                Ok(url) if url.has_host() => {
                    bucket::register();
                    Ok(Self::Bucket(url))
                }
                _ => Err(LakeError::Unknown(text.to_owned())),
            },
            Some(_) => Err(LakeError::Unknown(text.to_owned())),
        }
    }
}

impl fmt::Display for Lake {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Dir(dir) => dir.display().fmt(f),
            Self::Bucket(url) => url.fmt(f),
        }
    }
}

/// Loads the latest version of a table that is being written.
pub(crate) async fn load(unloaded: DeltaTable) -> DeltaResult<DeltaTable> {
    let mut attempt = 1;
    loop {
        let mut table = unloaded.clone();
        let outcome = table.load().await;
        if outcome.is_ok() || attempt == LOAD_ATTEMPTS {
            return outcome.map(|()| table);
        }
        attempt += 1;
    }
}

/// A text of a library, in one line.
pub fn one_line(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

fn tables_of_dir(dir: &Path) -> Result<Vec<String>, LakeError> {
    let unreadable = |error: io::Error| {
        if error.kind() == io::ErrorKind::NotFound {
            LakeError::Missing(dir.to_owned())
        } else {
            LakeError::Unreadable(dir.to_owned(), error.to_string())
        }
    };
    let mut names = Vec::new();
    for entry in std::fs::read_dir(dir).map_err(unreadable)? {
        let entry = entry.map_err(unreadable)?;
        if entry.path().join(LOG).is_dir()
            && let Ok(name) = entry.file_name().into_string()
        {
            names.push(name);
        }
    }
    Ok(names)
}

async fn tables_of_bucket(url: &Url) -> object_store::Result<Vec<String>> {
    let (store, root) = bucket::open(url)?;
    let found = store.list_with_delimiter(Some(&root)).await?;
    let mut names = Vec::new();
    for dir in found.common_prefixes {
        let log: Key = dir.clone().join(LOG);
        let is_table = store.list(Some(&log)).next().await.transpose()?.is_some();
        names.extend(dir.filename().filter(|_| is_table).map(str::to_owned));
    }
    Ok(names)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lake_is_a_directory_or_a_bucket() {
        assert_eq!("./lake".parse(), Ok(Lake::Dir("./lake".into())));
        let bucket: Lake = "s3://vehicles/lake".parse().unwrap();
        assert_eq!(bucket.to_string(), "s3://vehicles/lake");
        for text in ["ftp://x", "s3://", "s3:///lake"] {
            let error = text.parse::<Lake>().unwrap_err().to_string();
            let says = format!("lake '{text}': a lake is a directory or s3://bucket/prefix");
            assert_eq!(error, says);
        }
    }

    #[tokio::test]
    async fn a_missing_directory_is_named() {
        let error = Lake::Dir("/no/such/lake".into()).tables().await.unwrap_err().to_string();
        assert!(error.starts_with("lake directory /no/such/lake does not exist"), "{error}");
    }
}
