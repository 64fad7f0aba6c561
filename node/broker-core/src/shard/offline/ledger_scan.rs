//! Rebuilds the ledger after a restart by scanning offline sessions' queues in the background.
//!
//! ```text
//!   queue rows:   no 3 │ no 3 │ no 3 │ no 4 │ no 7 │ no 7 …
//!                 ╰── a page, every 10 ms ──╯
//!                   ▼                   ▼
//!            summary of no 3       in memory: counted when it was loaded
//! ```
//!
//! Each session gets back its [queue summary](crate::shard::offline::queue_summary), so the shard
//! knows again whether its queue is full and when its oldest message expires. Rows without a
//! session are [swept](crate::shard::queue::cleanup).
//! [`background`](crate::shard::offline::background) drives the scan.

use bytes::Bytes;
use verge_broker_types::ids::SessionNo;
use verge_model::UnixMillis;
use verge_mqtt_proto::session::Waiting;
use verge_storage::KeyRange;
use verge_storage::key::{LANE_OWN, QueueKey};
use verge_storage::record::{Held, QueueRecord, Record as _};

use crate::shard::offline::restored::place_of;

/// Rows read at once, some hundred microseconds' work. A hundred pages a second are a million
/// messages in less than a minute, for a twentieth of a core.
pub(in crate::shard) const ROWS_AT_ONCE: usize = 256;

/// How far a shard has counted.
#[derive(Debug, Default)]
pub(in crate::shard) struct LedgerScan {
    /// Rows from here on are not counted; `None`: all are.
    from: Option<Bytes>,
    /// The session whose rows are being read.
    of: Option<Counting>,
}

/// A session whose rows are being read.
#[derive(Debug)]
pub(super) struct Counting {
    pub(super) no: SessionNo,
    /// What was read of it; `None`: it is counted elsewhere.
    pub(super) places: Option<Vec<Waiting>>,
    /// When the mesh accepted the oldest.
    pub(super) since: UnixMillis,
    /// When the first expires of those that stand in rows of their own.
    pub(super) expires: Option<UnixMillis>,
}

impl LedgerScan {
    /// Whether the scan has counted the messages, if any, that earlier incarnations queued for a
    /// session.
    pub(super) fn has_passed(&self, no: SessionNo) -> bool {
        match (&self.from, &self.of) {
            (None, _) => true,
            (Some(_), Some(of)) if of.no == no => of.places.is_none(),
            (Some(from), _) => QueueKey::of(no.0).start < *from,
        }
    }

    /// A session is in memory from now on, and counted there.
    pub(super) fn touched(&mut self, no: SessionNo) {
        if let Some(of) = self.of.as_mut().filter(|of| of.no == no) {
            of.places = None;
        }
    }

    /// Starts with the first row.
    pub(super) fn start(&mut self) {
        self.from = Some(Bytes::new());
    }

    /// The rows that are not counted yet; `None` once the scan is complete.
    pub(super) fn remaining(&self) -> Option<KeyRange> {
        self.from.clone().map(|start| KeyRange { start, end: None })
    }

    /// Whether the rows of this session are being read.
    pub(super) fn is_at(&self, no: SessionNo) -> bool {
        self.of.as_ref().is_some_and(|of| of.no == no)
    }

    /// Sets where the next page begins.
    pub(super) fn seek(&mut self, from: Bytes) {
        self.from = Some(from);
    }

    /// Begins with the rows of a session, which are skipped unless it `is_counted_here`.
    pub(super) fn begin_session(&mut self, no: SessionNo, is_counted_here: bool, now: UnixMillis) {
        let places = is_counted_here.then(Vec::new);
        self.of = Some(Counting { no, places, since: now, expires: None });
    }

    /// Counts a row of the current session, unless this incarnation wrote it: from `first_seq` on.
    pub(super) fn count(&mut self, key: QueueKey, value: &[u8], first_seq: u64) {
        let Some(Counting { places: Some(places), since, expires, .. }) = &mut self.of else {
            return;
        };
        // A damaged row is reported when it is to be delivered.
        if let Ok(row) = QueueRecord::decode(value)
            && (key.lane != LANE_OWN || key.seq < first_seq)
        {
            *since = since_of(key, &row).min(*since);
            *expires = (*expires).into_iter().chain(expiry_of(&row)).min();
            places.push(place_of(key, &row));
        }
    }

    /// Ends the current session, and returns its count.
    pub(super) fn end_session(&mut self) -> Option<Counting> {
        self.of.take()
    }

    /// A page is counted, and `rest` follows it. Returns whether there are more pages.
    pub(super) fn end_page(&mut self, rest: Option<KeyRange>) -> bool {
        self.from = rest.map(|rest| match &self.of {
            Some(Counting { no, places: None, .. }) => rest.start.max(QueueKey::of(no.0 + 1).start),
            Some(_) | None => rest.start,
        });
        self.from.is_some()
    }
}

/// Since when a message is owed. Of what came from another node and stands in a row of its own, the
/// debt does not say so.
fn since_of(key: QueueKey, row: &QueueRecord) -> UnixMillis {
    match &row.held {
        Held::Here(message) => message.stamp.wall(),
        Held::Row { .. } if key.lane == LANE_OWN => row.enqueued_at,
        Held::Row { .. } => UnixMillis(0),
    }
}

fn expiry_of(row: &QueueRecord) -> Option<UnixMillis> {
    match &row.held {
        Held::Here(message) => message.expires_at,
        Held::Row { .. } => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_remaining_rows_of_a_loaded_session_are_skipped() {
        let mut scan = LedgerScan::default();
        scan.start();
        scan.begin_session(SessionNo(3), true, UnixMillis(0));
        assert!(!scan.has_passed(SessionNo(3)));
        scan.touched(SessionNo(3));
        assert!(scan.end_page(Some(QueueKey::of(3))));
        assert_eq!(scan.remaining().unwrap().start, QueueKey::of(4).start);
        assert!(scan.has_passed(SessionNo(3)) && !scan.has_passed(SessionNo(4)));
        assert!(!scan.end_page(None) && scan.has_passed(SessionNo(4)));
    }
}
