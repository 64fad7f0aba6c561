//! The users file, and the threads that check passwords.
//!
//! A check takes milliseconds, during which the shard keeps serving its other clients. The queue of
//! checks is bounded; when it is full, the client is refused with Server busy.

mod salt_secret;

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread::Builder;

use parking_lot::Mutex;
use verge_access::password::{Authn, PasswordCheck, PasswordVerdict};
use verge_runtime::clock::Clock;
use verge_service::access::users_file;

pub(crate) use self::salt_secret::load_salt_secret;

/// Threads that check passwords: a storm of clients leaves the other cores to those that are served.
const THREADS: usize = 2;

/// Passwords that wait to be checked: what the threads do in the time a CONNECT may take.
const QUEUE_MAX: usize = 1_024;

/// A password to check, and who wants to know.
struct Job {
    check: PasswordCheck,
    done: Box<dyn FnOnce(PasswordVerdict) + Send>,
}

/// The threads. They end with the last handle.
#[derive(Clone)]
pub(crate) struct PasswordThreads {
    jobs: SyncSender<Job>,
}

impl PasswordThreads {
    /// Starts them for a file that [`Access`](crate::access::Access) watches.
    ///
    /// # Errors
    /// The system gives no thread.
    pub(crate) fn spawn(authn: &Arc<Authn>, clock: Clock) -> io::Result<Self> {
        let (jobs, waiting) = sync_channel::<Job>(QUEUE_MAX);
        let waiting = Arc::new(Mutex::new(waiting));
        for index in 0..THREADS {
            let (authn, waiting) = (Arc::clone(authn), Arc::clone(&waiting));
            Builder::new().name(format!("passwords-{index}")).spawn(move || {
                // The lock is held while waiting: one thread waits for work, the others for it.
                while let Some(Job { check, done }) = next(&waiting) {
                    done(authn.check_password(&check, clock.now().mono));
                }
            })?;
        }
        Ok(Self { jobs })
    }

    /// Lets a password be checked; `done` is called on another thread, or at once if too many wait.
    pub(crate) fn check(
        &self,
        check: PasswordCheck,
        done: impl FnOnce(PasswordVerdict) + Send + 'static,
    ) {
        use std::sync::mpsc::TrySendError;
        let job = Job { check, done: Box::new(done) };
        if let Err(TrySendError::Full(job) | TrySendError::Disconnected(job)) =
            self.jobs.try_send(job)
        {
            (job.done)(PasswordVerdict::Busy);
        }
    }
}

fn next(waiting: &Mutex<Receiver<Job>>) -> Option<Job> {
    waiting.lock().recv().ok()
}

/// Reads a users file again. False if it is unusable, and the previous users stay.
pub(crate) fn reload(key: &str, path: &Path, authn: &Authn) -> bool {
    let read = users_file::read_users_of(key, path).map(|users| {
        tracing::info!(key, users = users.len(), "users file reloaded");
        authn.replace(users);
    });
    if let Err(error) = &read {
        tracing::error!(%error, "users file not reloaded; the previous users stay in effect");
    }
    read.is_ok()
}
