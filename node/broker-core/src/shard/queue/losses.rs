//! Counts the messages that were dropped for a session, for its client's next CONNACK.
//!
//! The count is stored, and follows the header of a session that moves.

use verge_broker_types::ids::SessionNo;
use verge_model::Now;
use verge_storage::key::KeyBuf;
use verge_storage::meta::DROPPED;
use verge_storage::{Batch, Family, Op, Store};

use crate::shard::Shard;
use crate::shard::session::Session;

/// Adds those that [another node](crate::loss_notices) has dropped.
#[cold]
pub(in crate::shard) fn add(shard: &mut Shard, no: SessionNo, count: u64, now: Now) {
    if shard.wakes_for(no, now)
        && let Some(session) = shard.sessions.get_mut(&no)
    {
        session.count_losses(count, &mut shard.turn.batch);
        shard.turn.promise(shard.config.promise);
    }
}

impl Session {
    fn losses_key(&self) -> KeyBuf {
        KeyBuf::from_slice(&[DROPPED.prefix, &self.no.0.to_be_bytes()].concat())
    }

    #[cold]
    pub(in crate::shard) fn count_losses(&mut self, more: u64, batch: &mut Batch) {
        let count = self.extras.losses().saturating_add(more);
        self.extras.change().losses = count;
        if self.stored.header {
            let value = count.to_be_bytes().to_vec().into();
            batch.push(Op::Put { family: Family::Meta, key: self.losses_key(), value });
        }
    }

    /// Takes the count of an earlier owner, whose header may come more than once.
    pub(in crate::shard) fn merge_losses(&mut self, count: u64, batch: &mut Batch) {
        if count > self.extras.losses() {
            self.count_losses(count - self.extras.losses(), batch);
        }
    }

    /// The client has been told.
    pub(in crate::shard) fn clear_losses(&mut self, batch: &mut Batch) {
        if self.extras.losses() > 0 {
            self.delete_losses(batch);
            self.extras.change().losses = 0;
        }
    }

    pub(in crate::shard) fn delete_losses(&self, batch: &mut Batch) {
        if self.extras.losses() > 0 {
            batch.push(Op::Delete { family: Family::Meta, key: self.losses_key() });
        }
    }

    /// A row that cannot be read counts as none.
    pub(in crate::shard) fn restore_losses(&mut self, store: &dyn Store) {
        let row = store.get(Family::Meta, &self.losses_key()).ok().flatten();
        if let Some(count) = row.and_then(|row| row[..].try_into().ok()) {
            self.extras.change().losses = u64::from_be_bytes(count);
        }
    }
}
