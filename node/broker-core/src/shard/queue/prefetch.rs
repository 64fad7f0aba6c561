//! Reads the next page of a long queue on another thread.
//!
//! A disk that is busy writing may take a hundred milliseconds for a page. The shard serves other
//! clients meanwhile, and receives the page before it has sent all of the previous one.
//!
//! ```text
//!             needs a page            a thread that may block
//!  lagging ───────────────▶ ReadQueue ──────────────────────▶ QueueRead ──▶ sent round-robin
//!      ▲                                                                         │
//!      └─────────────────────────────────────────────────────────────────────────┘
//! ```
//!
//! Entries may be completed or moved during the read, so the shard takes back only those that are
//! still paged out. A caller that needs a queue immediately, such as a handover, reads it on the
//! shard's thread.

use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use rustc_hash::{FxHashMap, FxHashSet};
use verge_broker_types::ids::SessionNo;
use verge_model::{Millis, Now};
use verge_mqtt_proto::session::{Outbound, Wanted};
use verge_storage::{Store, StoreError};

use crate::shard::Shard;
use crate::shard::api::Output;
use crate::shard::queue::paging::{Page, read};

/// Most entries of a page: what is sent in one turn to all that are behind.
const PAGE_ENTRIES: usize = 256;

/// Most entries of a page for a client that takes them quickly. To find where a page begins costs as much
/// as to read some hundred entries.
const QUICK_PAGE_ENTRIES: usize = 1_024;

/// Who takes an entry in this time or less takes them quickly.
const QUICK: Duration = Duration::from_millis(1);

/// Most sessions that have such pages at a time: each may hold some hundred kilobytes more.
const QUICK_MAX: usize = 128;

/// Most pages that are read for a shard at a time, each of some hundred kilobytes at most; other sessions
/// wait.
pub const QUEUE_READS_MAX: usize = 64;

/// A page of a queue that is to be read.
pub struct QueueRead {
    store: Arc<dyn Store>,
    no: SessionNo,
    wanted: Wanted,
    beside_others: bool,
}

impl QueueRead {
    /// Reads it: on a thread that may wait for a disk. The result goes back by
    /// [`Mail::QueueRead`](crate::mail::Mail::QueueRead).
    #[must_use]
    pub fn perform(self) -> QueuePage {
        self.perform_with(|| ())
    }

    /// The same. While the shard serves others, `between` is called every some tens of microseconds.
    #[must_use]
    pub fn perform_with(self, mut between: impl FnMut()) -> QueuePage {
        let mut between = || {
            if self.beside_others {
                between();
            }
        };
        let page = read(&*self.store, self.no, &self.wanted, &mut between);
        QueuePage { no: self.no, wanted: self.wanted, page }
    }
}

impl fmt::Debug for QueueRead {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("QueueRead").field("session", &self.no.0).finish_non_exhaustive()
    }
}

pub struct QueuePage {
    no: SessionNo,
    wanted: Wanted,
    page: Result<Page, StoreError>,
}

/// Pages that are being read.
#[derive(Debug, Default)]
pub(in crate::shard) struct Reads {
    /// Whose pages are being read, or are to be.
    of: FxHashSet<SessionNo>,
    /// Those of them that wait for others, the longest waiting first.
    waiting: VecDeque<SessionNo>,
    /// The last pages of at most [`QUICK_MAX`] sessions.
    last: FxHashMap<SessionNo, Last>,
    /// Whether others are served too.
    pub(in crate::shard) beside_others: bool,
}

/// The last page that was asked for.
#[derive(Debug, Clone, Copy)]
struct Last {
    at: Millis,
    entries_max: usize,
}

impl Last {
    /// Whether whoever has taken that page by now takes them quickly.
    fn is_quick(self, now: Now) -> bool {
        let entries = u32::try_from(self.entries_max).unwrap_or(u32::MAX);
        now.mono < self.at + QUICK * entries
    }
}

impl Reads {
    fn under_way(&self) -> usize {
        self.of.len() - self.waiting.len()
    }

    /// What a session wants next. Its page is a longer one if it took the last one quickly.
    fn wanted(&mut self, no: SessionNo, outbound: &Outbound, now: Now) -> Option<Wanted> {
        let last = self.last.get(&no).copied();
        let mut entries_max = last.map_or(PAGE_ENTRIES, |last| last.entries_max);
        let mut wanted = outbound.wants(entries_max)?;
        let is_quick = last.is_some_and(|last| last.is_quick(now));
        // Others would wait while a long page is taken into its queue.
        let next = if is_quick && !self.beside_others { QUICK_PAGE_ENTRIES } else { PAGE_ENTRIES };
        if next != entries_max {
            entries_max = next;
            wanted = outbound.wants(entries_max)?;
        }
        if last.is_none() && self.last.len() >= QUICK_MAX {
            self.last.retain(|_, last| last.is_quick(now));
        }
        if last.is_some() || self.last.len() < QUICK_MAX {
            self.last.insert(no, Last { at: now.mono, entries_max });
        }
        Some(wanted)
    }
}

impl Shard {
    /// Has read what a session's client is to be sent soon, if only the store has it.
    pub(in crate::shard) fn refill(&mut self, no: SessionNo, now: Now) {
        if self.reads.of.contains(&no) {
            return;
        }
        let Some(session) = self.sessions.get(&no) else { return };
        let Some(wanted) = self.reads.wanted(no, &session.outbound, now) else { return };
        let is_full = self.reads.under_way() >= QUEUE_READS_MAX;
        self.reads.of.insert(no);
        if is_full {
            self.reads.waiting.push_back(no);
        } else {
            let store = self.shared.store_handle();
            let read = QueueRead { store, no, wanted, beside_others: self.reads.beside_others };
            self.turn.outputs.push_back(Output::ReadQueue(read));
        }
    }

    /// Takes a page that was read; its session is sent to in its turn.
    pub(in crate::shard) fn queue_read(&mut self, read: QueuePage, now: Now) {
        let QueuePage { no, wanted, page } = read;
        self.reads.of.remove(&no);
        // What came for a client that has gone stays away.
        let is_awaited = self.sessions.get(&no).is_some_and(|session| session.conn.is_some());
        if is_awaited && self.take_page(no, &wanted, page, now) {
            self.pump(no, now);
        }
        while self.reads.under_way() < QUEUE_READS_MAX
            && let Some(next) = self.reads.waiting.pop_front()
        {
            self.reads.of.remove(&next);
            self.refill(next, now);
        }
    }
}
