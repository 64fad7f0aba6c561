//! Deletes queue rows of sessions that have ended.
//!
//! A long queue is deleted after its session, one page a turn. A crash can leave such rows behind,
//! and so can a session that ends while a message for it is being stored. After a restart the
//! [ledger scan](crate::shard::offline::ledger_scan) finds them and calls [`sweep`].
//!
//! A row and its reference to a shared message are always deleted in the same batch, so a row that
//! still exists still holds its reference.

use std::collections::VecDeque;

use bytes::Bytes;
use verge_broker_types::ids::SessionNo;
use verge_mqtt_proto::session::{OrderKey, Outbound};
use verge_storage::key::QueueKey;
use verge_storage::record::{Held, QueueRecord, Record as _};
use verge_storage::{Batch, Family, Key as _, KeyRange, Store, StoreError, StoreRows as _};

use crate::shard::offline::ledger_scan::ROWS_AT_ONCE;

/// A queue with more stored rows than this is deleted in pages.
const LONG: usize = 1_024;

/// Queues that are being deleted, oldest first. Each is bounded by the queue limit.
#[derive(Debug, Default)]
pub(in crate::shard) struct Cleanup {
    pending: VecDeque<(SessionNo, Vec<OrderKey>)>,
}

impl Cleanup {
    /// Whether a queue is deleted after its session. One with messages of a shared subscription is
    /// not, because those go to other members at once.
    pub(in crate::shard) fn is_deferred(queue: &Outbound) -> bool {
        let stored: usize = queue.away().map(|(_, count)| count).sum();
        stored > LONG && !queue.has_shares_away()
    }

    /// Adds the rows of a session that has ended.
    pub(in crate::shard) fn push(&mut self, no: SessionNo, rows: Vec<OrderKey>) {
        self.pending.push_back((no, rows));
    }

    /// Deletes one page. Returns the session once its queue is empty.
    pub(in crate::shard) fn step(
        &mut self,
        store: &dyn Store,
        batch: &mut Batch,
        rows_max: usize,
    ) -> Option<SessionNo> {
        let (no, rows) = self.pending.front_mut()?;
        for order in rows.drain(rows.len().saturating_sub(rows_max)..) {
            let key = QueueKey { session_no: no.0, lane: order.lane, seq: order.seq };
            // A row that is not stored yet, or cannot be read now, is swept after the next start.
            if let Ok(Some(row)) = store.queued(key) {
                delete_row(key, Some(&row), batch);
            }
        }
        self.pending.pop_front_if(|(_, rows)| rows.is_empty()).map(|(no, _)| no)
    }

    pub(in crate::shard) fn is_empty(&self) -> bool {
        self.pending.is_empty()
    }
}

/// Deletes the first page of `rows`, which belong to a session that does not exist. Returns where
/// the next page begins.
///
/// The caller checks that the session's header is missing before this reads the rows: a session
/// that ends normally deletes both in one batch.
pub(in crate::shard) fn sweep(
    no: SessionNo,
    rows: &KeyRange,
    store: &dyn Store,
    batch: &mut Batch,
) -> Result<Bytes, StoreError> {
    let page = store.scan(Family::Queue, rows, ROWS_AT_ONCE)?;
    for (key, value) in &page.rows {
        let Ok(key) = QueueKey::decode(key) else { continue };
        delete_row(key, QueueRecord::decode(value).ok().as_ref(), batch);
    }
    if !page.rows.is_empty() {
        tracing::info!(session = no.0, rows = page.rows.len(), "left over from before, deleted");
    }
    Ok(page.rest.map_or_else(|| QueueKey::of(no.0 + 1).start, |rest| rest.start))
}

/// Deletes a row and releases the shared message that it refers to.
pub(in crate::shard) fn delete_row(key: QueueKey, record: Option<&QueueRecord>, batch: &mut Batch) {
    batch.delete_queue(key);
    if let Some(QueueRecord { held: Held::Row { row, .. }, .. }) = record {
        batch.release_message(*row);
    }
}

#[cfg(test)]
mod tests {
    use verge_storage::MemoryStore;

    use super::*;

    #[test]
    fn queues_are_deleted_a_page_at_a_time_and_in_order() {
        let (store, mut batch) = (MemoryStore::new(&"n".parse().unwrap(), 1), Batch::new());
        let rows = |count| (0..count).map(|seq| OrderKey { lane: 0, seq }).collect();
        let mut cleanup = Cleanup::default();
        cleanup.push(SessionNo(1), rows(5));
        cleanup.push(SessionNo(2), rows(1));
        let done = [(); 5].map(|()| cleanup.step(&store, &mut batch, 2));
        assert_eq!(done, [None, None, Some(SessionNo(1)), Some(SessionNo(2)), None]);
        assert!(cleanup.is_empty());
    }
}
