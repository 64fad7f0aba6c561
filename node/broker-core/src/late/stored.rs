//! What the shards and the hub share about the [journals](super::journal).
//!
//! A notice that may want stored messages is itself stored, in the batch that has its routes. Those routes
//! do not come late again after a restart, so without it an interrupted backfill would stay incomplete.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use parking_lot::{Mutex, MutexGuard};
use verge_model::{Millis, Now};
use verge_storage::key::{KeyBuf, KeyRange};
use verge_storage::{Batch, Family, Op, meta};

use super::journal::{Journal, Restored, scan};
use super::timeline::{Moment, Timeline};
use super::{Notice, Notices, TimedRoutes};
use crate::shared::NodeShared;

#[derive(Debug, Default)]
pub(super) struct Stored {
    /// One more than the time since which the node is cut off, or zero.
    cut_off_since: AtomicU64,
    was_connected: AtomicBool,
    rows: AtomicU64,
    /// When the last stored message was accepted.
    newest: AtomicU64,
    restored: OnceLock<Mutex<Restored>>,
    timeline: OnceLock<Timeline>,
    /// The notices that were stored at the start, once for each shard that has yet to take them.
    untaken: OnceLock<Mutex<Vec<Vec<Arc<Notice>>>>>,
    /// The notices that have a row. Each shard holds one until it has stored the backfill.
    notices: Mutex<Vec<(KeyBuf, Weak<Notice>)>>,
    has_notices: AtomicBool,
}

impl Notices {
    /// Whether so many nodes of its region do not answer that this one must expect to miss routes.
    #[inline]
    pub(crate) fn is_cut_off(&self) -> bool {
        self.cut_off_since().is_some()
    }

    #[inline]
    pub(super) fn cut_off_since(&self) -> Option<Millis> {
        self.stored.cut_off_since.load(Ordering::Relaxed).checked_sub(1).map(Millis)
    }

    pub(crate) fn set_cut_off(&self, since: Option<Millis>) {
        self.stored.cut_off_since.store(since.map_or(0, |since| since.0 + 1), Ordering::Relaxed);
        self.stored.was_connected.fetch_or(since.is_none(), Ordering::Relaxed);
    }

    /// Whether this process has had its links.
    pub(super) fn was_connected(&self) -> bool {
        self.stored.was_connected.load(Ordering::Relaxed)
    }

    /// A journal had `before` rows when it was last counted.
    pub(super) fn count_rows(&self, journal: &Journal, before: u64) {
        self.stored.rows.fetch_add(journal.rows().wrapping_sub(before), Ordering::Relaxed);
        self.stored.newest.fetch_max(journal.newest().unwrap_or_default().0, Ordering::Relaxed);
    }

    /// Stored messages for which routes are still expected, or being backfilled.
    pub(crate) fn unrouted(&self) -> u64 {
        let is_open = self.is_cut_off() || self.stored.has_notices.load(Ordering::Relaxed);
        if is_open { self.stored.rows.load(Ordering::Relaxed) } else { 0 }
    }

    /// Whether a route that is wanted since then may want stored messages.
    pub(super) fn has_rows_since(&self, since: Moment) -> bool {
        self.stored.rows.load(Ordering::Relaxed) > 0
            && since.0 <= self.stored.newest.load(Ordering::Relaxed)
    }

    /// Deletes the stored notices that all shards have backfilled.
    #[inline]
    pub(crate) fn delete_finished(&self, batch: &mut Batch) {
        if !self.stored.has_notices.load(Ordering::Relaxed) {
            return;
        }
        let mut notices = self.stored.notices.lock();
        let finished = notices.extract_if(.., |(_, notice)| notice.strong_count() == 0);
        finished.for_each(|(key, _)| batch.push(Op::Delete { family: Family::Meta, key }));
        self.stored.has_notices.store(!notices.is_empty(), Ordering::Relaxed);
    }

    fn note_stored(&self, key: KeyBuf, notice: Weak<Notice>) {
        let mut notices = self.stored.notices.lock();
        notices.push((key, notice));
        self.stored.has_notices.store(true, Ordering::Relaxed);
    }
}

impl NodeShared {
    pub(super) fn restored_backfill(&self) -> MutexGuard<'_, Restored> {
        let read = || Restored::read(self.store(), |wall| self.own_clock.correct(wall));
        self.late.stored.restored.get_or_init(|| Mutex::new(read())).lock()
    }

    /// Whether earlier incarnations have left rows.
    pub(crate) fn had_journals(&self) -> bool {
        self.restored_backfill().last.is_some()
    }

    #[inline]
    pub(crate) fn backfill_timeline(&self, now: Now) -> Timeline {
        *self
            .late
            .stored
            .timeline
            .get_or_init(|| Timeline::after(self.restored_backfill().last, now))
    }

    pub(super) fn store_notice(
        &self,
        routes: &TimedRoutes,
        notice: &Arc<Notice>,
        batch: &mut Batch,
    ) {
        let number = self.next_queue_seq().to_be_bytes();
        let key: KeyBuf = meta::LATE_ROUTES.prefix.iter().copied().chain(number).collect();
        let value = postcard::to_stdvec(routes).expect("routes can be encoded").into();
        self.late.note_stored(key.clone(), Arc::downgrade(notice));
        batch.push(Op::Put { family: Family::Meta, key, value });
    }

    /// The notices whose backfill an earlier incarnation may not have finished. Each of `shards` asks once.
    pub(super) fn stored_notices(&self, shards: u16) -> Vec<Arc<Notice>> {
        let read = || Mutex::new(vec![self.read_notices(); shards.into()]);
        self.late.stored.untaken.get_or_init(read).lock().pop().unwrap_or_default()
    }

    fn read_notices(&self) -> Vec<Arc<Notice>> {
        let mut notices = Vec::new();
        let scanned =
            scan(self.store(), KeyRange::prefix(meta::LATE_ROUTES.prefix), |key, value| {
                let routes = postcard::from_bytes(value).ok();
                let notice = routes.and_then(|routes| Notice::of(&routes, self, Arc::default()));
                let notice = notice.map(|notice| Arc::new(Notice { is_stored: true, ..notice }));
                let held = notice.as_ref().map(Arc::downgrade).unwrap_or_default();
                self.late.note_stored(KeyBuf::from_slice(key), held);
                notices.extend(notice);
            });
        if let Err(error) = scanned {
            tracing::error!(%error, "the routes that wait for a backfill cannot be read");
            self.counters.late_routes_missed(1);
        }
        notices
    }
}
