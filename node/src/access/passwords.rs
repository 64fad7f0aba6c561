//! Password files, and the limit on concurrent password hashing.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::Semaphore;
use verge_access::password::name::UserName;
use verge_access::password::users::Users;
use verge_access::password::{Authn, PasswordCheck, PasswordVerdict};
use verge_runtime::clock::Clock;
use verge_runtime::files::FileWatch;
use verge_service::access::users_file::read_users_of;

/// Passwords that are hashed at once, so that a connection storm leaves the other cores alone.
const AT_ONCE: usize = 2;

/// Most passwords that are hashed or wait. Further clients are refused with Server busy.
const WAITING_MAX: usize = 1_024;

/// A watched password file.
#[derive(Debug)]
pub(super) struct PasswordFile {
    key: String,
    watch: FileWatch,
    pub(super) authn: Arc<Authn>,
}

/// The password files of a configuration.
#[derive(Default)]
pub(super) struct PasswordFiles {
    open: BTreeMap<PathBuf, Arc<PasswordFile>>,
    /// Those of the previous configuration. Connected clients refer to them, so they are reused.
    previous: BTreeMap<PathBuf, Arc<PasswordFile>>,
    /// Users that were read and are not in effect yet.
    unapplied: Mutex<Vec<(Arc<Authn>, Users)>>,
}

impl PasswordFiles {
    pub(super) fn after(previous: Option<&Self>) -> Self {
        Self { previous: previous.map(|it| it.open.clone()).unwrap_or_default(), ..Self::default() }
    }

    pub(super) fn open(&mut self, key: &str, path: &Path) -> Result<Arc<PasswordFile>, String> {
        if let Some(file) = self.open.get(path) {
            return Ok(Arc::clone(file));
        }
        let file = self.previous.remove(path).unwrap_or_else(|| {
            let authn = Arc::new(Authn::new(Users::default(), &rand::random()));
            Arc::new(PasswordFile { key: key.to_owned(), watch: FileWatch::new(path), authn })
        });
        self.unapplied.lock().push((Arc::clone(&file.authn), read_users_of(key, path)?));
        self.open.insert(path.to_owned(), Arc::clone(&file));
        Ok(file)
    }

    pub(super) fn apply(&self) -> Vec<Arc<Authn>> {
        for (authn, users) in self.unapplied.lock().drain(..) {
            authn.replace(users);
        }
        self.open.values().map(|file| Arc::clone(&file.authn)).collect()
    }

    /// Reads the files that have changed. True if any of them now applies.
    pub(super) fn reload_changed(&self) -> bool {
        let changed = self.open.values().filter(|file| file.watch.has_changed());
        changed
            .filter(|file| super::users::reload(&file.key, file.watch.path(), &file.authn))
            .count()
            > 0
    }
}

/// Hashes passwords on blocking threads.
pub(super) struct Hashing {
    clock: Clock,
    waiting: Semaphore,
    running: Semaphore,
}

impl Hashing {
    pub(super) fn new(clock: Clock) -> Self {
        Self { clock, waiting: Semaphore::new(WAITING_MAX), running: Semaphore::new(AT_ONCE) }
    }

    /// The result of `verify`; `None` if too many wait.
    pub(super) async fn run(&self, verify: impl FnOnce() -> bool + Send + 'static) -> Option<bool> {
        let _waiting = self.waiting.try_acquire().ok()?;
        let _running = self.running.acquire().await.ok()?;
        tokio::task::spawn_blocking(verify).await.ok()
    }

    /// Whether this is the password of a file's user; `None` if too many wait.
    pub(super) async fn check(
        &self,
        authn: &Arc<Authn>,
        name: &UserName,
        password: &[u8],
    ) -> Option<bool> {
        let check = PasswordCheck { name: name.clone(), password: password.into() };
        let (authn, now) = (Arc::clone(authn), self.clock.now().mono);
        if authn.was_right(&check, now) {
            return Some(true);
        }
        self.run(move || authn.check_password(&check, now) == PasswordVerdict::Right).await
    }
}
