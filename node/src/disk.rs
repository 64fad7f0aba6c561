//! The thread that monitors free disk space and checks whether a failed store has recovered.

use std::io;
use std::sync::Arc;
use std::thread::{Builder, JoinHandle};

use tokio::sync::watch;
use verge_runtime::idle::Pace;
use verge_runtime::thread::on_this_thread;
use verge_service::disk::LOOK_EVERY;
use verge_storage_rocksdb::RocksStore;

use crate::alarm::Alarm;

/// Starts the thread. It ends when `stop` is true.
///
/// # Errors
/// The system gives no thread.
pub(crate) fn spawn(
    store: Arc<RocksStore>,
    alarm: Alarm,
    mut stop: watch::Receiver<bool>,
) -> io::Result<JoinHandle<()>> {
    Builder::new().name("disk".into()).spawn(move || {
        let _alarm = alarm;
        on_this_thread(async move {
            let mut looks = Pace::new(LOOK_EVERY);
            loop {
                tokio::select! {
                    () = looks.tick() => store.look_after(),
                    // An error says that the sender is gone, and with it the node.
                    _ = stop.wait_for(|stop| *stop) => return,
                }
                looks.stay_awake_if(store.needs_watching());
            }
        });
    })
}
