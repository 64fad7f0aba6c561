//! Makes local tables survive a power failure by syncing each file before it gets its name.
//!
//! A Delta commit is the creation of a file, and `object_store` syncs none. A commit or checkpoint
//! file that exists but has lost its content makes the whole table unreadable.

use std::fs::{self, File};
use std::ops::Range;
use std::path::PathBuf;
use std::time::SystemTime;
use std::{fmt, io};

use async_trait::async_trait;
use bytes::Bytes;
use futures::stream::BoxStream;
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::{
    CopyOptions, Error, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta,
    ObjectStore, ObjectStoreExt, PutMode, PutMultipartOptions, PutOptions, PutPayload, PutResult,
    Result, UploadPart,
};

use crate::delta_log::LOG;
use crate::schema::is_partition;

/// Directories above a file that may be new, or have a new name in them: the log or partition, the table, the lake.
const DIRECTORIES: usize = 3;

/// The files of this machine, of which what is put is durable when the call returns.
#[derive(Debug, Clone, Default)]
pub struct Disk(LocalFileSystem);

/// A file that is written in parts.
#[derive(Debug)]
struct Upload {
    disk: Disk,
    parts: Box<dyn MultipartUpload>,
    draft: Path,
    location: Path,
}

impl Disk {
    /// Gives a whole draft its name. It is gone afterwards, whether that worked or not.
    async fn name(&self, draft: &Path, location: &Path, replaces: bool) -> Result<()> {
        let named = async {
            sync(vec![self.0.path_to_filesystem(draft)?]).await?;
            match replaces {
                true => self.0.rename(draft, location).await,
                false => self.0.rename_if_not_exists(draft, location).await,
            }
        };
        if let Err(error) = named.await {
            let _ = self.0.delete(draft).await;
            return Err(error);
        }
        self.sync_name(location).await
    }

    async fn sync_name(&self, location: &Path) -> Result<()> {
        let file = self.0.path_to_filesystem(location)?;
        sync(file.ancestors().skip(1).take(DIRECTORIES).map(PathBuf::from).collect()).await
    }
}

#[async_trait]
impl ObjectStore for Disk {
    async fn put_opts(
        &self,
        location: &Path,
        payload: PutPayload,
        options: PutOptions,
    ) -> Result<PutResult> {
        let (draft, replaces) = (draft_of(location), options.mode == PutMode::Overwrite);
        let put = self.0.put_opts(&draft, payload, options).await?;
        self.name(&draft, location, replaces).await?;
        Ok(put)
    }

    async fn put_multipart_opts(
        &self,
        location: &Path,
        options: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        let draft = draft_of(location);
        let parts = self.0.put_multipart_opts(&draft, options).await?;
        Ok(Box::new(Upload { disk: self.clone(), parts, draft, location: location.clone() }))
    }

    async fn copy_opts(&self, from: &Path, to: &Path, options: CopyOptions) -> Result<()> {
        // A copy is a second name of the same bytes.
        self.0.copy_opts(from, to, options).await?;
        self.sync_name(to).await
    }

    async fn get_opts(&self, location: &Path, options: GetOptions) -> Result<GetResult> {
        self.0.get_opts(location, options).await
    }

    async fn get_ranges(&self, location: &Path, ranges: &[Range<u64>]) -> Result<Vec<Bytes>> {
        self.0.get_ranges(location, ranges).await
    }

    fn delete_stream(
        &self,
        locations: BoxStream<'static, Result<Path>>,
    ) -> BoxStream<'static, Result<Path>> {
        self.0.delete_stream(locations)
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        self.0.list(prefix)
    }

    fn list_with_offset(
        &self,
        prefix: Option<&Path>,
        offset: &Path,
    ) -> BoxStream<'static, Result<ObjectMeta>> {
        self.0.list_with_offset(prefix, offset)
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        self.0.list_with_delimiter(prefix).await
    }
}

#[async_trait]
impl MultipartUpload for Upload {
    fn put_part(&mut self, data: PutPayload) -> UploadPart {
        self.parts.put_part(data)
    }

