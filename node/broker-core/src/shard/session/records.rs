//! The rows by which a session is found: its header, client row and timer row.
//!
//! The shard finds an evicted session by client ([`Family::Client`](verge_storage::Family::Client))
//! or by due time ([`Family::Timer`](verge_storage::Family::Timer)). Both rows derive from the
//! header and are written in the same batch.

use verge_model::Incarnation;
use verge_storage::Batch;

use crate::shard::session::Session;
use crate::shard::turn::deadline::Moment;

/// Which rows stand for a session beside its timer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(in crate::shard) struct Stored {
    /// Whether its client's row names it.
    pub(in crate::shard) named: bool,
    /// Whether it has a header.
    pub(in crate::shard) header: bool,
}

/// In which life of the node rows are written, and how often its wall clock has leapt in it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(in crate::shard) struct Life {
    pub(in crate::shard) incarnation: Incarnation,
    pub(in crate::shard) leaps: u32,
}

impl Session {
    /// Puts the header, and what follows from it.
    pub(in crate::shard) fn put(&mut self, life: Life, batch: &mut Batch) {
        let mut record = self.record();
        record.confirmed_in = if self.moving.is_unconfirmed() { 0 } else { life.incarnation };
        record.written_in = (life.incarnation, life.leaps);
        batch.put_session(self.no.0, &record);
        let timer = Moment::from(record.attention());
        if timer != self.timer {
            self.delete_timer(batch);
            if let Some(due) = timer.at() {
                batch.put_timer(self.no.0, due, self.client.shard_hash());
            }
            self.timer = timer;
        }
        let open = !self.is_sealed();
        match (open, self.stored.named) {
            (true, false) => batch.put_open(&self.client, self.no.0),
            (false, true) => batch.delete_open(&self.client),
            (true, true) | (false, false) => {}
        }
        self.stored = Stored { named: open, header: true };
    }

    /// It is not known which of its rows are there: all are put again with the header.
    pub(in crate::shard) fn forget_rows(&mut self) {
        self.timer = Moment::NONE;
        // A sealed session has no name; its client's may be another's by now.
        self.stored.named &= self.is_sealed();
    }

    /// Removes every row of the session. One without a header has none: it ends with its connection, and
    /// the disk never hears of it.
    pub(super) fn delete(&self, batch: &mut Batch) {
        if !self.stored.header {
            return;
        }
        batch.delete_session_rows(self.no.0);
        self.delete_timer(batch);
        self.delete_commands(batch);
        self.delete_losses(batch);
        self.delete_selections(batch);
        if self.stored.named {
            batch.delete_open(&self.client);
        }
    }

    fn delete_timer(&self, batch: &mut Batch) {
        if let Some(due) = self.timer.at() {
            batch.delete_timer(self.no.0, due);
        }
    }
}
