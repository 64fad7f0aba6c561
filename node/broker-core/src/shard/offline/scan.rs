//! Cursors of the background scans over sessions that are only in the store.
//!
//! | scan | reads | runs |
//! |---|---|---|
//! | due | timer rows up to now | when one is due, and each second: the wall clock can leap |
//! | connected | sessions that were connected when the node stopped | once after a start |
//! | unregistered | session headers, to update the registry | once after a start, in a mesh |
//! | clients | client names, for the [filter](crate::shard::offline::client_filter) and the count | once after a start |
//!
//! [`background`](crate::shard::offline::background) acts on what they return.

use std::time::Duration;

use verge_broker_types::ids::SessionNo;
use verge_model::{ClientKey, Millis, Now, UnixMillis};
use verge_storage::key::{OpenKey, SessionKey, TimerKey};
use verge_storage::record::{OpenRecord, SessionRecord};
use verge_storage::{
    Family, Key as _, KeyBuf, KeyRange, Record as _, Store, StoreError, StoreRows,
};

use crate::parked::Counted;
use crate::shard::offline::restored::readable;
use crate::shard::turn::deadline::Due;
use crate::shard::turn::timers::{Timer, Timers};
use crate::shared::NodeShared;

/// Rows read at once: a page of a store's reader.
pub(super) const ROWS_AT_ONCE: usize = 256;

/// Client names read at once.
const NAMES_AT_ONCE: usize = 1_024;

/// The pause before more due sessions are loaded.
pub(super) const NEXT_LOAD: Duration = Duration::from_millis(1);

/// The pause between two pages of a scan after a start. Clients are served in between.
pub(super) const NEXT_PAGE: Duration = Duration::from_millis(10);

/// The longest time between two looks at the clock and the first timer row.
pub(super) const EVERY: Duration = Duration::from_secs(1);

/// The first timer row that has a deadline.
const FIRST_DUE: TimerKey = TimerKey { due: TimerKey::FIRST, session_no: 0 };

/// How far each scan has come. A cursor is the first row that was not handled.
#[derive(Debug, Default)]
pub(in crate::shard) struct Scan {
    armed: Due,
    due: Option<TimerKey>,
    connected: Option<TimerKey>,
    unregistered: Option<u64>,
    clients: Option<KeyRange>,
    /// No page of the scans after a start is read before this.
    paused_until: Millis,
}

/// A page of session headers that earlier incarnations wrote.
pub(super) struct Headers {
    pub(super) rows: Vec<(SessionKey, SessionRecord)>,
    /// Whether more may follow.
    pub(super) is_full: bool,
}

/// A page of clients that have a stored session.
pub(super) struct Clients {
    pub(super) rows: Vec<(ClientKey, SessionNo)>,
    /// The first key that is not read yet.
    pub(super) rest: Option<KeyBuf>,
}

impl Scan {
    /// Starts the scans that follow a start.
    pub(super) fn start(&mut self, in_mesh: bool) {
        self.connected = Some(TimerKey { due: TimerKey::CONNECTED, session_no: 0 });
        self.unregistered = in_mesh.then_some(0);
        self.clients = Some(KeyRange::all());
    }

    /// Makes the scans run no later than `due`.
    pub(super) fn run_by(&mut self, due: Millis, timers: &mut Timers) {
        timers.rearm(&mut self.armed, due, Timer::Attend);
    }

    /// The timer fired.
    pub(super) fn disarm(&mut self) {
        self.armed = Due::NEVER;
    }

    /// A page was read: the next waits for [`NEXT_PAGE`].
    pub(super) fn pause(&mut self, now: Millis) {
        self.paused_until = now + NEXT_PAGE;
    }

    /// What is left of the pause.
    pub(super) fn paused_for(&self, now: Millis) -> Option<Duration> {
        (now < self.paused_until).then(|| self.paused_until.since(now))
    }

    /// The timer rows of sessions that were connected when the node stopped: first key, and end.
    pub(super) fn connected(&self) -> Option<(TimerKey, UnixMillis)> {
        self.connected.map(|from| (from, TimerKey::FIRST))
    }

