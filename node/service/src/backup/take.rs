//! Taking a backup of a running node.

use std::fs;
use std::path::Path;

use parking_lot::Mutex;
use verge_mesh_proto::settings::Setting;
use verge_model::UnixMillis;
use verge_runtime::clock::rfc3339;
use verge_storage::{Store, identity};
use verge_storage_rocksdb::RocksStore;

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

/// Links or copies the originals of files. Cached chunks can be fetched again.
fn add_originals(store: &RocksStore, to: &Path) -> Result<(), BackupError> {
    for id in own_files(store)? {
        let name = format!("{}{id}", super::ORIGINAL_PREFIX);
        let (source, copy) = (store.dir().join(super::FILES_DIR).join(&name), to.join(&name));
        let is_intact = fs::hard_link(&source, &copy)
            .or_else(|_| fs::copy(&source, &copy).map(drop))
            .and_then(|()| {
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
                return Err(io_error(&source)(std::io::Error::other(cause)));
            }
        }
    }
    Ok(())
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
