//! Refuses a lake other than the one that this data directory has written to. Nodes delete the rows that a lake has
//! confirmed, so another would lack them without a word.
//!
//! The id is a file in the lake, and so moves with it.

use std::path::{Path, PathBuf};
use std::{fs, io};

use object_store::{ObjectStoreExt as _, PutMode};
use verge_lake::delta::DeltaSink;
use verge_lake::ingest::{Mark, SinkError, StreamRows, TableWriter};
use verge_lake::lake::{Lake, LakeError};
use verge_mesh_proto::uplink::StreamKey;
use verge_model::NodeId;

/// In the data directory.
const OWN_FILE: &str = "lake-id";
/// In the lake.
const DIRECTORY: &str = "_lake";
const FILE: &str = "id";

#[derive(Debug, thiserror::Error)]
pub(crate) enum LakeIdError {
    #[error("lake.dir: '{lake}' is not the lake that this process has written to: name that one, or delete {} to begin with this one", .own.display())]
    Other { lake: String, own: PathBuf },
    #[error("{}: {}", .0.display(), .1)]
    Own(PathBuf, io::Error),
    #[error(transparent)]
    Lake(#[from] LakeError),
    #[error("lake.dir: {0}")]
    Store(#[from] object_store::Error),
}

/// Checks the lake before each access, since its mount may go at any time.
pub(crate) struct Checked {
    pub(crate) sink: DeltaSink,
    pub(crate) data_dir: PathBuf,
}

impl Checked {
    async fn check(&mut self, table: &str) -> Result<(), SinkError> {
        let tables = self.sink.tables();
        let refuse = |error: LakeIdError| SinkError::Store {
            table: table.to_owned(),
            detail: error.to_string(),
        };
        check(tables.lake(), &self.data_dir).await.map_err(refuse)
    }
}

impl TableWriter for Checked {
    async fn resume_point(
        &mut self,
        table: &str,
        origin: &NodeId,
        stream: StreamKey,
    ) -> Result<u64, SinkError> {
        self.check(table).await?;
        self.sink.resume_point(table, origin, stream).await
    }

    async fn has_gone_back(&mut self) -> bool {
        self.check("").await.is_ok() && self.sink.has_gone_back().await
    }

    async fn commit(&mut self, table: &str, group: &[StreamRows]) -> Result<Vec<Mark>, SinkError> {
        self.check(table).await?;
        self.sink.commit(table, group).await
    }
}

/// Checks the lake, before anything is written to it.
pub(crate) async fn check(lake: &Lake, data_dir: &Path) -> Result<(), LakeIdError> {
    let own = data_dir.join(OWN_FILE);
    let known = match fs::read_to_string(&own) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        read => read.map_err(|error| LakeIdError::Own(own.clone(), error))?,
    };
    let is_missing = matches!(lake, Lake::Dir(dir) if !dir.join(DIRECTORY).exists());
    match is_missing || id_of(lake).await?.as_deref() != Some(known.trim()) {
        true => Err(LakeIdError::Other { lake: lake.to_string(), own }),
        false => Ok(()),
    }
}

/// Remembers the lake, which gets an id unless another process has given it one.
pub(crate) async fn remember(lake: &Lake, data_dir: &Path) -> Result<(), LakeIdError> {
    let own = data_dir.join(OWN_FILE);
    if own.exists() {
        return Ok(());
    }
    let new = format!("{:032x}", rand::random::<u128>());
    match lake.files(DIRECTORY)?.put_opts(&FILE.into(), new.into(), PutMode::Create.into()).await {
        Ok(_) | Err(object_store::Error::AlreadyExists { .. }) => {}
        Err(error) => return Err(error.into()),
    }
    let (id, draft) = (id_of(lake).await?.unwrap_or_default(), own.with_extension("new"));
    let written = fs::write(&draft, id)
        .and_then(|()| fs::File::open(&draft)?.sync_all())
        .and_then(|()| fs::rename(&draft, &own));
    written.map_err(|error| LakeIdError::Own(own, error))
}

async fn id_of(lake: &Lake) -> Result<Option<String>, LakeIdError> {
    match lake.files(DIRECTORY)?.get(&FILE.into()).await {
        Err(object_store::Error::NotFound { .. }) => Ok(None),
        found => Ok(Some(String::from_utf8_lossy(&found?.bytes().await?).trim().to_owned())),
    }
}
