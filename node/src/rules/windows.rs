//! Restores the open windows of rules at a start, and stores them whole at an orderly stop.

use std::collections::BTreeMap;

use verge_broker_core::rules::stored::store_windows;
use verge_rules::Replay;
use verge_storage::internal::meta;
use verge_storage::key::KeyBuf;
use verge_storage::{Batch, Family, KeyRange, Op, Store, StoreError};

use super::Rules;

const PREFIX: &[u8] = meta::WINDOWS.prefix;

impl Rules {
    /// Stores the open windows, with the inputs that nobody has acknowledged. No shard may run any more.
    pub(crate) fn save_windows(&self, store: &dyn Store) {
        if let Err(error) = self.replace_stored(store, false) {
            tracing::warn!(%error, "open windows were not stored");
        }
    }

    /// Gives stored windows to the rules whose statements have not changed.
    pub(crate) fn restore_windows(&self, store: &dyn Store) {
        if let Err(error) =
            self.replay(store).and_then(|has_rows| self.replace_stored(store, has_rows))
        {
            tracing::warn!(%error, "open windows were not restored");
        }
    }

    /// Returns whether there were any rows.
    fn replay(&self, store: &dyn Store) -> Result<bool, StoreError> {
        let (running, mut range, mut has_rows) =
            (self.running.borrow().clone(), Some(KeyRange::prefix(PREFIX)), false);
        let mut rules = BTreeMap::from_iter(
            running
                .rules()
                .iter()
                .map(|rule| (rule.spec().id.as_bytes(), (rule, Replay::default()))),
        );
        while let Some(rest) = range {
            let page = store.scan(Family::Meta, &rest, 1_024)?;
            for (key, row) in &page.rows {
                has_rows = true;
                let mut parts = key[PREFIX.len()..].splitn(2, |byte| *byte == b'/');
                let Some((rule, replay)) = parts.next().and_then(|id| rules.get_mut(id)) else {
                    continue;
                };
                let outcome = match parts.next() {
                    Some(_) => rule.query().replay(row, replay),
                    None => rule.query().restore_saved(row),
                };
                if let Err(cause) = outcome {
                    tracing::warn!(
                        rule = rule.spec().id,
                        cause,
                        "a part of its open windows was not restored"
                    );
                }
            }
            range = page.rest;
        }
        Ok(has_rows)
    }

    /// Replaces all rows by a snapshot of each rule.
    fn replace_stored(&self, store: &dyn Store, has_rows: bool) -> Result<(), StoreError> {
        let (running, mut batch) = (self.running.borrow().clone(), Batch::new());
        if !has_rows && running.next_window_end(0).is_none() {
            return Ok(());
        }
        batch.push(Op::DeletePrefix { family: Family::Meta, prefix: KeyBuf::from_slice(PREFIX) });
        for rule in running.rules() {
            store_windows(&rule.spec().id, rule.query().snapshot(), &mut batch);
        }
        store.commit(&[batch], true).map(drop)
    }
}
