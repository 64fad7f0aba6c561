//! Restores the open windows of rules at a start, and stores them whole at an orderly stop.

use std::sync::Arc;

use verge_broker_core::rules::Engine;
use verge_broker_core::rules::stored::store_windows;
use verge_rules::{Closing, Rule, RuleSpec, statement_in};
use verge_runtime::clock::wall;
use verge_storage::key::KeyBuf;
use verge_storage::{Batch, Family, KeyRange, Op, Store, StoreError, meta};

use super::Rules;

const PREFIX: &[u8] = meta::WINDOWS.prefix;

impl Rules {
    /// Stores the open windows, with the inputs that nobody has acknowledged. No shard may run any more.
    pub(crate) fn save_windows(&self, store: &dyn Store) {
        if let Err(error) = self.replace_stored(store, false) {
            tracing::warn!(%error, "open windows were not stored");
        }
    }

    /// Gives stored windows to their rules. Those of a statement that runs no more close soon, as incomplete.
    pub(crate) fn restore_windows(&self, store: &dyn Store) {
        if let Err(error) =
            self.replay(store).and_then(|has_rows| self.replace_stored(store, has_rows))
        {
            tracing::warn!(%error, "open windows were not restored");
        }
    }

    /// Returns whether there were any rows.
    fn replay(&self, store: &dyn Store) -> Result<bool, StoreError> {
        let (mut range, mut has_rows) = (Some(KeyRange::prefix(PREFIX)), false);
        let mut restored = Vec::<Arc<Rule>>::new();
        while let Some(rest) = range {
            let page = store.scan(Family::Meta, &rest, 1_024)?;
            for (key, row) in &page.rows {
                has_rows = true;
                let mut parts = key[PREFIX.len()..].splitn(2, |byte| *byte == b'/');
                let id = String::from_utf8_lossy(parts.next().unwrap_or_default());
                let outcome = if parts.next().is_none() {
                    self.running_rule(&id).map(|rule| rule.query().restore_saved(row))
                } else {
                    if let Some(sql) = statement_in(row) {
                        let is_same =
                            |rule: &Arc<Rule>| rule.spec().id == id && rule.spec().sql == sql;
                        restored.retain(|rule| !is_same(rule));
                        restored.extend(self.rule_with(&id, sql));
                    }
                    restored
                        .last()
                        .filter(|rule| rule.spec().id == id)
                        .map(|rule| rule.query().replay(row))
                };
                if let Some(Err(cause)) = outcome {
                    tracing::warn!(
                        rule = &*id,
                        cause,
                        "a part of its open windows was not restored"
                    );
                }
            }
            range = page.rest;
        }
        if !restored.is_empty() {
            self.running
                .send_modify(|set| restored.iter().for_each(|rule| set.add_ended(rule, wall().0)));
            let running = self.running.borrow().clone();
            Engine::replace(&self.shared, &self.node.0, running, self.catalog.validations());
        }
        Ok(has_rows)
    }

    fn running_rule(&self, id: &str) -> Option<Arc<Rule>> {
        self.running.borrow().rules().iter().find(|rule| rule.spec().id == id).cloned()
    }

    /// The rule that runs with a stored statement, or else one with that and the present actions.
    fn rule_with(&self, id: &str, sql: String) -> Option<Arc<Rule>> {
        if let Some(rule) = self.running_rule(id).filter(|rule| rule.spec().sql == sql) {
            return Some(rule);
        }
        let present = self.entries().into_iter().find(|entry| entry.id == id);
        let rule = present
            .map_or(Err("the rule is deleted".to_owned()), |entry| entry.rule)
            .and_then(|rule| {
                Rule::compile(RuleSpec { sql, ..rule.spec().clone() }, self.catalog.schemas())
            });
        rule.inspect_err(|cause| tracing::warn!(rule = id, cause, "its open windows are discarded"))
            .ok()
            .map(Arc::new)
    }

    /// Replaces all rows by a snapshot of each rule.
    fn replace_stored(&self, store: &dyn Store, has_rows: bool) -> Result<(), StoreError> {
        let (running, mut batch) = (self.running.borrow().clone(), Batch::new());
        if !has_rows && running.next_window_end(0).is_none() {
            return Ok(());
        }
        batch.push(Op::DeletePrefix { family: Family::Meta, prefix: KeyBuf::from_slice(PREFIX) });
        for (rule, _) in running.closing(Closing::Due) {
            store_windows(&rule.spec().id, rule.query().snapshot(), &mut batch);
        }
        store.commit(&[batch], true).map(drop)
    }
}
