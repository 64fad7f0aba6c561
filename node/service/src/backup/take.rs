//! Taking a backup of a running node.

use std::path::Path;
use std::{fs, io};

use parking_lot::Mutex;
use verge_mesh_proto::settings::Setting;
use verge_model::UnixMillis;
use verge_runtime::clock::rfc3339;
use verge_storage::{Store, identity};
use verge_storage_rocksdb::{DiskUse, RocksStore};

use super::manifest::{FileEntry, MANIFEST, Manifest};
use super::{BackupError, Partial, io_error, target_error};

/// One backup at a time: a second would only be in the first's way.
static TURN: Mutex<()> = Mutex::new(());

/// Makes `target` a backup of `store`. Everything that was acknowledged before, at the promises
/// `buffered` and `synced`, is in it.
///
/// # Errors
/// One line. Nothing is left behind, and nothing is written over.
pub fn take(store: &RocksStore, target: &Path, now: UnixMillis) -> Result<Manifest, BackupError> {
    if !target.is_absolute() {
        return Err(BackupError::Relative(target.display().to_string()));
    }
    let Some(_turn) = TURN.try_lock() else { return Err(BackupError::Busy) };
    let partial = Partial::new(target)?;
    store.checkpoint(&partial.dir).map_err(target_error(target))?;
    add_originals(store, &partial.dir)?;
    let mut names = Vec::new();
    for file in fs::read_dir(&partial.dir).map_err(io_error(&partial.dir))? {
        let file = file.map_err(io_error(&partial.dir))?;
        names.push(file.file_name().to_string_lossy().into_owned());
    }
    // Settings and logs for people are not read at open.
    names.retain(|name| !name.starts_with("OPTIONS-") && !name.starts_with("LOG"));
    names.sort();
    let files = names
        .iter()
        .map(|name| FileEntry::of(&partial.dir, name))
        .collect::<Result<Vec<_>, _>>()?;
    let identity = store.identity();
    let manifest = Manifest {
        manifest: Manifest::version(),
        node_id: identity.node_id.clone(),
        format: identity::FORMAT,
        log_id: format!("{:016x}", identity.log_id),
        incarnation: identity.incarnation,
        version: env!("CARGO_PKG_VERSION").to_owned(),
        taken_at: rfc3339(now),
        taken_at_millis: now,
        bytes: files.iter().map(|file| file.bytes).sum(),
        files,
    };
    let path = partial.dir.join(MANIFEST);
    fs::write(&path, manifest.text()).map_err(io_error(&path))?;
    fs::File::open(&path).and_then(|file| file.sync_all()).map_err(io_error(&path))?;
    partial.finish()?;
    Ok(manifest)
}

/// Adds the originals of files. Cached chunks can be fetched again.
fn add_originals(store: &RocksStore, to: &Path) -> Result<(), BackupError> {
    for id in own_files(store)? {
        let name = format!("{}{id}", super::ORIGINAL_PREFIX);
        let (source, copy) = (store.dir().join(super::FILES_DIR).join(&name), to.join(&name));
        let is_intact = copy_original(&source, &copy, store.disk_use()).and_then(|()| {
            let file = fs::File::open(&copy)?;
            id.is_hash_of_original(&file, file.metadata()?.len())
        });
        match is_intact {
            Ok(true) => {}
            Err(error) if source.exists() => return Err(io_error(&copy)(error)),
            // It was deleted meanwhile.
            Ok(false) | Err(_) if !own_files(store)?.contains(&id) => {}
            Ok(false) | Err(_) => {
                let cause = "the file is damaged or missing: add it again, or delete it";
                return Err(io_error(&source)(io::Error::other(cause)));
            }
        }
    }
    Ok(())
}

/// Prefers a copy, because a hard link shares later damage with its original. Links only if a copy would
/// take the store's reserve.
fn copy_original(source: &Path, copy: &Path, disk: DiskUse) -> io::Result<()> {
    let needed = fs::metadata(source)?.len().saturating_add(disk.reserve_bytes.saturating_mul(2));
    if disk.free_bytes < needed && fs::hard_link(source, copy).is_ok() {
        tracing::warn!(file = %copy.display(), "the disk has no room for a copy, so the backup has a hard link");
        return Ok(());
    }
    fs::copy(source, copy).map(drop)
}

/// The files whose origin is this node.
fn own_files(store: &RocksStore) -> Result<Vec<verge_files::Digest>, BackupError> {
    let own = Setting::load_all(store)?.into_iter().filter_map(|it| {
        let id = it.key.strip_prefix(verge_files::SETTING_PREFIX)?.parse().ok()?;
        let manifest: verge_files::Manifest = serde_json::from_slice(&it.value?).ok()?;
        (manifest.origin == store.identity().node_id).then_some(id)
    });
    Ok(own.collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_original_is_linked_only_if_its_copy_would_take_the_store_s_room() {
        for (free_bytes, after_damage) in [(205, "whole"), (204, "rot")] {
            let dir = tempfile::tempdir().unwrap();
            let [source, copy] = ["source", "copy"].map(|it| dir.path().join(it));
            fs::write(&source, "whole").unwrap();
            copy_original(
                &source,
                &copy,
                DiskUse { free_bytes, reserve_bytes: 100, ..<_>::default() },
            )
            .unwrap();
            fs::write(&source, "rot").unwrap();
            assert_eq!(fs::read_to_string(&copy).unwrap(), after_damage);
        }
    }
}
