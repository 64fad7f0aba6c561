//! What earlier lives of the node owed to sessions that nobody touches is counted, so that the books
//! are whole some time after a start.
//!
//! ```text
//!   queue rows:   no 3 │ no 3 │ no 3 │ no 4 │ no 7 │ no 7 …
//!                 ╰── a page, every 10 ms ──╯
//!                   ▼                   ▼
//!              slot of no 3        in memory: counted when it came there
//! ```
//!
//! Each session gets the [slot](crate::shard::offline::queue_summary) it had before the restart. So it is known again, without
//! a message for it, that a queue is full, and when its oldest message is too old. A session that is
//! touched before its turn is counted then. Rows of a session that is none any more
//! [are swept](crate::shard::queue::cleanup).

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use verge_model::{Now, UnixMillis};
use verge_mqtt_proto::session::Waiting;
use verge_storage::key::{LANE_OWN, QueueKey};
use verge_storage::record::{Held, QueueRecord, Record as _};
use verge_storage::{Family, Key as _, KeyRange, StoreError};

use crate::shard::Shard;
use crate::shard::api::SessionNo;
use crate::shard::offline::load::place_of;
use crate::shard::offline::scan::{EVERY, NEXT_PAGE};

/// Rows read at once, some hundred microseconds' work. A hundred pages a second are a million
/// messages in less than a minute, for a twentieth of a core.
pub(in crate::shard) const ROWS_AT_ONCE: usize = 256;

/// How far a shard has counted.
#[derive(Debug, Default)]
pub(in crate::shard) struct Recount {
    /// Rows from here on are not counted; `None`: all are.
    from: Option<Bytes>,
    /// The session whose rows are being read.
    of: Option<Counting>,
}

/// A session whose rows are being read.
#[derive(Debug)]
struct Counting {
    no: SessionNo,
    /// What was read of it; `None`: it is counted elsewhere.
    places: Option<Vec<Waiting>>,
    /// When the mesh accepted the oldest.
    since: UnixMillis,
    /// When the first expires of those that stand in rows of their own.
    expires: Option<UnixMillis>,
}

impl Recount {
    /// Whether what earlier lives owed to a session is counted, or was not there.
    pub(in crate::shard) fn has_passed(&self, no: SessionNo) -> bool {
        match (&self.from, &self.of) {
            (None, _) => true,
            (Some(_), Some(of)) if of.no == no => of.places.is_none(),
            (Some(from), _) => QueueKey::of(no.0).start < *from,
        }
    }

    /// A session is in memory from now on, and counted there.
    pub(in crate::shard) fn touched(&mut self, no: SessionNo) {
        if let Some(of) = self.of.as_mut().filter(|of| of.no == no) {
            of.places = None;
        }
    }
}

impl Shard {
    /// Begins with the first row.
    pub(in crate::shard) fn begin_recount(&mut self) {
        self.recount.from = Some(Bytes::new());
        self.shared.parked.begin_count();
    }

    /// Counts a page; returns how soon there is more to do.
    pub(in crate::shard) fn recount(&mut self, now: Now) -> Result<Option<Duration>, StoreError> {
        let Some(start) = self.recount.from.clone() else { return Ok(None) };
        // What is settled while nothing can be written has its rows still.
        if self.shared.storage.is_refusing() {
            return Ok(Some(EVERY));
        }
        let shared = Arc::clone(&self.shared);
        let range = KeyRange { start, end: None };
        let page = shared.store().scan(Family::Queue, &range, ROWS_AT_ONCE)?;
        for (bytes, value) in page.rows {
            let Ok(key) = QueueKey::decode(&bytes) else { continue };
            let no = SessionNo(key.session_no);
            if self.recount.of.as_ref().is_none_or(|of| of.no != no) {
                self.close_count(now);
                // If it cannot be read now, it is begun with again.
                self.recount.from = Some(QueueKey::of(no.0).start);
                let places = (self.is_uncounted(no) && self.rests_here(no)?).then(Vec::new);
                if places.is_none() && self.is_left_over(no)? {
                    self.recount.from = Some(self.sweep(no, bytes)?);
                    return Ok(Some(NEXT_PAGE));
                }
                self.recount.of = Some(Counting { no, places, since: now.wall, expires: None });
            }
            let Some(Counting { places: Some(places), since, expires, .. }) = &mut self.recount.of
            else {
                continue;
            };
            let is_earlier = key.lane != LANE_OWN || key.seq < shared.first_queue_seq();
            // A row that is none is reported when it is to be delivered.
            if let Ok(row) = QueueRecord::decode(&value)
                && is_earlier
            {
                *since = since_of(key, &row).min(*since);
                *expires = (*expires).into_iter().chain(expiry_of(&row)).min();
                places.push(place_of(key, &row));
            }
        }
        self.recount.from = page.rest.map(|rest| match &self.recount.of {
            Some(Counting { no, places: None, .. }) => rest.start.max(QueueKey::of(no.0 + 1).start),
            Some(_) | None => rest.start,
        });
        if self.recount.from.is_some() {
            return Ok(Some(NEXT_PAGE));
        }
        self.close_count(now);
        shared.parked.end_count();
        Ok(None)
    }

    /// The rows of a session were read.
    fn close_count(&mut self, now: Now) {
        let of = self.recount.of.take();
        let Some(Counting { no, places: Some(places), since, expires }) = of else { return };
        let is_noted = self.parking.slots.has(no);
        if (is_noted || !places.is_empty()) && self.is_uncounted(no) {
            self.note_recovered(no, &places);
            self.ages_since(no, since, expires, now);
            self.note_full_away(no, now);
        }
    }

    /// Whether what earlier lives owed to a session is not known.
    fn is_uncounted(&self, no: SessionNo) -> bool {
        let slots = &self.parking.slots;
        let known = self.sessions.contains_key(&no) || slots.has(no) && !slots.is_uncounted(no);
        !known && !self.parking.is_gone(no)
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