    /// Those rows are handled up to `rest`.
    pub(super) fn advance_connected(&mut self, rest: Option<TimerKey>) {
        self.connected = rest;
    }

    /// The timer rows that are due: first key, and end.
    pub(super) fn due(&self, now: Now) -> (TimerKey, UnixMillis) {
        let end = end_of_due(now);
        // A cursor beyond the end means that the clock went back.
        (self.due.filter(|from| *from <= end).unwrap_or(FIRST_DUE), end.due)
    }

    /// Those rows are handled up to `rest`. Returns how soon the next are due.
    pub(super) fn advance_due(
        &mut self,
        rest: Option<TimerKey>,
        store: &dyn Store,
        now: Now,
    ) -> Result<Option<Duration>, StoreError> {
        self.due = Some(rest.unwrap_or(end_of_due(now)));
        if rest.is_some() {
            return Ok(Some(NEXT_LOAD));
        }
        let later = TimerKey::between(end_of_due(now), UnixMillis(u64::MAX));
        let next = store.scan(Family::Timer, &later, 1)?.rows;
        let next = next.first().and_then(|(key, _)| TimerKey::decode(key).ok());
        Ok(next.map(|next| next.due.since(now.wall).clamp(Duration::from_millis(1), EVERY)))
    }

    /// Whether some sessions' registry replicas have not been updated since the start.
    pub(super) fn has_unregistered(&self) -> bool {
        self.unregistered.is_some()
    }

    /// Reads the next headers of those sessions.
    pub(super) fn unregistered(&self, shared: &NodeShared) -> Result<Option<Headers>, StoreError> {
        let Some(from) = self.unregistered else { return Ok(None) };
        let bytes = |no: u64| SessionKey(no).encode().to_vec().into();
        let range = KeyRange { start: bytes(from), end: Some(bytes(shared.life_floor())) };
        let (mut read, mut bad, mut rows) = (0, 0, Vec::new());
        for row in shared.store().rows::<SessionKey>(range).take(ROWS_AT_ONCE) {
            read += 1;
            rows.extend(readable(row, &mut bad)?);
        }
        shared.parked.add(Counted::Damaged, bad);
        Ok(Some(Headers { rows, is_full: read == ROWS_AT_ONCE }))
    }

    /// These headers are handled.
    pub(super) fn advance_unregistered(&mut self, page: &Headers) {
        self.unregistered = page.rows.last().filter(|_| page.is_full).map(|(key, _)| key.0 + 1);
    }

    /// Reads the next clients. After an error the same page is read again.
    pub(super) fn next_clients(
        &mut self,
        store: &dyn Store,
    ) -> Result<Option<Clients>, StoreError> {
        let Some(range) = &self.clients else { return Ok(None) };
        let page = store.scan(Family::Client, range, NAMES_AT_ONCE)?;
        let rows = page.rows.iter().filter_map(|(key, value)| {
            let no = SessionNo(OpenRecord::decode(value).ok()?.session_no);
            Some((OpenKey::decode(key).ok()?.0, no))
        });
        let rows = rows.collect();
        let rest = page.rest.as_ref().map(|rest| KeyBuf::from_slice(&rest.start));
        self.clients = page.rest;
        Ok(Some(Clients { rows, rest }))
    }
}

fn end_of_due(now: Now) -> TimerKey {
    TimerKey { due: UnixMillis(now.wall.0.saturating_add(1)), session_no: 0 }
}

#[cfg(test)]
mod tests {
    use verge_storage::MemoryStore;

    use super::*;

    #[test]
    fn timer_rows_are_read_from_the_first_when_the_clock_went_back() {
        let mut scan = Scan::default();
        let at = |wall| Now { mono: Millis(0), wall: UnixMillis(wall) };
        assert_eq!(
            scan.advance_due(None, &MemoryStore::new(&"n".parse().unwrap(), 1), at(5_000)).unwrap(),
            None
        );
        assert_eq!(scan.due(at(6_000)), (end_of_due(at(5_000)), UnixMillis(6_001)));
        assert_eq!(scan.due(at(4_000)), (FIRST_DUE, UnixMillis(4_001)));
    }
}