    async fn complete(&mut self) -> Result<PutResult> {
        let put = self.parts.complete().await?;
        self.disk.name(&self.draft, &self.location, true).await?;
        Ok(put)
    }

    async fn abort(&mut self) -> Result<()> {
        self.parts.abort().await
    }
}

impl fmt::Display for Disk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// A name beside a file's. Readers of Delta tables pass over those that begin with a dot.
fn draft_of(location: &Path) -> Path {
    let name = format!(".{:032x}.tmp", rand::random::<u128>());
    location.parent().unwrap_or_default().join(name)
}

/// Whether a file name is a draft's. `object_store` appends `#1` while it writes one.
pub(crate) fn is_draft(name: &str) -> bool {
    let parts = name.strip_prefix('.').and_then(|name| name.split_once(".tmp"));
    parts.is_some_and(|(id, _)| id.len() == 32 && id.bytes().all(|byte| byte.is_ascii_hexdigit()))
}

/// What [`sweep`] has found.
#[derive(Debug, Default)]
pub(crate) struct Drafts {
    pub(crate) deleted: u64,
    pub(crate) left: u64,
}

/// Deletes a table's drafts that were last written before `cutoff`, and its empty partitions.
/// A kill leaves drafts behind, and `object_store` neither lists nor deletes some of them.
pub(crate) async fn sweep(table: PathBuf, cutoff: SystemTime) -> io::Result<Drafts> {
    let sweep = move || {
        let mut drafts = Drafts::default();
        for dir in fs::read_dir(table)? {
            let dir = dir?;
            let name = dir.file_name().to_string_lossy().into_owned();
            if name != LOG && !is_partition(&name) || !dir.path().is_dir() {
                continue;
            }
            for file in fs::read_dir(dir.path())? {
                let file = file?;
                match is_draft(&file.file_name().to_string_lossy())
                    .then(|| file.metadata()?.modified())
                {
                    Some(Ok(at)) if at < cutoff => {
                        fs::remove_file(file.path())?;
                        drafts.deleted += 1;
                    }
                    Some(Ok(_)) => drafts.left += 1,
                    // No draft, or one that has just got its name.
                    None | Some(Err(_)) => {}
                }
            }
            if name != LOG {
                // Fails unless the partition is empty.
                let _ = fs::remove_dir(dir.path());
            }
        }
        Ok(drafts)
    };
    tokio::task::spawn_blocking(sweep).await?
}

/// Flushes files and directories to the disk.
pub async fn sync(paths: Vec<PathBuf>) -> Result<()> {
    let sync_one = |path: &PathBuf| match File::open(path).and_then(|file| file.sync_all()) {
        // A parent directory that this user may not read was not created by this process.
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied && path.is_dir() => Ok(()),
        synced => synced.map_err(|error| Error::Generic {
            store: "disk",
            source: format!("{}: {error}", path.display()).into(),
        }),
    };
    tokio::task::spawn_blocking(move || paths.iter().try_for_each(sync_one)).await?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_name_is_taken_once_or_replaced_as_asked_and_no_draft_stays() {
        let (dir, disk) = (tempfile::tempdir().unwrap(), Disk::default());
        let file = dir.path().join("1.json");
        let location = Path::from_absolute_path(&file).unwrap();
        let create = async |text| disk.put_opts(&location, text, PutMode::Create.into()).await;
        let read = || std::fs::read_to_string(&file).unwrap();

        create("first".into()).await.unwrap();
        assert!(matches!(create("second".into()).await, Err(Error::AlreadyExists { .. })));
        assert_eq!(read(), "first");
        disk.put(&location, "third".into()).await.unwrap();
        let mut upload = disk.put_multipart(&location).await.unwrap();
        upload.put_part("in ".into()).await.unwrap();
        upload.put_part("parts".into()).await.unwrap();
        assert_eq!(read(), "third");
        upload.complete().await.unwrap();
        assert_eq!(read(), "in parts");
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 1);
    }
}
