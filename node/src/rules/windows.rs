//! Keeps the open windows of rules over an orderly restart.

use verge_storage::internal::meta;
use verge_storage::key::KeyBuf;
use verge_storage::{Batch, Family, KeyRange, Op, Store, StoreError};

use super::Rules;

/// The start of the key of a row in `meta`. The rule's id follows. The row is the length of its statement,
/// that statement, and its windows.
const PREFIX: &[u8] = meta::WINDOWS.prefix;

impl Rules {
    /// Stores the open windows. No shard may run any more.
    pub(crate) fn save_windows(&self, store: &dyn Store) {
        let mut batch = Batch::new();
        for rule in self.running.borrow().rules() {
            let Some(windows) = rule.query().save_windows() else { continue };
            let key = KeyBuf::from_slice(&[PREFIX, rule.spec().id.as_bytes()].concat());
            let value = [head_of(&rule.spec().sql), windows].concat().into();
            batch.push(Op::Put { family: Family::Meta, key, value });
        }
        if !batch.is_empty()
            && let Err(error) = store.commit(&[batch], true)
        {
            tracing::warn!(%error, "open windows were not stored");
        }
    }

    /// Gives stored windows to the rules whose statements have not changed.
    pub(crate) fn restore_windows(&self, store: &dyn Store) {
        if let Err(error) = self.take_windows(store) {
            tracing::warn!(%error, "open windows were not restored");
        }
    }

    fn take_windows(&self, store: &dyn Store) -> Result<(), StoreError> {
        let (mut rows, mut range) = (Vec::new(), Some(KeyRange::prefix(PREFIX)));
        while let Some(rest) = range {
            let page = store.scan(Family::Meta, &rest, 64)?;
            rows.extend(page.rows);
            range = page.rest;
        }
        if rows.is_empty() {
            return Ok(());
        }
        // First, or a crash would let the same windows close twice.
        let mut batch = Batch::new();
        batch.push(Op::DeletePrefix { family: Family::Meta, prefix: KeyBuf::from_slice(PREFIX) });
        store.commit(&[batch], true)?;
        for rule in self.running.borrow().rules() {
            let row =
                rows.iter().find(|(key, _)| key[PREFIX.len()..] == *rule.spec().id.as_bytes());
            let saved = row.and_then(|(_, row)| row.strip_prefix(&head_of(&rule.spec().sql)[..]));
            if let Some(Err(cause)) = saved.map(|saved| rule.query().restore_windows(saved)) {
                tracing::warn!(rule = rule.spec().id, cause, "open windows were not restored");
            }
        }
        Ok(())
    }
}

fn head_of(sql: &str) -> Vec<u8> {
    [&(sql.len() as u64).to_be_bytes(), sql.as_bytes()].concat()
}
