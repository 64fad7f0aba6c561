//! Turns changes of watched files into [input](crate::idle), by inotify.
//!
//! An event only says that checking is worthwhile. The file's stamp decides whether it has changed.

use std::os::fd::OwnedFd;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock};
use std::thread::{self, Builder};

use rustix::fs::inotify::{self, CreateFlags, WatchFlags};
use rustix::io::Errno;

use super::LOOK_EVERY;
use crate::idle;

/// `None` if the system gives no instance. A user has 128 by default.
static INSTANCE: LazyLock<Option<Arc<OwnedFd>>> = LazyLock::new(|| {
    let instance = Arc::new(inotify::init(CreateFlags::CLOEXEC).ok()?);
    let read = Arc::clone(&instance);
    Builder::new().name("inotify".into()).spawn(move || follow(&read)).ok()?;
    Some(instance)
});

static ARE_MISSED: AtomicBool = AtomicBool::new(false);

/// Whether some file's changes cause no events, so that files must be polled.
pub(crate) fn are_missed() -> bool {
    ARE_MISSED.load(Ordering::Relaxed)
}

/// Asks for the events of a file, and of the entries of its directory. Call it again when the file is
/// replaced.
pub fn subscribe(path: &Path) {
    let directory = path.parent().filter(|it| !it.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let is_watched = INSTANCE.as_deref().is_some_and(|instance| {
        let of_file = WatchFlags::MODIFY | WatchFlags::ATTRIB | WatchFlags::MOVE_SELF;
        let of_entries = WatchFlags::CREATE | WatchFlags::DELETE | WatchFlags::MOVED_TO;
        inotify::add_watch(instance, directory, of_entries).is_ok()
            && matches!(inotify::add_watch(instance, path, of_file), Ok(_) | Err(Errno::NOENT))
    });
    ARE_MISSED.fetch_or(!is_watched, Ordering::Relaxed);
}

fn follow(instance: &OwnedFd) {
    let mut events = [0; 4_096];
    while matches!(rustix::io::read(instance, &mut events), Ok(_) | Err(Errno::INTR)) {
        idle::note_input();
        // A busy directory costs no more than polling.
        thread::park_timeout(LOOK_EVERY / 2);
    }
    ARE_MISSED.store(true, Ordering::Relaxed);
}
