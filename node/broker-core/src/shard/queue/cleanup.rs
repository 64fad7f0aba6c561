//! Queue rows whose session is none any more.
//!
//! ```text
//!   a message for A and B is planned ──▶ rows of A and B are stored ──▶ B has ended: its row goes, and
//!                    B ends meanwhile ──▶ B's other rows are gone         the message is released
//! ```
//!
//! A node that is killed before the last step has a row that nobody asks for, and a message that is kept
//! for its sake. Each row goes together with its hold on the message, so that one says what the other
//! is owed: whoever finds a row without a session ends both.
//!
//! So the rows of a long queue need not go with their session: a page of them goes in each turn, and what is
//! left when the node is killed is found.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use verge_mqtt_proto::session::OrderKey;
use verge_storage::key::QueueKey;
use verge_storage::record::{Held, QueueRecord, Record as _};
use verge_storage::{Batch, Family, Key as _, KeyRange, StoreError, StoreRows as _};

use crate::parked::Counted;
use crate::shard::Shard;
use crate::shard::api::SessionNo;
use crate::shard::offline::ledger_scan::ROWS_AT_ONCE;
use crate::shard::offline::load::{queue_before, readable};

/// Queues with more rows that only the store has are discarded in turns.
const LONG: usize = 1_024;

/// Rows of sessions that ended, which go a page a turn: as many as their queues might hold.
#[derive(Debug, Default)]
pub(in crate::shard) struct Discards(VecDeque<(SessionNo, Vec<OrderKey>)>);

impl Discards {
    /// Whether all have gone.
    pub(in crate::shard) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// Long queues of sessions that end.
impl Shard {
    /// Whether a session's queue is discarded later than the session. What is of a shared subscription goes
    /// to other members at once.
    pub(in crate::shard) fn is_long(&self, no: SessionNo) -> bool {
        let queue = self.sessions.get(&no).map(|session| &session.outbound);
        queue.is_some_and(|queue| {
            let away: usize = queue.away().map(|(_, count)| count).sum();
            away > LONG && !queue.has_shares_away()
        })
    }

    /// A session ended, and has these rows still.
    pub(in crate::shard) fn discard_later(&mut self, no: SessionNo, rows: Vec<OrderKey>) {
        self.parking.note_gone(no);
        // Before others can see that it has no header.
        self.shared.discards.lock().insert(no);
        self.discards.0.push_back((no, rows));
    }

    /// Discards a page of rows, once a turn.
    pub(in crate::shard) fn discard_in_turn(&mut self, rows_max: usize) {
        let Some((no, mut rows)) = self.discards.0.pop_front() else { return };
        let shared = Arc::clone(&self.shared);
        for order in rows.split_off(rows.len().saturating_sub(rows_max)) {
            let key = QueueKey { session_no: no.0, lane: order.lane, seq: order.seq };
            // One that is not there yet, or cannot be read now, is found after the next start.
            if let Ok(Some(row)) = shared.store().queued(key) {
                discard(key, Some(&row), &mut self.turn.batch);
            }
        }
        match rows.is_empty() {
            true => self.note_gone(no),
            false => self.discards.0.push_front((no, rows)),
        }
    }
}

impl Shard {
    /// Whether a session of an earlier life is nobody's, and its rows are for this shard to sweep: whose they
    /// were is not known, so that shards share them by number.
    pub(in crate::shard) fn is_left_over(&self, no: SessionNo) -> Result<bool, StoreError> {
        let is_ours = no.0 % u64::from(self.config.count) == u64::from(self.config.index.0);
        let may_be = is_ours && no.0 < self.shared.life_floor();
        if !may_be || self.sessions.contains_key(&no) || self.parking.is_gone(no) {
            return Ok(false);
        }
        match self.shared.store().session(no.0) {
            // Its shard may be discarding the rows: each releases its message once.
            Ok(header) => Ok(header.is_none() && !self.shared.discards.lock().contains(&no)),
            // Whose it is may be known again from a backup.
            Err(StoreError::Corrupt { .. }) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Deletes a page of what earlier lives left in the queue of such a session, from a row on; returns
    /// where the next page begins.
    ///
    /// Rows are read after the header was missed: a session that ends takes both with it at once.
    pub(in crate::shard) fn sweep(
        &mut self,
        no: SessionNo,
        from: Bytes,
    ) -> Result<Bytes, StoreError> {
        let range = KeyRange { start: from, ..queue_before(no.0, self.shared.first_queue_seq()) };
        let page = self.shared.store().scan(Family::Queue, &range, ROWS_AT_ONCE)?;
        for (key, value) in &page.rows {
            let Ok(key) = QueueKey::decode(key) else { continue };
            discard(key, QueueRecord::decode(value).ok().as_ref(), &mut self.turn.batch);
        }
        if !page.rows.is_empty() {
            tracing::info!(
                session = no.0,
                rows = page.rows.len(),
                "left over from before, deleted"
            );
        }
        Ok(page.rest.map_or_else(|| QueueKey::of(no.0 + 1).start, |rest| rest.start))
    }

    /// Deletes the queue of a session that is not in memory: what earlier lives left in it, and what
    /// is noted of it. What is under way to it ends when it comes.
    pub(in crate::shard) fn discard_queue(&mut self, no: SessionNo) -> Result<(), StoreError> {
        let shared = Arc::clone(&self.shared);
        let (store, mut bad, mut rows) = (shared.store(), 0, Vec::new());
        for row in store.rows::<QueueKey>(queue_before(no.0, shared.first_queue_seq())) {
            rows.extend(readable(row, &mut bad)?);
        }
        for place in self.parking.slots.noted(no, shared.first_queue_seq()) {
            let key = QueueKey { session_no: no.0, lane: place.order.lane, seq: place.order.seq };
            let record = readable(store.queued(key), &mut bad)?.flatten();
            rows.extend(record.map(|record| (key, record)));
        }
        shared.parked.add(Counted::Damaged, bad);
        // Not before all is read: who tries again must not release a message twice.
        for (key, record) in &rows {
            discard(*key, Some(record), &mut self.turn.batch);
        }
        Ok(())
    }
}

/// Ends a row, and its hold on the message that it names.
fn discard(key: QueueKey, record: Option<&QueueRecord>, batch: &mut Batch) {
    batch.delete_queue(key);
    if let Some(QueueRecord { held: Held::Row { row, .. }, .. }) = record {
        batch.release_message(*row);
    }
}
