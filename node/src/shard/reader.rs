//! The thread that reads stored queues for a shard. It may block on the disk.

use std::io;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::thread::Builder;

use verge_broker_core::mail::Mail;
use verge_broker_core::shard::api::{QUEUE_READS_MAX, QueueRead};
use verge_broker_types::ids::ShardIndex;
use verge_storage_rocksdb::Courtesy;

use crate::alarm::Alarm;
use crate::mailbox::shard::ShardMailbox;

/// The thread. It ends with this handle.
pub(super) struct Reader {
    /// There is room for all that the shard asks for at a time.
    pages: SyncSender<QueueRead>,
}

impl Reader {
    /// Starts the thread; pages go to the shard's mailbox.
    pub(super) fn spawn(
        index: ShardIndex,
        mailbox: ShardMailbox,
        alarm: Alarm,
    ) -> io::Result<Self> {
        let (pages, wanted) = sync_channel::<QueueRead>(QUEUE_READS_MAX);
        Builder::new().name(format!("queues-{}", index.0)).spawn(move || {
            let _alarm = alarm;
            let mut courtesy = Courtesy::default();
            for page in wanted {
                let page = page.perform_with(|| courtesy.offer());
                mailbox.put(Mail::QueueRead(page));
                courtesy.offer();
            }
        })?;
        Ok(Self { pages })
    }

    /// Has a page read.
    pub(super) fn read(&self, page: QueueRead) {
        // The thread ends with its handle, or with the node, which hears the alarm.
        let _ = self.pages.send(page);
    }
}
