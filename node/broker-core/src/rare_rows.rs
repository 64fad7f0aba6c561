//! Rows of the family `meta` that few sessions have.

use std::sync::atomic::{AtomicBool, Ordering};

use verge_storage::meta::Rows;
use verge_storage::{Family, KeyRange, Store};

/// Whether the store may have any of one kind. Without, loading a session looks for none.
#[derive(Debug, Default)]
pub(crate) struct RareRows(AtomicBool);

impl RareRows {
    pub(crate) fn of(rows: Rows, store: &dyn Store) -> Self {
        let page = store.scan(Family::Meta, &KeyRange::prefix(rows.prefix), 1);
        Self(AtomicBool::new(!page.is_ok_and(|page| page.rows.is_empty())))
    }

    pub(crate) fn may_exist(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }

    pub(crate) fn note_written(&self) {
        self.0.store(true, Ordering::Relaxed);
    }
}
